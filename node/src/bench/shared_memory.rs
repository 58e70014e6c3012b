//! Atomic counters in memory that several processes map, so that a checker can read them without exchanging messages.

use memmap2::MmapRaw;
use rustix::fs::{MemfdFlags, SealFlags};
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::os::fd::AsFd;
use std::sync::atomic::AtomicU64;

/// Some numbers, as a slice of atomics. They are there as long as a process has them.
pub struct SharedNumbers {
    file: File,
    map: MmapRaw,
}

impl SharedNumbers {
    /// So many zeroes.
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

    /// The numbers that another process made, by its [`SharedNumbers::file`].
    ///
    /// # Errors
    /// When the file is none of theirs.
    pub fn open(file: File) -> io::Result<SharedNumbers> {
        // A file that became shorter would take the memory away under whoever reads it.
        if !rustix::fs::fcntl_get_seals(&file)?.contains(SealFlags::SHRINK) {
            return Err(io::Error::other("the shared-memory file is not sealed against shrinking"));
        }
        let map = MmapRaw::map_raw(&file)?;
        Ok(SharedNumbers { file, map })
    }

    /// What another process opens them by.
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
        // SAFETY: the map begins with a page and is as long as `self` lives, its file can't become shorter, any bytes are a number,
        // and every process changes them as atomics only.
        unsafe { std::slice::from_raw_parts(self.map.as_ptr().cast(), count) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::Ordering;

    #[test]
    fn who_opens_shared_numbers_sees_what_others_write() {
        let ours = SharedNumbers::new(3).unwrap();
        let theirs = SharedNumbers::open(ours.file().unwrap()).unwrap();
        theirs[2].store(7, Ordering::Relaxed);
        let read: Vec<u64> = ours.iter().map(|it| it.load(Ordering::Relaxed)).collect();
        assert_eq!(read, [0, 0, 7]);
        assert!(ours.file().unwrap().set_len(8).is_err(), "it would take memory away");
        assert!(SharedNumbers::open(File::open("/dev/null").unwrap()).is_err());
    }
}
