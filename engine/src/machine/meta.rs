//! The meta shard's state machine: the cluster's id, nodes, access policy, settings and placement.
//!
//! ```text
//! META_BOOTSTRAP  cluster id 16 | shards u32
//! META_NODE       node u32 | incarnation 16 | engines u32 | standing u32 | address length u16 | address, UTF-8 "host:port"
//!
//! LEVEL           level u32
//!
//! snapshot    magic "TCMM" | version u32 | level u32, from version 3 on | epoch u64 | cluster id 16 | shards u32
//!             | nodes u32 | nodes x META_NODE | policy length u32 | policy, both from version 4 on
//!             | settings and placement (see `growth.rs`), from version 5 on
//!             | the Redis layout (see `resp_layout.rs`), from version 7 on
//!             | cordons and pins (see `leadership.rs`), from version 8 on
//!             | totals and the automatic size (see `capacity.rs`), from version 9 on | CRC-32C u32 of all before it
//! ```
//!
//! Integers are little-endian. The initial members are recorded at bootstrap. Later changes are
//! client requests: [`NodeAdd`], [`NodeDrain`] and [`NodeForget`]. Nodes also use the snapshot
//! format to exchange this state ([`wire::peer::Nodes`]) and to store it in their data directories.
//!
//! # Invariants
//!
//! - A cluster is bootstrapped once. A second bootstrap entry changes nothing.
//! - The epoch is this state's version number. It counts only the entries that changed something.
//! - A malformed payload changes nothing, on every replica.
//! - The policy is replaced only by an [`AuthWrite`] that names the current policy's version. The
//!   policy document is validated only by the leader, before it is proposed, and not when it is
//!   applied. So a later build may validate differently without changing the meaning of old logs.

mod capacity;
mod changes;
mod growth;
#[cfg(test)]
mod growth_tests;
mod leadership;
mod redirects;
mod resp_layout;

pub use capacity::{Capacity, of_majority};
pub use changes::{Configured, Refusal, sum_by_node};
pub use growth::{write_profile, write_split};
pub use leadership::Leadership;
pub use redirects::{read_node_ids, write_redirect};
pub use resp_layout::RespLayout;

use super::codec::Corrupt;
use crate::entry::kind;
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::level::Level;
use crate::limits::{ENGINES_MAX, NODES_MAX};
use crate::machine::Outcome;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use growth::Growth;
use wire::auth::Policy;
use wire::bytes::{Put, Reader, Short, u32_at};
use wire::cluster::Settings;
use wire::message::{
    AuthWrite, ClusterConfigure, ClusterSplit, NodeAdd, NodeDrain, NodeForget, SplitPause,
};
use wire::topology::ids_collide;
use wire::{Code, Kind};

const MAGIC: [u8; 4] = *b"TCMM";
/// The snapshot format at the oldest feature level.
const VERSION_OLDEST: u32 = 2;
/// The snapshot format that adds the feature level.
const VERSION_LEVELS: u32 = 3;
/// The snapshot format that adds the access policy.
const VERSION_POLICY: u32 = 4;
/// The snapshot format that adds the settings and the placement.
const VERSION_GROWTH: u32 = 5;
/// The snapshot format that adds the pause of a split.
const VERSION_PAUSE: u32 = 6;
/// The snapshot format that adds the layout of the Redis databases.
const VERSION_RESP_LAYOUT: u32 = 7;
/// The snapshot format that adds the operator's choices of leaders.
const VERSION_LEADERSHIP: u32 = 8;
/// The snapshot format that adds the totals of namespaces, and the automatic size of the cache.
const VERSION_CAPACITY: u32 = 9;
/// The newest snapshot format.
const VERSION: u32 = VERSION_CAPACITY;
/// The maximum length of a node's address, in bytes.
const ADDRESS_BYTES_MAX: usize = 512;

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// The node's id.
    pub node: NodeId,
    /// The incarnation of the node's data directory.
    pub incarnation: Incarnation,
    /// The node's number of engines.
    pub engines: u32,
    /// The placement status, which determines whether replicas may be placed on this node.
    pub standing: Standing,
    /// The address for clients, as "host:port".
    pub address: String,
}

