//! Exposes the hash table to `cargo bench`.

use super::collections::table::{Row, Table};
use crate::secret::Secret;
use alloc::vec::Vec;

/// A table whose rows are names and nothing else.
pub struct Names(Table<Name>);

struct Name(Vec<u8>);

impl Row for Name {
    type Key = [u8];
    fn key(&self) -> &[u8] {
        &self.0
    }
}

impl Names {
    /// Creates an empty table.
    pub fn new(secret: Secret) -> Names {
        Names(Table::new(secret))
    }

    /// Adds a name that is not yet in the table.
    pub fn insert(&mut self, name: Vec<u8>) {
        self.0.insert(Name(name));
    }

    /// The slot of a name, if it is in the table.
    pub fn find(&self, name: &[u8]) -> Option<u32> {
        self.0.find(name)
    }

    /// Removes the name at `slot`.
    pub fn remove(&mut self, slot: u32) {
        self.0.remove(slot);
    }
}
