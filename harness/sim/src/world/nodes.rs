//! The nodes: their startup, their crashes, their loop iterations and the execution of their
//! effects.
//!
//! Like the server's event loop, an iteration feeds the whole inbox to the engine, calls
//! `end_turn`, and performs the effects.

use super::World;
use super::actors::backups::BACKUP_CLIENT;
use super::actors::fuzzer::FUZZER;
use super::actors::misdirected::MISDIRECTED;
use super::actors::subscriber::{SUBSCRIBER, drop_stale_output};
use super::conditions::HEARTBEAT;
use super::disk::Progress;
use super::events::{Event, Incoming};
use super::workloads::Signal;
use crate::checkers::Checker;
use crate::checkers::Observation;
use crate::checkers::heartbeats::Heartbeats;
use crate::checkers::invariants::Triggers;
use crate::checkers::timings;
use crate::event_log;
use crate::layout::{CLUSTER, EngineId, INITIAL_MEMBERS};
use crate::{Failure, Feature};
use engine::effects::{Effects, EngineUpdate, Note, ScriptEvent};
use engine::engine::{Engine, EngineConfig, InitialMember, Input, OpenError};
use engine::ids::{GroupId, Incarnation, NodeId, Position};
use engine::machine::meta::Meta;
use engine::raft::ReadMode;
use engine::secret::Secret;
use engine::time::{Duration, Time};
use std::cell::RefCell;
use std::rc::Rc;
use wire::Header;
use wire::frames::Frame;
use wire::header::PROTOCOL_MAX;
use wire::limits::{FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX};
use wire::peer::Join;

impl World {
    pub(super) fn deliver(&mut self, to: EngineId, incoming: Incoming) {
        let slot = self.slot_mut(to);
        if slot.engine.is_none() {
            return;
        }
        slot.inbox.push(incoming);
        let at = self.now + Duration::from_micros(self.network.u64(1..40));
        self.schedule_turn(to, at);
    }

    pub(super) fn schedule_turn(&mut self, to: EngineId, at: Time) {
        let earliest = at.max(self.now);
        let slot = self.slot_mut(to);
        slot.turn_at = slot.turn_at.min(earliest);
    }

    /// Returns when the next loop iteration is due, and which engine runs it. The lowest engine id
    /// wins a tie.
    pub(super) fn next_turn(&self) -> (Time, EngineId) {
        let mut next = (Time::MAX, EngineId { node: u32::MAX, engine: 0 });
        for (node, of) in (0..).zip(&self.nodes) {
            for (engine, slot) in (0..).zip(&of.slots) {
                if slot.turn_at < next.0 {
                    next = (slot.turn_at, EngineId { node, engine });
                }
            }
        }
        next
    }

