//! The requests that read or change the cluster's nodes, settings and shard count. The meta leader
//! reviews a change before it proposes it, so that a refusal can state its reason.

use super::survey::{Findings, Unfit};
use crate::budget::size;
use crate::effects::Effects;
use crate::engine::Engine;
use crate::engine::clients::Frame;
use crate::entry::kind;
use crate::ids::{GroupId, NodeId};
use crate::machine::meta::{Configured, Meta, Node, Refusal, Standing};
use crate::placement::Replicas;
use crate::shard::Caller;
use crate::shard::clients::responder::Hint;
use crate::time::{Duration, Time};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use wire::Code;
use wire::bytes::{Put, Reader};
use wire::cluster::{Change, Cost, Measure, Member, Profile, State, Wanted};
use wire::message::{
    AdminRequest, ClusterConfigure, ClusterCost, ClusterPreview, ClusterState, NodeDrain,
    ZoneMembers,
};

/// The node id with which a request names no node.
const NO_NODE: u32 = 0;
/// The delay before a client retries a settings change that the leader is still checking, in
/// milliseconds.
const REVIEW_RETRY_MS: u32 = 20;
/// The time for which the finding that a new node is too small stays valid.
const UNFIT_FOR: Duration = Duration::from_secs(1);

/// The reason why the leader does not propose a settings change.
enum Objection {
    Refused(Refusal),
    /// The change cannot be reviewed until a survey has collected the nodes' free resources and the
    /// shards' sizes.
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
        let meta = &self.meta;
        let member = |node: &Node| Member {
            id: node.node.0,
            address: node.address.clone(),
            is_drained: node.standing == Standing::Drained,
            // Profiles are stored only once the settings are. Until then, no node has to announce
            // one.
            is_announced: !meta.has_settings() || meta.profile(node.node).is_some(),
            profile: meta.profile(node.node).cloned().unwrap_or(Profile::plain(node.engines)),
        };
        let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let wanted = |replicas: &Replicas| Wanted {
            leader: replicas.preferred.0,
            voters: ids(&replicas.nodes),
            observers: ids(&replicas.observers),
        };

