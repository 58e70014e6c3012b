//! Tests of what `docs/guide/queues.md` promises for one partition of a topic.

mod lifecycle;
mod random;
mod subscriptions;

use crate::entry::kind;
use crate::level::Level;
use crate::machine::tests::kit::*;
use crate::machine::{Applied, Machine, Outcome, QueueRoom, ReadAt, ScheduleTick, View};
use wire::command::Encoded;
use wire::message::*;
use wire::queues::*;
use wire::{Call, Code, Request};

const NAME: &[u8] = b"ns/t";
const ONE: Policy = Policy { partitions: 1, settled: 1, ..Policy::DEFAULT };
const RECEIVE: QueueReceive<'static> = QueueReceive {
    call: Call::NONE,
    wait_ms: 0,
    visibility_ms: 1_000,
    most: 1,
    side: SubQueue::Live,
    fill: Fill::Spread,
    ahead: 0,
    overflow: 0,
    name: NAME,
};
const PURGE: QueueChange<'static> = QueueChange {
    call: Call::NONE,
    from: 0,
    to: u64::MAX,
    most: 256,
    amount: 0,
    action: Action::Remove,
    side: SubQueue::Live,
    states: MessageState::ANY,
    group: b"",
    tag: b"",
    name: NAME,
};
const PEEK: QueuePeek<'static> = QueuePeek {
    from: 0,
    within_ms: 0,
    most: 256,
    side: SubQueue::Dead,
    states: MessageState::ANY,
    group: b"",
    tag: b"",
    reader: b"",
    name: NAME,
};

/// Builds a message whose first character names its group: `a1` is in group `a`, and `-1` has no
/// group.
fn draft(text: &str) -> Draft<'_> {
    Draft { group: text[..1].trim_matches('-').as_bytes(), ..Draft::of(text.as_bytes()) }
}

fn rows(applied: Applied) -> Vec<Receipt> {
    match applied {
        Applied::Done(Outcome::Receipts(rows) | Outcome::Deliveries(rows)) => rows.iter().collect(),
        Applied::Done(Outcome::Refused { code: Code::QueueEmpty, .. }) => Vec::new(),
        other => panic!("no rows: {other:?}"),
    }
}

impl Kit {
    /// Creates a state machine at the given feature level, with four open sessions.
    fn for_topics(level: Level) -> Kit {
        let mut kit = Kit::open_at(level, 4);
        kit.pass(1);
        kit
    }

    fn topic(policy: Policy, messages: &str) -> Kit {
        let mut kit = Kit::for_topics(Level::NEWEST);
        token(kit.set(policy));
        messages.split_whitespace().for_each(|text| _ = kit.sent(draft(text)));
        kit
    }

