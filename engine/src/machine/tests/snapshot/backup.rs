//! Tests of restoring a backup into a new cluster. No data is lost, all locks and in-flight
//! messages are released, and no fence, version or message id is issued twice.

use crate::entry::kind;
use crate::level::Level;
use crate::machine::tests::kit::*;
use crate::machine::{
    Corrupt, LossCursor, Machine, MachineConfig, Outcome, QueueRoom, TOKENS_SKIPPED, Times,
};
use wire::message::QueueConfigure;
use wire::queues::{Policy, PolicyAction, Row};
use wire::{Call, Code};

/// The configuration of another cluster.
const OTHER: MachineConfig = MachineConfig { cluster: 7, ..CONFIG };
const TIMES: Times = Times { taken_us: 1_000_000_000, now_us: 1_600_000_000 };

impl Kit {
    /// Restores this state machine's snapshot into another cluster.
    fn restored_from_backup(&self, times: Times) -> Kit {
        let machine = Machine::from_backup(CONFIG, OTHER, times, &self.snapshot());
        let machine = machine.expect("a snapshot that was just made can be read");
        machine.verify();
        Kit { machine, now: self.now, ..Kit::with(OTHER) }
    }
}

/// A state machine with held and awaited locks, messages in every state, and waiting pops.
fn busy() -> Kit {
    let mut kit = Kit::open_to(5);
    kit.acquire(1, "held", EXCLUSIVE, 0, 0);
    kit.acquire(2, "held", SHARED, 60_000, 0);
    kit.acquire(3, "held", EXCLUSIVE, 60_000, 0);
    kit.acquire(4, "held", SHARED, 60_000, 0);
    kit.acquire(2, "leased", SHARED, 0, 1_000);
    kit.acquire(3, "leased", SHARED, 0, 0);
    for n in 0..6 {
        kit.push(1, "jobs", 10 - n, &[n; 20]);
    }
    // Put one message in flight for the first time and one for the second time, and delay a third.
    delivered(kit.pop(1, "jobs", 0, 60_000));
    let second = delivered(kit.pop(2, "jobs", 0, 60_000));
    kit.nack(2, "jobs", second, 0);
    assert_eq!(delivered(kit.pop(2, "jobs", 0, 60_000)), (second.0, 2));
    let third = delivered(kit.pop(3, "jobs", 0, 60_000));
    kit.nack(3, "jobs", third, 5_000);
    kit.pop(4, "nothing", 60_000, 1_000);
    kit.pop(5, "nothing", 60_000, 1_000);
    kit.push(5, "single", 0, b"one");
    delivered(kit.pop(5, "single", 0, 60_000));
    kit.pop(4, "single", 60_000, 60_000);
    kit.put(1, "line", b"value");
    kit.put_if(1, "short", b"lived", 8_000, (0, 0));
    kit.close(1);
    kit.wakes.clear();
    kit.pass(3_000);
    kit
}

#[test]
fn every_session_ends_and_its_locks_are_free_under_higher_fences() {
    let mut kit = busy();
    let last = token(kit.put(2, "last", b"number"));
    let mut other = kit.restored_from_backup(TIMES);
    let status = other.machine.status();
    assert_eq!((status.sessions, status.locks, status.lock_waiters), (0, 0, 0));
    assert_eq!((status.messages_in_flight, other.machine.next_deadline()), (0, Some(at(5_000))));
    for n in 1..=5 {
        assert_eq!(other.open(n), refused(Code::SessionUnknown), "session {n} is remembered");
    }
    assert_eq!(other.put_as(2, 1, "line", b"again", 0, (0, 0)), refused(Code::SessionUnknown));
    other.open(9);
    assert!(token(other.acquire(9, "held", EXCLUSIVE, 0, 0)) > last);
    assert!(token(other.acquire(9, "leased", EXCLUSIVE, 0, 0)) > last);
}

#[test]
fn every_message_is_there_once_at_its_place_with_its_deliveries() {
    let kit = busy();
    let (before, mut other) = (kit.machine.status(), kit.restored_from_backup(TIMES));
    let after = other.machine.status();
    let messages = |s: crate::status::MachineStatus| {
        s.messages_ready + s.messages_in_flight + s.messages_delayed
    };
    assert_eq!((messages(before), messages(after)), (7, 7));
    assert_eq!((before.messages_delayed, after.messages_delayed), (1, 1));
    other.open(9);
    let mut popped = Vec::new();
    while let crate::machine::Applied::Done(Outcome::Delivered { id, delivery }) =
        other.pop(9, "jobs", 0, 60_000)
    {
        let view = other.machine.delivery((id, delivery)).expect("it is in flight");
        popped.push((view.label.priority, view.label.delivery, view.body.unwrap().payload[0]));
    }
    // Each tuple is (priority, delivery count, payload byte), in priority order. The first two
    // messages were also delivered before the backup, once and twice. Priority 7 is missing because
    // that message is still delayed.
    assert_eq!(popped, [(5, 2, 5), (6, 3, 4), (8, 1, 2), (9, 1, 1), (10, 1, 0)]);
    let (_, deliveries) = delivered(other.pop(9, "single", 0, 60_000));
    assert_eq!(deliveries, 2, "nobody who waited got it on his way out");
    other.tick(2_000);
    assert_eq!(delivered(other.pop(9, "jobs", 0, 60_000)).1, 2, "its delay went on");
}

