//! Tests of subscriptions, with all partitions in one shard that sends control messages to itself.

use super::*;
use crate::machine::{BackfillTurn, Slice, SliceProgress};
use wire::limits::{FAN_OUT_MAX, SUBSCRIPTIONS_MAX};
use wire::queues::subscription::Address;

const PLAIN: Subscription<'static> = Subscription::DEFAULT;
const FROM_RETAINED: Subscription<'static> = Subscription { from_retained: true, ..PLAIN };
const RETAINING: Policy = Policy { retain_ms: 60_000, ..ONE };

fn name_of(subscription: &str, partition: u32) -> Vec<u8> {
    Address { topic: NAME, subscription: subscription.as_bytes(), partition }.name()
}

fn header(value: &str) -> Vec<u8> {
    Header { name: b"type", value: value.as_bytes() }.to_bytes()
}

fn prefix_filter(value: &str) -> Vec<u8> {
    Condition { is_prefix: true, header: b"type", value: value.as_bytes() }.to_bytes()
}

fn holding(messages_max: u64, drops_oldest: bool) -> Subscription<'static> {
    Subscription { policy: Policy { messages_max, ..ONE }, drops_oldest, ..PLAIN }
}

impl Kit {
    /// Creates a topic with so many messages that a backfill takes several log entries. The first
    /// 20 are acknowledged and retained. Also returns the texts of all.
    fn with_backlog() -> (Kit, Vec<String>) {
        let texts: Vec<String> = (0..8_000).map(|it| format!("g{it}")).collect();
        let mut kit = Kit::topic(RETAINING, "");
        kit.verify = Verify::Never;
        for chunk in texts.chunks(1_000) {
            rows(kit.send(NAME, &Vec::from_iter(chunk.iter().map(|it| draft(it)))));
        }
        (0..20).for_each(|_| kit.next_is(Settlement::Ack, 0));
        (kit, texts)
    }

    fn changes(
        &mut self,
        session: u8,
        how: SubscriptionAction,
        name: &str,
        settings: Subscription<'_>,
    ) -> Applied {
        let (name, subscription) = (&name_of(name, 0), &settings.to_bytes());
        let version = self.standing_of(name).version;
        self.asks(session, QueueSubscribe { call: Call::NONE, version, how, name, subscription })
    }

    fn subscribe(&mut self, name: &str, settings: Subscription<'_>) -> u64 {
        token(self.changes(1, SubscriptionAction::Set, name, settings))
    }

    fn unsubscribe(&mut self, name: &str) -> u64 {
        token(self.changes(1, SubscriptionAction::Delete, name, PLAIN))
    }

    fn awaits(&mut self, partition: u32, version: u64) -> Applied {
        let (name, how) = (&name_of("a", partition), SubscriptionAction::Await);
        let subscription = &FROM_RETAINED.to_bytes();
        self.asks(1, QueueSubscribe { call: Call::NONE, version, how, name, subscription })
    }

    /// Receives the next message of a queue, ends its delivery, and returns its text.
    fn next_of(&mut self, name: &[u8], how: Settlement) -> Option<String> {
        let taken = *rows(self.asks(1, QueueReceive { name, ..RECEIVE })).first()?;
        let (text, receipts) = (self.texts(&[taken]), &taken.to_bytes());
        let settle = QueueSettle { call: Call::NONE, time_ms: 0, how, name, receipts };
        assert_eq!(rows(self.asks(1, settle))[0].number, 0);
        Some(text)
    }

    fn drain_partition(&mut self, subscription: &str, partition: u32) -> String {
        let name = name_of(subscription, partition);
        Vec::from_iter(std::iter::from_fn(|| self.next_of(&name, Settlement::Ack))).join(" ")
    }

    fn drain(&mut self, subscription: &str) -> String {
        self.drain_partition(subscription, 0)
    }

    fn next_backfill(&self) -> Option<Vec<u8>> {
        let (_, step) = self.machine.backfill_steps(BackfillTurn::FIRST, |_| None).next()?;
        Some(step.expect("the bodies are in the open page"))
    }

    /// Does the timers' and the leader's part of all backfills. Each entry is applied twice, as
    /// after a change of leader.
    fn finish_backfills(&mut self) {
        loop {
            self.tick(0);
            let Some(entry) = self.next_backfill() else { return };
            (0..2).for_each(|_| _ = self.apply(kind::BACKFILL, &entry));
        }
    }
}

