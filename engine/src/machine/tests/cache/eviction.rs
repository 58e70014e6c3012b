//! Tests of cache budgets at feature level 14 and above: the leader's choice of entries to evict,
//! and namespaces that never evict.

use crate::entry::kind;
use crate::level::Level;
use crate::machine::tests::batch::{apply_batch, put};
use crate::machine::tests::kit::*;
use crate::machine::{
    Applied, EvictionRound, Machine, MachineConfig, Outcome, View, new_entry_cost,
};
use std::collections::BTreeSet;
use wire::cache::namespaces::{Policy, read_rows};
use wire::message::{
    CacheAppend, CacheAutoEvicting, CacheIncrement, CacheNeverEvicting, CachePolicies, CacheTouch,
    Eviction, OnFull,
};
use wire::{Call, Code};

const CALL: Call = Call::NONE;
/// The bytes of cache budget that an entry with a short key and value uses.
const SMALL: u64 = 112;

/// Creates a state machine at feature level `level` whose cache has room for `keys` small keys.
pub fn kit_for(keys: u64, level: Level) -> Kit {
    let config = MachineConfig { cache_bytes_max: keys * SMALL, ..CONFIG };
    let mut kit = Kit::at(level, config);
    kit.open(1);
    kit
}

fn write(kit: &mut Kit, key: &str, value: &[u8]) -> Applied {
    kit.answered_below = kit.sequences.get(&1).copied().unwrap_or(0);
    kit.put(1, key, value)
}

fn keys(prefix: &str, count: u64) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

fn write_all(kit: &mut Kit, keys: &[String]) {
    let verify = core::mem::replace(&mut kit.verify, Verify::Never);
    keys.iter().for_each(|key| _ = token(write(kit, key, b"1")));
    kit.verify = verify;
}

fn read_all(kit: &Kit, keys: &[String]) {
    keys.iter().for_each(|key| assert!(kit.get(key.as_bytes()).is_some(), "{key} is there"));
}

fn left(kit: &Kit, keys: &[String]) -> usize {
    keys.iter().filter(|key| kit.machine.entry_deadline(key.as_bytes()).is_some()).count()
}

/// Runs one round of the leader's background work on the cache: eviction and adoption. Adoption
/// moves the keys that were written before their namespace had a budget into that budget. `copied`
/// lists the keys that near caches hold.
fn round(kit: &mut Kit, copied: &BTreeSet<Vec<u8>>, awaits_readers: bool) -> EvictionRound {
    let mut choice =
        EvictionRound { awaits_readers, victims: vec![0; 8], ..EvictionRound::default() };
    let mut adopted = vec![0; 8];
    kit.machine.choose_victims(|key| copied.contains(key), &mut choice);
    kit.machine.choose_adopted(&mut adopted);
    kit.apply(kind::EVICT, &choice.victims);
    kit.apply(kind::ADOPT, &adopted);
    choice
}

/// Runs the leader's eviction rounds until the cache needs no more eviction.
pub fn lead(kit: &mut Kit) {
    for _ in 0..100 {
        if !kit.machine.needs_eviction() {
            return;
        }
        round(kit, &BTreeSet::new(), false);
    }
    panic!("the leader makes no room");
}

fn set(kit: &mut Kit, name: &str, keys: u64, on_full: OnFull) -> Applied {
    let policy = Policy { bytes_max: keys * SMALL, ..Policy::DEFAULT };
    kit.ask(policy.request_with(on_full, CALL, name.as_bytes()))
}

fn restart(kit: &mut Kit) {
    kit.machine = Machine::restore(kit.machine.config, &kit.snapshot()).unwrap();
}

#[test]
fn hot_keys_stay_in_a_warm_cache_although_nobody_reads_while_the_leader_chooses() {
    for eviction in [Eviction::S3Fifo, Eviction::Lru] {
        let mut kit = kit_for(4_000, Level::NEWEST);
        let policy = Policy { bytes_max: 2_000 * SMALL, eviction, ..Policy::DEFAULT };
        kit.ask(policy.request(CALL, b"n"));
        let (hot, warm) = (keys("n/hot", 20), keys("n/warm", 1_900));
        write_all(&mut kit, &hot);
        write_all(&mut kit, &warm);
        (0..4).for_each(|_| read_all(&kit, &warm));
        for burst in 0..12 {
            read_all(&kit, &hot);
            write_all(&mut kit, &keys(&format!("n/{burst}-"), 200));
            lead(&mut kit);
        }
        assert_eq!(left(&kit, &hot), hot.len(), "{eviction:?}");
        assert!(kit.machine.status().cache_bytes <= policy.bytes_max);
    }
}

