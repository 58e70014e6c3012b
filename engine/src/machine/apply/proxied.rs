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
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::{Lease, Owner, Proxy, Transaction};
use crate::machine::{Applied, ApplyContext, Machine, Outcome};
use wire::auth::PrincipalId;
use wire::command::{self, CacheOp, Command, Envelope, LockOp, Op, Release, SessionOp};
use wire::message::{LockAcquireFor, LockConvert, ReleaseScope};
use wire::{Call, Code};

/// The key of a wait whose caller gave none.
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
    /// True if an idempotency record must be consulted for the outcome of an earlier attempt.
    consults_record: bool,
}

impl Machine {
    /// Applies a command that a gateway makes for a client. Its envelope names the client's session
    /// or lease, or has an idempotency key.
    #[inline(never)]
    pub(super) fn operate_proxied(
        &mut self,
        call: SessionCall,
        command: &Command<'_>,
        envelope: &Envelope<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        if !self.registry.rules().gateways {
            return Err(Code::UnknownKind);
        }
        if let Some(code) = envelope.flaw {
            return Err(code);
        }

        let key = envelope.key.unwrap_or(NO_KEY);

        // An envelope without an owner encloses a write with an idempotency key.
        let Some(named) = &envelope.owner else {
            return self.write_once(call, key, command, context);
        };

        match &command.op {
            Op::Session(SessionOp::RenewOwner) => {
                let owner = self.renew_owner(call, named, context)?;
                let ttl_ms = self.registry.session_ttl(owner).as_millis() as u64;
                Ok(Verdict::Now(Outcome::Done { token: ttl_ms }))
            }
            Op::Lock(LockOp::Acquire(it)) => self.acquire_as(call, named, key, it, context),
            Op::Lock(LockOp::Convert(it)) => self.convert_as(call, named, key, it, context),
            Op::Lock(LockOp::Release(it)) => self.release_as(call, named, it, context),
            Op::Lock(LockOp::CancelAcquire { name, transaction }) => {
                self.cancel_as(call, named, key, (name, *transaction), context)
            }
            // Any other operation runs as if the owner had made the call.
            op => {
                assert!(op.footprint().wait_ms == 0, "only lock requests wait for an owner");
                let session = self.renew_owner(call, named, context)?;
                Ok(self.serve(SessionCall { session, ..call }, op, context))
            }
        }
    }

    /// Renews a session or lease, and returns its slot. If no such owner exists, creates the lease
    /// that the command asks for, or fails with `OwnerUnknown`.
    fn renew_owner(
        &mut self,
        call: SessionCall,
        owner: &command::Owner,
        context: &mut ApplyContext<'_>,
    ) -> Result<u32, Code> {
        let id = SessionId(owner.id);
        let Some(slot) = self.live_session(id, context) else {
            let asks_for_lease = owner.lease_ms > 0;
            if !asks_for_lease {
                return Err(Code::OwnerUnknown);
            }
            let lease = if owner.has_callers_key { Lease::Keyed } else { Lease::Plain };
            let principal = self.registry.principal(call.session);
            return self.registry.create_lease(id, owner.lease_ms, lease, principal);
        };

        // The owner must not be the gateway's own session, in which this call is running.
        if slot == call.session {
            return Err(Code::BadMessage);
        }

        self.registry.save_session_for_snapshot(slot);
        self.registry.renew(slot);
        Ok(slot)
    }

    /// Acquires a lock for the `named` owner. The call may be a retry or a further poll of an
    /// earlier acquire with the same idempotency key. An idempotency record under that key may
    /// store the earlier attempt's grant or its cancellation.
    fn acquire_as(
        &mut self,
        call: SessionCall,
        named: &command::Owner,
        key: [u8; 16],
        acquire: &LockAcquireFor<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        let owner = self.renew_owner(call, named, context)?;

        // A late duplicate of a cancelled acquire must be refused. For an acquire that records its
        // grant, `run_attempt` does that when it consults the record. Any other is checked here.
        let records_grant = self.needs_record(named, key, acquire);
        if !records_grant && self.is_cancelled_duplicate(named, owner, key) {
            return Err(Code::KeyUsed);
        }

        // If the transaction takes only this lock and holds it already, the grant can only be from
        // an earlier attempt. The lock table repeats that grant, so the record is not consulted.
        let consults_record = records_grant && !self.holds_its_single_lock(owner, acquire);

        let wait_ms = wait_ms_of(named, acquire);
        let acquire = LockAcquireFor { wait_ms, ..*acquire };
        let proxy = Proxy::new(key, records_grant, named.keep_ms);
        let attempt = Attempt { call, owner, name: acquire.name, wait_ms, proxy, consults_record };
        self.run_attempt(attempt, context, |machine, context| {
            machine.request_lock(SessionCall { session: owner, ..call }, key, &acquire, context)
        })
    }

