//! Tests that a batch which recovery found torn stays torn, whatever is written over it.

use super::damage::without_commit;
use super::world::{SEGMENT, World};
use crate::wal::batch::PAGE_BYTES;

/// Masks for `World::crash`, in which every page of the batch survives except the first, or except
/// the second.
const WITHOUT_FIRST: u64 = !1;
const WITHOUT_SECOND: u64 = !2;

#[test]
fn a_torn_opener_is_not_completed_by_the_next_one_that_opens_its_segment() {
    let mut world = World::new();
    // Fill the first segment until only one page is left.
    for _ in 1..SEGMENT / PAGE_BYTES as u64 {
        world.vote(1, Some(1));
        world.turn();
    }
    let before = world.wal.synced();
    let opener = |world: &mut World, kept: u64| {
        world.entries(0, 1, 7 * PAGE_BYTES);
        world.seal();
        let write = world.write.expect("a segment is ready");
        assert_eq!((write.offset, write.length), (0, 8 * PAGE_BYTES), "it opens a segment");
        world.crash(kept);
        write.slot
    };
    let slot = opener(&mut world, WITHOUT_SECOND);
    assert_eq!(world.wal.synced(), before, "it is torn");
    world.vote(1, Some(2));
    world.turn();
    assert_eq!(world.wal.status().segments_live, 1, "a small batch fits behind the last one");
    assert_eq!(opener(&mut world, WITHOUT_FIRST), slot);
    assert_eq!((world.now[1].vote, world.now[0].last()), (Some(2), 0));
}

#[test]
fn a_torn_batch_is_not_completed_by_the_next_one_in_its_place() {
    let mut world = World::new();
    world.vote(1, Some(1));
    world.turn();
    for (vote, kept) in [(2, WITHOUT_SECOND), (3, WITHOUT_FIRST)] {
        world.vote(1, Some(vote));
        world.entries(0, 1, 5 * PAGE_BYTES);
        world.seal();
        world.crash(kept);
        assert_eq!((world.now[1].vote, world.now[0].last()), (Some(1), 0), "it is torn");
    }
}

#[test]
fn a_torn_batch_never_comes_back_whatever_is_written_after_it() {
    // Write the same entry twice, and crash during each write. The first crash keeps the pages in
    // the mask `kept`. The second keeps the remaining pages, except the header page. Recovery must
    // not combine the two parts into a valid batch.
    for kept in 1..64u64 {
        let mut world = World::new();
        world.entries(0, 1, 10);
        world.turn();
        world.entries(0, 1, 5 * PAGE_BYTES);
        world.seal();
        world.crash(kept);
        if world.now[0].last() == 2 {
            continue;
        }
        world.vote(1, Some(1));
        world.turn();
        world.entries(0, 1, 5 * PAGE_BYTES);
        world.seal();
        world.crash(!kept & !1);
        assert_eq!((world.now[1].term, world.now[0].last()), (1, 1));
        world.entries(0, 1, 10);
        world.turn();
        world.crash(0);
        assert_eq!(without_commit(world.now)[0].log.len(), 2);
    }
}
