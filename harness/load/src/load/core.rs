//! The load generator's state: connections, sessions and slots. Each slot has one request in flight
//! at a time.

use super::batches::Batch;
use super::dataset::Dataset;
use super::keys::Keys;
use super::locks::{self, LockSet};
use super::names::{Names, subscription_queue};
use super::record::Record;
use super::slot::{RequestInputs, Slot, State, encode};
use super::{Access, LoadConfig, Owners, SessionId};
use crate::checks::{CacheCheck, CycleCheck, LockCheck, QueueCheck, Violations};
use crate::scenario::{Cycle, Scenario, Step};
use client::core::Window;
use std::collections::VecDeque;
use wire::Call;
use wire::limits::{WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX};
use wire::random::Random;

/// The initial capacity of the queue checker.
const MESSAGES_EXPECTED: usize = 4 << 20;
/// The number of requests in flight, over all connections, while keys are preloaded.
const FILL_SLOTS: usize = 512;
/// The maximum number of requests in flight per connection while keys are preloaded.
const FILL_DEPTH_MAX: usize = 64;
/// The sizes of a session's two *windows*. A window limits how far a new sequence number may be
/// ahead of the oldest unanswered call. The first is for ordinary calls, and the second for calls
/// that may wait for a lock.
const WINDOW_SIZES: [u64; 2] = [WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX];

/// The phase of a load generator run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// The keys are being preloaded.
    Fill,
    /// The load is prepared, and waits for its start time.
    Wait,
    /// The warm-up: requests are sent, but not measured.
    Warm,
    /// The phase in which results are recorded.
    Measure,
    /// No slot starts a new cycle. Slots release the locks and messages that they hold.
    WindDown,
}

/// One client's session in its shard.
pub(super) struct Session {
    pub id: SessionId,
    /// The session's windows of unanswered calls: first for ordinary calls, then for calls that
    /// wait.
    windows: [Window; 2],
    /// The send time of the last heartbeat or `SessionOpen` that the server confirmed. The session
    /// lives for at least one TTL from then. If the generator reconnects later than that, it treats
    /// the session as expired and opens a new one.
    pub alive_ns: u64,
    /// The send time of the last heartbeat that the server confirmed, if any. It is a violation if
    /// the server ends the session within one TTL of this time.
    pub promised_ns: Option<u64>,
}

/// The generator's state for one connection to a shard leader.
pub(super) struct Conn {
    /// The subset of lock, queue and key names that this connection uses. Lane `n` consists of the
    /// names that shard `n` will own after all planned splits.
    pub lane: u32,
    /// The shard that currently owns the names in `lane`.
    pub shard: u32,
    pub sessions: std::ops::Range<u32>,
    /// True if the socket is connected.
    pub up: bool,
    /// Encoded frames that have not been passed to the ring yet.
    pub out: Vec<u8>,
    pub dirty: bool,
    /// The received bytes of an incomplete frame.
    pub partial: Vec<u8>,
    /// The time of the last receive or reconnect.
    pub heard_ns: u64,
}

