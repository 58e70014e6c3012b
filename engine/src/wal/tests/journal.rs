//! Several WALs that commit through one journal, under power failures and damage.

use super::world::{GROUPS, Oracle, World, copies, forget_commit, open_with};
use crate::wal::batch::PAGE_BYTES;
use crate::wal::high_water_mark::{self, HighWaterMark};
use crate::wal::journal::{self, Block, Journal, JournalId, Limits, Missing};
use crate::wal::{Closing, Durability, SegmentVerifier, WalError};
use std::collections::BTreeMap;
use wire::random::Random;

const ENGINES: usize = 3;
/// Wraps around often, and fills up behind a slow engine.
const SMALL: Limits = limits(16);
/// Still has the batches of a segment's earlier use.
const LARGE: Limits = limits(1024);

const fn limits(pages: usize) -> Limits {
    Limits {
        file_bytes: pages * PAGE_BYTES,
        block_bytes_max: 4 * PAGE_BYTES,
        batch_bytes_max: 2 * PAGE_BYTES,
        unsynced_bytes_max: 12 * PAGE_BYTES,
    }
}

type Segments = BTreeMap<u32, Vec<u8>>;

struct Engine {
    /// The WAL. Its `disk` also has the batches that are not synced there yet.
    world: World,
    /// The segments as of their last sync.
    synced_segments: Segments,
    /// The state before the last synced batch.
    before_last_batch: Oracle,
}

impl Engine {
    fn sync_segments(&mut self) {
        self.synced_segments.clone_from(&self.world.disk);
    }

    fn finish_write(&mut self) {
        self.before_last_batch = self.world.synced.clone();
        self.world.sync();
    }

    /// The segments after a power failure, with a random subset of their unsynced pages.
    fn segments_after_crash(&self, rng: &mut Random) -> Segments {
        let mut segments = self.world.disk.clone();
        for (slot, cached) in &mut segments {
            let synced = self.synced_segments.get(slot);
            for offset in (0..cached.len()).step_by(PAGE_BYTES).filter(|_| rng.bool()) {
                let page = offset..offset + PAGE_BYTES;
                match synced {
                    Some(synced) => cached[page.clone()].copy_from_slice(&synced[page]),
                    None => cached[page].fill(0),
                }
            }
        }
        segments
    }
}

struct Node {
    engines: Vec<Engine>,
    journal: Journal,
    file: Vec<u8>,
    rng: Random,
    batches: usize,
    disk_writes: usize,
}

impl Node {
    fn new(seed: u64, limits: Limits) -> Node {
        let id = JournalId::from_random(seed + 2);
        let (journal, first_block) = Journal::new(id, limits, ENGINES as u32);
        let mut file = vec![0; limits.file_bytes];
        store(&mut file, &first_block);

        let engine = |_| {
            let mut world = World::new();
            world.wal.use_journal(id);
            let before_last_batch = world.synced.clone();
            Engine { world, synced_segments: Segments::new(), before_last_batch }
        };
        let engines = (0..ENGINES).map(engine).collect();
        Node { engines, journal, file, rng: Random::new(seed), batches: 0, disk_writes: 0 }
    }

    /// Has an engine seal a batch with one entry, and syncs it unless the journal takes it.
    fn write(&mut self, number: usize, payload_bytes: usize) {
        let engine = &mut self.engines[number];
        let world = &mut engine.world;
        let group = self.rng.u32(..GROUPS);
        world.entries(group, 1, payload_bytes);
        world.commit(group, 1);
        world.prepare();
        world.reclaim();
        world.seal();

        let Some(write) = world.write else { return };
        self.batches += 1;
        if write.durability == Durability::Journal
            && self.journal.append(number as u32, &write, world.wal.in_flight())
        {
            return;
        }

        engine.finish_write();
        engine.sync_segments();
        self.journal.on_segments_synced(number as u32);
        self.disk_writes += 1;
    }

