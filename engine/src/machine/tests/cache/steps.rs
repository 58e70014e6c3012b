//! Tests of groups of steps in the log: their bounds, their order, and their retries.

use super::databases::usage;
use super::eviction::lead;
use super::ops::{restart, shard_of};
use crate::limits::FLUSHED_PER_ENTRY_MAX;
use crate::machine::tests::kit::*;
use crate::machine::{Applied, Outcome};
use wire::Call;
use wire::cache::ops::{Ttl, When};
use wire::cache::steps::results::{Row, Status};
use wire::cache::steps::{Action, Key, Step};
use wire::limits::RESULTS_BYTES_MAX;
use wire::message::CacheCommands;

const KEY: &[u8] = b"redis0/key";
const SET: Action<'_> = Action::Put(b"set", Ttl::None, When::Always);

/// Applies groups of actions on one key, and returns the status and the results of each that ran.
fn run(
    kit: &mut Kit,
    sequence: u64,
    after: u64,
    groups: &[&[Action<'_>]],
) -> Vec<(Status, Vec<u8>)> {
    run_on(kit, KEY, sequence, after, groups)
}

fn run_on(
    kit: &mut Kit,
    key: &[u8],
    sequence: u64,
    after: u64,
    groups: &[&[Action<'_>]],
) -> Vec<(Status, Vec<u8>)> {
    let mut steps = Vec::new();
    for (at, action) in groups.iter().flat_map(|group| group.iter().enumerate()) {
        Step { joins: at > 0, ..Step::joined(Key::named(key), *action) }.write(&mut steps);
    }

    let call = Call { session: id(1).0, sequence, answered_below: 1 };
    let request = CacheCommands { call, epoch: 0, after, round: 0, name: key, steps: &steps };
    let (kind, body) = body(CacheCommands::KIND, |out| request.encode(out));
    let Applied::Done(Outcome::Results(results)) = kit.apply(kind, &body) else {
        panic!("the call has no results")
    };
    Row::each(results.rows())
        .map(|row| row.map(|it| (it.status, it.results.to_vec())).unwrap())
        .collect()
}

fn statuses(rows: &[(Status, Vec<u8>)]) -> Vec<Status> {
    rows.iter().map(|(status, _)| *status).collect()
}

fn value(kit: &Kit) -> Vec<u8> {
    kit.get(KEY).unwrap().1
}

#[test]
fn a_retry_gets_the_same_values_and_has_no_effect_even_after_a_restart() {
    let mut kit = shard_of(1, 16 << 20);
    let groups: [&[Action<'_>]; 2] = [&[Action::Add(7)], &[Action::Get]];
    let first = run(&mut kit, 1, 0, &groups);
    assert!(first[1].1.ends_with(b"7"));

    assert_eq!(run(&mut kit, 1, 0, &groups), first);
    restart(&mut kit);
    assert_eq!(run(&mut kit, 1, 0, &groups), first);
    assert_eq!(value(&kit), b"7");
}

#[test]
fn a_call_stops_at_the_bound_on_results_and_none_that_follows_it_runs() {
    let mut kit = shard_of(1, 16 << 20);
    let large = vec![b'x'; RESULTS_BYTES_MAX * 2 / 3];
    run(&mut kit, 1, 0, &[&[Action::Put(&large, Ttl::None, When::Always)]]);

    let rows = run(&mut kit, 2, 1, &[&[Action::Get], &[Action::Get], &[SET]]);
    assert_eq!(statuses(&rows), [Status::Done]);
    assert_eq!(run(&mut kit, 3, 2, &[&[SET]]), []);

    // A group that does not fit even alone must be staged.
    let rows = run(&mut kit, 4, 0, &[&[Action::Get, Action::Get, SET], &[SET]]);
    assert_eq!(statuses(&rows), [Status::Declined]);
    assert_eq!(value(&kit), large);
}

#[test]
fn a_changed_watch_fails_only_its_own_group() {
    let mut kit = shard_of(1, 16 << 20);
    run(&mut kit, 1, 0, &[&[Action::Add(1)]]);

    let watch = Action::Watch { mark: kit.get(KEY).unwrap().0, existed: true };
    let groups: [&[Action<'_>]; 3] =
        [&[watch, Action::Add(10)], &[watch, SET], &[Action::Add(100)]];
    let rows = run(&mut kit, 2, 0, &groups);
    assert_eq!(statuses(&rows), [Status::Done, Status::Changed, Status::Done]);
    assert_eq!(value(&kit), b"111");
}

#[test]
fn a_flush_takes_effect_at_once_and_is_finished_by_ticks_even_after_a_restart() {
    const KEYS: usize = 2 * FLUSHED_PER_ENTRY_MAX + 100;
    let key = |number: usize| format!("redis0/{{db0}}{number}").into_bytes();
    let mut kit = shard_of(1, 16 << 20);
    run_on(&mut kit, b"redis0/native", 1, 0, &[&[SET]]);
    lead(&mut kit);

    let mut steps = Vec::new();
    for number in 0..KEYS {
        Step { joins: number > 0, ..Step::joined(Key::named(&key(number)), SET) }.write(&mut steps);
    }
    let call = Call { session: id(1).0, sequence: 2, answered_below: 1 };
    let request = CacheCommands { call, epoch: 0, after: 0, round: 0, name: KEY, steps: &steps };
    let (kind, body) = body(CacheCommands::KIND, |out| request.encode(out));
    kit.apply(kind, &body);

    let rows = run_on(&mut kit, b"redis0/{db0}", 3, 0, &[&[Action::Flush]]);
    assert_eq!(statuses(&rows), [Status::Done]);
    assert_eq!(usage(&kit).keys, 1, "the native key");
    restart(&mut kit);
    assert_eq!(usage(&kit).keys, 1);

    // The last key is not removed yet. Adding to its old value would fail.
    let last = key(KEYS - 1);
    run_on(&mut kit, &last, 4, 0, &[&[Action::Add(7)]]);
    assert_eq!(kit.get(&last), None, "other requests wait");
    assert_eq!(usage(&kit).keys, 2);

    (0..2).for_each(|_| kit.tick(1));
    assert_eq!(kit.get(&last).unwrap().1, b"7");
    assert!((0..KEYS - 1).all(|number| kit.get(&key(number)).is_none()));
    assert_eq!(kit.get(b"redis0/native").unwrap().1, b"set");
    assert_eq!(usage(&kit).keys, 2);
}
