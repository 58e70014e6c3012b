"""Turns the public API of a release's `wire`, `client` and `tercet` into Rust source that uses all of it.

    python3 -m harness.compat.tools.api DIRECTORY > api.rs

The directory contains rustdoc's JSON of these crates, and of `tls`, which users reach as `client::tls`.

Each line of the output uses one item with its exact types: it calls a function, builds a struct from all its fields, or
matches every variant. The compiler then finds any later break, and sees through aliases.
"""

import json
import re
import sys
from collections import defaultdict, deque
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]
Check = tuple[str, str]
"""The item that is checked, and the source that checks it."""

# These gain variants by design: error codes and kinds of request.
OPEN_ENUMS = re.compile(r"wire::(Code|(message::)?\w*Request)")
# Up to 0.3.0, the planted bugs were public, but only for the simulator.
NO_API = "wire::mutant::"
# Unstable traits, and those whose presence follows from private fields alone.
IGNORED_TRAITS = {"Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin", "UnwindSafe"}
PRELUDE = {"Box", "Clone", "Copy", "Default", "Eq", "From", "Into", "Iterator", "Option", "Ord", "PartialEq"}
PRELUDE |= {"AsRef", "IntoIterator", "PartialOrd", "Send", "Sized", "String", "Sync", "Unpin", "Vec"}


class Unnameable(Exception):
    """A signature has a type that users cannot write."""


