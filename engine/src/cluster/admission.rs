//! Admission of peers: a running member checks each connecting peer's hello against the cluster's
//! member list.
//!
//! A peer whose disk was wiped has a new incarnation (the random id of its data directory). It is
//! refused, because it has forgotten its Raft votes and could vote twice in one term.
//!
//! A listed peer may not know its cluster yet, because it was just added or missed the first
//! announcement (the message that describes the cluster). It is sent the announcement.
//!
//! A listed peer with a different engine count is admitted, even if the feature level known to this
//! node requires equal counts. The level may have risen while this node was down, and this node can
//! learn that only from a peer that it has admitted.

use super::bootstrap::write_announcement;
use super::limits::ENGINES_MAX;
use crate::Pairing;
use crate::engine::{EngineConfig, InitialMember};
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::machine::meta::Meta;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use wire::header::VERSION;
use wire::peer::PeerHello;
use wire::{Code, Header};

/// This node's identity, and the member list against which peers are checked.
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// The incarnation of this node's data directory.
    pub incarnation: Incarnation,
    /// The number of engines on this node.
    pub engines: u32,
    /// The number of shards in the cluster.
    pub shards: u32,
    /// The cache budget of one shard, in bytes.
    pub cache_bytes_max: u64,
    /// The cluster's initial members.
    pub initial_members: Vec<InitialMember>,
    /// The cluster's nodes.
    pub nodes: Meta,
}

impl Identity {
    /// Extracts the node's identity from an engine's configuration.
    pub fn of(config: &EngineConfig) -> Identity {
        Identity {
            cluster: config.cluster,
            node: config.node,
            incarnation: config.incarnation,
            engines: config.engines,
            shards: config.shards,
            cache_bytes_max: config.cache_bytes_max,
            initial_members: config.initial_members.clone(),
            nodes: config.known_nodes(),
        }
    }

    /// Adopts a member list if it is newer than the current one, and returns true in that case.
    pub fn update_members(&mut self, nodes: Meta) -> bool {
        let newer = nodes.epoch() > self.nodes.epoch();
        if newer {
            self.nodes = nodes;
        }
        newer
    }

