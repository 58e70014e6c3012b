//! The simulated clients. Each has a session and a few concurrent calls, and records what it
//! observes.
//!
//! This file runs the set of clients, [`driver`] is one client, and [`generator`] chooses its
//! calls. Most other files add one feature to a client. [`topics`], [`gateways`], [`auth`],
//! [`redis`] and [`tight`] have the clients of the other features.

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
pub(crate) mod redis;
pub(crate) mod requests;
pub(crate) mod sends;
mod splits;
pub(crate) mod tight;
pub(crate) mod topics;
pub(crate) mod watches;

use crate::checkers::history::History;
use crate::layout::{EngineId, Layout};
use crate::model::compare::Answered;
use crate::model::{Model, owner};
use crate::workload::calls::{Action, QUEUES, Seen, read_answer};
use client::core::ShardRequest;
use connections::Attempt;
use driver::{Client, moment};
use engine::ids::ConnId;
use engine::time::{Duration, Time};
use handoff::Offers;
use sends::Send;
use wire::frames::Frame;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{TopologyReply, Welcome};
use wire::random::Random;
use wire::{Code, Detail, split};

/// The load that the clients generate.
#[derive(Clone, Copy)]
pub struct Load {
    /// The number of clients.
    pub clients: u32,
    /// The longest pause between two calls of a client.
    pub pause_millis_max: u64,
    /// The longest time that a client holds a lock.
    pub hold_millis_max: u64,
    /// The percentage of the calls from `Client::choose_common` that push a message. Pushes and
    /// pops together are 25 % of those calls.
    pub push_percent: u32,
    /// A divisor for the length of waits, and for the probability per step that a client sleeps or
    /// disconnects.
    pub speedup: u32,
    /// The maximum number of concurrent calls of a client.
    pub window_max: usize,
    /// True if clients mostly acquire locks, several per transaction.
    pub lock_heavy: bool,
    /// True if clients mostly acquire locks, and use kinds of waits that are otherwise rare.
    pub rare_waits: bool,
    /// True if all clients have near caches, and mostly use a few hot keys.
    pub hot_keys: bool,
    /// True if keys are evicted and all clients have near caches.
    pub evicts: bool,
    /// True if some clients watch keys, and all clients use touches, listings and counters.
    pub watches: bool,
    /// True if clients set a namespace policy, own cache entries, and read from any replica.
    pub owns: bool,
    /// True if clients send lists of cache operations, as the Redis port does.
    pub lists: bool,
}

/// The time after which a client resends an unanswered call.
pub(super) const RESEND_AFTER: Duration = Duration::from_millis(350);
/// The longest time between two steps of a simulated client.
const STEP_EVERY: Duration = Duration::from_millis(300);
/// The longest time between two steps of a client that reads from a near cache.
const NEAR_CACHE_STEP_EVERY: Duration = Duration::from_millis(60);
/// In one of this many steps, a client with a near cache is cut off from the network for a while.
const ISOLATED_ONE_IN: u32 = 120;
/// A client replaces its near cache with a new one in 1 of this many steps.
const CLOSES_ONE_IN: u32 = 80;
/// In one of this many steps, a client pauses and sends nothing for a while.
const SLEEPS_ONE_IN: u32 = 300;
/// In one of this many steps, all connections of a client break.
const BREAKS_ONE_IN: u32 = 250;
const DRAIN_WAIT_MS: u32 = 2_500;
const DRAIN_VISIBILITY_MS: u32 = 1_200;

/// A period in which two nodes believe that they lead a shard.
#[derive(Clone, Copy)]
pub struct TwoLeaders {
    pub shard: u32,
    /// The old leader. Clients send their reads to it.
    pub deposed: u32,
    /// The new leader. Clients send their writes to it.
    pub elected: u32,
    pub until: Time,
}

/// The body of a reply, and its decoded contents.
struct DecodedReply<'a> {
    result: Seen,
    error_detail: Option<Detail<'a>>,
    body: &'a [u8],
}

/// The set of all simulated clients.
pub struct Clients {
    clients: Vec<Client>,
    pub history: History,
    /// The time of each client's last step.
    stepped_at: Vec<Time>,
    values: u64,
    phase: Phase,
    /// The number of queues drained so far. It is also the index of the next queue to drain.
    drained: u8,
    two_leaders: Option<TwoLeaders>,
    offers: Offers,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Work,
    Finish,
    Drain,
    /// Clients send nothing more, so their sessions expire and the cluster becomes idle.
    Rest,
}

