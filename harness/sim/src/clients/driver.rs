//! One simulated client. It drives the real client core (`client::core`), and records its calls and their results.
//!
//! The core handles the session, windows, retries, routing and heartbeats. The driver issues calls ([`super::generator`]), injects
//! faults (broken connections, pauses, wrong routes, duplicated calls), and inspects every frame ([`super::connections`]).

use super::cancellation::Cancellations;
use super::connections::Connections;
use super::generator::Memory;
use super::handoff::Lent;
use super::inspection::Reading;
use super::lists::Lists;
use super::lock_sets::Gathers;
use super::near_cache::Keeper;
use super::requests::Want;
use super::splits::Following;
use super::watches::Watching;
use super::{Confusion, Load, PATIENCE};
use crate::checkers::history::History;
use crate::layout::{EngineId, FIXED_CLIENT, FOUNDERS, Layout, SHARDS_MAX, seat_at};
use crate::workload::calls::{Claim, Did, Hold, KEYS, Record, Saw, Transaction, key_name};
use crate::workload::coverage::Coverage;
use client::core::{
    CallId, Caller, Core, Event, Failure, Finished, Moment, Order, Outcome, SessionKey, Settings,
    Trouble,
};
use engine::ids::ConnId;
use engine::time::{Duration, Time};
use std::sync::Arc;
use wire::Code;
use wire::random::Random;

/// A client has one session.
pub(crate) const SESSION: SessionKey = SessionKey(0);
/// How long a node may take to welcome a client.
pub(crate) const WELCOME_MAX: Duration = Duration::from_millis(300);
/// A call goes to any node and not where the leader is believed to be, one time in so many.
const STRAYS_ONE_IN: u32 = 4;
/// A call that can't bring a lock or a message has a deadline, one time in so many.
const HURRIES_ONE_IN: u32 = 8;
/// The longest pause between two calls of a client that asks two leaders, in milliseconds.
const CONFUSED_PAUSE_MILLIS_MAX: u64 = 4;

/// A frame that a client sends, or a connection that it makes.
pub struct Send {
    pub to: EngineId,
    pub conn: ConnId,
    pub what: Sent,
}

/// What a client does to a connection.
pub enum Sent {
    Opens,
    Frame {
        frame: Vec<u8>,
        /// The session for which it is a sign of life; if it is a call, its shard and sequence.
        sign: Option<[u8; 16]>,
        call: Option<(u32, u64)>,
    },
}

/// A call that is open.
pub(crate) struct Open {
    pub call: CallId,
    pub did: Did,
    pub invoked: Time,
    /// When it is asked once more, elsewhere.
    pub again_at: Time,
    /// How often it was sent.
    pub tries: u32,
    /// The shard, the session and the sequence of its last try.
    pub numbered: Option<(u32, [u8; 16], u64)>,
    /// Later calls say that it was answered: it leaves its line.
    pub given_up: bool,
}

/// A lock that is held.
pub(crate) struct Held {
    pub(crate) lock: u8,
    /// The shard that granted it.
    shard: u32,
    /// Its transaction.
    pub(crate) by: u64,
    /// It is being converted: its fence may be another one soon.
    pub(crate) converts: bool,
    pub(crate) exclusive: bool,
    /// Others know how to go on with it: so it stays as it is.
    pub(crate) lent: bool,
    /// How many permits, if it is a semaphore.
    pub(crate) weight: u32,
    /// From when on others may share what it has alone: it asked for that.
    alone_until: Time,
    /// From when on somebody else may hold it, to whom it was handed over.
    handed_at: Time,
    pub(crate) fence: u64,
    from: Time,
    /// Up to when a guard that is gone was held.
    until: Time,
    /// What was granted under its fence: each is released once.
    guards: Vec<Guard>,
}

/// An acquire that was granted, under a fence that others may have as well.
struct Guard {
    /// When its own lease may end.
    lease: Time,
    release_at: Time,
}

/// A message that was delivered and not given back yet.
pub(crate) struct Kept {
    pub(crate) queue: u8,
    pub(crate) id: u64,
    pub(crate) delivery: u32,
    until: Time,
}

