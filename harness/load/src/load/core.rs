//! The generator's state: connections, sessions, slots, and the requests that they make.

use super::keys::Keys;
use super::lines::Lines;
use super::locks::{self, Together};
use super::names::Names;
use super::parcels::Parcel;
use super::record::Record;
use super::slot::{Material, Slot, State, encode};
use super::{Access, LoadConfig, Owners, SessionId};
use crate::checks::{CacheCheck, CircleCheck, LockCheck, QueueCheck, Violations};
use crate::scenario::{Scenario, Step};
use client::core::Window;
use std::collections::VecDeque;
use wire::Call;
use wire::limits::{WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX};
use wire::random::Random;

/// Room for messages before the check's table grows.
const MESSAGES_EXPECTED: usize = 4 << 20;
/// Requests under way on all connections together while lines are written beforehand.
const FILL_SLOTS: usize = 512;
/// Of them on one connection, at most.
const FILL_DEPTH_MAX: usize = 64;
/// The sizes of a session's windows.
const WINDOW_SIZES: [u64; 2] = [WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX];

/// Where the load is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// Lines are written.
    Fill,
    /// The load runs and is not measured.
    Warm,
    /// The load is measured.
    Measure,
    /// No slot begins anew; those that hold something give it back.
    WindDown,
}

/// One client's session in its shard.
pub(super) struct Session {
    pub id: SessionId,
    /// The ordinary call window and the wait window.
    windows: [Window; 2],
    /// When its last known sign of life left: it lives for its time to live from here, and maybe no longer.
    pub alive_ns: u64,
    /// When the last heartbeat left whose answer promised a whole time to live.
    pub promised_ns: Option<u64>,
}

/// One connection.
pub(super) struct Conn {
    /// The shard that its names will have after all planned splits.
    pub lane: u32,
    /// The shard that they have now.
    pub shard: u32,
    pub sessions: std::ops::Range<u32>,
    /// Whether the socket stands.
    pub up: bool,
    /// What was encoded and not handed to the ring yet.
    pub out: Vec<u8>,
    pub dirty: bool,
    /// The part of a frame that arrived.
    pub partial: Vec<u8>,
    /// When something arrived last, or the socket stood again.
    pub heard_ns: u64,
}

/// Everything but the ring.
pub(super) struct Core {
    pub scenario: Scenario,
    pub phase: Phase,
    pub open_loop: bool,
    pub now_ns: u64,
    /// What is measured begins and ends here, in nanoseconds.
    pub measure_ns: std::ops::Range<u64>,
    pub conns: Vec<Conn>,
    pub sessions: Vec<Session>,
    /// Sessions that were given up, with their lane: what they hold is given back at the end.
    pub ended: Vec<(u32, SessionId)>,
    pub session_ttl_ms: u32,
    pub slots: Vec<Slot>,
    /// Slots of a connection while lines are written beforehand, and after that.
    pub fill_depth: usize,
    pub depth: usize,
    /// By shard: which of its lines were not written beforehand yet.
    pub unfilled: Vec<std::ops::Range<u32>>,
    pub locks: Names,
    /// Who owns what a slot takes by itself.
    pub owners: Owners,
    /// The note of every acquire.
    pub note: Vec<u8>,
    /// By slot: what it takes together; empty where each holds one lock at most.
    pub together: Vec<Together>,
    /// By lock: when its last release left, in nanoseconds; empty where nobody waits in line for one alone.
    pub released_ns: Vec<u64>,
    /// When the load began, in milliseconds since 1970.
    pub epoch_ms: u64,
    pub queues: Vec<Vec<u8>>,
    /// By slot: its messages; empty where none are sent together.
    pub parcels: Vec<Parcel>,
    pub lines: Lines,
    pub check_locks: LockCheck,
    pub check_circles: CircleCheck,
    pub check_queue: QueueCheck,
    pub check_cache: CacheCheck,
    pub violations: Violations,
    pub record: Record,
    pub reconnects: u64,
    /// Successes in this phase.
    pub ops: u64,
    /// Connections with something to send.
    pub dirty: Vec<u32>,
    /// Connections to close: their node does not lead any more.
    pub to_close: Vec<u32>,
    /// Slots that were encoded since the last flush: their time is taken there.
    pub fresh: Vec<u32>,
    /// Slots that are parked or sent again later.
    pub waiting: Vec<u32>,
    /// Open loop: slots that are free.
    pub free: VecDeque<u32>,
    pub chance: Random,
}

