//! Unit tests of `Directory`, the leader's record of which near caches hold each key, and a model
//! check of it together with the near caches.

mod model;

use super::*;
use crate::ids::ConnId;
use crate::shard::clients::caller::CallerFlags;

const LAST: Index = Index(7);

fn poll(near_cache: u8, epoch: u64, dropped: u64) -> CacheFollow {
    CacheFollow { agent: [near_cache; 16], epoch, dropped, wait_ms: 0 }
}

fn fill(near_cache: u8, epoch: u64) -> CacheFill<'static> {
    CacheFill { agent: [near_cache; 16], epoch, key: b"k" }
}

/// Creates a directory in which `near_caches` near caches hold the key "k".
fn directory_with_holders(near_caches: u8) -> Directory {
    let mut directory = Directory::new(Secret::new([7; 16]));
    for near_cache in 1..=near_caches {
        assert!(directory.on_poll(Time(0), &poll(near_cache, 3, 0), LAST));
        assert!(
            !directory.grant(Time(1), &fill(near_cache, 3), CachedContent::Value, Index(6)),
            "a write may be under way"
        );
        assert!(directory.grant(Time(1), &fill(near_cache, 3), CachedContent::Value, LAST));
    }
    directory
}

#[test]
fn a_write_waits_until_each_near_cache_has_dropped_its_entry() {
    let mut directory = directory_with_holders(2);
    let awaited = directory.invalidate(Time(2), b"k").expect("there are two copies");
    assert_eq!(directory.invalidate(Time(2), b"k"), Some(awaited), "the next one stands behind it");
    assert_eq!(directory.invalidate(Time(2), b"other"), None);
    directory.on_poll(Time(3), &poll(1, 3, 1), LAST);
    assert_eq!(directory.next_released(Time(3)), None);
    assert!(
        !directory.grant(Time(3), &fill(1, 3), CachedContent::Value, LAST),
        "it is about to be written"
    );
    directory.on_poll(Time(3), &poll(2, 3, 1), LAST);
    assert_eq!(directory.next_released(Time(3)), Some(awaited));
    assert_eq!((directory.entry_count, directory.keys.len()), (0, 0));
}

#[test]
fn a_poll_of_an_earlier_epoch_frees_no_key_and_a_new_epoch_frees_all() {
    let mut directory = directory_with_holders(1);
    directory.invalidate(Time(2), b"k").expect("there is a copy");
    assert!(!directory.on_poll(Time(3), &poll(1, 2, 9), LAST));
    assert_eq!(directory.next_released(Time(3)), None);
    assert!(directory.on_poll(Time(3), &poll(1, 4, 0), LAST));
    assert!(directory.next_released(Time(3)).is_some());
}

#[test]
fn a_write_goes_on_when_the_last_near_cache_is_gone() {
    let mut directory = directory_with_holders(1);
    directory.invalidate(Time(2), b"k").expect("there is a copy");
    directory.forget(SessionId([1; 16]));
    assert!(!directory.is_idle() && directory.wake_at() == Time::ZERO);
    assert!(directory.next_released(Time(3)).is_some());
    assert!(directory.is_idle());
}

#[test]
fn a_near_cache_that_never_acknowledges_gets_no_renewal() {
    let mut directory = directory_with_holders(1);
    directory.invalidate(Time(2), b"k").expect("there is a copy");
    let late = Time(2) + LEASE;
    directory.on_poll(late, &poll(1, 3, 0), LAST);
    assert!(directory.near_caches[&SessionId([1; 16])].lease_until < late + LEASE);
}

#[test]
fn one_expired_near_cache_is_removed_per_loop_iteration() {
    let mut directory = directory_with_holders(2);
    let late = Time(0) + LEASE;
    assert_eq!((directory.next_due(late), directory.near_caches.len()), (None, 1));
    assert_eq!(directory.wake_at(), late, "the other one's turn is the next");
    assert_eq!((directory.next_due(late), directory.near_caches.len()), (None, 0));
}

#[test]
fn a_near_cache_has_entries_up_to_a_limit() {
    let mut directory = directory_with_holders(1);
    let keys = (1..=NEAR_CACHE_ENTRIES_MAX).map(|number| number.to_le_bytes());
    let fills = keys.map(|key| {
        directory.grant(Time(1), &CacheFill { key: &key, ..fill(1, 3) }, CachedContent::Value, LAST)
    });
    assert_eq!(fills.filter(|is_kept| *is_kept).count(), NEAR_CACHE_ENTRIES_MAX - 1);
    assert_eq!(directory.entry_count, NEAR_CACHE_ENTRIES_MAX);
}

#[test]
fn the_poll_of_a_removed_near_cache_is_answered() {
    let mut directory = directory_with_holders(1);
    let conn = ConnId { index: 0, generation: 1 };
    let caller = Caller { bytes: 60, flags: CallerFlags::LONG_WAIT, ..Caller::of(conn, 9) };
    let near_cache = directory.near_caches.get_mut(&SessionId([1; 16])).expect("it is there");
    near_cache.pending_poll = Some(PendingPoll { caller, answer_at: Time(9) });
    directory.forget(SessionId([1; 16]));
    assert_eq!(directory.orphaned_polls, [caller]);
}

