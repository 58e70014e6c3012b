//! Small text files that contain a connection string, a token or certificates.

use std::fmt;
use std::io::Read;
use std::path::Path;

/// The maximum size of a file with a connection string, a token or certificates, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads a small text file.
pub(crate) fn read_text(path: &Path) -> Result<String, String> {
    let failed = |why: &dyn fmt::Display| format!("cannot read {}: {why}", path.display());
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(|why| failed(&why))?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|why| failed(&why))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(failed(&"it is larger than 1 MiB"));
    }
    String::from_utf8(bytes).map_err(|_| failed(&"it is not UTF-8 text"))
}

/// Returns whether a path exists and is not a regular file. Such a path is treated as a pipe, which
/// can be read only once because opening it again would block.
pub(crate) fn is_pipe(path: &Path) -> bool {
    path.metadata().is_ok_and(|it| !it.is_file())
}

/// Fails if `path` is no longer a regular file. Call it before rereading a file, because a path
/// such as `/dev/fd/5` may now refer to a pipe.
pub(crate) fn check_no_pipe(path: &Path) -> Result<(), String> {
    if is_pipe(path) {
        return Err(format!("{} is no longer a regular file", path.display()));
    }
    Ok(())
}

/// Removes what editors and environment files put around a value: a byte order mark, white space
/// and a pair of quotes.
pub(crate) fn unwrapped(text: &str) -> &str {
    let text = text.trim_start_matches('\u{feff}').trim();
    let inside = |quote: char| text.strip_circumfix(quote, quote);
    inside('"').or_else(|| inside('\'')).map_or(text, str::trim)
}