    /// Runs one loop iteration of an engine, as the server's event loop does.
    pub(super) fn turn(&mut self, at: EngineId) -> Result<(), Failure> {
        let id = at.node;
        let now = self.clocks[id as usize].read(self.now);

        let node = &mut self.nodes[id as usize];
        let (incarnation, slot) = (node.incarnation, &mut node.slots[at.engine as usize]);
        slot.turn_at = Time::MAX;
        let runs_at = slot.paused_until.max(node.sickness.next_turn(self.now));
        if self.now < runs_at {
            slot.turn_at = runs_at;
            return Ok(());
        }
        let Some(engine) = &mut slot.engine else { return Ok(()) };
        let effects = slot.effects.as_deref_mut().expect("the effects were put back");
        self.outages.tell_wall_clock(self.now, now, at, engine, effects);
        for incoming in slot.inbox.drain(..) {
            let seen = Observation { now: self.now, at, engine };
            observe_connection(&self.invariants.checkers, seen, &incoming);
            if let Incoming::Opened(conn) | Incoming::OpenedAs { conn, .. } = &incoming {
                // Output for an earlier connection with this index must not reach the new one.
                effects.clients.to(conn.index).clear();
            }
            match &incoming {
                Incoming::Request(conn, bytes) => {
                    event_log::frames(self.now, at, "receives", conn.index, bytes);
                    let frame = parse_frame(bytes, FRAME_BYTES_MAX);
                    self.invariants.on_request(seen, now, *conn, &frame);
                    self.subscriber.on_request(at, *conn, &frame);
                    let (header, body) = (frame.header, frame.body);

                    engine.on(now, Input::Frame { conn: *conn, header, body }, effects);
                }
                Incoming::Peer(from, bytes) => {
                    let Frame { header, body, .. } = parse_frame(bytes, PEER_FRAME_BYTES_MAX);
                    let peer = NodeId(from + 1);
                    engine.on(now, Input::Peer { peer, header, body }, effects);
                }
                Incoming::Report => engine.on(now, Input::Report { json: b"{}" }, effects),
                Incoming::Update(update) => engine.on(now, Input::of(update), effects),
                Incoming::Across(bytes) => {
                    let Frame { header, body, .. } = parse_frame(bytes, PEER_FRAME_BYTES_MAX);
                    engine.on(now, Input::Across { header, body }, effects);
                }
                Incoming::Change(group, change) => {
                    engine.change_members(now, *group, *change, effects);
                }
                Incoming::CreateReplica(group, incarnation) => {
                    let (header, body) = join(*group, *incarnation);
                    // Name any peer as the sender. The engine does not check that a `Join` comes
                    // from the leader.
                    let peer = NodeId(1 + (id + 1) % INITIAL_MEMBERS);
                    engine.on(now, Input::Peer { peer, header, body: &body }, effects);
                }
                Incoming::ShardMessage(message) => {
                    self.invariants.send_shard_message(now, message, engine, effects)
                }
                plain => engine.on(now, input_of(plain), effects),
            }
            if let Incoming::Peer(_, bytes) | Incoming::Request(_, bytes) = incoming {
                self.spare.push(bytes);
            }
        }
        if let Some(flood) = &mut self.flood {
            flood.send_writes(now, (id, incarnation), engine, effects);
        }
        if engine.wake_at() <= now {
            engine.on(now, Input::Tick, effects);
        }
        engine.end_turn(now, effects);
        self.subscriber.on_end_of_turn(at, incarnation, engine);
        if engine.has_work() {
            engine.work(now, self.conditions.slice, effects);
        }
        let wake_at = engine.wake_at();
        let triggers = self.check_turn(at).map_err(Failure::Safety)?;
        self.perform(at)?;
        if self.engine(at).is_some() {
            self.subscriber.on_turn(at, incarnation, now).map_err(Failure::Safety)?;
        }
        let wake_at = self.clocks[id as usize].true_time_of(wake_at);
        self.schedule_turn(at, wake_at.max(self.now + Duration::from_micros(10)));
        self.aim(id, triggers);
        self.aim_at_splits();
        Ok(())
    }

    /// Runs the checkers at the end of a loop iteration, before its effects are performed.
    fn check_turn(&mut self, at: EngineId) -> Result<Triggers, String> {
        let node = &mut self.nodes[at.node as usize];
        let engine = node.slots[at.engine as usize].engine.as_mut().expect("it had a turn");
        let triggers = self.invariants.on_turn(self.now, &self.clocks, at, engine)?;
        let unix_ms = self.outages.unix_ms(self.now, at.node);
        self.invariants
            .each_checker(|it| it.on_turn(Observation { now: self.now, at, engine }, unix_ms))?;
        self.invariants.check_shard_messages(at.node, engine)?;
        self.invariants.deadlocks.on_turn(self.now, &mut self.invariants.models)?;
        self.stages.on_turn((at.node, node.incarnation), engine);
        self.check_pages(at)?;
        Ok(triggers)
    }

