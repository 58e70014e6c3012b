//! Checks Raft's invariants directly, by inspecting an engine and its messages after each loop iteration.
//!
//! - A term has at most one leader, and a node votes once in it.
//! - All nodes agree on a committed entry: the same index has the same bytes.
//! - An entry that a leader commits by counting replicas is from its own term, and is durable on a majority at that moment.
//! - No leader is elected while the lease of an earlier term lasts.
//! - An election never sets the shard's clock back.
//! - Heartbeats are not starved by client requests ([`super::heartbeats`]).
//! - No replica is removed while the committed membership has it as a voter.
//! - At the same index, replicas have equal states, clocks and members, and agree with the shard's [`Model`].
//!
//! The checks are cheap, because they inspect only what changed in the iteration.

use super::auth::AuthChecker;
use super::deadlocks::Deadlocks;
use super::gateways::GatewayChecker;
use super::heartbeats::Heartbeats;
use super::outbox::{Letter, Mail};
use super::splits::Splits;
use crate::clock::Clock;
use crate::event_log;
use crate::layout::{EngineId, FIXED_CLIENT, Layout, NODES_MAX, SHARDS_MAX};
use crate::model::{Id, Model};
use crc32c::{crc32c, crc32c_append};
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
use wire::peer::{Vote, VoteReply};

/// States are compared at every so manieth index at which a turn ends; at fewer, the more rows there are.
const STATES_EVERY: u64 = 8;
/// So many rows halve how often.
const ROWS_HALVE: u64 = 32;
/// A turn's entries are at most so much older than its end.
const TURN_MAX: Duration = Duration::from_millis(1);
/// Groups, the meta group included, at most.
const GROUPS_MAX: usize = SHARDS_MAX as usize + 1;

/// What was last seen of a group on a node.
#[derive(Clone, Copy)]
struct Seen {
    life: Incarnation,
    term: u64,
    leads: bool,
    commit: Index,
    durable: Index,
    applied: Index,
    /// Until when it may answer by its lease, by its own clock.
    lease: Option<Time>,
}

impl Seen {
    const NOTHING: Seen = Seen {
        life: Incarnation([0; 16]),
        term: 0,
        leads: false,
        commit: Index::ZERO,
        durable: Index::ZERO,
        applied: Index::ZERO,
        lease: None,
    };
}

/// What was seen so far.
pub(crate) struct Invariants {
    layout: Layout,
    /// What each shard's committed entries mean.
    pub(crate) models: Vec<Model>,
    /// By node and group.
    seen: [[Option<Seen>; GROUPS_MAX]; NODES_MAX as usize],
    /// What was seen of replicas whose disks were lost. What they answered before still counts.
    lost: Vec<((u32, GroupId), Seen)>,
    /// By group and term.
    leaders: BTreeMap<(GroupId, u64), u32>,
    /// Who got a replica's vote, by group, term and life.
    votes: BTreeMap<(u32, u64, [u8; 16]), u32>,
    /// The checksum of what is committed, by group and index.
    committed: [Vec<Option<u32>>; GROUPS_MAX],
    /// The clock of the state, by group and index.
    clocks: BTreeMap<(GroupId, Index), Elapsed>,
    /// The hash of the state, by group and index.
    states: BTreeMap<(GroupId, Index), u32>,
    /// Who belongs to each group by what is committed, up to where that is known.
    members: [Option<(Index, Configuration)>; GROUPS_MAX],
    /// The signs of life that leaders heard.
    pub(crate) signs: Heartbeats,
    /// What groups write to each other.
    pub(crate) mail: Mail,
    /// Transactions that wait for each other over several shards.
    pub(crate) circles: Deadlocks,
    pub(crate) splits: Splits,
    /// In a run with gateways, it gets the committed entries in place of the models.
    pub(crate) gateways: Option<Rc<RefCell<GatewayChecker>>>,
    /// The same in a run with principals.
    pub(crate) auth: Option<AuthChecker>,
    scratch: Vec<u8>,
}

