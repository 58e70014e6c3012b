//! The rules for which message may be delivered, and to which consumer: "Order" and "Consuming" in docs/guide/queues.md.

use super::partition::{Message, Partition, State, millis};
use super::transitions::Claims;
use wire::message::QueueReceive;
use wire::queues::{Fill, Halt, MessageState, SubQueue, Transition};

impl Partition {
    /// What could be delivered, in the order of priorities and turns.
    fn heads(&self, side: SubQueue) -> Vec<&Message> {
        let is_loose = |it: &&Message| side == SubQueue::Dead || it.group.is_empty();
        let turn = |it: &Message| self.loose_turns.get(&it.priority).copied().unwrap_or(0);
        let mut heads: Vec<_> = self.on(side).filter(is_loose).map(|it| (turn(it), it)).collect();
        for (name, group) in self.groups.iter().filter(|_| side == SubQueue::Live) {
            let flights = self.of_group(name).filter(|it| it.is_in_flight()).count();
            heads.extend(
                self.head_of(name)
                    .filter(|_| flights < group.flights as usize)
                    .map(|it| (group.turn, it)),
            );
        }
        heads.sort_by_key(|(turn, it)| (it.priority, *turn, it.id));
        heads.into_iter().map(|(_, it)| it).filter(|it| it.state == State::Ready).collect()
    }

    /// The first message of a group that does not rest.
    fn head_of<'a>(&'a self, name: &'a [u8]) -> Option<&'a Message> {
        self.of_group(name)
            .find(|it| it.is_in_line())
            .filter(|_| self.groups[name].rests_until.is_none())
    }

    /// Whether there is something for a receive.
    pub fn serves(&self, ask: &QueueReceive<'_>) -> bool {
        let is_enough =
            ask.overflow == 0 || self.count(MessageState::Ready) >= self.policy.overflow_min.into();
        (ask.side == SubQueue::Dead || is_enough && self.halt() == Halt::No)
            && !self.heads(ask.side).is_empty()
    }

    /// The id of the message that is to go instead of this one, or its own.
    fn next_beside(&self, message: &Message) -> Option<u64> {
        let mut heads = self.heads(message.side);
        heads.dedup_by_key(|it| it.priority);
        let step = millis(self.policy.ageing_ms);
        if step > 0 && message.side == SubQueue::Live {
            // Nothing tells when within an entry a rest ends. Then the heads of other priorities are not known.
            let wakes =
                self.groups.values().any(|it| it.rests_until.is_some_and(|at| at <= self.now));
            heads.retain(|it| !wakes || it.priority == message.priority);
            heads.sort_by_key(|it| it.came + step * u64::from(it.priority));
        }
        heads.first().map(|it| it.id)
    }

    /// The machine says that it delivered a message.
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
            wire::detail::owner(session) == claim.other && ask.side == it.side,
            "another one asked for it"
        );
        hold!(rows.len() <= ask.most as usize, "it is beyond the credit");
        hold!(it.state == State::Ready && now < it.expires, "it is not ready");
        let is_alone = rows.len() == 1 && ask.ahead == 0;
        hold!(is_alone || !it.is_suspect, "a suspect is not delivered alone");
        if it.side == SubQueue::Live {
            self.shut_breaker(now);
            self.wake_group(&it.group)?;
        }
        hold!(
            nth > 0 || self.serves(&ask),
            "there is nothing for that consumer, with halt {:?}",
            self.halt()
        );
        let mut next = self.next_beside(&it);
        if nth > 0 && ask.fill == Fill::Group && it.side == SubQueue::Live {
            hold!(
                self.find(rows[0].id).is_some_and(|first| self.messages[first].group == it.group),
                "it is of another group"
            );
            if self.groups.get(&it.group).is_some_and(|group| !group.is_unique) {
                next = self.head_of(&it.group).map(|head| head.id);
            }
        }
        hold!(next == Some(it.id), "it is out of order: {next:?} is next");
        if it.side == SubQueue::Live {
            self.take_turn(&it);
        }
        let state = State::InFlight { session, until: now + millis(ask.visibility_ms), is_alone };
        self.messages[at] = Message { state, delivery: it.delivery + 1, ..it };
        Ok(())
    }

    fn take_turn(&mut self, message: &Message) {
        self.turns += 1;
        let Some(group) = self.groups.get_mut(&message.group) else {
            self.loose_turns.insert(message.priority, self.turns);
            return;
        };
        group.served += 1;
        if group.served >= group.weight {
            (group.served, group.turn) = (0, self.turns);
        }
        let gap = u64::from(self.policy.group_gap_us) * 1_000;
        group.rests_until = (gap > 0).then_some(self.now + gap);
    }

    /// Ends a group's rest, if that is due. All have followed its dead letter by then.
    pub fn wake_group(&mut self, name: &[u8]) -> Result<(), String> {
        let first = self.of_group(name).find(|it| it.is_in_line()).map(|it| it.id);
        if let Some(group) = self.groups.get_mut(name)
            && group.rests_until.is_some_and(|at| at <= self.now)
        {
            hold!(
                first.is_none_or(|id| id > group.doomed),
                "message {first:?} does not follow its dead letter"
            );
            group.rests_until = None;
        }
        Ok(())
    }
}
