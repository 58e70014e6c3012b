//! A call's reply, in a form that owns its data.

use super::op::Op;
use super::session::SharedLease;
use crate::core::{Reply, SessionLease};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use bytes::Bytes;
use std::sync::Arc;
use wire::message::{
    CacheApply, CacheChanges, CacheCopy, CacheExecute, CacheLines, CacheNews, CachePolicies,
    CacheRows, CacheState, HistoryReport, LockNotice, LockPast, LockRows, LockState, QueueRows,
};

/// The result of a call.
pub(crate) type Outcome = Result<Answer, Error>;

/// The content of a reply: the owned form of [`Reply`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum OwnedReply {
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
    /// Validated rows of lock history, and the age of the oldest history retained.
    History {
        report: HistoryReport,
        reaches_ms: u64,
        rows: Bytes,
    },
    /// Validated rows of a listing or a read. For a listing, `cursor` is the position of the next
    /// page. For a read, it is a watermark: a replica that has reached it has applied all writes
    /// that preceded the read.
    Rows {
        cursor: u64,
        rows: Bytes,
    },
    /// The results of cache operations of which one lacked room, and the text that names the limit.
    Explained {
        rows: Bytes,
        explanation: Box<str>,
    },
    /// A cache entry, with the time for which a near cache may keep it.
    Cacheable {
        version: u64,
        keep_ms: u64,
        value: Bytes,
    },
    /// Invalidations for a near cache, with the fields of [`CacheNews`].
    Invalidations {
        tenure: u64,
        lease_ms: u32,
        last: u64,
        keys: Bytes,
    },
    KeyState(Box<CacheState>),
    /// The result of a wait that has no reply data: the client has received its first topology, or
    /// a timer has fired.
    Ready,
}

impl OwnedReply {
    /// Converts the borrowed reply to `op`, which was decoded from `body`. `keep` turns a slice of
    /// the frame into owned bytes.
    pub fn of(
        op: &Op,
        reply: Reply<'_>,
        body: &[u8],
        keep: impl FnOnce(&[u8]) -> Bytes,
    ) -> OwnedReply {
        let is_list = || matches!(op.facts().kind(), CacheApply::KIND | CacheExecute::KIND);
        match reply {
            Reply::Queue(results) if results.cursor > 0 && is_list() => OwnedReply::Explained {
                explanation: String::from_utf8_lossy(results.explanation_in(body)).into(),
                rows: keep(results.rows),
            },
            Reply::Done { token, .. } => OwnedReply::Token(token),
            Reply::Delivery { id, delivery, priority, payload } => {
                OwnedReply::Delivery { id, delivery, priority, payload: keep(payload) }
            }
            Reply::Value { version, value } => OwnedReply::Value { version, value: keep(value) },
            Reply::Lock(state) => {
                let slices = state.value.len() + state.held.len() + state.line.len();
                let mut encoded = Vec::with_capacity(LockState::FIXED + slices);
                state.encode(&mut encoded);
                OwnedReply::Lock(encoded)
            }
            Reply::Past(LockPast { told: report, reaches_ms, rows }) => {
                OwnedReply::History { report, reaches_ms, rows: keep(rows) }
            }
            Reply::Lines(CacheRows { cursor, rows, .. })
            | Reply::Values(CacheLines { mark: cursor, rows })
            | Reply::Locks(LockRows { cursor, rows, .. })
            | Reply::Queue(QueueRows { cursor, rows })
            | Reply::Changes(CacheChanges { cursor, rows }) => {
                OwnedReply::Rows { cursor, rows: keep(rows) }
            }
            Reply::Copy(CacheCopy { version, keep_ms, value }) => {
                // A near cache counts only the value's own size, so the value must keep no other
                // memory alive.
                OwnedReply::Cacheable { version, keep_ms, value: Bytes::copy_from_slice(value) }
            }
            Reply::News(CacheNews { tenure, lease_ms, last, keys }) => {
                OwnedReply::Invalidations { tenure, lease_ms, last, keys: keep(keys) }
            }
            Reply::Policies(CachePolicies { rows }) => {
                OwnedReply::Rows { cursor: 0, rows: keep(rows) }
            }
            Reply::Line(state) => OwnedReply::KeyState(Box::new(state)),
            Reply::Notice(notice) => OwnedReply::Notice(notice),
        }
    }
}

/// A call's reply.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub reply: OwnedReply,
    /// Present if the call can grant a lock or messages. The box keeps the answers to all other
    /// calls small.
    pub grant: Option<Box<Grant>>,
}

/// The terms of the lock or the messages in a reply: how long they are valid, and how to release
/// them.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    /// The session's lease in the shard.
    pub session_lease: Arc<SharedLease>,
    /// The earliest time at which the server can have made the grant.
    pub granted_at: Moment,
    /// The time at which the reply arrived.
    pub received_at: Moment,
    /// A request that releases the grant, paired with the lease of the holding session. The request
    /// is sent if no caller collects the answer.
    pub undo: Option<(Op, SessionLease)>,
}

impl Answer {
    /// Creates an answer that carries no lock or message grant, for a timer or a notification.
    pub fn without_grant(reply: OwnedReply) -> Answer {
        Answer { reply, grant: None }
    }
}
