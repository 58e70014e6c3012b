//! The requests that the client core sends to shards, and their decoded replies. These types do not
//! dictate where their bytes are stored.

use crate::core::SessionId;
use alloc::vec::Vec;
pub use wire::message::LockMode as Mode;
use wire::message::{
    AuthIdentity, CacheChanges, CacheCopy, CacheLines, CacheNews, CachePolicies, CacheRows,
    CacheState, Delivery, Done, LockNotice, LockPast, LockRows, LockState, QueueRows, Value,
};
use wire::request::Facts;
use wire::{Call, Kind, cache, locks};

/// A request to a shard, kept until it is answered.
///
/// The core knows how each kind affects windows, retries and routing. The driver decides where
/// names and payloads are stored: the client library owns them, the load generator has tables, and
/// the simulator derives them from a number.
pub trait ShardRequest: Clone {
    /// Returns the static properties of the request's kind.
    fn facts(&self) -> &'static Facts;
    /// Returns the name that determines the shard.
    fn name(&self) -> &[u8];
    /// Returns the time for which the request may wait in the shard, in milliseconds.
    fn wait_ms(&self) -> u32;
    /// Sets how long the request may wait at the shard, in milliseconds.
    fn set_wait_ms(&mut self, wait_ms: u32);
    /// Returns the size of the name and payload, in bytes.
    fn bytes(&self) -> usize;
    /// Appends the message body to `out`. A request without a sequence number ignores `call`.
    fn encode(&self, call: Call, out: &mut Vec<u8>);
    /// Returns a request that releases whatever `reply` granted: a lock or messages. Returns `None`
    /// if it granted nothing.
    fn undo(&self, reply: &Reply<'_>) -> Option<Self>;
    /// Builds a request that cancels a waiting call. `sequence` is that call's sequence number in
    /// the session.
    fn cancel_call(sequence: u64) -> Self;
    /// Returns the request that closes a session in a shard.
    fn close_session(session: SessionId) -> Self;

    /// Returns a request whose reply is the grant that this one may have obtained. Only gateways
    /// need it: see [`grant_lookup`](crate::core::gateway::grant_lookup).
    fn grant_lookup(&self) -> Option<Self> {
        None
    }

    /// Returns the message kind.
    #[inline]
    fn kind(&self) -> Kind {
        self.facts().kind()
    }

    /// Returns whether any replica may answer the request.
    #[inline]
    fn is_for_any_replica(&self) -> bool {
        false
    }

    /// Returns the request's trace id; all zeros = none.
    #[inline]
    fn trace(&self) -> [u8; 16] {
        [0; 16]
    }

    /// True if the client should keep retrying this request for a while when the cluster's feature
    /// level is too low for it.
    fn awaits_level(&self) -> bool {
        true
    }

    /// Returns whether the request releases a lock or a message, or cancels a wait. The core
    /// retries these requests even after their deadline, or after the caller has abandoned them.
    #[inline]
    fn is_owed(&self) -> bool {
        self.facts().gives_back && self.facts().is_call
    }

    /// Decodes the reply. Returns `None` if it is malformed or of the wrong kind.
    #[inline]
    fn answer<'f>(&self, kind: Kind, body: &'f [u8]) -> Option<Reply<'f>> {
        if kind == self.facts().answer { Reply::read(kind, body) } else { None }
    }
}

