//! Tests of verifying and retiring segments. A busy WAL reuses its segments soon anyway, so random
//! seeds rarely tell.

use super::damage::long;
use super::world::{World, open};
use crate::wal::SegmentVerifier;
use crate::wal::batch::BATCH_HEADER_BYTES;

#[test]
fn a_flipped_bit_in_a_batchs_records_is_found() {
    let (world, _) = long();
    let segment = world.wal.synced_segments()[0];
    let mut bytes = world.disk[&segment.slot][..segment.end as usize].to_vec();
    let is_intact = |bytes: &[u8]| {
        let mut verifier = SegmentVerifier::new(segment);
        verifier.feed(bytes);
        verifier.is_intact()
    };
    assert!(is_intact(&bytes));

    bytes[BATCH_HEADER_BYTES + 100] ^= 1;

    assert!(!is_intact(&bytes));
}

#[test]
fn an_idle_wal_frees_a_retired_segment_and_still_opens() {
    let mut world = World::new();
    world.entries(0, 3, 10);
    world.commit(0, 3);
    world.turn();
    let newest = *world.wal.synced_segments().last().expect("a segment is in use");

    world.wal.retire(newest.number);
    for _ in 0..20 {
        world.wal.continue_retiring();
        world.turn();
    }

    assert!(!world.wal.is_retiring());
    assert!(world.wal.oldest_needed() > newest.number);
    assert!(open(&world.disk, 9).is_ok());
}
