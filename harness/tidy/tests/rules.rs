//! The rules. Each takes one file and returns a line of text for each violation.

use super::source::{Source, partner};

/// The maximum number of lines of code in a file.
const FILE_LINES_MAX: usize = 800;
/// The maximum number of lines of code in a function.
const FUNCTION_LINES_MAX: usize = 70;
/// The maximum number of lines of code in a test. It is higher than the limit for other functions,
/// because a scenario reads best in one piece.
const TEST_LINES_MAX: usize = 120;
/// The maximum width of a line that has only a comment. rustfmt leaves comments alone.
const COMMENT_COLUMNS_MAX: usize = 100;
/// The exceptions to `FUNCTION_LINES_MAX`, as (file, function name, maximum lines).
const FUNCTIONS_MAY: &[(&str, &str, usize)] = &[
    ("server/src/control/mod.rs", "run", 80),
    ("harness/load/src/load/core.rs", "new", 82),
    ("harness/sim/src/world/nodes.rs", "turn", 90),
    ("harness/sim/src/world/mod.rs", "new", 81),
    ("harness/sim/src/checkers/invariants.rs", "on_turn", 87),
];

/// The files that may encode integers by hand: `wire::bytes` itself, and the message layout, where
/// using `wire::bytes` would cost a function call per field.
const CODEC_MAY: &[&str] = &["wire/src/bytes.rs", "wire/src/schema/layout.rs"];

/// The paths that may use `unsafe`: the `node` crate, the checksum, TLS's exit handler and its
/// test, and the one test that forks.
const UNSAFE_MAY: &[&str] = &[
    "tls/src/exit.rs",
    "tls/src/tests/exit.rs",
    "node/src/",
    "wire/src/crc.rs",
    "harness/tests/common/fork.rs",
];

/// The only files that may use glommio. Keeping the list short makes the runtime easy to replace.
const GLOMMIO_MAY: &[&str] = &[
    // The data plane's executors.
    "node/src/data_plane/mod.rs",
];

/// For each module of the engine, the modules that it must not import.
const LAYERS: &[(&str, &[&str])] = &[
    ("entry", &["raft", "machine", "wal", "shard", "effects", "status", "engine"]),
    ("raft", &["machine", "wal", "shard", "effects", "status", "engine"]),
    ("machine", &["raft", "wal", "shard", "effects", "engine"]),
    ("wal", &["raft", "machine", "shard", "effects", "status", "engine"]),
    ("shard", &["engine"]),
];

