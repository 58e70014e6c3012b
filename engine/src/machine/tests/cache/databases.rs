//! Tests of the requests of a Redis gateway: conditions, ordered calls, epochs, holds and usage.

use super::ops::{encoded, fetch, restart, results, set, shard_of, value};
use crate::budget::accounts::{Account, Limits};
use crate::budget::{CACHE, Grant};
use crate::entry::kind;
use crate::limits::STAGED_LISTS_PER_ENTRY_MAX;
use crate::machine::tests::kit::*;
use crate::machine::{Applied, ShardSettings, View};
use wire::cache::namespaces::{Policy, read_rows};
use wire::cache::ops::{Failure, IfValue, Op, Ttl, When};
use wire::cache::redis::{Epoch, KeyLayout, Phase, Usage};
use wire::cluster::Measure;
use wire::limits::HOLD_IDLE_MS;
use wire::message::*;
use wire::{Call, Code};

const A: &str = "redis0/{t}a";
const B: &str = "redis0/{t}b";
const EXECUTE: CacheExecute<'_> = CacheExecute {
    call: Call::NONE,
    epoch: 0,
    after: 0,
    name: A.as_bytes(),
    ops: &[],
    conditions: &[],
};

fn kit() -> Kit {
    shard_of(1, 1 << 20)
}

fn write(kit: &mut Kit, epoch: Epoch, key: &str, op: Op<&[u8]>) -> Applied {
    kit.ask(CacheExecute { epoch: epoch.0, ops: &encoded(&[&[(key, op)]]), ..EXECUTE })
}

fn step(kit: &mut Kit, hold: u64, step: HoldStep, ops: &[(&str, Op<&[u8]>)]) -> Applied {
    kit.ask(CacheHold {
        call: Call::NONE,
        epoch: 0,
        hold,
        step,
        name: A.as_bytes(),
        ops: &encoded(&[ops]),
    })
}

fn begin(kit: &mut Kit) -> u64 {
    results(step(kit, 0, HoldStep::Begin, &[]))[0].unwrap()
}

/// True if a request had no effect, and its sender is told to try again.
fn must_wait(applied: Applied) -> bool {
    applied == refused(Code::Busy)
}

fn enter(kit: &mut Kit, resp_epoch: Epoch) {
    let version = kit.machine.settings_version() + 1;
    kit.apply(
        kind::SHARD_SETTINGS,
        &ShardSettings { version, resp_epoch, ..ShardSettings::default() }.encode(),
    );
}

pub(super) fn usage(kit: &Kit) -> Usage {
    let (kind, body) = body(CacheUsage::KIND, |out| CacheUsage { databases: 1 }.encode(out));
    let View::Answer { body, .. } = kit.machine.ask(kind, &body) else { panic!("no usage") };
    Usage::read_all(Value::decode(&body).unwrap().value)[0]
}

#[test]
fn a_condition_compares_the_value_after_the_earlier_operations_of_its_group() {
    let mut kit = kit();
    let count_and_delete_at_two = |kit: &mut Kit| {
        let (ops, mut conditions) = (encoded(&[&[(A, Op::Add(1)), (A, Op::Delete)]]), Vec::new());
        IfValue { index: 1, value: Some(b"2") }.write(&mut conditions);
        results(kit.ask(CacheExecute { ops: &ops, conditions: &conditions, ..EXECUTE }))
    };
    assert_eq!(count_and_delete_at_two(&mut kit), [Ok(1), Err(Failure::Conflict)]);
    assert_eq!(count_and_delete_at_two(&mut kit), [Ok(2), Ok(1)]);
    assert_eq!(value(&kit, A), None);
}

#[test]
fn a_call_waits_for_the_one_that_it_follows() {
    let (mut kit, ops) = (kit(), encoded(&[&[(A, Op::Add(1))]]));
    let (first, second) = (kit.next(1), kit.next(1));
    let mut send = |sequence, after| {
        let request = CacheExecute {
            call: Call { session: id(1).0, sequence, answered_below: 0 },
            after,
            ops: &ops,
            ..EXECUTE
        };
        let (kind, body) = body(CacheExecute::KIND, |out| request.encode(out));
        kit.apply(kind, &body)
    };
    assert!(must_wait(send(second, first)));
    assert_eq!([results(send(first, 0)), results(send(second, first))], [[Ok(1)], [Ok(2)]]);
}