    fn asks<'a>(&mut self, n: u8, request: impl Into<Request<'a>>) -> Applied {
        let mut request = request.into();
        let sequence = self.next(n);
        request.set_call(Call { session: id(n).0, sequence, answered_below: sequence });
        let (kind, body) = body(request.facts().kind(), |out| request.encode(out));
        self.apply(kind, &body)
    }

    fn set(&mut self, policy: Policy) -> Applied {
        self.configures(NAME, PolicyAction::Set, policy)
    }

    fn standing(&self) -> QueueState<'static> {
        self.standing_of(NAME)
    }

    fn standing_of(&self, name: &[u8]) -> QueueState<'static> {
        let (kind, ask) = body(QueueShow::KIND, |out| {
            QueueShow { cursor: 0, shown: QueueReport::Standing, name }.encode(out)
        });
        let View::Answer { body, .. } = self.machine.ask(kind, &ask) else { panic!("it is shown") };
        QueueState::only(QueueRows::decode(body.leak()).unwrap().rows).unwrap()
    }

    fn send(&mut self, name: &[u8], drafts: &[Draft<'_>]) -> Applied {
        let drafts: Vec<u8> = drafts.iter().flat_map(Row::to_bytes).collect();
        self.asks(1, QueueSend { call: Call::NONE, version: 0, name, drafts: &drafts })
    }

    /// Sends messages until one is refused. Returns the number accepted and the error code.
    fn fill(&mut self, name: &str) -> Option<(usize, Code)> {
        (0..200).find_map(|taken| match self.send(name.as_bytes(), &[draft("-")]) {
            Applied::Done(Outcome::Refused { code, .. }) => Some((taken, code)),
            _ => None,
        })
    }

    fn sent(&mut self, draft: Draft<'_>) -> (SendStatus, u64) {
        let receipt = rows(self.send(NAME, &[draft]))[0];
        (receipt.send_status().unwrap(), receipt.id)
    }

    fn takes(&mut self, n: u8, most: u32) -> Vec<Receipt> {
        rows(self.asks(n, QueueReceive { most, ..RECEIVE }))
    }

    /// Acks or nacks deliveries. Returns the first delivery's error code, if it has one.
    fn ack_or_nack(
        &mut self,
        n: u8,
        how: Settlement,
        time_ms: u32,
        all: &[Receipt],
    ) -> Option<Code> {
        let receipts: Vec<u8> = all.iter().flat_map(Row::to_bytes).collect();
        Code::from_number(
            rows(self.asks(
                n,
                QueueSettle { call: Call::NONE, time_ms, how, name: NAME, receipts: &receipts },
            ))[0]
                .number as u16,
        )
    }

    fn next_is(&mut self, how: Settlement, time_ms: u32) {
        let taken = self.takes(1, 1);
        assert_eq!(self.ack_or_nack(1, how, time_ms, &taken), None);
    }

    fn texts(&self, taken: &[Receipt]) -> String {
        let text = |it: &Receipt| {
            self.machine
                .delivery((it.id, it.number))
                .unwrap()
                .body
                .unwrap()
                .payload
                .escape_ascii()
                .to_string()
        };
        taken.iter().map(text).collect::<Vec<_>>().join(" ")
    }

    /// Receives and acks all deliverable messages one by one, and returns their texts.
    fn drained(&mut self) -> String {
        let mut all = Vec::new();
        while let [taken] = self.takes(1, 1)[..] {
            all.push(self.texts(&[taken]));
            self.ack_or_nack(1, Settlement::Ack, 0, &[taken]);
        }
        all.join(" ")
    }

    fn peeked(&self, peek: QueuePeek<'_>) -> String {
        let views = self.machine.peek(&peek, self.now).0;
        views
            .iter()
            .map(|it| it.body.unwrap().payload.escape_ascii().to_string())
            .collect::<Vec<_>>()
            .join(" ")
    }

    fn restored(&mut self) {
        self.machine = Machine::restore(CONFIG, &self.snapshot()).unwrap();
    }
}

#[test]
fn groups_take_turns_by_their_weights() {
    let mut kit = Kit::topic(ONE, "a1 a2 a3 b1 b2 b3 -1 -2");
    kit.sent(Draft { weight: 2, ..draft("a4") });
    assert_eq!(kit.drained(), "-1 a1 a2 b1 -2 a3 a4 b2 b3");
}

#[test]
fn a_group_has_one_consumer_and_pauses_between_deliveries() {
    let mut kit = Kit::topic(ONE, "a1 a2 b1 b2 c1 c2");
    let filled = rows(kit.asks(1, QueueReceive { most: 9, fill: Fill::Group, ..RECEIVE }));
    let spread = kit.takes(2, 9);
    assert_eq!([kit.texts(&filled), kit.texts(&spread), kit.drained()], ["a1 a2", "b1 c1", ""]);

    let mut kit = Kit::topic(Policy { group_gap_us: 5_000, ..ONE }, "a1 a2");
    assert_eq!(kit.drained(), "a1");
    kit.tick(5);
    assert_eq!(kit.drained(), "a2");
}

#[test]
fn a_failed_message_blocks_skips_or_dead_letters_its_group() {
    for (on_failure, meanwhile, after, dead) in [
        (OnFailure::Block, "b1", "a2", "a1"),
        (OnFailure::Skip, "b1 a2", "", "a1"),
        (OnFailure::Bury, "b1", "", "a1 a2"),
    ] {
        let mut kit = Kit::topic(Policy { on_failure, deliveries_max: 2, ..ONE }, "a1 a2 b1");
        kit.next_is(Settlement::Backoff, 0);
        assert_eq!(kit.drained(), meanwhile);
        kit.tick(ONE.backoff_ms);
        kit.next_is(Settlement::Nack, 0);
        assert_eq!([kit.drained(), kit.peeked(PEEK)], [after, dead]);
    }
}

