//! What only the simulator and the tests ask of a machine, or look at.

use super::codec::Corrupt;
use super::queues::QueueTable;
use super::sessions::Census;
use super::snapshot::SECTIONS;
use super::{Applied, Machine, MachineConfig, ReadAsk, ReadAt, Turn, View, Wake};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::Kind;
use wire::bytes::Put;

/// Appends all rows of a table, sorted by their bytes.
type PutSorted = fn(&Machine, &mut Vec<u8>);

/// For each of [`SECTIONS`].
const SORTED: [PutSorted; SECTIONS.len()] = [
    |m, out| m.ledger.put_sorted(out),
    |m, out| m.locks.put_sorted(&m.ledger, out),
    |m, out| m.queues.put_sorted(&m.ledger, QueueTable::Common, out),
    |m, out| m.queues.put_sorted(&m.ledger, QueueTable::Queues, out),
    |m, out| m.queues.put_sorted(&m.ledger, QueueTable::Groups, out),
    |m, out| m.queues.put_sorted(&m.ledger, QueueTable::Messages, out),
    |m, out| m.queues.put_sorted(&m.ledger, QueueTable::Memos, out),
    |m, out| m.queues.put_sorted(&m.ledger, QueueTable::Schedules, out),
    |m, out| m.cache.put_sorted(out),
    |m, out| m.mails.put_sorted(out),
    |m, out| m.cache.put_sorted_namespaces(out),
    |m, out| m.cache.put_sorted_owners(out),
    |m, out| m.ledger.put_sorted_records(out),
];

impl Machine {
    /// The first half of [`Machine::apply`]: what is due or unfinished. [`Machine::apply_rest`] is to follow.
    pub fn apply_due(&mut self, time: Elapsed, kind: Kind, wakes: &mut Vec<Wake>) {
        if self.is_paused() {
            // Only the entry that ends the pause reads its time, and it has no payload.
            if kind == crate::entry::kind::SPLIT_RESUME {
                self.apply_paused(time, kind, &[]);
            }
            return;
        }
        let now = self.ledger.advance_clock(time);
        self.begin_entry(kind, &mut Turn { now, steps: u32::MAX, taken: 0, wakes });
    }

    /// The second half: the entry itself.
    pub fn apply_rest(&mut self, kind: Kind, payload: &[u8], wakes: &mut Vec<Wake>) -> Applied {
        if self.is_paused() {
            return self.apply_paused(self.clock(), kind, payload);
        }
        self.end_entry(
            kind,
            payload,
            &mut Turn { now: self.clock(), steps: u32::MAX, taken: 0, wakes },
        )
    }

    /// What all sides of a queue take: the bytes of their rows, and of their bodies.
    pub fn queue_has(&self, name: &[u8]) -> (u64, u64) {
        self.queues.has(name)
    }

    /// The number of leases.
    pub fn leases(&self) -> usize {
        self.ledger.leases()
    }

    /// Looks at every row, for whether the invariants hold. Slow: for tests and for the simulator.
    ///
    /// # Panics
    /// When one does not.
    pub fn verify(&self) {
        let mut census = Census::default();
        self.locks.verify(&self.ledger, &mut census);
        self.queues.verify(&self.ledger, &mut census);
        self.cache.verify(self.ledger.level(), &mut census);
        self.mails.verify(self.ledger.level(), self.halvings() as usize);
        self.ledger.verify(&census);
        self.verify_range();
    }

    /// What a read shows at the time of the last entry.
    pub fn ask(&self, kind: wire::Kind, body: &[u8]) -> View<'_> {
        self.read(None, ReadAsk { kind, body }, ReadAt { clock: self.clock(), tenure: 1 })
    }

    /// Appends the whole state to `out`, in one go, its rows sorted: equal states give equal bytes, wherever their rows
    /// lie. For comparisons; what is to be restored is made in slices.
    pub fn snapshot(&self, out: &mut Vec<u8>) {
        let start = out.len();
        self.put_head(&[], out);
        SORTED.iter().for_each(|put_sorted| put_sorted(self, out));
        let sum = crc32c::crc32c(&out[start..]);
        out.put_u32(sum);
    }

    /// The machine that wrote these bytes.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn restore(config: MachineConfig, bytes: &[u8]) -> Result<Machine, Corrupt> {
        Machine::restore_from(config, config, bytes)
    }
}