    /// True if the acquire's transaction takes only this lock, and holds it already. An earlier
    /// attempt must have got that grant, so the acquire is a retry.
    #[inline(always)]
    fn holds_its_single_lock(&self, owner: u32, acquire: &LockAcquireFor<'_>) -> bool {
        let holder = holder_of(owner, acquire.transaction);
        is_single_lock(acquire)
            && self.locks.live_grant(&self.registry, acquire.name, holder).is_some()
    }

    /// Passes an acquire to the lock table. If it retries a single-lock acquire that was granted,
    /// the grant is repeated, and that does not count as a re-entry.
    #[inline(always)]
    fn request_lock(
        &mut self,
        caller: SessionCall,
        key: [u8; 16],
        acquire: &LockAcquireFor<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        let Machine { locks, registry, .. } = self;
        let may_be_retry = key != NO_KEY;
        if may_be_retry && is_single_lock(acquire) {
            locks.acquire_once(registry, caller, acquire, context)
        } else {
            locks.request(registry, caller, &LockOp::Acquire(*acquire), context)
        }
    }

    /// True if the grant of an acquire must be stored in an idempotency record.
    #[inline]
    fn needs_record(
        &self,
        named: &command::Owner,
        key: [u8; 16],
        acquire: &LockAcquireFor<'_>,
    ) -> bool {
        if key == NO_KEY {
            return false;
        }
        if !is_single_lock(acquire) {
            return true;
        }

        // A retry of a single-lock acquire finds its grant by the transaction's number. But if the
        // owner is a session, only a record keeps a late duplicate from taking the lock again.
        let is_session = named.lease_ms == 0;
        is_session && self.may_have_late_duplicates(named)
    }

    /// True if an acquire must be protected from a duplicate that arrives after its release or
    /// cancellation. A caller that chose the idempotency key itself may send such a duplicate.
    #[inline]
    fn may_have_late_duplicates(&self, named: &command::Owner) -> bool {
        named.has_callers_key && self.registry.rules().provisional_grants
    }

    /// True if an acquire is a late duplicate of one that an idempotency record shows as cancelled.
    #[inline]
    fn is_cancelled_duplicate(&self, named: &command::Owner, owner: u32, key: [u8; 16]) -> bool {
        if !self.may_have_late_duplicates(named) {
            return false;
        }
        let recorded = self.registry.recorded(self.registry.principal(owner), key);
        recorded == Some(Outcome::refused(CANCELLED))
    }

    /// Converts the `named` owner's grant to another mode. The call may be a retry of an earlier
    /// conversion with the same idempotency key.
    fn convert_as(
        &mut self,
        call: SessionCall,
        named: &command::Owner,
        key: [u8; 16],
        convert: &LockConvert<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        let owner = self.renew_owner(call, named, context)?;

        // A retry finds the result through an idempotency record. Unlike an acquire, a conversion
        // does not keep its place in the waitlist between polls.
        let needs_record = key != NO_KEY;
        let keep_ms = 0;
        let proxy = Proxy::new(key, needs_record, keep_ms);

        let &LockConvert { wait_ms, name, .. } = convert;
        let attempt = Attempt { call, owner, name, wait_ms, proxy, consults_record: needs_record };
        self.run_attempt(attempt, context, |machine, context| {
            let caller = SessionCall { session: owner, ..call };
            let op = LockOp::Convert(*convert);
            machine.locks.request(&mut machine.registry, caller, &op, context)
        })
    }