#[test]
fn a_message_that_ages_is_passed_only_by_what_came_within_its_bound() {
    let mut kit = Kit::topic(Policy { ageing_ms: 100, ..ONE }, "");
    for (after_ms, priority, text) in [(0, 2, "-low"), (199, 0, "-early"), (2, 0, "-late")] {
        kit.pass(after_ms);
        kit.sent(Draft { priority, ..draft(text) });
    }
    assert_eq!(kit.drained(), "-early -low -late");
}

#[test]
fn an_id_is_remembered_for_its_window_whatever_becomes_of_its_message() {
    let mut kit = Kit::topic(Policy { dedup_ms: 100, messages_max: 1, ..ONE }, "");
    let [first, second] = [b"1", b"2"].map(|dedup| Draft { dedup, ..draft("-") });
    let (_, id) = kit.sent(first);
    assert_eq!(kit.send(NAME, &[second]), refused(Code::QueueFull));
    assert_eq!(kit.sent(first), (SendStatus::Duplicate, id), "it needs no room");
    kit.asks(1, PURGE);
    let (SendStatus::Queued, other) = kit.sent(second) else { panic!("it was refused before") };
    kit.drained();
    kit.restored();
    kit.tick(99);
    assert_eq!(
        [kit.sent(first), kit.sent(second)],
        [(SendStatus::Duplicate, id), (SendStatus::Duplicate, other)]
    );
    kit.pass(1);
    assert_eq!(kit.sent(first).0, SendStatus::Queued);
}

#[test]
fn of_unique_messages_one_runs_and_one_is_queued() {
    for (unique, send_status, left) in [
        (Unique::Refuse, SendStatus::Refused, "a2"),
        (Unique::Coalesce, SendStatus::Coalesced, "a2"),
        (Unique::Replace, SendStatus::Queued, "a3"),
    ] {
        let mut kit = Kit::topic(Policy { group_flights: 9, ..ONE }, "a1");
        let runs = kit.takes(2, 1);
        assert_eq!(
            ["a2", "a3"].map(|text| kit.sent(Draft { unique, ..draft(text) }).0),
            [SendStatus::Queued, send_status]
        );
        assert_eq!(kit.drained(), "");
        kit.ack_or_nack(2, Settlement::Ack, 0, &runs);
        assert_eq!(kit.drained(), left);
    }
}

#[test]
fn each_way_to_fail_counts_and_a_dead_letter_tells_them() {
    let mut kit = Kit::topic(Policy { deliveries_max: 3, ..ONE }, "-1");
    kit.next_is(Settlement::GiveBack, 0);
    kit.next_is(Settlement::Nack, 0);
    kit.takes(2, 1);
    kit.tick(1_000);
    kit.takes(2, 1);
    kit.close(2);
    let label = kit.machine.peek(&PEEK, kit.now).0[0].label;
    let history: Vec<Event> = Failure::each(label.history).map(|it| it.unwrap().event).collect();
    assert_eq!(
        (label.failures, history),
        (3, vec![Event::Nacked, Event::TimedOut, Event::Orphaned])
    );
}

#[test]
fn a_poison_message_takes_no_neighbour_with_it() {
    let mut kit = Kit::topic(Policy { deliveries_max: 1, ..ONE }, "-poison -2 -3");
    assert_eq!(kit.takes(2, 9).len(), 3);
    kit.close(2);
    assert_eq!(rows(kit.asks(3, QueueReceive { ahead: 1, ..RECEIVE })), []);
    assert_eq!(kit.takes(3, 9).len(), 1);
    kit.close(3);
    assert_eq!([kit.drained(), kit.peeked(PEEK)], ["-2 -3", "-poison"]);
}

#[test]
fn full_dead_letters_stop_delivery_until_they_are_redriven() {
    let mut kit = Kit::topic(Policy { dead_max: 1, ..ONE }, "a1 a2");
    kit.next_is(Settlement::Reject, 0);
    assert_eq!((kit.drained(), kit.standing().halt), (String::new(), Halt::DeadFull));
    kit.asks(1, QueueChange { action: Action::Redrive, side: SubQueue::Dead, ..PURGE });
    assert_eq!(kit.drained(), "a2 a1");
}

