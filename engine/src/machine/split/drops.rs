//! Finding and dropping a shard's *foreign* rows: those whose names a split has moved to another
//! shard.
//!
//! Searching a whole table is too much work for one log entry. Searching part of it would find
//! different rows on each replica, because replicas store rows in different slots. So only the
//! leader walks the tables, a bounded number of slots at a time, and lists the foreign rows by name
//! in [`SPLIT_DROP`](kind::SPLIT_DROP) entries.
//!
//! ```text
//! payload:  ( table u8 | length u16 | name | length u16 | label )...
//! ```
//!
//! An entry drops as many rows as its step budget allows, and the leader repeats its walk until a
//! whole pass finds nothing. No foreign row can appear in a slot that the walk has passed, because
//! rows keep their slots and requests for foreign names are refused. An empty pass therefore proves
//! that no foreign row is left, even if some `SPLIT_DROP` entries were lost or repeated.

use super::{Machine, Phase};
use crate::entry::kind;
use crate::limits::{SPLIT_DROP_BYTES_MAX, SPLIT_SLOTS_MAX, STEPS_PER_TICK_MAX};
use crate::machine::Outcome;
use crate::machine::context::{ApplyContext, Found};
use crate::machine::sessions::Resource;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};
use wire::cache::put_key;
use wire::{Code, Kind};

/// The functions that scan one table after a split, and drop its foreign rows: those that now
/// belong to another shard.
struct Table {
    /// The split phase in which this table's foreign rows are dropped.
    phase: Phase,
    /// Returns the exclusive upper bound of the table's slots.
    slots: fn(&Machine) -> u32,
    /// Identifies the row in a slot, if the slot is in use.
    row: fn(&Machine, u32) -> Option<Found<'_>>,
    /// Drops the row identified by the given name and label, or as much of the row as the remaining
    /// step budget allows.
    drop: fn(&mut Machine, &[u8], &[u8], &mut ApplyContext<'_>),
}

/// The tables that can have foreign rows, that is, rows that belong to another shard after a split.
/// A `SPLIT_DROP` entry identifies a table by its index here. Memos (such as deduplication ids) and
/// message groups are listed separately from queues, because they must be dropped before their
/// queue's row.
const TABLES: [Table; 7] = [
    Table {
        phase: Phase::Clearing,
        slots: |m| m.registry.waiter_slots(),
        row: |m, slot| m.registry.waiter_at(slot).map(|it| Found::named(&it.wait.name)),
        drop: |m, name, _, context| m.drop_waits(name, context),
    },
    Table {
        phase: Phase::Clearing,
        slots: |m| m.cache.owner_slots(),
        row: |m, slot| m.cache.owned_key_at(slot).map(Found::named),
        drop: |m, key, _, _| m.cache.drop_owner(&mut m.registry, key),
    },
    Table {
        phase: Phase::Sweeping,
        slots: |m| m.locks.slots(),
        row: |m, slot| m.locks.lock_at(slot),
        drop: |m, name, _, context| m.locks.drop_lock(&mut m.registry, name, context),
    },
    Table {
        phase: Phase::Sweeping,
        slots: |m| m.queues.memo_slots(),
        row: |m, slot| m.queues.memo_at(slot),
        drop: |m, name, label, _| m.queues.drop_memo(&mut m.registry, name, label),
    },
    Table {
        phase: Phase::Sweeping,
        slots: |m| m.queues.slots(),
        row: |m, slot| m.queues.queue_at(slot),
        drop: |m, name, _, context| m.queues.drop_queue(&mut m.registry, name, context),
    },
    Table {
        phase: Phase::Sweeping,
        slots: |m| m.queues.group_slots(),
        row: |m, slot| m.queues.group_at(slot),
        drop: |m, name, label, _| m.queues.drop_group(&mut m.registry, name, label),
    },
    Table {
        phase: Phase::Sweeping,
        slots: |m| m.cache.slots(),
        row: |m, slot| m.cache.key_at(slot).map(Found::named),
        drop: |m, key, _, _| m.cache.drop_entry(&mut m.registry, key),
    },
];

/// The position of a leader's scan for rows that a split has moved to another shard.
#[derive(Clone, Copy, Default, Debug)]
pub struct SplitCursor {
    /// The modulus of the shard's range when the scan began. The scan restarts if it changes.
    modulus: u32,
    /// The split phase when the scan began. The scan restarts if it changes.
    phase: Phase,
    table: usize,
    slot: u32,
    /// True if the current pass over the tables has found a row to drop.
    has_found: bool,
}

/// The work that is left for one slice of the scan for foreign rows.
struct ScanBudget {
    /// The number of slots that the leader may still inspect.
    slots: usize,
    /// The number of steps that the slice's `SPLIT_DROP` entry has left for dropping more rows.
    steps: u64,
}

impl Machine {
    /// Continues, by one slice, the leader's scan for foreign rows: those that a split has moved to
    /// another shard. Returns the kind of the entry to propose next, and writes its payload to
    /// `payload`. Returns `None` if there is nothing to propose after this slice.
    pub fn next_split_entry(
        &self,
        cursor: &mut SplitCursor,
        payload: &mut Vec<u8>,
    ) -> Option<Kind> {
        payload.clear();
        if !self.has_foreign_rows() {
            return None;
        }

        // Restart the scan if it began in another split or in another phase.
        let modulus = self.range()?.modulus;
        let phase = self.phase();
        if cursor.modulus != modulus || cursor.phase != phase {
            *cursor = SplitCursor { modulus, phase, ..SplitCursor::default() };
        }

        let has_finished_clean_pass = self.find_foreign(cursor, payload);
        let has_rows_to_drop = !payload.is_empty();
        if has_rows_to_drop {
            assert!(!has_finished_clean_pass, "a pass that names a row is not clean");
            return Some(kind::SPLIT_DROP);
        }
        if !has_finished_clean_pass {
            return None;
        }

        // A whole pass has found no foreign row, which completes the phase. After clearing, the
        // shard serves requests again. After sweeping, the split is over.
        Some(if phase == Phase::Clearing { kind::SPLIT_RESUME } else { kind::SPLIT_END })
    }

