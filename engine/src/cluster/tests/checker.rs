//! Checks the bootstrap simulation against each host's history, independently of the decision logic
//! under test.

use super::world::{Flags, HOSTS};
use crate::cluster::{Halt, NodeDisk, NodeRecord};
use crate::engine::InitialMember;
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::time::{Duration, Time};
use std::collections::{BTreeMap, BTreeSet};
use wire::peer::{RollCall, RollCallReply};

/// The time within which a member's roll call must arrive at each reachable node that the member
/// lists as a peer.
const HEARD_WITHIN: Duration = Duration::from_millis(480);

/// The situations that the seeds must cover. Without them, the checks would pass vacuously.
pub const ALL_CASES: [&str; 9] = [
    "founded by several",
    "founded implicitly",
    "joined",
    "halted before founding",
    "halted after founding",
    "halted beside a successor",
    "started beside a successor",
    "halted as a copy",
    "started after a move",
];

pub type Coverage = BTreeSet<&'static str>;

/// The checker's record of the history of one data directory.
#[derive(Clone, Default)]
struct DiskFacts {
    cluster: Option<ClusterId>,
    founded_implicitly: bool,
    is_halted: bool,
    /// True if the directory was copied from another host.
    is_copy: bool,
    restored_from: Option<ClusterId>,
}

/// The checker's record of one process since its start.
#[derive(Default)]
struct RunFacts {
    node: Option<NodeId>,
    /// The number of nodes in `--peers`.
    peers: usize,
    /// The time of the last roll call from another cluster that named this node's id.
    called_at: Option<Time>,
    /// The time at which the checker first saw this process serving.
    serving_since: Option<Time>,
    met_successor: bool,
    met_live_member: bool,
    /// Whether a process with the same data directory ran at the old address, once that was asked.
    met_original: Option<bool>,
}

#[derive(Default)]
pub struct Checker {
    disks: [DiskFacts; HOSTS],
    runs: [RunFacts; HOSTS],
    /// `expected[a][b]` is the time since which host `b` should have been sending roll calls to
    /// host `a`. That is the case while `b` is a running member of another cluster, lists `a` as a
    /// peer, and can reach it.
    expected: [BTreeMap<usize, Time>; HOSTS],
    /// The initial members and the engine count of each cluster.
    shapes: BTreeMap<ClusterId, (Vec<Incarnation>, u32)>,
    admitted: BTreeSet<(ClusterId, Incarnation)>,
    pub coverage: Coverage,
}

fn incarnations(initial_members: &[InitialMember]) -> Vec<Incarnation> {
    initial_members.iter().map(|initial_member| initial_member.incarnation).collect()
}

impl Checker {
    pub fn on_wiped(&mut self, host: usize) {
        self.disks[host] = DiskFacts::default();
        self.expected[host].clear();
    }

    pub fn on_restored(&mut self, host: usize, record: &NodeRecord, from: ClusterId) {
        self.shapes.insert(record.cluster, (incarnations(&record.initial_members), record.engines));
        self.disks[host].cluster = Some(record.cluster);
        self.disks[host].restored_from = Some(from);
    }

    pub fn on_copied(&mut self, from: usize, to: usize) {
        self.disks[to] = self.disks[from].clone();
        self.disks[to].is_copy = true;
    }

    pub fn on_identify(&mut self, host: usize, met_original: bool) {
        self.runs[host].met_original = Some(met_original);
    }

    pub fn on_admitted(&mut self, cluster: ClusterId, incarnation: Incarnation) {
        self.admitted.insert((cluster, incarnation));
    }

    pub fn on_start(&mut self, host: usize, flags: &Flags, disk: &NodeDisk) {
        let (node, peers) = (Some(flags.node), flags.peers.len());
        self.runs[host] = RunFacts { node, peers, ..RunFacts::default() };
        // The checker allows a halted node to run again if it has no cluster and is restarted with
        // other nodes in `--peers`. That is the remedy that the halt's error message recommends.
        self.disks[host].is_halted &= disk.record.has_cluster() || peers < 2;
    }

    pub fn on_call(&mut self, now: Time, host: usize, call: &RollCall) {
        let is_foreign = self.disks[host].cluster != Some(ClusterId(call.cluster));
        if is_foreign && self.runs[host].node == Some(NodeId(call.to)) {
            self.runs[host].called_at = Some(now);
        }
    }

    pub fn on_reply(&mut self, host: usize, by: usize, reply: &RollCallReply) {
        let own = self.disks[host].cluster;
        if self.disks[by].cluster == Some(ClusterId(reply.cluster)) {
            self.runs[host].met_successor |= self.disks[by].restored_from == own;
        }
        self.runs[host].met_live_member |=
            Some(ClusterId(reply.cluster)) == own && reply.was_linked != 0;
    }

