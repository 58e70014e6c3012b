//! Checks the replies to `LockWatch`, which tell a holder that others wait for its lock, or that it
//! has lost the lock. Such a notification must not be sent before the event, nor later than the
//! loop iteration that applies the event.

use super::compare::{Answered, during};
use super::inspection::{Claimant, LockSnapshot};
use super::{Ask, Model, number};
use crate::workload::calls::{Action, Seen, is_fuzzed};
use engine::time::Duration;
use wire::message::{LockNotice, LockWatch};
use wire::{Code, Detail, detail};

impl Model {
    /// Checks that an unanswered `LockWatch` has nothing to report yet. `body` is the watch
    /// request, which is open at a leader that has applied the same entries as the model.
    ///
    /// # Errors
    /// A description of the missing notification.
    pub fn check_watch(&self, body: &[u8]) -> Result<(), String> {
        let watch = LockWatch::decode(body).map_err(|e| e.to_string())?;
        let LockWatch { session, fence, waiters_min, name, .. } = watch;
        // Skip ended sessions. Skip the fuzzer's locks too, because the model does not learn their
        // fencing tokens.
        if is_fuzzed(name) || !self.lives(session) {
            return Ok(());
        }
        let who = || format!("who holds {} under {fence}", name.escape_ascii());
        // A filler learns of its cancellation from its write.
        if self.taken_at(name, fence).is_some() && !self.is_cancelled_fill(fence) {
            return Err(format!("{} is not told that it was taken away", who()));
        }
        let mut grants = self.grants.iter().filter(|grant| grant.lock == name);
        // An expired grant needs no notification: its holder knows from its own clock.
        let Some(grant) = grants.find(|grant| self.is(grant.fence, fence)) else { return Ok(()) };
        let own = |ask: &Ask| matches!(ask, Ask::Upgrade { owner, .. } if owner.is(grant.owner));
        let others = self.waits.iter().filter(|wait| wait.ask.is_for_lock(name) && !own(&wait.ask));
        match others.count() {
            waiters if waiters >= waiters_min as usize => {
                Err(format!("{} is not told that {waiters} wait", who()))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the lock state reported to a watching holder was true at some moment during the
    /// watch call.
    pub fn check_notice(&self, call: &Answered<'_>) -> Result<(), String> {
        let Action::Watch { session, fence, waiters_min, wait_ms, .. } = *call.action else {
            unreachable!("it watches a lock")
        };
        let history = self.lock_states.get(&call.action.name()).map_or(&[][..], |history| history);
        let span = (call.invoked, call.replied);
        let moments = during(history, LockSnapshot::default(), span);
        let owner = detail::owner(session);
        let own = |was: &LockSnapshot| {
            let is = |it: &&Claimant| {
                it.owner == owner && it.fence.is_some_and(|made| self.is(made, fence))
            };
            was.held.iter().find(is).cloned()
        };
        // Returns the lock's waiters, excluding the watcher, or `None` if the watcher does not hold
        // the lock.
        let others = |was: &LockSnapshot| -> Option<Vec<Claimant>> {
            let own = own(was)?;
            let others = was.waiters.iter().filter(|it| !it.is_by(&own));
            Some(others.cloned().collect())
        };
        let explained = match call.seen {
            Seen::Notice { waiters: 0 } => {
                let lasted = call.replied.since(call.invoked);
                let least = Duration::from_millis(u64::from(wait_ms)).as_nanos() * 1_000_000
                    / u128::from(1_000_000 + self.off_millionths);
                let quiet = |queue: Vec<Claimant>| queue.len() < waiters_min as usize;
                lasted.as_nanos() >= least
                    && moments.iter().any(|was| others(was).is_none_or(quiet))
            }
            Seen::Notice { waiters } => {
                let notice = LockNotice::decode(call.body).map_err(|e| e.to_string())?;
                moments.iter().filter_map(others).any(|queue| {
                    let next = queue.first().is_some_and(|next| {
                        let since = match next.began {
                            None => notice.since_ms == 0,
                            Some(began) => self.lasted(began, notice.since_ms, span),
                        };
                        since && next.mode == notice.mode
                    });
                    next && queue.len() == waiters as usize && waiters >= waiters_min
                })
            }
            Seen::Refused(Code::Taken) => {
                let Some(Detail::Reason(reason)) = &call.detail else { return Err("why?".into()) };
                let reason = number(reason);
                self.taken
                    .iter()
                    .any(|it| it.matches(session, reason) && self.is(it.fence(), fence))
            }
            // `SessionUnknown` counts as `NotHolder`: a session that the shard does not know yet
            // holds no lock.
            Seen::Refused(Code::NotHolder | Code::SessionUnknown) => {
                moments.iter().any(|was| own(was).is_none())
            }
            _ => false,
        };
        let (action, seen) = (call.action, call.seen);
        let never =
            || format!("{action:?} was told {seen:?}, and at no moment was that so: {moments:?}");
        if explained { Ok(()) } else { Err(never()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::compare::tests::{Log, SESSION};
    use crate::workload::calls::{Claim, Transaction};
    use engine::time::Time;

    const OTHER: [u8; 16] = [2; 16];
    const FENCE: u64 = 5;
    const WATCH: Action =
        Action::Watch { lock: 0, fence: FENCE, session: SESSION, waiters_min: 1, wait_ms: 50 };

    /// Builds a log in which `SESSION` holds a lock under `FENCE`, and another session then makes
    /// the calls `others`.
    fn log(others: &[Action]) -> Log {
        let mut log = Log::new();
        log.open(OTHER);
        log.call_of(SESSION, 1, &acquire(0));
        let made = log.model.grants[0].fence;
        log.model.by_number.insert(FENCE, made);
        log.model.numbers.insert(made, FENCE);
        for (sequence, other) in (1..).zip(others) {
            log.call_of(OTHER, sequence, other);
        }
        log
    }

    fn acquire(wait_ms: u32) -> Action {
        Action::Acquire { lock: 0, by: Transaction::default(), wait_ms, claim: Claim::EXCLUSIVE }
    }

    fn check_watch(log: &Log) -> Result<(), String> {
        let name = &WATCH.name()[..];
        let (session, fence, waiters_min, wait_ms) = (SESSION, FENCE, 1, 50);
        let mut body = Vec::new();
        LockWatch { session, fence, waiters_min, wait_ms, name }.encode(&mut body);
        log.model.check_watch(&body)
    }

    /// True if the model accepts a reply that reports `waiters` waiters, for a watch call that
    /// lasted from time 0 to 1 s.
    fn accepts(log: &Log, waiters: u32) -> bool {
        let (since_ms, mode) = (0, wire::message::LockMode::Exclusive);
        let mut body = Vec::new();
        LockNotice { waiters, since_ms, mode }.encode(&mut body);
        let call = Answered {
            action: &WATCH,
            session: SESSION,
            sequence: 0,
            invoked: Time(0),
            replied: Time(1_000_000_000),
            seen: Seen::Notice { waiters },
            detail: None,
            body: &body,
        };
        log.model.check_notice(&call).is_ok()
    }

    #[test]
    fn a_holder_who_is_told_too_early_or_too_late_is_caught() {
        let uncontended = log(&[]);
        assert_eq!(check_watch(&uncontended), Ok(()));
        assert!(!accepts(&uncontended, 1), "nobody waits");
        let awaited = log(&[acquire(900)]);
        assert!(check_watch(&awaited).unwrap_err().contains("1 wait"));
        assert!(accepts(&awaited, 1) && !accepts(&awaited, 2));
        let taken = log(&[Action::ForceRelease { lock: 0, fence: 0, reason: 7 }]);
        assert!(check_watch(&taken).unwrap_err().contains("taken away"));
    }
}
