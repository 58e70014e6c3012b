//! `make damage`: each kind of file meets each kind of fault, on one and on three nodes, after a
//! stop and after a kill.
//!
//! Where a node refuses to start, the test follows the remedy in its message. Three nodes must lose
//! nothing. One node may lose only what it reports, or the end of its WAL after a kill, and must
//! never issue a number twice.

use super::{copy, flip_in_the_middle, restore, segments_of, tercetd};
use client::{Client, Code};
use fixture::{Nodes, Setup};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use wait::TIMEOUT;

const SHARDS: u32 = 2;
/// The number of keys that are written before the older copy is made, and again after it.
const KEYS: u32 = 20;
const MESSAGES: usize = 60;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum File {
    NewestSegment,
    OlderSegment,
    HighWaterMark,
    Snapshot,
    Page,
    Manifest,
    Stamp,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Flipped,
    Zeroed,
    Shortened,
    Missing,
    Reverted,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ending {
    Stop,
    Kill,
}

/// The way in which the damaged node came back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Remedy {
    None,
    Replace,
    Recover,
    Restore,
}

/// A stopped cluster, with copies of its directories.
struct Table {
    cluster: Nodes,
    ending: Ending,
    /// The fencing token of the last write, a lock that is still held.
    fence: u64,
}

#[test]
#[ignore = "make damage"]
fn one_node_after_a_stop() {
    Table::new(1, Ending::Stop).run();
}

#[test]
#[ignore = "make damage"]
fn one_node_after_a_kill() {
    Table::new(1, Ending::Kill).run();
}

#[test]
#[ignore = "make damage"]
fn three_nodes_after_a_stop() {
    Table::new(3, Ending::Stop).run();
}

#[test]
#[ignore = "make damage"]
fn three_nodes_after_a_kill() {
    Table::new(3, Ending::Kill).run();
}

impl Table {
    fn new(nodes: u32, ending: Ending) -> Table {
        let setup = Setup::failover(nodes).shards(SHARDS).flags(&["--engines", "1"]);
        let setup = setup.flags(&["--queue-memory", "1MiB", "--wal", "mapped"]);
        let mut cluster = setup.flags(&["--segment-size", "17MiB", "--segments-max", "4"]).start();
        let client = cluster.client();
        for number in 0..MESSAGES {
            client.queue("jobs").push(vec![number as u8; 20_000]).wait().expect("it is pushed");
        }
        write_keys(&client, 0..KEYS);
        // The WAL wraps around, so that every shard has a snapshot.
        write_filler(&client, 75);
        let backup = cluster.data_dir().join("backup");
        let taken =
            cluster.tool().args(["cluster", "backup"]).arg(backup).output().expect("the tool runs");
        assert!(taken.status.success(), "{taken:?}");

        // With a larger limit, the segment before the newest stays in use.
        let roomy = ["--segments-max", "12"];
        cluster.stop_node(1).expect("a node stops");
        cluster.restart(1, &roomy).expect("it starts");
        write_filler(&client, 18);

        // The older copy has the same newest segment as the final one, so that a revert only cuts
        // it short.
        cluster.stop_node(1).expect("a node stops");
        copy(&dir_of(&cluster, 1), &dir_of(&cluster, 1).with_extension("older"));
        cluster.restart(1, &roomy).expect("it starts");
        write_keys(&client, KEYS..2 * KEYS);
        let guard = client.lock("held").acquire().wait().expect("the lock is free");
        let fence = guard.fence();
        guard.detach();

        if ending == Ending::Stop {
            cluster.stop_node(1).expect("a node stops");
        }
        cluster.kill_all();
        for node in 1..=nodes {
            copy(&dir_of(&cluster, node), &dir_of(&cluster, node).with_extension("final"));
        }
        Table { cluster, ending, fence }
    }

