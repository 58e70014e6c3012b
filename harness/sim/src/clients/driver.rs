//! One simulated client. It drives the real client core (`client::core`), and records its calls and
//! their results.
//!
//! The core handles the session, windows, retries, routing and heartbeats. The driver issues calls
//! ([`super::generator`]), injects faults (broken connections, pauses, wrong routes, duplicated
//! calls), and inspects every frame ([`super::connections`]).

use super::cancellation::Cancellations;
use super::connections::Connections;
use super::generator::Memory;
use super::handoff::Offers;
use super::inspection::Listing;
use super::lists::Lists;
use super::lock_sets::LockSet;
use super::near_cache::NearCache;
use super::requests::ClientRequest;
use super::splits::Following;
use super::watches::Watching;
use super::{Load, RESEND_AFTER, TwoLeaders};
use crate::checkers::history::History;
use crate::layout::{EngineId, FIXED_CLIENT, Layout, SHARDS_MAX, engine_at, initial_addresses};
use crate::workload::calls::{Action, Hold, KEYS, Record, Seen, Transaction, key_name};
use crate::workload::coverage::Coverage;
use client::core::{
    CallId, Caller, ConnectionError, Core, Event, Failure, Finished, Moment, Outcome, SessionKey,
    Settings, Submission,
};
use engine::ids::ConnId;
use engine::time::{Duration, Time};

use wire::Code;
use wire::random::Random;

/// The client core's key for a simulated client's only session.
pub(crate) const SESSION: SessionKey = SessionKey(0);
/// The timeout for a node's `Welcome` on a new connection.
pub(crate) const WELCOME_MAX: Duration = Duration::from_millis(300);
/// One of every `MISROUTES_ONE_IN` calls goes to a random node instead of the presumed leader.
const MISROUTES_ONE_IN: u32 = 4;
/// Of the calls that cannot acquire a lock or a message, 1 in this many has a deadline.
const DEADLINES_ONE_IN: u32 = 8;
/// The longest pause between a client's calls while it probes a shard that has both a deposed and a
/// new leader, in milliseconds.
const TWO_LEADERS_PAUSE_MILLIS_MAX: u64 = 4;

/// A call that has not finished.
pub(crate) struct Open {
    pub call: CallId,
    pub action: Action,
    pub invoked: Time,
    /// The time at which the call is sent again, to a random node.
    pub resend_at: Time,
    /// The number of attempts so far.
    pub tries: u32,
    /// The shard, session and sequence number of the call's last attempt.
    pub numbered: Option<(u32, [u8; 16], u64)>,
    /// True if this call was cancelled. The session's later calls then tell the shard that this
    /// call was answered, so the shard removes it from any wait queue.
    pub given_up: bool,
}

/// A lock that a simulated client currently holds.
pub(crate) struct Held {
    pub(crate) lock: u8,
    /// The shard that granted the lock.
    shard: u32,
    /// The id of the transaction that holds the lock.
    pub(crate) by: u64,
    /// True during a conversion or a handoff, when the fencing token may be about to change.
    pub(crate) converts: bool,
    pub(crate) exclusive: bool,
    /// True if the holder has put this grant in `Offers`, so that another client may take it over
    /// with `Action::Resume`. The holder does not upgrade or downgrade an offered grant.
    pub(crate) is_offered: bool,
    /// The number of permits, if the lock is a semaphore.
    pub(crate) weight: u32,
    /// The time at which the client requested a downgrade. From then on others may share the lock.
    shared_from: Time,
    /// The time at which the client requested a handoff. From then on the recipient may hold the
    /// lock.
    handed_at: Time,
    pub(crate) fence: u64,
    from: Time,
    /// The latest time until which the acquires already removed from `guards` certainly held the
    /// lock. Each held it until its release or the end of its lease, whichever came first.
    /// `end_hold` combines this time with the remaining `guards` to find the end of the hold.
    until: Time,
    /// The reentrant acquires under this fencing token. Each is released once.
    guards: Vec<Guard>,
}

/// One granted acquire. Reentrant acquires share a fencing token.
struct Guard {
    /// The earliest time at which this acquire's lease may expire.
    lease: Time,
    release_at: Time,
}

/// A delivered message that the client has yet to ack or nack.
pub(crate) struct Unacked {
    pub(crate) queue: u8,
    pub(crate) id: u64,
    pub(crate) delivery: u32,
    until: Time,
}

