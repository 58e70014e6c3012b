//! Checks notifications to lock holders. Each is sent no earlier than its cause, and no later than the same loop iteration.

use super::compare::{Answered, during};
use super::inspection::{Claimant, LockWas};
use super::{Ask, Model, number};
use crate::workload::calls::{Did, Saw, is_fuzzed};
use engine::time::Duration;
use wire::message::{LockNotice, LockWatch};
use wire::{Code, Detail, detail};

impl Model {
    /// Whether there is something to tell to whoever asked this, and still waits for it in a leader that did as much of the
    /// log.
    ///
    /// # Errors
    /// What it was not told.
    pub fn holds_untold(&self, body: &[u8]) -> Result<(), String> {
        let watch = LockWatch::decode(body).map_err(|e| e.to_string())?;
        let LockWatch { session, fence, waiters_min, name, .. } = watch;
        // The model does not know which fences the fuzzer was told.
        if is_fuzzed(name) || !self.lives(session) {
            return Ok(());
        }
        let who = || format!("who holds {} under {fence}", name.escape_ascii());
        if self.taken_at(name, fence).is_some() {
            return Err(format!("{} is not told that it was taken away", who()));
        }
        let mut grants = self.grants.iter().filter(|grant| grant.lock == name);
        // What ends by itself its holder knows by its own clock.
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

    /// Whether what the holder of a lock was told was so at some moment.
    pub fn explain_notice(&self, call: &Answered<'_>) -> Result<(), String> {
        let Did::Watch { session, fence, waiters_min, wait_ms, .. } = *call.did else {
            unreachable!("it watches a lock")
        };
        let past = self.locks_past.get(&call.did.name()).map_or(&[][..], |past| past);
        let span = (call.invoked, call.replied);
        let moments = during(past, LockWas::default(), span);
        let owner = detail::owner(session);
        let own = |was: &LockWas| {
            let is = |it: &&Claimant| {
                it.owner == owner && it.fence.is_some_and(|made| self.is(made, fence))
            };
            was.held.iter().find(is).cloned()
        };
        // Who else waits, while it holds the lock.
        let others = |was: &LockWas| -> Option<Vec<Claimant>> {
            let own = own(was)?;
            let others = was.line.iter().filter(|it| !it.is_by(&own));
            Some(others.cloned().collect())
        };
        let explained = match call.saw {
            Saw::Notice { waiters: 0 } => {
                let lasted = call.replied.since(call.invoked);
                let least = Duration::from_millis(u64::from(wait_ms)).as_nanos() * 1_000_000
                    / u128::from(1_000_000 + self.off_millionths);
                let quiet = |line: Vec<Claimant>| line.len() < waiters_min as usize;
                lasted.as_nanos() >= least
                    && moments.iter().any(|was| others(was).is_none_or(quiet))
            }
            Saw::Notice { waiters } => {
                let notice = LockNotice::decode(call.body).map_err(|e| e.to_string())?;
                moments.iter().filter_map(others).any(|line| {
                    let next = line.first().is_some_and(|next| {
                        let since = match next.began {
                            None => notice.since_ms == 0,
                            Some(began) => self.lasted(began, notice.since_ms, span),
                        };
                        since && next.mode == notice.mode
                    });
                    next && line.len() == waiters as usize && waiters >= waiters_min
                })
            }
            Saw::Refused(Code::Taken) => {
                let Some(Detail::Reason(reason)) = &call.stood else { return Err("why?".into()) };
                let reason = number(reason);
                self.taken
                    .iter()
                    .any(|it| it.is_told(session, reason) && self.is(it.fence(), fence))
            }
            // A session that is not known yet holds nothing.
            Saw::Refused(Code::NotHolder | Code::SessionUnknown) => {
                moments.iter().any(|was| own(was).is_none())
            }
            _ => false,
        };
        let (did, saw) = (call.did, call.saw);
        let never =
            || format!("{did:?} was told {saw:?}, and at no moment was that so: {moments:?}");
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
    const WATCH: Did =
        Did::Watch { lock: 0, fence: FENCE, session: SESSION, waiters_min: 1, wait_ms: 50 };

    /// A lock is held, and its holder was told the fence; others may wait for it or take it away.
    fn log(others: &[Did]) -> Log {
        let mut log = Log::new();
        log.open(OTHER);
        log.call_of(SESSION, 1, &acquire(0));
        let made = log.model.grants[0].fence;
        log.model.told.insert(FENCE, made);
        log.model.numbers.insert(made, FENCE);
        for (sequence, other) in (1..).zip(others) {
            log.call_of(OTHER, sequence, other);
        }
        log
    }

    fn acquire(wait_ms: u32) -> Did {
        Did::Acquire { lock: 0, by: Transaction::default(), wait_ms, claim: Claim::ALONE }
    }

    fn untold(log: &Log) -> Result<(), String> {
        let name = &WATCH.name()[..];
        let (session, fence, waiters_min, wait_ms) = (SESSION, FENCE, 1, 50);
        let mut body = Vec::new();
        LockWatch { session, fence, waiters_min, wait_ms, name }.encode(&mut body);
        log.model.holds_untold(&body)
    }

    /// Whether it may be told within a second that so many wait.
    fn told(log: &Log, waiters: u32) -> bool {
        let (since_ms, mode) = (0, wire::message::LockMode::Exclusive);
        let mut body = Vec::new();
        LockNotice { waiters, since_ms, mode }.encode(&mut body);
        let call = Answered {
            did: &WATCH,
            session: SESSION,
            sequence: 0,
            invoked: Time(0),
            replied: Time(1_000_000_000),
            saw: Saw::Notice { waiters },
            stood: None,
            body: &body,
        };
        log.model.explain_notice(&call).is_ok()
    }

    #[test]
    fn a_holder_who_is_told_too_early_or_too_late_is_caught() {
        let alone = log(&[]);
        assert_eq!(untold(&alone), Ok(()));
        assert!(!told(&alone, 1), "nobody waits");
        let awaited = log(&[acquire(900)]);
        assert!(untold(&awaited).unwrap_err().contains("1 wait"));
        assert!(told(&awaited, 1) && !told(&awaited, 2));
        let taken = log(&[Did::Take { lock: 0, fence: 0, reason: 7 }]);
        assert!(untold(&taken).unwrap_err().contains("taken away"));
    }
}
