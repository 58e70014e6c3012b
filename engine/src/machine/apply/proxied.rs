//! Calls that a gateway makes for others. Three things are kept apart:
//!
//! - The *call* is numbered in the gateway's own session, which applies it once however often that gateway sends it.
//! - The *owner*, a session or a lease (`sessions/leases.rs`), gets the grants and deliveries. It survives any gateway.
//! - The *idempotency key* makes a retry through another gateway safe. A keyed write leaves a record (`sessions/idempotency.rs`).
//!   A keyed acquire takes over its earlier wait (`sessions/proxied.rs`) or grant.
//!
//! A transaction with a single lock finds its earlier grant by its own number. Other acquires, and conversions, find it by a record.
//! A record also refuses a copy of the request that arrives after the release. For a lease, the record of its id does that.

use crate::ids::SessionId;
use crate::level::Level;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::{Lease, Owner, Proxy, Transaction};
use crate::machine::{Applied, Machine, Outcome, Turn};
use crate::mutant::{self, Mutant};
use wire::limits::{LEASE_MS_MAX, SESSION_TTL_MS_MIN};
use wire::message::{
    CacheOnce, CacheRequest, LockAcquireAs, LockAcquireFor, LockCancelAs, LockConvert,
    LockConvertAs, LockReleaseAs, LockRequest, QueueReceive, QueueRequest, QueueSettle,
    ReleaseScope, SessionRequest,
};
use wire::{Call, Code, Kind, Request};

const NO_KEY: [u8; 16] = [0; 16];
/// The code in the record of a cancelled acquire. It differs from that of a used lease id, because a key may equal that id.
const CANCELLED: Code = Code::SequenceStale;

/// A lock request that may wait, and that a retry may repeat.
struct Attempt<'a> {
    /// The gateway's call.
    call: SessionCall,
    owner: u32,
    name: &'a [u8],
    wait_ms: u32,
    proxy: Proxy,
    /// Whether it has found its earlier grant without a record.
    has_grant: bool,
}

impl Machine {
    /// Applies a request that names an owner or an idempotency key.
    #[inline(never)]
    pub(super) fn operate_proxied(
        &mut self,
        call: SessionCall,
        request: &Request<'_>,
        turn: &mut Turn<'_>,
    ) -> Verdict {
        let verdict = match request {
            _ if self.ledger.level() < Level::GATEWAYS => Err(Code::UnknownKind),
            Request::Session(SessionRequest::OwnerRenew(it)) => {
                self.renew_owner(call, it.owner, None, turn).map(|owner| {
                    let token = self.ledger.session_ttl(owner).as_millis() as u64;
                    Verdict::Now(Outcome::Done { token })
                })
            }
            Request::Lock(LockRequest::LockAcquireAs(it)) => self.acquire_as(call, it, turn),
            Request::Lock(LockRequest::LockConvertAs(it)) => self.convert_as(call, it, turn),
            Request::Lock(LockRequest::LockReleaseAs(it)) => self.release_as(call, it, turn),
            Request::Lock(LockRequest::LockCancelAs(it)) => self.cancel_as(call, it, turn),
            Request::Queue(QueueRequest::QueueReceiveAs(it)) => {
                enclosed(QueueReceive::KIND, it.request, it.name)
                    .and_then(|receive| self.serve_as(call, (it.owner, it.leases), &receive, turn))
            }
            Request::Queue(QueueRequest::QueueSettleAs(it)) => {
                enclosed(QueueSettle::KIND, it.request, it.name)
                    .and_then(|settle| self.serve_as(call, (it.owner, it.leases), &settle, turn))
            }
            Request::Cache(CacheRequest::CacheOnce(it)) => self.write_once(call, it, turn),
            _ => unreachable!("only a gateway's requests are routed here"),
        };
        verdict.unwrap_or_else(|code| Verdict::Now(Outcome::refused(code)))
    }

