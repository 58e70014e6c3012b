//! The calls that producers, consumers and the operator make, and their handling of the replies.

use super::driver::TopicClient;
use super::generator::{self, GROUPS};
use super::keyed::KeyedBatch;
use crate::clients::encoded::Encoded;
use crate::model::topics::partition::Partition;
use crate::workload::topics::{Place, READER, TICKS, TOPICS, receipt, rows};
use client::core::{Ask, Finished, Outcome, Reply};
use engine::time::{Duration, Time};
use std::collections::{BTreeMap, BTreeSet};
use wire::message::{
    CacheBatch, QueueAck, QueueChange, QueueConfigure, QueueMark, QueuePeek, QueueQuota,
    QueueReceive, QueueRequest, QueueSchedule, QueueSend, QueueSettle, QueueShow,
};
use wire::queues::{
    Action, Draft, Envelope, Fill, MessageState, Missed, Policy, PolicyAction, QueueReport, Quota,
    Receipt, Row, SendStatus, Settlement, Standing, SubQueue, partition,
};
use wire::{Call, Code, Request, batch};

/// The core writes the real one.
const CALL: Call = Call::NONE;
/// A hand begins nothing with so many calls open.
const OPEN_MAX: usize = 4;
/// Topics grow up to so many partitions.
const PARTITIONS_MAX: u32 = 4;
/// One of so many last messages with a deduplication id is sent again.
const RESENT_MAX: usize = 12;
/// The credit of a receive, at most.
const CREDIT_MAX: u32 = 8;
/// Messages that one call purges.
const PURGED_MAX: u32 = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Producer,
    Consumer,
    Operator,
}

/// What a hand knows and has.
#[derive(Default)]
pub(crate) struct Mind {
    /// How many payloads it made.
    pub made: u64,
    /// The version and the policy of each topic, as it was told last.
    pub known: [Option<(u64, Policy)>; TOPICS.len()],
    /// Drafts with a deduplication id, whatever came of them.
    sent: [Vec<Vec<u8>>; TOPICS.len()],
    /// The last keyed batch of each topic, whatever came of it.
    pub batches: [Option<KeyedBatch>; TOPICS.len()],
    /// Deliveries, and when they are settled. They outlive its session.
    held: Vec<(Time, Place, Vec<Receipt>)>,
    /// Partitions that had no strays, under which version.
    clean: BTreeSet<(Place, u64)>,
}

impl TopicClient {
    /// Begins the next thing. Quotas are set in the first `shards` shards.
    pub fn work(&mut self, shards: u32) {
        while let Some(due) = self.mind.held.iter().position(|(at, ..)| *at <= self.now) {
            let (_, place, receipts) = self.mind.held.remove(due);
            self.handle(place, receipts);
        }
        if self.core.calls() >= OPEN_MAX {
            return;
        }
        let topic = self.one_of(&[0, 0, 1]);
        let Some(known) = self.mind.known[topic].filter(|_| self.chance.u32(..12) > 0) else {
            return self.show(Place(topic, 0));
        };
        let place = Place(topic, self.chance.u32(..known.1.partitions));
        match (self.role, self.now.0 / 1_000_000 / self.habits.tide_millis % 4) {
            (Role::Producer, 0..=2) if self.chance.u32(..12) == 0 => {
                self.produce_keyed(topic, known)
            }
            (Role::Producer, 0..=2) if self.chance.bool() => self.produce(place, known),
            (Role::Consumer, 1..) => self.consume(place),
            (Role::Operator, _) if shards > 0 && self.chance.u32(..30) == 0 => {
                self.set_quota(shards)
            }
            (Role::Operator, _) => self.operate(place, known),
            _ => {}
        }
    }

    /// Helps to empty one of the partitions that have something.
    pub fn drain(&mut self, left: &[&Partition]) {
        for (_, place, receipts) in std::mem::take(&mut self.mind.held) {
            self.settle_as(Settlement::Ack, 0, place, &receipts);
        }
        let Some(it) = self.chance.choice(left).filter(|_| self.core.calls() == 0) else { return };
        let (place, is_open) =
            (it.place, |policy: &Policy| *policy == generator::open_policy(policy));
        if it.schedule.is_some() {
            self.schedule(place, ("", ""));
        } else if !is_open(&it.policy) {
            match self.mind.known[place.0] {
                Some((_, policy)) if is_open(&policy) => self.show(place),
                Some((version, policy)) => {
                    self.set(place.0, version, generator::open_policy(&policy))
                }
                None => self.show(Place(place.0, 0)),
            }
        } else if it.on(SubQueue::Dead).any(|it| it.stage().0 == MessageState::Delayed) {
            // Its backoff is a plain queue's, which is longer than a run.
            let (action, states, name) =
                (Action::Redrive, MessageState::Delayed.bit(), &place.name());
            self.ask(QueueChange {
                call: CALL,
                from: 0,
                to: u64::MAX,
                most: CREDIT_MAX,
                amount: 0,
                action,
                side: SubQueue::Dead,
                states,
                group: b"",
                tag: b"",
                name,
            });
        } else if let Some(message) =
            self.chance.choice(&it.messages).filter(|it| it.side != SubQueue::Kept)
        {
            self.ask(QueueReceive {
                most: CREDIT_MAX,
                side: message.side,
                ..receive_one(&place.name())
            });
        }
    }

