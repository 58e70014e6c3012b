//! The files to which commands write their results.

use super::Failure;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::path::Path;

/// Writes a file, creating its directory if necessary.
pub(super) fn write(path: &Path, text: &str) -> Result<(), Failure> {
    let written = create_parent(path).and_then(|()| fs::write(path, text));
    written.map_err(|why| Failure::File { path: path.to_path_buf(), why })
}

/// Fails if [`write()`] would, so that a run does not measure in vain. It changes no file.
pub(super) fn check_writable(path: &Path) -> Result<(), Failure> {
    let checked = create_parent(path).and_then(|()| match fs::metadata(path) {
        // Opening a named pipe would wait for its reader, and closing it would end that reader.
        Ok(found) if !found.is_file() && !found.is_dir() => Ok(()),
        Ok(_) => OpenOptions::new().write(true).open(path).map(drop),
        Err(_) if path.is_symlink() => Ok(()),
        Err(_) => fs::File::create_new(path).and_then(|_| fs::remove_file(path)),
    });
    checked.map_err(|why| Failure::File { path: path.to_path_buf(), why })
}

fn create_parent(path: &Path) -> io::Result<()> {
    let Some(parent) = path.parent() else { return Ok(()) };
    fs::create_dir_all(parent).map_err(|why| match why.kind() {
        ErrorKind::AlreadyExists => ErrorKind::NotADirectory.into(),
        _ => why,
    })
}
