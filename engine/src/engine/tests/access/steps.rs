//! Tests that one tenant's steps and scripts leave room and time to another.

use super::*;
use crate::effects::ScriptOrder;
use wire::cache::ops::{Ttl, When};
use wire::cache::steps::results::{Row, Status};
use wire::cache::steps::{Action, Key, Step};
use wire::message::{CacheCommands, CacheHold, CacheQueries, CacheScripts, HoldStep, QueueRows};

/// Encodes one group for each action.
fn groups(key: &[u8], actions: &[Action<'_>]) -> Vec<u8> {
    let mut out = Vec::new();
    for action in actions {
        Step { joins: false, ..Step::joined(Key::named(key), *action) }.write(&mut out);
    }
    out
}

fn commands<'a>(name: &'a [u8], steps: &'a [u8]) -> CacheCommands<'a> {
    CacheCommands { call: CALL, epoch: 0, after: 0, round: 0, name, steps }
}

fn statuses(answer: &Answer) -> Vec<Status> {
    let reply = QueueRows::decode(&answer.body).unwrap();
    Row::each(reply.rows).map(|row| row.unwrap().status).collect()
}

#[test]
fn steps_that_must_be_repeated_are_refunded() {
    let name = &b"a/key"[..];
    let steps = &groups(name, &[Action::Get; 100]);
    let requests: [Request<'_>; 2] =
        [CacheQueries { epoch: 0, name, steps }.into(), commands(name, steps).into()];

    for request in requests {
        let mut site = Site::new();
        site.ask(A, CachePut { value: &vec![7; 600_000], ..put(name) }).token();
        site.limit("a", Quota { requests_per_second: 10, ..Quota::default() });
        assert_eq!(statuses(&site.ask(A, request)), [Status::Done]);

        let admitted = (0..100).take_while(|_| site.ask(A, put(b"a/other")).code.is_none());
        assert_eq!(admitted.count(), 9);
    }
}

#[test]
fn a_query_stops_before_the_first_group_that_would_write() {
    let mut site = Site::new();
    let name = &b"a/key"[..];
    site.ask(A, put(name)).token();

    let set = |when| Action::Put(b"new", Ttl::None, when);
    let steps =
        &groups(name, &[set(When::Absent), Action::Persist, set(When::Present), Action::Get]);
    assert_eq!(statuses(&site.ask(A, CacheQueries { epoch: 0, name, steps })), [Status::Done; 2]);
}

#[test]
fn a_tenant_that_confirms_no_result_leaves_room_for_those_of_another() {
    let mut site = Site::new();
    let mut read = |client, name: &[u8], bytes| {
        site.ask(client, CachePut { value: &vec![7; bytes], ..put(name) }).token();
        let steps = &groups(name, &[Action::Get]);
        statuses(&site.ask(client, commands(name, steps))) == [Status::Done]
    };

    for bytes in [500_000, 50_000] {
        let accepted = (0..50).take_while(|_| read(A, b"a/key", bytes)).count();
        assert!(accepted < 50);
    }
    assert!(read(B, b"b/key", 100_000));
}

#[test]
fn the_slow_scripts_of_a_reader_do_not_stall_a_writer() {
    let mut site = Site::new();
    site.change(|policy| {
        policy.set_role("reader", vec![Permission::new(Verb::CacheRead, "a/")]);
        policy.named_mut("b").unwrap().roles.push("reader".into());
    });

    // Four rounds run and never end, and a fifth waits for its turn.
    let name = &b"a/key"[..];
    let steps = &groups(name, &[Action::Declare]);
    for _ in 0..5 {
        site.send(B, CacheScripts { call: CALL, epoch: 0, is_retry: 0, name, steps, sources: b"" });
        site.node.turn();
        site.node.pass(Duration::from_millis(50));
    }
    let is_run = |order: &&ScriptOrder| matches!(order, ScriptOrder::Run(..));
    assert_eq!(site.node.effects.scripts.iter().filter(is_run).count(), 4);

    site.ask(A, put(name)).token();
}

#[test]
fn a_quota_delays_the_start_of_a_hold_but_none_of_its_steps() {
    let mut site = Site::new();
    site.change(|policy| {
        policy.set_role("redis", vec![Permission::new(Verb::CacheWrite, "redis0/")]);
        policy.named_mut("a").unwrap().roles.push("redis".into());
    });
    site.limit("a", Quota { requests_per_second: 2, ..Quota::default() });

    let name = &b"redis0/key"[..];
    let begin = CacheHold { call: CALL, epoch: 0, hold: 0, step: HoldStep::Begin, name, ops: b"" };
    assert_eq!(site.ask(A, begin).code, None);
    let hold = site.machine().mark();

    let stage = CacheHold { hold, step: HoldStep::Stage, ..begin };
    assert_eq!([stage; 5].map(|it| site.ask(A, it).code), [None; 5]);
    assert_eq!(site.ask(A, CacheHold { hold: hold + 1, ..stage }).code, BUSY);
    assert_eq!(site.ask(A, CacheHold { step: HoldStep::Commit, ..stage }).code, None);

    site.node.pass(Duration::from_secs(2));
    assert_eq!(site.ask(A, begin).code, BUSY, "the debt is not paid off yet");
}
