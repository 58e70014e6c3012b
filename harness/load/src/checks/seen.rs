//! Checks for stale reads: each read must return a version at least as new as any that a thread saw
//! before the read began.

use super::{KEY_LOST, Violation};
use std::sync::atomic::{AtomicU64, Ordering};

/// The highest version of each key that any thread has seen, by key index.
///
/// It checks less than [`CacheCheck`](super::CacheCheck), but is lock-free.
pub struct SeenCheck {
    versions: Vec<AtomicU64>,
}

impl SeenCheck {
    /// Creates a checker for `keys` keys with no known version.
    pub fn new(keys: usize) -> SeenCheck {
        SeenCheck { versions: (0..keys).map(|_| AtomicU64::new(0)).collect() }
    }

    /// Returns the lowest version that an operation which begins now may observe.
    pub fn floor(&self, key: u32) -> u64 {
        self.versions[key as usize].load(Ordering::SeqCst)
    }

    /// Checks the version that a read returned. `floor` is the key's highest known version when the
    /// read began.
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

    /// Checks the version that a write created. `floor` is the key's highest known version when the
    /// write began.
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

    /// Checks a read that found no entry. `floor` is the key's highest known version when the read
    /// began.
    ///
    /// # Errors
    /// `line-lost` if the key existed before the read began, because the workloads never delete
    /// keys.
    pub fn missing(&self, key: u32, floor: u64) -> Result<(), Violation> {
        if floor == 0 {
            return Ok(());
        }
        Violation::new(KEY_LOST, format!("key {key} is not there after version {floor} was"))
    }

    fn learn(&self, key: u32, version: u64) {
        let known = &self.versions[key as usize];
        // Update the atomic only if the version is new. Most reads see no new version, and an
        // unconditional write would make the threads contend for its CPU cache line.
        if known.load(Ordering::SeqCst) < version {
            known.fetch_max(version, Ordering::SeqCst);
        }
    }
}
