//! The two copies of a WAL's high-water mark ([`engine::wal::high_water_mark`]). The mark is a
//! position that the WAL is known to have reached. It is stored outside the segments, so that
//! recovery can detect a WAL that has lost its end.
//!
//! ```text
//!  DIR/engine-00.witness       outside the engine's directory, so that it survives the loss of that directory
//!      engine-00/wal/witness   inside, so that it goes along when a repair renames the directory
//! ```
//!
//! A copy is created under a temporary name, and renamed once it is complete and synced. After that
//! it is overwritten in place, and only while the other copy is intact. A crash therefore leaves at
//! least one intact copy.

use super::segments::engine_dir;
use crate::storage::files::sync_dir;
use engine::ids::Position;
use engine::wal::high_water_mark::{Copies, HIGH_WATER_MARK_COPIES, HighWaterMark, read};
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

/// The contents of both copies of a high-water mark, as read from disk.
#[derive(Debug)]
pub struct Found([Option<Vec<u8>>; HIGH_WATER_MARK_COPIES]);

impl Found {
    /// The copies as they would be after storing `mark`.
    pub(super) fn of(mark: HighWaterMark) -> Found {
        Found(std::array::from_fn(|_| Some(mark.to_bytes().to_vec())))
    }

    /// The raw bytes of each existing copy of the high-water mark.
    pub fn copies(&self) -> Copies<'_> {
        self.0.each_ref().map(Option::as_deref)
    }

    /// True unless a copy exists and is damaged.
    pub fn are_intact(&self) -> bool {
        self.copies().into_iter().all(|copy| read([copy, None]).is_ok())
    }

    /// True if the engine may start with a new, empty WAL: no high-water mark is stored, or its
    /// position is zero.
    pub fn is_absent_or_zero(&self) -> bool {
        let stored = read(self.copies());
        stored.is_ok_and(|it| it.is_none_or(|mark| mark.position == Position::ZERO))
    }
}

/// Returns the paths of the two copies of an engine's high-water mark.
fn paths(data_dir: &Path, engine: u32) -> [PathBuf; HIGH_WATER_MARK_COPIES] {
    [outer_path(data_dir, engine), engine_dir(data_dir, engine).join("wal").join("witness")]
}

/// Returns the path of the high-water mark copy that is stored outside the engine's directory.
pub fn outer_path(data_dir: &Path, engine: u32) -> PathBuf {
    engine_dir(data_dir, engine).with_extension("witness")
}

/// Reads both copies of an engine's high-water mark. A copy whose read fails with `EIO` counts as
/// damaged.
///
/// # Errors
/// Any other I/O error, except a missing file.
pub fn load(data_dir: &Path, engine: u32) -> io::Result<Found> {
    let mut found = [None, None];
    for (path, copy) in paths(data_dir, engine).iter().zip(&mut found) {
        *copy = match fs::read(path) {
            Ok(bytes) => Some(bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) if error.raw_os_error() == Some(libc::EIO) => Some(Vec::new()),
            Err(error) => return Err(error),
        };
    }
    Ok(Found(found))
}

/// Replaces both copies of an engine's high-water mark, one after the other, and returns the files
/// open for overwriting.
///
/// # Errors
/// When the disk is full or broken.
pub fn create(
    data_dir: &Path,
    engine: u32,
    mark: HighWaterMark,
) -> io::Result<[File; HIGH_WATER_MARK_COPIES]> {
    let [beside, inside] = paths(data_dir, engine);
    Ok([make(&beside, mark)?, make(&inside, mark)?])
}

fn make(path: &Path, mark: HighWaterMark) -> io::Result<File> {
    let new = path.with_extension("witness.new");
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(&new)?;
    file.write_all(&mark.to_bytes())?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    sync_dir(path.parent().expect("the path has a parent"))?;
    Ok(file)
}

/// Removes the copy of the high-water mark that is outside the engine's directory, for a repair.
/// The inner copy needs no removal, because the repair moves the whole directory away.
///
/// # Errors
/// Any error from the operating system.
pub fn remove_outer(data_dir: &Path, engine: u32) -> io::Result<()> {
    match fs::remove_file(outer_path(data_dir, engine)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => sync_dir(data_dir),
    }
}
