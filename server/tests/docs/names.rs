//! Checks that every test and file that the manual cites exists, so that a page cannot keep citing
//! a deleted test.

use super::pages::{Page, files, lines, pages, read, workspace};
use std::collections::BTreeSet;

/// The prefixes that identify a path in the source tree.
const ROOTS: &[&str] = &[
    "wire/",
    "client/",
    "cli/",
    "tls/",
    "engine/",
    "node/",
    "server/",
    "harness/",
    "docker/",
    "deploy/",
    "docs/",
    "bench-reports/",
    ".ci/",
];
/// The directories with source code.
const SOURCES: &[&str] = &["wire", "client", "cli", "engine", "node", "server", "harness", "tls"];
/// An identifier with at least this many words is assumed to name a test.
const WORDS_MIN: usize = 5;

/// The inline code spans of a page. Code blocks are skipped.
fn spans(page: &Page) -> Vec<String> {
    let spans = lines(&page.text).flat_map(|line| line.split('`').skip(1).step_by(2));
    spans.map(String::from).collect()
}

/// True if a code span looks like a path in the source tree. A partial path that ends in `.rs`
/// counts too, because ARCHITECTURE.md names modules relative to their crate.
fn is_path(span: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '.' | '_' | '-');
    let whole = ROOTS.iter().any(|root| span.starts_with(root));
    span.chars().all(plain) && (whole || (span.ends_with(".rs") && span != ".rs"))
}

fn is_claim(span: &str) -> bool {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    // Exclude metric names, which look like test names. Another test checks them.
    let metric = span.starts_with("tercet_");
    !metric && span.chars().all(plain) && span.split('_').count() >= WORDS_MIN
}

/// The names of all functions in the sources, and of all files without their extensions.
fn claims() -> BTreeSet<String> {
    let mut known = BTreeSet::new();
    for path in SOURCES.iter().flat_map(|root| files(root)) {
        let name = path.rsplit('/').next().expect("a split has a last part");
        known.insert(name.split('.').next().expect("a split has a first part").to_string());
        if path.ends_with(".rs") {
            let text = read(&path).text;
            let functions = text.split("fn ").skip(1);
            let end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
            known.extend(functions.filter_map(|rest| Some(rest.split(end).next()?.to_string())));
        }
    }
    known
}

#[test]
fn every_file_and_test_that_a_page_names_exists() {
    let claims = claims();
    let sources: Vec<String> = SOURCES.iter().flat_map(|root| files(root)).collect();
    let mut found = Vec::new();
    for page in pages() {
        for span in spans(&page) {
            let end = format!("/{span}");
            let exists = || {
                workspace().join(&span).exists()
                    || workspace().join("engine/src").join(&span).exists()
                    || sources.iter().any(|path| path.ends_with(&end))
            };
            let gone =
                (is_path(&span) && !exists()) || (is_claim(&span) && !claims.contains(&span));
            if gone {
                found.push(format!("{}: {span}", page.path));
            }
        }
    }
    assert!(found.is_empty(), "not in the tree:\n{}", found.join("\n"));
}

#[test]
fn names_are_told_apart() {
    assert!(is_path("engine/src/raft") && is_path("raft/lead.rs") && !is_path("engine/*.rs"));
    assert!(is_claim("a_torn_tail_is_dropped") && !is_claim("a_word") && !is_claim("A_B_C_D_E"));
}
