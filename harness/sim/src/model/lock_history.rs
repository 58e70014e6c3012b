//! The model's lock history, which has one record for each grant or wait that has ended. Replies to
//! requests for a lock's history are checked against it.
//!
//! A node keeps only the most recent records. So its reply must list consecutive records of the
//! model, up to one that was the newest at some moment during the call. The reply also states how
//! many milliseconds back it reaches, and must omit no record of that period.

use super::compare::Answered;
use super::{Answer, Ask, Claim, Grant, Model, Owner, Token, Wait};
use crate::workload::calls::{Action, lock_name};
use crate::workload::names::is_modelled;
use engine::ids::Index;
use engine::time::{Duration, Time};
use wire::locks::history::{EndReason, GrantOrWait, Rows};
use wire::message::{LockMode, LockPast};
use wire::{Code, detail};

/// The tolerance when the times in a lock history reply are compared with the model's times.
const SLACK: Duration = Duration::from_millis(1_500);

/// A grant or a wait that is over.
#[derive(Clone, Debug)]
pub struct Ended {
    lock: Vec<u8>,
    owner: Owner,
    /// The fencing token of a grant; `None` for a wait.
    fence: Option<Token>,
    mode: LockMode,
    end: EndReason,
    /// The index of the log entry that ended the grant or the wait.
    index: Index,
    /// The time at which the log entry at `index` was seen to be committed. `earliest` is a time
    /// before that entry was proposed, so the grant or wait ended between `earliest` and `at`.
    at: Time,
    earliest: Time,
}

impl Ended {
    /// True if a row of a history reply matches this record.
    fn is(&self, stay: &GrantOrWait<'_>, model: &Model) -> bool {
        let fence = self.fence.is_none_or(|made| model.conflict(made, stay.number).is_none());
        let reported = (stay.owner, stay.transaction, stay.mode, stay.end);
        let Owner { session, transaction, .. } = self.owner;
        fence && reported == (detail::owner(session), transaction, self.mode, self.end)
    }
}

impl Model {
    /// Records the end of a grant.
    pub(super) fn note_held(&mut self, grant: &Grant, end: EndReason) {
        let &Grant { owner, exclusive, weight, fence, .. } = grant;
        let mode = Claim { exclusive, weight, ..Claim::default() }.mode();
        let (lock, fence) = (grant.lock.clone(), Some(fence));
        let (index, at, earliest) = (self.index, self.now, self.earliest);
        self.lock_history.push(Ended { lock, owner, fence, mode, end, index, at, earliest });
    }

    /// Records the end of a wait, if it was for a lock.
    pub(super) fn note_waited(&mut self, wait: &Wait, answer: Answer) {
        let (lock, owner, mode) = match &wait.ask {
            Ask::Lock { name, owner, claim } => (name, *owner, claim.mode()),
            Ask::Upgrade { name, owner } => (name, *owner, LockMode::Exclusive),
            Ask::Pop { .. } => return,
        };
        let end = match answer {
            Answer::Refused(Code::LockTimeout, _) => EndReason::TimedOut,
            Answer::Refused(Code::SequenceStale, _) => EndReason::GivenUp,
            Answer::Refused(Code::SessionUnknown, _) => EndReason::LeftLine,
            Answer::Refused(Code::Deadlock, _) => EndReason::Deadlocked,
            Answer::Refused(..) => EndReason::Refused,
            _ => EndReason::Granted,
        };
        let (lock, index, at, earliest) = (lock.clone(), self.index, self.now, self.earliest);
        self.lock_history.push(Ended { lock, owner, fence: None, mode, end, index, at, earliest });
    }

    /// Checks the reply to a request for lock history.
    ///
    /// # Errors
    /// A row is wrong or missing.
    pub fn check_lock_history(&self, call: &Answered<'_>) -> Result<(), String> {
        let Action::History { lock, .. } = call.action else {
            return Err("it asked for no past".into());
        };
        let history = LockPast::decode(call.body).map_err(|e| e.to_string())?;
        match Rows::read(history.told, history.rows).map_err(|e| e.to_string())? {
            Rows::Stays(stays) => {
                self.check_history_rows(call, &lock_name(*lock), &stays, history.reaches_ms)
            }
            Rows::Forced(forced) => {
                let was = |fence| self.taken.iter().any(|taken| taken.is_forced(self, fence));
                let invented = forced.iter().find(|row| is_modelled(row.name) && !was(row.fence));
                invented.map_or(Ok(()), |row| Err(format!("{row:?} was never taken away")))
            }
            Rows::Busy(rows) if rows.iter().any(|row| row.grants + row.waits == 0) => {
                Err(format!("a busy lock did nothing: {rows:?}"))
            }
            Rows::Busy(_) | Rows::Broken(_) => Ok(()),
        }
    }

    fn check_history_rows(
        &self,
        call: &Answered<'_>,
        lock: &[u8],
        stays: &[GrantOrWait<'_>],
        reaches_ms: u64,
    ) -> Result<(), String> {
        let all: Vec<&Ended> = self.lock_history.iter().filter(|over| over.lock == lock).collect();
        // The reply shows the newest records as of some moment during the call. At that moment the
        // history's length was between `first`, its length when the call began, and `last`, its
        // length when the call ended.
        let first = all.iter().take_while(|over| over.at < call.invoked).count();
        let last = all.iter().take_while(|over| over.at <= call.replied).count();
        let same = |upto: usize| {
            let Some(from) = upto.checked_sub(stays.len()) else { return false };
            let mut shown = all[from..upto].to_vec();
            stays.iter().all(|stay| {
                // The reply lists its rows newest first, and `shown` has the model's records that
                // are still unmatched. Records that one log entry created may be listed in any
                // order, so `stay` may match any record with the highest log index in `shown`.
                let last = shown.last().map(|over| over.index);
                let same = |over: &&Ended| Some(over.index) == last && over.is(stay, self);
                shown.iter().rposition(same).map(|at| shown.remove(at)).is_some()
            })
        };
        let Some(upto) = (first..=last).find(|upto| same(*upto)) else {
            let near = &all[first.saturating_sub(stays.len())..last];
            return Err(format!("{stays:?} is told, and at no moment was that so: {near:?}"));
        };
        let Some(missing) = all[..upto - stays.len()].last() else { return Ok(()) };
        let reaches = Duration::from_millis(reaches_ms * 9 / 10);
        if call.replied.since(missing.earliest) + SLACK < reaches {
            return Err(format!(
                "{missing:?} is not told at {:?}, and that reaches back {reaches_ms} ms: {stays:?}",
                call.replied
            ));
        }
        Ok(())
    }
}
