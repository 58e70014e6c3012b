//! Random operations and crashes. Everything synced survives a crash, and the batch in flight
//! survives completely or not at all.

use super::world::{GROUPS, World, config, open};
use crate::entry::ENTRY_HEADER_BYTES;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Op {
    Entries { group: u32, count: u64, size: usize },
    Truncate { group: u32, count: u64 },
    Vote { group: u32, node: u32 },
    Renew { group: u32 },
    Commit { group: u32, part: u64 },
    Snapshot { group: u32 },
    Install { group: u32, beyond: u64 },
    Carry { group: u32, skip: u64, count: u64 },
    Reclaim,
    Mark,
    Seal,
    Sync,
    Request,
    Prepare,
    Crash { kept: u64 },
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let group = 0..GROUPS;
    let kept = prop_oneof![Just(0), Just(u64::MAX), Just(1), Just(!1), any::<u64>()];
    let op = prop_oneof![
        8 => (group.clone(), 1..20u64, prop_oneof![0..200usize, 2000..9000usize])
            .prop_map(|(group, count, size)| Op::Entries { group, count, size }),
        2 => (group.clone(), 0..12u64).prop_map(|(group, count)| Op::Truncate { group, count }),
        1 => (group.clone(), 0..4u32).prop_map(|(group, node)| Op::Vote { group, node }),
        1 => group.clone().prop_map(|group| Op::Renew { group }),
        5 => (group.clone(), 1..40u64).prop_map(|(group, part)| Op::Commit { group, part }),
        1 => group.clone().prop_map(|group| Op::Snapshot { group }),
        1 => (group.clone(), 1..50u64)
            .prop_map(|(group, beyond)| Op::Install { group, beyond }),
        2 => (group, 0..30u64, 1..9u64)
            .prop_map(|(group, skip, count)| Op::Carry { group, skip, count }),
        3 => Just(Op::Reclaim),
        1 => Just(Op::Mark),
        12 => Just(Op::Seal),
        12 => Just(Op::Sync),
        3 => Just(Op::Request),
        3 => Just(Op::Prepare),
        2 => kept.prop_map(|kept| Op::Crash { kept }),
    ];
    prop::collection::vec(op, 1..250)
}

/// The kind of WAL segments that a test starts with.
#[derive(Clone, Copy, Debug)]
enum Start {
    Filled,
    Sparse,
}

fn starts() -> impl Strategy<Value = Start> {
    prop_oneof![Just(Start::Filled), Just(Start::Sparse)]
}

fn begin(start: Start) -> World {
    match start {
        Start::Filled => World::new(),
        Start::Sparse => World::sparse(config()),
    }
}

fn run(world: &mut World, op: &Op) {
    match *op {
        Op::Entries { group, count, size } => {
            world.entries(group, count, size);
        }
        Op::Truncate { group, count } => world.truncate(group, count),
        Op::Vote { group, node } => world.vote(group, (node > 0).then_some(node)),
        Op::Renew { group } => world.renew(group),
        Op::Commit { group, part } => {
            world.commit(group, part);
            if part % 2 == 0 {
                world.wal.store_commits();
                world.wal.raise_high_water_mark();
            }
        }
        Op::Snapshot { group } => world.snapshot(group, 0),
        Op::Install { group, beyond } => world.snapshot(group, beyond),
        Op::Carry { group, skip, count } => {
            let g = &world.now[group as usize];
            let first = g.snapshot.0 + 1 + skip;
            let last = (first + count - 1).min(g.last());
            // `Op::Carry` rewrites random entries at the end of the WAL, whether or not that helps
            // to free a segment. So it must not use the space reserved for freeing segments. Skip
            // it unless ordinary entries of the same size would fit.
            if first <= last && world.wal.has_room(g.entries(first, last).len()) {
                world.carry(group, first, last);
            }
        }
        Op::Reclaim => world.reclaim(),
        Op::Mark => world.wal.request_empty_batch(),
        Op::Seal => world.seal(),
        Op::Sync => world.sync(),
        Op::Request => world.request(),
        Op::Prepare => world.prepare(),
        Op::Crash { kept } => world.crash(kept),
    }
}

/// Runs an operation as an engine would: reclaims WAL space in each iteration, and respects the
/// limit on uncommitted bytes.
fn run_as_engine(world: &mut World, op: &Op) {
    match *op {
        Op::Seal => {
            world.reclaim();
            world.seal();
        }
        Op::Entries { group, count, size } => {
            let g = &world.now[group as usize];
            let known = (g.commit - g.snapshot.0) as usize;
            let open: usize = g.log[known..].iter().map(Vec::len).sum();
            let more = count as usize * (ENTRY_HEADER_BYTES + size);
            if open + more <= world.wal.tail_bytes_max() {
                world.entries(group, count, size);
            }
        }
        _ => run(world, op),
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn after_any_crash_what_was_synced_is_there(
        start in starts(),
        ops in ops(),
        kept in any::<u64>(),
    ) {
        let mut world = begin(start);
        for op in &ops {
            run(&mut world, op);
        }
        world.crash(kept);
        // Check that the WAL still accepts records: a new vote must be durable after two
        // iterations.
        world.vote(0, Some(1));
        world.turn();
        world.turn();
        world.crash(0);
        prop_assert_eq!(world.now[0].vote, Some(1));
    }

    #[test]
    fn an_engine_that_reclaims_always_gets_room_again(start in starts(), ops in ops()) {
        let mut world = begin(start);
        for op in ops.iter().cycle().take(ops.len() * 4) {
            run_as_engine(&mut world, op);
        }
        // Run further iterations without committing anything. Reclaiming alone must make room.
        for _ in 0..40 {
            world.sync();
            world.turn();
        }
        prop_assert!(world.wal.has_room(1000), "{:?}", world.wal.status());
    }

    #[test]
    fn one_flipped_bit_is_damage_or_harmless_or_the_last_batch(
        start in starts(),
        ops in ops(),
        at in any::<prop::sample::Index>(),
        bit in 0..8u32,
    ) {
        let mut world = begin(start);
        for op in &ops {
            run(&mut world, op);
        }
        world.sync();
        let before = world.synced.clone();
        world.vote(0, Some(2));
        world.prepare();
        world.seal();
        let write = world.write.expect("there is a record to write and a segment for it");
        world.sync();
        let mut disk = world.disk.clone();
        let slots: Vec<u32> = disk.keys().copied().collect();
        let bytes = super::world::SEGMENT as usize;
        let at = at.index(slots.len() * bytes);
        let (slot, offset) = (slots[at / bytes], at % bytes);
        disk.get_mut(&slot).expect("the slot is there")[offset] ^= 1 << bit;
        let in_last = slot == write.slot
            && (write.offset as usize..write.offset as usize + write.length).contains(&offset);
        match open(&disk, 99) {
            Ok((_, found)) => {
                let expected = if in_last { &before } else { &world.synced };
                prop_assert!(found.iter().zip(expected).all(|(f, e)| f.log == e.log
                    && f.snapshot == e.snapshot
                    && (f.term, f.vote) == (e.term, e.vote)));
            }
            Err(error) => {
                let damaged = matches!(error, crate::wal::WalError::Damaged { .. });
                prop_assert!(damaged && !in_last, "{error}");
            }
        }
    }
}
