//! Cluster administration: adding and removing nodes, transferring leadership and reading the
//! topology. These functions block, and each opens its own connections.
//!
//! All operations are idempotent. A request whose reply was lost is sent again, and an interrupted
//! program can simply start over.
//!
//! [`backup`] takes and verifies backups, and `survey` assembles the cluster's health from all
//! nodes.

pub mod backup;
mod probe;
#[cfg(feature = "survey")]
pub mod survey;
mod watch;

pub use probe::{Probe, probe};
pub use watch::{Change, Watch};

// Names of released versions.
#[doc(hidden)]
pub use self::{
    JoinMode as Joins, NewNode as Joiner, NodeIdentity as Present, Reachability as Met,
    identify as present,
};

use crate::core::conflict;
use crate::core::{ClusterMap, ConnectionError};
use crate::limits::{ADMIN_ANSWER_MAX, ADMIN_CALL_MAX, CONNECT_MAX, REACH_MAX, REDIRECTS_AT_ONCE};
use crate::limits::{BACKOFF_MAX, BACKOFF_MIN};
use crate::runtime::error::{Error, text_of};
use crate::runtime::net::handshake::{dial, visit};
use probe::ask;
use std::net::TcpStream;
use std::time::{Duration, Instant};
use wire::message::{Done, Error as Refusal, LeaderMove, NodeAdd, NodeDrain, NodeForget};
use wire::message::{Topology as Ask, TopologyReply, Welcome};
use wire::peer::{PeerHello, Reach};
use wire::topology::{Node, Placement, engine_of_group};
use wire::{Code, Kind};

/// A node's identity, as reported by the node itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeIdentity {
    /// The node's id.
    pub node: u32,
    /// The incarnation of its data directory. It is `None` from a node that already belongs to a
    /// cluster; read it from that node's [status](probe()).
    pub incarnation: Option<[u8; 16]>,
    /// The number of engines in the node.
    pub engines: u32,
    /// The id of its cluster, if it belongs to one.
    pub cluster: Option<[u8; 16]>,
}

/// The cluster's nodes and shard placement, from the node with the newest view.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topology {
    /// A counter that increases whenever the cluster's nodes change.
    pub epoch: u64,
    /// The cluster's id.
    pub cluster: [u8; 16],
    /// The number of shards in the cluster.
    pub shards: u32,
    /// The nodes, sorted by id.
    pub nodes: Vec<Node>,
    /// The placement of each shard, in shard order.
    pub placement: Vec<Placement>,
}

/// A node to add to the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewNode<'a> {
    /// The node's id.
    pub node: u32,
    /// The incarnation of its data directory.
    pub incarnation: [u8; 16],
    /// The number of engines in the node.
    pub engines: u32,
    /// The `host:port` at which other nodes and clients reach it.
    pub address: &'a str,
}

/// The mode of adding a node: as a new member, or as a replacement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JoinMode {
    /// The node's id must be new.
    New,
    /// The node may replace the member with the same id, whose data directory is lost.
    InPlace,
}

/// The result of one node's attempt to reach an address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reachability {
    /// This node answered at the address.
    Node(NodeIdentity),
    /// No node answered, for this reason.
    Nobody(String),
}

impl From<PeerHello> for NodeIdentity {
    fn from(PeerHello { cluster, incarnation, node, engines, .. }: PeerHello) -> NodeIdentity {
        let told = |id: [u8; 16]| (id != [0; 16]).then_some(id);
        NodeIdentity { node, incarnation: told(incarnation), engines, cluster: told(cluster) }
    }
}

/// Reads the identity of the node at `address`, whether or not it belongs to a cluster.
///
/// # Errors
/// [`Error::Connect`] if the node does not answer.
pub fn identify(address: &str) -> Result<NodeIdentity, Error> {
    meet(address).map_err(|why| Error::Connect { tried: format!("{address}: {why}") })
}

