//! Tests that a new node uses little disk space at its first start, and that its WAL grows under load.

use crate::common::written::WrittenKeys;
use crate::common::{servers, three_nodes};
use client::Client;
use harness::cluster::{Cluster, ClusterConfig};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

const FIRST_START_BYTES_MAX: u64 = 16 << 20;
/// The default of `--segment-size`.
const SEGMENT_BYTES: u64 = 64 << 20;
const GROWN_WITHIN: Duration = Duration::from_secs(60);

#[test]
fn a_first_start_takes_little_space_and_the_wal_grows_under_load() {
    for writer in ["direct", "mapped"] {
        let mut config = ClusterConfig { nodes: 1, ..three_nodes(&format!("growth-{writer}")) };
        config.flags = ["--wal", writer].map(String::from).into();
        let mut cluster = Cluster::start(config).expect("a node starts");
        let dir = cluster.nodes()[0].data_dir.clone();
        let client = Client::connect(servers(&cluster)).expect("the node answers");
        let mut written_keys = WrittenKeys::put_many(&client, 100);
        restart(&mut cluster);
        written_keys.assert_present(&client);
        let bytes = allocated(&dir);
        assert!(bytes <= FIRST_START_BYTES_MAX, "{bytes} bytes after the first start");

        // Write more than the part of the first WAL segment that was zero-filled in advance.
        (0..100).for_each(|key| written_keys.put(&client, key, vec![key as u8; 200_000]));
        let since = Instant::now();
        while !continues_in_a_filled_segment(&dir.join("engine-00/wal/0002.seg")) {
            assert!(since.elapsed() < GROWN_WITHIN, "{}", cluster.log_tail(1));
            written_keys.put(&client, 100, vec![1]);
            std::thread::sleep(Duration::from_millis(20));
        }
        restart(&mut cluster);
        written_keys.assert_present(&client);
        cluster.stop().expect("the node stops");
    }
}

fn restart(cluster: &mut Cluster) {
    cluster.kill(1).expect("the node dies");
    cluster.restart(1, &[]).expect("it starts again");
}

fn continues_in_a_filled_segment(path: &Path) -> bool {
    let Ok(mut file) = fs::File::open(path) else { return false };
    assert!(allocated(path) >= SEGMENT_BYTES);
    let mut page = [0; engine::wal::batch::PAGE_BYTES];
    std::io::Read::read_exact(&mut file, &mut page).expect("a segment is readable");
    engine::wal::batch::claim(&page, 0).is_some()
}

/// Returns the disk space of a file or a directory tree, in bytes.
fn allocated(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| allocated(&entry.path())).sum(),
        // Count a missing file as 0 bytes, because a temporary file may have been removed since it was listed.
        Err(_) => fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512),
    }
}
