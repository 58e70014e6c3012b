//! A call as the runtime stores it: the encoded request (`Op`), the recipient of its outcome
//! (`Errand`), and the reply with bytes of its own (`Answer`).

use super::clock::Moment;
use super::pending::Slot;
use super::session::Tenure;
use crate::core::gateway::{self, Behalf};
use crate::core::{Reply, SessionId, SessionLease, ShardRequest};
use bytes::Bytes;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use wire::message::{
    self, CacheChanges, CacheCopy, CacheLines, CacheNews, CachePolicies, CacheRead, CacheRows,
    CacheState, CallCancel, LockAcquireFor, LockConvert, LockGuarded, LockNotice, LockPast,
    LockRelease, LockRequest, LockResume, LockRows, LockState, QueueNack, QueuePop, QueueReceive,
    QueueRequest, QueueRows, QueueSettle, SessionClose, Told,
};
use wire::queues::{Envelope, Receipt, Row, Settlement};
use wire::request::Facts;
use wire::{Call, Kind, Request, batch};

/// The initial capacity of a request's body. Most requests fit, and so need one allocation.
const BODY_BYTES: usize = 256;

/// A request to a shard, encoded once. What makes a call exactly-once is written into it whenever it is sent.
#[derive(Clone)]
pub(crate) struct Op {
    facts: &'static Facts,
    body: Vec<u8>,
    /// The place of its name in the body. It is kept, as the wait is, to save decoding the body.
    name: Option<Range<u32>>,
    wait_ms: u32,
    awaits_level: bool,
}

/// The lock that a write is done under, and the fence under which it is held.
#[derive(Clone, Debug)]
pub(crate) struct Guard {
    pub lock: Vec<u8>,
    pub fence: u64,
}

/// What a line must be for a write to be done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Expect {
    Anything,
    Absent,
    Version(u64),
}

impl Expect {
    /// As a request says it: the choice, and the version that goes with it.
    pub fn wire(self) -> (message::Expect, u64) {
        match self {
            Expect::Anything => (message::Expect::Any, 0),
            Expect::Absent => (message::Expect::Absent, 0),
            Expect::Version(version) => (message::Expect::Version, version),
        }
    }
}

impl Op {
    /// What a request asks; a call's number is not looked at.
    pub fn new<'a>(request: impl Into<Request<'a>>) -> Op {
        let request = request.into();
        let mut body = Vec::with_capacity(BODY_BYTES);
        request.encode(&mut body);
        let name = request.name().map(|name| locate(name, &body, request.facts().kind()));
        Op { facts: request.facts(), body, name, wait_ms: request.wait_ms(), awaits_level: true }
    }

    /// The same, refused at once by a cluster below its feature level.
    pub fn at_present_level(self) -> Op {
        Op { awaits_level: false, ..self }
    }

    /// The same, done only while a lock is held under a fence.
    pub fn guarded(self, guard: Option<&Guard>) -> Op {
        let Some(Guard { lock, fence }) = guard else { return self };
        let (call, fence, kind) = (Call::NONE, *fence, self.facts.kind().0);
        Op::new(LockGuarded { call, fence, kind, name: lock, request: &self.body })
    }

    /// The same, as a gateway sends it.
    pub fn on_behalf(self, behalf: Behalf) -> Op {
        let rewritten = behalf.rewrite(&self.request(), &mut Vec::new()).map(Op::new);
        rewritten.unwrap_or(self)
    }

    /// Appends it to writes that are done together.
    pub fn put_into(&self, writes: &mut Vec<u8>) {
        batch::put(self.facts.kind(), &self.body, writes);
    }

    /// What is known of its kind.
    pub fn facts(&self) -> &'static Facts {
        self.facts
    }

    /// The write that it is, under a lock or not: what is known of its kind, and its body.
    fn write(&self) -> (&'static Facts, &[u8]) {
        if self.facts.kind() != LockGuarded::KIND {
            return (self.facts, &self.body);
        }
        let Request::Lock(LockRequest::LockGuarded(guarded)) = self.request() else {
            unreachable!("it has that kind")
        };
        (Request::facts_of(Kind(guarded.kind)).expect("it was encoded here"), guarded.request)
    }

    /// Whether it gives something back, under a lock or not.
    pub fn gives_back(&self) -> bool {
        self.write().0.gives_back
    }

    /// Bytes of the value that it brings along.
    pub fn value_bytes(&self) -> usize {
        let (facts, body) = self.write();
        let request = Request::read(facts.kind(), body).expect("it was encoded here");
        body.len() - facts.message.fixed - request.name().map_or(0, <[u8]>::len)
    }

    /// What it asks.
    pub fn request(&self) -> Request<'_> {
        Request::read(self.facts.kind(), &self.body).expect("it was encoded here")
    }

    /// The name that decides the shard.
    pub fn name(&self) -> &[u8] {
        self.name.as_ref().map_or(&[], |at| &self.body[at.start as usize..at.end as usize])
    }

    /// Whether its name, if its kind has one, is within the limits.
    pub fn has_valid_name(&self) -> bool {
        self.name.is_none() || wire::name::is_valid(self.name())
    }

    /// Bytes that it brings along.
    pub fn bytes(&self) -> usize {
        self.body.len() - self.facts.message.fixed
    }

    /// Appends the body of its message.
    pub fn encode(&self, call: Call, out: &mut Vec<u8>) {
        let begin = out.len();
        out.extend_from_slice(&self.body);
        if self.facts.is_call {
            call.stamp(self.facts, &mut out[begin..]);
        }
    }
}

