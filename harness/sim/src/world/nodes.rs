//! The nodes: their startup, their crashes, their loop iterations and the execution of their effects.
//!
//! Like the server's event loop, an iteration feeds the whole inbox to the engine, calls `end_turn`, and performs the effects.

use super::World;
use super::actors::backups::BACKER;
use super::actors::fuzzer::FUZZER;
use super::actors::misdirected::MISDIRECTED;
use super::actors::subscriber::{READER, keep_last_words};
use super::disk::Progress;
use super::events::{Event, Incoming};
use super::faults::HEARTBEAT;
use crate::Failure;
use crate::checkers::heartbeats::Heartbeats;
use crate::checkers::invariants::{Did, Invariants};
use crate::checkers::timings;
use crate::clients::auth::links::TENANT_CONNECTIONS;
use crate::event_log;
use crate::layout::{CLUSTER, EngineId, FOUNDERS};
use engine::effects::{Effects, News, Note};
use engine::engine::{Engine, EngineConfig, Founder, Input, OpenError};
use engine::ids::{GroupId, Incarnation, NodeId, Position};
use engine::machine::meta::Meta;
use engine::raft::ReadMode;
use engine::secret::Secret;
use engine::time::{Duration, Time};
use wire::Header;
use wire::frames::Frame;
use wire::header::PROTOCOL_MAX;
use wire::limits::{FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX};
use wire::peer::{Join, Probe};

/// While something goes wrong, a probe comes later than what was sent behind it, one time in so many.
const PROBES_LATE_ONE_IN: u32 = 3;
/// How much later a frame comes that nobody awaits any more, at most, in milliseconds.
const LATER_MILLIS_MAX: u64 = 800;

impl World {
    pub(super) fn deliver(&mut self, to: EngineId, incoming: Incoming) {
        let seat = self.seat_mut(to);
        if seat.engine.is_none() {
            return;
        }
        seat.inbox.push(incoming);
        let at = self.now + Duration::from_micros(self.network.u64(1..40));
        self.plan_turn(to, at);
    }

    pub(super) fn plan_turn(&mut self, to: EngineId, at: Time) {
        let earliest = at.max(self.now);
        let seat = self.seat_mut(to);
        seat.turn_at = seat.turn_at.min(earliest);
    }

    /// The engine whose turn is next, and when: the first one of several.
    pub(super) fn next_turn(&self) -> (Time, EngineId) {
        let mut next = (Time::MAX, EngineId { node: u32::MAX, engine: 0 });
        for (node, of) in (0..).zip(&self.nodes) {
            for (engine, seat) in (0..).zip(&of.seats) {
                if seat.turn_at < next.0 {
                    next = (seat.turn_at, EngineId { node, engine });
                }
            }
        }
        next
    }

