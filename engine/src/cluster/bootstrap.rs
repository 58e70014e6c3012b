//! Bootstrap: a starting node founds a cluster, joins one, or checks that its peers still belong to its own.
//!
//! [`Bootstrap`] runs before any engine. Its driver feeds it what arrives, and performs its [`BootstrapAction`]s in order.
//!
//! **Founding** (`discovery`):
//!
//! 1. Every initial member starts with an empty data directory: no cluster, and a random incarnation.
//! 2. The one with the lowest id asks the others. Once all are present and empty, it saves a record with a new cluster id
//!    and the incarnation of each. That write is the commit point.
//! 3. It announces the cluster to the others. One that misses this gets the announcement from any running member.
//!
//! A lone node has nobody to ask. It listens for a [roll call](super::roll_call) first.
//!
//! **Joining** (`announcement`). A new or wiped node has an incarnation that the cluster does not know. It keeps asking
//! until `add-node` or `replace-node` lists it, and then gets the announcement. Below feature level 17 it adopts the cluster's
//! engine count, as the initial members adopt that of the lowest id.
//!
//! **Restarting** (`restart`). A member asks its peers once, and stops if they show that its directory is out of place.
//!
//! # Invariants
//!
//! - A cluster id is durable on the founding node before any other node learns it.
//! - A node accepts an announcement only while it has no cluster, and only if it lists the node's own incarnation.
//! - A node that an existing cluster has just called founds nothing.
//! - A node with a saved [`Halt`] does not start, unless it is empty and `--peers` now names another node.
//!
//! Nodes are not authenticated: anybody who reaches an empty node's port can found a cluster with it, or halt it.

mod announcement;
mod discovery;
mod restart;

pub use announcement::write_announcement;

use super::{Halt, NodeDisk, NodeRecord, Origin, PeerAddresses, roll_call};
use crate::effects::Outdated;
use crate::ids::{ClusterId, NodeId};
use crate::level::Level;
use crate::time::Time;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use discovery::Discovery;
use wire::peer::{PeerHello, RollCall, RollCallReply};

/// The settings that matter to bootstrap.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    /// `--peers`, which includes this node unless it is empty.
    pub peers: PeerAddresses,
    /// The address at which others reach this node.
    pub advertised: String,
    /// The configured cache budget, used if this node founds a cluster.
    pub cache_bytes_asked: Option<u64>,
    /// The configured engine count; `None` takes the cluster's, where all nodes must have the same.
    pub engines_asked: Option<u32>,
    /// The newest feature level that this node takes part in.
    pub level_max: Level,
    /// A random id, used if this node founds a cluster.
    pub new_cluster: ClusterId,
}

/// Work for the driver. A save must be durable before the next action starts, and before the node answers anybody.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapAction {
    /// Replace the node's record.
    SaveRecord(NodeRecord),
    /// Replace the node's origin.
    SaveOrigin(Origin),
    /// Save or remove the reason to stay stopped.
    SaveHalt(Option<Halt>),
    /// Ask a peer, and always report the result to [`Bootstrap::on_answer`].
    Ask(PeerQuestion),
    /// Greet the node at an address, and send it these frames. Failure is harmless.
    Announce {
        /// The node's address.
        address: String,
        /// This node's greeting.
        hello: PeerHello,
        /// The announcement.
        frames: Vec<u8>,
    },
    /// Log this.
    Info(String),
    /// Log this as a warning.
    Warn(String),
    /// Give this as the reason why the node is not ready.
    Status(String),
    /// Start the engines with this record, or exit. It is the last action.
    Finish(Result<NodeRecord, BootstrapError>),
}

/// A question to one peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerQuestion {
    /// The peer.
    pub node: NodeId,
    /// Its address.
    pub address: String,
    /// This node's greeting. If it names no cluster, an announcement may follow the peer's answer.
    pub hello: PeerHello,
    /// A roll call to send as well, on another connection.
    pub call: Option<RollCall>,
}

/// A peer's answer to a greeting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerAnswer {
    /// Its own greeting.
    Hello(PeerHello),
    /// A refusal.
    Refused {
        /// The number of a [`wire::Code`].
        code: u16,
        /// The peer's explanation.
        text: String,
        /// The engine count that the peer's cluster requires, if it requires one. Only a node without a cluster asks for it.
        engines: Option<u32>,
    },
    /// No answer in time.
    Silent,
}

/// Why a node does not start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapError {
    /// It must stay stopped.
    Halted(Halt),
    /// The cluster is at a feature level that this node does not know.
    Outdated(Outdated),
    /// Most of the peers that answer belong to another cluster.
    OtherCluster {
        /// One such answer.
        why: String,
    },
    /// The node was removed from its cluster.
    Removed,
    /// `--peers` names a node that is not a member.
    UnknownPeer {
        /// That node.
        node: NodeId,
        /// The cluster.
        cluster: ClusterId,
    },
    /// The node has more engines than the cluster has shards.
    IdleEngines {
        /// The cluster.
        cluster: ClusterId,
        /// Its number of shards.
        shards: u32,
    },
}

/// The answers of one round of questions, by peer. `None` is still awaited.
type Answers = BTreeMap<NodeId, Option<(PeerAnswer, Option<RollCallReply>)>>;