/// A node's placement status, which determines whether replicas may be placed on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// Replicas may be placed on the node.
    In,
    /// No new replicas are placed on the node, and its existing replicas are moved to other nodes.
    Drained,
}

/// The meta shard's replicated state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Meta {
    cluster: ClusterId,
    shards: u32,
    epoch: u64,
    level: Level,
    nodes: BTreeMap<NodeId, Node>,
    policy: Arc<Policy>,
    settings: Settings,
    growth: Option<Growth>,
    resp_layout: RespLayout,
    leadership: Leadership,
    capacity: Capacity,
}

impl Default for Meta {
    fn default() -> Meta {
        Meta::new()
    }
}

impl Meta {
    /// Creates the empty metadata of a cluster that is not bootstrapped yet.
    pub fn new() -> Meta {
        Meta {
            cluster: ClusterId::NONE,
            shards: 0,
            epoch: 0,
            level: Level::OLDEST,
            nodes: BTreeMap::new(),
            policy: Arc::default(),
            settings: Settings::default(),
            growth: None,
            resp_layout: RespLayout::default(),
            leadership: Leadership::default(),
            capacity: Capacity::default(),
        }
    }

    /// The cluster's id; [`ClusterId::NONE`] before bootstrap.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The number of shards at the cluster's bootstrap or restore; 0 before bootstrap.
    pub fn bootstrap_shards(&self) -> u32 {
        self.shards
    }

    /// Returns the epoch: the number of changes applied to the cluster metadata so far.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The cluster's feature level.
    pub fn level(&self) -> Level {
        self.level
    }

    /// The principals and roles. The policy is empty below [`Level::PRINCIPALS`].
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Looks a node up by its id.
    pub fn node(&self, node: NodeId) -> Option<&Node> {
        self.nodes.get(&node)
    }