impl Held {
    /// It is given back as soon as its client has time.
    pub(crate) fn release_from(&mut self, now: Time) {
        self.guards.iter_mut().for_each(|guard| guard.release_at = now);
    }
}

pub(crate) struct Client {
    pub(crate) id: u32,
    pub(crate) core: Core<Want>,
    pub(crate) lines: Connections,
    /// Whether it knows where everything is.
    pub(crate) ready: bool,
    pub(crate) open: Vec<Open>,
    pub(crate) next_at: Time,
    pub(crate) holding: Vec<Held>,
    pub(crate) messages: Vec<Kept>,
    pub(crate) memory: Memory,
    pub(crate) given_up: Cancellations,
    /// Those that go on, and how many there were.
    pub(crate) transactions: [Transaction; 2],
    pub(crate) transactions_begun: u64,
    /// Several locks that it wants at a time.
    pub(crate) gathers: Option<Gathers>,
    /// Copies of lines that it keeps, if it does.
    pub(crate) copies: Option<Keeper>,
    /// The lines that it watches, if it does.
    pub(crate) watching: Option<Watching>,
    pub(super) lists: Lists,
    /// The list that it reads.
    pub(crate) reading: Option<Reading>,
    /// When its last session ended.
    ended_at: Option<Time>,
    /// The moment up to which the session surely lives in each shard.
    guards: [Option<Time>; SHARDS_MAX as usize],
    /// The arrival of the last frame: frames of a connection don't overtake each other.
    pub(crate) last_arrival: Time,
    pub(super) value_bytes_max: usize,
    /// How many nodes there are.
    nodes: u32,
    layout: Layout,
    pub(super) following: Following,
    pub(crate) load: Load,
    pub(crate) window: usize,
    pub(crate) asleep_until: Time,
    /// What it sends stays with it until then, and it goes on.
    pub(crate) island_until: Time,
    /// What it wrote to the new one of two leaders, and was told.
    pub(crate) wrote: Option<u8>,
    /// A key that it reads right after its time to live, while the entry that expires it may be uncommitted.
    expires: Option<(Time, u8)>,
    pub(crate) chance: Random,
}

/// The world's time, as a core is told it.
pub(crate) fn moment(time: Time) -> Moment {
    Moment(time.0)
}

impl Client {
    pub(crate) fn new(
        id: u32,
        value_bytes_max: usize,
        (nodes, layout): (u32, Layout),
        load: Load,
        mut chance: Random,
    ) -> Client {
        let address = |node| Arc::from(format!("node{node}:7400"));
        let settings = Settings {
            addresses: (1..=FOUNDERS).map(address).collect(),
            map: None,
            session_ttl: Duration::from_millis([2_000, 1_000, 2_000, 3_000][id as usize % 4]),
            ready_within: Duration::MAX,
            lanes: 1,
            sessions: 1,
            resume: None,
            seed: chance.id(),
        };
        let mut lines = Connections::new(id);
        lines.is_fixed = id == FIXED_CLIENT && layout.target > layout.shards;
        Client {
            id,
            core: Core::new(moment(Time(0)), settings),
            lines,
            ready: false,
            open: Vec::new(),
            next_at: Time(0),
            holding: Vec::new(),
            messages: Vec::new(),
            memory: Memory::default(),
            given_up: Cancellations::default(),
            transactions: [Transaction::default(); 2],
            transactions_begun: 0,
            gathers: None,
            copies: Keeper::of(id, load.copies || load.evicts || load.owns),
            watching: Watching::of(id, load.watches),
            lists: Lists::default(),
            reading: None,
            ended_at: None,
            guards: [None; SHARDS_MAX as usize],
            last_arrival: Time(0),
            value_bytes_max,
            nodes,
            layout,
            following: Following::NOTHING,
            load,
            window: 1 + id as usize % load.window_max,
            asleep_until: Time(0),
            island_until: Time(0),
            wrote: None,
            expires: None,
            chance,
        }
    }

