//! Fills a new subscription with the messages that its topic still has: the retained ones, and
//! those that the default subscription has yet to acknowledge.
//!
//! # How it works
//!
//! 1. The creation reserves an id for each of those messages, so that their copies precede all
//!    later sends.
//! 2. The partition's timer copies the handles, first of the live messages and then of the retained
//!    ones. A live message that is acknowledged before its turn is copied at that moment.
//! 3. Headers and group names are in the bodies, which applying an entry never reads. So the leader
//!    reads them, and proposes [`BACKFILL`](crate::entry::kind::BACKFILL) entries. These remove the
//!    copies that the filter rejects, and put the others into their groups.
//!
//! Steps 2 and 3 alternate, a *window* of copies at a time, so that the copies which the filter
//! rejects take little memory. A backfill that began below feature level 24 has only one window.
//! The partition delivers nothing until the last one is filtered.
//!
//! ```text
//! entry:  partition's name | its number u64 | from u64 | next u64 | ( id u64 | selected u8 | group )...
//! ```

use super::{MESSAGES_PER_STEP, Subscriber};
use crate::machine::ApplyContext;
use crate::machine::collections::slab::NIL;
use crate::machine::queues::Queues;
use crate::machine::queues::bodies::BodyAt;
use crate::machine::queues::messages::{MessageExtras, MessageHandle, MessageState, QueueMessage};
use crate::machine::queues::produce::expires;
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};
use core::ops::Range;
use wire::WireError;
use wire::bytes::Reader;
use wire::limits::LABEL_BYTES_MAX;
use wire::queues::subscription::Headers;
use wire::queues::{Body, Draft, Event, Row, SubQueue};

/// The maximum number of copies that one `BACKFILL` entry lists.
const ENTRY_COPIES_MAX: usize = 256;
/// The number of unfiltered copies at which copying pauses.
const WINDOW_COPIES: u64 = 1_024;
/// The `next` of a backfill's last `BACKFILL` entry.
const ALL_FILTERED: u64 = u64::MAX;
/// The delay before copying continues, when the shard has no memory for more copies, in
/// milliseconds.
const NO_ROOM_RETRY_MS: u32 = 1_000;

/// The progress of a backfill.
#[derive(Clone, Copy)]
pub(super) struct Backfill {
    /// The topic's sub-queue that is being copied, or `None` while the last window is filtered.
    pub(super) source: Option<SubQueue>,
    /// The id at which copying continues, or the filtering of the last window.
    pub(super) cursor: u64,
    pub(super) next_copy_id: u64,
    /// The last id that was issued before the backfill began. Only messages up to it are copied.
    pub(super) original_id_max: u64,
    /// The ids above `original_id_max` and up to this one are reserved for the copies.
    pub(super) copy_id_max: u64,
    /// The id of the first unfiltered copy, in every window but the last.
    pub(super) window_start: Option<u64>,
}

/// A position in the order in which a shard's backfills take turns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackfillTurn((QueueId, u64));

impl BackfillTurn {
    /// The position before all backfills.
    pub const FIRST: BackfillTurn = BackfillTurn((QueueId(0), 0));
}

/// A copy that a backfill has made. The trace of transitions shows a copy only once its filter has
/// selected it.
#[cfg(any(test, feature = "simulator"))]
pub struct BackfillCopy {
    /// The name of the subscription's partition.
    pub partition: Vec<u8>,
    /// The id of the copy.
    pub id: u64,
    /// The id of the message in the topic's partition.
    pub original: u64,
}

/// A row of a `BACKFILL` entry: the filter's result for one copy, and the name of the copy's group.
struct FilterResult<'a> {
    id: u64,
    is_selected: bool,
    group: &'a [u8],
}

impl<'a> FilterResult<'a> {
    fn write(&self, out: &mut Vec<u8>) {
        self.id.write(out);
        self.is_selected.write(out);
        self.group.write(out);
    }

    fn read(from: &mut Reader<'a>) -> Result<FilterResult<'a>, WireError> {
        Ok(FilterResult {
            id: from.u64()?,
            is_selected: bool::read(from)?,
            group: Row::read(from)?,
        })
    }
}

impl Backfill {
    /// True if the timer copies messages, and false if the copies wait for the leader's filter.
    pub(super) fn is_copying(&self) -> bool {
        let unfiltered = self.window_start.map_or(0, |start| self.next_copy_id - start);
        let ends_source = unfiltered > 0 && self.cursor > self.original_id_max;
        self.source.is_some() && unfiltered < WINDOW_COPIES && !ends_source
    }