    /// An engine takes in what has arrived, as one turn of the server's loop does.
    pub(super) fn turn(&mut self, at: EngineId) -> Result<(), Failure> {
        let id = at.node;
        let now = self.clocks[id as usize].read(self.now);
        let node = &mut self.nodes[id as usize];
        let (life, seat) = (node.life, &mut node.seats[at.engine as usize]);
        seat.turn_at = Time::MAX;
        if self.now < seat.paused_until {
            seat.turn_at = seat.paused_until;
            return Ok(());
        }
        let Some(engine) = &mut seat.engine else { return Ok(()) };
        let effects = seat.effects.as_deref_mut().expect("it is there between turns");
        self.outages.tell_wall_clock((self.now, now), at, engine, effects);
        for incoming in seat.inbox.drain(..) {
            observe_connection(&mut self.watch, self.now, (at, engine), &incoming);
            match &incoming {
                Incoming::Request(conn, bytes) => {
                    event_log::frames(self.now, at, "receives", conn.index, bytes);
                    let frame = whole(bytes, FRAME_BYTES_MAX);
                    self.watch.on_request((self.now, now), (at, engine), *conn, &frame);
                    self.reader.on_request(at, *conn, &frame);
                    let (header, body) = (frame.header, frame.body);
                    let model = self.watch.models.get_mut(header.shard as usize);
                    model.into_iter().for_each(|it| it.on_request_at(self.now, engine));
                    engine.on(now, Input::Frame { conn: *conn, header, body }, effects);
                }
                Incoming::Peer(from, bytes) => {
                    let Frame { header, body, .. } = whole(bytes, PEER_FRAME_BYTES_MAX);
                    let peer = NodeId(from + 1);
                    engine.on(now, Input::Peer { peer, header, body }, effects);
                }
                Incoming::Report => engine.on(now, Input::Report { json: b"{}" }, effects),
                Incoming::News(news) => engine.on(now, Input::of(news), effects),
                Incoming::Across(bytes) => {
                    let Frame { header, body, .. } = whole(bytes, PEER_FRAME_BYTES_MAX);
                    engine.on(now, Input::Across { header, body }, effects);
                }
                Incoming::Change(group, change) => {
                    engine.change_members(now, *group, *change, effects);
                }
                Incoming::Make(group, life) => {
                    let (header, body) = join(*group, *life);
                    // Whoever says so, it is a leader's word.
                    let peer = NodeId(1 + (id + 1) % FOUNDERS);
                    engine.on(now, Input::Peer { peer, header, body: &body }, effects);
                }
                Incoming::Letter(letter) => self.watch.post(now, letter, engine, effects),
                plain => engine.on(now, input_of(plain), effects),
            }
            if let Incoming::Peer(_, bytes) | Incoming::Request(_, bytes) = incoming {
                self.spare.push(bytes);
            }
        }
        if let Some(flood) = &mut self.flood {
            flood.pour(now, (id, life), engine, effects);
        }
        if engine.wake_at() <= now {
            engine.on(now, Input::Tick, effects);
        }
        engine.end_turn(now, effects);
        self.reader.on_end_of_turn((at, life), engine);
        if engine.has_work() {
            engine.work(now, self.temper.slice, effects);
        }
        let wake_at = engine.wake_at();
        let did = self.look_at(at).map_err(Failure::Safety)?;
        self.perform(at)?;
        if self.engine(at).is_some() {
            self.reader.on_turn((at, life), now).map_err(Failure::Safety)?;
        }
        let wake_at = self.clocks[id as usize].when(wake_at);
        self.plan_turn(at, wake_at.max(self.now + Duration::from_micros(10)));
        self.aim(id, did);
        self.aim_at_splits();
        Ok(())
    }

    /// A turn of an engine ended, and what it asks for is not carried out yet.
    fn look_at(&mut self, at: EngineId) -> Result<Did, String> {
        let node = &mut self.nodes[at.node as usize];
        let engine = node.seats[at.engine as usize].engine.as_mut().expect("it had a turn");
        let did = self.watch.on_turn(self.now, &self.clocks, at, engine)?;
        if let Some(auth) = &mut self.watch.auth {
            auth.on_turn((self.now, self.outages.unix_ms(self.now, at.node)), at, engine)?;
        }
        self.watch.on_mail(at.node, engine)?;
        self.watch.circles.on_turn(self.now, &mut self.watch.models)?;
        self.stages.on_turn((at.node, node.life), engine);
        self.check_pages(at)?;
        Ok(did)
    }

