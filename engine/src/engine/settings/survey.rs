//! The resource survey, from which the meta leader computes the [cost](super::costs) of a change.
//!
//! Shard sizes, free memory and free disk space change all the time, so they are not replicated.
//! The meta leader asks the nodes and shards for them only before a change, such as a split or a
//! new node. It answers a client with `Busy` until all have replied or [`TIMEOUT`] has passed.

use crate::budget::Grant;
use crate::effects::Effects;
use crate::engine::Engine;
use crate::ids::{GroupId, NodeId};
use crate::machine::meta::{Meta, Refusal};
use crate::time::{Duration, Time};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use wire::peer::{
    BudgetGrant, BudgetReport, BudgetStatement, MoveBlocked, NodeHeadroom, NodeProfile, NodeRoom,
    ShardHolder, ShardUsage, SizeAutomatically, UsageAsk,
};
use wire::{Code, Header, Kind, WireError};

/// The maximum time that a survey of the nodes' resources waits for their replies.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// The age at which a survey's findings are too old to use.
const STALE_AFTER: Duration = Duration::from_secs(5);
/// The minimum interval before a survey repeats its unanswered requests.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// The running survey of all nodes' free resources, if any.
#[derive(Default)]
pub struct Survey {
    running: Option<Findings>,
    /// The added nodes that get no replicas because they are too small.
    pub(super) unfit: BTreeMap<NodeId, Unfit>,
}

/// The finding that a node is too small for its replicas.
pub(super) struct Unfit {
    pub checked_at: Time,
    pub reason: String,
}

/// The replies to one survey of the nodes' free resources and the shards' sizes.
pub struct Findings {
    began: Time,
    resend_at: Time,
    pub(super) nodes: BTreeMap<NodeId, NodeHeadroom>,
    pub(super) shards: BTreeMap<u32, ShardUsage>,
    /// The bytes and name of each [`ShardHolder`], by shard and resource.
    pub(super) holders: BTreeMap<(u32, usize), Holder>,
}

/// A queue or namespace, and its demand for a resource. Holders are ordered by that demand.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Holder {
    pub bytes: u64,
    pub name: Box<[u8]>,
}

impl Survey {
    /// The survey's findings, once all voting nodes and all shards have replied or `TIMEOUT` has
    /// passed. Returns `None` before that, if no survey is running, or if it is older than
    /// `STALE_AFTER`.
    pub(super) fn findings(&self, now: Time, meta: &Meta) -> Option<&Findings> {
        let findings = self.running.as_ref().filter(|it| now.since(it.began) < STALE_AFTER)?;
        let is_complete =
            findings.silent_node(meta).is_none() && findings.silent_shard(meta).is_none();
        (is_complete || now.since(findings.began) >= TIMEOUT).then_some(findings)
    }

    /// Discards the survey's findings, because each settings change needs a fresh survey.
    pub(super) fn end(&mut self) {
        self.running = None;
    }

    /// Records a node's reply to the running survey.
    fn on_headroom(&mut self, from: NodeId, reply: NodeHeadroom) {
        if let Some(findings) = self.findings_if_running(reply.survey) {
            findings.nodes.insert(from, reply);
        }
    }

    /// Records, for the running survey, the queue or namespace that needs the most of a resource in
    /// its shard.
    fn on_holder(&mut self, reply: ShardHolder<'_>) {
        let ShardHolder { survey, bytes, shard, resource, name } = reply;
        if let Some(findings) = self.findings_if_running(survey) {
            let holder = Holder { bytes, name: name.into() };
            findings.holders.insert((shard, resource.into()), holder);
        }
    }

    /// The findings to which a reply with the id `survey` belongs, if that survey is still running.
    fn findings_if_running(&mut self, survey: u64) -> Option<&mut Findings> {
        self.running.as_mut().filter(|it| it.began.0 == survey)
    }
}

impl Findings {
    /// Checks that all nodes and shards are ready for a split.
    pub(super) fn check_split(&self, meta: &Meta) -> Result<(), Refusal> {
        self.check_complete(meta)?;

        if let Some(moving) = self.shards.values().find(|usage| usage.is_moving != 0) {
            let text = format!(
                "replicas of shard {} are still moving. Split once tercet cluster plan shows no move",
                moving.shard
            );
            return Err(Refusal::new(Code::ChangeInProgress, text));
        }

        Ok(())
    }

