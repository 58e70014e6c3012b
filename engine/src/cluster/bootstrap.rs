//! Bootstrap: a starting node founds a cluster, joins one, or checks that its peers still belong to
//! its cluster.
//!
//! [`Bootstrap`] runs before any engine. It does no I/O: the caller passes it the messages from
//! peers, and performs its [`BootstrapAction`]s in order.
//!
//! **Founding** (`discovery`):
//!
//! 1. Every initial member starts with an empty data directory, which has a random id (its
//!    *incarnation*) and belongs to no cluster.
//! 2. The member with the lowest id queries the others. Once all have answered that they are empty,
//!    it saves a record with a new cluster id and each member's incarnation. That write is the
//!    commit point.
//! 3. It then announces the cluster to the others. A member that misses the announcement gets it
//!    from any running member.
//!
//! A node without peers first listens for a [roll call](super::roll_call), in case an existing
//! cluster lists it.
//!
//! **Joining** (`announcement`). A new or wiped node has an incarnation that the cluster does not
//! know. It keeps querying its peers until `add-node` or `replace-node` makes it a member, and then
//! gets the announcement.
//!
//! Below feature level 17, all nodes need the same engine count. A joining node then adopts the
//! cluster's count. Initial members adopt the count of the member with the lowest id.
//!
//! **Restarting** (`restart`). A member queries its peers once. It stops if their answers show that
//! it was removed, or that they belong to another cluster. At a new address, it first checks that
//! it is no copy (`moved`).
//!
//! # Invariants
//!
//! - A cluster id is durable on the founding node before any other node learns it.
//! - A node accepts an announcement only while it has no cluster, and only if the announcement
//!   lists the node's own incarnation.
//! - A node that has just received a roll call from an existing cluster does not found a cluster.
//! - A node with a saved [`Halt`] (a reason why it must not serve) does not start, unless it has no
//!   cluster and `--peers` now names another node.
//!
//! Bootstrap does not authenticate nodes: anybody who reaches an empty node's port can found a
//! cluster with it, or halt it.

mod announcement;
mod discovery;
mod moved;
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
    /// The addresses given by `--peers`. A non-empty list includes this node.
    pub peers: PeerAddresses,
    /// The address at which others reach this node.
    pub advertised: String,
    /// The configured cache budget, used if this node founds a cluster.
    pub cache_bytes_asked: Option<u64>,
    /// The configured engine count. With `None`, the node adopts the cluster's count if the cluster
    /// requires equal counts.
    pub engines_asked: Option<u32>,
    /// The highest feature level that this node accepts.
    pub level_max: Level,
    /// A random id, used if this node founds a cluster.
    pub new_cluster: ClusterId,
}

/// An action for the I/O driver to perform. Saved data must be durable before the next action
/// starts, and before the node sends any reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapAction {
    /// Save this `NodeRecord` in place of the one on disk.
    SaveRecord(NodeRecord),
    /// Save the node's origin, which records how its data directory came to belong to the cluster.
    SaveOrigin(Origin),
    /// Save the reason why the node must stay stopped, or remove the saved reason if `None`.
    SaveHalt(Option<Halt>),
    /// Send the question to a peer. Report the result to [`Bootstrap::on_answer`], even if the peer
    /// does not answer.
    Ask(PeerQuestion),
    /// Find out which process listens at `address`. Report the result to
    /// [`Bootstrap::on_identified`] within seconds.
    Identify {
        /// This node's old address.
        address: String,
        /// This node's greeting.
        hello: PeerHello,
    },
    /// Send `hello` and then `frames` to the node at `address`. A failure is harmless.
    Announce {
        /// The node's address.
        address: String,
        /// This node's greeting.
        hello: PeerHello,
        /// The encoded announcement of the cluster, from `write_announcement`.
        frames: Vec<u8>,
    },
    /// Log this message at the info level.
    Info(String),
    /// Log this message as a warning.
    Warn(String),
    /// Report this text as the reason why the node is not ready.
    Status(String),
    /// Start the engines with this record, or exit with this error. No further action follows.
    Finish(Result<NodeRecord, BootstrapError>),
}

/// A greeting to send to one peer, to learn which cluster the peer belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerQuestion {
    /// The peer's node id.
    pub node: NodeId,
    /// The peer's address.
    pub address: String,
    /// This node's greeting. If this node has no cluster yet, the peer may follow its answer with
    /// an announcement of its cluster.
    pub hello: PeerHello,
    /// An optional roll call to send in addition to the greeting, on a separate connection.
    pub call: Option<RollCall>,
}

/// A peer's answer to a greeting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerAnswer {
    /// The peer answered with its own greeting.
    Hello(PeerHello),
    /// The peer refused the greeting.
    Refused {
        /// The numeric value of a [`wire::Code`].
        code: u16,
        /// The peer's explanation.
        text: String,
        /// The engine count that the peer's cluster requires, if it requires one. Only a node
        /// without a cluster asks for it.
        engines: Option<u32>,
    },
    /// The peer was unreachable, or sent no valid reply in time.
    Silent,
}