impl Held {
    /// Marks every acquire of this lock as due for release at `now`.
    pub(crate) fn release_from(&mut self, now: Time) {
        self.guards.iter_mut().for_each(|guard| guard.release_at = now);
    }
}

pub(crate) struct Client {
    pub(crate) id: u32,
    pub(crate) core: Core<ClientRequest>,
    pub(crate) conns: Connections,
    /// True once the client knows the topology.
    pub(crate) ready: bool,
    pub(crate) open: Vec<Open>,
    pub(crate) next_at: Time,
    pub(crate) holding: Vec<Held>,
    pub(crate) messages: Vec<Unacked>,
    pub(crate) memory: Memory,
    pub(crate) given_up: Cancellations,
    /// The client's current transactions.
    pub(crate) transactions: [Transaction; 2],
    pub(crate) transactions_begun: u64,
    /// The set of locks that the client is acquiring together, if any.
    pub(crate) lock_set: Option<LockSet>,
    /// The client's near cache, if it has one.
    pub(crate) near_cache: Option<NearCache>,
    /// The client's key watch, if it has one.
    pub(crate) watching: Option<Watching>,
    pub(super) lists: Lists,
    /// The listing that the client is reading page by page.
    pub(crate) reading: Option<Listing>,
    /// The time at which the previous session ended.
    ended_at: Option<Time>,
    /// For each shard, the time until which the session is guaranteed to be alive.
    guards: [Option<Time>; SHARDS_MAX as usize],

    pub(super) value_bytes_max: usize,
    /// The number of nodes in the cluster.
    nodes: u32,
    layout: Layout,
    pub(super) following: Following,
    pub(crate) load: Load,
    pub(crate) window: usize,
    pub(crate) asleep_until: Time,
    /// The end of a network partition. Until then the client keeps running, but its frames are held
    /// back.
    pub(crate) isolated_until: Time,
    /// The key of the last acknowledged put. While a shard has two leaders, the client reads it
    /// from the deposed one.
    pub(crate) wrote: Option<u8>,
    /// A key to read right after its TTL ends, and the time of that read. The log entry that
    /// expires the key may still be uncommitted then.
    expires: Option<(Time, u8)>,
    pub(crate) rng: Random,
}

/// Converts the simulation's global time to the client core's time type.
pub(crate) fn moment(time: Time) -> Moment {
    Moment(time.0)
}

impl Client {
    pub(crate) fn new(
        id: u32,
        value_bytes_max: usize,
        nodes: u32,
        layout: Layout,
        load: Load,
        mut rng: Random,
    ) -> Client {
        let settings = Settings {
            addresses: initial_addresses(),
            map: None,
            session_ttl: Duration::from_millis([2_000, 1_000, 2_000, 3_000][id as usize % 4]),
            ready_within: Duration::MAX,
            lanes: 1,
            sessions: 1,
            resume: None,
            seed: rng.id(),
        };
        let mut conns = Connections::new(id);
        conns.is_fixed = id == FIXED_CLIENT && layout.target > layout.shards;
        let mut core = Core::new(moment(Time(0)), settings);
        if id.is_multiple_of(2) {
            core.outlast_outages();
        }
        Client {
            id,
            core,
            conns,
            ready: false,
            open: Vec::new(),
            next_at: Time(0),
            holding: Vec::new(),
            messages: Vec::new(),
            memory: Memory::default(),
            given_up: Cancellations::default(),
            transactions: [Transaction::default(); 2],
            transactions_begun: 0,
            lock_set: None,
            near_cache: NearCache::of(id, load.hot_keys || load.evicts || load.owns),
            watching: Watching::of(id, load.watches),
            lists: Lists::default(),
            reading: None,
            ended_at: None,
            guards: [None; SHARDS_MAX as usize],

            value_bytes_max,
            nodes,
            layout,
            following: Following::NOTHING,
            load,
            window: 1 + id as usize % load.window_max,
            asleep_until: Time(0),
            isolated_until: Time(0),
            wrote: None,
            expires: None,
            rng,
        }
    }

