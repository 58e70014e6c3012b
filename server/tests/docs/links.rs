//! Every link between pages leads to an existing file and heading.

use super::pages::{Page, lines, pages, read, workspace};
use std::collections::BTreeSet;
use std::path::{Component, Path};

/// The index page, which lists all other pages.
const INDEX: &str = "README.md";

/// Returns the targets of the Markdown links in `text`, except HTTP and HTTPS URLs.
fn targets(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for line in lines(text) {
        let line = without_code(line);
        let mut rest = line.as_str();
        while let Some(at) = rest.find("](") {
            rest = &rest[at + 2..];
            let end = rest.find(')').unwrap_or(rest.len());
            found.push(rest[..end].to_string());
        }
    }
    found.retain(|to| !to.starts_with("https://") && !to.starts_with("http://"));
    found
}

/// Removes the inline code spans from a line.
fn without_code(line: &str) -> String {
    line.split('`').step_by(2).collect()
}

/// Converts a heading to its link anchor.
fn anchor(heading: &str) -> String {
    let kept = heading.to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

fn anchors(text: &str) -> BTreeSet<String> {
    let headings = lines(text).filter(|line| line.starts_with('#'));
    headings.map(|line| anchor(line.trim_start_matches('#').trim())).collect()
}

/// Resolves a link to a path relative to the workspace, and an anchor.
fn resolved(from: &str, target: &str) -> (String, Option<String>) {
    let (file, heading) = match target.split_once('#') {
        Some((file, heading)) => (file, Some(heading.to_string())),
        None => (target, None),
    };
    if file.is_empty() {
        return (from.to_string(), heading);
    }
    let beside = Path::new(from).parent().expect("a page lies somewhere").join(file);
    let mut parts: Vec<String> = Vec::new();
    for part in beside.components() {
        match part {
            Component::ParentDir => drop(parts.pop()),
            Component::Normal(name) => parts.push(name.to_string_lossy().into_owned()),
            _ => {}
        }
    }
    (parts.join("/"), heading)
}

fn broken(page: &Page) -> Vec<String> {
    let mut found = Vec::new();
    for target in targets(&page.text) {
        let (path, heading) = resolved(&page.path, &target);
        if !workspace().join(&path).exists() {
            found.push(format!("{}: {target}: no such file", page.path));
        } else if let Some(heading) = heading
            && !anchors(&read(&path).text).contains(&heading)
        {
            found.push(format!("{}: {target}: no such heading", page.path));
        }
    }
    found
}

#[test]
fn every_link_leads_to_a_file_and_to_a_heading_in_it() {
    let found: Vec<String> = pages().iter().flat_map(broken).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn a_link_to_nothing_is_found() {
    let page = |text: &str| Page { path: "docs/reference/errors.md".into(), text: text.into() };
    assert_eq!(broken(&page("[a](protocol.md#limits) [b](../../README.md) `[c](d)`")).len(), 0);
    assert_eq!(broken(&page("[a](protocol.md#no-such-heading)")).len(), 1);
    assert_eq!(broken(&page("[a](no-such-page.md)")).len(), 1);
    assert_eq!(broken(&page("[a](#server-errors) [b](#no-such-heading)")).len(), 1);
}

#[test]
fn the_index_links_every_page_of_the_manual() {
    let links = targets(&read(INDEX).text);
    let linked: BTreeSet<String> = links.iter().map(|target| resolved(INDEX, target).0).collect();
    let manual = pages().into_iter().map(|page| page.path).filter(|path| path.starts_with("docs/"));
    let missing: Vec<_> = manual.filter(|path| !linked.contains(path)).collect();
    assert!(missing.is_empty(), "{INDEX} has no link to {missing:?}");
}
