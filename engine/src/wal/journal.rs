//! The journal: one file through which the engines of a node commit in groups, so that a single
//! disk write serves all that wait. It is used where the disk allows few writes per second.
//!
//! # How it works
//!
//! An engine keeps each batch in memory, to write many to its segment at once. It also copies the
//! batch into the journal's pending *block*. One block is in flight at a time, and the batches that
//! arrive meanwhile form the next. Once a block is synced, its batches are durable.
//!
//! The file is a ring. An engine *claims* the ring from its oldest batch that is durable only
//! there, and releases the claim by syncing its segment. [`Journal::append`] declines a batch
//! whenever such a sync is due, or the ring has no room. The engine then makes that batch durable
//! by syncing its segment, so no engine ever waits for another.
//!
//! ```text
//!  at  size  field
//!   0     4  checksum  CRC-32C of all that follows this field, up to `length`
//!   4     4  magic     "TCJB"
//!   8     4  journal   the journal's id: random, and different in each run of the node
//!  12     4  length    of header and records, in bytes
//!  16     4  pages     the size of the whole file, in pages
//!  20        records   engine u32 | slot u32 | a batch (`batch.rs`) without its padding
//! ```
//!
//! A block starts on a page boundary, and is padded with zeros to whole pages.
//!
//! # Recovery
//!
//! A WAL's high-water mark names the journal before any batch depends on it, and recovery refuses a
//! WAL with such a mark. Before recovery, the caller therefore:
//!
//! 1. finds the engine's batches after the mark, in the intact blocks ([`read`]);
//! 2. writes those that a segment lacks ([`missing_from`]), and syncs the segment;
//! 3. stores the mark without the journal's id.
//!
//! If power fails in between, the steps are repeated. If the journal is missing, erased, cut short
//! or from an earlier run, the mark keeps the id, and the WAL counts as damaged. So it does if the
//! segment of those batches is lost. The journal must then be kept, in case that file is put back.
//!
//! The journal itself does not tell a torn block from a damaged one. The WAL's recovery does that,
//! as for a batch that is missing from a segment: a later batch proves that it was synced.
//!
//! # Invariants
//!
//! - A block is not overwritten while an engine claims it.
//! - A batch with a high-water mark never goes through the journal, and all batches up to it are
//!   synced in their segments before the mark is stored. Each segment opens with such a batch, so a
//!   replay never meets a batch from an earlier use of a file.

use super::Write;
use super::batch::{self, BATCH_HEADER_BYTES, BatchHeader, PAGE_BYTES, pages};
use super::high_water_mark::HighWaterMark;
use alloc::vec::Vec;
use core::num::NonZeroU32;
use rkyv::util::AlignedVec;
use wire::bytes::{put_u32_at, u32_at, u32_bytes};

const MAGIC: u32 = u32::from_le_bytes(*b"TCJB");

const AT_CHECKSUM: usize = 0;
const AT_MAGIC: usize = AT_CHECKSUM + 4;
const AT_JOURNAL: usize = AT_MAGIC + 4;
const AT_LENGTH: usize = AT_JOURNAL + 4;
const AT_PAGES: usize = AT_LENGTH + 4;
const BLOCK_HEADER_BYTES: usize = AT_PAGES + 4;

const AT_ENGINE: usize = 0;
const AT_SLOT: usize = AT_ENGINE + 4;
const RECORD_HEADER_BYTES: usize = AT_SLOT + 4;

/// The id of a journal. Each run of a node draws a new one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalId(pub NonZeroU32);

impl JournalId {
    /// Derives an id from a random number.
    pub fn from_random(random: u64) -> JournalId {
        JournalId(NonZeroU32::new(random as u32).unwrap_or(NonZeroU32::MIN))
    }
}

/// The sizes of a journal, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The size of the file.
    pub file_bytes: usize,
    /// The largest block.
    pub block_bytes_max: usize,
    /// The largest batch that is accepted.
    pub batch_bytes_max: usize,
    /// The most that one engine may write to its segment between two syncs.
    pub unsynced_bytes_max: usize,
}

impl Limits {
    /// The sizes on a real node.
    ///
    /// - Half of the file lasts longer than an idle engine takes to sync its segment.
    /// - The journal writes each batch twice. With larger batches, a cloud volume runs out of
    ///   bandwidth before it runs out of writes.
    /// - A sync of a segment delays one batch by a few milliseconds at most.
    pub const NODE: Limits = Limits {
        file_bytes: 32 << 20,
        block_bytes_max: 1 << 20,
        batch_bytes_max: 32 << 10,
        unsynced_bytes_max: 1 << 20,
    };
}

/// One write of the journal. The caller reuses it for each [`Journal::seal`].
#[derive(Clone, Default, Debug)]
pub struct Block {
    /// The offset in the file, in bytes.
    pub offset: u64,
    /// The engines whose batch is durable once the block is synced.
    pub engines: Vec<u32>,
    bytes: AlignedVec<PAGE_BYTES>,
}

