//! Helpers for tests and the simulator that check the queues' invariants and list their rows in
//! sorted order.

use super::bodies::BodyAt;
use super::capacity::{GROUP_BYTES, HANDLE_BYTES, MEMO_BYTES, MESSAGE_ROW_BYTES, SCHEDULE_BYTES};
use super::codec::write::{put_group, put_memo, put_queue, put_schedule};
use super::codec::{QueuePositions, QueueTable};
use super::messages::MessageState;
use super::topics::dead_letters::DeadLetters;
use super::{Counts, Queue, Queues};
use crate::machine::codec::{LENGTH_BYTES, put_bytes, put_sorted, row};
use crate::machine::collections::slab::NIL;
use crate::machine::sessions::{Census, Owned, QueueId, Resource, SessionRegistry};
use crate::status::MachineStatus;
use crate::time::Elapsed;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::queues::SubQueue;

/// The ticket value that a waitlist records while none of its waiters can be served.
const NO_TICKET: u64 = 0;

impl Queues {
    /// See [`Machine::holdings`](crate::machine::Machine::holdings).
    pub(in crate::machine) fn count_holdings(
        &self,
        is_counted: fn(&[u8]) -> bool,
        holdings: &mut MachineStatus,
    ) {
        for (_, queue) in self.queues.iter() {
            if queue.side == SubQueue::Live && is_counted(&queue.name) {
                holdings.messages_ready += queue.counts.ready;
                holdings.messages_in_flight += queue.counts.in_flight;
                holdings.messages_delayed += queue.counts.delayed;
            }
        }
    }

    /// Checks the invariants of every row, and counts the rows' timers, waiters and deliveries in
    /// `census`. A deadline of `Elapsed::MAX` has no timer.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub(in crate::machine) fn verify(&self, registry: &SessionRegistry, census: &mut Census) {
        for (slot, queue) in self.queues.iter() {
            let is_used = queue.memory > 0
                || queue.sub_queues.is_some()
                || queue.has_waiters()
                || queue.awaits_topic_change;
            assert!(is_used, "an unused queue has no row");

            self.verify_waitlists(registry, slot, census);
            self.verify_partition_timer(queue, census);
            self.verify_queue(slot, queue);
        }

        self.verify_memo_counts();
        self.verify_partitions();
        self.verify_subscriptions(registry);

        self.verify_message_rows(registry, census);
        self.verify_groups(census);

        // Each memo has one timer, at which it is forgotten.
        census.timers += self.memos.len();