/// A rule's name, and the function that finds its violations.
pub type Rule = (&'static str, fn(&Source) -> Vec<String>);

/// Every rule for Rust files.
pub const RULES: &[Rule] = &[
    ("pure", pure),
    ("layers", layers),
    ("machine-walls", machine_walls),
    ("codec", one_codec),
    ("unsafe", unsafe_only_in_node),
    ("glommio", glommio_only_where_listed),
    ("file-size", file_size),
    ("function-size", function_size),
    ("comment-width", comment_width),
    ("module-doc", module_doc),
    ("unfinished", unfinished),
    ("unwrap", unwrap_only_in_tests),
    ("debug-assert", no_dead_debug_assert),
    ("limits", limits_documented),
];

/// Returns true if the file belongs to the engine, which must be deterministic and free of I/O.
fn is_pure(path: &str) -> bool {
    path.starts_with("engine/src/")
}

fn at(source: &Source, byte: usize, what: &str) -> String {
    format!("{}:{}: {what}", source.path, source.line(byte))
}

/// Keeps the engine deterministic: no `extern crate` but `alloc`, no `std`, and no hash table whose
/// order depends on a random or address-derived seed.
pub fn pure(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    if !is_pure(&source.path) {
        return found;
    }
    for byte in source.find("extern crate") {
        let name = source.code[byte + "extern crate".len()..].trim_start();
        if !name.starts_with("alloc;") {
            found.push(at(source, byte, "the pure part takes no crate by hand but `alloc`"));
        }
    }
    let doors = [
        ("std::", "the pure part has no `std`: time and chance come in as arguments"),
        (
            "HashMap",
            "a hashed map iterates in an order of its own: use HashTable with the \
          cluster's hash, or BTreeMap",
        ),
        ("HashSet", "a hashed set iterates in an order of its own: use HashTable or BTreeSet"),
        ("DefaultHashBuilder", "the default hasher draws its seed from addresses"),
        ("RandomState", "a random hasher iterates differently on each replica"),
        ("foldhash", "foldhash seeds itself from addresses"),
        ("thread_local", "the pure part keeps its state in its values"),
        ("static mut", "the pure part keeps its state in its values"),
    ];
    for (word, why) in doors {
        let hits = source.find(word).into_iter().filter(|b| !source.in_test(*b));
        found.extend(hits.map(|byte| at(source, byte, why)));
    }
    found
}

/// A module must not import a higher layer, so that it can be read, tested and replaced
/// independently.
pub fn layers(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    let Some((part, above)) = LAYERS.iter().find(|(part, _)| under(&source.path, part)) else {
        return found;
    };
    for byte in source.find("crate::") {
        let path = source.code[byte + "crate::".len()..].trim_start();
        let name = path.split(|c: char| !c.is_alphanumeric() && c != '_').next();
        if path.starts_with('{') {
            found.push(at(
                source,
                byte,
                "one `use crate::` for each module, so that it can be seen",
            ));
        } else if name.is_some_and(|name| above.contains(&name)) {
            let what = format!("`{part}` knows nothing of `{}`", name.unwrap_or_default());
            found.push(at(source, byte, &what));
        }
    }
    found
}

/// The isolated modules of the state machine: each service, the cross-shard outbox, and the
/// sessions that they share.
const WALLED: [&str; 5] = ["cache", "sessions", "locks", "outbox", "queues"];

/// Keeps the modules in `WALLED` independent. Each may import `sessions`, but no other module of
/// that list, and not `Machine`. Field access needs no check, because the compiler enforces
/// privacy.
pub fn machine_walls(source: &Source) -> Vec<String> {
    let Some(own) = WALLED.iter().find(|own| under(&source.path, &format!("machine/{own}"))) else {
        return Vec::new();
    };
    let others = WALLED.iter().filter(|other| *other != own && **other != "sessions");
    let mut found = Vec::new();
    for door in others.map(|other| format!("machine::{other}")).chain(["Machine".into()]) {
        let hits = source.find(&door).into_iter();
        let what =
            format!("`{door}` is behind a wall for {own}: it gets the ledger as an argument");
        found.extend(hits.map(|byte| at(source, byte, &what)));
    }
    found
}

fn under(path: &str, area: &str) -> bool {
    let rest = path.strip_prefix("engine/src/").and_then(|p| p.strip_prefix(area));
    rest.is_some_and(|r| r.starts_with('/') || r == ".rs")
}

/// Binary data is encoded and decoded only through `wire::bytes`.
pub fn one_codec(source: &Source) -> Vec<String> {
    let path = &source.path;
    let ours = ["wire/src/", "engine/src/", "node/src/", "server/src/restore/"]
        .iter()
        .any(|it| path.starts_with(it));
    if !ours || CODEC_MAY.iter().any(|p| path.starts_with(p)) {
        return Vec::new();
    }
    let hits = ["from_le_bytes", "to_le_bytes"].into_iter().flat_map(|word| source.find(word));
    let hits = hits.filter(|byte| {
        let line = source.code[..*byte].rfind('\n').map_or(0, |at| at + 1);
        !source.in_test(*byte) && !source.code[line..*byte].contains("const ")
    });
    hits.map(|b| at(source, b, "numbers become bytes, and bytes numbers, in `wire::bytes`"))
        .collect()
}

/// Reports any use of `unsafe` outside the paths in [`UNSAFE_MAY`].
pub fn unsafe_only_in_node(source: &Source) -> Vec<String> {
    if UNSAFE_MAY.iter().any(|p| source.path.starts_with(p)) {
        return Vec::new();
    }
    let hits = source.find("unsafe").into_iter();
    hits.map(|b| at(source, b, "`unsafe` stands only in the `node` crate")).collect()
}

/// Reports any use of glommio outside the paths in [`GLOMMIO_MAY`].
pub fn glommio_only_where_listed(source: &Source) -> Vec<String> {
    if GLOMMIO_MAY.iter().any(|p| source.path.starts_with(p)) {
        return Vec::new();
    }
    let hits = source.find("glommio").into_iter();
    hits.map(|b| at(source, b, "this file may not name glommio; see GLOMMIO_MAY")).collect()
}

/// Reports a file that has more than `FILE_LINES_MAX` lines of code.
pub fn file_size(source: &Source) -> Vec<String> {
    let lines = lines_of_code(&source.code);
    if lines <= FILE_LINES_MAX {
        return Vec::new();
    }
    vec![format!("{}: {lines} lines of code; split it (at most {FILE_LINES_MAX})", source.path)]
}

/// Reports each function that exceeds its line limit.
pub fn function_size(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    for f in functions(source) {
        let listed = FUNCTIONS_MAY.iter().find(|it| it.0 == source.path && it.1 == f.name);
        let most = match listed {
            Some((_, _, most)) => *most,
            None if source.in_test(f.at) => TEST_LINES_MAX,
            None => FUNCTION_LINES_MAX,
        };
        if f.lines > most {
            let what =
                format!("`{}` has {} lines of code; split it (at most {most})", f.name, f.lines);
            found.push(at(source, f.at, &what));
        }
    }
    found
}

/// Counts the lines that are not empty in `code`, whose comments and literals are blanked out.
fn lines_of_code(code: &str) -> usize {
    code.lines().filter(|line| !line.trim().is_empty()).count()
}

/// Reports comments that need wrapping. Tables and examples cannot be wrapped, and are exempt.
pub fn comment_width(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    let mut is_in_example = false;
    for (number, line) in source.text.lines().enumerate() {
        let Some(comment) = line.trim_start().strip_prefix("//") else { continue };
        let text = comment.trim_start_matches(['/', '!']).trim_start();
        if text.starts_with("```") {
            is_in_example = !is_in_example;
        }

        let is_prose = !is_in_example && !text.starts_with('|');
        if is_prose && line.chars().count() > COMMENT_COLUMNS_MAX {
            let path = &source.path;
            found.push(format!("{path}:{}: wrap at {COMMENT_COLUMNS_MAX} columns", number + 1));
        }
    }
    found
}

/// Finds source files that are never compiled, and whose tests would therefore silently not run.
/// Each file must be a Cargo target, or be declared with `mod` by its parent.
pub fn not_compiled(sources: &[Source], manifests: &[(String, String)]) -> Vec<String> {
    let is_target = |path: &str| {
        let listed = manifests.iter().any(|(manifest, text)| {
            let inside = path.strip_prefix(manifest.trim_end_matches("Cargo.toml"));
            inside.is_some_and(|inside| text.contains(&format!("\npath = \"{inside}\"\n")))
        });
        let roots = ["/src/lib.rs", "/main.rs", "/build.rs"];
        let alone = ["src/bin", "benches", "examples"];
        let (dir, _) = path.rsplit_once('/').unwrap_or_default();
        listed
            || roots.iter().any(|root| path.ends_with(root) && !path.contains("/tests/"))
            || alone.iter().any(|alone| dir.ends_with(alone))
    };
    let is_named = |path: &str| {
        let module = path.trim_end_matches(".rs").trim_end_matches("/mod");
        let (dir, name) = module.rsplit_once('/').unwrap_or_default();
        let above = ["/mod.rs", "/lib.rs", "/main.rs", ".rs"].map(|end| format!("{dir}{end}"));
        let mut above = sources.iter().filter(|source| above.contains(&source.path));
        above.any(|source| !source.find(&format!("mod {name};")).is_empty())
    };
    let paths = sources.iter().map(|source| source.path.as_str());
    let left = paths.filter(|path| !is_target(path) && !is_named(path));
    left.map(|path| format!("{path}:1: no `mod` names this file, so it is not compiled")).collect()
}

/// Reports tests that would never run because their Cargo target sets `test = false`.
pub fn not_run(sources: &[Source], manifests: &[(String, String)]) -> Vec<String> {
    let mut found = Vec::new();
    for (manifest, text) in manifests {
        for target in text.split("\n[").filter(|target| target.contains("\ntest = false")) {
            let path = target.split("\npath = \"").nth(1).and_then(|rest| rest.split('"').next());
            let path = manifest.replace("Cargo.toml", path.unwrap_or("src/lib.rs"));
            let tests = sources.iter().filter(|source| source.path == path);
            let tests = tests.flat_map(|source| Some((source, *source.find("#[test]").first()?)));
            found.extend(tests.map(|(source, byte)| {
                at(source, byte, "this is not run: its target has `test = false`")
            }));
        }
    }
    found
}

/// A function definition found in a source file. Declarations without a body are excluded.
struct Function {
    name: String,
    /// The byte offset of the keyword `fn`.
    at: usize,
    lines: usize,
}

/// Returns every function in the file that has a body, including nested functions.
fn functions(source: &Source) -> Vec<Function> {
    let mut found = Vec::new();
    for at in source.find("fn") {
        let Some(open) = body_of(&source.code, at) else { continue };
        let end = partner(&source.code, open);
        let name = source.code[at + 2..].trim_start();
        let name = name.split(|c: char| !c.is_alphanumeric() && c != '_').next();
        found.push(Function {
            name: name.unwrap_or_default().to_string(),
            at,
            lines: lines_of_code(&source.code[at..end]),
        });
    }
    found
}

/// The offset of the opening brace of the function whose `fn` is at `byte`; `None` for a
/// declaration or a function pointer type.
fn body_of(code: &str, byte: usize) -> Option<usize> {
    let name = code[byte + 2..].trim_start();
    if !name.starts_with(|c: char| c.is_alphabetic() || c == '_') {
        return None;
    }
    let mut i = byte;
    while i < code.len() {
        match code.as_bytes()[i] {
            b'(' | b'[' => i = partner(code, i),
            b'{' => return Some(i),
            b';' => return None,
            _ => i += 1,
        }
    }
    None
}

/// A module must start with a doc comment.
pub fn module_doc(source: &Source) -> Vec<String> {
    let file = source.path.rsplit('/').next().unwrap_or_default();
    let owes = matches!(file, "mod.rs" | "lib.rs" | "main.rs") || source.path.contains("/src/");
    let test = file == "tests.rs" || (file != "mod.rs" && source.path.contains("/tests/"));
    if !owes || test || source.text.starts_with("//!") {
        return Vec::new();
    }
    vec![format!("{}:1: opens without a module doc (`//!`)", source.path)]
}

/// Forbids placeholders for unfinished work.
pub fn unfinished(source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    for (word, what) in [("todo!", "todo!"), ("unimplemented!", "unimplemented!")] {
        let hits = source.find(word).into_iter();
        found.extend(hits.map(|b| at(source, b, &format!("`{what}` is left"))));
    }
    // Look for markers such as `TODO` in `source.text`, which still has its comments. Skip
    // `harness/tidy`, because this rule and its tests contain the markers.
    if source.path.starts_with("harness/tidy") {
        return found;
    }
    for mark in ["TODO", "FIXME", "XXX", "HACK"] {
        for (number, line) in source.text.lines().enumerate() {
            if line.split(|c: char| !c.is_alphanumeric()).any(|w| w == mark) {
                found.push(format!("{}:{}: a {mark} is left", source.path, number + 1));
            }
        }
    }
    found
}

/// Requires `expect` instead of `unwrap` outside tests, because its message says why the call
/// cannot fail.
pub fn unwrap_only_in_tests(source: &Source) -> Vec<String> {
    let hits = source.find(".unwrap()").into_iter().filter(|b| !source.in_test(*b));
    hits.map(|b| at(source, b, "`unwrap` outside tests: say why it holds with `expect`")).collect()
}

/// Forbids debug assertions in the crates that are built without them in every profile, where they
/// would never run.
pub fn no_dead_debug_assert(source: &Source) -> Vec<String> {
    if !["engine/", "wire/", "harness/sim/"].iter().any(|it| source.path.starts_with(it)) {
        return Vec::new();
    }
    let hits = source.code.match_indices("debug_assert");
    hits.map(|(byte, _)| at(source, byte, "this crate has no debug assertions: use `assert!`"))
        .collect()
}

/// Every constant in a `limits.rs` must have a doc comment.
pub fn limits_documented(source: &Source) -> Vec<String> {
    if !source.path.ends_with("limits.rs") {
        return Vec::new();
    }
    let mut found = Vec::new();
    let mut documented = false;
    for (number, line) in source.text.lines().map(str::trim).enumerate() {
        let item = line.trim_start_matches("pub ").trim_start_matches("pub(crate) ");
        if item.starts_with("const ") && !item.starts_with("const _") && !documented {
            found.push(format!("{}:{}: a limit without a doc comment", source.path, number + 1));
        }
        documented = line.starts_with("///") || (documented && line.starts_with("#["));
    }
    found
}

/// Forbids paths and package registries that exist only on one development host. This applies to
/// all files, not only Rust.
pub fn no_machine(path: &str, text: &str) -> Vec<String> {
    // The strings are split, so that the rule does not match this file.
    let needles = [
        concat!("/wo", "rk/"),
        concat!("/tmp/", "wt"),
        concat!("/tmp/", "target"),
        concat!("/tmp/", "brief"),
        concat!("/ro", "ot/"),
        concat!("/ho", "me/"),
        concat!("arti", "factory"),
        concat!("replace", "-with"),
        concat!("sparse", "+http"),
    ];
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        for needle in needles {
            if line.contains(needle) {
                found.push(format!("{path}:{}: names {needle}", number + 1));
            }
        }
        // Every package source in `Cargo.lock` must be crates.io.
        let public = "\"registry+https://github.com/rust-lang/crates.io-index\"";
        let source = line.strip_prefix("source = ");
        if path.ends_with("Cargo.lock") && source.is_some_and(|s| s != public) {
            found.push(format!("{path}:{}: a package from elsewhere than crates.io", number + 1));
        }
    }
    found
}