    /// Carries out what an engine asks for.
    pub(super) fn perform(&mut self, at: EngineId) -> Result<(), Failure> {
        let id = at.node;
        let effects = self.seat_mut(at).effects.take();
        let mut effects = effects.expect("it is there between turns");
        let life = self.nodes[id as usize].life;
        if let Some(write) = effects.write.take() {
            let seat = self.seat_mut(at);
            let engine = seat.engine.as_ref().expect("only a live engine asks for a write");
            seat.disk.begin_write(write, engine.in_flight());
            self.sync(at, write.position);
        }
        let mut sent = Ok(());
        effects.peers.drain(|to, bytes| {
            let all = self.send_frames(at, to - 1, bytes);
            sent = std::mem::replace(&mut sent, Ok(())).and(all);
        });
        sent.map_err(Failure::Safety)?;
        let mut answered = Ok(());
        effects.clients.drain(|index, bytes| {
            let all = self.send_answers((at, life), index, bytes);
            answered = std::mem::replace(&mut answered, Ok(())).and(all);
        });
        answered.map_err(Failure::Safety)?;
        self.close_connections(at, &mut effects).map_err(Failure::Safety)?;
        self.stages.on_answered(id).map_err(Failure::Safety)?;
        for slot in effects.segments.drain(..) {
            self.seat_mut(at).disk.begin_segment(slot);
            let takes = Duration::from_millis(self.network.u64(1..30));
            self.plan(takes, Event::Segment { seat: at, life, slot });
        }
        for part in effects.saves.drain(..) {
            let (group, index, last) = (part.group, part.index, part.last);
            self.seat_mut(at).disk.write_snapshot(part);
            if last {
                self.snapshots += 1;
                let most = self.temper.save_millis_max;
                let takes = Duration::from_millis(self.network.u64(1..most));
                self.plan(takes, Event::Saved { seat: at, life, group, index });
            }
        }
        for (group, index) in effects.drops.drain(..) {
            self.seat_mut(at).disk.drop_snapshot(group, index);
        }
        effects.pages.drain(..).for_each(|job| self.begin_page_job(at, job));
        self.tell_node(at, &mut effects);
        let outdated = effects.outdated.take();
        self.seat_mut(at).effects = Some(effects);
        if outdated.is_some() { self.leave_behind(id) } else { self.check_levels(id) }
    }

    /// Checks an engine's output on a client connection, and sends it to the actor that has this index.
    fn send_answers(
        &mut self,
        (at, life): (EngineId, u64),
        index: u32,
        bytes: &mut Vec<u8>,
    ) -> Result<(), String> {
        event_log::frames(self.now, at, "answers", index, bytes);
        self.stages.on_answers(index, bytes);
        if let Some(engine) = self.engine(at) {
            Heartbeats::on_answers(at.node, engine, bytes)?;
        }
        if index == READER {
            let now = self.clocks[at.node as usize].read(self.now);
            keep_last_words(bytes);
            if let Some(to) = self.reader.on_sent((at, life), now, bytes)? {
                self.send_to_reader(std::mem::take(bytes), to);
            }
        } else if index == FUZZER {
            self.fuzzer.on_sent((at, life), bytes)?;
        } else if index == MISDIRECTED {
            self.misdirected.on_answers(at, self.layout, bytes)?;
        } else if TENANT_CONNECTIONS.contains(&index) {
            self.on_tenant_bytes(at, index, bytes)?;
        } else if let Some(generation) = self.connected(index, at) {
            let bytes = bytes.clone();
            let takes = self.delay();
            self.plan(takes, Event::Reply { client: index, generation, bytes });
        } else if index == BACKER
            && let Some(generation) = self.backups.connected(at, life)
        {
            let bytes = std::mem::take(bytes);
            let takes = self.delay();
            self.plan(takes, Event::BackedUp { generation, bytes });
        }
        Ok(())
    }

    /// What an engine has for its own node.
    fn tell_node(&mut self, at: EngineId, effects: &mut Effects) {
        if let Some(nodes) = effects.nodes.take() {
            self.keep_roster(at.node, &nodes);
            self.tell_siblings(at, &News::Nodes(nodes.into()));
        }
        if let Some(stamp) = effects.stamp.take() {
            self.outages.save(self.now, at, stamp);
        }
        if effects.report.take().is_some() {
            self.deliver(at, Incoming::Report);
        }
        for (engine, frame) in effects.across.drain(..) {
            self.send_across(at, engine, frame);
        }
        effects.timings.drain(..).for_each(timings::judge);
        self.on_notes(at, &mut effects.notes);
    }

    /// What an engine tells people and its siblings.
    fn on_notes(&mut self, at: EngineId, notes: &mut Vec<Note>) {
        for note in notes.drain(..) {
            event_log::line(self.now, format_args!("node {} notes {note:?}", at.node + 1));
            if let Some(news) = News::of(&note) {
                self.tell_siblings(at, &news);
            }
            match note {
                Note::JournalFull { .. } => self.journals_full += 1,
                Note::ChangeAnswered { answer: Ok(_), .. } => self.changes += 1,
                Note::ReplicaRemoved { .. } => self.removed += 1,
                Note::StateDiffers { group, node, index } => {
                    panic!("the state of group {group} on node {node} differs at index {index}")
                }
                _ => {}
            }
        }
    }

