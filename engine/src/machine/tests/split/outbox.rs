//! Tests of topic control messages while shards split.

use super::*;
use crate::ids::GroupId;
use crate::limits::OUTBOX_MESSAGES_MAX;
use crate::machine::Outcome;
use wire::Code;
use wire::bytes::Put;
use wire::message::{QueueConfigure, QueueRows, QueueShow};
use wire::queues::{Policy, PolicyAction, QueueReport, QueueState, Row, partition};
use wire::random::Random;

const TOPIC: &[u8] = b"topic";

fn group_of(kit: &Kit) -> GroupId {
    GroupId::of_shard(kit.machine.range().unwrap().shard)
}

impl Shards {
    /// Delivers messages from the shard at index `at` to other shards, as their leaders would. The
    /// shard first queues its due topic control messages in its outbox. Each receiver then gets up
    /// to three messages, and those that it accepts are acknowledged to the sender.
    fn carry(&mut self, at: usize) {
        if self.0[at].machine.topics_due().is_some_and(|due| due <= self.0[at].now) {
            self.0[at].apply(kind::TOPICS, &1_u32.to_le_bytes());
        }
        let from = group_of(&self.0[at]);
        for (to, first) in self.0[at].machine.outbox_receivers().collect::<Vec<_>>() {
            let mut payload = [&from.0.to_le_bytes()[..], &first.to_le_bytes()].concat();
            for message in self.0[at].machine.outbox_messages(to).take(3) {
                payload.put_u32(message.len() as u32);
                payload.put(message);
            }
            let receiver = self.0.iter_mut().find(|kit| group_of(kit) == to).unwrap();
            receiver.apply(kind::OUTBOX_DELIVER, &payload);
            let upto = receiver.machine.last_accepted(from);
            self.0[at]
                .apply(kind::OUTBOX_ACK, &[&to.0.to_le_bytes()[..], &upto.to_le_bytes()].concat());
        }
    }

    /// Makes a random shard deliver messages, split or sweep.
    fn random_step(&mut self, rng: &mut Random) {
        let at = rng.usize(..self.0.len());
        match rng.u32(..10) {
            0 | 1 if self.0[at].machine.may_split() && self.0.len() < 12 => self.split(at),
            2 => _ = self.0[at].lead_to(Phase::Serving),
            _ => self.carry(at),
        }
    }

    /// Retries a change of the topic's policy until it is no longer refused as `Busy`. Then runs
    /// random steps so that all outboxes drain. Returns the new policy version.
    fn configure(
        &mut self,
        rng: &mut Random,
        how: PolicyAction,
        version: u64,
        partitions: u32,
    ) -> u64 {
        let policy = &Policy { partitions, settled: partitions, ..Policy::DEFAULT }.to_bytes();
        let change =
            QueueConfigure { call: Call::NONE, version, partition: 0, how, name: TOPIC, policy };
        let sequence = version + 1;
        let mut attempts = (0..5_000).map(|_| {
            self.random_step(rng);
            self.owner(TOPIC).calls(1, sequence % 200 + 1, change)
        });
        let applied = attempts.find(|it| *it != refused(Code::Busy)).expect("all partitions vote");
        (0..1_000).for_each(|_| self.random_step(rng));
        assert!(
            self.0.iter().all(|kit| !kit.machine.has_outbox_messages()),
            "all messages are taken"
        );
        token(applied)
    }

    /// The policy version that each of the topic's first `partitions` partitions has.
    fn versions(&mut self, partitions: u32) -> Vec<u64> {
        let version = |place| {
            let name = &partition::name(TOPIC, place);
            let answer = self.owner(name).answer(QueueShow {
                cursor: 0,
                shown: QueueReport::Standing,
                name,
            });
            QueueState::only(QueueRows::decode(&answer).unwrap().rows).unwrap().version
        };
        (0..partitions).map(version).collect()
    }
}

#[test]
fn a_topic_is_created_grown_and_deleted_while_its_shards_split() {
    for seed in 0..12 {
        let (mut shards, rng) = (Shards(vec![whole()]), &mut Random::new(seed));
        let created = shards.configure(rng, PolicyAction::Set, 0, 8);
        assert_eq!(shards.versions(8), [created; 8], "{seed}");
        let grown = shards.configure(rng, PolicyAction::Set, created, 16);
        assert_eq!(shards.versions(16), [grown; 16], "{seed}");
        shards.configure(rng, PolicyAction::Delete, grown, 16);
        assert_eq!((shards.versions(16), shards.0.len()), (vec![0; 16], 12), "{seed}");
    }
}

#[test]
fn a_full_outbox_still_forwards_and_takes_nothing_that_it_cannot_forward() {
    let [mut parent, _] = whole().halves_in(Phase::Serving);
    (0..OUTBOX_MESSAGES_MAX)
        .for_each(|_| assert_eq!(parent.apply(kind::OUTBOX_SEND, b"\x01\0\0\0mail"), done(0)));
    assert_eq!(
        parent.apply(kind::OUTBOX_SEND, b"\x01\0\0\0mail"),
        Applied::Done(Outcome::refused(Code::Busy))
    );
    // Encode a `Vote` control message for a topic that belongs to the child shard.
    let mut vote = vec![0x85];
    name_in(1, "t", 0).as_bytes().write(&mut vote);
    vote.put_u32(1);
    vote.put(&[0; 10]);
    for number in 1..=300_u64 {
        let head =
            [&9_u32.to_le_bytes()[..], &number.to_le_bytes(), &(vote.len() as u32).to_le_bytes()];
        parent.apply(kind::OUTBOX_DELIVER, &[&head.concat()[..], &vote].concat());
    }
    assert_eq!(parent.machine.last_accepted(GroupId(9)), 256);
    assert!(parent.machine.outbox_messages(GroupId::of_shard(1)).eq([&vote[..]; 256]));
}