    pub fn on_saved(&mut self, now: Time, host: usize, record: &NodeRecord) {
        assert_eq!(self.disks[host].cluster, None, "a member's record is replaced");
        if !record.has_cluster() {
            return;
        }
        self.disks[host].cluster = Some(record.cluster);
        let shape = (incarnations(&record.initial_members), record.engines);
        match self.shapes.get(&record.cluster) {
            Some(known) => {
                assert_eq!(*known, shape, "members disagree about initial members or engines");
                let is_admitted = self.admitted.contains(&(record.cluster, record.incarnation));
                let is_initial_member = shape.0.contains(&record.incarnation);
                assert!(is_admitted || is_initial_member, "a node joins that was never admitted");
                self.coverage.insert("joined");
            }
            None => {
                self.on_founded(now, host, &shape.0);
                self.shapes.insert(record.cluster, shape);
            }
        }
    }

    fn on_founded(&mut self, now: Time, host: usize, initial_members: &[Incarnation]) {
        let run = &self.runs[host];
        let is_second = self.shapes.values().any(|(known, _)| known == initial_members);
        assert!(!is_second, "the same data directories found two clusters");
        let was_called = run.called_at.is_some_and(|at| now.since(at) < Duration::from_secs(1));
        assert!(!was_called, "a node founds a cluster just after its old one called it");
        let is_expected =
            self.expected[host].values().any(|since| now.since(*since) > HEARD_WITHIN);
        assert!(run.peers > 1 || !is_expected, "a lone node founds a second cluster unhindered");
        self.disks[host].founded_implicitly = run.peers == 0;
        match run.peers {
            0 => _ = self.coverage.insert("founded implicitly"),
            1 => {}
            _ => _ = self.coverage.insert("founded by several"),
        }
    }

    pub fn on_halted(&mut self, host: usize, halt: Halt) {
        let (disk, run) = (&mut self.disks[host], &self.runs[host]);
        disk.is_halted = true;
        let case = match halt {
            Halt::IdTaken { .. } => {
                assert!(run.called_at.is_some(), "a node halts that nobody called by its id");
                if disk.cluster.is_some() {
                    assert!(disk.founded_implicitly, "a node halts whose cluster was asked for");
                    "halted after founding"
                } else {
                    assert!(run.peers < 2, "a node with peers halts instead of waiting");
                    "halted before founding"
                }
            }
            Halt::Superseded { .. } => {
                assert!(!run.met_live_member, "a restore halts a member of a live cluster");
                "halted beside a successor"
            }
            Halt::Copied => {
                assert_eq!(run.met_original, Some(true), "a node that has moved halts as a copy");
                "halted as a copy"
            }
        };
        self.coverage.insert(case);
    }

    pub fn on_serving(&mut self, host: usize) {
        let run = &self.runs[host];
        assert!(!self.disks[host].is_halted, "a halted node serves");
        if self.disks[host].is_copy {
            assert_eq!(run.met_original, Some(false), "a copy serves beside its original");
            self.coverage.insert("started after a move");
        }
        if run.met_successor {
            assert!(run.met_live_member, "an old node revives a cluster that was restored");
            self.coverage.insert("started beside a successor");
        }
    }

    /// Checks that a cluster founded by accident stops serving. Such a cluster has one node, which
    /// founded it without `--peers` although another cluster still lists that node. The node must
    /// stop within `HEARD_WITHIN` once a member of the other cluster can reach it.
    ///
    /// `hosts` has a pair for each host. The first item is the set of other clusters' members that
    /// list the host as a peer and can reach it. The second is the size of the host's own cluster,
    /// or `None` if the host is not serving.
    pub fn on_step(&mut self, now: Time, hosts: &[(BTreeSet<usize>, Option<usize>)]) {
        for (host, (expected_by, members)) in hosts.iter().enumerate() {
            let since = |by: &usize| (*by, self.expected[host].get(by).copied().unwrap_or(now));
            self.expected[host] = expected_by.iter().map(since).collect();
            if *members != Some(1) || !self.disks[host].founded_implicitly {
                continue;
            }
            let serving_since = *self.runs[host].serving_since.get_or_insert(now);
            let is_overdue = |since: &Time| now.since(serving_since.max(*since)) > HEARD_WITHIN;
            assert!(
                !self.expected[host].values().any(is_overdue),
                "an implicit initial member serves on although its old cluster reaches it"
            );
        }
    }
}
