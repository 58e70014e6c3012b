//! The principals and names of the security workload, shared by its actors and its checker.
//!
//! Each tenant has a principal, a role and a namespace of the same name.

use wire::Request;
use wire::layout::Layout;
use wire::message::{
    AuthWho, ConnectionRequest, LockRequest, QueueRequest, SessionRequest, ZoneNodes,
};
use wire::request::{Facts, Family};

/// A well-behaved tenant that authenticates with tokens.
pub(crate) const RED: &str = "red";
/// A well-behaved tenant that authenticates with a certificate, or through a gateway. The
/// intruder's name, `gray`, is a prefix of this name on purpose. A permission check that matched
/// namespaces by prefix would let the intruder into this tenant's namespace.
pub(crate) const GREEN: &str = "gray-green";
/// The hostile tenant, which tries to use other tenants' names and sessions.
pub(crate) const INTRUDER: &str = "gray";
/// The tenant that exceeds its quotas.
pub(crate) const GREEDY: &str = "blue";
pub(crate) const TENANTS: [&str; 4] = [RED, GREEN, INTRUDER, GREEDY];

/// The namespace of stored Redis scripts. `Verb::ScriptRun` includes access to it.
pub(crate) const SCRIPTS: &str = "redis-scripts";

/// The final name segment of the locks that only the well-behaved holders may release.
pub(crate) const HELD: &str = "held";
/// The final name segments that generated requests use, besides `HELD`.
pub(crate) const LEAVES: [&str; 2] = ["a.x", "b.x"];
/// The start of the last name segment of the cache counters that test idempotency keys. Different
/// principals send increments under the same idempotency key. Each increments a counter only once,
/// by its own principal id, so a reply with another value shows that it got another principal's
/// result, or that the increment was repeated.
pub(crate) const ONCE: &str = "once";
/// The last byte of the session id of every simulated lock holder (`Holder`).
pub(crate) const HOLDER_MARK: u8 = 0x48;

/// The id of a session or a lease.
pub(crate) type Id = [u8; 16];

/// The maximum number of slots.
const SLOTS_MAX: u32 = 8;

/// Builds names that share a *slot*: a hash tag that keeps them in one shard. After all splits, no
/// two slots share a shard.
#[derive(Clone)]
pub(crate) struct Names {
    tags: Vec<String>,
}

impl Names {
    /// Spreads the slots over the `shards` shards that the cluster has at the end of the run.
    pub(crate) fn new(shards: u32) -> Names {
        let slots = shards.min(SLOTS_MAX);
        let tag = |slot| {
            let mut tags = (0..).map(|nth| format!("{{{nth}}}"));
            tags.find(|tag| wire::name::shard(tag.as_bytes(), shards) == slot * shards / slots)
        };
        Names { tags: (0..slots).filter_map(tag).collect() }
    }

    pub(crate) fn slots(&self) -> u32 {
        self.tags.len() as u32
    }

    /// The shard that has a slot's names in `layout`.
    pub(crate) fn shard(&self, slot: u32, layout: Layout) -> u32 {
        layout.shard(self.tags[slot as usize].as_bytes())
    }

    pub(crate) fn name(&self, tenant: &str, slot: u32, leaf: &str) -> Vec<u8> {
        format!("{tenant}/{}/{leaf}", self.tags[slot as usize]).into_bytes()
    }
}

/// True if this kind of request needs a permission.
pub(crate) fn needs_permission(facts: &Facts) -> bool {
    let is_public = [AuthWho::KIND, ZoneNodes::KIND].contains(&facts.kind());
    !matches!(facts.family, Family::Connection | Family::Session) && !is_public
}

/// The session in which a request is made, or which it opens, closes or renews.
pub(crate) fn own_session(request: &Request<'_>) -> Option<Id> {
    match request {
        Request::Connection(ConnectionRequest::Heartbeat(it)) => Some(it.session),
        Request::Session(SessionRequest::SessionOpen(it)) => Some(it.session),
        Request::Session(SessionRequest::SessionOpenFor(it)) => Some(it.session),
        Request::Session(SessionRequest::SessionClose(it)) => Some(it.session),
        Request::Lock(LockRequest::LockWatch(it)) => Some(it.session),
        _ => request.call().map(|call| call.session),
    }
}

/// Every session or lease that a request names.
pub(crate) fn sessions_of(request: &Request<'_>) -> Vec<Id> {
    let other = match request {
        Request::Session(SessionRequest::OwnerRenew(it)) => Some(it.owner),
        Request::Lock(LockRequest::LockResume(it)) => Some(it.from),
        Request::Lock(LockRequest::LockAcquireAs(it)) => Some(it.owner),
        Request::Lock(LockRequest::LockConvertAs(it)) => Some(it.owner),
        Request::Lock(LockRequest::LockReleaseAs(it)) => Some(it.owner),
        Request::Lock(LockRequest::LockCancelAs(it)) => Some(it.owner),
        Request::Lock(LockRequest::LockListOwned(it)) => Some(it.owner),
        Request::Queue(QueueRequest::QueueReceiveAs(it)) => Some(it.owner),
        Request::Queue(QueueRequest::QueueSettleAs(it)) => Some(it.owner),
        _ => None,
    };
    own_session(request).into_iter().chain(other).collect()
}

/// Encodes a request's body.
pub(crate) fn body_of<'a>(request: impl Into<Request<'a>>) -> Vec<u8> {
    let mut body = Vec::new();
    request.into().encode(&mut body);
    body
}
