//! The model of a subscription that starts from its topic's retained and unacknowledged messages.
//!
//! The shadow reports each copy that it makes. The model checks that:
//!
//! - each message that the topic had at the creation is copied once, unless it leaves the topic
//!   first;
//! - the copies keep the order of their originals, with the retained ones first;
//! - a copy stays exactly if the filter selects it, and nothing is delivered until all were
//!   filtered.

use super::TopicModel;
use super::partition::{Message, NEVER, Partition, State, millis};
use super::subscriptions::filter_selects;
use super::transitions::Claims;
use crate::workload::topics::Place;
use engine::level::Level;
use engine::machine::{BackfillCopy, Machine};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use wire::message::QueuePeek;
use wire::queues::{Body, Event, MessageState, Row, SubQueue, Transition};

/// The progress of a subscription's partition that is loading.
#[derive(Clone, Default)]
pub(crate) struct Backfill {
    /// The bodies that are still to be copied, each with its position in the topic. `None` during
    /// the creation.
    owed: Option<BTreeMap<Rc<[u8]>, usize>>,
    /// The id of the copy at each position. Copies that an acknowledgement caused are left out,
    /// because they come early.
    copies: BTreeMap<usize, u64>,
    /// The ids of the copies to which the filter has not been applied.
    unfiltered: BTreeSet<u64>,
    /// The ids of the copies that the current log entry has made.
    recent: BTreeSet<u64>,
    /// The filters that the subscription has had. The leader may have applied any of them.
    pub filters: Vec<Vec<u8>>,
    /// True if the shadow reports that the partition is still loading.
    pub continues: bool,
}

/// A copy, and its original as it was before the current log entry.
pub(super) struct Copied {
    place: Place,
    id: u64,
    original: Message,
}

/// The contents of a topic's partition after the current log entry.
#[derive(Default)]
pub(super) struct Source {
    /// The bodies of the retained messages, and then those of the live ones.
    bodies: Vec<Rc<[u8]>>,
    /// The groups of unfiltered copies that now belong to another partition.
    moved_groups: BTreeSet<Vec<u8>>,
}

fn body_of(message: &Message) -> Body<'_> {
    Body::only(&message.body).expect("the model wrote it")
}

impl TopicModel {
    /// Takes the copies that the shadow has made. The model must not have replayed the current log
    /// entry yet.
    pub(super) fn take_copies(&mut self) -> Result<Vec<Copied>, String> {
        let copies = self.shadow.take_backfill_copies();
        let with_original = |BackfillCopy { partition, id, original }| {
            let place = Place::of(&partition);
            let topic = self.partitions.get(&place.topic());
            let message = topic.and_then(|it| Some(&it.messages[it.find(original)?]));
            let message =
                message.ok_or(format!("message {id} copies {original}, which is not there"))?;
            Ok(Copied { place, id, original: message.clone() })
        };
        // After a split, timers also run in the other shard's partitions, until those are dropped.
        let own = copies.into_iter().filter(|it| self.range.contains(&it.partition));
        own.map(with_original).collect()
    }

    /// Adds the copies that the timers have made, before the model replays any transition of the
    /// log entry.
    pub(super) fn add_copies_of_timers(&mut self) -> Result<(), String> {
        for Copied { place, id, original } in self.take_copies()? {
            let it = self.partitions.get_mut(&place).ok_or("a copy has no subscription")?;
            it.now = self.shadow.clock().0;
            super::read_transitions(&self.shadow, it);

            let position = it.add_copy(id, &original)?;
            let backfill = it.backfill_mut().expect("it took the copy");
            let before = backfill.copies.range(..position).next_back();
            let after = backfill.copies.range(position..).next();
            let is_ordered =
                before.is_none_or(|it| *it.1 < id) && after.is_none_or(|it| id < *it.1);
            hold!(is_ordered, "copy {id} is out of order");
            backfill.copies.insert(position, id);
            self.cells.insert(("a backfill copies", format!("{:?}", original.sub_queue)));
        }
        Ok(())
    }
}

impl Partition {
    pub fn backfill(&self) -> Option<&Backfill> {
        self.subscriber.as_ref()?.backfill.as_ref()
    }

    pub fn backfill_mut(&mut self) -> Option<&mut Backfill> {
        self.subscriber.as_mut()?.backfill.as_mut()
    }

    /// True if this message may have been copied after any transition of the current log entry.
    pub fn is_recent_copy(&self, id: u64) -> bool {
        self.backfill().is_some_and(|it| it.recent.contains(&id))
    }

    /// True if this message leaves no dead letter when it expires, because the filter may reject
    /// it.
    pub fn expires_unfiltered(&self, id: u64) -> bool {
        self.level >= Level::UNFILTERED_EXPIRY
            && self.backfill().is_some_and(|it| it.unfiltered.contains(&id))
    }