    /// The client that a restart makes of it. It has other ids for its session and its near cache.
    pub(super) fn successor(&mut self) -> Client {
        let (cluster, chance) = ((self.nodes, self.layout), self.chance.fork());
        let mut next = Client::new(self.id, self.value_bytes_max, cluster, self.load, chance);
        next.copies = self.copies.take().map(|_| Keeper::new(self.chance.id()));
        next.watching = next.watching.filter(|_| self.watching.is_some());
        Client { last_arrival: self.last_arrival, ..next }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.open.is_empty()
            && self.gathers.is_none()
            && self.holding.is_empty()
            && self.messages.is_empty()
            && self.core.calls() == 0
    }

    /// Whether it may begin something else. What it only waits to be told of does not count.
    pub(crate) fn has_time(&self) -> bool {
        let waits = |open: &&Open| {
            matches!(open.did, Did::Watch { .. } | Did::Follow { .. } | Did::Changes { .. })
        };
        let busy = self.open.iter().filter(|open| !waits(open));
        busy.count() < self.window
    }

    pub(crate) fn up_to(&mut self, millis: u64) -> Duration {
        Duration::from_millis(self.chance.u64(1..millis))
    }

    /// Lets its core see that time passed.
    pub(crate) fn tick(&mut self, now: Time) {
        self.drop_unwelcome(now);
        if self.core.wake_at() <= moment(now) {
            self.core.tick(moment(now));
        }
        for at in 0..self.open.len() {
            if now >= self.open[at].again_at {
                self.ask_again(now, at);
            }
        }
        if let Some((_, key)) = self.expires.take_if(|(at, _)| *at <= now) {
            self.submit(now, self.want(Did::Get { key }));
        }
    }

    /// When it has to look: something is due, or somebody has to lose patience.
    pub(crate) fn wake_at(&self) -> Time {
        let again = self.open.iter().map(|open| open.again_at).min().unwrap_or(Time::MAX);
        let expires = self.expires.map_or(Time::MAX, |(at, _)| at);
        Time(self.core.wake_at().0).min(again).min(expires).min(self.lines.wake_at())
    }

    /// Nobody answered: perhaps another node does, and perhaps both do.
    fn ask_again(&mut self, now: Time, at: usize) {
        let node = self.chance.u32(..self.nodes);
        let open = &mut self.open[at];
        open.again_at = now + patience(&open.did);
        self.core.believe(moment(now), open.did.shard(self.core.layout()), node + 1);
        self.core.ask_again(moment(now), open.call);
    }

    /// Nodes that did not welcome it in time are given up.
    fn drop_unwelcome(&mut self, now: Time) {
        while let Some(link) = self.lines.take_unwelcome(now) {
            self.core.on_closed(moment(now), link, Trouble::world("no welcome"));
        }
    }

    /// Its connections are gone, with what is on its way over them.
    pub(crate) fn disconnect(&mut self, now: Time) {
        for to in self.lines.all() {
            if let Some(link) = self.lines.close(to) {
                self.core.on_closed(moment(now), link, Trouble::world("it broke"));
            }
        }
    }

    /// A node is gone, and with it all connections to it.
    pub(crate) fn forget(&mut self, now: Time, node: u32) {
        for at in crate::layout::possible_seats(node) {
            if let Some(link) = self.lines.forget(at) {
                self.core.on_closed(moment(now), link, Trouble::world("the node is gone"));
            }
        }
    }

    /// Reads from who led before, or writes to who leads now. Every other client writes first, and reads what it wrote.
    pub(crate) fn ask_both(&mut self, now: Time, confusion: Confusion, values: &mut u64) {
        self.next_at = now + self.up_to(CONFUSED_PAUSE_MILLIS_MAX);
        let layout = self.core.layout();
        let in_shard = |key: &u8| layout.shard(&key_name(*key)) == confusion.shard;
        let keys: Vec<u8> = (0..KEYS).filter(in_shard).collect();
        let Some(key) = self.chance.choice(keys) else { return };
        *values += 1;
        let wrote = self.wrote.filter(in_shard);
        let (reads, key) = match (self.id.is_multiple_of(2), wrote) {
            (true, Some(key)) => (true, key),
            (true, None) => (false, key),
            (false, _) => (self.chance.bool(), key),
        };
        let did = if reads { Did::Get { key } } else { Did::put(key, *values) };
        let to = if reads { confusion.deposed } else { confusion.elected };
        self.core.believe(moment(now), confusion.shard, to + 1);
        let want = self.want(did);
        self.submit(now, want);
    }

