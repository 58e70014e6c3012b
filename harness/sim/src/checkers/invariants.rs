//! Checks Raft's invariants directly, by inspecting an engine and its messages after each loop
//! iteration.
//!
//! - A term has at most one leader, and a node votes once in it.
//! - All nodes agree on a committed entry: the same index has the same bytes.
//! - An entry that a leader commits by counting replicas is from its own term, and is durable on a
//!   majority at that moment.
//! - No leader is elected while the leader of an earlier term still has a read lease.
//! - An election never sets the shard's clock back.
//! - Heartbeats are not starved by client requests ([`super::heartbeats`]).
//! - No replica is removed while the committed membership has it as a voter.
//! - At the same index, replicas have equal states, clocks and members, and agree with the shard's
//!   [`Model`].
//!
//! The checks are cheap, because they inspect only what changed in the iteration.

use super::activity::{Activity, origin_of};
use super::deadlocks::Deadlocks;
use super::heartbeats::Heartbeats;
use super::outbox::{OutboxChecker, Outgoing};
use super::runs;
use super::shadows::check_round_trip;
use super::splits::Splits;
use super::uncommitted::{Uncommitted, entry_at};
use super::{Checker, Observation};
use crate::Features;
use crate::clock::Clock;
use crate::event_log;
use crate::layout::{EngineId, FIXED_CLIENT, Layout, NODES_MAX};
use crate::model::{Id, Model};
use engine::effects::Effects;
use engine::engine::Engine;
use engine::entry::{Entry, EntryHeader};
use engine::ids::{ConnId, GroupId, Incarnation, Index, NodeId, Term};
use engine::raft::Configuration;
use engine::shard::Shard;
use engine::time::{Duration, Elapsed, Time};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use wire::crc;
use wire::layout::Range;
use wire::peer::{Vote, VoteReply};

/// The base interval between comparisons of replica states, in log entries. A replica's state is
/// compared if its applied index is a multiple of the interval at the end of a loop iteration.
/// `is_compared` lengthens the interval for large states.
const STATES_EVERY: u64 = 8;
/// The number of messages, keys and sessions at which a shard's state is compared half as often.
/// The interval keeps doubling as the number grows.
const ROWS_HALVE: u64 = 32;
/// The maximum time from an entry's timestamp to the end of the iteration that appended it.
const TURN_MAX: Duration = Duration::from_millis(1);

/// The last observed state of a replica.
#[derive(Clone, Copy)]
struct ReplicaState {
    incarnation: Incarnation,
    term: u64,
    leads: bool,
    commit: Index,
    durable: Index,
    applied: Index,
    /// The end of the replica's leader lease, by its node's clock.
    lease: Option<Time>,
}

impl ReplicaState {
    const NOTHING: ReplicaState = ReplicaState {
        incarnation: Incarnation([0; 16]),
        term: 0,
        leads: false,
        commit: Index::ZERO,
        durable: Index::ZERO,
        applied: Index::ZERO,
        lease: None,
    };
}

/// The observations of a run so far, and the checkers that use them.
pub(crate) struct Invariants {
    layout: Layout,
    /// The reference model of each shard.
    pub(crate) models: Vec<Model>,
    /// The last observed state of each replica, by node and group.
    seen: Vec<Vec<Option<ReplicaState>>>,
    /// The last state of replicas whose disks were lost. Their earlier acknowledgements still count
    /// towards a commit.
    lost: Vec<((u32, GroupId), ReplicaState)>,
    /// The leader's node id for each group and term.
    leaders: BTreeMap<(GroupId, u64), u32>,
    /// The candidate that each replica voted for, keyed by group, term and the voter's incarnation.
    votes: BTreeMap<(u32, u64, [u8; 16]), u32>,
    /// The checksum of each committed entry, by group and index.
    committed: Vec<Vec<Option<u32>>>,
    uncommitted: Uncommitted,
    /// The state machine's clock, by group and applied index. All replicas must agree on it.
    clocks: BTreeMap<(GroupId, Index), Elapsed>,
    /// A hash of the state machine's snapshot, by group and applied index. All replicas of a group
    /// must have the same hash at the same index.
    states: BTreeMap<(GroupId, Index), u32>,
    /// The same for the Raft configuration.
    configurations: BTreeMap<(GroupId, Index), u32>,
    /// Each group's committed configuration, with the highest commit index at which it was seen.
    members: Vec<Option<(Index, Configuration)>>,
    /// The checker of the session heartbeats that leaders received.
    pub(crate) heartbeats: Heartbeats,
    /// The checker of cross-shard messages.
    pub(crate) outbox: OutboxChecker,
    /// The checker of cross-shard deadlocks.
    pub(crate) deadlocks: Deadlocks,
    pub(crate) splits: Splits,
    /// The checkers of the features that the reference model does not implement.
    pub(crate) checkers: Vec<Rc<RefCell<dyn Checker>>>,
    pub(crate) activity: Activity,
    /// The index of the last entry of the meta shard that `checkers` have seen.
    meta_index: Index,
    /// The number of committed calls that joined another call's entry.
    pub(crate) calls_joined: u64,
    scratch: Vec<u8>,
}

