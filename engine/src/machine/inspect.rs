//! State machine methods that only the simulator and tests use.

use super::codec::Corrupt;
use super::queues::QueueTable;
use super::sessions::Census;
use super::snapshot::SECTIONS;
use super::{Applied, ApplyContext, Machine, MachineConfig, ReadAt, View, Wake};
use crate::status::MachineStatus;
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::Kind;
use wire::bytes::Put;

/// Appends all rows of a table, sorted by their bytes.
type PutSorted = fn(&Machine, &mut Vec<u8>);

/// The function that writes each snapshot section's sorted rows, in the order of [`SECTIONS`].
const SORTED: [PutSorted; SECTIONS.len()] = [
    |m, out| m.registry.put_sorted(out),
    |m, out| m.locks.put_sorted(&m.registry, out),
    |m, out| m.queues.put_sorted(&m.registry, QueueTable::Common, out),
    |m, out| m.queues.put_sorted(&m.registry, QueueTable::Queues, out),
    |m, out| m.queues.put_sorted(&m.registry, QueueTable::Groups, out),
    |m, out| m.queues.put_sorted(&m.registry, QueueTable::Messages, out),
    |m, out| m.queues.put_sorted(&m.registry, QueueTable::Memos, out),
    |m, out| m.queues.put_sorted(&m.registry, QueueTable::Schedules, out),
    |m, out| m.cache.put_sorted(out),
    |m, out| m.outbox.put_sorted(out),
    |m, out| m.cache.put_sorted_namespaces(out),
    |m, out| m.cache.put_sorted_owners(out),
    |m, out| m.registry.put_sorted_records(out),
    |m, out| m.cache.holds.put_all(out),
];

impl Machine {
    /// Runs the first half of [`Machine::apply`], which fires due timers and does deferred work.
    /// [`Machine::apply_rest`] must follow.
    pub fn apply_due(&mut self, time: Elapsed, kind: Kind, payload: &[u8], wakes: &mut Vec<Wake>) {
        if kind == crate::entry::kind::NOOP {
            self.apply_noop(payload);
        }

        if self.is_paused() {
            // A shard that is paused for a split has no due work. But `SPLIT_RESUME` must be
            // applied here, because it needs `time`, which `apply_rest` does not get. That entry
            // has no payload.
            if kind == crate::entry::kind::SPLIT_RESUME {
                self.apply_paused(time, kind, &[]);
            }
            return;
        }

        let now = self.registry.advance_clock(time);
        self.do_work_due_before(kind, &mut ApplyContext::unlimited(now, wakes));
    }

    /// Runs the second half of [`Machine::apply`], which applies the entry's own command.
    pub fn apply_rest(&mut self, kind: Kind, payload: &[u8], wakes: &mut Vec<Wake>) -> Applied {
        if self.is_paused() {
            return self.apply_paused(self.clock(), kind, payload);
        }
        self.apply_own_command(kind, payload, &mut ApplyContext::unlimited(self.clock(), wakes))
    }

    /// The space that a queue uses, summed over its sub-queues: (bytes of in-memory rows, bytes of
    /// message bodies).
    pub fn queue_bytes(&self, name: &[u8]) -> (u64, u64) {
        self.queues.has(name)
    }

    /// The numbers of ready, in-flight and delayed messages of ended subscriptions that have yet to
    /// be removed.
    pub fn ended_messages(&self) -> [u64; 3] {
        self.queues.ended_messages()
    }

    /// Counts the locks, waiters, live messages and cache entries whose names `is_counted` accepts.
    /// The result's other fields are zero.
    pub fn holdings(&self, is_counted: fn(&[u8]) -> bool) -> MachineStatus {
        let mut holdings = MachineStatus::default();
        self.locks.count_holdings(&self.registry, is_counted, &mut holdings);
        self.queues.count_holdings(is_counted, &mut holdings);
        self.cache.count_holdings(is_counted, &mut holdings);
        holdings
    }

    /// The bytes that are charged for the TTLs of cache entries that are never evicted.
    pub fn pinned_timer_bytes(&self) -> u64 {
        self.cache.pinned_timer_bytes()
    }

    /// The number of namespaces whose budget this shard may lend, because they are empty here after
    /// a split.
    pub fn unclaimed_budgets(&self) -> usize {
        self.cache.unclaimed_budgets()
    }

    /// True while a large Redis transaction holds keys, or is being applied.
    pub fn has_holds(&self) -> bool {
        !self.cache.holds.is_empty()
    }

    /// True if a namespace's existing keys are still moving to its own pool.
    pub fn is_adopting(&self) -> bool {
        self.cache.is_adopting()
    }

    /// The number of leases: owners that gateways create for callers without a session.
    pub fn leases(&self) -> usize {
        self.registry.leases()
    }

    /// True if `id` is that of a lease, and not of a session.
    pub fn is_lease(&self, id: crate::ids::SessionId) -> bool {
        self.registry.find_session(id).is_some_and(|slot| self.registry.is_lease(slot))
    }

    /// Checks the invariants of every row. This is slow.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub fn verify(&self) {
        let mut census = Census::default();
        self.locks.verify(&self.registry, &mut census);
        self.queues.verify(&self.registry, &mut census);
        self.cache.verify(self.registry.level(), &mut census);
        self.outbox.verify(self.registry.level(), self.halvings() as usize);
        self.registry.verify(&census);
        self.verify_range();
    }

    /// Serves a read, using the timestamp of the last applied entry as the current time.
    pub fn ask(&self, kind: wire::Kind, body: &[u8]) -> View<'_> {
        self.read(
            None,
            &wire::command::Encoded { kind, body }.read(),
            ReadAt { clock: self.clock(), tenure: 1 },
        )
    }

    /// Appends the whole state to `out` with its rows sorted, so that equal states give equal bytes
    /// regardless of slots. This is for comparisons; real snapshots are written in slices.
    pub fn snapshot(&self, out: &mut Vec<u8>) {
        let start = out.len();
        self.put_head(&[], out);
        for put_sorted in SORTED {
            put_sorted(self, out);
        }

        let sum = wire::crc::sum(&out[start..]);
        out.put_u32(sum);
    }

    /// Loads a state machine from a snapshot.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn restore(config: MachineConfig, bytes: &[u8]) -> Result<Machine, Corrupt> {
        Machine::restore_from(config, config, bytes)
    }
}