    /// Runs a lock request that may be a retry. The call takes over an earlier attempt's wait, or
    /// repeats its recorded grant. Failing both, `request` is run.
    fn run_attempt(
        &mut self,
        attempt: Attempt<'_>,
        context: &mut ApplyContext<'_>,
        request: impl FnOnce(&mut Machine, &mut ApplyContext<'_>) -> Verdict,
    ) -> Result<Verdict, Code> {
        if let Some(verdict) = self.take_over_wait(&attempt, context)? {
            return Ok(verdict);
        }

        let principal = self.registry.principal(attempt.owner);
        if let Some(verdict) = self.repeat_recorded_grant(&attempt, principal)? {
            return Ok(verdict);
        }

        if attempt.wait_ms > 0 {
            self.check_may_wait(&attempt)?;
        }

        let verdict = request(self, context);
        self.remember_for_retry(attempt, principal, &verdict, context);
        Ok(verdict)
    }

    /// Checks that an attempt may begin a wait. It needs a key, by which a retry finds the wait,
    /// and its owner must be below the limit on waits.
    #[inline(always)]
    fn check_may_wait(&self, attempt: &Attempt<'_>) -> Result<(), Code> {
        if attempt.proxy.key == NO_KEY {
            return Err(Code::BadMessage);
        }
        if self.registry.is_proxied_at_wait_limit(attempt.owner) {
            return Err(Code::WaitersFull);
        }
        Ok(())
    }

    /// Leaves an attempt's grant or wait where a retry can find it by its idempotency key.
    #[inline(always)]
    fn remember_for_retry(
        &mut self,
        attempt: Attempt<'_>,
        principal: PrincipalId,
        verdict: &Verdict,
        context: &mut ApplyContext<'_>,
    ) {
        let Attempt { call, wait_ms, proxy, .. } = attempt;
        match verdict {
            Verdict::Now(granted @ Outcome::Done { .. }) if proxy.is_recorded => {
                self.registry.record(principal, proxy.key, granted);
            }
            Verdict::Later(waiter) => {
                self.registry.make_proxied(*waiter, proxy);
                self.registry.attach_call(*waiter, call, wait_ms, context);
            }
            Verdict::Now(_) | Verdict::NotYet => {}
        }
    }

    /// Repeats the grant in an earlier attempt's idempotency record. Returns `None` if the request
    /// must run instead.
    #[inline(always)]
    fn repeat_recorded_grant(
        &self,
        attempt: &Attempt<'_>,
        principal: PrincipalId,
    ) -> Result<Option<Verdict>, Code> {
        if !attempt.consults_record {
            return Ok(None);
        }

        match self.registry.recorded(principal, attempt.proxy.key) {
            Some(Outcome::Done { token: fence })
                if self.locks.is_held_by(&self.registry, attempt.owner, attempt.name, fence) =>
            {
                Ok(Some(Verdict::Now(Outcome::Done { token: fence })))
            }
            // The grant has ended, or the record has another outcome, such as a cancellation.
            Some(_) => Err(Code::KeyUsed),
            // Without a record the request runs, provided that there is room to store one.
            None if self.registry.are_records_full_or_short() => Err(Code::StateFull),
            None => Ok(None),
        }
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

        // Timers may be late. End a wait that has expired, so that the request starts afresh.
        if let Some(code) = self.registry.expired_wait_error(waiter, context.now) {
            let lock = self.end_wait(waiter, Outcome::refused(code), context);
            self.serve_waiters_of_each(&[lock], context);
            return Ok(None);
        }

        // The key must not be reused for another lock.
        if *self.registry.waiter(waiter).wait.name != *attempt.name {
            return Err(Code::BadMessage);
        }

        // The wait has not been granted yet, so a call that may not wait is refused.
        if attempt.wait_ms == 0 {
            return Err(Code::LockHeld);
        }

        self.registry.attach_call(waiter, attempt.call, attempt.wait_ms, context);
        Ok(Some(Verdict::Later(waiter)))
    }

    /// Cancels the acquire with the given idempotency key. A grant that was already returned to a
    /// caller is kept, because the caller may be relying on it. The result's token is the fence of
    /// that grant, or 0 if the acquire has left none.
    fn cancel_as(
        &mut self,
        call: SessionCall,
        named: &command::Owner,
        key: [u8; 16],
        (name, transaction): (&[u8], u64),
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        if !self.registry.rules().provisional_grants {
            return Err(Code::UnknownKind);
        }
        if key == NO_KEY {
            return Err(Code::BadMessage);
        }
        let owner = self.renew_owner(call, named, context)?;

        // The acquire may still be waiting.
        if let Some(waiter) = self.registry.proxied_wait(owner, key) {
            if *self.registry.waiter(waiter).wait.name != *name {
                return Err(Code::BadMessage);
            }

            // End the wait, and serve the waiters that were behind it.
            let lock = self.end_wait(waiter, Outcome::refused(Code::KeyUsed), context);
            self.serve_waiters_of_each(&[lock], context);
        }

        // It may also have been granted. The grant ends, unless a caller has received it.
        let holder = holder_of(owner, transaction);
        let kept_fence = match self.locks.live_grant(&self.registry, name, holder) {
            Some(grant) => self.locks.cancel_grant(&mut self.registry, grant, key, context),
            None => None,
        };

        // Record the cancellation, so that a delayed duplicate of the acquire is refused with
        // `KeyUsed` too (`CANCELLED` only marks the record). If the record table is full, skip
        // this, so that a caller can always leave the wait queue.
        let principal = self.registry.principal(owner);
        if kept_fence.is_none() && !self.registry.are_records_full() {
            self.registry.record(principal, key, &Outcome::refused(CANCELLED));
        }
        Ok(Verdict::Now(Outcome::Done { token: kept_fence.unwrap_or(0) }))
    }

    fn release_as(
        &mut self,
        call: SessionCall,
        named: &command::Owner,
        release: &Release<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        let owner = self.renew_owner(call, named, context)?;
        let outcome = self.locks.release_for(&mut self.registry, owner, release, context);
        if release.scope == ReleaseScope::Owner && matches!(outcome, Outcome::Done { .. }) {
            self.end_session(owner, context);
        }
        Ok(Verdict::Now(outcome))
    }

    /// Applies a write, unless an idempotency record has the outcome of an earlier attempt.
    fn write_once(
        &mut self,
        call: SessionCall,
        key: [u8; 16],
        write: &Command<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        let principal = self.registry.principal(call.session);
        if let Some(outcome) = self.registry.recorded(principal, key) {
            return Ok(Verdict::Now(outcome));
        }

        // An earlier attempt may have used the legacy form, in which the key is a session's id.
        let session = SessionId(key);
        if self.registry.remembers(session)
            && !self.registry.is_of_other_principal(session, principal)
        {
            return self.write_in_key_session(key, write, context);
        }

        if self.lacks_room_to_record(write) {
            return Err(Code::StateFull);
        }

        let verdict = self.operate_guarded(call, write, context);
        match &verdict {
            // These refusals are temporary, so they are not recorded: a retry may succeed.
            Verdict::Now(Outcome::Refused { code: Code::StateFull, .. }) | Verdict::NotYet => {}
            Verdict::Now(outcome) => self.registry.record(principal, key, outcome),
            Verdict::Later(_) => unreachable!("no write waits"),
        }
        Ok(verdict)
    }

    /// True if there is no room for a write's idempotency record. A full table of records stops
    /// every write. A logged shortage of records stops every write except a plain delete.
    #[inline(always)]
    fn lacks_room_to_record(&self, write: &Command<'_>) -> bool {
        let is_plain_delete =
            write.guard().is_none() && matches!(write.op, Op::Cache(CacheOp::Delete(_)));
        if is_plain_delete {
            self.registry.are_records_full()
        } else {
            self.registry.are_records_full_or_short()
        }
    }

    /// Applies a write with an idempotency key in the legacy way: as the first call of a session
    /// whose id is that key.
    ///
    /// Gateways use this form while the feature level is below 15. Only the session remembers such
    /// a write. So a retry must go through that session even after the level was raised, or the
    /// write would be applied twice.
    #[cold]
    fn write_in_key_session(
        &mut self,
        key: [u8; 16],
        write: &Command<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Verdict, Code> {
        // The key must not name the gateway's own session, in which this call is running.
        if write.call.is_some_and(|call| call.session == key) {
            return Err(Code::BadMessage);
        }

        let first = Call { session: key, sequence: 1, answered_below: 1 };
        let applied = self.call(first, context, |machine, session, context| {
            machine.operate_guarded(SessionCall { session, sequence: 1 }, write, context)
        });

        match applied {
            // `Busy` must not be remembered as the call's result, so that a retry can succeed.
            Applied::Done(Outcome::Refused { code: Code::Busy, .. }) => Ok(Verdict::NotYet),
            // The session has ended or has forgotten its first call, so the outcome is unknown.
            Applied::Done(Outcome::Refused {
                code: Code::SessionUnknown | Code::SequenceStale,
                ..
            }) => Err(Code::KeyUsed),
            Applied::Done(outcome @ (Outcome::Done { .. } | Outcome::Refused { .. })) => {
                Ok(Verdict::Now(outcome))
            }
            // The session's first call was some other request.
            _ => Err(Code::KeyUsed),
        }
    }
}

/// True if the acquire's transaction takes only this lock. Only a transaction that may take several
/// locks has a start time.
fn is_single_lock(acquire: &LockAcquireFor<'_>) -> bool {
    acquire.begun_ms == 0
}

/// Builds the `Owner` with which to look up a transaction's grant. The lookup ignores the
/// transaction's start time.
fn holder_of(session: u32, id: u64) -> Owner {
    Owner { session, transaction: Transaction { id, begun_ms: 0 } }
}

/// Returns the time for which an acquire waits. With `keep_ms`, the caller wants to keep a place in
/// the lock's wait queue between polls, and only an acquire that waits at least 1 ms joins it.
#[inline]
fn wait_ms_of(named: &command::Owner, acquire: &LockAcquireFor<'_>) -> u32 {
    if named.keep_ms > 0 { acquire.wait_ms.max(1) } else { acquire.wait_ms }
}