/// What a turn did that faults may be aimed at.
#[derive(Clone, Copy, Default)]
pub(crate) struct Did {
    /// The node has a new term or vote.
    pub(crate) voted: bool,
    /// A leader committed something.
    pub(crate) committed: bool,
    /// The node was elected in this group.
    pub(crate) elected: Option<GroupId>,
}

impl Invariants {
    pub(crate) fn new(
        clocks_off_millionths_max: i32,
        lines_bytes_max: u64,
        layout: Layout,
    ) -> Invariants {
        let off_millionths = u64::from(clocks_off_millionths_max.unsigned_abs());
        let bytes = usize::try_from(lines_bytes_max).expect("it fits memory");
        let splits = Splits::new(layout.shards);
        let born = |shard| Model::new(off_millionths, bytes).born_as(splits.layout.range(shard));
        let models = (0..layout.shards).map(born);
        Invariants {
            layout,
            models: models.collect(),
            seen: Default::default(),
            lost: Vec::new(),
            leaders: BTreeMap::new(),
            votes: BTreeMap::new(),
            committed: Default::default(),
            clocks: BTreeMap::new(),
            states: BTreeMap::new(),
            members: Default::default(),
            signs: Heartbeats::default(),
            mail: Mail::default(),
            circles: Deadlocks::default(),
            splits,
            gateways: None,
            auth: None,
            scratch: Vec::new(),
        }
    }

    /// A client sends a frame: a sign of life for a session, or a call.
    pub(crate) fn on_send(
        &mut self,
        now: Time,
        arrives: Time,
        sign: Option<Id>,
        call: Option<(u32, u64)>,
    ) {
        let Some(session) = sign else { return };
        for model in &mut self.models {
            model.signs.insert(session, (arrives, model.unable));
        }
        if let Some((shard, sequence)) = call {
            self.models[shard as usize].sent.entry((session, sequence)).or_insert(now);
        }
    }

    /// An engine is about to get a client's request. The times are the world's and the node's.
    pub(crate) fn on_request(
        &mut self,
        (world, now): (Time, Time),
        (at, engine): (EngineId, &Engine),
        conn: ConnId,
        frame: &wire::frames::Frame<'_>,
    ) {
        // Only the heartbeats of a session's owner must renew it.
        let is_owner =
            self.auth.as_mut().is_none_or(|it| it.on_request(world, (at, engine), conn, frame));
        // A shard that was split renews no older session for a client that does not follow.
        if is_owner && (conn.index != FIXED_CLIENT || self.splits.last().is_none()) {
            self.signs.on_request(now, at.node, engine, frame);
        }
    }

    /// A node that is about to start has another number of engines.
    pub(crate) fn on_regroup(&mut self, layout: Layout) {
        self.layout = layout;
    }

    /// An engine starts: what it knew and was not durable is gone.
    pub(crate) fn on_start(
        &mut self,
        at: Time,
        clocks: &[Clock],
        seat: EngineId,
        engine: &Engine,
    ) -> Result<(), String> {
        let node = seat.node;
        for shard in engine.shards() {
            let group = shard.group();
            let before = self.seen[node as usize][group.0 as usize];
            let same_life = before.filter(|seen| seen.life == shard.raft().incarnation());
            if let Some(seen) = same_life.filter(|seen| shard.raft().last_index() < seen.durable) {
                let (node, durable) = (node + 1, seen.durable);
                return Err(format!(
                    "group {group}: node {node} forgot {durable}, which was durable"
                ));
            }
        }
        for group in self.layout.groups_of(seat) {
            self.seen[node as usize][group.0 as usize] = None;
        }
        self.on_turn(at, clocks, seat, engine).map(|_| ())
    }

