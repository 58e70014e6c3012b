//! Rules about the shape of the source tree: the size of folders and the direction of imports.

use super::source::{Source, partner};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of Rust files directly in one folder.
pub const FOLDER_FILES_MAX: usize = 21;

/// The folders with a stricter import rule: no cycle is allowed even between individual files,
/// including those in subfolders.
const LAYERED: &[&str] = &["client/src/runtime"];

/// A path of modules or items. The first segment is the crate's source folder.
type ItemPath = Vec<String>;

/// The import graph. Maps each module to the sibling modules that it imports, each with the file
/// and line of one such import.
type Imports = BTreeMap<ItemPath, BTreeMap<ItemPath, String>>;

/// Reports source folders that need subfolders.
pub fn crowded_folders(sources: &[Source]) -> Vec<String> {
    let mut files: BTreeMap<&str, usize> = BTreeMap::new();
    for source in sources.iter().filter(|source| source.path.contains("/src/")) {
        *files.entry(source.path.rsplit_once('/').unwrap_or_default().0).or_default() += 1;
    }
    let crowded = files.into_iter().filter(|(_, count)| *count > FOLDER_FILES_MAX);
    crowded
        .map(|(dir, count)| format!("{dir}: {count} files (at most {FOLDER_FILES_MAX})"))
        .collect()
}

/// Reports import cycles between sibling modules, if at least one module in the cycle is a folder.
/// A folder and all its contents count as one module. Test code is ignored.
///
/// Two things are allowed, except in a [`LAYERED`] folder:
/// - a cycle that consists only of files in the same folder;
/// - a module's use of items that its ancestor modules define.
pub fn import_cycles(sources: &[Source]) -> Vec<String> {
    let sources = sources.iter().filter(|source| !source.in_test(0));
    let modules: BTreeMap<_, _> = sources.filter_map(|it| Some((module(&it.path)?, it))).collect();
    let imports = imports(&modules);
    let is_folder = |it: &ItemPath| modules.keys().any(|m| m.len() > it.len() && m.starts_with(it));
    let mut cycles = BTreeSet::new();
    for start in imports.keys().filter(|it| is_folder(it) || is_layered(it)) {
        cycles.extend(shortest_cycle(&imports, start).map(|mut steps| {
            let first = (0..steps.len()).min_by_key(|at| &steps[*at]).unwrap_or(0);
            steps.rotate_left(first);
            format!("import cycle:\n    {}", steps.join("\n    "))
        }));
    }
    cycles.into_iter().collect()
}

fn is_layered(path: &[String]) -> bool {
    LAYERED.iter().filter_map(|folder| module(folder)).any(|folder| path.starts_with(&folder))
}

/// The module that a file under `src` defines.
fn module(path: &str) -> Option<ItemPath> {
    let (root, rest) = path.split_once("/src/")?;
    let names = rest.trim_end_matches(".rs").split('/');
    let names = names.filter(|name| !matches!(*name, "mod" | "lib" | "main"));
    Some([root].into_iter().chain(names).map(String::from).collect())
}

fn imports(modules: &BTreeMap<ItemPath, &Source>) -> Imports {
    let paths: Vec<_> = modules.iter().flat_map(|(it, source)| paths_in(it, source)).collect();
    // Record the name that each `use` binds, so that an import of a re-exported item can be traced
    // to the module that defines it.
    let mut aliases = BTreeMap::new();
    for used in &paths {
        aliases.extend(used.binds.clone().map(|name| ([used.from, &[name]].concat(), &used.to)));
    }
    let mut imports = Imports::new();
    for Used { from, to, place, .. } in &paths {
        let mut to = to.clone();
        for _ in 0..4 {
            let known = (1..=to.len()).take_while(|n| modules.contains_key(&to[..*n])).count();
            if let Some(target) = to.get(..=known).and_then(|alias| aliases.get(alias)) {
                to = [target, &to[known + 1..]].concat();
            }
        }
        let common = from.iter().zip(&to).take_while(|(a, b)| a == b).count();
        // In a layered folder, `mod.rs` counts as a sibling of the other files.
        let parent = Some(&from[..common]).filter(|it| is_layered(it));
        let to = to.get(..=common).filter(|it| modules.contains_key(*it));
        if let (Some(from), Some(to)) = (from.get(..=common).or(parent), to.or(parent))
            && from != to
        {
            let step = format!("{place} imports {}", to[1..].join("::"));
            imports.entry(from.to_vec()).or_default().entry(to.to_vec()).or_insert(step);
        }
    }
    imports
}

