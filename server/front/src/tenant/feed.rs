//! A tenant's *feed*: the messages of all channels that it may read, and its subscribers.
//!
//! A message is in the log of the shard in which it was published, so the feed polls every shard
//! while it has *members*: connections that subscribe, or are about to. Before a member changes its
//! subscriptions, the feed *catches up*: it asks all shards without waiting, and delivers what they
//! have. So the change takes effect between the messages that precede and follow it.
//!
//! # Invariants
//!
//! - A subscriber gets each message of its topics once, and those of one shard in order.
//! - If that is no longer certain, all subscribers are disconnected.

use super::batch::{Purpose, Watch};
use super::{Ask, Recipients};
use crate::driver::{Id, Topic};
use client_core::core::{
    self, CallId, Caller, Core, Failure, Moment, Outcome, SessionKey, Submission,
};
use resp::{Pattern, Reply, errors};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::Duration;
use wire::Code;
use wire::cache::read_changes;
use wire::layout::Layout;
use wire::message::{CacheChanges, ChannelWatch};

/// The longest wait of a poll, in milliseconds.
const POLL_MS: u32 = 10_000;
/// The maximum number of different patterns.
pub(crate) const PATTERNS_MAX: usize = 1_024;
/// The work after which a turn delivers nothing more. A step of matching a pattern counts as
/// 1, and so does a byte of a delivery.
const WORK_PER_TURN: usize = 1 << 20;
const WORK_PER_DELIVERY: usize = 256;

#[derive(Default)]
pub(crate) struct Feed {
    members: BTreeSet<Id>,
    channels: BTreeMap<Box<[u8]>, BTreeSet<Id>>,
    patterns: BTreeMap<Box<[u8]>, (Pattern, BTreeSet<Id>)>,

    /// The shards that it polls, and its state in each.
    layout: Option<Layout>,
    sources: Vec<Source>,
    /// The messages that are not delivered yet. No request is sent until they are.
    backlog: VecDeque<Message>,

    /// The members for which it catches up, and those that have asked since that began.
    catching_up: Vec<Id>,
    next_to_catch_up: Vec<Id>,
    /// The reason why a shard has not answered for the former.
    failure: Option<Reply>,
    /// True if [`Feed::serve`] has something to do.
    is_due: bool,
}

#[derive(Clone, Default)]
struct Source {
    /// The lowest number of a message that is still to come; 0 = unknown.
    cursor: u64,
    /// The request in flight that waits, and the one that does not.
    poll: Option<CallId>,
    catch_up: Option<CallId>,
}

struct Message {
    channel: Box<[u8]>,
    text: Box<[u8]>,
    /// The last pattern that it was matched with, if a turn has ended in its delivery.
    paused_after: Option<Box<[u8]>>,
}

