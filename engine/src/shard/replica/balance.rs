//! Leader balancing: leadership returns to the preferred replica, and moves away from a stalled
//! disk.
//!
//! The [`placement`](crate::placement) prefers one replica of each shard, so that all nodes lead
//! equally many. After a failure other replicas lead. A leader that is not the preferred replica
//! transfers leadership as soon as the preferred one has kept up for a while; there is no
//! coordinator. A leader whose own disk stalls while its followers make progress transfers
//! leadership to the follower with the longest log.
//!
//! # How it works
//!
//! - The preferred replica must keep up for a delay, the `after` argument of [`Balance::new`]. The
//!   delay varies by shard, so that a node that returns does not get all of its shards at once.
//!   During a transfer, writes wait in the [`stage`](crate::shard::leader::base::stage) for a round
//!   trip.
//! - A follower *keeps up* if it is heard from, is not suspected to be down, is replicating, and
//!   lags by at most [`LAG_BYTES_MAX`]. A lapse shorter than [`LAPSE`] is tolerated. A reordered
//!   message causes such a lapse, because its entries are requested again.
//! - Balancing never transfers to a node that is at its connection limit. A leader that must
//!   transfer chooses such a node only as a last resort.
//! - A leader with no free client connection transfers to a follower that keeps up and has room,
//!   and otherwise keeps leading. The clients may fill that node too, and make leadership bounce
//!   between nodes. So the pause between such transfers doubles from [`OFFLOAD_PAUSE_MIN`] to
//!   [`OFFLOAD_PAUSE_MAX`].
//! - The `after` delay doubles each time that this replica transfers leadership, up to 8 times its
//!   initial value. So a preferred node that keeps failing gets the leadership back less often, and
//!   causes fewer elections.
//! - A requested transfer goes to the named node if that node is able to lead. Any client may ask
//!   repeatedly, so a request is refused within [`REQUEST_INTERVAL`] of the election or of the last
//!   accepted request.
//!
//! # Invariants
//!
//! - One transfer is in progress at a time. It is abandoned after the longest election timeout.

use crate::ids::{Index, NodeId};
use crate::peers::Peers;
use crate::raft::{Progress, Raft};
use crate::time::{Duration, Time};
use alloc::collections::BTreeSet;

/// The time for which the preferred leader must stay caught up with the log before leadership is
/// transferred to it.
pub const BALANCE_AFTER: Duration = Duration::from_secs(5);
/// The maximum replication lag of a leadership transfer's target, in bytes of log entries.
const LAG_BYTES_MAX: u64 = 1 << 20;
/// The longest time for which the preferred replica may fall behind or be silent, and still count
/// as keeping up. After a longer lapse, the delay before leadership is transferred to it starts
/// again.
const LAPSE: Duration = Duration::from_millis(500);
/// The extra balancing delay for each successive shard number, so that shards do not all transfer
/// leadership at once.
const STAGGER: Duration = Duration::from_millis(50);
/// The number of distinct balancing delays: a shard waits `STAGGER` times its group number modulo
/// this.
const STAGGERED: u32 = 16;
/// A leader's disk counts as stalled if it is behind the commit index and makes no progress for
/// this long.
const DISK_STALLED_AFTER: Duration = Duration::from_secs(1);
/// The minimum time after an election, or after the last accepted transfer request, before a client
/// may request a leadership transfer.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of times that the balancing delay doubles after repeated transfers.
const DOUBLINGS_MAX: u32 = 3;
/// The initial minimum interval between leadership transfers that are caused by the node running
/// out of client connections.
const OFFLOAD_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest pause between leadership transfers caused by the connection limit. The pause doubles
/// from `OFFLOAD_PAUSE_MIN` up to this value, and is reset after `2 * OFFLOAD_PAUSE_MAX` without
/// such a transfer.
const OFFLOAD_PAUSE_MAX: Duration = Duration::from_secs(64);

