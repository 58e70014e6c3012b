//! Control messages: the cross-shard messages between a topic's coordinator (partition 0) and its
//! other partitions.
//!
//! ```text
//! message:  kind u8 | topic | partition index u32 | what the kind adds
//! reserve:  attempt u64                                  0x81, to a partition
//! seal:     attempt u64                                  0x82, to a partition
//! adopt:    incarnation u64 | version u64 | `Policy`     0x83, to a partition
//! release:                                               0x84, to a partition
//! vote:     attempt u64 | error code u16, or 0           0x85, to the coordinator
//! inquire:  incarnation u64 | empty u8 | `Policy`        0x86, to the coordinator
//! adopt:    as above | version of the subscriptions u64  0x87, to a partition of a topic that has had subscriptions
//! fetch:    incarnation u64 | after u64                  0x88, to the coordinator
//! changes:  incarnation u64 | a page of changes          0x89, to a partition (`subscriptions/sync.rs`)
//! ```

use super::{NEVER_SUBSCRIBED, NO_POLICY};
use crate::level::Level;
use alloc::vec::Vec;
use wire::Code;
use wire::bytes::{Put, Reader};
use wire::limits::PARTITIONS_MAX;
use wire::name;
use wire::queues::{Policy, Row, partition};

const RESERVE: u8 = 0x81;
const SEAL: u8 = 0x82;
const ADOPT: u8 = 0x83;
const RELEASE: u8 = 0x84;
const VOTE: u8 = 0x85;
const INQUIRE: u8 = 0x86;
const ADOPT_SUBSCRIBED: u8 = 0x87;
const FETCH: u8 = 0x88;
const CHANGES: u8 = 0x89;

/// A control message between a topic's coordinator (partition 0) and one of the topic's other
/// partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine) struct Control<'a> {
    pub(in crate::machine::queues) topic: &'a [u8],
    pub(in crate::machine::queues) partition_index: u32,
    pub(in crate::machine::queues) verb: Verb<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine::queues) enum Verb<'a> {
    /// Asks the receiver to reserve the new partition's name, unless another queue uses it.
    Reserve { attempt: u64 },
    /// Asks the partition to stop accepting messages before its deletion. It refuses if it has
    /// messages or schedules.
    Seal { attempt: u64 },
    /// Announces that the partition belongs to the topic, with this policy. If `Reserve` or `Seal`
    /// had blocked new messages, the partition accepts messages again. `subscriptions` is the
    /// version of the last change of the topic's subscriptions, or 0 if there was none.
    Adopt { incarnation: u64, version: u64, policy: Policy, subscriptions: u64 },
    /// Announces that the topic has no such partition. If `Reserve` or `Seal` had blocked new
    /// messages to the queue with that name, the queue accepts messages again.
    Release,
    /// The answer to `Reserve` or `Seal`.
    Vote { attempt: u64, refusal: Option<Code> },
    /// The partition asks whether it still belongs to its topic.
    Inquire { incarnation: u64, is_empty: bool, policy: Policy },
    /// The partition asks for the changes of the subscriptions after a version.
    Fetch { incarnation: u64, after: u64 },
    /// The answer to `Fetch`.
    Changes { incarnation: u64, page: &'a [u8] },
}

/// The feature level that a shard needs to accept a control message. `None` for any other
/// cross-shard message.
pub fn control_message_level(bytes: &[u8]) -> Option<Level> {
    match *bytes.first()? {
        RESERVE..=INQUIRE => Some(Level::TOPIC_INCARNATIONS),
        ADOPT_SUBSCRIBED..=CHANGES => Some(Level::SUBSCRIPTIONS),
        _ => None,
    }
}

impl<'a> Control<'a> {
    /// The name of the partition that the message is about.
    pub(in crate::machine::queues) fn partition(&self) -> Vec<u8> {
        partition::name(self.topic, self.partition_index)
    }

    fn is_for_coordinator(&self) -> bool {
        matches!(self.verb, Verb::Vote { .. } | Verb::Inquire { .. } | Verb::Fetch { .. })
    }

    /// The name of the partition that sends the message.
    pub(in crate::machine) fn sender(&self) -> Vec<u8> {
        if self.is_for_coordinator() { self.partition() } else { self.topic.to_vec() }
    }

    /// The name of the partition that the message goes to.
    pub(in crate::machine) fn receiver(&self) -> Vec<u8> {
        if self.is_for_coordinator() { self.topic.to_vec() } else { self.partition() }
    }

    /// The shard that the message is addressed to.
    pub(in crate::machine) fn shard(&self, shards: u32) -> u32 {
        name::shard(&self.receiver(), shards)
    }

