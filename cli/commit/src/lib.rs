//! The text that `tercetd --version` and `tercet --version` print.
//!
//! This is a macro because a build script would rebuild its whole package after each commit, with
//! the library and the tests. A macro rebuilds only the program that calls it.

#![forbid(unsafe_code)]

use proc_macro::TokenStream;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Expands to the calling package's version and the checkout's commit, such as
/// `"0.3.0 (3e211d3a1)"`.
///
/// Without git or without a checkout, it expands to the version alone.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let commit = git(&["HEAD"]).map(|it| format!(" ({it:.9})")).unwrap_or_default();
    // Include git's HEAD files in the expansion, so that Cargo rebuilds the program after each
    // commit. The included bytes are unused, so they are not linked.
    let watch = |file| format!("#[cfg(not(test))] const _: &[u8] = include_bytes!({file:?});");
    let watched: String = head_files().into_iter().map(watch).collect();
    let code = format!(r#"{{ {watched} concat!(env!("CARGO_PKG_VERSION"), {commit:?}) }}"#);
    code.parse().expect("the expansion is a Rust expression")
}

/// Returns the git files to watch. At least one of them changes whenever HEAD moves.
fn head_files() -> Vec<PathBuf> {
    let branch = git(&["--symbolic-full-name", "HEAD"]).unwrap_or_default();
    let paths = ["HEAD", "logs/HEAD", &branch].map(|name| git(&["--git-path", name]));
    paths.into_iter().flatten().map(PathBuf::from).filter(|path| path.is_file()).collect()
}

/// Runs `git rev-parse`. The repository is named explicitly, so that sources unpacked inside an
/// unrelated repository do not report that repository's commit.
fn git(arguments: &[&str]) -> Option<String> {
    let package = std::env::var_os("CARGO_MANIFEST_DIR")?;
    let repository = Path::new(&package).parent()?.join(".git");
    let mut command = Command::new("git");
    command.arg("--git-dir").arg(repository).arg("rev-parse").args(arguments);
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
