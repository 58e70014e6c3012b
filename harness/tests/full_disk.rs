//! Tests of a full disk with the real server. Node 2 of three keeps its data in a small file system
//! of its own.
//!
//! This needs a mount namespace, and so root or user namespaces. Without one, the tests fail with
//! an explanation, because skipping them would hide that full disks went untested.

use client::Client;
use fixture::{Nodes, Setup, program};
use harness::cluster::ClusterError;
use harness::cluster::ask::http_get;
use node::storage::wal::segments;
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use wait::TIMEOUT;
use wire::Code;

/// The node whose disk is small.
const SMALL: u32 = 2;
/// The exit code of a node whose disk is full.
const EXIT_DISK_FULL: i32 = 28;
const VALUE_BYTES: usize = 200_000;
const SEGMENT_SIZE: &str = "20MiB";
/// A disk with room for all segments and snapshots of [`fill`].
const ROOMY_MIB: u32 = 352;

/// The kind of file for which the small disk has no room.
#[derive(Clone, Copy, PartialEq)]
enum NoRoomFor {
    Segment,
    Snapshot,
}

/// A tmpfs in its own mount namespace. Dropping this value removes both.
struct SmallDisk {
    at: PathBuf,
    holder: Child,
    /// The command prefix that runs a program in the small disk's mount namespace.
    enter: Vec<String>,
}

impl SmallDisk {
    fn mount(at: &Path, mebibytes: u32) -> SmallDisk {
        std::fs::create_dir_all(at).expect("a directory to mount on");
        let is_root = rustix::process::geteuid().is_root();
        let script = format!(
            "mount -t tmpfs -o size={mebibytes}m tercet-small \"$0\" && echo mounted && exec cat"
        );
        let mut command = Command::new("unshare");
        command.args(if is_root { &["-m"][..] } else { &["-r", "-m"][..] });
        command.args(["sh", "-c", &script]).arg(at).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = command.spawn().expect("unshare (util-linux) is installed");
        let mut printed = String::new();
        let out = holder.stdout.take().expect("it was piped");
        BufReader::new(out).read_line(&mut printed).expect("the mount says how it went");
        assert_eq!(
            printed, "mounted\n",
            "NOT TESTED: no small file system can be mounted here. Run this as root, or allow user namespaces"
        );
        let pid = holder.id().to_string();
        let mut enter: Vec<String> = ["nsenter", "-t", &pid, "-m"].map(String::from).into();
        if !is_root {
            enter.extend(["-U".into(), "--preserve-credentials".into()]);
        }
        SmallDisk { at: at.to_owned(), holder, enter }
    }

    fn resize(&self, mebibytes: u32) {
        self.run(&["mount", "-o", &format!("remount,size={mebibytes}m")], &self.at);
    }

    /// Allocates all blocks of the sparse segments with which a WAL starts. The node itself may do
    /// so at any later time.
    fn allocate_first_segments(&self) {
        for slot in 0..segments::SEGMENTS_MIN {
            let path = segments::path(&segments::engine_dir(&self.at, 0), slot);
            self.run(&["fallocate", "--keep-size", "--length", SEGMENT_SIZE], &path);
        }
    }

    /// Runs a program on `path` in this mount namespace.
    fn run(&self, program: &[&str], path: &Path) {
        let mut command = Command::new(&self.enter[0]);
        command.args(&self.enter[1..]).args(program).arg(path);
        assert!(command.status().expect("nsenter is installed").success(), "{command:?}");
    }

    /// Writes a wrapper for `tercetd` that runs node [`SMALL`] in this mount namespace.
    fn tercetd(&self, script: &Path) -> PathBuf {
        let (enter, tercetd) = (self.enter.join(" "), program("tercetd"));
        let tercetd = tercetd.display();
        let text = format!(
            "#!/bin/sh\ncase \" $* \" in\n*\" --node {SMALL} \"*) exec {enter} -- '{tercetd}' \"$@\" ;;\n\
             *) exec '{tercetd}' \"$@\" ;;\nesac\n"
        );
        std::fs::write(script, text).expect("a script is written");
        let mode = std::fs::Permissions::from_mode(0o755);
        std::fs::set_permissions(script, mode).expect("a script is made a program");
        script.to_owned()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Closing stdin ends the process that keeps the mount namespace alive. The kernel removes
        // the tmpfs once the namespace has no process left.
        drop(self.holder.stdin.take());
        let _ = self.holder.wait();
    }
}

