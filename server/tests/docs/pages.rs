//! Reads the manual's pages, and parses their code blocks, tables and generated sections.

use std::fs;
use std::path::{Path, PathBuf};

/// A page of the manual: its path relative to the workspace, and its text.
pub struct Page {
    pub path: String,
    pub text: String,
}

/// The pages outside `docs/` that are also checked. Benchmark reports are excluded because they are
/// generated.
const ALSO: &[&str] = &[
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "README.md",
    "SECURITY.md",
    "STYLE.md",
    "bench-reports/README.md",
];

pub fn workspace() -> PathBuf {
    let server = Path::new(env!("CARGO_MANIFEST_DIR"));
    server.parent().expect("the server lies in the workspace").to_path_buf()
}

pub fn read(path: &str) -> Page {
    let text = fs::read_to_string(workspace().join(path));
    Page { path: path.into(), text: text.unwrap_or_else(|e| panic!("{path}: {e}")) }
}

/// Reads every page of the manual.
pub fn pages() -> Vec<Page> {
    let mut paths: Vec<String> = ALSO.iter().map(|path| path.to_string()).collect();
    paths.extend(files("docs").into_iter().filter(|path| path.ends_with(".md")));
    paths.iter().map(|path| read(path)).collect()
}

/// Lists every file under a directory, as paths relative to the workspace root.
pub fn files(under: &str) -> Vec<String> {
    let mut waiting = vec![workspace().join(under)];
    let mut found = Vec::new();
    while let Some(path) = waiting.pop() {
        if path.is_dir() {
            let inside = fs::read_dir(&path).expect("a directory of the tree can be read");
            waiting.extend(inside.map(|entry| entry.expect("an entry can be read").path()));
        } else {
            let short = path.strip_prefix(workspace()).expect("the path began there");
            found.push(short.to_string_lossy().into_owned());
        }
    }
    found.sort();
    found
}

/// The lines of a page without its blocks of code.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    let mut code = false;
    text.lines().filter(move |line| {
        let fence = line.trim_start().starts_with("```");
        code ^= fence;
        !code && !fence
    })
}

/// Splits a Markdown table row into cells. Returns `None` for the separator below the header, and
/// for a line that is not a table row.
pub fn cells(line: &str) -> Option<Vec<String>> {
    let inside = line.trim().strip_circumfix('|', '|')?;
    let row: Vec<String> = inside.split('|').map(|cell| cell.trim().to_string()).collect();
    let rule = row.iter().all(|cell| cell.starts_with("--") || cell.starts_with(":-"));
    (!rule).then_some(row)
}

/// The byte range between `<!-- make docs: NAME -->` and `<!-- end -->`. Other files than Markdown
/// use `# make docs: NAME` and `# end`.
fn part(page: &Page, name: &str) -> std::ops::Range<usize> {
    let (open, close) = if page.path.ends_with(".md") { ("<!-- ", " -->") } else { ("# ", "") };
    let mark = format!("{open}make docs: {name}{close}\n");
    let start = page.text.find(&mark).unwrap_or_else(|| panic!("{} has no {mark}", page.path));
    let start = start + mark.len();
    let length = page.text[start..].find(&format!("{open}end{close}")).expect("the part ends");
    start..start + length
}

/// Asserts that a generated section is up to date, or rewrites it under `make docs`.
pub fn check_generated(path: &str, name: &str, expected: impl FnOnce(&str) -> String) {
    let page = read(path);
    let part = part(&page, name);
    let written = &page.text[part.clone()];
    let expected = expected(written);
    if written == expected {
        return;
    }
    let asked = std::env::var_os("TERCET_WRITE").is_some();
    assert!(asked, "{path}: the part `{name}` is not what the code says. Run: make docs");
    let text = format!("{}{expected}{}", &page.text[..part.start], &page.text[part.end..]);
    fs::write(workspace().join(path), text).expect("a page can be written");
}

/// Renders a Markdown table from a header and rows.
pub fn table<const N: usize>(
    head: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let line = |row: &[String; N]| format!("| {} |\n", row.join(" | "));
    let rule = format!("|{}\n", "---|".repeat(N));
    let rows: String = rows.into_iter().map(|row| line(&row)).collect();
    format!("{}{rule}{rows}", line(&head.map(String::from)))
}

#[test]
fn what_is_code_is_not_read_as_prose() {
    let page = "a\n```console\n$ b\n```\nc\n";
    assert_eq!(lines(page).collect::<Vec<_>>(), ["a", "c"]);
}

#[test]
fn a_row_has_cells_and_a_rule_has_none() {
    assert_eq!(cells("| a | `b` |"), Some(vec!["a".into(), "`b`".into()]));
    assert_eq!(cells("|---|---|"), None);
    assert_eq!(cells("a | b"), None);
}
