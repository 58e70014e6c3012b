//! Leader balancing: leadership returns to the preferred replica, and moves away from a stalled disk.
//!
//! The [`placement`](crate::placement) prefers one replica of each shard, so that all nodes lead equally many.
//! After a failure other replicas lead. A leader that is not the preferred replica transfers leadership as soon as the
//! preferred one has kept up for a while; there is no coordinator. A leader whose own disk stalls while the others make
//! progress transfers leadership to the follower with the longest log.
//!
//! # How it works
//!
//! - The delay is the `after` of [`Balance::new`], staggered by shard, so that a node that returns does not get all of
//!   its shards at once. During a transfer, writes wait in the [`stage`](crate::shard::leader::base::stage) for a round
//!   trip.
//! - A follower *keeps up* if it is heard from, is not suspected to be down, is replicating, and lags by at most
//!   [`LAG_BYTES_MAX`]. A lapse shorter than [`LAPSE`] is tolerated. A reordered message causes such a lapse, because
//!   its entries are requested again.
//! - A node at its connection limit is skipped. It is the last choice of a leader that must transfer.
//! - A leader with no free client connection transfers to a follower that keeps up and has room, and otherwise keeps leading.
//!   The clients may fill that node in turn, so the pause between such transfers doubles from [`SHED_PAUSE_MIN`] to [`SHED_PAUSE_MAX`].
//! - The delay doubles each time that this replica transfers the shard, up to 8 times the initial delay, so that a
//!   flapping node does not take the shard with it each time.
//! - A requested transfer goes to the named node if that node is able to lead. Any client may ask repeatedly, so a
//!   request is accepted only [`ASKED_EVERY`] after the election and after the last transfer.
//!
//! # Invariants
//!
//! - One transfer is in progress at a time. It is abandoned after the longest election timeout.

use crate::ids::{Index, NodeId};
use crate::peers::Peers;
use crate::raft::{Progress, Raft};
use crate::time::{Duration, Time};
use alloc::collections::BTreeSet;

/// How long the preferred replica has kept up before a server hands over to it.
pub const BALANCE_AFTER: Duration = Duration::from_secs(5);
/// What a follower may lack for leadership to be handed over to it, in bytes of entries.
const LAG_BYTES_MAX: u64 = 1 << 20;
/// Who could not lead for so long has not kept up.
const LAPSE: Duration = Duration::from_millis(500);
/// How much longer each further group waits.
const STAGGER: Duration = Duration::from_millis(50);
/// So many groups wait differently long.
const STAGGERED: u32 = 16;
/// A leader's disk stands still when nothing that others have became durable for so long.
const DISK_STILL: Duration = Duration::from_secs(1);
/// How long after its election, and after a hand-over that came to nothing, a leader hands over because it is asked.
const ASKED_EVERY: Duration = Duration::from_secs(1);
/// The wait doubles so often.
const DOUBLINGS_MAX: u32 = 3;
/// The first pause after a transfer for lack of client connections.
const SHED_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest such pause. The doubling starts again after twice this time without such a transfer.
const SHED_PAUSE_MAX: Duration = Duration::from_secs(64);

/// Where a group's leadership is to be, as its leader sees it.
#[derive(Debug)]
pub struct Balance {
    preferred: NodeId,
    after: Duration,
    /// How often this replica handed over.
    handed_over: u32,
    /// Since when the preferred replica has kept up, and when it last could lead.
    kept_up: Option<(Time, Time)>,
    /// What is durable here, and since when no more is.
    durable: (Index, Time),
    /// When this replica began to lead, or last handed over.
    led_since: Time,
    /// The time of the last transfer for lack of client connections, and the pause that follows it.
    shed: (Time, Duration),
}

impl Balance {
    /// `preferred` is to lead `group`, once it has kept up for `after`.
    pub fn new(group: u32, preferred: NodeId, after: Duration) -> Balance {
        Balance {
            preferred,
            after: after + STAGGER * (group % STAGGERED),
            handed_over: 0,
            kept_up: None,
            durable: (Index::ZERO, Time::ZERO),
            led_since: Time::ZERO,
            shed: (Time::ZERO, Duration::ZERO),
        }
    }

    /// Another one is to lead.
    pub fn prefer(&mut self, preferred: NodeId) {
        if preferred != self.preferred {
            self.preferred = preferred;
            (self.kept_up, self.handed_over) = (None, 0);
        }
    }

    /// Who is to lead when nothing speaks against it.
    pub fn preferred(&self) -> NodeId {
        self.preferred
    }

