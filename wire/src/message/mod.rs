//! The messages exchanged between a client and a node.
//!
//! A *call* is a request with a `call` field, which ensures that a retried request is applied only
//! once (Ongaro, Consensus: Bridging Theory and Practice, section 6.3): `session` identifies the
//! client, and `sequence` numbers the client's calls to one shard, starting at 1. Every call below
//! `answered_below` has been answered, so the shard may discard its reply. At most
//! [`crate::limits::WINDOW_REPLIES_MAX`] calls per session and shard may be open at a time.
//!
//! Kinds below 0x80 are requests, kinds from 0x80 are replies and notifications, and kinds from
//! 0x100 are peer messages ([`crate::peer`]).

mod admin;
mod cache;
mod namespaces;
mod notifications;
mod older_codes;
mod queues;
mod replies;
mod requests;

pub use crate::choices::{
    Eviction, Expect, HistoryReport, HoldStep, LockFilter, LockMode, NearCacheMode, OnFull,
    ReleaseScope, WriteBackAction,
};
pub use notifications::*;
pub use replies::*;
pub use requests::*;

use crate::header::Kind;
use crate::layout::Layout;
use crate::text::Readable;
use core::fmt;

/// Returns whether this kind of request renews a near cache's leases, and therefore has [its own
/// credit](crate::limits::CREDIT_NEAR_FRAMES).
pub fn renews_lease(kind: Kind) -> bool {
    matches!(kind, CacheWriteBack::KIND | CacheFollow::KIND)
}

impl fmt::Display for Request<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.facts().phrase)?;
        match self.name() {
            Some(name) => write!(f, " \"{}\"", name.readable()),
            None => Ok(()),
        }
    }
}

impl<'a> CacheRequest<'a> {
    /// Returns the encoded [operations](crate::cache::ops) of a request that has a list of them.
    #[inline]
    pub fn operations(&self) -> Option<&'a [u8]> {
        match *self {
            CacheRequest::CacheApply(CacheApply { ops, .. })
            | CacheRequest::CacheExecute(CacheExecute { ops, .. })
            | CacheRequest::CacheHold(CacheHold { ops, .. }) => Some(ops),
            _ => None,
        }
    }
}

impl QueueRows<'_> {
    /// Appends the body of a reply whose `rows` are receipts. `explanation` names the limit at
    /// which a cache operation lacked room, or is empty. It precedes the rows, where older clients
    /// do not look, and the cursor is its length.
    #[inline]
    pub fn encode_explained(rows: &[u8], explanation: &str, out: &mut alloc::vec::Vec<u8>) {
        out.extend_from_slice(explanation.as_bytes());
        QueueRows { cursor: explanation.len() as u64, rows }.encode(out);
    }

    /// Returns the explanation in `body`, from which this reply to a list of cache operations was
    /// decoded.
    #[inline]
    pub fn explanation_in<'b>(&self, body: &'b [u8]) -> &'b [u8] {
        body.get(..self.cursor as usize).unwrap_or_default()
    }
}

impl ShardLayout {
    /// Builds the message that describes `layout`, for a cluster that began with `initial_shards`
    /// shards.
    pub fn of(initial_shards: u32, layout: Layout) -> ShardLayout {
        ShardLayout { birth: initial_shards, base: layout.base(), split: layout.split() }
    }

    /// Returns the layout, or `None` if it cannot result from splitting the initial shards.
    pub fn layout(&self) -> Option<Layout> {
        let layout = Layout::new(self.base, self.split)?;
        Layout::new(self.birth, 0)?.leads_to(layout).then_some(layout)
    }
}

impl<'a> From<Error<'a>> for DetailedError<'a> {
    fn from(error: Error<'a>) -> DetailedError<'a> {
        let Error { code, retry_ms, node, engine, text } = error;
        DetailedError { code, retry_ms, node, engine, text, detail: &[] }
    }
}

// Aliases for the names that earlier releases used. See `compat.rs`.
#[doc(hidden)]
pub use self::{
    HistoryReport as Told, LockFilter as Listed, NearCacheMode as Sharing, WriteBackAction as Back,
};
