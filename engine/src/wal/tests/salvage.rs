//! Tests of reading what is left of a damaged WAL.

use super::damage::long;
use super::world::{GROUPS, World, config};
use crate::entry::{self, EntryHeader, kind};
use crate::ids::{GroupId, Index, Term};
use crate::time::Elapsed;
use crate::wal::{Beside, Record, Replay, Wal, Write};

/// Returns each group's entries after its snapshot.
fn salvage(world: &World, logs: Vec<Vec<u8>>) -> Vec<Vec<Vec<u8>>> {
    let snapshots = (0..).zip(&world.now).filter(|(_, it)| it.snapshot.0 > 0);
    let snapshots =
        snapshots.map(|(id, it)| (GroupId(id), (Index(it.snapshot.0), Term(it.snapshot.1))));
    let beside = Beside { snapshots: snapshots.collect(), logs };
    let segments = Vec::from_iter(world.disk.iter().map(|(slot, bytes)| (*slot, &bytes[..])));

    let mut found = vec![Vec::new(); GROUPS as usize];
    Wal::salvage(config(), &segments, &beside, &mut |replay| {
        if let Replay::Entry(entry) = replay {
            found[entry.header.group.0 as usize].push(entry.bytes.to_vec());
        }
    });
    found
}

fn damage(world: &mut World, write: Write) {
    world.disk.get_mut(&write.slot).expect("it exists")[write.offset as usize + 70] ^= 1;
}

/// Syncs the pending batch.
fn sync(world: &mut World) -> Write {
    world.prepare();
    world.seal();
    let write = world.write.expect("there is a batch");
    world.sync();
    write
}

/// Appends one entry to group 0, without the reference model.
fn append(world: &mut World, index: u64, term: u64) {
    let (group, index, term) = (GroupId(0), Index(index), Term(term));
    let header =
        EntryHeader { group, kind: kind::NOOP, term, index, time: Elapsed::ZERO, principal: 0 };
    let mut bytes = Vec::new();
    entry::write(&header, &[], &mut bytes);
    world.wal.append(Record::Entries {
        group,
        first: index,
        last: index,
        last_term: term,
        commit: Index::ZERO,
        bytes: &bytes,
    });
}

#[test]
fn a_lost_batch_costs_only_the_group_that_needs_its_entries() {
    let (mut world, writes) = long();
    let whole = Vec::from_iter(world.now.iter().map(|group| group.log.clone()));
    assert_eq!(salvage(&world, Vec::new()), whole);

    // The groups take turns, so this batch has the last but one record of its group, with three
    // entries.
    let lost = writes.len() - 5;
    damage(&mut world, writes[lost]);

    let mut expected = whole.clone();
    let hurt = &mut expected[lost % 3];
    hurt.truncate(hurt.len() - 6);
    assert_eq!(salvage(&world, Vec::new()), expected);
    assert_eq!(
        salvage(&world, vec![whole[lost % 3].concat()]),
        whole,
        "a saved log fills the hole"
    );
}

#[test]
fn an_entry_that_a_hole_may_have_replaced_is_not_continued() {
    let mut world = World::new();
    world.vote(0, None);
    append(&mut world, 1, 1);
    sync(&mut world);
    world.vote(0, None);
    world.wal.append(Record::Truncate { group: GroupId(0), from: Index(1) });
    append(&mut world, 1, 2);
    let lost = sync(&mut world);
    append(&mut world, 2, 2);
    sync(&mut world);

    damage(&mut world, lost);

    assert_eq!(salvage(&world, Vec::new())[0].len(), 1);
}

#[test]
fn a_term_that_begins_after_a_hole_continues_the_log() {
    let mut world = World::new();
    world.vote(0, None);
    append(&mut world, 1, 1);
    sync(&mut world);
    world.vote(1, None);
    let lost = sync(&mut world);
    world.vote(0, None);
    append(&mut world, 2, 2);
    sync(&mut world);

    damage(&mut world, lost);

    assert_eq!(salvage(&world, Vec::new())[0].len(), 2);
}
