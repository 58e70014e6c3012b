//! Loads snapshot rows, and rebuilds the indexes, counts and timers that derive from them. The
//! parent module describes the rows' format.

use super::{QueueTable, RUN_MARKER};
use crate::machine::codec::{
    Corrupt, Part, RowReader, VERSION_CLAIMS, VERSION_OUTAGES, VERSION_SUBSCRIPTIONS,
    VERSION_TOPICS, VERSION_TOTALS,
};
use crate::machine::collections::slab::NIL;
use crate::machine::queues::bodies::BodyAt;
use crate::machine::queues::capacity::{QueueRoom, QuotaRow};
use crate::machine::queues::groups::GroupState;
use crate::machine::queues::labels::Memo;
use crate::machine::queues::messages::{MessageExtras, MessageHandle, MessageState, QueueMessage};
use crate::machine::queues::topics::coordinator::{Change, ChangeKind, Phase};
use crate::machine::queues::topics::{Breaker, Partition, PolicyId, UnmigratedKeys};
use crate::machine::queues::{LabelKey, Queues};
use crate::machine::sessions::{QueueId, Resource, SessionRegistry, Wait};
use crate::machine::tenancy::Setter;
use crate::time::Elapsed;
use alloc::boxed::Box;
use wire::Code;
use wire::auth::PrincipalId;
use wire::queues::{Body, Row, SubQueue};

impl Queues {
    /// Loads one snapshot row of a table.
    pub(in crate::machine) fn read(
        &mut self,
        registry: &mut SessionRegistry,
        table: QueueTable,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        match table {
            QueueTable::Common => self.read_common(from)?,
            QueueTable::Queues => self.read_queue(registry, from)?,
            QueueTable::Groups => self.read_group(registry, from)?,
            // This arm returns its own `Part`, which counts the messages of a run.
            QueueTable::Messages => return self.read_run_or_message(registry, from),
            QueueTable::Memos => self.read_memo(registry, from)?,
            QueueTable::Schedules => self.read_schedule(from)?,
        }
        Ok(Part::Last)
    }

    /// Loads a row of the message table, which is either a run of messages or a single message.
    fn read_run_or_message(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let (id, queue) = self.read_head(from)?;
        let part = match id {
            RUN_MARKER => self.read_run(registry, queue, from)?,
            _ => self.read_message(registry, id, queue, from)?,
        };

        // A partition's state is kept with its live sub-queue, but depends on the messages of its
        // other sub-queues: dead letters can halt it, and retained messages set its timer.
        if let Some(live) = self.queues[queue].sub_queue(SubQueue::Live)
            && live != queue
        {
            self.refresh_partition(registry, live);
        }
        Ok(part)
    }

    /// Reads the start of a row. Returns the row's number and its queue's slot.
    fn read_head(&self, from: &mut RowReader<'_>) -> Result<(u64, QueueId), Corrupt> {
        let number = from.u64()?;
        let position = from.u32()? as usize;
        let queue = self.walk.slots_by_position.get(position).ok_or(Corrupt::Malformed)?;
        Ok((number, *queue))
    }

    /// Loads a row of the table of memos.
    fn read_memo(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let (number, queue) = self.read_head(from)?;
        let (kind, label) = from.bytes()?.split_first().ok_or(Corrupt::Malformed)?;
        let key = LabelKey::new(queue, *kind, label).get().into();
        let id = from.u64()?;
        self.insert_memo(registry, Memo { key, queue, number, id, until: from.time()? });
        Ok(())
    }

    /// Loads a row of the table of schedules.
    fn read_schedule(&mut self, from: &mut RowReader<'_>) -> Result<(), Corrupt> {
        let (number, queue) = self.read_head(from)?;
        self.insert_schedule(queue, number, &from.row()?);
        Ok(())
    }

    /// Loads the row that [`Queues::encode_common`] wrote.
    fn read_common(&mut self, from: &mut RowReader<'_>) -> Result<(), Corrupt> {
        self.room = QueueRoom::decode(from.bytes()?).ok_or(Corrupt::Malformed)?;

        self.bodies.count = from.u64()?;
        if from.version >= VERSION_OUTAGES {
            self.bodies.lost = from.u64()?;
        }
        for body in Body::each(from.bytes()?) {
            self.bodies.open.push(&body.map_err(|_| Corrupt::Malformed)?);
        }

        let change_count = if from.version >= VERSION_OUTAGES { from.u32()? } else { 0 };
        for _ in 0..change_count {
            self.changes.insert(from.bytes()?.into(), read_change(from)?);
        }

        // The quotas fill the rest of the row. Their usage is counted as the messages are loaded.
        while from.left() > 0 {
            let mut row = QuotaRow::new(from.bytes()?);
            row.quota = from.row()?;
            row.setter = match from.version >= VERSION_CLAIMS {
                true => Setter(PrincipalId(from.u32()?)),
                false => Setter::OTHERS,
            };
            if from.version >= VERSION_TOTALS {
                for allowance in [&mut row.messages_allowed, &mut row.bytes_allowed] {
                    let is_set: bool = from.row()?;
                    *allowance = is_set.then_some(from.u64()?);
                }
            }
            self.quotas.push(row);
        }
        Ok(())
    }

