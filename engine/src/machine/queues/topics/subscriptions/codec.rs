//! The fields that subscriptions add to a queue's row in a snapshot.
//!
//! ```text
//! subscribers:  0 u8, or 1 u8 | default u8 | version u64 | cursor u64 | announced u64
//! subscriber:   position u32 | ended u8 | from retained u8 | drops oldest u8 | temporary u8 | owner, or empty | filter
//!                 | work due u64 | backfill, if it is loading
//! backfill:     source sub-queue u8, or 255 while filtering | cursor u64 | next copy id u64
//!                 | original id max u64 | copy id max u64 | window start u64, if there is one
//! ```
//!
//! A subscription's partition finds its topic's by name.

use super::backfill::Backfill;
use super::{Subscriber, Subscribers};
use crate::machine::codec::{Corrupt, RowReader, put_bytes};
use crate::machine::queues::Queues;
use crate::machine::sessions::QueueId;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::Put;
use wire::queues::subscription::Address;
use wire::queues::{SubQueue, partition};

pub(in crate::machine::queues) fn put_subscribers(out: &mut Vec<u8>, all: Option<&Subscribers>) {
    out.put_u8(all.is_some().into());
    if let Some(all) = all {
        out.put_u8(all.has_default.into());
        out.put_u64(all.version);
        out.put_u64(all.cursor);
        out.put_u64(all.announced);
    }
}

pub(in crate::machine::queues) fn put_subscriber(out: &mut Vec<u8>, subscriber: &Subscriber) {
    out.put_u32(subscriber.position);
    out.put_u8(subscriber.has_ended().into());
    out.put_u8(subscriber.from_retained.into());
    out.put_u8(subscriber.drops_oldest.into());
    out.put_u8(subscriber.is_temporary.into());
    put_bytes(out, subscriber.owner.as_ref().map_or(&[], |owner| owner));
    put_bytes(out, &subscriber.filter);
    out.put_u64(subscriber.work_due.0);

    if let Some(backfill) = subscriber.backfill {
        out.put_u8(backfill.source.map_or(u8::MAX, SubQueue::number));
        out.put_u64(backfill.cursor);
        out.put_u64(backfill.next_copy_id);
        out.put_u64(backfill.original_id_max);
        out.put_u64(backfill.copy_id_max);
        if let Some(start) = backfill.window_start {
            out.put_u64(start);
        }
    }
}

impl Queues {
    pub(in crate::machine::queues) fn read_subscribers(
        &mut self,
        topic: QueueId,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let has_subscribers: bool = from.row()?;
        if has_subscribers {
            let subscribers = self.subscribers_mut(topic);
            subscribers.has_default = from.row()?;
            subscribers.version = from.u64()?;
            subscribers.cursor = from.u64()?;
            subscribers.announced = from.u64()?;
        }
        Ok(())
    }

    /// Loads the fields that [`put_subscriber`] wrote. Unless the subscription has ended, attaches
    /// it to its topic.
    pub(in crate::machine::queues) fn read_subscriber(
        &mut self,
        queue: QueueId,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let position = from.u32()?;
        let has_ended: bool = from.row()?;
        let mut subscriber = Subscriber::new(position);
        subscriber.from_retained = from.row()?;
        subscriber.drops_oldest = from.row()?;
        subscriber.is_temporary = from.row()?;
        // The field is empty if no session owns the subscription.
        subscriber.owner = from.bytes()?.try_into().ok();
        subscriber.filter = from.bytes()?.into();
        subscriber.work_due = from.time()?;

        // Only a subscription that is still loading has more fields.
        if from.left() > 0 {
            subscriber.backfill = Some(Backfill {
                source: SubQueue::from_number(from.u8()?),
                cursor: from.u64()?,
                next_copy_id: from.u64()?,
                original_id_max: from.u64()?,
                copy_id_max: from.u64()?,
                window_start: if from.left() > 0 { Some(from.u64()?) } else { None },
            });
        }

        let address = Address::parse(&self.queues[queue].name).ok_or(Corrupt::Malformed)?;
        let topic_name = partition::name(address.topic, address.partition);
        self.partition_mut(queue).subscription = Some(Box::new(subscriber));

        if !has_ended {
            // The topic's own row may come later in the snapshot.
            let topic = self.find_or_create_queue(&topic_name, SubQueue::Live);
            let is_position_taken = self.find_position(topic, position).is_ok();
            if is_position_taken {
                return Err(Corrupt::Malformed);
            }
            self.attach(topic, queue);
        }
        Ok(())
    }
}