    /// Performs an engine's effects.
    pub(super) fn perform(&mut self, at: EngineId) -> Result<(), Failure> {
        let id = at.node;
        let effects = self.slot_mut(at).effects.take();
        let mut effects = effects.expect("the effects were put back");
        let incarnation = self.nodes[id as usize].incarnation;
        if let Some(write) = effects.write.take() {
            let slot = self.slot_mut(at);
            let engine = slot.engine.as_ref().expect("only a live engine asks for a write");
            slot.disk.begin_write(write, engine.in_flight());
            let is_journaled = self.offer_to_journal(at, &write);
            if !is_journaled {
                self.sync(at, write.position);
            }
        }
        let mut sent = Ok(());
        effects.peers.drain(|to, bytes| {
            let all = self.send_frames(at, to - 1, bytes);
            sent = std::mem::replace(&mut sent, Ok(())).and(all);
        });
        sent.map_err(Failure::Safety)?;
        let mut answered = Ok(());
        effects.clients.drain(|index, bytes| {
            let all = self.send_answers(at, incarnation, index, bytes);
            answered = std::mem::replace(&mut answered, Ok(())).and(all);
        });
        answered.map_err(Failure::Safety)?;
        self.close_connections(at, &mut effects).map_err(Failure::Safety)?;
        self.stages.on_answered(id).map_err(Failure::Safety)?;
        for slot in effects.surplus_segments.drain(..) {
            self.slot_mut(at).disk.begin_segment(slot);
        }
        for slot in effects.segments.drain(..) {
            self.slot_mut(at).disk.begin_segment(slot);
            let takes = Duration::from_millis(self.network.u64(1..30));
            self.schedule(takes, Event::Segment { engine_id: at, incarnation, slot });
        }
        for part in effects.saves.drain(..) {
            let (group, index, last) = (part.group, part.index, part.last);
            self.slot_mut(at).disk.write_snapshot(part);
            if last {
                self.snapshots += 1;
                let most = self.conditions.save_millis_max;
                let takes = Duration::from_millis(self.network.u64(1..most));
                self.schedule(takes, Event::Saved { engine_id: at, incarnation, group, index });
            }
        }
        for (group, index) in effects.drops.drain(..) {
            self.slot_mut(at).disk.drop_snapshot(group, index);
        }
        for read in effects.reads.drain(..) {
            let takes = Duration::from_micros(self.network.u64(20..2_000));
            self.schedule(takes, Event::SnapshotRead { engine_id: at, incarnation, read });
        }
        effects.pages.drain(..).for_each(|job| self.begin_page_job(at, job));
        effects.files.drain(..).for_each(|job| self.begin_file_job(at, job));
        self.perform_local(at, &mut effects);
        let outdated = effects.outdated.take();
        self.slot_mut(at).effects = Some(effects);
        if outdated.is_some() { self.leave_behind(id) } else { self.check_levels(id) }
    }

    /// Checks an engine's output on client connection `index`, and sends it to the actor that uses
    /// that connection.
    fn send_answers(
        &mut self,
        at: EngineId,
        incarnation: u64,
        index: u32,
        bytes: &mut Vec<u8>,
    ) -> Result<(), String> {
        event_log::frames(self.now, at, "answers", index, bytes);
        self.stages.on_answers(index, bytes);
        if let Some(engine) = self.engine(at) {
            Heartbeats::on_answers(at.node, engine, bytes)?;
            self.invariants.each_checker(|it| {
                it.on_output(Observation { now: self.now, at, engine }, index, bytes)
            })?;
        }
        if index == SUBSCRIBER {
            let now = self.clocks[at.node as usize].read(self.now);
            drop_stale_output(bytes);
            if let Some((generation, earliest)) =
                self.subscriber.on_sent(at, incarnation, now, bytes)?
            {
                self.send_to_subscriber(std::mem::take(bytes), generation, earliest);
            }
        } else if index == FUZZER {
            self.fuzzer.on_sent((at, incarnation), bytes)?;
        } else if index == MISDIRECTED {
            self.misdirected.on_answers(at, self.layout, bytes)?;
        } else if let Some((position, conn)) =
            self.workload_of(index).zip(self.connected(at, index))
        {
            self.with_workload(position, |workload, world| {
                workload.on_output(world, at, conn, bytes)
            })?;
        } else if index == BACKUP_CLIENT
            && let Some(generation) = self.backups.connected(at, incarnation)
        {
            let bytes = std::mem::take(bytes);
            let takes = self.delay();
            self.schedule(takes, Event::BackedUp { generation, bytes });
        }
        Ok(())
    }

    /// Closes the connections that an engine asks to close, as a node does after it has sent the
    /// replies.
    fn close_connections(&mut self, at: EngineId, effects: &mut Effects) -> Result<(), String> {
        let engine = self.engine(at).expect("only a live engine has effects");
        let seen = Observation { now: self.now, at, engine };
        self.invariants.each_checker(|checker| checker.on_answered(seen, &effects.closes))?;

        for conn in effects.closes.drain(..) {
            let sender = self.sender_of(conn.index);
            let is_authenticated =
                sender.is_some_and(|it| it.is_tenant || it.feature == Feature::Auth);
            hold!(is_authenticated, "node {} closes an anonymous connection", at.node + 1);
            self.hang_up(at, conn);
        }
        Ok(())
    }

