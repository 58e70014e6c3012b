//! Tests of how cache budgets and a shard's limits change when the shard splits or gets new
//! settings.

use super::*;
use crate::machine::ShardSettings;
use crate::machine::tests::cache::eviction::lead;
use wire::Code;
use wire::cache::namespaces::{Policy, read_rows};
use wire::message::{CacheNamespaces, CachePolicies, OnFull};

const MIB: u64 = 1 << 20;

fn set(kit: &mut Kit, settings: ShardSettings) {
    kit.apply(kind::SHARD_SETTINGS, &settings.encode());
}

fn set_total(kit: &mut Kit, cache_total_bytes: u64) {
    let version = kit.machine.settings_version() + 1;
    set(kit, ShardSettings { version, cache_total_bytes, ..ShardSettings::default() });
}

fn never_evict(kit: &mut Kit, bytes_max: u64) -> Applied {
    kit.ask(Policy { bytes_max, ..Policy::DEFAULT }.request_with(OnFull::Refuse, Call::NONE, b"n"))
}

/// Writes 10 kB entries whose keys start with `prefix`, until a write is refused or 200 have
/// succeeded. Returns how many were written.
fn fill(kit: &mut Kit, prefix: &str) -> usize {
    let mut is_written = |n: &usize| {
        kit.answered_below = kit.sequences.get(&1).copied().unwrap_or(0);
        let applied = kit.put(1, &format!("{prefix}{n}"), &[0; 10_000]);
        lead(kit);
        applied != refused(Code::StateFull)
    };
    (0..200).take_while(|n| is_written(n)).count()
}

fn count(kit: &Kit, prefix: &str) -> usize {
    (0..200).filter(|n| kit.get(format!("{prefix}{n}").as_bytes()).is_some()).count()
}

fn listed_budget(kit: &Kit) -> u64 {
    let answer = kit.answer(CacheNamespaces { reserved: 0 });
    read_rows(CachePolicies::decode(&answer).unwrap().rows).unwrap()[0].policy.bytes_max
}

#[test]
fn a_split_halves_the_budgets_and_evicts_nothing_that_must_stay() {
    let (mut kit, tagged) = (whole(), format!("n/{{{}}}", name_in(1, "t", 0)));
    assert_eq!(never_evict(&mut kit, MIB / 2), done(0));
    let written = fill(&mut kit, &tagged);
    fill(&mut kit, "k");
    let common = count(&kit, "k");
    let mut halves = kit.halves_in(Phase::Sweeping);
    for half in &mut halves {
        lead(half);
        assert_eq!(
            half.machine.status().cache_entries as usize,
            written + common,
            "it has room for both"
        );
        half.lead_to(Phase::Serving);
        lead(half);
        assert_eq!((half.machine.cache_bytes_max(), listed_budget(half)), (MIB / 2, MIB / 4));
    }
    let [parent, child] = &mut halves;
    assert_eq!((count(parent, &tagged), count(child, &tagged)), (0, written));
    token(child.put(1, &format!("{tagged}small"), b"v"));
    assert_eq!(fill(child, &format!("{tagged}more")), 0, "the tag may hold what it could before");
    assert_eq!(
        parent.machine.demands([0; 3])[crate::budget::CACHE].floor,
        0,
        "the other half can lend all"
    );
}

#[test]
fn the_cache_follows_its_setting_up_and_down() {
    let mut kit = whole();
    set_total(&mut kit, 4 * MIB);
    fill(&mut kit, "k");
    assert_eq!(count(&kit, "k"), 200);
    set_total(&mut kit, MIB / 2);
    lead(&mut kit);
    assert!((40..52).contains(&count(&kit, "k")));
    set(&mut kit, ShardSettings { version: 2, cache_total_bytes: MIB, ..ShardSettings::default() });
    assert_eq!(kit.seeded().machine.cache_bytes_max(), MIB / 2, "that version is not newer");
}

#[test]
fn a_cache_below_its_namespaces_budgets_keeps_their_keys_and_room_for_others() {
    let mut kit = whole();
    assert_eq!(never_evict(&mut kit, MIB / 2), done(0));
    let written = fill(&mut kit, "n/");
    set_total(&mut kit, MIB / 4);
    fill(&mut kit, "k");
    assert!(count(&kit, "n/") == written && count(&kit, "k") > 0);
    assert_eq!(never_evict(&mut kit, MIB / 2 + 1), refused(Code::BudgetUnfit));
    assert_eq!(never_evict(&mut kit, MIB / 2), done(0));
    set_total(&mut kit, MIB);
    token(kit.delete(1, "n/0", (0, 0)));
    assert_eq!(fill(&mut kit, "n/"), written, "it has its budget again");
}

#[test]
fn the_limits_on_locks_queues_and_waiters_follow_their_settings() {
    let mut kit = whole();
    let limits = ShardSettings {
        resp_epoch: Default::default(),
        version: 1,
        cache_total_bytes: 0,
        locks_max: 1,
        queues_max: 1,
        waiters_max: 1,
    };
    set(&mut kit, limits);
    let mut kit = kit.seeded();
    token(kit.acquire(1, "l", EXCLUSIVE, 0, 0));
    assert_eq!(
        [kit.acquire(2, "l", EXCLUSIVE, 9, 0), kit.pop(2, "q", 9, 9)],
        [Applied::Waiting, Applied::Waiting]
    );
    let more = |kit: &mut Kit| {
        [
            kit.acquire(3, "l", EXCLUSIVE, 9, 0),
            kit.pop(3, "q", 9, 9),
            kit.acquire(1, "m", EXCLUSIVE, 0, 0),
            kit.push(1, "r", 0, b"m"),
        ]
    };
    let codes = [Code::WaitersFull, Code::WaitersFull, Code::StateFull, Code::StateFull];
    assert_eq!(more(&mut kit), codes.map(refused));
    set(&mut kit, ShardSettings { version: 2, ..ShardSettings::default() });
    assert!(more(&mut kit).iter().all(|it| !codes.map(refused).contains(it)));
}