/// The load generator's state, without its I/O.
pub(super) struct Core {
    pub scenario: Scenario,
    pub cycle: Cycle,
    pub phase: Phase,
    pub open_loop: bool,
    pub now_ns: u64,
    /// The measured interval, in nanoseconds.
    pub measure_ns: std::ops::Range<u64>,
    pub conns: Vec<Conn>,
    pub sessions: Vec<Session>,
    /// The sessions that were replaced during the load, as (`Conn::lane`, session id). They are
    /// closed after the load, to release their locks and messages.
    pub ended: Vec<(u32, SessionId)>,
    pub session_ttl_ms: u32,
    pub slots: Vec<Slot>,
    /// The number of request slots per connection while keys are preloaded. After preloading, there
    /// are `depth` slots.
    pub fill_depth: usize,
    pub depth: usize,
    /// For each shard, the keys that have not been preloaded yet.
    pub unfilled: Vec<std::ops::Range<u32>>,
    pub locks: Names,
    /// The kind of owner (session or transaction) for locks that are not part of a lock set.
    pub owners: Owners,
    /// The note attached to every acquire: the host name and process id.
    pub note: Vec<u8>,
    /// Each slot's lock set. Empty if slots hold at most one lock.
    pub lock_sets: Vec<LockSet>,
    /// For each lock, the send time of its last release, in nanoseconds. Empty except in
    /// `locks-contended`.
    pub released_ns: Vec<u64>,
    /// The start time of the load, in milliseconds since the Unix epoch.
    pub epoch_ms: u64,
    /// For each lane, the plain queue or topic to which messages go.
    pub queues: Names,
    /// For each lane, the queue from which messages come: the plain queue, or the subscription.
    pub sources: Vec<Vec<u8>>,
    /// Each slot's message batch. Empty if the scenario sends no batches.
    pub batches: Vec<Batch>,
    pub dataset: Dataset,
    /// True if every key was written before this load, so that no read may miss.
    pub has_keys: bool,
    pub check_locks: LockCheck,
    pub check_cycles: CycleCheck,
    pub check_queue: QueueCheck,
    pub check_cache: CacheCheck,
    pub violations: Violations,
    pub record: Record,
    pub reconnects: u64,
    /// The number of successful requests in the current phase.
    pub ops: u64,
    /// The indexes of the connections that have unsent frames.
    pub dirty: Vec<u32>,
    /// The indexes of the connections to close, because their node no longer leads their shard.
    pub to_close: Vec<u32>,
    /// The slots whose requests were encoded since the last flush. The flush records their send
    /// time.
    pub fresh: Vec<u32>,
    /// The indexes of the slots that wait for room in their session's window, for a retry, or for
    /// the end of a pause.
    pub waiting: Vec<u32>,
    /// The indexes of the idle slots in which an open loop can start a request.
    pub free: VecDeque<u32>,
    pub random: Random,
}

impl Core {
    /// Creates the state with all slots idle and all connections down.
    pub fn new(config: &LoadConfig, access: &Access<'_>, shards: u32, run: u64) -> Core {
        let (scenario, prefix) = (config.scenario, access.prefix);
        let few = if scenario.has_few_names() { config.names as u32 } else { shards };
        let used = if scenario.is_paced() { 1 } else { shards.min(few) };
        let fill_depth = match scenario.preloads_keys() && !access.has_keys {
            true => (FILL_SLOTS / config.connections).clamp(1, FILL_DEPTH_MAX),
            false => 0,
        };
        let sessions_each = if scenario.waits() { config.depth } else { 1 };
        let keys = Keys::numbered(prefix, config.keys, shards).distributed(config.distribution());
        let dataset = Dataset::new(keys, run, config.payload_bytes);
        let queues = Names::queues(prefix, run, shards);
        let source = |lane| match scenario.uses_topics() {
            true => subscription_queue(queues.get(lane)),
            false => queues.get(lane).to_vec(),
        };
        let mut random = Random::new(config.seed ^ run);
        let sessions = (0..config.connections * sessions_each).map(|_| Session::new(&mut random));
        let mut core = Core {
            scenario,
            cycle: config.cycle(),
            phase: Phase::Warm,
            open_loop: config.rate.is_some(),
            now_ns: 0,
            measure_ns: u64::MAX..u64::MAX,
            conns: Vec::new(),
            sessions: sessions.collect(),
            ended: Vec::new(),
            session_ttl_ms: config.timeouts.session_ttl_ms,
            slots: Vec::new(),
            fill_depth,
            depth: config.depth,
            unfilled: (0..shards).map(|shard| dataset.keys.in_shard(shard)).collect(),
            locks: locks::names(config, prefix, shards, used),
            owners: config.owners,
            note: locks::note(),
            lock_sets: Vec::new(),
            released_ns: Vec::new(),
            epoch_ms: locks::since_1970_ms(),
            sources: (0..shards).map(source).collect(),
            queues,
            batches: Batch::all(config),
            check_locks: LockCheck::new(0, 0),
            check_cycles: CycleCheck::new(0),
            check_queue: QueueCheck::new(if scenario.pushes() { MESSAGES_EXPECTED } else { 0 }),
            check_cache: CacheCheck::new(dataset.keys.len()),
            dataset,
            has_keys: access.has_keys,
            violations: Violations::default(),
            record: Record::for_load(config),
            reconnects: 0,
            ops: 0,
            dirty: Vec::new(),
            to_close: Vec::new(),
            fresh: Vec::new(),
            waiting: Vec::new(),
            free: VecDeque::new(),
            random: random.fork(),
        };
        for number in 0..config.connections {
            core.add_connection(access, number, used, sessions_each);
        }
        core.prepare_locks();
        core
    }

