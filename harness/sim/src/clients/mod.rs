//! The simulated clients. Each has a session and a few concurrent calls, and records what it observes.
//!
//! This file runs the set of clients, [`driver`] is one client, and [`generator`] chooses its calls. Most other files add one
//! feature to a client. [`topics`], [`gateways`] and [`auth`] have the separate clients of those workloads.

pub(crate) mod auth;
pub(crate) mod cancellation;
pub(crate) mod connections;
pub(crate) mod driver;
pub(crate) mod encoded;
pub(crate) mod gateways;
pub(crate) mod generator;
pub(crate) mod handoff;
pub(crate) mod inspection;
mod lists;
pub(crate) mod lock_sets;
pub(crate) mod near_cache;
pub(crate) mod ownership;
pub(crate) mod requests;
mod splits;
pub(crate) mod topics;
pub(crate) mod watches;

use crate::checkers::history::History;
use crate::layout::{EngineId, Layout};
use crate::model::compare::Answered;
use crate::model::{Model, owner};
use crate::workload::calls::{Did, QUEUES, Saw, read_answer};
use client::core::Ask;
use connections::Asked;
use driver::{Client, Send, moment};
use engine::ids::ConnId;
use engine::time::{Duration, Time};
use handoff::Lent;
use wire::frames::Frame;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{TopologyReply, Welcome};
use wire::random::Random;
use wire::{Code, Detail, split};

/// How busy clients are.
#[derive(Clone, Copy)]
pub struct Load {
    /// How many there are.
    pub clients: u32,
    /// The longest that one pauses between two calls.
    pub pause_millis_max: u64,
    /// The longest that one keeps a lock.
    pub hold_millis_max: u64,
    /// So many calls in a hundred push a message; in 25, one pushes or pops.
    pub push_percent: u32,
    /// Their waits for locks and messages are shorter by this factor. They sleep and lose their connections as much more
    /// rarely for each call.
    pub haste: u32,
    /// The most calls that one has open at a time.
    pub window_max: usize,
    /// They mostly want locks, and several at once.
    pub tangles: bool,
    /// Those that tangle do little else, and wait in the ways that are rare otherwise.
    pub knots: bool,
    /// They mostly want few lines, and each of them keeps copies.
    pub copies: bool,
    /// Lines are evicted, and all clients keep copies.
    pub evicts: bool,
    /// Some watch lines, and all touch them, list them and count things.
    pub watches: bool,
    /// They set a policy, own lines, and read from any replica.
    pub owns: bool,
    /// They send lists of cache operations, as the Redis front does.
    pub lists: bool,
}

/// How long a client waits for an answer before it asks once more.
pub(super) const PATIENCE: Duration = Duration::from_millis(350);
/// How often a client looks at least.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// The same of one that keeps copies of lines, and reads them.
const USE_EVERY: Duration = Duration::from_millis(60);
/// Such a one is heard by nobody for a while, one time in so many that it looks.
const ISLANDS_ONE_IN: u32 = 120;
/// A client closes its near cache and creates another, 1 of this many times.
const CLOSES_ONE_IN: u32 = 80;
/// A client that looks what it wants to do falls asleep, one time in so many: it sends nothing for a while.
const SLEEPS_ONE_IN: u32 = 300;
/// A client's connections all break, with what is open on them, one time in so many that it looks what it wants to do.
const BREAKS_ONE_IN: u32 = 250;
const DRAIN_WAIT_MS: u32 = 2_500;
const DRAIN_VISIBILITY_MS: u32 = 1_200;

/// Two nodes believe to lead a shard.
#[derive(Clone, Copy)]
pub struct Confusion {
    pub shard: u32,
    /// Who led before, and is read from.
    pub deposed: u32,
    /// Who leads now, and is written to.
    pub elected: u32,
    pub until: Time,
}

/// All clients.
pub struct Clients {
    clients: Vec<Client>,
    pub history: History,
    /// When each looked last.
    looked_at: Vec<Time>,
    values: u64,
    phase: Phase,
    /// The queue that is drained, and then no more.
    drained: u8,
    confusion: Option<Confusion>,
    lent: Lent,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Work,
    Finish,
    Drain,
    /// Nobody says anything any more: sessions end, and everything comes to rest.
    Rest,
}