    fn produce(&mut self, place: Place, (version, policy): (u64, Policy)) {
        let mut sends: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
        for _ in 0..self.one_of(&[1, 1, 2, 3, 6]) {
            let again = self.chance.choice(self.mind.sent[place.0].iter().rev().take(RESENT_MAX));
            let again = again.cloned().filter(|_| self.chance.u32(..6) == 0);
            let bytes = again.unwrap_or_else(|| self.draft());
            let draft = Draft::only(&bytes).expect("it was written");
            let to = if draft.key().is_empty() {
                place.1
            } else {
                partition::first(draft.key(), &policy)
            };
            sends.entry(to).or_default().extend(&bytes);
            if !draft.dedup.is_empty() {
                self.mind.sent[place.0].push(bytes);
            }
        }
        for (to, drafts) in &sends {
            self.ask(QueueSend { call: CALL, version, name: &Place(place.0, *to).name(), drafts });
        }
    }

    fn consume(&mut self, place: Place) {
        let receive = QueueReceive {
            call: CALL,
            wait_ms: self.one_of(&[0, 50, 200, 400]),
            visibility_ms: self.one_of(&[60, 250, 600, 1_500]),
            most: self.one_of(&[0, 1, 1, 2, 4, CREDIT_MAX, CREDIT_MAX]),
            side: if self.chance.u32(..16) == 0 { SubQueue::Dead } else { SubQueue::Live },
            fill: self.one_of(&[Fill::Spread, Fill::Spread, Fill::Spread, Fill::Group]),
            ahead: self.one_of(&[0, 0, 1]),
            overflow: self.one_of(&[0, 0, 0, 0, 1]),
            name: &place.name(),
        };
        self.ask(receive);
    }

    fn hold(&mut self, place: Place, receipts: Vec<Receipt>) {
        let lasts = Duration::from_millis(self.one_of(&[0, 0, 0, 40, 150]));
        self.mind.held.push((self.now + lasts, place, receipts));
    }

    /// Settles deliveries in some way, or forgets them.
    fn handle(&mut self, place: Place, receipts: Vec<Receipt>) {
        use Settlement::{Ack, Backoff, Extend, GiveBack, Nack, Reject};
        let fails = self.chance.u32(..100) < self.habits.failing_percent;
        match (fails, self.chance.u32(..8), &receipts[..]) {
            (true, 0, _) => {}
            (true, ..) => {
                let how = self.one_of(&[Nack, Nack, Backoff, GiveBack, Extend, Reject]);
                let time_ms = match how {
                    Nack => self.one_of(&[0, 120]),
                    Extend => self.one_of(&[30, 400]),
                    _ => 0,
                };
                self.settle_as(how, time_ms, place, &receipts);
                if how == Extend {
                    self.hold(place, receipts);
                }
            }
            (false, 0, [only]) => self.pass_on(place, *only),
            (false, 1, [_]) => {
                self.settle_as(Ack, 0, Place(place.0, (place.1 + 1) % PARTITIONS_MAX), &receipts);
                self.hold(place, receipts);
            }
            (false, ..) => self.settle_as(Ack, 0, place, &receipts),
        }
    }

    fn settle_as(&mut self, how: Settlement, time_ms: u32, place: Place, receipts: &[Receipt]) {
        let receipts = &rows(receipts.iter().copied());
        self.ask(QueueSettle { call: CALL, time_ms, how, name: &place.name(), receipts });
    }

    /// Acknowledges a message and sends another one, in one entry.
    fn pass_on(&mut self, place: Place, Receipt { id, number: delivery }: Receipt) {
        let (name, first) = (&place.name()[..], TOPICS[place.0]);
        let to = if wire::name::tag(name) == wire::name::tag(first) { first } else { name };
        let drafts = &Draft { priority: 0, ..Draft::of(&self.payload()) }.to_bytes();
        let ack = Encoded::of(QueueAck { call: CALL, id, delivery, name });
        let send = Encoded::of(QueueSend { call: CALL, version: 0, name: to, drafts });
        let mut writes = Vec::new();
        [ack, send].iter().for_each(|write| batch::put(write.kind(), &write.body, &mut writes));
        self.ask(CacheBatch { call: CALL, name, writes: &writes });
    }

