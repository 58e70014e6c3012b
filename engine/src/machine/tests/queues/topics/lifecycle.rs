//! Tests of creating, growing and deleting topics, with all partitions in one shard that sends
//! control messages to itself.

use super::*;
use crate::ids::GroupId;
use crate::limits::{QUEUES_MAX, TOPIC_CHANGE_MS_MAX};
use crate::machine::Times;
use wire::bytes::Put;

const FOUR: Policy = Policy { partitions: 4, settled: 4, ..ONE };
const THIRD: &[u8] = b"ns/t#3";

impl Kit {
    /// Sends and delivers topic control messages until none is due.
    pub(super) fn deliver_control_messages(&mut self) {
        let group = GroupId::of_shard(0);
        while self.machine.topics_due().is_some_and(|due| due <= self.now)
            || self.machine.has_outbox_messages()
        {
            self.apply(kind::TOPICS, &1_u32.to_le_bytes());
            let Some((_, first)) = self.machine.outbox_receivers().next() else { continue };
            let [mut messages, mut taken] = [(); 2].map(|()| group.0.to_le_bytes().to_vec());
            messages.put_u64(first);
            self.machine
                .outbox_messages(group)
                .take(256)
                .for_each(|message| message.write(&mut messages));
            self.apply(kind::OUTBOX_DELIVER, &messages);
            taken.put_u64(self.machine.last_accepted(group));
            self.apply(kind::OUTBOX_ACK, &taken);
        }
    }

    /// Sends one request to configure a topic, without retrying.
    fn tries(&mut self, name: &[u8], how: PolicyAction, partition: u32, policy: Policy) -> Applied {
        let topic = wire::queues::partition::topic(name, partition);
        let (version, policy) = (self.standing_of(topic).version, &policy.to_bytes());
        self.asks(1, QueueConfigure { call: Call::NONE, version, partition, how, name, policy })
    }

    /// Configures a topic through partition 0, and retries if the reply is `Busy`.
    pub(super) fn configures(&mut self, name: &[u8], how: PolicyAction, policy: Policy) -> Applied {
        let mut applied = self.tries(name, how, 0, policy);
        if applied == refused(Code::Busy) {
            self.deliver_control_messages();
            applied = self.tries(name, how, 0, policy);
        }
        self.deliver_control_messages();
        applied
    }

    fn names(&self) -> Vec<String> {
        let (kind, ask) =
            body(QueueList::KIND, |out| QueueList { cursor: 0, prefix: b"" }.encode(out));
        let View::Answer { body, .. } = self.machine.ask(kind, &ask) else {
            panic!("it is listed")
        };
        let rows = QueueState::each(QueueRows::decode(&body).unwrap().rows);
        let mut names: Vec<_> =
            rows.map(|it| it.unwrap().name.escape_ascii().to_string()).collect();
        names.sort();
        names
    }

    fn let_inquiries_repeat(&mut self) {
        self.deliver_control_messages();
        self.tick(1_000);
        self.deliver_control_messages();
    }
}

#[test]
fn a_topic_is_not_created_or_grown_over_another_queue_and_a_refusal_leaves_nothing() {
    let mut kit = Kit::for_topics(Level::NEWEST);
    rows(kit.send(THIRD, &[draft("-mine")]));
    for how in [PolicyAction::Open, PolicyAction::Set] {
        assert_eq!(kit.configures(NAME, how, FOUR), refused(Code::PolicyUnfit));
        assert_eq!(kit.names(), ["ns/t#3"]);
    }
    token(kit.set(Policy { partitions: 3, ..ONE }));
    assert_eq!(kit.set(FOUR), refused(Code::PolicyUnfit));
    assert_eq!(kit.configures(NAME, PolicyAction::Delete, ONE), done(0));
    assert_eq!((kit.names(), kit.standing_of(THIRD).ready), (vec!["ns/t#3".into()], 1));

    kit.asks(1, QueueChange { name: THIRD, ..PURGE });
    token(kit.configures(THIRD, PolicyAction::Set, ONE));
    assert_eq!(kit.set(FOUR), refused(Code::PolicyUnfit), "an empty topic keeps its name too");
}

#[test]
fn a_name_without_room_for_partition_numbers_stays_a_plain_queue() {
    let (mut kit, name) = (Kit::for_topics(Level::NEWEST), &[b'n'; 512]);
    rows(kit.send(name, &[draft("-")]));
    assert_eq!(kit.configures(name, PolicyAction::Open, ONE), refused(Code::PolicyUnfit));
    assert_eq!(kit.standing_of(name).version, 0);
}

#[test]
fn a_creation_that_its_client_gives_up_frees_the_names_again() {
    let mut kit = Kit::for_topics(Level::NEWEST);
    assert_eq!(kit.tries(NAME, PolicyAction::Set, 0, FOUR), refused(Code::Busy));
    kit.deliver_control_messages();
    kit.restored();
    assert_eq!((kit.send(THIRD, &[draft("-")]), kit.names()), (refused(Code::Busy), vec![]));
    kit.tick(TOPIC_CHANGE_MS_MAX);
    kit.deliver_control_messages();
    assert_eq!(kit.machine.status().queues, 0);
    assert_eq!(rows(kit.send(THIRD, &[draft("-")])).len(), 1);
}