    /// The manifest keeps the newest nodes that an engine told of.
    fn keep_roster(&mut self, id: u32, nodes: &[u8]) {
        let epoch = |nodes: &[u8]| Meta::restore(nodes).map_or(0, |nodes| nodes.epoch());
        let roster = &mut self.nodes[id as usize].roster;
        if epoch(nodes) > epoch(roster) {
            *roster = nodes.to_vec();
        }
    }

    /// A write, or a copy of its witness, is on the disk.
    pub(super) fn on_written(&mut self, at: EngineId, life: u64, position: Position) {
        let node = &mut self.nodes[at.node as usize];
        if node.life != life {
            return;
        }
        if node.sync_fails {
            return self.stop(at.node);
        }
        let seat = &mut node.seats[at.engine as usize];
        let Some(engine) = &seat.engine else { return };
        match seat.disk.finish_write(engine.in_flight()) {
            Progress::Done => self.deliver(at, Incoming::Synced(position)),
            Progress::Witness => self.attest(at, position),
        }
    }

    /// The write of an engine takes its time.
    fn sync(&mut self, at: EngineId, position: Position) {
        let life = self.nodes[at.node as usize].life;
        let slow = if self.temper.slow_node == Some(at.node) { 20 } else { 1 };
        let most = self.temper.sync_micros_max * slow;
        let takes = Duration::from_micros(self.network.u64(60..most.min(100_000)));
        self.plan(takes, Event::Written { seat: at, life, position });
    }

    /// A segment was opened: its witness is written before that is reported. Power may fail just then.
    fn attest(&mut self, at: EngineId, position: Position) {
        self.sync(at, position);
        self.aim_at_opening(at.node);
    }

    /// Sends frames to a peer's engines one by one: each is lost, doubled or late by itself.
    fn send_frames(&mut self, from: EngineId, node: u32, bytes: &[u8]) -> Result<(), String> {
        let mut sent = Ok(());
        self.layout.pairing(from, node).route(bytes, |engine, frame| {
            if sent.is_ok() {
                sent = self.send_frame(from.node, EngineId { node, engine }, frame);
            }
        });
        sent
    }

    fn send_frame(&mut self, from: u32, to: EngineId, bytes: &[u8]) -> Result<(), String> {
        let frame = whole(bytes, PEER_FRAME_BYTES_MAX);
        self.watch.on_frame(from, to.node, &frame)?;
        let probes = frame.header.kind == Probe::KIND && self.is_faulty();
        let copies = match self.network.u32(..100) {
            0 if self.is_faulty() => 0,
            x if x <= self.temper.double_percent && self.is_faulty() => 2,
            _ => 1,
        };
        let life = self.nodes[to.node as usize].life;
        for copy in 0..copies {
            // The second one may come when nobody thinks of the first any more. So may a probe, which nobody awaits.
            let strays = probes && self.network.u32(..PROBES_LATE_ONE_IN) == 0;
            let later = copy > 0 || strays;
            let later = if later { self.network.u64(..LATER_MILLIS_MAX) } else { 0 };
            let takes = self.delay() + Duration::from_millis(later);
            let mut copied = self.spare.pop().unwrap_or_default();
            copied.clear();
            copied.extend_from_slice(bytes);
            let frame = copied;
            self.plan(takes, Event::Peer { from, to, life, frame });
        }
        Ok(())
    }

    pub(super) fn delay(&mut self) -> Duration {
        let late = self.network.u32(..self.temper.late_one_in) == 0;
        let tail = if late { self.temper.late_micros_max } else { 200 };
        Duration::from_micros(self.network.u64(30..30 + tail))
    }

    pub(super) fn is_faulty(&self) -> bool {
        self.now < Time(0) + self.options.faulty
    }

