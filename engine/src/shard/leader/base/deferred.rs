//! Deferred replies: large replies that cannot be sent yet.
//!
//! A reply is deferred until its client has read what was sent before, until the unsent output of
//! all connections has shrunk, or until the next loop iteration if this one has used up its output
//! budget.
//!
//! The request is stored instead of the reply. A deferred read has already waited for leadership to
//! be confirmed, so answering it from a later state is still linearizable. Queue messages are
//! looked up again when their reply is sent. Each stored `Item` is therefore small, and the
//! connections' flow-control credit bounds the number of items.

use crate::ids::ConnId;
use crate::machine::Receipts;
use crate::shard::clients::caller::Caller;
use crate::shard::clients::connections::Conns;
use crate::time::Time;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use wire::Kind;

/// The queue messages that a reply is to carry.
#[derive(Clone, Debug)]
pub enum Wanted {
    /// The id and delivery number of the message that a pop request delivers.
    Popped((u64, u32)),
    /// The messages that a receive request delivers.
    Received(Receipts),
    /// The messages of a peek. The field is the body of the peek request, which selects them.
    Peeked(Arc<[u8]>),
}

/// A deferred reply.
#[derive(Debug)]
pub enum Item {
    /// A read that has passed its read barrier, so it only remains to be answered.
    Read {
        /// The sender of the request.
        caller: Caller,
        /// The time at which the caller gives up.
        deadline: Time,
        /// The request's kind.
        kind: Kind,
        /// The request's body.
        body: Box<[u8]>,
    },
    /// A reply with queue messages.
    Messages {
        /// The sender of the request.
        caller: Caller,
        /// The messages to send.
        wanted: Wanted,
    },
}

impl Item {
    fn caller(&self) -> Caller {
        match self {
            Item::Read { caller, .. } | Item::Messages { caller, .. } => *caller,
        }
    }
}

/// The deferred replies of one connection, oldest first.
#[derive(Default)]
struct Backlog {
    items: VecDeque<Item>,
    /// True if the connection is in the `ready` queue.
    listed: bool,
}

/// The deferred replies of one shard, in order for each connection.
#[derive(Default)]
pub struct Deferred {
    /// The backlogs, by the connection's index and generation.
    backlogs: BTreeMap<(u32, u32), Backlog>,
    /// The connections to serve in the next loop iteration.
    ready: VecDeque<ConnId>,
}

fn key_of(conn: ConnId) -> (u32, u32) {
    (conn.index, conn.generation)
}

impl Deferred {
    /// True if no reply is deferred.
    pub fn is_empty(&self) -> bool {
        self.backlogs.is_empty()
    }

    /// True if a connection is to be served in the next loop iteration.
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Defers a reply. If the connection accepts large replies, the reply is retried in the next
    /// loop iteration, because only this iteration's output budget blocked it.
    pub fn put(&mut self, item: Item, conns: &mut Conns) {
        let conn = item.caller().conn;
        self.backlogs.entry(key_of(conn)).or_default().items.push_back(item);
        if conns.accepts_large_replies(conn) {
            self.mark_ready(conn);
        }
    }

    /// Schedules a connection's deferred replies, if it has any, for the next loop iteration.
    pub fn mark_ready(&mut self, conn: ConnId) {
        if let Some(backlog) =
            self.backlogs.get_mut(&key_of(conn)).filter(|backlog| !backlog.listed)
        {
            backlog.listed = true;
            self.ready.push_back(conn);
        }
    }

    /// Marks a connection as ready if it has deferred replies and can accept large replies again.
    /// Checks every connection.
    pub fn mark_all_ready(&mut self, conns: &mut Conns) {
        for (&(index, generation), backlog) in &mut self.backlogs {
            let conn = ConnId { index, generation };
            if !backlog.listed && conns.accepts_large_replies(conn) {
                backlog.listed = true;
                self.ready.push_back(conn);
            }
        }
    }

    /// The number of connections whose replies are to be sent now.
    pub fn ready(&self) -> usize {
        self.ready.len()
    }

    /// Takes the replies of the next ready connection. Return any that cannot be sent with
    /// [`Deferred::put_back`].
    pub fn take_ready(&mut self) -> Option<(ConnId, VecDeque<Item>)> {
        let conn = self.ready.pop_front()?;
        Some((conn, self.backlogs.remove(&key_of(conn))?.items))
    }

    /// Requeues, in order, the replies that could not be sent.
    pub fn put_back(&mut self, conn: ConnId, items: VecDeque<Item>, conns: &mut Conns) {
        assert!(!items.is_empty(), "a connection is listed only for its replies");
        let before = self.backlogs.insert(key_of(conn), Backlog { items, listed: false });
        assert!(before.is_none(), "sending a deferred reply defers no other");
        if conns.accepts_large_replies(conn) {
            self.mark_ready(conn);
        }
    }

    /// Drops the replies of a connection that has closed.
    pub fn forget(&mut self, conn: ConnId) {
        let removed = self.backlogs.remove(&key_of(conn));
        if removed.is_some_and(|backlog| backlog.listed) {
            self.ready.retain(|listed| *listed != conn);
        }
    }

    /// Removes all deferred replies, and calls `each` with every reply's recipient.
    pub fn drain(&mut self, mut each: impl FnMut(Caller)) {
        self.ready.clear();
        while let Some((_, backlog)) = self.backlogs.pop_first() {
            for item in &backlog.items {
                each(item.caller());
            }
        }
    }
}
