//! Records where requests spend their time, for tracing and for reports of slow requests.
//!
//! # How it works
//!
//! Nearly every request arrives whole and is proposed in one loop iteration, and is answered in the
//! iteration that commits it. Its [`Caller`] has all that is needed to time it: the arrival time
//! and the [`TimingState`]. Such a request needs no row in the `Timings` table, and costs a few
//! comparisons. Any other request is *tracked*: it gets a row when it leaves that fast path. A
//! traced request gets its row on arrival.
//!
//! # Invariants
//!
//! - A row exists only while its request is unanswered, so the connections' limit on unanswered
//!   requests bounds the number of rows.
//! - No reply, proposal or message depends on what is recorded here.
//!
//! # Limitations
//!
//! Timing stops when an untracked request starts to wait in the state machine, because a row for
//! each waiter would slow down every contended lock. If that request's reply later waits for queue
//! pages to load from disk, the delay is not reported.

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

/// The phase that a request has reached, for the purpose of timing it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimingState {
    /// The whole request arrived within one loop iteration, and it has not been proposed.
    Arrived,
    /// The request arrived and was proposed in the same loop iteration.
    Proposed,
    /// The request's timing is stored in a row of [`Timings`].
    Tracked,
    /// The request is not timed.
    Untimed,
}

struct Tracked {
    request_key: (ConnId, u64),
    timing: Timing,
}

/// The request latency breakdowns that one engine records.
pub struct Timings {
    /// The threshold for a slow request, in nanoseconds; `u64::MAX` disables it.
    slow_after_ns: u64,
    traced: Traced,
    /// A separate RNG for sampling, so that tracing changes no other random draw.
    rng: Random,
    rows: HashTable<Tracked>,
    /// The hash key, which is secret because clients choose request ids.
    secret: Secret,
    /// The slow or traced requests that were answered in this loop iteration.
    done: Vec<Timing>,
}

impl Default for Timings {
    /// Creates timings that record nothing. The seed and the secret are never used, so they are
    /// zero.
    fn default() -> Timings {
        Timings::new(Observed::NOTHING, 0, Secret::new([0; 16]))
    }
}

impl Timings {
    /// Creates a tracker that times the requests selected by `observed`.
    pub fn new(observed: Observed, seed: u64, secret: Secret) -> Timings {
        assert!(
            observed.traced != Traced::CarriersAndOneIn(0),
            "a sampling rate is one in at least one"
        );
        assert!(
            observed.slow_after != Some(Duration::ZERO),
            "the threshold for slow requests is positive"
        );

        let never = Time::MAX.since(Time::ZERO);
        Timings {
            slow_after_ns: (Time::ZERO + observed.slow_after.unwrap_or(never)).0,
            traced: observed.traced,
            rng: Random::new(seed ^ 0x7472_6163_6573_0000),
            rows: HashTable::new(),
            secret,
            done: Vec::new(),
        }
    }

    /// Notes that a request has arrived completely. `id` is its header's trace id.
    #[inline]
    pub fn on_frame(&mut self, now: Time, caller: Caller, id: &[u8; 16]) -> TimingState {
        if self.traced == Traced::None && caller.since == now {
            return TimingState::Arrived;
        }
        self.begin_tracking(now, caller, id)
    }

    /// Notes that a request was appended to the log.
    #[inline]
    pub fn on_proposed(&mut self, now: Time, caller: Caller) -> Caller {
        if caller.timing_state == TimingState::Arrived && caller.since == now {
            return Caller { timing_state: TimingState::Proposed, ..caller };
        }
        Caller { timing_state: self.enter(now, caller, TimePart::Commit, None), ..caller }
    }

    /// Notes that a request's entry is committed, and is being applied.
    #[inline]
    pub fn on_applied(&mut self, now: Time, caller: Caller, entry: (GroupId, Index)) -> Caller {
        if !self.is_notable(now, &caller) {
            return caller;
        }
        Caller { timing_state: self.enter(now, caller, TimePart::Apply, Some(entry)), ..caller }
    }

    /// Notes that a request starts a wait that the client asked for, such as a wait for a lock.
    /// Timing continues only if the request is already tracked.
    #[inline]
    pub fn on_waiting(caller: Caller) -> Caller {
        if caller.timing_state == TimingState::Tracked {
            caller
        } else {
            Caller { timing_state: TimingState::Untimed, ..caller }
        }
    }

    /// Notes that a request's outcome is known, but its reply is deferred.
    pub fn on_deferred(&mut self, now: Time, caller: Caller) -> Caller {
        Caller { timing_state: self.enter(now, caller, TimePart::Reply, None), ..caller }
    }