#[test]
fn each_subscription_has_its_own_deliveries_groups_and_dead_letters() {
    let mut kit = Kit::topic(ONE, "-before");
    kit.subscribe("a", PLAIN);
    kit.subscribe("b", Subscription { policy: Policy { deliveries_max: 1, ..ONE }, ..PLAIN });
    rows(kit.send(NAME, &["g1", "g2"].map(draft)));
    kit.next_of(&name_of("b", 0), Settlement::Nack);
    kit.restored();
    assert_eq!([kit.drain("a"), kit.drained(), kit.drain("b")], ["g1 g2", "-before g1 g2", "g2"]);
    let dead = ["a", "b"].map(|it| kit.peeked(QueuePeek { name: &name_of(it, 0), ..PEEK }));
    assert_eq!(dead, ["", "g1"]);
}

#[test]
fn a_body_is_stored_once_until_its_last_copy_is_gone() {
    let (mut kit, bytes) = (Kit::topic(ONE, ""), draft("-1").body(0).bytes() as u64);
    ["a", "b"].iter().for_each(|it| _ = kit.subscribe(it, PLAIN));
    kit.sent(draft("-1"));
    assert_eq!(kit.machine.bodies_bytes(), bytes);
    assert_eq!([kit.drained(), kit.drain("a")], ["-1", "-1"]);
    kit.next_of(&name_of("b", 0), Settlement::Reject);
    kit.restored();
    assert_eq!(kit.machine.bodies_bytes(), bytes);
    kit.unsubscribe("b");
    kit.tick(0);
    assert_eq!(kit.machine.bodies_bytes(), 0);
}

#[test]
fn a_waiting_consumer_of_each_subscription_is_served_by_the_send() {
    let mut kit = Kit::topic(ONE, "");
    for (session, name) in [(2, "a"), (3, "b")] {
        kit.subscribe(name, PLAIN);
        kit.asks(session, QueueReceive { wait_ms: 99, name: &name_of(name, 0), ..RECEIVE });
    }
    kit.sent(draft("-1"));
    assert_eq!(Vec::from_iter(kit.wakes().iter().map(|it| it.0)), [2, 3]);
}

#[test]
fn filters_select_and_a_changed_filter_applies_to_later_messages() {
    let mut kit = Kit::topic(ONE, "");
    for (prefix, expected) in [("order.", "-order.new"), ("u", "-user")] {
        kit.subscribe("a", Subscription { filter: &prefix_filter(prefix), ..PLAIN });
        kit.restored();
        for text in ["-order.new", "-user", "-order"] {
            kit.sent(Draft { headers: &header(&text[1..]), ..draft(text) });
        }
        assert_eq!(kit.drain("a"), expected);
    }
    let bad = Subscription { filter: &prefix_filter("x").repeat(17), ..PLAIN };
    assert_eq!(kit.changes(1, SubscriptionAction::Set, "b", bad), refused(Code::SubscriptionUnfit));
    let unknown = kit.asks(1, QueueReceive { name: &name_of("b", 0), ..RECEIVE });
    assert_eq!(rows(unknown), []);
    let deleted = kit.changes(1, SubscriptionAction::Delete, "b", PLAIN);
    assert_eq!(deleted, refused(Code::SubscriptionUnknown));
}

#[test]
fn delays_and_deduplication_apply_to_every_subscription() {
    let mut kit = Kit::topic(ONE, "");
    kit.subscribe("a", PLAIN);
    kit.unsubscribe("default");
    let message = Draft { delay_ms: 10, dedup: b"1", ..draft("-1") };
    assert_eq!([(); 2].map(|()| kit.sent(message).0), [SendStatus::Queued, SendStatus::Duplicate]);
    assert_eq!(kit.drain("a"), "");
    kit.tick(10);
    assert_eq!([kit.drain("a"), kit.drained()], ["-1", ""]);
    kit.subscribe("default", PLAIN);
    kit.sent(draft("-2"));
    assert_eq!(kit.drained(), "-2");
}

