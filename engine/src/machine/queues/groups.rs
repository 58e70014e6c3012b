//! Groups: messages that are delivered in their order, and take turns with other groups.
//!
//! A group's turn is a number of the ledger: the lowest goes first, and a new one is behind all. A group keeps its turn while it
//! can't deliver, until it had its share. So weights hold with one message in flight, too.
//!
//! # Invariants
//!
//! - A group stands among its queue's turns exactly when its first message can be delivered. That follows from the group alone,
//!   so a new policy looks at none.
//! - A group that has no message and does not rest has no row.

use super::capacity::GROUP_BYTES;
use super::messages::{MessageState, QueueMessage};
use super::{LabelKey, Queues};
use crate::machine::collections::slab::NIL;
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::collections::sorted::Sorted;
use crate::machine::collections::table::Row;
use crate::machine::sessions::{Ledger, QueueTimer, Timer};
use crate::mutant::{self, Mutant};
use crate::time::{Duration, Elapsed};
use wire::queues::{Draft, Event, Unique};

/// A group that has messages, or rests.
pub(super) struct MessageGroup {
    /// A [`LabelKey`].
    key: SmallBytes,
    pub(super) queue: u32,
    pub(super) pace: Pace,
    /// The ids of its messages that are ready, or hold others back.
    pub(super) line: Sorted<u64>,
    pub(super) messages: u64,
    pub(super) in_flight: u64,
    /// Where it stands among its queue's turns.
    pub(super) listed: Option<(u8, u64)>,
    /// How long its messages waited lately, in microseconds: no state.
    pub(super) dwell_us: u64,
}

/// What does not follow from a group's messages.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    pub(super) number: u64,
    pub(super) turn: u64,
    pub(super) weight: u8,
    /// How many deliveries it had in this turn.
    pub(super) served: u8,
    pub(super) flights: u32,
    pub(super) is_unique: bool,
    /// It has only redriven dead letters of a group that moved to another partition. They keep their order, and attract no others.
    pub(super) is_detached: bool,
    /// The id of the message that came last.
    pub(super) last: u64,
    /// Its messages up to this id follow a dead letter.
    pub(super) doomed: u64,
    /// It delivers nothing before its timer has fired then; [`Elapsed::MAX`] = it does not rest.
    pub(super) rests_until: Elapsed,
}

impl Row for MessageGroup {
    type Key = [u8];
    fn key(&self) -> &[u8] {
        &self.key
    }
}

impl MessageGroup {
    pub(super) fn name(&self) -> &[u8] {
        &self.key[LabelKey::LABEL_AT..]
    }

    /// A group has no more in flight than it may.
    fn has_room(&self) -> bool {
        self.in_flight < u64::from(self.pace.flights) || mutant::on(Mutant::GroupInTwoHands)
    }
}

impl Queues {
    pub(super) fn find_group(&self, queue: u32, name: &[u8]) -> Option<u32> {
        if name.is_empty() { None } else { self.groups.find(LabelKey::new(queue, 0, name).get()) }
    }

    /// The group of a name, made if need be. Whoever makes one puts a message in.
    pub(super) fn group(&mut self, ledger: &mut Ledger, queue: u32, name: &[u8]) -> u32 {
        self.find_group(queue, name).unwrap_or_else(|| {
            let (number, flights) = (ledger.issue(), self.queues[queue].policy().group_flights);
            let pace = Pace {
                number,
                turn: number,
                weight: 1,
                served: 0,
                flights,
                is_unique: false,
                is_detached: false,
                last: 0,
                doomed: 0,
                rests_until: Elapsed::MAX,
            };
            self.make_group(ledger, queue, name, pace)
        })
    }

    pub(super) fn make_group(
        &mut self,
        ledger: &mut Ledger,
        queue: u32,
        name: &[u8],
        pace: Pace,
    ) -> u32 {
        let (key, line) = (LabelKey::new(queue, 0, name).get().into(), Sorted::default());
        let slot = self.groups.insert(MessageGroup {
            key,
            queue,
            pace,
            line,
            messages: 0,
            in_flight: 0,
            listed: None,
            dwell_us: 0,
        });
        ledger.arm(pace.rests_until, pace.number, Timer::Queue(QueueTimer::Group, slot));
        self.queues.rows_mut()[queue].groups += 1;
        self.charge(queue, GROUP_BYTES);
        slot
    }

    pub(super) fn pace(&mut self, group: u32) -> &mut Pace {
        self.keep_group(group);
        &mut self.groups.row_mut(group).pace
    }

    /// A message is pushed to a group.
    pub(super) fn join_group(&mut self, group: u32, id: u64, draft: &Draft<'_>) {
        let flights = self.queues[self.groups[group].queue].policy().group_flights;
        let pace = self.pace(group);
        assert!(pace.last < id, "ids rise");
        (pace.last, pace.weight, pace.is_unique) = (id, draft.weight, draft.unique != Unique::No);
        pace.flights = if pace.is_unique { 1 } else { flights };
        pace.is_detached = false;
    }