#[test]
fn a_breaker_pauses_delivery_and_dead_letters_nothing_meanwhile() {
    let policy = Policy {
        deliveries_max: 1,
        breaker_percent: 50,
        breaker_min: 2,
        breaker_pause_ms: 100,
        ..ONE
    };
    let mut kit = Kit::topic(policy, "-1 -2 -3 -4");
    let taken = kit.takes(1, 3);
    kit.ack_or_nack(1, Settlement::Nack, 0, &taken);
    kit.tick(99);
    assert_eq!((kit.drained(), kit.standing().halt), (String::new(), Halt::Breaker));
    kit.tick(1);
    assert_eq!([kit.drained(), kit.peeked(PEEK)], ["-2 -3 -4", "-1"]);
}

#[test]
fn only_its_consumer_acks_a_delivery_and_only_in_time() {
    let mut kit = Kit::topic(ONE, "-1");
    let taken = kit.takes(1, 1);
    assert_eq!(kit.ack_or_nack(2, Settlement::Ack, 0, &taken), Some(Code::NotConsumer));
    assert_eq!(kit.ack_or_nack(1, Settlement::Extend, 2_000, &taken), None);
    kit.tick(1_999);
    assert_eq!(kit.drained(), "");
    kit.pass(1);
    assert_eq!(kit.ack_or_nack(1, Settlement::Ack, 0, &taken), Some(Code::StaleDelivery));
}

#[test]
fn an_overflow_consumer_gets_only_what_others_leave() {
    let mut kit = Kit::topic(Policy { overflow_min: 2, ..ONE }, "");
    kit.asks(2, QueueReceive { overflow: 1, wait_ms: 99, ..RECEIVE });
    kit.asks(3, QueueReceive { wait_ms: 99, ..RECEIVE });
    let served =
        ["-1", "-2", "-3"].map(|text| (kit.sent(draft(text)), kit.wakes().pop().map(|it| it.0)).1);
    assert_eq!(served, [Some(3), None, Some(2)]);
}

#[test]
fn a_send_an_answer_and_a_session_have_their_limits() {
    let mut kit = Kit::topic(ONE, "");
    kit.verify = Verify::Never;
    assert_eq!(kit.send(NAME, &vec![draft("-"); 1_001]), refused(Code::TooLarge));
    (0..3).for_each(|_| _ = kit.sent(Draft::of(&vec![0; 400 << 10])));
    assert_eq!([kit.takes(3, 9).len(), kit.takes(3, 9).len()], [2, 1]);
    (0..17).for_each(|_| _ = kit.send(NAME, &vec![draft("-"); 1_000]));
    (0..64).for_each(|_| assert_eq!(kit.takes(2, 256).len(), 256));
    assert_eq!(kit.asks(2, RECEIVE), refused(Code::CreditExceeded));
    assert_eq!(kit.takes(3, 1).len(), 1);
}

#[test]
fn messages_wait_expire_and_are_changed_by_their_tag() {
    let mut kit = Kit::topic(ONE, "");
    kit.sent(Draft { delay_ms: 10, ttl_ms: 10, ..draft("-expires") });
    for text in ["-gone", "-sooner", "-first"] {
        kit.sent(Draft {
            delay_ms: if text == "-sooner" { 900 } else { 20 },
            tag: text.as_bytes(),
            ..draft(text)
        });
    }
    kit.asks(1, QueueChange { tag: b"-gone", ..PURGE });
    kit.asks(1, QueueChange { tag: b"-sooner", action: Action::Delay, amount: 20, ..PURGE });
    kit.asks(1, QueueChange { tag: b"-first", action: Action::Prioritize, ..PURGE });
    kit.tick(19);
    assert_eq!((kit.standing().ready, kit.standing().delayed), (1, 2));
    kit.tick(1);
    assert_eq!([kit.drained(), kit.peeked(PEEK)], ["-first -sooner", "-expires"]);
}

