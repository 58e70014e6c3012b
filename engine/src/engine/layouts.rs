//! The shard layout as clients see it, and the protection of clients that cannot follow a split.
//!
//! A client follows splits by subscribing with `LayoutFollow`. A client of an older release does
//! not. It keeps the shard count N of its first topology, and ignores the count in later welcomes.
//! Such a client could lose a lock without noticing:
//!
//! 1. Client C holds lock L, which a split moves from shard s to shard s + N.
//! 2. After all splits have ended, C reconnects to the leader of s. It still assumes N shards, so
//!    it renews its session only in s.
//! 3. If s now confirmed C's session, C would rely on L while its session expires in s + N.
//!
//! So a session that existed during a split is confirmed only on connections that follow splits.
//! This applies even to connections that were opened after the split.
//!
//! A client that assumes an outdated shard count is also refused requests that name no lock, queue
//! or key, such as a listing, a watch or a policy. It would send them only to the shards that it
//! knows, and silently miss the names that have moved. The epoch in the request's header shows
//! which shard count the client assumes (see `Engine::epoch`).

use super::Engine;
use crate::effects::Effects;
use crate::ids::{ConnId, SessionId};
use crate::shard::Caller;
use crate::shard::clients::responder::Hint;
use wire::command::Command;
use wire::command::{Op, SessionOp};
use wire::layout::EPOCH_STRIDE;
use wire::message::ShardLayout;
use wire::{Code, Header};

/// The placement epoch of a request that names none.
pub(super) const NO_EPOCH: u64 = 0;

impl Engine {
    /// Returns the placement epoch, a version number of the topology that clients repeat in their
    /// requests. It rises whenever the cluster's nodes change. It also rises by `EPOCH_STRIDE` each
    /// time the shard count doubles, so a request's epoch shows how many shards its client assumes.
    pub(super) fn epoch(&self) -> u64 {
        let doublings = (self.shared.layout.base() / self.shared.bootstrap_shards).ilog2();
        self.meta.epoch() + 1 + u64::from(doublings) * EPOCH_STRIDE
    }

    /// Subscribes a connection to layout changes, and sends it the current layout.
    pub(super) fn on_layout_follow(&mut self, caller: Caller, effects: &mut Effects) {
        self.shared.conns.followers.on_follow(caller.conn, caller.request);
        let layout = ShardLayout::of(self.shared.bootstrap_shards, self.shared.layout);
        self.shared.responder(effects).reply(caller, ShardLayout::KIND, |b| layout.encode(b));
    }

    /// Refuses a request for a shard that does not exist here, or that does not own the name in the
    /// request.
    #[cold]
    pub(super) fn on_misrouted(
        &mut self,
        caller: Caller,
        shard: u32,
        name: Option<&[u8]>,
        effects: &mut Effects,
    ) {
        let layout = self.shared.layout;
        let initial_shards = self.shared.bootstrap_shards;

        // The shard does not own the name now. If it once did, a split has moved the name away.
        let has_ever_owned = |name| layout.descends(initial_shards, wire::name::hash(name), shard);
        let has_moved = name.is_some_and(has_ever_owned);

        // A client may learn of a split's new shard before this engine does.
        let is_yet_to_be_created = (layout.count()..self.meta.target_shards()).contains(&shard);

        let mut responder = self.shared.responder(effects);
        if has_moved {
            responder.shard_was_split(caller);
        } else if is_yet_to_be_created {
            responder.error(caller, Code::Unavailable, Hint::retry(20));
        } else {
            responder.error(caller, Code::WrongShard, Hint::NONE);
        }
    }

    /// True if a request that names no lock, queue or key (such as a listing) would get a
    /// misleading result from the replica at `at`, because the client does not follow splits.
    #[inline(never)]
    pub(super) fn is_outdated_by_split(
        &mut self,
        conn: ConnId,
        header: &Header,
        at: usize,
        command: &Command<'_>,
    ) -> bool {
        match command.op {
            Op::Session(SessionOp::Open { session, principal: None, .. }) => {
                self.shared.conns.followers.on_used(conn);
                !self.may_confirm_session(conn, at, SessionId(session))
            }
            Op::Session(SessionOp::Close { .. } | SessionOp::Cancel { .. }) => false,
            _ => self.misses_split(conn, header.epoch, header.shard),
        }
    }

    /// True if a client still assumes that `shard` owns names that a split has moved away. `epoch`
    /// is the placement epoch in the client's request, or [`NO_EPOCH`].
    pub(super) fn misses_split(&self, conn: ConnId, epoch: u64, shard: u32) -> bool {
        let layout = self.shared.layout;
        let initial_shards = self.shared.bootstrap_shards;
        if layout.count() == initial_shards || shard >= layout.count() {
            return false;
        }

        let modulus = layout.range(shard).modulus;
        self.shared.conns.followers.fixed_count(conn).is_some_and(|welcomed| match epoch {
            NO_EPOCH => welcomed < modulus,
            _ => epoch / EPOCH_STRIDE < u64::from((modulus / initial_shards).ilog2()),
        })
    }

    /// Whether the replica at `at` may tell a connection that a session is alive. It may not if the
    /// session existed during a split and the connection does not follow splits, because that
    /// client does not renew its session in the new shard.
    pub(super) fn may_confirm_session(&self, conn: ConnId, at: usize, session: SessionId) -> bool {
        !self.shards[at].state().has_outlived_split(session)
            || self.shared.conns.followers.fixed_count(conn).is_none()
    }
}