    /// Creates the client that replaces this one after a restart, with new ids for its session and
    /// its near cache.
    pub(super) fn successor(&mut self) -> Client {
        let (nodes, layout, rng) = (self.nodes, self.layout, self.rng.fork());
        let mut next = Client::new(self.id, self.value_bytes_max, nodes, layout, self.load, rng);
        next.near_cache = self.near_cache.take().map(|_| NearCache::new(self.rng.id()));
        next.watching = next.watching.filter(|_| self.watching.is_some());
        next
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.open.is_empty()
            && self.lock_set.is_none()
            && self.holding.is_empty()
            && self.messages.is_empty()
            && self.core.calls() == 0
    }

    /// True if the client's window has room for another call. Long polls do not count.
    pub(crate) fn has_window_room(&self) -> bool {
        let waits = |open: &&Open| {
            matches!(
                open.action,
                Action::Watch { .. } | Action::Poll { .. } | Action::Changes { .. }
            )
        };
        let busy = self.open.iter().filter(|open| !waits(open));
        busy.count() < self.window
    }

    pub(crate) fn up_to(&mut self, millis: u64) -> Duration {
        Duration::from_millis(self.rng.u64(1..millis))
    }

    /// Runs the timers of the client and its core.
    pub(crate) fn tick(&mut self, now: Time) {
        self.close_timed_out(now);
        if self.core.wake_at() <= moment(now) {
            self.core.tick(moment(now));
        }
        for at in 0..self.open.len() {
            if now >= self.open[at].resend_at {
                self.resend(now, at);
            }
        }
        if let Some((_, key)) = self.expires.take_if(|(at, _)| *at <= now) {
            self.submit(now, self.request(Action::Get { key }));
        }
    }

    /// The time of the client's next timer or timeout.
    pub(crate) fn wake_at(&self) -> Time {
        let again = self.open.iter().map(|open| open.resend_at).min().unwrap_or(Time::MAX);
        let expires = self.expires.map_or(Time::MAX, |(at, _)| at);
        Time(self.core.wake_at().0).min(again).min(expires).min(self.conns.wake_at())
    }

    /// Resends an unanswered call to a random node. Both attempts may be answered.
    fn resend(&mut self, now: Time, at: usize) {
        let node = self.rng.u32(..self.nodes);
        let open = &mut self.open[at];
        open.resend_at = now + resend_after(&open.action);
        self.core.set_leader(moment(now), open.action.shard(self.core.layout()), node + 1);
        self.core.resend(moment(now), open.call);
    }

    /// Closes the connections whose handshake has timed out.
    fn close_timed_out(&mut self, now: Time) {
        while let Some(link) = self.conns.take_timed_out(now) {
            self.core.on_closed(moment(now), link, ConnectionError::io("no welcome"));
        }
    }

    /// Breaks all connections, which loses the frames in flight.
    pub(crate) fn disconnect(&mut self, now: Time) {
        for to in self.conns.all() {
            if let Some(link) = self.conns.close(to) {
                self.core.on_closed(moment(now), link, ConnectionError::io("it broke"));
            }
        }
    }

    /// Drops a connection that its engine has closed or lost.
    pub(crate) fn on_closed(&mut self, now: Time, at: EngineId, conn: ConnId) {
        self.conns.on_closed(moment(now), at, conn, &mut self.core);
    }

    /// Probes a shard with two leaders for stale reads: sends a get to the deposed leader, or a put
    /// to the new one. A client with an even id writes a key and then reads it. The other clients
    /// choose at random.
    pub(crate) fn ask_two_leaders(&mut self, now: Time, two_leaders: TwoLeaders, values: &mut u64) {
        self.next_at = now + self.up_to(TWO_LEADERS_PAUSE_MILLIS_MAX);
        let layout = self.core.layout();
        let in_shard = |key: &u8| layout.shard(&key_name(*key)) == two_leaders.shard;
        let keys: Vec<u8> = (0..KEYS).filter(in_shard).collect();
        let Some(key) = self.rng.choice(keys) else { return };
        *values += 1;
        let wrote = self.wrote.filter(in_shard);
        let (reads, key) = match (self.id.is_multiple_of(2), wrote) {
            (true, Some(key)) => (true, key),
            (true, None) => (false, key),
            (false, _) => (self.rng.bool(), key),
        };
        let action = if reads { Action::Get { key } } else { Action::put(key, *values) };
        let to = if reads { two_leaders.deposed } else { two_leaders.elected };
        self.core.set_leader(moment(now), two_leaders.shard, to + 1);
        let want = self.request(action);
        self.submit(now, want);
    }