#[test]
fn only_the_converter_uses_the_databases_during_a_conversion_and_no_old_name_is_served_after_it() {
    let (mut kit, moving) = (kit(), Epoch::FIRST.next(Phase::Moving, KeyLayout::Single));
    assert!(must_wait(write(&mut kit, moving, A, set(b"early"))));
    enter(&mut kit, moving);
    restart(&mut kit);
    assert_eq!(write(&mut kit, Epoch::FIRST, A, set(b"old")), refused(Code::LayoutChanged));
    assert!(must_wait(kit.put(1, A, b"native")));
    assert_eq!(fetch(&kit, &[A]), Err(Code::Busy));
    token(kit.put(1, "other/key", b"native"));
    assert_eq!(results(write(&mut kit, moving, "redis0/{db0}a", set(b"moved"))), [Ok(1)]);
    enter(&mut kit, moving.next(Phase::Serving, KeyLayout::Single));
    assert_eq!(write(&mut kit, moving, "redis0/{db0}a", Op::Delete), refused(Code::LayoutChanged));
    assert_eq!(fetch(&kit, &["redis0/a"]), Err(Code::LayoutChanged));
    assert_eq!(fetch(&kit, &["redis0/{db0}a"]).unwrap()[0].2, b"moved");
}

#[test]
fn a_committed_hold_hides_its_keys_until_all_are_written_also_across_a_restart() {
    let mut kit = kit();
    let (hold, keys) = (
        begin(&mut kit),
        Vec::from_iter((0..3 * STAGED_LISTS_PER_ENTRY_MAX).map(|it| format!("{A}{it}"))),
    );
    for key in &keys {
        assert_eq!(results(step(&mut kit, hold, HoldStep::Stage, &[(key, set(b"new"))])), [Ok(0)]);
    }
    assert!(
        must_wait(write(&mut kit, Epoch::FIRST, B, set(b"rival")))
            && must_wait(kit.put(1, B, b"rival"))
    );
    assert!(must_wait(step(&mut kit, 0, HoldStep::Begin, &[])));
    assert_eq!(results(write(&mut kit, Epoch::FIRST, "redis0/{u}a", set(b"apart"))), [Ok(1)]);
    assert_eq!(results(step(&mut kit, hold, HoldStep::Commit, &[])), [Ok(hold)]);
    for _ in 0..2 {
        assert_eq!(fetch(&kit, &[&keys[0]]), Err(Code::Busy));
        let (kind, list) = body(CacheList::KIND, |out| {
            CacheList { cursor: 0, rows_max: 9, prefix: b"redis0/" }.encode(out)
        });
        assert!(matches!(kit.machine.ask(kind, &list), View::Refused(Code::Busy)));
        restart(&mut kit);
    }
    kit.tick(HOLD_IDLE_MS);
    assert!(keys.iter().all(|key| value(&kit, key) == Some(b"new".into())));
}

#[test]
fn a_hold_that_is_aborted_or_left_alone_has_no_effect() {
    let mut kit = kit();
    let ends: [fn(&mut Kit, u64); 2] =
        [|kit, hold| _ = step(kit, hold, HoldStep::Abort, &[]), |kit, _| kit.tick(HOLD_IDLE_MS)];
    for end in ends {
        let hold = begin(&mut kit);
        results(step(&mut kit, hold, HoldStep::Stage, &[(A, set(b"staged"))]));
        end(&mut kit, hold);
        assert_eq!(step(&mut kit, hold, HoldStep::Commit, &[]), refused(Code::HoldEnded));
        assert_eq!(value(&kit, A), None);
    }
}

#[test]
fn a_hold_stages_only_its_own_keys_and_only_what_fits() {
    let mut kit = kit();
    let (hold, large) = (begin(&mut kit), vec![0; 300 << 10]);
    for op in [("redis0/{u}a", Op::Delete), ("redis1/{t}a", Op::Delete), (A, Op::Add(1))] {
        assert_eq!(step(&mut kit, hold, HoldStep::Stage, &[op]), refused(Code::BadMessage));
    }
    let mut stage =
        |at: u32| step(&mut kit, hold, HoldStep::Stage, &[(&format!("{A}{at}"), set(&large))]);
    let staged = (0..9).take_while(|at| stage(*at) != refused(Code::StateFull)).count() as u64;
    results(step(&mut kit, hold, HoldStep::Commit, &[]));
    assert!((1..4).contains(&staged) && usage(&kit).keys == staged, "{staged}: {:?}", usage(&kit));
}

