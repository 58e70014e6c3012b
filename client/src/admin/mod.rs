//! Cluster administration: adding and removing nodes, changing settings, splitting shards,
//! transferring leadership and reading the topology. These functions block, and each opens its own
//! connections.
//!
//! All operations are idempotent. A request whose reply was lost is sent again, and an interrupted
//! program can simply start over.
//!
//! [`backup`] takes and verifies backups, and `survey` assembles the cluster's health from all
//! nodes. [`auth`] manages principals and roles.
//!
//! The free functions connect in plain text. For a secured cluster, call the method of the same
//! name on a [`Transport`].

pub mod auth;
pub mod backup;
mod growth;
mod leader;
mod plain;
mod probe;
#[cfg(feature = "survey")]
pub mod survey;
mod watch;

pub use plain::{
    cluster_configure, cluster_split, cluster_state, identify, leader_move, node_add, node_drain,
    node_forget, reach, topology, topology_of,
};
pub use probe::{Probe, probe};
pub use watch::{Change, Watch};

// Aliases for the names that earlier releases exported.
#[doc(hidden)]
pub use self::{
    JoinMode as Joins, NewNode as Joiner, NodeIdentity as Present, Reachability as Met,
    identify as present,
};

use crate::core::{ClusterMap, ConnectionError, conflict};
use crate::limits::{ADMIN_CALL_MAX, BACKOFF_MAX, CONNECT_MAX, CREDENTIAL_GRACE, REACH_MAX};
use crate::runtime::error::{Error, text_of};
use crate::runtime::net::blocking::Channel;
use crate::runtime::net::handshake::{failed, refusal};
use crate::runtime::net::transport::Transport;
pub use growth::Planned;
use leader::{Attempt, NodeConnection, attempt, open, with_retries};
use std::sync::Arc;
use std::time::Instant;
use wire::message::{Done, Error as Refusal, LeaderMove, NodeAdd, NodeDrain, NodeForget, Welcome};
use wire::peer::{PeerHello, Reach};
use wire::topology::{Node, Placement};
use wire::{Code, Header, Kind};

/// A node's identity, as reported by the node itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeIdentity {
    /// The node's id.
    pub node: u32,
    /// The node's incarnation: an ID that distinguishes its data directory from any earlier one. It
    /// is `None` if the node already belongs to a cluster; in that case, read it from the node's
    /// [status](probe()).
    pub incarnation: Option<[u8; 16]>,
    /// The number of engines in the node.
    pub engines: u32,
    /// The id of the node's cluster, or `None` if the node has not joined one.
    pub cluster: Option<[u8; 16]>,
}

/// The cluster's nodes and shard placement, from the node with the newest view.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topology {
    /// A counter that increases whenever the cluster's nodes change.
    pub epoch: u64,
    /// The cluster's id.
    pub cluster: [u8; 16],
    /// The current number of shards, including those that an unfinished split has added.
    pub shards: u32,
    /// The nodes, sorted by id. If the cluster has a single node and its advertised address is
    /// unreachable, the node is listed with the address at which it answered.
    pub nodes: Vec<Node>,
    /// The placement of each shard, in shard order.
    pub placement: Vec<Placement>,
}

/// A node to add to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewNode<'a> {
    /// The node's id.
    pub node: u32,
    /// The incarnation of the node's data directory.
    pub incarnation: [u8; 16],
    /// The number of engines in the node.
    pub engines: u32,
    /// The `host:port` at which other nodes and clients reach the new node.
    pub address: &'a str,
}

/// The mode of adding a node: as a new member, or as a replacement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JoinMode {
    /// The node's id must be new.
    New,
    /// The node may replace an existing member that has the same id and has lost its data
    /// directory.
    InPlace,
}

/// The result of one node's attempt to reach an address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reachability {
    /// A node with the given identity answered at the address.
    Node(NodeIdentity),
    /// No node answered. The string gives the reason.
    Nobody(String),
}

impl From<PeerHello> for NodeIdentity {
    fn from(PeerHello { cluster, incarnation, node, engines, .. }: PeerHello) -> NodeIdentity {
        let nonzero = |id: [u8; 16]| (id != [0; 16]).then_some(id);
        NodeIdentity { node, incarnation: nonzero(incarnation), engines, cluster: nonzero(cluster) }
    }
}

impl Transport {
    /// Like [`identify`], through this transport.
    pub fn identify(&self, address: &str) -> Result<NodeIdentity, Error> {
        self.read_identity(address).map_err(|why| Error::at_node("identify node", address, &why))
    }

    /// Like [`reach`], through this transport.
    pub fn reach(&self, nodes: &[Node], address: &str) -> Vec<Result<Reachability, Error>> {
        in_parallel(nodes, |node| {
            let reached = self.reach_from(&node.address, address);
            reached.map_err(|why| Error::at_node("reach address", &node.address, &why))
        })
    }

