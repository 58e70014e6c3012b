//! Messages whose page has no readable copy: finding them, naming them and removing them.
//!
//! There is no index from a page to its messages. The leader scans its backlogs a slice at a time, and lists what it finds in
//! [`PageLoss`] entries. So each entry does bounded work.

use super::BodyAt;
use crate::machine::ApplyContext;
use crate::machine::queues::Queues;
use crate::machine::sessions::SessionRegistry;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use wire::bytes::{Put, Reader};
use wire::queues::SubQueue;

/// Queues and messages that one slice of a scan inspects.
const SCANNED_MAX: usize = 8_192;
/// Messages that one entry removes.
const REMOVED_MAX: usize = 128;

/// Messages of one queue that are removed with their page: the payload of a [`PAGE_LOST`](crate::entry::kind::PAGE_LOST) entry.
///
/// ```text
/// page u64 | side u8 | length of the queue's name u32 | the name | id u64...
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageLoss {
    page: u64,
    side: SubQueue,
    queue: Vec<u8>,
    /// The message ids, ascending. Never empty.
    ids: Vec<u64>,
}

impl PageLoss {
    /// Encodes the entry's payload.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64(self.page);
        out.put_u8(self.side.number());
        out.put_u32(self.queue.len() as u32);
        out.put(&self.queue);
        self.ids.iter().for_each(|id| out.put_u64(*id));
        out
    }

    fn decode(bytes: &[u8]) -> Option<PageLoss> {
        let mut from = Reader::new(bytes);
        let (page, side) = (from.u64().ok()?, SubQueue::from_number(from.u8().ok()?)?);
        let length = from.u32().ok()?;
        let queue = from.take(length as usize).ok()?.to_vec();
        let ids = core::iter::from_fn(|| from.u64().ok()).take(REMOVED_MAX).collect();
        Some(PageLoss { page, side, queue, ids })
    }

    /// The messages, for a report.
    pub fn messages(&self) -> LostMessages {
        LostMessages::of(&self.queue, self.side, self.ids.iter().copied())
            .expect("a loss has a message")
    }
}

/// A summary of the messages of one queue whose bodies are lost.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostMessages {
    /// The name of the queue or partition.
    pub queue: Vec<u8>,
    /// Live messages, dead letters or retained messages.
    pub side: SubQueue,
    /// The number of lost messages.
    pub count: u64,
    /// The lowest and the highest of their ids.
    pub ids: (u64, u64),
}

impl LostMessages {
    /// Summarizes ascending `ids`. Returns `None` if there are none.
    fn of(
        queue: &[u8],
        side: SubQueue,
        mut ids: impl Iterator<Item = u64>,
    ) -> Option<LostMessages> {
        let first = ids.next()?;
        let (count, last) = ids.fold((1, first), |(count, _), id| (count + 1, id));
        Some(LostMessages { queue: queue.to_vec(), side, count, ids: (first, last) })
    }
}

impl fmt::Display for LostMessages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.side {
            SubQueue::Live => "messages",
            SubQueue::Dead => "dead letters",
            SubQueue::Kept => "retained messages",
        };
        let (queue, (first, last)) = (String::from_utf8_lossy(&self.queue), self.ids);
        write!(f, "{} {what} of queue {queue:?} with ids from {first} to {last}", self.count)
    }
}

/// The position of a scan for a page's messages: a queue's slot and an id. After the last queue the scan begins again.
#[derive(Clone, Copy, Default, Debug)]
pub struct LossCursor(u32, u64);

impl Queues {
    /// Continues the scan for the messages of a page, by one slice.
    pub(in crate::machine) fn find_lost(&self, page: u64, at: &mut LossCursor) -> Option<PageLoss> {
        let mut left = SCANNED_MAX;
        while left > 0 && at.0 < self.queues.slots() {
            let LossCursor(slot, from) = core::mem::replace(at, LossCursor(at.0 + 1, 0));
            left -= 1;
            let (Some(row), mut ids) = (self.queues.get(slot), Vec::new()) else { continue };
            for handle in row.backlog.from(from) {
                if left == 0 || ids.len() == REMOVED_MAX {
                    *at = LossCursor(slot, handle.id);
                    break;
                }
                left -= 1;
                ids.extend((handle.body.page() == page).then_some(handle.id));
            }
            if !ids.is_empty() {
                return Some(PageLoss { page, side: row.side, queue: row.name.to_vec(), ids });
            }
        }
        if at.0 >= self.queues.slots() {
            *at = LossCursor::default();
        }
        None
    }

    /// Applies a [`PageLoss`]. A message that has ended or moved since the leader listed it is skipped.
    pub(in crate::machine) fn lose(
        &mut self,
        registry: &mut SessionRegistry,
        payload: &[u8],
        context: &mut ApplyContext<'_>,
    ) {
        let Some(loss) = PageLoss::decode(payload) else { return };
        let Some(queue) = self.find(&loss.queue, loss.side) else { return };
        for id in loss.ids {
            let handle = self.queues[queue].backlog.get(id);
            if let Some(handle) = handle.filter(|it| it.body.page() == loss.page) {
                self.remove(registry, &self.message_of(queue, handle));
                self.bodies.lost += 1;
            }
        }
        self.advance(registry, queue, context);
    }

    /// The messages of sealed pages for whose bodies `has` is false, by queue.
    pub(in crate::machine) fn bodiless(&self, has: impl Fn(BodyAt) -> bool) -> Vec<LostMessages> {
        let lacks = |at: BodyAt| self.bodies.usage(at.page()).is_some() && !has(at);
        let of_queues = self.queues.iter().filter_map(|(_, row)| {
            let ids = row.backlog.from(0).filter(|it| lacks(it.body)).map(|it| it.id);
            LostMessages::of(&row.name, row.side, ids)
        });
        of_queues.collect()
    }

    /// Adds messages that a restore left out to the count of lost ones.
    pub(in crate::machine) fn count_lost(&mut self, messages: u64) {
        self.bodies.lost += messages;
    }

    /// The body of the newest message that both states have, under the same id and with the same time of arrival. Both logs had the
    /// entry that put the message there, so they had all entries before it: the two states agree on every body up to this one.
    pub(in crate::machine) fn last_shared_body(&self, other: &Queues) -> Option<BodyAt> {
        let of_queues = self.queues.iter().filter_map(|(_, row)| {
            let theirs = &other.queues[other.find(&row.name, row.side)?].backlog;
            let shared = row.backlog.from(0).filter(|ours| {
                theirs
                    .get(ours.id)
                    .is_some_and(|it| (it.body, it.pushed) == (ours.body, ours.pushed))
            });
            shared.map(|it| it.body).max()
        });
        of_queues.max()
    }
}