/// Returns the place of a request's name in its body. Most requests begin with their name.
fn locate(name: &[u8], body: &[u8], kind: Kind) -> Range<u32> {
    let start = if body.starts_with(name) {
        0
    } else {
        let decoded = Request::read(kind, body).ok().and_then(|it| it.name());
        decoded.expect("it was encoded here").as_ptr().addr() - body.as_ptr().addr()
    };
    // A body this long is refused before it is sent.
    let narrow = |at: usize| u32::try_from(at).unwrap_or(u32::MAX);
    narrow(start)..narrow(start + name.len())
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.request() {
            Request::Cache(message::CacheRequest::CacheOnce(it)) => {
                Request::read(Kind(it.kind), it.request).expect("it was encoded here").fmt(f)
            }
            request => request.fmt(f),
        }
    }
}

impl fmt::Debug for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.request().fmt(f)
    }
}

/// What is asked, and where its answer is left. The core keeps it.
#[derive(Clone)]
pub(crate) struct Errand {
    pub op: Op,
    pub to: To,
    trace: [u8; 16],
}

impl Errand {
    /// One that this thread asks for: it belongs to the thread's [trace](crate::traced).
    pub fn new(op: Op, to: To) -> Errand {
        Errand { op, to, trace: super::trace::current() }
    }

    /// One that the client makes by itself, on whatever thread: it belongs to no trace.
    pub fn own(op: Op, to: To) -> Errand {
        Errand { op, to, trace: [0; 16] }
    }
}

/// Who is told what a call came to.
#[derive(Clone)]
pub(crate) enum To {
    /// It is the client's own.
    Nobody,
    Caller(Arc<Slot>),
    /// A background task, by its index, with the token that it chose for the call.
    Task {
        task: u32,
        token: u64,
    },
}

impl From<Op> for Errand {
    /// One that nobody waits for.
    fn from(op: Op) -> Errand {
        Errand::own(op, To::Nobody)
    }
}

impl ShardRequest for Errand {
    fn facts(&self) -> &'static Facts {
        self.op.facts()
    }

    fn is_for_any_replica(&self) -> bool {
        self.kind() == CacheRead::KIND
            && CacheRead::decode(&self.op.body).is_ok_and(|read| read.at_least > 0)
    }

    fn trace(&self) -> [u8; 16] {
        self.trace
    }

    fn awaits_level(&self) -> bool {
        self.op.awaits_level
    }

    fn is_owed(&self) -> bool {
        self.op.gives_back() && self.op.facts().is_call
    }

    fn name(&self) -> &[u8] {
        self.op.name()
    }

    fn wait_ms(&self) -> u32 {
        self.op.wait_ms
    }

    fn set_wait_ms(&mut self, to_ms: u32) {
        let mut request = self.op.request();
        request.set_wait_ms(to_ms);
        self.op = Op::new(request);
    }

    fn bytes(&self) -> usize {
        self.op.bytes()
    }

    fn encode(&self, call: Call, out: &mut Vec<u8>) {
        self.op.encode(call, out);
    }

    fn undo(&self, reply: &Reply<'_>) -> Option<Errand> {
        if !self.op.facts.grants {
            return None;
        }
        let call = Call::NONE;
        // A conversion that leaves the fence as it was gave nothing: the guard releases it.
        if let (
            Request::Lock(LockRequest::LockConvert(LockConvert { fence, .. })),
            Reply::Done { token, .. },
        ) = (self.op.request(), reply)
            && fence == *token
        {
            return None;
        }
        let back = match (self.op.request(), *reply) {
            (
                Request::Lock(
                    LockRequest::LockAcquireFor(LockAcquireFor { name, .. })
                    | LockRequest::LockAcquire(message::LockAcquire { name, .. })
                    | LockRequest::LockResume(LockResume { name, .. })
                    | LockRequest::LockConvert(LockConvert { name, .. }),
                ),
                Reply::Done { token: fence, .. },
            ) => Op::new(LockRelease { call, fence, name }),
            (
                Request::Queue(QueueRequest::QueuePop(QueuePop { name, .. })),
                Reply::Delivery { id, delivery, .. },
            ) => Op::new(QueueNack { call, id, delivery, delay_ms: 0, name }),
            (
                Request::Queue(QueueRequest::QueueReceive(QueueReceive { name, .. })),
                Reply::Queue(QueueRows { rows, .. }),
            ) if !rows.is_empty() => {
                let (how, mut receipts) = (Settlement::GiveBack, Vec::new());
                for Envelope { label, .. } in Envelope::each(rows).flatten() {
                    Receipt { id: label.id, number: label.delivery }.write(&mut receipts);
                }
                Op::new(QueueSettle { call, time_ms: 0, how, name, receipts: &receipts })
            }
            (request, reply) => Op::new(gateway::undo(&request, &reply, &mut Vec::new())?),
        };
        Some(back.into())
    }

    fn cancel_call(sequence: u64) -> Errand {
        Op::new(CallCancel { call: Call::NONE, waits: sequence }).into()
    }

    fn close_session(session: SessionId) -> Errand {
        Op::new(SessionClose { session }).into()
    }
}

