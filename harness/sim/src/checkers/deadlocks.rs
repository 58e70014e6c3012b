//! Checks cross-shard deadlock detection. Together, the models of all shards know every current deadlock cycle.
//!
//! - A wait is aborted as a deadlock only if its transaction was recently the youngest member of a cycle.
//! - Once the faults have stopped, every cycle is broken in time.
//!
//! The search for a cycle starts at its youngest member and follows only older ones. It therefore finds each cycle once, together
//! with the only wait that may be aborted.

use crate::model::{Blocked, Id, Model};
use engine::limits::CIRCLE_AGE_MS_MAX;
use engine::time::{Duration, Time};
use std::collections::BTreeMap;

/// How long a circle stands at most when nothing goes wrong: a leader that was just elected has to notice it, and
/// a home to hear of it.
const BROKEN_WITHIN: Duration = Duration::from_secs(5);
/// How long the entry that ends a wait may take to be committed, where the group can commit.
const GRACE: Duration = Duration::from_millis(1_000);

/// A call that waits, with its shard.
type Call = (u32, (Id, u64));

/// A wait of the youngest member of a circle.
#[derive(Clone, Copy)]
struct Standing {
    /// Since when it is none any more, and how long its group could commit nothing until then.
    until: Option<(Time, Duration)>,
    /// For how long it stood while nothing went wrong.
    calm: Duration,
}

/// Every circle so far.
#[derive(Default)]
pub(crate) struct Deadlocks {
    standing: BTreeMap<Call, Standing>,
    /// How many entries the models had done when it was last looked.
    looked_at: u64,
    /// How many waits ended.
    pub(crate) broken: u64,
}

impl Deadlocks {
    /// A turn ended: the models did what was committed in it.
    ///
    /// # Errors
    /// A wait ended that was in no circle, or not the youngest's.
    pub(crate) fn on_turn(&mut self, now: Time, models: &mut [Model]) -> Result<(), String> {
        let done = models.iter().map(|model| model.index.0).sum();
        if std::mem::replace(&mut self.looked_at, done) == done {
            return Ok(());
        }
        for (model, shard) in models.iter_mut().zip(0..) {
            let unable = model.unable;
            for call in model.deadlocks.drain(..) {
                self.broken += 1;
                self.judge(now, (shard, call), unable)?;
            }
        }
        let youngest = youngest_waits(models);
        for (call, standing) in &mut self.standing {
            if standing.until.is_none() && !youngest.contains(call) {
                standing.until = Some((now, models[call.0 as usize].unable));
            }
        }
        for call in youngest {
            let standing = Standing { until: None, calm: Duration::ZERO };
            self.standing.entry(call).or_insert(standing).until = None;
        }
        Ok(())
    }

    /// A shard was cut. The child has its waits, with their part in earlier circles.
    pub(crate) fn fork(&mut self, parent: u32, child: u32) {
        let waits = self.standing.iter().filter(|((shard, _), _)| *shard == parent);
        let inherited = Vec::from_iter(waits.map(|((_, call), it)| ((child, *call), *it)));
        self.standing.extend(inherited);
    }

    /// A wait ended as a deadlock.
    fn judge(&self, now: Time, call: Call, unable: Duration) -> Result<(), String> {
        let (shard, (_, sequence)) = call;
        let what = format!("shard {shard}: call {sequence} is refused as a deadlock");
        let Some(standing) = self.standing.get(&call) else {
            return Err(format!("{what}, and was never the youngest's of a circle"));
        };
        let Some((until, before)) = standing.until else { return Ok(()) };
        let most = Duration::from_millis(u64::from(CIRCLE_AGE_MS_MAX)) * 2 + GRACE;
        let ago = now.since(until);
        if ago > most + unable.saturating_sub(before) {
            return Err(format!("{what}, and its circle was over {ago:?} ago"));
        }
        Ok(())
    }

    /// Nothing went wrong for so long, and every group could commit.
    ///
    /// # Errors
    /// A circle stands.
    pub(crate) fn on_calm(&mut self, passed: Duration) -> Result<(), String> {
        for ((shard, (_, sequence)), standing) in &mut self.standing {
            standing.calm += if standing.until.is_none() { passed } else { Duration::ZERO };
            if standing.calm > BROKEN_WITHIN {
                return Err(format!(
                    "a circle stands for {BROKEN_WITHIN:?}; the youngest waits in shard {shard}, by call {sequence}"
                ));
            }
        }
        Ok(())
    }
}

/// The waits by which a transaction waits for others who are older, and wait for it.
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
    use crate::workload::calls::{Claim, Did, Transaction};

    const YOUNGER: Id = [2; 16];

    /// Two shards. In each one of two transactions holds a lock by call 1, and the other one waits for it by call 2.
    fn circle() -> [Model; 2] {
        [(SESSION, YOUNGER), (YOUNGER, SESSION)].map(|(holds, waits)| {
            let mut log = Log::new();
            log.open(YOUNGER);
            for (session, sequence) in [(holds, 1), (waits, 2)] {
                let by = Transaction { id: 1, begun_ms: session[0].into() };
                let acquire = Did::Acquire { lock: 0, by, wait_ms: 1_500, claim: Claim::ALONE };
                log.call_of(session, sequence, &acquire);
            }
            log.model
        })
    }

    #[test]
    fn only_the_youngest_of_a_circle_is_refused() {
        for (session, shard, right) in [(YOUNGER, 0, true), (SESSION, 1, false)] {
            let (mut circles, mut models) = (Deadlocks::default(), circle());
            assert_eq!(circles.on_turn(Time(1), &mut models), Ok(()));
            circles.looked_at = 0;
            models[shard].deadlocks.push((session, 2));
            assert_eq!(circles.on_turn(Time(2), &mut models).is_ok(), right);
        }
    }

    #[test]
    fn a_circle_that_stays_is_caught() {
        let (mut circles, mut models) = (Deadlocks::default(), circle());
        assert_eq!(circles.on_calm(BROKEN_WITHIN * 2), Ok(()), "none is known");
        assert_eq!(circles.on_turn(Time(1), &mut models), Ok(()));
        assert_eq!(circles.on_calm(BROKEN_WITHIN), Ok(()));
        assert!(circles.on_calm(Duration::from_millis(1)).is_err());
    }
}
