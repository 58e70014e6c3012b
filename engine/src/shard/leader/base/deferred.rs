//! Large answers that wait: until their client has read what it was sent, until less waits for all clients together, or
//! only for the next turn, since this one has answered enough.
//!
//! A read that waits here was confirmed; it is answered from a later state, which is as good. A delivery is looked up
//! again when its turn comes. So what waits is small, and bounded by the connections' credit.

use crate::ids::ConnId;
use crate::machine::Receipts;
use crate::shard::clients::caller::Caller;
use crate::shard::clients::connections::Conns;
use crate::time::Time;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use wire::Kind;

/// Which messages an answer is to have.
#[derive(Clone, Debug)]
pub enum Wanted {
    /// That of a pop: its id and its delivery.
    Popped((u64, u32)),
    /// Those of a receive.
    Received(Receipts),
    /// Those that a peek shows: the client's bytes.
    Peeked(Arc<[u8]>),
}

/// An answer that waits.
#[derive(Debug)]
pub enum Item {
    /// What a read that was confirmed asks for.
    Read {
        /// Who asked.
        caller: Caller,
        /// When the caller gives up.
        deadline: Time,
        /// The request's kind.
        kind: Kind,
        /// The client's bytes.
        body: Box<[u8]>,
    },
    /// Messages.
    Messages {
        /// Who asked.
        caller: Caller,
        /// Which ones.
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

#[derive(Default)]
struct Backlog {
    items: VecDeque<Item>,
    /// Whether the connection is on the list of those whose turn comes.
    listed: bool,
}

/// All answers of one group that wait.
#[derive(Default)]
pub struct Deferred {
    /// By the connection's index and generation.
    lines: BTreeMap<(u32, u32), Backlog>,
    /// Connections to be answered in the next turn.
    ready: VecDeque<ConnId>,
}

fn key_of(conn: ConnId) -> (u32, u32) {
    (conn.index, conn.generation)
}

impl Deferred {
    /// Whether none waits.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Whether somebody is to be answered in the next turn.
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// An answer waits. It comes with the next turn, if only this one has answered enough.
    pub fn put(&mut self, item: Item, conns: &mut Conns) {
        let conn = item.caller().conn;
        self.lines.entry(key_of(conn)).or_default().items.push_back(item);
        if conns.is_open_to(conn) {
            self.list(conn);
        }
    }

    /// The connection is to be answered in the next turn.
    pub fn list(&mut self, conn: ConnId) {
        if let Some(line) = self.lines.get_mut(&key_of(conn)).filter(|line| !line.listed) {
            line.listed = true;
            self.ready.push_back(conn);
        }
    }

    /// So are all that may be.
    pub fn list_all(&mut self, conns: &mut Conns) {
        for (key, line) in &mut self.lines {
            let conn = ConnId { index: key.0, generation: key.1 };
            if !line.listed && conns.is_open_to(conn) {
                line.listed = true;
                self.ready.push_back(conn);
            }
        }
    }

    /// The number of connections whose replies are to be sent now.
    pub fn ready(&self) -> usize {
        self.ready.len()
    }

    /// Takes the replies of the next ready connection. Those that cannot be sent go back by [`Deferred::put_back`].
    pub fn take_ready(&mut self) -> Option<(ConnId, VecDeque<Item>)> {
        let conn = self.ready.pop_front()?;
        Some((conn, self.lines.remove(&key_of(conn))?.items))
    }

    /// Returns the replies that could not be sent, in their order.
    pub fn put_back(&mut self, conn: ConnId, items: VecDeque<Item>, conns: &mut Conns) {
        assert!(!items.is_empty(), "a connection is listed only for its replies");
        let before = self.lines.insert(key_of(conn), Backlog { items, listed: false });
        assert!(before.is_none(), "sending a deferred reply defers no other");
        if conns.is_open_to(conn) {
            self.list(conn);
        }
    }

    /// The connection is gone: nobody reads what waits for it.
    pub fn forget(&mut self, conn: ConnId) {
        if self.lines.remove(&key_of(conn)).is_some_and(|line| line.listed) {
            self.ready.retain(|listed| *listed != conn);
        }
    }

    /// Takes everything out that waits.
    pub fn drain(&mut self, mut each: impl FnMut(Caller)) {
        self.ready.clear();
        while let Some((_, line)) = self.lines.pop_first() {
            line.items.iter().for_each(|item| each(item.caller()));
        }
    }
}
