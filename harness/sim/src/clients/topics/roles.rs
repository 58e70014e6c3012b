//! The calls that producers, consumers and the operator make, and their handling of the replies.

use super::driver::TopicClient;
use super::generator::{self, GROUPS};
use super::keyed::KeyedBatch;
use crate::clients::encoded::Encoded;
use crate::model::topics::partition::Partition;
use crate::workload::topics::{Place, READER, SUBSCRIPTIONS, TICKS, TOPICS, receipt, rows};
use client::core::{Finished, Outcome, Reply, ShardRequest};
use engine::time::{Duration, Time};
use std::collections::{BTreeMap, BTreeSet};
use wire::message::{
    CacheBatch, QueueAck, QueueChange, QueueConfigure, QueueMark, QueuePeek, QueueQuota,
    QueueReceive, QueueRequest, QueueSchedule, QueueSend, QueueSettle, QueueShow,
};
use wire::queues::{
    Action, Draft, Envelope, Fill, MessageState, Missed, Policy, PolicyAction, QueueReport,
    QueueState, Quota, Receipt, Row, SendStatus, Settlement, SubQueue, partition,
};
use wire::{Call, Code, Request, batch};

/// A placeholder call identity. The client core fills in the session and the sequence number.
const CALL: Call = Call::NONE;
/// The maximum number of open calls. A topic client that has this many starts no new call.
const OPEN_MAX: usize = 4;
/// The maximum number of partitions of a topic.
pub(super) const PARTITIONS_MAX: u32 = 4;
/// The number of recent messages with a deduplication id that are kept, so that one can be resent
/// as a duplicate.
const RESENT_MAX: usize = 12;
/// The maximum number of messages that one receive asks for.
const CREDIT_MAX: u32 = 8;
/// The maximum number of messages that one call purges.
const PURGED_MAX: u32 = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Producer,
    Consumer,
    Operator,
}

/// A topic client's state: what it knows about the topics, and the deliveries that it holds.
#[derive(Default)]
pub(crate) struct ClientState {
    /// The number of payloads generated.
    pub made: u64,
    /// The last known version and policy of each topic and subscription.
    pub known: [Option<(u64, Policy)>; TOPICS.len() + SUBSCRIPTIONS.len()],
    /// For each topic, recent messages that were sent with a deduplication id, whether or not the
    /// send succeeded.
    sent: [Vec<Vec<u8>>; TOPICS.len()],
    /// The last keyed batch that was sent to each topic, whether or not the send succeeded.
    pub batches: [Option<KeyedBatch>; TOPICS.len()],
    /// The deliveries that this client holds, each with the time at which it will be acked or
    /// nacked. They are kept even after the session has ended.
    held: Vec<(Time, Place, Vec<Receipt>)>,
    /// The partitions that have reported no unmigrated keys, each with the policy version of its
    /// report. Such a key has mapped to another partition since the topic grew. Once all of a
    /// topic's partitions are listed, the operator completes the growth by raising
    /// `Policy::settled`.
    clean: BTreeSet<(Place, u64)>,
}

impl TopicClient {
    /// Begins the client's next call. A call that sets a quota goes to one of the first `shards`
    /// shards.
    pub fn work(&mut self, shards: u32) {
        while let Some(due) = self.state.held.iter().position(|(at, ..)| *at <= self.now) {
            let (_, place, receipts) = self.state.held.remove(due);
            self.handle(place, receipts);
        }
        if self.core.calls() >= OPEN_MAX {
            return;
        }
        let topic = self.one_of(&[0, 0, 1]);
        let topic = self.choose_subscription(topic);
        let Some((version, policy)) = self.state.known[topic].filter(|_| self.rng.u32(..12) > 0)
        else {
            return self.show(Place(topic, 0));
        };
        let place = Place(topic, self.rng.u32(..policy.partitions));
        match (self.role, self.now.0 / 1_000_000 / self.parameters.phase_millis % 4) {
            (Role::Producer, 0..=2) if self.rng.u32(..12) == 0 => {
                self.produce_keyed(topic, version, policy)
            }
            (Role::Producer, 0..=2) if self.rng.bool() => self.produce(place, version, policy),
            (Role::Consumer, 1..) => self.consume(place),
            (Role::Operator, _) if shards > 0 && self.rng.u32(..30) == 0 => self.set_quota(shards),
            (Role::Operator, _) => self.operate(place, version, policy),
            _ => {}
        }
    }