impl Clients {
    pub fn new(
        seed: u64,
        value_bytes_max: usize,
        nodes: u32,
        layout: Layout,
        load: Load,
    ) -> Clients {
        let mut rng = Random::new(seed);
        let clients = (0..load.clients)
            .map(|id| Client::new(id, value_bytes_max, nodes, layout, load, rng.fork()));
        Clients {
            clients: clients.collect(),
            history: History::default(),
            stepped_at: vec![Time(0); load.clients as usize],
            values: 0,
            phase: Phase::Work,
            drained: 0,
            two_leaders: None,
            offers: Offers::default(),
        }
    }

    /// Makes idle clients temporarily write to a shard's new leader and read from its deposed
    /// leader.
    pub fn use_two_leaders(&mut self, two_leaders: TwoLeaders) {
        self.two_leaders = Some(two_leaders);
        for client in &mut self.clients {
            (client.next_at, client.wrote) = (Time(0), None);
        }
    }

    pub fn finish(&mut self) {
        self.phase = Phase::Finish;
        self.clients
            .iter_mut()
            .for_each(|client| (client.near_cache, client.watching) = (None, None));
    }

    pub fn are_finished(&self) -> bool {
        self.phase == Phase::Rest
    }

    fn are_idle(&self) -> bool {
        self.clients.iter().all(Client::is_idle)
    }

    pub fn unfinished(&self) -> String {
        let open = self.clients.iter().flat_map(|c| c.open.iter().map(|o| (c.id, &o.action)));
        format!("clients wait: {:?}; {} queues drained", open.collect::<Vec<_>>(), self.drained)
    }

    /// True if a client sends nothing now, because it is asleep, partitioned or finished.
    fn is_silent(&self, client: u32, now: Time) -> bool {
        let client = &self.clients[client as usize];
        self.phase == Phase::Rest || now < client.asleep_until.max(client.isolated_until)
    }

    /// Takes a client's outgoing data, except data for the engine `except`, which the client cannot
    /// reach.
    pub fn take_sends(&mut self, client: u32, now: Time, except: Option<EngineId>) -> Vec<Send> {
        let is_silent = self.is_silent(client, now);
        self.clients[client as usize].conns.take_sends(|to| !is_silent && Some(to) != except)
    }

    /// Drops a connection that its engine has closed or lost.
    pub fn on_closed(&mut self, now: Time, at: EngineId, conn: ConnId) {
        self.clients[conn.index as usize].on_closed(now, at, conn);
    }

    /// The time of a client's next step.
    pub fn wake_at(&self, id: u32) -> Time {
        let client = &self.clients[id as usize];
        let every = if client.near_cache.is_some() { NEAR_CACHE_STEP_EVERY } else { STEP_EVERY };
        let next_step = self.stepped_at[id as usize] + every;
        let done = match self.phase {
            Phase::Work | Phase::Finish => !client.ready,
            Phase::Drain => client.id != 0,
            Phase::Rest => return next_step,
        };
        let begins = !done && client.has_window_room();
        let next = if begins { client.next_at } else { Time::MAX };
        next.min(client.wake_at()).min(next_step).max(client.asleep_until)
    }

    /// Runs one step of a client.
    ///
    /// # Errors
    /// A call finished twice, or failed unexpectedly.
    pub fn on_time(&mut self, now: Time, id: u32) -> Result<(), String> {
        self.stepped_at[id as usize] = now;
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
        let may_sleep = self.phase == Phase::Work && !client.load.rare_waits;
        let one_in = |client: &mut Client, n: u32| client.rng.u32(..n * client.load.speedup) == 0;
        if may_sleep && one_in(client, SLEEPS_ONE_IN) {
            client.asleep_until = now + Duration::from_millis(client.rng.u64(500..4_500));
            return Ok(());
        }
        let has_near_cache = client.near_cache.is_some() && self.phase == Phase::Work;
        if has_near_cache && now >= client.isolated_until && one_in(client, ISOLATED_ONE_IN) {
            client.isolated_until = now + Duration::from_millis(client.rng.u64(300..2_000));
        }
        if self.phase == Phase::Work && one_in(client, BREAKS_ONE_IN) {
            client.disconnect(now);
        }
        if has_near_cache && one_in(client, CLOSES_ONE_IN) {
            client.close_near_cache(now);
        }
        client.read_near_cache(now, &mut self.history);
        client.use_owned(now, &mut self.values, &mut self.history);
        client.tick(now);
        // Handle finished calls first, so that `begin` does not cancel or abandon one of them.
        self.drain_core(now, id)?;
        let client = &mut self.clients[id as usize];
        if client.ready && client.has_window_room() && now >= client.next_at {
            self.begin(now, id);
        }
        self.drain_core(now, id)
    }