/// The state that a leader uses to decide when to transfer leadership, and to which replica.
#[derive(Debug)]
pub struct Balance {
    preferred: NodeId,
    after: Duration,
    /// The number of leadership transfers that this replica has started for balancing.
    transfers: u32,
    kept_up: Option<KeptUp>,
    /// This replica's durable log index.
    durable: Index,
    /// The time since which `durable` has been stalled.
    stalled_since: Time,
    /// The time of this replica's election, or of the last leadership transfer that a client
    /// requested.
    led_since: Time,
    /// The time of the last leadership transfer caused by this node's connection limit.
    offloaded_at: Time,
    /// The pause before the next such transfer.
    offload_pause: Duration,
}

/// The period for which the preferred leader has kept up with the log.
#[derive(Clone, Copy, Debug)]
struct KeptUp {
    since: Time,
    /// The time at which it was last seen able to lead.
    seen_at: Time,
}

impl Balance {
    /// Creates the state for moving the leadership of `group` to `preferred`, once that node has
    /// kept up with the log for `after`.
    pub fn new(group: u32, preferred: NodeId, after: Duration) -> Balance {
        Balance {
            preferred,
            after: after + STAGGER * (group % STAGGERED),
            transfers: 0,
            kept_up: None,
            durable: Index::ZERO,
            stalled_since: Time::ZERO,
            led_since: Time::ZERO,
            offloaded_at: Time::ZERO,
            offload_pause: Duration::ZERO,
        }
    }

    /// Sets the preferred leader.
    pub fn prefer(&mut self, preferred: NodeId) {
        if preferred != self.preferred {
            self.preferred = preferred;
            self.kept_up = None;
            self.transfers = 0;
        }
    }

    /// The preferred leader.
    pub fn preferred(&self) -> NodeId {
        self.preferred
    }

    /// Resets the timers after a change of role.
    pub fn begin(&mut self, now: Time) {
        self.reset_observations();
        self.led_since = now;
    }

    /// Returns true if a client's request for a leadership transfer is allowed now. If so, further
    /// requests are refused for `REQUEST_INTERVAL`.
    pub fn admit_requested_transfer(&mut self, now: Time) -> bool {
        let may = now.since(self.led_since) >= REQUEST_INTERVAL;
        if may {
            self.begin(now);
        }
        may
    }

    /// Returns true if a node could take over as leader now: it is responding, is not suspected to
    /// be down, and has nearly the whole log.
    pub fn can_take_over(
        &self,
        now: Time,
        raft: &Raft,
        node: NodeId,
        suspected: &BTreeSet<NodeId>,
    ) -> bool {
        let mut able = raft.successors(now, LAG_BYTES_MAX);
        able.any(|it| it.node == node && !suspected.contains(&node))
    }

    /// Chooses the target of a leadership transfer, among the responsive followers that are not
    /// suspected to be down. The criteria, from most to least important, are:
    ///
    /// - The node is not `failed`, the target of an earlier transfer that failed.
    /// - It has room for more client connections.
    /// - It has nearly the whole log.
    /// - It is the preferred leader.
    ///
    /// Ties are broken by a hash of the node and the group, which spreads the shards over the
    /// nodes.
    pub(crate) fn best_transferee(
        &self,
        now: Time,
        raft: &Raft,
        failed: Option<NodeId>,
        peers: &Peers,
    ) -> Option<NodeId> {
        let suspected = &peers.suspected;
        let any_lag = u64::MAX;
        let responsive = raft.successors(now, any_lag).map(|follower| follower.node);
        let candidates = responsive.filter(|node| !suspected.contains(node));
        let tie_breaker = |node: NodeId| {
            xxhash_rust::xxh64::xxh64(&wire::bytes::u32_bytes(node.0), raft.group().0.into())
        };

        candidates.max_by_key(|&node| {
            (
                Some(node) != failed,
                peers.has_room(now, node),
                self.can_take_over(now, raft, node, suspected),
                node == self.preferred,
                tie_breaker(node),
            )
        })
    }

