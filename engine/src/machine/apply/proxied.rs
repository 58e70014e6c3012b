//! Calls that a gateway makes on behalf of its clients. Each involves three separate identities:
//!
//! - The *call* has a sequence number in the gateway's own session. So it is applied once, however
//!   often that gateway sends it.
//! - The *owner* holds the resulting grants and deliveries. It is a session or a lease
//!   (`sessions/leases.rs`), and survives the loss of the gateway.
//! - The *idempotency key* makes a retry through another gateway safe. A write with a key stores
//!   its result in an idempotency record (`sessions/idempotency.rs`). An acquire with a key takes
//!   over the wait (`sessions/proxied.rs`) or the grant of its earlier attempt.
//!
//! If a transaction takes only one lock, a retried acquire finds the earlier grant by the
//! transaction's number. Other acquires, and conversions, find the grant through an idempotency
//! record.
//!
//! A delayed duplicate of an acquire may arrive after the lock was released. It must not take the
//! lock again, so it is refused if an idempotency record has its key. If the acquire created a
//! lease, the lease's id is recorded as used, which has the same effect.

use crate::ids::SessionId;
use crate::level::Level;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::{Lease, Owner, Proxy, Transaction};
use crate::machine::{Applied, ApplyContext, Machine, Outcome};
use wire::limits::{LEASE_MS_MAX, SESSION_TTL_MS_MIN};
use wire::message::{
    CacheOnce, CacheRequest, LockAcquireAs, LockAcquireFor, LockCancelAs, LockConvert,
    LockConvertAs, LockReleaseAs, LockRequest, QueueReceive, QueueRequest, QueueSettle,
    ReleaseScope, SessionRequest,
};
use wire::{Call, Code, Kind, Request};

const NO_KEY: [u8; 16] = [0; 16];
/// The error code stored in the idempotency record of a cancelled acquire. The same table records
/// used lease ids, and an idempotency key may equal a lease id. Only the stored code distinguishes
/// the two kinds of record, so their codes must differ.
const CANCELLED: Code = Code::SequenceStale;

/// One attempt at a lock request that may wait. A retry of the request is another attempt.
struct Attempt<'a> {
    /// The gateway's call.
    call: SessionCall,
    owner: u32,
    name: &'a [u8],
    wait_ms: u32,
    proxy: Proxy,
    /// True if the grant of an earlier attempt was found without the help of an idempotency record.
    has_grant: bool,
}

impl Machine {
    /// Applies a request that a gateway makes for a client. The request names the client's session
    /// or lease, or has an idempotency key.
    #[inline(never)]
    pub(super) fn operate_proxied(
        &mut self,
        call: SessionCall,
        request: &Request<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        let verdict = match request {
            _ if self.registry.level() < Level::GATEWAYS => Err(Code::UnknownKind),
            Request::Session(SessionRequest::OwnerRenew(it)) => {
                self.renew_owner(call, it.owner, None, context).map(|owner| {
                    let token = self.registry.session_ttl(owner).as_millis() as u64;
                    Verdict::Now(Outcome::Done { token })
                })
            }
            Request::Lock(LockRequest::LockAcquireAs(it)) => self.acquire_as(call, it, context),
            Request::Lock(LockRequest::LockConvertAs(it)) => self.convert_as(call, it, context),
            Request::Lock(LockRequest::LockReleaseAs(it)) => self.release_as(call, it, context),
            Request::Lock(LockRequest::LockCancelAs(it)) => self.cancel_as(call, it, context),
            Request::Queue(QueueRequest::QueueReceiveAs(it)) => {
                enclosed(QueueReceive::KIND, it.request, it.name)
                    .and_then(|receive| self.serve_as(call, it.owner, it.leases, &receive, context))
            }
            Request::Queue(QueueRequest::QueueSettleAs(it)) => {
                enclosed(QueueSettle::KIND, it.request, it.name)
                    .and_then(|settle| self.serve_as(call, it.owner, it.leases, &settle, context))
            }
            Request::Cache(CacheRequest::CacheOnce(it)) => self.write_once(call, it, context),
            _ => unreachable!("only a gateway's requests are routed here"),
        };
        verdict.unwrap_or_else(|code| Verdict::Now(Outcome::refused(code)))
    }