    /// Handles the outputs of a client's core.
    fn drain_core(&mut self, now: Time, id: u32) -> Result<(), String> {
        let client = &mut self.clients[id as usize];
        client.drain_core(now, &mut self.history, &mut self.offers)
    }

    /// Begins a client's next call.
    fn begin(&mut self, now: Time, id: u32) {
        let phase = self.phase;
        let client = &mut self.clients[id as usize];
        client.next_at = now + client.up_to(client.load.pause_millis_max);
        if phase == Phase::Work && !client.load.rare_waits {
            client.give_up(now, &mut self.history);
        }
        client.unlock_key(now, &mut self.history);
        let (works, offers) = (phase == Phase::Work, &self.offers);
        if let Some(want) = client.next_release(now, works, offers, &mut self.history) {
            return client.call(now, want);
        }
        let action = match phase {
            Phase::Work => match self.two_leaders.filter(|two_leaders| now < two_leaders.until) {
                Some(two_leaders) => {
                    return client.ask_two_leaders(now, two_leaders, &mut self.values);
                }
                None if client.begin_lock_set(now) => return,
                None => client.choose(now, &mut self.values, &mut self.offers),
            },
            Phase::Drain if id == 0 && self.drained < QUEUES && client.open.is_empty() => {
                let (wait_ms, visibility_ms) = (DRAIN_WAIT_MS, DRAIN_VISIBILITY_MS);
                Some(Action::Pop { queue: self.drained, wait_ms, visibility_ms })
            }
            _ => return,
        };
        match action {
            Some(action) => {
                client.show_wait(&mut self.offers, &action);
                let mut want = client.request(action);
                if works {
                    want.set_wait_ms(want.wait_ms().div_ceil(client.load.speedup));
                }
                client.call(now, want);
            }
            None => client.close(now),
        }
    }