    /// Performs the effects that stay within the engine's node.
    fn perform_local(&mut self, at: EngineId, effects: &mut Effects) {
        if let Some(nodes) = effects.nodes.take() {
            self.save_member_list(at.node, &nodes);
            self.tell_siblings(at, &EngineUpdate::Nodes(nodes.into()));
        }
        if let Some(stamp) = effects.stamp.take() {
            self.outages.save(self.now, at, stamp);
        }
        if std::mem::take(&mut effects.wants_footprint) && self.host.is_some() {
            self.deliver(at, Incoming::Footprint(Box::new(self.footprint(at.node))));
        }
        effects.scripts.drain(..).for_each(|order| self.on_script_order(at, order));
        effects.audit.clear();
        if effects.report.take().is_some() {
            self.deliver(at, Incoming::Report);
        }
        for (engine, frame) in effects.across.drain(..) {
            self.send_across(at, engine, frame);
        }
        effects.timings.drain(..).for_each(timings::check);
        self.on_notes(at, &mut effects.notes);
    }

    /// Logs and counts an engine's notes, and forwards updates to the node's other engines.
    fn on_notes(&mut self, at: EngineId, notes: &mut Vec<Note>) {
        for note in notes.drain(..) {
            event_log::line(self.now, format_args!("node {} notes {note:?}", at.node + 1));
            if let Some(update) = EngineUpdate::of(&note) {
                self.tell_siblings(at, &update);
            }
            match note {
                Note::WalFull { .. } => self.wal_full += 1,
                Note::ChangeAnswered { group, answer: Ok(index), .. } => {
                    self.on_change_proposed(at.node, group, index);
                }
                Note::ReplicaRemoved { .. } => self.removed += 1,
                Note::FollowerReverted { group, node, .. } => {
                    let is_true = self.damage.reverted.contains(&node);
                    assert!(is_true, "group {group}: node {node} is wrongly reported as reverted");
                }
                Note::FileDamaged { file } => self.on_file_damaged(at, file),
                Note::SecondLeader { group, node, term } => {
                    panic!("group {group}: node {node} is the second leader of term {term}")
                }
                Note::StateDiffers { group, node, index } => {
                    panic!("the state of group {group} on node {node} differs at index {index}")
                }
                _ => {}
            }
        }
    }

    /// Saves a member list in the node's manifest if its epoch is higher than that of the saved
    /// list.
    fn save_member_list(&mut self, id: u32, nodes: &[u8]) {
        let epoch = |nodes: &[u8]| Meta::restore(nodes).map_or(0, |nodes| nodes.epoch());
        let member_list = &mut self.nodes[id as usize].member_list;
        if epoch(nodes) > epoch(member_list) {
            *member_list = nodes.to_vec();
        }
    }

    /// Completes a disk write: either a WAL batch, or one copy of the WAL's high-water mark.
    pub(super) fn on_written(&mut self, at: EngineId, incarnation: u64, position: Position) {
        let node = &mut self.nodes[at.node as usize];
        if node.incarnation != incarnation {
            return;
        }
        if node.sync_fails {
            return self.stop(at.node);
        }
        let slot = &mut node.slots[at.engine as usize];
        let Some(engine) = &slot.engine else { return };
        match slot.disk.finish_write(engine.in_flight()) {
            Progress::Done => {
                self.release_journal(at);
                self.deliver(at, Incoming::Synced(position));
            }
            Progress::HighWater => self.write_high_water(at, position),
        }
    }

    /// Schedules the completion of an engine's write.
    fn sync(&mut self, at: EngineId, position: Position) {
        let incarnation = self.nodes[at.node as usize].incarnation;
        let takes = self.draw_sync_time(at.node);
        self.schedule(takes, Event::Written { engine_id: at, incarnation, position });
    }

