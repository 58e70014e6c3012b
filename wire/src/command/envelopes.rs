//! Unwraps the kinds of request that add an owner, a guard or an idempotency key to an operation,
//! and the writes of a batch.

use super::*;
use crate::limits::{LEASE_MS_MAX, SESSION_TTL_MS_MIN};
use crate::message::*;
use crate::request::Route;
use crate::{Kind, batch, name};

/// The writes that a lock may guard.
const GUARDED: &[Kind] = &[
    CachePut::KIND,
    CacheDelete::KIND,
    QueuePush::KIND,
    QueueSend::KIND,
    QueueAck::KIND,
    QueueNack::KIND,
];

/// The writes that a batch may contain.
const BATCHED: &[Kind] = &[
    CachePut::KIND,
    CacheDelete::KIND,
    CacheTouch::KIND,
    CacheIncrement::KIND,
    CacheCheck::KIND,
    QueuePush::KIND,
    QueueSend::KIND,
    QueueAck::KIND,
    QueueNack::KIND,
    LockGuarded::KIND,
];

/// The writes that may be given an idempotency key.
const KEYED: &[Kind] = &[
    CachePut::KIND,
    CacheDelete::KIND,
    CacheTouch::KIND,
    CacheIncrement::KIND,
    CacheAppend::KIND,
    CacheBatch::KIND,
    LockGuarded::KIND,
];

/// A valid call identity, which stands in for that of an enclosed request.
const ANY_CALL: Call = Call { session: [u8::MAX; 16], sequence: 1, answered_below: 1 };

/// A request that another one encloses.
struct Enclosed<'a> {
    /// The request's own name.
    name: Option<&'a [u8]>,
    /// The feature level that introduced the request's kind.
    level: u32,
    /// The reason why the request is malformed or out of range.
    flaw: Option<Code>,
    /// True if the request is well-formed, but of a kind that may not be enclosed here.
    is_misplaced: bool,
    guard: Option<Guard<'a>>,
    op: Op<'a>,
}