    /// Renews the session or lease `id`, and returns its slot. If no such owner exists, creates a
    /// lease from `lease`, which is (TTL in milliseconds, kind). Fails with `OwnerUnknown` if the
    /// owner is missing and `lease` is `None`.
    fn renew_owner(
        &mut self,
        call: SessionCall,
        id: [u8; 16],
        lease: Option<(u32, Lease)>,
        context: &mut ApplyContext<'_>,
    ) -> Result<u32, Code> {
        let Some(owner) = self.live_session(SessionId(id), context) else {
            let (ttl_ms, lease) = lease.ok_or(Code::OwnerUnknown)?;
            let principal = self.registry.principal(call.session);
            return self.registry.create_lease(SessionId(id), ttl_ms, lease, principal);
        };
        if owner == call.session {
            return Err(Code::BadMessage);
        }
        self.registry.save_session(owner);
        self.registry.renew(owner);
        Ok(owner)
    }

    /// Applies a gateway's non-waiting queue request as if the owner `id`, a session or lease, had
    /// sent it.
    fn serve_as(
        &mut self,
        call: SessionCall,
        id: [u8; 16],
        leases: u8,
        request: &Request<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        assert!(request.wait_ms() == 0, "only lock requests wait for an owner");
        // Give a new lease the maximum TTL. Each receive or visibility extension renews the lease,
        // so it outlasts the visibility timeouts of its messages.
        let lease = (leases > 0).then_some((LEASE_MS_MAX, Lease::Plain));
        let session = self.renew_owner(call, id, lease, context)?;
        Ok(self.serve(SessionCall { session, ..call }, request, context))
    }

    fn acquire_as(
        &mut self,
        call: SessionCall,
        it: &LockAcquireAs<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        let Request::Lock(LockRequest::LockAcquireFor(acquire)) =
            enclosed(LockAcquireFor::KIND, it.request, it.name)?
        else {
            unreachable!("the request was decoded as this kind")
        };
        if (1..SESSION_TTL_MS_MIN).contains(&it.ttl_ms) {
            return Err(Code::BadMessage);
        }
        let lease = if it.is_callers_key > 0 { Lease::Keyed } else { Lease::Plain };
        let owner = self.renew_owner(
            call,
            it.owner,
            (it.ttl_ms > 0).then_some((it.ttl_ms, lease)),
            context,
        )?;
        // With `keep_ms`, the caller wants to keep a place in the lock's wait queue between polls.
        // Raise a `wait_ms` of 0 to 1 in that case, so that the acquire joins the queue.
        let wait_ms = it.wait_ms.max(u32::from(it.keep_ms > 0));
        let (has_key, is_single) = (it.key != NO_KEY, acquire.begun_ms == 0);
        let may_come_late =
            it.is_callers_key > 0 && self.registry.level() >= Level::PROVISIONAL_GRANTS;
        // Decide whether to store an idempotency record. A single-lock acquire usually needs none,
        // because a retry finds its grant by the transaction's number. But if the caller chose the
        // key, a duplicate may arrive after the release, and must not take the lock again. For a
        // session (`ttl_ms` is 0), only a record prevents that.
        let is_recorded = has_key && (!is_single || (may_come_late && it.ttl_ms == 0));
        if may_come_late && !is_recorded {
            let recorded = self.registry.recorded(self.registry.principal(owner), it.key);
            if recorded == Some(Outcome::refused(CANCELLED)) {
                return Err(Code::KeyUsed);
            }
        }
        let proxy = Proxy::new(it.key, is_recorded, it.keep_ms);
        let holder = holder_of(owner, acquire.transaction);
        let has_grant = is_recorded
            && is_single
            && self.locks.live_grant(&self.registry, it.name, holder).is_some();
        let (caller, acquire) =
            (SessionCall { session: owner, ..call }, LockAcquireFor { wait_ms, ..acquire });
        self.attempt(
            Attempt { call, owner, name: it.name, wait_ms, proxy, has_grant },
            context,
            |machine, context| match has_key && is_single {
                true => {
                    machine.locks.acquire_once(&mut machine.registry, caller, &acquire, context)
                }
                false => machine.serve(caller, &acquire.into(), context),
            },
        )
    }