#[test]
fn a_full_subscription_refuses_the_whole_send_of_what_it_selects() {
    let (mut kit, headers) = (Kit::topic(ONE, ""), &header("x"));
    kit.subscribe("a", PLAIN);
    kit.subscribe("slow", Subscription { filter: &prefix_filter("x"), ..holding(1, false) });
    kit.sent(Draft { headers, ..draft("-1") });
    let full = kit.send(NAME, &[draft("-2"), Draft { headers, ..draft("-3") }]);
    assert_eq!(refusal_code(full), Code::QueueFull);
    kit.sent(draft("-4"));
    assert_eq!([kit.drain("a"), kit.drain("slow")], ["-1 -4", "-1"]);
}

#[test]
fn dropping_takes_the_oldest_messages_that_are_not_in_flight() {
    let mut kit = Kit::topic(ONE, "");
    kit.subscribe("a", holding(2, true));
    kit.sent(draft("-1"));
    rows(kit.asks(2, QueueReceive { name: &name_of("a", 0), ..RECEIVE }));
    rows(kit.send(NAME, &["-2", "-3", "-4", "-5"].map(draft)));
    kit.close(2);
    kit.subscribe("a", holding(3, true));
    assert_eq!([kit.drain("a"), kit.drained()], ["-1 -4 -5", "-1 -2 -3 -4 -5"]);
}

#[test]
fn a_message_above_the_capacity_is_dropped_alone() {
    let mut kit = Kit::topic(ONE, "");
    let policy = Policy { bytes_max: 500, ..ONE };
    kit.subscribe("a", Subscription { policy, drops_oldest: true, ..PLAIN });

    rows(kit.send(NAME, &["-1", &"-".repeat(500), "-3"].map(draft)));

    assert_eq!(kit.drain("a"), "-1 -3");
}

#[test]
fn dropping_spares_any_number_of_messages_in_flight() {
    let (mut kit, name) = (Kit::topic(ONE, ""), &name_of("a", 0));
    kit.verify = Verify::Never;
    kit.subscribe("a", holding(256, true));
    for _ in 0..5 {
        rows(kit.send(NAME, &[draft("-taken"); 256]));
        rows(kit.asks(2, QueueReceive { most: 256, name, ..RECEIVE }));
    }

    rows(kit.send(NAME, &[draft("-waiting"); 300]));
    let state = kit.standing_of(name);
    assert_eq!((state.in_flight, state.ready), (1_280, 256));
}

#[test]
fn retained_and_expired_messages_are_dropped_before_waiting_ones_and_failed_ones_never() {
    let (mut kit, name) = (Kit::topic(ONE, ""), &name_of("a", 0));
    let bytes_max = 4 * draft("-1").body(0).bytes() as u64;
    let policy = Policy { bytes_max, ..RETAINING };
    kit.subscribe("a", Subscription { policy, drops_oldest: true, ..PLAIN });

    rows(kit.send(NAME, &["-f", "-k"].map(draft)));
    kit.next_of(name, Settlement::Reject);
    kit.next_of(name, Settlement::Ack);
    kit.sent(Draft { ttl_ms: 10, ..draft("-e") });
    kit.tick(20);

    let held = ["-1", "-2", "-3", "-4", "-5"].map(|text| {
        kit.sent(draft(text));
        kit.restored();
        let state = kit.standing_of(name);
        [state.kept, state.dead, state.ready]
    });
    assert_eq!(held, [[1, 2, 1], [0, 2, 2], [0, 1, 3], [0, 1, 4], [0, 1, 4]]);
    assert_eq!(kit.peeked(QueuePeek { name, ..PEEK }), "-f");
}

#[test]
fn a_listener_with_only_retained_and_expired_messages_gives_way_to_the_producers() {
    let mut kit = Kit::topic(ONE, "");
    kit.unsubscribe("default");
    kit.subscribe("a", Subscription { policy: RETAINING, ..Subscription::TEMPORARY });
    kit.sent(draft("-retained"));
    assert_eq!(kit.drain("a"), "-retained");
    kit.apply(
        kind::QUEUE_ROOM,
        &QueueRoom { bodies_bytes: 1_000, ..QueueRoom::UNLIMITED }.encode(),
    );

    let mut retries = 0;
    for _ in 0..200 {
        let applied = kit.send(NAME, &[Draft { ttl_ms: 10, ..draft("-1") }]);
        retries += usize::from(applied == refused(Code::Busy));
        assert!(applied == refused(Code::Busy) || rows(applied).len() == 1);
        kit.tick(20);
    }
    assert!((1..50).contains(&retries), "{retries}");
}

