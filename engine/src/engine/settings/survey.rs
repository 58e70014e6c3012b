//! The resource survey, by which the meta leader checks that every node has enough memory and disk space for a split or
//! for more replicas.
//!
//! Shard sizes, free memory and free disk space change all the time, so they are not replicated. The meta leader asks
//! the nodes and shards for them only when a client requests such a change. It answers that client with `Busy` until
//! all have replied or [`TIMEOUT`] has passed.

use crate::effects::Effects;
use crate::engine::Engine;
use crate::ids::{GroupId, NodeId};
use crate::machine::meta::{Meta, Refusal, sum_by_node};
use crate::placement::Replicas;
use crate::time::{Duration, Time};
use alloc::collections::BTreeMap;
use alloc::format;
use wire::peer::{MoveBlocked, NodeHeadroom, NodeProfile, ShardUsage, UsageAsk};
use wire::{Code, Header, Kind, WireError};

/// The maximum time that a survey of the nodes' resources waits for their replies.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// The age at which a survey's findings are too old to use.
const STALE_AFTER: Duration = Duration::from_secs(5);
/// The minimum interval before a survey repeats its unanswered requests.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// The estimated memory of a session, lock, grant or waiter, in bytes.
const ROW_BYTES: u64 = 128;
/// The memory of a split's snapshot pieces that wait for the disk, or that the allocator cannot reuse at once, in bytes.
const SPLIT_SLACK_BYTES: u64 = 128 << 20;

/// A node's free resources.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Headroom {
    /// The available memory, in bytes.
    pub memory_bytes: u64,
    /// The free space in the data directory's file system, in bytes.
    pub disk_bytes: u64,
}

impl Headroom {
    /// The headroom of a node that cannot measure its resources. It is unlimited, so it never causes a refusal.
    pub const UNKNOWN: Headroom = Headroom { memory_bytes: u64::MAX, disk_bytes: u64::MAX };
}

/// This node's free memory and disk space, and the running survey of all nodes' free resources, if any.
pub struct Survey {
    own: Headroom,
    running: Option<Findings>,
}

/// The replies to one survey of the nodes' free resources and the shards' sizes.
pub struct Findings {
    began: Time,
    ask_at: Time,
    nodes: BTreeMap<NodeId, Headroom>,
    shards: BTreeMap<u32, ShardUsage>,
}

impl Survey {
    /// The initial state: no survey is running, and this node's free resources are unknown.
    pub const NONE: Survey = Survey { own: Headroom::UNKNOWN, running: None };

    /// The survey's findings, once all voting nodes and all shards have replied or `TIMEOUT` has passed. Returns `None`
    /// before that, if no survey is running, or if it is older than `STALE_AFTER`.
    pub(super) fn findings(&self, now: Time, meta: &Meta) -> Option<&Findings> {
        let it = self.running.as_ref().filter(|it| now.since(it.began) < STALE_AFTER)?;
        let is_complete = it.silent_node(meta).is_none() && it.silent_shard(meta).is_none();
        (is_complete || now.since(it.began) >= TIMEOUT).then_some(it)
    }

    /// Discards the survey's findings, because each settings change needs a fresh survey.
    pub(super) fn end(&mut self) {
        self.running = None;
    }

    fn answered(&mut self, survey: u64) -> Option<&mut Findings> {
        self.running.as_mut().filter(|it| it.began.0 == survey)
    }
}

impl Findings {
    /// Checks that a split can start. A split copies one shard at a time, so each of a shard's nodes needs room for one
    /// copy of that shard, and at least a quarter more memory for the log and the snapshot pieces in transit.
    pub(super) fn check_split(&self, meta: &Meta) -> Result<(), Refusal> {
        self.check_complete(meta)?;
        if let Some(moving) = self.shards.values().find(|usage| usage.is_moving != 0) {
            let text = format!(
                "replicas of shard {} are still moving. Split once tercet cluster plan shows no move",
                moving.shard
            );
            return Err(Refusal::new(Code::ChangeInProgress, text));
        }
        let shards = meta.placement().into_iter().flat_map(|groups| &groups[1..]);
        for (replicas, usage) in shards.zip(self.shards.values()) {
            let slack = (usage.memory_bytes / 4).max(usage.memory_bytes.min(SPLIT_SLACK_BYTES));
            let memory_bytes = usage.memory_bytes.saturating_add(slack);
            let needs = Headroom { memory_bytes, disk_bytes: usage.disk_bytes };
            for node in &replicas.nodes {
                self.check_room(*node, needs, &format!("to split shard {}", usage.shard))?;
            }
        }
        Ok(())
    }

    /// Checks that each node has room for the replicas that the placement `after` adds to it.
    pub(super) fn check_copies(&self, meta: &Meta, after: &[Replicas]) -> Result<(), Refusal> {
        self.check_complete(meta)?;
        let growth = |size: fn(&ShardUsage) -> u64| {
            let of_shard = |shard| self.shards.get(&shard).map_or(0, size);
            let had = sum_by_node(meta.placement().unwrap_or(after), of_shard);
            let mut more = sum_by_node(after, of_shard);
            for (node, bytes) in &mut more {
                *bytes = bytes.saturating_sub(had.get(node).copied().unwrap_or(0));
            }
            more
        };
        let (memory, disk) = (growth(|it| it.memory_bytes), growth(|it| it.disk_bytes));
        memory.into_iter().zip(disk.into_values()).try_for_each(
            |((node, memory_bytes), disk_bytes)| {
                self.check_room(node, Headroom { memory_bytes, disk_bytes }, "for its new replicas")
            },
        )
    }