    /// Scans a bounded number of slots for rows that now belong to another shard, and appends those
    /// rows to `payload`. Only the tables for the current split phase are scanned. Returns true
    /// once a complete pass has found no such row.
    fn find_foreign(&self, cursor: &mut SplitCursor, payload: &mut Vec<u8>) -> bool {
        assert!(payload.is_empty(), "each slice fills its own entry");
        assert!(
            matches!(cursor.phase, Phase::Clearing | Phase::Sweeping),
            "a walk in another phase would skip every table"
        );

        let mut budget =
            ScanBudget { slots: SPLIT_SLOTS_MAX, steps: u64::from(STEPS_PER_TICK_MAX) };
        while let Some(table) = TABLES.get(cursor.table) {
            if table.phase == cursor.phase {
                let is_table_done = self.scan_table(cursor, &mut budget, payload);
                if !is_table_done {
                    return false;
                }
            }
            cursor.table += 1;
            cursor.slot = 0;
        }

        // The pass is complete. Prepare the next one.
        let is_clean = !cursor.has_found;
        cursor.table = 0;
        cursor.has_found = false;
        is_clean
    }

    /// Continues the scan of the table at `cursor`, and appends its foreign rows to `payload`.
    /// Returns true at the end of the table, and false if `budget` runs out or `payload` fills up
    /// before that.
    fn scan_table(
        &self,
        cursor: &mut SplitCursor,
        budget: &mut ScanBudget,
        payload: &mut Vec<u8>,
    ) -> bool {
        let table = &TABLES[cursor.table];
        let slots = (table.slots)(self);
        while cursor.slot < slots {
            if budget.slots == 0 || payload.len() >= SPLIT_DROP_BYTES_MAX {
                return false;
            }
            budget.slots -= 1;

            let foreign_row = (table.row)(self, cursor.slot).filter(|it| !self.owns(it.name));
            if let Some(row) = foreign_row {
                cursor.has_found = true;
                payload.put_u8(cursor.table as u8);
                put_key(payload, row.name);
                put_key(payload, row.label);

                // Dropping a row takes one step, and one more for each of its `parts`, such as a
                // lock's grants. If this entry can drop only some of those, stop without advancing
                // the cursor, so that the next entry lists the row again.
                let steps = 1 + row.parts;
                if steps > budget.steps {
                    return false;
                }
                budget.steps -= steps;
            }
            cursor.slot += 1;
        }
        true
    }