        self.verify_usage();
    }

    /// Checks a queue's two waitlists. If the next waiter could be served now, the ordinary
    /// waitlist records its ticket, even for an overflow consumer. The overflow waitlist never
    /// records one.
    fn verify_waitlists(&self, registry: &SessionRegistry, slot: QueueId, census: &mut Census) {
        let queue = &self.queues[slot];
        let resource = Resource::Queue(slot);
        let servable_ticket =
            self.first_servable_waiter(registry, queue).map_or(NO_TICKET, |it| it.ticket);
        registry.verify_waitlist(&queue.waitlist, resource, servable_ticket, census);
        registry.verify_waitlist(&queue.overflow, resource, NO_TICKET, census);
    }

    /// If `queue` is a partition, checks that its timer is set to its deadline.
    fn verify_partition_timer(&self, queue: &Queue, census: &mut Census) {
        if let Some(partition) = &queue.partition {
            assert!(
                partition.timer_deadline == self.partition_deadline(queue),
                "a partition's timer matches its deadline"
            );
            census.timers += usize::from(partition.timer_deadline != Elapsed::MAX);
        }
    }

    /// Checks each message's row against its queue's backlog, and against the session that has the
    /// message in flight.
    fn verify_message_rows(&self, registry: &SessionRegistry, census: &mut Census) {
        for (_, row) in self.message_rows.iter() {
            // A message's row and its queue's backlog have the same handle.
            assert_eq!(self.queues[row.queue].backlog.get(row.handle.id), Some(row.handle));
            census.timers += usize::from(row.due() != Elapsed::MAX);
            if let MessageState::InFlight { session, .. } = row.state {
                census.messages += 1;
                assert_eq!(
                    registry.owned(session, row.handle.id),
                    Some(Owned::Message),
                    "a session knows its messages"
                );
            }
        }
    }

    /// Checks that each message group is in use, and has a turn exactly if it can deliver.
    fn verify_groups(&self, census: &mut Census) {
        for (slot, group) in self.groups.iter() {
            let is_paused = group.group_state.paused_until != Elapsed::MAX;
            assert!(group.messages > 0 || is_paused, "an unused group has no row");

            // `listed` is the group's key in its queue's `turns`, and must map to the group.
            assert_eq!(group.turn_key, self.turn_of(slot), "a group that can deliver has a turn");
            assert!(group.turn_key.is_none_or(|at| self.queues[group.queue].turns[&at] == slot));
            census.timers += usize::from(is_paused);
        }
    }

    /// Checks the totals of bodies, messages and memory against the rows.
    fn verify_usage(&self) {
        let paged = self.all_messages().filter(|it| it.handle.body != BodyAt::INLINE);
        assert_eq!(
            paged.map(|it| u64::from(it.handle.bytes())).sum::<u64>(),
            self.bodies.bytes() + self.bodies.shared_bytes,
            "each reference to a body belongs to one message"
        );

        let messages = self.all_messages().count();
        assert_eq!(messages, self.rows(QueueTable::Messages), "messages are counted");

        let tables = [
            (messages, HANDLE_BYTES),
            (self.message_rows.len(), MESSAGE_ROW_BYTES),
            (self.groups.len(), GROUP_BYTES),
            (self.memos.len(), MEMO_BYTES),
            (self.schedules.table.len(), SCHEDULE_BYTES),
        ];
        let memory: u64 = tables.into_iter().map(|(rows, each)| rows as u64 * each as u64).sum();
        assert_eq!(memory, self.memory, "rows are counted");
        assert_eq!(
            memory,
            self.queues.iter().map(|(_, it)| it.memory).sum::<u64>(),
            "memory is charged to its queue"
        );
    }

    /// Checks each queue's count of memos against the memos' rows.
    fn verify_memo_counts(&self) {
        // The memos of a deleted topic are void, and do not count.
        let mut memos = BTreeMap::new();
        for (_, memo) in self.memos.iter() {
            if memo.number > self.queues[memo.queue].memos_void_through {
                *memos.entry(memo.queue).or_insert(0) += 1;
            }
        }

        for (slot, row) in self.queues.iter() {
            assert_eq!(row.memos, memos.get(&slot).copied().unwrap_or(0), "memos are counted");
        }
    }

    /// Recomputes the derived state of partitions, and compares it with the stored one: the counts
    /// of dead letters and managed partitions, and the index of due partitions.
    fn verify_partitions(&self) {
        let mut due_partitions = BTreeMap::new();
        let mut managed = 0;
        for (slot, row) in self.queues.iter() {
            // Skip the rows that are not partitions. Each partition has a dead-letter sub-queue.
            let Some(partition) = &row.partition else { continue };
            let Some(dead_queue) = row.sub_queue(SubQueue::Dead) else { continue };

            let dead = self.recount_dead_letters(dead_queue);
            assert_eq!(dead, partition.dead, "dead letters are counted");

            if partition.control_due != Elapsed::MAX {
                due_partitions.insert((partition.control_due, partition.number), slot);
            }
            managed += usize::from(partition.is_managed);
        }

        assert_eq!(
            (&due_partitions, managed),
            (&self.due_partitions, self.managed_partitions),
            "partitions are listed"
        );
    }

    /// Computes a partition's counts of dead letters from the messages in its `dead_queue`.
    fn recount_dead_letters(&self, dead_queue: QueueId) -> DeadLetters {
        let mut dead = DeadLetters::default();
        for handle in self.queues[dead_queue].backlog.from(0) {
            let extras = self.extras(&self.message_of(dead_queue, handle));
            dead.count(extras.expect("a dead letter has a history"), 1);
        }
        dead
    }

    /// Returns the memory of a queue's rows and the size of its message bodies, in bytes, each
    /// summed over its sub-queues.
    pub(in crate::machine) fn has(&self, name: &[u8]) -> (u64, u64) {
        let queue = self.queues.find(name);
        (
            self.sum_sub_queues(queue, |side| side.memory),
            self.sum_sub_queues(queue, |it| it.counts.bytes),
        )
    }

    pub(in crate::machine) fn ended_messages(&self) -> [u64; 3] {
        let ended =
            self.queues.iter().filter(|(_, it)| it.subscription().is_some_and(|it| it.has_ended()));
        ended.fold([0; 3], |[ready, in_flight, delayed], (_, it)| {
            [ready + it.counts.ready, in_flight + it.counts.in_flight, delayed + it.counts.delayed]
        })
    }

    /// Checks a queue's counts and delivery order against its messages.
    fn verify_queue(&self, slot: QueueId, queue: &Queue) {
        let mut counts = Counts::default();
        let mut ungrouped = Vec::new();
        for handle in queue.backlog.from(0) {
            counts.bytes += u64::from(handle.bytes());
            let state = self.state(&self.message_of(slot, handle));
            match state {
                MessageState::Ready => counts.ready += 1,
                MessageState::InFlight { .. } => counts.in_flight += 1,
                MessageState::Delayed { .. } => counts.delayed += 1,
            }

            if handle.group == NIL {
                if state == MessageState::Ready {
                    ungrouped.push(handle.order());
                }
            } else {
                let is_pending = matches!(
                    state,
                    MessageState::Ready | MessageState::Delayed { blocks_group: true, .. }
                );
                assert_eq!(self.groups[handle.group].pending.get(handle.id).is_some(), is_pending);
            }
        }

        // Counting the retries scans the whole shard's rows, so skip that if nothing is delayed.
        let retries = if counts.delayed > 0 { self.count_retries(slot) } else { 0 };
        assert_eq!(retries, queue.retries, "retries are counted");

        ungrouped.sort_unstable();
        assert!(queue.ungrouped.from(0).eq(ungrouped), "a ready message is in its queue's order");

        assert_eq!(counts, queue.counts, "messages are counted where they are");
        assert_eq!(
            counts.ready,
            queue.depths.iter().map(|it| it.ready).sum::<u64>(),
            "ready messages are counted by priority"
        );
    }

    /// Counts a queue's retries, which are the messages that are delayed after a delivery.
    fn count_retries(&self, queue: QueueId) -> u64 {
        let delivered =
            self.message_rows.iter().filter(|(_, it)| it.queue == queue && it.delivery > 0);
        delivered.filter(|(_, it)| matches!(it.state, MessageState::Delayed { .. })).count() as u64
    }

    /// Appends the snapshot rows of a table, in bytewise order.
    pub(in crate::machine) fn put_sorted(
        &self,
        registry: &SessionRegistry,
        table: QueueTable,
        out: &mut Vec<u8>,
    ) {
        let level = registry.level();
        let mut queues: Vec<_> = self
            .queues
            .iter()
            .map(|(slot, it)| (row(|out| put_queue(out, it, level)), slot))
            .collect();
        queues.sort_unstable();

        // The other rows refer to a queue by its position in this order.
        let mut positions = QueuePositions::default();
        for (_, slot) in &queues {
            positions.assign_next(*slot);
        }

        match table {
            QueueTable::Common => {
                if let Some(row) = self.encode_common(registry) {
                    put_bytes(out, &row);
                }
            }
            QueueTable::Queues => {
                for (row, _) in &queues {
                    out.extend(row);
                }
            }
            QueueTable::Groups => {
                put_sorted_rows(out, &positions, self.groups.iter(), |out, (_, it)| {
                    put_group(out, it)
                });
            }
            QueueTable::Messages => {
                put_sorted_rows(out, &positions, self.all_messages(), |out, message| {
                    self.put_message(out, &message, registry, level);
                });
            }
            QueueTable::Memos => {
                put_sorted_rows(out, &positions, self.memos.iter(), |out, (_, it)| {
                    put_memo(out, it)
                });
            }
            QueueTable::Schedules => {
                let schedules = self.schedules.table.iter();
                put_sorted_rows(out, &positions, schedules, |out, (_, it)| put_schedule(out, it));
            }
        }
    }
}

/// Encodes each of `items` as a row with `put`, replaces the queue's slot in that row by the
/// queue's position, and appends the rows in bytewise order.
fn put_sorted_rows<T>(
    out: &mut Vec<u8>,
    positions: &QueuePositions,
    items: impl Iterator<Item = T>,
    put: impl Fn(&mut Vec<u8>, T),
) {
    let rows = items.map(|item| {
        let mut bytes = row(|out| put(out, item));
        positions.slot_to_position(&mut bytes[LENGTH_BYTES..]);
        bytes
    });
    put_sorted(out, rows);
}
