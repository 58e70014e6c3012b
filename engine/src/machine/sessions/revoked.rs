//! Revoked lock grants, remembered so that their holder can distinguish a revocation from other
//! ways of losing a lock.
//!
//! A session remembers its most recently revoked grants for as long as it lives. It no longer owns
//! them: a call with such a grant's fencing token is refused, with the reason for the revocation.

use super::SessionRegistry;
use crate::limits::REVOKED_GRANTS_REMEMBERED_MAX;
use crate::machine::Outcome;
use alloc::borrow::Cow;
use alloc::boxed::Box;
use wire::{Code, Detail};

/// A grant that was revoked from its session.
pub(super) struct RevokedGrant {
    pub(super) fence: u64,
    /// The reason given by the caller that revoked the grant.
    pub(super) reason: Box<[u8]>,
}

impl SessionRegistry {
    /// Records that a session's grant was revoked.
    pub(in crate::machine) fn note_revoked(&mut self, session: u32, fence: u64, reason: &[u8]) {
        assert!(fence <= self.issued, "a fence was issued");
        self.save_session_for_snapshot(session);

        let revoked = &mut self.sessions.table.row_mut(session).revoked;
        if revoked.len() == REVOKED_GRANTS_REMEMBERED_MAX {
            revoked.remove(0);
        }
        revoked.push(RevokedGrant { fence, reason: reason.into() });
        assert!(revoked.len() <= REVOKED_GRANTS_REMEMBERED_MAX, "few are remembered");
    }

    /// Refuses a call whose session has no grant with this fencing token. If the grant was revoked,
    /// the refusal gives the reason for the revocation. Otherwise it uses `code`.
    pub(in crate::machine) fn refuse_missing_grant(
        &self,
        session: u32,
        fence: u64,
        code: Code,
    ) -> Outcome {
        let revoked = &self.sessions.table[session].revoked;
        match revoked.iter().find(|grant| grant.fence == fence) {
            Some(RevokedGrant { reason, .. }) => {
                let reason = Cow::Owned(reason.to_vec());
                self.refused_for(Code::Taken, Detail::Reason(reason))
            }
            None => Outcome::refused(code),
        }
    }
}
