//! A partition in the model: a single list of its messages, searched linearly. Times are in
//! nanoseconds of the shard's clock.

use super::capacity::Room;
use super::subscriptions::{Fan, Subscriber};
use crate::model::Id;
use crate::workload::topics::Place;
use engine::level::Level;
use std::collections::BTreeMap;
use std::rc::Rc;
use wire::message::QueueReceive;
use wire::queues::{Halt, MessageState, OnFailure, Policy, QueueState, SubQueue, partition};

pub(crate) const NEVER: u64 = u64::MAX;

pub(crate) fn millis(ms: u32) -> u64 {
    u64::from(ms) * 1_000_000
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Ready,
    InFlight { session: Id, until: u64, is_single: bool },
    Delayed { until: u64, blocks: bool },
}

#[derive(Clone)]
pub(crate) struct Message {
    pub id: u64,
    pub sub_queue: SubQueue,
    pub state: State,
    pub priority: u8,
    /// The time at which the message entered its sub-queue.
    pub entered_at: u64,
    pub expires: u64,
    pub delivery: u32,
    pub failures: u32,
    pub is_suspect: bool,
    /// True if the message was dead-lettered because its TTL expired.
    pub has_expired: bool,
    /// True for a backfill's copy whose group has moved to another partition, where its later
    /// messages go.
    pub is_detached: bool,
    pub group: Vec<u8>,
    pub tag: Vec<u8>,
    /// The message's encoded `Body`.
    pub body: Rc<[u8]>,
}

