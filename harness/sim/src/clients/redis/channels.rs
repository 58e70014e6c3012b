//! A publisher of numbered messages, and their subscribers.
//!
//! They check that:
//!
//! - A message arrives at most once, and only if it may have been published.
//! - No message arrives that was acknowledged before the subscription was asked for.
//! - Each message that was sent after a subscription began arrives before the reply to any
//!   `SUBSCRIBE` that follows its acknowledgement, unless the subscriber is disconnected.

use super::Shared;
use super::users::{Answer, User, encode};
use engine::time::{Duration, Time};
use std::collections::BTreeSet;
use wire::cache::redis::Epoch;

const CHANNEL: &str = "news";
/// The pattern that some subscribers use instead.
const PATTERN: &str = "ne?s*";
const PUBLISH: &str = "redis.call('incr', KEYS[1]) return redis.call('publish', ARGV[1], ARGV[2])";

/// The outcome of each message, by its number.
#[derive(Default)]
pub(super) struct Messages(Vec<Outcome>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Pending,
    Published,
    Refused,
    Unknown,
}

#[derive(Default)]
pub(super) struct Publisher {
    next_at: Time,
}

#[derive(Default)]
pub(super) struct Subscriber {
    uses_pattern: bool,
    /// The number of messages that had been answered when its pending `SUBSCRIBE` was sent.
    pending: Option<usize>,
    subscription: Option<Subscription>,
    next_at: Time,
    answered_at: Time,
}

struct Subscription {
    /// The first number that may arrive, and the first that must.
    may_from: usize,
    must_from: usize,
    received: BTreeSet<usize>,
}

impl Messages {
    fn count_answered(&self) -> usize {
        self.0.len() - usize::from(self.0.last() == Some(&Outcome::Pending))
    }
}

impl User for Publisher {
    fn send(&mut self, now: Time, shared: &mut Shared) -> Vec<u8> {
        let Messages(outcomes) = &mut shared.messages;
        if outcomes.last() == Some(&Outcome::Pending) || now < self.next_at || shared.rests {
            return Vec::new();
        }
        self.next_at = now + Duration::from_millis(shared.rng.u64(..60));

        let number = &outcomes.len().to_string();
        outcomes.push(Outcome::Pending);
        match shared.rng.bool() {
            true => encode(["PUBLISH", CHANNEL, number]),
            false => encode(["EVAL", PUBLISH, "1", "published", CHANNEL, number]),
        }
    }

    fn on_answer(
        &mut self,
        _: Time,
        _: Epoch,
        answer: Answer,
        shared: &mut Shared,
    ) -> Result<(), String> {
        *shared.messages.0.last_mut().ok_or("a reply has no command")? = match answer {
            Answer::Done(_) => Outcome::Published,
            Answer::NotApplied => Outcome::Refused,
            Answer::Unknown => Outcome::Unknown,
        };
        Ok(())
    }

    fn is_served(&self, _: Time) -> bool {
        true
    }
}

impl Subscriber {
    pub fn new(uses_pattern: bool) -> Subscriber {
        Subscriber { uses_pattern, ..Subscriber::default() }
    }

    fn on_message(&mut self, number: usize, shared: &mut Shared) -> Result<(), String> {
        let subscription = self.subscription.as_mut().ok_or("a message has no subscription")?;
        let outcome = shared.messages.0[number];
        let is_early = number < subscription.may_from && outcome == Outcome::Published;
        hold!(!is_early, "message {number} was published before its subscriber came");
        hold!(subscription.received.insert(number), "message {number} has arrived twice");

        shared.cells.add("message", if self.uses_pattern { "by pattern" } else { "by channel" });
        Ok(())
    }

    /// Checks the reply to a `SUBSCRIBE` that followed the answers to `answered` messages.
    fn on_subscribed(&mut self, answered: usize, shared: &Shared) -> Result<(), String> {
        let Messages(outcomes) = &shared.messages;
        let Subscription { must_from, received, .. } =
            self.subscription.get_or_insert_with(|| Subscription {
                may_from: answered,
                must_from: outcomes.len(),
                received: BTreeSet::new(),
            });

        let is_missed = |it: &usize| outcomes[*it] == Outcome::Published && !received.contains(it);
        let missed = (*must_from..answered).find(is_missed);
        hold!(missed.is_none(), "a subscriber has missed message {missed:?}");

        let refused = received.iter().find(|it| outcomes[**it] == Outcome::Refused);
        hold!(refused.is_none(), "message {refused:?} has arrived, although it was refused");
        Ok(())
    }
}

impl User for Subscriber {
    fn send(&mut self, now: Time, shared: &mut Shared) -> Vec<u8> {
        if self.pending.is_some() || now < self.next_at || shared.rests {
            return Vec::new();
        }
        self.next_at = now + Duration::from_millis(shared.rng.u64(..700));
        self.pending = Some(shared.messages.count_answered());
        encode(if self.uses_pattern { ["PSUBSCRIBE", PATTERN] } else { ["SUBSCRIBE", CHANNEL] })
    }

    fn on_answer(
        &mut self,
        now: Time,
        _: Epoch,
        answer: Answer,
        shared: &mut Shared,
    ) -> Result<(), String> {
        if let Answer::Done(text) = &answer
            && let Some((_, number)) = text.rsplit_once(' ').filter(|_| text.contains("message"))
        {
            return self.on_message(number.parse().expect("a message is a number"), shared);
        }

        let answered = self.pending.take().ok_or("a reply has no command")?;
        if !matches!(answer, Answer::Done(_)) {
            return Ok(());
        }
        self.answered_at = now;
        self.on_subscribed(answered, shared)
    }

    fn is_served(&self, since: Time) -> bool {
        self.answered_at > since
    }

    fn on_closed(&mut self, shared: &mut Shared) -> Result<(), String> {
        self.subscription.take().ok_or("the front has closed a connection that had no topic")?;
        self.pending = None;
        shared.cells.add("message", "subscriber disconnected");
        Ok(())
    }
}
