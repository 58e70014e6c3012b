//! Routes a client's request to its service.
//!
//! [`wire::Request`] validates everything that can be decided from the request alone. The gateway
//! validates a request before proposing it, and applying validates the same bytes again. That costs
//! a few nanoseconds, and ensures that no leader can put an out-of-range value into the state.
//!
//! Each service has a `request` method that handles every kind of its family.

use crate::ids::SessionId;
use crate::level::Level;
use crate::machine::cache::List;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::CallStatus;
use crate::machine::{Applied, ApplyContext, Machine, Outcome, Probe};
use wire::auth::PrincipalId;
use wire::cache::redis::Epoch;
use wire::message::{
    CacheExecute, CacheRequest, LockGuarded, LockRequest, QueueRequest, SessionRequest,
};
use wire::{Code, Request};

impl Machine {
    /// Applies a client's request. `probe` is the hash of a put's key, if it is known.
    #[inline(always)]
    pub(in crate::machine) fn request(
        &mut self,
        request: &Request<'_>,
        probe: Option<Probe>,
        context: &mut ApplyContext<'_>,
    ) -> Applied {
        if self.refuses_write(request) {
            return Applied::Done(Outcome::refused(Code::Busy));
        }
        if let Some(call) = request.call() {
            return self.call(call, context, |machine, session, context| {
                let caller = SessionCall { session, sequence: call.sequence };
                match (request, probe) {
                    (Request::Cache(CacheRequest::CachePut(put)), Some(probe))
                        if machine.level() >= Level::BOUNDED_WORK
                            && !machine.has_owners()
                            && !machine.cache.may_block() =>
                    {
                        Verdict::Now(machine.cache.put_hashed(&mut machine.registry, put, probe))
                    }
                    _ => machine.operate(caller, request, context),
                }
            });
        }
        Applied::Done(match *request {
            Request::Session(SessionRequest::SessionOpen(it)) => {
                self.open(SessionId(it.session), it.ttl_ms, PrincipalId::ANONYMOUS, context)
            }
            Request::Session(SessionRequest::SessionOpenFor(it))
                if self.registry.level() >= Level::PRINCIPALS =>
            {
                self.open(SessionId(it.session), it.ttl_ms, PrincipalId(it.principal), context)
            }
            Request::Session(SessionRequest::SessionClose(it)) => {
                self.close(SessionId(it.session), context)
            }
            // A leader never proposes a read, nor a request that is not addressed to a shard.
            // Refuse either if it appears in the log anyway.
            _ => Outcome::refused(Code::UnknownKind),
        })
    }

    pub(super) fn operate(
        &mut self,
        caller: SessionCall,
        request: &Request<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        if self.registry.level() < Level::BOUNDED_WORK
            && let Some(code) = self.expire_due_at_once(*request, context)
        {
            return Verdict::Now(Outcome::refused(code));
        }
        match request {
            Request::Lock(LockRequest::LockGuarded(it)) => {
                self.operate_guarded(caller, it, context)
            }
            Request::Cache(CacheRequest::CacheBatch(it)) => {
                match self.apply_batch(caller, it, context) {
                    Outcome::Refused { code: Code::Busy, .. } => Verdict::NotYet,
                    outcome => Verdict::Now(outcome),
                }
            }
            Request::Cache(CacheRequest::CacheApply(it)) => {
                self.apply_list(List { ops: it.ops, ..List::default() })
            }
            Request::Cache(CacheRequest::CacheExecute(it)) => self.execute(caller, it),
            Request::Cache(CacheRequest::CacheHold(it)) => {
                self.cache.step_hold(&mut self.registry, it)
            }
            Request::Session(SessionRequest::OwnerRenew(_))
            | Request::Cache(CacheRequest::CacheOnce(_))
            | Request::Queue(QueueRequest::QueueReceiveAs(_) | QueueRequest::QueueSettleAs(_))
            | Request::Lock(
                LockRequest::LockAcquireAs(_)
                | LockRequest::LockConvertAs(_)
                | LockRequest::LockReleaseAs(_)
                | LockRequest::LockCancelAs(_),
            ) => self.operate_proxied(caller, request, context),
            _ => self.serve(caller, request, context),
        }
    }

    /// Applies a list of operations. It needs the shard's range, which a leader logs soon after the
    /// shard starts.
    fn apply_list(&mut self, list: List<'_>) -> Verdict {
        self.range()
            .map_or(Verdict::NotYet, |range| self.cache.apply(&mut self.registry, range, list))
    }

    /// Applies a `CacheExecute`, once the call that it follows has been applied. A sender that has
    /// seen that call's reply no longer names it, so a call whose outcome is forgotten counts as
    /// not applied.
    #[inline(never)]
    fn execute(&mut self, caller: SessionCall, request: &CacheExecute<'_>) -> Verdict {
        let &CacheExecute { epoch, after, ops, conditions, .. } = request;
        if after != 0
            && !matches!(
                self.registry.recall(caller.session, after),
                CallStatus::Done(Outcome::Receipts(_))
            )
        {
            return Verdict::NotYet;
        }
        self.apply_list(List { ops, conditions, epoch: Some(Epoch(epoch)) })
    }

    /// Applies a write that is guarded by a lock, provided that the lock is still held.
    #[cold]
    fn operate_guarded(
        &mut self,
        caller: SessionCall,
        guarded: &LockGuarded<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        match self.guarded(guarded) {
            // Refuse a guarded `QueueSend`, because it returns receipts, which the reply to a
            // guarded write cannot carry.
            Ok(Request::Queue(QueueRequest::QueueSend(_))) => {
                Verdict::Now(Outcome::refused(Code::BadMessage))
            }
            Ok(write) => {
                let verdict = self.serve(caller, &write, context);
                self.locks.spare_fill(&mut self.registry, guarded.fence);
                verdict
            }
            Err(code @ Code::GuardStale) => {
                Verdict::Now(self.registry.refused_under(caller.session, guarded.fence, code))
            }
            Err(code) => Verdict::Now(Outcome::refused(code)),
        }
    }

    #[inline(always)]
    pub(in crate::machine) fn serve(
        &mut self,
        caller: SessionCall,
        request: &Request<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        match request {
            Request::Lock(request) => {
                self.locks.request(&mut self.registry, caller, request, context)
            }
            Request::Queue(request) => {
                self.queues.request(&mut self.registry, caller, request, context)
            }
            Request::Cache(request) => self.cache.request(&mut self.registry, *request),
            Request::Session(SessionRequest::CallCancel(it)) => {
                Verdict::Now(self.cancel(caller.session, it.waits, context))
            }
            Request::Session(_) | Request::Connection(_) | Request::Admin(_) => {
                Verdict::Now(Outcome::refused(Code::UnknownKind))
            }
        }
    }
}