    fn operate(&mut self, place: Place, (version, policy): (u64, Policy)) {
        let Policy { partitions, settled, paused, .. } = policy;
        let is_clean = |at| self.mind.clean.contains(&(Place(place.0, at), version));
        let changed = match self.chance.u32(..100) {
            _ if settled < partitions && (0..partitions).all(is_clean) => {
                Policy { settled: partitions, ..policy }
            }
            0..30 if paused => Policy { paused: false, ..policy },
            0 => Policy { paused: true, ..policy },
            1..5 if self.habits.fleeting == Some(place.0) => {
                return self.delete(place.0, version, partitions);
            }
            1..3 => Policy { partitions: PARTITIONS_MAX.min(partitions + 1), ..policy },
            3..5 => generator::policy(&mut self.chance, &policy),
            5..8 if self.habits.fleeting != Some(place.0) => {
                let ticks = TICKS.get(self.chance.usize(..=TICKS.len()));
                return self.schedule(Place(place.0, 0), ticks.map_or(("", ""), |it| (it.0, it.1)));
            }
            8..30 => return self.change(place),
            30..60 => return self.peek(place),
            _ => return self.show(place),
        };
        self.set(place.0, version, changed);
    }

    /// Deletes a topic, mostly after a purge. Whoever sees that it is gone makes it again.
    fn delete(&mut self, topic: usize, version: u64, partitions: u32) {
        let (action, states) = (Action::Remove, MessageState::ANY);
        let (from, to, most, amount, group, tag) = (0, u64::MAX, PURGED_MAX, 0, b"", b"");
        for name in &(0..partitions).map(|it| Place(topic, it).name()).collect::<Vec<_>>() {
            for &side in SubQueue::ALL {
                if self.chance.u32(..12) > 0 {
                    #[rustfmt::skip]
                    self.ask(QueueChange { call: CALL, from, to, most, amount, action, side, states, group, tag, name });
                }
            }
        }
        let (how, name) = (PolicyAction::Delete, TOPICS[topic]);
        self.ask(QueueConfigure { call: CALL, version, partition: 0, how, name, policy: b"" });
        self.mind.known[topic] = None;
    }

    /// Gives the band's namespace a quota in some shard, or takes it away.
    fn set_quota(&mut self, shards: u32) {
        let most = self.one_of(&[None, None, Some(12), Some(30)]);
        let quota = &rows(most.map(|messages_max| Quota { messages_max, ..Quota::NONE }));
        let shard = Some(self.chance.u32(..shards));
        self.ask_in(shard, QueueQuota { call: CALL, namespace: b"topic", quota });
    }

    pub fn show(&mut self, place: Place) {
        self.ask(QueueShow { cursor: 0, shown: QueueReport::Standing, name: &place.name() });
    }

    fn set(&mut self, topic: usize, version: u64, policy: Policy) {
        self.mind.known[topic] = None;
        self.configure(Place(topic, 0), version, policy);
    }

    fn configure(&mut self, place: Place, version: u64, policy: Policy) {
        let how = if place.1 == 0 { PolicyAction::Set } else { PolicyAction::Adopt };
        let (name, policy) = (&place.name(), &policy.to_bytes());
        self.ask(QueueConfigure { call: CALL, version, partition: place.1, how, name, policy });
    }

    fn schedule(&mut self, place: Place, (when, zone): (&str, &str)) {
        let missed = self.one_of(&[Missed::Skip, Missed::Once, Missed::All]);
        let (name, label, payload) = (&place.name(), b"beat", &self.payload());
        self.ask(QueueSchedule {
            call: CALL,
            priority: 0,
            missed,
            name,
            label,
            when: when.as_bytes(),
            zone: zone.as_bytes(),
            payload,
        });
    }

    /// A group and a tag to look for; mostly none.
    fn filter(&mut self) -> (&'static [u8], &'static [u8]) {
        match self.chance.u32(..5) {
            0 => (self.one_of(&GROUPS).0, b""),
            1 => (b"", b"red"),
            _ => (b"", b""),
        }
    }

    fn change(&mut self, place: Place) {
        let (action, side, amount) = match self.chance.u32(..8) {
            0..4 => (Action::Redrive, SubQueue::Dead, 0),
            4 => (Action::Delay, SubQueue::Live, self.one_of(&[0, 200])),
            5 => (Action::Prioritize, SubQueue::Live, self.chance.u32(..3)),
            _ => {
                (Action::Remove, self.one_of(&[SubQueue::Live, SubQueue::Dead, SubQueue::Kept]), 0)
            }
        };
        let (most, states) = (self.one_of(&[1, 4, 16]), self.one_of(&[1, 5, 6, MessageState::ANY]));
        let ((group, tag), name) = (self.filter(), &place.name());
        self.ask(QueueChange {
            call: CALL,
            from: 0,
            to: u64::MAX,
            most,
            amount,
            action,
            side,
            states,
            group,
            tag,
            name,
        });
    }

