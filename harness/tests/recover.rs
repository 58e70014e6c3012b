//! A cluster permanently loses two of its three nodes, and a new cluster is recovered from the
//! survivor's data.

use client::Client;
use fixture::{Nodes, Setup, program};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Output};
use wait::TIMEOUT;

const SHARDS: u32 = 4;
const KEYS: u32 = 300;

#[test]
fn the_last_survivor_becomes_a_new_cluster_that_excludes_the_old_nodes() {
    let mut cluster = Setup::failover(3).shards(SHARDS).start();
    let client = cluster.client();
    let (versions, issued) = write(&client);
    drop(client);
    let (file, survivor) = (cluster.data_dir().join("left"), cluster.nodes()[0].data_dir.clone());

    let running = recover(&file, &survivor, &["--accept-loss"]);
    assert!(printed(&running).contains("E112 "), "it runs: {running:?}");
    cluster.stop_node(1).expect("it stops");
    let others = recover(&file, &survivor, &["--accept-loss"]);
    assert!(
        printed(&others).contains("E151 ") && printed(&others).contains("nodes 2, 3"),
        "{others:?}"
    );
    cluster.kill(3).expect("it dies");
    let one_more = recover(&file, &survivor, &["--accept-loss"]);
    assert!(printed(&one_more).contains("E151 "), "two of three can go on: {one_more:?}");
    cluster.kill(2).expect("it dies");

    let shown = recover(&file, &survivor, &[]);
    assert_eq!(shown.status.code(), Some(73), "{shown:?}");
    assert!(printed(&shown).contains("--accept-loss") && !file.exists(), "{shown:?}");
    let table = String::from_utf8_lossy(&shown.stdout).into_owned();
    assert_eq!(table.matches("1, 2, 3").count(), SHARDS as usize + 1, "{table}");
    let before = images(&survivor);
    let written = recover(&file, &survivor, &["--accept-loss"]);
    assert!(written.status.success(), "{written:?}");
    assert_eq!(images(&survivor), before, "the survivor's own is left as it was");

    begin_from(&file, &mut cluster);
    let client =
        client::Config::new([cluster.nodes()[0].address.to_string()]).deadline(TIMEOUT).connect();
    let client = client.expect("the new cluster answers");
    for (key, version) in &versions {
        let entry = client.cache().get(key).wait().expect("a get is answered");
        let entry = entry.unwrap_or_else(|| panic!("{key} was acknowledged and is gone"));
        assert_eq!((entry.version, &entry.value[..]), (*version, key.as_bytes()));
    }
    let guard = client.lock("held").acquire().wait().expect("nobody holds it any more");
    assert!(guard.fence() > issued, "{} after {issued}", guard.fence());
    drop(guard);

    // Restart a node of the old cluster, which must not join the new one. It normally finds the new
    // cluster at a peer's address, and exits with E137. If the new cluster answers too slowly, the
    // node keeps running and logs that it has "no link" to its peers.
    cluster.spawn(3, &[]).expect("it starts");
    let is_excluded = |log: &String| log.contains("E137 ") || log.contains("no link");
    wait::until_seen("the old node finds no peer", || cluster.log_tail(3), is_excluded);
    assert!(cluster.status(3).is_none_or(|old| old["ready"] != true), "nobody votes with it");
    cluster.kill(3).expect("it is gone");
    let new = cluster.status_of(1);
    assert_eq!(new["members"].as_array().map(Vec::len), Some(1), "nobody joined: {new}");
    client.cache().put("after", "all").wait().expect("the new cluster serves");
}

/// Writes keys and leaves a lock held. Returns the keys' versions, and the highest version or
/// fencing token that the cluster issued.
fn write(client: &Client) -> (BTreeMap<String, u64>, u64) {
    let mut versions = BTreeMap::new();
    for n in 0..KEYS {
        let key = format!("line/{n}");
        let version = client.cache().put(&key, key.clone()).wait().expect("a put is acknowledged");
        versions.insert(key, version);
    }
    let guard = client.lock("held").acquire().wait().expect("the lock is free");
    let issued = versions.values().copied().max().unwrap_or(0).max(guard.fence());
    guard.detach();
    (versions, issued)
}

/// Restores the file into a single-node cluster, at the address and directory of the old node 1.
fn begin_from(file: &Path, cluster: &mut Nodes) {
    let (dir, address) = (cluster.nodes()[0].data_dir.clone(), cluster.nodes()[0].address);
    cluster.lose_disk(1).expect("it makes room");
    let mut command = Command::new(program("tercetd"));
    command.arg("restore").arg(file).arg("--data-dir").arg(dir);
    command.args(["--node", "1", "--cores", "1", "--listen", &address.to_string()]);
    let restored = command.output().expect("tercetd starts");
    assert!(restored.status.success(), "{restored:?}");
    cluster.restart(1, &[]).expect("it starts from the file");
}

fn recover(file: &Path, dir: &Path, flags: &[&str]) -> Output {
    let mut command = Command::new(program("tercetd"));
    command.arg("recover").arg(file).arg("--data-dir").arg(dir).args(flags);
    command.output().expect("tercetd starts")
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Returns the checksum of each file in a data directory, except the lock file, which holds a
/// process id.
fn images(dir: &Path) -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::new();
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for row in std::fs::read_dir(dir).expect("it is listed") {
            let path = row.expect("it is listed").path();
            if path.is_dir() {
                dirs.push(path);
            } else if !path.ends_with("LOCK") {
                let bytes = std::fs::read(&path).expect("it is read");
                let sum = bytes.iter().fold(0u64, |sum, b| sum.rotate_left(5) ^ u64::from(*b));
                sums.insert(path.display().to_string(), sum);
            }
        }
    }
    sums
}
