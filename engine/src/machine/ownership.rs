//! The queries that a leader makes before it proposes an authenticated request: the owner of a
//! session or a delivery, and a principal's usage.

use super::sessions::{CallStatus, Owner, Transaction};
use super::{Machine, Usage};
use crate::ids::SessionId;
use wire::auth::PrincipalId;
use wire::command::{Command, LockOp, Op};

impl Machine {
    /// The principal of a session or lease that has not ended.
    #[inline]
    pub fn principal_of(&self, id: SessionId) -> Option<PrincipalId> {
        self.registry.principal_of(id)
    }

    /// The principal of the consumer that has this delivery in flight.
    pub fn principal_of_delivery(&self, id: u64, delivery: u32) -> Option<PrincipalId> {
        Some(self.registry.principal(self.queues.session_of_delivery(id, delivery)?))
    }

    /// Returns the numbers of locks and waits that count towards a principal's quota.
    pub fn usage(&self, principal: PrincipalId) -> Usage {
        self.registry.usage(principal)
    }

    /// True if a request would add no grant or wait, because it finds an existing one. That applies
    /// to a retry, a re-entrant acquire, and a gateway's poll of a wait that is still in the
    /// waitlist.
    ///
    /// The quota check must let these requests through. For example, if an acquire takes the last
    /// lock of a quota and its reply is lost, refusing the retry would keep the caller from
    /// learning that it holds the lock.
    pub fn adds_nothing(&self, command: &Command<'_>) -> bool {
        let Some(call) = command.call else { return false };

        // A call that its session has seen before does not run again.
        let caller = self.registry.find_session(SessionId(call.session));
        let is_repeated =
            |slot| !matches!(self.registry.recall(slot, call.sequence), CallStatus::New);
        if caller.is_some_and(is_repeated) {
            return true;
        }

        // The remaining cases concern locks. A grant or wait belongs to the session on whose behalf
        // the call is made, which is the caller's unless the command names another.
        let Op::Lock(op) = &command.op else { return false };
        let owner_session = command.owner().map_or(call.session, |owner| owner.id);

        // A gateway's poll takes over the wait with the same idempotency key.
        if command.key().is_some_and(|key| self.has_wait_with_key(owner_session, key)) {
            return true;
        }

        // An owner has at most one grant of a lock. If it has one, an acquire finds that grant, and
        // so does the cancellation of an acquire.
        let name = command.name.expect("a lock has a name");
        let transaction = match *op {
            LockOp::Acquire(it) => Transaction { id: it.transaction, begun_ms: it.begun_ms },
            // A transaction's start time is no part of an owner's identity, so any value will do.
            LockOp::CancelAcquire { transaction, .. } => {
                Transaction { id: transaction, begun_ms: 0 }
            }
            _ => return false,
        };
        self.transaction_has_grant(owner_session, transaction, name)
    }

    /// True if a command is an acquire that the present state would grant without a wait.
    pub fn grants_at_once(&self, command: &Command<'_>) -> bool {
        let Op::Lock(LockOp::Acquire(acquire)) = &command.op else { return false };
        let name = command.name.expect("a lock has a name");
        self.locks.is_free_for(name, acquire.mode, acquire.weight)
    }

    /// True if a command is a client's own acquire that is willing to wait, for a lock that already
    /// has waiters.
    #[inline]
    pub fn joins_other_waiters(&self, command: &Command<'_>) -> bool {
        let Op::Lock(LockOp::Acquire(acquire)) = &command.op else { return false };
        acquire.wait_ms > 0
            && command.envelope.is_none()
            && self.locks.has_waiters(&self.registry, acquire.name)
    }

    /// True if a session's transaction has a grant of the named lock.
    fn transaction_has_grant(
        &self,
        session: [u8; 16],
        transaction: Transaction,
        name: &[u8],
    ) -> bool {
        let session = self.registry.find_session(SessionId(session));
        session.is_some_and(|session| self.locks.has_grant(name, Owner { session, transaction }))
    }

    /// True if a gateway has started a wait for `owner` under this idempotency key.
    fn has_wait_with_key(&self, owner: [u8; 16], key: [u8; 16]) -> bool {
        let owner = self.registry.find_session(SessionId(owner));
        owner.is_some_and(|owner| self.registry.proxied_wait(owner, key).is_some())
    }
}