    pub(super) fn start(&mut self, id: u32) -> Result<(), Failure> {
        if self.is_up(id) {
            return Ok(());
        }
        event_log::line(self.now, format_args!("node {} starts", id + 1));
        self.choose_build(id);
        self.regroup(id)?;
        let seats: Vec<EngineId> = self.layout.seats_of(id).collect();
        let configs: Vec<EngineConfig> = seats.iter().map(|at| self.config(*at)).collect();
        self.nodes[id as usize].life += 1;
        self.clocks[id as usize].restart(self.now, &mut self.ticks);
        let mut engines = Vec::new();
        for (at, config) in seats.iter().zip(configs) {
            let opened = self.open(*at, config)?;
            let failed = |e| Failure::Safety(format!("node {}: {e}", id + 1));
            match opened {
                Err(OpenError::NewerLevel { .. }) => return self.leave_behind(id),
                opened => engines.push(opened.map_err(failed)?),
            }
        }
        for (at, engine) in seats.iter().zip(engines) {
            let watched = self.watch.on_start(self.now, &self.clocks, *at, &engine);
            watched.map_err(Failure::Safety)?;
            if let Some(auth) = &mut self.watch.auth {
                auth.on_start(*at, &engine).map_err(Failure::Safety)?;
            }
            self.seat_mut(*at).engine = Some(engine);
        }
        // What clients sent to a node that was down went nowhere.
        self.disconnect_clients(id);
        for at in seats {
            self.tell_start(at);
            self.perform(at)?;
            self.link_up(at);
            let turn = self.now + Duration::from_micros(50);
            self.plan_turn(at, turn);
        }
        Ok(())
    }

    /// Opens an engine on its disk, on an empty one if it is damaged.
    fn open(
        &mut self,
        at: EngineId,
        config: EngineConfig,
    ) -> Result<Result<Engine, OpenError>, Failure> {
        let now = self.clocks[at.node as usize].read(self.now);
        let seat = self.seat_mut(at);
        seat.inbox.clear();
        seat.turn_at = Time::MAX;
        seat.paused_until = Time(0);
        let mut effects = Box::<Effects>::default();
        let mut opened = seat.disk.open(config, now, &mut effects);
        if self.on_rotten(at, &opened)? {
            let config = self.config(at);
            effects = Box::default();
            opened = self.seat_mut(at).disk.open(config, now, &mut effects);
        }
        self.seat_mut(at).effects = Some(effects);
        Ok(opened)
    }

    /// The links between an engine and its peers stand.
    fn link_up(&mut self, at: EngineId) {
        for node in self.all().filter(|other| *other != at.node) {
            self.layout.linked(at, node).for_each(|to| self.deliver(to, Incoming::PeerUp(at.node)));
            if self.is_up(node) {
                self.deliver(at, Incoming::PeerUp(node));
            }
        }
    }