/// The events of a loop iteration that can trigger a targeted fault.
#[derive(Clone, Copy, Default)]
pub(crate) struct Triggers {
    /// The node has a new term or vote.
    pub(crate) voted: bool,
    /// True if a leader has committed a log entry.
    pub(crate) committed: bool,
    /// The group in which the node was elected leader, if any.
    pub(crate) elected: Option<GroupId>,
}

impl Invariants {
    /// `new_model` creates the model of the shard that has a given range at bootstrap.
    pub(crate) fn new(
        features: Features,
        layout: Layout,
        new_model: impl Fn(Range) -> Model,
    ) -> Invariants {
        let splits = Splits::new(layout.shards);
        let groups = layout.groups().count();
        Invariants {
            layout,
            models: (0..layout.shards).map(|shard| new_model(splits.layout.range(shard))).collect(),
            seen: vec![vec![None; groups]; NODES_MAX as usize],
            lost: Vec::new(),
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            committed: vec![Vec::new(); groups],
            uncommitted: Uncommitted::default(),
            clocks: BTreeMap::new(),
            states: BTreeMap::new(),
            configurations: BTreeMap::new(),
            members: vec![None; groups],
            heartbeats: Heartbeats::default(),
            outbox: OutboxChecker::default(),
            deadlocks: Deadlocks::default(),
            splits,
            checkers: Vec::new(),
            activity: Activity::new(features, layout.shards),
            meta_index: Index::ZERO,
            calls_joined: 0,
            scratch: Vec::new(),
        }
    }

    /// Calls the checker of each feature, until one fails.
    pub(crate) fn each_checker(
        &self,
        mut call: impl FnMut(&mut dyn Checker) -> Result<(), String>,
    ) -> Result<(), String> {
        self.checkers.iter().try_for_each(|checker| call(&mut *checker.borrow_mut()))
    }

    /// Records a frame that a client sends. `renews` is the session that the frame keeps alive. If
    /// the frame is a call, `call` has its shard and sequence number.
    pub(crate) fn on_send(
        &mut self,
        now: Time,
        arrives: Time,
        renews: Option<Id>,
        call: Option<(u32, u64)>,
    ) {
        let Some(session) = renews else { return };
        for model in &mut self.models {
            let heartbeat = model.heartbeats.entry(session).or_insert((arrives, model.unavailable));
            *heartbeat = (arrives.max(heartbeat.0), model.unavailable);
        }
        if let Some((shard, sequence)) = call {
            self.models[shard as usize].sent.entry((session, sequence)).or_insert(now);
        }
    }

    /// Records a client's request before the engine receives it. `local_now` is the time on the
    /// engine's node.
    pub(crate) fn on_request(
        &mut self,
        seen: Observation<'_>,
        local_now: Time,
        conn: ConnId,
        frame: &wire::frames::Frame<'_>,
    ) {
        if let Some(model) = self.models.get_mut(frame.header.shard as usize) {
            model.on_request_at(seen.now, seen.engine);
        }

        let mut may_renew = seen.engine.is_connected(conn);
        for checker in &self.checkers {
            may_renew &= checker.borrow_mut().on_request(seen, conn, frame);
        }

        // After a split, ignore the heartbeats of `FIXED_CLIENT`, which simulates an older client
        // that does not support splits. Shards stop renewing the sessions that it opened before the
        // split.
        if may_renew && (conn.index != FIXED_CLIENT || self.splits.last().is_none()) {
            self.heartbeats.on_request(local_now, seen.at.node, seen.engine, frame);
        }
    }

