//! Fault injection: chooses the faults for a seed, and schedules them.

use super::World;
use super::conditions::HEARTBEAT;
use super::events::{Event, Incoming};
use super::workloads::Signal;
use crate::Feature;
use crate::checkers::invariants::Triggers;
use crate::clients::TwoLeaders;
use crate::layout::EngineId;
use engine::ids::GroupId;
use engine::time::{Duration, Time};
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::peer::Snapshot;

/// The event that unblocks all links.
const HEAL: Event = Event::Cut { blocked: Vec::new(), buffers: false };

/// The number of disk losses attempted in a run with membership changes. An attempt is skipped
/// unless the cluster can tolerate the loss at that moment.
const LOSSES_TRIED: u32 = 12;
/// The longest pause of a node, unless its host is suspended.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The time after an election during which clients write to the new leader and read from the
/// deposed one. The deposed leader steps down within this time.
const TWO_LEADERS_FOR: Duration = Duration::from_millis(200);
/// The length of the pause in `pause_leader`. It usually exceeds a follower's election timeout, so
/// a new leader is elected. But it ends just before the paused leader would step down, so that node
/// resumes still believing that it leads.
const LEADER_PAUSE_MILLIS: std::ops::Range<u64> = 240..299;
/// While the node with the slowest clock leads, each commit isolates that node with probability
/// `1 / SLOWEST_ONE_IN`.
const SLOWEST_ONE_IN: u32 = 10;
/// One in this many commits triggers the fault `restart_last_voter`, which tests that a node does
/// not vote right after a restart.
const VOTER_RESTART_ONE_IN: u32 = 40;
/// The time in `restart_last_voter` from cutting the first voter off from the leader to restarting
/// the second voter, in milliseconds. The first voter is requesting votes by then.
const VOTER_RESTART_MILLIS: std::ops::Range<u64> = 160..460;

impl World {
    pub(super) fn schedule_faults(&mut self) {
        let (end, nodes) = (self.options.faulty(), self.nodes.len() as u32);
        let mut at = Duration::from_millis(self.faults.u64(300..1500));
        while at < end {
            let lasts = Duration::from_millis(self.faults.u64(20..1800));
            match self.faults.u32(..18) {
                kind @ 0..=3 => {
                    let node = self.faults.u32(..nodes);
                    // Begin a graceful shutdown first. The crash may interrupt it at any step.
                    if kind == 0 {
                        self.schedule(at - lasts / 100, Event::Resign { node });
                    }
                    self.schedule(at, Event::Crash { node });
                    self.schedule(at + lasts, Event::Start { node });
                }
                4..=5 => {
                    for node in self.all() {
                        self.schedule(at, Event::Crash { node });
                        let late = Duration::from_millis(self.faults.u64(0..300));
                        self.schedule(at + late, Event::Start { node });
                    }
                }
                6..=7 => {
                    let node = self.faults.u32(..nodes);
                    // Sometimes the host is suspended for longer than a session's TTL.
                    let suspended = self.faults.u32(..4) == 0;
                    let lasts = if suspended { lasts * 3 } else { lasts.min(PAUSE_MAX) };
                    self.schedule(at, Event::Pause { node, until: Time(0) + at + lasts });
                }
                8 => self.isolate(at, self.slowest),
                9..=10 => {
                    let isolated = self.faults.u32(..nodes);
                    self.isolate_in_steps(at, isolated);
                }
                11 => {
                    let node = self.faults.u32(..nodes);
                    self.schedule(at, Event::SyncFails { node });
                }
                12 => {
                    let node = self.faults.u32(..nodes);
                    self.schedule(at, Event::Full { node, until: Time(0) + at + lasts });
                }
                _ => {
                    let (blocked, buffers) = (self.cut(), self.faults.bool());
                    self.schedule(at, Event::Cut { blocked, buffers });
                    self.schedule(at + lasts, HEAL);
                }
            }
            let every = self.conditions.fault_every_millis_max;
            at += Duration::from_millis(self.faults.u64(50..every));
        }
        if self.conditions.members_change {
            for _ in 0..LOSSES_TRIED {
                let at = Duration::from_millis(self.membership.u64(1_000..7_000));
                let node = self.membership.u32(..nodes);
                self.schedule(at, Event::LoseDisk { node });
            }
        }
    }