#[test]
fn a_namespace_quota_counts_each_copy() {
    let mut kit = Kit::topic(ONE, "");
    let quota = &Quota { messages_max: 7, ..Quota::NONE }.to_bytes();
    kit.asks(1, QueueQuota { call: Call::NONE, namespace: b"ns", quota });
    ["a", "b"].iter().for_each(|it| _ = kit.subscribe(it, PLAIN));
    assert_eq!(kit.fill("ns/t"), Some((2, Code::NamespaceFull)));
}

#[test]
fn a_listener_takes_none_of_the_producers_quota_and_is_limited_to_it() {
    let mut kit = Kit::topic(ONE, "");
    let quota = &Quota { messages_max: 2, ..Quota::NONE }.to_bytes();
    kit.subscribe("early", Subscription::TEMPORARY);
    kit.sent(draft("-1"));
    kit.asks(1, QueueQuota { call: Call::NONE, namespace: b"ns", quota });
    kit.subscribe("late", Subscription::TEMPORARY);
    for text in ["-2", "-3", "-4"] {
        kit.drained();
        kit.sent(draft(text));
        kit.restored();
    }
    kit.drained();
    assert_eq!(kit.fill("ns/other"), Some((2, Code::NamespaceFull)));
    assert_eq!([kit.drain("early"), kit.drain("late")], ["-3 -4", "-3 -4"]);
}

#[test]
fn backfills_take_turns() {
    let mut kit = Kit::topic(RETAINING, "-1");
    ["a", "b", "c"].iter().for_each(|it| _ = kit.subscribe(it, FROM_RETAINED));
    kit.tick(0);
    let turns = |after| Vec::from_iter(kit.machine.backfill_steps(after, |_| None).map(|it| it.0));
    let [a, b, c] = turns(BackfillTurn::FIRST)[..] else { panic!("three are loading") };
    assert_eq!([turns(a), turns(c)], [[b, c, a], [a, b, c]]);
}

#[test]
fn a_topic_with_all_its_subscriptions_leaves_memory_to_other_queues() {
    let mut kit = Kit::topic(ONE, "");
    (0..10).for_each(|it| _ = kit.subscribe(&it.to_string(), PLAIN));
    let rows_bytes = kit.machine.queue_room().0 + 48_000;
    kit.apply(kind::QUEUE_ROOM, &QueueRoom { rows_bytes, ..QueueRoom::UNLIMITED }.encode());
    assert_eq!(kit.fill("ns/t").map(|it| it.1), Some(Code::QueueMemory));
    assert!(kit.fill("neighbour").is_some_and(|it| it.0 > 50));
}

#[test]
fn a_subscription_ends_with_its_session_in_every_partition() {
    let mut kit = Kit::topic(Policy { partitions: 2, settled: 2, ..ONE }, "");
    let before = kit.machine.status().queues;
    token(kit.changes(2, SubscriptionAction::Set, "a", Subscription::TEMPORARY));
    kit.deliver_control_messages();
    rows(kit.send(b"ns/t#1", &[draft("-1"), draft("-2")]));
    assert_eq!(kit.next_of(&name_of("a", 1), Settlement::Ack).unwrap(), "-1");
    for how in [SubscriptionAction::Set, SubscriptionAction::Delete] {
        let taken = kit.changes(3, how, "a", Subscription::TEMPORARY);
        assert_eq!(taken, refused(Code::SubscriptionOwned));
    }
    kit.restored();
    kit.close(2);
    kit.deliver_control_messages();
    kit.tick(0);
    assert_eq!(kit.machine.status().queues, before);
}

#[test]
fn a_change_is_awaited_until_the_partition_has_it_and_a_new_subscription_has_no_old_message() {
    let mut kit = Kit::topic(Policy { partitions: 2, settled: 2, ..ONE }, "");
    let created = kit.subscribe("a", PLAIN);
    assert_eq!(kit.awaits(1, created), refused(Code::Busy));
    kit.deliver_control_messages();
    assert_eq!(kit.awaits(1, created), done(created));
    rows(kit.send(b"ns/t#1", &vec![draft("-old"); 50]));

    // Partition 1 learns of the deletion and the creation together.
    kit.unsubscribe("a");
    kit.tick(0);
    let again = kit.subscribe("a", PLAIN);
    kit.deliver_control_messages();
    assert_eq!(kit.awaits(1, again), refused(Code::Busy));
    kit.restored();
    kit.tick(50);
    kit.deliver_control_messages();
    assert_eq!(kit.awaits(1, again), done(again));
    rows(kit.send(b"ns/t#1", &[draft("-new")]));
    assert_eq!(kit.drain_partition("a", 1), "-new");
}