    /// Adds a connection and its request slots, and assigns the connection to one of the first
    /// `used` shards.
    fn add_connection(
        &mut self,
        access: &Access<'_>,
        number: usize,
        used: u32,
        sessions_each: usize,
    ) {
        // In the deadlock scenario, assign connections to shards in pairs. The two slots that
        // deadlock are on adjacent connections, and need the same shard.
        let beside = if self.scenario == Scenario::Deadlock { 2 } else { 1 };
        let shard = access.part.lane((number / beside) as u32, used);
        let prefix = access.prefix;
        let first = (number * sessions_each) as u32;
        self.conns.push(Conn {
            lane: shard,
            shard,
            sessions: first..first + sessions_each as u32,
            up: false,
            out: Vec::new(),
            dirty: false,
            partial: Vec::new(),
            heard_ns: 0,
        });
        for at in 0..self.fill_depth.max(self.depth) {
            let session = first + if sessions_each > 1 { at as u32 } else { 0 };
            let lock = match self.scenario.waits() {
                true => 0,
                false => self.locks.add_in(&format!("{prefix}lock-{number}-{at}"), shard),
            };
            let step = self.cycle.first(self.random.draw());
            self.slots.push(Slot::new(number as u32, session, step, lock));
            self.draw_key(self.slots.len() as u32 - 1, shard);
        }
    }

    /// Sizes the per-lock tables and checkers, after all lock names have been created.
    fn prepare_locks(&mut self) {
        let (scenario, slots) = (self.scenario, self.slots.len());
        let shares = matches!(scenario, Scenario::LocksShared | Scenario::Semaphore);
        let sharers = if shares { slots } else { 0 };
        self.check_locks = LockCheck::new(self.locks.len(), sharers);
        if scenario == Scenario::LocksContended {
            self.released_ns = vec![0; self.locks.len()];
        }
        if scenario.locks_together() > 1 {
            self.lock_sets = vec![LockSet::default(); slots];
            self.check_cycles = CycleCheck::new(slots);
        }
        if scenario == Scenario::Deadlock {
            self.pair_up();
        }
    }

    /// Returns the indexes of a connection's slots that are active in the current phase.
    pub fn slots_of(&self, conn: usize) -> std::ops::Range<usize> {
        let each = self.slots.len() / self.conns.len();
        let active = if self.phase == Phase::Fill { self.fill_depth } else { self.depth };
        conn * each..conn * each + active
    }

    /// Returns a random number.
    pub fn draw(&mut self) -> u64 {
        self.random.draw()
    }

    /// Picks a random key for a slot's next step, and prefetches the key's name and checker state
    /// into the CPU cache.
    #[inline]
    fn draw_key(&mut self, index: u32, shard: u32) {
        let key = self.dataset.keys.draw(shard, &mut self.random);
        self.slots[index as usize].key_next = key;
        self.dataset.keys.touch(key);
        self.check_cache.prefetch(key);
    }