        State {
            epoch: meta.epoch(),
            level: meta.level().0,
            birth_shards: meta.bootstrap_shards(),
            layout: meta.layout(),
            target_shards: meta.target_shards(),
            settings: meta.settings_or(&self.config.bootstrap_settings()),
            nodes: meta.nodes().map(member).collect(),
            // The meta group and each shard, including the shards that splits have yet to create.
            groups: self.placement.iter().take(meta.groups() as usize).map(wanted).collect(),
        }
    }

    pub(in crate::engine) fn on_cluster_read(&mut self, caller: Caller, effects: &mut Effects) {
        let mut state = Vec::new();
        self.cluster_state().encode(&mut state);

        let mut appendix = wire::cluster::Appendix::default();
        appendix.is_cache_automatic = self.meta.capacity().is_automatic;
        appendix.encode(&mut state);

        let has_room = self.admit_reply_or_refuse(caller, state.len(), effects);
        if has_room {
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
            |node: &NodeId| self.meta.profile(*node).is_some_and(|it| it.zone.as_bytes() == zone);
        let mut nodes = Vec::new();
        for node in self.meta.members().filter(is_there) {
            nodes.put_u32(node.0);
        }

        let reply = ZoneMembers { nodes: &nodes };
        self.shared.responder(effects).reply(caller, ZoneMembers::KIND, |b| reply.encode(b));
    }

    /// Proposes adding, draining or forgetting a node, or refuses the request with a reason.
    ///
    /// During a split, adding a new node or draining a running one is refused. Replacing a node or
    /// draining one that is down stays allowed: a split needs every voter of its shard, so a dead
    /// voter would otherwise block it forever.
    ///
    /// A drain is also refused while a new node that must take over the drained node's replicas is
    /// not ready (`Meta::check_drain`).
    pub(in crate::engine) fn on_node_change(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        request: AdminRequest<'_>,
        effects: &mut Effects,
    ) {
        let review = self.led_meta().map_or(Ok(()), |meta| self.check_node_change(meta, request));
        match review {
            Ok(()) => self.propose_to_meta(now, frame, request, effects),
            Err(Refusal { code, text }) => {
                self.shared.responder(effects).explain(frame.caller, code, &text)
            }
        }
    }

    fn check_node_change(&self, meta: &Meta, request: AdminRequest<'_>) -> Result<(), Refusal> {
        match request {
            AdminRequest::NodeAdd(add) if meta.node(NodeId(add.node)).is_none() => {
                meta.check_not_splitting("adding a node")
            }
            AdminRequest::NodeDrain(drain) => {
                let node = NodeId(drain.node);
                let is_running = meta.members().any(|it| it == node) && self.is_up(node);
                if is_running {
                    meta.check_not_splitting("draining a running node")?;
                }
                meta.check_drain(node)
            }
            _ => Ok(()),
        }
    }

    /// Reviews a change of the settings or shards, and proposes it in the meta group if it is
    /// valid. A preview is only answered.
    pub(in crate::engine) fn on_cluster_change(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        request: AdminRequest<'_>,
        effects: &mut Effects,
    ) {
        let Some(at) = self.led_position_of(GroupId::META) else {
            self.redirect(frame.caller, GroupId::META, effects);
            return;
        };

        let shard = &self.shards[at];
        // These requests need `Level::SCALING`. Below it, skip validation, and let
        // `propose_to_meta` refuse the request with the usual feature level error.
        if !shard.state().level().rules().scaling {
            self.propose_to_meta(now, frame, request, effects);
            return;
        }

        // The review needs the cluster's settings, and a state that no unapplied entry can change.
        // Until then, the client is told to retry.
        let is_applied = shard.raft().last_index() == shard.applied();
        let meta = match shard.state().meta() {
            Some(meta) if is_applied && meta.has_settings() => meta,
            _ => return self.defer_review(frame.caller, effects),
        };

        let review = self.review(now, meta, request);
        self.act_on_review(now, frame, request, review, effects);
    }

    /// Answers, proposes or refuses a request according to its review.
    ///
    /// To compute a change's cost, a review may need a *survey* of the nodes' free resources and
    /// the shards' sizes. A finished review ends the survey, here or in `propose_or_refuse`, so
    /// that the next review gets fresh findings. A preview for a joining node is the exception.
    fn act_on_review(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        request: AdminRequest<'_>,
        review: Result<Cost, Objection>,
        effects: &mut Effects,
    ) {
        match (review, request) {
            // The client is told to retry until the survey has its findings.
            (Err(Objection::Unsurveyed), _) => {
                self.start_or_repeat_survey(now, effects);
                self.defer_review(frame.caller, effects);
            }
            (Err(Objection::Refused(refusal)), _) => {
                self.propose_or_refuse(now, frame, request, Some(refusal), effects);
            }
            // The leader's own check that a joining node has room for its replicas uses the same
            // survey, and may not have read the findings yet. So leave the survey running.
            (Ok(cost), AdminRequest::ClusterPreview(preview)) if preview.joining != NO_NODE => {
                self.answer_preview(frame.caller, &cost, effects);
            }
            (Ok(cost), AdminRequest::ClusterPreview(_)) => {
                self.survey.end();
                self.answer_preview(frame.caller, &cost, effects);
            }
            (Ok(cost), _) => {
                let refusal = cost.refusal.map(|text| Refusal::new(Code::Unaffordable, text));
                self.propose_or_refuse(now, frame, request, refusal, effects);
            }
        }
    }

    /// Ends the review of a request, and the survey with it. The request is proposed unless there
    /// is a `refusal`. The audit log records it in both cases.
    fn propose_or_refuse(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        request: AdminRequest<'_>,
        refusal: Option<Refusal>,
        effects: &mut Effects,
    ) {
        // Repeated refusals must not keep the survey of a joining node from completing.
        let has_joining_node = self.meta.members().any(|node| self.meta.profile(node).is_none());
        if refusal.is_none() || !has_joining_node {
            self.survey.end();
        }

        let mut responder = self.shared.responder(effects);
        let caller = responder.audited(frame.caller, describe(request));
        match refusal {
            Some(refusal) => responder.explain(caller, refusal.code, &refusal.text),
            None => self.propose_to_meta(now, &Frame { caller, ..*frame }, request, effects),
        }
    }

    /// Tells the client to retry a change that cannot be reviewed yet.
    fn defer_review(&mut self, caller: Caller, effects: &mut Effects) {
        self.shared.responder(effects).error(caller, Code::Busy, Hint::retry(REVIEW_RETRY_MS));
    }

    fn answer_preview(&mut self, caller: Caller, cost: &Cost, effects: &mut Effects) {
        let mut bytes = Vec::new();
        cost.encode(&mut bytes);

        let has_room = self.admit_reply_or_refuse(caller, bytes.len(), effects);
        if has_room {
            let reply = ClusterCost { cost: &bytes };
            self.shared.responder(effects).reply(caller, ClusterCost::KIND, |b| reply.encode(b));
        }
    }

    /// Validates a change or a preview, and computes its cost. The survey's findings are fetched
    /// only where they are needed, so that a change without a cost does not wait for a survey.
    fn review(&self, now: Time, meta: &Meta, request: AdminRequest<'_>) -> Result<Cost, Objection> {
        match request {
            AdminRequest::ClusterSplit(split) => {
                let is_new_target = meta.check_split(split.shards)?;
                if is_new_target { self.review_split(now, meta) } else { Ok(Cost::default()) }
            }
            // This request resumes a paused split.
            AdminRequest::SplitPause(pause) if pause.pauses == 0 && meta.is_split_paused() => {
                Ok(self.require_findings(now, meta)?.split_cost(meta))
            }
            AdminRequest::ClusterConfigure(ClusterConfigure { changes }) => {
                self.review_configure(now, meta, changes)
            }
            AdminRequest::ClusterPreview(preview) => self.review_preview(now, meta, preview),
            _ => Ok(Cost::default()),
        }
    }

    /// The survey's findings, or `Objection::Unsurveyed` if they are not available yet.
    fn require_findings(&self, now: Time, meta: &Meta) -> Result<&Findings, Objection> {
        self.survey.findings(now, meta).ok_or(Objection::Unsurveyed)
    }

    /// Checks that all nodes and shards are ready for a split, and computes its cost.
    fn review_split(&self, now: Time, meta: &Meta) -> Result<Cost, Objection> {
        let findings = self.require_findings(now, meta)?;
        findings.check_split(meta)?;
        Ok(findings.split_cost(meta))
    }

    /// Validates changes of the settings, and computes their cost.
    fn review_configure(&self, now: Time, meta: &Meta, changes: &[u8]) -> Result<Cost, Objection> {
        let configured = meta.check_configure(changes)?;
        self.check_reservations(meta, &configured)?;

        // Only a higher number of replicas has a cost that can refuse the change.
        if configured.settings.replicas <= meta.settings().replicas {
            return Ok(Cost::default());
        }

        let findings = self.require_findings(now, meta)?;
        findings.check_complete(meta)?;

        let no_removed_nodes = &[];
        let after = changed(meta, no_removed_nodes, changes)?;
        Ok(self.change_cost(findings, meta, &after))
    }

    /// Checks that the cache has room for the totals that a change raises, beside the keys that
    /// never evict and the budgets of each shard.
    fn check_reservations(&self, meta: &Meta, new: &Configured) -> Result<(), Refusal> {
        let totals = &*new.capacity.totals;
        let mut raised = totals.iter().filter(|(account, total)| {
            account.measure == Measure::CacheBytes
                && Some(*total) > meta.capacity().totals.get(account)
        });
        if raised.clone().next().is_none() {
            return Ok(());
        }

        let is_measured = self.ledger.is_complete(meta.layout(), meta.settings().version);
        let Some(claimed) = self.ledger.cache_claimed_beside(totals).filter(|_| is_measured) else {
            let text = "not every shard has reported its use of the cache yet. Try again";
            return Err(Refusal::new(Code::Busy, text.into()));
        };
        if !raised.all(|(account, _)| self.ledger.can_count(account)) {
            let text = "too many other cache namespaces have had a policy or a total";
            return Err(Refusal::new(Code::StateFull, text.into()));
        }

        let cache = new.settings.cache_total_bytes;
        let left = (cache - cache / 8).saturating_sub(claimed);
        let reserved = new.capacity.reserved_bytes();
        if reserved > left {
            let text = format!(
                "the namespaces' totals would reserve {}, but other budgets and keys that never evict leave {} of the cache. Lower the total, delete keys, or raise cache-total",
                size(reserved),
                size(left)
            );
            return Err(Refusal::new(Code::Unaffordable, text));
        }
        Ok(())
    }

    /// Computes the cost that a preview asks for: that of a split, of a joining node, or else of
    /// removed nodes or changed settings. The fields that it does not ask about are zero or empty.
    fn review_preview(
        &self,
        now: Time,
        meta: &Meta,
        preview: ClusterPreview<'_>,
    ) -> Result<Cost, Objection> {
        if preview.shards != 0 {
            meta.check_split(preview.shards)?;
            self.review_split(now, meta)
        } else if preview.joining != 0 {
            // Report the reason for which `survey_room_for_node` has recently refused the node, if
            // it has.
            let unfit = self.survey.unfit.get(&NodeId(preview.joining));
            let recent = unfit.filter(|it| now.since(it.checked_at) < UNFIT_FOR);
            Ok(Cost { refusal: recent.map(|it| it.reason.clone()), ..Cost::default() })
        } else {
            let after = changed(meta, preview.removed, preview.changes)?;
            Ok(self.change_cost(self.require_findings(now, meta)?, meta, &after))
        }
    }

    /// True if a new node has room for the replicas that it would get from the `META_PROFILE` entry
    /// with this `payload`. The answer is also false until the node has replied to a survey, which
    /// this call starts. The node repeats its announcement, so it is checked again.
    pub(super) fn survey_room_for_node(
        &mut self,
        now: Time,
        node: NodeId,
        payload: &[u8],
        effects: &mut Effects,
    ) -> bool {
        let Some(meta) = self.led_meta() else { return false };
        let findings = self.survey.findings(now, meta);
        let Some(findings) = findings.filter(|it| it.nodes.contains_key(&node)) else {
            self.start_or_repeat_survey(now, effects);
            return false;
        };

        let refusal = self.refusal_of_profile(findings, meta, payload);
        let has_room = refusal.is_none();
        self.survey.end();
        self.remember_refusal(now, node, refusal);
        has_room
    }

    /// The reason not to apply the `META_PROFILE` entry with this `payload`, if any: a node would
    /// lack room, or a queue or namespace would become full.
    fn refusal_of_profile(
        &self,
        findings: &Findings,
        meta: &Meta,
        payload: &[u8],
    ) -> Option<String> {
        let mut after = meta.clone();
        after.apply(kind::META_PROFILE, payload);

        let full_before = self.full_names(findings, meta);
        let full_after = self.full_names(findings, &after);
        let lack_of_room = self.change_cost(findings, meta, &after).refusal;
        lack_of_room.or_else(|| full_after.into_keys().find(|it| !full_before.contains_key(it)))
    }

    /// Replaces the reason for which a new node was last refused, which a preview reports. Also
    /// drops the other nodes' reasons that have expired.
    fn remember_refusal(&mut self, now: Time, node: NodeId, refusal: Option<String>) {
        let unfit = &mut self.survey.unfit;
        unfit.retain(|other, verdict| *other != node && now.since(verdict.checked_at) < UNFIT_FOR);
        if let Some(reason) = refusal {
            unfit.insert(node, Unfit { checked_at: now, reason });
        }
    }
}

/// The meta state after the nodes in `removed` are drained, and the settings are changed.
fn changed(meta: &Meta, removed: &[u8], changes: &[u8]) -> Result<Meta, Refusal> {
    meta.check_configure(changes)?;

    let mut after = meta.clone();
    let mut payload = Vec::new();
    ClusterConfigure { changes }.encode(&mut payload);
    after.apply(ClusterConfigure::KIND, &payload);

    let mut removed = Reader::new(removed);
    while let Ok(node) = removed.u32() {
        payload.clear();
        NodeDrain { node }.encode(&mut payload);
        after.apply(NodeDrain::KIND, &payload);
    }
    Ok(after)
}

/// Describes the target of a settings change for the audit log.
fn describe(request: AdminRequest<'_>) -> String {
    match request {
        AdminRequest::ClusterSplit(split) => format!("{} shards", split.shards),
        AdminRequest::ClusterConfigure(configure) => {
            let changes = Change::decode_all(configure.changes).unwrap_or_default();
            changes.iter().map(Change::to_string).collect::<Vec<_>>().join(", ")
        }
        AdminRequest::SplitPause(it) => if it.pauses == 0 { "resume" } else { "pause" }.into(),
        _ => String::new(),
    }
}
