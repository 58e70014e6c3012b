//! Requests that need a higher feature level than their group has.

use super::*;
use wire::message::{CacheDelete, Expect};

/// Starts a node whose simulated build introduces cache deletes at level 3, and which accepts
/// levels up to `level_max`.
fn node(build: Level, level_max: Level) -> Node {
    let kinds = Kinds::of_build(build, CacheDelete::KIND, Level(3));
    let mut node = Node::with(EngineConfig { level_max, kinds, ..config() });
    for _ in 0..30 {
        node.send(Heartbeat::KIND, 0, |b| Heartbeat { session: SESSION }.encode(b));
        node.pass(Duration::from_millis(100));
    }
    assert!(node.engine.shards.iter().all(|shard| shard.state().level() == level_max));
    node.answers();
    node
}

fn delete(node: &mut Node, sequence: u64) -> Answer {
    let (session, answered_below, version) = (SESSION, sequence, 0);
    let expect = Expect::Any;
    let delete = CacheDelete {
        call: Call { session, sequence, answered_below },
        version,
        expect,
        key: b"key",
    };
    node.send(CacheDelete::KIND, 0, |b| delete.encode(b));
    node.answers().pop().expect("it is answered")
}

#[test]
fn a_request_is_refused_and_not_logged_below_its_level() {
    let mut node = node(Level::NEWEST, Level(2));
    node.put(node.now, 1, 0, b"value");
    assert_eq!(node.codes(), [None]);
    let last = node.engine.shards[1].raft().last_index();
    let refused = delete(&mut node, 2);
    assert_eq!(refused.code, Some(Code::LevelTooLow));
    let error = Error::decode(&refused.body).unwrap();
    let text = core::str::from_utf8(error.text).unwrap();
    assert!(text.contains("needs feature level 3") && text.contains("at level 2"), "{text}");
    assert_eq!(node.engine.shards[1].raft().last_index(), last);
    node.send(CacheGet::KIND, 0, |b| CacheGet { key: b"key" }.encode(b));
    assert_eq!(node.codes(), [None], "the key is there");
}

#[test]
fn a_request_is_applied_at_its_level() {
    let mut node = node(Level::NEWEST, Level(3));
    node.put(node.now, 1, 0, b"value");
    assert_eq!(node.codes(), [None]);
    assert_eq!(delete(&mut node, 2).code, None);
    node.send(CacheGet::KIND, 0, |b| CacheGet { key: b"key" }.encode(b));
    assert_eq!(node.codes(), [Some(Code::KeyUnknown)]);
}

#[test]
fn a_build_that_does_not_know_a_kind_says_so() {
    let mut node = node(Level(2), Level(2));
    assert_eq!(delete(&mut node, 1).code, Some(Code::UnknownKind));
}

#[test]
fn a_new_cluster_is_at_the_newest_level_right_after_its_first_elections() {
    let mut trio = super::trio::Trio::started(|config| config);
    let shards = |trio: &super::trio::Trio, has: fn(&crate::shard::Shard) -> bool| {
        trio.engines.iter().flat_map(Engine::shards).all(has)
    };
    for _ in 0..400 {
        if !shards(&trio, |shard| shard.raft().leader().is_some()) {
            trio.pass(10);
        }
    }
    trio.pass(100);
    assert!(shards(&trio, |shard| shard.state().level() == Level::NEWEST));
}
