//! Tests of namespace policies.

use super::eviction::{kit_for, lead};
use crate::level::Level;
use crate::machine::tests::batch::{apply_batch, kit, put};
use crate::machine::tests::kit::*;
use crate::machine::{Applied, Machine, Outcome};
use wire::cache::namespaces::Policy;
use wire::limits::VALUE_BYTES_MAX;
use wire::message::{CacheAppend, CacheTouch, Eviction, OnFull};
use wire::{Call, Code};

fn budget(kit: &mut Kit, name: &str, bytes_max: u64) -> Applied {
    kit.ask(Policy { bytes_max, ..Policy::DEFAULT }.request(Call::NONE, name.as_bytes()))
}

/// A state machine with a cache budget of about 8 MiB.
fn large(level: Level) -> Kit {
    kit_for(74_898, level)
}

#[test]
fn a_namespace_with_a_budget_makes_room_among_its_own_entries_also_after_a_restore() {
    // The puts below overflow the budget of namespace "n", so some of its keys are evicted. Below
    // feature level 14, the budget covers only keys written after it was set, so "n/before"
    // survives only at the older level.
    for (level, is_older_there) in [(Level::BACKLOG_BUDGETS, true), (Level::NEWEST, false)] {
        let mut kit = large(level);
        token(kit.put(1, "other", b"v"));
        token(kit.put(1, "n/before", b"v"));
        assert_eq!(budget(&mut kit, "n", 250), done(0));
        token(kit.put(1, "n/1", b"v"));
        token(kit.put(1, "n/2", b"v"));
        kit.machine = Machine::restore(kit.machine.config, &kit.snapshot()).unwrap();
        token(kit.put(1, "n/3", b"v"));
        ["n/2", "n/3"].iter().for_each(|key| assert!(kit.get(key.as_bytes()).is_some()));
        lead(&mut kit);
        let are_there =
            ["other", "n/before", "n/1", "n/2", "n/3"].map(|key| kit.get(key.as_bytes()).is_some());
        assert_eq!(are_there, [true, is_older_there, false, true, true]);
    }
}

#[test]
fn an_impossible_budget_is_refused() {
    let mut kit = kit();
    assert_eq!(budget(&mut kit, "n", CONFIG.cache_bytes_max), refused(Code::BudgetUnfit));
    assert_eq!(budget(&mut kit, "n/", 1_000), refused(Code::BadMessage));
    let lru = Policy { eviction: Eviction::Lru, ..Policy::DEFAULT };
    assert_eq!(kit.ask(lru.request(Call::NONE, b"n")), refused(Code::BudgetUnfit));
    assert_eq!(budget(&mut kit, "n", 1_000), done(0));
    assert_eq!(budget(&mut kit, "n", 0), refused(Code::BudgetUnfit));
}

#[test]
fn from_level_24_a_request_that_allows_eviction_removes_a_budget_and_keeps_the_keys() {
    let removal = Policy::DEFAULT.request_with(OnFull::Evict, Call::NONE, b"n");
    let outcomes = [(Level::SUBSCRIPTIONS, refused(Code::BudgetUnfit)), (Level::NEWEST, done(0))];

    for (level, outcome) in outcomes {
        let mut kit = large(level);
        assert_eq!(budget(&mut kit, "n", 100_000), done(0));
        token(kit.put(1, "n/key", b"value"));

        assert_eq!(kit.ask(removal), outcome);
        lead(&mut kit);
        assert_eq!(kit.machine.pinned()[0] == 0, level == Level::NEWEST, "the reservation");
        assert!(kit.get(b"n/key").is_some());
    }
}

#[test]
fn below_level_14_a_budget_that_is_lowered_is_not_made_good_in_one_entry() {
    let mut kit = large(Level::BACKLOG_BUDGETS);
    (0..80).for_each(|n| _ = token(kit.put(1, &format!("k{n:02}"), &[0; 100_000])));
    assert_eq!(budget(&mut kit, "n", 7_340_000), done(0));
    assert_eq!(kit.machine.status().evictions, 11, "a megabyte");
    token(kit.put(1, "new", &[0; 100_000]));
    assert_eq!(kit.machine.status().evictions, 12, "a write makes up for itself");
    (0..20).for_each(|n| _ = token(kit.put(1, &format!("n/{n}"), &[0; 100_000])));
    assert!(kit.machine.needs_eviction(), "the leader names the rest");
}

#[test]
fn touching_an_entry_larger_than_its_new_budget_is_refused() {
    let mut kit = kit();
    token(kit.put(1, "n/{t}big", &[0; 500]));
    budget(&mut kit, "n", 250);
    let touch = CacheTouch { call: Call::NONE, ttl_ms: 0, key: b"n/{t}big" };
    assert_eq!(kit.ask(touch), refused(Code::OverBudget));
    let batch = apply_batch(&mut kit, "{t}", [touch.into()]);
    assert!(matches!(batch, Applied::Done(Outcome::Refused { code: Code::OverBudget, .. })));
    assert!(kit.get(b"n/{t}big").is_some());
}

#[test]
fn each_write_of_a_batch_counts_against_its_own_budget() {
    let mut kit = kit();
    budget(&mut kit, "n", 250);
    assert_eq!(
        apply_batch(&mut kit, "{t}", [put("big/{t}", &[0; 500]), put("n/{t}", b"v")]),
        done(0)
    );
}

#[test]
fn an_entry_without_a_ttl_gets_the_namespace_default() {
    let mut kit = kit();
    kit.ask(Policy { ttl_ms: 100, ..Policy::DEFAULT }.request(Call::NONE, b"n"));
    token(kit.put(1, "n/plain", b"v"));
    token(kit.put_if(1, "n/own", b"v", 500, (0, 0)));
    kit.tick(99);
    assert!(kit.get(b"n/plain").is_some());
    kit.tick(1);
    assert!(kit.get(b"n/plain").is_none() && kit.get(b"n/own").is_some());
}

#[test]
fn appends_stop_at_the_value_size_limit() {
    let (mut kit, call, key) = (large(Level::NEWEST), Call::NONE, &b"k"[..]);
    token(kit.ask(CacheAppend { call, key, value: b"one" }));
    let version = token(kit.ask(CacheAppend { call, key, value: b" two" }));
    let much = CacheAppend { call, key, value: &vec![0; VALUE_BYTES_MAX - 6] };
    assert_eq!(kit.ask(much), refused(Code::TooLarge));
    assert_eq!(kit.get(key), Some((version, b"one two".to_vec())));
}