    /// Encodes the message as its kind, its topic, its partition's index, and the fields of its
    /// verb.
    pub(in crate::machine) fn encode(&self) -> Vec<u8> {
        assert!(self.partition_index > 0, "partition 0 sends nothing to itself");

        // The first byte is the kind, which is filled in below.
        let mut out = alloc::vec![0];
        self.topic.write(&mut out);
        out.put_u32(self.partition_index);

        out[0] = match self.verb {
            Verb::Reserve { attempt } => {
                out.put_u64(attempt);
                RESERVE
            }
            Verb::Seal { attempt } => {
                out.put_u64(attempt);
                SEAL
            }
            Verb::Adopt { incarnation, version, policy, subscriptions } => {
                out.put_u64(incarnation);
                out.put_u64(version);
                policy.write(&mut out);
                // A topic that never had subscriptions uses the older kind, which a shard below
                // `Level::SUBSCRIPTIONS` accepts too.
                if subscriptions == NEVER_SUBSCRIBED {
                    ADOPT
                } else {
                    out.put_u64(subscriptions);
                    ADOPT_SUBSCRIBED
                }
            }
            Verb::Release => RELEASE,
            Verb::Vote { attempt, refusal } => {
                out.put_u64(attempt);
                out.put_u16(refusal.map_or(0, Code::number));
                VOTE
            }
            Verb::Inquire { incarnation, is_empty, policy } => {
                out.put_u64(incarnation);
                is_empty.write(&mut out);
                policy.write(&mut out);
                INQUIRE
            }
            Verb::Fetch { incarnation, after } => {
                out.put_u64(incarnation);
                out.put_u64(after);
                FETCH
            }
            Verb::Changes { incarnation, page } => {
                out.put_u64(incarnation);
                page.write(&mut out);
                CHANGES
            }
        };
        out
    }

    /// Returns `None` if the bytes are not a valid control message.
    pub(in crate::machine) fn decode(bytes: &'a [u8]) -> Option<Control<'a>> {
        let from = &mut Reader::new(bytes);
        let kind = from.u8().ok()?;
        let topic = <&[u8]>::read(from).ok()?;
        let partition_index = from.u32().ok()?;

        // A policy in a message must include the partition that the message is about.
        let read_policy = |from: &mut Reader<'_>| {
            Policy::read(from).ok().filter(|it| it.is_valid() && partition_index < it.partitions)
        };
        let verb = match kind {
            RESERVE => Verb::Reserve { attempt: from.u64().ok()? },
            SEAL => Verb::Seal { attempt: from.u64().ok()? },
            ADOPT | ADOPT_SUBSCRIBED => Verb::Adopt {
                incarnation: from.u64().ok()?,
                version: from.u64().ok().filter(|version| *version != NO_POLICY)?,
                policy: read_policy(from)?,
                subscriptions: if kind == ADOPT { NEVER_SUBSCRIBED } else { from.u64().ok()? },
            },
            FETCH => Verb::Fetch { incarnation: from.u64().ok()?, after: from.u64().ok()? },
            CHANGES => Verb::Changes { incarnation: from.u64().ok()?, page: Row::read(from).ok()? },
            RELEASE => Verb::Release,
            VOTE => Verb::Vote {
                attempt: from.u64().ok()?,
                refusal: Code::from_number(from.u16().ok()?),
            },
            INQUIRE => Verb::Inquire {
                incarnation: from.u64().ok()?,
                is_empty: bool::read(from).ok()?,
                policy: read_policy(from)?,
            },
            _ => return None,
        };

        // One end of every message is the coordinator (partition 0), and the index names the other.
        if partition_index == 0 {
            return None;
        }

        // A partition's name is the topic's name plus the index, and must fit the length limit.
        let has_valid_name =
            name::is_valid(topic) && partition_index < partitions_max_for_name(topic);
        (has_valid_name && from.is_empty()).then_some(Control { topic, partition_index, verb })
    }
}

/// The maximum number of partitions for a topic with this name. A partition's name is the topic's
/// name plus the partition's index, and must not exceed the length limit. So a long topic name
/// leaves room for fewer digits.
pub(in crate::machine::queues) fn partitions_max_for_name(topic: &[u8]) -> u32 {
    let fits = |count: &u32| name::is_valid(&partition::name(topic, count - 1));
    [PARTITIONS_MAX, 100, 10].into_iter().find(fits).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_control_message_round_trips_and_a_truncated_one_is_rejected() {
        let policy = Policy::DEFAULT;
        for verb in [
            Verb::Reserve { attempt: 7 },
            Verb::Seal { attempt: 7 },
            Verb::Adopt { incarnation: 3, version: 9, policy, subscriptions: 0 },
            Verb::Adopt { incarnation: 3, version: 9, policy, subscriptions: 11 },
            Verb::Fetch { incarnation: 3, after: 9 },
            Verb::Changes { incarnation: 3, page: b"page" },
            Verb::Release,
            Verb::Vote { attempt: 7, refusal: None },
            Verb::Vote { attempt: 7, refusal: Some(Code::TopicInUse) },
            Verb::Inquire { incarnation: 3, is_empty: true, policy },
        ] {
            let message = Control { topic: b"mail", partition_index: 5, verb };
            let bytes = message.encode();
            assert!(control_message_level(&bytes).is_some());
            assert_eq!(Control::decode(&bytes), Some(message));
            assert!((0..bytes.len()).all(|end| Control::decode(&bytes[..end]).is_none()));
        }
    }

    #[test]
    fn a_long_name_leaves_room_for_fewer_partitions() {
        let counts =
            [508, 509, 510, 511].map(|length| partitions_max_for_name(&[b'n'; 511][..length]));
        assert_eq!(counts, [256, 100, 10, 1]);
    }
}
