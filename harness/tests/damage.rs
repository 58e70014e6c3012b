//! Disk corruption: the node quarantines the damaged directory, and recovers its replicas from the other nodes.

use crate::common::written::WrittenKeys;
use crate::common::{servers, three_nodes};
use client::Client;
use engine::wal::batch;
use engine::wal::batch::BATCH_HEADER_BYTES;
use harness::cluster::{Cluster, ClusterConfig};
use node::storage::{snapshots, wal::segments};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const SHARDS: u32 = 4;
/// The time limit for the damaged node to recover its replicas, on a busy host.
const HEALED_WITHIN: Duration = Duration::from_secs(120);
/// The time limit for the first snapshot while the WAL fills up.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(60);
/// The node whose disk is damaged.
const DAMAGED: u32 = 2;

/// For each Raft group, the incarnation of the damaged node's replica, as reported by the leader.
type Incarnations = BTreeMap<u64, String>;

#[test]
fn a_wal_with_a_flipped_bit_is_quarantined_and_recovered_from_peers() {
    let mut cluster = start("damaged-journal", &[]);
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    let written_keys = WrittenKeys::put_many(&client, 300);
    let before = wait_for_incarnations(&cluster, |_| true);

    cluster.stop_node(DAMAGED).expect("a node stops");
    flip_in_the_middle(&engine_dir(&cluster).join("wal/0000.seg"));
    cluster.restart(DAMAGED, &[]).expect("it starts all the same");
    assert_named(&cluster, "E101");
    wait_for_incarnations(&cluster, |incarnations| is_another(incarnations, &before));

    // Restart from the repaired disk, which must show no more damage.
    cluster.stop_node(DAMAGED).expect("a node stops");
    cluster.restart(DAMAGED, &[]).expect("it starts");
    assert!(!quarantine_dir(&cluster, 2).exists(), "nothing else was set aside");

    // Kill node 1, so that every majority must include the recovered node.
    cluster.kill(1).expect("a node dies");
    cluster.wait_leaders().expect("the healed node and the third go on");
    written_keys.assert_present(&client);
    cluster.stop().expect("the nodes stop");
}

#[test]
fn a_snapshot_with_a_flipped_bit_is_quarantined_and_recovered_from_peers() {
    let mut cluster =
        start("damaged-snapshot", &["--segment-size", "20MiB", "--segments-max", "4"]);
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    let since = Instant::now();
    let mut written_keys = WrittenKeys::default();
    for key in 0.. {
        written_keys.put(&client, key % 100, vec![key as u8; 200_000]);
        if key % 100 == 99 && !snapshots(&cluster).is_empty() {
            break;
        }
        assert!(since.elapsed() < SNAPSHOT_WITHIN, "{}", cluster.log_tail(DAMAGED));
    }
    let before = wait_for_incarnations(&cluster, |_| true);

    cluster.stop_node(DAMAGED).expect("a node stops");
    // Damage every snapshot file. A single one might be an obsolete file that the node no longer reads.
    snapshots(&cluster).iter().for_each(|path| flip_in_the_middle(path));
    cluster.restart(DAMAGED, &[]).expect("it starts all the same");
    assert_named(&cluster, "E102");
    wait_for_incarnations(&cluster, |incarnations| is_another(incarnations, &before));

    cluster.kill(1).expect("a node dies");
    cluster.wait_leaders().expect("the healed node and the third go on");
    written_keys.assert_present(&client);
    cluster.stop().expect("the nodes stop");
}

#[test]
fn a_wal_whose_newest_segment_is_gone_is_quarantined_and_recovered_from_peers() {
    without_the_newest_segment("segment-gone", |path| {
        fs::remove_file(path).expect("a file is removed");
    });
}

#[test]
fn a_wal_whose_newest_segment_is_zeroed_is_quarantined_and_recovered_from_peers() {
    without_the_newest_segment("segment-zeroed", |path| {
        let bytes = fs::metadata(path).expect("the file is there").len();
        let file = fs::File::create(path).expect("a file is emptied");
        file.set_len(bytes).expect("it has its length again");
    });
}

