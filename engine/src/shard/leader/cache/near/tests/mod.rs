//! Unit tests of the directory, and a model check of the directory together with its near caches.

mod model;

use super::*;
use crate::ids::ConnId;
use crate::shard::clients::caller::Marks;

const LAST: Index = Index(7);

fn said(agent: u8, epoch: u64, dropped: u64) -> CacheFollow {
    CacheFollow { agent: [agent; 16], epoch, dropped, wait_ms: 0 }
}

fn fill(agent: u8, epoch: u64) -> CacheFill<'static> {
    CacheFill { agent: [agent; 16], epoch, key: b"k" }
}

/// So many agents have a copy of the line "k".
fn copied(agents: u8) -> Directory {
    let mut copies = Directory::new(Secret::new([7; 16]));
    for agent in 1..=agents {
        assert!(copies.on_said(Time(0), &said(agent, 3, 0), LAST));
        assert!(
            !copies.grant(Time(1), &fill(agent, 3), Held::Value, Index(6)),
            "a write may be under way"
        );
        assert!(copies.grant(Time(1), &fill(agent, 3), Held::Value, LAST));
    }
    copies
}

#[test]
fn a_write_waits_until_each_agent_has_dropped_its_copy() {
    let mut copies = copied(2);
    let awaited = copies.hold(Time(2), b"k").expect("there are two copies");
    assert_eq!(copies.hold(Time(2), b"k"), Some(awaited), "the next one stands behind it");
    assert_eq!(copies.hold(Time(2), b"other"), None);
    copies.on_said(Time(3), &said(1, 3, 1), LAST);
    assert_eq!(copies.next_free(Time(3)), None);
    assert!(!copies.grant(Time(3), &fill(1, 3), Held::Value, LAST), "it is about to be written");
    copies.on_said(Time(3), &said(2, 3, 1), LAST);
    assert_eq!(copies.next_free(Time(3)), Some(awaited));
    assert_eq!((copies.count, copies.lines.len()), (0, 0));
}

#[test]
fn what_an_agent_said_of_an_earlier_epoch_frees_nothing_and_a_new_one_all() {
    let mut copies = copied(1);
    copies.hold(Time(2), b"k").expect("there is a copy");
    assert!(!copies.on_said(Time(3), &said(1, 2, 9), LAST));
    assert_eq!(copies.next_free(Time(3)), None);
    assert!(copies.on_said(Time(3), &said(1, 4, 0), LAST));
    assert!(copies.next_free(Time(3)).is_some());
}

#[test]
fn a_write_goes_on_when_the_last_agent_is_gone() {
    let mut copies = copied(1);
    copies.hold(Time(2), b"k").expect("there is a copy");
    copies.forget(SessionId([1; 16]));
    assert!(!copies.is_idle() && copies.wake_at() == Time::ZERO);
    assert!(copies.next_free(Time(3)).is_some());
    assert!(copies.is_idle());
}

#[test]
fn an_agent_that_never_carries_out_what_it_is_told_is_not_heard_for_ever() {
    let mut copies = copied(1);
    copies.hold(Time(2), b"k").expect("there is a copy");
    let late = Time(2) + LEASE;
    copies.on_said(late, &said(1, 3, 0), LAST);
    assert!(copies.agents[&SessionId([1; 16])].until < late + LEASE);
}

#[test]
fn of_agents_that_are_gone_one_is_forgotten_a_turn() {
    let mut copies = copied(2);
    let late = Time(0) + LEASE;
    assert_eq!((copies.next_due(late), copies.agents.len()), (None, 1));
    assert_eq!(copies.wake_at(), late, "the other one's turn is the next");
    assert_eq!((copies.next_due(late), copies.agents.len()), (None, 0));
}

#[test]
fn an_agent_has_copies_up_to_a_limit() {
    let mut copies = copied(1);
    let keys = (1..=COPIES_AGENT_MAX).map(|number| number.to_le_bytes());
    let fills = keys.map(|key| {
        copies.grant(Time(1), &CacheFill { key: &key, ..fill(1, 3) }, Held::Value, LAST)
    });
    assert_eq!(fills.filter(|is_kept| *is_kept).count(), COPIES_AGENT_MAX - 1);
    assert_eq!(copies.count, COPIES_AGENT_MAX);
}

#[test]
fn whoever_asked_for_an_agent_that_is_gone_is_answered() {
    let mut copies = copied(1);
    let conn = ConnId { index: 0, generation: 1 };
    let caller = Caller { bytes: 60, marks: Marks::APART, ..Caller::of(conn, 9) };
    let agent = copies.agents.get_mut(&SessionId([1; 16])).expect("it is there");
    agent.asks = Some(Asks { caller, answer_at: Time(9) });
    copies.forget(SessionId([1; 16]));
    assert_eq!(copies.orphans, [caller]);
}