#[test]
fn a_dead_near_cache_is_waited_for_to_the_last_moment_of_its_lease_and_then_named() {
    let (mut directory, ends) = (directory_with_holders(1), Time(0) + Duration::from_millis(550));
    let awaited = directory.invalidate(Time(2), b"k");
    for (now, freed) in [(Time(ends.0 - 1), None), (ends, awaited)] {
        assert_eq!((directory.next_due(now), directory.next_released(now)), (None, freed));
        assert_eq!(directory.status().late_near_cache, freed.map(|_| near_cache_number([1; 16])));
    }
}

#[test]
fn an_excessive_acknowledgement_covers_no_other_near_cache_and_no_later_invalidation() {
    let mut directory = directory_with_holders(2);
    directory.on_poll(Time(2), &poll(1, 3, u64::MAX), LAST);
    directory.invalidate(Time(3), b"k").expect("there are two copies");
    directory.on_poll(Time(4), &poll(2, 3, u64::MAX), LAST);
    assert_eq!((directory.next_released(Time(4)), directory.entry_count), (None, 1));
}

#[test]
fn a_near_cache_gets_new_entries_however_many_it_had_before() {
    let mut directory = directory_with_holders(1);
    let id = SessionId([1; 16]);
    for number in 0..NEAR_CACHE_ENTRIES_MAX + 1_000 {
        let key = number.to_string();
        assert!(directory.grant(
            Time(1),
            &CacheFill { key: key.as_bytes(), ..fill(1, 3) },
            CachedContent::Value,
            LAST
        ));
        if number % 1_000 == 0 {
            directory.on_poll(
                Time(1),
                &poll(1, 3, directory.near_caches[&id].last_invalidation),
                LAST,
            );
            while directory.next_released(Time(1)).is_some() {}
        }
    }
    assert!(
        directory.entry_count < NEAR_CACHE_ENTRIES_MAX
            && directory.keys.len() == directory.entry_count
    );
}

#[test]
fn a_key_invalidated_for_room_is_not_granted_again_before_the_acknowledgement() {
    let mut directory = directory_with_holders(2);
    directory.entry_count += NEAR_CACHE_ENTRIES_TOTAL_MAX - 3;
    assert!(directory.grant(
        Time(1),
        &CacheFill { key: b"other", ..fill(1, 3) },
        CachedContent::Value,
        LAST
    ));
    assert!(
        directory.near_caches.values().all(|near_cache| near_cache.invalidations.len() == 1),
        "both have a copy of k"
    );
    directory.entry_count -= NEAR_CACHE_ENTRIES_TOTAL_MAX - 3;
    assert!(!directory.grant(Time(1), &fill(2, 3), CachedContent::Value, LAST));
}

#[test]
fn a_cached_absence_delays_the_write_that_creates_the_key_and_no_read() {
    let mut directory = directory_with_holders(0);
    directory.on_poll(Time(0), &poll(1, 3, 0), LAST);
    assert!(directory.grant(Time(1), &fill(1, 3), CachedContent::Absence, LAST));
    assert!(!directory.has_value(b"k"), "other clients may read that it is missing");
    assert!(directory.invalidate(Time(2), b"k").is_some());
}

#[test]
fn an_absence_is_not_cached_while_another_near_cache_has_the_evicted_value() {
    let mut directory = directory_with_holders(1);
    directory.on_poll(Time(1), &poll(2, 3, 0), LAST);
    assert!(!directory.grant(Time(1), &fill(2, 3), CachedContent::Absence, LAST));
}

#[test]
fn a_near_cache_that_closes_frees_its_keys_and_leaves_the_list() {
    let mut directory = directory_with_holders(1);
    let lease_holders = directory.next_holder_list().expect("it holds a lease");
    directory.lease_holders.on_proposed(lease_holders);
    let awaited = directory.invalidate(Time(2), b"k");
    directory.on_poll(Time(3), &poll(1, EPOCH_CLOSED, 0), LAST);
    assert_eq!(directory.next_released(Time(3)), awaited);
    assert!(!directory.on_poll(Time(4), &poll(1, 3, 0), LAST), "a delayed poll has no effect");
    assert_eq!(directory.next_holder_list(), Some(alloc::vec![lease_holders::NOBODY]));
}

#[test]
fn a_new_leader_waits_neither_for_nobody_nor_for_a_near_cache_that_closes() {
    let leader = |lease_holders: [u8; 16]| {
        let mut directory = directory_with_holders(0);
        directory.begin(Some(Time(0) + LEASE));
        directory.begin_roll_call(Time(0), LAST, &[lease_holders]);
        directory
    };
    assert_eq!(leader(lease_holders::NOBODY).invalidate(Time(1), b"k"), None);
    let mut directory = leader([1; 16]);
    assert_eq!(directory.next_holder_list(), None, "the lease holder stays on the list");
    directory.on_poll(Time(1), &poll(1, EPOCH_CLOSED, 0), LAST);
    assert_eq!(directory.next_released(Time(1)), Some(Awaited::Invalidation(0)));
}