    /// A link from an engine of node `a` to node `b` breaks, and is made anew. What is under way may still arrive.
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
        Incarnation([if self.nodes[id as usize].founder { id as u8 + 1 } else { 0xaa }; 16])
    }

    /// Another one for each life of each engine: nothing that replicas have in common may depend on it.
    pub(super) fn secret(&self, EngineId { node, engine }: EngineId) -> Secret {
        let (life, mut bits) = (self.nodes[node as usize].life, [0; 16]);
        let of_engine = u64::from(node) << 32 | u64::from(engine) << 24 | life;
        bits[..8].copy_from_slice(&self.options.seed.to_le_bytes());
        bits[8..].copy_from_slice(&of_engine.to_le_bytes());
        Secret::new(bits)
    }

    pub(super) fn config(&mut self, at: EngineId) -> EngineConfig {
        let id = at.node;
        let election_timeout_min = self.temper.draw_timeout(&mut self.timeouts);
        let member = |n: u32| Founder {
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
            founders: (0..FOUNDERS).map(member).collect(),
            nodes: self.nodes[id as usize].roster.clone(),
            incarnation: match self.seat(at).renewed {
                true => Incarnation::NOBODY,
                false => self.incarnation(id),
            },
            seed: self.faults.u64(..),
            secret: self.secret(at),
            election_timeout_min,
            election_timeout_max: election_timeout_min * 2,
            heartbeat: HEARTBEAT,
            level_max: self.nodes[id as usize].build.level,
            kinds: self.kinds(id),
            balance_after: Duration::from_millis(self.temper.balance_millis),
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
            segment_bytes: self.temper.segment_bytes,
            segments_max: self.temper.segments_max,
            cache_bytes_max: self.temper.lines_bytes_max,
            queue_budget: self.paging.memory,
            observed: timings::observed(self.options.seed),
        }
    }

    /// A node stops by itself since its disk is no good: what was on its way is kept by chance, as when the power
    /// fails. It is started again, and finds out anew.
    pub(super) fn stop(&mut self, id: u32) {
        self.nodes[id as usize].sync_fails = false;
        self.stopped += 1;
        self.crash(id);
        let back = Duration::from_millis(self.faults.u64(20..200));
        self.plan(back, Event::Start { node: id });
    }

    /// Whether a node can make a file. If not, it stops.
    pub(super) fn has_space(&mut self, id: u32) -> bool {
        let has = self.now >= self.nodes[id as usize].full_until;
        if !has {
            self.stop(id);
        }
        has
    }

    /// The power fails: what was not synced is kept by chance, page by page.
    pub(super) fn crash(&mut self, id: u32) {
        if !self.is_up(id) {
            return;
        }
        let node = &mut self.nodes[id as usize];
        node.life += 1;
        for seat in &mut node.seats {
            seat.turn_at = Time::MAX;
            if let Some(engine) = seat.engine.take() {
                seat.disk.crash(engine.in_flight());
            }
        }
        event_log::line(self.now, format_args!("node {} crashes", id + 1));
        self.crashes += 1;
        self.watch.on_crash(id);
        self.outages.on_crash(self.now, id);
        self.disconnect_clients(id);
        for at in self.layout.seats_of(id) {
            for node in self.all().filter(|other| *other != id) {
                for to in self.layout.linked(at, node) {
                    self.deliver(to, Incoming::PeerDown(id));
                    self.deliver(to, Incoming::PeerUp(id));
                }
            }
        }
    }
}

/// Shows the start or the end of a connection to the checker of principals, before the engine learns of it.
fn observe_connection(
    watch: &mut Invariants,
    now: Time,
    (at, engine): (EngineId, &Engine),
    incoming: &Incoming,
) {
    match (incoming, &mut watch.auth) {
        (Incoming::OpenedAs { conn, request, credential }, Some(auth)) => {
            auth.on_opened(now, (at, engine), (*conn, *request), credential);
        }
        (Incoming::Closed(conn), Some(auth)) => auth.on_closed(now, at, *conn),
        _ => {}
    }
}

/// What the engine takes as it is.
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
        Incoming::PeerUp(node) => Input::PeerUp { peer: NodeId(node + 1) },
        Incoming::PeerDown(node) => Input::PeerDown { peer: NodeId(node + 1) },
        Incoming::Synced(position) => Input::Synced { position },
        Incoming::Segment(slot) => Input::SegmentReady { slot },
        Incoming::Saved(group, index) => Input::SnapshotSaved { group, index },
        Incoming::PageSaved(group, page) => Input::PageSaved { group, page },
        Incoming::PageLoaded(group, page, ref file) => {
            Input::PageLoaded { group, page, file: file.as_deref() }
        }
        Incoming::Resign => Input::Resign,
        _ => unreachable!("a turn looks at all else itself"),
    }
}

/// What engines and clients send.
fn whole(bytes: &[u8], bytes_max: usize) -> Frame<'_> {
    let frame = wire::split(bytes, bytes_max);
    frame.expect("they send frames").expect("whole ones")
}

/// A leader's word that a replica is to be made.
fn join(group: GroupId, life: Incarnation) -> (Header, Vec<u8>) {
    let (mut body, join) = (Vec::new(), Join { term: 0, incarnation: life.0 });
    join.encode(&mut body);
    (Header { shard: group.0, ..Header::new(Join::KIND, 0) }, body)
}