    /// Begins the slot's step, which was scheduled for `begun_ns`.
    pub fn begin(&mut self, index: u32, begun_ns: u64) {
        let slot = &mut self.slots[index as usize];
        assert!(slot.state == State::Idle, "a slot does one thing at a time");
        slot.previous_begun_ns = std::mem::replace(&mut slot.begun_ns, begun_ns);
        slot.started_ns = self.now_ns;
        slot.sent_ns = 0;
        slot.attempts = 0;
        slot.sequence = 0;
        match slot.step {
            Step::Acquire | Step::AcquireShared | Step::AcquirePermit | Step::Release
                if self.scenario.waits() =>
            {
                self.choose_lock(index);
            }
            Step::Push => slot.message = self.check_queue.new_message(),
            Step::Send => self.pack(index),
            Step::Put | Step::Get => {
                let keeps_key = slot.step == Step::Put && self.scenario.writes_what_it_read();
                let is_drawn = self.phase != Phase::Fill && !keeps_key;
                if is_drawn {
                    slot.key = slot.key_next;
                }
                slot.floor = self.check_cache.floor(slot.key);
                if slot.step == Step::Put {
                    slot.stamp = self.dataset.new_stamp();
                }
                if is_drawn {
                    let lane = self.conns[slot.conn as usize].lane;
                    self.draw_key(index, lane);
                }
            }
            _ => {}
        }
        self.take_sequence(index);
    }

    /// Sends the request of slot `index`. A write first takes a sequence number from its session.
    /// If that number would be too far ahead of the oldest unanswered call (`WINDOW_SIZES`), the
    /// slot waits in `waiting` instead.
    pub fn take_sequence(&mut self, index: u32) {
        let at = usize::from(self.uses_wait_window(self.slots[index as usize].step));
        let slot = &mut self.slots[index as usize];
        if slot.step.is_write() {
            let window = &mut self.sessions[slot.session as usize].windows[at];
            let Some(sequence) = window.take(index, WINDOW_SIZES[at]) else {
                slot.state = State::Parked;
                self.waiting.push(index);
                return;
            };
            slot.sequence = sequence;
        }
        self.send(index);
    }

    /// Encodes the slot's request into its connection's output buffer. If the connection is down,
    /// the request is sent after the reconnect.
    pub fn send(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        slot.state = State::Asked;
        slot.generation = slot.generation.wrapping_add(1);
        let conn = &mut self.conns[slot.conn as usize];
        if !conn.up {
            // Use the step's start as its send time, so that its latency includes the wait for the
            // reconnect.
            if slot.sent_ns == 0 {
                slot.sent_ns = slot.begun_ns.max(1);
            }
            return;
        }
        slot.attempts += 1;
        let session = &mut self.sessions[slot.session as usize];
        let mut inputs = RequestInputs {
            session: session.id,
            answered_below: session.window_of(slot.sequence).answered_below(),
            shard: conn.shard,
            locks: &self.locks,
            begun_ms: if self.owners == Owners::Watched { self.epoch_ms } else { 0 },
            note: &self.note,
            lock_set: self.lock_sets.get(index as usize),
            queue: self.queues.get(conn.lane),
            source: &self.sources[conn.lane as usize],
            batch: self.batches.get(index as usize),
            dataset: &mut self.dataset,
        };
        encode(slot, index, &mut inputs, &mut conn.out);
        self.fresh.push(index);
        if !std::mem::replace(&mut conn.dirty, true) {
            self.dirty.push(slot.conn);
        }
    }

    /// Records that all requests encoded since the previous call were sent at `now_ns`.
    #[inline]
    pub fn on_sent(&mut self, now_ns: u64) {
        for index in self.fresh.drain(..) {
            let slot = &mut self.slots[index as usize];
            if slot.step == Step::Release {
                // Tell the lock checker that the slot no longer holds the lock. Do so only now that
                // the release is sent, so that a conflicting grant before this point is still
                // reported.
                self.check_locks.given_up(slot.lock, index + 1);
            }
            if slot.sent_ns != 0 {
                continue;
            }
            slot.sent_ns = now_ns;
            if !self.open_loop {
                slot.begun_ns = now_ns;
            }
            if let (Step::Release, Some(at_ns)) =
                (slot.step, self.released_ns.get_mut(slot.lock as usize))
            {
                *at_ns = now_ns;
            }
        }
    }