    /// Returns a release, a handoff, an ack or a nack, if one is due.
    pub(crate) fn next_release(
        &mut self,
        now: Time,
        works: bool,
        offers: &Offers,
        history: &mut History,
    ) -> Option<ClientRequest> {
        let is_due = |guard: &Guard| now >= guard.release_at || !works;
        // Under a lock-heavy load, a transaction that waits for a lock keeps the locks that it
        // holds, so deadlocks persist. Under other loads it releases them when they are due, so a
        // deadlock may dissolve just as it is detected.
        let keeps = |held: &Held| self.load.lock_heavy && self.waits_in(held.by);
        let is_cut_off = works && self.following.keeps_locks(now);
        let free = |held: &Held| !held.converts && !keeps(held) && !is_cut_off;
        let due = |held: &Held| held.guards.iter().position(is_due).filter(|_| free(held));
        let due = self.holding.iter().enumerate().find_map(|(at, held)| Some((at, due(held)?)));
        if let Some((at, guard)) = due {
            if let Some(action) = self.hand_over(at, offers).filter(|_| works) {
                return Some(self.request(action));
            }
            let Held { lock, fence, exclusive, ref mut until, ref mut guards, .. } =
                self.holding[at];
            let Guard { lease, .. } = guards.remove(guard);
            *until = now.min(lease).max(*until);
            if guards.is_empty() {
                self.end_hold(now, at, history);
            }
            let leaves = exclusive && self.rng.u32(..4) == 0;
            return Some(self.request(Action::Release { lock, fence, leaves }));
        }
        let due = self.messages.iter().position(|kept| now >= kept.until || !works)?;
        let Unacked { queue, id, delivery, .. } = self.messages.remove(due);
        let back = works && self.rng.u32(..4) == 0;
        let delay_ms = if self.rng.u32(..3) == 0 { 0 } else { self.rng.u32(50..700) };
        Some(self.request(match back {
            true => Action::Nack { queue, id, delivery, delay_ms },
            false => Action::Ack { queue, id, delivery },
        }))
    }

    /// True if the transaction is waiting for a lock.
    fn waits_in(&self, transaction: u64) -> bool {
        let converts = |held: &Held| held.converts && held.by == transaction;
        let acquires =
            |open: &Open| matches!(open.action, Action::Acquire { by, .. } if by.id == transaction);
        transaction > 0 && (self.holding.iter().any(converts) || self.open.iter().any(acquires))
    }

    /// Builds the request for an action.
    pub(crate) fn request(&self, action: Action) -> ClientRequest {
        ClientRequest::new(action, self.value_bytes_max)
    }

    /// Makes a call, sometimes to a random node instead of the presumed leader.
    pub(crate) fn call(&mut self, now: Time, want: ClientRequest) {
        if self.rng.u32(..MISROUTES_ONE_IN) == 0 {
            let node = self.rng.u32(..self.nodes);
            self.core.set_leader(moment(now), want.action.shard(self.core.layout()), node + 1);
        }
        self.submit(now, want);
    }

    pub(crate) fn submit(&mut self, now: Time, want: ClientRequest) -> CallId {
        let action = want.action.clone();
        let limit = match action {
            Action::Put { .. }
            | Action::Get { .. }
            | Action::Batch { .. }
            | Action::Apply { .. }
            | Action::Fetch { .. }
            | Action::GetPaired { .. }
            | Action::Show { .. }
            | Action::History { .. }
            | Action::Watch { .. }
            | Action::Fill { .. }
            | Action::Read { .. }
            | Action::Own { .. }
            | Action::WriteBack { .. }
            | Action::Poll { .. }
            | Action::Changes { .. }
            | Action::List { .. }
            | Action::Delete { .. }
            | Action::Push { .. }
            | Action::Ack { .. }
            | Action::Nack { .. }
                if self.rng.u32(..DEADLINES_ONE_IN) == 0 =>
            {
                Duration::from_millis(self.rng.u64(20..2_500))
            }
            _ => Duration::MAX,
        };
        let order = Submission {
            ask: want,
            session: SESSION,
            shard: Some(action.shard(self.core.layout())),
            limit,
            bound: None,
            caller: Caller::Waits,
        };
        let resend_at = now + resend_after(&action);
        self.mark_converted(&action, Some(now));
        let call = self.core.submit(moment(now), order);
        self.note_fill(call, &action);
        let (tries, numbered, given_up) = (0, None, false);
        self.open.push(Open { call, action, invoked: now, resend_at, tries, numbered, given_up });
        call
    }

