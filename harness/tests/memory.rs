//! Tests of a node's peak memory.

use client::Client;
use fixture::{Nodes, Setup, program, servers};
use harness::cluster::resp::Resp;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;
use wait::TIMEOUT;

/// Just under the size of a snapshot slice, so that each slice overshoots by a whole value.
const VALUE_BYTES: usize = 65_000;
const VALUES: usize = (200 << 20) / VALUE_BYTES;

fn one_node(flags: &[&str]) -> (Nodes, Client) {
    let cluster = Setup::one_node().default_wal().redis().flags(flags).start();
    let client = cluster.client();
    (cluster, client)
}

fn value(number: usize) -> Vec<u8> {
    number.to_le_bytes().repeat(VALUE_BYTES / size_of::<usize>())
}

/// A process's resident anonymous memory, in MiB. Mapped WAL segments do not count, because the
/// kernel can evict them.
fn anonymous_mib(pid: u32) -> u64 {
    anonymous_mib_if_running(pid).expect("the node runs")
}

fn anonymous_mib_if_running(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    Some(kib.trim_end_matches("kB").trim().parse::<u64>().expect("it is a number") >> 10)
}

/// A process's highest memory use while `work` runs, in MiB.
fn peak_mib(pid: u32, work: impl FnOnce() + Send) -> u64 {
    std::thread::scope(|scope| {
        let (work, mut peak) = (scope.spawn(work), 0);
        while !work.is_finished() {
            peak = peak.max(anonymous_mib(pid));
            std::thread::sleep(Duration::from_millis(2));
        }
        peak.max(anonymous_mib(pid))
    })
}

/// Starts a stopped node, and returns its highest memory use until it is ready, in MiB.
fn restart_peak_mib(cluster: &mut Nodes, node: u32) -> u64 {
    cluster.spawn(node, &[]).expect("the node starts");
    // On a busy host, this much data takes longer than `wait_ready` allows.
    peak_mib(cluster.pid(node).expect("it runs"), || {
        wait::until_ok("the node is ready", || cluster.wait_ready(node));
    })
}

#[test]
fn a_restart_keeps_neither_the_log_nor_a_backlog_in_memory() {
    let (mut cluster, client) = one_node(&["--queue-memory", "32MiB"]);
    let jobs = client.queue("jobs");
    let take = |number| {
        let message =
            jobs.pop(TIMEOUT, Duration::ZERO).wait().unwrap().expect("no message is lost");
        assert!(message.payload == value(number), "message {number} is intact");
        message.ack().wait().unwrap();
    };
    (0..VALUES).for_each(|number| _ = jobs.push(value(number)).wait().unwrap());
    // The replay rebuilds these messages too, although their files are gone.
    (0..VALUES / 2).for_each(take);
    cluster.kill(1).unwrap();
    let peak = restart_peak_mib(&mut cluster, 1);
    assert!(peak < 100, "replaying 200 MiB took {peak} MiB");
    (VALUES / 2..VALUES).for_each(take);
}

#[test]
fn a_split_does_not_hold_a_whole_snapshot_beside_the_new_shard() {
    let (cluster, client) = one_node(&["--cache-size", "1GiB"]);
    let (cache, pid) = (client.cache(), cluster.pid(1).unwrap());
    (0..VALUES).for_each(|number| _ = cache.put(number.to_string(), value(number)).wait().unwrap());
    let (before, mut split) = (anonymous_mib(pid), Command::new(program("tercet")));
    split.args(["--servers", &servers(&cluster)[0], "cluster", "split", "--shards", "2"]);
    let peak = peak_mib(pid, || assert!(split.status().unwrap().success()));
    assert!(peak - before < 2 * 200, "the split took {peak} MiB, from {before} MiB");
    for number in 0..VALUES {
        let entry = cache.get(number.to_string()).wait().unwrap().expect("no key is lost");
        assert!(entry.value == value(number), "key {number} is intact");
    }
}

#[test]
fn a_backup_and_its_restore_hold_the_state_only_once() {
    let (cluster, client) = one_node(&["--cache-size", "1GiB"]);
    let (cache, pid) = (client.cache(), cluster.pid(1).unwrap());
    (0..VALUES).for_each(|number| _ = cache.put(number.to_string(), value(number)).wait().unwrap());

    let (before, file) = (anonymous_mib(pid), cluster.data_dir().join("backup"));
    let mut backup = cluster.tool();
    backup.args(["cluster", "backup"]).arg(&file);
    let peak = peak_mib(pid, || assert!(backup.status().unwrap().success()));
    assert!(peak < before + 64, "the backup took {peak} MiB, from {before} MiB");

    let mut restore = Command::new(program("tercetd"));
    restore.arg("restore").arg(&file).arg("--data-dir").arg(cluster.data_dir().join("restored"));
    let mut restore = restore.spawn().unwrap();
    let mut peak = 0;
    while restore.try_wait().unwrap().is_none() {
        peak = peak.max(anonymous_mib_if_running(restore.id()).unwrap_or(0));
        std::thread::sleep(Duration::from_millis(2));
    }
    assert!(restore.wait().unwrap().success());
    assert!((200..200 + 64).contains(&peak), "the restore of 200 MiB took {peak} MiB");
}