    /// Loads the row that `put_queue` wrote.
    fn read_queue(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let name = from.bytes()?;
        let has_topics = from.version >= VERSION_TOPICS;
        let side_number = if has_topics { from.u8()? } else { SubQueue::Live.number() };
        let turn_count = if has_topics { from.u32()? } else { 0 };
        let side = SubQueue::from_number(side_number).ok_or(Corrupt::Malformed)?;

        // The rows of the later tables refer to the queue by its position in the snapshot.
        let queue = self.find_or_create_queue(name, side);
        self.walk.slots_by_position.push(queue);

        for _ in 0..turn_count {
            let priority = from.u8()?;
            let turn = from.u64()?;
            self.queues.row_mut(queue).ungrouped_turns.insert(priority, turn);
        }
        if from.version >= VERSION_OUTAGES {
            let row = self.queues.row_mut(queue);
            row.awaits_topic_change = from.row()?;
            row.memos_void_through = from.u64()?;
        }
        if from.version >= VERSION_SUBSCRIPTIONS {
            self.read_subscribers(queue, from)?;
        }

        // Only a partition's row has more fields, and a subscription's has more still.
        if from.left() > 0 {
            self.make_partition(queue, read_partition(from)?);
            if from.left() > 0 {
                self.read_subscriber(queue, from)?;
            }
            self.refresh_partition(registry, queue);
        }
        Ok(())
    }

    /// Loads the row that `put_group` wrote.
    fn read_group(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let (number, queue) = self.read_head(from)?;
        let name = from.bytes()?;

        let turn = from.u64()?;
        let weight = from.u8()?;
        let served_in_turn = from.u8()?;
        let in_flight_max = from.u32()?;
        let (is_unique, is_detached) = read_two_flags(from)?;
        let group_state = GroupState {
            number,
            turn,
            weight,
            served_in_turn,
            in_flight_max,
            is_unique,
            is_detached,
            last_pushed_id: from.u64()?,
            dead_letter_through: from.u64()?,
            paused_until: from.time()?,
        };

        self.make_group(registry, queue, name, group_state);
        Ok(())
    }

    /// The slot of the message group with this name, or [`NIL`] if the name is empty.
    pub(super) fn group_named(&self, queue: QueueId, name: &[u8]) -> Result<u32, Corrupt> {
        match name {
            [] => Ok(NIL),
            name => self.find_group(queue, name).ok_or(Corrupt::Malformed),
        }
    }

    /// Loads the rest of a row that [`Queues::put_message`] wrote, after its id and queue.
    fn read_message(
        &mut self,
        registry: &mut SessionRegistry,
        id: u64,
        queue: QueueId,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let priority = from.u8()?;
        let stored_handle = if from.version >= VERSION_TOPICS {
            Some(self.load_handle(queue, id, priority, from)?)
        } else {
            None
        };

        // The last two parts are optional. The delivery count and the state follow only if the
        // message has a `MessageRow`, and the extras follow only if that has any.
        let delivery_state =
            if from.left() > 0 { Some((from.u32()?, read_state(registry, from)?)) } else { None };
        let extras = if from.left() > 0 { Some(read_extras(from)?) } else { None };

        let handle = match (stored_handle, &extras) {
            (Some(handle), _) => handle,
            // Before `VERSION_TOPICS`, no handle is stored, so derive it from the inline payload.
            (None, Some(extras)) => MessageHandle::inline(id, priority, &extras.inline),
            (None, None) => return Err(Corrupt::Malformed),
        };

        let mut message = self.insert(queue, handle);
        if let Some((delivery, state)) = delivery_state {
            self.restore_message_row(&mut message, delivery, state, extras);
        }
        self.link(registry, &message);

        // An ended session that still owns a message needs the deferred job that releases it.
        if let MessageState::InFlight { session, .. } = self.state(&message) {
            registry.schedule_cleanup_if_ended(session);
        }
        Ok(Part::Last)
    }

    /// Reads the fields of a message's handle that follow its priority, and adds a reference to the
    /// message's body if that is in a page.
    #[inline]
    fn load_handle(
        &mut self,
        queue: QueueId,
        id: u64,
        priority: u8,
        from: &mut RowReader<'_>,
    ) -> Result<MessageHandle, Corrupt> {
        let body = BodyAt(from.u64()?);
        let bytes = from.u32()?;
        let pushed = from.time()?;
        let group = self.group_named(queue, from.bytes()?)?;

        if body != BodyAt::INLINE {
            self.bodies.hold(body, bytes);
        }

        let packed = MessageHandle::pack(bytes as usize, priority);
        Ok(MessageHandle { id, body, pushed, group, packed })
    }

