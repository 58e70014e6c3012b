//! Seeded simulations with lost, duplicated, delayed and reordered messages, power failures,
//! pauses, clock drift and stalled disks. After the faults end, the group must recover quickly.
//!
//! `RAFT_SEEDS=10000` runs more of them, `RAFT_SEED=7` one, `RAFT_TRACE=1` prints what happens.

use super::cluster::{Cluster, Event, MS, Trace, World};
use crate::ids::{Index, NodeId};
use crate::raft::ReadMode;
use crate::raft::{Configuration, Limits, MemberChange, Raft, Suffrage};
use wire::random::Random;

/// Limits that are small enough for a simulation to reach each of them.
const SMALL: Limits = Limits {
    uncommitted_own: 1 << 10,
    uncommitted: 4000,
    log_kept: 1500,
    log_pinned: 6000,
    log_tail: None,
    in_flight: 1200,
    append: 400,
    piece: 700,
    piece_bytes_in_flight: 1500,
    learner_lag: 20,
};

/// The number of additional nodes that may join.
const SPARES: u32 = 2;

fn world(random: u64) -> World {
    let rough = random % 3;
    World {
        latency: (MS / 20, [MS, 5 * MS, 20 * MS][rough as usize]),
        sync: (MS / 10, [MS, 10 * MS, 30 * MS][(random / 3 % 3) as usize]),
        lose: [0, 20, 150][(random / 9 % 3) as usize],
        double: [0, 10, 100][(random / 27 % 3) as usize],
        late: [0, 10, 50][(random / 81 % 3) as usize],
        chunk_bytes: 512,
        limits: SMALL,
        reads: if (random / 243).is_multiple_of(2) { ReadMode::Lease } else { ReadMode::ReadIndex },
        preferred: (random / 486).is_multiple_of(2).then_some(1),
    }
}

struct Simulation {
    cluster: Cluster,
    proposed: u64,
    /// The random number generator for membership changes.
    movers: Random,
    /// Each step attempts a membership change with a probability of 1 / `changes_in`; 0 = never.
    changes_in: u64,
    /// The number of disks that were wiped.
    wiped: u64,
}

impl Simulation {
    fn new(seed: u64) -> Simulation {
        let mut first = Cluster::new(1, seed, World::calm());
        let draw = first.random.draw();
        let size = [3, 3, 5, 1, 3, 5, 2][(draw >> 32) as usize % 7];
        // Two thirds of the seeds change the membership, and half of those do so frequently.
        let changes_in = [0, 40, 8][(seed % 3) as usize];
        let spares = if changes_in > 0 { SPARES } else { 0 };
        let mut cluster = Cluster::with_spares(size, spares, seed, world(draw % 972));
        for id in 1..=size + spares {
            // Make each node's clock run up to 3 % fast or slow.
            let skew = cluster.between((0, 60_000)) as i64 - 30_000;
            cluster.node(NodeId(id)).skew = skew;
            if id <= size {
                cluster.start(NodeId(id));
            }
        }
        let movers = Random::new(seed ^ 0x6d65_6d62_6572_7300);
        Simulation { cluster, proposed: 0, movers, changes_in, wiped: 0 }
    }

    /// Occasionally requests a random membership change from a node that considers itself the
    /// leader.
    fn change(&mut self) {
        if self.changes_in == 0 || !self.movers.draw().is_multiple_of(self.changes_in) {
            return;
        }
        let nodes = self.cluster.nodes.len() as u64;
        let node = NodeId(1 + (self.movers.draw() % nodes) as u32);
        let way = self.movers.draw() % 8;
        let now = self.cluster.now;
        let mut leaders = self.cluster.nodes.iter().filter(|n| {
            n.paused_until <= now && n.raft.as_ref().is_some_and(|raft| raft.is_leader())
        });
        let Some(at) = leaders.next().map(|n| n.id).filter(|_| way > 0) else {
            return self.wipe_if_removed(node);
        };
        let incarnation = self.cluster.incarnation(node);
        let suffrage = self.cluster.raft(at).configuration().member(node).map(|m| m.suffrage);
        let change = match (suffrage, way) {
            (None, _) => MemberChange::AddLearner { node, incarnation },
            (Some(Suffrage::Learner), 0..=5) => MemberChange::Promote { node, incarnation },
            (Some(Suffrage::Learner), _) => MemberChange::Remove { node, incarnation },
            // Removals are rarer than additions, so that the group does not shrink away.
            (Some(Suffrage::Voter), 0..=4) => MemberChange::Remove { node, incarnation },
            (Some(Suffrage::Voter), _) => return,
        };
        if matches!(change, MemberChange::AddLearner { .. }) && !self.cluster.runs(node) {
            self.cluster.start(node);
        }
        let _ = self.cluster.change(at, change);
        let run_id = self.cluster.node(at).run_id;
        self.cluster.schedule(0, Event::Flush { node: at, run_id });
    }