impl Feed {
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.members.is_empty()
    }

    #[inline]
    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// True if [`Feed::serve`] should be called, in a cluster with these shards.
    #[inline]
    pub fn needs_service(&self, shards: Layout) -> bool {
        self.is_due || (!self.is_idle() && self.layout != Some(shards))
    }

    /// Makes a connection a member, and tells it when the feed has caught up.
    pub fn catch_up(&mut self, member: Id) {
        self.members.insert(member);
        self.next_to_catch_up.push(member);
        self.is_due = true;
    }

    /// Removes a member that has no subscription.
    pub fn leave(&mut self, member: Id) {
        self.members.remove(&member);
    }

    /// True if the limit allows subscriptions to all of these patterns.
    pub fn has_room_for<'p>(&self, patterns: impl Iterator<Item = &'p [u8]>) -> bool {
        let new = patterns.filter(|it| !self.patterns.contains_key(*it));
        self.patterns.len() + new.count() <= PATTERNS_MAX
    }

    pub fn subscribe(&mut self, member: Id, topic: &Topic) {
        let name = topic.name.clone();
        let subscribers = match topic.pattern() {
            Some(parsed) => &mut self.patterns.entry(name).or_insert((parsed, BTreeSet::new())).1,
            None => self.channels.entry(name).or_default(),
        };
        subscribers.insert(member);
    }

    pub fn unsubscribe(&mut self, member: Id, Topic { is_pattern, name }: &Topic) {
        let was_last = |all: &mut BTreeSet<Id>| all.remove(&member) && all.is_empty();
        if *is_pattern {
            if self.patterns.get_mut(name).is_some_and(|(_, all)| was_last(all)) {
                self.patterns.remove(name);
            }
        } else if self.channels.get_mut(name).is_some_and(was_last) {
            self.channels.remove(name);
        }
    }

    /// Delivers messages, and then sends the requests that are missing. `limit` is the time for
    /// which a shard may fail to answer.
    #[cold]
    pub fn serve(
        &mut self,
        now: Moment,
        core: &mut Core<Ask>,
        limit: Duration,
        connections: &mut impl Recipients,
    ) {
        // A new shard has the cursor of neither its parent nor the feed.
        let shards = core.shard_layout();
        if self.layout.is_some_and(|known| known != shards) {
            self.end(None, connections);
        }
        self.layout = Some(shards);
        self.sources.resize(shards.count() as usize, Source::default());

        self.deliver(connections);
        self.is_due = !self.backlog.is_empty();
        if self.is_due {
            return;
        }

        let has_caught_up = self.sources.iter().all(|it| it.catch_up.is_none());
        if has_caught_up {
            let result = self.failure.take().map_or(Ok(()), Err);
            let next = std::mem::take(&mut self.next_to_catch_up);
            for member in std::mem::replace(&mut self.catching_up, next) {
                connections.on_caught_up(member, result.clone());
            }
        }

        let must_catch_up = has_caught_up && !self.catching_up.is_empty();
        for (shard, source) in (0..).zip(&mut self.sources) {
            if source.poll.is_none() && self.members.is_empty() {
                source.cursor = 0;
            }

            let modulus = shards.range(shard).modulus;
            let watch = ChannelWatch { cursor: source.cursor, wait_ms: 0, modulus };
            if must_catch_up {
                source.catch_up = Some(submit(now, core, shard, watch, limit));
            }
            if source.poll.is_none() && source.cursor > 0 {
                let watch = ChannelWatch { wait_ms: POLL_MS, ..watch };
                source.poll = Some(submit(now, core, shard, watch, limit));
            }
        }
    }

    /// Takes the outcome of a request to `shard`, which asked for the messages from `cursor` on.
    pub fn on_finished(
        &mut self,
        (shard, cursor): (u32, u64),
        call: CallId,
        outcome: Outcome<'_>,
        connections: &mut impl Recipients,
    ) {
        let Some(source) = self.sources.get_mut(shard as usize) else { return };
        let was_catching_up = source.catch_up.take_if(|it| *it == call).is_some();
        if !was_catching_up && source.poll.take_if(|it| *it == call).is_none() {
            return;
        }
        self.is_due = true;

        match outcome {
            Outcome::Done {
                reply: core::Reply::Changes(CacheChanges { cursor, rows }), ..
            } => {
                // Both of a shard's requests may return a message.
                let all = read_changes(rows).expect("the core has checked them");
                let new = all.iter().filter(|it| it.number >= source.cursor);
                self.backlog.extend(new.map(|it| Message {
                    channel: it.key.into(),
                    text: it.value.into(),
                    paused_after: None,
                }));
                source.cursor = source.cursor.max(cursor);
            }
            Outcome::Failed(Failure::Deadline { .. } | Failure::Unknown(_)) => {
                if was_catching_up {
                    self.failure = Some(errors::OVERDUE);
                }
            }
            Outcome::Refused { code: Code::ChangesForgotten, .. } if cursor < source.cursor => {}
            Outcome::Refused { code: Code::ChangesForgotten, .. } => self.end(None, connections),
            Outcome::Refused { code, said, .. } => {
                self.end(Some(&errors::of_code(code, &said.to_string())), connections);
            }
            Outcome::Done { .. } | Outcome::Failed(_) => {
                self.end(Some(&errors::OVERDUE), connections)
            }
        }
    }

    /// Forgets all members and messages. `error` is for the members that have not subscribed yet,
    /// which otherwise try again.
    pub fn end(&mut self, error: Option<&Reply>, connections: &mut impl Recipients) {
        for member in std::mem::take(self).members {
            connections.on_feed_ended(member, error);
        }
    }

    fn deliver(&mut self, connections: &mut impl Recipients) {
        let mut work = 0;
        while let Some(Message { channel, text, paused_after }) = self.backlog.front_mut() {
            let mut send = |words: &[&[u8]], subscribers: &BTreeSet<Id>| {
                subscribers.iter().for_each(|it| connections.on_message(*it, words));
                subscribers.len() * (WORK_PER_DELIVERY + text.len())
            };

            if paused_after.is_none()
                && let Some(subscribers) = self.channels.get(channel)
            {
                work += send(&[b"message", channel, text], subscribers);
            }

            let from = paused_after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let patterns = self.patterns.range::<[u8], _>((from, Bound::Unbounded));
            for (name, (pattern, subscribers)) in patterns {
                let (is_match, steps) = pattern.matches_within(channel, usize::MAX);
                work += steps;
                if is_match {
                    work += send(&[b"pmessage", name, channel, text], subscribers);
                }
                if work >= WORK_PER_TURN {
                    *paused_after = Some(name.clone());
                    return;
                }
            }

            self.backlog.pop_front();
            if work >= WORK_PER_TURN {
                return;
            }
        }
    }
}

fn submit(
    now: Moment,
    core: &mut Core<Ask>,
    shard: u32,
    request: ChannelWatch,
    limit: Duration,
) -> CallId {
    let mut watch = Watch::new(Purpose::Feed(shard, request.cursor), request.wait_ms);
    request.encode(&mut watch.body);

    let submission = Submission {
        ask: Ask::watch(watch),
        session: SessionKey(0),
        shard: Some(shard),
        limit: limit + Duration::from_millis(request.wait_ms.into()),
        bound: None,
        caller: Caller::Waits,
    };
    core.submit(now, submission)
}