    /// Checks that all voting nodes and all shards have replied.
    pub(super) fn check_complete(&self, meta: &Meta) -> Result<(), Refusal> {
        if let Some(node) = self.silent_node(meta) {
            let text = format!(
                "node {node} does not answer, so its free memory and disk space are unknown. Start it, or remove it"
            );
            return Err(Refusal::new(Code::Unaffordable, text));
        }

        if let Some(shard) = self.silent_shard(meta) {
            let text = format!(
                "shard {shard} has no leader. Try again once tercet cluster status shows one"
            );
            return Err(Refusal::new(Code::ChangeInProgress, text));
        }

        Ok(())
    }

    /// A voting node that has not replied, if any. Non-voting nodes are not needed to approve a
    /// split or more replicas.
    fn silent_node(&self, meta: &Meta) -> Option<NodeId> {
        let votes = |node: &NodeId| meta.profile(*node).is_some_and(|profile| profile.is_voting);
        meta.members().filter(votes).find(|node| !self.nodes.contains_key(node))
    }

    fn silent_shard(&self, meta: &Meta) -> Option<u32> {
        (0..meta.layout().count()).find(|shard| !self.shards.contains_key(shard))
    }
}

impl Engine {
    /// This node's reply to a survey.
    fn headroom(&self, survey: u64) -> NodeHeadroom {
        let room = &self.shared.rooms.own;
        NodeHeadroom { survey, memory_bytes: room.host.memory_free, disk_bytes: room.disk_spare() }
    }

    /// The findings of a survey that starts `now`, which have only this node's own reply.
    fn initial_findings(&self, now: Time) -> Findings {
        // A survey's start time is also its id.
        let survey_id = now.0;
        Findings {
            began: now,
            resend_at: now,
            nodes: BTreeMap::from([(self.config.node, self.headroom(survey_id))]),
            holders: BTreeMap::new(),
            shards: BTreeMap::new(),
        }
    }

    /// Starts a survey, or repeats the request to the nodes and shards that have not replied.
    pub(super) fn start_or_repeat_survey(&mut self, now: Time, effects: &mut Effects) {
        // Start over if the running survey's findings are too old to use.
        let usable = self.survey.running.take().filter(|it| now.since(it.began) < STALE_AFTER);
        let findings = usable.unwrap_or_else(|| self.initial_findings(now));
        let findings = self.survey.running.insert(findings);

        if now < findings.resend_at {
            return;
        }
        findings.resend_at = now + ASK_EVERY;

        // Ask each missing node directly, and each missing shard through its leader. The survey's
        // id is its start time.
        let ask = UsageAsk { survey: findings.began.0 };
        let header = Header::new(UsageAsk::KIND, 0);
        for peer in self.shared.peers.linked.iter().filter(|it| !findings.nodes.contains_key(it)) {
            wire::frame(effects.peers.to(peer.0), &header, |b| ask.encode(b));
        }

        let shards = 0..self.meta.layout().count();
        for shard in shards.filter(|it| !findings.shards.contains_key(it)) {
            self.shared.envelopes.put(GroupId::of_shard(shard), UsageAsk::KIND, |b| ask.encode(b));
        }
    }

    /// Whether [`Engine::on_settings_message`] handles this kind.
    pub(in crate::engine) fn is_settings_message(kind: Kind) -> bool {
        matches!(
            kind,
            NodeProfile::KIND
                | UsageAsk::KIND
                | ShardUsage::KIND
                | NodeHeadroom::KIND
                | MoveBlocked::KIND
                | ShardHolder::KIND
                | NodeRoom::KIND
                | BudgetReport::KIND
                | BudgetGrant::KIND
                | BudgetStatement::KIND
                | SizeAutomatically::KIND
        )
    }