#[test]
fn a_topic_takes_a_thousand_subscriptions_and_a_new_partition_gets_them_all() {
    let mut kit = Kit::topic(ONE, "");
    kit.verify = Verify::Never;
    (0..SUBSCRIPTIONS_MAX).for_each(|it| _ = kit.subscribe(&it.to_string(), PLAIN));
    let more = kit.changes(1, SubscriptionAction::Set, "more", PLAIN);
    assert_eq!(more, refused(Code::SubscriptionsFull));
    token(kit.set(Policy { partitions: 2, ..ONE }));
    let wide = vec![draft("-"); FAN_OUT_MAX / SUBSCRIPTIONS_MAX + 1];
    assert_eq!(kit.send(b"ns/t#1", &wide), refused(Code::SendTooWide));
    rows(kit.send(b"ns/t#1", &[draft("-1")]));
    kit.restored();
    assert!((0..SUBSCRIPTIONS_MAX).all(|it| kit.drain_partition(&it.to_string(), 1) == "-1"));
}

#[test]
fn a_backfill_has_each_retained_or_waiting_message_once_before_later_ones() {
    let (mut kit, texts) = Kit::with_backlog();
    kit.sent(Draft { priority: 0, ..draft("-urgent") });
    let urgent = kit.takes(2, 1);
    kit.subscribe("a", FROM_RETAINED);
    // The last message is acknowledged before its turn to be copied, and the first ones after
    // theirs.
    assert_eq!(kit.ack_or_nack(2, Settlement::Ack, 0, &urgent), None);
    kit.sent(draft("glater"));
    for _ in 0..4 {
        kit.restored();
        kit.next_is(Settlement::Ack, 0);
    }
    assert_eq!(kit.drain("a"), "");
    kit.finish_backfills();
    assert!(kit.drain("a") == format!("-urgent {} glater", texts.join(" ")));
}

#[test]
fn a_backfill_applies_the_filter_and_keeps_groups() {
    let mut kit = Kit::topic(RETAINING, "");
    kit.unsubscribe("default");
    for (text, value) in [("g1", "x"), ("g2", "y"), ("g3", "x"), ("h1", "x")] {
        kit.sent(Draft { headers: &header(value), ..draft(text) });
    }
    kit.subscribe("a", Subscription { filter: &prefix_filter("x"), ..FROM_RETAINED });
    kit.finish_backfills();
    let taken = rows(kit.asks(2, QueueReceive { most: 9, name: &name_of("a", 0), ..RECEIVE }));
    assert_eq!(kit.texts(&taken), "g1 h1");
    assert_eq!(kit.standing_of(&name_of("a", 0)).ready, 1);
}

#[test]
fn a_backfill_needs_memory_only_for_a_window_and_the_copies_that_it_keeps() {
    let (mut kit, rare) = (Kit::topic(RETAINING, ""), &header("x"));
    kit.verify = Verify::Never;
    kit.unsubscribe("default");
    for _ in 0..8 {
        rows(kit.send(NAME, &[draft("-other"); 999]));
        kit.sent(Draft { headers: rare, ..draft("-rare") });
    }
    let rows_bytes = kit.machine.queue_room().0 * 3 / 2;
    kit.apply(kind::QUEUE_ROOM, &QueueRoom { rows_bytes, ..QueueRoom::UNLIMITED }.encode());

    kit.subscribe("a", Subscription { filter: &prefix_filter("x"), ..FROM_RETAINED });
    kit.finish_backfills();

    assert_eq!(kit.drain("a"), ["-rare"; 8].join(" "));
    assert_eq!(kit.fill("ns/t"), None);
}