/// A shard's decoded reply, which borrows from its frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reply<'f> {
    /// A write was applied.
    Done {
        /// The result: a lock's fencing token, a pushed message's id or a cache entry's version; 0
        /// = none.
        token: u64,
        /// The shard's applied log index.
        index: u64,
    },
    /// A delivered queue message.
    Delivery {
        /// The message's id.
        id: u64,
        /// The number of deliveries, including this one.
        delivery: u32,
        /// The message's priority.
        priority: u8,
        /// The message's payload.
        payload: &'f [u8],
    },
    /// A cache entry. This variant also carries an [`AuthIdentity`] reply: `version` is then the
    /// principal's number, and `value` its encoded policy.
    Value {
        /// The entry's version.
        version: u64,
        /// The entry's value.
        value: &'f [u8],
    },
    /// A lock's holders and waiters. The rows have already been validated.
    Lock(LockState<'f>),
    /// A notification for a lock's holder.
    Notice(LockNotice),
    /// A page of a shard's locks. The rows have already been validated.
    Locks(LockRows<'f>),
    /// Lock history. The rows have already been validated.
    Past(LockPast<'f>),
    /// A page of a shard's cache entries. The rows have already been validated.
    Lines(CacheRows<'f>),
    /// Changes to cache entries. The rows have already been validated.
    Changes(CacheChanges<'f>),
    /// A cache entry, with the time for which a near cache may keep it.
    Copy(CacheCopy<'f>),
    /// Invalidations for a near cache.
    News(CacheNews<'f>),
    /// A consistent read of several cache entries. The rows have already been validated.
    Values(CacheLines<'f>),
    /// The policies of cache namespaces. The rows have already been validated.
    Policies(CachePolicies<'f>),
    /// The near-cache state of one key.
    Line(CacheState),
    /// Queue rows. Their type depends on the request, so they are not validated yet.
    Queue(QueueRows<'f>),
}

impl<'f> Reply<'f> {
    /// Decodes a reply. Returns `None` if it is malformed or its kind is unknown.
    pub fn read(kind: Kind, body: &'f [u8]) -> Option<Reply<'f>> {
        match kind {
            Done::KIND => {
                let Done { token, index } = Done::decode(body).ok()?;
                Some(Reply::Done { token, index })
            }
            Delivery::KIND => {
                let Delivery { id, delivery, priority, payload } = Delivery::decode(body).ok()?;
                Some(Reply::Delivery { id, delivery, priority, payload })
            }
            Value::KIND => {
                let Value { version, value } = Value::decode(body).ok()?;
                Some(Reply::Value { version, value })
            }
            LockState::KIND => {
                let state = LockState::decode(body).ok()?;
                let rows = [state.held, state.line].map(locks::read_parties);
                rows.iter().all(Result::is_ok).then_some(Reply::Lock(state))
            }
            LockNotice::KIND => LockNotice::decode(body).ok().map(Reply::Notice),
            LockRows::KIND => {
                let page = LockRows::decode(body).ok()?;
                locks::read_rows(page.rows).is_ok().then_some(Reply::Locks(page))
            }
            LockPast::KIND => {
                let report = LockPast::decode(body).ok()?;
                locks::history::Rows::read(report.told, report.rows)
                    .is_ok()
                    .then_some(Reply::Past(report))
            }
            CacheRows::KIND => {
                let page = CacheRows::decode(body).ok()?;
                cache::read_rows(page.rows).is_ok().then_some(Reply::Lines(page))
            }
            CacheChanges::KIND => {
                let changes = CacheChanges::decode(body).ok()?;
                cache::read_changes(changes.rows).is_ok().then_some(Reply::Changes(changes))
            }
            CacheCopy::KIND => CacheCopy::decode(body).ok().map(Reply::Copy),
            CacheNews::KIND => CacheNews::decode(body).ok().map(Reply::News),
            CacheLines::KIND => {
                let read = CacheLines::decode(body).ok()?;
                cache::read_values(read.rows).is_ok().then_some(Reply::Values(read))
            }
            CachePolicies::KIND => {
                let all = CachePolicies::decode(body).ok()?;
                cache::namespaces::read_rows(all.rows).is_ok().then_some(Reply::Policies(all))
            }
            CacheState::KIND => CacheState::decode(body).ok().map(Reply::Line),
            QueueRows::KIND => QueueRows::decode(body).ok().map(Reply::Queue),
            _ => Reply::read_identity(kind, body),
        }
    }

    #[cold]
    fn read_identity(kind: Kind, body: &'f [u8]) -> Option<Reply<'f>> {
        let identity = AuthIdentity::decode(body).ok().filter(|_| kind == AuthIdentity::KIND)?;
        Some(Reply::Value { version: identity.principal.into(), value: identity.policy })
    }
}