    /// What is to be given back, if there is something.
    pub(crate) fn give_back(
        &mut self,
        now: Time,
        works: bool,
        lent: &Lent,
        history: &mut History,
    ) -> Option<Want> {
        let is_due = |guard: &Guard| now >= guard.release_at || !works;
        // Where they tangle, whoever waits for more gives nothing back. Elsewhere a circle may end by itself just then.
        let keeps = |held: &Held| self.load.tangles && self.waits_in(held.by);
        let is_cut_off = works && self.following.keeps_locks(now);
        let free = |held: &Held| !held.converts && !keeps(held) && !is_cut_off;
        let due = |held: &Held| held.guards.iter().position(is_due).filter(|_| free(held));
        let due = self.holding.iter().enumerate().find_map(|(at, held)| Some((at, due(held)?)));
        if let Some((at, guard)) = due {
            if let Some(did) = self.hand_over(at, lent).filter(|_| works) {
                return Some(self.want(did));
            }
            let Held { lock, fence, exclusive, ref mut until, ref mut guards, .. } =
                self.holding[at];
            let Guard { lease, .. } = guards.remove(guard);
            *until = now.min(lease).max(*until);
            if guards.is_empty() {
                self.end_hold(now, at, history);
            }
            let leaves = exclusive && self.chance.u32(..4) == 0;
            return Some(self.want(Did::Release { lock, fence, leaves }));
        }
        let due = self.messages.iter().position(|kept| now >= kept.until || !works)?;
        let Kept { queue, id, delivery, .. } = self.messages.remove(due);
        let back = works && self.chance.u32(..4) == 0;
        let delay_ms = if self.chance.u32(..3) == 0 { 0 } else { self.chance.u32(50..700) };
        Some(self.want(match back {
            true => Did::Nack { queue, id, delivery, delay_ms },
            false => Did::Ack { queue, id, delivery },
        }))
    }

    /// Whether a transaction waits for a lock.
    fn waits_in(&self, transaction: u64) -> bool {
        let converts = |held: &Held| held.converts && held.by == transaction;
        let acquires =
            |open: &Open| matches!(open.did, Did::Acquire { by, .. } if by.id == transaction);
        transaction > 0 && (self.holding.iter().any(converts) || self.open.iter().any(acquires))
    }

    /// What it asks to do something.
    pub(crate) fn want(&self, did: Did) -> Want {
        Want::new(did, self.value_bytes_max)
    }

    /// Makes a call, now and then where the leader is not believed to be.
    pub(crate) fn call(&mut self, now: Time, want: Want) {
        if self.chance.u32(..STRAYS_ONE_IN) == 0 {
            let node = self.chance.u32(..self.nodes);
            self.core.believe(moment(now), want.did.shard(self.core.layout()), node + 1);
        }
        self.submit(now, want);
    }

    pub(crate) fn submit(&mut self, now: Time, want: Want) -> CallId {
        let did = want.did.clone();
        let limit = match did {
            Did::Put { .. }
            | Did::Get { .. }
            | Did::Together { .. }
            | Did::Apply { .. }
            | Did::Fetch { .. }
            | Did::Half { .. }
            | Did::Show { .. }
            | Did::Journal { .. }
            | Did::Watch { .. }
            | Did::Fill { .. }
            | Did::Read { .. }
            | Did::Own { .. }
            | Did::WriteBack { .. }
            | Did::Follow { .. }
            | Did::Changes { .. }
            | Did::List { .. }
            | Did::Delete { .. }
            | Did::Push { .. }
            | Did::Ack { .. }
            | Did::Nack { .. }
                if self.chance.u32(..HURRIES_ONE_IN) == 0 =>
            {
                Duration::from_millis(self.chance.u64(20..2_500))
            }
            _ => Duration::MAX,
        };
        let order = Order {
            ask: want,
            session: SESSION,
            shard: Some(did.shard(self.core.layout())),
            limit,
            bound: None,
            caller: Caller::Waits,
        };
        let again_at = now + patience(&did);
        self.mark_converted(&did, Some(now));
        let call = self.core.submit(moment(now), order);
        self.note_fill(call, &did);
        let (tries, numbered, given_up) = (0, None, false);
        self.open.push(Open { call, did, invoked: now, again_at, tries, numbered, given_up });
        call
    }

