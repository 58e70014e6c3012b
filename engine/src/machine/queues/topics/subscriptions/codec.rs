//! The fields that subscriptions add to a queue's row in a snapshot.
//!
//! ```text
//! subscribers:  0 u8, or 1 u8 | default u8 | version u64 | cursor u64 | announced u64
//! subscriber:   position u32 | ended u8 | from retained u8 | drops oldest u8 | temporary u8 | owner, or empty | filter
//!                 | work due u64 | backfill, if it is loading
//! backfill:     source sub-queue u8, or 255 while sorting | from u64 | next u64 | mark u64 | last u64
//! ```
//!
//! A subscription's partition finds its topic's by name.

use super::backfill::Backfill;
use super::{Subscriber, Subscribers};
use crate::machine::codec::{Corrupt, RowReader, put_bytes};
use crate::machine::queues::Queues;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::Put;
use wire::queues::subscription::Address;
use wire::queues::{SubQueue, partition};

pub(in crate::machine::queues) fn put_subscribers(out: &mut Vec<u8>, all: Option<&Subscribers>) {
    out.put_u8(all.is_some().into());
    if let Some(it) = all {
        out.put_u8(it.has_default.into());
        [it.version, it.cursor, it.announced].into_iter().for_each(|it| out.put_u64(it));
    }
}

pub(in crate::machine::queues) fn put_subscriber(out: &mut Vec<u8>, it: &Subscriber) {
    out.put_u32(it.position);
    out.extend([it.has_ended(), it.from_retained, it.drops_oldest, it.is_temporary].map(u8::from));
    put_bytes(out, it.owner.as_ref().map_or(&[], |owner| owner));
    put_bytes(out, &it.filter);
    out.put_u64(it.work_due.0);
    if let Some(Backfill { source, from, next, mark, last }) = it.backfill {
        out.put_u8(source.map_or(u8::MAX, SubQueue::number));
        [from, next, mark, last].into_iter().for_each(|it| out.put_u64(it));
    }
}

impl Queues {
    pub(in crate::machine::queues) fn read_subscribers(
        &mut self,
        topic: u32,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        if from.row()? {
            let it = self.subscribers_mut(topic);
            (it.has_default, it.version) = (from.row()?, from.u64()?);
            (it.cursor, it.announced) = (from.u64()?, from.u64()?);
        }
        Ok(())
    }

    pub(in crate::machine::queues) fn read_subscriber(
        &mut self,
        queue: u32,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let (mut it, has_ended): (_, bool) = (Subscriber::new(from.u32()?), from.row()?);
        (it.from_retained, it.drops_oldest, it.is_temporary) =
            (from.row()?, from.row()?, from.row()?);
        (it.owner, it.filter) = (from.bytes()?.try_into().ok(), from.bytes()?.into());
        it.work_due = from.time()?;
        if from.left() > 0 {
            it.backfill = Some(Backfill {
                source: SubQueue::from_number(from.u8()?),
                from: from.u64()?,
                next: from.u64()?,
                mark: from.u64()?,
                last: from.u64()?,
            });
        }
        let address = Address::parse(&self.queues[queue].name).ok_or(Corrupt::Malformed)?;
        let (topic, position) = (partition::name(address.topic, address.partition), it.position);
        self.partition_mut(queue).subscription = Some(Box::new(it));
        if !has_ended {
            // The topic's own row may come later in the snapshot.
            let topic = self.queue(&topic, SubQueue::Live);
            self.find_position(topic, position).err().ok_or(Corrupt::Malformed)?;
            self.attach(topic, queue);
        }
        Ok(())
    }
}
