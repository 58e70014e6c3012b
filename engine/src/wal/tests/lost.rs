//! Tests of WAL files that are missing, zeroed or reverted, and of power failures while a segment
//! is being opened.

use super::damage::{long, without_commit};
use super::world::{World, copies, fresh, open, open_with, zeros};
use crate::ids::Position;
use crate::wal::WalError;
use crate::wal::batch;
use crate::wal::high_water_mark::{HIGH_WATER_MARK_BYTES, HIGH_WATER_MARK_COPIES, HighWaterMark};
use std::collections::BTreeMap;

type Disk = BTreeMap<u32, Vec<u8>>;
type HighWaterMarks = [Option<Vec<u8>>; HIGH_WATER_MARK_COPIES];

/// Reads the seed and the segment number from a segment's bytes.
fn opened(bytes: &[u8]) -> Option<(u64, u64)> {
    batch::unverified_header(bytes, 0).map(|claim| (claim.seed, claim.segment))
}

fn newest(disk: &Disk) -> u32 {
    let number = |slot: &u32| opened(&disk[slot]).map_or(0, |(_, number)| number);
    disk.keys().copied().max_by_key(number).expect("there are segments")
}

fn is_damage(disk: &Disk, high_water_marks: &HighWaterMarks) -> bool {
    matches!(
        open_with(disk, copies(high_water_marks), 9),
        Err(WalError::Damaged { .. } | WalError::Lost { .. })
    )
}

#[test]
fn a_segment_that_is_gone_or_zeroed_is_damage_whichever_it_is() {
    let (world, _) = long();
    let mut damaged = [0; 2];
    for slot in world.disk.keys() {
        let (mut gone, mut zeroed) = (world.disk.clone(), world.disk.clone());
        gone.remove(slot);
        zeroed.insert(*slot, zeros());
        for (disk, damaged) in [gone, zeroed].iter().zip(&mut damaged) {
            if is_damage(disk, &world.high_water_marks) {
                *damaged += 1;
            } else {
                let (_, found) =
                    open_with(disk, copies(&world.high_water_marks), 9).expect("it is whole");
                assert!(without_commit(found) == without_commit(world.now.clone()));
            }
        }
    }
    assert_eq!(damaged, [world.wal.status().segments_live; 2], "every one in use");
}

#[test]
fn a_segment_older_than_it_was_is_damage_unless_it_is_the_newest_since_it_was_opened() {
    let mut world = World::new();
    let mut before: Vec<Disk> = Vec::new();
    for turn in 0..60 {
        world.entries(turn % 3, 3, 2_000);
        (0..3).for_each(|group| world.commit(group, 3));
        world.turn();
        before.push(world.disk.clone());
    }
    let newest = newest(&world.disk);
    assert!(before.iter().any(|old| opened(&old[&newest]) != opened(&world.disk[&newest])));
    let mut noticed = 0;
    for old in &before {
        for (slot, bytes) in old.iter().filter(|(slot, bytes)| world.disk[*slot] != **bytes) {
            let mut disk = world.disk.clone();
            disk.insert(*slot, bytes.clone());
            let same_use = opened(bytes) == opened(&world.disk[slot]);
            match open_with(&disk, copies(&world.high_water_marks), 9) {
                Err(_) => noticed += 1,
                // This success is acceptable. The file was not reused since the old copy, so
                // restoring that copy only cut off the WAL's last batches. Recovery cannot detect
                // that, because only a later batch would prove that they were synced.
                Ok(_) if *slot == newest && same_use => {}
                Ok((_, found)) => {
                    let whole = without_commit(found) == without_commit(world.now.clone());
                    assert!(whole, "slot {slot} is not in use");
                }
            }
        }
    }
    assert!(noticed > 100, "{noticed} older copies were noticed");
}

#[test]
fn a_wal_is_fresh_once() {
    let mut world = World::new();
    let blank: Disk = world.disk.clone();
    let none = world.high_water_marks.clone();
    assert!(open_with(&blank, copies(&none), 9).is_ok(), "nothing was synced yet");
    world.vote(0, Some(1));
    world.turn();
    let lost = open_with(&blank, copies(&world.high_water_marks), 9).map(|_| ()).unwrap_err();
    let synced = world.wal.synced();
    assert_eq!(lost, WalError::Lost { found: Position::ZERO, synced });
    // Without a high-water mark, blank segments count as a new WAL.
    assert!(open(&blank, 9).is_ok());
}