    /// A turn of an engine ended.
    pub(crate) fn on_turn(
        &mut self,
        at: Time,
        clocks: &[Clock],
        seat: EngineId,
        engine: &Engine,
    ) -> Result<Did, String> {
        let (mut did, time, node) = (Did::default(), at, seat.node);
        self.on_ends(seat, engine)?;
        for shard in engine.shards() {
            let at = shard.group();
            if self.layout.seat(node, at) != seat {
                let (node, engine) = (node + 1, seat.engine);
                return Err(format!("group {at}: engine {engine} of node {node} keeps it"));
            }
            let before = self.seen[node as usize][at.0 as usize].unwrap_or(Seen::NOTHING);
            let raft = shard.raft();
            if before.life != raft.incarnation() {
                self.on_end(at, node, before.life)?;
            }
            // Another life of the replica begins with nothing.
            let before = if before.life == raft.incarnation() { before } else { Seen::NOTHING };
            let now = Seen {
                life: raft.incarnation(),
                term: raft.term().0,
                leads: raft.is_leader(),
                commit: raft.commit(),
                durable: raft.durable(),
                applied: shard.applied(),
                lease: engine.lease_until(at),
            };
            self.seen[node as usize][at.0 as usize] = Some(now);
            did.voted |= now.term > before.term;
            if now.leads && (!before.leads || now.term > before.term) {
                let leader = *self.leaders.entry((at, now.term)).or_insert(node);
                if leader != node {
                    let term = now.term;
                    return Err(format!("group {at}: two leaders in term {term}"));
                }
            }
            if now.leads && !before.leads {
                self.on_elected((time, clocks), at, node, now.term)?;
                let told = raft.log().last_time();
                if told + TURN_MAX < shard.clock(clocks[node as usize].read(time)) {
                    let node = node + 1;
                    return Err(format!(
                        "group {at}: node {node} is elected and sets the clock back"
                    ));
                }
                did.elected = Some(at);
            }
            if now.commit > before.commit {
                self.on_commit(at, shard, before, now)?;
                self.on_entries((node, at), shard, time)?;
                did.committed |= now.leads;
            }
            self.on_members(shard);
            if self.layout.target > self.layout.shards {
                self.splits.on_replica(node, shard, before.applied);
            }
            if now.applied > before.applied {
                self.on_applied(node, shard)?;
            }
            self.on_watches(at, node, shard)?;
            self.signs.on_turn(node, shard)?;
        }
        let (known, cut) = (engine.layout(), self.splits.layout);
        hold!(known <= cut, "node {} has {known:?}, and the cuts lead to {cut:?}", node + 1);
        Ok(did)
    }

    /// Learns a group's committed members from a replica. A child's log begins with its parent's.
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

