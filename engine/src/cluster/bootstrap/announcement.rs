//! The announcement that tells a node which cluster it belongs to. It is a [`Birth`] frame,
//! preceded by a [`Nodes`] frame if the member list has changed since the cluster was created.

use super::{Bootstrap, BootstrapAction, BootstrapError};
use crate::cluster::NodeRecord;
use crate::cluster::limits::{CACHE_BYTES_MAX, CACHE_BYTES_MIN, INITIAL_MEMBERS_MAX, SHARDS_MAX};
use crate::effects::Outdated;
use crate::engine::InitialMember;
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::level::Level;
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

        // An unsupported feature level stops even a node that already has a cluster.
        let members = match Meta::restore(nodes) {
            Ok(members) if members.level() > self.config.level_max => {
                self.refuse_level(Some(members.level()));
                return;
            }
            Err(Corrupt::Version { .. }) => {
                self.refuse_level(None);
                return;
            }
            members => members.ok(),
        };
        if self.record.has_cluster() {
            return;
        }

        let cluster = ClusterId(announcement.cluster);
        let agrees = |members: &Meta| {
            members.cluster() == cluster && members.bootstrap_shards() == announcement.shards
        };
        let is_consistent = members.as_ref().is_none_or(agrees);
        let rows = match read_initial_members(announcement) {
            Some(rows) if is_consistent => rows,
            _ => {
                let text = String::from("a malformed announcement of a cluster was ignored");
                self.act(BootstrapAction::Warn(text));
                return;
            }
        };

        // Find the incarnation that the cluster lists for this node. Without a member list, the
        // members are still the initial ones.
        let listed = match &members {
            Some(members) => members.node(self.record.node).map(|it| it.incarnation),
            None => rows.iter().find(|(node, _)| *node == self.record.node).map(|(_, it)| *it),
        };
        if listed != Some(self.record.incarnation) {
            self.ask_for_admission(&format!("cluster {cluster}"));
            return;
        }

        let own_engines = match &members {
            // From `Level::SCALING` on, each node chooses its own engine count. Unless the operator
            // has set it, the node runs no more engines than there are shards.
            Some(members) if members.level().rules().scaling => {
                self.config.engines_asked.unwrap_or(self.engines_own.min(members.layout().count()))
            }
            _ if engines == self.record.engines => engines,
            // The cluster requires equal engine counts, and this node's differs. That happens if
            // the node adopted the cluster's count, was added, and then restarted with its own
            // count before it had joined. Ignore the announcement for now. The node adopts the
            // cluster's count again when it next queries its peers.
            _ => return,
        };

        let initial_members = match self.with_addresses(rows, members.as_ref()) {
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
            engines: own_engines,
            shards: announcement.shards,
            cache_bytes_max: announcement.cache_bytes_max,
            initial_members,
            ..self.record.clone()
        };

        // Save the member list only if this node was added after the cluster was founded. On an
        // initial member, `repair::may_start_empty` takes a saved list as proof that the node has
        // served before and must have a WAL. A joining node has no WAL yet, so it would refuse to
        // start.
        if !record.is_initial_member() {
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

    fn refuse_level(&mut self, level: Option<Level>) {
        let outdated = Outdated { level, known: self.config.level_max };
        self.finish(Err(BootstrapError::Outdated(outdated)));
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