#[derive(Clone, Default)]
pub(crate) struct Group {
    /// The group's position in the round-robin order. The lowest is served first.
    pub rank: u64,
    pub served: u8,
    pub weight: u8,
    pub in_flight_max: u32,
    pub is_unique: bool,
    /// The id of the last message that was pushed to this group.
    pub last: u64,
    /// The group's queued messages up to this id must be dead-lettered, because another message of
    /// the group failed and was dead-lettered.
    pub dead_up_to: u64,
    pub paused_until: Option<u64>,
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

/// A receive request, with the session id and the sequence number of its call.
pub(crate) type Receive = ((Id, u64), QueueReceive<'static>);

#[derive(Clone)]
pub(crate) struct Partition {
    pub place: Place,
    pub now: u64,
    pub level: Level,
    pub incarnation: u64,
    pub version: u64,
    /// True while the topic is being changed. The partition accepts no messages during the change.
    pub is_held: bool,
    pub policy: Policy,
    /// The messages of all sub-queues, ordered by id.
    pub messages: Vec<Message>,
    pub last_id: u64,
    pub groups: BTreeMap<Vec<u8>, Group>,
    /// The round-robin position of the ungrouped messages, by priority.
    pub ungrouped_ranks: BTreeMap<u8, u64>,
    pub last_rank: u64,
    pub breaker: Breaker,
    /// For each deduplication id: the message's id and routing key, and the end of the
    /// deduplication window.
    pub seen: BTreeMap<Vec<u8>, (u64, Vec<u8>, u64)>,
    /// The waiting receives in arrival order, each with its deadline.
    pub waiters: Vec<(Receive, u64)>,
    pub schedule: Option<Schedule>,
    /// The reader's stored offset, and the time until which the partition is guaranteed to keep
    /// that offset.
    pub position: (u64, u64),
    /// The number of messages that the namespace's quota leaves for this partition and its
    /// subscriptions, after the shard's other partitions are counted. For a subscription, it is the
    /// whole quota.
    pub quota: u64,
    /// The capacity that is still available under the nodes' memory and disk limits.
    pub room: Room,
    /// The cursor for reading further transitions.
    pub cursor: u64,
    /// The encoded transitions that were read and are not checked yet.
    pub transitions: Vec<u8>,
    /// Set while this is a partition of a subscription.
    pub subscriber: Option<Subscriber>,
    /// The state that subscriptions add to a topic's partition.
    pub fan: Fan,
}

impl Message {
    /// The message's state, and the deadline of that state if it has one.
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

    /// True if the message blocks later messages of its group.
    pub fn blocks_group(&self) -> bool {
        matches!(self.state, State::Ready | State::Delayed { blocks: true, .. })
    }

    /// True if the message keeps its group in this partition when the topic grows.
    pub fn keeps_group(&self) -> bool {
        self.sub_queue != SubQueue::Kept && !self.is_detached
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
            ungrouped_ranks: BTreeMap::new(),
            last_rank: 0,
            breaker: Breaker::default(),
            seen: BTreeMap::new(),
            waiters: Vec::new(),
            schedule: None,
            position: (0, 0),
            quota: u64::MAX,
            room: Room::AMPLE,
            cursor: 0,
            transitions: Vec::new(),
            subscriber: None,
            fan: Fan::default(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.schedule.is_none()
            && self.fan.subscriptions.iter().all(Partition::is_empty)
    }

    pub fn on(&self, sub_queue: SubQueue) -> impl Iterator<Item = &Message> {
        self.messages.iter().filter(move |it| it.sub_queue == sub_queue)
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

    fn is_unmigrated(&self, key: &[u8]) -> bool {
        !key.is_empty() && partition::of(key, self.policy.partitions) != self.place.1
    }

    pub fn has_unmigrated_keys(&self) -> bool {
        let mut keys = self.groups_kept().chain(self.seen.values().map(|(_, key, _)| key));
        keys.any(|key| self.is_unmigrated(key))
    }

    pub fn has_moved(&self, key: &[u8]) -> bool {
        self.is_unmigrated(key) && !self.groups_kept().any(|group| group == key)
    }

    /// The message groups that remain in this partition, because a subscription has live messages
    /// or dead letters of them.
    fn groups_kept(&self) -> impl Iterator<Item = &Vec<u8>> {
        let all = [self].into_iter().chain(&self.fan.subscriptions).flat_map(|it| &it.messages);
        all.filter(|it| it.keeps_group()).map(|it| &it.group)
    }

    /// True if the number of dead letters whose `has_expired` equals `expired` has reached the
    /// policy's `dead_max`. Expired and failed messages are counted separately.
    pub fn is_dead_full(&self, expired: bool) -> bool {
        let dead = self.on(SubQueue::Dead).filter(|it| it.has_expired == expired);
        dead.count() as u64 >= self.policy.dead_max
    }

    pub fn halt(&self) -> Halt {
        match () {
            () if self.policy.paused || self.backfill().is_some() => Halt::Paused,
            () if self.breaker.is_open => Halt::Breaker,
            () if self.is_dead_full(false) => Halt::DeadFull,
            () => Halt::No,
        }
    }

    /// Extends the deliveries that have not timed out by `clock`, by a pause of `nanos`.
    pub fn count_pause(&mut self, clock: u64, nanos: u64) {
        for it in &mut self.messages {
            if let State::InFlight { until, .. } = &mut it.state
                && *until > clock
            {
                *until += nanos;
            }
        }
    }

    /// Moves the deadlines of delays and TTLs earlier by `outage` nanoseconds.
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

    /// Returns the state for a message that becomes ready `delay_ms` from now.
    pub fn after(&self, delay_ms: u32) -> State {
        let blocks = self.policy.on_failure != OnFailure::Skip;
        if delay_ms == 0 {
            State::Ready
        } else {
            State::Delayed { until: self.now + millis(delay_ms), blocks }
        }
    }

    /// Requeues a message. While it was in flight, another message of its group may have failed and
    /// set `dead_up_to`. If that id covers this message, the state machine must dead-letter it too.
    /// The group then gets a pause that expires immediately, so that `wake_group` runs and checks
    /// that the message was dead-lettered.
    pub fn requeue(&mut self, at: usize, delay_ms: u32) {
        self.messages[at].state = self.after(delay_ms);
        let it = &self.messages[at];
        if let Some(group) = self.groups.get_mut(&it.group)
            && it.sub_queue == SubQueue::Live
            && it.id <= group.dead_up_to
        {
            group.paused_until = Some(self.now);
        }
    }

    pub fn append(&mut self, message: Message) -> Result<(), String> {
        hold!(message.id > self.last_id, "id {} does not rise", message.id);
        self.last_id = message.id;
        if message.sub_queue == SubQueue::Live {
            self.add_group(&message.group);
        }
        self.messages.push(message);
        Ok(())
    }

    /// Puts a group at the end of the round-robin order, unless it exists or has no name.
    pub fn add_group(&mut self, name: &[u8]) {
        if name.is_empty() {
            return;
        }

        self.last_rank += 1;
        let new = Group {
            rank: self.last_rank,
            weight: 1,
            in_flight_max: self.policy.group_flights,
            ..Group::default()
        };
        self.groups.entry(name.to_vec()).or_insert(new);
    }

    /// Moves a message to another sub-queue, under a new id.
    pub fn move_to(&mut self, at: usize, sub_queue: SubQueue, id: u64) -> Result<(), String> {
        let mut was = self.messages.remove(at);
        match sub_queue {
            SubQueue::Dead => {}
            SubQueue::Kept => (was.failures, was.group, was.tag) = (0, Vec::new(), Vec::new()),
            SubQueue::Live => (was.failures, was.has_expired) = (0, false),
        }
        self.append(Message {
            id,
            sub_queue,
            state: State::Ready,
            entered_at: self.now,
            expires: match self.policy.ttl_ms {
                ms @ 1.. if sub_queue == SubQueue::Live => self.now + millis(ms),
                _ => NEVER,
            },
            delivery: 0,
            is_suspect: false,
            ..was
        })
    }

    /// Checks that the counts and the policy that the state machine reports match those of the
    /// model.
    pub fn compare(&self, it: &QueueState<'_>) -> Result<(), String> {
        let [ready, in_flight, delayed] =
            [MessageState::Ready, MessageState::InFlight, MessageState::Delayed]
                .map(|stage| self.count(stage));
        let [dead, kept] =
            [SubQueue::Dead, SubQueue::Kept].map(|sub_queue| self.on(sub_queue).count() as u64);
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
        Ok(())
    }
}