    /// Returns the pending block, which has no bytes if no engine waits for it.
    fn seal(&mut self) -> Block {
        let mut block = Block::default();
        if self.journal.has_pending() {
            self.journal.seal(&mut block);
        }
        block
    }

    fn finish(&mut self, block: &Block) {
        store(&mut self.file, block);
        block.engines.iter().for_each(|number| self.engines[*number as usize].finish_write());
        self.disk_writes += usize::from(!block.engines.is_empty());
    }

    /// Lets a random set of engines write, and returns their block. The last engine is slow.
    fn random_block(&mut self) -> Block {
        for (number, one_in) in [1, 2, 20].into_iter().enumerate() {
            if self.rng.u32(..one_in) == 0 {
                let payload_bytes = [50, 50, 3_000, 9_000][self.rng.usize(..4)];
                self.write(number, payload_bytes);
            }
        }
        self.seal()
    }

    fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            let block = self.random_block();
            self.finish(&block);
        }
    }

    /// Restarts an engine after a power failure that has left the journal as `file`. Power fails
    /// once more during the replay.
    fn recover(&mut self, number: usize, file: &[u8]) -> Result<Oracle, WalError> {
        let engine = &self.engines[number];
        let mut segments = engine.segments_after_crash(&mut self.rng);
        let mark = high_water_mark::read(copies(&engine.world.high_water_marks))?;
        let mut mark = mark.expect("each start stores a mark");

        if let Some(batches) = journal::read(file, number as u32, mark) {
            replay(&batches, &mut segments, || self.rng.bool());
            replay(&batches, &mut segments, || true);
            mark.journal = None;
        }
        open_with(&segments, [Some(&mark.to_bytes()), None], 7).map(|(_, found)| found)
    }
}

fn store(file: &mut [u8], block: &Block) {
    file[block.offset as usize..][..block.bytes().len()].copy_from_slice(block.bytes());
}

