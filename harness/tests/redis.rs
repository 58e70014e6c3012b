//! Tests of the Redis port that need a real node's memory budget.

use client::namespaces::OnFull;
use fixture::Setup;
use harness::cluster::resp::{Reply, Resp};
use std::io::{Read, Write};
use std::net::TcpStream;
use wait::TIMEOUT;

#[test]
fn a_small_node_serves_redis_requests_that_exceed_their_shares() {
    let cluster =
        Setup::one_node().redis().flags(&["--memory", "256MiB", "--cache-size", "128MiB"]).start();
    let (address, credentials) = (cluster.nodes()[0].resp.unwrap(), cluster.credentials());
    let mut redis = Resp::connect(address, credentials, TIMEOUT).unwrap();
    let script = "return redis.call('INCR', KEYS[1]) + #string.rep('x', 1e7)";
    for runs in 1..=2 {
        let reply = redis.call(&["EVAL", script, "1", "runs"]).unwrap();
        assert_eq!(reply, Reply::Integer(10_000_000 + runs), "its write takes effect once");
    }

    let (value, keys) = ("x".repeat(500_000), Vec::from_iter((0..40).map(|it| it.to_string())));
    let pairs = keys.iter().flat_map(|key| [key.as_str(), &value]);
    assert_eq!(
        redis.call(&Vec::from_iter(["MSET"].into_iter().chain(pairs))).unwrap(),
        Reply::Text("OK".into())
    );
    let (mut socket, mut reply) = (TcpStream::connect(address).unwrap(), String::new());
    write!(socket, "MGET {0}\r\nMGET {0}\r\nQUIT\r\n", keys.join(" ")).unwrap();
    socket.read_to_string(&mut reply).unwrap();
    assert_eq!(reply.lines().filter(|it| *it == value).count(), 2 * keys.len(), "{reply:.100}");
}

#[test]
fn shards_without_a_key_of_a_database_do_not_differ_in_its_policy() {
    let cluster = Setup::one_node().shards(3).redis().start();
    let address = cluster.nodes()[0].resp.unwrap();
    let mut redis = Resp::connect(address, cluster.credentials(), TIMEOUT).unwrap();
    assert_eq!(redis.call(&["SET", "key", "value"]).unwrap(), Reply::Text("OK".into()));

    let listed = cluster.client().cache().namespaces().list_with_on_full().wait().unwrap();

    let [(database, OnFull::Refuse)] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!((&database.name[..], database.shards_apart), (&b"redis0"[..], 0));
}