#[test]
fn lru_evicts_idle_keys_before_those_that_were_just_written() {
    let mut kit = kit_for(2_000, Level::NEWEST);
    let policy = Policy { bytes_max: 1_000 * SMALL, eviction: Eviction::Lru, ..Policy::DEFAULT };
    kit.ask(policy.request(CALL, b"n"));
    let idle = keys("n/idle", 800);
    write_all(&mut kit, &idle);
    read_all(&kit, &idle);

    let new = keys("n/new", 400);
    for burst in new.chunks(10) {
        write_all(&mut kit, burst);
        lead(&mut kit);
    }

    assert_eq!(left(&kit, &new), new.len());
    assert!(left(&kit, &idle) <= 600);
}

#[test]
fn a_key_that_was_hot_once_is_evicted_in_the_end() {
    let mut kit = kit_for(400, Level::NEWEST);
    let policy = Policy { bytes_max: 200 * SMALL, eviction: Eviction::Lru, ..Policy::DEFAULT };
    kit.ask(policy.request(CALL, b"n"));
    let once = keys("n/once", 5);
    write_all(&mut kit, &once);
    read_all(&kit, &once);
    for burst in 0..70 {
        write_all(&mut kit, &keys(&format!("n/{burst}-"), 10));
        lead(&mut kit);
    }
    assert_eq!(left(&kit, &once), 0);
}

#[test]
fn no_write_evicts_and_the_leader_learns_that_it_is_behind() {
    let mut kit = kit_for(1_000, Level::NEWEST);
    let hot = keys("hot", 20);
    write_all(&mut kit, &hot);
    read_all(&kit, &hot);
    assert!(!kit.machine.is_overfull());
    keys("large", 30).iter().for_each(|key| _ = token(write(&mut kit, key, &[0; 20_000])));
    assert!(kit.machine.is_overfull() && kit.machine.status().evictions == 0);
    lead(&mut kit);
    assert!(!kit.machine.is_overfull());
    assert_eq!(left(&kit, &hot), hot.len());
}

#[test]
fn writes_do_not_wait_for_all_of_a_lowered_budget_to_be_evicted() {
    let mut kit = kit_for(1_000, Level::NEWEST);
    write_all(&mut kit, &keys("k", 900));
    set(&mut kit, "n", 800, OnFull::Evict);
    lead(&mut kit);
    assert_eq!(left(&kit, &keys("k", 900)), 900, "an unused reservation evicts nothing");
    write_all(&mut kit, &keys("n/", 700));
    set(&mut kit, "n", 800, OnFull::Evict);
    assert!(kit.machine.needs_eviction() && !kit.machine.is_overfull());
    write_all(&mut kit, &keys("more", 20));
    assert!(kit.machine.is_overfull(), "they outrun eviction");
    lead(&mut kit);
    assert!(kit.machine.status().cache_entries <= 1_000);
    assert_eq!(left(&kit, &keys("n/", 700)), 700);
}

#[test]
fn where_all_keys_have_copies_those_stay_that_are_fetched_again() {
    let mut kit = kit_for(1_000, Level::NEWEST);
    let (hot, cold) = (keys("hot", 20), keys("cold", 980));
    let all = [hot.clone(), cold].concat();
    write_all(&mut kit, &all);
    read_all(&kit, &all);
    let mut copied: BTreeSet<Vec<u8>> = all.iter().map(|key| key.clone().into()).collect();
    kit.machine.begin_leading();
    let mut is_probing = false;
    while !copied.is_empty() {
        let probed = round(&mut kit, &copied, is_probing).probed;
        is_probing |= !probed.is_empty();
        probed.iter().for_each(|key| _ = copied.remove(&key[..]));
    }
    round(&mut kit, &copied, true);
    assert_eq!(kit.machine.status().evictions, 0, "near caches get time to fetch again");
    read_all(&kit, &hot);
    copied.extend(hot.iter().map(|key| key.clone().into()));
    round(&mut kit, &copied, false);
    assert!(!kit.machine.needs_eviction());
    assert_eq!(left(&kit, &hot), hot.len());
}

