//! Records the writes that one system under test has acknowledged, so that reads and deliveries can
//! be verified.
//!
//! Within a sample (one timed run of one operation), each key belongs to one client, and samples do
//! not overlap. A read therefore has exactly one correct result: the key's last acknowledged write.

use super::value::Value;
use crate::limits::KEYS;
use anyhow::{Result, ensure};
use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};

/// The expected state of a system's keys and queue.
pub struct Ledger {
    serials: AtomicU64,
    /// Each key's name, and the serial number of its value.
    keys: Vec<(String, AtomicU64)>,
    /// The serial number and the subscription of each copy of a message that the server has
    /// accepted but not yet delivered.
    backlog: Mutex<HashSet<(u64, usize)>>,
}

impl Ledger {
    pub fn new() -> Ledger {
        let keys = (0..KEYS).map(|key| (format!("/key-{key:05}"), AtomicU64::new(0))).collect();
        Ledger { serials: AtomicU64::new(1), keys, backlog: Mutex::default() }
    }

    /// Returns a value that differs from all earlier ones.
    pub fn next_value(&self) -> Value {
        Value::new(self.serials.fetch_add(1, Relaxed))
    }

    /// Returns a key's name. The name is also a valid ZooKeeper path.
    pub fn name(&self, key: usize) -> &str {
        &self.keys[key].0
    }

    pub fn on_written(&self, key: usize, value: &Value) {
        self.keys[key].1.store(value.serial(), Relaxed);
    }

    pub fn on_read(&self, key: usize, value: &Value) -> Result<()> {
        let (name, read, written) =
            (self.name(key), value.serial(), self.keys[key].1.load(Relaxed));
        ensure!(read == written, "{name} has value {read}, but its last write was value {written}");
        Ok(())
    }

    pub fn on_published(&self, message: &Value, copies: usize) {
        self.messages().extend((0..copies).map(|copy| (message.serial(), copy)));
    }

    pub fn on_delivered(&self, message: &Value, copy: usize) -> Result<()> {
        let serial = message.serial();
        let expected = self.messages().remove(&(serial, copy));
        ensure!(expected, "message {serial} was delivered twice, or was never confirmed");
        Ok(())
    }

    /// Returns the number of messages that await delivery.
    pub fn backlog(&self) -> usize {
        self.messages().len()
    }

    /// Clears the record of undelivered messages, and returns how many there were.
    pub fn take_backlog(&self) -> usize {
        std::mem::take(&mut *self.messages()).len()
    }

    fn messages(&self) -> MutexGuard<'_, HashSet<(u64, usize)>> {
        self.backlog.lock().expect("nothing panics while it holds the mutex")
    }
}
