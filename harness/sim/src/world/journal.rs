//! Nodes whose engines commit in groups, through a journal.
//!
//! In some seeds, each start of a node decides whether that run has a journal. The journal is
//! small, so that it wraps around, fills up and outlasts the reuse of segments.

use super::events::{Event, Incoming};
use super::{Node, World};
use crate::Shape;
use crate::layout::EngineId;
use engine::wal::batch::PAGE_BYTES;
use engine::wal::journal::{Block, Journal, JournalId, Limits};
use engine::wal::{Durability, Write};
use wire::random::Random;

/// Nodes may have a journal in one of every `SEEDS_ONE_IN` seeds.
const SEEDS_ONE_IN: u64 = 5;
/// In those seeds, one in this many starts has none.
const PLAIN_START_ONE_IN: u32 = 4;
/// The sizes of a journal, in pages.
const FILE_PAGES: [usize; 3] = [16, 32, 512];

/// A running node's journal, with its file.
pub(super) struct NodeJournal {
    journal: Journal,
    file: Vec<u8>,
    /// The block that is being written.
    writing: Option<Block>,
}

impl NodeJournal {
    fn new(rng: &mut Random, engines: u32) -> NodeJournal {
        let limits = Limits {
            file_bytes: FILE_PAGES[rng.usize(..FILE_PAGES.len())] * PAGE_BYTES,
            block_bytes_max: 4 * PAGE_BYTES,
            batch_bytes_max: 2 * PAGE_BYTES,
            unsynced_bytes_max: rng.usize(4..64) * PAGE_BYTES,
        };
        let id = JournalId::from_random(rng.u64(..));
        let (journal, first_block) = Journal::new(id, limits, engines);

        let mut file = vec![0; limits.file_bytes];
        write_pages(&mut file, &first_block, || true);
        NodeJournal { journal, file, writing: None }
    }
}

impl Node {
    /// Returns the file of the node's journal, if it has one, as a power failure would leave it:
    /// with some pages of the block in flight.
    pub(super) fn journal_after_crash(&mut self) -> Option<Vec<u8>> {
        let journal = self.journal.as_ref()?;
        let mut file = journal.file.clone();
        if let Some(block) = &journal.writing {
            write_pages(&mut file, block, || self.journal_rng.bool());
        }
        Some(file)
    }
}

/// Writes each page of a block for which `is_kept` returns true.
fn write_pages(file: &mut [u8], block: &Block, mut is_kept: impl FnMut() -> bool) {
    let place = &mut file[block.offset as usize..][..block.bytes().len()];
    for (stored, page) in place.chunks_mut(PAGE_BYTES).zip(block.bytes().chunks(PAGE_BYTES)) {
        if is_kept() {
            stored.copy_from_slice(page);
        }
    }
}

impl World {
    /// Sometimes gives a journal to a node whose engines have just opened.
    pub(super) fn start_journal(&mut self, id: u32) {
        let has_journals =
            self.options.shape == Shape::Drawn && self.options.seed.is_multiple_of(SEEDS_ONE_IN);
        let node = &mut self.nodes[id as usize];
        if !has_journals || node.journal_rng.u32(..PLAIN_START_ONE_IN) == 0 {
            return;
        }

        let journal = NodeJournal::new(&mut node.journal_rng, self.layout.engines_of(id));
        for engine in node.slots.iter_mut().filter_map(|slot| slot.engine.as_mut()) {
            engine.offer_journal(journal.journal.id());
        }
        node.journal = Some(journal);
    }

    /// Returns true if the node's journal has taken an engine's write, and will complete it.
    pub(super) fn offer_to_journal(&mut self, at: EngineId, write: &Write) -> bool {
        if write.durability != Durability::Journal {
            return false;
        }

        let node = &mut self.nodes[at.node as usize];
        let engine = node.slots[at.engine as usize].engine.as_ref().expect("it asks for a write");
        let journal = &mut node.journal.as_mut().expect("the engine was offered it").journal;
        let is_accepted = journal.append(at.engine, write, engine.in_flight());

        self.cells.add("journal", if is_accepted { "accepted" } else { "declined" });
        self.write_next_block(at.node);
        is_accepted
    }

    /// Reports to the node's journal, if it has one, that an engine has synced its segments.
    pub(super) fn release_journal(&mut self, at: EngineId) {
        if let Some(NodeJournal { journal, .. }) = &mut self.nodes[at.node as usize].journal {
            journal.on_segments_synced(at.engine);
        }
    }

    /// Completes the block in flight, and with it the write of each of its engines.
    pub(super) fn on_journal_written(&mut self, id: u32, incarnation: u64) {
        let node = &mut self.nodes[id as usize];
        if node.incarnation != incarnation {
            return;
        }
        if node.sync_fails {
            return self.stop(id);
        }

        let journal = node.journal.as_mut().expect("the node has not restarted");
        let block = journal.writing.take().expect("a block was in flight");
        write_pages(&mut journal.file, &block, || true);

        for engine in block.engines {
            let at = EngineId { node: id, engine };
            let slot = self.slot_mut(at);
            let bytes = slot.engine.as_ref().expect("the node is up").in_flight();
            let position = slot.disk.finish_journaled_write(bytes);
            self.deliver(at, Incoming::Synced(position));
        }
        self.write_next_block(id);
    }

    /// Starts to write the pending block, unless it is empty or another is in flight.
    fn write_next_block(&mut self, id: u32) {
        let node = &mut self.nodes[id as usize];
        let NodeJournal { journal, writing, .. } = node.journal.as_mut().expect("it has a journal");
        if writing.is_some() || !journal.has_pending() {
            return;
        }
        journal.seal(writing.insert(Block::default()));

        let written = Event::JournalWritten { node: id, incarnation: node.incarnation };
        let takes = self.draw_sync_time(id);
        self.schedule(takes, written);
    }
}
