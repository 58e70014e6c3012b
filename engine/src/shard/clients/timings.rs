//! Finds the requests that are traced or slow, and records where their time is spent.
//!
//! # How it works
//!
//! Nearly every request arrives whole and is proposed in one loop iteration, and is answered in the iteration that
//! commits it. Its [`Caller`] has all that is needed to time it: the arrival time and the [`Course`]. Such a request
//! needs no row here, and costs a few comparisons. Any other request is *followed*: it gets a row when it leaves that
//! fast path. A traced request gets its row on arrival.
//!
//! # Invariants
//!
//! - A row exists only while its request is unanswered, so the connections' credit bounds the number of rows.
//! - No reply, proposal or message depends on what is recorded here.
//!
//! # Limitations
//!
//! A request that was fast until it began to wait in the state machine is not timed any further, unless it already has
//! a row, because a row for each waiter would slow down every contended lock. If its reply later waits for pages, that
//! delay is not seen.

use super::caller::Caller;
use crate::ids::{ConnId, GroupId, Index};
use crate::secret::Secret;
use crate::time::{Duration, Time};
use crate::timing::{Observed, TimePart, Timing, Trace, Traced};
use alloc::vec::Vec;
use hashbrown::HashTable;
use wire::bytes::{put_u32_at, put_u64_at};
use wire::random::Random;
use wire::request::{Facts, Family};
use wire::{Code, Request};

/// What is known of where a request's time goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Course {
    /// It was whole in the turn that brought it, and is not proposed.
    Came,
    /// It was proposed in that turn too.
    Proposed,
    /// It has a row.
    Followed,
    /// It is not timed.
    Untimed,
}

struct Followed {
    whose: (ConnId, u64),
    timing: Timing,
}

/// The timings of one engine.
pub struct Timings {
    /// In nanoseconds; the largest number: nothing is slow.
    slow_after_ns: u64,
    traced: Traced,
    /// A stream of its own, which shifts no other draw.
    chance: Random,
    rows: HashTable<Followed>,
    /// Clients choose their requests' ids.
    secret: Secret,
    /// Those that were answered in this turn.
    done: Vec<Timing>,
}

impl Default for Timings {
    /// They note nothing, so they draw nothing and hash nothing.
    fn default() -> Timings {
        Timings::new(Observed::NOTHING, 0, Secret::new([0; 16]))
    }
}

impl Timings {
    /// Nobody is followed yet.
    pub fn new(observed: Observed, seed: u64, secret: Secret) -> Timings {
        assert!(observed.traced != Traced::CarriersAndOneIn(0), "a chance is one in some");
        assert!(observed.slow_after != Some(Duration::ZERO), "what is quick is not slow");
        let never = Time::MAX.since(Time::ZERO);
        Timings {
            slow_after_ns: (Time::ZERO + observed.slow_after.unwrap_or(never)).0,
            traced: observed.traced,
            chance: Random::new(seed ^ 0x7472_6163_6573_0000),
            rows: HashTable::new(),
            secret,
            done: Vec::new(),
        }
    }

    /// A request is whole. `id` is its header's trace id.
    #[inline]
    pub fn on_frame(&mut self, now: Time, caller: Caller, id: &[u8; 16]) -> Course {
        if self.traced == Traced::None && caller.since == now {
            return Course::Came;
        }
        self.consider(now, caller, id)
    }

    /// It is in the log.
    #[inline]
    pub fn on_proposed(&mut self, now: Time, caller: Caller) -> Caller {
        if caller.course == Course::Came && caller.since == now {
            return Caller { course: Course::Proposed, ..caller };
        }
        Caller { course: self.enter(now, caller, TimePart::Commit, None), ..caller }
    }

    /// Its entry is committed, and applied now.
    #[inline]
    pub fn on_applied(&mut self, now: Time, caller: Caller, entry: (GroupId, Index)) -> Caller {
        if !self.is_notable(now, &caller) {
            return caller;
        }
        Caller { course: self.enter(now, caller, TimePart::Apply, Some(entry)), ..caller }
    }

    /// It waits in the state, as it asked to.
    #[inline]
    pub fn on_waiting(caller: Caller) -> Caller {
        if caller.course == Course::Followed {
            caller
        } else {
            Caller { course: Course::Untimed, ..caller }
        }
    }

    /// Its outcome is known, and its answer has to wait.
    pub fn on_deferred(&mut self, now: Time, caller: Caller) -> Caller {
        Caller { course: self.enter(now, caller, TimePart::Reply, None), ..caller }
    }

    /// It is answered, or refused.
    #[inline]
    pub fn on_answered(&mut self, now: Time, caller: Caller, refusal: Option<Code>) {
        if self.is_notable(now, &caller) {
            self.finish(now, caller, refusal);
        }
    }