fn replay(
    batches: &[journal::JournaledBatch<'_>],
    segments: &mut Segments,
    mut is_kept: impl FnMut() -> bool,
) {
    for (slot, segment) in segments {
        let missing = journal::missing_from(batches, *slot, segment).expect("it is their segment");
        for Missing { offset, pages } in missing {
            for (at, page) in pages.chunks(PAGE_BYTES).enumerate().filter(|_| is_kept()) {
                segment[offset + at * PAGE_BYTES..][..PAGE_BYTES].copy_from_slice(page);
            }
        }
    }
}

fn matches(found: &Oracle, expected: &Oracle) -> bool {
    let mut expected = expected.clone();
    forget_commit(&mut expected, found);
    *found == expected
}

#[test]
fn the_scrub_expects_no_batch_that_only_the_journal_has() {
    let mut node = Node::new(1, LARGE);
    for round in 0..200 {
        node.run(1);
        for engine in node.engines.iter().filter(|it| !it.synced_segments.is_empty()) {
            for segment in engine.world.wal.synced_segments() {
                let mut verifier = SegmentVerifier::new(segment);
                verifier.feed(&engine.synced_segments[&segment.slot][..segment.end as usize]);
                assert!(verifier.is_intact(), "round {round}: {segment:?}");
            }
        }
    }
}

#[test]
fn a_power_failure_during_any_block_loses_no_synced_batch() {
    for (seed, limits) in (0..6).zip([SMALL, LARGE].into_iter().cycle()) {
        let mut node = Node::new(seed, limits);
        for round in 0..200 {
            let block = node.random_block();
            let mut torn = node.file.clone();
            for (at, page) in block.bytes().chunks(PAGE_BYTES).enumerate() {
                if node.rng.bool() {
                    let offset = block.offset as usize + at * PAGE_BYTES;
                    torn[offset..offset + PAGE_BYTES].copy_from_slice(page);
                }
            }

            for number in 0..ENGINES {
                let found = node.recover(number, &torn).expect("a power failure is no damage");
                let World { synced, sealed, .. } = &node.engines[number].world;
                assert!(matches(&found, synced) || matches(&found, sealed), "{seed}, {round}");
            }
            node.finish(&block);
        }
    }
}

#[test]
fn a_damaged_page_is_reported_or_costs_at_most_each_last_batch() {
    let mut reported = 0;
    for seed in 0..20 {
        let mut node = Node::new(seed, SMALL);
        node.run(40);
        for offset in (0..SMALL.file_bytes).step_by(PAGE_BYTES) {
            let mut damaged = node.file.clone();
            damaged[offset + 30] ^= 1;
            for number in 0..ENGINES {
                let found = node.recover(number, &damaged);
                let Engine { world, before_last_batch, .. } = &node.engines[number];
                match found {
                    Ok(found) => assert!(
                        matches(&found, &world.synced) || matches(&found, before_last_batch),
                        "{seed}, {offset}"
                    ),
                    Err(error) => reported += usize::from(error.is_damage()),
                }
            }
        }
    }
    assert!(reported > 0);
}

#[test]
fn a_journal_that_is_gone_erased_cut_short_or_of_another_run_is_damage() {
    let mut node = Node::new(1, SMALL);
    let mut other_run = Node::new(2, SMALL);
    node.run(30);
    other_run.run(30);

    let cut_short = node.file[..SMALL.file_bytes - PAGE_BYTES].to_vec();
    for file in [Vec::new(), vec![0; SMALL.file_bytes], cut_short, other_run.file] {
        assert_eq!(node.recover(0, &file), Err(WalError::JournalLost));
    }
}

#[test]
fn a_wal_that_was_closed_needs_no_journal() {
    let mut syncs = 0;
    for seed in 0..10 {
        let mut node = Node::new(seed, SMALL);
        node.run(30);

        // Without its files a WAL has no room, and so closes without an empty batch.
        let engine = &mut node.engines[0];
        engine.world.wal.on_files_lost();
        let mark = loop {
            match engine.world.wal.close() {
                Closing::Write(_) => unreachable!("nothing is pending"),
                Closing::Sync => engine.sync_segments(),
                Closing::Done(mark) => break mark,
            }
            syncs += 1;
        };
        engine.world.high_water_marks.fill(Some(mark.to_bytes().to_vec()));

        let found = node.recover(0, &[]).unwrap();
        assert!(matches(&found, &node.engines[0].world.synced));
    }
    assert!(syncs > 0);
}

#[test]
fn one_stale_copy_of_the_mark_neither_hides_a_journal_nor_asks_for_a_replayed_one() {
    let mut world = World::new();
    world.entries(0, 1, 10);
    world.turn();
    let before = world.wal.high_water_mark();

    // The first batch after the journal's start is empty.
    world.wal.use_journal(JournalId::from_random(5));
    world.wal.request_empty_batch();
    world.seal();
    let naming = world.write.unwrap().high_water_mark.unwrap();
    let replayed = HighWaterMark { journal: None, ..naming };

    for (stale, current) in [(before, naming), (naming, replayed)] {
        let [stale_bytes, current_bytes] = [stale, current].map(HighWaterMark::to_bytes);
        for [first, second] in [[stale_bytes, current_bytes], [current_bytes, stale_bytes]] {
            assert_eq!(high_water_mark::read([Some(&first), Some(&second)]), Ok(Some(current)));
        }
    }
}

#[test]
fn engines_with_small_batches_share_most_writes() {
    let mut node = Node::new(1, LARGE);
    for _ in 0..200 {
        (0..ENGINES).for_each(|number| node.write(number, 50));
        let block = node.seal();
        node.finish(&block);
    }
    assert_eq!(node.batches, 200 * ENGINES);
    assert!(node.disk_writes < node.batches / 2, "{}", node.disk_writes);
}