    /// Handles the bytes that a client receives from a node.
    ///
    /// # Errors
    /// A reply is malformed, or fails a check.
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
            self.drain_core(now, id)?;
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
        // The connection may have broken meanwhile.
        let Some(link) = client.conns.link(generation) else { return Ok(()) };
        if header.kind == Welcome::KIND {
            let welcome = Welcome::decode(body).map_err(|e| e.to_string())?;
            client.conns.welcomed(generation);
            client.core.on_connected(moment(now), link, &welcome);
            return Ok(());
        }
        self.history.check_local_reads(models)?;
        let mut seen = Seen::Unknown;
        if let Some(asked) = client.conns.answered(generation, header) {
            let detail;
            (seen, detail) = read_answer(header.kind, body)?;
            let reply = DecodedReply { result: seen, error_detail: detail, body };
            self.check_reply(now, id, &asked, reply, models)?;
            self.clients[id as usize].on_near_cache_reply(
                now,
                &asked,
                header.kind,
                body,
                &mut self.history,
            )?;
        }
        let client = &mut self.clients[id as usize];
        let fixed;
        let body = match client.conns.is_fixed && header.kind == TopologyReply::KIND {
            true => {
                fixed = client.read_fixed(now, generation, body);
                let Some(body) = &fixed else { return Ok(()) };
                body
            }
            false => body,
        };
        let finished = client.core.on_frame(moment(now), link, header, body);
        // Handle session events first. They may replace the session, and the reply then belongs to
        // the new one.
        client.drain_core(now, &mut self.history, &mut self.offers)?;
        let Some(finished) = finished else { return client.check_no_leaks(models) };
        let result =
            client.on_finished(now, finished, seen, &mut self.history, &mut self.offers)?;
        client.check_no_leaks(models)?;
        if let (Phase::Drain, Some((Action::Pop { .. }, Seen::Refused(_)))) = (self.phase, result) {
            self.drained += 1;
        }
        Ok(())
    }

    /// Checks the reply to an attempt against the model, and against the guarantees that the client
    /// was given.
    fn check_reply(
        &mut self,
        now: Time,
        id: u32,
        asked: &Attempt,
        DecodedReply { result: seen, error_detail: detail, body }: DecodedReply<'_>,
        models: &mut [Model],
    ) -> Result<(), String> {
        if is_outside_the_log(seen) {
            return Ok(());
        }
        let Attempt { call, action, shard, session, sequence, invoked, opened, is_named } = asked;
        // A tenant may not set every policy. The access checker verifies each denial.
        let sets_policy = matches!(action, Action::Configure { .. } | Action::ConfigureAuto { .. });
        if sets_policy && seen == Seen::Refused(Code::NotAllowed) {
            return Ok(());
        }
        let was_unheard_of = |it: &Model| it.unheard_of().is_some_and(|(at, _)| at >= *invoked);
        if seen == Seen::Refused(Code::WrongShard) && was_unheard_of(&models[*shard as usize]) {
            return Ok(());
        }
        // Check the reply against the model of the shard that now owns the call's key, lock or
        // queue, even if another shard replied. After a split, only the new owner's model has the
        // later writes, so only it detects a stale reply from the old owner.
        let at = if *is_named { owner(models, &action.name()) } else { *shard as usize };
        if at == *shard as usize && action.is_call() {
            models[at].count_answer((*session, *sequence));
        }
        let client = &self.clients[id as usize];
        let unknown = seen == Seen::Refused(Code::SessionUnknown) && action.is_call();
        if !opened && (unknown || matches!(action, Action::Close { .. })) {
            // The call was sent before the shard confirmed the session, so it may have arrived
            // before the `SessionOpen` and found no session. Count the reply, but do not check it
            // against the model.
            client.count(*call, action, seen, &mut self.history.cells);
            return Ok(());
        }
        let answered = Answered {
            action,
            session: *session,
            sequence: *sequence,
            invoked: *invoked,
            replied: now,
            seen,
            detail,
            body,
        };
        let explained = models[at].check_reply(&answered);
        let explained = explained.and_then(|()| models[at].check_not_expired(&answered));
        let explained = explained.and_then(|()| lock_sets::check_cycle(answered.detail.as_ref()));
        explained.map_err(|why| {
            format!("client {id}, shard {shard}: {why}, by {action:?} seen as {seen:?}")
        })?;
        let client = &mut self.clients[id as usize];
        let page = client.on_page(&answered, &models[at]);
        page.map_err(|why| format!("client {id}, shard {shard}: {why}"))?;
        let changes = client.on_changes(&answered, &mut models[at]);
        changes.map_err(|why| format!("client {id}, shard {shard}: {why}"))?;
        client.note_delivery(*call, at as u32, seen);
        client.count(*call, action, seen, &mut self.history.cells);
        let current = *session == client.core.session_id(driver::SESSION);
        if unknown && current && client.is_guarded(now, *shard) {
            return Err(format!("client {id}: its session ended early"));
        }
        note_acknowledged(&mut models[at], action, seen);
        Ok(())
    }
}

/// Tracks the highest index and token that a shard has acknowledged. Skips increments, whose
/// `token` is the counter's value.
fn note_acknowledged(model: &mut Model, action: &Action, seen: Seen) {
    if let Seen::Done { token, index } = seen
        && !matches!(action, Action::Count { .. })
    {
        model.acknowledged_index = model.acknowledged_index.max(index);
        model.acknowledged_token = model.acknowledged_token.max(token);
    }
}

/// True if a reply is a refusal that is not recorded in the Raft log.
fn is_outside_the_log(seen: Seen) -> bool {
    matches!(
        seen,
        Seen::Refused(
            Code::NotLeader
                | Code::Unavailable
                | Code::Busy
                | Code::DeadlineExceeded
                | Code::UnknownKind
                | Code::LevelTooLow
        )
    )
}
