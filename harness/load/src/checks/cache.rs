//! Checks that a read returns the latest acknowledged write of its key, or a newer one.

use super::{KEY_LOST, Violation};

/// The highest version of a key that any reply has reported, and the unique stamp embedded in that
/// version's value.
#[derive(Clone, Copy, Default)]
struct KeyState {
    version: u64,
    stamp: u64,
}

/// Checks reads and writes of cache keys, which are identified by index. Every written value
/// contains a *stamp*, a number that is unique within the run and so identifies the write.
///
/// Operations may be concurrent. The `floor` of an operation is the key's highest version that any
/// reply had shown when the operation began.
pub struct CacheCheck {
    states: Vec<KeyState>,
}

impl CacheCheck {
    /// Creates a checker for `keys` keys with no known version.
    pub fn new(keys: usize) -> CacheCheck {
        CacheCheck { states: vec![KeyState::default(); keys] }
    }

    /// Returns the lowest version that an operation which begins now may observe.
    pub fn floor(&self, key: u32) -> u64 {
        self.states[key as usize].version
    }

    /// Prefetches the state of a key into the CPU cache.
    #[inline]
    pub fn prefetch(&self, key: u32) {
        node::bench::prefetch::touch(&self.states[key as usize]);
    }

    /// Checks the acknowledgement of a put. `floor` is the key's highest known version when the put
    /// began.
    ///
    /// # Errors
    /// `version-not-rising` if `version` is not above `floor`.
    pub fn put(&mut self, key: u32, floor: u64, version: u64, stamp: u64) -> Result<(), Violation> {
        self.learn(key, version, stamp)?;
        if version <= floor {
            let text = format!("key {key}: a put made version {version} after version {floor}");
            return Violation::new("version-not-rising", text);
        }
        Ok(())
    }

    /// Checks the reply to a get. `floor` is the key's highest known version when the get began.
    ///
    /// # Errors
    /// `stale-read` if the version is below `floor`. It also fails if an earlier reply paired
    /// versions and values differently. `stamp` is the unique number in the value.
    pub fn got(&mut self, key: u32, floor: u64, version: u64, stamp: u64) -> Result<(), Violation> {
        if version < floor {
            let text = format!("key {key}: a get gave version {version} after version {floor}");
            return Violation::new("stale-read", text);
        }
        self.learn(key, version, stamp)
    }

    /// Checks a get that found no entry. `floor` is the key's highest known version when the get
    /// began.
    ///
    /// # Errors
    /// `line-lost` if the key existed before the get began, because the workloads never delete
    /// keys.
    pub fn missing(&self, key: u32, floor: u64) -> Result<(), Violation> {
        if floor == 0 {
            return Ok(());
        }
        let text = format!("key {key} is not there after version {floor} was acknowledged");
        Violation::new(KEY_LOST, text)
    }

    /// Returns the violation for a get that returned a corrupt value: one that no put has written.
    ///
    /// # Errors
    /// `value-torn`, always.
    pub fn torn(&self, key: u32, version: u64) -> Result<(), Violation> {
        let text = format!("key {key}, version {version}: the value is not one that was written");
        Violation::new("value-torn", text)
    }

    fn learn(&mut self, key: u32, version: u64, stamp: u64) -> Result<(), Violation> {
        let state = &mut self.states[key as usize];
        let before = *state;
        if version > before.version {
            *state = KeyState { version, stamp };
        }
        if version == before.version && stamp != before.stamp {
            let text = format!("key {key}: version {version} has two values");
            return Violation::new("version-two-values", text);
        }
        if version != before.version && stamp == before.stamp && before.version != 0 {
            let text = format!("key {key}: one put made versions {} and {version}", before.version);
            return Violation::new("applied-twice", text);
        }
        Ok(())
    }
}