    /// Like [`topology`], through this transport.
    pub fn topology(&self, addresses: &[String]) -> Result<Topology, Error> {
        let maps = self.ask_maps(addresses, Transport::reachable_map);

        let answers = addresses.iter().zip(&maps);
        let clusters =
            answers.filter_map(|(at, map)| Some((at.as_str(), map.as_ref().ok()?.cluster)));
        match conflict(clusters) {
            Some(tried) => Err(Error::unreached(&tried)),
            None => newest(addresses, maps),
        }
    }

    /// Returns the nodes with the addresses that they advertise. Unlike `topology`, it does not
    /// replace the unreachable address of a single-node cluster with the address at which the node
    /// answered.
    ///
    /// # Errors
    /// [`Error::Connect`] if no node answers.
    pub fn advertised_nodes(&self, addresses: &[String]) -> Result<Vec<Node>, Error> {
        let maps =
            self.ask_maps(addresses, |transport, address| open(transport, address, 0)?.map());
        Ok(newest(addresses, maps)?.nodes)
    }

    /// Like [`topology_of`], through this transport.
    pub fn topology_of(
        &self,
        cluster: [u8; 16],
        addresses: &mut Vec<String>,
    ) -> Result<Topology, Error> {
        let mut maps = self.ask_maps(addresses, Transport::reachable_map);

        let asked = addresses.clone();
        for (address, map) in asked.iter().zip(&mut maps) {
            if map.as_ref().is_ok_and(|map| map.cluster != cluster) {
                *map = Err(ConnectionError::OtherCluster);
                addresses.retain(|it| it != address);
            }
        }

        newest(&asked, maps)
    }

    /// Like [`node_add`], through this transport.
    pub fn node_add(
        &self,
        addresses: &[String],
        joiner: &NewNode<'_>,
        joins: JoinMode,
    ) -> Result<(), Error> {
        let NewNode { node, incarnation, engines, address } = *joiner;
        let replaces = u8::from(joins == JoinMode::InPlace);
        let address = address.as_bytes();
        let add = NodeAdd { incarnation, node, engines, replaces, address };
        self.call(addresses, &format!("add node {node}"), 0, NodeAdd::KIND, |out| add.encode(out))
    }

    /// Like [`node_drain`], through this transport.
    pub fn node_drain(&self, addresses: &[String], node: u32) -> Result<(), Error> {
        let drain = NodeDrain { node };
        self.call(addresses, &format!("drain node {node}"), 0, NodeDrain::KIND, |out| {
            drain.encode(out)
        })
    }

    /// Like [`node_forget`], through this transport.
    pub fn node_forget(&self, addresses: &[String], node: u32) -> Result<(), Error> {
        let forget = NodeForget { node };
        self.call(addresses, &format!("forget node {node}"), 0, NodeForget::KIND, |out| {
            forget.encode(out)
        })
    }

    /// Like [`leader_move`], through this transport.
    pub fn leader_move(&self, addresses: &[String], group: u32, node: u32) -> Result<(), Error> {
        let ask = LeaderMove { group, node };
        let subject = format!("transfer leadership of group {group} to node {node}");
        self.call(addresses, &subject, group, LeaderMove::KIND, |out| ask.encode(out))
    }

    /// Asks a node for its identity: first with a peer handshake that names no cluster, and then as
    /// a client.
    fn read_identity(&self, address: &str) -> Result<NodeIdentity, ConnectionError> {
        let hello = PeerHello {
            cluster: [0; 16],
            incarnation: [0; 16],
            node: 0,
            engine: 0,
            engines: 0,
            version: wire::header::VERSION,
        };
        let header = Header::new(PeerHello::KIND, 0);
        let reply =
            Channel::ask_as_peer(self, address, header, CONNECT_MAX, |out| hello.encode(out));
        let peer_error = match reply {
            Ok((PeerHello::KIND, body)) => {
                return Ok(PeerHello::decode(&body).map_err(failed)?.into());
            }
            Ok((kind, body)) => unexpected("hello", kind, &body),
            Err(why) => why,
        };

        // The peer handshake failed, so connect as a client. A node that has joined a cluster
        // accepts peer handshakes only from that cluster, but identifies itself to any client.
        let first_engine = 0;
        match open(self, address, first_engine) {
            Ok(NodeConnection { welcome: Welcome { node, cluster, engines, .. }, .. }) => {
                Ok(NodeIdentity { node, incarnation: None, engines, cluster: Some(cluster) })
            }
            // If either attempt had its credential refused, report that alone.
            Err(why) if why.denial().is_some() => Err(why),
            Err(_) if peer_error.denial().is_some() => Err(peer_error),
            Err(why) => Err(failed(format!("{why}; the peer handshake also failed: {peer_error}"))),
        }
    }