    /// The ids of the copies to which the filter has not been applied.
    fn unfiltered(&self) -> Range<u64> {
        match (self.window_start, self.source) {
            (Some(start), _) => start..self.next_copy_id,
            (None, Some(_)) => 0..self.copy_id_max + 1,
            (None, None) => self.cursor..self.copy_id_max + 1,
        }
    }

    /// Begins the phase that follows the copying of `finished`. The phases are: copy the live
    /// messages, copy the retained ones, and filter the last window.
    fn finish_source(&mut self, finished: SubQueue) {
        match (finished, self.window_start) {
            // A window has consecutive ids, so the last live copies are filtered first.
            (SubQueue::Live, Some(start)) if start < self.next_copy_id => {
                self.cursor = self.original_id_max + 1;
            }

            // The live copies took the upper reserved ids. The retained ones start at the lowest.
            (SubQueue::Live, window_start) => {
                self.source = Some(SubQueue::Kept);
                self.cursor = 0;
                self.next_copy_id = self.original_id_max + 1;
                self.window_start = window_start.and(Some(self.next_copy_id));
            }

            (_, window_start) => {
                if window_start.is_some() {
                    self.copy_id_max = self.next_copy_id - 1;
                }
                self.source = None;
                self.cursor = window_start.unwrap_or(0);
                self.next_copy_id = self.original_id_max + 1;
                self.window_start = None;
            }
        }
    }
}

/// The filter's results for the copies that one `BACKFILL` entry covers.
struct FilteredCopies {
    /// One encoded `FilterResult` for each copy.
    rows: Vec<u8>,
    /// The id of the first copy that is left for the next entry, or [`ALL_FILTERED`].
    next_id: u64,
}

impl Queues {
    /// Reserves the ids for copies of a topic partition's messages. Returns `None` if it has none.
    pub(super) fn reserve_backfill(
        &self,
        registry: &mut SessionRegistry,
        topic: QueueId,
    ) -> Option<Backfill> {
        let [live, retained] = [SubQueue::Live, SubQueue::Kept]
            .map(|side| self.queues[self.side_of(topic, side)].counts.messages());

        let original_id_max = registry.issued();
        registry.skip_to(original_id_max + retained + live);
        let copy_id_max = registry.issued();

        // The live messages are copied first, but the lower ids are left for the retained ones.
        let next_copy_id = original_id_max + retained + 1;
        (copy_id_max > original_id_max).then_some(Backfill {
            source: Some(SubQueue::Live),
            cursor: 0,
            next_copy_id,
            original_id_max,
            copy_id_max,
            window_start: registry.rules().backfill_windows.then_some(next_copy_id),
        })
    }

    pub(super) fn side_of(&self, topic: QueueId, side: SubQueue) -> QueueId {
        self.queues[topic].sub_queue(side).expect("it is a partition")
    }

    fn backfill_mut(&mut self, queue: QueueId) -> &mut Backfill {
        self.subscriber_mut(queue).backfill.as_mut().expect("it is loading")
    }

    /// Copies the next few messages from its topic to the subscription in `queue`, if the
    /// subscription is copying any: first the live messages, and then the retained ones.
    pub(super) fn continue_copying(&mut self, registry: &mut SessionRegistry, queue: QueueId) {
        let must_pause = self.must_pause_backfill(registry, queue);
        for _ in 0..MESSAGES_PER_STEP {
            let &Subscriber { topic, backfill, .. } = self.subscriber(queue);
            let Some(Backfill { source: Some(side), cursor, original_id_max, .. }) =
                backfill.filter(Backfill::is_copying)
            else {
                return;
            };

            let source_queue = self.side_of(topic, side);
            let next_message = self.queues[source_queue].backlog.from(cursor).next();
            match next_message.filter(|it| it.id <= original_id_max) {
                None => self.backfill_mut(queue).finish_source(side),
                // Without memory for another copy, try again later.
                Some(_) if must_pause || self.validate_memory(Some(queue)).is_err() => {
                    self.subscriber_mut(queue).work_due =
                        registry.clock() + millis(NO_ROOM_RETRY_MS);
                    return;
                }
                Some(original) => {
                    self.copy(registry, &self.message_of(source_queue, original), queue);
                    self.backfill_mut(queue).cursor = original.id + 1;
                }
            }
        }
    }