#[test]
fn a_backfill_that_cannot_fit_fails_the_wait_and_leaves_room_for_sends() {
    for (filter, is_refused_at_once) in [(Vec::new(), true), (prefix_filter("x"), false)] {
        let (mut kit, header) = (Kit::topic(RETAINING, ""), &header("x"));
        kit.verify = Verify::Never;
        kit.unsubscribe("default");
        for _ in 0..8 {
            rows(kit.send(NAME, &[Draft { headers: header, ..draft("-old") }; 1_000]));
        }
        let rows_bytes = kit.machine.queue_room().0 * 2;
        kit.apply(kind::QUEUE_ROOM, &QueueRoom { rows_bytes, ..QueueRoom::UNLIMITED }.encode());

        let version = kit.subscribe("a", Subscription { filter: &filter, ..FROM_RETAINED });
        let is_refused = |kit: &mut Kit| kit.awaits(0, version) == refused(Code::QueueMemory);
        assert_eq!(is_refused(&mut kit), is_refused_at_once);
        kit.finish_backfills();
        assert!(is_refused(&mut kit));
        (0..100).for_each(|_| _ = kit.sent(draft("-later")));

        kit.apply(kind::QUEUE_ROOM, &QueueRoom::UNLIMITED.encode());
        kit.tick(1_000);
        kit.finish_backfills();
        assert_eq!(kit.drain("a").matches("-old").count(), 8_000);
    }
}

#[test]
fn an_outdated_backfill_entry_is_ignored_in_every_later_window() {
    let mut kit = Kit::topic(RETAINING, "g1 g2");
    kit.next_is(Settlement::Ack, 0);
    kit.subscribe("a", FROM_RETAINED);

    let mut entries = Vec::new();
    loop {
        kit.tick(0);
        let Some(entry) = kit.next_backfill() else { break };
        entries.push(entry);
        entries.iter().for_each(|it| _ = kit.apply(kind::BACKFILL, it));
        kit.restored();
    }
    assert_eq!((entries.len(), kit.drain("a")), (2, "g1 g2".into()));
}

#[test]
fn a_copy_that_expires_before_the_filter_rejects_it_leaves_no_dead_letter() {
    let mut kit = Kit::topic(RETAINING, "");
    kit.sent(Draft { headers: &header("y"), ttl_ms: 100, ..draft("-other") });
    kit.sent(Draft { headers: &header("x"), ttl_ms: 500, ..draft("-selected") });
    kit.subscribe("a", Subscription { filter: &prefix_filter("x"), ..FROM_RETAINED });
    kit.tick(0);

    kit.tick(200);
    kit.finish_backfills();
    kit.tick(400);

    assert_eq!(kit.peeked(QueuePeek { name: &name_of("a", 0), ..PEEK }), "-selected");
}

#[test]
fn a_snapshot_that_is_written_during_a_backfill_has_the_state_of_its_beginning() {
    let step = |kit: &mut Kit| {
        match kit.next_backfill() {
            Some(entry) => kit.apply(kind::BACKFILL, &entry),
            None => kit.apply(kind::TICK, &[]),
        };
        kit.next_of(NAME, Settlement::Ack);
    };
    for (steps_before, slice_rows) in (0..3).flat_map(|it| [(it, 500), (it, 6_000)]) {
        let mut kit = Kit::with_backlog().0;
        kit.subscribe("a", FROM_RETAINED);
        (0..steps_before).for_each(|_| step(&mut kit));
        let (beginning, mut sliced) = (kit.snapshot(), Vec::new());
        kit.machine.snapshot_begin(&mut sliced);
        let slice = Slice { rows: slice_rows, bytes: 1 << 20 };
        while kit.machine.snapshot_slice(slice, &mut sliced) != SliceProgress::Done {
            step(&mut kit);
        }
        assert!(kit.sorted(&sliced) == beginning, "{steps_before} {slice_rows}");
    }
}

#[test]
fn a_topic_s_usage_sums_its_subscriptions_and_has_the_limit_of_the_fullest_that_refuses() {
    use wire::usage::{Resource, scope};

    let mut kit = Kit::topic(ONE, "");
    kit.subscribe("refusing", holding(4, false));
    kit.subscribe("dropping", holding(3, true));

    rows(kit.send(NAME, &["a", "b", "c"].map(draft)));

    let expected = UsageRow::new(scope::TOPIC, NAME, Resource::Messages, 9).capped(3, 4);
    assert_eq!(kit.usage(scope::TOPIC, "ns/t", Resource::Messages), [expected]);

    let quota = &Quota { messages_max: 9, ..Quota::NONE }.to_bytes();
    kit.asks(1, QueueQuota { call: Call::NONE, namespace: b"ns", quota });
    let at_quota = kit.usage(scope::NAMESPACE, "ns", Resource::Messages)[1];
    assert_eq!((at_quota.counted, at_quota.limit), (6, 9), "three messages can be dropped");
}
