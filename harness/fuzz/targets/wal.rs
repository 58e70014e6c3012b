//! Fuzzes WAL recovery, which must return records or an error, and never panic. The input is a list
//! of patches, each of which overwrites bytes of a valid WAL. A patch can ask for its WAL batch's
//! checksum to be corrected, so that the damage gets past the checksum test.
#![no_main]

use engine::entry::{self, EntryHeader, kind};
use engine::ids::{GroupId, Incarnation, Index, NodeId, Term};
use engine::time::Elapsed;
use engine::wal::batch;
use engine::wal::batch::{PAGE_BYTES, pages};
use engine::wal::{Record, Replay, SEGMENT_BYTES_MIN, Wal, WalConfig, inspect};
use libfuzzer_sys::fuzz_target;
use std::sync::LazyLock;

const GROUPS: u32 = 3;
/// The size of a patch's header: 1 byte for the segment slot, 4 for the offset and 1 for the
/// length. If the top bit of the first byte is set, the checksum is corrected after the patch.
const PATCH_BYTES: usize = 6;

type Disk = Vec<(u32, Vec<u8>)>;

fn config() -> WalConfig {
    let groups = (0..GROUPS).map(GroupId).collect();
    WalConfig { segment_bytes: SEGMENT_BYTES_MIN, segments_max: 6, groups }
}

fn recover(disk: &Disk, visit: &mut dyn FnMut(Replay<'_>)) -> Option<Wal> {
    let segments: Vec<(u32, &[u8])> = disk.iter().map(|(slot, it)| (*slot, &it[..])).collect();
    Wal::recover(config(), 7, &segments, None, visit).ok()
}

/// A WAL of two segments with records of every kind.
static WHOLE: LazyLock<Disk> = LazyLock::new(|| {
    let blank = vec![0; SEGMENT_BYTES_MIN as usize];
    let mut disk: Disk = (0..3).map(|slot| (slot, blank.clone())).collect();
    let mut wal = recover(&disk, &mut |_| {}).expect("a blank disk is a fresh WAL");
    let mut last = [0; GROUPS as usize];
    for group in (0..GROUPS).map(GroupId) {
        wal.append(Record::Replica { group, replica: Some(Incarnation([7; 16])) });
    }
    for round in 1..=40 {
        let group = GroupId(round as u32 % GROUPS);
        let (first, term) = (last[group.0 as usize] + 1, Term(round));
        wal.append(Record::Vote { group, term, vote: Some(NodeId(1 + round as u32 % 3)) });
        let mut bytes = Vec::new();
        for index in first..first + 3 {
            let (index, time) = (Index(index), Elapsed(round));
            let header = EntryHeader { group, kind: kind::NOOP, term, index, time, principal: 0 };
            entry::write(&header, &[round as u8; 300], &mut bytes);
        }
        let (first, end) = (Index(first), Index(first + 2));
        wal.append(Record::Entries {
            group,
            first,
            last: end,
            last_term: term,
            commit: Index(first.0 - 1),
            bytes: &bytes,
        });
        last[group.0 as usize] = end.0;
        if round % 6 == 0 {
            wal.append(Record::Carry { group, first, last: end, last_term: term, bytes: &bytes });
        }
        if round % 5 == 0 {
            wal.append(Record::Truncate { group, from: end });
            last[group.0 as usize] -= 1;
        }
        if round % 7 == 0 {
            wal.append(Record::Snapshot { group, index: first, term });
        }
        if let Some(write) = wal.seal() {
            let at = write.offset as usize;
            let (_, segment) = &mut disk[write.slot as usize];
            segment[at..at + write.length].copy_from_slice(wal.in_flight());
            wal.on_synced(write.position);
        }
        wal.take_wanted_segments(&mut |_| {});
    }
    assert!(recover(&disk, &mut |_| {}).is_some(), "it is whole before anything is patched");
    disk
});

fuzz_target!(|bytes: &[u8]| {
    let mut disk = WHOLE.clone();
    let mut rest = bytes;
    while let Some((head, behind)) = rest.split_first_chunk::<PATCH_BYTES>() {
        let slot = usize::from(head[0] & 0x7f) % disk.len();
        let (length, seals) = (usize::from(head[5]).min(behind.len()), head[0] & 0x80 != 0);
        let segment = &mut disk[slot].1;
        let at = u32::from_le_bytes([head[1], head[2], head[3], head[4]]) as usize % segment.len();
        let length = length.min(segment.len() - at);
        segment[at..at + length].copy_from_slice(&behind[..length]);
        rest = &behind[length..];
        if seals {
            seal(segment, at);
        }
    }
    for (_, segment) in &disk {
        inspect(segment).count();
    }
    let mut entries = 0;
    recover(&disk, &mut |replay| entries += u32::from(matches!(replay, Replay::Entry(_))));
});

/// Finds the last WAL batch that begins at or before offset `at`, and corrects its checksum.
fn seal(segment: &mut [u8], at: usize) {
    let page = at / PAGE_BYTES;
    for begin in (0..=page).rev() {
        let offset = begin * PAGE_BYTES;
        let Some(header) = batch::unverified_header(segment, offset) else { continue };
        let end = offset + pages(header.length as usize).max(1) * PAGE_BYTES;
        if end <= segment.len() && header.length as usize >= batch::BATCH_HEADER_BYTES {
            batch::seal(&mut segment[offset..end], &header);
        }
        return;
    }
}