    /// Every node, in order of id.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    /// The nodes that are not drained, in order of id.
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.nodes().filter(|node| node.standing == Standing::In).map(|node| node.node)
    }

    /// Creates a provisional state that lists the initial members, for use until the log records
    /// them. Its epoch is 0, so any applied state is newer.
    pub fn with_initial_members(
        cluster: ClusterId,
        shards: u32,
        initial_members: impl Iterator<Item = Node>,
    ) -> Meta {
        let nodes = initial_members.map(|node| (node.node, node)).collect();
        Meta { cluster, shards, nodes, ..Meta::new() }
    }

    /// Builds the meta state of a new cluster that is restored from a backup of this state.
    ///
    /// The new cluster has `members` as its nodes. It keeps the access policy, the limits and
    /// the replication factor. The cache size is cleared, so that the size in the new nodes'
    /// manifests applies. The result counts as bootstrapped even if this state does not.
    pub fn for_restore(&self, cluster: ClusterId, shards: u32, members: &[Node]) -> Meta {
        let nodes = members.iter().map(|node| (node.node, node.clone())).collect();
        let leader_zone = String::new();
        let settings = Settings { cache_total_bytes: 0, leader_zone, ..self.settings };
        let epoch = self.epoch + 1;
        let leadership = Leadership::default();
        Meta { cluster, shards, epoch, nodes, settings, growth: None, leadership, ..self.clone() }
    }

    /// Applies the next entry of the meta shard's log, and returns its outcome. An entry that
    /// changes the state raises the epoch, and a successful one returns the epoch as its token.
    ///
    /// Returns `None` if the entry is ignored: its kind is unknown at this feature level, or it is
    /// one of the leader's own entries and is malformed or does not apply.
    pub fn apply(&mut self, kind: Kind, payload: &[u8]) -> Option<Outcome> {
        // This request's token is the policy's version, and it raises the epoch by itself.
        if kind == AuthWrite::KIND && self.level.rules().principals {
            return Some(match self.replace_policy(payload) {
                Ok(version) => Outcome::Done { token: version },
                Err(code) => Outcome::refused(code),
            });
        }

        let change = match self.apply_cluster_request(kind, payload) {
            Some(Ok(change)) => change,
            Some(Err(code)) => return Some(Outcome::refused(code)),
            None => self.apply_leader_entry(kind, payload)?,
        };

        if change == MetaChange::Made {
            self.size_cache();
            self.epoch += 1;
        }
        Some(Outcome::Done { token: self.epoch })
    }

    /// Applies a client's request to change the cluster. Returns `None` if `kind` is not one.
    fn apply_cluster_request(
        &mut self,
        kind: Kind,
        payload: &[u8],
    ) -> Option<Result<MetaChange, Code>> {
        let changed = match kind {
            ClusterConfigure::KIND => match ClusterConfigure::view(payload) {
                Ok(configure) => self.configure(configure.changes),
                Err(_) => Err(Code::BadMessage),
            },
            ClusterSplit::KIND => match ClusterSplit::view(payload) {
                Ok(split) => self.split(split.shards),
                Err(_) => Err(Code::BadMessage),
            },
            SplitPause::KIND => match SplitPause::view(payload) {
                Ok(it) => Ok(self.pause_split(it.pauses != 0)),
                Err(_) => Err(Code::BadMessage),
            },
            NodeAdd::KIND => match NodeAdd::view(payload) {
                Ok(add) => self.add(&add),
                Err(_) => Err(Code::BadMessage),
            },
            NodeDrain::KIND => match NodeDrain::view(payload) {
                Ok(drain) => self.drain(NodeId(drain.node)),
                Err(_) => Err(Code::BadMessage),
            },
            NodeForget::KIND => match NodeForget::view(payload) {
                Ok(forget) => self.forget(NodeId(forget.node)),
                Err(_) => Err(Code::BadMessage),
            },
            _ => return None,
        };
        Some(changed)
    }

    /// Applies an entry that the leader has proposed by itself. Returns `None`, and changes
    /// nothing, if the entry is of an unknown kind, is malformed or does not apply.
    fn apply_leader_entry(&mut self, kind: Kind, payload: &[u8]) -> Option<MetaChange> {
        match kind {
            kind::META_BOOTSTRAP => self.bootstrap(payload).map(|()| MetaChange::Made),
            kind::META_NODE => self.record_node(payload).map(|()| MetaChange::Made),
            kind::LEVEL => {
                self.level = Level::decode(payload).filter(|level| *level > self.level)?;
                Some(MetaChange::Made)
            }
            kind::META_SETTINGS => self.record_settings(payload),
            kind::META_PROFILE => self.record_profile(payload),
            kind::META_SPLIT => self.record_split(payload),
            kind::META_REDIRECT => self.record_redirect(payload),
            kind::META_REBALANCE => self.record_rebalance(payload),
            _ => None,
        }
    }

    /// Applies an [`AuthWrite`], and returns the new policy version. A retry whose policy is
    /// already stored succeeds without a change.
    fn replace_policy(&mut self, payload: &[u8]) -> Result<u64, Code> {
        let new = AuthWrite::view(payload).and_then(|write| Policy::decode(write.policy));
        let new = new.map_err(|_| Code::BadMessage)?;
        let replaced = new.version;
        let current = self.policy.version;

        // In the request, the policy has the version that it replaces.
        let new = Policy { version: replaced.wrapping_add(1), ..new };
        if new.version > 0 && new == *self.policy {
            return Ok(current);
        }

        if replaced != current {
            return Err(Code::VersionMismatch);
        }

        self.policy = Arc::new(Policy { version: current + 1, ..new });
        self.epoch += 1;
        Ok(current + 1)
    }

    /// Applies a [`NodeAdd`]: adds a node, or updates or replaces the node with the same id.
    fn add(&mut self, add: &NodeAdd<'_>) -> Result<MetaChange, Code> {
        let new = self.node_to_add(add)?;
        let node = new.node;

        match self.nodes.get(&node) {
            Some(known) if *known == new => return Ok(MetaChange::None),
            // Another data directory may take over a known id only if the request says so.
            Some(known) if known.incarnation != new.incarnation && add.replaces == 0 => {
                return Err(Code::NodeKnown);
            }
            None if self.has_colliding_id(node) => return Err(Code::BadMessage),
            None if self.nodes.len() >= NODES_MAX => return Err(Code::NodesFull),
            // The request updates or replaces a known node, or adds one for which there is room.
            Some(_) | None => {}
        }

        // A node can take replicas once it has announced its profile. A drained one usually has
        // done so already.
        let before = self.nodes.insert(node, new);
        if before.is_some_and(|known| known.standing == Standing::Drained) {
            self.rebalance_unless_splitting();
        }
        Ok(MetaChange::Made)
    }

    /// Returns the node that a [`NodeAdd`] describes. Fails if one of the request's fields is
    /// invalid, or the cluster is not bootstrapped yet.
    fn node_to_add(&self, add: &NodeAdd<'_>) -> Result<Node, Code> {
        let node = NodeId(add.node);
        let address = core::str::from_utf8(add.address).map_err(|_| Code::BadMessage)?;

        // Before scaling, all nodes must have the same number of engines.
        let are_engines_valid = if self.level.rules().scaling {
            (1..=ENGINES_MAX).contains(&add.engines)
        } else {
            self.nodes().all(|known| known.engines == add.engines)
        };
        let is_address_valid = !address.is_empty() && address.len() <= ADDRESS_BYTES_MAX;
        let is_flag_valid = add.replaces <= 1;
        let is_valid = node.0 > 0 && is_address_valid && are_engines_valid && is_flag_valid;
        let is_bootstrapped = self.cluster != ClusterId::NONE;
        if !is_valid || !is_bootstrapped {
            return Err(Code::BadMessage);
        }

        let incarnation = Incarnation(add.incarnation);
        let engines = add.engines;
        Ok(Node { node, incarnation, engines, standing: Standing::In, address: address.into() })
    }

    /// True if `node` must be refused because it equals another member's id modulo `NODE_ID_SPAN`.
    /// The gateways of two such nodes could give their calls the same sequence numbers.
    ///
    /// Always false below [`Level::NODE_IDS`], because replicas on older builds would admit the
    /// node, and all replicas must agree. At those levels only the command-line tool checks.
    fn has_colliding_id(&self, node: NodeId) -> bool {
        self.level.rules().node_ids && self.nodes.keys().any(|it| ids_collide(it.0, node.0))
    }

    /// Applies a [`NodeDrain`]: marks a node as drained, and moves its replicas in the placement.
    fn drain(&mut self, node: NodeId) -> Result<MetaChange, Code> {
        let known = self.nodes.get(&node).ok_or(Code::NodeUnknown)?;
        if known.standing == Standing::Drained {
            return Ok(MetaChange::None);
        }
        self.check_has_successor(node)?;

        self.nodes.get_mut(&node).expect("it was just found").standing = Standing::Drained;
        self.rebalance();
        Ok(MetaChange::Made)
    }

    /// Checks that another member can take over a node's replicas now.
    fn check_has_successor(&self, node: NodeId) -> Result<(), Code> {
        let mut successors = self.members().filter(|id| self.can_take_over(*id, node)).peekable();
        if successors.peek().is_none() {
            return Err(Code::LastNode);
        }

        // Once the settings are recorded, a node that was only just added cannot be given replicas
        // until it has announced its `Profile`. If that is true of every successor, ask the caller
        // to retry.
        if self.has_settings() && successors.all(|id| self.profile(id).is_none()) {
            return Err(Code::Busy);
        }
        Ok(())
    }

    /// True if `successor` may take over the replicas of `node`. Only a voting node can take over
    /// from a voting node. A node without a profile counts as voting.
    fn can_take_over(&self, successor: NodeId, node: NodeId) -> bool {
        let is_voting = |id: NodeId| self.profile(id).is_none_or(|profile| profile.is_voting);
        successor != node && (is_voting(successor) || !is_voting(node))
    }

    fn forget(&mut self, node: NodeId) -> Result<MetaChange, Code> {
        match self.nodes.get(&node) {
            // Forgetting an unknown node succeeds, because this may be a retry of the request that
            // removed it.
            None => Ok(MetaChange::None),
            Some(known) if known.standing == Standing::In => Err(Code::NodeInUse),
            Some(_) => {
                self.nodes.remove(&node);
                self.leadership.forget(node);
                if let Some(growth) = &mut self.growth {
                    growth.profiles.remove(&node);
                }
                Ok(MetaChange::Made)
            }
        }
    }

    fn bootstrap(&mut self, payload: &[u8]) -> Option<()> {
        let mut from = Reader::new(payload);
        let cluster = ClusterId(from.array().ok()?);
        let shards = from.u32().ok()?;
        let valid = from.is_empty() && cluster != ClusterId::NONE && shards > 0;
        if !valid || self.cluster != ClusterId::NONE {
            return None;
        }

        self.cluster = cluster;
        self.shards = shards;
        Some(())
    }

    fn record_node(&mut self, payload: &[u8]) -> Option<()> {
        let mut from = Reader::new(payload);
        let node = take_node(&mut from).ok()?;

        let full = self.nodes.len() >= NODES_MAX && !self.nodes.contains_key(&node.node);
        let is_known = self.nodes.get(&node.node) == Some(&node);
        if !from.is_empty() || full || is_known || self.has_settings() {
            return None;
        }

        self.nodes.insert(node.node, node);
        Some(())
    }

    /// Appends the whole state to `out`. Equal state gives equal bytes.
    pub fn snapshot(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.put(&MAGIC);

        let version = self.level.newest_of(&[
            (Level::OLDEST, VERSION_OLDEST),
            (Level::STORED_LEVEL, VERSION_LEVELS),
            (Level::PRINCIPALS, VERSION_POLICY),
            (Level::SCALING, VERSION_GROWTH),
            (Level::LENDING, VERSION_PAUSE),
            (Level::LAYOUTS, VERSION_RESP_LAYOUT),
            (Level::TOTALS, VERSION_CAPACITY),
        ]);
        out.put_u32(version);
        if version >= VERSION_LEVELS {
            out.put(&self.level.encode());
        }

        out.put_u64(self.epoch);
        write_bootstrap(self.cluster, self.shards, out);
        let count = u32::try_from(self.nodes.len()).expect("nodes are limited");
        out.put_u32(count);
        for node in self.nodes.values() {
            write_node(node, out);
        }

        if version >= VERSION_POLICY {
            let policy = self.policy.to_bytes();
            out.put_u32(u32::try_from(policy.len()).expect("a policy is limited"));
            out.put(&policy);
        }
        if version >= VERSION_GROWTH {
            self.write_growth(out);
        }
        if version >= VERSION_RESP_LAYOUT {
            self.resp_layout.write(out);
        }
        if version >= VERSION_LEADERSHIP {
            self.leadership.write(out);
        }
        if version >= VERSION_CAPACITY {
            self.capacity.write(out);
        }

        let sum = wire::crc::sum(&out[start..]);
        out.put_u32(sum);
    }

    /// Reads only the epoch from a snapshot, without decoding or checking the rest. Returns `None`
    /// for an unknown format version.
    pub fn epoch_of(bytes: &[u8]) -> Option<u64> {
        let mut from = Reader::new(bytes.strip_prefix(&MAGIC)?);
        match from.u32().ok()? {
            VERSION_OLDEST => {}
            VERSION_LEVELS..=VERSION => _ = from.u32().ok()?,
            _ => return None,
        }
        from.u64().ok()
    }

    /// Loads the state from a snapshot.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn restore(bytes: &[u8]) -> Result<Meta, Corrupt> {
        let (content, sum) = bytes.split_last_chunk::<4>().ok_or(Corrupt::NoSnapshot)?;
        let mut from = Reader::new(content.strip_prefix(&MAGIC).ok_or(Corrupt::NoSnapshot)?);
        let got = from.u32().map_err(|Short| Corrupt::NoSnapshot)?;
        if !(VERSION_OLDEST..=VERSION).contains(&got) {
            return Err(Corrupt::Version { got });
        }

        if wire::crc::sum(content) != u32_at(sum, 0) {
            return Err(Corrupt::Checksum);
        }

        let meta = Meta::read(got, &mut from)?;
        if from.is_empty() { Ok(meta) } else { Err(Corrupt::Malformed) }
    }

    /// Reads the fields of a snapshot that follow its format version.
    fn read(version: u32, from: &mut Reader<'_>) -> Result<Meta, Corrupt> {
        let has_level = version >= VERSION_LEVELS;
        let level = if has_level { Level(from.u32()?) } else { Level::OLDEST };
        let epoch = from.u64()?;
        let cluster = ClusterId(from.array()?);
        let shards = from.u32()?;

        let mut nodes = BTreeMap::new();
        for _ in 0..from.u32()? {
            let node = take_node(from)?;
            nodes.insert(node.node, node);
        }

        let mut policy = Policy::default();
        if version >= VERSION_POLICY {
            let length = from.u32()? as usize;
            policy = Policy::decode(from.take(length)?).map_err(|_| Corrupt::Malformed)?;
        }

        let policy = Arc::new(policy);
        let mut meta = Meta { cluster, shards, epoch, level, nodes, policy, ..Meta::new() };
        if version >= VERSION_GROWTH {
            meta.read_growth(from)?;
        }
        if version >= VERSION_RESP_LAYOUT {
            meta.resp_layout = RespLayout::read(from)?;
        }
        if version >= VERSION_LEADERSHIP {
            meta.leadership = Leadership::read(from)?;
        }
        if version >= VERSION_CAPACITY {
            meta.capacity = Capacity::read(from)?;
        }
        Ok(meta)
    }
}