#[test]
fn a_tick_proposed_by_two_leaders_pushes_once() {
    let mut kit = Kit::topic(ONE, "");
    let (label, when, zone) = (b"s", b"@every 100", b"");
    kit.asks(
        1,
        QueueSchedule {
            call: Call::NONE,
            priority: 0,
            missed: Missed::All,
            name: NAME,
            label,
            when,
            zone,
            payload: b"tick",
        },
    );
    let schedule = kit.machine.next_ticks().next().unwrap().0;
    for tick_ms in [0, 100, 100] {
        kit.apply(
            kind::SCHEDULE_FIRE,
            &ScheduleTick { schedule, tick_ms, next_ms: tick_ms + 100, pushes: tick_ms > 0 }
                .encode(),
        );
        kit.restored();
    }
    assert_eq!(kit.drained(), "tick");
}

#[test]
fn what_was_acknowledged_is_read_again_until_its_retention_ends() {
    let mut kit = Kit::topic(Policy { retain_ms: 500, ..ONE }, "-1 -2");
    let kept = QueuePeek { side: SubQueue::Kept, ..PEEK };
    kit.next_is(Settlement::Ack, 0);
    kit.asks(1, QueueMark { call: Call::NONE, id: kit.standing().mark, name: NAME, reader: b"r" });
    kit.tick(499);
    kit.drained();
    kit.restored();
    let ways = [kept, QueuePeek { reader: b"r", ..kept }, QueuePeek { within_ms: 498, ..kept }];
    assert_eq!(ways.map(|peek| kit.peeked(peek)), ["-1 -2", "-2", "-2"]);
    kit.tick(101);
    assert_eq!(kit.peeked(kept), "-2");
}

#[test]
fn a_group_moves_to_a_new_partition_only_once_nothing_is_left_of_it() {
    let mut kit = Kit::topic(Policy { dedup_ms: 10, ..ONE }, "a1");
    token(kit.set(Policy { partitions: 256, dedup_ms: 10, ..ONE }));
    let second = Draft { dedup: b"2", ..draft("a2") };
    assert_eq!(
        [kit.sent(second).0, kit.sent(draft("b1")).0],
        [SendStatus::Queued, SendStatus::Moved]
    );
    assert_eq!(kit.drained(), "a1 a2");
    assert_eq!(
        [kit.sent(second).0, kit.sent(draft("a3")).0],
        [SendStatus::Duplicate, SendStatus::Moved]
    );
    assert!(kit.standing().has_strays);
    kit.tick(10);
    assert!(!kit.standing().has_strays);
    assert_eq!(kit.set(ONE), refused(Code::PolicyUnfit));
}

#[test]
fn a_full_queue_says_which_limit_it_met_and_stops_no_other() {
    let mut kit = Kit::topic(Policy { messages_max: 1, when_full: WhenFull::Wait, ..ONE }, "-1");
    let quota = |creates| Quota { messages_max: 2, creates, ..Quota::NONE }.to_bytes();
    kit.asks(1, QueueQuota { call: Call::NONE, namespace: b"ns", quota: &quota(true) });
    kit.asks(1, QueueQuota { call: Call::NONE, namespace: b"closed", quota: &quota(false) });
    kit.apply(kind::QUEUE_ROOM, &QueueRoom { rows_bytes: 9_600, ..QueueRoom::UNLIMITED }.encode());
    let mut fill = |name| kit.fill(name);
    assert_eq!(fill("ns/t"), Some((0, Code::Busy)));
    assert_eq!(fill("ns/other"), Some((1, Code::NamespaceFull)));
    assert_eq!(fill("closed/new"), Some((0, Code::TopicUnknown)));
    assert_eq!(fill("hog"), Some((176, Code::QueueMemory)));
    assert_eq!(fill("neighbour"), Some((20, Code::QueueMemory)));
}

#[test]
fn a_returned_message_follows_its_group_to_the_dead_letters() {
    let mut kit = Kit::topic(Policy { on_failure: OnFailure::Bury, ..ONE }, "a1 a2 a3");
    let taken = rows(kit.asks(1, QueueReceive { most: 2, fill: Fill::Group, ..RECEIVE }));
    kit.ack_or_nack(1, Settlement::Reject, 0, &taken[..1]);
    kit.tick(1);
    kit.restored();
    kit.ack_or_nack(1, Settlement::GiveBack, 0, &taken[1..]);
    assert_eq!([kit.drained(), kit.peeked(PEEK)], ["", "a1 a3 a2"]);
}