#[test]
fn entries_keep_their_versions_and_live_as_long_as_was_left() {
    let kit = busy();
    let (entry, short) = (kit.get(b"line"), kit.get(b"short"));
    let mut other = kit.restored_from_backup(TIMES);
    assert_eq!((other.get(b"line"), other.get(b"short")), (entry.clone(), short));
    other.tick(4_999);
    assert!(other.get(b"short").is_some());
    other.tick(1);
    assert_eq!((other.get(b"short"), other.get(b"line")), (None, entry));
}

#[test]
fn numbers_go_on_above_all_that_can_have_been_issued_meanwhile() {
    let issued = |kit: &mut Kit| {
        kit.open(9);
        token(kit.put(9, "line", b"value"))
    };
    let kit = busy();
    let first = issued(&mut kit.restored_from_backup(TIMES));
    assert!(first > TIMES.now_us + TOKENS_SKIPPED, "above Unix time");
    let behind = Times { now_us: 5, ..TIMES };
    let first = issued(&mut kit.restored_from_backup(behind));
    assert!(first > TIMES.taken_us + TOKENS_SKIPPED, "a clock that went back counts for nothing");
    // Restore a backup whose token counter is far above both Unix times in `late`. The new counter
    // must then start from the old counter instead of the time. The restore adds one token for each
    // of the 10 microseconds since the backup, and then `TOKENS_SKIPPED`.
    let mut ahead = kit.restored_from_backup(TIMES);
    let bytes = ahead.snapshot();
    let before = issued(&mut ahead);
    let late = Times { taken_us: 10, now_us: 20 };
    let machine = Machine::from_backup(OTHER, OTHER, late, &bytes).expect("it can be read");
    let after = issued(&mut Kit { machine, ..Kit::with(OTHER) });
    assert_eq!(after, before + 10 + TOKENS_SKIPPED);
}

#[test]
fn equal_bytes_give_equal_machines_and_another_cluster_s_are_refused() {
    let kit = busy();
    let (one, other) =
        (kit.restored_from_backup(TIMES).snapshot(), kit.restored_from_backup(TIMES).snapshot());
    assert!(one == other, "sessions end in one order");
    let restored = Machine::restore(OTHER, &one).expect("it is a snapshot like any other");
    let mut bytes = Vec::new();
    restored.snapshot(&mut bytes);
    assert!(bytes == one);
    let wrong = |origin| Machine::from_backup(origin, OTHER, TIMES, &kit.snapshot()).err();
    assert_eq!(wrong(OTHER), Some(Corrupt::Config));
    let smaller = MachineConfig { cache_bytes_max: 1 << 19, ..CONFIG };
    assert_eq!(wrong(smaller), Some(Corrupt::Config));
    let mut damaged = kit.snapshot();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    let damaged = Machine::from_backup(CONFIG, OTHER, TIMES, &damaged).err();
    assert_eq!(damaged, Some(Corrupt::Checksum));
}

#[test]
fn a_message_on_its_last_delivery_is_ready_again_and_has_not_failed() {
    let mut kit = Kit::open_at(Level::BACKLOG_BUDGETS, 1);
    let policy = Policy { partitions: 1, settled: 1, deliveries_max: 1, ..Policy::DEFAULT };
    let (name, policy, how) = (b"jobs", &policy.to_bytes(), PolicyAction::Set);
    token(kit.ask(QueueConfigure {
        call: Call::NONE,
        version: 0,
        partition: 0,
        how,
        name,
        policy,
    }));
    kit.push(1, "jobs", 0, b"last chance");
    delivered(kit.pop(1, "jobs", 0, 60_000));
    let mut other = kit.restored_from_backup(TIMES);
    let status = other.machine.status();
    assert_eq!((status.messages_ready, status.messages_dead), (1, 0));
    other.open(9);
    let again = delivered(other.pop(9, "jobs", 0, 60_000));
    let label = other.machine.delivery(again).expect("it is in flight").label;
    assert_eq!((label.delivery, label.failures), (2, 0));
}

#[test]
fn a_lost_page_takes_its_messages_wherever_they_stand_and_its_count_outlives_a_snapshot() {
    let mut kit = Kit::open_at(Level::PAGE_SALVAGE, 1);
    kit.apply(kind::QUEUE_ROOM, &QueueRoom { page_bytes: 10_000, ..QueueRoom::UNLIMITED }.encode());
    kit.verify = Verify::Never;
    for n in 0..1_000 {
        kit.push(1, ["jobs", "jobs", "mail"][n % 3], 0, b"x");
        kit.answered_below = kit.sequences[&1];
    }
    kit.verify = Verify::Always;
    delivered(kit.pop(1, "jobs", 0, 60_000));
    let delayed = delivered(kit.pop(1, "mail", 0, 60_000));
    kit.nack(1, "mail", delayed, 5_000);
    let in_page = kit.machine.bodies().usage(1).expect("it is sealed").slots().count() as u64;
    let (mut at, mut entries) = (LossCursor::default(), 0);
    while kit.machine.bodies().usage(1).is_some() {
        let Some(loss) = kit.machine.find_lost(1, &mut at) else { continue };
        // Apply each entry twice, because a new leader may propose it again.
        (0..2).for_each(|_| _ = kit.apply(kind::PAGE_LOST, &loss.encode()));
        entries += 1;
    }
    assert!(entries > 2, "a queue's messages take several entries");
    let restored = Machine::restore(CONFIG, &kit.snapshot()).expect("it can be read");
    assert_eq!(restored.bodies().lost(), in_page);
    let status = restored.status();
    let left = (status.messages_ready, status.messages_in_flight, status.messages_delayed);
    assert_eq!(left, (1_000 - in_page, 0, 0));
}
