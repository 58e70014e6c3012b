//! The queries that a leader makes before it proposes an authenticated request: the owner of a
//! session or a delivery, and a principal's usage.

use super::sessions::{CallStatus, Owner, Transaction};
use super::{Machine, Usage};
use crate::ids::SessionId;
use wire::Request;
use wire::auth::PrincipalId;
use wire::message::{LockAcquireFor, LockRequest};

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
    pub fn adds_nothing(&self, request: &Request<'_>) -> bool {
        let Some(call) = request.call() else { return false };
        let caller = self.registry.find_session(SessionId(call.session));
        let is_new = |slot| matches!(self.registry.recall(slot, call.sequence), CallStatus::New);
        if caller.is_some_and(|slot| !is_new(slot)) {
            return true;
        }
        let Request::Lock(request) = request else { return false };
        match request {
            LockRequest::LockAcquire(it) => self.holds(call.session, 0, 0, it.name),
            LockRequest::LockAcquireIn(it) => {
                self.holds(call.session, it.transaction, it.begun_ms, it.name)
            }
            LockRequest::LockAcquireFor(it) => {
                self.holds(call.session, it.transaction, it.begun_ms, it.name)
            }
            LockRequest::LockAcquireAs(it) => {
                let holds = |inner: LockAcquireFor<'_>| {
                    self.holds(it.owner, inner.transaction, inner.begun_ms, it.name)
                };
                self.awaits(it.owner, it.key) || LockAcquireFor::decode(it.request).is_ok_and(holds)
            }
            LockRequest::LockConvertAs(it) => self.awaits(it.owner, it.key),
            LockRequest::LockCancelAs(it) => {
                self.awaits(it.owner, it.key) || self.holds(it.owner, it.transaction, 0, it.name)
            }
            _ => false,
        }
    }

    /// True if a request is an acquire that the present state would grant without a wait.
    pub fn grants_at_once(&self, request: &Request<'_>) -> bool {
        let Request::Lock(request) = request else { return false };
        match request {
            LockRequest::LockAcquire(it) => self.locks.is_free_for(it.name, it.mode, 0),
            LockRequest::LockAcquireIn(it) => self.locks.is_free_for(it.name, it.mode, 0),
            LockRequest::LockAcquireFor(it) => self.locks.is_free_for(it.name, it.mode, it.weight),
            LockRequest::LockAcquireAs(it) => LockAcquireFor::decode(it.request)
                .is_ok_and(|inner| self.locks.is_free_for(it.name, inner.mode, inner.weight)),
            _ => false,
        }
    }

    fn holds(&self, session: [u8; 16], id: u64, begun_ms: u64, name: &[u8]) -> bool {
        self.registry.find_session(SessionId(session)).is_some_and(|session| {
            self.locks.has_grant(name, Owner { session, transaction: Transaction { id, begun_ms } })
        })
    }

    fn awaits(&self, owner: [u8; 16], key: [u8; 16]) -> bool {
        let owner = self.registry.find_session(SessionId(owner));
        owner.is_some_and(|owner| self.registry.proxied_wait(owner, key).is_some())
    }
}
