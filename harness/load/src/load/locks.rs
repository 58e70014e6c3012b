//! Which locks the slots take, and what becomes of those that a slot takes together.
//!
//! | scenario | names | a slot takes |
//! |---|---|---|
//! | `locks-contended`, `locks-shared`, `semaphore` | a few ([`LoadConfig::names`]) | one of its shard, by chance |
//! | `multilock` | [`MULTILOCK_NAMES`] for each slot | three by chance, in the order of their names: so nobody waits in a circle |
//! | `deadlock` | two for each pair of slots, with one `{tag}` | both, each slot of a pair in the other's order |
//! | all others | one for each slot | its own |
//!
//! What a slot takes together belongs to one transaction ([`Together`]). It takes one after the other, and gives them
//! back the same way. Whatever it is refused, it gives back what it holds and begins anew.
//!
//! The slots of a pair are on two connections, beside each other. Each takes its first lock and waits until the other one
//! did too. Then both ask for the other's at one moment, and one of them is refused.

use super::core::{Core, Phase};
use super::names::Names;
use super::slot::State;
use super::{LoadConfig, Owners};
use crate::scenario::{Scenario, Span, Step};
use std::time::{SystemTime, UNIX_EPOCH};

/// Names for each slot of [`Scenario::Multilock`], over all shards: so it is as crowded at every depth. With fewer names,
/// most slots hold a lock while they wait for another, and a deeper load takes fewer locks, not more.
const MULTILOCK_NAMES: usize = 3;
/// The most locks that a slot takes together.
const TOGETHER_MAX: usize = 3;

/// Locks that a slot takes together, by one transaction.
#[derive(Clone, Debug, Default)]
pub(super) struct Together {
    /// The transaction's number in its session.
    pub transaction: u64,
    /// When it began, in milliseconds since 1970.
    pub begun_ms: u64,
    /// When its first acquire was sent, in nanoseconds.
    begun_ns: u64,
    /// The locks in the order in which it takes them, and the fences of those that it holds.
    locks: [(u32, u64); TOGETHER_MAX],
    held: usize,
}

/// The time, in milliseconds since 1970.
pub(super) fn since_1970_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).expect("a clock shows no time so far away")
}

