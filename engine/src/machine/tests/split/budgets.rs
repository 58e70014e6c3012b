//! Tests of how cache budgets and a shard's limits change when the shard splits or gets new
//! settings.

use super::*;
use crate::budget::Grant;
use crate::budget::accounts::{Account, Limits};
use crate::machine::tests::cache::eviction::lead;
use crate::machine::{MachineConfig, ShardSettings, Times};
use wire::Code;
use wire::cache::namespaces::{Policy, read_rows};
use wire::cluster::Measure;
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

/// Gives the namespace `n` an allowance.
fn allow(kit: &mut Kit, measure: Measure, allowance: u64) {
    let grant = Grant {
        term: 1,
        after: kit.machine.budget_version(),
        limits: kit.machine.resource_limits(),
        allowances: Limits::from([(Account::new(b"n", measure), allowance)]),
    };
    kit.apply(kind::BUDGET, &grant.encode());
}

/// The sums of the use and of the allowances of the namespace `n`.
fn sums(halves: &[Kit; 2], measure: Measure) -> [u64; 2] {
    let balances = halves.each_ref().map(|it| it.machine.balance(b"n", measure).unwrap());
    [balances.iter().map(|it| it.used).sum(), balances.iter().map(|it| it.limit().unwrap()).sum()]
}

#[test]
fn the_halves_of_a_split_take_only_their_parents_allowance_of_messages() {
    let fill_queue = |kit: &mut Kit, shard| {
        let queue = name_in(shard, "n/", 0);
        while kit.push(1, &queue, 0, b"x") != refused(Code::NamespaceFull) {
            kit.answered_below = kit.sequences[&1];
        }
    };

    for messages in [0, 10, 30, 40] {
        let mut kit = whole();
        allow(&mut kit, Measure::QueueMessages, 40);
        for _ in 0..messages {
            token(kit.push(1, &name_in(1, "n/", 0), 0, b"x"));
        }

        let mut halves = kit.halves_in(Phase::Sweeping);
        for (shard, half) in (0..).zip(&mut halves) {
            fill_queue(half, shard);
            *half = half.seeded();
            half.lead_to(Phase::Serving);
            fill_queue(half, shard);
        }
        assert_eq!(sums(&halves, Measure::QueueMessages), [40, 40], "{messages} before");
    }
}

#[test]
fn the_halves_of_a_split_take_only_their_parents_allowance_of_the_cache() {
    const TOTAL: u64 = MIB / 2;
    let tagged = |shard| format!("n/{{{}}}", name_in(shard, "t", 0));

    // Foreign keys that expire must not leave their room to both halves either.
    for ttl_ms in [0, 1_000] {
        let mut kit = whole();
        assert_eq!(never_evict(&mut kit, 0), done(0));
        allow(&mut kit, Measure::CacheBytes, TOTAL);
        for key in (0..30).map(|number| format!("{}old{number}", tagged(1))) {
            token(kit.put_if(1, &key, &[0; 10_000], ttl_ms, (0, 0)));
        }

        let mut halves = kit.halves_in(Phase::Sweeping);
        for (shard, half) in (0..).zip(&mut halves) {
            half.tick(2_000);
            fill(half, &format!("{}during", tagged(shard)));
            half.lead_to(Phase::Serving);
            fill(half, &format!("{}after", tagged(shard)));
        }

        let [used, allowed] = sums(&halves, Measure::CacheBytes);
        assert!((TOTAL - 1..=TOTAL).contains(&allowed), "{allowed} with a TTL of {ttl_ms}");
        assert!((TOTAL - 25_000..=TOTAL).contains(&used), "{used} with a TTL of {ttl_ms}");
    }
}

#[test]
fn a_restore_into_more_shards_evicts_no_key_of_a_hash_tag() {
    let (mut kit, tagged) = (whole(), format!("{{{}}}", name_in(1, "t", 0)));
    for number in 0..70 {
        kit.answered_below = kit.sequences.get(&1).copied().unwrap_or(0);
        token(kit.put(1, &format!("{tagged}{number}"), &[0; 10_000]));
    }

    let times = Times { taken_us: 1, now_us: 2 };
    let halved = MachineConfig { cache_bytes_max: MIB / 2, ..CONFIG };
    let mut machine = Machine::from_backup(CONFIG, halved, times, &kit.snapshot()).unwrap();
    machine.become_shard(WHOLE, Range { shard: 1, modulus: 2 }).unwrap();

    assert!(machine.status().cache_bytes > machine.cache_bytes_max());
    assert!(!machine.needs_eviction());
}
