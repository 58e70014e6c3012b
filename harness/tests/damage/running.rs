//! Damage to the files and the memory of a running node.

use super::{flip_in_the_middle, segments_of, snapshots, write_until};
use crate::common::written::WrittenKeys;
use fixture::Setup;
use std::fs;
use std::os::unix::fs::FileExt;

const CHECKS: [&str; 4] = ["--engines", "1", "--state-check-ms", "1000"];

#[test]
fn a_node_without_peers_replaces_its_damaged_files_from_memory() {
    let wal = ["--segment-size", "17MiB", "--segments-max", "4"];
    let mut cluster = Setup::one_node().flags(&CHECKS).flags(&wal).start();
    let dir = cluster.nodes()[0].data_dir.clone();
    let has_snapshot = || !snapshots(&cluster, 1, 1).is_empty();
    let written_keys = write_until(&cluster.client(), "there is a snapshot", has_snapshot);

    // A file that the node is replacing anyway does not count as damaged, so each is damaged until
    // one does.
    let await_repair = |name: &str, damage: &dyn Fn()| {
        wait::until(name, || {
            let scrub = &cluster.status_of(1)["scrub"];
            let is_found = cluster.log(1).contains(name);
            if !is_found && scrub["repairing"] == false {
                damage();
            }
            is_found
        });
        cluster.await_status(1, "it is replaced", |it| it["scrub"]["repairing"] == false);
    };
    let newest_segment = || segments_of(&dir.join("engine-00")).pop().expect("there is one").1;
    let spoil = |path: &std::path::Path| {
        let file = fs::OpenOptions::new().write(true).open(path);
        file.and_then(|file| file.write_all_at(b"rot", 20))
    };
    await_repair("WAL segment", &|| _ = spoil(&newest_segment()));
    await_repair("high-water mark is", &|| _ = spoil(&dir.join("engine-00.witness")));
    await_repair("the snapshot of", &|| {
        snapshots(&cluster, 1, 1).iter().for_each(|it| _ = spoil(it))
    });
    let damaged = |status: &serde_json::Value| status["scrub"]["damaged_files"].as_u64();
    let before = damaged(&cluster.status_of(1));
    flip_in_the_middle(&dir.join("MANIFEST"));
    cluster.await_log(1, "the MANIFEST was damaged, and is written again");
    cluster.await_status(1, "it is counted", |it| damaged(it) > before);

    let status = cluster.tool().arg("status").output().unwrap();
    let text = String::from_utf8_lossy(&status.stdout);
    assert!(text.contains("found damaged since its start, and replaced"), "{text}");
    cluster.kill(1).expect("a node dies");
    cluster.restart(1, &[]).expect("its files are intact");
    written_keys.assert_present(&cluster.client());
}

#[test]
fn a_replica_whose_memory_has_changed_is_rebuilt() {
    const VALUE: &[u8] = b"a value that occurs nowhere else";
    let cluster = Setup::failover(3).flags(&CHECKS).start();
    let client = cluster.client();
    let written_keys = WrittenKeys::put_many(&client, 30);
    client.cache().put("key", VALUE).wait().expect("a put is acknowledged");
    let victim = cluster.leader(0);
    let pid = cluster.status_of(victim)["pid"].as_u64().expect("it has a process id");

    flip_in_memory(pid, VALUE);

    cluster.await_log(victim, "kept the state of the diverged replica");
    cluster.await_groups("all replicas vote", 2, |group| {
        let members = group["members"].as_array().expect("a group has members");
        members.iter().filter(|it| it["standing"] == "voter").count() == 3
    });
    let dir = &cluster.nodes()[victim as usize - 1].data_dir;
    assert!(dir.join("engine-00/snapshots/g1.diverged").exists());
    assert_eq!(client.cache().get("key").wait().unwrap().unwrap().value, VALUE);
    written_keys.assert_present(&client);
}

/// Flips a bit of each copy of `value` in a process's private memory.
fn flip_in_memory(pid: u64, value: &[u8]) {
    let memory = fs::File::options().read(true).write(true).open(format!("/proc/{pid}/mem"));
    let memory = memory.expect("a parent may access its child's memory");
    let pages = fs::File::open(format!("/proc/{pid}/pagemap")).expect("the process runs");
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).expect("the process runs");

    for line in maps.lines().filter(|line| line.contains(" rw-p ")) {
        let (start, rest) = line.split_once('-').expect("a line begins with a range");
        let end = rest.split_once(' ').expect("a range ends").0;
        let [start, end] = [start, end].map(|it| u64::from_str_radix(it, 16).expect("an address"));

        // Most of the address space is only reserved. The highest bit of a page's entry says that
        // it is present.
        let mut entries = vec![0; (end - start) as usize / 4096 * 8];
        pages.read_exact_at(&mut entries, start / 4096 * 8).expect("the map is readable");
        let addresses = (start..end).step_by(4096).zip(entries.chunks(8));
        for (address, _) in addresses.filter(|(_, entry)| entry[7] & 0x80 != 0) {
            let mut bytes = vec![0; 4096 + value.len() - 1];
            let _ = memory.read_at(&mut bytes, address);
            let starts = bytes.windows(value.len()).enumerate();
            for (at, _) in starts.filter(|(_, it)| it[0] == value[0] && *it == value) {
                memory.write_all_at(&[value[0] ^ 1], address + at as u64).expect("it is writable");
            }
        }
    }
}