fn meet(address: &str) -> Result<NodeIdentity, String> {
    let stream = dial(address)?;
    stream.set_read_timeout(Some(CONNECT_MAX)).map_err(|e| e.to_string())?;
    let hello = PeerHello {
        cluster: [0; 16],
        incarnation: [0; 16],
        node: 0,
        engine: 0,
        engines: 0,
        version: wire::header::VERSION,
    };
    let said = ask(&stream, &mut Vec::new(), PeerHello::KIND, 0, |out| hello.encode(out));
    let refused = match said {
        Ok((PeerHello::KIND, body)) => {
            return Ok(PeerHello::decode(&body).map_err(|e| e.to_string())?.into());
        }
        Ok((Refusal::KIND, body)) => text_of(&Refusal::decode(&body).map_err(|e| e.to_string())?),
        Ok((kind, _)) => format!("expected a hello, got message kind {:#x}", kind.0),
        Err(why) => why,
    };
    // A node of a cluster speaks with that cluster's nodes alone; to a client it says who it is.
    match open(address, 0) {
        Ok(Open { welcome: Welcome { node, cluster, engines, .. }, .. }) => {
            Ok(NodeIdentity { node, incarnation: None, engines, cluster: Some(cluster) })
        }
        Err(why) => Err(format!("{why}; the peer handshake also failed: {refused}")),
    }
}

/// Asks each of `nodes`, concurrently, which node it reaches at `address`. The results are in the
/// order of `nodes`, with [`Error::Connect`] for a node that does not answer or whose release does
/// not support the request.
pub fn reach(nodes: &[Node], address: &str) -> Vec<Result<Reachability, Error>> {
    let ask = |node: &Node| {
        let failed = |why| Error::Connect { tried: format!("{}: {why}", node.address) };
        reach_from(&node.address, address).map_err(failed)
    };
    std::thread::scope(|scope| {
        let asked: Vec<_> = nodes.iter().map(|node| scope.spawn(move || ask(node))).collect();
        asked.into_iter().map(|it| it.join().expect("a question does not panic")).collect()
    })
}

fn reach_from(node: &str, address: &str) -> Result<Reachability, String> {
    let stream = dial(node)?;
    stream.set_read_timeout(Some(REACH_MAX)).map_err(|e| e.to_string())?;
    let reach = Reach { address: address.as_bytes() };
    match ask(&stream, &mut Vec::new(), Reach::KIND, 1, |out| reach.encode(out))? {
        (PeerHello::KIND, body) => {
            Ok(Reachability::Node(PeerHello::decode(&body).map_err(|e| e.to_string())?.into()))
        }
        (Refusal::KIND, body) => {
            let refusal = Refusal::decode(&body).map_err(|e| e.to_string())?;
            match Code::from_number(refusal.code) {
                Some(Code::Unavailable) => Ok(Reachability::Nobody(text_of(&refusal))),
                _ => Err(text_of(&refusal)),
            }
        }
        (kind, _) => Err(format!("expected a hello, got message kind {:#x}", kind.0)),
    }
}

/// Does something for each of `all` on a thread of its own; where the machine gives none, on this one.
fn at_once<T: Sync, R: Send>(all: &[T], each: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let each = &each;
    std::thread::scope(|scope| {
        let start = |it| (it, std::thread::Builder::new().spawn_scoped(scope, move || each(it)));
        let started: Vec<_> = all.iter().map(start).collect();
        let results = started.into_iter().map(|(it, thread)| match thread {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => each(it),
        });
        results.collect()
    })
}

/// Requests the topology from all `addresses` concurrently, and returns the newest.
///
/// # Errors
/// [`Error::Connect`] if no node answers, and [`Error::Refused`] with [`Code::WrongCluster`] if the
/// addresses belong to different clusters.
pub fn topology(addresses: &[String]) -> Result<Topology, Error> {
    let maps = ask_maps(addresses);
    let answers = addresses.iter().zip(&maps);
    match conflict(answers.filter_map(|(at, map)| Some((at.as_str(), map.as_ref().ok()?.cluster))))
    {
        Some(tried) => Err(Error::unreached(&tried)),
        None => newest(addresses, maps),
    }
}

/// Like [`topology`], for a cluster whose id is known. Addresses that answer for another cluster
/// are removed from `addresses`, because a member's address may have been reassigned.
///
/// # Errors
/// [`Error::Connect`] if no node of the cluster answers.
pub fn topology_of(cluster: [u8; 16], addresses: &mut Vec<String>) -> Result<Topology, Error> {
    let mut maps = ask_maps(addresses);
    let asked = addresses.clone();
    for (address, map) in asked.iter().zip(&mut maps) {
        if map.as_ref().is_ok_and(|map| map.cluster != cluster) {
            *map = Err(ConnectionError::OtherCluster.to_string());
            addresses.retain(|it| it != address);
        }
    }
    newest(&asked, maps)
}

fn ask_maps(addresses: &[String]) -> Vec<Result<ClusterMap, String>> {
    at_once(addresses, |address| open(address, 0).and_then(|mut node| node.map()))
}