/// The effect that applying a log entry had on the meta shard's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MetaChange {
    /// The state changed, so the epoch rises by one.
    Made,
    /// The state was already as requested.
    None,
}

/// Appends the payload of a [`kind::META_BOOTSTRAP`] entry.
pub fn write_bootstrap(cluster: ClusterId, shards: u32, out: &mut Vec<u8>) {
    out.put(&cluster.0);
    out.put_u32(shards);
}

/// Appends the payload of a [`kind::META_NODE`] entry.
pub fn write_node(node: &Node, out: &mut Vec<u8>) {
    let length = u16::try_from(node.address.len()).expect("an address is short");
    out.put_u32(node.node.0);
    out.put(&node.incarnation.0);
    out.put_u32(node.engines);
    let standing: u32 = if node.standing == Standing::In { 1 } else { 2 };
    out.put_u32(standing);
    out.put_u16(length);
    out.put(node.address.as_bytes());
}

fn take_node(from: &mut Reader<'_>) -> Result<Node, Corrupt> {
    let node = NodeId(from.u32()?);
    let incarnation = Incarnation(from.array()?);
    let engines = from.u32()?;
    let standing = match from.u32()? {
        1 => Standing::In,
        2 => Standing::Drained,
        _ => return Err(Corrupt::Malformed),
    };

    let length = usize::from(from.u16()?);
    let address = core::str::from_utf8(from.take(length)?).map_err(|_| Corrupt::Malformed)?;
    Ok(Node { node, incarnation, engines, standing, address: address.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bootstrap(cluster: u8) -> Vec<u8> {
        let mut out = Vec::new();
        write_bootstrap(ClusterId([cluster; 16]), 12, &mut out);
        out
    }

    fn node(n: u32, address: &str) -> Vec<u8> {
        let (incarnation, standing) = (Incarnation([7; 16]), Standing::In);
        let node =
            Node { node: NodeId(n), incarnation, engines: 2, standing, address: address.into() };
        let mut out = Vec::new();
        write_node(&node, &mut out);
        out
    }

    fn bootstrapped() -> Meta {
        let mut meta = Meta::new();
        meta.apply(kind::META_NODE, &node(1, "a:1"));
        meta.apply(kind::META_NODE, &node(2, "b:1"));
        meta.apply(kind::META_BOOTSTRAP, &bootstrap(1));
        meta
    }

    fn add(meta: &mut Meta, node: u32, incarnation_byte: u8, replaces: u8) -> Option<Outcome> {
        let (incarnation, engines, address) = ([incarnation_byte; 16], 2, b"c:1".as_slice());
        let mut body = Vec::new();
        NodeAdd { incarnation, node, engines, replaces, address }.encode(&mut body);
        meta.apply(NodeAdd::KIND, &body)
    }

    fn drain(meta: &mut Meta, node: u32) -> Option<Outcome> {
        let mut body = Vec::new();
        NodeDrain { node }.encode(&mut body);
        meta.apply(NodeDrain::KIND, &body)
    }

    fn forget(meta: &mut Meta, node: u32) -> Option<Outcome> {
        let mut body = Vec::new();
        NodeForget { node }.encode(&mut body);
        meta.apply(NodeForget::KIND, &body)
    }

    fn done(token: u64) -> Option<Outcome> {
        Some(Outcome::Done { token })
    }

    fn refused(code: Code) -> Option<Outcome> {
        Some(Outcome::refused(code))
    }

    #[test]
    fn an_id_that_collides_with_a_members_is_refused_from_its_level_on() {
        let mut meta = bootstrapped();
        assert_eq!(add(&mut meta, 129, 3, 0), done(4), "as older replicas apply it");
        meta.apply(kind::LEVEL, &Level::NODE_IDS.encode());
        assert_eq!(add(&mut meta, 258, 4, 0), refused(Code::BadMessage));
        assert_eq!(add(&mut meta, 129, 5, 1), done(6), "a member can still be replaced");
        assert_eq!(add(&mut meta, 131, 6, 0), done(7));
    }

    #[test]
    fn a_cluster_is_bootstrapped_once() {
        let mut meta = Meta::new();
        assert_eq!(meta.apply(kind::META_BOOTSTRAP, &bootstrap(1)), done(1));
        assert_eq!(meta.apply(kind::META_BOOTSTRAP, &bootstrap(2)), None);
        assert_eq!(
            (meta.cluster(), meta.bootstrap_shards(), meta.epoch()),
            (ClusterId([1; 16]), 12, 1)
        );
    }

    #[test]
    fn a_level_never_falls_and_a_snapshot_says_it_only_once_every_build_can_read_that() {
        let mut meta = bootstrapped();
        let (mut old, epoch) = (Vec::new(), meta.epoch());
        meta.snapshot(&mut old);
        assert_eq!(old[4..8], 2u32.to_le_bytes(), "as builds write it that know no levels");
        for (level, then) in [(3, 3), (2, 3), (1, 3), (4, 4)] {
            meta.apply(kind::LEVEL, &Level(level).encode());
            assert_eq!(meta.level(), Level(then));
        }
        meta.apply(kind::LEVEL, b"no level");
        assert_eq!(meta.epoch(), epoch + 2);
        let mut new = Vec::new();
        meta.snapshot(&mut new);
        assert_eq!(
            (new[4..8].to_vec(), Meta::restore(&new)),
            (3u32.to_le_bytes().to_vec(), Ok(meta))
        );
        assert_eq!(Meta::restore(&old), Ok(bootstrapped()));
    }

    #[test]
    fn a_restored_cluster_has_one_node_and_a_higher_epoch() {
        let (to, id) = (ClusterId([9; 16]), NodeId(7));
        let (incarnation, standing) = (Incarnation([5; 16]), Standing::In);
        let node = Node { node: id, incarnation, engines: 3, standing, address: "d:1".into() };
        for (meta, epoch) in [(bootstrapped(), 3), (Meta::new(), 0)] {
            assert_eq!(meta.epoch(), epoch);
            let other = meta.for_restore(to, 12, core::slice::from_ref(&node));
            assert_eq!(
                (other.cluster(), other.bootstrap_shards(), other.epoch()),
                (to, 12, epoch + 1)
            );
            assert_eq!(other.nodes().collect::<Vec<_>>(), [&node]);
            let mut bytes = Vec::new();
            other.snapshot(&mut bytes);
            assert_eq!(Meta::restore(&bytes), Ok(other));
        }
    }

    #[test]
    fn the_epoch_counts_changes_alone() {
        let mut meta = Meta::new();
        for (address, epoch) in [("a:1", 1), ("a:1", 1), ("b:1", 2)] {
            meta.apply(kind::META_NODE, &node(3, address));
            assert_eq!(meta.epoch(), epoch);
        }
        assert_eq!(meta.node(NodeId(3)).map(|n| n.address.as_str()), Some("b:1"));
        assert_eq!(meta.apply(kind::NOOP, &[]), None);
    }

    #[test]
    fn a_node_joins_is_drained_and_is_forgotten() {
        let mut meta = bootstrapped();
        assert_eq!(add(&mut meta, 3, 9, 0), done(4));
        assert_eq!(add(&mut meta, 3, 9, 0), done(4), "asked again it changes nothing");
        assert_eq!(forget(&mut meta, 3), refused(Code::NodeInUse));
        assert_eq!(drain(&mut meta, 3), done(5));
        assert_eq!(meta.members().collect::<Vec<_>>(), [NodeId(1), NodeId(2)]);
        assert!(meta.node(NodeId(3)).is_some(), "a drained node is listed until forgotten");
        assert_eq!(forget(&mut meta, 3), done(6));
        assert_eq!(forget(&mut meta, 3), done(6));
        assert_eq!(drain(&mut meta, 3), refused(Code::NodeUnknown));
    }

    #[test]
    fn a_node_with_another_directory_is_let_in_only_to_replace() {
        let mut meta = bootstrapped();
        assert_eq!(add(&mut meta, 2, 9, 0), refused(Code::NodeKnown));
        assert_eq!(add(&mut meta, 2, 9, 1), done(4));
        assert_eq!(meta.node(NodeId(2)).map(|n| n.incarnation), Some(Incarnation([9; 16])));
    }

    #[test]
    fn the_last_node_is_not_drained() {
        let mut meta = bootstrapped();
        assert_eq!(drain(&mut meta, 1), done(4));
        assert_eq!(drain(&mut meta, 2), refused(Code::LastNode));
    }

    fn write(meta: &mut Meta, version: u64, principal: &str) -> Option<Outcome> {
        let (mut policy, mut body) = (Policy { version, ..Policy::default() }, Vec::new());
        policy.add_principal(principal).unwrap();
        AuthWrite { policy: &policy.to_bytes() }.encode(&mut body);
        meta.apply(AuthWrite::KIND, &body)
    }

    #[test]
    fn a_policy_replaces_only_the_version_that_it_names_and_a_retry_changes_nothing() {
        let mut meta = bootstrapped();
        assert_eq!(write(&mut meta, 0, "a"), None, "the level has no policy");
        meta.apply(kind::LEVEL, &Level::PRINCIPALS.encode());
        let epoch = meta.epoch();
        assert_eq!([write(&mut meta, 0, "a"), write(&mut meta, 0, "a")], [done(1), done(1)]);
        for version in [0, 2, u64::MAX] {
            assert_eq!(write(&mut meta, version, "b"), refused(Code::VersionMismatch));
        }
        assert_eq!(meta.apply(AuthWrite::KIND, b"short"), refused(Code::BadMessage));
        assert_eq!((meta.epoch(), meta.policy().version), (epoch + 1, 1));
        assert!(meta.policy().named("a").is_some());
    }

    #[test]
    fn the_policy_survives_a_snapshot_and_a_restore_and_older_levels_keep_their_format() {
        let (mut meta, mut old, mut new) = (bootstrapped(), Vec::new(), Vec::new());
        meta.apply(kind::LEVEL, &Level::GATEWAYS.encode());
        meta.snapshot(&mut old);
        assert_eq!((u32_at(&old, 4), Meta::restore(&old)), (3, Ok(meta.clone())));
        meta.apply(kind::LEVEL, &Level::PRINCIPALS.encode());
        write(&mut meta, 0, "a");
        meta.snapshot(&mut new);
        assert_eq!((u32_at(&new, 4), Meta::restore(&new)), (4, Ok(meta.clone())));
        assert_eq!([Meta::epoch_of(&old), Meta::epoch_of(&new)], [Some(4), Some(6)]);
        let node = meta.node(NodeId(1)).unwrap().clone();
        assert_eq!(meta.for_restore(ClusterId([9; 16]), 12, &[node]).policy(), meta.policy());
    }

    #[test]
    fn garbage_changes_nothing() {
        let mut meta = Meta::new();
        let whole = node(3, "address:1");
        for length in 0..whole.len() {
            assert_eq!(meta.apply(kind::META_NODE, &whole[..length]), None);
        }
        let longer = [whole.as_slice(), b"x"].concat();
        assert_eq!(meta.apply(kind::META_NODE, &longer), None);
        assert_eq!(meta.apply(kind::META_BOOTSTRAP, b"short"), None);
        assert_eq!(meta.apply(NodeAdd::KIND, b"short"), refused(Code::BadMessage));
        assert_eq!(meta, Meta::new());
    }

    #[test]
    fn a_snapshot_restores_the_same_state_and_notices_damage() {
        let mut meta = bootstrapped();
        drain(&mut meta, 2);
        let mut bytes = Vec::new();
        meta.snapshot(&mut bytes);
        assert_eq!(Meta::restore(&bytes), Ok(meta));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(Meta::restore(&damaged).is_err(), "byte {at}");
            assert!(Meta::restore(&bytes[..at]).is_err(), "cut at {at}");
        }
    }
}