impl Block {
    /// The whole pages to write, in a page-aligned buffer.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Empties the block, and leaves room for its header.
    fn reset(&mut self) {
        self.engines.clear();
        self.bytes.clear();
        self.bytes.resize(BLOCK_HEADER_BYTES, 0);
    }
}

/// The part of the ring that an engine still needs.
#[derive(Clone, Copy, Debug)]
struct Claim {
    /// The value of `Journal::head` for the first block with one of the engine's unsynced batches.
    from: u64,
    /// The size of those batches in the engine's segment.
    unsynced_bytes: usize,
}

/// The writing side of a journal. See the [module](self).
#[derive(Debug)]
pub struct Journal {
    id: JournalId,
    limits: Limits,
    /// The start of the pending block, in bytes since the journal was created. It keeps growing
    /// when the ring wraps around.
    head: u64,
    pending: Block,
    /// Each engine's claim, by engine number.
    claims: Vec<Option<Claim>>,
}

impl Journal {
    /// Creates a journal, and returns it with an empty first block. That block must be durable, in
    /// a file of `limits.file_bytes`, before a WAL uses the journal.
    pub fn new(id: JournalId, limits: Limits, engines: u32) -> (Journal, Block) {
        assert!(limits.file_bytes.is_multiple_of(PAGE_BYTES), "the file is whole pages");
        assert!(limits.block_bytes_max.is_multiple_of(PAGE_BYTES), "a block is whole pages");
        assert!(limits.block_bytes_max <= limits.file_bytes / 4, "the ring has several blocks");

        let claims = alloc::vec![None; engines as usize];
        let mut journal = Journal { id, limits, head: 0, pending: Block::default(), claims };
        journal.pending.reset();

        let mut first_block = Block::default();
        journal.finish_block(&mut first_block);
        (journal, first_block)
    }

    /// The id by which high-water marks name this journal.
    pub fn id(&self) -> JournalId {
        self.id
    }

    /// Copies an engine's batch into the pending block. Returns false if the engine must sync its
    /// segment instead. `padded_batch` has the bytes of `write`.
    pub fn append(&mut self, engine: u32, write: &Write, padded_batch: &[u8]) -> bool {
        assert!(write.offset > 0, "a batch that opens a segment is synced there");
        assert!(!self.pending.engines.contains(&engine), "an engine has one batch in flight");

        let header = batch::unverified_header(padded_batch, 0).expect("the batch is sealed");
        let batch = &padded_batch[..header.length as usize];
        if batch.len() > self.limits.batch_bytes_max || !self.has_room(batch.len()) {
            return false;
        }

        let new_claim = Claim { from: self.head, unsynced_bytes: 0 };
        let mut claim = self.claims[engine as usize].unwrap_or(new_claim);
        claim.unsynced_bytes += write.length;
        if self.is_due_for_sync(claim) {
            return false;
        }
        self.claims[engine as usize] = Some(claim);

        self.pending.engines.push(engine);
        self.pending.bytes.extend_from_slice(&u32_bytes(engine));
        self.pending.bytes.extend_from_slice(&u32_bytes(write.slot));
        self.pending.bytes.extend_from_slice(batch);
        true
    }

    /// Reports that all batches of an engine are durable in its segments.
    pub fn on_segments_synced(&mut self, engine: u32) {
        self.claims[engine as usize] = None;
    }

    /// True if an engine waits for the pending block.
    pub fn has_pending(&self) -> bool {
        !self.pending.engines.is_empty()
    }

    /// Completes the pending block, and moves it into `block`. The previous block must be synced.
    pub fn seal(&mut self, block: &mut Block) {
        assert!(self.has_pending(), "only `append` checks that a block overwrites no claim");
        self.finish_block(block);
    }

    fn finish_block(&mut self, block: &mut Block) {
        let bytes = &mut self.pending.bytes;
        let length = bytes.len();
        put_u32_at(bytes, AT_MAGIC, MAGIC);
        put_u32_at(bytes, AT_JOURNAL, self.id.0.get());
        put_u32_at(bytes, AT_LENGTH, length as u32);
        put_u32_at(bytes, AT_PAGES, pages(self.limits.file_bytes) as u32);

        let sum = wire::crc::sum(&bytes[AT_MAGIC..]);
        put_u32_at(bytes, AT_CHECKSUM, sum);
        bytes.resize(pages(length) * PAGE_BYTES, 0);

        let file_bytes = self.limits.file_bytes as u64;
        self.pending.offset = self.head % file_bytes;
        core::mem::swap(&mut self.pending, block);
        self.pending.reset();

        // A block never wraps around, so skip the end of the file if the next one might not fit.
        self.head += block.bytes.len() as u64;
        let rest = file_bytes - self.head % file_bytes;
        if rest < self.limits.block_bytes_max as u64 {
            self.head += rest;
        }
    }