    fn reach_from(&self, node: &str, address: &str) -> Result<Reachability, ConnectionError> {
        let reach = Reach { address: address.as_bytes() };
        let header = Header::new(Reach::KIND, 1);
        let (kind, body) =
            Channel::ask_as_peer(self, node, header, REACH_MAX, |out| reach.encode(out))?;
        if kind == PeerHello::KIND {
            return Ok(Reachability::Node(PeerHello::decode(&body).map_err(failed)?.into()));
        }

        match Refusal::decode(&body) {
            Ok(error) if kind == Refusal::KIND && error.code == Code::Unavailable.number() => {
                Ok(Reachability::Nobody(text_of(&error)))
            }
            _ => Err(unexpected("hello", kind, &body)),
        }
    }

    /// Reads the cluster map from the node at `address`. In a one-node cluster, `address` replaces
    /// the advertised address if the node is not reachable there.
    fn reachable_map(&self, address: &str) -> Result<ClusterMap, ConnectionError> {
        let mut dialled = open(self, address, 0)?;
        let mut map = dialled.map()?;
        let Welcome { node, cluster, .. } = dialled.welcome;

        if map.nodes.len() == 1
            && let Some(only) = map.nodes.get_mut(&node)
            && only.address != address
        {
            let is_same = |other: NodeConnection| {
                other.welcome.node == node && other.welcome.cluster == cluster
            };
            let is_reachable = open(&self.without_relays(), &only.address, 0).is_ok_and(is_same);
            if !is_reachable {
                only.address = address.into();
            }
        }
        Ok(map)
    }

    /// Fetches the cluster map from all `addresses` concurrently with `ask`, and returns one result
    /// per address.
    ///
    /// If all requests fail and at least one node refused the credential, retries for up to
    /// `CREDENTIAL_GRACE`, because a newly created token may not have reached the nodes yet.
    /// An address that accepts a connection and does not answer is asked twice more, because a load
    /// balancer may choose another node.
    fn ask_maps(
        &self,
        addresses: &[String],
        ask: fn(&Transport, &str) -> Result<ClusterMap, ConnectionError>,
    ) -> Vec<Result<ClusterMap, ConnectionError>> {
        let begun = Instant::now();
        let mut attempts = 0;
        loop {
            let maps = in_parallel(addresses, |address| ask(self, address));
            attempts += 1;

            let errors = || maps.iter().filter_map(|map| map.as_ref().err());
            let is_denied = errors().any(|why| why.denial().is_some());
            let is_silent = errors().any(|why| matches!(why, ConnectionError::NoAnswer(_)));
            let may_retry = (is_denied && begun.elapsed() < CREDENTIAL_GRACE)
                || (is_silent && attempts < SILENT_ATTEMPTS_MAX);
            if !may_retry || maps.iter().any(Result::is_ok) {
                return maps;
            }
            std::thread::sleep(BACKOFF_MAX);
        }
    }

    /// Sends a call to the leader of a group, with retries.
    fn call(
        &self,
        addresses: &[String],
        subject: &str,
        group: u32,
        kind: Kind,
        body: impl Fn(&mut Vec<u8>),
    ) -> Result<(), Error> {
        let done = with_retries(addresses, subject, ADMIN_CALL_MAX, |address| {
            attempt(self, address, subject, group, kind, Done::KIND, &body)
        });
        done.map(|_| ())
    }
}

/// The number of times that the topology is requested from addresses that do not answer.
const SILENT_ATTEMPTS_MAX: u32 = 3;

/// Returns the error for an answer that is not the `expected` message.
fn unexpected(expected: &str, kind: Kind, body: &[u8]) -> ConnectionError {
    match kind {
        Refusal::KIND => refusal(body),
        _ => failed(format!("expected a {expected}, got message kind {:#x}", kind.0)),
    }
}

/// Runs `each` on every item in its own thread, or on this thread if no thread can be started.
fn in_parallel<T: Sync, R: Send>(all: &[T], each: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let each = &each;
    std::thread::scope(|scope| {
        let start =
            |item| (item, std::thread::Builder::new().spawn_scoped(scope, move || each(item)));
        let started: Vec<_> = all.iter().map(start).collect();

        let results = started.into_iter().map(|(item, thread)| match thread {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => each(item),
        });
        results.collect()
    })
}

fn newest(
    addresses: &[String],
    maps: Vec<Result<ClusterMap, ConnectionError>>,
) -> Result<Topology, Error> {
    let newest = maps.iter().flatten().max_by_key(|map| (map.layout(), map.epoch));
    let Some(map) = newest.cloned() else {
        let tried = addresses.iter().zip(maps);
        let tried = tried.filter_map(|(at, map)| Some((Arc::from(at.as_str()), map.err()?)));
        return Err(Error::unreached(&tried.collect::<Vec<_>>()));
    };

    Ok(Topology {
        epoch: map.epoch,
        cluster: map.cluster,
        shards: map.layout().count(),
        nodes: map.nodes.into_values().collect(),
        placement: map.placement.into_values().collect(),
    })
}
