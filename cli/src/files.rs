//! Files that appear under their final name only when they are complete and on disk.

use crate::output::{Failure, exit};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// The mode of a file that only its owner may read.
pub const PRIVATE: u32 = 0o600;
/// The mode of a file that anybody may read.
pub const PUBLIC: u32 = 0o644;
/// The number of bytes written between two syncs. One large sync would delay a WAL on the same
/// disk.
const SYNC_BYTES: usize = 2 << 20;

/// A file that is written under a temporary name until `create` or `replace` moves it to its final
/// path. Dropping it earlier deletes it.
pub struct Staged {
    path: PathBuf,
    temporary: PathBuf,
    file: File,
    unsynced: usize,
}

impl Staged {
    /// Creates an empty temporary file in the same directory as `path`, with exactly the
    /// permissions `mode`.
    pub fn new(path: &Path, mode: u32) -> io::Result<Staged> {
        let nanos = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().subsec_nanos();
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!(".{:08x}{nanos:08x}.tmp", std::process::id()));

        let file = File::options().write(true).create_new(true).mode(PRIVATE).open(&temporary)?;
        let staged = Staged { path: path.into(), temporary: temporary.into(), file, unsynced: 0 };
        staged.file.set_permissions(Permissions::from_mode(mode))?;
        Ok(staged)
    }

    /// Syncs the file and renames it to its final path. Fails if that path exists.
    pub fn create(self) -> io::Result<()> {
        self.file.sync_all()?;

        match renameat_with(CWD, &self.temporary, CWD, &self.path, RenameFlags::NOREPLACE) {
            // NFS does not support `RENAME_NOREPLACE`. Fall back to a hard link, which also fails
            // if the path exists.
            Err(rustix::io::Errno::INVAL) => fs::hard_link(&self.temporary, &self.path)?,
            renamed => renamed?,
        }

        self.sync_directory()
    }

    /// Syncs the file and renames it to its final path, replacing any existing file.
    pub fn replace(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.temporary, &self.path)?;
        self.sync_directory()
    }

    fn sync_directory(&self) -> io::Result<()> {
        let parent = self.path.parent().filter(|it| !it.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
    }
}

impl Write for Staged {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced >= SYNC_BYTES {
            self.file.sync_data()?;
            self.unsynced = 0;
        }

        let written = self.file.write(bytes)?;
        self.unsynced += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // Ignore the error, because the temporary name no longer exists after a successful rename.
        let _absent = fs::remove_file(&self.temporary);
    }
}

/// Writes a new file. Fails if `path` exists.
pub fn create(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let write = || {
        let mut staged = Staged::new(path, mode)?;
        staged.write_all(text.as_bytes())?;
        staged.create()
    };
    write().map_err(|why| failed(path, &why))
}

/// Replaces a file's content. An existing file keeps its owner and mode, so that its readers can
/// still read it.
pub fn replace(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let write = || {
        let mut staged = Staged::new(&followed(path), mode)?;
        if let Ok(old) = fs::metadata(path) {
            fchown(&staged.file, Some(old.uid()), Some(old.gid()))?;
            staged.file.set_permissions(old.permissions())?;
        }

        staged.write_all(text.as_bytes())?;
        staged.replace()
    };
    write().map_err(|why| failed(path, &why))
}

/// The target of `path` if it is a symbolic link to an existing file, and otherwise `path`.
pub fn followed(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.into())
}

/// Converts an I/O error on a file into a `Failure` that names the file.
pub fn failed(path: &Path, why: &io::Error) -> Failure {
    Failure::Other(exit::FAILED, format!("{}: {why}", path.display()))
}
