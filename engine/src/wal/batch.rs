//! The format of a WAL batch: the records that one write carries and one sync makes durable.
//!
//! A batch starts on a page boundary, and is padded with zeros to whole pages:
//!
//! ```text
//!  at  size  field
//!   0     4  checksum       CRC-32C of all that follows this field, up to the end of the last page
//!   4     4  magic          "TCWU"
//!   8     4  version        2
//!  12     4  length         of header and records, in bytes
//!  16     8  wal            random, the same in every batch of a WAL
//!  24     8  seed           random, different for each use of a segment
//!  32     8  segment        the segment's number, from 1
//!  40     8  number         the batch's number; it only grows, with gaps
//!  48     8  durable_below  every batch below was known to be synced when this one was written
//!  56     4  page           where in the segment the batch begins, in pages
//!  60     4  records        the number of records
//!  64        records, one after the other, see [`super::record`]
//! ```
//!
//! The first 16 bytes are the same in every version, so that a batch of a newer version can be
//! distinguished from a damaged one.

use super::record::{self, RecordHeader};
use crate::ids::Position;
use wire::bytes::{put_u32_at, put_u64_at, u32_at, u64_at};

/// The page size, in bytes. Every write consists of whole pages.
pub const PAGE_BYTES: usize = 4096;
/// The version of the WAL's format.
pub const VERSION: u32 = 2;
/// Size of a batch's header, in bytes.
pub const BATCH_HEADER_BYTES: usize = 64;

const MAGIC: u32 = u32::from_le_bytes(*b"TCWU");

/// An upper bound that no real index, segment number or batch number approaches. A larger value is
/// invalid even if its checksum matches, so valid values can be added without overflow.
pub(super) const COUNTED_MAX: u64 = 1 << 62;

const AT_CHECKSUM: usize = 0;
const AT_MAGIC: usize = AT_CHECKSUM + 4;
const AT_VERSION: usize = AT_MAGIC + 4;
const AT_LENGTH: usize = AT_VERSION + 4;
const AT_WAL: usize = AT_LENGTH + 4;
const AT_SEED: usize = AT_WAL + 8;
const AT_SEGMENT: usize = AT_SEED + 8;
const AT_NUMBER: usize = AT_SEGMENT + 8;
const AT_DURABLE_BELOW: usize = AT_NUMBER + 8;
const AT_PAGE: usize = AT_DURABLE_BELOW + 8;
const AT_RECORDS: usize = AT_PAGE + 4;
const _: () = assert!(AT_RECORDS + 4 == BATCH_HEADER_BYTES);
const _: () = assert!(BATCH_HEADER_BYTES < PAGE_BYTES);

/// A batch's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    /// The length of the header and the records, in bytes.
    pub length: u32,
    /// The id of the WAL that the batch belongs to.
    pub wal: u64,
    /// The segment's random seed, which changes each time its file is reused.
    pub seed: u64,
    /// The segment's number, from 1.
    pub segment: u64,
    /// The batch's number.
    pub number: Position,
    /// All batches with a number below this were known to be synced when this batch was written.
    pub durable_below: Position,
    /// The batch's offset in its segment, in pages.
    pub page: u32,
    /// The number of records in the batch.
    pub records: u32,
}

/// A batch that borrows its segment's bytes, and whose checksum has been verified.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Batch<'a> {
    /// The header.
    pub header: BatchHeader,
    /// The batch's offset in its segment, in bytes.
    pub offset: usize,
    /// The records.
    pub body: &'a [u8],
}

impl<'a> Batch<'a> {
    /// Iterates over the headers and bodies of the batch's records. Stops at a malformed record.
    pub fn records(&self) -> impl Iterator<Item = (RecordHeader, &'a [u8])> + use<'a> {
        let mut rest = self.body;
        core::iter::from_fn(move || {
            let (header, body, behind) = record::split(rest)?;
            rest = behind;
            Some((header, body))
        })
    }

    /// The offset in the segment of the end of the batch's last page, in bytes.
    pub fn end(&self) -> usize {
        self.offset + pages(self.header.length as usize) * PAGE_BYTES
    }
}

/// The reason why no batch can be read at an offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BatchError {
    /// No batch begins here.
    #[error("no batch begins here")]
    Absent,
    /// A batch begins at this offset, but it is incomplete.
    #[error("the batch is torn")]
    Torn,
    /// The checksum matches, but the header's page number differs from the batch's location, or
    /// another number in the header is out of range.
    #[error("the batch belongs to another place")]
    Misplaced,
    /// The batch is intact, but has a newer format version.
    #[error("the batch has format version {got}")]
    Newer {
        /// The format version in the batch's header.
        got: u32,
    },
}

/// The number of pages needed for `bytes`.
pub const fn pages(bytes: usize) -> usize {
    bytes.div_ceil(PAGE_BYTES)
}

/// Writes the header and the checksum into `batch`, which must already be padded to whole pages.
pub fn seal(batch: &mut [u8], header: &BatchHeader) {
    put_header(batch, header);
    let sum = wire::crc::sum(&batch[AT_MAGIC..]);
    put_u32_at(batch, AT_CHECKSUM, sum);
}

/// Like [`seal`], for valid records whose entries have been verified. It reads neither their
/// payloads nor the padding.
pub(super) fn seal_verified(batch: &mut [u8], header: &BatchHeader) {
    put_header(batch, header);
    let (content, padding) = batch.split_at(header.length as usize);

    // `sum` covers `content[AT_MAGIC..summed_to]`. A batch's checksum begins at the magic number.
    let mut sum = 0;
    let mut summed_to = AT_MAGIC;
    for (body_start, entries) in entry_bodies(content) {
        // Read the headers and the records of other kinds before this body. Then add the entries by
        // way of their own checksums.
        sum = wire::crc::append(sum, &content[summed_to..body_start]);
        sum = crate::entry::append_sum(sum, entries);
        summed_to = body_start + entries.len();
    }

    // Add whatever follows the last entries, and the padding, which is all zeros.
    sum = wire::crc::append(sum, &content[summed_to..]);
    sum = wire::crc::append_zeros(sum, padding);
    put_u32_at(batch, AT_CHECKSUM, sum);
}

