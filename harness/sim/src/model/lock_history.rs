//! The model's lock history, against which history replies are checked.
//!
//! A node keeps only a recent suffix of the history. Its reply must be a contiguous part of the model's, ending at some moment
//! during the call, and complete for the period that it claims to cover.

use super::compare::Answered;
use super::{Answer, Ask, Claim, Grant, Model, Owner, Token, Wait};
use crate::workload::calls::{Did, lock_name};
use engine::ids::Index;
use engine::time::{Duration, Time};
use wire::locks::history::{EndReason, GrantOrWait, Rows};
use wire::message::{LockMode, LockPast};
use wire::{Code, detail};

/// How far the times of a node that shows them may be off.
const SLACK: Duration = Duration::from_millis(1_500);

/// A grant or a wait that is over.
#[derive(Clone, Debug)]
pub struct Over {
    lock: Vec<u8>,
    owner: Owner,
    /// What made a grant's fence.
    fence: Option<Token>,
    mode: LockMode,
    end: EndReason,
    /// The entry that ended it.
    index: Index,
    /// When that was seen to be committed, and a moment at which it was not yet proposed.
    at: Time,
    earliest: Time,
}

impl Over {
    /// Whether a client was shown that.
    fn is(&self, stay: &GrantOrWait<'_>, model: &Model) -> bool {
        let fence = self.fence.is_none_or(|made| model.doubt(made, stay.number).is_none());
        let told = (stay.owner, stay.transaction, stay.mode, stay.end);
        let Owner { session, transaction, .. } = self.owner;
        fence && told == (detail::owner(session), transaction, self.mode, self.end)
    }
}

impl Model {
    /// A grant is over.
    pub(super) fn note_held(&mut self, grant: &Grant, end: EndReason) {
        let &Grant { owner, exclusive, weight, fence, .. } = grant;
        let mode = Claim { exclusive, weight, ..Claim::default() }.mode();
        let (lock, fence) = (grant.lock.clone(), Some(fence));
        let (index, at, earliest) = (self.index, self.now, self.earliest);
        self.over.push(Over { lock, owner, fence, mode, end, index, at, earliest });
    }

    /// A wait is over, perhaps one for a lock.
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
        self.over.push(Over { lock, owner, fence: None, mode, end, index, at, earliest });
    }

    /// Whether what a client is told of the past was so.
    ///
    /// # Errors
    /// What was not, or is missing.
    pub fn explain_past(&self, call: &Answered<'_>) -> Result<(), String> {
        let Did::Journal { lock, .. } = call.did else { return Err("it asked for no past".into()) };
        let past = LockPast::decode(call.body).map_err(|e| e.to_string())?;
        match Rows::read(past.told, past.rows).map_err(|e| e.to_string())? {
            Rows::Stays(stays) => {
                self.explain_stays(call, &lock_name(*lock), &stays, past.reaches_ms)
            }
            Rows::Forced(forced) => {
                let was = |fence| self.taken.iter().any(|taken| taken.is_forced(self, fence));
                let invented = forced.iter().find(|row| !was(row.fence));
                invented.map_or(Ok(()), |row| Err(format!("{row:?} was never taken away")))
            }
            Rows::Busy(rows) if rows.iter().any(|row| row.grants + row.waits == 0) => {
                Err(format!("a busy lock did nothing: {rows:?}"))
            }
            Rows::Busy(_) | Rows::Broken(_) => Ok(()),
        }
    }

    fn explain_stays(
        &self,
        call: &Answered<'_>,
        lock: &[u8],
        stays: &[GrantOrWait<'_>],
        reaches_ms: u64,
    ) -> Result<(), String> {
        let all: Vec<&Over> = self.over.iter().filter(|over| over.lock == lock).collect();
        // Up to where it is shown: all that was over before the call is.
        let first = all.iter().take_while(|over| over.at < call.invoked).count();
        let last = all.iter().take_while(|over| over.at <= call.replied).count();
        let same = |upto: usize| {
            let Some(from) = upto.checked_sub(stays.len()) else { return false };
            let mut shown = all[from..upto].to_vec();
            stays.iter().all(|stay| {
                // What one entry ended may stand in any order.
                let last = shown.last().map(|over| over.index);
                let same = |over: &&Over| Some(over.index) == last && over.is(stay, self);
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
