//! Tests of a WAL that starts with sparse segment files, of when it requests that segments be
//! zero-filled, and of its limit.

use super::world::{SEGMENT, World, config};
use crate::wal::batch::PAGE_BYTES;
use crate::wal::{SEGMENTS_MIN, WalConfig, Write, start_bytes};

const PAGES: u64 = SEGMENT / PAGE_BYTES as u64;

/// Writes and syncs one page, then starts preparing any new segments that the WAL requests.
fn write_page(world: &mut World) -> Write {
    assert!(world.entries(0, 1, 100));
    world.commit(0, 1);
    world.reclaim();
    world.seal();
    let write = world.write.expect("no write waits for a segment");
    world.sync();
    world.request();
    write
}

#[test]
fn a_new_wal_requests_no_segment_until_half_of_its_start_is_used() {
    let mut world = World::sparse(config());
    for _ in 0..start_bytes(SEGMENT) / 2 / PAGE_BYTES as u64 {
        world.crash(0);
        world.prepare();
        assert!(world.filled.is_empty());
        assert_eq!(write_page(&mut world).slot, 0);
    }
    world.prepare();
    assert_eq!(world.filled, [2, 3]);
}

#[test]
fn the_wal_leaves_a_sparse_segment_as_soon_as_a_filled_one_is_ready() {
    let mut world = World::sparse(config());
    (0..PAGES / 2).for_each(|_| assert_eq!(write_page(&mut world).slot, 0));
    world.prepare();
    let write = write_page(&mut world);
    assert_eq!((write.slot, write.offset), (2, 0));
    world.crash(0);
    assert_eq!(world.now[0].log.len() as u64, PAGES / 2 + 1);
}

#[test]
fn both_sparse_segments_are_written_to_their_end_while_no_other_is_ready() {
    let mut world = World::sparse(config());
    for page in 0..2 * PAGES {
        assert_eq!(u64::from(write_page(&mut world).slot), page / PAGES);
    }
}

#[test]
fn the_reserve_is_not_used_to_leave_a_sparse_segment() {
    let mut world = World::sparse(WalConfig { segments_max: SEGMENTS_MIN, ..config() });
    (0..=PAGES).for_each(|_| _ = write_page(&mut world));
    world.prepare();
    assert_eq!(world.wal.status().segments_live, 2);
    assert_eq!(write_page(&mut world).slot, 1);
}

#[test]
fn under_load_each_slot_is_zero_filled_once_and_then_reused_as_it_is() {
    let mut world = World::sparse(config());
    for _ in 0..50 * PAGES {
        write_page(&mut world);
        world.prepare();
    }
    world.filled.sort_unstable();
    assert_eq!(world.filled, world.disk.keys().copied().collect::<Vec<_>>());
}

#[test]
fn a_wal_that_is_full_by_the_lower_limit_of_its_next_start_still_frees_a_segment() {
    let mut world = World::new();
    for _ in 0..u64::from(SEGMENTS_MIN) * PAGES {
        assert!(world.entries(0, 1, 100));
        world.prepare();
        world.seal();
        world.sync();
    }
    assert_eq!(world.wal.status().segments_live, SEGMENTS_MIN);

    // The segments that were prepared ahead are not there yet.
    world.disk.retain(|slot, _| *slot < SEGMENTS_MIN);
    world.config.segments_max = SEGMENTS_MIN;
    world.crash(0);
    world.commit(0, u64::MAX);
    world.snapshot(0, 0);

    world.config.segments_max += 1; // The fixture checks the number of files against this.
    (0..4).for_each(|_| world.turn());

    assert_eq!(world.wal.status().segments_live, 2, "the one that was full, and the next");
}
