//! What only the simulator and the tests look at: the cache's invariants, and its rows in one order.

use super::codec::{put_line, put_namespace, put_owner};
use super::{Cache, LineTable, Pool};
use crate::level::Level;
use crate::machine::codec::{put_sorted, row};
use crate::machine::collections::table::Row;
use crate::machine::sessions::Census;
use crate::time::Elapsed;
use alloc::vec::Vec;

impl Pool {
    /// Those of its lines, in the order of eviction.
    pub(super) fn slots(&self, lines: &LineTable) -> impl Iterator<Item = u32> {
        core::iter::successors(self.by_version.first(), |slot| {
            self.by_version.after(lines[*slot].rank)
        })
    }
}

impl Cache {
    /// Looks at every line.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub(in crate::machine) fn verify(&self, level: Level, census: &mut Census) {
        for (slot, line) in self.lines.iter() {
            census.timers += usize::from(line.deadline != Elapsed::MAX);
            assert_eq!(self.lines.find(line.key()), Some(slot));
            assert_eq!(usize::from(line.pool), self.pool_of(line.key(), line.version));
        }
        census.timers += self.owners.len();
        assert!(self.read.is_empty(), "a line that was read is in order");
        assert_eq!(
            self.lines.len(),
            self.pools.iter().map(|pool| pool.by_version.len()).sum::<usize>()
        );
        for pool in &self.pools {
            let lines = || pool.slots(&self.lines).map(|slot| &self.lines[slot]);
            assert_eq!(
                pool.bytes,
                lines().map(|line| line.cost()).sum::<u64>(),
                "bytes are counted"
            );
            // Only a budget of a namespace lowers another one.
            let may_exceed = self.pools.len() > 1 || level >= Level::EVICTION;
            assert!(pool.bytes <= pool.bytes_max || may_exceed, "the budget is kept");
            assert_eq!(pool.owed_bytes, 0, "an entry makes the room that it needs");
            assert!(lines().is_sorted_by_key(|line| line.version));
            pool.verify_replacement(&self.lines);
        }
    }

    /// Lowers the limit of lines, which no test could reach.
    #[cfg(test)]
    pub(in crate::machine) fn limit_lines(&mut self, lines_max: usize) {
        self.lines_max = lines_max;
    }

    /// Appends every namespace, sorted by its bytes.
    pub(in crate::machine) fn put_sorted_namespaces(&self, out: &mut Vec<u8>) {
        put_sorted(out, self.namespaces.iter().map(|(_, it)| row(|out| put_namespace(out, it))));
    }

    /// Appends every owner, sorted by its bytes.
    pub(in crate::machine) fn put_sorted_owners(&self, out: &mut Vec<u8>) {
        put_sorted(out, self.owners.iter().map(|(_, it)| row(|out| put_owner(out, it))));
    }

    /// Appends every line, sorted by its bytes.
    pub(in crate::machine) fn put_sorted(&self, out: &mut Vec<u8>) {
        put_sorted(out, self.lines.iter().map(|(_, line)| row(|out| put_line(out, line))));
    }
}