    /// Copies an acknowledged message for each backfill that has yet to reach it. It is about to be
    /// retained under a new id, which they would take for a later message's.
    #[cold]
    pub(in crate::machine::queues) fn copy_before_retention(
        &mut self,
        registry: &mut SessionRegistry,
        message: &QueueMessage,
    ) {
        let topic = message.queue;
        let id = message.handle.id;
        let lacks = |backfill: Backfill| {
            backfill.source == Some(SubQueue::Live)
                && (backfill.cursor..=backfill.original_id_max).contains(&id)
        };

        let all = self.backfills.range((topic, 0)..=(topic, u64::MAX)).map(|(_, queue)| *queue);
        let lacking: Vec<_> =
            all.filter(|queue| self.subscriber(*queue).backfill.is_some_and(lacks)).collect();
        for queue in lacking {
            self.copy(registry, message, queue);
        }
    }

    /// Adds a copy of a message to a subscription, without a group. It keeps the tag, the TTL and
    /// any delay of its send.
    fn copy(&mut self, registry: &mut SessionRegistry, original: &QueueMessage, queue: QueueId) {
        // A snapshot includes the messages up to the highest id at its start. The copy's id was
        // reserved earlier, so a snapshot in progress would include the copy by mistake.
        let id = self.take_reserved_id(queue);
        self.omit_from_snapshot(queue, id);

        let handle = MessageHandle { id, pushed: registry.clock(), group: NIL, ..original.handle };
        let mut message = self.insert(queue, handle);

        let delayed_until = self.send_delay_deadline(original);
        if let Some(deadline) = delayed_until {
            self.message_row(&mut message).state = self.delayed(queue, deadline);
        }

        let ready_at = delayed_until.unwrap_or(registry.expiry_clock());
        if let Some(extras) = self.extras_for_copy(original, queue, ready_at) {
            self.message_row(&mut message).extras = Some(extras);
        }

        // A body in a page is shared with the original, so it needs another reference.
        if handle.body != BodyAt::INLINE {
            self.bodies.hold(handle.body, handle.bytes());
        }
        self.link(registry, &message);

        #[cfg(any(test, feature = "simulator"))]
        if let Some(copies) = &mut self.recorded_copies {
            let partition = self.queues[queue].name.to_vec();
            copies.push(BackfillCopy { partition, id, original: original.handle.id });
        }
    }

    /// Takes the id for a subscription's next copy from those that its backfill has reserved.
    fn take_reserved_id(&mut self, queue: QueueId) -> u64 {
        let backfill = self.backfill_mut(queue);
        let id = backfill.next_copy_id;
        assert!(id <= backfill.copy_id_max, "each copy has a reserved id");
        backfill.next_copy_id += 1;
        id
    }

    /// Returns the end of the delay with which a message was sent, if it is still delayed. A delay
    /// after a delivery comes from a consumer, and does not count.
    fn send_delay_deadline(&self, original: &QueueMessage) -> Option<Elapsed> {
        let is_undelivered =
            original.message_row.is_none_or(|it| self.message_rows[it].delivery == 0);
        match self.state(original) {
            MessageState::Delayed { deadline, .. } if is_undelivered => Some(deadline),
            _ => None,
        }
    }

    /// Returns the expiry time, tag and inline body for a copy of `original` in the subscription
    /// `queue`, or `None` if the copy has none of them. The copy becomes ready at `ready_at`.
    fn extras_for_copy(
        &self,
        original: &QueueMessage,
        queue: QueueId,
        ready_at: Elapsed,
    ) -> Option<Box<MessageExtras>> {
        let mut extras =
            self.extras(original).map_or_else(MessageExtras::default, |extras| MessageExtras {
                expires: extras.expires,
                tag: extras.tag.clone(),
                inline: extras.inline.clone(),
                ..MessageExtras::default()
            });

        // If the original never expires, the subscription's own TTL applies.
        let ttl_ms = self.queues[queue].policy().ttl_ms;
        extras.expires = extras.expires.or(expires(ready_at, ttl_ms));

        let is_inline = original.handle.body == BodyAt::INLINE;
        let is_needed = extras.expires.is_some() || !extras.tag.is_empty() || is_inline;
        is_needed.then(|| Box::new(extras))
    }

