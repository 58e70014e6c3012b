//! The principal of each session, and the locks and waits that each principal has in the shard.
//!
//! A leader uses both to admit or refuse a request before it proposes it. Applying an entry checks
//! no right and no quota, so replicas with different copies of the policy stay equal. The counts
//! are derived, and are in no snapshot.

use super::rows::SessionState;
use super::{SessionRegistry, WaitRequest};
use crate::budget::node::Footprint;
use crate::ids::SessionId;
use crate::limits::{LEASES_MAX, SESSIONS_MAX, SESSIONS_REMEMBERED_MAX, WAIT_CALLS_MAX};
use crate::machine::tenancy::{Setter, SharedTable, Tally};
use crate::share::Fill;
use wire::Call;
use wire::auth::PrincipalId;

/// A principal's resource usage in one shard, as counted against its quota.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Usage {
    /// The number of lock grants, plus the number of waits for a grant.
    pub locks: u32,
    /// The number of waiting calls of any kind.
    pub waiters: u32,
}

impl Usage {
    /// The quota usage of one lock grant.
    pub(super) const GRANT: Usage = Usage { locks: 1, waiters: 0 };

    /// The usage that one waiting call adds. Only an acquire also counts as a lock. An upgrade does
    /// not, because its shared grant is already counted.
    pub(super) fn of_wait(request: WaitRequest) -> Usage {
        Usage { locks: matches!(request, WaitRequest::Lock { .. }).into(), waiters: 1 }
    }

    /// Adds `other`.
    pub fn add(&mut self, other: Usage) {
        self.locks += other.locks;
        self.waiters += other.waiters;
    }

    /// Subtracts `other`, which was added before.
    pub fn subtract(&mut self, other: Usage) {
        assert!(self.locks >= other.locks, "the locks were counted");
        assert!(self.waiters >= other.waiters, "the waiters were counted");
        self.locks -= other.locks;
        self.waiters -= other.waiters;
    }
}

impl SessionRegistry {
    /// The principal of the session or lease in a slot.
    #[inline]
    pub(in crate::machine) fn principal(&self, slot: u32) -> PrincipalId {
        self.sessions.table[slot].principal
    }

    /// The principal of a session or lease that has not ended.
    #[inline(always)]
    pub(in crate::machine) fn principal_of(&self, id: SessionId) -> Option<PrincipalId> {
        match self.sessions.find_recent(id) {
            Some((_, session)) => Some(session.principal),
            None => Some(self.principal(self.find_new_caller(id)?)),
        }
    }

    /// True if the session `id`, live or ended, belongs to a principal that is neither `principal`
    /// nor anonymous.
    pub(in crate::machine) fn is_of_other_principal(
        &self,
        id: SessionId,
        principal: PrincipalId,
    ) -> bool {
        let owner = self.sessions.table.find(&id).map(|slot| self.principal(slot));
        owner.is_some_and(|owner| owner != principal && owner != PrincipalId::ANONYMOUS)
    }

    /// Returns the number of locks and waiters that belong to a principal's sessions and leases.
    pub(in crate::machine) fn usage(&self, principal: PrincipalId) -> Usage {
        self.usage.get(&principal).copied().unwrap_or_default()
    }

    /// Returns the principal that made `call`, to record who set a quota or a budget.
    pub(in crate::machine) fn setter(&self, call: Call) -> Setter {
        self.principal_of(SessionId(call.session)).map_or(Setter::OTHERS, Setter)
    }

    /// True if applying `call` would remove an earlier call from its session's deduplication
    /// window. That happens if `call.answered_below` confirms that the client has the reply to the
    /// window's oldest call.
    pub(in crate::machine) fn frees_call(&self, call: Call) -> bool {
        let session =
            self.find_caller(SessionId(call.session)).map(|slot| &self.sessions.table[slot]);
        let oldest = session.and_then(|it| it.window_of(call.sequence)?.calls.front());
        oldest.is_some_and(|(sequence, _)| *sequence < call.answered_below)
    }

