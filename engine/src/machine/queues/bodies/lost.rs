//! Finds, reports and removes the messages whose bodies are lost. Bodies are stored in page files,
//! and are lost if no readable copy of their page is left.
//!
//! There is no index from a page to its messages. The leader scans the queues a few messages at a
//! time, and lists the affected messages in [`PageLoss`] log entries. So each log entry does
//! bounded work.

use super::BodyAt;
use crate::machine::ApplyContext;
use crate::machine::queues::{Queue, Queues};
use crate::machine::sessions::{QueueId, SessionRegistry};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use wire::bytes::{Put, Reader};
use wire::queues::SubQueue;

/// The maximum number of queues and messages that one slice of a scan inspects.
const SCANNED_MAX: usize = 8_192;
/// The maximum number of messages that one log entry removes.
const REMOVED_MAX: usize = 128;

/// The payload of a [`PAGE_LOST`](crate::entry::kind::PAGE_LOST) entry. It lists messages of one
/// queue that must be removed because the page with their bodies is lost.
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
        for id in &self.ids {
            out.put_u64(*id);
        }
        out
    }

    fn decode(bytes: &[u8]) -> Option<PageLoss> {
        let mut from = Reader::new(bytes);
        let page = from.u64().ok()?;
        let side = SubQueue::from_number(from.u8().ok()?)?;
        let length = from.u32().ok()?;
        let queue = from.take(length as usize).ok()?.to_vec();
        let ids = core::iter::from_fn(|| from.u64().ok()).take(REMOVED_MAX).collect();
        Some(PageLoss { page, side, queue, ids })
    }

    /// Summarizes the lost messages for a report.
    pub fn messages(&self) -> LostMessages {
        LostMessages::of(&self.queue, self.side, self.ids.iter().copied())
            .expect("a loss has a message")
    }
}

/// A summary of one queue's messages that have lost their bodies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostMessages {
    /// The name of the queue or partition.
    pub queue: Vec<u8>,
    /// The sub-queue that the messages were in: live, dead-letter or retained.
    pub side: SubQueue,
    /// The number of lost messages.
    pub count: u64,
    /// The lowest and highest ids of the lost messages.
    pub ids: (u64, u64),
}

impl LostMessages {
    /// Builds the summary from the lost messages' `ids`, which must be in ascending order. Returns
    /// `None` if `ids` is empty.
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

        let queue = String::from_utf8_lossy(&self.queue);
        let (first, last) = self.ids;
        write!(f, "{} {what} of queue {queue:?} with ids from {first} to {last}", self.count)
    }
}

/// The position of a scan for the messages stored in a page: a queue's slot and a message id. After
/// the last queue, the scan wraps around.
#[derive(Clone, Copy, Default, Debug)]
pub struct LossCursor {
    slot: u32,
    id: u64,
}

impl Queue {
    /// Scans the messages from the id `from` on, and subtracts each one from `scans_left`. Returns
    /// the ids of up to `REMOVED_MAX` messages whose bodies are in `page`, and the id at which to
    /// continue if the scan stopped before the queue's end.
    fn scan_for_page(
        &self,
        page: u64,
        from: u64,
        scans_left: &mut usize,
    ) -> (Vec<u64>, Option<u64>) {
        let mut ids = Vec::new();
        for handle in self.backlog.from(from) {
            if *scans_left == 0 || ids.len() == REMOVED_MAX {
                return (ids, Some(handle.id));
            }

            *scans_left -= 1;
            if handle.body.page() == page {
                ids.push(handle.id);
            }
        }
        (ids, None)
    }
}

impl Queues {
    /// Scans up to `SCANNED_MAX` queues and messages from cursor `at`, and advances the cursor.
    /// Returns messages of one queue whose bodies are in `page`, or `None` if this call found none.
    pub(in crate::machine) fn find_lost(&self, page: u64, at: &mut LossCursor) -> Option<PageLoss> {
        let mut scans_left = SCANNED_MAX;
        while scans_left > 0 && at.slot < self.queues.slots() {
            // Each slot counts towards the limit, even if it is empty.
            scans_left -= 1;
            let next_queue = LossCursor { slot: at.slot + 1, id: 0 };
            let Some(row) = self.queues.get(QueueId(at.slot)) else {
                *at = next_queue;
                continue;
            };

            let (ids, stopped_at) = row.scan_for_page(page, at.id, &mut scans_left);
            *at = match stopped_at {
                Some(id) => LossCursor { slot: at.slot, id },
                None => next_queue,
            };

            if !ids.is_empty() {
                return Some(PageLoss { page, side: row.side, queue: row.name.to_vec(), ids });
            }
        }

        // After the last queue, the next call starts again from the first.
        if at.slot >= self.queues.slots() {
            *at = LossCursor::default();
        }
        None
    }

    /// Applies a [`PageLoss`] entry by removing the messages that it lists. Skips any message that
    /// was removed or moved after the leader listed it.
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

        self.serve_and_prune(registry, queue, context);
    }

    /// Summarizes, for each queue, the messages whose bodies are missing from sealed pages. `has`
    /// reports whether a body is available.
    pub(in crate::machine) fn messages_without_body(
        &self,
        has: impl Fn(BodyAt) -> bool,
    ) -> Vec<LostMessages> {
        let lacks = |at: BodyAt| self.bodies.usage(at.page()).is_some() && !has(at);
        let of_queues = self.queues.iter().filter_map(|(_, row)| {
            let ids = row.backlog.from(0).filter(|it| lacks(it.body)).map(|it| it.id);
            LostMessages::of(&row.name, row.side, ids)
        });
        of_queues.collect()
    }

    /// Increases the count of lost messages by `messages`, the number that a restore had to omit.
    pub(in crate::machine) fn count_lost(&mut self, messages: u64) {
        self.bodies.lost += messages;
    }

    /// The body position of the newest message that `self` and `other` both have, with the same id
    /// and arrival time.
    ///
    /// The Raft logs that produced the two states both contained the entry that added this message.
    /// Logs that share an entry also share all earlier entries, so the two states agree on every
    /// body up to this position.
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