/// A thread that overwrites some keys in turn, until it is stopped or dropped.
struct Writer {
    running: Arc<()>,
    thread: JoinHandle<()>,
}

impl Writer {
    fn start(client: &Client, keys: usize) -> Writer {
        let running = Arc::new(());
        let (cache, watched) = (client.cache(), Arc::downgrade(&running));
        let thread = std::thread::spawn(move || {
            for key in (0..keys).cycle().take_while(|_| watched.strong_count() > 0) {
                // A put fails if there is no majority for too long.
                let _ = cache.put(format!("key/{key}"), vec![1; VALUE_BYTES]).wait();
            }
        });
        Writer { running, thread }
    }

    fn stop(self) {
        drop(self.running);
        self.thread.join().expect("the writer does not panic");
    }
}

/// Writes until the node with the small disk exits, and checks that its log names the file. Then
/// checks that the other nodes serve without it, and that the node rejoins once it has space.
fn fill(file: NoRoomFor) {
    let (mebibytes, segments_max, says) = match file {
        NoRoomFor::Segment => (20 + 8, "12", ".seg: "),
        NoRoomFor::Snapshot => (4 * 20 + 8, "4", "the snapshot of shard 0 in "),
    };
    let flags = ["--segment-size", SEGMENT_SIZE, "--segments-max", segments_max, "--wal", "mapped"];
    // Below feature level 20 no write is refused, so the disk fills as if something else had taken
    // its reserve.
    let (disk, mut cluster) = start(Setup::failover(3).flags(&flags).level_max(19), ROOMY_MIB);
    // A node that the majority does not need would fall behind instead of filling its disk.
    cluster.stop_node(1).expect("a node stops");
    disk.resize(mebibytes);
    let client = cluster.client();
    let put = |key: usize| {
        let value = vec![key as u8; VALUE_BYTES];
        client.cache().put(format!("key/{key}"), value).wait().expect("a put is acknowledged")
    };

    if file == NoRoomFor::Snapshot {
        // Give the WAL all of its space first, or a segment could hit the full disk before a
        // snapshot does. Overwriting one key creates the remaining segments, and keeps snapshots
        // small.
        disk.allocate_first_segments();
        (0..(60 << 20) / VALUE_BYTES).for_each(|_| _ = put(0));
    }
    let writer = Writer::start(&client, if file == NoRoomFor::Segment { 1 } else { 100 });
    let await_exit =
        |cluster: &mut Nodes| wait::until_ok("the node exits", || ended(cluster).ok_or("it runs"));
    let (status, tail) = await_exit(&mut cluster);
    println!("node {SMALL} ended with {status}:\n{tail}");
    assert_eq!(status.code(), Some(EXIT_DISK_FULL));
    let last = tail.lines().last().expect("it said why");
    assert!(last.starts_with("tercetd: E202 the disk is full: "), "{last}");
    // `says` need not be in the last line, because another write may fail and be logged before the
    // node stops.
    assert!(tail.contains(says), "{tail}");

    // Without free space, the node exits again with the same code.
    cluster.spawn(SMALL, &[]).expect("a process starts");
    let (status, tail) = await_exit(&mut cluster);
    assert_eq!(status.code(), Some(EXIT_DISK_FULL), "{tail}");

    // The other two nodes serve writes.
    cluster.restart(1, &[]).expect("the stopped node starts again");
    writer.stop();
    let versions: Vec<u64> = (0..100).map(put).collect();
    disk.resize(ROOMY_MIB);
    let took = cluster.restart(SMALL, &[]).expect("with room the node starts again");
    println!("ready again after {took:?}");
    // With node 1 stopped, every read and write needs the node whose disk was full.
    cluster.stop_node(1).expect("a node stops");
    cluster.wait_leaders().expect("two of three are a majority");
    for (key, version) in (0..).zip(versions) {
        let entry = client.cache().get(format!("key/{key}")).wait();
        let line = entry.expect("a get is answered").expect("an acknowledged line is there");
        assert_eq!((line.version, &line.value[..]), (version, &vec![key as u8; VALUE_BYTES][..]));
    }
    put(0);
    cluster.check(SMALL).expect("it still runs");
}

