//! An encoded request, and the conditions that a write can carry.

use super::buffer::Buffer;
use crate::core::gateway::Behalf;
use std::fmt;
use std::ops::Range;
use wire::message::{self, LockGuarded, LockRequest};
use wire::request::Facts;
use wire::{Call, Kind, Request, batch};

/// A request to a shard, encoded once. The session and sequence number are filled in for each
/// attempt.
#[derive(Clone)]
pub(crate) struct Op {
    facts: &'static Facts,
    pub(in crate::runtime) body: Buffer,
    /// The byte range of the request's name in the body. It is stored, like `wait_ms`, to avoid
    /// decoding the body.
    name: Option<Range<u32>>,
    pub(super) wait_ms: u32,
    pub(super) awaits_level: bool,
}

/// The lock that guards a write, and the holder's fencing token.
#[derive(Clone, Debug)]
pub(crate) struct Guard {
    pub lock: Vec<u8>,
    pub fence: u64,
}

/// The precondition of a cache write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Expect {
    Anything,
    Absent,
    Version(u64),
}

impl Expect {
    /// Converts the precondition to the values of a request's `expect` and `version` fields.
    pub fn wire(self) -> (message::Expect, u64) {
        match self {
            Expect::Anything => (message::Expect::Any, 0),
            Expect::Absent => (message::Expect::Absent, 0),
            Expect::Version(version) => (message::Expect::Version, version),
        }
    }
}

impl Op {
    /// Encodes a request. Its `call` field is ignored.
    pub fn new<'a>(request: impl Into<Request<'a>>) -> Op {
        let request = request.into();
        let mut body = Buffer::new();
        request.encode(&mut body);
        let name = request.name().map(|name| locate(name, &body, request.facts().kind()));
        Op { facts: request.facts(), body, name, wait_ms: request.wait_ms(), awaits_level: true }
    }

    /// Makes the request fail without retries if it needs a higher feature level than the cluster
    /// has.
    pub fn without_level_retries(self) -> Op {
        Op { awaits_level: false, ..self }
    }

    /// Makes the request conditional on a lock being held with a fencing token.
    pub fn guarded(self, guard: Option<&Guard>) -> Op {
        let Some(Guard { lock, fence }) = guard else { return self };
        let kind = self.facts.kind().0;
        Op::new(LockGuarded {
            call: Call::NONE,
            fence: *fence,
            kind,
            name: lock,
            request: &self.body,
        })
    }

    /// Adds the owner or idempotency key in `behalf` to the request. A gateway, such as the HTTP
    /// API, uses this for requests that it makes on behalf of its callers. A request that needs
    /// neither is returned unchanged.
    pub fn on_behalf(self, behalf: Behalf) -> Op {
        let rewritten = behalf.rewrite(&self.request(), &mut Vec::new()).map(Op::new);
        rewritten.unwrap_or(self)
    }

    /// Appends the request to the encoded writes of a batch.
    pub fn put_into(&self, writes: &mut Vec<u8>) {
        batch::put(self.facts.kind(), &self.body, writes);
    }

    /// Returns the static properties of the request's kind.
    pub fn facts(&self) -> &'static Facts {
        self.facts
    }

    /// Returns the request's static properties and body. For a `LockGuarded` request, returns those
    /// of the enclosed write.
    fn write(&self) -> (&'static Facts, &[u8]) {
        if self.facts.kind() != LockGuarded::KIND {
            return (self.facts, &self.body);
        }
        let Request::Lock(LockRequest::LockGuarded(guarded)) = self.request() else {
            unreachable!("it has that kind")
        };
        (Request::facts_of(Kind(guarded.kind)).expect("it was encoded here"), guarded.request)
    }

    /// Returns whether the request releases a lock or a message. For a `LockGuarded` request,
    /// checks the enclosed write.
    pub fn gives_back(&self) -> bool {
        let (facts, _) = self.write();
        facts.gives_back
    }

    /// Returns the size of the request's value, in bytes.
    pub fn value_bytes(&self) -> usize {
        let (facts, body) = self.write();
        let request = Request::read(facts.kind(), body).expect("it was encoded here");
        body.len() - facts.message.fixed - request.name().map_or(0, <[u8]>::len)
    }

    /// Decodes the request.
    pub fn request(&self) -> Request<'_> {
        Request::read(self.facts.kind(), &self.body).expect("it was encoded here")
    }

    /// Returns the name that determines the shard.
    #[inline]
    pub fn name(&self) -> &[u8] {
        self.name.as_ref().map_or(&[], |at| &self.body[at.start as usize..at.end as usize])
    }

    /// Returns whether the request's name, if it has one, is within the limits.
    #[inline]
    pub fn has_valid_name(&self) -> bool {
        self.name.is_none() || wire::name::is_valid(self.name())
    }

    /// Returns the size of the name and payload, in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.body.len() - self.facts.message.fixed
    }

    /// Appends the message body to `out`, with `call` filled in.
    pub fn encode(&self, call: Call, out: &mut Vec<u8>) {
        let begin = out.len();
        out.extend_from_slice(&self.body);
        if self.facts.is_call {
            call.stamp(self.facts, &mut out[begin..]);
        }
    }
}

/// Returns the byte range of a request's name within its body. Most requests begin with their name.
fn locate(name: &[u8], body: &[u8], kind: Kind) -> Range<u32> {
    let start = if body.starts_with(name) {
        0
    } else {
        let decoded = Request::read(kind, body).ok().and_then(|it| it.name());
        decoded.expect("it was encoded here").as_ptr().addr() - body.as_ptr().addr()
    };

    // Saturating is harmless: a body whose offsets exceed `u32` is refused before it is sent.
    let narrow = |at: usize| u32::try_from(at).unwrap_or(u32::MAX);
    narrow(start)..narrow(start + name.len())
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.request() {
            Request::Cache(message::CacheRequest::CacheOnce(once)) => {
                Request::read(Kind(once.kind), once.request).expect("it was encoded here").fmt(f)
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