impl Clients {
    pub fn new(
        seed: u64,
        value_bytes_max: usize,
        (nodes, layout): (u32, Layout),
        load: Load,
    ) -> Clients {
        let mut chance = Random::new(seed);
        let clients = (0..load.clients)
            .map(|id| Client::new(id, value_bytes_max, (nodes, layout), load, chance.fork()));
        Clients {
            clients: clients.collect(),
            history: History::default(),
            looked_at: vec![Time(0); load.clients as usize],
            values: 0,
            phase: Phase::Work,
            drained: 0,
            confusion: None,
            lent: Lent::default(),
        }
    }

    /// Whoever is idle writes to one node and reads from the other, for a while.
    pub fn confuse(&mut self, confusion: Confusion) {
        self.confusion = Some(confusion);
        for client in &mut self.clients {
            (client.next_at, client.wrote) = (Time(0), None);
        }
    }

    pub fn finish(&mut self) {
        self.phase = Phase::Finish;
        self.clients.iter_mut().for_each(|client| (client.copies, client.watching) = (None, None));
    }

    pub fn are_finished(&self) -> bool {
        self.phase == Phase::Rest || self.clients.is_empty()
    }

    fn are_idle(&self) -> bool {
        self.clients.iter().all(Client::is_idle)
    }

    pub fn unfinished(&self) -> String {
        let open = self.clients.iter().flat_map(|c| c.open.iter().map(|o| (c.id, &o.did)));
        format!("clients wait: {:?}; {} queues drained", open.collect::<Vec<_>>(), self.drained)
    }

    pub fn connected(&self, client: u32, to: EngineId) -> Option<u32> {
        // The operator does not wait for an answer.
        self.clients.get(client as usize)?.lines.connected(to)
    }

    /// A node went away, or came back: nothing is left of its connections.
    pub fn forget_connections(&mut self, now: Time, node: u32) {
        self.clients.iter_mut().for_each(|client| client.forget(now, node));
    }

    pub fn path(&mut self, client: u32, now: Time, delay: Duration) -> Duration {
        let client = &mut self.clients[client as usize];
        client.last_arrival = client.last_arrival.max(now + delay) + Duration::from_nanos(1);
        client.last_arrival.since(now)
    }

    /// Who sleeps says nothing.
    fn is_silent(&self, client: u32, now: Time) -> bool {
        let client = &self.clients[client as usize];
        self.phase == Phase::Rest || now < client.asleep_until.max(client.island_until)
    }

    /// Takes what a client sends, except to an engine that it cannot reach.
    pub fn take_sends(&mut self, client: u32, now: Time, except: Option<EngineId>) -> Vec<Send> {
        match self.is_silent(client, now) {
            true => Vec::new(),
            false => self.clients[client as usize].lines.take_sends_except(except),
        }
    }

    pub fn take_broken(&mut self, client: u32) -> Vec<(EngineId, ConnId)> {
        self.clients[client as usize].lines.take_broken()
    }

    /// When the client wants to look again.
    pub fn wake_at(&self, id: u32) -> Time {
        let client = &self.clients[id as usize];
        let every = if client.copies.is_some() { USE_EVERY } else { LOOK_EVERY };
        let looks = self.looked_at[id as usize] + every;
        let done = match self.phase {
            Phase::Work | Phase::Finish => !client.ready,
            Phase::Drain => client.id != 0,
            Phase::Rest => return looks,
        };
        let begins = !done && client.has_time();
        let next = if begins { client.next_at } else { Time::MAX };
        next.min(client.wake_at()).min(looks).max(client.asleep_until)
    }