fn newest(addresses: &[String], maps: Vec<Result<ClusterMap, String>>) -> Result<Topology, Error> {
    let newest = maps.iter().flatten().max_by_key(|map| map.epoch);
    let Some(map) = newest.cloned() else {
        let tried = addresses.iter().zip(maps);
        let tried = tried.filter_map(|(address, map)| Some(format!("{address}: {}", map.err()?)));
        return Err(Error::Connect { tried: tried.collect::<Vec<_>>().join("; ") });
    };
    Ok(Topology {
        epoch: map.epoch,
        cluster: map.cluster,
        shards: map.shards,
        nodes: map.nodes.into_values().collect(),
        placement: map.placement.into_values().collect(),
    })
}

/// Adds a node to the cluster. `addresses` lists some of the existing nodes. Replicas move to the
/// new node afterwards. If the cluster already knows the node with this incarnation, only its
/// address is updated.
///
/// # Errors
/// [`Error::Refused`], or [`Error::Deadline`] or [`Error::OutcomeUnknown`] after 20 s.
pub fn node_add(addresses: &[String], joiner: &NewNode<'_>, joins: JoinMode) -> Result<(), Error> {
    let NewNode { node, incarnation, engines, address } = *joiner;
    let replaces = u8::from(joins == JoinMode::InPlace);
    let address = address.as_bytes();
    let add = NodeAdd { incarnation, node, engines, replaces, address };
    call(addresses, &format!("add node {node}"), 0, NodeAdd::KIND, |out| add.encode(out))
}

/// Marks a node as drained. Its replicas move to other nodes afterwards.
///
/// # Errors
/// See [`node_add`].
pub fn node_drain(addresses: &[String], node: u32) -> Result<(), Error> {
    let drain = NodeDrain { node };
    call(addresses, &format!("drain node {node}"), 0, NodeDrain::KIND, |out| drain.encode(out))
}

/// Removes a drained node from the cluster. The node must have no replicas left. The cluster does
/// not check this, so first verify each shard's members in the nodes' status.
///
/// # Errors
/// See [`node_add`].
pub fn node_forget(addresses: &[String], node: u32) -> Result<(), Error> {
    let forget = NodeForget { node };
    call(addresses, &format!("forget node {node}"), 0, NodeForget::KIND, |out| forget.encode(out))
}

/// Transfers a shard's leadership to `node`, and returns once the transfer has started. `group` is
/// 0 for the meta shard, and `s + 1` for shard `s`.
///
/// # Errors
/// See [`node_add`].
pub fn leader_move(addresses: &[String], group: u32, node: u32) -> Result<(), Error> {
    let ask = LeaderMove { group, node };
    let subject = format!("transfer leadership of group {group} to node {node}");
    call(addresses, &subject, group, LeaderMove::KIND, |out| ask.encode(out))
}

/// A connection to one engine of a node.
struct Open {
    stream: TcpStream,
    rest: Vec<u8>,
    welcome: Welcome,
    /// The request that was sent last.
    request: u64,
}

fn open(address: &str, engine: u32) -> Result<Open, String> {
    let (stream, welcome, rest) = visit(address, engine, "admin")?;
    if welcome.engines == 0 {
        return Err(String::from("the node reports 0 engines"));
    }
    Ok(Open { stream, rest, welcome, request: 0 })
}

