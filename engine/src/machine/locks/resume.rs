//! Resuming: a restarted client moves a grant from its previous session to its new one.
//!
//! - A session's id is a secret of its client. So the old id and the fence prove ownership, and no
//!   separate token is stored.
//! - The grant moves in one entry, so no waiter can get the lock in between. It keeps its mode,
//!   permits and minimum hold time.
//! - The grant gets a new fence, and its re-entrancy count is reset to 1. A call with the old fence
//!   is told that the grant was revoked (`sessions/revoked.rs`).

use super::rules::lease_deadline;
use super::{Grant, Locks};
use crate::ids::SessionId;
use crate::machine::context::SessionCall;
use crate::machine::sessions::{Owner, SessionRegistry, Transaction};
use crate::machine::{ApplyContext, Outcome};
use wire::Code;
use wire::locks::history::EndReason;
use wire::message::LockResume;

/// The revocation reason reported to the session that held a lock before it was resumed.
const RESUMED: &[u8] = b"its owner resumed it under another fence";

impl Locks {
    /// Moves a grant from the client's previous session to the calling one, under a new fence.
    pub(super) fn resume(
        &mut self,
        registry: &mut SessionRegistry,
        call: SessionCall,
        resume: &LockResume<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        let &LockResume { fence, transaction, begun_ms, lease_ms, name, note, .. } = resume;
        let transaction = Transaction { id: transaction, begun_ms };
        let owner = Owner { session: call.session, transaction };

        // The previous session must still be live, and hold the grant.
        let is_live = |session: &u32| !registry.is_session_over(*session, registry.clock());
        let Some(old_session) = registry.find_session(SessionId(resume.from)).filter(is_live)
        else {
            return Outcome::refused(Code::NotHolder);
        };
        let old_slot = match self.grant_with_fence(registry, old_session, name, fence, context) {
            Ok(slot) => slot,
            Err(code) => return registry.refuse_missing_grant(old_session, fence, code),
        };

        let Grant { lock, weight, .. } = self.grants[old_slot];
        let held_until = self.grants[old_slot].held_until();
        assert!(
            self.grants[old_slot].session() == old_session,
            "the named session holds the grant"
        );

        // An owner has at most one grant of a lock.
        if self.grant_of(lock, owner).is_some() {
            return Outcome::refused(Code::HeldAgain);
        }

        // The move counts towards the entry's work budget.
        context.step();

        // End the old grant without serving any waiter, so that nobody gets the lock in between.
        self.remove_grant(registry, old_slot, EndReason::Resumed);
        registry.note_revoked(old_session, fence, RESUMED);

        // The previous process may still believe that it holds the lock, so the fence must change.
        let mut grant = Grant::new(lock, owner, registry.issue_number(), held_until, note);
        grant.weight = weight;
        grant.deadline = lease_deadline(lease_ms, context.now);
        grant.since = registry.since();
        let new_fence = grant.fence();
        let new_slot = self.grants.insert(grant);
        self.link_grant(registry, new_slot);

        // Answer the new owner's own waits for this lock. Those for other locks may now be in a
        // deadlock cycle, which makes the owner a suspect for the deadlock check.
        if registry.session_has_waits(owner.session) {
            self.grant_other_waits(registry, lock, owner, context);
            self.queue_deadlock_check(registry, owner);
        }

        // If the previous owner was waiting to upgrade, `serve_waiters` refuses that wait, because
        // that owner no longer holds the lock.
        self.serve_waiters(registry, lock, context);
        Outcome::Done { token: new_fence }
    }
}