#[test]
fn scripts_share_a_part_of_the_memory_budget() {
    let (cluster, _client) = one_node(&["--memory", "512MiB"]);
    let (address, credentials) = (cluster.nodes()[0].resp.unwrap(), cluster.credentials());
    let run = |bytes: &str| {
        let mut redis = Resp::connect(address, credentials, TIMEOUT).unwrap();
        let script = "local text = string.rep('x', ARGV[1]) for i = 1, 1e5 do end return #text";
        let mut replies =
            (0..20).map(|_| format!("{:?}", redis.call(&["EVAL", script, "0", bytes]).unwrap()));
        // On a busy host, a script can wait or run for too long.
        let is_late =
            |reply: &str| ["TRYAGAIN", "TIMEOUT", "time limit"].iter().any(|it| reply.contains(it));
        replies.find(|it| !is_late(it)).expect("one call is in time")
    };
    assert!(run("70000000").contains("memory limit of 67108864 bytes"));
    let pid = cluster.pid(1).unwrap();
    let before = anonymous_mib(pid);
    let peak = peak_mib(pid, || {
        std::thread::scope(|scope| {
            (0..16)
                .for_each(|_| _ = scope.spawn(|| assert_eq!(run("15000000"), "Integer(15000000)")));
        });
    });
    assert!(peak - before < 128, "the scripts took {peak} MiB, from {before} MiB");
}

#[test]
fn stalled_redis_readers_take_little_more_than_they_reserve() {
    let (cluster, _client) = one_node(&["--memory", "256MiB"]);
    let address = cluster.nodes()[0].resp.unwrap();
    let mut redis = Resp::connect(address, cluster.credentials(), TIMEOUT).unwrap();
    redis.call(&["SET", "large", &"x".repeat(1_000_000)]).unwrap();
    let pid = cluster.pid(1).unwrap();
    let before = anonymous_mib(pid);

    // Each reader stalls once its reply has begun.
    let stall = |_| {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.write_all(b"GET large\r\n").unwrap();
        socket.read_exact(&mut [0]).unwrap();
        socket
    };
    let _readers = Vec::from_iter((0..80).map(stall));

    let grown = anonymous_mib(pid) - before;
    assert!(grown < 120, "80 replies of 1 MB took {grown} MiB");
}

#[test]
fn a_follower_frees_its_outdated_state_before_it_catches_up() {
    let mut cluster = Setup::failover(3)
        .default_wal()
        .flags(&["--memory", "1GiB", "--cache-size", "512MiB"])
        .start();
    let client = cluster.client();
    let write = || {
        (0..VALUES).for_each(|it| _ = client.cache().put(it.to_string(), value(it)).wait().unwrap())
    };
    write();
    let follower = cluster.leader(0) % 3 + 1;
    cluster.kill(follower).unwrap();
    // This exceeds the 1/8 of `--memory` that a leader keeps of its log.
    write();
    let peak = restart_peak_mib(&mut cluster, follower);
    assert_eq!(cluster.status_of(follower)["notes"]["snapshots_installed"], 1);
    println!("the peak was {peak} MiB");
    // Two copies of the values would exceed this by themselves. One takes up to 350 MiB, with
    // buffers and freed memory.
    assert!(peak < 2 * 200, "catching up on 200 MiB took {peak} MiB");
}

#[test]
fn locks_stop_at_the_memory_budget_and_can_still_be_released() {
    let (cluster, client) = one_node(&["--memory", "192MiB"]);
    let acquire = |number: u32| client.lock(format!("{number:500}")).acquire();
    let mut held = Vec::new();
    let refused = harness::crowds::stock::pipelined((0..400_000).map(acquire))
        .find_map(|it| it.map(|guard| held.push(guard)).err());
    let text = refused.expect("they do not fit").to_string();
    assert!(
        text.contains("node 1 has used its memory budget") && text.contains("--memory"),
        "{text}"
    );
    assert!(anonymous_mib(cluster.pid(1).unwrap()) < 192);
    let uses = &cluster.status_of(1)["resources"]["memory_bytes"];
    assert!(uses["locks"].as_u64() > Some(64 << 20), "{uses}");
    held.pop().unwrap().release().wait().unwrap();
    held.into_iter().for_each(client::LockGuard::detach);
}

#[test]
fn sixteen_engines_leave_a_small_node_room_for_data() {
    let flags = ["--memory", "512MiB"];
    let cluster = Setup::one_node().cores(16).shards(128).default_wal().flags(&flags).start();
    let pid = cluster.pid(1).unwrap();
    let idle = anonymous_mib(pid);
    assert!(idle < 128, "the idle node takes {idle} MiB");

    // This fills the buffers of nearly all shards' logs twice.
    let cache = cluster.client().cache();
    for number in 0..600 {
        cache.put(number.to_string(), vec![7; 1_000_000]).wait().unwrap();
        cache.delete(number.to_string()).wait().unwrap();
    }

    // A node saves memory only while it uses more than half.
    wait::until_seen("the buffers are freed", || anonymous_mib(pid), |&mib| mib <= 256);
}
