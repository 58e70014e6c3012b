//! A call's reply, with bytes of its own.

use super::op::Op;
use super::session::Tenure;
use crate::core::{Reply, SessionLease};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use bytes::Bytes;
use std::sync::Arc;
use wire::message::{
    CacheChanges, CacheCopy, CacheLines, CacheNews, CachePolicies, CacheRows, CacheState,
    LockNotice, LockPast, LockRows, LockState, QueueRows, Told,
};

/// The result of a call.
pub(crate) type Outcome = Result<Answer, Error>;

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