    /// It will never be answered.
    pub fn on_forsaken(&mut self, caller: Caller) {
        self.take_row(caller);
    }

    /// Nor will any request of this connection.
    pub fn on_closed(&mut self, conn: ConnId) {
        if !self.rows.is_empty() {
            self.rows.retain(|row| row.whose.0 != conn);
        }
    }

    /// Hands over those that were answered.
    #[inline]
    pub fn drain_into(&mut self, timings: &mut Vec<Timing>) {
        if !self.done.is_empty() {
            timings.append(&mut self.done);
        }
    }

    #[inline]
    fn is_notable(&self, now: Time, caller: &Caller) -> bool {
        caller.course == Course::Followed
            || now.0.wrapping_sub(caller.since.0) >= self.slow_after_ns
    }

    fn seeks_slow(&self) -> bool {
        self.slow_after_ns != u64::MAX
    }

    /// Follows a request from its arrival, if it is traced or took several turns to arrive.
    #[inline(never)]
    fn consider(&mut self, now: Time, caller: Caller, id: &[u8; 16]) -> Course {
        assert!(caller.since <= now, "a request is whole after it began");
        assert!(caller.course == Course::Came, "a request arrives once");
        let Some(facts) = timed(&caller) else { return Course::Untimed };
        let trace = match self.traced {
            Traced::None => Trace::None,
            _ if *id != [0; 16] => Trace::Given(*id),
            Traced::CarriersAndOneIn(n) if self.chance.u32(..n) == 0 => Trace::Sampled,
            Traced::Carriers | Traced::CarriersAndOneIn(_) => Trace::None,
        };
        if trace == Trace::None && (caller.since == now || !self.seeks_slow()) {
            return Course::Came;
        }
        let mut timing = Timing::new(facts, caller.since, now);
        timing.trace = trace;
        self.put_row(caller, timing)
    }

    /// Notes that a request comes to a part, and follows it from here on.
    #[cold]
    fn enter(
        &mut self,
        now: Time,
        caller: Caller,
        part: TimePart,
        entry: Option<(GroupId, Index)>,
    ) -> Course {
        let Some(mut timing) = self.take_timing(caller) else { return Course::Untimed };
        assert!(timing.ended <= now, "time does not go back");
        timing.enter(now, part);
        timing.entry = timing.entry.or(entry);
        self.put_row(caller, timing)
    }

    #[cold]
    fn finish(&mut self, now: Time, caller: Caller, refusal: Option<Code>) {
        let Some(mut timing) = self.take_timing(caller) else { return };
        assert!(timing.ended <= now, "time does not go back");
        timing.enter(now, TimePart::Reply);
        timing.refusal = refusal;
        timing.is_slow = timing.unasked() >= Duration::from_nanos(self.slow_after_ns);
        if timing.is_slow || timing.trace != Trace::None {
            self.done.push(timing);
        }
    }

    /// What is known of a request's time: its row, or what its course says.
    fn take_timing(&mut self, caller: Caller) -> Option<Timing> {
        match caller.course {
            Course::Followed => self.take_row(caller),
            Course::Came | Course::Proposed if self.seeks_slow() => {
                let mut timing = Timing::new(timed(&caller)?, caller.since, caller.since);
                if caller.course == Course::Proposed {
                    timing.enter(caller.since, TimePart::Commit);
                }
                Some(timing)
            }
            Course::Came | Course::Proposed | Course::Untimed => None,
        }
    }

    fn take_row(&mut self, caller: Caller) -> Option<Timing> {
        if caller.course != Course::Followed {
            return None;
        }
        let whose = (caller.conn, caller.request);
        let found = self.rows.find_entry(hash(&self.secret, whose), |row| row.whose == whose);
        Some(found.ok()?.remove().0.timing)
    }

    /// Of two open requests to which a client gave one id, the second is not timed.
    fn put_row(&mut self, caller: Caller, timing: Timing) -> Course {
        let (secret, whose) = (self.secret, (caller.conn, caller.request));
        let key = hash(&secret, whose);
        if self.rows.find(key, |row| row.whose == whose).is_some() {
            return Course::Untimed;
        }
        self.rows.insert_unique(key, Followed { whose, timing }, |row| hash(&secret, row.whose));
        Course::Followed
    }
}

/// What is known of a request's kind, if it is one that a shard answers: only those are timed.
fn timed(caller: &Caller) -> Option<&'static Facts> {
    let facts = Request::facts_of(caller.kind)?;
    (!matches!(facts.family, Family::Connection | Family::Admin)).then_some(facts)
}

fn hash(secret: &Secret, (conn, request): (ConnId, u64)) -> u64 {
    let mut name = [0; 12];
    put_u32_at(&mut name, 0, conn.index);
    put_u64_at(&mut name, 4, request);
    secret.hash(&name)
}

#[cfg(test)]
mod tests;