    fn run(mut self) {
        use File::*;
        let nodes = self.cluster.nodes().len() as u32;
        for file in [NewestSegment, OlderSegment, HighWaterMark, Snapshot, Page, Manifest, Stamp] {
            for fault in
                [Fault::Flipped, Fault::Zeroed, Fault::Shortened, Fault::Missing, Fault::Reverted]
            {
                let case = format!("nodes: {nodes}, {:?}: {file:?} {fault:?}", self.ending);
                for dir in (1..=nodes).map(|node| dir_of(&self.cluster, node)) {
                    copy(&dir.with_extension("final"), &dir);
                }
                damage(&dir_of(&self.cluster, 1), file, fault);

                let remedy = self.start();
                let missing = self.count_missing();
                println!("{case}: remedy {remedy:?}, {missing} keys and messages missing");
                assert!(missing <= self.loss_max(file, fault, remedy), "{case}");
                self.check_fence(&case);
                self.cluster.kill_all();
            }
        }
    }

    /// Starts the nodes, and does what node 1 says if it refuses.
    fn start(&mut self) -> Remedy {
        let cluster = &mut self.cluster;
        fs::write(&cluster.nodes()[0].log, "").expect("the log is emptied");
        let nodes = cluster.nodes().len() as u32;
        (1..=nodes).for_each(|node| cluster.spawn(node, &[]).expect("the process starts"));
        let Err(refusal) = cluster.wait_ready(1) else { return self.await_voters(Remedy::None) };

        let refusal = refusal.to_string();
        let remedy = if nodes > 1 && refusal.contains("replace the node") {
            cluster.lose_disk(1).expect("it makes room");
            cluster.spawn(1, &[]).expect("it starts empty");
            let mut replace = cluster.tool();
            replace.args(["cluster", "replace-node", "1", &cluster.addresses()[0].to_string()]);
            let replace = || replace.output().expect("tercet starts");
            wait::until_seen("the node is replaced", replace, |it| it.status.success());
            Remedy::Replace
        } else if refusal.contains("`tercetd recover FILE`") {
            let file = cluster.data_dir().join("recovered");
            let report = tercetd("recover", &file, &dir_of(cluster, 1), &["--accept-loss"]);
            assert!(report.contains("DAMAGED: "), "{report}");
            restore(cluster, &file);
            Remedy::Recover
        } else {
            assert!(refusal.contains("restore a backup"), "{refusal}");
            restore(cluster, &cluster.data_dir().join("backup"));
            Remedy::Restore
        };
        self.await_voters(remedy)
    }

    /// Waits until every node votes in every group. With three nodes, then makes node 1 lead, so
    /// that its data is read.
    fn await_voters(&mut self, remedy: Remedy) -> Remedy {
        let cluster = &self.cluster;
        let nodes = cluster.nodes().len();
        cluster.await_groups("all nodes vote", SHARDS + 1, |group| {
            group["members"].as_array().is_some_and(|members| members.len() == nodes)
        });
        for shard in 0..SHARDS {
            wait::until("node 1 leads", || {
                let words = ["cluster", "transfer-leader", &(shard + 1).to_string(), "1"];
                cluster.leader_of(shard) == Some(1)
                    || cluster.tool().args(words).output().is_ok_and(|it| it.status.success())
            });
        }
        remedy
    }

    fn count_missing(&self) -> usize {
        let client = self.cluster.client();
        let is_missing = |key: &String| {
            let entry = client.cache().get(key.clone()).wait().expect("a get is answered");
            entry.inspect(|it| assert_eq!(it.value, key.as_bytes())).is_none()
        };
        let keys = (0..2 * KEYS).map(|key| format!("key/{key}")).filter(is_missing).count();

        let mut messages = MESSAGES;
        loop {
            match client.queue("jobs").pop(TIMEOUT, Duration::ZERO).wait() {
                Ok(Some(message)) => {
                    assert!(message.payload == vec![message.payload[0]; 20_000]);
                    message.ack().wait().expect("it is acknowledged");
                    messages -= 1;
                }
                Ok(None) => return keys + messages,
                Err(error) => assert_eq!(error.code(), Some(Code::MessageUnknown), "{error}"),
            }
        }
    }