def tagged(value: Json | str) -> tuple[str, Any]:
    """The variant and the content of a serialized Rust enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


def turbofish(names: list[str]) -> str:
    return f"::{angled(names)}" if names else ""


def is_method(function: Json) -> bool:
    return any(name == "self" for name, _ in function["sig"]["inputs"])


class Crate:
    """One crate's documentation, and the paths by which users reach its items."""

    def __init__(self, file: Path, root_path: str, names: dict[str, str], exports: dict[str, list[str]]) -> None:
        """`names` maps where a type is defined to its public path, and `exports` maps a module to its public names.

        Both describe the crates that this one depends on, and gain this crate's entries.
        """
        doc = json.loads(file.read_text())
        self.index: dict[int, Json] = {int(key): item for key, item in doc["index"].items()}
        self.defined: dict[int, list[str]] = {int(key): it["path"] for key, it in doc["paths"].items()}
        self.names, self.exports = names, exports
        self.items: dict[int, str] = {}
        self.aliases: list[str] = []
        self.self_type = "Self"
        modules = deque([(root_path, self.index[doc["root"]])])
        while modules:
            prefix, module = modules.popleft()
            for name, item in self.members(module):
                path = f"{prefix}::{name}"
                exports.setdefault(prefix, []).append(name)
                if item is None or item["id"] in self.items or "macro" in item["inner"]:
                    self.aliases.append(path)
                elif "module" in item["inner"]:
                    modules.append((path, item))
                else:
                    self.items[item["id"]] = path
                    names["::".join(self.defined.get(item["id"], [path]))] = path

    def members(self, module: Json) -> Iterator[tuple[str, Json | None]]:
        """A module's public names, each with its item unless another crate defines it."""
        for item in (self.index[it] for it in module["inner"]["module"]["items"]):
            use = item["inner"].get("use")
            if not use:
                yield item["name"], item
            elif use["is_glob"] and use["id"] in self.index:
                yield from self.members(self.index[use["id"]])
            elif use["is_glob"]:
                yield from ((name, None) for name in self.exports[use["source"]])
            else:
                yield use["name"], self.index.get(use["id"])

    def path(self, path: Json, constraints: tuple[str, ...] = ()) -> str:
        defined = self.defined.get(path["id"], ["?", path["path"]])
        if defined[0] in ("core", "alloc", "std"):
            is_nested = defined[1] == "os" or defined[1:3] == ["sync", "atomic"]
            module = "::".join(defined[1:3]) if is_nested else defined[1]
            name = defined[-1] if defined[-1] in PRELUDE else f"std::{module}::{defined[-1]}"
            name = "Result" if name == "std::result::Result" else name
        elif defined[0] in ("bytes", "serde_json"):
            name = f"{defined[0]}::{defined[-1]}"
        elif (public := self.items.get(path["id"]) or self.names.get("::".join(defined))) is not None:
            name = public
        else:
            raise Unnameable("::".join(defined))
        kind, args = tagged(path["args"] or "none")
        if kind == "parenthesized":
            return f"{name}({', '.join(map(self.type, args['inputs']))}){self.returns(args['output'])}"
        parts = [self.argument(it) for it in args["args"]] if args else []
        for it in args["constraints"] if args else []:
            parts.append(f"{it['name']} = {self.argument(it['binding']['equality'])}")
        return name + angled([*parts, *constraints])

    def argument(self, argument: Json) -> str:
        kind, it = tagged(argument)
        return self.type(it) if kind == "type" else str(it["expr"] if kind == "const" else it)

    def returns(self, output: Json | None) -> str:
        return f" -> {self.type(output)}" if output else ""

    def type(self, of: Json) -> str:
        match tagged(of):
            case "resolved_path", it:
                return self.path(it)
            case "generic", "Self":
                return self.self_type
            case (("generic" | "primitive"), it):
                return str(it)
            case "tuple", it:
                return f"({''.join(self.type(part) + ', ' for part in it).rstrip()})"
            case "slice", it:
                return f"[{self.type(it)}]"
            case "array", it:
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref", it:
                lifetime = f"{it['lifetime']} " if it["lifetime"] else ""
                return f"&{lifetime}{'mut ' if it['is_mutable'] else ''}{self.type(it['type'])}"
            case "impl_trait", it:
                return f"impl {self.bounds(it)}"
            case "dyn_trait", it:
                return f"(dyn {' + '.join(self.path(each['trait']) for each in it['traits'])})"
            case "function_pointer", it:
                inputs = ", ".join(self.type(each) for _, each in it["sig"]["inputs"])
                return f"fn({inputs}){self.returns(it['sig']['output'])}"
            case "qualified_path", it:
                return f"<{self.type(it['self_type'])} as {self.path(it['trait'])}>::{it['name']}"
        raise NotImplementedError(of)

    def bounds(self, bounds: list[Json]) -> str:
        parts = []
        for kind, it in map(tagged, bounds):
            if kind == "trait_bound":
                parts.append(("?" if it["modifier"] == "maybe" else "") + self.path(it["trait"]))
            elif kind == "use":
                parts.append(f"use<{', '.join(tagged(each)[1] for each in it)}>")
            else:
                parts.append(it)
        return " + ".join(parts)

    def generics(self, *levels: Json, more: tuple[str, ...] = ()) -> tuple[str, list[str], str]:
        """The declaration of the parameters, the names of those that are no lifetimes, and the `where` clause."""
        lifetimes, others = [it for it in more if it[0] == "'"], [it for it in more if it[0] != "'"]
        names, predicates = [], []
        for level in levels:
            for param in level["params"]:
                name, (kind, it) = param["name"], tagged(param["kind"])
                if kind == "lifetime":
                    lifetimes += [name] if name != "'_" else []
                elif not it.get("is_synthetic"):
                    names.append(name)
                    bounded = f"{name}: {self.bounds(it.get('bounds', []))}".removesuffix(": ")
                    others.append(f"const {name}: {self.type(it['type'])}" if kind == "const" else bounded)
            for kind, it in map(tagged, level["where_predicates"]):
                if kind == "bound_predicate":
                    predicates.append(f"{self.type(it['type'])}: {self.bounds(it['bounds'])}")
        return angled(lifetimes + others), names, f" where {', '.join(predicates)}" if predicates else ""

    def call(self, path: str, function: Json, *outer: Json, more: tuple[str, ...] = ()) -> str:
        """A function of the same signature that calls it. `more` are further generic parameters."""
        inputs = [self.type(it) for _, it in function["sig"]["inputs"]]
        result = self.returns(function["sig"]["output"])
        if is_method(function) and re.match(r"&(?!')", inputs[0]):
            # A free function has no `self` from which an elided lifetime of the result could come.
            more, inputs[0] = ("'s", *more), inputs[0].replace("&", "&'s ", 1)
            result = re.sub(r"&(?!')", "&'s ", result).replace("'_", "'s")
        declared, _, where = self.generics(*outer, function["generics"], more=more)
        parameters = ", ".join(f"a{n}: {it}" for n, it in enumerate(inputs))
        arguments = ", ".join(f"a{n}" for n in range(len(inputs)))
        callee = path + turbofish(self.generics(function["generics"])[1])
        if function["header"]["is_async"]:
            return f"async fn f{declared}({parameters}){result}{where} {{ {callee}({arguments}).await }}"
        const = "const " if function["header"]["is_const"] else ""
        return f"{const}fn f{declared}({parameters}){result}{where} {{ {callee}({arguments}) }}"

    def stub(self, name: str, function: Json) -> str:
        """An implementation of a trait's method."""
        declared, _, where = self.generics(function["generics"])
        inputs = [f"{'self' if name == 'self' else '_'}: {self.type(it)}" for name, it in function["sig"]["inputs"]]
        return (
            f"fn {name}{declared}({', '.join(inputs)}){self.returns(function['sig']['output'])}{where} {{ loop {{}} }}"
        )

    def fields(self, shape: Json | str) -> tuple[list[tuple[str, str]], bool]:
        """The public fields of a struct or variant with their types, and whether there are no others."""
        _, it = tagged(shape)
        ids = it["fields"] if isinstance(it, dict) else it or []
        fields = [self.index[each] for each in ids if each is not None]
        whole = len(fields) == len(ids) and not (isinstance(it, dict) and it["has_stripped_fields"])
        return [(field["name"], self.type(field["inner"]["struct_field"])) for field in fields], whole

    def pattern(self, path: str, item: Json, shape: Json | str, generics: Json, of: str) -> str:
        """A pattern with every field. Without `..` it fails to compile when a field is added."""
        fields, whole = self.fields(shape)
        declared, _, where = self.generics(generics)
        rest = [] if whole and "non_exhaustive" not in item["attrs"] else [".."]
        names = ", ".join([f"{name}: a{n}" for n, (name, _) in enumerate(fields)] + rest)
        types = "".join(f" let _: *const {it} = a{n};" for n, (_, it) in enumerate(fields))
        return f"fn f{declared}(it: &{of}){where} {{ if let {path} {{ {names} }} = it {{{types} }} }}"

    def data_type(self, path: str, item: Json) -> Iterator[Check]:
        kind, it = tagged(item["inner"])
        generics = it["generics"]
        of = path + angled([param["name"] for param in generics["params"]])
        if kind == "struct":
            yield f"{path} fields", self.pattern(path, item, it["kind"], generics, of)
        else:
            variants = [(f"{path}::{self.index[each]['name']}", self.index[each]) for each in it["variants"]]
            for name, variant in variants:
                inner = variant["inner"]["variant"]
                if inner["discriminant"] and inner["kind"] == "plain":
                    yield name, f"assert!({name} as i64 == {inner['discriminant']['value']});"
                else:
                    yield name, self.pattern(name, variant, inner["kind"], generics, of)
            if "non_exhaustive" not in item["attrs"] and not OPEN_ENUMS.fullmatch(path):
                declared, _, where = self.generics(generics)
                arms = " | ".join(f"{name} {{ .. }}" for name, _ in variants)
                yield f"{path} variants", f"fn f{declared}(it: {of}){where} {{ match it {{ {arms} => {{}} }} }}"
        yield from self.impls(path, [self.index[each]["inner"]["impl"] for each in it["impls"]])

    def impls(self, path: str, impls: list[Json]) -> Iterator[Check]:
        traits: dict[tuple[str, str, str, str], list[str]] = defaultdict(list)
        for it in impls:
            if it["blanket_impl"] or it["is_negative"]:
                continue
            members = [self.index[each] for each in it["items"]]
            try:
                self.self_type = self.type(it["for"])
                if not it["trait"]:
                    yield from self.inherent(path, it["generics"], members)
                elif self.defined[it["trait"]["id"]][-1] not in IGNORED_TRAITS:
                    types = [(each["name"], each["inner"].get("assoc_type")) for each in members]
                    constraints = tuple(f"{name} = {self.type(of['type'])}" for name, of in types if of)
                    declared, names, where = self.generics(it["generics"])
                    key = (self.self_type.replace("'_", "'static"), declared, turbofish(names), where)
                    bound = self.path(it["trait"], constraints).replace("'_", "'static")
                    bound, references = re.subn(r"&(?!')", "&'r ", bound)
                    traits[key].append(f"for<'r> {bound}" if references else bound)
            except Unnameable as hidden:
                print(f"{path}: an impl is not recorded, it names {hidden}", file=sys.stderr)
        for (of, declared, arguments, where), bounds in traits.items():
            needs = f"fn g{declared}(){where + ',' if where else ' where'} {of}: {' + '.join(sorted(bounds))} {{}}"
            yield f"{path} traits", f"{needs} fn f{declared}(){where} {{ g{arguments}() }}"

    def inherent(self, path: str, generics: Json, members: list[Json]) -> Iterator[Check]:
        for member in members:
            name, (kind, it) = member["name"], tagged(member["inner"])
            callee = f"<{self.self_type}>::{name}"
            if kind == "function":
                yield f"{path}::{name}", self.call(callee, it, generics)
            else:
                declared, _, where = self.generics(generics)
                yield f"{path}::{name}", f"fn f{declared}(){where} {{ let _: {self.type(it['type'])} = {callee}; }}"

    def trait(self, path: str, trait: Json) -> Iterator[Check]:
        """A call of each method, and an implementation of the required methods alone."""
        generics, stubs = trait["generics"], []
        of = path + angled([param["name"] for param in generics["params"]])
        self.self_type = "S"
        for member in (self.index[each] for each in trait["items"]):
            name, function = member["name"], member["inner"]["function"]
            yield f"{path}::{name}", self.call(f"<S as {of}>::{name}", function, generics, more=(f"S: {of}",))
            stubs += [] if function["has_body"] else [self.stub(name, function)]
        implementation = f"impl{self.generics(generics)[0]} {of} for S {{ {' '.join(stubs)} }}"
        yield f"{path} required", f"#[derive(Clone, Copy)] struct S; {implementation}"

    def checks(self) -> Iterator[Check]:
        for path in self.aliases:
            yield path, f"use {path};"
        for item_id, path in self.items.items():
            item = self.index[item_id]
            match tagged(item["inner"]):
                case (("struct" | "enum"), _):
                    yield from self.data_type(path, item)
                case "function", it:
                    yield path, self.call(path, it)
                case (("constant" | "static"), it):
                    yield path, f"fn f() {{ let _: {self.type(it['type'])} = {path}; }}"
                case "type_alias", it:
                    declared = self.generics(it["generics"])[0]
                    yield path, f"fn f{declared}(it: {path}{declared}) -> {self.type(it['type'])} {{ it }}"
                case "trait", it:
                    yield from self.trait(path, it)
                case other:
                    raise NotImplementedError(f"{path}: {other[0]}")


