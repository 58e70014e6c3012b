//! Discovery: a node without a cluster asks its peers in rounds, until it founds a cluster or is
//! admitted to one.

use super::{Bootstrap, BootstrapAction, PeerAnswer, PeerReport, write_announcement};
use crate::cluster::limits::ENGINES_MAX;
use crate::cluster::roll_call::LISTEN_FOR;
use crate::cluster::{NodeRecord, Origin};
use crate::engine::InitialMember;
use crate::ids::{ClusterId, Incarnation, NodeId, RestoreMark};
use crate::time::{Duration, Time};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use wire::Code;
use wire::peer::PeerHello;
use wire::topology::{NODE_ID_SPAN, ids_collide};

/// The pause between discovery rounds on the node that is to found the cluster.
const FOUNDING_NODE_ASKS_EVERY: Duration = Duration::from_millis(50);
/// The pause between discovery rounds on any other node.
const OTHERS_ASK_EVERY: Duration = Duration::from_secs(1);
/// How long a node must refrain from founding a cluster after it receives a `RollCall` that names
/// its id.
const CALL_HOLDS_FOR: Duration = Duration::from_secs(2);
/// The time for which a problem must last before it is reported. During a normal start, problems
/// clear up sooner than this.
const REPORT_AFTER: Duration = Duration::from_secs(3);

/// The state of a node without a cluster.
#[derive(Default, Debug)]
pub(super) struct Discovery {
    /// The time at which the next round starts, or `None` while a round is in progress.
    next_round: Option<Time>,
    /// The time of the last roll call that named this node's id.
    called_at: Option<Time>,
    /// The time at which this node first discovered an existing cluster.
    cluster_seen_at: Option<Time>,
    /// The time since which some peer's engine count has differed from this node's, or `None` if
    /// there is no such mismatch.
    engine_mismatch_since: Option<Time>,
    /// A description of the peers that the node waits for.
    waiting_for: String,
    /// Whether the operator was told to add or replace this node.
    has_asked_for_admission: bool,
}

/// A summary of the peers' answers in one discovery round.
#[derive(Default)]
struct Findings {
    /// The peers that belong to no cluster yet and have this node's engine count.
    empty_peers: Vec<(NodeId, Incarnation)>,
    /// Descriptions of the peers that prevent this node from creating a new cluster.
    obstacles: Vec<String>,
    /// A description of a cluster that some peer belongs to.
    existing_cluster: Option<String>,
    /// Whether a peer has an engine count that this node did not adopt.
    has_engine_mismatch: bool,
}

/// The node whose engine count prevails when a peer's count differs from this node's.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Prevailing {
    /// The peer has the lowest id, or already belongs to a cluster.
    Peer,
    /// The peer has no claim to decide, so this node keeps its count.
    ThisNode,
}

impl Bootstrap {
    pub(super) fn start_discovery(&mut self, now: Time) {
        if self.is_lone() {
            self.act(BootstrapAction::Status(String::from(
                "listening for an existing cluster before bootstrapping a new one",
            )));
            self.discovery.next_round = Some(now + LISTEN_FOR);
        } else {
            self.start_round(now);
        }
    }

    /// Starts the next discovery round if it is due. The driver calls this every few milliseconds.
    pub fn tick(&mut self, now: Time) {
        let is_due = self.discovery.next_round.is_some_and(|at| at <= now);
        if is_due && !self.is_finished {
            self.discovery.next_round = None;
            self.start_round(now);
        }
    }

    /// A description of the peers that the node waits for, or an empty string.
    pub fn waiting_for(&self) -> &str {
        &self.discovery.waiting_for
    }

    pub(super) fn on_called(&mut self, now: Time, cluster: ClusterId) {
        self.discovery.called_at = Some(now);
        self.on_cluster_seen(now, &format!("cluster {cluster}"));
    }

    fn start_round(&mut self, now: Time) {
        if self.is_lone() {
            self.end_round(now, Vec::new());
            return;
        }

        for (node, address) in self.config.peers.clone() {
            if node != self.record.node {
                self.ask(node, address, None);
            }
        }
    }

    /// Founds the cluster if a round's answers allow it. Otherwise reports what is in the way, and
    /// schedules the next round.
    pub(super) fn end_round(&mut self, now: Time, reports: Vec<PeerReport>) {
        let mut findings = Findings::default();
        for PeerReport { node, answer, .. } in reports {
            self.read_answer(node, answer, &mut findings);
        }

        // Only the node with the lowest id founds a cluster, and only if there is no sign of an
        // existing one: neither in a peer's answer, nor in a recent roll call for this node's id.
        let is_founding_node =
            self.is_lowest() && findings.existing_cluster.is_none() && !self.was_called(now);

        // That node waits until every peer has answered and is ready to join.
        if is_founding_node && findings.obstacles.is_empty() {
            self.found_cluster(findings.empty_peers);
            return;
        }

        // Track for how long the engine counts have differed without interruption.
        if findings.has_engine_mismatch {
            self.discovery.engine_mismatch_since.get_or_insert(now);
        } else {
            self.discovery.engine_mismatch_since = None;
        }
        self.report_obstacles(now, findings.obstacles.join(", "));
        if let Some(cluster) = findings.existing_cluster {
            self.on_cluster_seen(now, &cluster);
        }

        let pause = if is_founding_node { FOUNDING_NODE_ASKS_EVERY } else { OTHERS_ASK_EVERY };
        self.discovery.next_round = Some(now + pause);
    }

