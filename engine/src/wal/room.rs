//! Space reservations: how much a batch may hold, and how many segments are kept in reserve.
//!
//! Freeing the oldest segment itself writes to the WAL: snapshot records, and copies of the
//! segment's entries that are still needed ("carried" entries). Space for these writes is reserved
//! in two places:
//!
//! - **In the batch.** Client entries may fill half of a batch. Carried entries may fill all of it
//!   except two reserves. One reserve is for leaders' internal entries, such as ticks and session
//!   renewals, so that other entries cannot crowd them out. The other is for votes, truncations and
//!   snapshots.
//! - **In segments.** Entries are accepted only if [`SEGMENTS_RESERVED`] segments stay unused
//!   afterwards. Freeing a segment carries at most that segment's contents, so it uses part of the
//!   reserve and gains a whole segment.
//!
//! Votes and the first entry of each term are always accepted. Each batch takes at least a page, so
//! repeated elections could use up the reserved segments. To prevent that, once an eighth of the
//! last allowed segment is used, the pending batch is written only if it helps to free a segment.
//!
//! A full WAL always regains space, provided that the engine calls `Wal::reclaim` in every loop
//! iteration. This is true even for the smallest WAL, and when nothing more commits:
//!
//! 1. Uncommitted entries take at most a quarter of the space for entries
//!    ([`Wal::tail_bytes_max`](super::Wal::tail_bytes_max)). In the smallest WAL that is half a
//!    segment.
//! 2. Each record of entries includes the commit index, so even a restarted node knows that all
//!    entries outside that quarter are committed.
//! 3. A snapshot replaces the committed entries. The uncommitted ones are carried to the newest
//!    segment, or fill half of the next one.
//! 4. No older segment is needed now, and nothing more is carried until the newest one is full.

use super::batch::{BATCH_HEADER_BYTES, PAGE_BYTES};
use super::record::{RECORD_HEADER_BYTES, checkpoint_bytes};
use crate::entry::ENTRY_HEADER_BYTES;
use crate::limits::{
    ENTRY_PAYLOAD_BYTES_MAX, UNCOMMITTED_BYTES_MAX, UNCOMMITTED_INTERNAL_BYTES_MAX,
    WAL_BATCH_BYTES_MAX,
};

/// The minimum segment size, in bytes.
pub const SEGMENT_BYTES_MIN: u64 = 64 << 10;
/// The maximum segment size, in bytes.
pub const SEGMENT_BYTES_MAX: u64 = 4 << 30;
/// The minimum number of segments: the current one, the next one, and the reserve.
pub const SEGMENTS_MIN: u32 = 2 + SEGMENTS_RESERVED;
/// The number of segments that client entries may not use, so that the records needed to free a
/// segment always fit.
pub const SEGMENTS_RESERVED: u32 = 2;
/// The maximum space in a WAL batch that is reserved for vote, truncation and snapshot records, in
/// bytes.
const URGENT_BYTES_MAX: usize = 256 << 10;

/// The maximum space in a WAL batch that is reserved for leaders' internal entries, in bytes. All
/// groups share it.
const INTERNAL_BYTES_MAX: usize = UNCOMMITTED_INTERNAL_BYTES_MAX;

const _: () = assert!(WAL_BATCH_BYTES_MAX.is_multiple_of(PAGE_BYTES));
// A batch of `WAL_BATCH_BYTES_MAX` must fit any single entry, and also all uncommitted entries that
// one group may have to carry forward.
const _: () =
    assert!(ENTRY_HEADER_BYTES + ENTRY_PAYLOAD_BYTES_MAX < WAL_BATCH_BYTES_MAX / 2 - (1 << 20));
const _: () = assert!(
    UNCOMMITTED_BYTES_MAX + 2 * INTERNAL_BYTES_MAX + (1 << 20) + URGENT_BYTES_MAX
        < WAL_BATCH_BYTES_MAX
);

/// The size limits of the pending batch, by the type of record being appended. They are in bytes,
/// and include the header.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    /// The batch size up to which client entries may be appended. It does not depend on the number
    /// of groups, so an entry that fits at the leader also fits at a follower with more groups.
    pub entries: usize,
    /// The batch size up to which entries rewritten from the oldest segment may be appended.
    pub carry: usize,
    /// The batch size up to which a leader's internal entries may be appended.
    pub own: usize,
    /// The batch size that no record of any type may exceed.
    pub all: usize,
}

impl Room {
    /// Whether a checkpoint with `groups` rows takes at most 25 % of a segment.
    pub fn fits(segment_bytes: u64, groups: usize) -> bool {
        (checkpoint_bytes(groups) + RECORD_HEADER_BYTES) as u64 <= segment_bytes / 4
    }

    /// The limits for a WAL with segments of `segment_bytes` and `groups` Raft groups.
    pub fn new(segment_bytes: u64, groups: usize) -> Room {
        assert!(segment_bytes.is_multiple_of(PAGE_BYTES as u64), "a segment is whole pages");
        assert!(segment_bytes >= SEGMENT_BYTES_MIN, "a segment holds a few batches");
        assert!(segment_bytes <= SEGMENT_BYTES_MAX, "a segment is at most 4 GiB");
        let segment = usize::try_from(segment_bytes).expect("a segment can be mapped");

        // Sealing a batch may add a checkpoint at its start, and a record that frees segments at
        // its end.
        let overhead = checkpoint_bytes(groups) + RECORD_HEADER_BYTES;
        assert!(Room::fits(segment_bytes, groups), "a segment is much larger than its checkpoint");

        let batch = WAL_BATCH_BYTES_MAX.min(segment);
        let all = batch - overhead;

        // With small segments, the two reserves shrink to 1/8 and 1/16 of the batch.
        let urgent_reserve = URGENT_BYTES_MAX.min(all / 8);
        let internal_reserve = INTERNAL_BYTES_MAX.min(all / 16);

        // The urgent reserve is for votes, truncations and snapshots, so a leader's own (internal)
        // entries stop before it. Carried entries stop before both reserves.
        let own = all - urgent_reserve;
        let carry = own - internal_reserve;

        let room = Room { entries: batch / 2, carry, own, all };
        assert!(BATCH_HEADER_BYTES < room.entries, "a batch holds more than its header");
        assert!(room.entries < room.carry, "what frees a segment goes before what fills it");
        room
    }
}

#[test]
fn an_entry_that_fits_beside_one_group_fits_beside_many() {
    for bytes in [SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX] {
        let counts = 1..=wire::layout::SHARDS_MAX as usize + 1;
        let most = counts.rev().find(|groups| Room::fits(bytes, *groups)).unwrap();
        assert_eq!(Room::new(bytes, most).entries, Room::new(bytes, 1).entries);
    }
}
