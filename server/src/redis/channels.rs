//! The subscriptions of this node's connections, for the reply to `PUBLISH` and for `PUBSUB`.
//! Messages do not pass through here.

use super::login::Permit;
use bytes::Bytes;
use front::Topic;
use resp::{Pattern, Reply, errors};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The steps of matching patterns after which a count of receivers ignores further ones. It runs on
/// a data thread.
const MATCHING_STEPS_MAX: usize = 100_000;

/// The number of subscribers of each channel and pattern.
#[derive(Default)]
pub struct Channels(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    channels: BTreeMap<Box<[u8]>, u32>,
    patterns: BTreeMap<Box<[u8]>, (Pattern, u32)>,
}

impl Channels {
    pub fn add(&self, topic: &Topic) {
        let name = topic.name.clone();
        match topic.pattern() {
            Some(pattern) => self.lock().patterns.entry(name).or_insert((pattern, 0)).1 += 1,
            None => *self.lock().channels.entry(name).or_default() += 1,
        }
    }

    pub fn remove(&self, Topic { is_pattern, name }: &Topic) {
        let Counts { channels, patterns } = &mut *self.lock();
        let was_last = |count: &mut u32| {
            *count -= 1;
            *count == 0
        };

        if *is_pattern {
            if patterns.get_mut(name).is_some_and(|(_, count)| was_last(count)) {
                patterns.remove(name);
            }
        } else if channels.get_mut(name).is_some_and(was_last) {
            channels.remove(name);
        }
    }

    /// The number of subscriptions to which a message on `channel` goes.
    pub fn count_receivers(&self, channel: &[u8]) -> u32 {
        let counts = self.lock();
        let mut receivers = counts.channels.get(channel).copied().unwrap_or(0);

        let mut steps_left = MATCHING_STEPS_MAX;
        for (pattern, count) in counts.patterns.values() {
            let (is_match, steps) = pattern.matches_within(channel, steps_left);
            receivers += if is_match { *count } else { 0 };
            let Some(left) = steps_left.checked_sub(steps + 1) else { break };
            steps_left = left;
        }
        receivers
    }

    /// Runs `PUBSUB`. A caller sees only the channels and patterns to which it could subscribe.
    pub fn command(&self, permit: &Permit, args: &[Bytes]) -> Result<Reply, Reply> {
        match (&args[0].to_ascii_lowercase()[..], &args[1..]) {
            (b"channels", rest @ ([] | [_])) => {
                let pattern = rest.first().map_or(Ok(Pattern::any()), |it| resp::pattern(it))?;
                let names = Vec::from_iter(self.lock().channels.keys().cloned());
                let shown = names.into_iter().filter(|it| permit.hears(it) && pattern.matches(it));
                Ok(Reply::Array(shown.map(Reply::bulk).collect()))
            }
            (b"numsub", names) => {
                let count = |name: &[u8]| self.lock().channels.get(name).copied();
                let pair = |name: &Bytes| {
                    let count = count(name).filter(|_| permit.hears(name)).unwrap_or(0);
                    [Reply::Bulk(name.clone()), Reply::Integer(count.into())]
                };
                Ok(Reply::Array(names.iter().flat_map(pair).collect()))
            }
            (b"numpat", []) => {
                let is_shown =
                    |(it, _): &&(Pattern, u32)| permit.hears(&Vec::from_iter(it.prefix()));
                Ok(Reply::Integer(self.lock().patterns.values().filter(is_shown).count() as i64))
            }
            (b"channels" | b"numpat", _) => Err(errors::SYNTAX),
            _ => Err(errors::subcommand("pubsub", &args[0])),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