    /// Schedules pauses and link failures that affect a single engine, if nodes run several
    /// engines.
    pub(super) fn schedule_faults_of_engines(&mut self) {
        let (end, nodes, engines) =
            (self.options.faulty(), self.nodes.len() as u32, self.layout.engines);
        if engines == 1 {
            return;
        }
        self.schedule(Duration::from_millis(100), Event::Misdirect);
        let mut at = Duration::from_millis(self.siblings.u64(300..1_000));
        while at < end {
            let (node, engine) = (self.siblings.u32(..nodes), self.siblings.u32(..engines));
            if self.siblings.bool() {
                let lasts = Duration::from_millis(self.siblings.u64(1..500));
                let engine_id = EngineId { node, engine };
                self.schedule(at, Event::Stall { engine_id, until: Time(0) + at + lasts });
            } else {
                let peer = (node + self.siblings.u32(1..nodes)) % nodes;
                self.schedule(at, Event::Relink { engine, nodes: [node, peer] });
            }
            at += Duration::from_millis(self.siblings.u64(50..800));
        }
    }

    /// Injects faults at critical moments. `triggers` says what node `id` did in its last loop
    /// iteration, such as voting or committing. For example, one or all nodes briefly lose power
    /// while a vote is being written, or right after a commit.
    pub(super) fn aim(&mut self, id: u32, triggers: Triggers) {
        if let Some(group) = triggers.elected.filter(|_| self.is_faulty()) {
            self.aim_at_promotion(group, id);
        }
        if !self.conditions.aims || !self.is_faulty() {
            return;
        }
        if let Some(group) = triggers.elected {
            self.use_two_leaders(group, id);
            // Sometimes crash the new leader, just before or after the other nodes learn of its
            // election.
            if self.leader_faults.u32(..5) == 0 {
                self.crash_briefly(id);
            }
        } else if triggers.committed && self.leader_faults.u32(..60) == 0 {
            self.pause_leader(id);
        } else if triggers.committed && self.leader_faults.u32(..200) == 0 {
            self.isolate_in_steps(Duration::ZERO, id);
        } else if triggers.committed
            && id == self.slowest
            && self.leader_faults.u32(..SLOWEST_ONE_IN) == 0
        {
            // Isolate the leader with the slowest clock. Its lease lasts longest in true time, so
            // it is the most likely to overlap with a new leader.
            self.isolate(Duration::ZERO, id);
        }
        let voted = triggers.voted && self.aims.u32(..6) == 0;
        let committed = triggers.committed && self.aims.u32(..150) == 0;
        if voted {
            self.crash_briefly(id);
        } else if committed {
            let nodes = self.nodes.len() as u32;
            let spared = self.aims.u32(..2 * nodes);
            self.all().filter(|node| *node != spared).for_each(|node| self.crash_briefly(node));
        }
        if triggers.committed && self.restart_faults.u32(..VOTER_RESTART_ONE_IN) == 0 {
            self.restart_last_voter();
        }
    }

    /// Sometimes crashes a node that opens a WAL segment, just before or after the high-water mark
    /// is durable.
    pub(super) fn aim_at_opening(&mut self, id: u32) {
        if self.conditions.aims && self.is_faulty() && self.aims.u32(..24) == 0 {
            self.crash_briefly(id);
        }
    }

    /// Sometimes cuts off a leader whose snapshot is about to reach a follower that has unloaded
    /// its state for it. The follower must then reload its own snapshot.
    pub(super) fn aim_at_unloaded(&mut self, from: u32, to: EngineId, frame: &[u8]) {
        if self.host.is_none() || !self.is_faulty() {
            return;
        }

        let Ok(Some(frame)) = wire::split(frame, PEER_FRAME_BYTES_MAX) else { return };
        let has_unloaded = || {
            self.replicas(GroupId(frame.header.shard))
                .any(|(node, it)| node == to.node && it.is_unloaded())
        };
        if frame.header.kind == Snapshot::KIND && has_unloaded() && self.aims.bool() {
            self.isolate(Duration::ZERO, from);
        }
    }

    /// If an old leader has not noticed an election, makes idle clients write to the new leader and
    /// read from the old one.
    fn use_two_leaders(&mut self, group: GroupId, elected: u32) {
        let mut others = self.replicas(group).filter(|(id, _)| *id != elected);
        let Some((deposed, _)) = others.find(|(_, shard)| shard.raft().is_leader()) else { return };
        let Some(shard) = group.0.checked_sub(1) else { return };
        drop(others);
        let until = self.now + TWO_LEADERS_FOR;
        self.signal(Signal::TwoLeaders(TwoLeaders { shard, deposed, elected, until }));
    }