    /// A group's first message, if it is ready and the group does not rest.
    pub(super) fn group_head(&self, group: u32) -> Option<QueueMessage> {
        let row = &self.groups[group];
        let id = row.line.first().filter(|_| row.pace.rests_until == Elapsed::MAX)?;
        Some(self.message(row.queue, id)).filter(|head| self.state(head) == MessageState::Ready)
    }

    /// Where a group is to stand among its queue's turns.
    pub(super) fn turn_of(&self, group: u32) -> Option<(u8, u64)> {
        let row = Some(&self.groups[group]).filter(|row| row.has_room())?;
        Some((self.group_head(group)?.handle.priority(), row.pace.turn))
    }

    /// Something happened to a group: it takes its place among the turns, leaves it, or is forgotten.
    pub(super) fn review_group(&mut self, group: u32) {
        let listed = self.turn_of(group);
        let row = &mut self.groups.rows_mut()[group];
        let (queue, before) = (row.queue, core::mem::replace(&mut row.listed, listed));
        if listed != before {
            let turns = &mut self.queues.rows_mut()[queue].turns;
            assert!(before.is_none_or(|it| turns.remove(&it) == Some(group)), "it stood there");
            turns.extend(listed.map(|at| (at, group)));
        }
        if row.messages == 0 && row.pace.rests_until == Elapsed::MAX {
            self.keep_group(group);
            self.groups.remove(group);
            self.charge(queue, -GROUP_BYTES);
            self.keep_queue(queue);
            let row = self.queues.row_mut(queue);
            row.groups -= 1;
            if row.groups == 0 {
                row.loose_turns.clear();
            }
        }
    }

    /// A message of a queue that has groups is being delivered: who had its share goes to the end.
    pub(super) fn take_turn(&mut self, ledger: &mut Ledger, message: &QueueMessage) {
        let (queue, group) = (message.queue, message.handle.group);
        assert!(self.queues[queue].groups > 0, "without groups there are no turns");
        if group == NIL {
            self.keep_queue(queue);
            self.queues
                .row_mut(queue)
                .loose_turns
                .insert(message.handle.priority(), ledger.issue());
            return;
        }
        let pace = self.pace(group);
        pace.served = pace.served.saturating_add(1);
        if had_share(pace) {
            (pace.served, pace.turn) = (0, ledger.issue());
        }
        let gap_us = self.queues[queue].policy().group_gap_us;
        if rests(gap_us) {
            self.rest(ledger, group, ledger.clock() + Duration::from_micros(gap_us.into()));
        }
    }

    /// All that waits in a group is to follow a dead letter: one with each step, by the group's timer.
    pub(super) fn doom(&mut self, ledger: &mut Ledger, group: u32) {
        if !mutant::on(Mutant::GroupStaysBehind) {
            self.pace(group).doomed = ledger.issued();
            self.rest(ledger, group, ledger.clock());
        }
    }

    /// A message that was away when its group was buried follows when it comes back.
    pub(super) fn doom_again(&mut self, ledger: &mut Ledger, group: u32, id: u64) {
        if group != NIL && id <= self.groups[group].pace.doomed {
            self.rest(ledger, group, ledger.clock());
        }
    }

    pub(super) fn rest(&mut self, ledger: &mut Ledger, group: u32, until: Elapsed) {
        let pace = self.pace(group);
        ledger.disarm(core::mem::replace(&mut pace.rests_until, until), pace.number);
        ledger.arm(until, pace.number, Timer::Queue(QueueTimer::Group, group));
    }

    /// A group's timer fired. Names its queue.
    pub(super) fn group_due(&mut self, ledger: &mut Ledger, group: u32) -> u32 {
        let MessageGroup { queue, pace, ref line, .. } = self.groups[group];
        assert!(pace.rests_until <= ledger.clock(), "a group never wakes early");
        if let Some(id) = line.first().filter(|id| *id <= pace.doomed) {
            let mut message = self.message(queue, id);
            self.rest(ledger, group, ledger.clock());
            self.unlink(ledger, &message);
            self.note(ledger, &message, Event::Followed, 0);
            self.record(ledger, &mut message, Event::Followed);
            self.bury(ledger, &message);
        } else {
            self.rest(ledger, group, Elapsed::MAX);
            self.review_group(group);
        }
        queue
    }
}

/// A group's share of a round is its weight.
fn had_share(pace: &Pace) -> bool {
    let had = pace.served >= pace.weight || mutant::on(Mutant::GroupWeightIgnored);
    had && !mutant::on(Mutant::GroupKeepsTurn)
}

/// A group rests after a delivery, if its policy says so.
fn rests(gap_us: u32) -> bool {
    gap_us > 0 && !mutant::on(Mutant::GroupNeverRests)
}
