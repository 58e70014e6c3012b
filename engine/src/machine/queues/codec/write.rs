//! Encodes single snapshot rows. The parent module describes their format.

use crate::level::Level;
use crate::machine::codec::{put_bytes, put_count};
use crate::machine::collections::slab::NIL;
use crate::machine::queues::bodies::BodyAt;
use crate::machine::queues::groups::MessageGroup;
use crate::machine::queues::labels::Memo;
use crate::machine::queues::messages::{MessageState, QueueMessage};
use crate::machine::queues::schedules::Scheduled;
use crate::machine::queues::topics::Partition;
use crate::machine::queues::topics::coordinator::{Change, ChangeKind, Phase};
use crate::machine::queues::topics::subscriptions::codec::{put_subscriber, put_subscribers};
use crate::machine::queues::{LabelKey, Queue, Queues};
use crate::machine::sessions::SessionRegistry;
use crate::machine::tenancy::Setter;
use alloc::vec::Vec;
use wire::bytes::Put;
use wire::queues::Row;

impl Queues {
    /// Encodes the *common* row: the state that belongs to no single queue. Returns `None` below
    /// `Level::TOPICS`, whose snapshots have no such row.
    pub(in crate::machine::queues) fn encode_common(
        &self,
        registry: &SessionRegistry,
    ) -> Option<Vec<u8>> {
        if !registry.rules().topics {
            return None;
        }

        let mut out = Vec::new();
        put_bytes(&mut out, &self.room.encode());
        out.put_u64(self.bodies.count);
        if registry.rules().page_salvage {
            out.put_u64(self.bodies.lost);
        }
        put_bytes(&mut out, &self.bodies.open.bytes);

        if registry.rules().topic_incarnations {
            put_count(&mut out, self.changes.len());
            for (topic, change) in &self.changes {
                put_change(&mut out, topic, change);
            }
        }

        // The quotas have no count, and fill the rest of the row.
        for row in &self.quotas {
            put_bytes(&mut out, &row.name);
            row.quota.write(&mut out);
            if registry.rules().quota_owners {
                let Setter(principal) = row.setter;
                out.put_u32(principal.0);
            }
            if registry.rules().totals {
                for allowance in [row.messages_allowed, row.bytes_allowed] {
                    out.put_u8(allowance.is_some().into());
                    out.put_u64(allowance.unwrap_or(0));
                }
            }
        }

        Some(out)
    }

    /// Writes a message's snapshot row in the format of a feature level. The row ends early if
    /// the message has no `MessageRow` or no extras, which a reader sees from the row's length. It
    /// names the queue by its slot, which the caller must replace by the queue's position among the
    /// snapshot's queues.
    pub(in crate::machine::queues) fn put_message(
        &self,
        out: &mut Vec<u8>,
        message: &QueueMessage,
        registry: &SessionRegistry,
        level: Level,
    ) {
        let handle = message.handle;
        let has_topics = level.rules().topics;
        assert!(has_topics || handle.body == BodyAt::INLINE, "older levels have no pages");

        out.put_u64(handle.id);
        out.put_u32(message.queue.0);
        out.put_u8(handle.priority());
        if has_topics {
            out.put_u64(handle.body.0);
            out.put_u32(handle.bytes());
            out.put_u64(handle.pushed.0);
            put_bytes(out, if handle.group == NIL { &[] } else { self.group_name(message) });
        }

        let Some(message_row) = message.message_row.map(|slot| &self.message_rows[slot]) else {
            return;
        };
        out.put_u32(message_row.delivery);
        put_state(out, message_row.state, registry, level);

        let Some(extras) = &message_row.extras else { return };
        put_bytes(out, &extras.inline);
        if has_topics {
            out.put_u64(message_row.expires().0);
            out.put_u32(extras.failures);
            out.put_u8(two_flags(extras.is_suspect, extras.keeps_group));
            put_bytes(out, &extras.history);
            put_bytes(out, &extras.tag);
            // Only a dead letter has this: the group to which it belonged before.
            put_bytes(out, &extras.group);
        }
    }
}