    /// True if the pending block can grow by a batch without overwriting a claimed block.
    fn has_room(&self, batch_bytes: usize) -> bool {
        let block_bytes = self.pending.bytes.len() + RECORD_HEADER_BYTES + batch_bytes;
        let block_end = self.head + (pages(block_bytes) * PAGE_BYTES) as u64;
        let overwrites = |claim: &Claim| block_end > claim.from + self.limits.file_bytes as u64;
        block_bytes <= self.limits.block_bytes_max && !self.claims.iter().flatten().any(overwrites)
    }

    /// True if an engine should release `claim`, because it has written enough for one efficient
    /// sync, or will soon keep the others from using the ring.
    fn is_due_for_sync(&self, claim: Claim) -> bool {
        let claimed_bytes = self.head - claim.from;
        claim.unsynced_bytes > self.limits.unsynced_bytes_max
            || claimed_bytes > self.limits.file_bytes as u64 / 2
    }
}

/// The journal's copy of a batch.
#[derive(Clone, Copy, Debug)]
pub struct JournaledBatch<'a> {
    /// The slot that identifies the segment's file.
    pub slot: u32,
    header: BatchHeader,
    unpadded: &'a [u8],
}

/// A batch that its segment lacks.
#[derive(Clone, Debug)]
pub struct Missing {
    /// The offset in the segment, in bytes.
    pub offset: usize,
    /// The batch with its padding.
    pub pages: Vec<u8>,
}

/// Returns those of `batches` that `segment`, the file in `slot`, lacks. Returns `None` if the file
/// is not the segment to which they were written, because it was erased, reverted or cut short.
pub fn missing_from(
    batches: &[JournaledBatch<'_>],
    slot: u32,
    segment: &[u8],
) -> Option<Vec<Missing>> {
    let seed = batch::unverified_header(segment, 0).map(|first_batch| first_batch.seed);

    let mut missing = Vec::new();
    for batch in batches.iter().filter(|batch| batch.slot == slot) {
        if Some(batch.header.seed) != seed {
            return None;
        }

        let mut padded = batch.unpadded.to_vec();
        padded.resize(pages(padded.len()) * PAGE_BYTES, 0);
        let offset = batch.header.page as usize * PAGE_BYTES;
        if *segment.get(offset..offset + padded.len())? != padded {
            missing.push(Missing { offset, pages: padded });
        }
    }
    Some(missing)
}

/// Returns an engine's batches after its high-water mark, from the intact blocks of a journal's
/// file, in no particular order. Returns `None` if the file is not the journal that the mark names,
/// or was cut short.
pub fn read(file: &[u8], engine: u32, mark: HighWaterMark) -> Option<Vec<JournaledBatch<'_>>> {
    let id = mark.journal?;
    let mut batches = Vec::new();
    let mut is_whole_file = false;

    // Newer blocks overwrite parts of older ones, so any page may start an intact block.
    for offset in (0..file.len()).step_by(PAGE_BYTES) {
        let Some(block) = intact_block(&file[offset..], id) else { continue };
        is_whole_file = file.len() / PAGE_BYTES >= u32_at(block, AT_PAGES) as usize;

        for (owner, batch) in records(block) {
            if owner == engine && batch.header.number > mark.position {
                batches.push(batch);
            }
        }
    }
    is_whole_file.then_some(batches)
}

/// Returns the block of journal `id` at the start of `bytes`, without its padding.
fn intact_block(bytes: &[u8], id: JournalId) -> Option<&[u8]> {
    let header = bytes.get(..BLOCK_HEADER_BYTES)?;
    if u32_at(header, AT_MAGIC) != MAGIC || u32_at(header, AT_JOURNAL) != id.0.get() {
        return None;
    }

    let length = (u32_at(header, AT_LENGTH) as usize).max(BLOCK_HEADER_BYTES);
    let block = bytes.get(..length)?;
    (wire::crc::sum(&block[AT_MAGIC..]) == u32_at(header, AT_CHECKSUM)).then_some(block)
}

/// Iterates over the batches of an intact block, each with its engine.
fn records(block: &[u8]) -> impl Iterator<Item = (u32, JournaledBatch<'_>)> {
    let mut rest = &block[BLOCK_HEADER_BYTES..];
    core::iter::from_fn(move || {
        let (record_header, body) = rest.split_at_checked(RECORD_HEADER_BYTES)?;
        let header = batch::unverified_header(body, 0)?;
        let length = (header.length as usize).max(BATCH_HEADER_BYTES);
        let (unpadded, following) = body.split_at_checked(length)?;
        rest = following;

        let batch = JournaledBatch { slot: u32_at(record_header, AT_SLOT), header, unpadded };
        Some((u32_at(record_header, AT_ENGINE), batch))
    })
}
