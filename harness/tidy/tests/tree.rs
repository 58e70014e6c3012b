//! Checks every file in the source tree against the tidy rules.

use super::rules::RULES;
use super::rules::{no_machine, not_compiled, not_run};
use super::source::Source;
use super::structure::{crowded_folders, import_cycles};
use std::fs;
use std::path::{Path, PathBuf};

/// The directories that are checked. Build output and benchmark reports are not.
const ROOTS: &[&str] = &[
    "wire", "client", "cli", "engine", "node", "server", "harness", "docs", "docker", "deploy",
    ".ci", ".cargo", ".config", "tls",
];
/// The directories under `ROOTS` that are skipped, because their contents are generated or
/// recorded.
const GENERATED: &[&str] = &["harness/compat/releases", "harness/fuzz/corpus"];
/// The top-level files that are checked.
const FILES: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "Makefile",
    "README.md",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "STYLE.md",
    "LICENSE",
    "deny.toml",
    "clippy.toml",
    "rustfmt.toml",
    "rust-toolchain.toml",
    ".editorconfig",
    ".gitignore",
    ".dockerignore",
];

fn workspace() -> PathBuf {
    let tidy = Path::new(env!("CARGO_MANIFEST_DIR"));
    tidy.ancestors().nth(2).expect("this crate is two levels below the root").to_path_buf()
}

/// Reads every text file in the source tree, with its path relative to the workspace root.
fn files() -> Vec<(String, String)> {
    let root = workspace();
    let mut waiting: Vec<PathBuf> = ROOTS.iter().chain(FILES).map(|r| root.join(r)).collect();
    let mut files = Vec::new();
    while let Some(path) = waiting.pop() {
        if path.is_dir() {
            let name = path.file_name().expect("a directory of the tree has a name");
            if name != "target" && !GENERATED.iter().any(|it| path.ends_with(it)) {
                let inside = fs::read_dir(&path).expect("a directory of the tree can be read");
                waiting.extend(inside.map(|e| e.expect("an entry can be read").path()));
            }
        } else if let Ok(text) = fs::read_to_string(&path) {
            let short = path.strip_prefix(&root).expect("the path began there");
            files.push((short.to_string_lossy().replace('\\', "/"), text));
        }
    }
    files.sort();
    files
}

fn report(found: &[String]) {
    assert!(found.is_empty(), "{} findings:\n{}", found.len(), found.join("\n"));
}

#[test]
fn the_tree_obeys_every_rule() {
    let files = files();
    let sources: Vec<Source> = files
        .iter()
        .filter(|(path, _)| path.ends_with(".rs"))
        .map(|(path, text)| Source::new(path, text))
        .collect();
    assert!(sources.len() > 20, "the tree was not found: {} sources", sources.len());
    let mut found = Vec::new();
    for source in &sources {
        for (name, rule) in RULES {
            found.extend(rule(source).into_iter().map(|f| format!("[{name}] {f}")));
        }
    }
    let manifests: Vec<(String, String)> =
        files.into_iter().filter(|(path, _)| path.ends_with("/Cargo.toml")).collect();
    let left = [not_compiled(&sources, &manifests), not_run(&sources, &manifests)].concat();
    found.extend(left.into_iter().map(|f| format!("[left-out] {f}")));
    report(&found);
}

#[test]
fn folders_are_small_and_imports_go_one_way() {
    let rust = files().into_iter().filter(|(path, _)| path.ends_with(".rs"));
    let sources: Vec<Source> = rust.map(|(path, text)| Source::new(&path, &text)).collect();
    report(&[crowded_folders(&sources), import_cycles(&sources)].concat());
}

#[test]
fn the_tree_names_no_machine() {
    let mut found = Vec::new();
    for (path, text) in files() {
        found.extend(no_machine(&path, &text));
    }
    report(&found);
}

/// Catches files that were emptied by accident: an empty CI script, for example, would succeed
/// without checking anything. Python's marker file `py.typed` is meant to be empty.
#[test]
fn no_file_is_empty() {
    let empty = files().into_iter().filter(|(_, text)| text.trim().is_empty());
    report(
        &empty
            .map(|(path, _)| path)
            .filter(|path| !path.ends_with("/py.typed"))
            .collect::<Vec<_>>(),
    );
}

/// The dependencies of a package without its default features, as `cargo tree` lists them.
fn links(package: &str) -> String {
    let out = std::process::Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--package", package, "--no-default-features"])
        .args(["--edges", "normal", "--prefix", "none"])
        .current_dir(workspace())
        .output()
        .expect("cargo runs this test, so it is there");
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8(out.stdout).expect("cargo prints UTF-8")
}

#[test]
fn the_pure_engine_and_the_simulator_link_nothing_of_the_world() {
    let runtime = &["glommio-ng", "io-uring", "memmap2"][..];
    // foldhash, hashbrown's default hasher, is forbidden because it seeds itself from memory
    // addresses, which is nondeterministic.
    let world = &["glommio-ng", "io-uring", "memmap2", "crossbeam", "getrandom", "foldhash"][..];
    for (package, refused) in [("engine", world), ("simulator", runtime)] {
        let tree = links(package);
        assert!(tree.starts_with(package), "{tree}");
        for name in refused {
            let found = tree.lines().any(|line| line.split(' ').next() == Some(*name));
            assert!(!found, "{package} links {name} without its default features:\n{tree}");
        }
    }
}
