//! A partition in the model: a single list of its messages, searched linearly. Times are in nanoseconds of the shard's clock.

use super::capacity::Room;
use crate::model::Id;
use crate::workload::topics::Place;
use engine::level::Level;
use std::collections::BTreeMap;
use std::rc::Rc;
use wire::message::QueueReceive;
use wire::queues::{Halt, MessageState, OnFailure, Policy, Standing, SubQueue, partition};

pub(crate) const NEVER: u64 = u64::MAX;

pub(crate) fn millis(ms: u32) -> u64 {
    u64::from(ms) * 1_000_000
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Ready,
    InFlight { session: Id, until: u64, is_alone: bool },
    Delayed { until: u64, blocks: bool },
}

#[derive(Clone)]
pub(crate) struct Message {
    pub id: u64,
    pub side: SubQueue,
    pub state: State,
    pub priority: u8,
    /// When it came to its side.
    pub came: u64,
    pub expires: u64,
    pub delivery: u32,
    pub failures: u32,
    pub is_suspect: bool,
    /// It is a dead letter because its time to live ran out.
    pub has_expired: bool,
    pub group: Vec<u8>,
    pub tag: Vec<u8>,
    /// The bytes of its `Body`.
    pub body: Rc<[u8]>,
}

#[derive(Clone, Default)]
pub(crate) struct Group {
    /// The lowest goes first.
    pub turn: u64,
    pub served: u8,
    pub weight: u8,
    pub flights: u32,
    pub is_unique: bool,
    /// The id that was pushed last.
    pub last: u64,
    /// What waits in it up to this id follows a dead letter.
    pub doomed: u64,
    pub rests_until: Option<u64>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Breaker {
    pub until: u64,
    pub is_open: bool,
    pub ended: u32,
    pub failed: u32,
}

#[derive(Clone)]
pub(crate) struct Schedule {
    pub number: u64,
    pub when: Vec<u8>,
    pub next_ms: u64,
    pub priority: u8,
    pub payload: Vec<u8>,
}

/// A receive, by its session and sequence.
pub(crate) type Receive = ((Id, u64), QueueReceive<'static>);

#[derive(Clone)]
pub(crate) struct Partition {
    pub place: Place,
    pub now: u64,
    pub level: Level,
    pub incarnation: u64,
    pub version: u64,
    /// It takes no message until a change of its topic has ended.
    pub is_held: bool,
    pub policy: Policy,
    /// Those of all sides, by id.
    pub messages: Vec<Message>,
    pub last_id: u64,
    pub groups: BTreeMap<Vec<u8>, Group>,
    /// The turn of the messages without a group, by priority.
    pub loose_turns: BTreeMap<u8, u64>,
    pub turns: u64,
    pub breaker: Breaker,
    /// By deduplication id: the message's id and key, and until when.
    pub seen: BTreeMap<Vec<u8>, (u64, Vec<u8>, u64)>,
    /// In their order, each with the end of its wait.
    pub waiters: Vec<(Receive, u64)>,
    pub schedule: Option<Schedule>,
    /// The reader's position, and until when it surely is known.
    pub position: (u64, u64),
    /// How many messages the namespace's quota leaves it, beside the other partitions of its shard.
    pub quota: u64,
    /// What the nodes' limits leave it.
    pub room: Room,
    /// Where the transitions go on.
    pub cursor: u64,
    /// The rows of those that were read and not judged yet.
    pub transitions: Vec<u8>,
}

impl Message {
    /// What it waits for, and until when.
    pub fn stage(&self) -> (MessageState, Option<u64>) {
        match self.state {
            State::Ready => (MessageState::Ready, None),
            State::InFlight { until, .. } => (MessageState::InFlight, Some(until)),
            State::Delayed { until, .. } => (MessageState::Delayed, Some(until)),
        }
    }

    pub fn is_in_flight(&self) -> bool {
        self.stage().0 == MessageState::InFlight
    }

    /// Whether later ones of its group wait for it.
    pub fn is_in_line(&self) -> bool {
        matches!(self.state, State::Ready | State::Delayed { blocks: true, .. })
    }

    pub fn matches(&self, group: &[u8], tag: &[u8]) -> bool {
        (group.is_empty() || self.group == group) && (tag.is_empty() || self.tag == tag)
    }
}

impl Partition {
    pub fn new(place: Place) -> Partition {
        Partition {
            place,
            now: 0,
            level: Level::OLDEST,
            incarnation: 0,
            version: 0,
            is_held: false,
            policy: Policy::PLAIN,
            messages: Vec::new(),
            last_id: 0,
            groups: BTreeMap::new(),
            loose_turns: BTreeMap::new(),
            turns: 0,
            breaker: Breaker::default(),
            seen: BTreeMap::new(),
            waiters: Vec::new(),
            schedule: None,
            position: (0, 0),
            quota: u64::MAX,
            room: Room::AMPLE,
            cursor: 0,
            transitions: Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.schedule.is_none()
    }

    pub fn on(&self, side: SubQueue) -> impl Iterator<Item = &Message> {
        self.messages.iter().filter(move |it| it.side == side)
    }

    pub fn of_group<'a>(&'a self, group: &'a [u8]) -> impl Iterator<Item = &'a Message> {
        self.on(SubQueue::Live).filter(move |it| !group.is_empty() && it.group == group)
    }

    pub fn find(&self, id: u64) -> Option<usize> {
        self.messages.iter().position(|it| it.id == id)
    }

    pub fn count(&self, stage: MessageState) -> u64 {
        self.on(SubQueue::Live).filter(|it| it.stage().0 == stage).count() as u64
    }

    pub fn bytes(&self) -> u64 {
        self.on(SubQueue::Live).map(|it| it.body.len() as u64).sum()
    }

    fn is_stray(&self, key: &[u8]) -> bool {
        !key.is_empty() && partition::of(key, self.policy.partitions) != self.place.1
    }

    pub fn has_moved(&self, key: &[u8]) -> bool {
        self.is_stray(key) && !self.groups_kept().any(|group| group == key)
    }

    /// A group stays while it has live messages or dead letters.
    fn groups_kept(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.messages.iter().filter(|it| it.side != SubQueue::Kept).map(|it| &it.group)
    }

    /// Whether the dead letters that expired, or the others, are at their limit.
    pub fn is_dead_full(&self, expired: bool) -> bool {
        let dead = self.on(SubQueue::Dead).filter(|it| it.has_expired == expired);
        dead.count() as u64 >= self.policy.dead_max
    }

    pub fn halt(&self) -> Halt {
        match () {
            () if self.policy.paused => Halt::Paused,
            () if self.breaker.is_open => Halt::Breaker,
            () if self.is_dead_full(false) => Halt::DeadFull,
            () => Halt::No,
        }
    }

    /// Delays and TTLs end earlier by so many nanoseconds.
    pub fn count_outage(&mut self, outage: u64) {
        for it in &mut self.messages {
            if it.expires != NEVER {
                it.expires = it.expires.saturating_sub(outage);
            }
            if let State::Delayed { until, .. } = &mut it.state {
                *until = until.saturating_sub(outage);
            }
        }
    }

    /// The state of a message that is ready after a delay from now.
    pub fn after(&self, delay_ms: u32) -> State {
        let blocks = self.policy.on_failure != OnFailure::Skip;
        if delay_ms == 0 {
            State::Ready
        } else {
            State::Delayed { until: self.now + millis(delay_ms), blocks }
        }
    }

    /// A message takes its place again. If its group was buried meanwhile, it is to follow.
    pub fn come_back(&mut self, at: usize, delay_ms: u32) {
        self.messages[at].state = self.after(delay_ms);
        let it = &self.messages[at];
        if let Some(group) = self.groups.get_mut(&it.group)
            && it.side == SubQueue::Live
            && it.id <= group.doomed
        {
            group.rests_until = Some(self.now);
        }
    }

    /// Appends a message. A new group begins at the end.
    pub fn append(&mut self, message: Message) -> Result<(), String> {
        hold!(message.id > self.last_id, "id {} does not rise", message.id);
        self.last_id = message.id;
        if message.side == SubQueue::Live && !message.group.is_empty() {
            self.turns += 1;
            let new = Group {
                turn: self.turns,
                weight: 1,
                flights: self.policy.group_flights,
                ..Group::default()
            };
            self.groups.entry(message.group.clone()).or_insert(new);
        }
        self.messages.push(message);
        Ok(())
    }

    /// A message goes to another side, under another id.
    pub fn shift(&mut self, at: usize, side: SubQueue, id: u64) -> Result<(), String> {
        let mut was = self.messages.remove(at);
        match side {
            SubQueue::Dead => {}
            SubQueue::Kept => (was.failures, was.group, was.tag) = (0, Vec::new(), Vec::new()),
            SubQueue::Live => (was.failures, was.has_expired) = (0, false),
        }
        self.append(Message {
            id,
            side,
            state: State::Ready,
            came: self.now,
            expires: match self.policy.ttl_ms {
                ms @ 1.. if side == SubQueue::Live => self.now + millis(ms),
                _ => NEVER,
            },
            delivery: 0,
            is_suspect: false,
            ..was
        })
    }

    /// Conservation: the machine has as many of everything.
    pub fn compare(&self, it: &Standing<'_>) -> Result<(), String> {
        let [ready, in_flight, delayed] =
            [MessageState::Ready, MessageState::InFlight, MessageState::Delayed]
                .map(|stage| self.count(stage));
        let [dead, kept] =
            [SubQueue::Dead, SubQueue::Kept].map(|side| self.on(side).count() as u64);
        let waiters =
            self.waiters.iter().filter(|((_, ask), _)| ask.side == SubQueue::Live).count() as u64;
        let ours = ([ready, in_flight, delayed, dead, kept, self.bytes(), waiters], self.halt());
        let theirs =
            ([it.ready, it.in_flight, it.delayed, it.dead, it.kept, it.bytes, it.waiters], it.halt);
        hold!(
            ours == theirs,
            "ready, in flight, delayed, dead, kept, bytes, waiters and halt are {theirs:?}, not {ours:?}"
        );
        hold!((it.version, it.policy) == (self.version, self.policy), "it has another policy");
        let mut keys = self.groups_kept().chain(self.seen.values().map(|(_, key, _)| key));
        hold!(
            it.has_strays || !keys.any(|key| self.is_stray(key)),
            "it has a stray, and does not say so"
        );
        Ok(())
    }
}