    /// Forgets how long the preferred leader has kept up, and how long the disk has stalled.
    fn reset_observations(&mut self) {
        self.kept_up = None;
        self.durable = Index::ZERO;
        self.stalled_since = Time::ZERO;
    }

    /// Returns the node to which the leader should transfer leadership now, if any. A node
    /// suspected to be down is never chosen.
    pub(crate) fn due_transferee(
        &mut self,
        now: Time,
        node: NodeId,
        raft: &Raft,
        peers: &Peers,
    ) -> Option<NodeId> {
        let suspected = &peers.suspected;
        if raft.is_transferring() {
            return None;
        }

        let is_up = |it: &&Progress| !suspected.contains(&it.node);
        let has_room = |it: &&Progress| is_up(it) && peers.has_room(now, it.node);

        // Leadership moves for one of three reasons, and the first that yields a target wins.
        let lacks_client_slots = peers.is_exhausted;
        let to = if let Some(to) = self.target_if_disk_stalled(now, raft, is_up, has_room) {
            to
        } else if lacks_client_slots
            && let Some(to) = self.target_to_offload_clients(now, raft, peers)
        {
            to
        } else {
            self.target_to_restore_preferred(now, node, raft, has_room)?
        };
        assert!(to != node, "nobody hands over to itself");
        assert!(!suspected.contains(&to), "the target is not suspected to be down");

        self.reset_observations();

        // Each transfer lengthens the delay before leadership next goes to the preferred leader.
        self.transfers += 1;
        Some(to)
    }

    fn target_to_restore_preferred(
        &mut self,
        now: Time,
        node: NodeId,
        raft: &Raft,
        able: impl Fn(&&Progress) -> bool,
    ) -> Option<NodeId> {
        if self.preferred == node {
            return None;
        }

        let mut able = raft.successors(now, LAG_BYTES_MAX).filter(able);
        if !able.any(|it| it.node == self.preferred) {
            self.kept_up = self.kept_up.filter(|kept_up| now.since(kept_up.seen_at) < LAPSE);
            return None;
        }

        let since = self.kept_up.map_or(now, |kept_up| kept_up.since);
        self.kept_up = Some(KeptUp { since, seen_at: now });
        let wait = self.after * (1 << self.transfers.min(DOUBLINGS_MAX));
        (now >= since + wait).then_some(self.preferred)
    }

    #[cold]
    fn target_to_offload_clients(
        &mut self,
        now: Time,
        raft: &Raft,
        peers: &Peers,
    ) -> Option<NodeId> {
        let passed = now.since(self.offloaded_at);
        let pause = self.offload_pause;
        if passed < pause {
            return None;
        }

        let to = self.best_transferee(now, raft, None, peers)?;
        if !peers.has_room(now, to) || !self.can_take_over(now, raft, to, &peers.suspected) {
            return None;
        }

        // Double the pause, or start over if the last such transfer was long ago.
        let next = if passed < OFFLOAD_PAUSE_MAX * 2 { pause * 2 } else { Duration::ZERO };
        self.offloaded_at = now;
        self.offload_pause = next.clamp(OFFLOAD_PAUSE_MIN, OFFLOAD_PAUSE_MAX);
        Some(to)
    }

    fn target_if_disk_stalled(
        &mut self,
        now: Time,
        raft: &Raft,
        able: impl Fn(&&Progress) -> bool,
        has_room: impl Fn(&&Progress) -> bool,
    ) -> Option<NodeId> {
        let durable = raft.durable();
        if durable >= raft.commit() || durable != self.durable {
            self.durable = durable;
            self.stalled_since = now;
            return None;
        }
        if now.since(self.stalled_since) < DISK_STALLED_AFTER {
            return None;
        }

        let able = raft.successors(now, LAG_BYTES_MAX).filter(able);
        able.max_by_key(|it| (has_room(it), it.matched)).map(|it| it.node)
    }
}