#[test]
fn a_dead_agent_is_waited_for_to_the_last_moment_of_its_lease_and_then_named() {
    let (mut copies, ends) = (copied(1), Time(0) + Duration::from_millis(550));
    let awaited = copies.hold(Time(2), b"k");
    for (now, freed) in [(Time(ends.0 - 1), None), (ends, awaited)] {
        assert_eq!((copies.next_due(now), copies.next_free(now)), (None, freed));
        assert_eq!(copies.status().late_agent, freed.map(|_| agent_number([1; 16])));
    }
}

#[test]
fn who_acknowledges_what_it_was_not_asked_speaks_for_nobody_else_and_for_nothing_later() {
    let mut copies = copied(2);
    copies.on_said(Time(2), &said(1, 3, u64::MAX), LAST);
    copies.hold(Time(3), b"k").expect("there are two copies");
    copies.on_said(Time(4), &said(2, 3, u64::MAX), LAST);
    assert_eq!((copies.next_free(Time(4)), copies.count), (None, 1));
}

#[test]
fn an_agent_gets_new_copies_however_many_it_had_before() {
    let mut copies = copied(1);
    let id = SessionId([1; 16]);
    for number in 0..COPIES_AGENT_MAX + 1_000 {
        let key = number.to_string();
        assert!(copies.grant(
            Time(1),
            &CacheFill { key: key.as_bytes(), ..fill(1, 3) },
            Held::Value,
            LAST
        ));
        if number % 1_000 == 0 {
            copies.on_said(Time(1), &said(1, 3, copies.agents[&id].last), LAST);
            while copies.next_free(Time(1)).is_some() {}
        }
    }
    assert!(copies.count < COPIES_AGENT_MAX && copies.lines.len() == copies.count);
}

#[test]
fn a_copy_that_makes_room_is_not_given_out_again_before_its_drop_is_acknowledged() {
    let mut copies = copied(2);
    copies.count += COPIES_MAX - 3;
    assert!(copies.grant(Time(1), &CacheFill { key: b"other", ..fill(1, 3) }, Held::Value, LAST));
    assert!(copies.agents.values().all(|agent| agent.news.len() == 1), "both have a copy of k");
    copies.count -= COPIES_MAX - 3;
    assert!(!copies.grant(Time(1), &fill(2, 3), Held::Value, LAST));
}

#[test]
fn a_cached_absence_delays_the_write_that_creates_the_key_and_no_read() {
    let mut copies = copied(0);
    copies.on_said(Time(0), &said(1, 3, 0), LAST);
    assert!(copies.grant(Time(1), &fill(1, 3), Held::Absence, LAST));
    assert!(!copies.has_value(b"k"), "other clients may read that it is missing");
    assert!(copies.hold(Time(2), b"k").is_some());
}

#[test]
fn an_absence_is_not_cached_while_another_near_cache_has_the_evicted_value() {
    let mut copies = copied(1);
    copies.on_said(Time(1), &said(2, 3, 0), LAST);
    assert!(!copies.grant(Time(1), &fill(2, 3), Held::Absence, LAST));
}

#[test]
fn a_near_cache_that_closes_frees_its_keys_and_leaves_the_list() {
    let mut copies = copied(1);
    let roll = copies.next_roll().expect("it holds a lease");
    copies.roll.on_proposed(roll);
    let awaited = copies.hold(Time(2), b"k");
    copies.on_said(Time(3), &said(1, EPOCH_CLOSED, 0), LAST);
    assert_eq!(copies.next_free(Time(3)), awaited);
    assert!(!copies.on_said(Time(4), &said(1, 3, 0), LAST), "a delayed poll has no effect");
    assert_eq!(copies.next_roll(), Some(alloc::vec![lease_holders::NOBODY]));
}

#[test]
fn a_new_leader_waits_neither_for_nobody_nor_for_a_near_cache_that_closes() {
    let leader = |roll: [u8; 16]| {
        let mut copies = copied(0);
        copies.begin(Some(Time(0) + LEASE));
        copies.begin_roll(Time(0), LAST, &[roll]);
        copies
    };
    assert_eq!(leader(lease_holders::NOBODY).hold(Time(1), b"k"), None);
    let mut copies = leader([1; 16]);
    assert_eq!(copies.next_roll(), None, "the lease holder stays on the list");
    copies.on_said(Time(1), &said(1, EPOCH_CLOSED, 0), LAST);
    assert_eq!(copies.next_free(Time(1)), Some(Awaited::Copies(0)));
}
