//! The announcement that tells a node which cluster it belongs to. It is a [`Birth`] frame,
//! preceded by a [`Nodes`] frame if the member list has changed since the cluster was created.

use super::{Bootstrap, BootstrapAction, BootstrapError};
use crate::cluster::NodeRecord;
use crate::cluster::limits::{CACHE_BYTES_MAX, CACHE_BYTES_MIN, INITIAL_MEMBERS_MAX, SHARDS_MAX};
use crate::effects::Outdated;
use crate::engine::InitialMember;
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::machine::Corrupt;
use crate::machine::meta::Meta;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use wire::Header;
use wire::bytes::{Put, array_at, u32_at};
use wire::peer::{Birth, Nodes};

impl Bootstrap {
    /// Handles an announcement, and joins the cluster if it lists this node's incarnation. `nodes`
    /// is the content of the preceding [`Nodes`] frame, or empty. `engines` is the engine count in
    /// the sender's greeting.
    pub fn on_announcement(&mut self, announcement: &Birth<'_>, nodes: &[u8], engines: u32) {
        if self.is_finished {
            return;
        }

        // The member list includes the cluster's feature level. A level or a list format that is
        // too new for this node stops it, even if it already has a cluster.
        let members = match self.read_members(nodes) {
            Ok(members) => members,
            Err(outdated) => return self.finish(Err(BootstrapError::Outdated(outdated))),
        };
        if self.record.has_cluster() {
            return;
        }

        let Some(announced) = Announced::read(announcement, members) else {
            let text = String::from("a malformed announcement of a cluster was ignored");
            return self.act(BootstrapAction::Warn(text));
        };

        let listed = announced.incarnation_of(self.record.node);
        if listed != Some(self.record.incarnation) {
            return self.ask_for_admission(&format!("cluster {}", announced.cluster));
        }

        // Ignore the announcement if the cluster requires an engine count other than this node's.
        let Some(own_engines) = self.engines_to_join_with(&announced, engines) else { return };
        self.join_announced(announced, nodes, own_engines);
    }

    /// Decodes the member list in `nodes`. Returns `None` if it is absent or corrupt, and fails if
    /// its feature level or its format is too new for this node.
    fn read_members(&self, nodes: &[u8]) -> Result<Option<Meta>, Outdated> {
        let known = self.config.level_max;
        match Meta::restore(nodes) {
            Ok(members) if members.level() > known => {
                Err(Outdated { level: Some(members.level()), known })
            }
            Ok(members) => Ok(Some(members)),
            Err(Corrupt::Version { .. }) => Err(Outdated { level: None, known }),
            Err(_) => Ok(None),
        }
    }

    /// Returns the number of engines that this node runs in the announced cluster, or `None` if it
    /// must ignore the announcement for now.
    fn engines_to_join_with(&self, announced: &Announced, sender_engines: u32) -> Option<u32> {
        // From `Level::SCALING` on, each node chooses its own engine count. Unless the operator has
        // set it, the node runs no more engines than there are shards.
        if let Some(members) = &announced.members
            && members.level().rules().scaling
        {
            let default = self.original_engines.min(members.layout().count());
            return Some(self.config.engines_asked.unwrap_or(default));
        }

        // Below that level, the cluster requires equal engine counts. This node's differs if the
        // node adopted the cluster's count, was added, and then restarted with its own count before
        // it had joined. It adopts the cluster's count again when it next queries its peers.
        (sender_engines == self.record.engines).then_some(sender_engines)
    }

    /// Builds this node's record as a member with `engines` engines, and joins the cluster. If an
    /// initial member's address is unknown, logs a warning and does not join. `nodes` is the
    /// encoded member list.
    fn join_announced(&mut self, announced: Announced, nodes: &[u8], engines: u32) {
        let Announced { cluster, shards, cache_bytes_max, initial_members, members } = announced;
        let initial_members = match self.with_addresses(initial_members, members.as_ref()) {
            Ok(initial_members) => initial_members,
            Err(node) => {
                self.act(BootstrapAction::Warn(format!(
                    "the announcement of cluster {cluster} was ignored: --peers does not name its initial member {node}. Give all nodes the same --peers"
                )));
                return;
            }
        };

        let mut record = NodeRecord {
            cluster,
            engines,
            shards,
            cache_bytes_max,
            initial_members,
            ..self.record.clone()
        };

        // An initial member must not save the member list yet, because it has no WAL yet.
        // `repair::may_start_empty` would take the list as proof that it has served before and lost
        // its WAL, and would not let it start. That rule does not apply to a node added later.
        let was_added_later = !record.is_initial_member();
        if was_added_later {
            record.nodes = nodes.to_vec();
        }
        self.join(record);
    }

