//! Tests of collections in a shard: snapshots, deletion, a full database, and the pace of large
//! operations.

use super::databases::usage;
use super::ops::{restart, shard_of};
use crate::machine::tests::kit::*;
use crate::machine::{Applied, Machine, MachineConfig, Outcome, Slice, SliceProgress, View};
use crate::secret::Secret;
use std::ops::Range;
use wire::Code;
use wire::bytes::Reader;
use wire::cache::steps::collections::{Call, End, Kind, Op, Operands, put_other_key};
use wire::cache::steps::results::{Row, Status, Value};
use wire::cache::steps::{Action, Key, Step};
use wire::message::CacheCommands;

const LIST: &[u8] = b"redis0/{t}list";
const SET: &[u8] = b"redis0/{t}set";

/// Applies one step. Returns its status and results, or `None` if it must wait.
fn apply(kit: &mut Kit, name: &[u8], action: Action<'_>) -> Option<(Status, Vec<u8>)> {
    let mut steps = Vec::new();
    Step { joins: false, ..Step::joined(Key::named(name), action) }.write(&mut steps);

    let sequence = kit.next(1);
    let call = wire::Call { session: id(1).0, sequence, answered_below: sequence };
    let request = CacheCommands { call, epoch: 0, after: 0, round: 0, name, steps: &steps };
    let (kind, body) = body(CacheCommands::KIND, |out| request.encode(out));
    let Applied::Done(Outcome::Results(results)) = kit.apply(kind, &body) else { return None };

    let row = Row::each(results.rows()).next().unwrap().unwrap();
    Some((row.status, row.results.to_vec()))
}

fn action(kind: Kind, op: Op, operands: &Operands) -> Action<'_> {
    Action::Collection(Call { op, kind, others: &[], operands: &operands.0 })
}

fn with_numbers(operands: &mut Operands, numbers: Range<u32>) -> &Operands {
    numbers.for_each(|number| _ = operands.bytes(number.to_string().as_bytes()));
    operands
}

fn push(kit: &mut Kit, numbers: Range<u32>) -> Option<Status> {
    let mut operands = Operands::default();
    with_numbers(operands.choice(End::Last).flag(true), numbers);
    apply(kit, LIST, action(Kind::List, Op::Push, &operands)).map(|(status, _)| status)
}

fn insert(kit: &mut Kit, numbers: Range<u32>) -> Option<Status> {
    let mut operands = Operands::default();
    with_numbers(operands.flag(false), numbers);
    apply(kit, SET, action(Kind::Set, Op::Insert, &operands)).map(|(status, _)| status)
}

fn pop_random(kit: &mut Kit, seed: u64) -> Vec<u8> {
    let mut operands = Operands::default();
    operands.unsigned(seed).flag(true).number(5);
    apply(kit, SET, action(Kind::Set, Op::PopRandom, &operands)).unwrap().1
}

fn count(kit: &mut Kit, kind: Kind, name: &[u8]) -> i64 {
    let (_, results) = apply(kit, name, action(kind, Op::Count, &Operands::default())).unwrap();
    let Ok(Value::Number(count)) = Value::read(&mut Reader::new(&results)) else { panic!() };
    count
}

#[test]
fn a_snapshot_has_the_elements_of_its_beginning_whatever_changes_meanwhile() {
    for deleted_after in [0, 3, 40] {
        let mut kit = shard_of(1, 16 << 20);
        push(&mut kit, 0..2_000);
        kit.tick(100);
        insert(&mut kit, 0..2_000);

        let whole = kit.snapshot();
        let mut bytes = Vec::new();
        kit.machine.snapshot_begin(&mut bytes);
        let slice = Slice { rows: 2, ..Slice::WHOLE };
        let mut slices = 0;
        while kit.machine.snapshot_slice(slice, &mut bytes) == SliceProgress::More {
            if slices == deleted_after {
                apply(&mut kit, LIST, Action::Delete);
            }
            push(&mut kit, slices..slices + 1);
            pop_random(&mut kit, slices.into());
            slices += 1;
        }

        assert!(slices > 50, "it took {slices} slices");
        assert!(kit.sorted(&bytes) == whole, "the rows differ");
    }
}

#[test]
fn a_restored_replica_pops_the_same_members_and_is_charged_the_same() {
    let [mut kit, mut replica] = [(); 2].map(|()| shard_of(1, 16 << 20));
    for kit in [&mut kit, &mut replica] {
        insert(kit, 0..1_000);
        (0..20).for_each(|seed| drop(pop_random(kit, seed)));
    }
    let config = MachineConfig { secret: Secret::new([9; 16]), ..replica.machine.config };
    replica.machine = Machine::restore(config, &replica.snapshot()).unwrap();

    for seed in 0..180 {
        assert_eq!(pop_random(&mut kit, seed), pop_random(&mut replica, seed));
        assert_eq!(usage(&kit), usage(&replica));
    }
    assert_eq!((usage(&kit).keys, usage(&kit).bytes), (0, 0));
    assert_eq!(kit.digest(7), replica.digest(3));
}

#[test]
fn a_large_collection_is_gone_at_once_and_is_freed_in_slices() {
    let mut kit = shard_of(1, 16 << 20);
    push(&mut kit, 0..40_000);
    assert!(matches!(kit.machine.get(LIST, kit.now), View::Refused(Code::WrongType)));

    kit.tick(100);
    apply(&mut kit, LIST, Action::Delete);
    assert_eq!(usage(&kit).bytes, 0);

    let mut slices = 0;
    while kit.machine.has_garbage() {
        kit.machine.free_garbage(Slice { rows: 10, bytes: 1_000 });
        slices += 1;
    }
    assert!(slices > 3, "it took {slices} slices");
}

#[test]
fn the_consumer_of_a_full_database_can_move_an_element_to_a_new_list() {
    let mut kit = shard_of(1, 1 << 20);
    for batch in [1_000, 1] {
        while push(&mut kit, 0..batch) == Some(Status::Done) {
            kit.tick(10);
        }
    }
    assert_eq!(insert(&mut kit, 0..1), Some(Status::Full));
    let before = count(&mut kit, Kind::List, LIST);

    let mut operands = Operands::default();
    operands.choice(End::First).choice(End::Last);
    for consumer in 0..5 {
        let mut others = Vec::new();
        put_other_key(&mut others, Key::named(format!("redis0/{{t}}active{consumer}").as_bytes()));
        let call =
            Call { op: Op::MoveEnd, kind: Kind::List, others: &others, operands: &operands.0 };
        assert_eq!(apply(&mut kit, LIST, Action::Collection(call)).unwrap().0, Status::Done);
        restart(&mut kit);
    }

    assert_eq!(count(&mut kit, Kind::List, LIST), before - 5);
    assert_eq!(push(&mut kit, 0..1), Some(Status::Full));
}

#[test]
fn large_operations_wait_for_each_other_and_small_ones_do_not() {
    let mut kit = shard_of(1, 64 << 20);
    assert_eq!(insert(&mut kit, 0..40_000), Some(Status::Done));
    restart(&mut kit);

    assert_eq!(insert(&mut kit, 40_000..80_000), None);
    assert_eq!(insert(&mut kit, 80_000..80_001), Some(Status::Done));
    assert_eq!(count(&mut kit, Kind::Set, SET), 40_001);

    kit.tick(100);
    assert_eq!(insert(&mut kit, 40_000..80_000), Some(Status::Done));
}
