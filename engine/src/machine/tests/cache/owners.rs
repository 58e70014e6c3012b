//! Tests of entries that a near cache owns.

use super::eviction::lead;
use crate::machine::tests::batch::{apply_batch, kit, put};
use crate::machine::tests::kit::*;
use crate::machine::{Applied, Machine, View};
use wire::cache::namespaces::Policy;
use wire::limits::OWNED_LEASE_MS;
use wire::message::{
    CacheOwn, CacheUpdate, CacheWriteBack, Expect, NearCacheMode, WriteBackAction,
};
use wire::{Call, Code};

const KEY: &str = "n/{t}";

/// Builds a state machine with one entry that a near cache owns, and returns it with that entry's
/// version. The namespace has no room for a second entry.
fn owned() -> (Kit, u64) {
    let mut kit = kit();
    let (call, near_cache, key) = (Call::NONE, [9; 16], KEY.as_bytes());
    let own =
        CacheOwn { call, agent: near_cache, version: 0, expect: Expect::Any, key, value: b"first" };
    assert_eq!(kit.ask(own), done(0), "it is written through");
    let policy = Policy { sharing: NearCacheMode::WriteBack, bytes_max: 150, ..Policy::DEFAULT };
    kit.ask(policy.request(call, b"n"));
    let version = token(kit.ask(own));
    (kit, version)
}

fn write_back(kit: &mut Kit, version: u64, back: WriteBackAction, value: &[u8]) -> Applied {
    kit.ask(CacheWriteBack { call: Call::NONE, version, back, key: KEY.as_bytes(), value })
}

#[test]
fn an_owned_entry_is_busy_for_others_until_it_is_released() {
    let (mut kit, version) = owned();
    assert_eq!(kit.machine.get(KEY.as_bytes(), kit.now), View::Refused(Code::Busy));
    assert_eq!(apply_batch(&mut kit, KEY, [put("{t}", b"v"), put(KEY, b"v")]), refused(Code::Busy));
    assert_eq!(kit.get(b"{t}"), None);
    let sequence = kit.next(1);
    assert_eq!(kit.put_as(1, sequence, KEY, b"other", 0, (0, 0)), refused(Code::Busy));
    assert_eq!(write_back(&mut kit, version, WriteBackAction::Unchanged, b""), done(0));
    assert_eq!(kit.get(KEY.as_bytes()), Some((version, b"first".to_vec())));
    token(kit.put_as(1, sequence, KEY, b"other", 0, (0, 0)));
}

#[test]
fn a_write_back_of_an_older_version_is_refused() {
    let (mut kit, first) = owned();
    let second = token(write_back(&mut kit, first, WriteBackAction::Kept, b"second"));
    assert_eq!(
        write_back(&mut kit, first, WriteBackAction::Written, b"late"),
        refused(Code::NotOwner)
    );
    assert_eq!(write_back(&mut kit, second, WriteBackAction::Unchanged, b""), done(0));
    assert_eq!(kit.get(KEY.as_bytes()), Some((second, b"second".to_vec())));
}

#[test]
fn the_entry_of_a_dead_owner_is_gone_with_its_lease_also_after_a_restore() {
    let (mut kit, version) = owned();
    kit.machine = Machine::restore(CONFIG, &kit.snapshot()).unwrap();
    kit.tick(OWNED_LEASE_MS - 1);
    assert_eq!(kit.machine.get(KEY.as_bytes(), kit.now), View::Refused(Code::Busy));
    kit.tick(1);
    assert_eq!(kit.machine.get(KEY.as_bytes(), kit.now), View::Refused(Code::KeyUnknown));
    assert_eq!(kit.machine.status().entries_lost, 1);
    assert_eq!(
        write_back(&mut kit, version, WriteBackAction::Written, b"late"),
        refused(Code::NotOwner)
    );
}

#[test]
fn an_evicted_entry_stays_owned() {
    let (mut kit, version) = owned();
    token(kit.put(1, "n/other", b"v"));
    (0..3).for_each(|_| assert!(kit.get(b"n/other").is_some()));
    lead(&mut kit);
    assert_eq!(kit.machine.entry_deadline(KEY.as_bytes()), None);
    assert_eq!(kit.machine.status().evictions, 1);
    assert_eq!(kit.put(1, KEY, b"v"), refused(Code::Busy));
    assert_eq!(write_back(&mut kit, version, WriteBackAction::Written, b"last"), done(0));
    assert_eq!(kit.get(KEY.as_bytes()).unwrap().1, b"last");
}

fn update(kit: &mut Kit, claims: u8, value: &[u8]) -> u64 {
    let (call, near_cache, key) = (Call::NONE, [9; 16], KEY.as_bytes());
    token(kit.ask(CacheUpdate {
        call,
        agent: near_cache,
        version: 0,
        expect: Expect::Any,
        claims,
        key,
        value,
    }))
}

#[test]
fn an_update_and_its_write_backs_keep_the_ttl_and_no_lease_outlasts_it() {
    let mut kit = kit();
    kit.ask(
        Policy { sharing: NearCacheMode::WriteBack, ..Policy::DEFAULT }.request(Call::NONE, b"n"),
    );
    token(kit.put_if(1, KEY, b"0", 5_000, (0, 0)));
    assert_eq!(update(&mut kit, 0, b"1"), 0, "it did not ask to own the key");
    let mut version = update(&mut kit, 1, b"2");
    kit.machine = Machine::restore(CONFIG, &kit.snapshot()).unwrap();
    for is_recalled in [false, true, true] {
        kit.tick(900);
        version = token(write_back(&mut kit, version, WriteBackAction::Kept, b"3"));
        assert_eq!(kit.machine.overstaying_owner(KEY.as_bytes()).is_some(), is_recalled);
    }
    kit.tick(900);
    assert_eq!(write_back(&mut kit, version, WriteBackAction::Kept, b"4"), refused(Code::NotOwner));
    assert_eq!(write_back(&mut kit, version, WriteBackAction::Written, b"4"), done(0));
    assert_eq!(update(&mut kit, 1, b"5"), 0, "it ends too soon to be owned");
    assert_eq!(kit.machine.entry_deadline(KEY.as_bytes()), Some(at(5_000)));
}
