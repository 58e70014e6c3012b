//! Damaged, reverted and deleted files. A node recovers its replicas from the other nodes, or says
//! what to do.

mod copies;
mod journal;
mod running;
mod table;

use crate::common::written::WrittenKeys;
use client::Client;
use engine::wal::batch;
use engine::wal::batch::BATCH_HEADER_BYTES;
use fixture::{Nodes, Setup, program};
use node::storage::{snapshots, wal::segments};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use wait::STALL_MAX;

const SHARDS: u32 = 4;
/// The node whose disk is damaged.
const DAMAGED: u32 = 2;

/// For each Raft group, the incarnation of the damaged node's replica, as reported by the leader.
type Incarnations = BTreeMap<u64, String>;

#[test]
fn a_wal_with_a_flipped_bit_is_quarantined_and_recovered_from_peers() {
    let mut cluster = start(&[]);
    let client = cluster.client();
    let written_keys = WrittenKeys::put_many(&client, 300);
    let before = await_new_incarnations(&cluster, &Incarnations::new());

    cluster.stop_node(DAMAGED).expect("a node stops");
    flip_in_the_middle(&engine_dir(&cluster).join("wal/0000.seg"));
    cluster.restart(DAMAGED, &[]).expect("it starts all the same");
    assert_named(&cluster, "E101");
    await_new_incarnations(&cluster, &before);

    // Restart from the repaired disk, which must show no more damage.
    cluster.stop_node(DAMAGED).expect("a node stops");
    cluster.restart(DAMAGED, &[]).expect("it starts");
    assert!(!quarantine_dir(&cluster, 2).exists(), "nothing else was set aside");

    // Kill node 1, so that every majority must include the recovered node.
    cluster.kill(1).expect("a node dies");
    cluster.wait_leaders().expect("the healed node and the third go on");
    written_keys.assert_present(&client);
}

#[test]
fn damaged_snapshots_of_different_shards_on_every_node_cost_only_their_replicas() {
    let mut cluster = start(&["--segment-size", "17MiB", "--segments-max", "4"]);
    let client = cluster.client();
    // Node N loses its snapshot of group N.
    let have_snapshots = || (1..=3).all(|node| !snapshots(&cluster, node, node).is_empty());
    let written_keys = write_until(&client, "there are snapshots", have_snapshots);
    let before = await_new_incarnations(&cluster, &Incarnations::new());

    cluster.kill_all();
    for node in 1..=3 {
        // A single file might be an obsolete one that the node no longer reads.
        snapshots(&cluster, node, node).iter().for_each(|path| flip_in_the_middle(path));
    }
    cluster.restart_all();

    let after = await_new_incarnations(&cluster, &Incarnations::new());
    let replaced = Vec::from_iter(before.keys().filter(|group| before[group] != after[group]));
    assert_eq!(replaced, [&u64::from(DAMAGED)]);
    assert!(cluster.log(DAMAGED).contains("E102 ") && !quarantine_dir(&cluster, 1).exists());
    written_keys.assert_present(&client);
}

#[test]
fn a_reverted_follower_is_named_and_rebuilt() {
    let mut cluster = Setup::replicated(3).flags(&["--engines", "1"]).start();
    let leader = cluster.leader(0);
    let follower = leader % 3 + 1;
    let dir = cluster.nodes()[follower as usize - 1].data_dir.clone();
    let image = dir.with_extension("image");
    cluster.kill(follower).expect("a node dies");
    copy(&dir, &image);
    cluster.restart(follower, &[]).expect("it starts");
    let written_keys = WrittenKeys::put_many(&cluster.client(), 30);
    cluster.await_groups("the followers have all entries", 2, |group| {
        let followers = group["peers"].as_array().expect("a leader has followers");
        followers.iter().all(|it| it["match_index"] == group["last_index"])
    });

    cluster.kill(follower).expect("a node dies");
    copy(&image, &dir);
    cluster.restart(follower, &[]).expect("it is rebuilt");

    cluster.await_log(leader, "a follower lacks writes that it acknowledged");
    cluster.await_log(follower, "removed a replica from this node");
    written_keys.assert_present(&cluster.client());
}