    /// Records the new engine layout when a node restarts with a different number of engines.
    pub(crate) fn on_regroup(&mut self, layout: Layout) {
        self.layout = layout;
    }

    /// Checks that a restarted engine has all entries that were durable, and resets the
    /// observations of its replicas.
    pub(crate) fn on_start(
        &mut self,
        at: Time,
        clocks: &[Clock],
        engine_id: EngineId,
        engine: &Engine,
    ) -> Result<(), String> {
        let node = engine_id.node;
        for shard in engine.shards() {
            let group = shard.group();
            let before = self.seen[node as usize][group.0 as usize];
            let same_incarnation =
                before.filter(|seen| seen.incarnation == shard.raft().incarnation());
            if let Some(seen) =
                same_incarnation.filter(|seen| shard.raft().last_index() < seen.durable)
            {
                let (node, durable) = (node + 1, seen.durable);
                return Err(format!(
                    "group {group}: node {node} forgot {durable}, which was durable"
                ));
            }
        }
        // A damaged replica is still watched, because it must stay until its group has removed it.
        let is_damaged = |group: &GroupId| engine.damaged().iter().any(|it| it.group == *group);
        for group in self.layout.groups_of(engine_id).filter(|group| !is_damaged(group)) {
            self.seen[node as usize][group.0 as usize] = None;
        }
        self.on_turn(at, clocks, engine_id, engine).map(|_| ())
    }

    /// Checks all replicas of an engine at the end of a loop iteration.
    pub(crate) fn on_turn(
        &mut self,
        at: Time,
        clocks: &[Clock],
        engine_id: EngineId,
        engine: &Engine,
    ) -> Result<Triggers, String> {
        let (mut triggers, time, node) = (Triggers::default(), at, engine_id.node);
        self.check_removals(engine_id, engine)?;
        for shard in engine.shards() {
            let at = shard.group();
            if self.layout.engine_for(node, at) != engine_id {
                let (node, engine) = (node + 1, engine_id.engine);
                return Err(format!("group {at}: engine {engine} of node {node} keeps it"));
            }
            let before = self.seen[node as usize][at.0 as usize].unwrap_or(ReplicaState::NOTHING);
            let raft = shard.raft();
            if before.incarnation != raft.incarnation() {
                self.check_removal(at, node, before.incarnation)?;
            }
            // A recreated replica starts empty, so discard the state observed for its previous
            // incarnation.
            let before = if before.incarnation == raft.incarnation() {
                before
            } else {
                ReplicaState::NOTHING
            };
            let now = ReplicaState {
                incarnation: raft.incarnation(),
                term: raft.term().0,
                leads: raft.is_leader(),
                commit: raft.commit(),
                durable: raft.durable(),
                applied: shard.applied(),
                lease: engine.lease_until(at),
            };
            self.seen[node as usize][at.0 as usize] = Some(now);
            triggers.voted |= now.term > before.term;
            if now.leads && (!before.leads || now.term > before.term) {
                let leader = *self.leaders.entry((at, now.term)).or_insert(node);
                if leader != node {
                    let term = now.term;
                    return Err(format!("group {at}: two leaders in term {term}"));
                }
            }
            if now.leads && !before.leads {
                self.on_elected(time, clocks, at, node, now.term)?;
                let last_time = raft.log().last_time();
                if last_time + TURN_MAX < shard.clock(clocks[node as usize].read(time)) {
                    let node = node + 1;
                    return Err(format!(
                        "group {at}: node {node} is elected and sets the clock back"
                    ));
                }
                triggers.elected = Some(at);
            }
            if now.commit > before.commit {
                self.on_commit(at, shard, before, now)?;
                self.on_entries(node, at, shard, time)?;
                triggers.committed |= now.leads;
            }
            if now.leads {
                self.uncommitted.on_leaders_turn(shard);
            }
            self.on_members(shard);
            if self.layout.target > self.layout.shards {
                self.splits.on_replica(node, shard, before.applied);
            }
            if now.applied > before.applied {
                self.on_applied(node, shard)?;
            }
            self.on_watches(at, node, shard)?;
            self.heartbeats.on_turn(node, shard)?;
        }
        let (known, cut) = (engine.layout(), self.splits.layout);
        hold!(known <= cut, "node {} has {known:?}, and the cuts lead to {cut:?}", node + 1);
        Ok(triggers)
    }