#[test]
fn room_is_made_even_if_every_key_keeps_a_copy() {
    let mut kit = kit_for(100, Level::NEWEST);
    let all = keys("k", 100);
    write_all(&mut kit, &all);
    let copied = all.into_iter().map(Vec::from).collect();
    (0..3).for_each(|_| _ = round(&mut kit, &copied, false));
    assert!(!kit.machine.needs_eviction());
}

#[test]
fn a_new_leader_evicts_only_unread_new_keys_until_readers_have_found_it() {
    let mut kit = kit_for(1_000, Level::NEWEST);
    let (old, new) = (keys("old", 980), keys("new", 100));
    write_all(&mut kit, &old);
    kit.machine.begin_leading();
    round(&mut kit, &BTreeSet::new(), true);
    write_all(&mut kit, &new);
    round(&mut kit, &BTreeSet::new(), true);
    assert_eq!((left(&kit, &old), left(&kit, &new)), (980, 31));
    assert!(!kit.machine.is_overfull());
}

#[test]
fn raising_the_level_changes_no_cost_until_a_key_is_written_again() {
    let mut kit = kit_for(100, Level::BACKLOG_BUDGETS);
    keys("k", 70).iter().for_each(|key| _ = token(write(&mut kit, key, &[0; 45])));
    let before = kit.machine.status().cache_bytes;
    kit.raise(Level::EVICTION_CONTROL);
    restart(&mut kit);
    assert!(!kit.machine.needs_eviction() && kit.machine.status().cache_bytes == before);
    token(kit.put_if(1, "k10", &[0; 45], 1_000, (0, 0)));
    assert_eq!(kit.machine.status().cache_bytes, before - 144 + 224);
    token(write(&mut kit, "k10", b""));
    restart(&mut kit);
    assert_eq!(kit.machine.status().cache_bytes, before - 144 + new_entry_cost(48));
}

#[test]
fn a_full_namespace_that_never_evicts_refuses_what_would_grow_it() {
    let mut kit = kit_for(100, Level::NEWEST);
    assert_eq!(
        set(&mut kit_for(100, Level::REDIS), "n", 0, OnFull::Refuse),
        refused(Code::BudgetUnfit)
    );
    set(&mut kit, "n", 10, OnFull::Refuse);
    let kept = keys("n/", 10);
    write_all(&mut kit, &kept);
    restart(&mut kit);
    let count = |key| CacheIncrement { call: CALL, by: 99, ttl_ms: 0, key };
    let (key, full) = (&b"n/0"[..], refused(Code::StateFull));
    assert_eq!(write(&mut kit, "n/new", b"1"), full);
    assert_eq!(write(&mut kit, "n/0", &[0; 100]), full);
    assert_eq!(kit.ask(count(b"n/new")), full);
    assert_eq!(kit.ask(CacheAppend { call: CALL, key, value: &[0; 100] }), full);
    assert_eq!(kit.ask(count(key)), done(100), "its block has room");
    token(kit.ask(CacheTouch { call: CALL, ttl_ms: 100, key }));
    lead(&mut kit);
    assert_eq!(left(&kit, &kept), 10);
    kit.tick(100);
    token(write(&mut kit, "n/new", b"1"));
}

#[test]
fn a_batch_that_does_not_fit_such_a_namespace_writes_nothing() {
    let mut kit = kit_for(100, Level::NEWEST);
    set(&mut kit, "n", 3, OnFull::Refuse);
    write_all(&mut kit, &keys("n/", 2));
    let both = apply_batch(&mut kit, "{t}", [put("n/{t}a", b"1"), put("n/{t}b", b"1")]);
    assert!(matches!(both, Applied::Done(Outcome::Refused { code: Code::StateFull, .. })));
    assert_eq!(kit.machine.status().cache_entries, 2);
    assert_eq!(apply_batch(&mut kit, "{t}", [put("n/{t}a", b"1"), put("{t}b", b"1")]), done(0));
}

#[test]
fn a_client_that_does_not_know_the_policy_does_not_undo_it() {
    let mut kit = kit_for(100, Level::NEWEST);
    let listed = |kit: &Kit| {
        let (kind, asked) =
            body(CacheNeverEvicting::KIND, |b| CacheNeverEvicting { reserved: 0 }.encode(b));
        let View::Answer { body, .. } = kit.machine.ask(kind, &asked) else { panic!("no list") };
        read_rows(CachePolicies::decode(&body).unwrap().rows).unwrap().len()
    };
    set(&mut kit, "n", 10, OnFull::Refuse);
    kit.ask(Policy { bytes_max: SMALL, ttl_ms: 5, ..Policy::DEFAULT }.request(CALL, b"n"));
    assert_eq!(listed(&kit), 1);
    set(&mut kit, "n", 10, OnFull::Evict);
    assert_eq!(listed(&kit), 0);
}

