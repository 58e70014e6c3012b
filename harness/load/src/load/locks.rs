//! Chooses the locks that the load generator acquires, and runs its transactions that take several
//! locks. A *slot* is one of a connection's concurrent callers, with at most one request in flight.
//!
//! | scenario | names | a slot takes |
//! |---|---|---|
//! | `locks-contended`, `locks-shared`, `semaphore` | a few ([`LoadConfig::names`]) | a random one in its shard |
//! | `multilock` | [`MULTILOCK_NAMES`] for each slot | three random ones, in a fixed order that avoids deadlocks |
//! | `deadlock` | two for each pair of slots, with one `{tag}` | both, in the opposite order to its partner |
//! | all others | one for each slot | its own |
//!
//! The locks that a slot holds at once belong to one transaction ([`LockSet`]). The slot acquires
//! and releases them one by one. After any refusal, it releases what it holds and starts again.
//!
//! The slots of a deadlock pair are on adjacent connections. Each takes its first lock and waits
//! for its partner to do the same. Then each requests the other's lock at the same moment, and one
//! is refused.

use super::core::{Core, Phase};
use super::names::Names;
use super::slot::State;
use super::{LoadConfig, Owners};
use crate::scenario::{Scenario, Span, Step};
use std::time::{SystemTime, UNIX_EPOCH};

/// The number of lock names that each request slot adds to the shared pool in
/// [`Scenario::Multilock`]. The pool grows with the slot count, so that contention is the same at
/// every pipeline depth.
///
/// With fewer names, most slots would hold one lock while waiting for another, and a deeper
/// pipeline would lower the throughput.
const MULTILOCK_NAMES: usize = 3;
/// The maximum number of locks that a slot holds at once.
const LOCK_SET_MAX: usize = 3;

/// A set of locks that one request slot acquires in a single transaction.
#[derive(Clone, Debug, Default)]
pub(super) struct LockSet {
    /// The transaction's number in its session.
    pub transaction: u64,
    /// The start time of the transaction, in milliseconds since the Unix epoch.
    pub begun_ms: u64,
    /// The time at which the transaction's first acquire was sent, in nanoseconds.
    begun_ns: u64,
    /// The locks in acquisition order, with the fencing tokens of those that are held.
    locks: [(u32, u64); LOCK_SET_MAX],
    held: usize,
}

/// Returns the current time, in milliseconds since the Unix epoch.
pub(super) fn since_1970_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).expect("a clock shows no time so far away")
}

/// Generates the names of the contended locks, spread over the first `used` shards. Returns no
/// names if each request slot has its own lock.
pub(super) fn names(config: &LoadConfig, prefix: &str, shards: u32, used: u32) -> Names {
    let mut names = Names::new(shards);
    match config.scenario {
        Scenario::LocksContended | Scenario::LocksShared | Scenario::Semaphore => {
            for name in 0..config.names {
                names.add_in(&format!("{prefix}hot-{name}"), name as u32 % used);
            }
        }
        Scenario::Multilock => {
            // Every shard gets the same number of names, even if there are more shards than slots.
            let each =
                MULTILOCK_NAMES * (config.connections * config.depth).div_ceil(used as usize);
            for name in 0..each * used as usize {
                names.add_in(&format!("{prefix}multi-{name}"), name as u32 % used);
            }
        }
        Scenario::Deadlock => {
            for pair in 0..config.connections / 2 {
                for at in 0..config.depth {
                    let tag = format!("{prefix}{{pair-{pair}-{at}");
                    names.add_tagged(&tag, pair as u32 % used, ["/a", "/b"]);
                }
            }
        }
        _ => {}
    }
    names
}

/// Returns the note that the library attaches to an acquire: the host name and the process id.
pub(super) fn note() -> Vec<u8> {
    let host = rustix::system::uname();
    format!("{} {}", host.nodename().to_string_lossy(), std::process::id()).into_bytes()
}

