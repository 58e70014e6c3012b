//! Writes a copy of the source tree that contains every planted bug, each behind a run-time switch.

use crate::Result;
use crate::catalog::{Catalog, Change, Edit};
use crate::locate::{locate, tokenize};
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

/// The environment variable that enables one planted bug. Its value is the bug's position in the
/// catalog.
pub const SWITCH: &str = "PLANTED_BUG";

/// The root source file of `wire`. The switch that enables a planted bug is added here, because
/// every crate with a bug can import `wire`.
const SWITCH_FILE: &str = "wire/src/lib.rs";

/// Updates `copy` from `root`. Unchanged files keep their modification time, so cargo reuses its
/// build.
pub fn write_copy(root: &Path, copy: &Path, catalog: &Catalog) -> Result<()> {
    let mut changed = changed_files(root, catalog)?;
    let listing = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .current_dir(root)
        .output()?;
    if !listing.status.success() {
        return Err(format!("git cannot list the files of {}", root.display()).into());
    }
    let listing = String::from_utf8(listing.stdout)?;
    let files: Vec<&str> = listing.split('\0').filter(|file| root.join(file).is_file()).collect();
    let index = copy.with_extension("files");
    for stale in fs::read_to_string(&index).unwrap_or_default().lines() {
        if !files.contains(&stale) && copy.join(stale).exists() {
            fs::remove_file(copy.join(stale))?;
        }
    }
    for file in &files {
        let bytes = match changed.remove(file) {
            Some(text) => text.into_bytes(),
            None => fs::read(root.join(file))?,
        };
        let path = copy.join(file);
        if !fs::read(&path).is_ok_and(|old| old == bytes) {
            fs::create_dir_all(path.parent().expect("the file is inside the copy"))?;
            fs::write(path, bytes)?;
        }
    }
    Ok(fs::write(index, files.join("\n"))?)
}

/// Returns the new text of each file that changes when the bugs are injected. The error lists the
/// edits that do not apply.
pub fn changed_files<'a>(root: &Path, catalog: &'a Catalog) -> Result<BTreeMap<&'a str, String>> {
    let mut sites: BTreeMap<&str, Vec<Site>> = BTreeMap::from([(SWITCH_FILE, Vec::new())]);
    for (number, (name, bug)) in catalog.iter().enumerate() {
        for edit in &bug.edits {
            sites.entry(&edit.file).or_default().push(Site { number, name, edit });
        }
    }
    let (mut changed, mut errors) = (BTreeMap::new(), Vec::new());
    for (file, sites) in sites {
        let code = fs::read_to_string(root.join(file)).map_err(|error| format!("{file}: {error}"));
        match code.and_then(|code| inject(&code, &sites)) {
            Ok(code) if file == SWITCH_FILE => _ = changed.insert(file, code + &switch_code()),
            Ok(code) => _ = changed.insert(file, code),
            Err(error) => errors.push(error),
        }
    }
    if !errors.is_empty() {
        return Err(format!("update harness/mutants/bugs:\n{}", errors.join("\n")).into());
    }
    Ok(changed)
}

fn switch_code() -> String {
    format!(
        r#"
extern crate self as wire;

#[inline]
pub fn is_planted(bug: usize) -> bool {{
    extern crate std;
    static ENABLED: std::sync::LazyLock<Option<usize>> =
        std::sync::LazyLock::new(|| std::env::var("{SWITCH}").ok()?.parse().ok());
    *ENABLED == Some(bug)
}}
"#
    )
}

/// A source edit, and the planted bug that it belongs to.
pub struct Site<'a> {
    pub number: usize,
    pub name: &'a str,
    pub edit: &'a Edit,
}

/// Wraps the source text of each edit in an `if` that chooses between the original code and the
/// planted bug. Edits may nest.
pub fn inject(code: &str, sites: &[Site]) -> Result<String, String> {
    let tokens = tokenize(code);
    // Each insertion is (position, rank, text). The rank orders insertions at the same position:
    // first the ends of `if` wrappers (innermost first), then statements, then the starts of
    // wrappers (outermost first).
    let mut insertions = Vec::new();
    for Site { number, name, edit } in sites {
        let range = locate(&tokens, edit).map_err(|error| format!("{name}: {error}"))?;
        let test = format!("if wire::is_planted({number})");
        match &edit.change {
            Change::Insert(bug) => {
                insertions.push((range.start, (1, 0), format!("{test} {{ {bug} }} ")));
            }
            Change::Replace(bug) => {
                let is_statement = bug.is_empty() || bug.ends_with(';') || edit.find.ends_with(';');
                let (open, close) = if is_statement { ("", " }") } else { ("(", " })") };
                let branch = format!("{open}{test} {{ {bug} }} else {{ ");
                insertions.push((range.start, (2, code.len() - range.len()), branch));
                insertions.push((range.end, (0, range.len()), close.into()));
            }
        }
    }
    insertions.sort();
    let mut code = code.to_string();
    for (at, _, text) in insertions.iter().rev() {
        code.insert_str(*at, text);
    }
    Ok(code)
}