    /// The number of keys and messages that a case may lose.
    fn loss_max(&self, file: File, fault: Fault, remedy: Remedy) -> usize {
        let later_keys = KEYS as usize;
        match (file, remedy) {
            _ if self.cluster.nodes().len() > 1 => 0,
            // One of the two shards is gone.
            (File::Snapshot, Remedy::Recover) => later_keys + later_keys / 2 + MESSAGES,
            (_, Remedy::Recover | Remedy::Restore) => later_keys,
            (File::Page, _) if self.cluster.log(1).contains("LOST") => MESSAGES / 2,
            (File::NewestSegment, _) if (self.ending, fault) == (Ending::Kill, Fault::Reverted) => {
                later_keys
            }
            _ => 0,
        }
    }

    /// Checks that the lock is still held, or else granted with a higher fencing token.
    fn check_fence(&self, case: &str) {
        let client = self.cluster.client();
        match client.lock("held").acquire_within(Duration::ZERO).wait() {
            Ok(guard) => assert!(guard.fence() > self.fence, "{case}: {}", guard.fence()),
            Err(error) => assert_eq!(error.code(), Some(Code::LockHeld), "{case}: {error}"),
        }
    }
}

fn dir_of(cluster: &Nodes, node: u32) -> PathBuf {
    cluster.nodes()[node as usize - 1].data_dir.clone()
}

fn write_keys(client: &Client, keys: std::ops::Range<u32>) {
    for key in keys.map(|key| format!("key/{key}")) {
        client.cache().put(key.clone(), key).wait().expect("a put is acknowledged");
    }
}

fn write_filler(client: &Client, megabytes: u32) {
    for count in 0..megabytes {
        let put = || client.cache().put(format!("filler/{}", count % 8), vec![1; 1_000_000]).wait();
        wait::until_ok("the WAL has room", put);
    }
}

/// Lists the files in a folder of the engine, in the order of their names.
fn files_in(dir: &Path, folder: &str) -> Vec<PathBuf> {
    let rows = fs::read_dir(dir.join("engine-00").join(folder)).expect("the folder exists");
    let mut files = Vec::from_iter(rows.flatten().map(|row| row.path()));
    files.sort();
    files
}

fn damage(dir: &Path, file: File, fault: Fault) {
    let segments = segments_of(&dir.join("engine-00"));
    let snapshots = files_in(dir, "snapshots");
    let pages = files_in(dir, "pages");
    let older = |path: &Path| {
        dir.with_extension("older").join(path.strip_prefix(dir).expect("a file of the node"))
    };
    let with_older = |path: PathBuf| (older(&path), path);

    // The files that never change are reverted to another file of their kind.
    let (reverted, path) = match file {
        File::NewestSegment => with_older(segments[segments.len() - 1].1.clone()),
        File::OlderSegment => (segments[0].1.clone(), segments[segments.len() - 2].1.clone()),
        File::HighWaterMark => with_older(dir.join("engine-00/wal/witness")),
        File::Snapshot => (snapshots[0].clone(), snapshots[snapshots.len() - 1].clone()),
        File::Page => (pages[0].clone(), pages[1].clone()),
        File::Manifest => with_older(dir.join("MANIFEST")),
        File::Stamp => with_older(dir.join("engine-00/stamp")),
    };

    let length = fs::metadata(&path).expect("the file exists").len();
    let cut_to = |length| fs::File::options().write(true).open(&path)?.set_len(length);
    let done = match fault {
        Fault::Flipped => return flip_in_the_middle(&path),
        Fault::Zeroed => cut_to(0).and_then(|()| cut_to(length)),
        Fault::Shortened => cut_to(length / 2),
        Fault::Missing => fs::remove_file(&path),
        Fault::Reverted => fs::read(reverted).and_then(|bytes| fs::write(&path, bytes)),
    };
    done.expect("the file is damaged");
}
