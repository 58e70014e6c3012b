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
        let from = registry.find_session(SessionId(resume.from));
        let Some(from) = from.filter(|from| !registry.is_session_over(*from, registry.clock()))
        else {
            return Outcome::refused(Code::NotHolder);
        };
        let slot = match self.grant_with_fence(registry, from, name, fence, context) {
            Ok(slot) => slot,
            Err(code) => return registry.refused_under(from, fence, code),
        };

        let Grant { lock, weight, .. } = self.grants[slot];
        let held_until = self.grants[slot].held_until();
        assert!(self.grants[slot].session() == from, "the named session holds the grant");

        // An owner has at most one grant of a lock.
        if self.grant_of(lock, owner).is_some() {
            return Outcome::refused(Code::HeldAgain);
        }

        // End the old grant without serving any waiter, so that nobody gets the lock in between.
        context.step();
        self.take_grant(registry, slot, EndReason::Resumed);
        registry.note_revoked(from, fence, RESUMED);

        // The previous process may still believe that it holds the lock, so the fence must change.
        let mut grant = Grant::new(lock, owner, registry.issue(), held_until, note);
        grant.weight = weight;
        grant.deadline = lease_deadline(lease_ms, context.now);
        grant.since = registry.since();
        let token = grant.fence();
        let slot = self.grants.insert(grant);
        self.link_grant(registry, slot);

        // Answer the new owner's own waits for this lock. Those for other locks may now be in a
        // deadlock cycle.
        if registry.session_waits(owner.session) {
            self.grant_other_waits(registry, lock, owner, context);
            self.suspect(registry, owner);
        }

        // If the previous owner was waiting to upgrade, `advance` refuses that wait, because that
        // owner no longer holds the lock.
        self.advance(registry, lock, context);
        Outcome::Done { token }
    }
}