#[test]
fn a_client_that_carries_the_policy_only_waits_for_the_servers() {
    let mut kit = Kit::topic(FOUR, "");
    let paused = Policy { paused: true, ..FOUR };
    let version = token(kit.tries(NAME, PolicyAction::Set, 0, paused));
    assert_eq!(kit.tries(THIRD, PolicyAction::Adopt, 3, FOUR), refused(Code::Busy));
    kit.deliver_control_messages();
    assert_eq!(kit.tries(THIRD, PolicyAction::Adopt, 3, FOUR), done(version));
    assert_eq!(kit.tries(THIRD, PolicyAction::Delete, 3, FOUR), done(0));
    assert_eq!(kit.standing_of(THIRD).policy, paused);
}

#[test]
fn a_topic_is_deleted_whole_or_not_at_all_and_its_deduplication_ids_end_with_it() {
    let mut kit = Kit::topic(FOUR, "");
    let mut ids = (0..=u8::MAX).map(|id| [id]);
    let dedup = &ids.find(|id| partition::of(id, 4) == 3).unwrap();
    let send_status =
        |kit: &mut Kit| rows(kit.send(THIRD, &[Draft { dedup, ..draft("-") }]))[0].send_status();
    let old = kit.standing().version;
    assert_eq!(send_status(&mut kit), Some(SendStatus::Queued));
    assert_eq!(kit.configures(NAME, PolicyAction::Delete, ONE), refused(Code::TopicInUse));
    assert_eq!(rows(kit.send(b"ns/t#1", &[draft("-")])).len(), 1, "it is not left sealed");
    for name in [THIRD, b"ns/t#1"] {
        kit.asks(1, QueueChange { name, ..PURGE });
    }
    assert_eq!(send_status(&mut kit), Some(SendStatus::Duplicate));
    assert_eq!((kit.configures(NAME, PolicyAction::Delete, ONE), kit.names()), (done(0), vec![]));
    kit.restored();
    token(kit.set(FOUR));
    assert_eq!(
        [send_status(&mut kit), send_status(&mut kit)],
        [Some(SendStatus::Queued), Some(SendStatus::Duplicate)]
    );
    let drafts = &draft("-").to_bytes();
    let stale = QueueSend { call: Call::NONE, version: old, name: THIRD, drafts };
    assert_eq!(kit.asks(1, stale), refused(Code::TopicBehind));
}

#[test]
fn an_upgrade_completes_half_made_topics_and_gives_orphans_their_topic_back() {
    let (mut kit, long) = (Kit::for_topics(Level::BACKLOG_BUDGETS), &[b'n'; 512]);
    token(kit.tries(long, PolicyAction::Open, 0, ONE));
    token(kit.tries(b"half", PolicyAction::Set, 0, Policy { partitions: 2, ..ONE }));
    for (topic, partition) in [(NAME, THIRD), (b"gone", b"gone#3")] {
        token(kit.tries(topic, PolicyAction::Set, 0, FOUR));
        token(kit.tries(partition, PolicyAction::Adopt, 3, FOUR));
        token(kit.tries(topic, PolicyAction::Delete, 0, FOUR));
    }
    rows(kit.send(THIRD, &[draft("-orphan")]));
    kit.restored();
    kit.raise(Level::TOPIC_INCARNATIONS);
    kit.let_inquiries_repeat();
    let names = ["half", "half#1", &"n".repeat(512), "ns/t", "ns/t#1", "ns/t#2", "ns/t#3"];
    assert_eq!(kit.names(), names);
    assert_eq!(kit.standing_of(long).policy.partitions, 1);
    let third = kit.standing_of(THIRD);
    assert_eq!((third.version, third.ready), (kit.standing().version, 1));
}

#[test]
fn a_restore_brings_partitions_to_the_policy_whose_message_it_lost() {
    let mut kit = Kit::topic(FOUR, "");
    token(kit.tries(NAME, PolicyAction::Set, 0, Policy { paused: true, ..FOUR }));
    kit.apply(kind::TOPICS, &1_u32.to_le_bytes());
    let times = Times { taken_us: 1, now_us: 2 };
    kit.machine = Machine::from_backup(CONFIG, CONFIG, times, &kit.snapshot()).unwrap();
    assert_eq!(kit.standing_of(THIRD).halt, Halt::No);
    kit.deliver_control_messages();
    assert_eq!(kit.standing_of(THIRD).halt, Halt::Paused);
}