    /// Records a group's committed membership as a replica sees it. The log of a shard that was
    /// created by a split begins with copies of its parent's entries. The memberships in those
    /// entries are the parent's, so they are ignored.
    fn on_members(&mut self, shard: &Shard) {
        let (group, commit) = (shard.group(), shard.raft().commit());
        let known = &mut self.members[group.0 as usize];
        if commit > known.as_ref().map_or(Index::ZERO, |(known, _)| *known)
            && self.splits.source(group, commit) == group
        {
            let members = shard.raft().log().configuration_at(commit);
            match known {
                _ if *members == Configuration::UNKNOWN => {}
                Some((index, known)) if *known == *members => *index = commit,
                _ => {
                    *known = Some((commit, members.clone()));
                    self.splits.on_members(group, members);
                }
            }
        }
    }

    /// Checks a replica's clock and state after it has applied more entries.
    fn on_applied(&mut self, node: u32, shard: &Shard) -> Result<(), String> {
        let (group, index) = (shard.group(), shard.applied());
        let source = self.splits.source(group, index);
        self.on_clock(source, shard)?;
        if let Some(model) = source.shard().map(|shard| &mut self.models[shard as usize])
            && model.index == index
        {
            let compared = model.compare(&shard.state().status());
            compared.map_err(|why| format!("group {group}, node {}: {why}", node + 1))?;
        }
        match is_compared(shard) {
            true => self.on_state(source, shard),
            false => Ok(()),
        }
    }

    /// Checks that each lock watch is answered in the loop iteration in which its event is applied.
    fn on_watches(&self, group: GroupId, node: u32, shard: &Shard) -> Result<(), String> {
        let Some(model) = group.shard().and_then(|shard| self.models.get(shard as usize)) else {
            return Ok(());
        };
        let who = format_args!("group {group}: node {}", node + 1);
        if model.index == shard.applied() {
            for watch in shard.watches() {
                model.check_watch(watch).map_err(|why| format!("{who}: {why}"))?;
            }
        }
        Ok(())
    }

    /// Makes a shard's leader send a message or a probe to another shard.
    pub(crate) fn send_shard_message(
        &mut self,
        now: Time,
        message: &Outgoing,
        engine: &mut Engine,
        effects: &mut Effects,
    ) {
        let (from, to) = message.route;
        if message.is_probe {
            self.outbox.on_probe_sent(message.route, &message.bytes);
            engine.probe(now, from, to, &message.bytes, effects);
        } else {
            engine.send_cross_shard(now, from, to, &message.bytes, effects);
        }
    }

    /// Checks an engine's cross-shard messages and probes. Called after its committed entries were
    /// checked.
    pub(crate) fn check_shard_messages(
        &mut self,
        node: u32,
        engine: &mut Engine,
    ) -> Result<(), String> {
        // In a split, skip a replica of the new (child) shard until it has applied the `SPLIT`
        // entry. Before that, it only replays the parent shard's log, so the cross-shard messages
        // that it sends and receives are the parent's.
        let is_own = |it: &&Shard| self.splits.source(it.group(), it.applied()) == it.group();
        for shard in engine.shards().iter().filter(is_own) {
            self.outbox.on_outbox(shard)?;
        }
        for (group, took, probes) in engine.drain_cross_shard() {
            let is_own = self.splits.takes_own_messages(node, group);
            for took in took.iter().filter(|_| is_own) {
                self.outbox.on_received(group, node, took)?;
            }
            for (from, bytes) in probes {
                self.outbox.on_probe(group, from, &bytes)?;
            }
        }
        Ok(())
    }

