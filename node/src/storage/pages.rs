//! Page files, to which queues spill their message bodies. A page is one such file, not a page of
//! memory. The files are written, read and removed outside the data threads. Their contents are
//! opaque to this module.
//!
//! ```text
//!  DIR/engine-KK/pages/g7-1203.page           page 1203 of group 7
//!                      g7-1203.page.new       a page that is being written
//!                      g7-1203.page.damaged   a page whose messages were lost; kept for an operator, and never read again
//! ```
//!
//! # Invariants
//!
//! - A file with its final name is complete and synced. The engine is told that a page is saved
//!   only after the directory is synced too.
//! - Pages do not stay in the operating system's page cache, because the engine caches them within
//!   its own budget.

use super::files::{self, retry_for_descriptor, sync_dir};
use crate::host::environment::disk_free_bytes;
use engine::engine::{PageFile, PageFiles};
use engine::ids::GroupId;
use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

const EXTENSION_NEW: &str = "page.new";
/// The disk space that the replay of a WAL leaves free for the rest of the start, in bytes.
const OPENING_RESERVE_BYTES: u64 = 16 << 20;

/// The page files in the directory of an engine that opens. [`sync`] makes the changes durable.
pub struct Opening<'a>(pub &'a Path);

impl PageFiles for Opening<'_> {
    fn load(&mut self, group: GroupId, page: u64) -> Option<Vec<u8>> {
        load(self.0, group, page).ok()
    }

    fn save(&mut self, group: GroupId, page: u64, file: Vec<u8>) -> bool {
        let has_room = disk_free_bytes(self.0).is_none_or(|free| free > OPENING_RESERVE_BYTES);
        if !has_room {
            return false;
        }
        save(self.0, group, page, &file).is_ok()
    }

    fn remove(&mut self, group: GroupId, page: u64) -> bool {
        remove(self.0, group, page).is_ok()
    }
}

/// The directory of an engine's pages.
pub fn dir(engine_dir: &Path) -> PathBuf {
    engine_dir.join("pages")
}

/// Returns the path of a page's file.
pub fn path(engine_dir: &Path, group: GroupId, page: u64) -> PathBuf {
    dir(engine_dir).join(format!("g{group}-{page}.page"))
}

/// Creates an engine's page directory if needed, removes partly written files, and lists the pages.
///
/// # Errors
/// Any error from the operating system.
pub fn prepare(engine_dir: &Path) -> io::Result<Vec<PageFile>> {
    fs::create_dir_all(dir(engine_dir))?;

    let mut found = Vec::new();
    for entry in fs::read_dir(dir(engine_dir))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Some((group, page)) = parse_name(&name) {
            found.push(PageFile {
                group,
                page,
                bytes: entry.metadata()?.len().try_into().unwrap_or(u32::MAX),
            });
        } else if name.ends_with(EXTENSION_NEW) {
            fs::remove_file(entry.path())?;
        }
    }

    sync_dir(engine_dir)?;
    sync(engine_dir)?;
    Ok(found)
}

fn parse_name(name: &str) -> Option<(GroupId, u64)> {
    let (group, page) = name.strip_circumfix('g', ".page")?.split_once('-')?;
    Some((GroupId(group.parse().ok()?), page.parse().ok()?))
}

/// Writes a page's file, replacing any existing one. The file is durable after [`sync`].
///
/// # Errors
/// Any error from the operating system.
pub fn save(engine_dir: &Path, group: GroupId, page: u64, bytes: &[u8]) -> io::Result<()> {
    let last = path(engine_dir, group, page);
    let new = last.with_extension(EXTENSION_NEW);
    let mut file = retry_for_descriptor("a page", || files::create(&new))?;
    file.write_all(bytes)?;
    file.sync_data()?;
    drop_page_cache(&file);
    fs::rename(new, last)
}

/// Syncs the page directory, which makes the saved files' names durable.
///
/// # Errors
/// Any error from the operating system.
pub fn sync(engine_dir: &Path) -> io::Result<()> {
    retry_for_descriptor("the page directory", || File::open(dir(engine_dir)))?.sync_all()
}

/// Reads a page's file.
///
/// # Errors
/// Any error from the operating system.
pub fn load(engine_dir: &Path, group: GroupId, page: u64) -> io::Result<Vec<u8>> {
    let mut file = retry_for_descriptor("a page", || File::open(path(engine_dir, group, page)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    drop_page_cache(&file);
    Ok(bytes)
}

/// Removes a page's file, if it exists.
///
/// # Errors
/// Any error from the operating system.
pub fn remove(engine_dir: &Path, group: GroupId, page: u64) -> io::Result<()> {
    match fs::remove_file(path(engine_dir, group, page)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// Renames a page's file to `*.damaged`, if it exists.
///
/// # Errors
/// Any error from the operating system.
pub fn quarantine(engine_dir: &Path, group: GroupId, page: u64) -> io::Result<()> {
    let file = path(engine_dir, group, page);
    match fs::rename(&file, file.with_extension("page.damaged")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

/// True if an error of [`load`] means that the file was removed, rather than that its disk is
/// failing or unmounted.
pub fn is_removed(engine_dir: &Path, error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound && dir(engine_dir).is_dir()
}

/// True if `tercetd recover` treats a page as lost after this error of [`load`]: the file does not
/// exist, or the disk or the file system reports it as corrupt. After other errors, such as a
/// denied permission, the content may be intact.
pub fn is_damage(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::NOENT | Errno::IO | Errno::BADMSG | Errno::UCLEAN))
}

fn drop_page_cache(file: &File) {
    // Ignore a failure, which only leaves the file in the page cache.
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}
