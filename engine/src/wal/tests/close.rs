//! Tests of the end of a WAL after an orderly stop.

use super::damage::{long, without_commit};
use super::world::{World, copies, open, open_with};
use crate::wal::batch::{self, PAGE_BYTES};

/// Closes a WAL whose last batch has a vote. Returns the slot and the offset of that batch.
fn closed() -> (World, u32, usize) {
    let (mut world, _) = long();
    world.vote(2, Some(3));
    world.seal();
    let write = world.write.expect("there is a batch");
    world.close();

    let offset = write.offset as usize;
    let empty = batch::read(&world.disk[&write.slot], offset + write.length);
    assert_eq!(empty.expect("a batch follows").header.records, 0);
    (world, write.slot, offset)
}

#[test]
fn a_flipped_bit_in_the_last_batch_is_damage_even_without_the_high_water_mark() {
    let (mut world, slot, offset) = closed();

    world.disk.get_mut(&slot).expect("it exists")[offset + 70] ^= 1;

    assert!(open_with(&world.disk, copies(&world.high_water_marks), 9).is_err());
    assert!(open(&world.disk, 9).is_err(), "an older build notices it too");
}

#[test]
fn the_loss_of_the_last_batch_with_the_empty_one_is_damage() {
    let (mut world, slot, offset) = closed();

    world.disk.get_mut(&slot).expect("it exists")[offset..].fill(0);

    assert!(open_with(&world.disk, copies(&world.high_water_marks), 9).is_err());
}

#[test]
fn the_loss_of_the_empty_batch_alone_is_harmless() {
    let (mut world, slot, offset) = closed();

    world.disk.get_mut(&slot).expect("it exists")[offset + PAGE_BYTES..].fill(0);

    let (wal, found) =
        open_with(&world.disk, copies(&world.high_water_marks), 9).expect("nothing is lost");
    assert!(wal.was_closed());
    assert_eq!(without_commit(found), without_commit(world.now));
}

#[test]
fn closing_writes_the_pending_records() {
    let (mut world, _) = long();
    world.vote(0, Some(2));
    let appended = world.now.clone();

    world.close();
    world.crash(0);

    assert_eq!(without_commit(world.now), without_commit(appended));
}

#[test]
fn a_raised_high_water_mark_reveals_a_zeroed_end_after_a_crash() {
    let (mut world, _) = long();
    world.vote(2, Some(3));
    world.seal();
    let write = world.write.expect("there is a batch");
    world.sync();

    world.wal.raise_high_water_mark();
    world.turn();
    world.wal.raise_high_water_mark();
    assert_eq!(world.wal.seal(), None, "the mark covers all records");

    world.disk.get_mut(&write.slot).expect("it exists")[write.offset as usize..].fill(0);
    assert!(open_with(&world.disk, copies(&world.high_water_marks), 9).is_err());
}

#[test]
fn only_the_start_after_an_orderly_stop_finds_the_wal_closed() {
    let (mut world, ..) = closed();
    let closed_marks = world.high_water_marks.clone();

    world.crash(0);
    assert!(world.wal.was_closed());
    world.crash(0);
    assert!(!world.wal.was_closed(), "the run in between could have written");

    // A build without a high-water mark writes on, and leaves the mark as it is.
    world.vote(0, None);
    world.turn();
    world.high_water_marks = closed_marks;
    world.crash(0);
    assert!(!world.wal.was_closed());
}