    /// This replica begins to lead, or leads no more.
    pub fn begin(&mut self, now: Time) {
        self.clear();
        self.led_since = now;
    }

    /// Whether this replica may hand over because it is asked to. If so, it is taken to do it.
    pub fn may_be_asked(&mut self, now: Time) -> bool {
        let may = now.since(self.led_since) >= ASKED_EVERY;
        if may {
            self.begin(now);
        }
        may
    }

    /// Whether a node could lead at once: it is heard, is not suspected, and has nearly everything.
    pub fn is_able(
        &self,
        now: Time,
        raft: &Raft,
        node: NodeId,
        suspected: &BTreeSet<NodeId>,
    ) -> bool {
        let mut able = raft.successors(now, LAG_BYTES_MAX);
        able.any(|it| it.node == node && !suspected.contains(&node))
    }

    /// Who is to lead after a leader that stops: the preferred one if it could at once, else each able one for some groups.
    /// One with whom it `failed` comes last.
    pub(crate) fn heir(
        &self,
        now: Time,
        raft: &Raft,
        failed: Option<NodeId>,
        peers: &Peers,
    ) -> Option<NodeId> {
        let suspected = &peers.suspected;
        let heard =
            raft.successors(now, u64::MAX).map(|it| it.node).filter(|it| !suspected.contains(it));
        let lot = |node: NodeId| {
            xxhash_rust::xxh64::xxh64(&wire::bytes::u32_bytes(node.0), raft.group().0.into())
        };
        heard.max_by_key(|it| {
            (
                Some(*it) != failed,
                peers.has_room(now, *it),
                self.is_able(now, raft, *it, suspected),
                *it == self.preferred,
                lot(*it),
            )
        })
    }

    fn clear(&mut self) {
        self.kept_up = None;
        self.durable = (Index::ZERO, Time::ZERO);
    }

    /// To whom the leader is to hand over now, if to anybody: never to one of the `suspected`.
    pub(crate) fn successor(
        &mut self,
        now: Time,
        node: NodeId,
        raft: &Raft,
        peers: &Peers,
    ) -> Option<NodeId> {
        let suspected = &peers.suspected;
        if raft.is_handing_over() {
            return None;
        }
        let able = |it: &&Progress| !suspected.contains(&it.node);
        let has_room = |it: &&Progress| able(it) && peers.has_room(now, it.node);
        let mut to = self.away_from_disk(now, raft, able, has_room);
        if peers.is_exhausted && to.is_none() {
            to = self.away_from_clients(now, raft, peers);
        }
        let to = to.or_else(|| self.back(now, node, raft, has_room))?;
        assert!(to != node, "nobody hands over to itself");
        assert!(!suspected.contains(&to), "nor to one that is taken for dead");
        self.clear();
        self.handed_over += 1;
        Some(to)
    }

    fn back(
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
            self.kept_up = self.kept_up.filter(|(_, able)| now.since(*able) < LAPSE);
            return None;
        }
        let since = self.kept_up.map_or(now, |(since, _)| since);
        self.kept_up = Some((since, now));
        let wait = self.after * (1 << self.handed_over.min(DOUBLINGS_MAX));
        (now >= since + wait).then_some(self.preferred)
    }

    #[cold]
    fn away_from_clients(&mut self, now: Time, raft: &Raft, peers: &Peers) -> Option<NodeId> {
        let (passed, pause) = (now.since(self.shed.0), self.shed.1);
        if passed < pause {
            return None;
        }
        let to = self.heir(now, raft, None, peers)?;
        if !peers.has_room(now, to) || !self.is_able(now, raft, to, &peers.suspected) {
            return None;
        }
        let next = if passed < SHED_PAUSE_MAX * 2 { pause * 2 } else { Duration::ZERO };
        self.shed = (now, next.clamp(SHED_PAUSE_MIN, SHED_PAUSE_MAX));
        Some(to)
    }

    fn away_from_disk(
        &mut self,
        now: Time,
        raft: &Raft,
        able: impl Fn(&&Progress) -> bool,
        has_room: impl Fn(&&Progress) -> bool,
    ) -> Option<NodeId> {
        let durable = raft.durable();
        if durable >= raft.commit() || durable != self.durable.0 {
            self.durable = (durable, now);
            return None;
        }
        if now.since(self.durable.1) < DISK_STILL {
            return None;
        }
        let able = raft.successors(now, LAG_BYTES_MAX).filter(able);
        able.max_by_key(|it| (has_room(it), it.matched)).map(|it| it.node)
    }
}
