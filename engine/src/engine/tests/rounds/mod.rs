//! Tests of a leader's rounds of scripts. The tests stand in for the thread that runs Lua.

use super::trio::Trio;
use super::*;
use crate::effects::{RoundId, ScriptOrder};
use keyspace::job::{self, Job};
use wire::cache::steps::results::{Row, Status};
use wire::cache::steps::{Action, Key, NEVER, Seen, Step};
use wire::message::{CacheScripts, QueueRows};

const KEY: &[u8] = b"key";

fn encoded(key: &[u8], actions: &[Action<'_>]) -> Vec<u8> {
    let mut out = Vec::new();
    for (at, action) in actions.iter().enumerate() {
        Step { joins: at > 0, ..Step::joined(Key::named(key), *action) }.write(&mut out);
    }
    out
}

/// The effects of a script that has seen [`KEY`] as `seen`, and may have stored a value there.
fn effects(seen: Seen, value: Option<&[u8]>) -> job::Effects {
    let mut actions = vec![Action::Answer(Status::Done, b""), Action::Expect(seen)];
    actions.extend(value.map(|value| Action::Store(Some(value), NEVER)));
    job::Effects { steps: encoded(KEY, &actions), needs_log: value.is_some() }
}

fn encode_script(sequence: u64, declared: &[u8], is_retry: u8, out: &mut Vec<u8>) {
    let call = Call { session: SESSION, sequence, answered_below: 1 };
    let steps = &encoded(declared, &[Action::Declare]);
    CacheScripts { call, epoch: 0, is_retry, name: KEY, steps, sources: b"" }.encode(out);
}

impl Node {
    fn send_script(&mut self, sequence: u64, declared: &[u8], is_retry: u8) {
        self.send(CacheScripts::KIND, 0, |out| encode_script(sequence, declared, is_retry, out));
    }

    /// Returns the only order that the leader has given.
    fn script_order(&mut self) -> ScriptOrder {
        self.turn();
        self.pass(Duration::from_millis(10));
        assert_eq!(self.effects.scripts.len(), 1, "{:?}", self.effects.scripts);
        self.effects.scripts.remove(0)
    }

    fn begun_round(&mut self) -> (RoundId, Job) {
        match self.script_order() {
            ScriptOrder::Run(round, job) => (round, *job),
            other => panic!("{other:?} begins no round"),
        }
    }

    fn tell(&mut self, round: RoundId, event: ScriptEvent<'_>) {
        self.engine.on(self.now, Input::Script(round, event), &mut self.effects);
    }

    fn value_of_key(&mut self) -> Option<Vec<u8>> {
        self.send(CacheGet::KIND, 0, |out| CacheGet { key: KEY }.encode(out));
        let answer = self.answers().pop().unwrap();
        answer.code.is_none().then(|| Value::decode(&answer.body).unwrap().value.to_vec())
    }

    /// The number of rows in each reply.
    fn row_counts(&mut self) -> Vec<usize> {
        let count =
            |answer: &Answer| Row::each(QueueRows::decode(&answer.body).unwrap().rows).count();
        self.answers().iter().map(count).collect()
    }

    fn last_data_index(&self) -> u64 {
        self.engine.shards.iter().map(|shard| shard.raft().last_index().0).sum()
    }
}

#[test]
fn a_write_of_a_rounds_key_follows_its_effects_but_a_read_does_not_wait() {
    let mut node = Node::new();
    node.send_script(1, KEY, 0);
    let (round, _) = node.begun_round();

    node.put(node.now, 2, 0, b"later");
    assert_eq!(node.codes(), []);
    assert_eq!(node.value_of_key(), None);

    node.tell(round, ScriptEvent::Ended(&[effects(Seen::Absent, Some(b"script"))]));
    let kinds = Vec::from_iter(node.answers().iter().map(|answer| answer.kind));
    assert_eq!(kinds, [QueueRows::KIND, Done::KIND]);
    assert_eq!(node.value_of_key().unwrap(), b"later");
}

#[test]
fn the_scripts_that_wait_for_a_round_form_one_round_that_sees_its_writes() {
    let mut node = Node::new();
    node.send_script(1, KEY, 0);
    let (first, _) = node.begun_round();
    for sequence in 2..=4 {
        node.send_script(sequence, KEY, 0);
        node.turn();
    }
    assert_eq!(node.effects.scripts, []);

    node.tell(first, ScriptEvent::Ended(&[effects(Seen::Absent, Some(b"first"))]));
    let (_, job) = node.begun_round();
    assert_eq!(job.requests.len(), 3);
    assert_eq!(job.keys[0].1.as_ref().unwrap().value, b"first");
}

#[test]
fn a_call_runs_only_once_in_a_round() {
    let mut node = Node::new();
    node.send_script(1, KEY, 0);
    node.send_script(1, KEY, 1);
    node.send_script(2, KEY, 0);

    let (_, job) = node.begun_round();
    assert_eq!(Vec::from_iter(job.requests.iter().map(|it| it.sequence)), [1, 2]);
    assert_eq!(node.codes(), [Some(Code::Busy)]);
}

#[test]
fn an_undeclared_key_is_supplied_with_the_writes_that_were_proposed_before() {
    let mut node = Node::new();
    node.send_script(1, b"other", 0);
    let (round, _) = node.begun_round();

    node.put(node.now, 2, 0, b"proposed");
    node.tell(round, ScriptEvent::Asks(KEY));
    let ScriptOrder::Supply(_, Some(copy)) = node.script_order() else {
        panic!("it lacks the key")
    };
    assert_eq!(copy.value, b"proposed");
}

#[test]
fn effects_are_dropped_if_a_key_that_was_read_has_expired() {
    let mut node = Node::new();
    let put = CachePut { ttl_ms: 100, ..put_of(SESSION, 1, KEY, b"brief") };
    node.send(CachePut::KIND, 0, |out| put.encode(out));
    assert_eq!(node.codes(), [None]);

    node.send_script(2, KEY, 0);
    let (round, job) = node.begun_round();
    let seen = Seen::Version(job.keys[0].1.as_ref().unwrap().version);
    node.pass(Duration::from_millis(200));

    node.tell(round, ScriptEvent::Ended(&[effects(seen, Some(b"revived"))]));
    assert_eq!(node.row_counts(), [0]);
    assert_eq!(node.value_of_key(), None);
}

#[test]
fn a_script_that_only_reads_is_logged_only_if_it_is_a_retry() {
    let mut node = Node::new();
    for is_retry in [0, 1] {
        let before = node.last_data_index();
        node.send_script(1 + u64::from(is_retry), KEY, is_retry);
        let (round, _) = node.begun_round();

        node.tell(round, ScriptEvent::Ended(&[effects(Seen::Absent, None)]));
        assert_eq!(node.row_counts(), [1]);
        assert_eq!(node.last_data_index() - before, u64::from(is_retry));
    }
}

#[test]
fn a_round_that_never_ends_is_given_up_and_its_late_effects_are_ignored() {
    let mut node = Node::new();
    node.send_script(1, KEY, 0);
    let (round, _) = node.begun_round();

    for _ in 0..10 {
        node.send(Heartbeat::KIND, 0, |out| Heartbeat { session: SESSION }.encode(out));
        node.pass(Duration::from_millis(500));
    }
    assert_eq!(node.script_order(), ScriptOrder::Cancel(round));
    assert!(node.codes().contains(&Some(Code::Busy)));

    node.tell(round, ScriptEvent::Ended(&[effects(Seen::Absent, Some(b"late"))]));
    assert_eq!(node.value_of_key(), None);
}

fn begin_round(trio: &mut Trio, leader: usize, sequence: u64) -> RoundId {
    trio.send(leader, CacheScripts::KIND, |out| encode_script(sequence, KEY, 0, out));
    trio.pass(10);
    match trio.effects[leader].scripts.pop() {
        Some(ScriptOrder::Run(round, _)) => round,
        other => panic!("{other:?} begins no round"),
    }
}

#[test]
fn a_leader_that_is_elected_again_ignores_the_effects_of_its_earlier_term() {
    let mut trio = Trio::new(60_000);
    let leader = trio.leader();
    let earlier = begin_round(&mut trio, leader, 1);

    for next in [trio.others(leader)[0], leader] {
        assert_eq!(trio.transfer_leadership(next), None);
        trio.until(1_000, |trio| trio.leads(next));

        // A shard accepts one such transfer a second.
        trio.pass(1_500);
    }
    let present = begin_round(&mut trio, leader, 2);

    for (round, value) in [(earlier, &b"late"[..]), (present, b"timely")] {
        let ended = [effects(Seen::Absent, Some(value))];
        let input = Input::Script(round, ScriptEvent::Ended(&ended));
        trio.engines[leader].on(trio.now, input, &mut trio.effects[leader]);
        trio.pass(50);
    }

    trio.send(leader, CacheGet::KIND, |out| CacheGet { key: KEY }.encode(out));
    trio.pass(50);
    let (_, answer) = trio.answers.pop().unwrap();
    assert_eq!(Value::decode(&answer.body).unwrap().value, b"timely");
}