    /// True for a copy to which the leader has yet to apply the subscription's filter.
    pub(in crate::machine::queues) fn is_unfiltered_copy(&self, message: &QueueMessage) -> bool {
        let backfill = self.queues[message.queue].subscription().and_then(|it| it.backfill);
        backfill.is_some_and(|it| it.unfiltered().contains(&message.handle.id))
    }

    /// See [`Machine::backfill_steps`](crate::machine::Machine::backfill_steps).
    pub(in crate::machine) fn backfill_steps<'a>(
        &'a self,
        registry: &'a SessionRegistry,
        BackfillTurn(last): BackfillTurn,
        body: impl Fn(BodyAt) -> Option<Body<'a>>,
    ) -> impl Iterator<Item = (BackfillTurn, Result<Vec<u8>, u64>)> {
        let later = self.backfills.range((Excluded(last), Unbounded));
        later.chain(self.backfills.range(..=last)).filter_map(move |(&key, &queue)| {
            let backfill = self.subscriber(queue).backfill.filter(|it| !it.is_copying())?;
            let is_own = !registry.is_foreign_row(&self.queues[queue].name);
            is_own.then(|| (BackfillTurn(key), self.backfill_entry(queue, backfill, &body)))
        })
    }

    /// Encodes the next `BACKFILL` entry of a subscription, which gives the filter's result and the
    /// group for each of the next copies. `sealed` returns a body from a sealed page, if that page
    /// is in memory. If the first copy's body is not, the error is the number of the page to load.
    fn backfill_entry<'a>(
        &'a self,
        queue: QueueId,
        backfill: Backfill,
        sealed: &impl Fn(BodyAt) -> Option<Body<'a>>,
    ) -> Result<Vec<u8>, u64> {
        let FilteredCopies { rows, next_id } = self.filter_next_copies(queue, backfill, sealed)?;

        let mut out = (&self.queues[queue].name[..]).to_bytes();
        self.partition(queue).number.write(&mut out);
        backfill.unfiltered().start.write(&mut out);
        next_id.write(&mut out);
        out.extend(rows);
        Ok(out)
    }

    /// Applies a subscription's filter to as many of its next copies as fit in one `BACKFILL` log
    /// entry.
    ///
    /// The filter tests headers, which are in the bodies. `sealed` returns a body from a sealed
    /// page, if that page is in memory.
    ///
    /// # Errors
    /// The number of the page to load, if the first copy's body is not in memory.
    fn filter_next_copies<'a>(
        &'a self,
        queue: QueueId,
        backfill: Backfill,
        sealed: &impl Fn(BodyAt) -> Option<Body<'a>>,
    ) -> Result<FilteredCopies, u64> {
        let backlog = &self.queues[queue].backlog;
        let unfiltered = backfill.unfiltered();
        let copies = backlog.from(unfiltered.start).take_while(|it| it.id < unfiltered.end);

        let mut rows = Vec::new();
        for (rows_written, copy) in copies.enumerate() {
            let Some(body) = self.body_to_filter(copy, sealed) else {
                // The body is not in memory. Stop before this copy, unless it is the first.
                if rows.is_empty() {
                    let page_to_load = copy.body.page();
                    return Err(page_to_load);
                }
                return Ok(FilteredCopies { rows, next_id: copy.id });
            };
            if rows_written == ENTRY_COPIES_MAX {
                return Ok(FilteredCopies { rows, next_id: copy.id });
            }

            let is_selected = Headers::new(body.headers).satisfy(&self.subscriber(queue).filter);
            FilterResult { id: copy.id, is_selected, group: body.group }.write(&mut rows);
        }

        let is_last_window = backfill.source.is_none();
        Ok(FilteredCopies {
            rows,
            next_id: if is_last_window { ALL_FILTERED } else { unfiltered.end },
        })
    }

    /// Returns a body with a copy's headers and group, or `None` if its page is not in memory.
    fn body_to_filter<'a>(
        &'a self,
        copy: MessageHandle,
        sealed: &impl Fn(BodyAt) -> Option<Body<'a>>,
    ) -> Option<Body<'a>> {
        match copy.body {
            // An inline body has neither headers nor a group, so an empty one can replace it.
            BodyAt::INLINE => Some(Draft::of(&[]).body(copy.id)),
            at if at.page() == self.bodies.open_page() => self.bodies.open.body(at.slot()),
            at => sealed(at),
        }
    }

    /// Applies a `BACKFILL` entry, in which the leader reports which of the messages that were
    /// copied to a new subscription pass its filter. The entry is ignored if an earlier one has
    /// covered the same copies.
    pub(in crate::machine) fn apply_backfill(
        &mut self,
        registry: &mut SessionRegistry,
        payload: &[u8],
        context: &mut ApplyContext<'_>,
    ) {
        let mut from = Reader::new(payload);
        let Some((queue, next_cursor)) = self.read_backfill_head(&mut from) else { return };

        while let Ok(FilterResult { id, is_selected, group }) = FilterResult::read(&mut from) {
            // The copy may have expired or been removed since the leader proposed the entry.
            if let Some(handle) = self.queues[queue].backlog.get(id) {
                let copy = self.message_of(queue, handle);
                self.apply_filter_result(registry, copy, is_selected, group);
            }
        }

        let backfill = self.backfill_mut(queue);
        *backfill.window_start.as_mut().unwrap_or(&mut backfill.cursor) = next_cursor;

        // The last entry ends the backfill, which lets the subscription deliver messages.
        if next_cursor == ALL_FILTERED {
            self.backfills.remove(&(self.subscriber(queue).topic, self.partition(queue).number));
            self.subscriber_mut(queue).backfill = None;
        } else if self.backfill_mut(queue).is_copying() {
            self.plan_work(registry, queue);
        }
        self.serve_and_prune(registry, queue, context);
    }

    /// Returns the slot of the entry's partition and the id at which it continues afterwards, if
    /// the entry is the next one.
    fn read_backfill_head(&self, from: &mut Reader<'_>) -> Option<(QueueId, u64)> {
        let queue = self.queues.find(<&[u8]>::read(from).ok()?)?;
        let backfill = self.queues[queue].subscription()?.backfill.filter(|it| !it.is_copying())?;

        let number = from.u64().ok()?;
        let first = from.u64().ok()?;
        let next = from.u64().ok()?;

        // The first live copy's id follows the last retained one's, so an outdated entry can begin
        // where an empty window does.
        let unfiltered = backfill.unfiltered();
        let is_within =
            next <= unfiltered.end || (next == ALL_FILTERED && backfill.source.is_none());
        let is_next = number == self.partition(queue).number && first == unfiltered.start;
        (is_next && is_within).then_some((queue, next))
    }

    /// Applies the leader's result for one copy: removes the copy if the filter has not selected
    /// it, and otherwise puts it into its group, if it has one.
    fn apply_filter_result(
        &mut self,
        registry: &mut SessionRegistry,
        mut message: QueueMessage,
        is_selected: bool,
        group_name: &[u8],
    ) {
        self.unlink(registry, &message);
        if !is_selected {
            return self.discard(&message);
        }

        let has_group = !group_name.is_empty() && group_name.len() <= LABEL_BYTES_MAX;
        if has_group {
            self.put_copy_in_group(registry, &mut message, group_name);
        }

        self.link(registry, &message);
        self.record_event(registry, &message, Event::Pushed);
    }

    /// Puts an unlinked copy into the subscription's message group `name`.
    fn put_copy_in_group(
        &mut self,
        registry: &mut SessionRegistry,
        copy: &mut QueueMessage,
        name: &[u8],
    ) {
        // The group has moved if the policy assigns it to another partition, and no message keeps
        // it here. Decide that first, because the copy itself would keep it here.
        let topic = self.topic_of(copy.queue);
        let has_moved =
            self.is_assigned_elsewhere(topic, name) && !self.must_keep_group(topic, name);

        // Like a redriven message, the copy does not bring back a group that has moved: the new
        // messages of a detached group still go to the other partition.
        let group = self.find_or_create_group(registry, copy.queue, name);
        self.group_state(group).is_detached = has_moved;
        self.set_group(copy, group);

        // In a group that is still here, the copy counts as an accepted message with that key.
        if !has_moved {
            self.note_key_if_unmigrated(registry, topic, name);
        }
    }
}
