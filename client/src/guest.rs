//! For gateways: calls in sessions whose owners keep no client, and may come to another gateway each time.
//!
//! The owner has its session opened, and renewed within its time to live. It lives on when a gateway dies. How gateways keep their
//! calls apart is told in `core/guests.rs`.

use crate::call::Op;
use crate::clock::millis;
use crate::core::{Numbering, SessionId};
use crate::error::Error;
use crate::handle::Handle;
use crate::pending::Pending;
use crate::several::Several;
use crate::topic::Topic;
use crate::transaction::Owner;
use crate::{Cache, Client, Lock};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use wire::Call;
use wire::limits::{SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN};
use wire::message::{CallCancel, LockRelease, LockWatch, SessionClose, SessionOpen};

/// A client that serves others. Made by [`Client::gateway`].
#[derive(Clone)]
pub struct Gateway {
    handle: Arc<Handle>,
    node: u32,
}

/// A session that somebody else keeps alive. Made by [`Gateway::guest`].
#[derive(Clone)]
pub struct Guest {
    handle: Arc<Handle>,
    id: SessionId,
    /// Where it is open.
    shards: Range<u32>,
}

impl Client {
    /// From now on other gateways may call in this client's session, and it in theirs. Each has a `node` of its own.
    pub fn gateway(&self, node: u32) -> Gateway {
        self.handle.shared().with(|inner, now| inner.read_calendar(now, node));
        Gateway { handle: Arc::clone(&self.handle), node }
    }
}

impl Gateway {
    /// The session of this id, in all shards.
    pub fn guest(&self, id: SessionId, numbering: Numbering) -> Guest {
        let key = self.handle.shared().with(|inner, now| {
            inner.read_calendar(now, self.node);
            inner.core.host(now, id, numbering)
        });
        Guest { handle: self.handle.for_guest(key), id, shards: 0..self.handle.shards() }
    }
}

impl Guest {
    /// It is opened, renewed and closed only in the shard of this name.
    #[must_use]
    pub fn only_for(self, name: &[u8]) -> Guest {
        let shard = wire::name::shard(name, self.handle.shards());
        Guest { shards: shard..shard + 1, ..self }
    }

    /// Opens the session. It lives for `ttl` from now on at least: 1 s to 10 min. One that is open is renewed.
    ///
    /// The id of a session that ended lately is refused with the code `SessionUnknown`.
    pub fn open(&self, ttl: Duration) -> Several<()> {
        let (session, ttl_ms) = (self.id, millis(ttl));
        if !(SESSION_TTL_MS_MIN..=SESSION_TTL_MS_MAX).contains(&ttl_ms) {
            let what = format!("a session lives 1 s to 10 min after a renewal, not {ttl_ms} ms");
            return Several::new(Pending::failed(Error::Invalid {
                subject: "open session".into(),
                what,
            }));
        }
        self.everywhere(&Op::new(SessionOpen { session, ttl_ms }))
    }

    /// The session lives for its time to live from now on at least. If it has ended in any shard, it is closed in all, and the error
    /// is [`Error::SessionLost`].
    pub fn renew(&self) -> Several<()> {
        // An opening alone would make a session anew whose end is forgotten. This call does nothing, and only in one that lives.
        let (lives, guest) = (Op::new(CallCancel { call: Call::NONE, waits: 0 }), self.clone());
        Several::new(async move {
            let lives = guest.everywhere(&lives).await;
            if let Err(Error::SessionLost { .. }) = lives {
                // Where that fails, it ends by its time.
                let _closed = guest.close().await;
            }
            lives?;
            // It keeps the time to live that it has.
            guest.open(Duration::from_millis(SESSION_TTL_MS_MIN.into())).await
        })
    }

    /// Ends the session: what it holds is free. One that is not there has ended already.
    pub fn close(&self) -> Several<()> {
        self.everywhere(&Op::new(SessionClose { session: self.id }))
    }

    /// The lock of this name. Each guard is by itself.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        Lock::new(Arc::clone(&self.handle), name.as_ref().to_vec(), None)
    }

    /// The same, to be held by the transaction of a number, from 1. Of those that wait for each other the one is refused with the
    /// highest `begun_ms`; 0 says that it holds one lock at most.
    pub fn lock_in(&self, name: impl AsRef<[u8]>, transaction: u64, begun_ms: u64) -> Lock {
        let owner = Some(Owner { transaction, begun_ms });
        Lock::new(Arc::clone(&self.handle), name.as_ref().to_vec(), owner)
    }

    /// Whether the session holds a lock under a fence. If not, the error is what a release would have.
    pub fn holds(&self, name: impl AsRef<[u8]>, fence: u64) -> Pending<()> {
        let (session, name) = (self.id, name.as_ref());
        let look = LockWatch { session, fence, waiters_min: u32::MAX, wait_ms: 0, name };
        self.handle.call(Op::new(look), Duration::ZERO, None, |_, outcome| outcome.map(drop))
    }

    /// Releases a lock.
    pub fn release(&self, name: impl AsRef<[u8]>, fence: u64) -> Pending<()> {
        let op = Op::new(LockRelease { call: Call::NONE, fence, name: name.as_ref() });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| outcome.map(drop))
    }

    /// The topic of this name. What it delivers goes back when the session ends.
    pub fn topic(&self, name: impl AsRef<[u8]>) -> Topic {
        Topic::new(Arc::clone(&self.handle), name.as_ref())
    }

    /// The cache.
    pub fn cache(&self) -> Cache {
        Cache::new(Arc::clone(&self.handle))
    }

    /// Asks all its shards at once. An end of the session is told before any other failure.
    fn everywhere(&self, op: &Op) -> Several<()> {
        let ask =
            |shard| self.handle.call_shard(op.clone(), shard, Duration::ZERO, |_, it| it.map(drop));
        let calls: Vec<_> = self.shards.clone().map(ask).collect();
        Several::new(async move {
            let mut all = Ok(());
            for call in calls {
                match call.await {
                    Err(lost @ Error::SessionLost { .. }) => all = Err(lost),
                    outcome => all = all.and(outcome),
                }
            }
            all
        })
    }
}