    /// Takes one step towards emptying one of the partitions in `left`.
    pub fn drain(&mut self, left: &[&Partition]) {
        for (_, place, receipts) in std::mem::take(&mut self.state.held) {
            self.end_deliveries(Settlement::Ack, 0, place, &receipts);
        }
        let Some(it) = self.rng.choice(left).filter(|_| self.core.calls() == 0) else { return };
        let (place, is_open) =
            (it.place, |policy: &Policy| *policy == generator::open_policy(policy));
        if it.schedule.is_some() {
            self.schedule(place, "", "");
        } else if place.subscription().is_some() && (it.policy.paused || it.is_dead_full(false)) {
            self.unsubscribe(place);
        } else if place.subscription().is_none() && !is_open(&it.policy) {
            match self.state.known[place.0] {
                Some((_, policy)) if is_open(&policy) => self.show(place),
                Some((version, policy)) => {
                    self.set(place.0, version, generator::open_policy(&policy))
                }
                None => self.show(Place(place.0, 0)),
            }
        } else if it.on(SubQueue::Dead).any(|it| it.stage().0 == MessageState::Delayed) {
            // Some dead letters are delayed. Redrive them to the live queue instead of waiting
            // until they can be received. A dead letter's delay follows the backoff of a plain
            // queue rather than the topic's policy, and would outlast the run.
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
            self.rng.choice(&it.messages).filter(|it| it.sub_queue != SubQueue::Kept)
        {
            self.ask(QueueReceive {
                most: CREDIT_MAX,
                side: message.sub_queue,
                ..receive_one(&place.name())
            });
        }
    }

    fn produce(&mut self, place: Place, version: u64, policy: Policy) {
        let mut sends: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
        for _ in 0..self.one_of(&[1, 1, 2, 3, 6]) {
            let again = self.rng.choice(self.state.sent[place.0].iter().rev().take(RESENT_MAX));
            let again = again.cloned().filter(|_| self.rng.u32(..6) == 0);
            let bytes = again.unwrap_or_else(|| self.draft());
            let draft = Draft::only(&bytes).expect("it was written");
            let to = if draft.key().is_empty() {
                place.1
            } else {
                partition::first(draft.key(), &policy)
            };
            sends.entry(to).or_default().extend(&bytes);
            if !draft.dedup.is_empty() {
                self.state.sent[place.0].push(bytes);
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
            side: if self.rng.u32(..16) == 0 { SubQueue::Dead } else { SubQueue::Live },
            fill: self.one_of(&[Fill::Spread, Fill::Spread, Fill::Spread, Fill::Group]),
            ahead: self.one_of(&[0, 0, 1]),
            overflow: self.one_of(&[0, 0, 0, 0, 1]),
            name: &place.name(),
        };
        self.ask(receive);
    }

    fn hold(&mut self, place: Place, receipts: Vec<Receipt>) {
        let lasts = Duration::from_millis(self.one_of(&[0, 0, 0, 40, 150]));
        self.state.held.push((self.now + lasts, place, receipts));
    }

    /// Acks, nacks, extends or rejects deliveries at random, or lets them time out.
    fn handle(&mut self, place: Place, receipts: Vec<Receipt>) {
        use Settlement::{Ack, Backoff, Extend, GiveBack, Nack, Reject};
        let fails = self.rng.u32(..100) < self.parameters.failing_percent;
        match (fails, self.rng.u32(..8), &receipts[..]) {
            (true, 0, _) => {}
            (true, ..) => {
                let how = self.one_of(&[Nack, Nack, Backoff, GiveBack, Extend, Reject]);
                let time_ms = match how {
                    Nack => self.one_of(&[0, 120]),
                    Extend => self.one_of(&[30, 400]),
                    _ => 0,
                };
                self.end_deliveries(how, time_ms, place, &receipts);
                if how == Extend {
                    self.hold(place, receipts);
                }
            }
            (false, 0, [only]) => self.ack_and_send(place, *only),
            (false, 1, [_]) => {
                self.end_deliveries(
                    Ack,
                    0,
                    Place(place.0, (place.1 + 1) % PARTITIONS_MAX),
                    &receipts,
                );
                self.hold(place, receipts);
            }
            (false, ..) => self.end_deliveries(Ack, 0, place, &receipts),
        }
    }

    fn end_deliveries(
        &mut self,
        how: Settlement,
        time_ms: u32,
        place: Place,
        receipts: &[Receipt],
    ) {
        let receipts = &rows(receipts.iter().copied());
        self.ask(QueueSettle { call: CALL, time_ms, how, name: &place.name(), receipts });
    }

    /// Acknowledges a message and sends another one atomically, in a single log entry.
    fn ack_and_send(&mut self, place: Place, Receipt { id, number: delivery }: Receipt) {
        let (name, first) = (&place.name()[..], TOPICS[place.topic().0]);
        let beside = &place.topic().name();
        let to = if wire::name::tag(name) == wire::name::tag(first) { first } else { beside };
        let drafts = &Draft { priority: 0, ..Draft::of(&self.payload()) }.to_bytes();
        let ack = Encoded::of(QueueAck { call: CALL, id, delivery, name });
        let send = Encoded::of(QueueSend { call: CALL, version: 0, name: to, drafts });
        let mut writes = Vec::new();
        [ack, send].iter().for_each(|write| batch::put(write.kind(), &write.body, &mut writes));
        self.ask(CacheBatch { call: CALL, name, writes: &writes });
    }

    fn operate(&mut self, place: Place, version: u64, policy: Policy) {
        if place.subscription().is_some() {
            return match self.rng.u32(..100) {
                0..20 => self.manage_subscription(place, version, policy),
                20..45 => self.change(place),
                45..70 => self.peek(place),
                _ => self.show(place),
            };
        }
        let Policy { partitions, settled, paused, .. } = policy;
        let is_clean = |at| self.state.clean.contains(&(Place(place.0, at), version));
        let changed = match self.rng.u32(..100) {
            _ if settled < partitions && (0..partitions).all(is_clean) => {
                Policy { settled: partitions, ..policy }
            }
            0..30 if paused => Policy { paused: false, ..policy },
            0 => Policy { paused: true, ..policy },
            1..5 if self.parameters.deleted_topic == Some(place.0) => {
                return self.delete(place.0, version, partitions);
            }
            1..3 => Policy { partitions: PARTITIONS_MAX.min(partitions + 1), ..policy },
            3..5 => generator::policy(&mut self.rng, &policy),
            5..8 if self.parameters.deleted_topic != Some(place.0) => {
                let ticks = TICKS.get(self.rng.usize(..=TICKS.len()));
                let (when, zone) = ticks.map_or(("", ""), |it| (it.0, it.1));
                return self.schedule(Place(place.0, 0), when, zone);
            }
            8..30 => return self.change(place),
            30..60 => return self.peek(place),
            _ => return self.show(place),
        };
        self.set(place.0, version, changed);
    }

    /// Deletes a topic, usually after a purge. A client that finds the topic missing creates it
    /// again.
    fn delete(&mut self, topic: usize, version: u64, partitions: u32) {
        let (action, states) = (Action::Remove, MessageState::ANY);
        let (from, to, most, amount, group, tag) = (0, u64::MAX, PURGED_MAX, 0, b"", b"");
        if self.parameters.has_subscriptions {
            Place(topic, 0).subscriptions().skip(1).for_each(|it| self.unsubscribe(it));
        }
        let purged = Place(topic, 0).subscriptions().take(self.parameters.has_subscriptions.into());
        let purged = [topic].into_iter().chain(purged.map(|it| it.0));
        let names = purged.flat_map(|of| (0..partitions).map(move |it| Place(of, it).name()));
        for name in &names.collect::<Vec<_>>() {
            for &sub_queue in SubQueue::ALL {
                if self.rng.u32(..12) > 0 {
                    #[rustfmt::skip]
                    self.ask(QueueChange { call: CALL, from, to, most, amount, action, side: sub_queue, states, group, tag, name });
                }
            }
        }
        let (how, name) = (PolicyAction::Delete, TOPICS[topic]);
        self.ask(QueueConfigure { call: CALL, version, partition: 0, how, name, policy: b"" });
        self.state.known[topic] = None;
    }

    /// Sets or removes the quota of the topics' namespace in a random shard.
    fn set_quota(&mut self, shards: u32) {
        let most = self.one_of(&[None, None, Some(12), Some(30)]);
        let quota = &rows(most.map(|messages_max| Quota { messages_max, ..Quota::NONE }));
        let shard = Some(self.rng.u32(..shards));
        self.ask_in(shard, QueueQuota { call: CALL, namespace: b"topic", quota });
    }

    pub fn show(&mut self, place: Place) {
        self.ask(QueueShow { cursor: 0, shown: QueueReport::Standing, name: &place.name() });
    }

    fn set(&mut self, topic: usize, version: u64, policy: Policy) {
        self.state.known[topic] = None;
        self.configure(Place(topic, 0), version, policy);
    }

    fn configure(&mut self, place: Place, version: u64, policy: Policy) {
        let how = if place.1 == 0 { PolicyAction::Set } else { PolicyAction::Adopt };
        let (name, policy) = (&place.name(), &policy.to_bytes());
        self.ask(QueueConfigure { call: CALL, version, partition: place.1, how, name, policy });
    }

    fn schedule(&mut self, place: Place, when: &str, zone: &str) {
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

    /// Returns a random (message group, tag) filter. Usually both parts are empty.
    fn filter(&mut self) -> (&'static [u8], &'static [u8]) {
        match self.rng.u32(..5) {
            0 => (self.one_of(&GROUPS).0, b""),
            1 => (b"", b"red"),
            _ => (b"", b""),
        }
    }

    fn change(&mut self, place: Place) {
        let (action, sub_queue, amount) = match self.rng.u32(..8) {
            0..4 => (Action::Redrive, SubQueue::Dead, 0),
            4 => (Action::Delay, SubQueue::Live, self.one_of(&[0, 200])),
            5 => (Action::Prioritize, SubQueue::Live, self.rng.u32(..3)),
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
            side: sub_queue,
            states,
            group,
            tag,
            name,
        });
    }

    fn peek(&mut self, place: Place) {
        let sub_queue = self.one_of(&[SubQueue::Live, SubQueue::Dead, SubQueue::Kept]);
        let reader = if sub_queue == SubQueue::Kept { READER } else { b"" };
        let ((group, tag), name, most) = (self.filter(), &place.name(), self.one_of(&[3, 32]));
        self.ask(QueuePeek {
            from: 0,
            within_ms: 0,
            most,
            side: sub_queue,
            states: MessageState::ANY,
            group,
            tag,
            reader,
            name,
        });
    }

    /// Handles the result of a finished call.
    pub fn on_finished(&mut self, finished: &Finished<'_, Encoded>) {
        self.open.retain(|call| *call != finished.call);
        let Request::Queue(request) = finished.ask.request() else { return };
        if let QueueRequest::QueueQuota(_) = request {
            return;
        }
        let (name, place) = (finished.ask.name(), Place::of(finished.ask.name()));
        let rows = match finished.outcome {
            Outcome::Done { reply: Reply::Queue(got), .. } => got.rows,
            Outcome::Done { reply: Reply::Done { token, .. }, .. } => {
                return self.await_change(place, &request, token);
            }
            Outcome::Refused { code: Code::TopicBehind, .. } => return self.show(place),
            _ => return,
        };
        match request {
            QueueRequest::QueueSend(it) => self.follow_moved(place, &it, rows),
            QueueRequest::QueueSendKeyed(it) => self.follow_moved_batch(place, &it, rows),
            QueueRequest::QueueShow(_) => {
                QueueState::each(rows).flatten().for_each(|it| self.on_status(place, &it))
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
                    self.end_deliveries(Settlement::Ack, 0, place, &[receipt(theirs)]);
                }
            }
            _ => {}
        }
    }

    fn follow_moved(&mut self, Place(topic, from): Place, send: &QueueSend<'_>, receipts: &[u8]) {
        // Resend each message that partition `from` reported as moved. A producer must try a key's
        // possible partitions in ascending order, so `partition::next` returns the next one above
        // `from`.
        //
        // Give up if the policy version has changed since `send`. The topic may have been deleted
        // and recreated, and continuing above `from` would skip the new topic's lower partitions,
        // which may hold the key.
        let known = self.state.known[topic].filter(|(version, _)| *version == send.version);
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

    fn on_status(&mut self, place: Place, it: &QueueState<'_>) {
        if place.subscription().is_some() {
            return self.on_subscription_status(place, it);
        }
        if !it.has_strays {
            self.state.clean.insert((place, it.version));
        }
        match (place.1, self.state.known[place.0]) {
            (0, _) if it.version == 0 => {
                let partitions = self.one_of(&[1, 1, 2, 3]);
                let policy =
                    generator::policy(&mut self.rng, &Policy { partitions, ..Policy::PLAIN });
                self.set(place.0, 0, policy);
            }
            (0, _) => self.state.known[place.0] = Some((it.version, it.policy)),
            // This partition has an older policy than partition 0, so send it
            // `PolicyAction::Adopt`, as the clients of earlier releases do. The servers copy the
            // policy to all partitions by themselves, so the request only waits until the new
            // policy has arrived.
            (_, Some((version, policy))) if it.version < version && place.1 < policy.partitions => {
                self.configure(place, version, policy)
            }
            _ => {}
        }
    }
}

/// Builds a request to receive a single message. Only such a request can receive a suspected poison
/// message.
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
