//! Leader balancing: each leader hands its shard to a voter that is clearly better, and otherwise
//! keeps it. There is no coordinator.
//!
//! # How it works
//!
//! Voters are compared by their [`Rank`]. From the gravest criterion to the mildest, a leader
//! should not be sick, not be cordoned, be the one that an operator chose, have all its links, be
//! in the zone for leaders, not be far from a majority, and be the one that the
//! [`placement`](crate::placement) prefers, so that all nodes lead equally many shards.
//!
//! - A leader that is sick, cordoned, far or short of a link moves at once. Those verdicts have
//!   lasted already ([`health`](crate::health)).
//! - For any other gain, the better voter must first keep up for a delay, the `after` argument of
//!   [`Balance::new`]. The delay varies by shard, so that a node that returns does not get all of
//!   its shards at once. It doubles with each transfer, up to 8 times its initial value, so a node
//!   that keeps failing gets the leadership back less often.
//! - A follower *keeps up* if it is heard from, is not suspected to be down, is replicating, and
//!   lags by at most [`LAG_BYTES_MAX`]. A lapse shorter than [`LAPSE`] is tolerated. A reordered
//!   message causes such a lapse, because its entries are requested again.
//! - Balancing never transfers to a node that is at its connection limit. A leader that is sick or
//!   stopping chooses such a node as a last resort.
//! - A leader with no free client connection transfers to a follower that keeps up and has room,
//!   and otherwise keeps leading. The clients may fill that node too, and make leadership bounce
//!   between nodes. So the pause between such transfers doubles from [`OFFLOAD_PAUSE_MIN`] to
//!   [`OFFLOAD_PAUSE_MAX`].
//! - A requested transfer goes to the named node if that node is able to lead. Any client may ask
//!   repeatedly, so a request is refused within [`TRANSFER_INTERVAL`] of the election or of the
//!   last accepted request.
//!
//! # Invariants
//!
//! - One transfer is in progress at a time. Writes wait for it in the
//!   [`stage`](crate::shard::leader::base::stage), and it is abandoned after the longest election
//!   timeout.

use crate::health::{Fitness, Reason};
use crate::ids::{GroupId, NodeId};
use crate::raft::Raft;
use crate::shard::step::Shared;
use crate::time::{Duration, Time};

/// The time for which a better leader must stay caught up with the log before leadership is
/// transferred to it.
pub const BALANCE_AFTER: Duration = Duration::from_secs(5);
/// The interval at which a busy leader looks for a better one.
const REVIEW_EVERY: Duration = Duration::from_millis(20);
/// The maximum replication lag of a leadership transfer's target, in bytes of log entries.
const LAG_BYTES_MAX: u64 = 1 << 20;
/// The longest time for which a better leader may fall behind or be silent, and still count as
/// keeping up. After a longer lapse, the delay before leadership is transferred to it starts again.
const LAPSE: Duration = Duration::from_millis(500);
/// The extra balancing delay for each successive shard number, so that shards do not all transfer
/// leadership at once.
const STAGGER: Duration = Duration::from_millis(50);
/// The number of distinct balancing delays: a shard waits `STAGGER` times its group number modulo
/// this.
const STAGGERED: u32 = 16;
/// The minimum time after an election, or after the last accepted transfer request, before a client
/// may request a leadership transfer. It is also the pause after a transfer that has failed.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of times that the balancing delay doubles after repeated transfers.
const DOUBLINGS_MAX: u32 = 3;
/// The initial minimum interval between leadership transfers that are caused by the node running
/// out of client connections.
const OFFLOAD_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest pause between leadership transfers caused by the connection limit. The pause doubles
/// from `OFFLOAD_PAUSE_MIN` up to this value, and is reset after `2 * OFFLOAD_PAUSE_MAX` without
/// such a transfer.
const OFFLOAD_PAUSE_MAX: Duration = Duration::from_secs(64);

/// A voter's merit as the leader of one shard. The lower rank is better, and an earlier field
/// outweighs all later ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_sick: bool,
    is_cordoned: bool,
    is_not_pinned: bool,
    has_broken_link: bool,
    is_outside_zone: bool,
    is_far: bool,
    is_not_preferred: bool,
}

impl Rank {
    /// True if the node leads badly or against the operator's will, and `other` does not.
    fn must_yield_to(self, other: Rank) -> bool {
        let faults = |it: Rank| (it.is_sick, it.is_cordoned, it.has_broken_link, it.is_far);
        faults(other) < faults(self)
    }
}