    /// Pairs each initial member with its address. If a member's address is unknown, returns its
    /// node id as the error.
    fn with_addresses(
        &self,
        rows: Vec<(NodeId, Incarnation)>,
        members: Option<&Meta>,
    ) -> Result<Vec<InitialMember>, NodeId> {
        let initial_member = |(node, incarnation)| {
            // An initial member that has since been removed needs no address.
            let listed = || {
                let member = members?.node(node);
                Some(member.map(|it| it.address.clone()).unwrap_or_default())
            };
            let address = self.configured_address(node).or_else(listed).ok_or(node)?;
            Ok(InitialMember { node, incarnation, address })
        };
        rows.into_iter().map(initial_member).collect()
    }

    /// Joins the cluster of `record`. On failure nothing is saved, so the node can join once its
    /// configuration is corrected.
    fn join(&mut self, record: NodeRecord) {
        let cluster = record.cluster;
        let shards = record.members().layout().count();
        if record.engines > shards {
            self.finish(Err(BootstrapError::IdleEngines { cluster, shards }));
            return;
        }

        self.save(record);
        self.act(BootstrapAction::Info(format!("this node belongs to cluster {cluster}")));
        self.succeed();
    }
}

/// The cluster that a valid announcement describes.
struct Announced {
    cluster: ClusterId,
    /// The number of shards at bootstrap.
    shards: u32,
    cache_bytes_max: u64,
    initial_members: Vec<(NodeId, Incarnation)>,
    /// The current member list, or `None` if the members are still the initial ones.
    members: Option<Meta>,
}

impl Announced {
    /// Returns `None` if the announcement is malformed, or contradicts the member list.
    fn read(announcement: &Birth<'_>, members: Option<Meta>) -> Option<Announced> {
        let &Birth { shards, cache_bytes_max, .. } = announcement;
        let cluster = ClusterId(announcement.cluster);
        let initial_members = read_initial_members(announcement)?;

        let agrees = |it: &Meta| it.cluster() == cluster && it.bootstrap_shards() == shards;
        if !members.as_ref().is_none_or(agrees) {
            return None;
        }
        Some(Announced { cluster, shards, cache_bytes_max, initial_members, members })
    }

    /// Returns the incarnation that the cluster lists for `node`, or `None` if it is no member.
    fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        match &self.members {
            Some(members) => members.node(node).map(|it| it.incarnation),
            None => self.initial_members.iter().find(|(id, _)| *id == node).map(|(_, it)| *it),
        }
    }
}

/// Appends an announcement. `nodes` is a snapshot of the meta shard, or empty if the members are
/// still the initial ones.
pub fn write_announcement(
    cluster: ClusterId,
    shards: u32,
    cache_bytes_max: u64,
    initial_members: &[InitialMember],
    nodes: &[u8],
    out: &mut Vec<u8>,
) {
    if !nodes.is_empty() {
        wire::frame(out, &Header::new(Nodes::KIND, 0), |body| Nodes { nodes }.encode(body));
    }

    let mut rows = Vec::new();
    for initial_member in initial_members {
        rows.put_u32(initial_member.node.0);
        rows.put(&initial_member.incarnation.0);
    }
    let announcement = Birth { cluster: cluster.0, shards, cache_bytes_max, founders: &rows };
    wire::frame(out, &Header::new(Birth::KIND, 0), |body| announcement.encode(body));
}

fn read_initial_members(announcement: &Birth<'_>) -> Option<Vec<(NodeId, Incarnation)>> {
    let (rows, rest) = announcement.founders.as_chunks::<20>();
    let is_valid = rest.is_empty()
        && announcement.cluster != ClusterId::NONE.0
        && (1..=INITIAL_MEMBERS_MAX).contains(&rows.len())
        && (1..=SHARDS_MAX).contains(&announcement.shards)
        && (CACHE_BYTES_MIN..=CACHE_BYTES_MAX).contains(&announcement.cache_bytes_max);

    let initial_member = |row: &[u8; 20]| (NodeId(u32_at(row, 0)), Incarnation(array_at(row, 4)));
    is_valid.then(|| rows.iter().map(initial_member).collect())
}
