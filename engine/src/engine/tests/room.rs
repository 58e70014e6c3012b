//! Tests of which entries a full WAL still accepts, when it writes them, and how much of a log
//! stays in memory.

use super::*;
use crate::engine::pacing::FULL_WRITE_EVERY;
use crate::entry::{EntryHeader, kind};
use crate::time::Elapsed;
use crate::wal::{SEGMENT_BYTES_MIN, SEGMENTS_MIN};
use wire::peer::Append;

/// A follower with the smallest WAL. Its snapshots never finish.
fn follower() -> Node {
    let config = EngineConfig {
        segment_bytes: SEGMENT_BYTES_MIN,
        segments_max: SEGMENTS_MIN,
        ..trio::config_of_node(1)
    };
    let mut effects = Effects::default();
    let engine = trio::open(config, Time(1_000_000_000), &mut effects);
    Node { engine, effects, ..Node::new() }
}

/// Sends the follower its next entry, and returns true if it accepts the entry.
fn append(node: &mut Node, kind: Kind, bytes: usize, is_committed: bool) -> bool {
    let last = |node: &Node| node.engine.shards()[1].raft().last_index();
    let (term, index, time) = (Term(1), last(node).next(), Elapsed(1));
    let header = EntryHeader { group: trio::G, kind, term, index, time, principal: 0 };
    let (mut entries, mut body) = (Vec::new(), Vec::new());
    entry::write(&header, &vec![0; bytes], &mut entries);
    let append = Append {
        term: 1,
        prev_index: index.0 - 1,
        prev_term: u64::from(index.0 > 1),
        commit: if is_committed { index.0 } else { 0 },
        sent_at: 1,
        count: 1,
        entries: &entries,
    };
    append.encode(&mut body);
    let header = Header { shard: trio::G.0, ..Header::new(Append::KIND, 0) };
    let input = Input::Peer { peer: NodeId(2), header, body: &body };
    node.engine.on(node.now, input, &mut node.effects);
    // Run a fixed number of iterations, because the engine may never become idle: a full WAL keeps
    // copying its uncommitted entries to newer segments.
    for _ in 0..4 {
        node.half_turn();
    }
    last(node) == index
}

#[test]
fn a_follower_with_a_full_wal_accepts_internal_entries() {
    let mut node = follower();
    let mut append = |kind, bytes| append(&mut node, kind, bytes, false);
    assert!(append(kind::NOOP, 0), "a term is opened");
    let taken = (0..1_000).take_while(|_| append(CachePut::KIND, 1_000)).count();
    assert!((50..1_000).contains(&taken), "{taken} entries, none of them committed, fill the WAL");
    assert!(append(kind::RENEW, 16));
    assert!(append(kind::NOOP, 0));
    assert!(!append(CachePut::KIND, 1_000), "a client's entry still finds no room");
}

#[test]
fn a_full_wal_writes_many_internal_entries_at_once() {
    let mut node = follower();
    let is_synced = |it: &Node| it.engine.shared.wal.synced() == it.engine.shared.wal.appended();
    assert!(append(&mut node, kind::NOOP, 0, true));
    while node.engine.shared.wal.has_room(0) {
        assert!(append(&mut node, kind::TICK, 0, true) && is_synced(&node));
    }
    for _ in 0..50 {
        assert!(append(&mut node, kind::TICK, 0, true), "a page for each would use up the reserve");
    }
    assert!(!is_synced(&node));
    node.now = node.now + FULL_WRITE_EVERY;
    assert!(node.engine.wake_at <= node.now);
    assert!(node.half_turn() && is_synced(&node));
}

#[test]
fn a_writer_slows_down_gradually_while_a_snapshot_is_late() {
    let mut node =
        Node::with(EngineConfig { segment_bytes: 4 << 20, segments_max: SEGMENTS_MIN, ..config() });
    // The snapshot begins with the second segment, and never finishes. Each write takes one of a
    // segment's 1,024 pages.
    let mut write = |sequence| {
        let (began, put) = (node.now, put_of(SESSION, sequence, b"key", b"value"));
        node.send(CachePut::KIND, 0, |b| put.encode(b));
        loop {
            node.now = node.now + Duration::from_micros(100);
            match node.codes()[..] {
                [] => {}
                [None] => return node.now.since(began).as_micros(),
                ref refused => panic!("write {sequence} got {refused:?}"),
            }
        }
    };
    let micros = Vec::from_iter((1..1_950).map(&mut write));
    assert!(micros[..1_500].iter().all(|it| *it == 100), "half of the room is used at full speed");
    assert!(micros.windows(2).all(|it| (it[0]..=2 * it[0]).contains(&it[1])), "{micros:?}");
    assert!(micros.last() > Some(&2_000), "{micros:?}");
}

#[test]
fn a_shard_without_followers_keeps_little_of_its_log_in_memory() {
    let mut node = Node::new();
    for sequence in 1..=90 {
        // The last entry alone exceeds what may be kept.
        let value = vec![0; if sequence < 90 { 10_000 } else { 500_000 }];
        let put = put_of(SESSION, sequence, b"key", &value);
        node.send(CachePut::KIND, 0, |b| put.encode(b));
        assert_eq!(node.codes(), [None]);
    }

    (0..4).for_each(|_| node.pass(Duration::from_millis(500)));
    let held_bytes = node.engine.shards()[1].raft().log().bytes_after(crate::ids::Index::ZERO);
    assert!(held_bytes < 200_000, "{held_bytes}");
}