    /// Notes that a request is answered or refused.
    #[inline]
    pub fn on_answered(&mut self, now: Time, caller: Caller, refusal: Option<Code>) {
        if self.is_notable(now, &caller) {
            self.finish(now, caller, refusal);
        }
    }

    /// Drops the timing record of a request that will never be answered.
    pub fn on_abandoned(&mut self, caller: Caller) {
        self.take_row(caller);
    }

    /// Drops the timing records of a closed connection's requests.
    pub fn on_closed(&mut self, conn: ConnId) {
        if !self.rows.is_empty() {
            self.rows.retain(|Tracked { request_key: (of, _), .. }| *of != conn);
        }
    }

    /// Moves the timings of answered requests to `timings`.
    #[inline]
    pub fn drain_into(&mut self, timings: &mut Vec<Timing>) {
        if !self.done.is_empty() {
            timings.append(&mut self.done);
        }
    }

    #[inline]
    fn is_notable(&self, now: Time, caller: &Caller) -> bool {
        caller.timing_state == TimingState::Tracked
            || now.0.wrapping_sub(caller.since.0) >= self.slow_after_ns
    }

    fn detects_slow(&self) -> bool {
        self.slow_after_ns != u64::MAX
    }

    /// Tracks a request from its arrival, if it is traced or took several loop iterations to
    /// arrive.
    #[inline(never)]
    fn begin_tracking(&mut self, now: Time, caller: Caller, id: &[u8; 16]) -> TimingState {
        assert!(caller.since <= now, "a request is whole after it began");
        assert!(caller.timing_state == TimingState::Arrived, "a request arrives once");
        let Some(facts) = timed(&caller) else { return TimingState::Untimed };

        let trace = match self.traced {
            Traced::None => Trace::None,
            _ if *id != [0; 16] => Trace::Given(*id),
            Traced::CarriersAndOneIn(n) if self.rng.u32(..n) == 0 => Trace::Sampled,
            Traced::Carriers | Traced::CarriersAndOneIn(_) => Trace::None,
        };
        if trace == Trace::None && (caller.since == now || !self.detects_slow()) {
            return TimingState::Arrived;
        }

        let mut timing = Timing::new(facts, caller.since, now);
        timing.trace = trace;
        self.put_row(caller, timing)
    }

    /// Notes that a request enters the phase `part`, and tracks the request from here on.
    #[cold]
    fn enter(
        &mut self,
        now: Time,
        caller: Caller,
        part: TimePart,
        entry: Option<(GroupId, Index)>,
    ) -> TimingState {
        let Some(mut timing) = self.take_timing(caller) else { return TimingState::Untimed };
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
        timing.is_slow = timing.latency_without_wait() >= Duration::from_nanos(self.slow_after_ns);
        if timing.is_slow || timing.trace != Trace::None {
            self.done.push(timing);
        }
    }

    /// Takes a request's timing from its row, or reconstructs it from the caller's [`TimingState`].
    fn take_timing(&mut self, caller: Caller) -> Option<Timing> {
        match caller.timing_state {
            TimingState::Tracked => self.take_row(caller),
            TimingState::Arrived | TimingState::Proposed if self.detects_slow() => {
                let mut timing = Timing::new(timed(&caller)?, caller.since, caller.since);
                if caller.timing_state == TimingState::Proposed {
                    timing.enter(caller.since, TimePart::Commit);
                }
                Some(timing)
            }
            TimingState::Arrived | TimingState::Proposed | TimingState::Untimed => None,
        }
    }

    fn take_row(&mut self, caller: Caller) -> Option<Timing> {
        if caller.timing_state != TimingState::Tracked {
            return None;
        }

        let request_key = (caller.conn, caller.request);
        let found = self
            .rows
            .find_entry(hash(&self.secret, request_key), |row| row.request_key == request_key);
        let (row, _) = found.ok()?.remove();
        Some(row.timing)
    }

    /// Inserts a request's row. If two open requests of a connection have the same id, the second
    /// is not timed.
    fn put_row(&mut self, caller: Caller, timing: Timing) -> TimingState {
        let secret = self.secret;
        let request_key = (caller.conn, caller.request);
        let key = hash(&secret, request_key);
        if self.rows.find(key, |row| row.request_key == request_key).is_some() {
            return TimingState::Untimed;
        }

        self.rows.insert_unique(key, Tracked { request_key, timing }, |row| {
            hash(&secret, row.request_key)
        });
        TimingState::Tracked
    }
}

/// The static properties of the request's kind. `None` for connection and admin requests, which are
/// not timed.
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