    /// Finds and renews an owner, or creates it as a lease with the given TTL. Returns its slot.
    fn renew_owner(
        &mut self,
        call: SessionCall,
        id: [u8; 16],
        lease: Option<(u32, Lease)>,
        turn: &mut Turn<'_>,
    ) -> Result<u32, Code> {
        let Some(owner) = self.live_session(SessionId(id), turn) else {
            let (ttl_ms, lease) = lease.ok_or(Code::OwnerUnknown)?;
            let principal = self.ledger.principal(call.session);
            return self.ledger.create_lease(SessionId(id), ttl_ms, lease, principal);
        };
        if owner == call.session {
            return Err(Code::BadMessage);
        }
        self.ledger.keep_session(owner);
        if call_renews_owner() {
            self.ledger.renew(owner);
        }
        Ok(owner)
    }

    /// Applies a queue request that does not wait, as if its owner had sent it.
    fn serve_as(
        &mut self,
        call: SessionCall,
        (id, leases): ([u8; 16], u8),
        request: &Request<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Verdict, Code> {
        assert!(request.wait_ms() == 0, "only lock requests wait for an owner");
        // Each receive or extension renews the lease, which therefore outlasts any visibility timeout.
        let lease = (leases > 0).then_some((LEASE_MS_MAX, Lease::Plain));
        let session = self.renew_owner(call, id, lease, turn)?;
        Ok(self.serve(SessionCall { session, ..call }, request, turn))
    }

    fn acquire_as(
        &mut self,
        call: SessionCall,
        it: &LockAcquireAs<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Verdict, Code> {
        let Request::Lock(LockRequest::LockAcquireFor(acquire)) =
            enclosed(LockAcquireFor::KIND, it.request, it.name)?
        else {
            unreachable!("it has that kind")
        };
        if (1..SESSION_TTL_MS_MIN).contains(&it.ttl_ms) {
            return Err(Code::BadMessage);
        }
        let lease = if it.is_callers_key > 0 { Lease::Keyed } else { Lease::Plain };
        let owner =
            self.renew_owner(call, it.owner, (it.ttl_ms > 0).then_some((it.ttl_ms, lease)), turn)?;
        // A wait that keeps its place joins the line even if its caller does not wait.
        let wait_ms = it.wait_ms.max(u32::from(it.keep_ms > 0));
        let (has_key, is_single) = (it.key != NO_KEY, acquire.begun_ms == 0);
        let may_come_late = it.is_callers_key > 0 && self.ledger.level() >= Level::CLAIMS;
        let is_recorded =
            has_key && (!is_single || (may_come_late && it.ttl_ms == 0 && records_single_locks()));
        if may_come_late && !is_recorded {
            let recorded = self.ledger.recorded(self.ledger.principal(owner), it.key);
            if recorded == Some(Outcome::refused(CANCELLED)) {
                return Err(Code::KeyUsed);
            }
        }
        let proxy = Proxy::new(it.key, is_recorded, it.keep_ms);
        let holder = holder_of(owner, acquire.transaction);
        let has_grant = is_recorded
            && is_single
            && self.locks.live_grant(&self.ledger, it.name, holder).is_some();
        let (asked, acquire) =
            (SessionCall { session: owner, ..call }, LockAcquireFor { wait_ms, ..acquire });
        self.attempt(
            Attempt { call, owner, name: it.name, wait_ms, proxy, has_grant },
            turn,
            |machine, turn| match has_key && is_single {
                true => machine.locks.acquire_once(&mut machine.ledger, asked, &acquire, turn),
                false => machine.serve(asked, &acquire.into(), turn),
            },
        )
    }

    fn convert_as(
        &mut self,
        call: SessionCall,
        it: &LockConvertAs<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Verdict, Code> {
        let &LockConvertAs { key, fence, wait_ms, mode, name, .. } = it;
        let owner = self.renew_owner(call, it.owner, None, turn)?;
        let convert = LockConvert { call: it.call, fence, wait_ms, mode, name }.into();
        let proxy = Proxy::new(key, key != NO_KEY, 0);
        let attempt = Attempt { call, owner, name, wait_ms, proxy, has_grant: false };
        self.attempt(attempt, turn, |machine, turn| {
            machine.serve(SessionCall { session: owner, ..call }, &convert, turn)
        })
    }

    /// Takes over the grant or the wait that an earlier attempt left, or else runs `request`.
    fn attempt(
        &mut self,
        attempt: Attempt<'_>,
        turn: &mut Turn<'_>,
        request: impl FnOnce(&mut Machine, &mut Turn<'_>) -> Verdict,
    ) -> Result<Verdict, Code> {
        if let Some(verdict) = self.take_over_wait(&attempt, turn)? {
            return Ok(verdict);
        }
        let Attempt { call, owner, name, wait_ms, proxy, has_grant } = attempt;
        let principal = self.ledger.principal(owner);
        if proxy.is_recorded && !has_grant {
            match self.ledger.recorded(principal, proxy.key) {
                Some(Outcome::Done { token })
                    if self.locks.is_held_by(&self.ledger, owner, name, token) =>
                {
                    return Ok(Verdict::Now(Outcome::Done { token }));
                }
                Some(_) => return Err(Code::KeyUsed),
                None if self.ledger.are_records_full() => return Err(Code::StateFull),
                None => {}
            }
        }
        if wait_ms > 0 && proxy.key == NO_KEY {
            return Err(Code::BadMessage);
        }
        if wait_ms > 0 && self.ledger.has_all_waits(owner) {
            return Err(Code::WaitersFull);
        }
        let verdict = request(self, turn);
        match &verdict {
            Verdict::Now(granted @ Outcome::Done { .. }) if proxy.is_recorded => {
                self.ledger.record(principal, proxy.key, granted);
            }
            Verdict::Later(waiter) => {
                self.ledger.make_proxied(*waiter, proxy);
                self.ledger.attach_call(*waiter, call, wait_ms, turn);
            }
            Verdict::Now(_) | Verdict::NotYet => {}
        }
        Ok(verdict)
    }

    /// Attaches the call to the wait that its key already has. `None` if there is no such wait.
    fn take_over_wait(
        &mut self,
        attempt: &Attempt<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Option<Verdict>, Code> {
        let Some(waiter) = self.ledger.proxied_wait(attempt.owner, attempt.proxy.key) else {
            return Ok(None);
        };
        let requeued = (!retry_keeps_place()).then_some(Code::LockTimeout);
        if let Some(code) = self.ledger.wait_is_over(waiter, turn.now).or(requeued) {
            let left = self.end_wait(waiter, Outcome::refused(code), turn);
            self.advance(&[left], turn);
            return Ok(None);
        }
        if *self.ledger.waiter(waiter).wait.name != *attempt.name {
            return Err(Code::BadMessage);
        }
        if attempt.wait_ms == 0 {
            return Err(Code::LockHeld);
        }
        self.ledger.attach_call(waiter, attempt.call, attempt.wait_ms, turn);
        Ok(Some(Verdict::Later(waiter)))
    }

    /// Ends a keyed acquire, unless it has a claimed grant: the caller may be relying on that.
    fn cancel_as(
        &mut self,
        call: SessionCall,
        it: &LockCancelAs<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Verdict, Code> {
        if self.ledger.level() < Level::CLAIMS {
            return Err(Code::UnknownKind);
        }
        if it.key == NO_KEY {
            return Err(Code::BadMessage);
        }
        let owner = self.renew_owner(call, it.owner, None, turn)?;
        if let Some(waiter) = self.ledger.proxied_wait(owner, it.key) {
            if *self.ledger.waiter(waiter).wait.name != *it.name {
                return Err(Code::BadMessage);
            }
            let left = self.end_wait(waiter, Outcome::refused(Code::KeyUsed), turn);
            self.advance(&[left], turn);
        }
        let grant = self.locks.live_grant(&self.ledger, it.name, holder_of(owner, it.transaction));
        let held =
            grant.and_then(|slot| self.locks.cancel_grant(&mut self.ledger, slot, it.key, turn));
        let principal = self.ledger.principal(owner);
        // A full table must not keep a caller from leaving the line.
        if held.is_none() && !self.ledger.are_records_full() && records_cancellations() {
            self.ledger.record(principal, it.key, &Outcome::refused(CANCELLED));
        }
        Ok(Verdict::Now(Outcome::Done { token: held.unwrap_or(0) }))
    }

    fn release_as(
        &mut self,
        call: SessionCall,
        it: &LockReleaseAs<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Verdict, Code> {
        let owner = self.renew_owner(call, it.owner, None, turn)?;
        let outcome = self.locks.release_for(&mut self.ledger, owner, it, turn);
        if it.scope == ReleaseScope::Owner && matches!(outcome, Outcome::Done { .. }) {
            self.end_session(owner, turn);
        }
        Ok(Verdict::Now(outcome))
    }

    fn write_once(
        &mut self,
        call: SessionCall,
        once: &CacheOnce<'_>,
        turn: &mut Turn<'_>,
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
        let (principal, key) = (self.ledger.principal(call.session), SessionId(once.key));
        if let Some(outcome) = self.ledger.recorded(principal, once.key) {
            return Ok(Verdict::Now(outcome));
        }
        if self.ledger.remembers(key) && !self.ledger.is_foreign(key, principal) {
            return self.write_in_key_session(once, &write, turn);
        }
        if self.ledger.are_records_full() {
            return Err(Code::StateFull);
        }
        let verdict = self.operate(call, &write, turn);
        match &verdict {
            // A limit may be gone when the caller retries.
            Verdict::Now(Outcome::Refused { code: Code::StateFull, .. }) | Verdict::NotYet => {}
            Verdict::Now(outcome) => self.ledger.record(principal, once.key, outcome),
            Verdict::Later(_) => unreachable!("no write waits"),
        }
        Ok(verdict)
    }

    /// Below level 15, a keyed write is call 1 of a session that is named by its key. Its retry after the upgrade is that call too.
    #[cold]
    fn write_in_key_session(
        &mut self,
        once: &CacheOnce<'_>,
        write: &Request<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Verdict, Code> {
        if once.key == once.call.session {
            return Err(Code::BadMessage);
        }
        let first = Call { session: once.key, sequence: 1, answered_below: 1 };
        let applied = self.call(first, turn, |machine, session, turn| {
            machine.operate(SessionCall { session, sequence: 1 }, write, turn)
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

/// Decodes and validates an enclosed request, which must have the name that selected the shard. It does not wait.
fn enclosed<'a>(kind: Kind, body: &'a [u8], name: &[u8]) -> Result<Request<'a>, Code> {
    let mut request = Request::read(kind, body)?;
    request.set_call(Call { session: [u8::MAX; 16], sequence: 1, answered_below: 1 });
    request.set_wait_ms(0);
    request.validate()?;
    if request.name() == Some(name) { Ok(request) } else { Err(Code::BadMessage) }
}

/// The owner by which a transaction's grant is looked up. The transaction's start time plays no part in that.
fn holder_of(session: u32, id: u64) -> Owner {
    Owner { session, transaction: Transaction { id, begun_ms: 0 } }
}

/// A session's keyed acquire is granted once.
fn records_single_locks() -> bool {
    !mutant::on(Mutant::LateAcquireLocksAgain)
}

/// A late copy of a cancelled acquire is refused.
fn records_cancellations() -> bool {
    !mutant::on(Mutant::CancelledAcquireReturns)
}

/// Every call on behalf of an owner renews it.
fn call_renews_owner() -> bool {
    !mutant::on(Mutant::CallDoesNotRenewOwner)
}

/// A retry keeps its earlier wait's place in line.
fn retry_keeps_place() -> bool {
    !mutant::on(Mutant::RetryQueuesAnew)
}