#[test]
fn a_node_whose_directory_is_deleted_refuses_writes_and_can_be_backed_up() {
    let mut cluster = Setup::one_node().flags(&["--queue-memory", "1MiB"]).start();
    let written_keys = WrittenKeys::put_many(&cluster.client(), 30);
    // Most of these messages are only in page files, and are lost with them.
    let queue = cluster.client().queue("jobs");
    for _ in 0..200 {
        queue.push(vec![0; 100_000]).wait().expect("it is pushed");
    }
    let hasty = cluster.config().deadline(Duration::from_millis(300));
    let hasty = wait::until_ok("a client connects", || hasty.clone().connect());
    let dir = cluster.nodes()[0].data_dir.clone();

    // The deletion is slow: the node notices the missing WAL while its page files still exist.
    wait::until_ok("the WAL is deleted", || fs::remove_dir_all(dir.join("engine-00/wal")));

    let status = cluster.await_status(1, "the node is not ready", |it| it["ready"] == false);
    assert!(status["not_ready_because"].to_string().contains("E209 "), "{status}");
    let status = cluster.tool().arg("status").output().unwrap();
    assert_eq!(status.status.code(), Some(4));
    assert!(String::from_utf8_lossy(&status.stdout).contains("node 1: E209 "), "{status:?}");
    wait::until("a write is refused", || hasty.cache().put("later", "lost").wait().is_err());
    wait::until_ok("the directory is deleted", || fs::remove_dir_all(&dir));
    let file = cluster.data_dir().join("backup");
    let backup = cluster.tool().args(["cluster", "backup"]).arg(&file).output().unwrap();
    assert!(backup.status.success(), "{backup:?}");

    assert_eq!(cluster.stop_node(1).unwrap().and_then(|it| it.code()), Some(74));
    let refused = cluster.restart(1, &[]).expect_err("it does not start empty").to_string();
    assert!(refused.contains("restore"), "{refused}");
    restore(&mut cluster, &file);
    written_keys.assert_present(&cluster.client());
}

#[test]
fn a_node_without_peers_refuses_a_damaged_last_batch_and_its_remedy_saves_the_rest() {
    let mut cluster = Setup::one_node().start();
    let client = cluster.client();
    let written_keys = WrittenKeys::put_many(&client, 30);
    let version = client.cache().put("last", "needle").wait().expect("a put is acknowledged");
    cluster.stop_node(1).expect("a node stops");

    let dir = cluster.nodes()[0].data_dir.clone();
    let segment = dir.join("engine-00/wal/0000.seg");
    let mut bytes = fs::read(&segment).expect("the file is there");
    let at = bytes.windows(6).position(|it| it == b"needle").expect("the put is in the WAL");
    bytes[at] ^= 1;
    fs::write(&segment, bytes).expect("the file is written");

    let refused = cluster.restart(1, &[]).expect_err("it does not start").to_string();
    assert!(refused.contains("E101 ") && refused.contains("tercetd recover"), "{refused}");
    let file = cluster.data_dir().join("recovered");
    let report = tercetd("recover", &file, &dir, &["--accept-loss"]);
    assert!(report.contains("DAMAGED: "), "{report}");
    restore(&mut cluster, &file);

    let client = cluster.client();
    written_keys.assert_present(&client);
    assert!(client.cache().put("last", "again").wait().expect("it serves") > version);
}

/// Replaces the directory `to` with a copy of `from`.
fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.expect("cp starts").success());
}