    /// Handles a node profile, a report of a blocked replica move, or a message about resources.
    /// The sender is a peer or this node.
    ///
    /// # Errors
    /// [`WireError::Malformed`] when the body is no such message.
    pub(in crate::engine) fn on_settings_message(
        &mut self,
        now: Time,
        from: NodeId,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        match (header.kind, GroupId(header.shard).shard()) {
            (NodeProfile::KIND, _) => self.on_profile(now, body, effects)?,
            (MoveBlocked::KIND, _) => self.on_move_blocked(now, &MoveBlocked::view(body)?, effects),
            // A `UsageAsk` asks for a shard's size if it names one, and else for this node's room.
            (UsageAsk::KIND, Some(shard)) => {
                self.report_usage(now, shard, UsageAsk::view(body)?, effects);
            }
            (UsageAsk::KIND, None) => self.report_headroom(from, UsageAsk::view(body)?, effects),
            (NodeHeadroom::KIND, _) => self.survey.on_headroom(from, NodeHeadroom::view(body)?),
            (ShardHolder::KIND, _) => self.survey.on_holder(ShardHolder::view(body)?),
            (NodeRoom::KIND, _) => self.on_node_room(now, from, NodeRoom::view(body)?),
            (BudgetReport::KIND, _) => {
                self.on_budget_report(now, &BudgetReport::view(body)?, effects)
            }
            (BudgetGrant::KIND, _) => {
                if let Some(grant) = Grant::decode(BudgetGrant::view(body)?.grant) {
                    self.with_shard(now, GroupId(header.shard), effects, |shard, step| {
                        shard.on_grant(step, grant)
                    });
                }
            }
            (BudgetStatement::KIND, _) => {
                let group = GroupId(header.shard);
                self.on_statement(now, group, &BudgetStatement::view(body)?, effects);
            }
            (SizeAutomatically::KIND, _) => self.on_size_automatically(now, effects),
            // `ShardUsage` is the only other kind that `is_settings_message` accepts.
            _ => self.on_shard_usage(ShardUsage::view(body)?),
        }

        Ok(())
    }

    /// Records a shard's reply to the running survey, unless the cluster has no such shard.
    fn on_shard_usage(&mut self, usage: ShardUsage) {
        let exists = usage.shard < self.meta.target_shards();
        if exists && let Some(findings) = self.survey.findings_if_running(usage.survey) {
            findings.shards.insert(usage.shard, usage);
        }
    }

    /// Answers the survey of node `asker` with this node's free memory and disk space.
    fn report_headroom(&self, asker: NodeId, ask: UsageAsk, effects: &mut Effects) {
        let reply = self.headroom(ask.survey);
        let header = Header::new(NodeHeadroom::KIND, 0);
        wire::frame(effects.peers.to(asker.0), &header, |b| reply.encode(b));
    }

    /// Answers a survey for a shard, if this engine leads it. The answer has the shard's size, and
    /// names the *holder* of each limited resource. That is the queue or namespace that would be
    /// the first to become full if the limit were lowered.
    fn report_usage(&mut self, now: Time, shard: u32, ask: UsageAsk, effects: &mut Effects) {
        let Some(at) = self.led_position_of(GroupId::of_shard(shard)) else { return };

        let led = &self.shards[at];
        let status = led.status(now);
        let message_bytes = led.state().status().message_bytes;
        let state_bytes = led.state().machine().footprint().state();

        // A holder's position in the array is the number of its resource in the message.
        for (resource, holder) in (0..).zip(led.state().machine().holders()) {
            let Some((bytes, name)) = holder else { continue };
            let message = ShardHolder { survey: ask.survey, bytes, shard, resource, name };
            self.shared.envelopes.put(GroupId::META, ShardHolder::KIND, |b| message.encode(b));
        }

        // Page files may still lack the newest bodies, or keep unused ones. Count the larger size.
        let body_disk_bytes = message_bytes.max(status.pages.file_bytes);
        let usage = ShardUsage {
            survey: ask.survey,
            memory_bytes: state_bytes + status.pages.memory_bytes,
            // The state counts twice, because the old snapshot stays on disk until the next one is
            // complete.
            disk_bytes: 2 * state_bytes + body_disk_bytes,
            shard,
            is_moving: (!led.has_its_voters()).into(),
        };
        self.shared.envelopes.put(GroupId::META, ShardUsage::KIND, |b| usage.encode(b));
        self.send_envelopes(now, effects);
    }
}