impl Core {
    /// Everything idle, all connections down.
    pub fn new(config: &LoadConfig, access: &Access<'_>, shards: u32, run: u64) -> Core {
        let (scenario, prefix) = (config.scenario, access.prefix);
        let few = if scenario.has_few_names() { config.names as u32 } else { shards };
        let used = if scenario.is_paced() { 1 } else { shards.min(few) };
        let fill_depth = match scenario.uses_lines() && !access.has_keys {
            true => (FILL_SLOTS / config.connections).clamp(1, FILL_DEPTH_MAX),
            false => 0,
        };
        let sessions_each = if scenario.waits() { config.depth } else { 1 };
        let keys = Keys::numbered(prefix, config.keys, shards);
        let lines = Lines::new(keys, run, config.payload_bytes);
        let queues = Names::queues(prefix, run, shards);
        let mut chance = Random::new(config.seed ^ run);
        let sessions = (0..config.connections * sessions_each).map(|_| Session::new(&mut chance));
        let mut core = Core {
            scenario,
            phase: Phase::Warm,
            open_loop: config.rate.is_some(),
            now_ns: 0,
            measure_ns: u64::MAX..u64::MAX,
            conns: Vec::new(),
            sessions: sessions.collect(),
            ended: Vec::new(),
            session_ttl_ms: config.patience.session_ttl_ms,
            slots: Vec::new(),
            fill_depth,
            depth: config.depth,
            unfilled: (0..shards).map(|shard| lines.keys.in_shard(shard)).collect(),
            locks: locks::names(config, prefix, shards, used),
            owners: config.owners,
            note: locks::note(),
            together: Vec::new(),
            released_ns: Vec::new(),
            epoch_ms: locks::since_1970_ms(),
            queues: (0..shards).map(|shard| queues.get(shard).to_vec()).collect(),
            parcels: Parcel::all(config),
            check_locks: LockCheck::new(0, 0),
            check_circles: CircleCheck::new(0),
            check_queue: QueueCheck::new(if scenario.pushes() { MESSAGES_EXPECTED } else { 0 }),
            check_cache: CacheCheck::new(lines.keys.len()),
            lines,
            violations: Violations::default(),
            record: Record::default(),
            reconnects: 0,
            ops: 0,
            dirty: Vec::new(),
            to_close: Vec::new(),
            fresh: Vec::new(),
            waiting: Vec::new(),
            free: VecDeque::new(),
            chance: chance.fork(),
        };
        for number in 0..config.connections {
            core.add_connection(prefix, number, used, sessions_each);
        }
        core.prepare_locks();
        core
    }

