//! Revoked grants, remembered so that their holder can tell a revocation from other ways of losing a lock.
//!
//! A session remembers its most recent ones for as long as it lives. It no longer owns them: a call with such a fence is refused, with
//! the reason for the revocation.

use super::Ledger;
use crate::limits::GRANTS_TAKEN_REMEMBERED_MAX;
use crate::machine::Outcome;
use crate::mutant::{self, Mutant};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use wire::{Code, Detail};

/// A grant that was taken away from its session.
pub(super) struct Taken {
    pub(super) fence: u64,
    /// Why, as whoever took it says.
    pub(super) reason: Box<[u8]>,
}

impl Ledger {
    /// A session's grant is taken away.
    pub(in crate::machine) fn note_taken(&mut self, session: u32, fence: u64, reason: &[u8]) {
        assert!(fence <= self.issued, "a fence was issued");
        self.keep_session(session);
        let taken = &mut self.sessions.table.row_mut(session).taken;
        if taken.len() == GRANTS_TAKEN_REMEMBERED_MAX {
            taken.remove(0);
        }
        taken.push(Taken { fence, reason: reason.into() });
        assert!(taken.len() <= GRANTS_TAKEN_REMEMBERED_MAX, "few are remembered");
    }

    /// Refuses a call under a fence that is not its session's: with `code`, or since the grant was taken away.
    pub(in crate::machine) fn refused_under(
        &self,
        session: u32,
        fence: u64,
        code: Code,
    ) -> Outcome {
        let mut taken = self.sessions.table[session].taken.iter();
        match taken.find(|taken| taken.fence == fence && tells_taken()) {
            Some(Taken { reason, .. }) => {
                let reason = Cow::Owned(reason.to_vec());
                self.refused_for(Code::Taken, Detail::Reason(reason))
            }
            None => Outcome::refused(code),
        }
    }
}

/// From whom a lock was taken is told so.
fn tells_taken() -> bool {
    !mutant::on(Mutant::TakenUntold)
}