    /// A replica has applied more entries.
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
        match is_compared(shard, self.gateways.is_some() || self.auth.is_some()) {
            true => self.on_state(source, shard),
            false => Ok(()),
        }
    }

    /// A lock watch is answered in the loop iteration in which its event is applied.
    fn on_watches(&self, group: GroupId, node: u32, shard: &Shard) -> Result<(), String> {
        let Some(model) = group.shard().and_then(|shard| self.models.get(shard as usize)) else {
            return Ok(());
        };
        let who = format_args!("group {group}: node {}", node + 1);
        if model.index == shard.applied() {
            for watch in shard.watches() {
                model.holds_untold(watch).map_err(|why| format!("{who}: {why}"))?;
            }
        }
        Ok(())
    }

    /// A group's leader is to write to another group.
    pub(crate) fn post(
        &mut self,
        now: Time,
        letter: &Letter,
        engine: &mut Engine,
        effects: &mut Effects,
    ) {
        if letter.is_probe {
            self.mail.on_probe_sent(letter.way, &letter.bytes);
            engine.probe(now, letter.way, &letter.bytes, effects);
        } else {
            engine.write_mail(now, letter.way, &letter.bytes, effects);
        }
    }

    /// What groups of an engine got of others, once what is committed was seen.
    pub(crate) fn on_mail(&mut self, node: u32, engine: &mut Engine) -> Result<(), String> {
        // The outbox that a child has before its cut is its parent's, and so is the mail that it takes.
        let is_own = |it: &&Shard| self.splits.source(it.group(), it.applied()) == it.group();
        for shard in engine.shards().iter().filter(is_own) {
            self.mail.on_outbox(shard)?;
        }
        for (group, took, probes) in engine.drain_mail() {
            let is_own = self.splits.takes_own_mail(node, group);
            for took in took.iter().filter(|_| is_own) {
                self.mail.on_took(group, node, took)?;
            }
            for (from, bytes) in probes {
                self.mail.on_probe(group, from, &bytes)?;
            }
        }
        Ok(())
    }

    /// Who belongs to a group by what is committed.
    pub(crate) fn members(&self, group: GroupId) -> Option<&Configuration> {
        self.members[group.0 as usize].as_ref().map(|(_, members)| members)
    }

    /// Replicas that are here no more ended.
    fn on_ends(&mut self, seat: EngineId, engine: &Engine) -> Result<(), String> {
        let node = seat.node;
        let seen = &self.seen[node as usize];
        let of_engine =
            self.layout.groups_of(seat).filter(|group| seen[group.0 as usize].is_some());
        if of_engine.count() > engine.shards().len() {
            for group in self.layout.groups_of(seat) {
                let seen = self.seen[node as usize][group.0 as usize];
                let kept = engine.shards().iter().any(|shard| shard.group() == group);
                if let Some(seen) = seen.filter(|_| !kept) {
                    self.on_end(group, node, seen.life)?;
                    self.seen[node as usize][group.0 as usize] = None;
                }
            }
        }
        Ok(())
    }

    /// A replica ended: it must not be needed any more.
    fn on_end(&self, group: GroupId, node: u32, life: Incarnation) -> Result<(), String> {
        let node_id = NodeId(node + 1);
        if self.members(group).is_some_and(|members| members.is_voter(node_id, life)) {
            let node = node + 1;
            return Err(format!("group {group}: node {node} ends a replica that votes"));
        }
        Ok(())
    }

    /// A node fell: it answers nobody by any lease.
    pub(crate) fn on_crash(&mut self, node: u32) {
        self.seen[node as usize].iter_mut().flatten().for_each(|seen| seen.lease = None);
    }

    /// An engine's disk is lost, with all that it promised by it.
    pub(crate) fn on_disk_lost(&mut self, seat: EngineId) {
        let (node, seen) = (seat.node, &self.seen[seat.node as usize]);
        let of_engine = self.layout.groups_of(seat);
        let of_engine =
            of_engine.filter_map(|group| Some(((node, group), seen[group.0 as usize]?)));
        self.lost.extend(of_engine);
    }

    /// Whoever stood still and finds votes of an earlier term leads that one, and nobody follows.
    fn on_elected(
        &self,
        (time, clocks): (Time, &[Clock]),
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

    /// What was last seen of a group, and on which node.
    fn of_group(&self, group: GroupId) -> impl Iterator<Item = (u32, &Seen)> {
        let nodes = self.seen.iter().zip(0..);
        nodes.filter_map(move |(groups, node)| Some((node, groups[group.0 as usize].as_ref()?)))
    }

    fn on_commit(
        &mut self,
        at: GroupId,
        shard: &Shard,
        before: Seen,
        now: Seen,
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
            let holds = |((n, group), seen): &((u32, GroupId), Seen)| {
                let counts = members.is_voter(NodeId(*n + 1), seen.life);
                *group == at && counts && seen.durable >= now.commit
            };
            let seen = self.of_group(at).map(|(node, seen)| ((node, at), *seen));
            seen.chain(self.lost.iter().copied()).filter(holds).count()
        };
        // It may have been counted before a change behind it was appended, in the same turn.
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

    /// The model does what is committed, as soon as anybody knows that it is.
    fn on_entries(
        &mut self,
        (node, at): (u32, GroupId),
        shard: &Shard,
        time: Time,
    ) -> Result<(), String> {
        if let Some(auth) = &mut self.auth {
            for next in (auth.index(at).next().0..=shard.raft().commit().0).map(Index) {
                let entry = shard.raft().log().entry(next);
                let entry = entry.ok_or_else(|| format!("group {at}: {next} is not to be seen"))?;
                event_log::entry(time, at, &entry);
                let checked = auth.on_entry(time, at, &entry);
                let checked = checked.and_then(|()| self.mail.on_entry(at, &entry));
                checked.map_err(|why| format!("group {at}, {next}: {why}"))?;
            }
            return Ok(());
        }
        // A child has no entries of its own before its cut.
        let Some(number) = at.shard().filter(|it| *it < self.splits.layout.count()) else {
            return Ok(());
        };
        let (log, model) = (shard.raft().log(), &self.models[number as usize]);
        let applied =
            self.gateways.as_ref().map_or(model.index, |it| it.borrow().shadows.index(number));
        for next in (applied.next().0..=shard.raft().commit().0).map(Index) {
            let entry =
                log.entry(next).ok_or_else(|| format!("group {at}: {next} is not to be seen"))?;
            event_log::entry(time, at, &entry);
            let stepped = self.on_entry(time, (node, number), &entry);
            stepped.map_err(|why| format!("group {at}, {next}: {why}"))?;
            self.mail.on_entry(at, &entry).map_err(|why| format!("group {at}, {next}: {why}"))?;
        }
        crate::model::topics::control::topics_are_whole(&self.models)
    }

    /// Applies a shard's next committed entry to its model or its shadow, and forks that at a cut.
    fn on_entry(&mut self, time: Time, at: (u32, u32), entry: &Entry<'_>) -> Result<(), String> {
        let (shard, mut gateways) = (at.1, self.gateways.as_ref().map(|it| it.borrow_mut()));
        let model = &mut self.models[shard as usize];
        let shadow = match &mut gateways {
            Some(gateways) => {
                gateways.on_entry(time, shard, entry)?;
                &gateways.shadows.machines()[shard as usize]
            }
            None => {
                model.step(time, entry)?;
                let Some(judge) = &model.judge else { return Ok(()) };
                &judge.shadow
            }
        };
        let Some(fork) = self.splits.on_entry(at, entry, shadow)? else { return Ok(()) };
        let members = (fork.index.next(), fork.members.clone());
        self.members[GroupId::of_shard(fork.child).0 as usize] = Some(members);
        self.circles.fork(shard, fork.child);
        gateways.iter_mut().for_each(|it| it.fork(shard, self.splits.layout));
        let child = model.fork();
        self.models.push(child);
        Ok(())
    }

    /// The clock follows from what was applied alone: whoever restarts or gets a snapshot has that of its index.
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
        if let Some(gateways) = &self.gateways {
            gateways.borrow().shadows.compare(shard, &self.scratch[state_at..])?;
        }
        if let Some(auth) = &self.auth {
            auth.shadows().compare(shard, &self.scratch[state_at..])?;
        }
        let (index, hash) = (shard.applied(), crc32c(&self.scratch));
        if *self.states.entry((at, index)).or_insert(hash) != hash {
            return Err(format!("group {at}: two states at {index}"));
        }
        Ok(())
    }

    /// A node's frame leaves it: a vote in it is given, whatever the node remembers later.
    pub(crate) fn on_frame(
        &mut self,
        from: u32,
        to: u32,
        frame: &wire::frames::Frame<'_>,
    ) -> Result<(), String> {
        self.splits.on_frame(from, &frame.header);
        let (term, candidate, life) = match frame.header.kind {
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
        let given = *self.votes.entry((group, term, life)).or_insert(candidate);
        if given != candidate {
            return Err(format!("group {group}: node {} votes twice in term {term}", from + 1));
        }
        Ok(())
    }
}

/// An entry's checksum, without its group: a child has its parent's entries.
fn checksum(entry: &Entry<'_>) -> u32 {
    let EntryHeader { kind, term, time, principal, .. } = entry.header;
    let words = [kind.0.into(), term.0, time.0, principal.into()];
    crc32c_append(crc32c(words.map(u64::to_le_bytes).as_flattened()), entry.payload)
}

/// Whether states are compared here. Equal states say the same.
fn is_compared(shard: &Shard, has_shadows: bool) -> bool {
    let holds = shard.state().status();
    let rows = holds.messages_ready + holds.messages_in_flight + holds.messages_delayed;
    let every = STATES_EVERY * (1 + rows / ROWS_HALVE).next_power_of_two();
    // Idempotency records and the gateways' reply windows make a state large.
    shard.applied().0.is_multiple_of(if has_shadows { 2 * every } else { every })
}