    pub(super) fn draw_sync_time(&mut self, node: u32) -> Duration {
        let slow = if self.conditions.slow_node == Some(node) { 20 } else { 1 };
        let most = self.conditions.sync_micros_max * slow;
        let hangs_for = self.nodes[node as usize].sickness.disk_hangs_for(self.now);
        hangs_for + Duration::from_micros(self.network.u64(60..most.min(100_000)))
    }

    /// Schedules the write of one copy of the WAL's high-water mark after a new segment is opened,
    /// and sometimes a crash during it. The engine learns of the sync only after all copies are
    /// written.
    fn write_high_water(&mut self, at: EngineId, position: Position) {
        self.sync(at, position);
        self.aim_at_opening(at.node);
    }

    pub(super) fn is_faulty(&self) -> bool {
        self.now < Time(0) + self.options.faulty()
    }

    pub(super) fn start(&mut self, id: u32) -> Result<(), Failure> {
        if self.is_up(id) {
            return Ok(());
        }
        event_log::line(self.now, format_args!("node {} starts", id + 1));
        self.choose_build(id);
        self.regroup(id)?;
        // Break the clients' connections to this node, because the frames that they sent while it
        // was down are lost.
        self.disconnect_clients(id);
        self.nodes[id as usize].measured = None;
        let ids: Vec<EngineId> = self.layout.engine_ids(id).collect();
        let configs: Vec<EngineConfig> = ids.iter().map(|at| self.config(*at)).collect();
        self.nodes[id as usize].incarnation += 1;
        self.clocks[id as usize].restart(self.now, &mut self.clock_rng);
        let mut engines = Vec::new();
        for (at, config) in ids.iter().zip(configs) {
            let opened = self.open(*at, config)?;
            let failed = |e| Failure::Safety(format!("node {}: {e}", id + 1));
            match opened {
                Err(OpenError::NewerLevel { .. }) => return self.leave_behind(id),
                opened => engines.push(opened.map_err(failed)?),
            }
        }
        for (at, engine) in ids.iter().zip(engines) {
            let watched = self.invariants.on_start(self.now, &self.clocks, *at, &engine);
            watched.map_err(Failure::Safety)?;
            let seen = Observation { now: self.now, at: *at, engine: &engine };
            self.invariants
                .each_checker(|checker| checker.on_start(seen))
                .map_err(Failure::Safety)?;
            self.slot_mut(*at).disk.remove_unreferenced(&engine);
            self.slot_mut(*at).engine = Some(engine);
        }

        self.start_journal(id);
        self.poll_host(id);
        for at in ids {
            self.tell_start(at);
            self.perform(at)?;
            self.link_up(at);
            let turn = self.now + Duration::from_micros(50);
            self.schedule_turn(at, turn);
        }
        Ok(())
    }

    /// Opens an engine on its disk. A disk that is found damaged is replaced with an empty one.
    fn open(
        &mut self,
        at: EngineId,
        config: EngineConfig,
    ) -> Result<Result<Engine, OpenError>, Failure> {
        let now = self.clocks[at.node as usize].read(self.now);
        let slot = self.slot_mut(at);
        slot.inbox.clear();
        slot.turn_at = Time::MAX;
        slot.paused_until = Time(0);
        let mut effects = Box::<Effects>::default();
        let mut opened = slot.disk.open(config, now, &mut effects);
        if self.on_corrupted(at, &opened)? {
            let config = self.config(at);
            effects = Box::default();
            opened = self.slot_mut(at).disk.open(config, now, &mut effects);
        }
        self.slot_mut(at).effects = Some(effects);
        Ok(opened)
    }

    /// Delivers `PeerUp` to both ends of each link between a newly started engine and its peers.
    fn link_up(&mut self, at: EngineId) {
        for node in self.all().filter(|other| *other != at.node) {
            self.layout.linked(at, node).for_each(|to| self.deliver(to, Incoming::PeerUp(at.node)));
            if self.is_up(node) {
                self.deliver(at, Incoming::PeerUp(node));
            }
        }
    }

    /// Breaks and reconnects a link from an engine of node `a` to node `b`. Frames in flight may
    /// still arrive.
    pub(super) fn relink(&mut self, engine: u32, [a, b]: [u32; 2]) {
        let near = EngineId { node: a, engine: engine % self.layout.engines_of(a) };
        let far = self.layout.linked(near, b).last().expect("an engine has a link to every peer");
        for (at, peer) in [(near, b), (far, a)] {
            self.deliver(at, Incoming::PeerDown(peer));
            self.deliver(at, Incoming::PeerUp(peer));
        }
    }