#[test]
fn one_copy_of_the_high_water_mark_is_enough() {
    let (world, _) = long();
    let mut lacking = world.disk.clone();
    lacking.remove(&newest(&world.disk));
    let first = HighWaterMark {
        wal: world.wal.high_water_mark().wal,
        position: Position(1),
        is_closed: false,
        journal: None,
    };
    let torn = world.high_water_marks[0].clone().map(|mut bytes| {
        bytes[24] ^= 1;
        bytes
    });
    let older = Some(first.to_bytes().to_vec());
    for bad in [None, Some(vec![]), Some(vec![0; HIGH_WATER_MARK_BYTES]), torn, older] {
        for at in 0..HIGH_WATER_MARK_COPIES {
            let mut high_water_marks = world.high_water_marks.clone();
            high_water_marks[at].clone_from(&bad);
            let whole = open_with(&world.disk, copies(&high_water_marks), 9);
            assert!(whole.is_ok(), "copy {at} {bad:?}");
            assert!(is_damage(&lacking, &high_water_marks), "copy {at} {bad:?}");
        }
    }
}

#[test]
fn an_unreadable_high_water_mark_is_damage_but_a_missing_one_is_not() {
    let (world, _) = long();
    let zeroed = || Some(vec![0; HIGH_WATER_MARK_BYTES]);
    for high_water_marks in [[zeroed(), zeroed()], [zeroed(), None], [None, Some(vec![])]] {
        let refused = open_with(&world.disk, copies(&high_water_marks), 9).map(|_| ());
        assert_eq!(refused, Err(WalError::HighWaterMarkDamaged));
    }
    assert!(open_with(&world.disk, [None, None], 9).is_ok());
}

#[test]
fn a_high_water_mark_of_another_wal_is_damage() {
    let (world, _) = long();
    let HighWaterMark { wal, position, .. } = world.wal.high_water_mark();
    let other = Some(
        HighWaterMark { wal: wal ^ 1, position, is_closed: false, journal: None }
            .to_bytes()
            .to_vec(),
    );
    assert!(is_damage(&world.disk, &[other.clone(), other]));
}

#[test]
fn a_high_water_mark_of_a_newer_version_is_named() {
    let (world, _) = long();
    let mut bytes = world.high_water_marks[0].clone().expect("it was kept");
    bytes[8] = 3;
    let sum = wire::crc::sum(&bytes[4..]);
    bytes[..4].copy_from_slice(&sum.to_le_bytes());
    let refused = open_with(&world.disk, [Some(&bytes), None], 9).map(|_| ());
    assert_eq!(refused, Err(WalError::NewerFormat { got: 3, known: 2 }));
}

#[test]
fn a_power_failure_at_any_step_of_opening_a_segment_is_harmless() {
    let mut world = World::new();
    let mut opened = 0;
    while opened < 4 {
        world.entries(0, 2, 9_000);
        world.commit(0, 2);
        world.prepare();
        world.reclaim();
        world.seal();
        if let Some(write) = world.write
            && let Some(high_water_mark) = write.high_water_mark
        {
            opened += 1;
            let synced = world.synced.clone();
            let there = |disk: &Disk, high_water_marks: &HighWaterMarks, what: &str| {
                let (wal, found) = open_with(disk, copies(high_water_marks), 9)
                    .unwrap_or_else(|e| panic!("{what}: {e}"));
                let whole = wal.synced() == write.position;
                let expected = if whole { &world.sealed } else { &synced };
                assert!(without_commit(found) == without_commit(expected.clone()), "{what}");
                whole
            };
            // Simulate a power failure during the batch's write. Recovery must succeed with any
            // subset of its pages on the disk.
            let (blank, before) = (world.disk.clone(), world.high_water_marks.clone());
            let pages = write.length / batch::PAGE_BYTES;
            for kept in 0..1u64 << pages.min(8) {
                let mut disk = blank.clone();
                world.put_on(&mut disk, write, |page| kept >> page & 1 == 1);
                there(&disk, &before, "a torn batch");
            }
            // Simulate a power failure after the batch's sync, while the copies of the high-water
            // mark are written one after the other. Tear each copy at every byte.
            let mut disk = blank;
            world.put_on(&mut disk, write, |_| true);
            let mut high_water_marks = before;
            for copy in 0..HIGH_WATER_MARK_COPIES {
                for torn in 0..=HIGH_WATER_MARK_BYTES {
                    let mut torn_one = high_water_marks.clone();
                    let bytes = torn_one[copy].as_mut().expect("both are there from the start");
                    bytes[..torn].copy_from_slice(&high_water_mark.to_bytes()[..torn]);
                    assert!(
                        there(&disk, &torn_one, "a torn high-water mark"),
                        "the batch is there"
                    );
                }
                high_water_marks[copy] = Some(high_water_mark.to_bytes().to_vec());
            }
        }
        world.sync();
    }
    assert!(world.now != fresh());
}
