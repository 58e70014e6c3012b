//! Finds installed servers and their versions.

use anyhow::{Context, Result};
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The error for a compared system whose server is not installed or is too old. It contains the
/// installation instructions.
#[derive(Debug)]
pub struct NotInstalled(pub &'static str);

impl fmt::Display for NotInstalled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for NotInstalled {}

/// Searches the directories of `PATH` in order, tries each of `names` in each directory, and
/// returns the first file found. A name may be a relative path, such as
/// `../share/java/zookeeper.jar`.
pub fn find(names: &[&str]) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let mut files =
        std::env::split_paths(&path).flat_map(|dir| names.iter().map(move |name| dir.join(name)));
    std::path::absolute(files.find(|file| file.is_file())?).ok()
}

/// Returns the version that `program --version` prints.
pub fn version_of(program: &Path) -> Result<String> {
    let output = Command::new(program).arg("--version").env_clear().output();
    let output = output.with_context(|| format!("cannot run {}", program.display()))?;
    let version = version_in(&String::from_utf8_lossy(&output.stdout));
    version.with_context(|| format!("{} --version printed no version", program.display()))
}

/// Returns the first version of the form `1.2.3` in a text.
pub fn version_in(text: &str) -> Option<String> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    let is_version = |it: &&str| it.split('.').map(|part| !part.is_empty()).eq([true; 3]);
    numbers.find(is_version).map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_three_part_number_is_the_version() {
        assert_eq!(version_in("etcd Version: 3.5.16\nGo Version: go1.24.0").unwrap(), "3.5.16");
        assert_eq!(version_in("Valkey server v=9.1.0 sha=00000000:0").unwrap(), "9.1.0");
        assert_eq!(version_in("12:00:01.5 127.0.0.1 version: 3.9.3-1").unwrap(), "3.9.3");
        assert_eq!(version_in("starting..."), None);
    }
}