    /// The incarnation of a node's data directory.
    pub(super) fn incarnation(&self, id: u32) -> Incarnation {
        Incarnation([if self.nodes[id as usize].is_initial { id as u8 + 1 } else { 0xaa }; 16])
    }

    /// Returns a secret that differs for each engine and each restart. If replicated state wrongly
    /// depends on the secret, the replicas then diverge, which the checkers detect.
    pub(super) fn secret(&self, EngineId { node, engine }: EngineId) -> Secret {
        let (incarnation, mut bits) = (self.nodes[node as usize].incarnation, [0; 16]);
        let of_engine = u64::from(node) << 32 | u64::from(engine) << 24 | incarnation;
        bits[..8].copy_from_slice(&self.options.seed.to_le_bytes());
        bits[8..].copy_from_slice(&of_engine.to_le_bytes());
        Secret::new(bits)
    }

    pub(super) fn config(&mut self, at: EngineId) -> EngineConfig {
        let id = at.node;
        let election_timeout_min = self.conditions.draw_timeout(&mut self.timeouts);
        let member = |n: u32| InitialMember {
            node: NodeId(n + 1),
            incarnation: Incarnation([n as u8 + 1; 16]),
            address: format!("node{}:7400", n + 1),
        };
        EngineConfig {
            cluster: CLUSTER,
            node: NodeId(id + 1),
            engine: at.engine,
            engines: self.layout.engines_of(id),
            shards: self.layout.shards,
            replication: 3,
            initial_members: (0..INITIAL_MEMBERS).map(member).collect(),
            nodes: self.nodes[id as usize].member_list.clone(),
            incarnation: match self.slot(at).renewed {
                true => Incarnation::NONE,
                false => self.incarnation(id),
            },
            seed: self.faults.u64(..),
            secret: self.secret(at),
            election_timeout_min,
            election_timeout_max: election_timeout_min * 2,
            heartbeat: HEARTBEAT,
            level_max: self.nodes[id as usize].build.level,
            kinds: self.kinds(id),
            balance_after: Duration::from_millis(self.conditions.balance_millis),
            profile: self.growth.profile(id),
            check_every: match self.options.seed % 4 {
                1 => Duration::from_millis(1_500),
                _ => engine::limits::CHECK_EVERY,
            },
            reads: if self.options.seed.is_multiple_of(3) {
                ReadMode::ReadIndex
            } else {
                ReadMode::Lease
            },
            segment_bytes: self.conditions.segment_bytes,
            // A WAL that has grown keeps its size.
            segments_max: self.conditions.segments_max.max(self.slot(at).disk.segment_count()),
            cache_bytes_max: self.conditions.cache_bytes_max,
            has_default_cache: false,
            queue_budget: self.paging.memory,
            log_bytes: u64::MAX,
            segments_ceiling: self.conditions.segments_ceiling,
            observed: timings::observed(self.options.seed),
        }
    }

    /// Stops a node after a disk error, and schedules its restart. Unsynced writes survive at
    /// random, as in a power failure.
    pub(super) fn stop(&mut self, id: u32) {
        self.nodes[id as usize].sync_fails = false;
        self.stopped += 1;
        self.crash(id);
        let back = Duration::from_millis(self.faults.u64(20..200));
        self.schedule(back, Event::Start { node: id });
    }

    /// Returns true if the node has disk space for a new file. If its disk is full, stops the node
    /// and returns false.
    pub(super) fn has_space(&mut self, id: u32) -> bool {
        let has = self.now >= self.nodes[id as usize].full_until;
        if !has {
            self.stop(id);
        }
        has
    }