    /// # Errors
    /// What can't be.
    pub fn on_time(&mut self, now: Time, id: u32) -> Result<(), String> {
        self.looked_at[id as usize] = now;
        if self.phase == Phase::Finish && self.are_idle() {
            self.phase = Phase::Drain;
        }
        if self.phase == Phase::Drain && self.drained >= QUEUES && self.are_idle() {
            self.phase = Phase::Rest;
        }
        let client = &mut self.clients[id as usize];
        if now < client.asleep_until || self.phase == Phase::Rest {
            return Ok(());
        }
        let may_sleep = self.phase == Phase::Work && !client.load.knots;
        let one_in = |client: &mut Client, n: u32| client.chance.u32(..n * client.load.haste) == 0;
        if may_sleep && one_in(client, SLEEPS_ONE_IN) {
            client.asleep_until = now + Duration::from_millis(client.chance.u64(500..4_500));
            return Ok(());
        }
        let is_keeper = client.copies.is_some() && self.phase == Phase::Work;
        if is_keeper && now >= client.island_until && one_in(client, ISLANDS_ONE_IN) {
            client.island_until = now + Duration::from_millis(client.chance.u64(300..2_000));
        }
        if self.phase == Phase::Work && one_in(client, BREAKS_ONE_IN) {
            client.disconnect(now);
        }
        if is_keeper && one_in(client, CLOSES_ONE_IN) {
            client.close_near_cache(now);
        }
        client.use_copies(now, &mut self.history);
        client.use_owned(now, &mut self.values, &mut self.history);
        client.tick(now);
        // It gives up nothing of which it was just told what it came to.
        self.settle(now, id)?;
        let client = &mut self.clients[id as usize];
        if client.ready && client.has_time() && now >= client.next_at {
            self.begin(now, id);
        }
        self.settle(now, id)
    }

    /// Does what the core of a client left to be done.
    fn settle(&mut self, now: Time, id: u32) -> Result<(), String> {
        let client = &mut self.clients[id as usize];
        client.settle_all(now, &mut self.history, &mut self.lent)
    }

    /// Begins the next thing.
    fn begin(&mut self, now: Time, id: u32) {
        let phase = self.phase;
        let client = &mut self.clients[id as usize];
        client.next_at = now + client.up_to(client.load.pause_millis_max);
        if phase == Phase::Work && !client.load.knots {
            client.give_up(now, &mut self.history);
        }
        client.unlock_key(now, &mut self.history);
        let (works, lent) = (phase == Phase::Work, &self.lent);
        if let Some(want) = client.give_back(now, works, lent, &mut self.history) {
            return client.call(now, want);
        }
        let did = match phase {
            Phase::Work => match self.confusion.filter(|confusion| now < confusion.until) {
                Some(confusion) => return client.ask_both(now, confusion, &mut self.values),
                None if client.wants_several(now) => return,
                None => client.choose(now, &mut self.values, &mut self.lent),
            },
            Phase::Drain if id == 0 && self.drained < QUEUES && client.open.is_empty() => {
                let (wait_ms, visibility_ms) = (DRAIN_WAIT_MS, DRAIN_VISIBILITY_MS);
                Some(Did::Pop { queue: self.drained, wait_ms, visibility_ms })
            }
            _ => return,
        };
        match did {
            Some(did) => {
                client.show_wait(&mut self.lent, &did);
                let mut want = client.want(did);
                if works {
                    want.set_wait_ms(want.wait_ms().div_ceil(client.load.haste));
                }
                client.call(now, want);
            }
            None => client.close(now),
        }
    }