#[test]
fn a_message_that_is_rescheduled_keeps_its_time_to_live() {
    let mut kit = Kit::topic(ONE, "");
    kit.sent(Draft { delay_ms: 100, ttl_ms: 10, ..draft("-1") });
    kit.asks(1, QueueChange { action: Action::Delay, amount: 200, ..PURGE });
    kit.tick(209);
    assert_eq!(kit.peeked(PEEK), "");
    kit.tick(1);
    assert_eq!(kit.peeked(PEEK), "-1");
}

#[test]
fn dead_letters_count_among_the_bytes_of_their_partition() {
    let bytes_max = draft("-1").body(0).bytes() as u64;
    let mut kit = Kit::topic(Policy { bytes_max, ttl_ms: 1, ..ONE }, "-1");
    kit.tick(1);
    let sent = kit.send(NAME, &[draft("-2")]);
    assert!(matches!(sent, Applied::Done(Outcome::Refused { code: Code::QueueFull, .. })));
}

#[test]
fn a_batch_is_refused_whose_unique_message_meets_another_of_it() {
    let mut kit = Kit::topic(ONE, "");
    let both = [draft("a1"), Draft { unique: Unique::Refuse, ..draft("a2") }];
    let (drafts, mut writes) = (&both.map(|it| it.to_bytes()).concat(), Vec::new());
    let (send, mut body) =
        (QueueSend { call: Call::NONE, version: 0, name: NAME, drafts }, Vec::new());
    send.encode(&mut body);
    wire::batch::put(QueueSend::KIND, &body, &mut writes);
    let done = kit.asks(1, CacheBatch { call: Call::NONE, name: NAME, writes: &writes });
    assert!(format!("{done:?}").contains("NotUnique"), "{done:?}");
    assert_eq!(kit.drained(), "");
}

#[test]
fn a_queue_that_has_its_share_of_the_disk_stops_no_other_and_goes_on_once_it_is_consumed() {
    let (mut kit, bodies_bytes) = (Kit::topic(ONE, ""), 100 * draft("-").body(0).bytes() as u64);
    kit.apply(kind::QUEUE_ROOM, &QueueRoom { bodies_bytes, ..QueueRoom::UNLIMITED }.encode());
    kit.restored();
    assert_eq!(kit.fill("ns/t"), Some((88, Code::QueueDisk)));
    assert_eq!(kit.fill("neighbour"), Some((10, Code::QueueDisk)));
    kit.drained();
    assert_eq!(kit.fill("ns/t"), Some((80, Code::QueueDisk)));
}

#[test]
fn messages_that_all_fail_leave_memory_to_neighbours_and_are_all_delivered_in_the_end() {
    const SENT: usize = 4_000;
    let (mut kit, rows_bytes) = (Kit::topic(ONE, ""), 400_000);
    kit.apply(kind::QUEUE_ROOM, &QueueRoom { rows_bytes, ..QueueRoom::UNLIMITED }.encode());
    (0..4).for_each(|_| _ = rows(kit.send(NAME, &vec![draft("-"); SENT / 4])));
    let last = loop {
        match kit.asks(1, QueueReceive { most: 200, ..RECEIVE }) {
            Applied::Done(Outcome::Deliveries(all)) => {
                kit.ack_or_nack(1, Settlement::Nack, 50, &all.iter().collect::<Vec<_>>())
            }
            last => break last,
        };
    };
    assert_eq!(last, refused(Code::QueueMemory));
    assert!(kit.machine.queue_room().0 < rows_bytes);
    assert_eq!(kit.fill("neighbour"), None);
    // Delivery must continue even with a memory budget of 0.
    kit.apply(kind::QUEUE_ROOM, &QueueRoom { rows_bytes: 0, ..QueueRoom::UNLIMITED }.encode());
    while kit.standing().delayed > 0 {
        kit.tick(50);
    }
    let mut handled = 0;
    while let taken @ [_, ..] = &kit.takes(1, 256)[..] {
        assert_eq!(kit.ack_or_nack(1, Settlement::Ack, 0, taken), None);
        handled += taken.len();
    }
    assert_eq!(handled, SENT);
}

