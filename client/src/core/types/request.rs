//! The requests that the core sends to shards, and their decoded replies. Neither prescribes where
//! the bytes are stored.

use crate::core::SessionId;
use alloc::vec::Vec;
pub use wire::message::LockMode as Mode;
use wire::message::{
    AuthIdentity, CacheChanges, CacheCopy, CacheLines, CacheNews, CachePolicies, CacheRows,
    CacheState, Delivery, Done, LockNotice, LockPast, LockRows, LockState, QueueRows, Value,
};
use wire::request::Facts;
use wire::{Call, Kind, lines, locks, namespaces, past};

/// A request to a shard, kept until it is answered.
///
/// The core knows what each kind means for windows, retries and routes. Where names and payloads are kept is its
/// driver's affair: the client's are its own, the load generator's lie in tables, the simulator's follow from a number.
pub trait ShardRequest: Clone {
    /// What is known of its kind.
    fn facts(&self) -> &'static Facts;
    /// The name that decides the shard.
    fn name(&self) -> &[u8];
    /// How long it asks to wait, in milliseconds.
    fn wait_ms(&self) -> u32;
    /// It is to wait for so long instead.
    fn set_wait_ms(&mut self, wait_ms: u32);
    /// Bytes of its name and of what it brings along.
    fn bytes(&self) -> usize;
    /// Appends the body of its message; `call` is nothing to one that is no call.
    fn encode(&self, call: Call, out: &mut Vec<u8>);
    /// What gives back what an answer gave, if it gave something.
    fn undo(&self, reply: &Reply<'_>) -> Option<Self>;
    /// What ends the wait of another call of the session, by its number.
    fn cancel_call(sequence: u64) -> Self;
    /// What ends a session in a shard.
    fn close_session(session: SessionId) -> Self;

    /// The kind of its message.
    #[inline]
    fn kind(&self) -> Kind {
        self.facts().kind()
    }

    /// Whether any replica may answer it.
    #[inline]
    fn is_for_any_replica(&self) -> bool {
        false
    }

    /// The trace that it belongs to; all zero = none.
    #[inline]
    fn trace(&self) -> [u8; 16] {
        [0; 16]
    }

    /// Whether it is tried again for a while when the cluster has not reached its feature level.
    fn awaits_level(&self) -> bool {
        true
    }

    /// Whether it outlives its caller and its deadline.
    #[inline]
    fn is_owed(&self) -> bool {
        self.facts().gives_back && self.facts().is_call
    }

    /// Reads its answer.
    #[inline]
    fn answer<'f>(&self, kind: Kind, body: &'f [u8]) -> Option<Reply<'f>> {
        if kind == self.facts().answer { Reply::read(kind, body) } else { None }
    }
}

/// What a shard answered; its bytes are the frame's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reply<'f> {
    /// Something was changed.
    Done {
        /// What the call made: a lock's fence, a pushed message's id, a line's version; 0 = nothing.
        token: u64,
        /// The index up to which the shard's log was applied.
        index: u64,
    },
    /// A message.
    Delivery {
        /// Its id.
        id: u64,
        /// How many times it has been delivered.
        delivery: u32,
        /// Its priority.
        priority: u8,
        /// What was pushed.
        payload: &'f [u8],
    },
    /// A cache entry. For an [`AuthIdentity`], the principal's number and its encoded policy.
    Value {
        /// Its version.
        version: u64,
        /// Its value.
        value: &'f [u8],
    },
    /// Who holds a lock and who waits for it. Its rows can be read.
    Lock(LockState<'f>),
    /// What the holder of a lock is told.
    Notice(LockNotice),
    /// Some of a shard's locks. Their rows can be read.
    Locks(LockRows<'f>),
    /// What happened to locks. Its rows can be read.
    Past(LockPast<'f>),
    /// Some of a shard's lines. Their rows can be read.
    Lines(CacheRows<'f>),
    /// What changed of lines. Its rows can be read.
    Changes(CacheChanges<'f>),
    /// A line, perhaps to be kept.
    Copy(CacheCopy<'f>),
    /// Which copies of lines are to be dropped.
    News(CacheNews<'f>),
    /// Lines at one moment. Their rows can be read.
    Values(CacheLines<'f>),
    /// The policies of namespaces. Their rows can be read.
    Policies(CachePolicies<'f>),
    /// How things stand with a line.
    Line(CacheState),
    /// Rows of queues. Only the request says which, so nobody has read them yet.
    Queue(QueueRows<'f>),
}

impl<'f> Reply<'f> {
    /// Reads an answer to a call.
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
                let past = LockPast::decode(body).ok()?;
                past::Rows::read(past.told, past.rows).is_ok().then_some(Reply::Past(past))
            }
            CacheRows::KIND => {
                let page = CacheRows::decode(body).ok()?;
                lines::read_rows(page.rows).is_ok().then_some(Reply::Lines(page))
            }
            CacheChanges::KIND => {
                let changes = CacheChanges::decode(body).ok()?;
                lines::read_changes(changes.rows).is_ok().then_some(Reply::Changes(changes))
            }
            CacheCopy::KIND => CacheCopy::decode(body).ok().map(Reply::Copy),
            CacheNews::KIND => CacheNews::decode(body).ok().map(Reply::News),
            CacheLines::KIND => {
                let read = CacheLines::decode(body).ok()?;
                lines::read_values(read.rows).is_ok().then_some(Reply::Values(read))
            }
            CachePolicies::KIND => {
                let all = CachePolicies::decode(body).ok()?;
                namespaces::read_rows(all.rows).is_ok().then_some(Reply::Policies(all))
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
