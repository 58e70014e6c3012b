//! Routes a client's request to its service.
//!
//! [`wire::Request`] validates everything that can be decided from the request alone. The gateway validates a request before
//! proposing it, and applying validates the same bytes again. That costs a few nanoseconds, and ensures that no leader can put an
//! out-of-range value into the state.
//!
//! Each service has a `request` method that handles every kind of its family.

use crate::ids::SessionId;
use crate::level::Level;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::{Applied, Machine, Outcome, Turn};
use wire::auth::PrincipalId;
use wire::message::{CacheRequest, LockGuarded, LockRequest, QueueRequest, SessionRequest};
use wire::{Code, Request};

impl Machine {
    /// Does what a request asks for.
    pub(in crate::machine) fn request(
        &mut self,
        request: &Request<'_>,
        turn: &mut Turn<'_>,
    ) -> Applied {
        if self.refuses_write(request) {
            return Applied::Done(Outcome::refused(Code::Busy));
        }
        if let Some(call) = request.call() {
            return self.call(call, turn, |machine, session, turn| {
                let asked = SessionCall { session, sequence: call.sequence };
                machine.operate(asked, request, turn)
            });
        }
        Applied::Done(match *request {
            Request::Session(SessionRequest::SessionOpen(it)) => {
                self.open(SessionId(it.session), it.ttl_ms, PrincipalId::ANONYMOUS, turn)
            }
            Request::Session(SessionRequest::SessionOpenFor(it))
                if self.ledger.level() >= Level::PRINCIPALS =>
            {
                self.open(SessionId(it.session), it.ttl_ms, PrincipalId(it.principal), turn)
            }
            Request::Session(SessionRequest::SessionClose(it)) => {
                self.close(SessionId(it.session), turn)
            }
            // A read is never proposed; one that is all the same reads nothing. Nor is what is no shard's.
            _ => Outcome::refused(Code::UnknownKind),
        })
    }

    pub(super) fn operate(
        &mut self,
        asked: SessionCall,
        request: &Request<'_>,
        turn: &mut Turn<'_>,
    ) -> Verdict {
        if self.ledger.level() < Level::BOUNDED
            && let Some(code) = self.settle_at_once(*request, turn)
        {
            return Verdict::Now(Outcome::refused(code));
        }
        match request {
            Request::Lock(LockRequest::LockGuarded(it)) => self.operate_guarded(asked, it, turn),
            Request::Cache(CacheRequest::CacheBatch(it)) => {
                match self.write_together(asked, it, turn) {
                    Outcome::Refused { code: Code::Busy, .. } => Verdict::NotYet,
                    outcome => Verdict::Now(outcome),
                }
            }
            // A leader logs the shard's range soon after the shard begins.
            Request::Cache(CacheRequest::CacheApply(it)) => match self.range() {
                Some(range) => self.cache.apply(&mut self.ledger, range, it),
                None => Verdict::NotYet,
            },
            Request::Session(SessionRequest::OwnerRenew(_))
            | Request::Cache(CacheRequest::CacheOnce(_))
            | Request::Queue(QueueRequest::QueueReceiveAs(_) | QueueRequest::QueueSettleAs(_))
            | Request::Lock(
                LockRequest::LockAcquireAs(_)
                | LockRequest::LockConvertAs(_)
                | LockRequest::LockReleaseAs(_)
                | LockRequest::LockCancelAs(_),
            ) => self.operate_proxied(asked, request, turn),
            _ => self.serve(asked, request, turn),
        }
    }

    /// Does what a lock guards, if the lock is held.
    #[cold]
    fn operate_guarded(
        &mut self,
        asked: SessionCall,
        guarded: &LockGuarded<'_>,
        turn: &mut Turn<'_>,
    ) -> Verdict {
        match self.guarded(guarded) {
            // A send has receipts to tell, and this answer has no room for them.
            Ok(Request::Queue(QueueRequest::QueueSend(_))) => {
                Verdict::Now(Outcome::refused(Code::BadMessage))
            }
            Ok(write) => self.serve(asked, &write, turn),
            Err(code @ Code::GuardStale) => {
                Verdict::Now(self.ledger.refused_under(asked.session, guarded.fence, code))
            }
            Err(code) => Verdict::Now(Outcome::refused(code)),
        }
    }

    #[inline(always)]
    pub(in crate::machine) fn serve(
        &mut self,
        asked: SessionCall,
        request: &Request<'_>,
        turn: &mut Turn<'_>,
    ) -> Verdict {
        match request {
            Request::Lock(request) => self.locks.request(&mut self.ledger, asked, request, turn),
            Request::Queue(request) => self.queues.request(&mut self.ledger, asked, request, turn),
            Request::Cache(request) => self.cache.request(&mut self.ledger, *request),
            Request::Session(SessionRequest::CallCancel(it)) => {
                Verdict::Now(self.cancel(asked.session, it.waits, turn))
            }
            Request::Session(_) | Request::Connection(_) | Request::Admin(_) => {
                Verdict::Now(Outcome::refused(Code::UnknownKind))
            }
        }
    }
}