    /// A group's committed configuration.
    pub(crate) fn members(&self, group: GroupId) -> Option<&Configuration> {
        self.members[group.0 as usize].as_ref().map(|(_, members)| members)
    }

    /// Checks and forgets the replicas that an engine has removed.
    fn check_removals(&mut self, engine_id: EngineId, engine: &Engine) -> Result<(), String> {
        let node = engine_id.node;
        let seen = &self.seen[node as usize];
        let of_engine =
            self.layout.groups_of(engine_id).filter(|group| seen[group.0 as usize].is_some());
        if of_engine.count() > engine.shards().len() + engine.damaged().len() {
            for group in self.layout.groups_of(engine_id) {
                let seen = self.seen[node as usize][group.0 as usize];
                let kept = engine.shards().iter().any(|shard| shard.group() == group)
                    || engine.damaged().iter().any(|replica| replica.group == group);
                if let Some(seen) = seen.filter(|_| !kept) {
                    self.check_removal(group, node, seen.incarnation)?;
                    self.seen[node as usize][group.0 as usize] = None;
                }
            }
        }
        Ok(())
    }

    /// Checks that a removed replica is not a voter in the committed configuration.
    fn check_removal(
        &self,
        group: GroupId,
        node: u32,
        incarnation: Incarnation,
    ) -> Result<(), String> {
        let node_id = NodeId(node + 1);
        if self.members(group).is_some_and(|members| members.is_voter(node_id, incarnation)) {
            let node = node + 1;
            return Err(format!("group {group}: node {node} ends a replica that votes"));
        }
        Ok(())
    }

    /// Forgets the leader leases of a node that has crashed.
    pub(crate) fn on_crash(&mut self, node: u32) {
        self.seen[node as usize].iter_mut().flatten().for_each(|seen| seen.lease = None);
    }

    /// Saves the last state of an engine's replicas when its disk is lost.
    pub(crate) fn on_disk_lost(&mut self, engine_id: EngineId) {
        let (node, seen) = (engine_id.node, &self.seen[engine_id.node as usize]);
        let of_engine = self.layout.groups_of(engine_id);
        let of_engine =
            of_engine.filter_map(|group| Some(((node, group), seen[group.0 as usize]?)));
        self.lost.extend(of_engine);
    }

    /// Lets an engine restart with less than it had stored.
    pub(crate) fn on_revert(&mut self, engine_id: EngineId) {
        self.on_disk_lost(engine_id);
        for group in self.layout.groups_of(engine_id) {
            let seen = self.seen[engine_id.node as usize][group.0 as usize].as_mut();
            seen.into_iter().for_each(|seen| seen.durable = Index::ZERO);
        }
    }

    /// Checks, when `node` wins an election, that no leader of an earlier term still has a lease.
    ///
    /// Leases of later terms are allowed. A candidate that was paused can resume, count old votes
    /// and win an outdated term. That is harmless, because no node follows it.
    fn on_elected(
        &self,
        time: Time,
        clocks: &[Clock],
        at: GroupId,
        node: u32,
        term: u64,
    ) -> Result<(), String> {
        for (other, seen) in self.of_group(at).filter(|(other, _)| *other != node) {
            let older = seen.leads && seen.term < term;
            let shown = clocks[other as usize].read(time);
            if older && seen.lease.is_some_and(|until| until > shown) {
                let (a, b) = (node + 1, other + 1);
                return Err(format!(
                    "group {at}: node {a} is elected while node {b}'s lease lasts"
                ));
            }
        }
        Ok(())
    }

    /// The last observed state of each replica of a group, with its node.
    fn of_group(&self, group: GroupId) -> impl Iterator<Item = (u32, &ReplicaState)> {
        let nodes = self.seen.iter().zip(0..);
        nodes.filter_map(move |(groups, node)| Some((node, groups[group.0 as usize].as_ref()?)))
    }