#[test]
fn an_allowance_leaves_the_room_of_staged_writes() {
    let mut kit = kit();
    let hold = begin(&mut kit);
    results(step(&mut kit, hold, HoldStep::Stage, &[(A, set(&vec![0; 300 << 10]))]));

    let grant = Grant {
        term: 1,
        after: kit.machine.budget_version(),
        limits: kit.machine.resource_limits(),
        allowances: Limits::from([(Account::new(b"n", Measure::CacheBytes), 800 << 10)]),
    };
    kit.apply(kind::BUDGET, &grant.encode());

    let demand = kit.machine.demands([0; 3])[CACHE];
    assert!((demand.limit / 10 * 9..=demand.limit).contains(&demand.floor), "{demand:?}");
}

#[test]
fn a_waiting_write_is_asked_for_once_however_many_databases_are_used() {
    let mut kit = kit();
    for database in 0..8 {
        let key = &format!("redis{database}/k");
        let ops = &encoded(&[&[(key, set(b"v"))]]);
        results(kit.ask(CacheExecute { name: key.as_bytes(), ops, ..EXECUTE }));
    }

    let [idle, waiting] = [0, 7_000].map(|more| kit.machine.demands([more, 0, 0])[CACHE].floor);

    assert_eq!(waiting - idle, 8_000, "an eighth stays with the common pool");
}

#[test]
fn usage_counts_keys_and_ttls() {
    let mut kit = kit();
    assert_eq!(usage(&kit).used, 0);
    write(&mut kit, Epoch::FIRST, A, set(b"kept"));
    write(&mut kit, Epoch::FIRST, B, Op::Put(b"brief", Ttl::Ms(5_500), When::Always));
    restart(&mut kit);
    let before = usage(&kit);
    assert_eq!((before.used, before.keys, before.expiring, before.ttl_seconds), (1, 2, 1, 5));
    kit.tick(6_000);
    let after = usage(&kit);
    assert_eq!((after.keys, after.expiring, after.expired), (1, 0, 1));
    assert!(0 < after.bytes && after.bytes < before.bytes && before.bytes < before.capacity);
}

fn set_budget(kit: &mut Kit, database: &str, eviction: Eviction) -> Applied {
    let policy = Policy { bytes_max: 100_000, eviction, ..Policy::DEFAULT };
    kit.ask(policy.request(Call::NONE, database.as_bytes()))
}

#[test]
fn a_budget_alone_lets_no_database_evict_whether_it_is_used_or_not() {
    for is_used in [true, false] {
        let mut kit = kit();
        if is_used {
            write(&mut kit, Epoch::FIRST, A, set(b"lock"));
        }
        assert_eq!(set_budget(&mut kit, "redis0", Eviction::S3Fifo), done(0));
        assert_eq!(usage(&kit).evicts_s3fifo, 0, "used: {is_used}");
    }

    let mut with_ttl = kit();
    with_ttl.ask(Policy { ttl_ms: 1, ..Policy::DEFAULT }.request(Call::NONE, b"redis0"));
    let (kind, ask) =
        body(CacheNeverEvicting::KIND, |out| CacheNeverEvicting { reserved: 0 }.encode(out));
    let View::Answer { body: never_evicting, .. } = with_ttl.machine.ask(kind, &ask) else {
        panic!("no list")
    };
    assert_eq!(read_rows(CachePolicies::decode(&never_evicting).unwrap().rows).unwrap().len(), 1);

    let mut kit = kit();
    set_budget(&mut kit, "redis0", Eviction::Lru);
    assert_eq!(usage(&kit).evicts_lru, 1);
}

#[test]
fn in_the_single_layout_a_budget_reserves_room_only_in_the_shard_of_its_database() {
    let name_in_shard = |shard| {
        let is_there = |it: &u8| wire::name::shard(KeyLayout::Single.prefix(*it), 2) == shard;
        format!("redis{}", (0..16).find(is_there).unwrap())
    };
    let claimed = |kit: &Kit| kit.machine.demands([0; 3])[CACHE].floor * 7 / 8 / 1_000;

    let mut kit = shard_of(2, 1 << 20);
    for shard in [0, 1] {
        assert_eq!(set_budget(&mut kit, &name_in_shard(shard), Eviction::S3Fifo), done(0));
    }
    let both = claimed(&kit);

    let moving = Epoch::FIRST.next(Phase::Moving, KeyLayout::Single);
    enter(&mut kit, moving);
    assert_eq!(claimed(&kit), both, "keys are still in both shards");

    enter(&mut kit, moving.next(Phase::Serving, KeyLayout::Single));
    restart(&mut kit);
    assert_eq!((both, claimed(&kit)), (199, 99));
}
