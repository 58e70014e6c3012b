//! Test fixtures: temporary directories, and a codec for manifests.

use crate::storage::data_dir::{Codec, Manifest};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};

/// Every manifest that [`CODEC`] has encoded in this process.
static MANIFESTS: Mutex<Vec<Manifest>> = Mutex::new(Vec::new());

/// A test replacement for the server's manifest codec. It stores each manifest in `MANIFESTS`, and
/// encodes only the index.
pub const CODEC: Codec = Codec {
    encode: |manifest| {
        let mut manifests = MANIFESTS.lock().expect("the lock is not poisoned");
        manifests.push(manifest.clone());
        (manifests.len() - 1).to_string()
    },
    decode: |text| {
        let index: usize = text.parse().expect("`encode` wrote the text");
        Ok(MANIFESTS.lock().expect("the lock is not poisoned")[index].clone())
    },
};

/// A directory that is private to one test. Dropping it removes the directory and its contents.
pub struct TempDir(PathBuf);

impl TempDir {
    /// Creates an empty directory in the system's temporary directory.
    pub fn new() -> TempDir {
        TempDir::below(&std::env::temp_dir())
    }

    /// Creates an empty directory beside the test binary. That is on a disk, whereas the temporary
    /// directory may be a tmpfs.
    pub fn on_disk() -> TempDir {
        let program = std::env::current_exe().expect("the test's program has a path");
        TempDir::below(program.parent().expect("it lies in a directory"))
    }

    fn below(parent: &Path) -> TempDir {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("tercet-test-{}-{count}", std::process::id());
        let path = parent.join(name);
        std::fs::create_dir_all(&path).expect("the directory for temporary files is writable");
        TempDir(path)
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Default for TempDir {
    fn default() -> TempDir {
        TempDir::new()
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // A leftover directory is harmless.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