    /// Handles the core's events and finished calls, continues background work, and queues the
    /// outgoing frames.
    pub(crate) fn drain_core(
        &mut self,
        now: Time,
        history: &mut History,
        offers: &mut Offers,
    ) -> Result<(), String> {
        self.follow_layout(now, history);
        while let Some(event) = self.core.next_event() {
            self.on_event(now, event, history);
        }
        while let Some(finished) = self.core.next_finished() {
            self.on_finished(now, finished, Seen::Unknown, history, offers)?;
        }
        self.advance_lock_set(now, offers, &mut history.cells);
        self.poll_invalidations(now);
        self.write_back(now);
        self.watch_keys(now);
        self.conns.send(now, &mut self.core, &mut self.open);
        Ok(())
    }

    fn on_event(&mut self, now: Time, event: Event, history: &mut History) {
        match event {
            Event::Connect { link, address, engine } => {
                self.conns.open(engine_at(&address, engine), link, now + WELCOME_MAX);
            }
            Event::Close { link } => self.conns.close_link(link),
            Event::Ready => self.ready = true,
            Event::Renewed { standing, .. } => {
                self.guards[standing.shard as usize] = Some(Time(standing.until.0));
            }
            Event::Ended { id, .. } => {
                self.end_holds(now, history);
                self.memory.old_session = Some(id);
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

    /// Records a finished call. `seen` is the reply that finished it.
    pub(crate) fn on_finished(
        &mut self,
        now: Time,
        finished: Finished<'_, ClientRequest>,
        seen: Seen,
        history: &mut History,
        offers: &mut Offers,
    ) -> Result<Option<(Action, Seen)>, String> {
        let at = self.open.iter().position(|open| open.call == finished.call);
        let open = self.open.remove(at.ok_or("a call was finished twice")?);
        self.end_fill(open.call);
        self.on_policy_call(now, &open, &finished.outcome);
        self.on_list(now, &open, &finished.outcome, &mut history.cells);
        let seen = match finished.outcome {
            Outcome::Done { standing, .. } => {
                if let Some(standing) = standing {
                    self.guards[standing.shard as usize] = Some(Time(standing.until.0));
                }
                seen
            }
            // A node refuses a request that is too new for it, as happens during a rolling upgrade.
            // The call had no effect, so the history omits it.
            Outcome::Refused { code: Code::UnknownKind | Code::LevelTooLow, .. } => {
                history.too_new += 1;
                self.mark_converted(&open.action, None);
                // The cluster's feature level is too low to store a value in the lock, so release
                // without a value.
                if let Action::Release { lock, fence, leaves: true } = open.action {
                    let release = self.request(Action::Release { lock, fence, leaves: false });
                    self.submit(now, release);
                }
                return Ok(None);
            }
            Outcome::Refused { .. } => seen,
            Outcome::Failed(Failure::Unknown(_)) => Seen::Unknown,
            // The call certainly had no effect. The history omits it, so any visible effect fails a
            // check.
            Outcome::Failed(Failure::SessionLost(_) | Failure::Deadline { .. }) => {
                return Ok(None);
            }
            Outcome::Failed(failure) => {
                return Err(format!("client {}: {:?} failed: {failure:?}", self.id, open.action));
            }
        };
        self.finish(now, &open, seen, offers, history);
        let (client, action, invoked) = (self.id, open.action, open.invoked);
        history.records.push(Record {
            client,
            action: action.clone(),
            invoked,
            replied: now,
            seen,
        });
        Ok(Some((action, seen)))
    }

    /// Closes the session, which releases all its locks and deliveries.
    pub(crate) fn close(&mut self, now: Time) {
        self.core.renew_session(moment(now), SESSION);
    }

    pub(super) fn end_holds(&mut self, now: Time, history: &mut History) {
        self.release_lock_set(now);
        while !self.holding.is_empty() {
            self.end_hold(now, 0, history);
        }
    }

    /// Returns the time until which the client believes its session to be alive in the shard that
    /// granted `held`.
    pub(super) fn guard_of(&self, held: &Held) -> Option<Time> {
        self.guards[held.shard as usize]
    }

    fn end_hold(&mut self, now: Time, at: usize, history: &mut History) {
        let held = self.holding.remove(at);
        let Held { lock, by, exclusive, weight, shared_from, handed_at, .. } = held;
        let guard = self.guard_of(&held).unwrap_or(held.from);
        let Held { fence, from, until, guards, .. } = held;
        let until = guards.iter().map(|guard| now.min(guard.lease)).fold(until, Time::max);
        let to = until.min(guard).min(handed_at);
        let hold = Hold { client: self.id, by, lock, exclusive, weight, fence, from, to };
        if exclusive && shared_from < to {
            history.holds.push(Hold { exclusive: false, from: shared_from, ..hold.clone() });
        }
        history.holds.push(Hold { to: to.min(shared_from), ..hold });
    }

    /// True if the client holds the lock, or has a call for it in flight. That includes calls that
    /// the client core issued by itself.
    pub(crate) fn may_hold(&self, lock: u8) -> bool {
        let concerns = |ask: &ClientRequest| match ask.action {
            Action::Acquire { lock: of, .. }
            | Action::Resume { lock: of, .. }
            | Action::Convert { lock: of, .. }
            | Action::Release { lock: of, .. } => of == lock,
            _ => false,
        };
        self.holding.iter().any(|held| held.lock == lock)
            || self.lock_set.as_ref().is_some_and(|lock_set| lock_set.holds(lock))
            || self.core.open_requests().any(concerns)
    }

    /// Updates the client's locks, deliveries and plans after a reply.
    fn finish(
        &mut self,
        now: Time,
        open: &Open,
        seen: Seen,
        offers: &mut Offers,
        history: &mut History,
    ) {
        self.memory.on_answer(&open.action, seen);
        self.mark_converted(&open.action, None);
        if seen == Seen::Unknown {
            self.note_unknown(&open.action);
        }
        match (&open.action, seen) {
            (Action::Put { key, ttl_ms, .. }, Seen::Done { .. }) => {
                self.wrote = Some(*key);
                let expires = (now + Duration::from_millis(u64::from(*ttl_ms)), *key);
                self.expires = self.expires.or((*ttl_ms > 0).then_some(expires));
                self.read_back(now, *key);
            }
            (Action::Convert { exclusive, .. }, Seen::Done { token, .. }) => {
                self.on_converted(now, &open.action, *exclusive, token, history);
            }
            (Action::HandOver { lock, fence, .. }, Seen::Done { .. } | Seen::Unknown) => {
                let same = |held: &Held| (held.lock, held.fence) == (*lock, *fence);
                if let Some(at) = self.holding.iter().position(same) {
                    self.holding[at].handed_at = open.invoked;
                    self.end_hold(now, at, history);
                }
                // After an unknown outcome the lock may still be held, so close the session to free
                // it.
                self.memory.must_close |= seen == Seen::Unknown;
            }
            // The conversion may have replaced the fencing token. The client cannot release the
            // lock without the new token, so it closes the session to free the lock.
            (Action::Convert { .. }, Seen::Unknown) => self.memory.must_close = true,
            (Action::Acquire { .. } | Action::Resume { .. }, Seen::Done { token, .. }) => {
                self.on_granted(now, open, token, offers);
            }
            (Action::Release { lock, fence, .. }, _) if !self.may_hold(*lock) => {
                self.memory.on_released(*lock, *fence);
            }
            // An earlier attempt of this cancelled acquire may have been granted without the
            // client's knowledge. Close the session to free the lock.
            (Action::Acquire { .. }, Seen::Unknown) if open.given_up && open.tries > 1 => {
                self.memory.must_close = true;
            }
            (Action::Pop { queue, .. }, Seen::Message { id, delivery, .. }) => {
                let queue = *queue;
                if self.rng.u32(..8) == 0 {
                    return offers.deliveries.push((queue, id, delivery));
                }
                let keeps = self.rng.u32(..4) == 0;
                let until = if keeps { now + self.up_to(800) } else { now };
                self.messages.push(Unacked { queue, id, delivery, until });
            }
            _ => {}
        }
    }

    /// Records a grant, which may be reentrant.
    fn on_granted(&mut self, now: Time, open: &Open, fence: u64, offers: &mut Offers) {
        let (Action::Acquire { lock, by, ref claim, .. }
        | Action::Resume { lock, by, ref claim, .. }) = open.action
        else {
            unreachable!("only an acquire or a resume is granted")
        };
        // The client that imitates a release without shard splits holds locks longer, so that it
        // often holds one during a split.
        let factor = if self.conns.is_fixed { 5 } else { 1 };
        let keeps = self.up_to(self.load.hold_millis_max * factor);
        let release_at = if open.given_up { now } else { now + keeps };
        // Compute the lease's earliest expiry: count from the invocation, and allow for a leader's
        // clock that is 5 % fast.
        let lease_ms = u64::from(claim.lease_ms);
        let lasts = Duration::from_micros(lease_ms * 1_000 * 19 / 20);
        let lease = if lease_ms == 0 { Time::MAX } else { open.invoked + lasts };
        let guard = Guard { lease, release_at };
        let held = self.holding.iter_mut().find(|held| (held.lock, held.fence) == (lock, fence));
        if let Some(held) = held {
            return held.guards.push(guard);
        }
        let is_offered = self.offer_lock(offers, lock, fence, claim);
        let held = Held {
            lock,
            shard: open.action.shard(self.core.layout()),
            by: by.id,
            converts: false,
            exclusive: claim.exclusive,
            is_offered,
            weight: claim.weight,
            shared_from: Time::MAX,
            handed_at: Time::MAX,
            fence,
            from: now,
            until: Time(0),
            guards: vec![guard],
        };
        let single = self.add_to_lock_set(open.call, held);
        self.holding.extend(single);
    }

    /// Marks a lock as being converted or handed off since `from`. `None` clears the mark.
    fn mark_converted(&mut self, action: &Action, from: Option<Time>) {
        let (lock, fence, shares) = match *action {
            Action::Convert { lock, fence, exclusive, .. } => (lock, fence, !exclusive),
            Action::HandOver { lock, fence, .. } => (lock, fence, false),
            _ => return,
        };
        let held = self.holding.iter_mut().find(|held| (held.lock, held.fence) == (lock, fence));
        let Some(held) = held else { return };
        held.converts = from.is_some();
        if let Some(from) = from.filter(|_| shares) {
            held.shared_from = held.shared_from.min(from);
        }
        if let Action::HandOver { .. } = action {
            held.handed_at = from.unwrap_or(Time::MAX);
        }
    }

    /// Ends the current hold after an upgrade or a downgrade, and begins one in the new mode.
    fn on_converted(
        &mut self,
        now: Time,
        action: &Action,
        exclusive: bool,
        token: u64,
        history: &mut History,
    ) {
        let Action::Convert { lock, fence, .. } = *action else { return };
        let same = |held: &Held| (held.lock, held.fence) == (lock, fence);
        let Some(at) = self.holding.iter().position(same) else { return };
        let Held { by, shard, .. } = self.holding[at];
        let guards = std::mem::take(&mut self.holding[at].guards);
        // A conversion ends the hold under the old fencing token and starts a new hold. `end_hold`
        // normally computes the end time from `guards`, but they have been taken out for the new
        // hold. So compute that time here, in `until`.
        self.holding[at].until = guards.iter().map(|it| now.min(it.lease)).fold(Time(0), Time::max);
        self.end_hold(now, at, history);
        let (fence, from, until, converts) = (token, now, Time(0), false);
        let (shared_from, handed_at) = (Time::MAX, Time::MAX);
        #[rustfmt::skip]
        self.holding.push(Held { lock, shard, by, converts, exclusive, is_offered: false, weight: 0, shared_from, handed_at, fence, from, until, guards });
    }

    /// Counts a reply in the coverage table.
    pub(crate) fn count(&self, call: CallId, action: &Action, seen: Seen, cells: &mut Coverage) {
        cells.count(action, seen, self.cancellation_of(call));
    }

    /// True if the client can be certain that its session is still alive in `shard`.
    pub(crate) fn is_guarded(&self, now: Time, shard: u32) -> bool {
        let until = self.core.until(SESSION, shard);
        until.is_some_and(|until| until != Moment::MAX && moment(now) < until)
    }
}

/// The time after which an unanswered call is sent again.
fn resend_after(action: &Action) -> Duration {
    match action {
        Action::Acquire { .. } | Action::Convert { .. } => RESEND_AFTER * 3,
        Action::Pop { wait_ms, .. }
        | Action::Watch { wait_ms, .. }
        | Action::Changes { wait_ms, .. }
        | Action::Poll { wait_ms, .. } => RESEND_AFTER + Duration::from_millis(u64::from(*wait_ms)),
        _ => RESEND_AFTER,
    }
}