/// The reason why a node does not start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BootstrapError {
    /// The node is halted until the operator acts.
    Halted(Halt),
    /// The cluster is at a feature level that this node does not know.
    Outdated(Outdated),
    /// Most of the peers that answer belong to another cluster.
    OtherCluster {
        /// A description of one such peer's answer, for the error message.
        why: String,
    },
    /// The node was removed from its cluster.
    Removed,
    /// `--peers` names a node that is not a member.
    UnknownPeer {
        /// The id of the unknown node.
        node: NodeId,
        /// The cluster's id.
        cluster: ClusterId,
    },
    /// The node has more engines than the cluster has shards.
    IdleEngines {
        /// The cluster's id.
        cluster: ClusterId,
        /// The cluster's number of shards.
        shards: u32,
    },
}

/// One peer's response in a round of questions.
#[derive(Debug)]
struct PeerReport {
    node: NodeId,
    /// The peer's answer to the greeting.
    answer: PeerAnswer,
    roll_call_reply: Option<RollCallReply>,
}

/// Maps each peer that was asked in a round to its report, or to `None` until it has answered.
type Answers = BTreeMap<NodeId, Option<PeerReport>>;

/// The state machine of a starting node.
#[derive(Debug)]
pub struct Bootstrap {
    config: BootstrapConfig,
    record: NodeRecord,
    /// This node's original engine count, before it adopted another node's count.
    original_engines: u32,
    origin: Origin,
    discovery: Discovery,
    /// The address that the cluster has stored for this node, until it is known that no original
    /// runs there.
    old_address: Option<String>,
    /// The answers of the current round of questions. Empty between rounds.
    answers: Answers,
    actions: VecDeque<BootstrapAction>,
    is_finished: bool,
}

impl Bootstrap {
    /// Creates the bootstrap state machine of a node that began to accept connections at `now`.
    pub fn start(now: Time, config: BootstrapConfig, disk: NodeDisk) -> Bootstrap {
        let NodeDisk { record, origin, halt } = disk;
        let mut bootstrap = Bootstrap {
            config,
            original_engines: record.engines,
            record,
            origin,
            discovery: Discovery::default(),
            old_address: None,
            answers: Answers::new(),
            actions: VecDeque::new(),
            is_finished: false,
        };

        if let Some(halt) = halt {
            // An earlier run halted this node. A member of a cluster stays halted. So does a lone
            // node (`--peers` names no other), because it could found a second cluster on its own.
            let stays_halted = bootstrap.record.has_cluster() || bootstrap.is_lone();
            if stays_halted {
                bootstrap.finish(Err(BootstrapError::Halted(halt)));
                return bootstrap;
            }

            // This node has no cluster, and cannot found one without its peers, so clear the halt.
            bootstrap.act(BootstrapAction::SaveHalt(None));
        }

        // A member first checks whether its address has changed. Any other node looks for a cluster
        // to join or to found.
        match bootstrap.record.has_cluster() {
            true => bootstrap.check_address_change(),
            false => bootstrap.start_discovery(now),
        }
        bootstrap
    }

    /// Removes and returns the next action for the driver to perform.
    pub fn next_action(&mut self) -> Option<BootstrapAction> {
        self.actions.pop_front()
    }

    /// The hello with which this node answers any other node's greeting.
    pub fn hello(&self) -> PeerHello {
        self.record.hello()
    }

    /// Records a peer's response to a [`BootstrapAction::Ask`]. The last response ends the round of
    /// questions.
    pub fn on_answer(
        &mut self,
        now: Time,
        node: NodeId,
        answer: PeerAnswer,
        roll_call_reply: Option<RollCallReply>,
    ) {
        if self.is_finished {
            return;
        }

        let slot = self.answers.get_mut(&node).expect("only peers that were asked answer");
        assert!(slot.is_none(), "a question is answered once");
        *slot = Some(PeerReport { node, answer, roll_call_reply });
        let awaits_answers = self.answers.values().any(Option::is_none);
        if awaits_answers {
            return;
        }

        // A member has asked in order to check its restart, and any other node to find a cluster.
        let reports = core::mem::take(&mut self.answers).into_values().flatten().collect();
        match self.record.has_cluster() {
            true => self.end_restart(reports),
            false => self.end_round(now, reports),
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

    /// Completes the bootstrap and lets the engines start, using the currently configured addresses
    /// of the initial members.
    fn succeed(&mut self) {
        assert!(self.record.has_cluster(), "engines need a cluster");

        let checked = self.check_configured_peers();
        if let Err(error) = checked {
            self.finish(Err(error));
            return;
        }

        let mut record = self.record.clone();
        for initial_member in &mut record.initial_members {
            if let Some(address) = self.configured_address(initial_member.node) {
                initial_member.address = address;
            }
        }
        self.finish(Ok(record));
    }

    /// Warns of each node in `--peers` that is not a member, or fails if that must be a mistake.
    fn check_configured_peers(&mut self) -> Result<(), BootstrapError> {
        let members = self.record.members();
        let unknown = self.config.peers.keys().filter(|node| members.node(**node).is_none());
        for node in Vec::from_iter(unknown.copied()) {
            // Without a saved member list, this node knows only the initial members, and `--peers`
            // may name no others.
            let has_saved_members = !self.record.nodes.is_empty();
            if !has_saved_members {
                return Err(BootstrapError::UnknownPeer { node, cluster: self.record.cluster });
            }

            // Otherwise only warn: that node may have been removed, may be about to be added, or
            // may have been added while this node was down.
            self.act(BootstrapAction::Warn(alloc::format!(
                "--peers names node {node}, which is none of the cluster's nodes as far as this one knows. To add it, `tercet cluster add-node`; if it was removed, leave it out"
            )));
        }
        Ok(())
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