/// What a call gave.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Given {
    Token(u64),
    Delivery {
        id: u64,
        delivery: u32,
        priority: u8,
        payload: Bytes,
    },
    Value {
        version: u64,
        value: Bytes,
    },
    /// An encoded [`LockState`].
    Lock(Vec<u8>),
    Notice(LockNotice),
    /// What happened to locks: how far back it goes, and rows that can be read.
    Past {
        told: Told,
        reaches_ms: u64,
        rows: Bytes,
    },
    /// Validated rows of a listing or a read, with the cursor of the next page or the read's
    /// watermark.
    Rows {
        cursor: u64,
        rows: Bytes,
    },
    /// A line, perhaps to be kept.
    Copy {
        version: u64,
        keep_ms: u64,
        value: Bytes,
    },
    /// Which copies of lines are to be dropped, as [`CacheNews`] says it.
    News {
        tenure: u64,
        lease_ms: u32,
        last: u64,
        keys: Bytes,
    },
    Line(Box<CacheState>),
    /// The client knows where everything is, or a time is over.
    Ready,
}

impl Given {
    /// What an answer gave. `keep` makes bytes of the answer last.
    pub fn of(reply: Reply<'_>, keep: impl Fn(&[u8]) -> Bytes) -> Given {
        match reply {
            Reply::Done { token, .. } => Given::Token(token),
            Reply::Delivery { id, delivery, priority, payload } => {
                Given::Delivery { id, delivery, priority, payload: keep(payload) }
            }
            Reply::Value { version, value } => Given::Value { version, value: keep(value) },
            Reply::Lock(state) => {
                let slices = state.value.len() + state.held.len() + state.line.len();
                let mut encoded = Vec::with_capacity(LockState::FIXED + slices);
                state.encode(&mut encoded);
                Given::Lock(encoded)
            }
            Reply::Past(LockPast { told, reaches_ms, rows }) => {
                Given::Past { told, reaches_ms, rows: keep(rows) }
            }
            Reply::Lines(CacheRows { cursor, rows, .. })
            | Reply::Values(CacheLines { mark: cursor, rows })
            | Reply::Locks(LockRows { cursor, rows, .. })
            | Reply::Queue(QueueRows { cursor, rows })
            | Reply::Changes(CacheChanges { cursor, rows }) => {
                Given::Rows { cursor, rows: keep(rows) }
            }
            Reply::Copy(CacheCopy { version, keep_ms, value }) => {
                Given::Copy { version, keep_ms, value: keep(value) }
            }
            Reply::News(CacheNews { tenure, lease_ms, last, keys }) => {
                Given::News { tenure, lease_ms, last, keys: keep(keys) }
            }
            Reply::Policies(CachePolicies { rows }) => Given::Rows { cursor: 0, rows: keep(rows) },
            Reply::Line(state) => Given::Line(Box::new(state)),
            Reply::Notice(notice) => Given::Notice(notice),
        }
    }
}

/// A call's answer, and what the caller must know to hold what it was given.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub given: Given,
    /// The session's standing in the shard, for a call that was stamped.
    pub tenure: Option<Arc<Tenure>>,
    /// The earliest that what was granted can have been granted.
    pub granted_at: Moment,
    /// When the answer came.
    pub came_at: Moment,
    /// How to give it back, and by which standing, if nobody takes it.
    pub undo: Option<(Op, SessionLease)>,
}

impl Answer {
    /// What the client tells by itself.
    pub fn of_news(now: Moment, given: Given) -> Answer {
        Answer { given, tenure: None, granted_at: now, came_at: now, undo: None }
    }
}
