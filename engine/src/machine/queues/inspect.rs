//! Helpers for tests and the simulator that check the queues' invariants and list their rows in
//! sorted order.

use super::bodies::BodyAt;
use super::capacity::{GROUP_BYTES, HANDLE_BYTES, MEMO_BYTES, MESSAGE_ROW_BYTES, SCHEDULE_BYTES};
use super::codec::{Places, QueueTable, put_group, put_memo, put_queue, put_schedule};
use super::messages::MessageState;
use super::topics::dead_letters::DeadLetters;
use super::{Counts, Queue, Queues};
use crate::machine::codec::{LENGTH_BYTES, put_bytes, put_sorted, row};
use crate::machine::collections::slab::NIL;
use crate::machine::sessions::{Census, Owned, Resource, SessionRegistry};
use crate::status::MachineStatus;
use crate::time::Elapsed;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::queues::SubQueue;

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

    /// Checks the invariants of every row.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub(in crate::machine) fn verify(&self, registry: &SessionRegistry, census: &mut Census) {
        for (slot, queue) in self.queues.iter() {
            assert!(
                queue.memory > 0
                    || queue.sub_queues.is_some()
                    || queue.is_awaited()
                    || queue.is_held,
                "an unused queue has no row"
            );
            let next = self.servable(registry, queue).map_or(0, |waiter| waiter.ticket);
            registry.verify_waitlist(&queue.waitlist, Resource::Queue(slot), next, census);
            registry.verify_waitlist(&queue.overflow, Resource::Queue(slot), 0, census);
            let due = queue.partition.as_ref().map(|it| it.armed);
            assert!(
                due.is_none_or(|due| due == self.partition_deadline(queue)),
                "a partition's timer matches its deadline"
            );
            census.timers += usize::from(due.is_some_and(|due| due != Elapsed::MAX));
            self.verify_queue(slot, queue);
        }
        self.verify_topics();
        self.verify_subscriptions(registry);
        for (_, it) in self.message_rows.iter() {
            assert_eq!(self.queues[it.queue].backlog.get(it.handle.id), Some(it.handle));
            census.timers += usize::from(it.due() != Elapsed::MAX);
            if let MessageState::InFlight { session, .. } = it.state {
                census.messages += 1;
                assert_eq!(
                    registry.owned(session, it.handle.id),
                    Some(Owned::Message),
                    "a session knows its messages"
                );
            }
        }
        for (slot, group) in self.groups.iter() {
            let is_paused = group.group_state.paused_until != Elapsed::MAX;
            assert!(group.messages > 0 || is_paused, "an unused group has no row");
            assert_eq!(group.listed, self.turn_of(slot), "a group that can deliver has a turn");
            assert!(group.listed.is_none_or(|at| self.queues[group.queue].turns[&at] == slot));
            census.timers += usize::from(is_paused);
        }
        census.timers += self.memos.len();
        let paged = self.all_messages().filter(|it| it.handle.body != BodyAt::INLINE);
        assert_eq!(
            paged.map(|it| u64::from(it.handle.bytes())).sum::<u64>(),
            self.bodies.bytes() + self.bodies.shared_bytes,
            "each reference to a body belongs to one message"
        );
        let messages = self.all_messages().count();
        assert_eq!(messages, self.rows(QueueTable::Messages), "messages are counted");
        let rows = [
            messages,
            self.message_rows.len(),
            self.groups.len(),
            self.memos.len(),
            self.schedules.table.len(),
        ];
        let each = [HANDLE_BYTES, MESSAGE_ROW_BYTES, GROUP_BYTES, MEMO_BYTES, SCHEDULE_BYTES];
        let memory: u64 =
            rows.into_iter().zip(each).map(|(rows, each)| rows as u64 * each as u64).sum();
        assert_eq!(memory, self.memory, "rows are counted");
        assert_eq!(
            memory,
            self.queues.iter().map(|(_, it)| it.memory).sum::<u64>(),
            "memory is charged to its queue"
        );
    }

    fn verify_topics(&self) {
        let (mut due_partitions, mut managed, mut memos) = (BTreeMap::new(), 0, BTreeMap::new());
        for (_, it) in self.memos.iter().filter(|(_, it)| it.number > self.queues[it.queue].voided)
        {
            *memos.entry(it.queue).or_insert(0) += 1;
        }
        for (slot, row) in self.queues.iter() {
            assert_eq!(row.memos, memos.get(&slot).copied().unwrap_or(0), "memos are counted");
            let (Some(it), Some(side)) = (&row.partition, row.side(SubQueue::Dead)) else {
                continue;
            };
            let mut dead = DeadLetters::default();
            for handle in self.queues[side].backlog.from(0) {
                dead.count(
                    self.extras(&self.message_of(side, handle))
                        .expect("a dead letter has a history"),
                    1,
                );
            }
            assert_eq!(dead, it.dead, "dead letters are counted");
            due_partitions.extend((it.due != Elapsed::MAX).then_some(((it.due, it.number), slot)));
            managed += usize::from(it.is_managed);
        }
        assert_eq!(
            (&due_partitions, managed),
            (&self.due_partitions, self.managed),
            "partitions are listed"
        );
    }

    /// Returns the memory of a queue's rows and the size of its message bodies, in bytes, each
    /// summed over its sub-queues.
    pub(in crate::machine) fn has(&self, name: &[u8]) -> (u64, u64) {
        let queue = self.queues.find(name);
        (
            self.sum_sub_queues(queue, |side| side.memory),
            self.sum_sub_queues(queue, |side| side.counts.bytes),
        )
    }

    pub(in crate::machine) fn ended_messages(&self) -> [u64; 3] {
        let ended =
            self.queues.iter().filter(|(_, it)| it.subscription().is_some_and(|it| it.has_ended()));
        ended.fold([0; 3], |[ready, in_flight, delayed], (_, it)| {
            [ready + it.counts.ready, in_flight + it.counts.in_flight, delayed + it.counts.delayed]
        })
    }

    fn verify_queue(&self, slot: u32, queue: &Queue) {
        let (mut counts, mut ungrouped) = (Counts::default(), Vec::new());
        for handle in queue.backlog.from(0) {
            counts.bytes += u64::from(handle.bytes());
            let state = self.state(&self.message_of(slot, handle));
            match state {
                MessageState::Ready => counts.ready += 1,
                MessageState::InFlight { .. } => counts.in_flight += 1,
                MessageState::Delayed { .. } => counts.delayed += 1,
            }
            if handle.group == NIL {
                ungrouped.extend((state == MessageState::Ready).then(|| handle.order()));
            } else {
                let is_pending = matches!(
                    state,
                    MessageState::Ready | MessageState::Delayed { blocks: true, .. }
                );
                assert_eq!(self.groups[handle.group].pending.get(handle.id).is_some(), is_pending);
            }
        }
        let tried = self.message_rows.iter().filter(|(_, it)| it.queue == slot && it.delivery > 0);
        let retries = tried.filter(|(_, it)| matches!(it.state, MessageState::Delayed { .. }));
        assert_eq!(
            if counts.delayed > 0 { retries.count() as u64 } else { 0 },
            queue.retries,
            "retries are counted"
        );
        ungrouped.sort_unstable();
        assert!(queue.ungrouped.from(0).eq(ungrouped), "a ready message is in its queue's order");
        assert_eq!(counts, queue.counts, "messages are counted where they are");
        assert_eq!(
            counts.ready,
            queue.depths.iter().map(|it| it.1).sum::<u64>(),
            "ready messages are counted by priority"
        );
    }

    /// Appends the snapshot rows of a table, in bytewise order.
    pub(in crate::machine) fn put_sorted(
        &self,
        registry: &SessionRegistry,
        table: QueueTable,
        out: &mut Vec<u8>,
    ) {
        let (level, mut places) = (registry.level(), Places::default());
        let mut queues: Vec<_> = self
            .queues
            .iter()
            .map(|(slot, it)| (row(|out| put_queue(out, it, level)), slot))
            .collect();
        queues.sort_unstable();
        queues.iter().for_each(|(_, slot)| places.put(*slot));
        let mut rows: Vec<Vec<u8>> = match table {
            QueueTable::Common => {
                return self.common(registry).iter().for_each(|row| put_bytes(out, row));
            }
            QueueTable::Queues => return queues.iter().for_each(|(row, _)| out.extend(row)),
            QueueTable::Groups => {
                self.groups.iter().map(|(_, it)| row(|out| put_group(out, it))).collect()
            }
            QueueTable::Messages => self
                .all_messages()
                .map(|it| row(|out| self.put_message(out, &it, registry, level)))
                .collect(),
            QueueTable::Memos => {
                self.memos.iter().map(|(_, it)| row(|out| put_memo(out, it))).collect()
            }
            QueueTable::Schedules => self
                .schedules
                .table
                .iter()
                .map(|(_, it)| row(|out| put_schedule(out, it)))
                .collect(),
        };
        rows.iter_mut().for_each(|row| places.slot_to_position(&mut row[LENGTH_BYTES..]));
        put_sorted(out, rows.into_iter());
    }
}