/// Runs a subcommand of the server, and returns its standard output.
fn tercetd(subcommand: &str, file: &Path, dir: &Path, flags: &[&str]) -> String {
    let mut command = Command::new(program("tercetd"));
    command.arg(subcommand).arg(file).arg("--data-dir").arg(dir).args(flags);
    let output = command.output().expect("tercetd starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Restores a backup in the place of the only node, and starts it.
fn restore(cluster: &mut Nodes, file: &Path) {
    let dir = cluster.nodes()[0].data_dir.clone();
    let address = cluster.nodes()[0].address.to_string();
    cluster.lose_disk(1).expect("it makes room");
    let flags = ["--cores", "1", "--segment-size", "17MiB", "--listen", &address];
    tercetd("restore", file, &dir, &flags);
    cluster.restart(1, &[]).expect("it starts from the file");
}

#[test]
fn a_wal_whose_newest_segment_is_gone_is_quarantined_and_recovered_from_peers() {
    without_the_newest_segment(|path| {
        fs::remove_file(path).expect("a file is removed");
    });
}

#[test]
fn a_wal_whose_newest_segment_is_zeroed_is_quarantined_and_recovered_from_peers() {
    without_the_newest_segment(|path| {
        let bytes = fs::metadata(path).expect("the file is there").len();
        let file = fs::File::create(path).expect("a file is emptied");
        file.set_len(bytes).expect("it has its length again");
    });
}

/// Stops a node that has several WAL segments, destroys the newest with `lose`, and checks that the
/// node recovers.
fn without_the_newest_segment(lose: impl Fn(&Path)) {
    let mut cluster = start(&["--segment-size", "20MiB"]);
    let client = cluster.client();
    let written_keys =
        write_until(&client, "a second segment is in use", || newest_segment(&cluster).0 > 1);
    let before = await_new_incarnations(&cluster, &Incarnations::new());

    cluster.stop_node(DAMAGED).expect("a node stops");
    let (number, path) = newest_segment(&cluster);
    assert!(number > 1, "it is not the only one");
    lose(&path);
    cluster.restart(DAMAGED, &[]).expect("it starts all the same");
    assert_named(&cluster, "E109");
    await_new_incarnations(&cluster, &before);

    cluster.kill(1).expect("a node dies");
    cluster.wait_leaders().expect("the healed node and the third go on");
    written_keys.assert_present(&client);
}

#[test]
fn an_engine_whose_directory_is_gone_is_refused_instead_of_bootstrapped_again() {
    let mut cluster = start(&[]);
    // Wait until the manifest lists the cluster's nodes. The restarted node infers from that list
    // that it has served before. Without the list, it would take the missing engine directory for a
    // first start.
    let manifest = engine_dir(&cluster).with_file_name("MANIFEST");
    let text = || fs::read_to_string(&manifest).unwrap_or_default();
    wait::until_seen("the manifest lists the nodes", text, |it| it.contains("\nnodes = "));
    cluster.stop_node(DAMAGED).expect("a node stops");
    fs::remove_dir_all(engine_dir(&cluster)).expect("a directory is removed");
    let refused = cluster.restart(DAMAGED, &[]).expect_err("it does not start").to_string();
    assert!(refused.contains("E107"), "{refused}");
}

/// Starts three nodes with one engine each.
fn start(flags: &[&str]) -> Nodes {
    Setup::failover(3).shards(SHARDS).flags(&["--engines", "1"]).flags(flags).start()
}

/// Overwrites 100 large keys in turn until `holds` is true.
#[track_caller]
fn write_until(client: &Client, what: &str, holds: impl Fn() -> bool) -> WrittenKeys {
    let mut written_keys = WrittenKeys::default();
    let mut keys = 0..;
    wait::until(what, || {
        for key in keys.by_ref().take(20) {
            written_keys.put(client, key % 100, vec![key as u8; 200_000]);
        }
        holds()
    });
    written_keys
}

fn engine_dir(cluster: &Nodes) -> PathBuf {
    cluster.nodes()[DAMAGED as usize - 1].data_dir.join("engine-00")
}

/// Returns the path to which the damaged directory is moved.
fn quarantine_dir(cluster: &Nodes, number: u32) -> PathBuf {
    engine_dir(cluster).with_file_name(format!("engine-00.damaged-{number}"))
}

/// Returns the paths of a node's snapshot files of a group.
fn snapshots(cluster: &Nodes, node: u32, group: u32) -> Vec<PathBuf> {
    let dir = cluster.nodes()[node as usize - 1].data_dir.join("engine-00/snapshots");
    let rows = fs::read_dir(dir).expect("a directory").flatten();
    let is_wanted = |name: &str| name.starts_with(&format!("g{group}-")) && name.ends_with(".snap");
    rows.filter(|row| row.file_name().to_str().is_some_and(is_wanted))
        .map(|row| row.path())
        .collect()
}

/// Returns the number and path of the damaged node's newest WAL segment.
fn newest_segment(cluster: &Nodes) -> (u64, PathBuf) {
    segments_of(&engine_dir(cluster)).pop().expect("a node that served has a segment")
}

/// Returns the number and path of each WAL segment that was written to, oldest first.
fn segments_of(engine_dir: &Path) -> Vec<(u64, PathBuf)> {
    let rows = fs::read_dir(engine_dir.join("wal")).expect("a directory");
    let segments = rows.flatten().map(|row| row.path());
    let segments = segments.filter(|path| path.extension().is_some_and(|it| it == "seg"));
    let begun = segments.filter_map(|path| {
        let mut head = [0; BATCH_HEADER_BYTES];
        fs::File::open(&path).and_then(|file| file.read_exact_at(&mut head, 0)).ok()?;
        Some((batch::unverified_header(&head, 0)?.segment, path))
    });
    Vec::from_iter(BTreeMap::from_iter(begun))
}

/// Flips one bit of a nonzero byte in the middle of the file's written part.
fn flip_in_the_middle(path: &Path) {
    let bytes = fs::read(path).expect("the file is there");
    let last = bytes.iter().rposition(|byte| *byte != 0).expect("something was written");
    let at = (last / 2..last).find(|at| bytes[*at] != 0).expect("not the last byte alone");
    let file = fs::OpenOptions::new().write(true).open(path).expect("the file can be written");
    file.write_all_at(&[bytes[at] ^ 4], at as u64).expect("a byte is written");
    file.sync_all().expect("it is on the disk");
}

/// Asserts that the node's log and status report the damage, and that the old directory is kept.
fn assert_named(cluster: &Nodes, code: &str) {
    let node = &cluster.nodes()[DAMAGED as usize - 1];
    let log = fs::read_to_string(&node.log).expect("the node has a log");
    let named = log.lines().find(|line| line.contains("E105 "));
    let named = named.unwrap_or_else(|| panic!("{log}"));
    assert!(named.contains(code) && named.contains("engine-00.damaged-1"), "{named}");
    assert!(quarantine_dir(cluster, 1).join("wal/0000.seg").exists(), "what was damaged is kept");
    assert_eq!(cluster.status_of(DAMAGED)["renewed_engines"][0], 0);
}

/// Waits until every Raft group has three voters, and the damaged node has none of the incarnations
/// in `old`.
fn await_new_incarnations(cluster: &Nodes, old: &Incarnations) -> Incarnations {
    let of_group = |group: &Value| {
        let members = group["members"].as_array().filter(|members| members.len() == 3)?;
        let damaged = members.iter().find(|member| member["node"] == DAMAGED)?;
        Some((group["group"].as_u64()?, damaged["incarnation"].as_str()?.to_owned()))
    };
    let is_new =
        |group: &Value| of_group(group).is_some_and(|(id, new)| old.get(&id) != Some(&new));
    let groups = cluster.await_groups("the node votes with new replicas", SHARDS + 1, is_new);
    groups.iter().filter_map(of_group).collect()
}

#[test]
fn a_hung_snapshot_write_does_not_block_a_shutdown() {
    let mut cluster =
        Setup::one_node().flags(&["--segment-size", "17MiB", "--segments-max", "4"]).start();
    // Opening a FIFO blocks. Put one under each name that the next snapshot may have.
    let dir = snapshots::dir(&segments::engine_dir(&cluster.nodes()[0].data_dir, 0));
    for index in 0..500 {
        let path = dir.join(format!("g1-{index}.snap.new"));
        rustix::fs::mkfifoat(rustix::fs::CWD, path, rustix::fs::Mode::RWXU).expect("it is made");
    }
    let client = cluster.config().deadline(2 * STALL_MAX).connect().unwrap();
    let is_refused = |_| client.cache().put("key", vec![0; 1_000_000]).wait().is_err();
    assert!((0..200).any(is_refused), "the WAL fills without a snapshot");

    cluster.signal(1, rustix::process::Signal::TERM).unwrap();
    cluster.await_log(1, "did not stop within 10 s");
    assert!(cluster.stop_node(1).unwrap().is_some_and(|status| !status.success()));
}
