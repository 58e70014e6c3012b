//! Atomic counters in memory that several processes map, so that a checker can read them without
//! exchanging messages.

use memmap2::MmapRaw;
use rustix::fs::{MemfdFlags, SealFlags};
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::os::fd::AsFd;
use std::sync::atomic::AtomicU64;

/// A slice of atomics in shared memory, which exists as long as any process has it open.
pub struct SharedNumbers {
    file: File,
    map: MmapRaw,
}

impl SharedNumbers {
    /// Creates `count` counters, all zero.
    ///
    /// # Errors
    /// When there is no memory for them.
    pub fn new(count: usize) -> io::Result<SharedNumbers> {
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let file = File::from(rustix::fs::memfd_create("tercet-shared", flags)?);
        file.set_len((count * size_of::<AtomicU64>()) as u64)?;
        rustix::fs::fcntl_add_seals(&file, SealFlags::SHRINK)?;
        SharedNumbers::open(file)
    }

    /// Maps the counters of another process, given their [`SharedNumbers::file`].
    ///
    /// # Errors
    /// When the file was not created by [`SharedNumbers::new`].
    pub fn open(file: File) -> io::Result<SharedNumbers> {
        // Require the seal against shrinking, because truncating the file would invalidate the
        // mapped memory.
        if !rustix::fs::fcntl_get_seals(&file)?.contains(SealFlags::SHRINK) {
            return Err(io::Error::other("the shared-memory file is not sealed against shrinking"));
        }
        let map = MmapRaw::map_raw(&file)?;
        Ok(SharedNumbers { file, map })
    }

    /// Duplicates the file descriptor, for another process to pass to [`SharedNumbers::open`].
    ///
    /// # Errors
    /// When this process may open no more files.
    pub fn file(&self) -> io::Result<File> {
        Ok(File::from(self.file.as_fd().try_clone_to_owned()?))
    }
}

impl Deref for SharedNumbers {
    type Target = [AtomicU64];

    fn deref(&self) -> &[AtomicU64] {
        let count = self.map.len() / size_of::<AtomicU64>();
        // SAFETY: the mapping is page-aligned and lives as long as `self`, its file cannot shrink,
        // any bytes are a valid `u64`, and every process writes them only atomically.
        unsafe { std::slice::from_raw_parts(self.map.as_ptr().cast(), count) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::Ordering;

    #[test]
    fn a_write_through_one_mapping_is_visible_in_another() {
        let ours = SharedNumbers::new(3).unwrap();
        let theirs = SharedNumbers::open(ours.file().unwrap()).unwrap();
        theirs[2].store(7, Ordering::Relaxed);
        let read: Vec<u64> = ours.iter().map(|it| it.load(Ordering::Relaxed)).collect();
        assert_eq!(read, [0, 0, 7]);
        assert!(ours.file().unwrap().set_len(8).is_err(), "it would take memory away");
        assert!(SharedNumbers::open(File::open("/dev/null").unwrap()).is_err());
    }
}