impl Open {
    fn ask(
        &mut self,
        kind: Kind,
        within: Duration,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(Kind, Vec<u8>), String> {
        self.request += 1;
        self.stream.set_read_timeout(Some(within)).map_err(|e| e.to_string())?;
        ask(&self.stream, &mut self.rest, kind, self.request, body)
    }

    fn map(&mut self) -> Result<ClusterMap, String> {
        let said = self.ask(Ask::KIND, CONNECT_MAX, |out| Ask { known: 0 }.encode(out))?;
        match said {
            (TopologyReply::KIND, body) => {
                let reply = TopologyReply::decode(&body).map_err(|e| e.to_string())?;
                let map = ClusterMap::read(&reply).map_err(|e| e.to_string())?;
                match map.nodes.is_empty() {
                    true => Err(String::from("the node has not joined a cluster yet")),
                    false => Ok(map),
                }
            }
            (Refusal::KIND, body) => {
                Err(text_of(&Refusal::decode(&body).map_err(|e| e.to_string())?))
            }
            (kind, _) => Err(format!("expected a topology, got message kind {:#x}", kind.0)),
        }
    }
}

/// What came of one try.
enum Tried<T> {
    Done(T),
    /// The node at this address leads the group.
    Elsewhere(String),
    /// It was not applied, and may be later.
    NotYet(String),
    /// It may have been applied.
    Unanswered(String),
    Refused(Error),
}

/// Brings a call to the leader of a group.
fn call(
    addresses: &[String],
    subject: &str,
    group: u32,
    kind: Kind,
    body: impl Fn(&mut Vec<u8>),
) -> Result<(), Error> {
    let done = bring(addresses, subject, ADMIN_CALL_MAX, |address| {
        attempt(address, subject, group, (kind, Done::KIND), &body)
    });
    done.map(|_| ())
}

/// Tries until it is done, going from node to node, at most so long.
fn bring<T>(
    addresses: &[String],
    subject: &str,
    within: Duration,
    mut attempt: impl FnMut(&str) -> Tried<T>,
) -> Result<T, Error> {
    let subject = String::from(subject);
    if addresses.is_empty() {
        let what = String::from("no address is given. Name some of the cluster's nodes");
        return Err(Error::Invalid { subject, what });
    }
    let begun = Instant::now();
    let mut leader: Option<String> = None;
    let mut unanswered = false;
    let mut pause = BACKOFF_MIN;
    let (mut turn, mut redirects) = (0, 0);
    loop {
        let address = leader.take().unwrap_or_else(|| {
            turn += 1;
            addresses[(turn - 1) % addresses.len()].clone()
        });
        let last = match attempt(&address) {
            Tried::Done(done) => return Ok(done),
            Tried::Refused(error) => return Err(error),
            Tried::Elsewhere(at) => {
                let why = format!("{address} redirects to the leader at {at}");
                leader = Some(at);
                redirects += 1;
                if redirects <= REDIRECTS_AT_ONCE {
                    continue;
                }
                why
            }
            Tried::NotYet(why) => format!("{address}: {why}"),
            Tried::Unanswered(why) => {
                unanswered = true;
                format!("{address}: {why}")
            }
        };
        let waited = begun.elapsed();
        if waited + pause >= within {
            return Err(match unanswered {
                true => Error::OutcomeUnknown { subject, why: last },
                false => Error::Deadline { subject, waited, last },
            });
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(BACKOFF_MAX);
    }
}

/// Asks the engine of a group at a node for something of one kind, to be answered with another. Gives the
/// connection, and the answer's body.
fn attempt(
    address: &str,
    subject: &str,
    group: u32,
    (kind, answer): (Kind, Kind),
    body: impl Fn(&mut Vec<u8>),
) -> Tried<(Open, Vec<u8>)> {
    let opened = open(address, 0).and_then(|node| {
        let engine = engine_of_group(group, node.welcome.engines);
        if engine == 0 { Ok(node) } else { open(address, engine) }
    });
    let mut node = match opened {
        Ok(node) => node,
        Err(why) => return Tried::NotYet(why),
    };
    let said = node.ask(kind, ADMIN_ANSWER_MAX, body);
    let body = match said {
        Ok((kind, body)) if kind == answer => return Tried::Done((node, body)),
        Ok((Refusal::KIND, body)) => body,
        Ok((kind, _)) => return Tried::Unanswered(format!("unexpected reply kind {:#x}", kind.0)),
        Err(why) => return Tried::Unanswered(why),
    };
    let refusal = match Refusal::decode(&body) {
        Ok(refusal) => refusal,
        Err(error) => return Tried::Unanswered(error.to_string()),
    };
    let text = text_of(&refusal);
    match Code::from_number(refusal.code) {
        Some(Code::NotLeader) => {
            match node.map().map(|map| map.nodes.get(&refusal.node).cloned()) {
                Ok(Some(leader)) => Tried::Elsewhere(leader.address),
                Ok(None) => Tried::NotYet(text),
                Err(why) => Tried::NotYet(why),
            }
        }
        Some(Code::Busy | Code::NotReady | Code::Stopping | Code::DeadlineExceeded) => {
            Tried::NotYet(text)
        }
        // A leader that is deposed says so of calls that it had already begun.
        Some(Code::Unavailable | Code::OutcomeUnknown) => Tried::Unanswered(text),
        // A later version's reason is not one to try again by itself.
        code => Tried::Refused(Error::Refused {
            code: code.unwrap_or(Code::UnknownKind),
            subject: String::from(subject),
            node: String::from(address),
            text,
            detail: None,
        }),
    }
}
