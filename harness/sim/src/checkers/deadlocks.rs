//! Checks cross-shard deadlock detection. The checker finds every current deadlock cycle by
//! combining the lock waits in the reference models of all shards. It checks that:
//!
//! - A wait is aborted as a deadlock only if its transaction was recently the youngest member of a
//!   cycle.
//! - Once the faults have stopped, every cycle is broken within `BROKEN_WITHIN`.
//!
//! The search for a cycle starts at its youngest member and follows only older ones. It therefore
//! finds each cycle once, together with the only wait that may be aborted.

use crate::model::{Blocked, Id, Model};
use engine::limits::CYCLE_AGE_MS_MAX;
use engine::time::{Duration, Time};
use std::collections::BTreeMap;

/// The time limit for breaking a deadlock cycle while there are no faults. It allows time for a
/// newly elected leader to detect the cycle, and for messages to reach a transaction's home shard
/// (the shard that tracks where the transaction waits).
const BROKEN_WITHIN: Duration = Duration::from_secs(5);
/// The time allowed for committing the entry that aborts a wait, while the shard is available.
const GRACE: Duration = Duration::from_millis(1_000);

/// A waiting call: its shard, session and sequence number.
type Call = (u32, (Id, u64));

/// A lock wait by the youngest transaction in a deadlock cycle.
#[derive(Clone, Copy)]
struct CycleWait {
    /// `None` while the wait's deadlock cycle exists. Afterwards, the time at which the cycle
    /// ended, and the shard's total unavailable time up to then. `check_abort` tolerates an abort
    /// shortly after the cycle has ended, and does not count the time for which the shard was
    /// unavailable in between.
    until: Option<(Time, Duration)>,
    /// The time that the wait has spent in a cycle while there were no faults.
    calm: Duration,
}

/// The checker's record of all deadlock cycles so far.
#[derive(Default)]
pub(crate) struct Deadlocks {
    in_cycle: BTreeMap<Call, CycleWait>,
    /// The total number of log entries that the models had applied at the last search for cycles.
    searched_at: u64,
    /// The number of waits that were aborted to break a deadlock.
    pub(crate) broken: u64,
}

impl Deadlocks {
    /// Updates the cycles after the models have applied the entries that a loop iteration
    /// committed.
    ///
    /// # Errors
    /// An aborted wait was in no cycle, or did not belong to the cycle's youngest transaction.
    pub(crate) fn on_turn(&mut self, now: Time, models: &mut [Model]) -> Result<(), String> {
        let done = models.iter().map(|model| model.index.0).sum();
        if std::mem::replace(&mut self.searched_at, done) == done {
            return Ok(());
        }
        for (model, shard) in models.iter_mut().zip(0..) {
            let unavailable = model.unavailable;
            for call in model.deadlocks.drain(..) {
                self.broken += 1;
                self.check_abort(now, (shard, call), unavailable)?;
            }
        }
        let youngest = youngest_waits(models);
        for (call, in_cycle) in &mut self.in_cycle {
            if in_cycle.until.is_none() && !youngest.contains(call) {
                in_cycle.until = Some((now, models[call.0 as usize].unavailable));
            }
        }
        for call in youngest {
            let in_cycle = CycleWait { until: None, calm: Duration::ZERO };
            self.in_cycle.entry(call).or_insert(in_cycle).until = None;
        }
        Ok(())
    }

    /// Copies the cycle records of the parent shard's waits to the child shard. Called when the
    /// `SPLIT` entry is applied, because the child inherits waits from its parent.
    pub(crate) fn fork(&mut self, parent: u32, child: u32) {
        let waits = self.in_cycle.iter().filter(|((shard, _), _)| *shard == parent);
        let inherited = Vec::from_iter(waits.map(|((_, call), it)| ((child, *call), *it)));
        self.in_cycle.extend(inherited);
    }

