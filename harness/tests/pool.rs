//! Tests of the memory that buffers and scripts take, in a node and in its kernel.

use fixture::{Nodes, Setup};
use harness::cluster::ask::{Ask, http_status};
use harness::cluster::resp::{Reply, Resp};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use wait::TIMEOUT;
use wire::message::CacheGet;

const VALUE_BYTES: usize = 1_000_000;

fn one_node(memory: &str) -> Nodes {
    Setup::one_node()
        .default_wal()
        .redis()
        .flags(&["--memory", memory, "--cache-size", "80MiB"])
        .start()
}

fn redis(cluster: &Nodes) -> Resp {
    Resp::connect(redis_port(cluster), cluster.credentials(), TIMEOUT).expect("it connects")
}

fn redis_port(cluster: &Nodes) -> SocketAddr {
    cluster.nodes()[0].resp.expect("the node serves Redis clients")
}

/// The pool's reservations for one use, in bytes.
fn reserved(cluster: &Nodes, name: &str) -> u64 {
    cluster.status_of(1)["resources"]["pool_bytes"][name].as_u64().expect("it is reported")
}

/// Opens a connection, and sends `bytes` on it.
fn send(address: SocketAddr, bytes: &str) -> TcpStream {
    let mut socket = TcpStream::connect(address).expect("it connects");
    socket.set_read_timeout(Some(TIMEOUT)).expect("the timeout is valid");
    socket.write_all(bytes.as_bytes()).expect("the node reads");
    socket
}

/// Opens a transaction with `count` large values on a new connection.
fn queue_values(cluster: &Nodes, count: usize) -> TcpStream {
    let value = "x".repeat(VALUE_BYTES);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${VALUE_BYTES}\r\n{value}\r\n");
    let mut socket = send(redis_port(cluster), "MULTI\r\n");

    // The node may close the connection before all values are sent.
    let _refused = socket.write_all(set.repeat(count).as_bytes());
    socket
}

/// Reads until the node closes the connection, and returns the last reply.
fn last_reply(mut socket: TcpStream) -> String {
    let mut replies = Vec::new();
    let _reset = socket.read_to_end(&mut replies);
    String::from_utf8_lossy(&replies).lines().last().unwrap_or_default().to_owned()
}

/// The output that the kernel holds for each connection to `address`, in bytes.
fn kernel_output(address: SocketAddr) -> Vec<u64> {
    let port = format!(":{:04X}", address.port());
    let table = std::fs::read_to_string("/proc/net/tcp").expect("Linux lists its sockets");
    let rows = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    let queues = rows.filter(|row| row[1].ends_with(&port)).map(|row| row[4]);
    queues.map(|it| u64::from_str_radix(&it[..8], 16).expect("it is hexadecimal")).collect()
}

#[test]
fn the_kernel_holds_little_for_a_reader_that_has_stalled() {
    let cluster = one_node("1GiB");
    let node = &cluster.nodes()[0];
    cluster.client().cache().put("large", vec![7; VALUE_BYTES]).wait().unwrap();
    redis(&cluster).call(&["SET", "large", &"x".repeat(VALUE_BYTES)]).unwrap();

    let _http = send(node.http, &"GET /v1/cache/large HTTP/1.1\r\n\r\n".repeat(8));
    let _redis = send(node.resp.unwrap(), &"GET large\r\n".repeat(8));
    let (mut wire, _) = Ask::connect(node.address, 0, [1; 16], TIMEOUT).unwrap();
    for _ in 0..8 {
        wire.send(CacheGet::KIND, 0, |out| CacheGet { key: b"large" }.encode(out)).unwrap();
    }

    // What the kernel does not take stays in the node's buffers.
    let ports =
        [("wire", node.address), ("http_responses", node.http), ("redis", node.resp.unwrap())];
    for (name, address) in ports {
        let most = || kernel_output(address).into_iter().max().unwrap_or(0);
        wait::until("the reader has stalled", || reserved(&cluster, name) > 500_000 && most() > 0);

        let most = most();
        assert!(most < 256 << 10, "{name}: {most} bytes");
    }
}

#[test]
fn a_small_node_runs_the_largest_script() {
    let cluster = one_node("256MiB");
    let script = ["EVAL", "return #string.rep('x', 6e7)", "0"];

    // On a busy host, a script can run for too long.
    wait::until_eq(
        "it runs",
        || redis(&cluster).call(&script).unwrap(),
        Reply::Integer(60_000_000),
    );
}

#[test]
fn a_request_that_can_never_fit_gets_the_limit_and_the_remedy() {
    let cluster = one_node("128MiB");

    let refusal = last_reply(queue_values(&cluster, 62));
    assert!(refusal.starts_with("-OOM this needs more than the 5"), "{refusal}");
    assert!(refusal.ends_with("raise --memory"), "{refusal}");

    let reply = redis(&cluster).call(&["EVAL", "return #string.rep('x', 6e7)", "0"]).unwrap();
    let refusal = format!("{reply:?}");
    assert!(refusal.contains("memory limit of 3") && refusal.contains("--memory"), "{refusal}");
}

#[test]
fn data_takes_back_the_room_that_buffers_have_borrowed() {
    let cluster = one_node("192MiB");
    let pool_max = || cluster.status_of(1)["resources"]["pool_max_bytes"].as_u64().unwrap();
    let holders = [(); 2].map(|()| queue_values(&cluster, 40));
    wait::until("the values are queued", || reserved(&cluster, "redis") > 79_000_000);
    let before = pool_max();

    // The other uses still have room.
    assert_eq!(http_status(cluster.nodes()[0].http, "/readyz", TIMEOUT).unwrap(), 200);
    let reply = redis(&cluster).call(&["EVAL", "return #string.rep('x', 5e5)", "0"]).unwrap();
    assert_eq!(reply, Reply::Integer(500_000));

    let client = cluster.client();
    for key in 0..72 {
        client.cache().put(key.to_string(), vec![7; VALUE_BYTES]).wait().unwrap();
    }
    wait::until("a transaction is given up", || reserved(&cluster, "redis") < 41_000_000);
    assert!(pool_max() < before - 40_000_000);
    drop(holders);
}