#[test]
fn dead_letters_stop_deliveries_before_they_take_the_memory_of_neighbours() {
    let mut kit = Kit::topic(ONE, "");
    let rows_bytes = 400_000;
    kit.verify = Verify::Never;
    kit.apply(kind::QUEUE_ROOM, &QueueRoom { rows_bytes, ..QueueRoom::UNLIMITED }.encode());
    (0..4).for_each(|_| _ = rows(kit.send(NAME, &vec![draft("-"); 1_000])));

    let last = loop {
        match kit.asks(1, QueueReceive { most: 20, ..RECEIVE }) {
            Applied::Done(Outcome::Deliveries(all)) => {
                kit.ack_or_nack(1, Settlement::Reject, 0, &Vec::from_iter(all.iter()))
            }
            last => break last,
        };
    };
    assert_eq!(last, refused(Code::QueueMemory));
    assert!(kit.machine.queue_room().0 < rows_bytes);
    token(kit.push(2, "neighbour", 0, b"m"));

    kit.asks(1, QueueChange { side: SubQueue::Dead, ..PURGE });
    assert_eq!(kit.takes(1, 20).len(), 20);
}

#[test]
fn a_run_of_similar_messages_takes_three_snapshot_bytes_each() {
    let (mut kit, mut bytes) = (Kit::topic(ONE, ""), Vec::new());
    kit.apply(kind::QUEUE_ROOM, &QueueRoom { page_bytes: 2_000, ..QueueRoom::UNLIMITED }.encode());
    (0..10).for_each(|_| _ = rows(kit.send(NAME, &vec![draft("-"); 1_000])));
    // Close the session, so that the receipts of its sends do not add to the snapshot's size.
    kit.close(1);
    kit.machine.snapshot_whole(&mut bytes);
    assert!(bytes.len() < 3 * 10_000, "{}", bytes.len());
    assert!(kit.sorted(&bytes) == kit.snapshot());
}

#[test]
fn dead_letters_and_messages_for_later_keep_no_full_queue_from_delivering() {
    let mut kit = Kit::topic(ONE, "-1");
    rows(kit.send(NAME, &vec![Draft { delay_ms: 9_000, ..draft("-") }; 300]));
    rows(kit.send(NAME, &vec![Draft { ttl_ms: 1, ..draft("-") }; 300]));
    while kit.standing().dead < 300 {
        kit.tick(1);
    }
    kit.apply(kind::QUEUE_ROOM, &QueueRoom { rows_bytes: 0, ..QueueRoom::UNLIMITED }.encode());
    assert_eq!(kit.drained(), "-1");
}

#[test]
fn a_list_of_groups_covers_one_queue_and_restarts_under_another_leader() {
    let mut kit = Kit::topic(ONE, "");
    let names: Vec<_> = (0..300_u32).map(u32::to_le_bytes).collect();
    let drafts: Vec<_> = names.iter().map(|group| Draft { group, ..draft("-") }).collect();
    for name in [b"other", NAME] {
        assert_eq!(rows(kit.send(name, &drafts)).len(), 300);
    }
    let page = |cursor, tenure| {
        let show = QueueShow { cursor, shown: QueueReport::Groups, name: NAME };
        let (kind, ask) = body(QueueShow::KIND, |out| show.encode(out));
        let (ask, at) = (Encoded { kind, body: &ask }, ReadAt { clock: kit.now, tenure });
        let View::Answer { body, .. } = kit.machine.read(None, &ask.read(), at) else {
            panic!("shown")
        };
        let page = QueueRows::decode(body.leak()).unwrap();
        (page.cursor, Tally::each(page.rows).map(Result::unwrap).collect::<Vec<_>>())
    };
    let (cursor, first) = page(0, 1);
    let (end, rest) = page(cursor, 1);
    assert_eq!((end, first.len() + rest.len()), (0, 300));
    assert_eq!(page(cursor, 2).1, [&[Tally::NONE], &first[..]].concat());
}