/// Writes a message's state in the format of a feature level.
#[inline]
fn put_state(out: &mut Vec<u8>, state: MessageState, registry: &SessionRegistry, level: Level) {
    let put_flag = |out: &mut Vec<u8>, flag: bool| {
        if level.rules().topics {
            out.put_u8(flag.into());
        }
    };

    out.put_u8(state.stage().number());
    match state {
        MessageState::Ready => {}
        MessageState::InFlight { session, deadline, is_sole } => {
            out.put(&registry.session_id(session).0);
            out.put_u64(deadline.0);
            put_flag(out, is_sole);
        }
        MessageState::Delayed { deadline, blocks_group } => {
            out.put_u64(deadline.0);
            put_flag(out, blocks_group);
        }
    }
}

/// Writes a queue's row in the format of a feature level. Only the row of a partition's live
/// sub-queue continues with the partition's fields.
pub(in crate::machine::queues) fn put_queue(out: &mut Vec<u8>, queue: &Queue, level: Level) {
    put_bytes(out, &queue.name);
    if !level.rules().topics {
        return;
    }

    out.put_u8(queue.side.number());
    put_count(out, queue.ungrouped_turns.len());
    for (priority, turn) in &queue.ungrouped_turns {
        out.put_u8(*priority);
        out.put_u64(*turn);
    }

    if level.rules().topic_incarnations {
        out.put_u8(queue.awaits_topic_change.into());
        out.put_u64(queue.memos_void_through);
    }
    if level.rules().subscriptions {
        put_subscribers(out, queue.subscribers.as_deref());
    }

    if let Some(partition) = &queue.partition {
        put_partition(out, partition, level);
    }
}

/// Writes the partition's fields in a queue's row.
fn put_partition(out: &mut Vec<u8>, partition: &Partition, level: Level) {
    out.put_u64(partition.number);
    out.put_u64(partition.version);
    out.put_u32(partition.index);
    partition.policy.write(out);

    out.put_u64(partition.breaker.period_end.0);
    out.put_u8(partition.breaker.is_open.into());
    out.put_u64(partition.breaker.deliveries);
    out.put_u64(partition.breaker.failures);

    out.put_u64(partition.unmigrated_keys.id_max);
    out.put_u64(partition.unmigrated_keys.dedup_ids_expire.0);
    out.put_u32(partition.dedup_ms_max);

    if level.rules().topic_incarnations {
        out.put_u64(partition.incarnation);
        out.put_u8(partition.is_managed.into());
        out.put_u64(partition.control_due.0);
    }
    if let Some(subscriber) = &partition.subscription {
        put_subscriber(out, subscriber);
    }
}

fn put_change(out: &mut Vec<u8>, topic: &[u8], change: &Change) {
    put_bytes(out, topic);
    out.put_u64(change.attempt);
    out.put_u8((change.kind == ChangeKind::Delete).into());
    out.put_u32(change.voters.start);
    out.put_u32(change.voters.end);

    let (phase, number) = match change.phase {
        Phase::Unsent => (0, 0),
        Phase::Voting { missing } => (1, missing),
        Phase::Refused(code) => (2, code.number().into()),
        Phase::Ended => (3, 0),
    };
    out.put_u8(phase);
    out.put_u32(number);
    out.put_u64(change.due.0);
}

fn two_flags(first: bool, second: bool) -> u8 {
    u8::from(first) | u8::from(second) << 1
}

pub(in crate::machine::queues) fn put_group(out: &mut Vec<u8>, group: &MessageGroup) {
    let state = &group.group_state;
    out.put_u64(state.number);
    out.put_u32(group.queue.0);
    put_bytes(out, group.name());

    out.put_u64(state.turn);
    out.put(&[state.weight, state.served_in_turn]);
    out.put_u32(state.in_flight_max);
    out.put_u8(two_flags(state.is_unique, state.is_detached));
    out.put_u64(state.last_pushed_id);
    out.put_u64(state.dead_letter_through);
    out.put_u64(state.paused_until.0);
}

pub(in crate::machine::queues) fn put_memo(out: &mut Vec<u8>, memo: &Memo) {
    out.put_u64(memo.number);
    out.put_u32(memo.queue.0);
    put_bytes(out, &memo.key[LabelKey::LABEL_AT - 1..]);
    out.put_u64(memo.id);
    out.put_u64(memo.until.0);
}

pub(in crate::machine::queues) fn put_schedule(out: &mut Vec<u8>, schedule: &Scheduled) {
    out.put_u64(schedule.number);
    out.put_u32(schedule.queue.0);
    out.put(&schedule.bytes);
}