    fn is_lowest(&self) -> bool {
        let lowest = self.config.peers.keys().next();
        lowest.is_none_or(|node| *node == self.record.node)
    }

    fn was_called(&self, now: Time) -> bool {
        let is_recent = |at: Time| now.since(at) < CALL_HOLDS_FOR;
        self.discovery.called_at.is_some_and(is_recent)
    }

    /// Adds a peer's answer to `findings`: an existing cluster, an empty peer, or an obstacle to
    /// founding. It may also make this node adopt the peer's engine count.
    fn read_answer(&mut self, node: NodeId, answer: PeerAnswer, findings: &mut Findings) {
        let address = self.config.peers[&node].clone();
        match answer {
            PeerAnswer::Hello(hello) if hello.node == node.0 => {
                self.read_hello(node, &hello, findings);
            }
            PeerAnswer::Hello(hello) => {
                let obstacle = format!("node {node} ({address} answers as node {})", hello.node);
                findings.obstacles.push(obstacle);
            }
            PeerAnswer::Refused { code, text, engines } => {
                if code == Code::WrongCluster.number() {
                    findings.existing_cluster.get_or_insert_with(|| String::from("a cluster"));
                }

                let obstacle = match engines {
                    // A refusal with an engine count comes from a running member, whose count
                    // prevails over this node's.
                    Some(engines) if engines != self.record.engines => {
                        self.reconcile_engines(node, engines, Prevailing::Peer, findings)
                    }
                    _ => format!("node {node} at {address} (refused: {text})"),
                };
                findings.obstacles.push(obstacle);
            }
            PeerAnswer::Silent => findings.obstacles.push(format!("node {node} at {address}")),
        }
    }

    /// Adds the hello of the peer `node` to `findings`. The peer is an obstacle only if its engine
    /// count or the backup that it restores differs from this node's.
    fn read_hello(&mut self, node: NodeId, hello: &PeerHello, findings: &mut Findings) {
        let cluster = ClusterId(hello.cluster);
        let has_cluster = cluster != ClusterId::NONE;
        if has_cluster {
            findings.existing_cluster = Some(format!("cluster {cluster}"));
        }

        if hello.engines != self.record.engines {
            // The peer's count prevails if the peer has the lowest id, or belongs to a cluster.
            let has_lowest_id = self.config.peers.keys().next() == Some(&node);
            let prevailing =
                if has_lowest_id || has_cluster { Prevailing::Peer } else { Prevailing::ThisNode };
            let obstacle = self.reconcile_engines(node, hello.engines, prevailing, findings);
            findings.obstacles.push(obstacle);
        } else if !has_cluster {
            let incarnation = Incarnation(hello.incarnation);
            match self.describe_other_restore(incarnation) {
                Some(what) => findings.obstacles.push(format!("node {node} ({what})")),
                None => findings.empty_peers.push((node, incarnation)),
            }
        }
    }