    /// Gives an unlinked message the `MessageRow` that a snapshot stored for it.
    #[inline]
    fn restore_message_row(
        &mut self,
        message: &mut QueueMessage,
        delivery: u32,
        state: MessageState,
        extras: Option<Box<MessageExtras>>,
    ) {
        // If the message is a dead letter, add 1 to its partition's counts of dead letters.
        if let Some(extras) = &extras {
            self.count_dead(message.queue, extras, 1);
        }

        let message_row = self.message_row(message);
        message_row.delivery = delivery;
        message_row.state = state;
        message_row.extras = extras;
    }

    /// Adds a wait that was read from a snapshot to its queue's waitlist.
    pub(in crate::machine) fn read_wait(
        &mut self,
        registry: &mut SessionRegistry,
        ticket: u64,
        wait: Wait,
    ) -> Result<(), Corrupt> {
        let queue = self.find(&wait.name, wait.request.options().side).ok_or(Corrupt::Malformed)?;
        registry.read_wait(
            self.waitlist(queue, wait.request),
            Resource::Queue(queue),
            ticket,
            wait,
        );
        self.update_serving_job(registry, queue);
        Ok(())
    }
}

/// Reads the partition's fields in a queue's row.
fn read_partition(from: &mut RowReader<'_>) -> Result<Partition, Corrupt> {
    let number = from.u64()?;

    // The incarnation is stored further on, and only from `VERSION_OUTAGES` on.
    let id = PolicyId { incarnation: 0, version: from.u64()?, partition_index: from.u32()? };
    let mut partition = Partition::new(number, id, from.row()?);

    partition.breaker = Breaker {
        period_end: from.time()?,
        is_open: from.row()?,
        deliveries: from.u64()?,
        failures: from.u64()?,
    };
    partition.unmigrated_keys =
        UnmigratedKeys { id_max: from.u64()?, dedup_ids_expire: from.time()? };
    partition.dedup_ms_max = from.u32()?;

    if from.version >= VERSION_OUTAGES {
        partition.incarnation = from.u64()?;
        partition.is_managed = from.row()?;
        partition.control_due = from.time()?;
    }
    Ok(partition)
}

fn read_change(from: &mut RowReader<'_>) -> Result<Change, Corrupt> {
    let attempt = from.u64()?;
    let deletes: bool = from.row()?;
    let kind = if deletes { ChangeKind::Delete } else { ChangeKind::AddPartitions };
    let voters = from.u32()?..from.u32()?;

    let phase = match (from.u8()?, from.u32()?) {
        (0, _) => Phase::Unsent,
        (1, missing) => Phase::Voting { missing },
        (2, code) => {
            let code = u16::try_from(code).ok().and_then(Code::from_number);
            Phase::Refused(code.ok_or(Corrupt::Malformed)?)
        }
        (3, _) => Phase::Ended,
        _ => return Err(Corrupt::Malformed),
    };

    Ok(Change { attempt, kind, voters, phase, due: from.time()? })
}

fn read_two_flags(from: &mut RowReader<'_>) -> Result<(bool, bool), Corrupt> {
    from.u8().map(|bits| (bits & 1 > 0, bits & 2 > 0))
}

fn read_state(
    registry: &SessionRegistry,
    from: &mut RowReader<'_>,
) -> Result<MessageState, Corrupt> {
    let flag = |from: &mut RowReader<'_>| {
        if from.version < VERSION_TOPICS { Ok(true) } else { from.row() }
    };

    Ok(match from.u8()? {
        0 => MessageState::Ready,
        1 => MessageState::InFlight {
            session: registry.read_owner(from.session()?)?,
            deadline: from.time()?,
            is_sole: flag(from)?,
        },
        2 => MessageState::Delayed { deadline: from.time()?, blocks_group: flag(from)? },
        _ => return Err(Corrupt::Malformed),
    })
}

fn read_extras(from: &mut RowReader<'_>) -> Result<Box<MessageExtras>, Corrupt> {
    let mut extras = MessageExtras::of_inline(from.bytes()?.into());
    if from.version >= VERSION_TOPICS {
        extras.expires = Some(from.time()?).filter(|at| *at != Elapsed::MAX);
        extras.failures = from.u32()?;
        (extras.is_suspect, extras.keeps_group) = read_two_flags(from)?;
        extras.history = from.bytes()?.into();
        extras.tag = from.bytes()?.into();
        extras.group = from.bytes()?.into();
    }
    Ok(extras)
}