    /// Simulates a power failure. Each unsynced disk page is randomly kept or lost.
    pub(super) fn crash(&mut self, id: u32) {
        if !self.is_up(id) {
            return;
        }
        let node = &mut self.nodes[id as usize];
        node.incarnation += 1;
        let journal = node.journal_after_crash();
        node.journal = None;
        for (number, slot) in (0..).zip(&mut node.slots) {
            slot.turn_at = Time::MAX;
            if let Some(engine) = slot.engine.take() {
                slot.disk.crash(engine.in_flight());
                slot.disk.replay_journal(journal.as_deref(), number);
            }
        }
        event_log::line(self.now, format_args!("node {} crashes", id + 1));
        self.crashes += 1;
        self.invariants.on_crash(id);
        self.outages.on_crash(self.now, id);
        self.disconnect_clients(id);
        self.signal(Signal::Crashed { node: id });

        // The peers of a host that vanishes learn of that only when it returns.
        if self.vanishes() {
            return;
        }
        for at in self.layout.engine_ids(id) {
            for node in self.all().filter(|other| *other != id) {
                for to in self.layout.linked(at, node) {
                    self.deliver(to, Incoming::PeerDown(id));
                    self.deliver(to, Incoming::PeerUp(id));
                }
            }
        }
    }
}

/// Reports an opened or closed connection to the checkers, before the engine learns of it.
fn observe_connection(
    checkers: &[Rc<RefCell<dyn Checker>>],
    seen: Observation<'_>,
    incoming: &Incoming,
) {
    for checker in checkers {
        match incoming {
            Incoming::OpenedAs { conn, request, credential } => {
                checker.borrow_mut().on_hello(seen, *conn, *request, credential)
            }
            Incoming::Closed(conn) => checker.borrow_mut().on_closed(seen, *conn),
            _ => {}
        }
    }
}

/// Converts an inbox item that needs no decoding to the engine's input.
fn input_of(incoming: &Incoming) -> Input<'_> {
    match *incoming {
        Incoming::Opened(conn) => Input::Opened { conn, request: 0, version: PROTOCOL_MAX },
        Incoming::OpenedAs { conn, request, ref credential } => Input::OpenedAs {
            conn,
            request,
            version: PROTOCOL_MAX,
            credential,
            session: engine::ids::SessionId([0; 16]),
        },
        Incoming::Closed(conn) => Input::Closed { conn },
        Incoming::Filled(conn) => Input::Filled { conn },
        Incoming::Drained(conn) => Input::Drained { conn },
        Incoming::Crowded => Input::Crowded,
        Incoming::Eased => Input::Eased,
        Incoming::PeerUp(node) => Input::PeerUp { peer: NodeId(node + 1) },
        Incoming::PeerDown(node) => Input::PeerDown { peer: NodeId(node + 1) },
        Incoming::Synced(position) => Input::Synced { position },
        Incoming::Segment(slot) => Input::SegmentReady { slot },
        Incoming::Saved(group, index) => Input::SnapshotSaved { group, index },
        Incoming::Checked(ref file, is_intact) => Input::Checked { file, is_intact },
        Incoming::PageSaved(group, page) => Input::PageSaved { group, page },
        Incoming::PageLoaded(group, page, ref file) => {
            Input::PageLoaded { group, page, file: file.as_deref() }
        }
        Incoming::Resign => Input::Resign,
        Incoming::Measured(ref measured) => {
            Input::Measured { host: &measured.0, used: &measured.1 }
        }
        Incoming::Footprint(ref used) => Input::Footprint { used },
        Incoming::SnapshotRead(group, ref piece) => Input::SnapshotRead { group, piece },
        Incoming::PieceRead(ref read, ref bytes) => {
            Input::PieceRead { read, bytes: bytes.as_deref() }
        }
        Incoming::ScriptAsks(round, ref key) => Input::Script(round, ScriptEvent::Asks(key)),
        Incoming::ScriptsEnded(round, ref effects) => {
            Input::Script(round, ScriptEvent::Ended(effects))
        }
        _ => unreachable!("`turn` handles the other inputs"),
    }
}

/// Parses a frame from an engine or a client, which is always complete.
pub(super) fn parse_frame(bytes: &[u8], bytes_max: usize) -> Frame<'_> {
    let frame = wire::split(bytes, bytes_max);
    frame.expect("the frame is valid").expect("the frame is complete")
}

/// Encodes a leader's request to create a replica.
fn join(group: GroupId, incarnation: Incarnation) -> (Header, Vec<u8>) {
    let (mut body, join) = (Vec::new(), Join { term: 0, incarnation: incarnation.0 });
    join.encode(&mut body);
    (Header { shard: group.0, ..Header::new(Join::KIND, 0) }, body)
}