    /// Tests that a leader does not extend its lease with stale heartbeat acknowledgements:
    ///
    /// 1. The leader is paused right after it sends a round of heartbeats.
    /// 2. Once the acknowledgements are in its inbox, it is cut off from its peers, but not from
    ///    clients.
    /// 3. It resumes, and handles the acknowledgements and new requests in one iteration. Another
    ///    node may lead by then.
    fn pause_leader(&mut self, leader: u32) {
        let clock = &self.clocks[leader as usize];
        // Find the time of the next round of heartbeats. All groups of a node send them at
        // multiples of `HEARTBEAT` on the node's clock.
        let every = HEARTBEAT.as_nanos() as u64;
        let round = Time((clock.read(self.now).0 / every + 1) * every);
        let sent = clock.true_time_of(round).since(self.now) + Duration::from_micros(25);
        let lasts = Duration::from_millis(self.leader_faults.u64(LEADER_PAUSE_MILLIS));
        let until = self.now + sent + lasts;
        self.schedule(sent, Event::Pause { node: leader, until });
        let echoed = sent + Duration::from_micros(self.leader_faults.u64(400..4_000));
        let others = self.all().filter(|other| *other != leader);
        let blocked = others.flat_map(|other| [(leader, other), (other, leader)]).collect();
        self.schedule(echoed, Event::Cut { blocked, buffers: false });
        self.schedule(sent + lasts + HEARTBEAT, HEAL);
    }

    pub(super) fn resign(&mut self, node: u32) {
        self.layout
            .engine_ids(node)
            .for_each(|engine_id| self.deliver(engine_id, Incoming::Resign));
    }

    pub(super) fn crash_briefly(&mut self, node: u32) {
        let soon = Duration::from_micros(self.aims.u64(..300));
        let back = Duration::from_micros(self.aims.u64(300..3_000));
        self.schedule(soon, Event::Crash { node });
        self.schedule(soon + back, Event::Start { node });
    }

    /// Cuts a node, ideally a leader, off in two steps: first from one voter, then from the
    /// remaining nodes. Those nodes may restart at the second step. This tests that no new leader
    /// is elected before the old leader's lease ends.
    fn isolate_in_steps(&mut self, at: Duration, isolated: u32) {
        let nodes = self.nodes.len() as u32;
        let first = (isolated + self.faults.u32(1..nodes)) % nodes;
        let others = self.all().filter(|other| *other != isolated && *other != first);
        let others: Vec<u32> = others.collect();
        let both = |a: u32, b: u32| [(a, b), (b, a)];
        let buffers = self.faults.bool();
        self.schedule(at, Event::Cut { blocked: both(isolated, first).to_vec(), buffers });
        let then = at + Duration::from_millis(self.faults.u64(150..500));
        if self.faults.bool() {
            for node in others {
                self.schedule(then, Event::Crash { node });
                self.schedule(then + Duration::from_micros(500), Event::Start { node });
            }
        }
        let blocked = self.all().filter(|other| *other != isolated).flat_map(|o| both(isolated, o));
        let blocked = blocked.collect();
        self.schedule(then, Event::Cut { blocked, buffers });
        let lasts = Duration::from_millis(self.faults.u64(100..600));
        self.schedule(then + lasts, HEAL);
    }