    fn check_room(&self, node: NodeId, needs: Headroom, purpose: &str) -> Result<(), Refusal> {
        let free = self.nodes.get(&node).unwrap_or(&Headroom::UNKNOWN);
        let resources = [
            ("memory", needs.memory_bytes, free.memory_bytes),
            ("disk space", needs.disk_bytes, free.disk_bytes),
        ];
        let Some((what, needs, free)) = resources.into_iter().find(|(_, needs, free)| needs > free)
        else {
            return Ok(());
        };
        let text = format!(
            "node {node} needs {} MiB of {what} {purpose}, and has {} MiB free. Add {what}, or delete data",
            needs.div_ceil(1 << 20),
            free >> 20
        );
        Err(Refusal::new(Code::Unaffordable, text))
    }

    fn check_complete(&self, meta: &Meta) -> Result<(), Refusal> {
        if let Some(node) = self.silent_node(meta) {
            let text = format!(
                "node {node} does not answer, so its free memory and disk space are unknown. Start it, or remove it"
            );
            return Err(Refusal::new(Code::Unaffordable, text));
        }
        self.silent_shard(meta).map_or(Ok(()), |shard| {
            let text = format!(
                "shard {shard} has no leader. Try again once tercet cluster status shows one"
            );
            Err(Refusal::new(Code::ChangeInProgress, text))
        })
    }

    /// A voting node that has not replied, if any. Non-voting nodes are not needed to approve a split or more replicas.
    fn silent_node(&self, meta: &Meta) -> Option<NodeId> {
        let votes = |node: &NodeId| meta.profile(*node).is_some_and(|profile| profile.is_voting);
        meta.members().filter(votes).find(|node| !self.nodes.contains_key(node))
    }

    fn silent_shard(&self, meta: &Meta) -> Option<u32> {
        (0..meta.target_shards()).find(|shard| !self.shards.contains_key(shard))
    }
}

impl Engine {
    /// Sets the node's free memory and disk space.
    pub fn set_headroom(&mut self, headroom: Headroom) {
        self.survey.own = headroom;
    }

    /// Starts a survey, or repeats the request to the nodes and shards that have not replied.
    pub(super) fn ask_usage(&mut self, now: Time, effects: &mut Effects) {
        let Survey { own, running } = &mut self.survey;
        running.take_if(|it| now.since(it.began) >= STALE_AFTER);
        let findings = running.get_or_insert_with(|| Findings {
            began: now,
            ask_at: now,
            nodes: BTreeMap::from([(self.config.node, *own)]),
            shards: BTreeMap::new(),
        });
        if now < findings.ask_at {
            return;
        }
        findings.ask_at = now + ASK_EVERY;
        let ask = UsageAsk { survey: findings.began.0 };
        for peer in self.shared.peers.linked.iter().filter(|it| !findings.nodes.contains_key(it)) {
            wire::frame(effects.peers.to(peer.0), &Header::new(UsageAsk::KIND, 0), |b| {
                ask.encode(b)
            });
        }
        for shard in (0..self.nodes.target_shards()).filter(|it| !findings.shards.contains_key(it))
        {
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
        )
    }

    /// Handles a node profile, a report of a blocked replica move, or a resource survey message. The sender is a peer
    /// or this node.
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
            (UsageAsk::KIND, Some(shard)) => {
                self.report_usage(now, shard, UsageAsk::view(body)?, effects);
            }
            (UsageAsk::KIND, None) => {
                let Headroom { memory_bytes, disk_bytes } = self.survey.own;
                let reply =
                    NodeHeadroom { survey: UsageAsk::view(body)?.survey, memory_bytes, disk_bytes };
                let header = Header::new(NodeHeadroom::KIND, 0);
                wire::frame(effects.peers.to(from.0), &header, |b| reply.encode(b));
            }
            (NodeHeadroom::KIND, _) => {
                let NodeHeadroom { survey, memory_bytes, disk_bytes } = NodeHeadroom::view(body)?;
                if let Some(findings) = self.survey.answered(survey) {
                    findings.nodes.insert(from, Headroom { memory_bytes, disk_bytes });
                }
            }
            _ => {
                let usage = ShardUsage::view(body)?;
                let exists = usage.shard < self.nodes.target_shards();
                if let Some(findings) = self.survey.answered(usage.survey).filter(|_| exists) {
                    findings.shards.insert(usage.shard, usage);
                }
            }
        }
        Ok(())
    }

    fn report_usage(&mut self, now: Time, shard: u32, ask: UsageAsk, effects: &mut Effects) {
        let group = GroupId::of_shard(shard);
        let Some(at) = self.position_of(group).filter(|_| self.leads_group(group)) else { return };
        let led = &self.shards[at];
        let (status, machine) = (led.status(now), led.state().status());
        let rows = machine.sessions + machine.locks + machine.lock_grants + machine.lock_waiters;
        let state_bytes = machine.cache_bytes + machine.queue_memory + rows * ROW_BYTES;
        let usage = ShardUsage {
            survey: ask.survey,
            memory_bytes: state_bytes + status.pages.memory_bytes,
            // The state counts twice, because the old snapshot stays on disk until the next one is complete.
            disk_bytes: 2 * state_bytes + machine.message_bytes.max(status.pages.file_bytes),
            shard,
            is_moving: (!led.has_its_voters()).into(),
        };
        self.shared.envelopes.put(GroupId::META, ShardUsage::KIND, |b| usage.encode(b));
        self.send_envelopes(now, effects);
    }
}