    /// Returns the current usage and the capacity of `table`, one of the tables that all sessions
    /// share.
    pub(in crate::machine) fn fill_of(&self, table: SharedTable) -> Fill {
        let rows = self.sessions.table.len();
        let leases = self.sessions.leases;
        match table {
            SharedTable::Sessions => Fill::of(self.live_count(), SESSIONS_MAX),
            SharedTable::RecentSessions => Fill::of(rows - leases, SESSIONS_REMEMBERED_MAX),
            SharedTable::Leases => Fill::of(leases, LEASES_MAX),
            SharedTable::WaitingCalls => {
                Fill::of(self.sessions.separate_call_count, WAIT_CALLS_MAX)
            }
            _ => unreachable!("{table:?} is not about sessions"),
        }
    }

    /// The estimated memory of sessions, leases, waiters and idempotency records.
    pub(in crate::machine) fn footprint(&self) -> Footprint {
        let bytes = |table: SharedTable| self.fill_of(table).used * table.row_bytes();
        let replies = self.sessions.table.estimate(|it| it.window.calls.capacity());

        Footprint {
            sessions: bytes(SharedTable::RecentSessions)
                + bytes(SharedTable::WaitingCalls)
                + replies * SharedTable::WaitingCalls.row_bytes()
                + self.remembered_bytes(),
            locks: bytes(SharedTable::Leases)
                + self.lock_waiters() * SharedTable::Grants.row_bytes(),
            records: self.records_fill().used * SharedTable::Records.row_bytes(),
            ..Footprint::default()
        }
    }

    /// Scans the next part of the session table, and adds the principal's usage of `table` to the
    /// running count `tally`.
    pub(in crate::machine) fn count(
        &self,
        table: SharedTable,
        principal: PrincipalId,
        tally: Tally,
    ) -> Tally {
        tally.step(self.sessions.table.slots(), |slot| {
            let row = self.sessions.table.get(slot).filter(|row| row.principal == principal)?;
            Some(match table {
                SharedTable::Sessions => {
                    (row.lease.is_none() && row.state == SessionState::Live).into()
                }
                SharedTable::RecentSessions => row.lease.is_none().into(),
                SharedTable::Leases => row.lease.is_some().into(),
                SharedTable::WaitingCalls => row.separate_count() as u64,
                _ => unreachable!("{table:?} is not about sessions"),
            })
        })
    }

    #[inline(never)]
    pub(super) fn add_usage(&mut self, principal: PrincipalId, usage: Usage) {
        assert!(principal != PrincipalId::ANONYMOUS, "unowned sessions have no quota");
        // Use `get_mut`, which takes half the instructions of `entry`. The extra `insert` is needed
        // only on a principal's first use.
        match self.usage.get_mut(&principal) {
            Some(used) => used.add(usage),
            None => _ = self.usage.insert(principal, usage),
        }
    }

    #[inline(never)]
    pub(super) fn subtract_usage(&mut self, principal: PrincipalId, usage: Usage) {
        self.usage.get_mut(&principal).expect("it was added").subtract(usage);
    }

    /// Recounts each principal's usage from the rows, and checks it against the stored counts.
    #[cfg(any(test, feature = "simulator"))]
    pub(super) fn verify_usage(&self) {
        let mut counted = alloc::collections::BTreeMap::<_, Usage>::new();
        let rows = self.sessions.table.iter().map(|(_, row)| row);
        for row in rows.filter(|row| row.principal != PrincipalId::ANONYMOUS) {
            let owned = row.owned.all().into_iter();
            let grants = owned.filter(|(_, object)| matches!(object, super::Owned::Grant(_)));
            for _ in grants {
                counted.entry(row.principal).or_default().add(Usage::GRANT);
            }
        }

        for (_, waiter) in self.waiters.rows.iter() {
            let principal = self.principal(waiter.wait.session);
            counted.entry(principal).or_default().add(Usage::of_wait(waiter.wait.request));
        }

        counted.remove(&PrincipalId::ANONYMOUS);
        let kept = self.usage.iter().filter(|(_, usage)| **usage != Usage::default());
        assert!(kept.eq(&counted), "each principal's locks and waits are counted");
    }
}