    fn on_commit(
        &mut self,
        at: GroupId,
        shard: &Shard,
        before: ReplicaState,
        now: ReplicaState,
    ) -> Result<(), String> {
        let log = shard.raft().log();
        let first = before.commit.next().max(log.first_index());
        for index in (first.0..=now.commit.0).map(Index) {
            let Some(entry) = log.entry(index) else { continue };
            let sum = checksum(&entry);
            let committed = &mut self.committed[self.splits.source(at, index).0 as usize];
            let place = usize::try_from(index.0).expect("an index fits memory");
            if committed.len() <= place {
                committed.resize(place + 1, None);
            }
            if *committed[place].get_or_insert(sum) != sum {
                return Err(format!("group {at}: two entries are committed at {index}"));
            }
        }
        if !(now.leads && before.leads && before.term == now.term) {
            return Ok(());
        }
        if log.term_at(now.commit) != Some(Term(now.term)) {
            return Err(format!("group {at}: {} of an older term was counted", now.commit));
        }
        let held_by = |members: &Configuration| {
            let holds = |((n, group), seen): &((u32, GroupId), ReplicaState)| {
                let counts = members.is_voter(NodeId(*n + 1), seen.incarnation);
                *group == at && counts && seen.durable >= now.commit
            };
            let seen = self.of_group(at).map(|(node, seen)| ((node, at), *seen));
            seen.chain(self.lost.iter().copied()).filter(holds).count()
        };
        // The entry must be durable on a majority of either the newest membership or the membership
        // at the commit index. The newest alone would be too strict, because the leader may have
        // appended a membership change after the commit, in the same loop iteration.
        let (newest, then) = (shard.raft().configuration(), log.configuration_at(now.commit));
        let held = held_by(newest);
        if held < newest.majority() && held_by(then) < then.majority() {
            let commit = now.commit;
            return Err(format!(
                "group {at}: {commit} is committed, and durable on {held} node(s)"
            ));
        }
        Ok(())
    }

    /// Applies entries to the model as soon as any replica knows that they are committed.
    fn on_entries(
        &mut self,
        node: u32,
        at: GroupId,
        shard: &Shard,
        time: Time,
    ) -> Result<(), String> {
        if at == GroupId::META {
            return self.on_meta_entries(shard);
        }

        // Skip a child shard whose `SPLIT` entry is not committed yet. Until then, its log has only
        // its parent's entries.
        let Some(number) = at.shard().filter(|it| *it < self.splits.layout.count()) else {
            return Ok(());
        };
        let first = self.models[number as usize].index.next();
        let copies = self.uncommitted.take_if_dropped(shard, first);
        for next in (first.0..=shard.raft().commit().0).map(Index) {
            let entry = entry_at(shard, copies.as_ref(), next)?;
            let checked = runs::each_entry(&entry, |entry| {
                event_log::entry(time, at, entry);
                self.on_entry(time, node, number, entry)
                    .and_then(|()| self.outbox.on_entry(at, entry))
            });
            self.calls_joined += checked.map_err(|why| format!("group {at}, {next}: {why}"))?;
        }
        crate::model::topics::control::check_topics(&self.models)
    }

    /// Passes the meta shard's newly committed entries to the features' checkers.
    fn on_meta_entries(&mut self, shard: &Shard) -> Result<(), String> {
        let first = self.meta_index.next();
        let copies = self.uncommitted.take_if_dropped(shard, first);
        for next in (first.0..=shard.raft().commit().0).map(Index) {
            let entry = entry_at(shard, copies.as_ref(), next)?;
            self.each_checker(|checker| checker.on_meta_entry(&entry))?;
            self.meta_index = next;
        }
        Ok(())
    }

    /// Applies a shard's next committed entry to its model, and passes it to the features'
    /// checkers. A `SPLIT` entry also copies the model for the new shard.
    fn on_entry(
        &mut self,
        time: Time,
        node: u32,
        shard: u32,
        entry: &Entry<'_>,
    ) -> Result<(), String> {
        let sender = self.activity.sender(entry);
        self.models[shard as usize].step(time, entry, origin_of(sender))?;

        let model = &self.models[shard as usize];
        self.activity.on_entry(entry, sender, model);
        self.each_checker(|checker| checker.on_entry(time, entry, model))?;
        check_round_trip(model)?;

        let Some(fork) = self.splits.on_entry(node, shard, entry, model.shadow())? else {
            return Ok(());
        };
        let members = (fork.index.next(), fork.members.clone());
        self.members[GroupId::of_shard(fork.child).0 as usize] = Some(members);
        self.deadlocks.fork(shard, fork.child);
        self.activity.on_split(shard);
        for checker in &self.checkers {
            checker.borrow_mut().on_split(shard, self.splits.layout);
        }

        let child = self.models[shard as usize].fork();
        self.models.push(child);
        Ok(())
    }