/// The state machine of a starting node.
#[derive(Debug)]
pub struct Bootstrap {
    config: BootstrapConfig,
    record: NodeRecord,
    /// The engine count before any other node's was adopted.
    engines_own: u32,
    origin: Origin,
    discovery: Discovery,
    /// The round that is under way, or empty.
    answers: Answers,
    actions: VecDeque<BootstrapAction>,
    is_finished: bool,
}

impl Bootstrap {
    /// Starts a node that accepts connections from `now` on.
    pub fn start(now: Time, config: BootstrapConfig, disk: NodeDisk) -> Bootstrap {
        let NodeDisk { record, origin, halt } = disk;
        let mut bootstrap = Bootstrap {
            config,
            engines_own: record.engines,
            record,
            origin,
            discovery: Discovery::default(),
            answers: Answers::new(),
            actions: VecDeque::new(),
            is_finished: false,
        };
        if let Some(halt) = halt {
            // An empty node that was given peers cannot found a cluster on its own, so it may start again.
            if bootstrap.record.has_cluster() || bootstrap.is_lone() {
                bootstrap.finish(Err(BootstrapError::Halted(halt)));
                return bootstrap;
            }
            bootstrap.act(BootstrapAction::SaveHalt(None));
        }
        match bootstrap.record.has_cluster() {
            true => bootstrap.start_restart(),
            false => bootstrap.start_discovery(now),
        }
        bootstrap
    }

    /// The next action.
    pub fn next_action(&mut self) -> Option<BootstrapAction> {
        self.actions.pop_front()
    }

    /// The answer to any node's greeting.
    pub fn hello(&self) -> PeerHello {
        self.record.hello()
    }

    /// Takes the result of a [`BootstrapAction::Ask`].
    pub fn on_answer(
        &mut self,
        now: Time,
        node: NodeId,
        answer: PeerAnswer,
        reply: Option<RollCallReply>,
    ) {
        if self.is_finished {
            return;
        }
        let slot = self.answers.get_mut(&node).expect("only peers that were asked answer");
        assert!(slot.replace((answer, reply)).is_none(), "a question is answered once");
        if self.answers.values().any(Option::is_none) {
            return;
        }
        let answers = core::mem::take(&mut self.answers).into_iter();
        let answers =
            answers.filter_map(|(node, it)| it.map(|(answer, reply)| (node, answer, reply)));
        match self.record.has_cluster() {
            true => self.end_restart(answers.collect()),
            false => self.end_round(now, answers.map(|(node, answer, _)| (node, answer)).collect()),
        }
    }

    /// Answers a roll call.
    pub fn on_call(&mut self, now: Time, call: &RollCall) -> RollCallReply {
        if let Some(halt) = roll_call::claim(&self.record, call)
            && !self.is_finished
            && !self.record.has_cluster()
        {
            match self.is_lone() {
                true => self.halt(halt),
                false => self.on_called(now, ClusterId(call.cluster)),
            }
        }
        roll_call::reply(&self.record, self.origin, false)
    }

    /// Whether `--peers` names no other node.
    fn is_lone(&self) -> bool {
        self.config.peers.keys().all(|node| *node == self.record.node)
    }

    /// A node's address according to the configuration.
    fn configured_address(&self, node: NodeId) -> Option<String> {
        match node == self.record.node {
            true => Some(self.config.advertised.clone()),
            false => self.config.peers.get(&node).cloned(),
        }
    }

    fn ask(&mut self, node: NodeId, address: String, call: Option<RollCall>) {
        self.answers.insert(node, None);
        self.act(BootstrapAction::Ask(PeerQuestion { node, address, hello: self.hello(), call }));
    }

    fn save(&mut self, record: NodeRecord) {
        assert!(!self.record.has_cluster(), "bootstrap never changes a member's record");
        self.record = record.clone();
        self.act(BootstrapAction::SaveRecord(record));
    }

    fn halt(&mut self, halt: Halt) {
        self.act(BootstrapAction::SaveHalt(Some(halt)));
        self.finish(Err(BootstrapError::Halted(halt)));
    }

    /// Lets the engines start, with the initial members' addresses as they are configured now.
    fn succeed(&mut self) {
        assert!(self.record.has_cluster(), "engines need a cluster");
        let members = self.record.members();
        let unknown = self.config.peers.keys().filter(|node| members.node(**node).is_none());
        for node in Vec::from_iter(unknown.copied()) {
            if self.record.nodes.is_empty() {
                let cluster = self.record.cluster;
                return self.finish(Err(BootstrapError::UnknownPeer { node, cluster }));
            }
            // The named node was removed, is yet to be added, or was added while this node was down.
            self.act(BootstrapAction::Warn(alloc::format!(
                "--peers names node {node}, which is none of the cluster's nodes as far as this one knows. To add it, `tercet cluster add-node`; if it was removed, leave it out"
            )));
        }
        let mut record = self.record.clone();
        for initial_member in &mut record.initial_members {
            if let Some(address) = self.configured_address(initial_member.node) {
                initial_member.address = address;
            }
        }
        self.finish(Ok(record));
    }

    fn finish(&mut self, result: Result<NodeRecord, BootstrapError>) {
        self.act(BootstrapAction::Finish(result));
        self.is_finished = true;
    }

    fn act(&mut self, action: BootstrapAction) {
        assert!(!self.is_finished, "nothing follows the last action");
        self.actions.push_back(action);
    }
}
