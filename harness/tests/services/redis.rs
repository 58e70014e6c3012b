//! Locks and the cache through the Redis port, which has no queues. Each command goes to the next
//! node in turn.

use super::three_nodes;
use harness::cluster::resp::{Reply, Resp};
use wait::TIMEOUT;

/// The script with which Redis lock libraries release a lock only if they still hold it.
const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";

#[test]
fn a_lock_excludes_others_until_its_holder_releases_it() {
    assert_replies(&[
        (&["SET", "lock", "first", "NX", "PX", "600000"], text("OK")),
        (&["SET", "lock", "second", "NX", "PX", "600000"], Reply::Nil),
        (&["EVAL", RELEASE, "1", "lock", "second"], Reply::Integer(0)),
        (&["GET", "lock"], text("first")),
        (&["EVAL", RELEASE, "1", "lock", "first"], Reply::Integer(1)),
        (&["SET", "lock", "second", "NX", "PX", "600000"], text("OK")),
    ]);
}

#[test]
fn a_key_that_is_written_at_one_node_is_read_at_the_next() {
    assert_replies(&[
        (&["GET", "visits"], Reply::Nil),
        (&["SET", "visits", "41"], text("OK")),
        (&["INCR", "visits"], Reply::Integer(42)),
        (&["GET", "visits"], text("42")),
        (&["DEL", "visits"], Reply::Integer(1)),
        (&["GET", "visits"], Reply::Nil),
    ]);
}

/// Starts three nodes, sends each command to the next one, and asserts its reply.
#[track_caller]
fn assert_replies(steps: &[(&[&str], Reply)]) {
    let cluster = three_nodes();
    for ((command, expected), node) in steps.iter().zip(cluster.nodes().iter().cycle()) {
        let address = node.resp.expect("the port is open");
        let mut redis =
            Resp::connect(address, cluster.credentials(), TIMEOUT).expect("the node listens");
        assert_eq!(redis.call(command).expect("the node answers"), *expected, "{command:?}");
    }
}

fn text(text: &str) -> Reply {
    Reply::Text(text.into())
}
