//! The rules for which message may be delivered, and to which consumer: "Order" and "Consuming" in
//! docs/guide/queues.md.

use super::partition::{Message, Partition, State, millis};
use super::transitions::Claims;
use wire::message::QueueReceive;
use wire::queues::{Fill, Halt, MessageState, SubQueue, Transition};

impl Partition {
    /// The deliverable messages, by priority and then in round-robin order.
    pub fn heads(&self, sub_queue: SubQueue) -> Vec<&Message> {
        let is_ungrouped = |it: &&Message| sub_queue == SubQueue::Dead || it.group.is_empty();
        let rank = |it: &Message| self.ungrouped_ranks.get(&it.priority).copied().unwrap_or(0);
        let mut heads: Vec<_> =
            self.on(sub_queue).filter(is_ungrouped).map(|it| (rank(it), it)).collect();
        for (name, group) in self.groups.iter().filter(|_| sub_queue == SubQueue::Live) {
            let in_flight = self.of_group(name).filter(|it| it.is_in_flight()).count();
            heads.extend(
                self.head_of(name)
                    .filter(|_| in_flight < group.in_flight_max as usize)
                    .map(|it| (group.rank, it)),
            );
        }
        heads.sort_by_key(|(rank, it)| (it.priority, *rank, it.id));
        heads.into_iter().map(|(_, it)| it).filter(|it| it.state == State::Ready).collect()
    }

    /// Returns the first queued message of a message group, or `None` while the group is paused
    /// between deliveries.
    fn head_of<'a>(&'a self, name: &'a [u8]) -> Option<&'a Message> {
        self.of_group(name)
            .find(|it| it.blocks_group())
            .filter(|_| self.groups[name].paused_until.is_none())
    }

    /// True if the partition has a message to deliver for the receive request `ask`.
    pub fn serves(&self, ask: &QueueReceive<'_>) -> bool {
        let is_enough =
            ask.overflow == 0 || self.count(MessageState::Ready) >= self.policy.overflow_min.into();
        (ask.side == SubQueue::Dead || is_enough && self.halt() == Halt::No)
            && !self.heads(ask.side).is_empty()
    }

    /// Returns the id of the message that must be delivered next from the sub-queue of `message`.
    /// The caller compares it with `message`, which the state machine has delivered.
    fn next_to_deliver(&self, message: &Message) -> Option<u64> {
        let mut heads = self.heads(message.sub_queue);
        heads.dedup_by_key(|it| it.priority);
        let step = millis(self.policy.ageing_ms);
        if step > 0 && message.sub_queue == SubQueue::Live {
            // With ageing, a message that has waited long enough overtakes those of more urgent
            // priorities. `heads` has the first deliverable message of each priority, so sort them
            // by arrival time plus `step` per priority.
            //
            // If a message group's pause ends during this log entry (`wakes`), the model cannot
            // tell whether it ended before this delivery, so `heads` may be wrong. In that case,
            // check the order only within `message`'s priority.
            let wakes =
                self.groups.values().any(|it| it.paused_until.is_some_and(|at| at <= self.now));
            heads.retain(|it| !wakes || it.priority == message.priority);
            heads.sort_by_key(|it| it.entered_at + step * u64::from(it.priority));
        }
        heads.first().map(|it| it.id)
    }

    /// Checks and applies a delivery that the state machine reports.
    pub fn deliver(
        &mut self,
        at: usize,
        claim: Transition,
        claims: &Claims<'_>,
    ) -> Result<(), String> {
        let (it, now) = (self.messages[at].clone(), self.now);
        let (((session, _), ask), rows, nth) =
            claims.receiver(it.id, it.delivery + 1).ok_or("nobody is told of it")?;
        hold!(
            wire::detail::owner(session) == claim.other && ask.side == it.sub_queue,
            "another one asked for it"
        );
        hold!(rows.len() <= ask.most as usize, "it is beyond the credit");
        hold!(it.state == State::Ready && now < it.expires, "it is not ready");
        let is_single = rows.len() == 1 && ask.ahead == 0;
        hold!(is_single || !it.is_suspect, "a suspect is not delivered alone");
        if it.sub_queue == SubQueue::Live {
            self.close_breaker(now);
            self.wake_group(&it.group)?;
        }
        hold!(
            nth > 0 || self.serves(&ask),
            "there is nothing for that consumer, with halt {:?}",
            self.halt()
        );
        let mut next = self.next_to_deliver(&it);
        if nth > 0 && ask.fill == Fill::Group && it.sub_queue == SubQueue::Live {
            hold!(
                self.find(rows[0].id).is_some_and(|first| self.messages[first].group == it.group),
                "it is of another group"
            );
            if self.groups.get(&it.group).is_some_and(|group| !group.is_unique) {
                next = self.head_of(&it.group).map(|head| head.id);
            }
        }
        hold!(next == Some(it.id), "it is out of order: {next:?} is next");
        if it.sub_queue == SubQueue::Live {
            self.advance_round_robin(&it);
        }
        let state = State::InFlight { session, until: now + millis(ask.visibility_ms), is_single };
        self.messages[at] = Message { state, delivery: it.delivery + 1, ..it };
        Ok(())
    }

    fn advance_round_robin(&mut self, message: &Message) {
        self.last_rank += 1;
        let Some(group) = self.groups.get_mut(&message.group) else {
            self.ungrouped_ranks.insert(message.priority, self.last_rank);
            return;
        };
        group.served += 1;
        if group.served >= group.weight {
            (group.served, group.rank) = (0, self.last_rank);
        }
        let gap = u64::from(self.policy.group_gap_us) * 1_000;
        group.paused_until = (gap > 0).then_some(self.now + gap);
    }

    /// Ends a group's pause if its time is up. Fails if the group still queues a message with an id
    /// up to `Group::dead_up_to`, because those messages must have been dead-lettered by now.
    pub fn wake_group(&mut self, name: &[u8]) -> Result<(), String> {
        let first = self.of_group(name).find(|it| it.blocks_group()).map(|it| it.id);
        if let Some(group) = self.groups.get_mut(name)
            && group.paused_until.is_some_and(|at| at <= self.now)
        {
            hold!(
                first.is_none_or(|id| id > group.dead_up_to),
                "message {first:?} does not follow its dead letter"
            );
            group.paused_until = None;
        }
        Ok(())
    }
}