#[test]
fn auto_needs_a_budget_and_lasts_until_another_policy_is_named() {
    let mut kit = kit_for(100, Level::NEWEST);
    let is_auto = |kit: &Kit| {
        let (kind, asked) =
            body(CacheAutoEvicting::KIND, |b| CacheAutoEvicting { reserved: 0 }.encode(b));
        let View::Answer { body, .. } = kit.machine.ask(kind, &asked) else { panic!("no list") };
        !read_rows(CachePolicies::decode(&body).unwrap().rows).unwrap().is_empty()
    };
    assert_eq!(kit.ask(Policy::DEFAULT.request_auto(CALL, b"n")), refused(Code::BudgetUnfit));

    let policy = Policy { bytes_max: 10 * SMALL, ..Policy::DEFAULT };
    kit.ask(policy.request_auto(CALL, b"n"));
    kit.ask(Policy { ttl_ms: 5, ..policy }.request(CALL, b"n"));
    restart(&mut kit);
    assert!(is_auto(&kit));

    kit.ask(Policy { eviction: Eviction::Lru, ..policy }.request(CALL, b"n"));
    assert!(!is_auto(&kit));

    for on_full in [OnFull::Evict, OnFull::Refuse] {
        kit.ask(policy.request_auto(CALL, b"n"));
        assert!(is_auto(&kit));
        set(&mut kit, "n", 10, on_full);
        assert!(!is_auto(&kit), "{on_full:?}");
    }
}

#[test]
fn a_key_that_was_chosen_before_its_namespace_forbade_eviction_stays() {
    let mut kit = kit_for(100, Level::NEWEST);
    let all = keys("n/", 100);
    write_all(&mut kit, &all);
    let mut choice = EvictionRound { victims: vec![0; 8], ..EvictionRound::default() };
    kit.machine.choose_victims(|_| false, &mut choice);
    assert!(choice.victims.len() > 8);
    set(&mut kit, "n", 50, OnFull::Refuse);
    kit.apply(kind::EVICT, &choice.victims);
    write_all(&mut kit, &keys("other", 100));
    lead(&mut kit);
    assert_eq!(left(&kit, &all), 100);
    assert!(kit.machine.status().cache_entries <= 112, "the common pool makes up for the excess");
}

#[test]
fn a_budget_covers_older_keys_across_rounds_restarts_and_writes() {
    let mut kit = kit_for(12_000, Level::NEWEST);
    let (own, other) = (keys("n/", 5_000), keys("o/", 5_000));
    let mixed: Vec<String> =
        own.iter().zip(&other).flat_map(|(a, b)| [a.clone(), b.clone()]).collect();
    write_all(&mut kit, &mixed);
    set(&mut kit, "n", 5_000, OnFull::Refuse);
    round(&mut kit, &BTreeSet::new(), false);
    restart(&mut kit);
    kit.machine.begin_leading();
    // Simulate a lost `ADOPT` entry: let the leader choose existing keys to charge to the
    // namespace's budget, and discard its choice. A later round must choose those keys again.
    kit.machine.choose_adopted(&mut Vec::new());
    write_all(&mut kit, &own[..1]);
    lead(&mut kit);
    assert_eq!((left(&kit, &own), left(&kit, &other)), (5_000, 5_000));
    assert_eq!(write(&mut kit, "n/new", b"1"), refused(Code::StateFull));
    set(&mut kit, "n", 1_000, OnFull::Evict);
    lead(&mut kit);
    assert!(left(&kit, &own) <= 1_000 && left(&kit, &other) == 5_000);
}

#[test]
fn a_shard_with_as_many_keys_as_it_can_number_refuses_new_ones() {
    let mut kit = kit_for(100, Level::NEWEST);
    kit.machine.cache.limit_entries(3);
    write_all(&mut kit, &keys("k", 2));
    let both = apply_batch(&mut kit, "{t}", [put("{t}a", b"1"), put("{t}b", b"1")]);
    assert!(matches!(both, Applied::Done(Outcome::Refused { code: Code::StateFull, .. })));
    token(write(&mut kit, "k2", b"1"));
    assert_eq!(write(&mut kit, "k3", b"1"), refused(Code::StateFull));
    token(write(&mut kit, "k0", &[0; 500]));
}