    fn convert_as(
        &mut self,
        call: SessionCall,
        it: &LockConvertAs<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        let &LockConvertAs { key, fence, wait_ms, mode, name, .. } = it;
        let owner = self.renew_owner(call, it.owner, None, context)?;
        let convert = LockConvert { call: it.call, fence, wait_ms, mode, name }.into();
        let proxy = Proxy::new(key, key != NO_KEY, 0);
        let attempt = Attempt { call, owner, name, wait_ms, proxy, has_grant: false };
        self.attempt(attempt, context, |machine, context| {
            machine.serve(SessionCall { session: owner, ..call }, &convert, context)
        })
    }

    /// Runs a lock request that may be a retry. If an earlier attempt left a grant or a wait, this
    /// call takes it over. Otherwise `request` is run.
    fn attempt(
        &mut self,
        attempt: Attempt<'_>,
        context: &mut ApplyContext<'_>,
        request: impl FnOnce(&mut Machine, &mut ApplyContext<'_>) -> Verdict,
    ) -> Result<Verdict, Code> {
        if let Some(verdict) = self.take_over_wait(&attempt, context)? {
            return Ok(verdict);
        }
        let Attempt { call, owner, name, wait_ms, proxy, has_grant } = attempt;
        let principal = self.registry.principal(owner);
        if proxy.is_recorded && !has_grant {
            match self.registry.recorded(principal, proxy.key) {
                Some(Outcome::Done { token })
                    if self.locks.is_held_by(&self.registry, owner, name, token) =>
                {
                    return Ok(Verdict::Now(Outcome::Done { token }));
                }
                Some(_) => return Err(Code::KeyUsed),
                None if self.registry.are_records_short() => return Err(Code::StateFull),
                None => {}
            }
        }
        if wait_ms > 0 && proxy.key == NO_KEY {
            return Err(Code::BadMessage);
        }
        if wait_ms > 0 && self.registry.has_all_waits(owner) {
            return Err(Code::WaitersFull);
        }
        let verdict = request(self, context);
        match &verdict {
            Verdict::Now(granted @ Outcome::Done { .. }) if proxy.is_recorded => {
                self.registry.record(principal, proxy.key, granted);
            }
            Verdict::Later(waiter) => {
                self.registry.make_proxied(*waiter, proxy);
                self.registry.attach_call(*waiter, call, wait_ms, context);
            }
            Verdict::Now(_) | Verdict::NotYet => {}
        }
        Ok(verdict)
    }

    /// Attaches the call to the existing wait with the same idempotency key. Returns `None` if
    /// there is no such wait.
    fn take_over_wait(
        &mut self,
        attempt: &Attempt<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Option<Verdict>, Code> {
        let Some(waiter) = self.registry.proxied_wait(attempt.owner, attempt.proxy.key) else {
            return Ok(None);
        };
        if let Some(code) = self.registry.wait_is_over(waiter, context.now) {
            let left = self.end_wait(waiter, Outcome::refused(code), context);
            self.advance(&[left], context);
            return Ok(None);
        }
        if *self.registry.waiter(waiter).wait.name != *attempt.name {
            return Err(Code::BadMessage);
        }
        if attempt.wait_ms == 0 {
            return Err(Code::LockHeld);
        }
        self.registry.attach_call(waiter, attempt.call, attempt.wait_ms, context);
        Ok(Some(Verdict::Later(waiter)))
    }

    /// Cancels the acquire with the given idempotency key. A grant that was already returned to a
    /// caller is kept, because the caller may be relying on it.
    fn cancel_as(
        &mut self,
        call: SessionCall,
        it: &LockCancelAs<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        if self.registry.level() < Level::PROVISIONAL_GRANTS {
            return Err(Code::UnknownKind);
        }
        if it.key == NO_KEY {
            return Err(Code::BadMessage);
        }
        let owner = self.renew_owner(call, it.owner, None, context)?;
        if let Some(waiter) = self.registry.proxied_wait(owner, it.key) {
            if *self.registry.waiter(waiter).wait.name != *it.name {
                return Err(Code::BadMessage);
            }
            let left = self.end_wait(waiter, Outcome::refused(Code::KeyUsed), context);
            self.advance(&[left], context);
        }
        let grant =
            self.locks.live_grant(&self.registry, it.name, holder_of(owner, it.transaction));
        let held = grant
            .and_then(|slot| self.locks.cancel_grant(&mut self.registry, slot, it.key, context));
        let principal = self.registry.principal(owner);
        // Record the cancellation, so that a delayed duplicate of the acquire is refused. If the
        // record table is full, skip this, so that a caller can always leave the wait queue.
        if held.is_none() && !self.registry.are_records_full() {
            self.registry.record(principal, it.key, &Outcome::refused(CANCELLED));
        }
        Ok(Verdict::Now(Outcome::Done { token: held.unwrap_or(0) }))
    }

    fn release_as(
        &mut self,
        call: SessionCall,
        it: &LockReleaseAs<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        let owner = self.renew_owner(call, it.owner, None, context)?;
        let outcome = self.locks.release_for(&mut self.registry, owner, it, context);
        if it.scope == ReleaseScope::Owner && matches!(outcome, Outcome::Done { .. }) {
            self.end_session(owner, context);
        }
        Ok(Verdict::Now(outcome))
    }

    fn write_once(
        &mut self,
        call: SessionCall,
        once: &CacheOnce<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        use CacheRequest::{
            CacheAppend, CacheBatch, CacheDelete, CacheIncrement, CachePut, CacheTouch,
        };
        let write = enclosed(Kind(once.kind), once.request, once.name)?;
        let (Request::Lock(LockRequest::LockGuarded(_))
        | Request::Cache(
            CachePut(_) | CacheDelete(_) | CacheTouch(_) | CacheIncrement(_) | CacheAppend(_)
            | CacheBatch(_),
        )) = write
        else {
            return Err(Code::BadMessage);
        };
        let (principal, key) = (self.registry.principal(call.session), SessionId(once.key));
        if let Some(outcome) = self.registry.recorded(principal, once.key) {
            return Ok(Verdict::Now(outcome));
        }
        if self.registry.remembers(key) && !self.registry.is_foreign(key, principal) {
            return self.write_in_key_session(once, &write, context);
        }
        let deletes = matches!(write, Request::Cache(CacheRequest::CacheDelete(_)));
        if self.registry.are_records_full() || (self.registry.are_records_short() && !deletes) {
            return Err(Code::StateFull);
        }
        let verdict = self.operate(call, &write, context);
        match &verdict {
            // These refusals are temporary, so they are not recorded: a retry may succeed.
            Verdict::Now(Outcome::Refused { code: Code::StateFull, .. }) | Verdict::NotYet => {}
            Verdict::Now(outcome) => self.registry.record(principal, once.key, outcome),
            Verdict::Later(_) => unreachable!("no write waits"),
        }
        Ok(verdict)
    }

    /// Applies a write with an idempotency key in the legacy way: as the first call of a session
    /// whose id is that key. Gateways use this form while the feature level is below 15. If such a
    /// write is retried after the level was raised, it has no idempotency record, so the retry must
    /// go through the same session to avoid being applied twice.
    #[cold]
    fn write_in_key_session(
        &mut self,
        once: &CacheOnce<'_>,
        write: &Request<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        if once.key == once.call.session {
            return Err(Code::BadMessage);
        }
        let first = Call { session: once.key, sequence: 1, answered_below: 1 };
        let applied = self.call(first, context, |machine, session, context| {
            machine.operate(SessionCall { session, sequence: 1 }, write, context)
        });
        match applied {
            Applied::Done(Outcome::Refused { code: Code::Busy, .. }) => Ok(Verdict::NotYet),
            Applied::Done(Outcome::Refused {
                code: Code::SessionUnknown | Code::SequenceStale,
                ..
            }) => Err(Code::KeyUsed),
            Applied::Done(outcome @ (Outcome::Done { .. } | Outcome::Refused { .. })) => {
                Ok(Verdict::Now(outcome))
            }
            _ => Err(Code::KeyUsed),
        }
    }
}

/// Decodes and validates a nested request, and sets its wait time to 0. The request must refer to
/// `name`, by which the outer request was routed to this shard.
fn enclosed<'a>(kind: Kind, body: &'a [u8], name: &[u8]) -> Result<Request<'a>, Code> {
    let mut request = Request::read(kind, body)?;
    request.set_call(Call { session: [u8::MAX; 16], sequence: 1, answered_below: 1 });
    request.set_wait_ms(0);
    request.validate()?;
    if request.name() == Some(name) { Ok(request) } else { Err(Code::BadMessage) }
}

/// Builds the `Owner` with which to look up a transaction's grant. The lookup ignores the
/// transaction's start time.
fn holder_of(session: u32, id: u64) -> Owner {
    Owner { session, transaction: Transaction { id, begun_ms: 0 } }
}