/// Returns the exit status and the log tail of the node with the small disk, if it has exited.
fn ended(cluster: &mut Nodes) -> Option<(ExitStatus, String)> {
    match cluster.check(SMALL) {
        Ok(()) => None,
        Err(ClusterError::Ended { status, tail, .. }) => Some((status, tail)),
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn a_disk_without_room_for_a_segment_stops_its_node_alone_until_there_is_room() {
    fill(NoRoomFor::Segment);
}

#[test]
fn a_disk_without_room_for_a_snapshot_stops_its_node_alone_until_there_is_room() {
    fill(NoRoomFor::Snapshot);
}

#[test]
fn a_restore_that_cannot_fit_says_so_before_it_writes() {
    let cluster = Setup::one_node().start();
    let cache = cluster.client().cache();
    (0..30).for_each(|key| _ = cache.put(key.to_string(), vec![1; VALUE_BYTES]).wait().unwrap());
    let file = cluster.data_dir().join("backup");
    crate::backup::done(&cluster, &["backup", file.to_str().unwrap()]);

    let disk = SmallDisk::mount(&cluster.data_dir().join("small"), 4);
    let restore = || {
        let mut command = Command::new(&disk.enter[0]);
        command.args(&disk.enter[1..]).arg(program("tercetd")).arg("restore").arg(&file);
        command.arg("--data-dir").arg(&disk.at).output().unwrap()
    };
    let refused = restore();
    assert_eq!(refused.status.code(), Some(EXIT_DISK_FULL), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("E157 the restore needs 6 MiB"));

    disk.resize(ROOMY_MIB);
    let repeated = restore();
    assert!(repeated.status.success(), "{repeated:?}");
}

/// Starts nodes, of which node [`SMALL`] has a disk of this size.
fn start(mut setup: Setup, mebibytes: u32) -> (SmallDisk, Nodes) {
    let disk = SmallDisk::mount(&setup.dir().join(format!("node-{SMALL}")), mebibytes);
    setup.config.tercetd = Some(disk.tercetd(&setup.dir().join("tercetd")));
    (disk, setup.start())
}

/// Starts three nodes with `flags`, of which one has a disk of 256 MiB.
fn on_small_disk(flags: &[&str]) -> (SmallDisk, Nodes) {
    start(Setup::failover(3).default_wal().flags(flags), 256)
}

/// Overwrites eight keys with 400 MiB in all, unless the node with the small disk exits first.
fn overwrite(cluster: &mut Nodes) -> Option<(ExitStatus, String)> {
    let client = cluster.client();
    (0..(400 << 20) / VALUE_BYTES).find_map(|key| {
        let put = client.cache().put(format!("key/{}", key % 8), vec![1; VALUE_BYTES]).wait();
        put.expect("a put is acknowledged");
        ended(cluster)
    })
}

#[test]
fn the_default_wal_fits_a_small_disk() {
    let (_disk, mut cluster) = on_small_disk(&[]);
    cluster.stop_node(1).expect("a node stops, so that every write needs the small disk");
    assert_eq!(overwrite(&mut cluster), None);
    cluster.kill(SMALL).expect("it is killed");
    cluster.restart(SMALL, &[]).expect("it starts again");
}

#[test]
fn the_disk_space_for_queues_follows_a_volume_that_is_grown() {
    let (disk, cluster) = on_small_disk(&[]);
    let client = cluster.client();
    let limit_mib = || {
        let entries = client.usage().wait().expect("the shard has a leader").entries;
        let entry = entries.iter().find(|it| it.resource == client::usage::Resource::QueueDisk);
        entry.and_then(|it| it.total).map(|total| total.max >> 20)
    };
    wait::until_seen("the small disk is the limit", limit_mib, |it| matches!(it, Some(..=64)));

    disk.resize(768);

    wait::until_seen("the limit follows", limit_mib, |it| matches!(it, Some(160..=192)));
}

#[test]
fn a_wal_stops_growing_before_it_fills_its_disk() {
    let (_disk, mut cluster) = on_small_disk(&["--segment-size", "40MiB", "--segments-max", "12"]);
    let log = cluster.log(SMALL);
    assert!(log.contains("the WALs can grow to 480 MiB"), "{log}");
    cluster.stop_node(1).expect("a node stops, so that every write needs the small disk");
    assert_eq!(overwrite(&mut cluster), None);
}

/// Waits until the shards accept the keys that [`overwrite`] uses. They learn of the end of a
/// shortage through their logs, later than the node reports it.
fn await_room(cluster: &Nodes) {
    cluster.await_status(SMALL, "the shortage is over", |it| it["resources"]["shortage"].is_null());
    let cache = cluster.client().cache();
    for key in 0..8 {
        let put = || cache.put(format!("key/{key}"), vec![1; VALUE_BYTES]).wait();
        let is_decided = |put: &Result<_, client::Error>| {
            !put.as_ref().is_err_and(|why| why.code() == Some(Code::StateFull))
        };
        wait::until_seen("the shard has room", put, is_decided).expect("the key is written");
    }
}

#[test]
fn a_wal_that_has_filled_its_disk_gives_the_space_back() {
    let (disk, mut cluster) = on_small_disk(&["--segment-size", SEGMENT_SIZE]);
    cluster.stop_node(SMALL).expect("it stops");
    for slot in 0..12 {
        disk.run(
            &["fallocate", "--length", SEGMENT_SIZE],
            &segments::path(&segments::engine_dir(&disk.at, 0), slot),
        );
    }
    cluster.restart(SMALL, &[]).expect("it starts on the full disk");
    cluster.await_status(SMALL, "segments are removed", |it| {
        it["disk_free_bytes"].as_u64() >= Some(64 << 20)
    });
    await_room(&cluster);
    cluster.stop_node(1).expect("a node stops, so that every write needs the small disk");
    assert_eq!(overwrite(&mut cluster), None);
}

/// Starts a cluster whose small disk has room for about 35 MiB of keys.
fn on_crowded_disk() -> (SmallDisk, Nodes, Client) {
    // A larger WAL could end a shortage by giving a segment back.
    let (disk, mut cluster) = on_small_disk(&["--cache-size", "1GiB", "--segments-max", "4"]);
    disk.run(&["fallocate", "--length", "100MiB"], &disk.at.join("engine-00/ballast"));
    cluster.stop_node(1).expect("a node stops, so that every write needs the small disk");
    let client = cluster.client();
    (disk, cluster, client)
}

#[test]
fn a_burst_of_writes_does_not_use_up_the_reserve_of_a_disk() {
    let (_disk, mut cluster, client) = on_crowded_disk();
    // Memory for a value of this size is hardly rounded up, so the reserve has no slack.
    let value = vec![1; 262_000];
    let burst = client.cache().put_many((0..300).map(|key| (key.to_string(), &value)), None);
    let mut stored = Vec::new();
    for (key, result) in burst.wait().unwrap().into_iter().enumerate() {
        match result {
            Ok(_) => stored.push(key),
            Err(why) => assert_eq!(why.code(), Some(Code::StateFull), "{why}"),
        }
    }
    // The disk has room for two snapshots of 175 keys.
    assert!((80..=175).contains(&stored.len()), "{} keys were stored", stored.len());
    // Overwrites go through the whole WAL, and so need snapshots.
    for key in stored.iter().cycle().take(400) {
        client.cache().put(key.to_string(), value.clone()).wait().unwrap();
    }
    cluster.check(SMALL).expect("it still runs");
}

#[test]
fn a_nearly_full_disk_refuses_new_data_and_serves_the_rest() {
    let (disk, mut cluster, client) = on_crowded_disk();
    let put = |key: usize| client.cache().put(key.to_string(), vec![1; VALUE_BYTES]).wait();
    let refused = (0..1_000).find_map(|key| put(key).err()).expect("the disk is too small");
    assert!(refused.to_string().contains("node 2 has only its reserve of disk space"), "{refused}");
    wait::until("the console names the node", || {
        let (_, page) = http_get(cluster.nodes()[2].http, "/console/cluster", TIMEOUT).unwrap();
        String::from_utf8_lossy(&page)
            .contains("Node 2: the node has only its reserve of disk space")
    });
    disk.run(&["fallocate", "--length", "105MiB"], &disk.at.join("engine-00/ballast"));
    client.lock("cleanup").acquire().wait().unwrap().release().wait().unwrap();
    // Overwrites go through the whole WAL, and so need snapshots.
    (0..500).for_each(|key| _ = put(key % 8).expect("an overwrite adds nothing"));
    cluster.kill(SMALL).expect("it was still running");
    cluster.restart(SMALL, &[]).expect("it starts within its reserve");
    let is_short = |status: &Value| status["resources"]["shortage"].is_string();
    let status = cluster.await_status(SMALL, "there is a shortage", is_short);
    let shortage = status["resources"]["shortage"].to_string();
    assert!(shortage.contains("free space on its volume: at least"), "{shortage}");
    (0..1_000).for_each(|key| _ = client.cache().delete(key.to_string()).wait().unwrap());
    await_room(&cluster);
}