    fn peek(&mut self, place: Place) {
        let side = self.one_of(&[SubQueue::Live, SubQueue::Dead, SubQueue::Kept]);
        let reader = if side == SubQueue::Kept { READER } else { b"" };
        let ((group, tag), name, most) = (self.filter(), &place.name(), self.one_of(&[3, 32]));
        self.ask(QueuePeek {
            from: 0,
            within_ms: 0,
            most,
            side,
            states: MessageState::ANY,
            group,
            tag,
            reader,
            name,
        });
    }

    /// A call came to its end.
    pub fn on_finished(&mut self, finished: &Finished<'_, Encoded>) {
        self.open.retain(|call| *call != finished.call);
        let Request::Queue(request) = finished.ask.request() else { return };
        if let QueueRequest::QueueQuota(_) = request {
            return;
        }
        let (name, place) = (finished.ask.name(), Place::of(finished.ask.name()));
        let rows = match finished.outcome {
            Outcome::Done { reply: Reply::Queue(got), .. } => got.rows,
            Outcome::Refused { code: Code::TopicBehind, .. } => return self.show(place),
            _ => return,
        };
        match request {
            QueueRequest::QueueSend(it) => self.follow_moved(place, &it, rows),
            QueueRequest::QueueSendKeyed(it) => self.follow_moved_batch(place, &it, rows),
            QueueRequest::QueueShow(_) => {
                Standing::each(rows).flatten().for_each(|it| self.on_standing(place, &it))
            }
            QueueRequest::QueueReceive(it) if rows.is_empty() => {
                self.ask(QueueReceive { side: it.side, ..receive_one(name) })
            }
            QueueRequest::QueueReceive(_) => {
                let all: Vec<_> = Envelope::each(rows).flatten().map(receipt).collect();
                all.chunks(self.one_of(&[1, 3, 8]))
                    .for_each(|some| self.hold(place, some.to_vec()));
            }
            QueueRequest::QueuePeek(it) => {
                let mut all = Envelope::each(rows).flatten();
                if it.side == SubQueue::Kept {
                    all.last().into_iter().for_each(|last| {
                        self.ask(QueueMark { call: CALL, id: last.label.id, name, reader: READER })
                    });
                } else if let Some(theirs) = all.find(|it| it.label.stage == MessageState::InFlight)
                {
                    self.settle_as(Settlement::Ack, 0, place, &[receipt(theirs)]);
                }
            }
            _ => {}
        }
    }

    fn follow_moved(&mut self, Place(topic, from): Place, send: &QueueSend<'_>, receipts: &[u8]) {
        // Another version may be another topic's, where the way of a key begins anew.
        let known = self.mind.known[topic].filter(|(version, _)| *version == send.version);
        let Some((version, policy)) = known else { return };
        let all = Draft::each(send.drafts).flatten().zip(Receipt::each(receipts).flatten());
        for (draft, _) in
            all.filter(|(_, receipt)| receipt.send_status() == Some(SendStatus::Moved))
        {
            let Some(to) = partition::next(draft.key(), &policy, from) else {
                return self.show(Place(topic, 0));
            };
            self.ask(QueueSend {
                call: CALL,
                version,
                name: &Place(topic, to).name(),
                drafts: &draft.to_bytes(),
            });
        }
    }

    fn on_standing(&mut self, place: Place, it: &Standing<'_>) {
        if !it.has_strays {
            self.mind.clean.insert((place, it.version));
        }
        match (place.1, self.mind.known[place.0]) {
            (0, _) if it.version == 0 => {
                let partitions = self.one_of(&[1, 1, 2, 3]);
                let policy =
                    generator::policy(&mut self.chance, &Policy { partitions, ..Policy::PLAIN });
                self.set(place.0, 0, policy);
            }
            (0, _) => self.mind.known[place.0] = Some((it.version, it.policy)),
            // As released clients do. It only waits for the servers.
            (_, Some((version, policy))) if it.version < version && place.1 < policy.partitions => {
                self.configure(place, version, policy)
            }
            _ => {}
        }
    }
}

/// What takes a suspect, too.
fn receive_one(name: &[u8]) -> QueueReceive<'_> {
    QueueReceive {
        call: CALL,
        wait_ms: 0,
        visibility_ms: 700,
        most: 1,
        side: SubQueue::Live,
        fill: Fill::Spread,
        ahead: 0,
        overflow: 0,
        name,
    }
}
