//! The requests that read or change the cluster's nodes, settings and shard count. The meta leader reviews a change
//! before it proposes it, so that a refusal can state its reason.

use super::survey::Findings;
use crate::effects::Effects;
use crate::engine::Engine;
use crate::engine::clients::Frame;
use crate::ids::{GroupId, NodeId};
use crate::level::Level;
use crate::machine::meta::{Meta, Node, Refusal, Standing};
use crate::placement::Replicas;
use crate::shard::Caller;
use crate::shard::clients::responder::Hint;
use crate::time::Time;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use wire::Code;
use wire::bytes::Put;
use wire::cluster::{Change, Member, Profile, State, Wanted};
use wire::message::{AdminRequest, ClusterState, ZoneMembers};

/// The delay before a client retries a settings change that the leader is still checking, in milliseconds.
const REVIEW_RETRY_MS: u32 = 20;

/// The reason why the leader does not propose a settings change.
enum Objection {
    Refused(Refusal),
    /// The change cannot be reviewed until a survey has collected the nodes' free resources and the shards' sizes.
    Unsurveyed,
}

impl From<Refusal> for Objection {
    fn from(refusal: Refusal) -> Objection {
        Objection::Refused(refusal)
    }
}

impl Engine {
    /// The cluster's members, settings and shards, as this engine knows them.
    pub fn cluster_state(&self) -> State {
        let meta = &self.nodes;
        let member = |node: &Node| Member {
            id: node.node.0,
            address: node.address.clone(),
            is_drained: node.standing == Standing::Drained,
            is_announced: !meta.has_settings() || meta.profile(node.node).is_some(),
            profile: meta.profile(node.node).cloned().unwrap_or(Profile::plain(node.engines)),
        };
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let wanted = |it: &Replicas| Wanted {
            leader: it.preferred.0,
            voters: ids(&it.nodes),
            observers: ids(&it.observers),
        };
        State {
            epoch: meta.epoch(),
            level: meta.level().0,
            birth_shards: meta.bootstrap_shards(),
            layout: meta.layout(),
            target_shards: meta.target_shards(),
            settings: meta.settings_or(&self.config.bootstrap_settings()),
            nodes: meta.nodes().map(member).collect(),
            groups: self.placement.iter().take(meta.groups() as usize).map(wanted).collect(),
        }
    }

    pub(in crate::engine) fn on_cluster_read(&mut self, caller: Caller, effects: &mut Effects) {
        let mut state = Vec::new();
        self.cluster_state().encode(&mut state);
        if self.check_reply_room(caller, state.len(), effects) {
            let reply = ClusterState { state: &state };
            self.shared.responder(effects).reply(caller, ClusterState::KIND, |b| reply.encode(b));
        }
    }

    pub(in crate::engine) fn on_zone_nodes(
        &mut self,
        caller: Caller,
        zone: &[u8],
        effects: &mut Effects,
    ) {
        let is_there =
            |node: &NodeId| self.nodes.profile(*node).is_some_and(|it| it.zone.as_bytes() == zone);
        let mut nodes = Vec::new();
        self.nodes.members().filter(is_there).for_each(|node| nodes.put_u32(node.0));
        let reply = ZoneMembers { nodes: &nodes };
        self.shared.responder(effects).reply(caller, ZoneMembers::KIND, |b| reply.encode(b));
    }

    /// Proposes adding, draining or forgetting a node, or refuses the request with a reason.
    ///
    /// During a split, adding a new node or draining a running one is refused. Replacing a node or draining one that is
    /// down stays allowed: a split needs every voter of its shard, so a dead voter would otherwise block it forever.
    ///
    /// A drain is also refused while a new node that must take over the drained node's replicas is not ready
    /// (`Meta::check_drain`).
    pub(in crate::engine) fn on_node_change(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        request: AdminRequest<'_>,
        effects: &mut Effects,
    ) {
        let waits = self.led_meta().and_then(|meta| match request {
            AdminRequest::NodeAdd(add) if meta.node(NodeId(add.node)).is_none() => {
                meta.check_not_splitting("adding a node").err()
            }
            AdminRequest::NodeDrain(drain) => {
                let node = meta.members().find(|node| node.0 == drain.node && self.is_up(*node));
                node.and_then(|_| meta.check_not_splitting("draining a running node").err())
                    .or_else(|| meta.check_drain(NodeId(drain.node)).err())
            }
            _ => None,
        });
        match waits {
            Some(it) => self.shared.responder(effects).explain(frame.caller, it.code, &it.text),
            None => self.propose_to_meta(now, frame, request, effects),
        }
    }

    /// Validates a `ClusterConfigure` or `ClusterSplit` request, and proposes it in the meta group if it is valid.
    pub(in crate::engine) fn on_cluster_change(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        request: AdminRequest<'_>,
        effects: &mut Effects,
    ) {
        let Some(at) = self.position_of(GroupId::META).filter(|_| self.leads_group(GroupId::META))
        else {
            return self.redirect(frame.caller, GroupId::META, effects);
        };
        let shard = &self.shards[at];
        // These requests need `Level::SCALING`. Below it, skip validation, and let `propose_to_meta` refuse the request
        // with the usual feature level error.
        if shard.state().level() < Level::SCALING {
            return self.propose_to_meta(now, frame, request, effects);
        }
        let is_applied = shard.raft().last_index() == shard.applied();
        let meta = shard.state().meta().filter(|meta| is_applied && meta.has_settings());
        let reviewed = meta.map(|meta| review(meta, request, self.survey.findings(now, meta)));
        let refusal = match reviewed {
            Some(Ok(())) => None,
            Some(Err(Objection::Refused(refusal))) => Some(refusal),
            undecided => {
                if undecided.is_some() {
                    self.ask_usage(now, effects);
                }
                let hint = Hint::retry(REVIEW_RETRY_MS);
                return self.shared.responder(effects).error(frame.caller, Code::Busy, hint);
            }
        };
        self.survey.end();
        let mut responder = self.shared.responder(effects);
        let caller = responder.audited(frame.caller, describe(request));
        match refusal {
            Some(refusal) => responder.explain(caller, refusal.code, &refusal.text),
            None => self.propose_to_meta(now, &Frame { caller, ..*frame }, request, effects),
        }
    }
}

fn review(
    meta: &Meta,
    request: AdminRequest<'_>,
    findings: Option<&Findings>,
) -> Result<(), Objection> {
    let findings = || findings.ok_or(Objection::Unsurveyed);
    match request {
        AdminRequest::ClusterSplit(split) if meta.check_split(split.shards)? => {
            findings()?.check_split(meta)?;
        }
        AdminRequest::ClusterConfigure(configure) => {
            let after = meta.check_configure(configure.changes)?;
            if after.settings.replicas > meta.settings().replicas {
                findings()?.check_copies(meta, &after.placement)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Describes the target of a settings change for the audit log.
fn describe(request: AdminRequest<'_>) -> String {
    match request {
        AdminRequest::ClusterSplit(split) => format!("{} shards", split.shards),
        AdminRequest::ClusterConfigure(configure) => {
            let changes = Change::decode_all(configure.changes).unwrap_or_default();
            changes.iter().map(Change::to_string).collect::<Vec<_>>().join(", ")
        }
        _ => String::new(),
    }
}
