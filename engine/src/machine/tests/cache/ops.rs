//! Tests of `CacheApply`, which applies a list of cache operations, and of `CacheFetch`, which
//! reads entries with their TTLs.

use super::eviction::lead;
use crate::entry::kind;
use crate::level::Level;
use crate::machine::tests::kit::*;
use crate::machine::{Applied, Machine, MachineConfig, Outcome, Slice, View, range_payload};
use wire::cache::namespaces::{Policy, read_rows};
use wire::cache::ops::{self, Failure, Keyed, NO_EXPIRY, Op, Ttl, TtlWhen, When};
use wire::cache::{put_key, redis};
use wire::limits::{APPLY_OPS_MAX, APPLY_TTL_MS_MAX, VALUE_BYTES_MAX};
use wire::message::*;
use wire::{Call, Code};

const MIB: u64 = 1 << 20;
const FULL: ops::Outcome = Err(Failure::Full);
const CONFLICT: ops::Outcome = Err(Failure::Conflict);

type Group<'a> = &'a [(&'a str, Op<&'a [u8]>)];

/// Creates a test kit for shard 0 of a cluster that was bootstrapped with `shards` shards.
pub fn shard_of(shards: u32, cache_bytes_max: u64) -> Kit {
    shard_at(Level::NEWEST, shards, cache_bytes_max)
}

fn shard_at(level: Level, shards: u32, cache_bytes_max: u64) -> Kit {
    let mut kit = Kit::at(level, MachineConfig { cache_bytes_max, ..CONFIG });
    kit.apply(kind::SHARD_RANGE, &range_payload(0, shards));
    kit.open(1);
    kit
}

fn kit() -> Kit {
    shard_of(1, MIB)
}

pub fn set(value: &[u8]) -> Op<&[u8]> {
    Op::Put(value, Ttl::None, When::Always)
}