/// Stops a node that has several WAL segments, destroys the newest with `lose`, and checks that the node recovers.
fn without_the_newest_segment(test: &str, lose: impl Fn(&Path)) {
    let mut cluster = start(test, &["--segment-size", "20MiB"]);
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    let (since, mut written_keys) = (Instant::now(), WrittenKeys::default());
    for key in 0.. {
        written_keys.put(&client, key % 100, vec![key as u8; 200_000]);
        if key % 20 == 19 && newest_segment(&cluster).0 > 1 {
            break;
        }
        assert!(since.elapsed() < SNAPSHOT_WITHIN, "{}", cluster.log_tail(DAMAGED));
    }
    let before = wait_for_incarnations(&cluster, |_| true);

    cluster.stop_node(DAMAGED).expect("a node stops");
    let (number, path) = newest_segment(&cluster);
    assert!(number > 1, "it is not the only one");
    lose(&path);
    cluster.restart(DAMAGED, &[]).expect("it starts all the same");
    assert_named(&cluster, "E109");
    wait_for_incarnations(&cluster, |incarnations| is_another(incarnations, &before));

    cluster.kill(1).expect("a node dies");
    cluster.wait_leaders().expect("the healed node and the third go on");
    written_keys.assert_present(&client);
    cluster.stop().expect("the nodes stop");
}

#[test]
fn an_engine_whose_directory_is_gone_is_refused_instead_of_bootstrapped_again() {
    let mut cluster = start("engine-gone", &[]);
    // Wait until the manifest lists the cluster's nodes. The restarted node infers from that list that it has served
    // before. Without the list, it would take the missing engine directory for a first start.
    let manifest = engine_dir(&cluster).with_file_name("MANIFEST");
    let since = Instant::now();
    while !fs::read_to_string(&manifest).is_ok_and(|text| text.contains("\nnodes = ")) {
        assert!(since.elapsed() < HEALED_WITHIN, "the manifest names the nodes");
        std::thread::sleep(Duration::from_millis(20));
    }
    cluster.stop_node(DAMAGED).expect("a node stops");
    fs::remove_dir_all(engine_dir(&cluster)).expect("a directory is removed");
    let refused = cluster.restart(DAMAGED, &[]).expect_err("it does not start").to_string();
    assert!(refused.contains("E107"), "{refused}");
    cluster.stop().expect("the nodes stop");
}

/// Starts three nodes with one engine each.
fn start(test: &str, flags: &[&str]) -> Cluster {
    let mut config = ClusterConfig { shards: Some(SHARDS), ..three_nodes(test) };
    config.flags = ["--engines", "1"].iter().chain(flags).map(ToString::to_string).collect();
    Cluster::start(config).expect("three nodes start")
}

fn engine_dir(cluster: &Cluster) -> PathBuf {
    cluster.nodes()[DAMAGED as usize - 1].data_dir.join("engine-00")
}

/// Returns the path to which the damaged directory is moved.
fn quarantine_dir(cluster: &Cluster, number: u32) -> PathBuf {
    engine_dir(cluster).with_file_name(format!("engine-00.damaged-{number}"))
}

/// Returns the paths of the damaged node's snapshot files.
fn snapshots(cluster: &Cluster) -> Vec<PathBuf> {
    let rows = fs::read_dir(engine_dir(cluster).join("snapshots")).expect("a directory");
    let paths = rows.flatten().map(|row| row.path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "snap")).collect()
}