/// The state that a leader uses to decide when to transfer leadership, and to which replica.
#[derive(Debug)]
pub struct Balance {
    preferred: NodeId,
    after: Duration,
    /// The number of leadership transfers that this replica has started for balancing.
    transfers: u32,
    kept_up: Option<KeptUp>,
    /// The time of the next review, unless the version of the nodes' fitness changes before.
    review_at: Time,
    reviewed_version: u64,
    /// True if the last review found no voter that runs and would be a better leader.
    is_best: bool,
    /// The earliest time of the next transfer for balancing.
    retry_at: Time,
    /// The time of this replica's election, or of the last leadership transfer that a client
    /// requested.
    led_since: Time,
    /// The time of the last leadership transfer caused by this node's connection limit.
    offloaded_at: Time,
    /// The pause before the next such transfer.
    offload_pause: Duration,
}

/// The period for which a better leader has kept up with the log.
#[derive(Clone, Copy, Debug)]
struct KeptUp {
    node: NodeId,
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
            review_at: Time::ZERO,
            reviewed_version: 0,
            is_best: false,
            retry_at: Time::ZERO,
            led_since: Time::ZERO,
            offloaded_at: Time::ZERO,
            offload_pause: Duration::ZERO,
        }
    }

    /// Sets the preferred leader.
    pub fn prefer(&mut self, preferred: NodeId) {
        if preferred != self.preferred {
            self.preferred = preferred;
            self.transfers = 0;
            self.review_soon();
        }
    }

    /// The preferred leader.
    pub fn preferred(&self) -> NodeId {
        self.preferred
    }

    /// Resets the timers after a change of role.
    pub fn begin(&mut self, now: Time) {
        self.kept_up = None;
        self.retry_at = now;
        self.led_since = now;
        self.review_soon();
    }

    /// Makes the end of this loop iteration review the leadership and the followers.
    pub fn review_soon(&mut self) {
        self.review_at = Time::ZERO;
        self.is_best = false;
    }

    /// True if the leadership and the followers must be reviewed now, in which case the next review
    /// is scheduled.
    #[inline]
    pub(crate) fn begin_review(&mut self, now: Time, fitness: &Fitness) -> bool {
        let is_due = now >= self.review_at || fitness.version() != self.reviewed_version;
        if is_due {
            self.review_at = now + REVIEW_EVERY;
            self.reviewed_version = fitness.version();
        }
        is_due
    }

    /// True if the leader needs no review until a node's fitness or the placement changes.
    pub fn is_settled(&self) -> bool {
        self.is_best
    }

    /// Returns true if a client's request for a leadership transfer is allowed now. If so, further
    /// requests are refused for `TRANSFER_INTERVAL`.
    pub fn admit_requested_transfer(&mut self, now: Time) -> bool {
        let may = now.since(self.led_since) >= TRANSFER_INTERVAL;
        if may {
            self.begin(now);
        }
        may
    }

    /// The reason why `node` leads in place of the preferred one, or `None` if it does not. A pin
    /// counts on the preferred node too.
    pub(crate) fn reason(&self, node: NodeId, raft: &Raft, fitness: &Fitness) -> Option<Reason> {
        if !raft.is_leader() {
            None
        } else if fitness.pin(raft.group()) == Some(node) {
            Some(Reason::Pinned)
        } else {
            (node != self.preferred).then(|| fitness.of(self.preferred).reason())
        }
    }

    fn rank(&self, node: NodeId, group: GroupId, fitness: &Fitness) -> Rank {
        let handicaps = fitness.of(node);
        Rank {
            is_sick: handicaps.ailment.is_some(),
            is_cordoned: handicaps.is_cordoned,
            is_not_pinned: fitness.pin(group) != Some(node),
            has_broken_link: handicaps.has_broken_link,
            is_outside_zone: handicaps.is_outside_zone,
            is_far: handicaps.is_far,
            is_not_preferred: node != self.preferred,
        }
    }

    /// Chooses the target of a leadership transfer, among the responsive followers that are not
    /// suspected to be down. The criteria, from most to least important, are:
    ///
    /// - The node is not `failed`, the target of an earlier transfer that failed.
    /// - It is neither sick nor cordoned.
    /// - It has room for more client connections.
    /// - It has nearly the whole log.
    /// - It has the best [`Rank`].
    ///
    /// Ties are broken by a hash of the node and the group, which spreads the shards over the
    /// nodes.
    pub(crate) fn best_transferee(
        &self,
        now: Time,
        raft: &Raft,
        failed: Option<NodeId>,
        shared: &Shared,
    ) -> Option<NodeId> {
        let any_lag = u64::MAX;
        let responsive = raft.successors(now, any_lag).map(|follower| follower.node);
        let candidates = responsive.filter(|node| !shared.peers.suspected.contains(node));
        let tie_breaker = |node: NodeId| {
            xxhash_rust::xxh64::xxh64(&wire::bytes::u32_bytes(node.0), raft.group().0.into())
        };

        candidates.min_by_key(|&node| {
            (
                Some(node) == failed,
                shared.fitness.of(node).is_last_resort(),
                !shared.peers.has_room(now, node),
                !can_take_over(now, raft, node, shared),
                self.rank(node, raft.group(), &shared.fitness),
                tie_breaker(node),
            )
        })
    }

    /// Returns the node to which the leader `node` should transfer leadership now, if any. A node
    /// suspected to be down is never chosen.
    pub(crate) fn due_transferee(
        &mut self,
        now: Time,
        node: NodeId,
        raft: &Raft,
        shared: &Shared,
    ) -> Option<NodeId> {
        let rank = |node| self.rank(node, raft.group(), &shared.fitness);
        let own = rank(node);

        // A learner counts, because it may become a voter while no node's fitness changes.
        let members = raft.progress().iter().map(|follower| follower.node);
        let mut running =
            members.chain([self.preferred]).filter(|it| !shared.fitness.of(*it).is_down);
        let is_best = running.all(|other| rank(other) >= own);
        self.is_best = is_best;

        let is_content = is_best && !shared.peers.is_exhausted;
        if is_content || raft.is_transferring() || now < self.retry_at {
            return None;
        }

        let Some(to) = self.able_successor(now, own, raft, shared) else {
            self.kept_up.take_if(|kept_up| now.since(kept_up.seen_at) >= LAPSE);
            return None;
        };
        let theirs = self.rank(to, raft.group(), &shared.fitness);

        // A leader that a client has just asked for stays a moment, so that its pin can arrive.
        let may_yield =
            own.is_sick || own.is_cordoned || now.since(self.led_since) >= TRANSFER_INTERVAL;
        let may_offload = shared.peers.is_exhausted && !shared.fitness.of(to).is_last_resort();
        let is_better = theirs < own;
        let is_due = (is_better && may_yield && own.must_yield_to(theirs))
            || (may_offload && self.admit_offload(now))
            || (is_better && self.has_kept_up(now, to));
        if !is_due {
            return None;
        }

        // Each transfer lengthens the delay before leadership next moves for a small gain.
        self.transfers += 1;
        self.kept_up = None;
        self.retry_at = now + raft.quorum_timeout() + TRANSFER_INTERVAL;
        Some(to)
    }

    /// The best follower that could take over now from a leader of rank `own`.
    fn able_successor(&self, now: Time, own: Rank, raft: &Raft, shared: &Shared) -> Option<NodeId> {
        let to = self.best_transferee(now, raft, None, shared)?;
        let has_room = own.is_sick || shared.peers.has_room(now, to);
        (has_room && can_take_over(now, raft, to, shared)).then_some(to)
    }

    /// Notes that a better leader keeps up, and returns true once it has done so for long enough.
    fn has_kept_up(&mut self, now: Time, node: NodeId) -> bool {
        let current = self.kept_up.filter(|it| now.since(it.seen_at) < LAPSE);
        let since = match current {
            Some(kept_up) if kept_up.node == node => kept_up.since,
            // The best voter may be in a lapse, during which the second best does not replace it.
            Some(_) => return false,
            None => now,
        };

        self.kept_up = Some(KeptUp { node, since, seen_at: now });
        now >= since + self.after * (1 << self.transfers.min(DOUBLINGS_MAX))
    }

    /// True if a leader without free client connections may transfer now, in which case the next
    /// such transfer is postponed.
    fn admit_offload(&mut self, now: Time) -> bool {
        let passed = now.since(self.offloaded_at);
        let pause = self.offload_pause;
        if passed < pause {
            return false;
        }

        // Double the pause, or start over if the last such transfer was long ago.
        let next = if passed < OFFLOAD_PAUSE_MAX * 2 { pause * 2 } else { Duration::ZERO };
        self.offloaded_at = now;
        self.offload_pause = next.clamp(OFFLOAD_PAUSE_MIN, OFFLOAD_PAUSE_MAX);
        true
    }
}

/// Returns true if a node could take over as leader now: it is responding, is not suspected to be
/// down, and has nearly the whole log.
pub(crate) fn can_take_over(now: Time, raft: &Raft, node: NodeId, shared: &Shared) -> bool {
    let mut able = raft.successors(now, LAG_BYTES_MAX);
    able.any(|it| it.node == node) && !shared.peers.suspected.contains(&node)
}
