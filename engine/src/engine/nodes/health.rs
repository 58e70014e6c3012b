//! The engine's part in [`health`]: it assesses itself, exchanges the reports with
//! its peers, and lets its shards act on them.

use crate::budget::node::Shortage;
use crate::effects::{Effects, Note};
use crate::engine::Engine;
use crate::health::{self, Ailment, Handicaps, Monitor, Observation, SKEW_MS_MAX, Verdict};
use crate::ids::NodeId;
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use wire::peer;

/// The time for which a wall clock must differ from the majority's before that is reported.
const SKEW_REPORTED_AFTER: Duration = Duration::from_secs(2);
/// The time after a peer's report of a backlog for which a snapshot's next piece counts as delayed.
const BACKLOG_VALID_FOR: Duration = Duration::from_secs(1);

/// The difference between this node's wall clock and the majority's.
#[derive(Clone, Copy)]
pub(in crate::engine) struct Skew {
    since: Time,
    /// The milliseconds by which this node is ahead, once the difference has lasted.
    pub ahead_ms: Option<i64>,
}

impl Engine {
    /// Assesses this engine's health, and acts on any change of its own or a peer's.
    #[cold]
    pub(in crate::engine) fn assess_health(&mut self, now: Time, effects: &mut Effects) {
        self.update_verdict(now, effects, Monitor::assess);
        self.shared.peers.is_report_due = true;

        self.agree_on_wall_clock(now);
        self.review_skew(now, effects);
        self.wait_for_delayed_snapshots(now);
    }

    /// Assesses this engine's health early, because the node's shortage has changed.
    #[cold]
    pub(in crate::engine) fn assess_room(&mut self, now: Time, effects: &mut Effects) {
        self.update_verdict(now, effects, Monitor::assess_room);
    }

