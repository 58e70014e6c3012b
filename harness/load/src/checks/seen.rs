//! Threads read and write the same lines: none reads less than what any of them had seen before it asked.

use super::Violation;
use std::sync::atomic::{AtomicU64, Ordering};

/// Watches cache lines for many threads at a time, by the index of their key: the highest version that any of them was told.
///
/// It knows less than [`CacheCheck`](super::CacheCheck), and takes no lock.
pub struct SeenCheck {
    versions: Vec<AtomicU64>,
}

impl SeenCheck {
    /// A check of `keys` lines of which nothing is known.
    pub fn new(keys: usize) -> SeenCheck {
        SeenCheck { versions: (0..keys).map(|_| AtomicU64::new(0)).collect() }
    }

    /// What an operation that begins now may not fall behind.
    pub fn floor(&self, key: u32) -> u64 {
        self.versions[key as usize].load(Ordering::SeqCst)
    }

    /// A read that began at `floor` gave this version.
    ///
    /// # Errors
    /// `stale-read` when the version is below the floor.
    pub fn saw(&self, key: u32, floor: u64, version: u64) -> Result<(), Violation> {
        self.learn(key, version);
        if version < floor {
            let text = format!("key {key}: a read gave version {version} after version {floor}");
            return Violation::new("stale-read", text);
        }
        Ok(())
    }

    /// A write that began at `floor` made this version.
    ///
    /// # Errors
    /// `version-not-rising` when its version is not above the floor.
    pub fn wrote(&self, key: u32, floor: u64, version: u64) -> Result<(), Violation> {
        self.learn(key, version);
        if version <= floor {
            let text = format!("key {key}: a write made version {version} after version {floor}");
            return Violation::new("version-not-rising", text);
        }
        Ok(())
    }

    /// A read that began at `floor` found no line.
    ///
    /// # Errors
    /// `line-lost` when it had been there: nothing here deletes.
    pub fn missing(&self, key: u32, floor: u64) -> Result<(), Violation> {
        if floor == 0 {
            return Ok(());
        }
        Violation::new("line-lost", format!("key {key} is not there after version {floor} was"))
    }

    fn learn(&self, key: u32, version: u64) {
        let known = &self.versions[key as usize];
        // Most reads tell nothing new, and then threads do not take the line from each other.
        if known.load(Ordering::SeqCst) < version {
            known.fetch_max(version, Ordering::SeqCst);
        }
    }
}