    /// Wipes a replica if its removal is committed.
    fn wipe_if_removed(&mut self, node: NodeId) {
        let members = &self.cluster.checker.members.1;
        let removed = !members.has_replica(node, self.cluster.incarnation(node));
        if removed && *members != Configuration::UNKNOWN && self.cluster.runs(node) {
            self.cluster.wipe(node);
            self.wiped += 1;
        }
    }

    fn any(&mut self) -> NodeId {
        let size = self.cluster.nodes.len() as u64;
        NodeId(1 + (self.cluster.random.draw() % size) as u32)
    }

    fn fault(&mut self) {
        let (a, b) = (self.any(), self.any());
        match self.cluster.random.draw() % 14 {
            0 | 1 if self.cluster.runs(a) => self.cluster.crash(a),
            2..=4 if !self.cluster.runs(a) => self.cluster.start(a),
            5 if a != b => {
                self.cluster.cut.push((a, b));
                if self.cluster.happens_with(500) {
                    self.cluster.cut.push((b, a));
                    self.cluster.link_down(a, b);
                }
            }
            6 => {
                let cut = core::mem::take(&mut self.cluster.cut);
                for (a, b) in cut {
                    self.cluster.link_up(a, b);
                }
            }
            7 => {
                let pause = self.cluster.between((MS, 700 * MS));
                let until = self.cluster.now + pause;
                self.cluster.node(a).paused_until = until;
            }
            8 => self.cluster.node(a).stalled ^= true,
            9 => self.cluster.snapshot(a),
            10 if a != b => self.cluster.step(a, |raft, now, out| raft.transfer(now, b, out)),
            // Try to provoke a stale lease read: isolate the leader while its lease may still be
            // valid. To tempt the other nodes into an early election, first either start a
            // leadership transfer, or restart them so that they forget the leader's last heartbeat.
            12 | 13 => {
                let leads = |r: &Raft| r.is_leader();
                let led = self.cluster.nodes.iter().find(|n| n.raft.as_ref().is_some_and(leads));
                let Some(leader) = led.map(|n| n.id) else { return };
                let others = (1..=self.cluster.nodes.len() as u32).map(NodeId);
                let others: Vec<NodeId> = others.filter(|n| *n != leader).collect();
                if self.cluster.happens_with(500) && b != leader {
                    self.cluster.turn(leader, |raft, now, out| raft.transfer(now, b, out));
                } else {
                    for other in &others {
                        if self.cluster.runs(*other) {
                            self.cluster.crash(*other);
                        }
                        self.cluster.start(*other);
                    }
                }
                for other in &others {
                    self.cluster.cut.extend([(leader, *other), (*other, leader)]);
                }
            }
            // All nodes lose power at once.
            11 if self.cluster.happens_with(100) => {
                for id in (1..=self.cluster.nodes.len() as u32).map(NodeId) {
                    if self.cluster.runs(id) {
                        self.cluster.crash(id);
                    }
                }
            }
            _ => {}
        }
    }

    /// Performs a random client operation on a random node.
    fn client(&mut self) {
        let id = self.any();
        let paused = self.cluster.node(id).paused_until > self.cluster.now;
        if paused || !self.cluster.runs(id) {
            return;
        }
        if self.cluster.happens_with(400) {
            // Read on every node, to reach any that still considers itself the leader.
            for at in (1..=self.cluster.nodes.len() as u32).map(NodeId) {
                let paused = self.cluster.node(at).paused_until > self.cluster.now;
                if !paused && self.cluster.runs(at) {
                    self.cluster.read(at);
                    let run_id = self.cluster.node(at).run_id;
                    self.cluster.schedule(0, Event::Flush { node: at, run_id });
                }
            }
        } else {
            for _ in 0..self.cluster.between((1, 4)) {
                self.proposed += 1;
                let length = self.cluster.between((8, 90)) as usize;
                let mut payload = vec![0; length];
                payload[..8].copy_from_slice(&self.proposed.to_le_bytes());
                let _ = self.cluster.propose(id, &payload);
            }
        }
        let run_id = self.cluster.node(id).run_id;
        self.cluster.schedule(0, Event::Flush { node: id, run_id });
    }

    fn rough(&mut self, ms: u64) {
        let until = self.cluster.now + ms * MS;
        while self.cluster.now < until {
            let next = self.cluster.now + self.cluster.between((MS / 10, 5 * MS));
            while self.cluster.next(next) {}
            self.client();
            self.change();
            if self.cluster.happens_with(40) {
                self.fault();
            }
        }
    }