    /// Bytes came from a node.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn on_bytes(
        &mut self,
        now: Time,
        id: u32,
        generation: u32,
        mut bytes: &[u8],
        models: &mut [Model],
    ) -> Result<(), String> {
        while !bytes.is_empty() {
            let frame = split(bytes, FRAME_BYTES_MAX).map_err(|e| e.to_string())?;
            let frame = frame.ok_or("a node sent half a frame")?;
            bytes = &bytes[frame.used..];
            self.on_frame(now, id, generation, &frame, models)?;
            self.settle(now, id)?;
        }
        Ok(())
    }

    fn on_frame(
        &mut self,
        now: Time,
        id: u32,
        generation: u32,
        frame: &Frame<'_>,
        models: &mut [Model],
    ) -> Result<(), String> {
        let (header, body) = (&frame.header, frame.body);
        let client = &mut self.clients[id as usize];
        // None: the connection broke meanwhile.
        let Some(link) = client.lines.link(generation) else { return Ok(()) };
        if header.kind == Welcome::KIND {
            let welcome = Welcome::decode(body).map_err(|e| e.to_string())?;
            client.lines.welcomed(generation);
            client.core.on_connected(moment(now), link, &welcome);
            return Ok(());
        }
        self.history.judge_used(models)?;
        let mut saw = Saw::Unknown;
        if let Some(asked) = client.lines.answered(generation, header) {
            let stood;
            (saw, stood) = read_answer(header.kind, body)?;
            self.explain(now, id, &asked, (saw, stood, body), models)?;
            self.clients[id as usize].on_copies(
                now,
                &asked,
                (header.kind, body),
                &mut self.history,
            )?;
        }
        let client = &mut self.clients[id as usize];
        let fixed;
        let body = match client.lines.is_fixed && header.kind == TopologyReply::KIND {
            true => {
                fixed = client.read_fixed(now, generation, body);
                let Some(body) = &fixed else { return Ok(()) };
                body
            }
            false => body,
        };
        let finished = client.core.on_frame(moment(now), link, header, body);
        // An answer is by the session that is there after it.
        client.settle_all(now, &mut self.history, &mut self.lent)?;
        let Some(finished) = finished else { return client.holds_nothing_unknown(models) };
        let settled = client.settle(now, finished, saw, &mut self.history, &mut self.lent)?;
        client.holds_nothing_unknown(models)?;
        if let (Phase::Drain, Some((Did::Pop { .. }, Saw::Refused(_)))) = (self.phase, settled) {
            self.drained += 1;
        }
        Ok(())
    }

    /// A try of a call was answered: whether the log says so, and whether what the client was promised holds.
    fn explain(
        &mut self,
        now: Time,
        id: u32,
        asked: &Asked,
        (saw, stood, body): (Saw, Option<Detail<'_>>, &[u8]),
        models: &mut [Model],
    ) -> Result<(), String> {
        if is_outside_the_log(saw) {
            return Ok(());
        }
        let Asked { call, did, shard, session, sequence, invoked, opened, is_named } = asked;
        let was_unheard_of = |it: &Model| it.unheard_of().is_some_and(|(at, _)| at >= *invoked);
        if saw == Saw::Refused(Code::WrongShard) && was_unheard_of(&models[*shard as usize]) {
            return Ok(());
        }
        // The present owner of a name has its whole history, so a stale answer of an earlier owner is caught too.
        let at = if *is_named { owner(models, &did.name()) } else { *shard as usize };
        if at == *shard as usize && did.is_call() {
            models[at].count_answer((*session, *sequence));
        }
        let client = &self.clients[id as usize];
        let unknown = saw == Saw::Refused(Code::SessionUnknown) && did.is_call();
        if !opened && (unknown || matches!(did, Did::Close { .. })) {
            // It may have come before the session's opening did.
            client.count(*call, did, saw, &mut self.history.cells);
            return Ok(());
        }
        let answered = Answered {
            did,
            session: *session,
            sequence: *sequence,
            invoked: *invoked,
            replied: now,
            saw,
            stood,
            body,
        };
        let explained = models[at].explain(&answered);
        let explained = explained.and_then(|()| models[at].none_is_expired(&answered));
        let explained = explained.and_then(|()| lock_sets::vet_circle(answered.stood.as_ref()));
        explained.map_err(|why| {
            format!("client {id}, shard {shard}: {why}, by {did:?} seen as {saw:?}")
        })?;
        let client = &mut self.clients[id as usize];
        let page = client.on_page(&answered, &models[at]);
        page.map_err(|why| format!("client {id}, shard {shard}: {why}"))?;
        let changes = client.on_changes(&answered, &mut models[at]);
        changes.map_err(|why| format!("client {id}, shard {shard}: {why}"))?;
        client.note_brought(*call, at as u32, saw);
        client.count(*call, did, saw, &mut self.history.cells);
        let current = *session == client.core.session_id(driver::SESSION);
        if unknown && current && client.is_guarded(now, *shard) {
            return Err(format!("client {id}: its session ended early"));
        }
        // What was counted is no number of the shard's.
        let counted = matches!(did, Did::Count { .. });
        if let Saw::Done { token, index } = saw
            && !counted
        {
            let history = &mut self.history;
            history.applied[at] = history.applied[at].max(index);
            history.tokens[at] = history.tokens[at].max(token);
        }
        Ok(())
    }
}

/// Whether an answer is a refusal that the log does not record.
fn is_outside_the_log(saw: Saw) -> bool {
    matches!(
        saw,
        Saw::Refused(
            Code::NotLeader
                | Code::Unavailable
                | Code::Busy
                | Code::DeadlineExceeded
                | Code::UnknownKind
                | Code::LevelTooLow
        )
    )
}
