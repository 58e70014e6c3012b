"""Lists the public API of the installed Python package, one fact a line.

    python3 -m harness.compat.tools.python_api > python.txt

The facts are names, base classes, attributes and signatures. A compatible change, such as a new optional parameter or
a wider parameter type, only adds facts. `surface.missing` compares two lists, and client/python/tests/test_releases.py
runs that check. Types are named without their modules, so a class may move between private modules.
Celery's transport options are listed with their defaults and the values that they accept.
"""

import ast
import importlib
import inspect
import pkgutil
import textwrap
import typing
from collections.abc import Callable, Iterator
from datetime import timedelta
from inspect import Parameter
from types import ModuleType, UnionType
from typing import Any

from tercet.celery._options import parse_options

PROTOCOL_METHODS = {f"__{prefix}{name}__" for prefix in ("", "a") for name in ("enter", "exit", "iter", "next")}
VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def is_public(path: str) -> bool:
    return not any(part.startswith("_") for part in path.split("."))


def alternatives(annotation: Any) -> list[str]:
    """The members of a union, or else the type itself, as text that is the same in every version of Python."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin in (typing.Union, UnionType):
        return sorted(map(type_name, arguments))
    if origin is typing.Literal:
        return sorted(map(repr, arguments))
    if origin is not None:
        return [type_name(origin) + type_name(list(arguments))]
    if isinstance(annotation, list):
        return [f"[{', '.join(map(type_name, annotation))}]"]
    return ["None" if annotation is type(None) else getattr(annotation, "__name__", str(annotation))]


def type_name(annotation: Any) -> str:
    return " | ".join(alternatives(annotation))


def function_facts(path: str, function: Callable[..., object]) -> Iterator[str]:
    signature = inspect.signature(function, eval_str=True)
    kind = "coroutine" if inspect.iscoroutinefunction(function) else "function"
    # A result is also of its generic base types, so a function may return a subclass of what it did.
    for returned in (signature.return_annotation, *getattr(signature.return_annotation, "__orig_bases__", ())):
        yield f"{kind} {path} returns {type_name(returned)}"
    if path.rpartition(".")[2] in PROTOCOL_METHODS:
        return
    required = []
    for position, it in enumerate((it for it in signature.parameters.values() if it.name != "self"), 1):
        if it.kind in VARIADIC:
            yield f"parameter {path} is {it.kind.description}"
            continue
        name = str(position) if it.kind is Parameter.POSITIONAL_ONLY else it.name
        yield from (f"parameter {path} {name} accepts {each}" for each in alternatives(it.annotation))
        if it.kind is Parameter.POSITIONAL_OR_KEYWORD:
            yield f"parameter {path} {name} has position {position}"
        if it.default is Parameter.empty:
            required.append(name)
        else:
            yield f"parameter {path} {name} defaults to {getattr(it.default, '__name__', repr(it.default))}"
    yield f"requires {path}: {' '.join(required)}".rstrip()


def assigned_attributes(constructor: Callable[..., object]) -> Iterator[str]:
    for node in ast.walk(ast.parse(textwrap.dedent(inspect.getsource(constructor)))):
        match node:
            case ast.Attribute(ast.Name("self"), name, ast.Store()):
                yield name


def class_facts(path: str, cls: Any, exported: list[object]) -> Iterator[str]:
    yield from (f"class {path} extends {it.__name__}" for it in cls.__mro__[1:-1] if is_public(it.__name__))
    if issubclass(cls, tuple):
        # A new field breaks a program that unpacks the tuple.
        yield f"class {path} unpacks to {' '.join(cls._fields)}"
    if any(it.__module__.startswith(("celery.", "kombu.")) for it in cls.__mro__):
        # Celery defines the members of these classes, and they change with its version.
        return

    types = typing.get_type_hints(cls)
    methods = []
    for name, member in inspect.getmembers(cls):
        if isinstance(member, property):
            types[name] = typing.get_type_hints(member.fget).get("return", Any)
        elif (is_public(name) or name in PROTOCOL_METHODS) and (inspect.isfunction(member) or inspect.ismethod(member)):
            methods.append(name)
            yield from function_facts(f"{path}.{name}", member)

    attributes = set(types)
    if typing.Protocol in cls.__bases__:
        yield f"requires {path}: {' '.join(methods)}"
    elif inspect.isfunction(cls.__init__):
        attributes |= set(assigned_attributes(cls.__init__))
        # Only the package can call a constructor that takes one of its private types.
        takes = [it for it in typing.get_type_hints(cls.__init__).values() if inspect.isclass(it)]
        if all(it in exported or is_public(it.__module__) for it in takes):
            yield from function_facts(f"{path}.__init__", cls.__init__)
    yield from (f"attribute {path}.{name}" for name in attributes if is_public(name))
    yield from (f"attribute {path}.{name} is {type_name(it)}" for name, it in types.items() if is_public(name))


def module_facts(module: ModuleType) -> Iterator[str]:
    own = [name for name, it in vars(module).items() if getattr(it, "__module__", None) == module.__name__]
    exported = {name: getattr(module, name) for name in getattr(module, "__all__", filter(is_public, own))}
    for name, value in exported.items():
        path = f"{module.__name__}.{name}"
        yield f"name {path}"
        if typing.get_origin(value):
            yield from (f"alias {path} includes {it}" for it in alternatives(value))
        elif inspect.isclass(value):
            yield from class_facts(path, value, list(exported.values()))
        elif inspect.isfunction(value):
            yield from function_facts(path, value)
        else:
            yield f"constant {path} is {type(value).__name__}"


def option_facts() -> Iterator[str]:
    for name, default in parse_options({})._asdict().items():
        yield f"celery option {name} defaults to {default!r}"
        for given in [True, "true", "no"] if isinstance(default, bool) else [7, 0.5, timedelta(minutes=1)]:
            yield f"celery option {name} takes {given!r} as {getattr(parse_options({name: given}), name)!r}"


def observe() -> set[str]:
    package = importlib.import_module("tercet")
    names = [it.name for it in pkgutil.walk_packages(package.__path__, "tercet.") if is_public(it.name)]
    modules = [package, *map(importlib.import_module, names)]
    return {fact for module in modules for fact in module_facts(module)} | set(option_facts())


if __name__ == "__main__":
    print("\n".join(sorted(observe())))