/// Returns the number and path of the damaged node's newest WAL segment.
fn newest_segment(cluster: &Cluster) -> (u64, PathBuf) {
    let rows = fs::read_dir(engine_dir(cluster).join("wal")).expect("a directory");
    let segments = rows.flatten().map(|row| row.path());
    let segments = segments.filter(|path| path.extension().is_some_and(|it| it == "seg"));
    let begun = segments.filter_map(|path| {
        let mut head = [0; BATCH_HEADER_BYTES];
        fs::File::open(&path).and_then(|file| file.read_exact_at(&mut head, 0)).ok()?;
        Some((batch::claim(&head, 0)?.segment, path))
    });
    begun.max().expect("a node that served has a segment")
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
fn assert_named(cluster: &Cluster, code: &str) {
    let node = &cluster.nodes()[DAMAGED as usize - 1];
    let log = fs::read_to_string(&node.log).expect("the node has a log");
    let named = log.lines().find(|line| line.contains("E105 "));
    let named = named.unwrap_or_else(|| panic!("{log}"));
    assert!(named.contains(code) && named.contains("engine-00.damaged-1"), "{named}");
    assert!(quarantine_dir(cluster, 1).join("wal/0000.seg").exists(), "what was damaged is kept");
    assert_eq!(cluster.status(DAMAGED).expect("it answers")["renewed_engines"][0], 0);
}

/// Returns true if the damaged node has a new incarnation in every Raft group.
fn is_another(now: &Incarnations, before: &Incarnations) -> bool {
    now.iter().all(|(group, incarnation)| before[group] != *incarnation)
}

/// Waits until every Raft group has three voters, and the damaged node's incarnations satisfy `right`.
fn wait_for_incarnations(cluster: &Cluster, right: impl Fn(&Incarnations) -> bool) -> Incarnations {
    let since = Instant::now();
    loop {
        let incarnations = incarnations(cluster);
        if incarnations.len() == SHARDS as usize + 1 && right(&incarnations) {
            return incarnations;
        }
        assert!(since.elapsed() < HEALED_WITHIN, "{incarnations:?}\n{}", cluster.log_tail(DAMAGED));
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Returns the damaged node's incarnations in the Raft groups that have three voters.
fn incarnations(cluster: &Cluster) -> Incarnations {
    let mut incarnations = Incarnations::new();
    for status in (1..=3).filter_map(|node| cluster.status(node)) {
        let groups = status["groups"].as_array().into_iter().flatten();
        for group in groups.filter(|group| group["role"] == "leader") {
            let members: Vec<_> = group["members"].as_array().into_iter().flatten().collect();
            let all_vote = members.iter().all(|member| member["standing"] == "voter");
            let damaged = members.iter().find(|member| member["node"] == DAMAGED);
            if let (Some(member), 3, true) = (damaged, members.len(), all_vote) {
                let incarnation = member["incarnation"].as_str().expect("a life is a text");
                incarnations
                    .insert(group["group"].as_u64().expect("a number"), incarnation.to_owned());
            }
        }
    }
    incarnations
}

#[test]
fn a_hung_snapshot_write_does_not_block_a_shutdown() {
    let flags = ["--segment-size", "17MiB", "--segments-max", "4"].map(String::from).into();
    let config = ClusterConfig { nodes: 1, flags, ..three_nodes("hung-snapshot") };
    let mut cluster = Cluster::start(config).expect("a node starts");
    // Opening a FIFO blocks. Put one under each name that the next snapshot may have.
    let dir = snapshots::dir(&segments::engine_dir(&cluster.nodes()[0].data_dir, 0));
    for index in 0..500 {
        let path = dir.join(format!("g1-{index}.snap.new"));
        rustix::fs::mkfifoat(rustix::fs::CWD, path, rustix::fs::Mode::RWXU).expect("it is made");
    }
    let client = cluster.servers().config().deadline(Duration::from_secs(10)).connect().unwrap();
    let is_refused = |_| client.cache().put("key", vec![0; 1_000_000]).wait().is_err();
    assert!((0..200).any(is_refused), "the WAL fills without a snapshot");

    cluster.signal(1, rustix::process::Signal::TERM).unwrap();
    let since = Instant::now();
    while !cluster.log_tail(1).contains("did not stop within 10 s") {
        assert!(since.elapsed().as_secs() < 60, "the node still waits for its snapshot");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(cluster.stop_node(1).unwrap().is_some_and(|status| !status.success()));
}