    /// Applies a [`SPLIT_DROP`](kind::SPLIT_DROP) entry. Dropped waiters get no reply, because
    /// their calls keep waiting in the other shard of the split.
    pub(super) fn drop_named(&mut self, payload: &[u8]) {
        assert!(self.has_foreign_rows(), "rows are dropped only while clearing or sweeping");
        self.drop_rows(self.phase(), payload);
    }

    /// Drops the rows that a `SPLIT_DROP` payload lists, as far as one entry's step budget allows.
    fn drop_rows(&mut self, phase: Phase, payload: &[u8]) {
        let from = &mut Reader::new(payload);
        let wakes = &mut Vec::new();
        let context = &mut ApplyContext {
            now: self.clock(),
            steps: STEPS_PER_TICK_MAX,
            steps_taken: 0,
            wakes,
        };

        while context.steps > 0 {
            let Ok(table_index) = from.u8() else { break };
            let Some(name) = read_key(from) else { break };
            let Some(label) = read_key(from) else { break };

            // The entry may be stale or repeated, so check again that the row is foreign, and that
            // its table is dropped in this phase.
            if let Some(table) = TABLES.get(usize::from(table_index))
                && table.phase == phase
                && !self.owns(name)
            {
                (table.drop)(self, name, label, context);
            }
            context.step();
        }

        // A lease may have lost the last object that it owned.
        self.registry.remove_unused_leases();
    }

    /// Starts to free the memory between the cache's entries.
    pub fn begin_compaction(&mut self) {
        self.cache.begin_compaction();
    }

    /// True until that memory has been freed by [`Machine::compact`].
    pub fn is_compacting(&self) -> bool {
        self.cache.is_compacting()
    }

    /// Moves about `bytes` of cache entries closer together. Returns true if more remain.
    /// `may_grow` lets it take more memory for a while, to free more in the end.
    pub fn compact(&mut self, bytes: usize, may_grow: bool) -> bool {
        self.cache.compact(bytes as u64, may_grow)
    }

    /// Drops all rows that belong to other shards in one step, for a restore.
    pub(super) fn drop_all_foreign(&mut self) {
        assert!(self.registry.range().is_some(), "the range to keep is set first");
        self.queues.drop_foreign_changes(&self.registry);

        for phase in [Phase::Clearing, Phase::Sweeping] {
            let mut cursor = SplitCursor { phase, ..SplitCursor::default() };
            let mut payload = Vec::new();
            loop {
                let is_clean = self.find_foreign(&mut cursor, &mut payload);
                if is_clean {
                    break;
                }

                self.drop_rows(phase, &payload);
                payload.clear();
            }
        }
    }

    /// Ends all waits for the lock and the queues with this name, without granting or delivering
    /// anything.
    fn drop_waits(&mut self, name: &[u8], context: &mut ApplyContext<'_>) {
        let lock = self.locks.find(name).map(Resource::Lock);
        let queues =
            self.queues.sub_queues_of(name).map(|sub_queue| sub_queue.map(Resource::Queue));

        for resource in [lock].into_iter().chain(queues).flatten() {
            let first = |m: &Machine| match resource {
                Resource::Lock(lock) => m.locks.first_waiter(&m.registry, lock),
                Resource::Queue(queue) => m.queues.first_waiter(&m.registry, queue),
            };
            while let Some(waiter) = first(self)
                && context.steps > 0
            {
                self.end_wait(waiter, Outcome::refused(Code::Busy), context);
            }
            self.serve_waiters_of(resource, &mut context.without_steps());
        }
    }

    /// Checks that no row owned by another shard remains after the split phase that should have
    /// dropped it.
    #[cfg(any(test, feature = "simulator"))]
    pub(in crate::machine) fn verify_range(&self) {
        let is_done = |table: &&Table| match self.phase() {
            Phase::Serving | Phase::Frozen => self.cut().is_some(),
            Phase::Clearing => false,
            Phase::Sweeping => table.phase == Phase::Clearing,
        };

        for table in TABLES.iter().filter(is_done) {
            let mut rows = (0..(table.slots)(self)).filter_map(|slot| (table.row)(self, slot));
            assert!(rows.all(|row| self.owns(row.name)), "a foreign row is dropped in its phase");
        }
    }
}

fn read_key<'a>(from: &mut Reader<'a>) -> Option<&'a [u8]> {
    let length = from.u16().ok()?;
    from.take(length.into()).ok()
}