    /// Adds a connection to one of the first `used` shards, with its slots.
    fn add_connection(&mut self, prefix: &str, number: usize, used: u32, sessions_each: usize) {
        // The slots of a pair are on two connections, which speak to one shard.
        let beside = if self.scenario == Scenario::Deadlock { 2 } else { 1 };
        let shard = (number / beside) as u32 % used;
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
            let step = self.scenario.first(self.draw());
            self.slots.push(Slot::new(number as u32, session, step, lock));
            self.draw_line(self.slots.len() as u32 - 1, shard);
        }
    }

    /// Makes what is known of each lock, now that all have names.
    fn prepare_locks(&mut self) {
        let (scenario, slots) = (self.scenario, self.slots.len());
        let shares = matches!(scenario, Scenario::LocksShared | Scenario::Semaphore);
        let sharers = if shares { slots } else { 0 };
        self.check_locks = LockCheck::new(self.locks.len(), sharers);
        if scenario == Scenario::LocksContended {
            self.released_ns = vec![0; self.locks.len()];
        }
        if scenario.locks_together() > 1 {
            self.together = vec![Together::default(); slots];
            self.check_circles = CircleCheck::new(slots);
        }
        if scenario == Scenario::Deadlock {
            self.pair_up();
        }
    }

    /// The slots of a connection that take part in this phase.
    pub fn slots_of(&self, conn: usize) -> std::ops::Range<usize> {
        let each = self.slots.len() / self.conns.len();
        let active = if self.phase == Phase::Fill { self.fill_depth } else { self.depth };
        conn * each..conn * each + active
    }

    /// A number by chance.
    pub fn draw(&mut self) -> u64 {
        self.chance.draw()
    }

    /// Draws the line after the next one of a slot, and has memory fetch what is known of it.
    #[inline]
    fn draw_line(&mut self, index: u32, shard: u32) {
        let lines = self.lines.keys.in_shard(shard);
        assert!(!lines.is_empty(), "every shard in use has lines");
        let line = lines.start + self.chance.below(u64::from(lines.end - lines.start)) as u32;
        self.slots[index as usize].line_next = line;
        self.lines.keys.touch(line);
        self.check_cache.touch(line);
    }

    /// Begins the slot's step, which was to begin at `begun_ns`.
    pub fn begin(&mut self, index: u32, begun_ns: u64) {
        let slot = &mut self.slots[index as usize];
        assert!(slot.state == State::Idle, "a slot does one thing at a time");
        slot.begun_ns = begun_ns;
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
                let is_drawn = self.phase != Phase::Fill;
                if is_drawn {
                    slot.line = slot.line_next;
                }
                slot.floor = self.check_cache.floor(slot.line);
                if slot.step == Step::Put {
                    slot.stamp = self.lines.new_stamp();
                }
                if is_drawn {
                    let lane = self.conns[slot.conn as usize].lane;
                    self.draw_line(index, lane);
                }
            }
            _ => {}
        }
        self.take_sequence(index);
    }

    /// Takes the step's sequence and sends it, or parks it until the window has room.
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

    /// Encodes the slot's request onto its connection; when that is down, it is sent once it is up.
    pub fn send(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        slot.state = State::Asked;
        slot.generation = slot.generation.wrapping_add(1);
        let conn = &mut self.conns[slot.conn as usize];
        if !conn.up {
            // Its latency counts from here on, not from when the connection stands again.
            if slot.sent_ns == 0 {
                slot.sent_ns = slot.begun_ns.max(1);
            }
            return;
        }
        slot.attempts += 1;
        let session = &mut self.sessions[slot.session as usize];
        let mut material = Material {
            session: session.id,
            answered_below: session.window_of(slot.sequence).answered_below(),
            shard: conn.shard,
            locks: &self.locks,
            begun_ms: if self.owners == Owners::Watched { self.epoch_ms } else { 0 },
            note: &self.note,
            together: self.together.get(index as usize),
            queue: &self.queues[conn.lane as usize],
            parcel: self.parcels.get(index as usize),
            lines: &mut self.lines,
        };
        encode(slot, index, &mut material, &mut conn.out);
        self.fresh.push(index);
        if !std::mem::replace(&mut conn.dirty, true) {
            self.dirty.push(slot.conn);
        }
    }

    /// What was encoded since the last time has left at `now_ns`.
    #[inline]
    pub fn on_left(&mut self, now_ns: u64) {
        for index in self.fresh.drain(..) {
            let slot = &mut self.slots[index as usize];
            if slot.step == Step::Release {
                // From here on, and not before, another may be granted the lock.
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

    /// The slot is idle and did what it had to: what comes next?
    pub fn proceed(&mut self, index: u32) {
        let slot = &self.slots[index as usize];
        match self.phase {
            Phase::Fill => self.fill(index),
            Phase::WindDown if slot.step.is_rest() => {}
            _ if self.open_loop && self.phase != Phase::WindDown => self.free.push_back(index),
            _ if self.scenario == Scenario::Deadlock => self.meet(index),
            _ if self.scenario.is_paced() => self.pace(index),
            _ => self.begin(index, self.now_ns),
        }
    }

    /// Writes the next line of the connection's shard, if there is one left.
    pub fn fill(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        let lane = self.conns[slot.conn as usize].lane;
        if let Some(line) = self.unfilled[lane as usize].next() {
            slot.line = line;
            slot.step = Step::Put;
            self.begin(index, self.now_ns);
        }
    }

    /// Sends what was parked or put off, where it is time.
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

    /// When something that waits is due, in nanoseconds.
    pub fn waiting_until(&self) -> u64 {
        let due = |index: &u32| match self.slots[*index as usize].state {
            State::Later(at_ns) | State::Pauses(at_ns) => at_ns,
            _ => self.now_ns,
        };
        self.waiting.iter().map(due).min().unwrap_or(u64::MAX)
    }

    /// Whether no slot is busy.
    pub fn all_idle(&self) -> bool {
        self.slots.iter().all(|slot| slot.state == State::Idle)
    }
}

impl Session {
    fn new(chance: &mut Random) -> Session {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&chance.draw().to_le_bytes());
        id[8..].copy_from_slice(&chance.draw().to_le_bytes());
        Session { id, windows: Session::windows(), alive_ns: 0, promised_ns: None }
    }

    fn windows() -> [Window; 2] {
        [Window::new(1), Window::new(Call::WAIT_WINDOW_START | 1)]
    }

    /// Returns the window that `sequence` belongs to.
    #[inline]
    pub fn window_of(&mut self, sequence: u64) -> &mut Window {
        &mut self.windows[usize::from(Call::is_in_wait_window(sequence))]
    }

    /// Another session in its place: the old one ended.
    pub fn renew(&mut self, first: u64, second: u64, now_ns: u64) {
        self.alive_ns = now_ns;
        self.promised_ns = None;
        self.id[..8].copy_from_slice(&first.to_le_bytes());
        self.id[8..].copy_from_slice(&second.to_le_bytes());
        self.windows = Session::windows();
    }
}