/// The names of which slots choose, in the first `used` shards; none where each slot has one of its own.
pub(super) fn names(config: &LoadConfig, prefix: &str, shards: u32, used: u32) -> Names {
    let mut names = Names::new(shards);
    match config.scenario {
        Scenario::LocksContended | Scenario::LocksShared | Scenario::Semaphore => {
            for name in 0..config.names {
                names.add_in(&format!("{prefix}hot-{name}"), name as u32 % used);
            }
        }
        Scenario::Multilock => {
            // As many in each shard, also where there are more shards than slots.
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
    /// Returns whether `step` is an acquire on behalf of a transaction. As in the library, such a call is numbered in its
    /// session's wait window, so that it holds back no other call while it waits.
    #[inline]
    pub(super) fn uses_wait_window(&self, step: Step) -> bool {
        match step {
            Step::Acquire | Step::AcquireShared => {
                self.owners != Owners::Sessions || !self.together.is_empty()
            }
            step => step == Step::AcquirePermit,
        }
    }

    /// Chooses the lock that a slot's step is about.
    pub(super) fn choose_lock(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        let Some(together) = self.together.get_mut(index as usize) else {
            if slot.step != Step::Release {
                let names = self.locks.in_shard(self.conns[slot.conn as usize].lane);
                slot.lock = names[self.chance.below(names.len() as u64) as usize];
            }
            return;
        };
        if slot.step == Step::Release {
            (slot.lock, slot.fence) = together.locks[together.held - 1];
            return;
        }
        if together.held == 0 {
            together.transaction += 1;
            together.begun_ms = self.epoch_ms + self.now_ns / 1_000_000;
            if self.scenario == Scenario::Multilock {
                let names = self.locks.in_shard(self.conns[slot.conn as usize].lane);
                // Three draws in order, then moved apart: no name comes twice.
                let mut drawn: [usize; TOGETHER_MAX] = std::array::from_fn(|_| {
                    self.chance.below((names.len() + 1 - TOGETHER_MAX) as u64) as usize
                });
                drawn.sort_unstable();
                together.locks = std::array::from_fn(|at| (names[drawn[at] + at], 0));
            }
        }
        slot.lock = together.locks[together.held].0;
    }

    /// Gives each slot of a pair the pair's two locks, the one that it takes first before the other.
    pub(super) fn pair_up(&mut self) {
        let depth = self.depth as u32;
        for index in 0..self.together.len() as u32 {
            let (conn, at) = (index / depth, index % depth);
            let first = 2 * (conn / 2 * depth + at);
            let (own, other) = (first + conn % 2, first + (conn + 1) % 2);
            self.together[index as usize].locks[..2].copy_from_slice(&[(own, 0), (other, 0)]);
        }
    }

    /// What a slot that takes locks together does after its step went well.
    pub(super) fn next_together(&mut self, index: u32) -> Step {
        let slot = &self.slots[index as usize];
        let wanted = self.scenario.locks_together();
        let together = &mut self.together[index as usize];
        if slot.step == Step::Release {
            together.held -= 1;
            return together.give_back();
        }
        if together.held == 0 {
            together.begun_ns = slot.sent_ns;
        }
        together.locks[together.held].1 = slot.fence;
        together.held += 1;
        if together.held < wanted && self.phase != Phase::WindDown {
            return Step::Acquire;
        }
        if together.held == wanted && self.scenario == Scenario::Multilock {
            let begun_ns = together.begun_ns;
            self.note_span(Span::AllHeld, begun_ns);
        }
        Step::Release
    }

    /// What a slot that takes locks together does after its step came to nothing.
    pub(super) fn after_failure_together(&mut self, index: u32) -> Step {
        if self.slots[index as usize].step == Step::Release {
            self.together[index as usize].held -= 1;
        } else if self.scenario == Scenario::Deadlock {
            let pair = [index, self.partner(index)];
            // What was sent more than once may have come too late for the other one.
            match pair.iter().all(|slot| self.slots[*slot as usize].attempts == 1) {
                true => self.violations.take(self.check_circles.over(self.pair(index))),
                false => self.check_circles.left(self.pair(index)),
            }
        }
        self.together[index as usize].give_back()
    }

    /// A slot's session is gone, with all that it held.
    pub(super) fn lose_together(&mut self, index: u32) {
        let Some(together) = self.together.get_mut(index as usize) else { return };
        for (lock, _) in &together.locks[..together.held] {
            self.check_locks.given_up(*lock, index + 1);
        }
        together.held = 0;
        let pair = self.pair(index);
        self.check_circles.left(pair);
    }

    /// Begins the step of a slot that belongs to a pair. With its first lock in hand it waits for the other one.
    pub(super) fn meet(&mut self, index: u32) {
        if !self.is_at_meeting(index) {
            self.begin(index, self.now_ns);
            return;
        }
        let partner = self.partner(index);
        if self.is_at_meeting(partner) {
            let youngest = if self.age(index) > self.age(partner) { index } else { partner };
            self.check_circles.closes(self.pair(index), youngest + 1);
            self.begin(partner, self.now_ns);
            self.begin(index, self.now_ns);
        }
    }

    fn is_at_meeting(&self, index: u32) -> bool {
        let slot = &self.slots[index as usize];
        let holds_one = self.together[index as usize].held == 1;
        slot.state == State::Idle && slot.step == Step::Acquire && holds_one
    }

    /// Of a slot's transaction: the greatest is the youngest.
    fn age(&self, index: u32) -> (u64, [u8; 16], u64) {
        let session = self.slots[index as usize].session;
        let Together { begun_ms, transaction, .. } = self.together[index as usize];
        (begun_ms, self.sessions[session as usize].id, transaction)
    }

    /// A slot's transaction was refused as the victim of a circle.
    pub(super) fn on_deadlock(&mut self, index: u32) {
        let (pair, partner) = (self.pair(index), self.partner(index));
        let [own, other] = [index, partner].map(|slot| &self.slots[slot as usize]);
        let closed_ns = own.sent_ns.max(other.sent_ns);
        if other.state == State::Asked && other.attempts == 0 {
            // Whoever did not ask closed no circle.
            let _ = self.check_circles.over(pair);
        }
        let verdict = self.check_circles.refused(pair, index + 1);
        self.violations.take(verdict);
        self.ops += 1;
        self.note_span(Span::Deadlock, closed_ns);
        let next = self.together[index as usize].give_back();
        self.end(index, next);
    }

    /// The load ends: slots that wait for another one while they hold something give it back.
    pub(super) fn end_meetings(&mut self) {
        for index in 0..self.together.len() as u32 {
            if self.is_at_meeting(index) {
                self.slots[index as usize].step = Step::Release;
                self.begin(index, self.now_ns);
            }
        }
    }

    /// The other slot of a pair; a slot that belongs to none is its own.
    fn partner(&self, index: u32) -> u32 {
        if self.scenario != Scenario::Deadlock {
            return index;
        }
        let depth = self.depth as u32;
        ((index / depth) ^ 1) * depth + index % depth
    }

    /// What the checks know a pair by: its first slot.
    fn pair(&self, index: u32) -> u32 {
        index.min(self.partner(index))
    }
}

impl Together {
    /// The next step of who gives back what it holds.
    fn give_back(&self) -> Step {
        if self.held > 0 { Step::Release } else { Step::Acquire }
    }
}