/// A reference from a file to a module or item.
struct Used<'a> {
    from: &'a [String],
    to: ItemPath,
    /// The local name that a `use` declaration binds to the path.
    binds: Option<String>,
    place: String,
}

/// Returns the paths in a file's `use` declarations, and any other paths in the file that start
/// with `crate` or `super`.
fn paths_in<'a>(module: &'a [String], source: &Source) -> Vec<Used<'a>> {
    let mut found = Vec::new();
    let mut starts = [source.find("use"), source.find("crate::"), source.find("super::")].concat();
    starts.sort_unstable();
    let mut done = 0;
    for at in starts.into_iter().filter(|at| !source.in_test(*at)) {
        if at < done || source.code[..at].ends_with("(in ") {
            continue;
        }
        let rest = &source.code[at..];
        let is_use = rest.starts_with("use");
        let ends =
            |c: char| if is_use { c == ';' } else { !c.is_alphanumeric() && !"_:".contains(c) };
        let text = &rest[..rest.find(ends).unwrap_or(rest.len())];
        done = at + text.len();
        for leaf in leaves(if is_use { &text[3..] } else { text }) {
            let (path, alias) = leaf.split_once(" as ").unzip();
            let to = absolute(module, path.unwrap_or(&leaf));
            let binds = alias.map(String::from).or(to.last().cloned()).filter(|_| is_use);
            let place = format!("{}:{}", source.path, source.line(at));
            found.push(Used { from: module, to, binds, place });
        }
    }
    found
}

/// Expands `a::{b, c::{d, e}}` into one path for each leaf.
fn leaves(tree: &str) -> Vec<String> {
    let Some(open) = tree.find('{') else { return vec![tree.trim().to_string()] };
    let (close, prefix) = (partner(tree, open) - 1, tree[..open].trim());
    let (mut found, mut start, mut at) = (Vec::new(), open + 1, open + 1);
    while at <= close {
        if at == close || tree.as_bytes()[at] == b',' {
            let branches = leaves(&tree[start..at]).into_iter().filter(|it| !it.is_empty());
            found.extend(branches.map(|branch| format!("{prefix}{branch}")));
            start = at + 1;
        }
        at = if tree.as_bytes()[at] == b'{' { partner(tree, at) } else { at + 1 };
    }
    found
}

/// Converts `path`, as written in `module`, to an absolute path. A path into another crate is
/// treated as relative to `module`, so the result matches no module and adds no import.
fn absolute(module: &[String], path: &str) -> ItemPath {
    let mut absolute = module.to_vec();
    for name in path.split("::").map(str::trim) {
        match name {
            "crate" => absolute.truncate(1),
            "super" => absolute.truncate(absolute.len().max(2) - 1),
            "self" => {}
            _ => absolute.push(name.to_string()),
        }
    }
    absolute
}

/// Finds the shortest import cycle through `start`, by breadth-first search.
fn shortest_cycle(imports: &Imports, start: &ItemPath) -> Option<Vec<String>> {
    let mut seen = BTreeSet::new();
    let mut waiting = std::collections::VecDeque::from([(start, Vec::new())]);
    while let Some((from, steps)) = waiting.pop_front() {
        for (to, step) in imports.get(from).into_iter().flatten() {
            let steps = [&steps[..], std::slice::from_ref(step)].concat();
            if to == start {
                return Some(steps);
            }
            if seen.insert(to) {
                waiting.push_back((to, steps));
            }
        }
    }
    None
}
