//! The control messages that a topic's partition 0 sends to its other partitions, and the
//! invariants across partitions.

use super::partition::{Breaker, Partition};
use super::subscriptions::check_subscriptions;
use super::{TopicModel, partitions};
use crate::model::Model;
use crate::workload::topics::{Place, TOPICS};
use std::collections::BTreeMap;
use wire::bytes::Reader;
use wire::queues::{Policy, Row};

/// A control message for a partition. Its format is defined in
/// `engine/src/machine/queues/topics/control.rs`.
#[derive(Clone, Copy)]
pub(crate) enum Control {
    Reserve,
    Seal,
    Adopt {
        incarnation: u64,
        version: u64,
        policy: Policy,
    },
    Release,
    /// Not a message: a subscription's partition is created or gets new settings.
    Subscribe {
        incarnation: u64,
        version: u64,
        policy: Policy,
        drops_oldest: bool,
    },
}

impl Control {
    /// Decodes a cross-shard message. Returns `None` if the message is for partition 0, or for a
    /// topic outside the workload.
    pub fn read(message: &[u8]) -> Option<(Place, Control)> {
        let from = &mut Reader::new(message);
        let (kind, topic, number) = (from.u8().ok()?, <&[u8]>::read(from).ok()?, from.u32().ok()?);
        let order = match kind {
            0x81 => Control::Reserve,
            0x82 => Control::Seal,
            0x83 | 0x87 => Control::Adopt {
                incarnation: from.u64().ok()?,
                version: from.u64().ok()?,
                policy: Policy::read(from).ok()?,
            },
            0x84 => Control::Release,
            _ => return None,
        };
        Some((Place(TOPICS.iter().position(|it| *it == topic)?, number), order))
    }
}

impl Partition {
    pub fn apply_control(&mut self, order: Control) -> Result<(), String> {
        match order {
            Control::Reserve => hold!(self.version == 0, "a partition is reserved that exists"),
            Control::Seal => hold!(self.version > 0, "a partition is sealed that does not exist"),
            Control::Adopt { incarnation, version, policy } => {
                hold!(self.version > 0 || self.is_held, "a partition is created without a vote");
                hold!(version >= self.version, "its version falls");
                if self.version == 0 {
                    self.fan.created = version;
                }
                self.take_policy(incarnation, version, policy);
            }
            Control::Subscribe { incarnation, version, policy, drops_oldest } => {
                self.subscriber.get_or_insert_default().drops_oldest = drops_oldest;
                self.take_policy(incarnation, version, policy);
            }
            Control::Release => {
                hold!(self.is_empty(), "a partition is released that has messages");
                self.end_topic();
            }
        }

        let is_refused = matches!(order, Control::Reserve) && self.room.is_short();
        if !is_refused {
            self.is_held = matches!(order, Control::Reserve | Control::Seal) && self.is_empty();
        }
        Ok(())
    }

    pub fn take_policy(&mut self, incarnation: u64, version: u64, policy: Policy) {
        (self.incarnation, self.version, self.policy) = (incarnation, version, policy);
        if policy.breaker_percent == 0 {
            self.breaker = Breaker::default();
        }
    }

    /// Resets the partition after its topic is deleted, including its deduplication ids and the
    /// reader's position.
    pub fn end_topic(&mut self) {
        self.take_policy(0, 0, Policy::PLAIN);
        self.seen.clear();
        self.position = (0, 0);
        self.fan.end_topic();
    }
}

/// Checks that each topic is consistent across shards. All partitions that partition 0's policy
/// counts must exist, no other partition may have messages, and no message group may be in two
/// partitions.
pub fn check_topics(models: &[Model]) -> Result<(), String> {
    let used = partitions(models).filter(|it| it.version > 0 || it.is_held);
    let all: BTreeMap<Place, &Partition> = used.map(|it| (it.place, it)).collect();
    if all.is_empty() {
        return Ok(());
    }

    let is_idle = |it: &TopicModel| {
        it.shadow.topics_due().is_none()
            && !it.shadow.has_outbox_messages()
            && !it.shadow.is_paused()
    };
    check_subscriptions(&all, models.iter().all(|model| is_idle(&model.topics)))?;
    let mut groups = BTreeMap::new();
    for (place, it) in &all {
        let grouped = it.messages.iter().filter(|it| it.keeps_group());
        for group in grouped.map(|it| &it.group).filter(|it| !it.is_empty()) {
            let first = *groups.entry((place.topic().0, group)).or_insert(place.1);
            hold!(first == place.1, "two partitions have group {}", group.escape_ascii());
        }
    }
    for (&Place(topic, number), it) in all.iter().filter(|it| it.0.subscription().is_none()) {
        let name = || it.place.name().escape_ascii().to_string();
        let first = all.get(&Place(topic, 0)).filter(|first| {
            first.incarnation == it.incarnation && number < first.policy.partitions
        });
        hold!(first.is_some() || it.is_empty(), "{} has messages, and no topic has it", name());
        if let Some(first) = first {
            let is_same = it.version == first.version && it.policy == first.policy;
            hold!(is_same || it.version < first.version, "{} has a policy of its own", name());
        }
        if number == 0 {
            let has = |other| all.contains_key(&Place(topic, other));
            hold!((1..it.policy.partitions).all(has), "{} lacks a partition", name());
        }
    }
    Ok(())
}