    /// Does what its core left to be done.
    pub(crate) fn settle_all(
        &mut self,
        now: Time,
        history: &mut History,
        lent: &mut Lent,
    ) -> Result<(), String> {
        self.follow_layout(now, history);
        while let Some(event) = self.core.next_event() {
            self.on_event(now, event, history);
        }
        while let Some(finished) = self.core.next_finished() {
            self.settle(now, finished, Saw::Unknown, history, lent)?;
        }
        self.gather_on(now, lent, &mut history.cells);
        self.follow_copies(now);
        self.write_back(now);
        self.watch_lines(now);
        self.lines.send(now, &mut self.core, &mut self.open);
        Ok(())
    }

    fn on_event(&mut self, now: Time, event: Event, history: &mut History) {
        match event {
            Event::Connect { link, address, engine } => {
                self.lines.open(seat_at(&address, engine), link, now + WELCOME_MAX);
            }
            Event::Close { link } => self.lines.close_link(link),
            Event::Ready => self.ready = true,
            Event::Renewed { standing, .. } => {
                self.guards[standing.shard as usize] = Some(Time(standing.until.0));
            }
            Event::Ended { id, .. } => {
                self.end_holds(now, history);
                self.memory.before = Some(id);
                self.ended_at = Some(now);
                self.messages.clear();
                self.guards = [None; SHARDS_MAX as usize];
            }
            Event::Unreached { .. } | Event::Left => {}
            Event::Subscribed { .. } | Event::Pushed { .. } | Event::Untold { .. } => {
                unreachable!("it subscribes to nothing")
            }
        }
    }

    /// A call came to its end. `saw`: what the frame said that ended it.
    pub(crate) fn settle(
        &mut self,
        now: Time,
        finished: Finished<'_, Want>,
        saw: Saw,
        history: &mut History,
        lent: &mut Lent,
    ) -> Result<Option<(Did, Saw)>, String> {
        let at = self.open.iter().position(|open| open.call == finished.call);
        let open = self.open.remove(at.ok_or("a call was finished twice")?);
        self.end_fill(open.call);
        self.on_ruled(now, &open, &finished.outcome);
        self.on_list(now, &open, &finished.outcome, &mut history.cells);
        let saw = match finished.outcome {
            Outcome::Done { standing, .. } => {
                if let Some(standing) = standing {
                    self.guards[standing.shard as usize] = Some(Time(standing.until.0));
                }
                saw
            }
            // While the cluster is upgraded. Nothing was done: there is nothing to write down.
            Outcome::Refused { code: Code::UnknownKind | Code::LevelTooLow, .. } => {
                history.too_new += 1;
                self.mark_converted(&open.did, None);
                // What can't be given back with a value is given back without one.
                if let Did::Release { lock, fence, leaves: true } = open.did {
                    let release = self.want(Did::Release { lock, fence, leaves: false });
                    self.submit(now, release);
                }
                return Ok(None);
            }
            Outcome::Refused { .. } => saw,
            Outcome::Failed(Failure::Unknown(_)) => Saw::Unknown,
            // It was certainly not done, so nobody may see that it was.
            Outcome::Failed(Failure::SessionLost(_) | Failure::Deadline { .. }) => {
                return Ok(None);
            }
            Outcome::Failed(failure) => {
                return Err(format!("client {}: {:?} failed: {failure:?}", self.id, open.did));
            }
        };
        self.finish(now, &open, saw, (lent, history));
        let (client, did, invoked) = (self.id, open.did, open.invoked);
        history.records.push(Record { client, did: did.clone(), invoked, replied: now, saw });
        Ok(Some((did, saw)))
    }

    /// Ends the session, with whatever it has.
    pub(crate) fn close(&mut self, now: Time) {
        self.core.renew_session(moment(now), SESSION);
    }

    pub(super) fn end_holds(&mut self, now: Time, history: &mut History) {
        self.give_all_back(now);
        while !self.holding.is_empty() {
            self.end_hold(now, 0, history);
        }
    }