    /// The other nodes, in order of id.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, Incarnation)> {
        let others = self.nodes.nodes().filter(|node| node.node != self.node);
        others.map(|node| (node.node, node.incarnation))
    }

    /// The addresses of the other nodes, according to the member list.
    pub fn addresses(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let others = self.nodes.nodes().filter(|node| node.node != self.node);
        others.map(|node| (node.node, node.address.as_str()))
    }

    /// True if this node is a member: it was neither removed nor replaced by another data
    /// directory.
    pub fn is_member(&self) -> bool {
        self.nodes.node(self.node).is_some_and(|node| node.incarnation == self.incarnation)
    }

    /// Appends the hello that this node sends on the peer link of `engine`.
    pub fn write_hello(&self, engine: u32, out: &mut Vec<u8>) {
        self.write_hello_to(engine, engine, self.engines, out);
    }

    /// Appends to `out` the hello for the link from this node's `engine` to a peer's `peer_engine`.
    /// `peer_engines` is the number of engines that this node believes the peer to have.
    pub fn write_hello_to(
        &self,
        engine: u32,
        peer_engine: u32,
        peer_engines: u32,
        out: &mut Vec<u8>,
    ) {
        // With equal engine counts, an engine links to the peer's engine of the same number.
        // Otherwise the peer must be told which one is meant. `PeerHello` has no fields for that,
        // so two fields of the frame header are reused. The peer decodes them in
        // `Self::dialled_engine`.
        let mut header = Header::new(PeerHello::KIND, 0);
        if peer_engines != self.engines {
            header.shard = peer_engine;
            header.epoch = peer_engines.into();
        }

        let hello = PeerHello {
            cluster: self.cluster.0,
            incarnation: self.incarnation.0,
            node: self.node.0,
            engine,
            engines: self.engines,
            version: VERSION,
        };
        wire::frame(out, &header, |body| hello.encode(body));
    }

    /// Returns the number of the local engine that an admitted peer wants to link to.
    ///
    /// Returns `None` if that engine is not paired with the peer's engine, or if the peer assumes a
    /// wrong engine count for this node. The peer learns the right count from this node's answering
    /// hello.
    pub fn dialled_engine(&self, header: &Header, hello: &PeerHello) -> Option<u32> {
        // `write_hello_to` leaves the header's fields at zero if it assumes equal engine counts.
        let (engine, engines) = match header.epoch {
            0 => (hello.engine, hello.engines.into()),
            engines => (header.shard, engines),
        };

        let pairing = Pairing::new(hello.engine, hello.engines, self.engines);
        (engines == u64::from(self.engines) && pairing.position(engine).is_some()).then_some(engine)
    }

    /// Appends the announcement for a member that does not know its cluster yet. It contains the
    /// parameters with which the cluster was founded. If the member list has changed since the
    /// founding, the current list comes first.
    pub fn write_announcement(&self, out: &mut Vec<u8>) {
        let mut nodes = Vec::new();
        if self.nodes.epoch() > 0 {
            self.nodes.snapshot(&mut nodes);
        }
        let Identity { cluster, shards, cache_bytes_max, .. } = *self;
        write_announcement(cluster, shards, cache_bytes_max, &self.initial_members, &nodes, out);
    }

    /// Decides from another node's hello whether this node links to it. The sender must be a listed
    /// member, with the data directory (incarnation) that the cluster knows.
    pub fn check_hello(&self, hello: &PeerHello) -> Admission {
        let node = NodeId(hello.node);
        if hello.version != VERSION {
            let text = format!("node {node} speaks peer protocol {}, not {VERSION}", hello.version);
            return Admission::Refused(Code::WrongVersion, text);
        }

        // The sender has this node's id in this cluster, so one of the two may be a copy.
        if node == self.node && hello.cluster == self.cluster.0 {
            return Admission::SameNodeId;
        }

        // Only another listed node is a peer. A sender that has this node's id but names a
        // different cluster is refused, like an unlisted one.
        let peer = if node == self.node { None } else { self.nodes.node(node) };
        let Some(incarnation) = peer.map(|it| it.incarnation) else {
            let text = format!(
                "node {node} is no peer of node {} in cluster {}. `tercet cluster add-node` adds one",
                self.node, self.cluster
            );
            return Admission::Refused(Code::WrongCluster, text);
        };
        if Incarnation(hello.incarnation) != incarnation {
            return Admission::Refused(
                Code::WrongCluster,
                format!(
                    "node {node} has incarnation {}, but the cluster knows {incarnation}: its data directory is another one. Give it back its own, or replace the node (`tercet cluster replace-node`)",
                    Incarnation(hello.incarnation)
                ),
            );
        }

        // A new member names no cluster until it has received the cluster's announcement.
        let cluster = ClusterId(hello.cluster);
        let knows_cluster = cluster != ClusterId::NONE;
        if knows_cluster && cluster != self.cluster {
            let text = format!("node {node} belongs to cluster {cluster}, not {}", self.cluster);
            return Admission::Refused(Code::WrongCluster, text);
        }

        if hello.engine >= hello.engines || hello.engines > ENGINES_MAX {
            let text = format!(
                "node {node} greets as engine {} of {}, but engines are numbered from 0, and a node has at most {ENGINES_MAX}",
                hello.engine, hello.engines
            );
            return Admission::Refused(Code::BadMessage, text);
        }

        if knows_cluster { Admission::Welcome(node) } else { Admission::AwaitsAnnouncement(node) }
    }
}

/// The result of checking another node's hello.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Admission {
    /// The node is a member, with the expected incarnation.
    Welcome(NodeId),
    /// The node is a member, but has not received the cluster's announcement yet.
    AwaitsAnnouncement(NodeId),
    /// The node has this node's own id. It is answered but not linked, so that it can tell whether
    /// it is a copy.
    SameNodeId,
    /// The node is refused, with this code and explanation.
    Refused(Code, String),
}
