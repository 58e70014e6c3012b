//! Resuming: an owner that was restarted goes on with a lock that its session of before holds.
//!
//! - A session's id is a secret that only its client knows. So who names it with the fence is the same owner, and no
//!   token has to be kept for that.
//! - The grant moves with one entry. Nobody in line gets between, and what else is true of it stays: how the lock is held,
//!   how many permits it has, until when it keeps others out.
//! - It has another fence, and stands for one acquire. Whoever still uses the old guard is told that it was taken
//!   (`sessions/revoked.rs`).

use super::rules::lease_deadline;
use super::{Grant, Locks};
use crate::ids::SessionId;
use crate::machine::context::SessionCall;
use crate::machine::sessions::{Ledger, Owner, Transaction};
use crate::machine::{Outcome, Turn};
use crate::mutant::{self, Mutant};
use wire::Code;
use wire::message::LockResume;
use wire::past::Ended;

/// What a session is told whose lock goes on with another one.
const RESUMED: &[u8] = b"its owner resumed it under another fence";

impl Locks {
    pub(super) fn resume(
        &mut self,
        ledger: &mut Ledger,
        asked: SessionCall,
        resume: &LockResume<'_>,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        let &LockResume { fence, transaction, begun_ms, lease_ms, name, note, .. } = resume;
        let transaction = Transaction { id: transaction, begun_ms };
        let owner = Owner { session: asked.session, transaction };
        let Some(from) = self.resumed_from(ledger, resume) else {
            return Outcome::refused(Code::NotHolder);
        };
        let slot = match self.grant_under(ledger, from, (name, fence), turn) {
            Ok(slot) => slot,
            Err(code) => return ledger.refused_under(from, fence, code),
        };
        let Grant { lock, weight, .. } = self.grants[slot];
        let held_until = self.grants[slot].held_until();
        assert!(self.grants[slot].session() == from, "it is held by who is named");
        if self.grant_of(lock, owner).is_some() {
            return Outcome::refused(Code::HeldAgain);
        }
        turn.step();
        if ends_resumed() {
            self.take_grant(ledger, slot, Ended::Resumed);
        }
        ledger.note_taken(from, fence, RESUMED);
        let mut grant = Grant::new(lock, owner, next_fence(ledger, fence), held_until, note);
        grant.weight = weight;
        grant.deadline = lease_deadline(lease_ms, turn.now);
        grant.since = ledger.since();
        let token = grant.fence();
        let slot = self.grants.insert(grant);
        self.link_grant(ledger, slot);
        if ledger.session_waits(owner.session) {
            self.grant_other_waits(ledger, lock, owner, turn);
            self.suspect(ledger, owner);
        }
        // Whoever had it may have waited to have it alone.
        self.advance(ledger, lock, turn);
        Outcome::Done { token }
    }

    /// The session that a lock is resumed from, if it lives.
    fn resumed_from(&self, ledger: &Ledger, resume: &LockResume<'_>) -> Option<u32> {
        let named = ledger.find_session(SessionId(resume.from));
        let from = match mutant::on(Mutant::FenceResumes) {
            true => self.session_of(resume.name, resume.fence).or(named),
            false => named,
        };
        from.filter(|from| !ledger.is_session_over(*from, ledger.clock()))
    }

    /// Whose a lock is under a fence.
    fn session_of(&self, name: &[u8], fence: u64) -> Option<u32> {
        let mut grants = self.locks[self.locks.find(name)?].grants.iter(&self.grants);
        let grant = grants.find(|grant| self.grants[*grant].fence() == fence)?;
        Some(self.grants[grant].session())
    }
}

/// Who had a lock that is resumed holds it no more.
fn ends_resumed() -> bool {
    !mutant::on(Mutant::ResumeLetsTwoIn)
}

/// Whoever had a lock may still believe that it does, so it goes on under another fence.
fn next_fence(ledger: &mut Ledger, before: u64) -> u64 {
    if mutant::on(Mutant::ResumeKeepsOldFence) { before } else { ledger.issue() }
}
