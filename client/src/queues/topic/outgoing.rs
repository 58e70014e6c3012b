//! A message to send, with its options.

use super::{Policy, Unique};
use crate::queues::PRIORITY;
use crate::runtime::clock::millis;
use std::time::{Duration, SystemTime};
use wire::Code;
use wire::limits::{HEADERS_BYTES_MAX, LABEL_BYTES_MAX, VALUE_BYTES_MAX};
use wire::queues::{Draft, Header, Row, partition};

/// A message to send, with its options. Strings and byte vectors convert into one automatically.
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
    /// Creates a message with default options. The payload and headers may total 1 MiB.
    pub fn new(payload: impl Into<Vec<u8>>) -> Outgoing {
        Outgoing {
            payload: payload.into(),
            priority: PRIORITY,
            weight: 1,
            unique: Unique::No,
            delay: Duration::ZERO,
            not_before: None,
            ttl: Duration::ZERO,
            group: Vec::new(),
            key: Vec::new(),
            dedup: Vec::new(),
            tag: Vec::new(),
            headers: Vec::new(),
        }
    }

    /// Sets the priority: 0 is delivered first and 255 last. The default is 128.
    pub fn priority(mut self, priority: u8) -> Self {
        self.priority = priority;
        self
    }

    /// Makes the message ready only after `delay`, at most 30 days.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Makes the message ready no earlier than `time`, by this host's wall clock.
    pub fn not_before(mut self, time: SystemTime) -> Self {
        self.not_before = Some(time);
        self
    }

    /// Sets the TTL, counted from the end of the delay. Zero selects the policy's default.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Adds a header.
    pub fn header(mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        Header { name: name.as_ref(), value: value.as_ref() }.write(&mut self.headers);
        self
    }

    /// Sets the message group. A group's messages are delivered in order, and groups take turns.
    pub fn group(mut self, group: impl Into<Vec<u8>>) -> Self {
        self.group = group.into();
        self
    }

    /// Sets the number of deliveries that the message's group gets per turn from now on. The
    /// default is 1.
    pub fn weight(mut self, weight: u8) -> Self {
        self.weight = weight;
        self
    }

    /// Sets the partition key. Messages with the same key go to one partition until the topic
    /// grows. A group or deduplication id already selects the partition, and cannot be combined
    /// with a key.
    pub fn key(mut self, key: impl Into<Vec<u8>>) -> Self {
        self.key = key.into();
        self
    }

    /// Sets the deduplication id. Within the policy's `dedup_ms`, another message with this id and
    /// group is not queued. Use each id with only one group: ids are compared per partition, so a
    /// message of another group would count as a duplicate if both groups are in the same
    /// partition.
    pub fn dedup(mut self, id: impl Into<Vec<u8>>) -> Self {
        self.dedup = id.into();
        self
    }

    /// Sets the deduplication id from a producer's id and a sequence number.
    pub fn sequence(mut self, producer: impl AsRef<[u8]>, sequence: u64) -> Self {
        self.dedup = [producer.as_ref(), format!("\0{sequence}").as_bytes()].concat();
        self
    }

    /// Sets what happens if the message's group already has a queued message. The message must have
    /// a group to use this option.
    pub fn unique(mut self, unique: Unique) -> Self {
        self.unique = unique;
        self
    }

    /// Sets a tag by which the message can be selected, for example to cancel or reschedule it.
    pub fn tag(mut self, tag: impl Into<Vec<u8>>) -> Self {
        self.tag = tag.into();
        self
    }

    pub(super) fn draft(&self) -> Draft<'_> {
        let Outgoing { payload, group, dedup, tag, headers, .. } = self;
        let Outgoing { priority, weight, unique, .. } = *self;
        let left = self.not_before.and_then(|time| time.duration_since(SystemTime::now()).ok());
        let delay_ms = millis(self.delay.max(left.unwrap_or_default()));
        let ttl_ms = millis(self.ttl);
        Draft { priority, weight, unique, delay_ms, ttl_ms, group, dedup, tag, headers, payload }
    }

    /// Returns the first partition to try for this message.
    pub(super) fn first(&self, policy: &Policy, rotation: u64) -> u32 {
        match (self.draft().key(), &self.key[..]) {
            ([], []) => (rotation % u64::from(policy.partitions)) as u32,
            ([], key) => partition::of(key, policy.partitions),
            (key, _) => partition::first(key, policy),
        }
    }

    /// Returns the reason why the message is invalid, or `None` if it is valid.
    pub(super) fn validation_error(&self) -> Option<String> {
        let draft = self.draft();
        match draft.validate() {
            Ok(()) if self.key.is_empty() || draft.key().is_empty() => None,
            Ok(()) => {
                Some("the message's group or deduplication id already selects its partition. Remove the key".into())
            }
            Err(Code::TooLarge) => Some(format!(
                "the message is too large. The limits are {VALUE_BYTES_MAX} bytes for payload and headers together, {HEADERS_BYTES_MAX} for headers, and {LABEL_BYTES_MAX} for a group, deduplication id or tag"
            )),
            Err(_) if self.weight == 0 => Some("the weight must be at least 1".into()),
            Err(_) if self.unique != Unique::No && self.group.is_empty() => {
                Some("a unique message needs a group".into())
            }
            Err(_) => Some("the delay and the TTL must each be at most 30 days".into()),
        }
    }
}