    /// Lets the monitor `judge` the facts, and acts on its verdict.
    fn update_verdict(
        &mut self,
        now: Time,
        effects: &mut Effects,
        judge: fn(&mut Monitor, Time, &Observation<'_>),
    ) {
        let own = self.config.node;
        let peers = &self.shared.peers;
        let heard_peers = self.voting_nodes().filter(|node| *node != own && self.is_up(*node));
        let heard =
            Vec::from_iter(heard_peers.map(|node| {
                (peers.round_trip(node), peers.report(node).map(|report| report.vitals))
            }));

        // A suspended shard has a leader, and all of its entries.
        let replicas = || self.shards.awake().map(|shard| &shard.replica);
        let room = &self.shared.rooms.own;
        let seen = Observation {
            voters: self.voting_nodes().count(),
            is_voter: self.voting_nodes().any(|node| node == own),
            heard: &heard,
            is_short: room.shortage != Shortage::NONE,
            is_critical: room.is_critical(),
            has_little_room: room.has_little_room(),
            is_behind: replicas().any(|replica| replica.is_behind(now)),
            lacks_leader: replicas().any(|replica| replica.lacks_leader()),
            has_replica: self.shards.len() > 0,
        };
        let before = self.ailment();
        judge(&mut self.monitor, now, &seen);

        // A new ailment must reach the peers before the shortage that caused it.
        let ailment = self.ailment();
        if ailment != before {
            let vitals = self.monitor.report.message(self.shared.unix_ms(now));
            self.shared.peers.send_vitals(&vitals, effects);
        }
        if ailment != self.noted_ailment && !self.monitor.is_starting(now) {
            self.noted_ailment = ailment;
            effects.notes.push(Note::Health { ailment });
        }

        self.update_fitness(now);
    }

    /// The members that may have voting replicas.
    fn voting_nodes(&self) -> impl Iterator<Item = NodeId> {
        let votes = |node: &NodeId| self.meta.profile(*node).is_none_or(|it| it.is_voting);
        self.meta.members().filter(votes)
    }

    /// Updates the view of all nodes that the shards use, and wakes them if it has changed.
    pub(in crate::engine) fn update_fitness(&mut self, now: Time) {
        let nodes = Vec::from_iter(self.meta.nodes().map(|it| (it.node, self.handicaps(it.node))));
        let pins = &self.meta.leadership().pins;
        let has_changed = self.shared.fitness.update(nodes.into_iter(), pins);
        if !has_changed {
            return;
        }

        let is_reluctant = self.shared.fitness.of(self.config.node).is_last_resort();
        for shard in self.shards.touch_all() {
            shard.replica.set_reluctant(is_reluctant);
        }
        self.wake_at = self.wake_at.min(now);

        // The shortages that count may have changed, and leaders log those in the periodic work.
        self.broadcast_at = self.broadcast_at.min(now);
    }

    fn handicaps(&self, node: NodeId) -> Handicaps {
        let verdict = if node == self.config.node {
            // A node that is still isolated can neither win an election nor hand over. One that has
            // just won is isolated no longer, although its last assessment says so.
            let verdict = self.monitor.report.verdict;
            Verdict { ailment: verdict.ailment.filter(|it| *it != Ailment::Isolated), ..verdict }
        } else {
            self.shared.peers.report(node).map_or(Verdict::default(), |report| report.verdict)
        };

        let zone = &self.meta.settings().leader_zone;
        let is_in_zone = self.meta.profile(node).is_some_and(|profile| profile.zone == *zone);
        Handicaps {
            is_down: !self.is_up(node),
            ailment: verdict.ailment.filter(|it| *it != Ailment::NoLeader),
            is_cordoned: self.meta.leadership().cordoned.contains(&node),
            has_broken_link: verdict.has_broken_link,
            is_outside_zone: !zone.is_empty() && !is_in_zone,
            is_far: verdict.is_far,
        }
    }

    /// Records a peer's report.
    pub(in crate::engine) fn on_vitals(
        &mut self,
        now: Time,
        node: NodeId,
        message: &peer::Vitals,
        effects: &mut Effects,
    ) {
        let before = self.shared.peers.report(node).map(|report| report.verdict);
        self.shared.peers.on_vitals(now, node, message);
        self.shared.links.pace(now, node, &mut effects.peers);

        let verdict = self.shared.peers.report(node).map(|report| report.verdict);
        if verdict != before {
            self.update_fitness(now);
            self.agree_on_wall_clock(now);
        }
    }

    /// Sends the pulses if they are due, with the health report and the links' repeated marks.
    #[inline]
    pub(in crate::engine) fn pulse(&mut self, now: Time, effects: &mut Effects) {
        if now < self.shared.peers.wake_at() {
            return;
        }

        let vitals = self.monitor.report.message(self.shared.unix_ms(now));
        self.shared.peers.pulse(now, &vitals, effects);
        self.shared.links.on_pulse_due(now, &mut effects.peers);
    }

    /// Computes the majority's wall clock from the latest readings.
    pub(in crate::engine) fn agree_on_wall_clock(&mut self, now: Time) {
        let Some(own) = self.shared.wall_clock else { return };
        let peers = self.voting_nodes().filter_map(|node| self.shared.peers.wall_clock(node));
        let agreed = health::majority_clock(now, own, peers, self.shared.majority_clock);
        self.shared.majority_clock = Some(agreed);
    }

    /// Reports a lasting difference between this node's wall clock and the majority's.
    fn review_skew(&mut self, now: Time, effects: &mut Effects) {
        let Some((own, agreed)) = self.shared.wall_clock.zip(self.shared.majority_clock) else {
            return;
        };
        let ahead_ms = own.read(now).wrapping_sub(agreed.read(now)).cast_signed();
        if ahead_ms.unsigned_abs() <= SKEW_MS_MAX {
            self.skew = None;
            return;
        }

        let skew = self.skew.get_or_insert(Skew { since: now, ahead_ms: None });
        if now.since(skew.since) < SKEW_REPORTED_AFTER {
            return;
        }

        // The clock is the whole node's, so only its first engine reports it to the operator.
        let is_new = skew.ahead_ms.replace(ahead_ms).is_none();
        if is_new && self.config.engine == 0 {
            effects.notes.push(Note::ClockSkew { ahead_ms });
        }
    }

    /// Keeps the incoming snapshots whose next pieces wait for the leader's link.
    fn wait_for_delayed_snapshots(&mut self, now: Time) {
        let links = &self.shared.links;
        let is_delayed = |leader| links.has_backlog_from(now, leader, BACKLOG_VALID_FOR);
        let delayed = self.shards.awake().filter(|shard| {
            shard.raft().receiving().is_some() && shard.raft().leader().is_some_and(is_delayed)
        });

        for group in Vec::from_iter(delayed.map(|shard| shard.group())) {
            let at = self.position_of(group).expect("it was just found");
            self.shards.touch(at).replica.on_pieces_delayed(now);
        }
    }

    /// Tells the leaders how large this node's replicas are, if the node is full.
    pub(in crate::engine) fn report_replica_sizes(&self, effects: &mut Effects) {
        if self.monitor.report.verdict.ailment == Some(Ailment::Full) {
            for shard in self.shards.iter() {
                shard.replica.report_size(&mut effects.peers);
            }
        }
    }
}