impl Core {
    /// Returns true if `step` takes its sequence number from the session's second window, which is
    /// for calls that may wait. That applies to acquires on behalf of a transaction, as in the
    /// client library. A window advances only when its oldest call is answered, so a long wait in
    /// the ordinary window would block the session's other calls.
    #[inline]
    pub(super) fn uses_wait_window(&self, step: Step) -> bool {
        match step {
            Step::Acquire | Step::AcquireShared => {
                self.owners != Owners::Sessions || !self.lock_sets.is_empty()
            }
            step => step == Step::AcquirePermit,
        }
    }

    /// Chooses the lock for a slot's next request.
    pub(super) fn choose_lock(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        let Some(lock_set) = self.lock_sets.get_mut(index as usize) else {
            if slot.step != Step::Release {
                let names = self.locks.in_shard(self.conns[slot.conn as usize].lane);
                slot.lock = names[self.random.below(names.len() as u64) as usize];
            }
            return;
        };
        if slot.step == Step::Release {
            (slot.lock, slot.fence) = lock_set.locks[lock_set.held - 1];
            return;
        }
        if lock_set.held == 0 {
            lock_set.transaction += 1;
            lock_set.begun_ms = self.epoch_ms + self.now_ns / 1_000_000;
            if self.scenario == Scenario::Multilock {
                let names = self.locks.in_shard(self.conns[slot.conn as usize].lane);
                // Choose three distinct names in ascending order: sort three random indexes, then
                // add 0, 1 and 2 to them.
                let mut drawn: [usize; LOCK_SET_MAX] = std::array::from_fn(|_| {
                    self.random.below((names.len() + 1 - LOCK_SET_MAX) as u64) as usize
                });
                drawn.sort_unstable();
                lock_set.locks = std::array::from_fn(|at| (names[drawn[at] + at], 0));
            }
        }
        slot.lock = lock_set.locks[lock_set.held].0;
    }

    /// Gives both slots of each deadlock pair the same two locks, in opposite orders.
    pub(super) fn pair_up(&mut self) {
        let depth = self.depth as u32;
        for index in 0..self.lock_sets.len() as u32 {
            let (conn, at) = (index / depth, index % depth);
            let first = 2 * (conn / 2 * depth + at);
            let (own, other) = (first + conn % 2, first + (conn + 1) % 2);
            self.lock_sets[index as usize].locks[..2].copy_from_slice(&[(own, 0), (other, 0)]);
        }
    }

    /// Records a successful acquire or release in the slot's lock set, and returns the slot's next
    /// step.
    pub(super) fn next_in_lock_set(&mut self, index: u32) -> Step {
        let slot = &self.slots[index as usize];
        let wanted = self.scenario.locks_together();
        let lock_set = &mut self.lock_sets[index as usize];
        if slot.step == Step::Release {
            lock_set.held -= 1;
            return lock_set.give_back();
        }
        if lock_set.held == 0 {
            lock_set.begun_ns = slot.sent_ns;
        }
        lock_set.locks[lock_set.held].1 = slot.fence;
        lock_set.held += 1;
        if lock_set.held < wanted && self.phase != Phase::WindDown {
            return Step::Acquire;
        }
        if lock_set.held == wanted && self.scenario == Scenario::Multilock {
            let begun_ns = lock_set.begun_ns;
            self.note_span(Span::AllHeld, begun_ns);
        }
        Step::Release
    }

    /// Records a failed acquire or release in the slot's lock set, and returns the slot's next
    /// step.
    pub(super) fn after_lock_set_failure(&mut self, index: u32) -> Step {
        if self.slots[index as usize].step == Step::Release {
            self.lock_sets[index as usize].held -= 1;
        } else if self.scenario == Scenario::Deadlock {
            let pair = [index, self.partner(index)];
            // A failed acquire may mean that the server never broke the deadlock. Report that only
            // if both slots sent their requests exactly once, because a retried request may have
            // arrived too late to complete the cycle.
            match pair.iter().all(|slot| self.slots[*slot as usize].attempts == 1) {
                true => self.violations.take(self.check_cycles.timed_out(self.pair(index))),
                false => self.check_cycles.left(self.pair(index)),
            }
        }
        self.lock_sets[index as usize].give_back()
    }