pub fn encoded(groups: &[Group<'_>]) -> Vec<u8> {
    let mut list = Vec::new();
    for (at, (key, op)) in groups.iter().flat_map(|group| group.iter().enumerate()) {
        Keyed { joins: at > 0, key: key.as_bytes(), op: *op }.write(&mut list);
    }
    list
}

pub fn results(applied: Applied) -> Vec<ops::Outcome> {
    let Applied::Done(Outcome::Receipts(rows)) = applied else { panic!("no results: {applied:?}") };
    rows.iter().map(|row| ops::from_receipt(row).unwrap()).collect()
}

fn send(kit: &mut Kit, groups: &[Group<'_>]) -> Applied {
    kit.answered_below = kit.sequences.get(&1).copied().unwrap_or(0);
    let name = groups[0][0].0.as_bytes();
    kit.ask(CacheApply { call: Call::NONE, name, ops: &encoded(groups) })
}

fn apply(kit: &mut Kit, groups: &[Group<'_>]) -> Vec<ops::Outcome> {
    results(send(kit, groups))
}

/// Fetches `keys`, and returns the version, the remaining TTL and the value of each entry.
pub fn fetch(kit: &Kit, keys: &[&str]) -> Result<Vec<(u64, u64, Vec<u8>)>, Code> {
    let (key, mut more) = (keys[0].as_bytes(), Vec::new());
    keys[1..].iter().for_each(|key| put_key(&mut more, key.as_bytes()));
    let (kind, body) = body(CacheFetch::KIND, |out| CacheFetch { key, more: &more }.encode(out));
    match kit.machine.ask(kind, &body) {
        View::Fetched { entries, .. } => {
            Ok(entries.iter().map(|it| (it.version, it.left_ms, it.value.to_vec())).collect())
        }
        View::Refused(code) => Err(code),
        other => panic!("no entries: {other:?}"),
    }
}

pub fn value(kit: &Kit, key: &str) -> Option<Vec<u8>> {
    kit.get(key.as_bytes()).map(|(_, value)| value)
}

fn policy(kit: &Kit, namespace: &str) -> Option<Policy> {
    let (kind, body) =
        body(CacheNamespaces::KIND, |out| CacheNamespaces { reserved: 0 }.encode(out));
    let View::Answer { body, .. } = kit.machine.ask(kind, &body) else { panic!("no listing") };
    let rows = read_rows(CachePolicies::decode(&body).unwrap().rows).unwrap();
    rows.iter().find(|row| row.name == namespace.as_bytes()).map(|row| row.policy)
}

pub fn restart(kit: &mut Kit) {
    kit.machine = Machine::restore(kit.machine.config, &kit.snapshot()).unwrap();
}

#[test]
fn a_failed_check_undoes_its_group_and_no_other() {
    let mut kit = kit();
    let version = token(kit.put(1, "a", b"old"));
    let stale: Group<'_> = &[("b", set(b"lost")), ("a", Op::Check(version + 1))];
    let exists: Group<'_> = &[("a", Op::Check(0)), ("b", set(b"lost"))];
    let current: Group<'_> = &[("a", set(b"new")), ("a", Op::Check(version)), ("b", Op::Check(0))];
    let overtaken: Group<'_> = &[("a", Op::Check(version))];
    assert_eq!(
        apply(&mut kit, &[stale, exists, current, overtaken]),
        [CONFLICT, CONFLICT, CONFLICT, CONFLICT, Ok(1), Ok(0), Ok(0), CONFLICT]
    );
    assert_eq!([value(&kit, "a"), value(&kit, "b")], [Some(b"new".into()), None]);
}

#[test]
fn a_key_that_was_written_and_removed_is_not_absent_since_an_earlier_mark() {
    let mut kit = kit();
    let check = |kit: &mut Kit, key, mark| apply(kit, &[&[(key, Op::AbsentSince(mark))]])[0];
    let untracked = kit.machine.mark();
    assert_eq!(check(&mut kit, "a", untracked), CONFLICT, "earlier removals are unknown");
    token(kit.put(1, "older", b"1"));
    let mark = kit.machine.mark();
    assert_eq!(check(&mut kit, "a", mark), Ok(0));
    let brief = Op::Put(&b"1"[..], Ttl::Ms(5), When::Always);
    apply(&mut kit, &[&[("a", set(b"1"))], &[("brief", brief)], &[("older", Op::Delete)]]);
    let present = kit.machine.mark();
    assert_eq!(check(&mut kit, "a", present), CONFLICT);
    apply(&mut kit, &[&[("a", Op::Delete)]]);
    kit.tick(1_000);
    restart(&mut kit);
    let checks = ["a", "brief", "other"].map(|key| check(&mut kit, key, mark));
    assert_eq!(checks, [CONFLICT, CONFLICT, Ok(0)]);
    let later = kit.machine.mark();
    assert_eq!(["a", "brief"].map(|key| check(&mut kit, key, later)), [Ok(0), Ok(0)]);
}

#[test]
fn a_failed_operation_leaves_the_rest_of_its_group_in_effect() {
    let mut kit = shard_of(1, 8 * MIB);
    let large = vec![b'1'; VALUE_BYTES_MAX];
    token(kit.put(1, "large", &large));
    let group: Group<'_> = &[
        ("n", Op::Add(i64::MAX)),
        ("n", Op::Add(1)),
        ("large", Op::Add(1)),
        ("large", Op::Append(b"1")),
        ("n", Op::Add(-7)),
    ];
    let (failures, sum) =
        ([Failure::Overflow, Failure::NotInteger, Failure::TooLarge], i64::MAX - 7);
    let got = apply(&mut kit, &[group]);
    assert_eq!((&got[1..4], got[4]), (&failures.map(Err)[..], Ok(sum as u64)));
    assert_eq!(
        [value(&kit, "n"), value(&kit, "large")],
        [Some(sum.to_string().into()), Some(large)]
    );
}

#[test]
fn a_group_writes_each_key_once_and_only_if_it_changed() {
    let mut kit = kit();
    let version = token(kit.put(1, "same", b"v"));
    let group: Group<'_> = &[
        ("k", set(b"1")),
        ("k", Op::Append(b"2")),
        ("k", Op::Add(1)),
        ("same", Op::Put(b"w", Ttl::None, When::Absent)),
        ("same", Op::Persist),
        ("gone", set(b"v")),
        ("gone", Op::Delete),
    ];
    assert_eq!(apply(&mut kit, &[group]), [1, 2, 13, 0, 0, 1, 1].map(Ok));
    let entries = [(version + 1, NO_EXPIRY, "13"), (version, NO_EXPIRY, "v"), (0, 0, "")];
    let entries = entries.map(|(version, left_ms, value)| (version, left_ms, value.into()));
    assert_eq!(fetch(&kit, &["k", "same", "gone"]), Ok(entries.into()));
    assert_eq!(kit.machine.mark(), version + 1);
}

#[test]
fn a_key_is_a_lock_until_its_ttl_ends_which_later_writes_can_keep() {
    let mut kit = kit();
    let lock = |token| Op::Put(token, Ttl::Ms(500), When::Absent);
    assert_eq!(apply(&mut kit, &[&[("l", lock(&b"1"[..]))], &[("l", lock(b"2"))]]), [Ok(1), Ok(0)]);
    kit.pass(200);
    let keeps = [Op::Add(1), Op::Append(&b"0"[..]), Op::Put(b"3", Ttl::Keep, When::Present)];
    for op in keeps {
        assert_eq!(apply(&mut kit, &[&[("l", op)], &[("l", Op::Ttl)]])[1], Ok(300), "{op:?}");
    }
    kit.pass(299);
    assert_eq!(apply(&mut kit, &[&[("l", lock(b"4")), ("l", Op::Ttl)]]), [Ok(0), Ok(1)]);
    kit.pass(1);
    assert_eq!(apply(&mut kit, &[&[("l", Op::Check(0)), ("l", lock(b"5"))]]), [Ok(0), Ok(1)]);
}

#[test]
fn a_ttl_of_100_years_survives_a_restart_and_an_outage_and_then_ends() {
    let mut kit = kit();
    kit.ask(Policy { ttl_ms: 100, ..Policy::DEFAULT }.request(Call::NONE, b"n"));
    let longest = Op::Expire(APPLY_TTL_MS_MAX, TtlWhen::ALWAYS);
    apply(&mut kit, &[&[("n/k", set(b"v")), ("n/k", longest), ("n/endless", set(b"v"))]]);
    restart(&mut kit);
    kit.apply(kind::OUTAGE, &at(APPLY_TTL_MS_MAX - 1_000).0.to_le_bytes());
    let left = |kit: &Kit| {
        Vec::from_iter(fetch(kit, &["n/k", "n/endless"]).unwrap().iter().map(|it| it.1))
    };
    assert_eq!(left(&kit), [1_000, NO_EXPIRY], "the namespace's default TTL does not apply");
    kit.tick(1_000);
    assert_eq!(left(&kit), [0, NO_EXPIRY]);
}

#[test]
fn a_retry_gets_the_remembered_results_also_after_a_restart() {
    let mut kit = kit();
    let groups: [Group<'_>; 2] = [&[("n", Op::Add(5)), ("n", Op::Add(-9))], &[("n", Op::Check(0))]];
    let first = apply(&mut kit, &groups);
    assert_eq!(first, [Ok(5), Ok(-4_i64 as u64), CONFLICT]);
    restart(&mut kit);
    kit.sequences.insert(1, 0);
    assert_eq!((apply(&mut kit, &groups), value(&kit, "n")), (first, Some(b"-4".into())));
}

#[test]
fn an_invalid_list_has_no_effect() {
    let mut kit = shard_of(1, 8 * MIB);
    let most = encoded(&[&[("k", Op::Add(1)); APPLY_OPS_MAX]]);
    let too_many = encoded(&[&[("k", Op::Add(1)); APPLY_OPS_MAX + 1]]);
    let too_large = encoded(&[&[("k", set(&vec![0; VALUE_BYTES_MAX])), ("l", set(&[0; 768]))]]);
    for ops in [&[][..], &most[..most.len() - 1], &too_many, &too_large] {
        assert_eq!(
            kit.ask(CacheApply { call: Call::NONE, name: b"k", ops }),
            refused(Code::BadMessage)
        );
    }
    assert_eq!(value(&kit, "k"), None);
    let applied = kit.ask(CacheApply { call: Call::NONE, name: b"k", ops: &most });
    assert_eq!(results(applied).last(), Some(&Ok(APPLY_OPS_MAX as u64)));
    assert_eq!(fetch(&kit, &["k"; APPLY_OPS_MAX]).map(|all| all.len()), Ok(APPLY_OPS_MAX));
    assert_eq!(fetch(&kit, &["k"; APPLY_OPS_MAX + 1]), Err(Code::BadMessage));
    assert_eq!(fetch(&kit, &["k", ""]), Err(Code::BadMessage));
}

#[test]
fn a_shard_that_was_never_split_refuses_the_keys_of_other_shards() {
    let mut kit = shard_of(3, MIB);
    let key_in = |shard| {
        (0..).map(|n| format!("k{n}")).find(|key| wire::name::shard(key.as_bytes(), 3) == shard)
    };
    let (own, foreign) = (&*key_in(0).unwrap(), &*key_in(1).unwrap());
    assert_eq!(
        send(&mut kit, &[&[(own, set(b"v"))], &[(foreign, set(b"v"))]]),
        refused(Code::BatchApart)
    );
    assert_eq!(
        (fetch(&kit, &[own, foreign]), kit.machine.status().cache_entries),
        (Err(Code::BatchApart), 0)
    );
    assert_eq!(apply(&mut kit, &[&[(own, set(b"v"))]]), [Ok(1)]);
}

#[test]
fn a_shard_is_busy_until_it_knows_its_range() {
    let mut kit = Kit::open_to(1);
    assert_eq!(send(&mut kit, &[&[("k", set(b"v"))]]), refused(Code::Busy));
    assert_eq!(fetch(&kit, &["k"]), Err(Code::Busy));
    kit.apply(kind::SHARD_RANGE, &range_payload(0, 1));
    kit.sequences.insert(1, 0);
    assert_eq!(apply(&mut kit, &[&[("k", set(b"v"))]]), [Ok(1)]);
}

#[test]
fn a_list_waits_for_the_owner_of_any_of_its_keys_and_not_for_that_of_its_name() {
    let (mut kit, call, key) = (kit(), Call::NONE, &b"n/owned"[..]);
    kit.ask(Policy { sharing: NearCacheMode::WriteBack, ..Policy::DEFAULT }.request(call, b"n"));
    token(kit.ask(CacheOwn {
        call,
        agent: [9; 16],
        version: 0,
        expect: Expect::Any,
        key,
        value: b"v",
    }));
    assert_eq!(
        send(&mut kit, &[&[("k", set(b"v"))], &[("n/owned", Op::Length)]]),
        refused(Code::Busy)
    );
    assert_eq!((fetch(&kit, &["k", "n/owned"]), value(&kit, "k")), (Err(Code::Busy), None));
    let ops = &encoded(&[&[("k", set(b"v"))]]);
    assert_eq!(results(kit.ask(CacheApply { call, name: key, ops })), [Ok(1)]);
}

#[test]
fn a_read_ends_before_the_entry_that_does_not_fit() {
    let mut kit = shard_of(1, 8 * MIB);
    for (key, bytes) in [("whole", VALUE_BYTES_MAX), ("half", VALUE_BYTES_MAX / 2), ("small", 1)] {
        assert_eq!(apply(&mut kit, &[&[(key, set(&vec![0; bytes]))]]), [Ok(1)]);
    }
    let count = |keys: &[&str]| fetch(&kit, keys).unwrap().len();
    assert_eq!([count(&["whole", "small"]), count(&["half", "small", "half", "small"])], [1, 2]);
}

#[test]
fn databases_take_what_is_unclaimed_in_the_order_in_which_they_grow() {
    let mut kit = kit();
    assert_eq!(apply(&mut kit, &[&[("redis0/first", set(b"v"))]]), [Ok(1)]);
    let counts = [1, 0].map(|database| {
        let fits = |n: &u32| {
            apply(&mut kit, &[&[(&format!("redis{database}/{n}"), set(&[0; 10_000]))]]) == [Ok(1)]
        };
        (0..).take_while(fits).count()
    });
    assert_eq!(counts, [77, 10], "of the 101 that fill the cache");
}

#[test]
fn a_shortage_fails_only_the_groups_that_add_data_and_survives_a_snapshot() {
    let mut kit = kit();
    apply(&mut kit, &[&[("a", set(b"v")), ("b", set(b"v"))]]);
    kit.apply(kind::SHORTAGE, &[crate::budget::node::Shortage::DATA.0]);
    let mut kit = kit.seeded();
    let groups: [Group<'_>; 3] = [&[("c", set(b"v"))], &[("a", Op::Delete)], &[("b", set(b"w"))]];
    assert_eq!(apply(&mut kit, &groups), [FULL, Ok(1), Ok(1)]);
    kit.apply(kind::SHORTAGE, &[0]);
    assert_eq!(apply(&mut kit, &groups[..1]), [Ok(1)]);
}

#[test]
fn below_level_20_every_database_gets_a_budget_at_its_first_write() {
    let mut kit = shard_at(Level::REDIS, 1, MIB);
    apply(
        &mut kit,
        &[&[("redis0/k", Op::Delete), ("redis0/k", Op::Ttl), ("redis16/k", set(b"v"))]],
    );
    assert_eq!([policy(&kit, "redis0"), policy(&kit, "redis16")], [None, None]);
    let mut parts = Vec::new();
    for database in (0..redis::DATABASES).rev() {
        assert_eq!(apply(&mut kit, &[&[(&format!("redis{database}/k"), set(b"v"))]]), [Ok(1)]);
        parts.push(MIB / policy(&kit, &format!("redis{database}")).unwrap().bytes_max);
    }
    assert_eq!((&parts[..5], &parts[5..]), (&[2, 8, 16, 32, 64][..], &[128; 11][..]));
}

#[test]
fn a_database_keeps_an_operators_policy_and_refuses_writes_if_no_budget_is_left() {
    let (mut kit, call) = (shard_at(Level::REDIS, 1, MIB), Call::NONE);
    let own = Policy { bytes_max: MIB / 4 * 3, ..Policy::DEFAULT };
    let unbudgeted = Policy { sharing: NearCacheMode::Uncopied, ..Policy::DEFAULT };
    assert_eq!(kit.ask(own.request(call, b"redis0")), done(0));
    assert_eq!(kit.ask(unbudgeted.request(call, b"redis1")), done(0));
    let groups: [Group<'_>; 3] =
        [&[("redis0/k", set(b"v"))], &[("redis1/k", set(b"v"))], &[("redis2/k", set(b"v"))]];
    assert_eq!(apply(&mut kit, &groups), [Ok(1), Ok(1), FULL]);
    let rest = Policy { bytes_max: MIB / 8, ..unbudgeted };
    assert_eq!(
        ["redis0", "redis1", "redis2"].map(|it| policy(&kit, it)),
        [Some(own), Some(rest), None]
    );
}

#[test]
fn the_writes_of_a_group_to_several_databases_must_fit_together() {
    let large = &[0; 300_000][..];
    let both: Group<'_> = &[("redis0/k", set(large)), ("redis1/k", set(large))];

    let mut kit = shard_at(Level::JOINT_GROWTH, 1, MIB / 3 * 2);
    assert_eq!(apply(&mut kit, &[both, &both[1..]]), [FULL, FULL, Ok(1)]);

    let mut older = shard_at(Level::SUBSCRIPTIONS, 1, MIB / 3 * 2);
    assert_eq!(apply(&mut older, &[both]), [Ok(1), Ok(1)]);
}

#[test]
fn a_group_may_use_the_room_of_the_keys_that_it_deletes_in_the_same_database() {
    let large = set(&[0; 300_000]);
    let rename: Group<'_> = &[("redis0/b", large), ("redis0/a", Op::Delete)];
    let double: Group<'_> = &[("redis0/b", Op::Delete), ("redis0/c", large), ("redis0/d", large)];
    let across: Group<'_> = &[("redis0/b", Op::Delete), ("redis1/b", large)];

    let mut kit = shard_at(Level::NET_GROWTH, 1, MIB / 3 * 2);
    assert_eq!(apply(&mut kit, &[&[("redis0/a", large)], rename]), [Ok(1); 3]);
    assert_eq!(apply(&mut kit, &[double, across]), [FULL; 5]);

    let mut older = shard_at(Level::SUBSCRIPTIONS, 1, MIB / 3 * 2);
    assert_eq!(apply(&mut older, &[&[("redis0/a", large)], rename]), [Ok(1), FULL, FULL]);
}

#[test]
fn a_full_database_refuses_whole_groups_and_evicts_nothing() {
    let (mut kit, large) = (shard_of(1, MIB / 3 * 2), &[0; 100_000][..]);
    token(kit.put(1, "redis0/older", b"v"));
    for key in ["redis0/1", "redis0/2", "redis0/3"] {
        assert_eq!(apply(&mut kit, &[&[(key, set(large))]]), [Ok(1)]);
    }
    let (both, one): (Group<'_>, Group<'_>) =
        (&[("redis0/4", set(large)), ("redis0/5", set(large))], &[("redis0/6", set(large))]);
    assert_eq!(apply(&mut kit, &[both, one, &both[..1]]), [FULL, FULL, Ok(1), FULL]);
    for other in 0..20 {
        apply(&mut kit, &[&[(&format!("other{other}"), set(large))]]);
        lead(&mut kit);
    }
    assert!(kit.machine.status().evictions > 10);
    let kept = ["older", "1", "2", "3", "4", "6"]
        .map(|key| value(&kit, &format!("redis0/{key}")).is_some());
    assert_eq!(kept, [true, true, true, true, false, true]);
    assert_eq!(apply(&mut kit, &[&[("redis0/1", Op::Delete)], &both[..1]]), [Ok(1), Ok(1)]);
}

#[test]
fn a_snapshot_in_progress_shows_none_of_a_later_list() {
    let mut kit = kit();
    kit.ask(Policy { ttl_ms: 100, ..Policy::DEFAULT }.request(Call::NONE, b"redis0"));
    apply(&mut kit, &[&[("a", set(b"1")), ("b", set(b"2")), ("c", set(b"3"))]]);
    let (before, mut bytes) = (kit.snapshot(), Vec::new());
    kit.machine.snapshot_begin(&mut bytes);
    let expire = Op::Expire(5, TtlWhen::ALWAYS);
    let group: Group<'_> =
        &[("a", Op::Delete), ("b", Op::Append(b"x")), ("c", expire), ("redis0/d", set(b"4"))];
    assert_eq!(apply(&mut kit, &[group]), [1, 2, 1, 1].map(Ok));
    kit.machine.snapshot_slice(Slice::WHOLE, &mut bytes);
    assert_eq!(kit.sorted(&bytes), before);
}