    /// Says how a peer differs from this node in what it restores, if it does.
    fn describe_other_restore(&self, peer: Incarnation) -> Option<&'static str> {
        match (RestoreMark::of(self.record.incarnation), RestoreMark::of(peer)) {
            (own, theirs) if own == theirs => None,
            (None, _) => Some("it has --restore-from, and this node has not"),
            (_, None) => Some("this node has --restore-from, and it has not"),
            _ => Some("it restores another backup, or has another version, --peers or --shards"),
        }
    }

    /// Handles a peer with a different engine count, and returns a description of the mismatch for
    /// the operator.
    ///
    /// If the peer's count prevails, this node adopts it, unless `--engines` is set.
    fn reconcile_engines(
        &mut self,
        peer: NodeId,
        engines: u32,
        prevailing: Prevailing,
        findings: &mut Findings,
    ) -> String {
        let own = self.record.engines;
        let may_adopt = self.config.engines_asked.is_none() && (1..=ENGINES_MAX).contains(&engines);
        if prevailing == Prevailing::Peer && may_adopt {
            self.save(NodeRecord { engines, ..self.record.clone() });
            let text = format!("this node gets {engines} engines, as node {peer} has");
            self.act(BootstrapAction::Info(text));
        } else {
            findings.has_engine_mismatch = true;
        }

        format!("node {peer} (it has {engines} engines, this node {own})")
    }

    fn report_obstacles(&mut self, now: Time, mut text: String) {
        let since = self.discovery.engine_mismatch_since;
        let is_stuck = since.is_some_and(|since| now.since(since) >= REPORT_AFTER);
        if is_stuck {
            text.push_str(". E135 all nodes must have the same number of engines at bootstrap, and below feature level 17. Restart the node that differs with the other nodes' --engines value, or without the flag. No data is lost, as long as its data directory does not belong to a cluster yet");
        }

        // Report only a text that has changed.
        if text.is_empty() || text == self.discovery.waiting_for {
            return;
        }

        let log = if is_stuck { BootstrapAction::Warn } else { BootstrapAction::Info };
        self.act(log(format!("waiting for {text}")));
        if !self.discovery.has_asked_for_admission {
            self.act(BootstrapAction::Status(format!("waiting for {text}")));
        }
        self.discovery.waiting_for = text;
    }

    /// Records that a peer already belongs to a cluster. A cluster that lists this node as a member
    /// sends it an announcement. If none arrives within `REPORT_AFTER`, the operator is asked to
    /// add this node.
    fn on_cluster_seen(&mut self, now: Time, cluster: &str) {
        let seen_at = *self.discovery.cluster_seen_at.get_or_insert(now);
        if now.since(seen_at) >= REPORT_AFTER {
            self.ask_for_admission(cluster);
        }
    }

    /// Tells the operator how to add this node to the cluster. Only the first call has an effect.
    pub(super) fn ask_for_admission(&mut self, cluster: &str) {
        if self.discovery.has_asked_for_admission {
            return;
        }
        self.discovery.has_asked_for_admission = true;

        let node = self.record.node;
        let at = &self.config.advertised;
        let text = format!(
            "{cluster} exists, but this data directory is not a member: waiting to be added (`tercet cluster add-node {at}`) or, if node {node} lost its data directory, to replace it (`tercet cluster replace-node {node} {at}`)"
        );
        self.act(BootstrapAction::Warn(text.clone()));
        self.act(BootstrapAction::Status(text));
    }

    /// Creates a new cluster from this node and `members`. All of the members have answered, and
    /// none has data.
    fn found_cluster(&mut self, mut members: Vec<(NodeId, Incarnation)>) {
        members.push((self.record.node, self.record.incarnation));
        members.sort_unstable();
        let initial_member = |(node, incarnation)| {
            let address = self.configured_address(node).expect("only configured peers are asked");
            InitialMember { node, incarnation, address }
        };
        let initial_members: Vec<InitialMember> = members.into_iter().map(initial_member).collect();

        // A cluster founded without `--peers` may be an accident: this node may be a wiped member
        // of another cluster. `Implicit` records that doubt, so that the node halts if the other
        // cluster later calls it by its node id.
        self.origin =
            if self.config.peers.is_empty() { Origin::Implicit } else { Origin::Explicit };

        // Save the origin before the `NodeRecord`. Otherwise a crash between the two saves would
        // leave the new cluster with the default origin, `Explicit`.
        self.act(BootstrapAction::SaveOrigin(self.origin));

        let cluster = self.config.new_cluster;
        self.save(NodeRecord {
            cluster,
            cache_bytes_max: self.config.cache_bytes_asked.unwrap_or(self.record.cache_bytes_max),
            initial_members: initial_members.clone(),
            ..self.record.clone()
        });

        let text = format!(
            "bootstrapped cluster {cluster} with {} initial members",
            initial_members.len()
        );
        self.act(BootstrapAction::Info(text));
        self.warn_of_colliding_ids(&initial_members);

        self.announce(initial_members);
        self.succeed();
    }

    /// Announces the cluster that this node has just founded to the other initial members.
    fn announce(&mut self, initial_members: Vec<InitialMember>) {
        let NodeRecord { cluster, node: own, shards, cache_bytes_max, .. } = self.record;
        let mut frames = Vec::new();
        write_announcement(cluster, shards, cache_bytes_max, &initial_members, &[], &mut frames);

        let others = initial_members.into_iter().filter(|it| it.node != own);
        for InitialMember { address, .. } in others {
            let hello = self.hello();
            self.act(BootstrapAction::Announce { address, hello, frames: frames.clone() });
        }
    }

    fn warn_of_colliding_ids(&mut self, initial_members: &[InitialMember]) {
        for (at, first) in initial_members.iter().enumerate() {
            let later = &initial_members[at + 1..];
            for second in later.iter().filter(|it| ids_collide(it.node.0, first.node.0)) {
                self.act(BootstrapAction::Warn(format!(
                    "the ids of nodes {} and {} differ by a multiple of {NODE_ID_SPAN}, so their HTTP gateways can confuse the calls of a session. Replace one of them with a node of another id",
                    first.node, second.node
                )));
            }
        }
    }
}
