//! Proxied sessions: sessions that a gateway, such as the HTTP server, uses on behalf of an
//! application that does not run this library. That application is the session's *owner*, and may
//! use a different gateway for each call.
//!
//! The owner asks any gateway to open the session and to renew it within its TTL, so the session
//! survives the failure of a gateway. `core/protocol/proxied.rs` describes how gateways avoid
//! reusing each other's sequence numbers.

use crate::core::{Numbering, SessionId};
use crate::locks::Owner;
use crate::queues::topic::Topic;
use crate::runtime::call::Op;
use crate::runtime::clock::millis;
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::paging;
use crate::runtime::pending::Pending;
use crate::runtime::text::out_of_range;
use crate::{Cache, Client, Lock};
use std::sync::Arc;
use std::time::Duration;
use wire::Call;
use wire::limits::{SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN};
use wire::message::{CallCancel, LockRelease, LockWatch, SessionClose, SessionOpen};

/// A client that makes calls on behalf of others. Created by [`Client::gateway`].
#[derive(Clone)]
pub struct Gateway {
    handle: Arc<Handle>,
    node: u32,
}

/// A proxied session. Its owner must renew it; this client does not keep it alive. Created by
/// [`Gateway::session`].
#[derive(Clone)]
pub struct ProxiedSession {
    handle: Arc<Handle>,
    id: SessionId,
    /// If set, the session is open only in the shard that owns this name, instead of in all shards.
    only_for: Option<Vec<u8>>,
}

impl Client {
    /// Makes this client a gateway. Gateways may make calls in each other's sessions. Each gateway
    /// needs a distinct `node` id.
    pub fn gateway(&self, node: u32) -> Gateway {
        self.handle.shared().with(|inner, now| inner.read_wall_clock(now, node));
        Gateway { handle: Arc::clone(&self.handle), node }
    }
}

impl Gateway {
    /// Returns a handle to the proxied session with this id, in all shards.
    pub fn session(&self, id: SessionId, numbering: Numbering) -> ProxiedSession {
        let key = self.handle.shared().with(|inner, now| {
            inner.read_wall_clock(now, self.node);
            inner.core.attach_session(now, id, numbering)
        });
        ProxiedSession { handle: self.handle.for_proxied_session(key), id, only_for: None }
    }
}

impl ProxiedSession {
    /// Makes the calls that open, renew and close the session go only to the shard that owns
    /// `name`, instead of to all shards.
    #[must_use]
    pub fn only_for(self, name: &[u8]) -> ProxiedSession {
        ProxiedSession { only_for: Some(name.to_vec()), ..self }
    }

    /// Opens the session, or renews it if it is already open. The session lasts for at least `ttl`
    /// from now. `ttl` must be between 1 s and 10 min.
    ///
    /// The id of a recently ended session is refused with the code `SessionUnknown`.
    pub fn open(&self, ttl: Duration) -> Operation<()> {
        let ttl_ms = millis(ttl);
        if !(SESSION_TTL_MS_MIN..=SESSION_TTL_MS_MAX).contains(&ttl_ms) {
            let what = out_of_range("the session TTL", SESSION_TTL_MS_MIN, SESSION_TTL_MS_MAX, ttl);
            let invalid = Error::Invalid { subject: "open session".into(), what };
            return Operation::new(Pending::failed(invalid));
        }

        self.in_all_shards(&Op::new(SessionOpen { session: self.id, ttl_ms }))
    }

    /// Renews the session for at least its TTL from now. If the session has ended in any shard,
    /// this call closes it in all shards and fails with [`Error::SessionLost`].
    pub fn renew(&self) -> Operation<()> {
        // First check that the session is alive, with a call that has no effect. `SessionOpen`
        // alone would recreate a session that ended so long ago that the shard has forgotten it.
        let liveness = Op::new(CallCancel { call: Call::NONE, waits: 0 });
        let session = self.clone();

        Operation::new(async move {
            let liveness = session.in_all_shards(&liveness).await;
            if let Err(Error::SessionLost { .. }) = liveness {
                // Ignore errors: in any shard where closing fails, the session expires by its TTL.
                let _closed = session.close().await;
            }
            liveness?;

            // An open session keeps its TTL, so the value here is ignored.
            session.open(Duration::from_millis(SESSION_TTL_MS_MIN.into())).await
        })
    }

    /// Closes the session, which releases everything that it holds. Closing an unknown session
    /// succeeds.
    pub fn close(&self) -> Operation<()> {
        self.in_all_shards(&Op::new(SessionClose { session: self.id }))
    }

    /// Returns a builder for acquiring the named lock outside any transaction.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        Lock::new(Arc::clone(&self.handle), name.as_ref().to_vec(), None)
    }

    /// Like `lock`, but within a transaction. Transaction numbers start at 1.
    ///
    /// `begun_ms` is the transaction's start time. In a deadlock, the transaction with the highest
    /// `begun_ms` is refused. A `begun_ms` of 0 declares that the transaction holds at most one
    /// lock.
    pub fn lock_in(&self, name: impl AsRef<[u8]>, transaction: u64, begun_ms: u64) -> Lock {
        let owner = Some(Owner { transaction, begun_ms });
        Lock::new(Arc::clone(&self.handle), name.as_ref().to_vec(), owner)
    }

    /// Checks that the session holds a lock with this fencing token. If it does not, the error is
    /// the one that a release would return.
    pub fn holds(&self, name: impl AsRef<[u8]>, fence: u64) -> Pending<()> {
        let name = name.as_ref();
        let check = LockWatch { session: self.id, fence, waiters_min: u32::MAX, wait_ms: 0, name };
        self.handle.call(Op::new(check), Duration::ZERO, None, |_, outcome| outcome.map(drop))
    }

    /// Releases a lock by its fencing token.
    pub fn release(&self, name: impl AsRef<[u8]>, fence: u64) -> Pending<()> {
        let op = Op::new(LockRelease { call: Call::NONE, fence, name: name.as_ref() });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| outcome.map(drop))
    }

    /// Returns a handle to the named topic. Its unacknowledged deliveries return to the topic when
    /// the session ends.
    pub fn topic(&self, name: impl AsRef<[u8]>) -> Topic {
        Topic::new(Arc::clone(&self.handle), name.as_ref())
    }

    /// Returns a handle to the cache.
    pub fn cache(&self) -> Cache {
        Cache::new(Arc::clone(&self.handle))
    }

    /// Sends a request to all of the session's shards at once. A lost session is reported before
    /// any other failure.
    fn in_all_shards(&self, op: &Op) -> Operation<()> {
        if let Some(name) = &self.only_for {
            let call = self.handle.call_for(op.clone(), name, Duration::ZERO, |_, it| it.map(drop));
            return Operation::new(call);
        }

        let outcomes = paging::in_all_shards(&self.handle, op.clone());
        Operation::new(async move {
            let mut all = Ok(());
            for outcome in outcomes.await {
                match outcome {
                    Err(lost @ Error::SessionLost { .. }) => all = Err(lost),
                    outcome => all = all.and(outcome),
                }
            }
            all
        })
    }
}