/// Lists the offset and the bytes of the body of each `Entries` record in a batch's `content`.
#[inline]
fn entry_bodies(content: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let mut record_start = BATCH_HEADER_BYTES;
    core::iter::from_fn(move || {
        loop {
            let (record, body, _) = record::split(&content[record_start..])?;
            let body_start = record_start + record::RECORD_HEADER_BYTES;
            record_start = body_start + body.len();
            if record.kind == record::RecordKind::Entries {
                return Some((body_start, body));
            }
        }
    })
}

fn put_header(batch: &mut [u8], header: &BatchHeader) {
    assert!(batch.len() == pages(header.length as usize) * PAGE_BYTES, "a batch is whole pages");
    assert!(header.length as usize >= BATCH_HEADER_BYTES, "a batch has a header");
    assert!(header.durable_below <= header.number, "what is being written is not synced");
    assert!(header.number.0 <= COUNTED_MAX, "the batch number is in range");

    put_u32_at(batch, AT_MAGIC, MAGIC);
    put_u32_at(batch, AT_VERSION, VERSION);
    put_u32_at(batch, AT_LENGTH, header.length);
    put_u64_at(batch, AT_WAL, header.wal);
    put_u64_at(batch, AT_SEED, header.seed);
    put_u64_at(batch, AT_SEGMENT, header.segment);
    put_u64_at(batch, AT_NUMBER, header.number.0);
    put_u64_at(batch, AT_DURABLE_BELOW, header.durable_below.0);
    put_u32_at(batch, AT_PAGE, header.page);
    put_u32_at(batch, AT_RECORDS, header.records);
}

/// Parses the batch header at `offset`, verifying only its magic number.
pub fn unverified_header(segment: &[u8], offset: usize) -> Option<BatchHeader> {
    let head = segment.get(offset..offset + BATCH_HEADER_BYTES)?;
    (u32_at(head, AT_MAGIC) == MAGIC).then(|| BatchHeader {
        length: u32_at(head, AT_LENGTH),
        wal: u64_at(head, AT_WAL),
        seed: u64_at(head, AT_SEED),
        segment: u64_at(head, AT_SEGMENT),
        number: Position(u64_at(head, AT_NUMBER)),
        durable_below: Position(u64_at(head, AT_DURABLE_BELOW)),
        page: u32_at(head, AT_PAGE),
        records: u32_at(head, AT_RECORDS),
    })
}

/// Reads the batch that begins at `offset` of a segment.
///
/// # Errors
/// [`BatchError`] if the batch is absent, torn or of another format version, or if its header does
/// not match its location or contains a counter that is out of range.
pub fn read(segment: &[u8], offset: usize) -> Result<Batch<'_>, BatchError> {
    assert!(offset.is_multiple_of(PAGE_BYTES), "batches begin on pages");

    let header = unverified_header(segment, offset).ok_or(BatchError::Absent)?;
    let length = header.length as usize;
    if length < BATCH_HEADER_BYTES {
        return Err(BatchError::Torn);
    }

    let end = offset + pages(length) * PAGE_BYTES;
    let bytes = segment.get(offset..end).ok_or(BatchError::Torn)?;
    if wire::crc::sum(&bytes[AT_MAGIC..]) != u32_at(bytes, AT_CHECKSUM) {
        return Err(BatchError::Torn);
    }

    // The version and the other fields can be trusted only after the checksum has matched.
    let version = u32_at(bytes, AT_VERSION);
    if version != VERSION {
        return Err(BatchError::Newer { got: version });
    }

    let is_at_its_page = header.page as usize == offset / PAGE_BYTES;
    if !is_at_its_page {
        return Err(BatchError::Misplaced);
    }

    // No real counter approaches `COUNTED_MAX`. A larger one could overflow in later additions.
    let counters = [header.segment, header.number.0, header.durable_below.0];
    if counters.iter().any(|it| *it > COUNTED_MAX) {
        return Err(BatchError::Misplaced);
    }

    Ok(Batch { header, offset, body: &bytes[BATCH_HEADER_BYTES..length] })
}

/// The checksum of a batch that is read page by page.
pub(super) struct Checksum {
    expected: u32,
    /// The checksum of the pages so far, or `None` before the first.
    sum: Option<u32>,
    pages_left: usize,
}

impl Checksum {
    /// Prepares for the batch that begins with `page`.
    pub fn expected_by(page: &[u8]) -> Checksum {
        let pages_left = pages(u32_at(page, AT_LENGTH) as usize).max(1);
        Checksum { expected: u32_at(page, AT_CHECKSUM), sum: None, pages_left }
    }

    /// Adds the batch's next page. After the last one, returns whether the checksum matches.
    pub fn add(&mut self, page: &[u8]) -> Option<bool> {
        let sum = match self.sum {
            Some(sum) => wire::crc::append(sum, page),
            None => wire::crc::sum(&page[AT_MAGIC..]),
        };
        self.sum = Some(sum);
        self.pages_left -= 1;
        (self.pages_left == 0).then_some(sum == self.expected)
    }
}

/// Whether a batch with a valid checksum starts at `offset`, even if it is misplaced or has a newer
/// version.
pub fn is_intact(segment: &[u8], offset: usize) -> bool {
    !matches!(read(segment, offset), Err(BatchError::Absent | BatchError::Torn))
}