    /// Forgets the locks of a slot whose session has ended.
    pub(super) fn lose_lock_set(&mut self, index: u32) {
        let Some(lock_set) = self.lock_sets.get_mut(index as usize) else { return };
        for (lock, _) in &lock_set.locks[..lock_set.held] {
            self.check_locks.given_up(*lock, index + 1);
        }
        lock_set.held = 0;
        let pair = self.pair(index);
        self.check_cycles.left(pair);
    }

    /// Starts a slot's next step in the deadlock scenario. A slot that holds its first lock waits
    /// until its partner does too. Then each requests the other's lock at the same moment.
    pub(super) fn meet(&mut self, index: u32) {
        if !self.is_at_meeting(index) {
            self.begin(index, self.now_ns);
            return;
        }
        let partner = self.partner(index);
        if self.is_at_meeting(partner) {
            let youngest = if self.age(index) > self.age(partner) { index } else { partner };
            self.check_cycles.closes(self.pair(index), youngest + 1);
            self.begin(partner, self.now_ns);
            self.begin(index, self.now_ns);
        }
    }

    fn is_at_meeting(&self, index: u32) -> bool {
        let slot = &self.slots[index as usize];
        let holds_one = self.lock_sets[index as usize].held == 1;
        slot.state == State::Idle && slot.step == Step::Acquire && holds_one
    }

    /// Returns the key that orders a slot's transaction by age. The youngest has the greatest key.
    fn age(&self, index: u32) -> (u64, [u8; 16], u64) {
        let session = self.slots[index as usize].session;
        let LockSet { begun_ms, transaction, .. } = self.lock_sets[index as usize];
        (begun_ms, self.sessions[session as usize].id, transaction)
    }

    /// Handles the refusal of a slot's transaction as a deadlock victim.
    pub(super) fn on_deadlock(&mut self, index: u32) {
        let (pair, partner) = (self.pair(index), self.partner(index));
        let [own, other] = [index, partner].map(|slot| &self.slots[slot as usize]);
        let closed_ns = own.sent_ns.max(other.sent_ns);
        if other.state == State::Asked && other.attempts == 0 {
            // The partner's request was never sent, so the server reported a deadlock that did not
            // exist. `timed_out` is called only to clear the recorded cycle, so that `refused`
            // below reports a violation.
            let _ = self.check_cycles.timed_out(pair);
        }
        let verdict = self.check_cycles.refused(pair, index + 1);
        self.violations.take(verdict);
        self.ops += 1;
        self.note_span(Span::Deadlock, closed_ns);
        let next = self.lock_sets[index as usize].give_back();
        self.end(index, next);
    }

    /// At the end of the load, releases the locks of slots that still wait for their partner.
    pub(super) fn end_meetings(&mut self) {
        for index in 0..self.lock_sets.len() as u32 {
            if self.is_at_meeting(index) {
                self.slots[index as usize].step = Step::Release;
                self.begin(index, self.now_ns);
            }
        }
    }

    /// Returns the other slot of a deadlock pair. In other scenarios, returns `index`.
    fn partner(&self, index: u32) -> u32 {
        if self.scenario != Scenario::Deadlock {
            return index;
        }
        let depth = self.depth as u32;
        ((index / depth) ^ 1) * depth + index % depth
    }

    /// Returns the id by which the checker knows a slot and its partner slot: the lower of their
    /// two indexes.
    fn pair(&self, index: u32) -> u32 {
        index.min(self.partner(index))
    }
}

impl LockSet {
    /// Returns the next step: `Release` if any locks are still held, otherwise `Acquire`.
    fn give_back(&self) -> Step {
        if self.held > 0 { Step::Release } else { Step::Acquire }
    }
}