    /// Ends all faults.
    fn calm(&mut self) {
        let world = World { limits: SMALL, reads: self.cluster.world.reads, ..World::calm() };
        self.cluster.world = world;
        self.cluster.cut.clear();
        let size = self.cluster.nodes.len() as u32;
        for id in (1..=size).map(NodeId) {
            self.cluster.node(id).paused_until = 0;
            self.cluster.node(id).stalled = false;
            if !self.cluster.runs(id) {
                self.cluster.start(id);
            }
            self.cluster.begin_sync(id);
        }
        for a in (1..=size).map(NodeId) {
            for b in (a.0 + 1..=size).map(NodeId) {
                self.cluster.link_up(a, b);
            }
        }
    }

    /// Checks that within a bounded time there is one leader, and that a proposal is committed and
    /// reaches all members.
    fn recovers(&mut self, seed: u64) {
        self.cluster.run(1500);
        let leaders: Vec<NodeId> = self
            .cluster
            .nodes
            .iter()
            .filter(|n| n.raft.as_ref().is_some_and(|r| r.is_leader()))
            .map(|n| n.id)
            .collect();
        assert_eq!(leaders.len(), 1, "seed {seed}: leaders {leaders:?} after the faults ended");
        let leader = leaders[0];
        let last = self.cluster.propose(leader, b"the last").expect("it takes proposals");
        let read = self.cluster.read(leader);
        let run_id = self.cluster.node(leader).run_id;
        self.cluster.schedule(0, Event::Flush { node: leader, run_id });
        self.cluster.run(500);
        let leads = self.cluster.raft(leader);
        let members = leads.configuration().clone();
        assert_eq!(leads.change_in_flight(), None, "seed {seed}: a change is not committed");
        let machine = self.cluster.node(leader).machine;
        for node in &self.cluster.nodes {
            if !members.has_replica(node.id, self.cluster.incarnation(node.id)) {
                continue;
            }
            let raft = node.raft.as_ref().expect("it runs");
            assert_eq!(*raft.configuration(), members, "seed {seed}: {} has others", node.id);
            assert_eq!(raft.leader(), Some(leader), "seed {seed}: {} follows", node.id);
            assert!(raft.commit() >= last, "seed {seed}: {} lags {read:?}", node.id);
            assert_eq!(node.machine, machine, "seed {seed}");
            assert!(node.reads.is_empty(), "seed {seed}: a read was not answered");
        }
    }
}

fn simulate(seed: u64) -> Simulation {
    let mut simulation = Simulation::new(seed);
    if std::env::var("RAFT_TRACE").is_ok() {
        simulation.cluster.trace = Trace::Print;
    }
    simulation.rough(2500);
    simulation.calm();
    simulation.recovers(seed);
    // Run a second round of faults, starting from the state that the first round left.
    let rough = world(seed.wrapping_mul(31) % 972);
    simulation.cluster.world = rough;
    simulation.rough(1500);
    simulation.calm();
    simulation.recovers(seed);
    simulation
}

#[test]
fn nothing_committed_is_lost_and_all_is_well_after_the_faults() {
    let only = std::env::var("RAFT_SEED").ok().and_then(|s| s.parse().ok());
    let count = std::env::var("RAFT_SEEDS").ok().and_then(|s| s.parse().ok()).unwrap_or(300);
    let (mut elections, mut installed, mut committed, mut by_lease, mut by_index) = (0, 0, 0, 0, 0);
    let (mut changes, mut wiped) = (0, 0);
    for seed in 0..count {
        if only.is_some_and(|o: u64| o != seed) {
            continue;
        }
        let done = std::panic::catch_unwind(|| simulate(seed));
        let done = done.unwrap_or_else(|_| panic!("seed {seed}: run again with RAFT_SEED={seed}"));
        let checker = &done.cluster.checker;
        elections += checker.elections;
        installed += checker.snapshots_installed;
        by_lease += checker.reads_by_lease;
        by_index += checker.reads_by_index;
        committed += checker.commit().0;
        changes += checker.changes;
        wiped += done.wiped;
        assert!(checker.commit() > Index::ZERO);
    }
    if only.is_none() && count >= 300 {
        // Check that the runs exercised elections, snapshots, both read modes, commits and
        // membership changes. Otherwise they would prove nothing.
        assert!(elections > 2 * count && installed > count / 3, "{elections} {installed}");
        assert!(by_lease > 10 * count && by_index > 10 * count, "{by_lease} {by_index}");
        assert!(committed > 100 * count, "{committed}");
        assert!(changes > 5 * count && wiped > count / 3, "{changes} {wiped}");
    }
    println!("elections {elections} installed {installed} committed {committed}");
    println!("reads by lease {by_lease}, by index {by_index}");
    println!("changes {changes} wiped {wiped}");
}