    /// Adds a copy without a group. Returns the position that its original had at the creation.
    fn add_copy(&mut self, id: u64, original: &Message) -> Result<usize, String> {
        let backfill =
            self.backfill_mut().ok_or(format!("copy {id} is made without a backfill"))?;
        let position = backfill.owed.as_mut().and_then(|owed| owed.remove(&original.body));
        let position = position.ok_or(format!("message {} is not to be copied", original.id))?;
        backfill.unfiltered.insert(id);
        backfill.recent.insert(id);

        // A delay that ends in this log entry is copied only if the copy precedes the original's
        // own transition.
        let mut transitions = Transition::each(&self.transitions).flatten();
        let becomes_due = transitions.any(|it| (it.id, it.event) == (id, Event::Due));
        let (state, ready_at) = match (original.state, self.after(1)) {
            (State::Delayed { until, .. }, State::Delayed { blocks, .. })
                if original.delivery == 0 && (until > self.now || becomes_due) =>
            {
                (State::Delayed { until, blocks }, until)
            }
            _ => (State::Ready, self.now),
        };
        let expires = match self.policy.ttl_ms {
            ttl_ms @ 1.. if original.expires == NEVER => ready_at + millis(ttl_ms),
            _ => original.expires,
        };

        let at = self.messages.partition_point(|it| it.id < id);
        hold!(self.messages.get(at).is_none_or(|it| it.id != id), "id {id} is used twice");
        let copy = Message {
            id,
            sub_queue: SubQueue::Live,
            state,
            entered_at: self.now,
            expires,
            delivery: 0,
            failures: 0,
            is_suspect: false,
            has_expired: false,
            is_detached: false,
            group: Vec::new(),
            ..original.clone()
        };
        self.messages.insert(at, copy);
        self.last_id = self.last_id.max(id);
        Ok(position)
    }

    /// Describes a topic's partition for the backfills of its subscriptions.
    pub(super) fn source(&self) -> Source {
        let loading = || self.fan.subscriptions.iter().filter(|it| it.backfill().is_some());
        if loading().next().is_none() {
            return Source::default();
        }

        let originals = self.on(SubQueue::Kept).chain(self.on(SubQueue::Live));
        let groups = loading().flat_map(|it| &it.messages).map(|it| body_of(it).group);
        Source {
            bodies: originals.map(|it| it.body.clone()).collect(),
            moved_groups: groups.filter(|it| self.has_moved(it)).map(Vec::from).collect(),
        }
    }

    /// Checks the copies that a `BACKFILL` entry has selected, which `claims` reports, and those
    /// that it has removed.
    pub(super) fn filter_copies(
        &mut self,
        source: &Source,
        shadow: &Machine,
        claims: &mut Claims<'_>,
    ) -> Result<(), String> {
        let Some(Backfill { unfiltered, filters, .. }) = self.backfill().cloned() else {
            return Ok(());
        };

        for id in unfiltered {
            let Some(at) = self.find(id) else { continue };
            let stays =
                claims.rest.first().is_some_and(|it| (it.id, it.event) == (id, Event::Pushed));
            if !stays && has_live_message(shadow, self.place, id) {
                break;
            }

            let Body { group, headers, .. } = body_of(&self.messages[at]);
            let is_right = filters.iter().any(|filter| filter_selects(filter, headers) == stays);
            hold!(is_right, "copy {id} stays: {stays}, against its filter");
            let group = group.to_vec();

            self.backfill_mut().expect("it is loading").unfiltered.remove(&id);
            if stays {
                claims.take(Event::Pushed, Some(id))?;
                self.add_group(&group);
                self.messages[at].is_detached = source.moved_groups.contains(&group);
                self.messages[at].group = group;
            } else {
                self.messages.remove(at);
            }
        }
        Ok(())
    }

    /// Adds the copies that the log entry's request has made, and ends the backfill if the shadow
    /// has.
    pub(super) fn advance_backfill(
        &mut self,
        source: &Source,
        copies: &[Copied],
    ) -> Result<(), String> {
        let place = self.place;
        for it in copies.iter().filter(|it| it.place == place) {
            self.add_copy(it.id, &it.original)?;
        }

        let ids = BTreeSet::from_iter(self.messages.iter().map(|it| it.id));
        let Some(backfill) = self.backfill_mut() else { return Ok(()) };
        backfill.recent.clear();
        backfill.unfiltered.retain(|id| ids.contains(id));
        let owed =
            backfill.owed.get_or_insert_with(|| source.bodies.iter().cloned().zip(0..).collect());
        owed.retain(|body, _| source.bodies.contains(body));
        if backfill.continues {
            return Ok(());
        }

        hold!(owed.is_empty(), "a backfill ends without {} messages", owed.len());
        hold!(backfill.unfiltered.is_empty(), "a backfill ends with unfiltered copies");
        self.subscriber.as_mut().expect("it was loading").backfill = None;
        Ok(())
    }
}

fn has_live_message(machine: &Machine, place: Place, id: u64) -> bool {
    let peek = QueuePeek {
        from: id,
        within_ms: 0,
        most: 1,
        side: SubQueue::Live,
        states: MessageState::ANY,
        group: b"",
        tag: b"",
        reader: b"",
        name: &place.name(),
    };
    machine.peek(&peek, machine.clock()).0.pop().is_some_and(|it| it.label.id == id)
}
