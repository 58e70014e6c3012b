//! Leases: lightweight sessions that own the locks and deliveries of gateway clients that have not
//! opened a session.
//!
//! A lease is a row of the session table, so it owns things, is renewed and expires as a session
//! does. It differs from a session in these ways:
//!
//! - The call that first needs it creates it, and the entry that leaves it unused removes it.
//! - No row is kept for its id after its removal. A gateway's retry cannot recreate it, because the
//!   gateway's session deduplicates the call. A client's retry cannot either, because a
//!   `Lease::Keyed` leaves an idempotency record.
//! - It belongs to the principal of the session whose call created it.
//! - It counts towards [`LEASES_MAX`], not towards the limits of sessions.

use super::rows::{Session, SessionState, session_time};
use super::{SessionRegistry, Timer};
use crate::ids::SessionId;
use crate::limits::LEASES_MAX;
use crate::machine::Outcome;
use crate::time::Elapsed;
use wire::Code;
use wire::auth::PrincipalId;

/// The kind of a lease. The discriminants are stored in snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) enum Lease {
    /// A lease that is removed as soon as it owns nothing.
    Plain = 2,
    /// A lease for a request with an idempotency key. Its caller may retry, so the lease lasts
    /// until it is released or expires, even while it owns nothing.
    Keyed = 4,
}

impl Session {
    /// True if this is a lease that owns nothing and can be removed. A live lease with a revoked
    /// grant is kept, so that its holder can learn the reason.
    pub(super) fn is_unused_lease(&self) -> bool {
        let Some(lease) = self.lease else { return false };
        if !self.owned.is_empty() {
            return false;
        }

        self.state == SessionState::Ended || (lease == Lease::Plain && self.revoked.is_empty())
    }
}

impl SessionRegistry {
    /// Creates a lease and returns its slot in the session table. No live session or lease may
    /// already have `id`.
    pub(in crate::machine) fn create_lease(
        &mut self,
        id: SessionId,
        ttl_ms: u32,
        lease: Lease,
        principal: PrincipalId,
    ) -> Result<u32, Code> {
        self.validate_new_lease(id, lease, principal)?;

        // A keyed lease leaves a record under its id. While that record lasts, a late retry cannot
        // recreate a lease that has ended.
        if lease == Lease::Keyed {
            self.record(principal, id.0, &Outcome::refused(Code::KeyUsed));
        }

        let number = self.issue_number();
        let deadline = self.clock + session_time(ttl_ms);
        let row =
            Session { lease: Some(lease), principal, ..Session::new(id, number, ttl_ms, deadline) };
        let slot = self.sessions.table.insert(row);
        self.timers.arm(deadline, number, Timer::SessionEnd(slot));

        self.sessions.leases += 1;

        // The call may leave the lease unused, for example if its acquire is refused. So have the
        // end of this entry check whether the lease can be removed.
        self.sessions.leases_to_check.push(slot);
        Ok(slot)
    }

    /// Checks that `id` has neither a row nor an idempotency record, and that there is room for
    /// another lease.
    #[inline]
    fn validate_new_lease(
        &self,
        id: SessionId,
        lease: Lease,
        principal: PrincipalId,
    ) -> Result<(), Code> {
        let has_record = self.recorded(principal, id.0).is_some();
        if has_record || self.sessions.table.find(&id).is_some() {
            // The caller of a keyed lease is told that its key was used, and any other that the
            // owner it named is gone.
            return Err(if lease == Lease::Keyed { Code::KeyUsed } else { Code::OwnerUnknown });
        }

        let is_full = self.sessions.leases >= LEASES_MAX;
        if is_full || (lease == Lease::Keyed && self.are_records_full_or_short()) {
            return Err(Code::StateFull);
        }
        Ok(())
    }

    /// If `owner` is a lease, extends its deadline to a full TTL beyond `until`, the time at which
    /// its lock wait ends. The client cannot renew the lease while it waits, because it has not
    /// received a token yet.
    pub(super) fn outlast_wait(&mut self, owner: u32, until: Elapsed) {
        let row = &self.sessions.table[owner];
        assert!(row.waits > 0, "it waits");
        if row.lease.is_some() && !row.is_over(self.clock) {
            self.set_deadline(owner, row.deadline.max(until + session_time(row.ttl_ms)));
        }
    }

    /// Removes the leases that the current log entry left unused. This runs at the end of the
    /// entry, because until then other code may still refer to a lease by its slot, which must not
    /// be reused.
    #[inline]
    pub(in crate::machine) fn remove_unused_leases(&mut self) {
        while let Some(slot) = self.sessions.leases_to_check.pop() {
            self.remove_if_unused(slot);
        }
    }

    #[inline(never)]
    fn remove_if_unused(&mut self, slot: u32) {
        let Some(row) = self.sessions.table.get(slot).filter(|row| row.is_unused_lease()) else {
            return;
        };
        let Session { deadline, number, state, .. } = *row;
        assert!(!self.unfinished.contains_key(&number), "it has nothing to give back");

        match state {
            SessionState::Live => self.timers.disarm_session(deadline, number),
            SessionState::Ended => self.timers.disarm(deadline, number),
        }

        self.save_session_for_snapshot(slot);
        self.remove_row(slot);
    }
}