    /// Checks that the state's clock depends only on the applied index, even after a restart or a
    /// snapshot.
    fn on_clock(&mut self, at: GroupId, shard: &Shard) -> Result<(), String> {
        let (index, clock) = (shard.applied(), shard.state().clock());
        let known = *self.clocks.entry((at, index)).or_insert(clock);
        if known != clock {
            return Err(format!("group {at}: two clocks at {index}: {known:?} and {clock:?}"));
        }
        Ok(())
    }

    fn on_state(&mut self, at: GroupId, shard: &Shard) -> Result<(), String> {
        self.scratch.clear();
        shard.raft().log().configuration_at(shard.applied()).encode(&mut self.scratch);
        let state_at = self.scratch.len();
        shard.state().snapshot(&mut self.scratch);
        if let Some(number) = at.shard() {
            self.models[number as usize].compare_shadow(shard, &self.scratch[state_at..])?;
        }
        if !self.checkers.is_empty() {
            // The model does not predict these features' state, so check its invariants instead.
            shard.state().verify();
        }

        let index = shard.applied();
        let hash = crc::sum(&self.scratch[state_at..]);
        if *self.states.entry((at, index)).or_insert(hash) != hash {
            return Err(format!("group {at}: two states at {index}"));
        }

        // A split's child may be seeded at the cut with a later configuration of its parent. It
        // never uses that, because its own members follow the cut.
        let hash = crc::sum(&self.scratch[..state_at]);
        if shard.group() == at && *self.configurations.entry((at, index)).or_insert(hash) != hash {
            return Err(format!("group {at}: two configurations at {index}"));
        }
        Ok(())
    }

    /// Checks that a node votes at most once per term. Votes are taken from the frames that it
    /// sends, so a vote counts even if the node later forgets it.
    pub(crate) fn on_frame(
        &mut self,
        from: u32,
        to: u32,
        frame: &wire::frames::Frame<'_>,
    ) -> Result<(), String> {
        self.splits.on_frame(from, &frame.header);
        let (term, candidate, incarnation) = match frame.header.kind {
            Vote::KIND => match Vote::view(frame.body) {
                Ok(vote) if vote.pre == 0 => (vote.term, from, vote.incarnation),
                _ => return Ok(()),
            },
            VoteReply::KIND => match VoteReply::view(frame.body) {
                Ok(reply) if reply.pre == 0 && reply.granted == 1 => {
                    (reply.term, to, reply.incarnation)
                }
                _ => return Ok(()),
            },
            _ => return Ok(()),
        };
        let group = frame.header.shard;
        let given = *self.votes.entry((group, term, incarnation)).or_insert(candidate);
        if given != candidate {
            return Err(format!("group {group}: node {} votes twice in term {term}", from + 1));
        }
        Ok(())
    }
}

/// An entry's checksum. It excludes the group id, because the child of a split has copies of its
/// parent's entries.
fn checksum(entry: &Entry<'_>) -> u32 {
    let EntryHeader { kind, term, time, principal, .. } = entry.header;
    let words = [kind.0.into(), term.0, time.0, principal.into()];
    crc::append(crc::sum(words.map(u64::to_le_bytes).as_flattened()), entry.payload)
}

/// Returns true if the replica's state should be compared at its current applied index. The choice
/// depends only on the index and the state, so replicas with equal states choose the same indexes.
fn is_compared(shard: &Shard) -> bool {
    let holds = shard.state().status();
    let rows = holds.messages_ready
        + holds.messages_in_flight
        + holds.messages_delayed
        + holds.cache_entries
        + holds.sessions;
    let every = STATES_EVERY * (1 + rows / ROWS_HALVE).next_power_of_two();
    shard.applied().0.is_multiple_of(every)
}