    /// Starts or schedules the next step of an idle slot.
    pub fn proceed(&mut self, index: u32) {
        let slot = &self.slots[index as usize];
        match self.phase {
            Phase::Fill => self.fill(index),
            Phase::Wait => {}
            Phase::WindDown if slot.step.holds_nothing_before() => {}
            _ if self.open_loop && self.phase != Phase::WindDown => self.free.push_back(index),
            _ if self.scenario == Scenario::Deadlock => self.meet(index),
            _ if self.scenario.is_paced() => self.pace(index),
            _ => self.begin(index, self.now_ns),
        }
    }

    /// Preloads the next key of the connection's shard, if any is left.
    pub fn fill(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        let lane = self.conns[slot.conn as usize].lane;
        if let Some(key) = self.unfilled[lane as usize].next() {
            slot.key = key;
            slot.step = Step::Put;
            self.begin(index, self.now_ns);
        }
    }

    /// Resumes each slot in `waiting` that can now continue. Either its session can issue a
    /// sequence number again, or its retry delay or pause has ended.
    pub fn retry_waiting(&mut self) {
        let mut at = 0;
        while at < self.waiting.len() {
            let index = self.waiting[at];
            let slot = &self.slots[index as usize];
            let ready = match slot.state {
                State::Parked => {
                    let at = usize::from(self.uses_wait_window(slot.step));
                    self.sessions[slot.session as usize].windows[at].has_room(WINDOW_SIZES[at])
                }
                State::Later(at_ns) | State::Pauses(at_ns) => at_ns <= self.now_ns,
                State::Idle | State::Asked => true,
            };
            if !ready {
                at += 1;
                continue;
            }
            let state = slot.state;
            self.waiting.swap_remove(at);
            match state {
                State::Parked => self.take_sequence(index),
                State::Later(_) => self.send(index),
                State::Pauses(_) => {
                    self.slots[index as usize].state = State::Idle;
                    self.begin(index, self.now_ns);
                }
                State::Idle | State::Asked => {}
            }
        }
    }

    /// Returns the time at which the next waiting slot is due, in nanoseconds.
    pub fn waiting_until(&self) -> u64 {
        let due = |index: &u32| match self.slots[*index as usize].state {
            State::Later(at_ns) | State::Pauses(at_ns) => at_ns,
            _ => self.now_ns,
        };
        self.waiting.iter().map(due).min().unwrap_or(u64::MAX)
    }

    /// Returns true if every slot is idle.
    pub fn all_idle(&self) -> bool {
        self.slots.iter().all(|slot| slot.state == State::Idle)
    }
}

impl Session {
    fn new(random: &mut Random) -> Session {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&random.draw().to_le_bytes());
        id[8..].copy_from_slice(&random.draw().to_le_bytes());
        Session { id, windows: Session::windows(), alive_ns: 0, promised_ns: None }
    }

    fn windows() -> [Window; 2] {
        [Window::new(1), Window::new(Call::WAIT_WINDOW_START | 1)]
    }

    /// Returns the session's call window for the sequence number `sequence`.
    #[inline]
    pub fn window_of(&mut self, sequence: u64) -> &mut Window {
        &mut self.windows[usize::from(Call::is_in_wait_window(sequence))]
    }

    /// Replaces an ended session with a new one.
    pub fn renew(&mut self, first: u64, second: u64, now_ns: u64) {
        self.alive_ns = now_ns;
        self.promised_ns = None;
        self.id[..8].copy_from_slice(&first.to_le_bytes());
        self.id[8..].copy_from_slice(&second.to_le_bytes());
        self.windows = Session::windows();
    }
}