impl<'a> Enclosed<'a> {
    /// Decodes and validates a request that another request encloses, and that must be of one of
    /// the `allowed` kinds. Its call identity and its wait are ignored. This never fails: the
    /// result records what is wrong, and the enclosing request chooses the error to report.
    #[inline(never)]
    fn decode(kind: Kind, body: &'a [u8], allowed: &[Kind]) -> Enclosed<'a> {
        let mut request = match Request::read(kind, body) {
            Ok(request) => request,
            Err(code) => return Enclosed::unreadable(kind, body, code),
        };

        // Replace the ignored fields with valid values, so that they cannot fail the validation.
        request.set_call(ANY_CALL);
        request.set_wait_ms(0);
        let flaw = request.validate().err();

        // `Command::from` calls this function again if the request is an envelope itself. Stopping
        // at a kind that is not allowed here bounds that recursion.
        if !allowed.contains(&kind) {
            return Enclosed::misplaced(kind, body, flaw);
        }

        let command = Command::from(request);
        Enclosed {
            name: command.name,
            level: request.facts().level,
            flaw,
            is_misplaced: false,
            guard: command.guard().copied(),
            op: command.op,
        }
    }

    /// A request that could not be decoded.
    fn unreadable(kind: Kind, body: &'a [u8], flaw: Code) -> Enclosed<'a> {
        Enclosed::invalid(kind, body, Some(flaw))
    }

    /// A request of a kind that may not be enclosed here. It keeps the `flaw` from its validation,
    /// if it has one, because some envelopes report that first.
    fn misplaced(kind: Kind, body: &'a [u8], flaw: Option<Code>) -> Enclosed<'a> {
        Enclosed { is_misplaced: true, ..Enclosed::invalid(kind, body, flaw) }
    }

    fn invalid(kind: Kind, body: &'a [u8], flaw: Option<Code>) -> Enclosed<'a> {
        let level = Request::facts_of(kind).map_or(1, |facts| facts.level);
        let op = Op::Invalid(Encoded { kind, body });
        Enclosed { name: None, level, flaw, is_misplaced: false, guard: None, op }
    }

    /// The flaw of a write under a guard or in a batch, where its kind is checked first.
    fn flaw_as_write(&self) -> Option<Code> {
        if self.is_misplaced { Some(Code::BadMessage) } else { self.flaw }
    }

    /// The flaw of a request that must have the name by which its envelope was routed. A misplaced
    /// request has no name.
    fn flaw_under(&self, name: &[u8]) -> Option<Code> {
        self.flaw.or((self.name != Some(name)).then_some(Code::BadMessage))
    }
}

impl<'a> From<LockGuarded<'a>> for Command<'a> {
    fn from(request: LockGuarded<'a>) -> Command<'a> {
        let write = Enclosed::decode(Kind(request.kind), request.request, GUARDED);
        let is_apart = write.name.map(name::tag) != Some(name::tag(request.name));
        let flaw = write.flaw_as_write().or(is_apart.then_some(Code::GuardApart));

        let guard = Guard { lock: request.name, fence: request.fence, level: write.level, flaw };
        let envelope = Envelope { guard: Some(guard), ..Envelope::default() };
        Command::new(request.route(), Some(envelope), write.op)
    }
}

impl<'a> From<CacheOnce<'a>> for Command<'a> {
    fn from(request: CacheOnce<'a>) -> Command<'a> {
        let write = Enclosed::decode(Kind(request.kind), request.request, KEYED);
        let flaw = write.flaw_under(request.name);

        let envelope = Envelope { flaw, owner: None, key: Some(request.key), guard: write.guard };
        Command::new(request.route(), Some(envelope), write.op)
    }
}

impl<'a> Batch<'a> {
    /// True if the batch has no write.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Decodes the writes, each as a command without a call identity. Its level is that of the
    /// write's kind.
    pub fn writes(&self) -> impl Iterator<Item = Command<'a>> + use<'a> {
        batch::split(self.writes).map(|write| match write {
            Ok((kind, body)) => batched(Enclosed::decode(kind, body, BATCHED)),
            Err(code) => batched(Enclosed::unreadable(Kind(0), &[], code)),
        })
    }
}

fn batched(write: Enclosed<'_>) -> Command<'_> {
    let Enclosed { name, level, guard, op, .. } = write;

    // Of a guarded write, only the write itself is validated. Its name has the tag of its lock.
    let flaw = write.flaw_as_write().filter(|_| guard.is_none());
    let envelope = Envelope { flaw, guard, ..Envelope::default() };
    Command::new(Route { name, call: None, level }, Some(envelope), op)
}

impl<'a> From<OwnerRenew> for Command<'a> {
    fn from(request: OwnerRenew) -> Command<'a> {
        let envelope = on_behalf_of(request.owner, NO_KEY);
        Command::new(request.route(), Some(envelope), Op::Session(SessionOp::RenewOwner))
    }
}

impl<'a> From<LockAcquireAs<'a>> for Command<'a> {
    fn from(request: LockAcquireAs<'a>) -> Command<'a> {
        const KIND: Kind = LockAcquireFor::KIND;
        let mut acquire = Enclosed::decode(KIND, request.request, &[KIND]);
        if let Op::Lock(LockOp::Acquire(operands)) = &mut acquire.op {
            operands.wait_ms = request.wait_ms;
        }

        let is_too_short = (1..SESSION_TTL_MS_MIN).contains(&request.ttl_ms);
        let flaw = acquire.flaw_under(request.name).or(is_too_short.then_some(Code::BadMessage));
        let owner = Owner {
            id: request.owner,
            lease_ms: request.ttl_ms,
            keep_ms: request.keep_ms,
            has_callers_key: request.is_callers_key > 0,
        };
        let envelope = Envelope { flaw, owner: Some(owner), key: key_of(request.key), guard: None };
        Command::new(request.route(), Some(envelope), acquire.op)
    }
}

impl<'a> From<LockConvertAs<'a>> for Command<'a> {
    fn from(request: LockConvertAs<'a>) -> Command<'a> {
        let LockConvertAs { call, owner, key, fence, wait_ms, mode, name } = request;
        let op = LockOp::Convert(LockConvert { call, fence, wait_ms, mode, name });
        Command::new(request.route(), Some(on_behalf_of(owner, key)), Op::Lock(op))
    }
}

impl<'a> From<LockReleaseAs<'a>> for Command<'a> {
    fn from(request: LockReleaseAs<'a>) -> Command<'a> {
        let LockReleaseAs { owner, fence, scope, stores, name, value, .. } = request;
        let value = (stores > 0).then_some(value);
        let op = LockOp::Release(Release { name, fence, value, scope });
        Command::new(request.route(), Some(on_behalf_of(owner, NO_KEY)), Op::Lock(op))
    }
}

impl<'a> From<LockCancelAs<'a>> for Command<'a> {
    fn from(request: LockCancelAs<'a>) -> Command<'a> {
        let LockCancelAs { owner, key, transaction, name, .. } = request;
        let op = LockOp::CancelAcquire { name, transaction };
        Command::new(request.route(), Some(on_behalf_of(owner, key)), Op::Lock(op))
    }
}

impl<'a> From<QueueReceiveAs<'a>> for Command<'a> {
    fn from(request: QueueReceiveAs<'a>) -> Command<'a> {
        let receive = Encoded { kind: QueueReceive::KIND, body: request.request };
        for_consumer(request.route(), request.owner, request.leases, receive)
    }
}

impl<'a> From<QueueSettleAs<'a>> for Command<'a> {
    fn from(request: QueueSettleAs<'a>) -> Command<'a> {
        let settle = Encoded { kind: QueueSettle::KIND, body: request.request };
        for_consumer(request.route(), request.owner, request.leases, settle)
    }
}

/// Unwraps a queue request that a gateway makes for the consumer `id`.
fn for_consumer<'a>(route: Route<'a>, id: [u8; 16], leases: u8, inner: Encoded<'a>) -> Command<'a> {
    let inner = Enclosed::decode(inner.kind, inner.body, &[inner.kind]);
    let flaw = inner.flaw_under(route.name.expect("a queue request has a name"));

    // A new lease gets the maximum TTL. Each receive or visibility extension renews the lease, so
    // it outlasts the visibility timeouts of its messages.
    let lease_ms = if leases > 0 { LEASE_MS_MAX } else { 0 };
    let owner = Owner { id, lease_ms, keep_ms: 0, has_callers_key: false };
    let envelope = Envelope { flaw, owner: Some(owner), ..Envelope::default() };
    Command::new(route, Some(envelope), inner.op)
}

/// The encoding of a missing idempotency key.
const NO_KEY: [u8; 16] = [0; 16];

fn key_of(key: [u8; 16]) -> Option<[u8; 16]> {
    (key != NO_KEY).then_some(key)
}

/// The envelope of a call for an owner that must already exist.
fn on_behalf_of(id: [u8; 16], key: [u8; 16]) -> Envelope<'static> {
    let owner = Owner { id, lease_ms: 0, keep_ms: 0, has_callers_key: false };
    Envelope { owner: Some(owner), key: key_of(key), ..Envelope::default() }
}