    /// The time until which it believes that the session of a grant lasts.
    pub(super) fn guard_of(&self, held: &Held) -> Option<Time> {
        self.guards[held.shard as usize]
    }

    fn end_hold(&mut self, now: Time, at: usize, history: &mut History) {
        let held = self.holding.remove(at);
        let Held { lock, by, exclusive, weight, alone_until, handed_at, .. } = held;
        let guard = self.guard_of(&held).unwrap_or(held.from);
        let Held { fence, from, until, guards, .. } = held;
        let until = guards.iter().map(|guard| now.min(guard.lease)).fold(until, Time::max);
        let to = until.min(guard).min(handed_at);
        let alone = Hold { client: self.id, by, lock, exclusive, weight, fence, from, to };
        if exclusive && alone_until < to {
            history.holds.push(Hold { exclusive: false, from: alone_until, ..alone.clone() });
        }
        history.holds.push(Hold { to: to.min(alone_until), ..alone });
    }

    /// Whether it holds a lock, or may hold it once what it or its core asked for is answered.
    pub(crate) fn may_hold(&self, lock: u8) -> bool {
        let concerns = |ask: &Want| match ask.did {
            Did::Acquire { lock: of, .. }
            | Did::Resume { lock: of, .. }
            | Did::Convert { lock: of, .. }
            | Did::Release { lock: of, .. } => of == lock,
            _ => false,
        };
        self.holding.iter().any(|held| held.lock == lock)
            || self.gathers.as_ref().is_some_and(|gathers| gathers.holds(lock))
            || self.core.asks().any(concerns)
    }

    /// What an answer means for what the client does next.
    fn finish(
        &mut self,
        now: Time,
        open: &Open,
        saw: Saw,
        (lent, history): (&mut Lent, &mut History),
    ) {
        self.memory.on_answer(&open.did, saw);
        self.mark_converted(&open.did, None);
        if saw == Saw::Unknown {
            self.note_unknown(&open.did);
        }
        match (&open.did, saw) {
            (Did::Put { key, ttl_ms, .. }, Saw::Done { .. }) => {
                self.wrote = Some(*key);
                let expires = (now + Duration::from_millis(u64::from(*ttl_ms)), *key);
                self.expires = self.expires.or((*ttl_ms > 0).then_some(expires));
                self.read_back(now, *key);
            }
            (Did::Convert { exclusive, .. }, Saw::Done { token, .. }) => {
                self.on_converted(now, &open.did, *exclusive, token, history);
            }
            (Did::HandOver { lock, fence, .. }, Saw::Done { .. } | Saw::Unknown) => {
                let same = |held: &Held| (held.lock, held.fence) == (*lock, *fence);
                if let Some(at) = self.holding.iter().position(same) {
                    self.holding[at].handed_at = open.invoked;
                    self.end_hold(now, at, history);
                }
                // Perhaps it is still held.
                self.memory.doubts |= saw == Saw::Unknown;
            }
            // Nobody knows under which fence it goes on.
            (Did::Convert { .. }, Saw::Unknown) => self.memory.doubts = true,
            (
                Did::Acquire { lock, by, claim, .. } | Did::Resume { lock, by, claim, .. },
                Saw::Done { token, .. },
            ) => self.on_granted(now, open, (*lock, *by, claim), token, lent),
            (Did::Release { lock, fence, .. }, _) if !self.may_hold(*lock) => {
                self.memory.on_given_back(*lock, *fence);
            }
            // It may have been granted before it was given up, and then it is held.
            (Did::Acquire { .. }, Saw::Unknown) if open.given_up && open.tries > 1 => {
                self.memory.doubts = true;
            }
            (Did::Pop { queue, .. }, Saw::Message { id, delivery, .. }) => {
                let queue = *queue;
                if self.chance.u32(..8) == 0 {
                    return lent.deliveries.push((queue, id, delivery));
                }
                let keeps = self.chance.u32(..4) == 0;
                let until = if keeps { now + self.up_to(800) } else { now };
                self.messages.push(Kept { queue, id, delivery, until });
            }
            _ => {}
        }
    }