    /// Checks that a wait which was aborted to break a deadlock was a legitimate victim.
    fn check_abort(&self, now: Time, call: Call, unavailable: Duration) -> Result<(), String> {
        let (shard, (_, sequence)) = call;
        let what = format!("shard {shard}: call {sequence} is refused as a deadlock");
        let Some(in_cycle) = self.in_cycle.get(&call) else {
            return Err(format!("{what}, and was never the youngest in a cycle"));
        };
        let Some((until, before)) = in_cycle.until else { return Ok(()) };
        let most = Duration::from_millis(u64::from(CYCLE_AGE_MS_MAX)) * 2 + GRACE;
        let ago = now.since(until);
        if ago > most + unavailable.saturating_sub(before) {
            return Err(format!("{what}, and its cycle was over {ago:?} ago"));
        }
        Ok(())
    }

    /// Adds `passed` to the age of every unbroken cycle. Called only for time in which there were
    /// no faults and every shard could commit.
    ///
    /// # Errors
    /// A cycle has lasted longer than [`BROKEN_WITHIN`].
    pub(crate) fn on_calm(&mut self, passed: Duration) -> Result<(), String> {
        for ((shard, (_, sequence)), in_cycle) in &mut self.in_cycle {
            in_cycle.calm += if in_cycle.until.is_none() { passed } else { Duration::ZERO };
            if in_cycle.calm > BROKEN_WITHIN {
                return Err(format!(
                    "a cycle stands for {BROKEN_WITHIN:?}; the youngest waits in shard {shard}, by call {sequence}"
                ));
            }
        }
        Ok(())
    }
}

/// Finds the waits whose transaction is the youngest member of a cycle.
fn youngest_waits(models: &[Model]) -> Vec<Call> {
    let shards = models.iter().zip(0..);
    let waits = shards.flat_map(|(model, shard)| model.blocked().map(move |wait| (shard, wait)));
    let waits: Vec<(u32, Blocked)> = waits.collect();
    let is_youngest = |(_, wait): &&(u32, Blocked)| {
        let mut reached = wait.holders.clone();
        let mut at = 0;
        while at < reached.len() {
            let owner = reached[at];
            at += 1;
            if owner == wait.by {
                return true;
            }
            if owner < wait.by {
                let next = waits.iter().filter(|(_, other)| other.by == owner);
                let next = next.flat_map(|(_, other)| other.holders.iter().copied());
                let next: Vec<_> = next.filter(|holder| !reached.contains(holder)).collect();
                reached.extend(next);
            }
        }
        false
    };
    waits.iter().filter(is_youngest).map(|(shard, wait)| (*shard, wait.call)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::compare::tests::{Log, SESSION};
    use crate::workload::calls::{Action, Claim, Transaction};

    const YOUNGER: Id = [2; 16];

    /// Builds a deadlock of two transactions across two shards. In each shard, one holds a lock
    /// (call 1) and the other waits for it (call 2).
    fn cycle() -> [Model; 2] {
        [(SESSION, YOUNGER), (YOUNGER, SESSION)].map(|(holds, waits)| {
            let mut log = Log::new();
            log.open(YOUNGER);
            for (session, sequence) in [(holds, 1), (waits, 2)] {
                let by = Transaction { id: 1, begun_ms: session[0].into() };
                let acquire =
                    Action::Acquire { lock: 0, by, wait_ms: 1_500, claim: Claim::EXCLUSIVE };
                log.call_of(session, sequence, &acquire);
            }
            log.model
        })
    }

    #[test]
    fn only_the_youngest_of_a_cycle_is_refused() {
        for (session, shard, right) in [(YOUNGER, 0, true), (SESSION, 1, false)] {
            let (mut checker, mut models) = (Deadlocks::default(), cycle());
            assert_eq!(checker.on_turn(Time(1), &mut models), Ok(()));
            checker.searched_at = 0;
            models[shard].deadlocks.push((session, 2));
            assert_eq!(checker.on_turn(Time(2), &mut models).is_ok(), right);
        }
    }

    #[test]
    fn a_cycle_that_stays_is_caught() {
        let (mut checker, mut models) = (Deadlocks::default(), cycle());
        assert_eq!(checker.on_calm(BROKEN_WITHIN * 2), Ok(()), "none is known");
        assert_eq!(checker.on_turn(Time(1), &mut models), Ok(()));
        assert_eq!(checker.on_calm(BROKEN_WITHIN), Ok(()));
        assert!(checker.on_calm(Duration::from_millis(1)).is_err());
    }
}
