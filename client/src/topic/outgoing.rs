//! A message that is to be sent.

use super::{Policy, Unique};
use crate::clock::millis;
use crate::queue::PRIORITY;
use std::time::{Duration, SystemTime};
use wire::Code;
use wire::limits::{HEADERS_BYTES_MAX, LABEL_BYTES_MAX, VALUE_BYTES_MAX};
use wire::queues::{Draft, Header, Row, partition};

/// A message that is to be sent. Text and bytes turn into one by themselves.
#[derive(Clone, Debug)]
#[must_use = "it is to be sent"]
pub struct Outgoing {
    payload: Vec<u8>,
    priority: u8,
    weight: u8,
    unique: Unique,
    delay: Duration,
    not_before: Option<SystemTime>,
    ttl: Duration,
    group: Vec<u8>,
    key: Vec<u8>,
    dedup: Vec<u8>,
    tag: Vec<u8>,
    headers: Vec<u8>,
}

impl<P: Into<Vec<u8>>> From<P> for Outgoing {
    fn from(payload: P) -> Outgoing {
        Outgoing::new(payload)
    }
}

impl Outgoing {
    /// One that says nothing but its payload. With its headers that has 1 MiB at most.
    pub fn new(payload: impl Into<Vec<u8>>) -> Outgoing {
        let (delay, not_before, ttl, group, key, dedup, tag, headers) = Default::default();
        Outgoing {
            payload: payload.into(),
            priority: PRIORITY,
            weight: 1,
            unique: Unique::No,
            delay,
            not_before,
            ttl,
            group,
            key,
            dedup,
            tag,
            headers,
        }
    }

    /// 0 is delivered first, 255 last, 128 by default.
    pub fn priority(mut self, priority: u8) -> Self {
        self.priority = priority;
        self
    }

    /// It is ready after so long, 30 days at most.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// It is not ready before then, by this machine's calendar.
    pub fn not_before(mut self, time: SystemTime) -> Self {
        self.not_before = Some(time);
        self
    }

    /// It may be delivered for so long after its delay; zero = as the policy says.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Adds a header.
    pub fn header(mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Header { name: name.as_ref(), value: value.as_ref() }.write(&mut self.headers);
        self
    }

    /// Messages of a group are delivered in their order. Groups take turns.
    pub fn group(mut self, group: impl Into<Vec<u8>>) -> Self {
        self.group = group.into();
        self
    }

    /// Its group has so many deliveries in each turn from now on; 1 by default.
    pub fn weight(mut self, weight: u8) -> Self {
        self.weight = weight;
        self
    }

    /// Messages of a key go to one partition until the topic grows. A group or a deduplication id is a key already.
    pub fn key(mut self, key: impl Into<Vec<u8>>) -> Self {
        self.key = key.into();
        self
    }

    /// Another message of this id and group is not queued within the policy's `dedup_ms`.
    /// Use an id for one group only: the groups of a partition share their ids.
    pub fn dedup(mut self, id: impl Into<Vec<u8>>) -> Self {
        self.dedup = id.into();
        self
    }

    /// Its deduplication id is its producer's id with a sequence.
    pub fn sequence(mut self, producer: impl AsRef<[u8]>, sequence: u64) -> Self {
        self.dedup = [producer.as_ref(), format!("\0{sequence}").as_bytes()].concat();
        self
    }

    /// What becomes of it beside a queued message of its group. It needs a group.
    pub fn unique(mut self, unique: Unique) -> Self {
        self.unique = unique;
        self
    }

    /// By this it is found, to be cancelled or changed.
    pub fn tag(mut self, tag: impl Into<Vec<u8>>) -> Self {
        self.tag = tag.into();
        self
    }

    pub(super) fn draft(&self) -> Draft<'_> {
        let Outgoing { payload, group, dedup, tag, headers, .. } = self;
        let Outgoing { priority, weight, unique, .. } = *self;
        let left = self.not_before.and_then(|time| time.duration_since(SystemTime::now()).ok());
        let (delay_ms, ttl_ms) =
            (millis(self.delay.max(left.unwrap_or_default())), millis(self.ttl));
        Draft { priority, weight, unique, delay_ms, ttl_ms, group, dedup, tag, headers, payload }
    }

    /// The partition that it is sent to first.
    pub(super) fn first(&self, policy: &Policy, turn: u64) -> u32 {
        match (self.draft().key(), &self.key[..]) {
            ([], []) => (turn % u64::from(policy.partitions)) as u32,
            ([], key) => partition::of(key, policy.partitions),
            (key, _) => partition::first(key, policy),
        }
    }

    /// What is wrong with it.
    pub(super) fn flaw(&self) -> Option<String> {
        let draft = self.draft();
        match draft.vet() {
            Ok(()) if self.key.is_empty() || draft.key().is_empty() => None,
            Ok(()) => {
                Some("its group or deduplication id picks its partition: leave the key out".into())
            }
            Err(Code::TooLarge) => Some(format!(
                "payload and headers have at most {VALUE_BYTES_MAX} bytes, headers {HEADERS_BYTES_MAX}, a group, id or tag {LABEL_BYTES_MAX}"
            )),
            Err(_) if self.weight == 0 => Some("a weight is 1 at least".into()),
            Err(_) if self.unique != Unique::No && self.group.is_empty() => {
                Some("a unique message needs a group".into())
            }
            Err(_) => Some("a delay or a time to live is 30 days at most".into()),
        }
    }
}