    /// It was granted a lock, perhaps once more.
    fn on_granted(
        &mut self,
        now: Time,
        open: &Open,
        (lock, by, claim): (u8, Transaction, &Claim),
        fence: u64,
        lent: &mut Lent,
    ) {
        // A split should often find a lock with the client that cannot follow it.
        let patience = if self.lines.is_fixed { 5 } else { 1 };
        let keeps = self.up_to(self.load.hold_millis_max * patience);
        let release_at = if open.given_up { now } else { now + keeps };
        // A leader's clock may be faster, and the lease began after it was asked for.
        let lease_ms = u64::from(claim.lease_ms);
        let lasts = Duration::from_micros(lease_ms * 1_000 * 19 / 20);
        let lease = if lease_ms == 0 { Time::MAX } else { open.invoked + lasts };
        let guard = Guard { lease, release_at };
        let held = self.holding.iter_mut().find(|held| (held.lock, held.fence) == (lock, fence));
        if let Some(held) = held {
            return held.guards.push(guard);
        }
        let lent = self.leave(lent, lock, fence, claim);
        let held = Held {
            lock,
            shard: open.did.shard(self.core.layout()),
            by: by.id,
            converts: false,
            exclusive: claim.exclusive,
            lent,
            weight: claim.weight,
            alone_until: Time::MAX,
            handed_at: Time::MAX,
            fence,
            from: now,
            until: Time(0),
            guards: vec![guard],
        };
        let alone = self.gather(open.call, held);
        self.holding.extend(alone);
    }

    /// What a conversion or a hand-over is of is being converted from now on, or not any more.
    fn mark_converted(&mut self, did: &Did, from: Option<Time>) {
        let (lock, fence, shares) = match *did {
            Did::Convert { lock, fence, exclusive, .. } => (lock, fence, !exclusive),
            Did::HandOver { lock, fence, .. } => (lock, fence, false),
            _ => return,
        };
        let held = self.holding.iter_mut().find(|held| (held.lock, held.fence) == (lock, fence));
        let Some(held) = held else { return };
        held.converts = from.is_some();
        if let Some(from) = from.filter(|_| shares) {
            held.alone_until = held.alone_until.min(from);
        }
        if let Did::HandOver { .. } = did {
            held.handed_at = from.unwrap_or(Time::MAX);
        }
    }

    /// It has alone what it shared, or shares what it had alone: another stretch begins.
    fn on_converted(
        &mut self,
        now: Time,
        did: &Did,
        exclusive: bool,
        token: u64,
        history: &mut History,
    ) {
        let Did::Convert { lock, fence, .. } = *did else { return };
        let same = |held: &Held| (held.lock, held.fence) == (lock, fence);
        let Some(at) = self.holding.iter().position(same) else { return };
        let Held { by, shard, .. } = self.holding[at];
        let guards = std::mem::take(&mut self.holding[at].guards);
        // It was held up to now, whatever guards there are.
        self.holding[at].until = guards.iter().map(|it| now.min(it.lease)).fold(Time(0), Time::max);
        self.end_hold(now, at, history);
        let (fence, from, until, converts) = (token, now, Time(0), false);
        let (alone_until, handed_at) = (Time::MAX, Time::MAX);
        #[rustfmt::skip]
        self.holding.push(Held { lock, shard, by, converts, exclusive, lent: false, weight: 0, alone_until, handed_at, fence, from, until, guards });
    }

    /// Counts an answer for the table of what was seen.
    pub(crate) fn count(&self, call: CallId, did: &Did, saw: Saw, cells: &mut Coverage) {
        cells.count(did, saw, self.left(call));
    }

    /// Whether its session surely lives in a shard.
    pub(crate) fn is_guarded(&self, now: Time, shard: u32) -> bool {
        let until = self.core.until(SESSION, shard);
        until.is_some_and(|until| until != Moment::MAX && moment(now) < until)
    }
}

/// How long a call waits for its answer before it is asked once more.
fn patience(did: &Did) -> Duration {
    match did {
        Did::Acquire { .. } | Did::Convert { .. } => PATIENCE * 3,
        Did::Pop { wait_ms, .. }
        | Did::Watch { wait_ms, .. }
        | Did::Changes { wait_ms, .. }
        | Did::Follow { wait_ms, .. } => PATIENCE + Duration::from_millis(u64::from(*wait_ms)),
        _ => PATIENCE,
    }
}