#[test]
fn a_group_stays_with_its_dead_letters_and_is_redriven_in_order() {
    for level in [Level::BACKLOG_BUDGETS, Level::NEWEST] {
        let mut kit = Kit::for_topics(level);
        token(kit.set(Policy { on_failure: OnFailure::Bury, dedup_ms: 0, ..ONE }));
        ["a1", "a2"].into_iter().for_each(|text| _ = kit.sent(draft(text)));
        kit.next_is(Settlement::Reject, 0);
        kit.tick(1);
        token(kit.set(Policy { partitions: 256, dedup_ms: 0, ..ONE }));
        kit.raise(Level::NEWEST);
        kit.deliver_control_messages();
        kit.restored();
        // A dead letter keeps its group in this partition only if it was dead-lettered at feature
        // level 14 or later. Otherwise group "a" moves when the topic grows: "a1" and "a2" are
        // still redriven here in order, but the new message "a3" is reported as moved.
        let stays = level == Level::NEWEST;
        assert_eq!(kit.standing().has_strays, stays);
        kit.asks(1, QueueChange { action: Action::Redrive, side: SubQueue::Dead, ..PURGE });
        kit.restored();
        assert_eq!(
            kit.sent(draft("a3")).0,
            if stays { SendStatus::Queued } else { SendStatus::Moved }
        );
        let taken = kit.takes(1, 9);
        assert_eq!(kit.texts(&taken), "a1");
        kit.ack_or_nack(1, Settlement::Ack, 0, &taken);
        assert_eq!(kit.drained(), if stays { "a2 a3" } else { "a2" });
    }
}

#[test]
fn expired_messages_halt_no_topic_and_only_so_many_are_kept() {
    let mut kit = Kit::for_topics(Level::BACKLOG_BUDGETS);
    token(kit.set(Policy { dead_max: 2, ..ONE }));
    let expire = |kit: &mut Kit| {
        rows(kit.send(NAME, &[Draft { ttl_ms: 5, ..draft("-old") }; 3]));
        kit.tick(5);
    };
    expire(&mut kit);
    kit.sent(draft("-fresh"));
    assert_eq!(kit.standing().halt, Halt::DeadFull);
    kit.raise(Level::TOPIC_INCARNATIONS);
    kit.deliver_control_messages();
    expire(&mut kit);
    assert_eq!(kit.standing().totals.expired, 6);
    kit.restored();
    assert_eq!((kit.drained(), kit.standing().dead), ("-fresh".into(), 3));
}

#[test]
fn partitions_do_not_use_up_the_room_for_plain_queues() {
    let mut kit = Kit::for_topics(Level::NEWEST);
    kit.verify = Verify::Never;
    let wide = Policy { partitions: 256, ..ONE };
    for number in 0..=QUEUES_MAX / (3 * 256) {
        token(kit.configures(format!("t{number}").as_bytes(), PolicyAction::Set, wide));
    }
    assert_eq!(rows(kit.send(b"plain", &[draft("-")])).len(), 1);
}

#[test]
fn receipts_of_deliveries_that_ended_are_not_remembered_without_bound() {
    let mut kit = Kit::topic(ONE, "");
    kit.verify = Verify::Never;
    let (session, first) = (id(2).0, Call::WAIT_WINDOW_START + 1);
    let receive = |kit: &mut Kit, sequence| {
        let call = Call { session, sequence, answered_below: first };
        let (kind, ask) =
            body(QueueReceive::KIND, |out| QueueReceive { call, most: 2, ..RECEIVE }.encode(out));
        rows(kit.apply(kind, &ask))
    };
    for sequence in first..first + 300 {
        // This test checks that old receipts are freed. Receipts with consecutive ids take no
        // allocation, and are never freed. So give the second message the more urgent priority,
        // which puts the ids out of order.
        rows(kit.send(NAME, &[draft("-"), Draft { priority: 0, ..draft("-") }]));
        let taken = receive(&mut kit, sequence);
        if sequence > first {
            assert_eq!(kit.ack_or_nack(2, Settlement::Ack, 0, &taken), None);
        }
    }
    let remembered = [0, 1, 299].map(|nth| receive(&mut kit, first + nth).len());
    assert_eq!(remembered, [2, 0, 2], "in flight, ended long ago, ended lately");
}

#[test]
fn a_receipt_for_a_retained_message_is_unknown_whenever_it_was_pushed() {
    let mut kit = Kit::for_topics(Level::CACHE_OWNERSHIP);
    token(kit.push(1, core::str::from_utf8(NAME).unwrap(), 0, b"older than pages"));
    kit.raise(Level::NEWEST);
    token(kit.set(Policy { retain_ms: 500, ..ONE }));
    kit.sent(draft("-new"));
    for _ in 0..2 {
        kit.next_is(Settlement::Ack, 0);
        let retained = [Receipt { id: kit.standing().mark, number: 1 }];
        assert_eq!(kit.ack_or_nack(1, Settlement::Ack, 0, &retained), Some(Code::MessageUnknown));
    }
    assert_eq!(kit.standing().kept, 2);
}
