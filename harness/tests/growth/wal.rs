//! Tests that a new node uses little disk space at its first start, and that its WAL grows under
//! load.

use crate::common::written::WrittenKeys;
use fixture::{Nodes, Setup};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const FIRST_START_BYTES_MAX: u64 = 16 << 20;
/// The default of `--segment-size`.
const SEGMENT_BYTES: u64 = 64 << 20;

#[test]
fn a_direct_wal_takes_little_space_at_first_and_grows_under_load() {
    assert_wal_grows("direct");
}

#[test]
fn a_mapped_wal_takes_little_space_at_first_and_grows_under_load() {
    assert_wal_grows("mapped");
}

fn assert_wal_grows(writer: &str) {
    let mut cluster = Setup::one_node().default_wal().flags(&["--wal", writer]).start();
    let dir = cluster.nodes()[0].data_dir.clone();
    let client = cluster.client();
    let mut written_keys = WrittenKeys::put_many(&client, 100);
    restart(&mut cluster);
    written_keys.assert_present(&client);
    let bytes = allocated(&dir);
    assert!(bytes <= FIRST_START_BYTES_MAX, "{bytes} bytes after the first start");

    // Write more than the part of the first WAL segment that was zero-filled in advance.
    (0..100).for_each(|key| written_keys.put(&client, key, vec![key as u8; 200_000]));
    wait::until("the WAL continues in a filled segment", || {
        written_keys.put(&client, 100, vec![1]);
        continues_in_a_filled_segment(&dir.join("engine-00/wal/0002.seg"))
    });
    restart(&mut cluster);
    written_keys.assert_present(&client);
}

fn restart(cluster: &mut Nodes) {
    cluster.kill(1).expect("the node dies");
    cluster.restart(1, &[]).expect("it starts again");
}

fn continues_in_a_filled_segment(path: &Path) -> bool {
    let Ok(mut file) = fs::File::open(path) else { return false };
    assert!(allocated(path) >= SEGMENT_BYTES);
    let mut page = [0; engine::wal::batch::PAGE_BYTES];
    std::io::Read::read_exact(&mut file, &mut page).expect("a segment is readable");
    engine::wal::batch::unverified_header(&page, 0).is_some()
}

/// Returns the disk space of a file or a directory tree, in bytes.
fn allocated(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| allocated(&entry.path())).sum(),
        // Count a missing file as 0 bytes, because a temporary file may have been removed since it
        // was listed.
        Err(_) => fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512),
    }
}
