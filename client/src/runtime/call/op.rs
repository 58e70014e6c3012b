//! An encoded request, and the conditions that a write can carry.

use crate::core::gateway::Behalf;
use std::fmt;
use std::ops::Range;
use wire::message::{self, LockGuarded, LockRequest};
use wire::request::Facts;
use wire::{Call, Kind, Request, batch};

/// The initial capacity of a request's body. Most requests fit, and so need one allocation.
const BODY_BYTES: usize = 256;

/// A request to a shard, encoded once. What makes a call exactly-once is written into it whenever it is sent.
#[derive(Clone)]
pub(crate) struct Op {
    facts: &'static Facts,
    pub(super) body: Vec<u8>,
    /// The place of its name in the body. It is kept, as the wait is, to save decoding the body.
    name: Option<Range<u32>>,
    pub(super) wait_ms: u32,
    pub(super) awaits_level: bool,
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