    /// Tests that a node does not vote right after a restart:
    ///
    /// 1. The meta shard's leader A is cut off from voter B. The shard is idle, so B's log stays
    ///    complete, and B keeps requesting votes. Voter C still hears A, and refuses.
    /// 2. C restarts, and is cut off from A. A's lease relies on C's earlier acknowledgement, so C
    ///    must still refuse.
    fn restart_last_voter(&mut self) {
        let replicas = self.replicas(GroupId::META);
        let replicas = replicas.map(|(id, shard)| (id, shard.raft().is_leader()));
        let replicas: Vec<(u32, bool)> = replicas.collect();
        let followers = replicas.iter().filter(|(_, leads)| !leads);
        let others: Vec<u32> = followers.map(|(id, _)| *id).collect();
        let leader = replicas.iter().find(|(_, leads)| *leads).map(|(id, _)| *id);
        let Some(leader) = leader.filter(|_| replicas.len() == 3 && others.len() == 2) else {
            return;
        };
        let engine = self.engine(self.layout.engine_for(leader, GroupId::META));
        if engine.is_none_or(|engine| engine.lease_until(GroupId::META).is_none()) {
            return;
        }
        let first = self.restart_faults.usize(..2);
        let (cut_off, restarted) = (others[first], others[1 - first]);
        let both = |a: u32, b: u32| [(a, b), (b, a)];
        let (blocked, buffers) = (both(leader, cut_off).to_vec(), false);
        self.schedule(Duration::ZERO, Event::Cut { blocked, buffers });
        let then = Duration::from_millis(self.restart_faults.u64(VOTER_RESTART_MILLIS));
        self.schedule(then, Event::Crash { node: restarted });
        self.schedule(then + Duration::from_micros(500), Event::Start { node: restarted });
        let blocked = others.iter().flat_map(|other| both(leader, *other)).collect();
        self.schedule(then, Event::Cut { blocked, buffers });
        self.schedule(then + Duration::from_millis(200), HEAL);
    }

    /// Temporarily cuts a node off from all its peers. The node may be a leader whose slow clock
    /// prolongs its lease.
    pub(super) fn isolate(&mut self, at: Duration, isolated: u32) {
        let others = self.all().filter(|other| *other != isolated);
        let blocked = others.flat_map(|other| [(isolated, other), (other, isolated)]).collect();
        let buffers = self.faults.bool();
        self.schedule(at, Event::Cut { blocked, buffers });
        let lasts = Duration::from_millis(self.faults.u64(200..500));
        self.schedule(at + lasts, HEAL);
    }

    /// Replaces the set of blocked links. Buffered frames then arrive all at once and in order, or
    /// are all lost, as after a reconnect.
    pub(super) fn set_links(&mut self, blocked: Vec<(u32, u32)>, buffers: bool) {
        (self.blocked, self.buffers) = (blocked.into_iter().collect(), buffers);
        let is_lost = self.network.u32(..3) == 0;
        for event in std::mem::take(&mut self.buffered) {
            if !is_lost {
                // Retry the delivery. `on_peer_frame` buffers or drops the frame if its link is
                // still blocked.
                self.schedule(Duration::ZERO, event);
            }
        }
    }

    /// Randomly chooses links to block: all links of one node, only that node's outgoing links, or
    /// an arbitrary set.
    pub(super) fn cut(&mut self) -> Vec<(u32, u32)> {
        let nodes = self.all();
        let all = self.all().flat_map(|a| nodes.clone().map(move |b| (a, b)));
        let all = all.filter(|(a, b)| a != b);
        let isolated = self.faults.u32(..self.nodes.len() as u32);
        match self.faults.u32(..3) {
            0 => all.filter(|(a, b)| *a == isolated || *b == isolated).collect(),
            1 => all.filter(|(a, _)| *a == isolated).collect(),
            _ => all.filter(|_| self.faults.bool()).collect(),
        }
    }

    pub(super) fn stop_faults(&mut self) {
        self.blocked.clear();
        self.buffered.clear();
        // Speed up snapshots so that the clients can finish. Freeing a WAL segment takes a snapshot
        // of every group, and splits create many groups. With the smallest WAL and the slowest
        // snapshots, session renewals alone would fill the WAL faster than it is freed.
        if self.options.has(Feature::Splits) {
            self.conditions.save_millis_max = self.conditions.save_millis_max.min(150);
        }
        // Cancel the faults that are still scheduled, but keep the restarts.
        self.bodies.iter_mut().flatten().for_each(|event| {
            if let Event::Crash { node } | Event::LoseDisk { node } | Event::SyncFails { node } =
                event
            {
                *event = Event::Start { node: *node };
            } else if let Event::Full { until, .. } = event {
                *until = Time(0);
            } else if let Event::Pause { until, .. } | Event::Stall { until, .. } = event {
                *until = Time(0);
            } else if let Event::Cut { blocked, .. } = event {
                blocked.clear();
            }
        });
        for node in &mut self.nodes {
            (node.full_until, node.sync_fails) = (Time(0), false);
            node.slots.iter_mut().for_each(|slot| slot.paused_until = Time(0));
        }
        self.finish_upgrade();
        for node in self.all() {
            self.schedule(Duration::from_millis(1), Event::Start { node });
        }
        self.signal(Signal::FaultsEnded);
    }
}