def reexports(file: Path, exports: dict[str, list[str]]) -> Iterator[Check]:
    """Checks that each name in `tercet`, which only re-exports, is still the same item as its source."""
    doc = json.loads(file.read_text())
    for item in (doc["index"][str(it)] for it in doc["index"][str(doc["root"])]["inner"]["module"]["items"]):
        use = item["inner"]["use"]
        sources = {use["name"]: use["source"]}
        if use["is_glob"]:
            sources = {name: f"{use['source']}::{name}" for name in exports[use["source"]]}
        for name, source in sources.items():
            # A name that two globs import is ambiguous, unless both import the same item.
            both = f"mod a {{ pub use ::tercet::{name} as It; }} mod b {{ pub use ::{source} as It; }}"
            module = f"mod m {{ {both} use self::{{a::*, b::*}}; use self::It as _; }}"
            yield f"tercet::{name}", f"#[deny(ambiguous_glob_imports)] {module}"


def main(directory: Path) -> None:
    names: dict[str, str] = {}
    exports: dict[str, list[str]] = {}
    files = {"wire": "wire.json", "client::tls": "tls.json", "client": "client.json"}
    crates = [Crate(directory / file, path, names, exports) for path, file in files.items()]
    checks = [check for crate in crates for check in crate.checks()]
    checks += reexports(directory / "tercet.json", exports)
    print("// Written by `make record-release`. Each line uses one public item of the release. Do not edit.")
    for item, source in sorted(checks):
        if not item.startswith(NO_API):
            print(f"/* {item} */ const _: () = {{ {source} }};")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
