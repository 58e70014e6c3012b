//! The bodies of messages, in numbered pages.
//!
//! A body is appended to the *open* page, which is part of the replicated state. A full page is
//! *sealed*: its bytes leave the state machine, which tracks only which of its bodies are in use.
//! Applying a log entry never reads a body. So a sealed page can be stored in a file, and deleted
//! once it is unused.
//!
//! ```text
//! file:  magic "TCPV" | length of all of it u32 | version u32 | group u32 | page u64 | ( slot u16 | `Body` )...
//!          | CRC-32C u32 of all before
//! ```
//!
//! The version is 2. Later versions keep the magic, the length, the version and the checksum where
//! they are. Version 1, which is written below [`Level::PAGE_SALVAGE`], has the magic "TCPG" and no
//! version field.
//!
//! # Invariants
//!
//! - Every replica puts a body at the same slot of the same page.
//! - A body is in use as long as any message refers to it. Each subscription has its own message
//!   for a body.
//! - A copy of a page may omit bodies, but only those that no message used any more when the copy
//!   was made.

pub(in crate::machine) mod lost;

use crate::ids::GroupId;
use crate::level::Level;
use crate::limits::PAGE_BODIES_MAX;
use crate::machine::codec::Corrupt;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader, put_u32_at, u32_at};
use wire::queues::{Body, Row};

const MAGIC: &[u8; 4] = b"TCPV";
/// The magic bytes of a version 1 page file, which has no version field.
const MAGIC_UNVERSIONED: &[u8; 4] = b"TCPG";
const VERSION: u32 = 2;
const LENGTH_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = 4;
/// The sentinel offset for a body that this copy of the page lacks.
const ABSENT: u32 = u32::MAX;

/// The location of a body: its page number, and its slot (index) in that page.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BodyAt(pub(super) u64);

impl BodyAt {
    /// Marks a body that is stored in its message's row, because it was pushed below
    /// `Level::TOPICS`, which introduced pages.
    pub(super) const INLINE: BodyAt = BodyAt(0);

    /// The page's number, from 1.
    pub fn page(self) -> u64 {
        self.0 >> 16
    }

    /// The body's index in its page, from 0.
    pub fn slot(self) -> usize {
        (self.0 & 0xffff) as usize
    }
}

/// An in-memory page of message bodies.
#[derive(Default)]
pub struct BodyPage {
    pub(super) bytes: Vec<u8>,
    /// The offset of each body in `bytes`, indexed by the body's position in the page.
    starts: Vec<u32>,
}

impl BodyPage {
    /// The page's allocated memory, in bytes.
    pub fn memory(&self) -> u64 {
        (self.bytes.capacity() + self.starts.capacity() * size_of::<u32>()) as u64
    }

    /// The body at index `slot`, if this copy of the page has it.
    #[inline]
    pub fn body(&self, slot: usize) -> Option<Body<'_>> {
        let start = *self.starts.get(slot)? as usize;
        Body::read(&mut Reader::new(self.bytes.get(start..)?)).ok()
    }

    /// The set of bodies that are present in this copy of the page.
    pub fn usage(&self) -> PageUse {
        let mut usage = PageUse::default();
        for (slot, body) in self.bodies() {
            usage.add(slot, body.bytes() as u32);
        }
        usage
    }

    fn bodies(&self) -> impl Iterator<Item = (usize, Body<'_>)> {
        (0..self.starts.len()).filter_map(|slot| Some((slot, self.body(slot)?)))
    }

    #[inline(always)]
    pub(super) fn push(&mut self, body: &Body<'_>) {
        self.starts.push(u32::try_from(self.bytes.len()).expect("a page is far below 4 GiB"));
        body.write(&mut self.bytes);
    }

    /// Moves all bodies into a new page with little spare capacity. Leaves this page empty, with a
    /// capacity of `page_bytes`.
    fn take(&mut self, page_bytes: u32) -> BodyPage {
        assert!(!self.starts.is_empty(), "a page that is sealed has a body");

        let room = Vec::with_capacity(page_bytes as usize);
        let mut bytes = core::mem::replace(&mut self.bytes, room);

        // If much of the buffer is unused, copy it to one of the exact size. Shrinking it in place
        // would not help, because the allocator would retain much of the spare memory.
        if bytes.capacity() - bytes.len() > bytes.len() / 16 {
            bytes = bytes.clone();
        }

        let page = BodyPage { bytes, starts: self.starts.clone() };
        self.starts.clear();
        page
    }

    /// Encodes the page's file in the format of a feature level. With `usage`, only the bodies in
    /// use are included.
    pub fn to_file(&self, name: (GroupId, u64), level: Level, usage: Option<&PageUse>) -> Vec<u8> {
        let bodies = self.bodies().filter(|(slot, _)| usage.is_none_or(|usage| usage.has(*slot)));
        let out = Vec::with_capacity(self.bytes.len() + 2 * self.starts.len() + 32);
        BodyPage::write_file(out, name, level, bodies)
    }

    /// Encodes a page file into an empty buffer. The bodies must be ordered by their index in the
    /// page.
    pub fn write_file<'a>(
        mut out: Vec<u8>,
        (group, page): (GroupId, u64),
        level: Level,
        bodies: impl Iterator<Item = (usize, Body<'a>)>,
    ) -> Vec<u8> {
        assert!(out.is_empty(), "a file begins with its magic");

        // The length is written as 0, and filled in below.
        if level.rules().page_salvage {
            out.put(MAGIC);
            out.put_u32(0);
            out.put_u32(VERSION);
        } else {
            out.put(MAGIC_UNVERSIONED);
            out.put_u32(0);
        }
        out.put_u32(group.0);
        out.put_u64(page);

        for (index, body) in bodies {
            out.put_u16(u16::try_from(index).expect("a page has few bodies"));
            body.write(&mut out);
        }

        let length = u32::try_from(out.len() + CHECKSUM_BYTES).expect("a page is far below 4 GiB");
        put_u32_at(&mut out, MAGIC.len(), length);
        out.put_u32(wire::crc::sum(&out));
        out
    }

    /// The length of the page file at the start of `bytes`; `None` if they do not start with a page
    /// header.
    pub fn file_bytes(bytes: &[u8]) -> Option<usize> {
        let rest = bytes.strip_prefix(MAGIC).or_else(|| bytes.strip_prefix(MAGIC_UNVERSIONED))?;
        Some(Reader::new(rest).u32().ok()? as usize)
    }

    /// Decodes a page file into its Raft group and page number, and its bodies.
    ///
    /// # Errors
    /// [`Corrupt::Version`] for an intact file of a later version. Any other error means that the
    /// file is damaged.
    pub fn from_file(file: &[u8]) -> Result<((GroupId, u64), BodyPage), Corrupt> {
        let (summed, sum) = file.split_last_chunk::<CHECKSUM_BYTES>().ok_or(Corrupt::Checksum)?;
        if BodyPage::file_bytes(summed) != Some(file.len())
            || wire::crc::sum(summed) != u32_at(sum, 0)
        {
            return Err(Corrupt::Checksum);
        }

        // `file_bytes` has checked that the file begins with one of two magics of equal length.
        // That of version 1 is `MAGIC_UNVERSIONED`, and such a file has no version field.
        let has_version = summed.starts_with(MAGIC);
        let mut from = Reader::new(&summed[MAGIC.len() + LENGTH_BYTES..]);
        if has_version {
            match from.u32()? {
                VERSION => {}
                got => return Err(Corrupt::Version { got }),
            }
        }
        let name = (GroupId(from.u32()?), from.u64()?);

        // The page keeps the file's bytes as they are, so each body is read only to find the offset
        // of the next.
        let mut starts = Vec::new();
        while !from.is_empty() {
            // The file omits the bodies that were no longer in use, so it may skip indices.
            let index = usize::from(from.u16()?);
            starts.resize(index, ABSENT);

            let offset = summed.len() - from.rest().len();
            starts.push(offset as u32);
            Body::read(&mut from).map_err(|_| Corrupt::Malformed)?;
        }

        Ok((name, BodyPage { bytes: summed.to_vec(), starts }))
    }

    /// Decodes a page file, and checks that it is the page called `name`.
    ///
    /// # Errors
    /// As [`BodyPage::from_file`]. The file of another page counts as damaged.
    pub fn from_file_of(name: (GroupId, u64), file: &[u8]) -> Result<BodyPage, Corrupt> {
        let (named, bodies) = BodyPage::from_file(file)?;
        if named == name { Ok(bodies) } else { Err(Corrupt::Malformed) }
    }
}

/// The set of a page's bodies that messages still refer to.
#[derive(Clone, Default, Debug)]
pub struct PageUse {
    /// A bitmap of the bodies in use, by their index in the page.
    used_slots: Vec<u64>,
    /// The number of references to each body beyond the first, by its index. Empty if the page has
    /// no shared body.
    shares: Vec<u32>,
    bytes: u32,
}

impl PageUse {
    /// Returns the total size of the page's bodies that messages still refer to.
    pub fn bytes(&self) -> u32 {
        self.bytes
    }

    /// True if the body at `slot` is in use.
    pub fn has(&self, slot: usize) -> bool {
        self.used_slots.get(slot / 64).is_some_and(|word| word & (1 << (slot % 64)) != 0)
    }

    /// The indices of the bodies in use, in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = usize> {
        (0..self.used_slots.len() * 64).filter(|slot| self.has(*slot))
    }

    #[inline]
    fn add(&mut self, slot: usize, bytes: u32) {
        while self.used_slots.len() <= slot / 64 {
            self.used_slots.push(0);
        }
        self.used_slots[slot / 64] |= 1 << (slot % 64);
        self.bytes += bytes;
    }

    /// Adds a reference to a body that is in use.
    #[inline]
    fn share(&mut self, slot: usize) {
        if self.shares.len() <= slot {
            self.shares.resize(slot + 1, 0);
        }
        self.shares[slot] += 1;
    }

    /// Removes a reference to a body, unless it is the last. Returns whether it did.
    #[inline]
    fn unshare(&mut self, slot: usize) -> bool {
        match self.shares.get_mut(slot) {
            Some(shares) if *shares > 0 => {
                *shares -= 1;
                true
            }
            _ => false,
        }
    }

    #[inline]
    fn take(&mut self, slot: usize, bytes: u32) {
        assert!(self.has(slot), "a message's body is in use");
        self.used_slots[slot / 64] &= !(1 << (slot % 64));
        self.bytes -= bytes;
    }
}

/// A change to a page, reported to the layer that stores sealed pages.
pub enum PageEvent {
    /// The page with this number is full. The state machine hands its contents over to the storage
    /// layer.
    Sealed(u64, BodyPage),
    /// The total size of the bodies in use in this sealed page has dropped below a power of two,
    /// possibly to zero. The value is the page's number.
    Shrunk(u64),
}

/// A shard's message bodies: the open page, and the usage of each sealed page.
#[derive(Default)]
pub struct Bodies {
    /// The number of pages sealed so far. The page that is being filled has number `count + 1`.
    pub(super) count: u64,
    /// The number of messages that were removed because no copy of their page was left. Stored in
    /// snapshots from [`Level::PAGE_SALVAGE`] on.
    pub(super) lost: u64,
    /// The size of each body multiplied by its references beyond the first, summed over all bodies.
    pub(super) shared_bytes: u64,
    pub(super) open: BodyPage,
    open_use: PageUse,
    /// The sealed pages that still have a body in use, by number.
    sealed: BTreeMap<u64, PageUse>,
    /// Page events that the shard has not collected yet. Not replicated state.
    pub(super) events: Vec<PageEvent>,
}

impl Bodies {
    /// Returns the number of the page to which new bodies are appended.
    pub fn open_page(&self) -> u64 {
        self.count + 1
    }

    /// Returns the bodies in the page that is currently being filled.
    pub fn open_bodies(&self) -> &BodyPage {
        &self.open
    }

    /// The number of messages that were removed because no copy of their page was left.
    pub fn lost(&self) -> u64 {
        self.lost
    }

    /// The numbers of the sealed pages that are in use, starting at `page`.
    pub fn pages_from(&self, page: u64) -> impl Iterator<Item = u64> {
        self.sealed.range(page..).map(|(page, _)| *page)
    }

    /// Returns which bodies of a sealed page are still in use, or `None` if none is.
    pub fn usage(&self, page: u64) -> Option<&PageUse> {
        self.sealed.get(&page)
    }

    /// True if a page is sealed and has no body in use, so that it is never needed again.
    pub fn is_spent(&self, page: u64) -> bool {
        page <= self.count && !self.sealed.contains_key(&page)
    }

    /// Appends a body to the open page. A page exceeds `page_bytes` only if it has a single body.
    #[inline]
    pub(super) fn put(&mut self, body: &Body<'_>, page_bytes: u32) -> BodyAt {
        let bodies = self.open.starts.len();
        let bytes = self.open.bytes.len() + body.bytes();
        if bodies == PAGE_BODIES_MAX || (bodies > 0 && bytes > page_bytes as usize) {
            self.seal(page_bytes);
        }

        let slot = self.open.starts.len();
        self.open.push(body);
        self.open_use.add(slot, body.bytes() as u32);
        BodyAt(self.open_page() << 16 | slot as u64)
    }

    #[cold]
    fn seal(&mut self, page_bytes: u32) {
        assert!(self.open_use.bytes > 0, "an unused open page is cleared, not sealed");
        self.count += 1;
        let page = self.open.take(page_bytes);
        self.sealed.insert(self.count, core::mem::take(&mut self.open_use));
        self.events.push(PageEvent::Sealed(self.count, page));
    }

    /// Adds a reference to a stored body, for another subscription's message or for one that was
    /// read from a snapshot.
    #[inline]
    pub(super) fn hold(&mut self, at: BodyAt, bytes: u32) {
        assert!(at != BodyAt::INLINE, "the body is in a page");

        let usage = match at.page() > self.count {
            true => &mut self.open_use,
            false => self.sealed.entry(at.page()).or_default(),
        };

        if usage.has(at.slot()) {
            usage.share(at.slot());
            self.shared_bytes += u64::from(bytes);
        } else {
            usage.add(at.slot(), bytes);
        }
    }

    /// Removes a reference to a body. Without references, the body is no longer in use. Does
    /// nothing for an inline body, which is in no page.
    #[inline]
    pub(super) fn release(&mut self, at: BodyAt, bytes: u32) {
        let is_in_open_page = at.page() > self.count;
        if is_in_open_page {
            self.release_in_open_page(at, bytes);
        } else if at != BodyAt::INLINE {
            self.release_in_sealed_page(at, bytes);
        }
    }

    /// Removes a reference to a body in the open page, and empties the page if no body in it
    /// remains in use.
    #[inline(always)]
    fn release_in_open_page(&mut self, at: BodyAt, bytes: u32) {
        let has_other_references = self.open_use.unshare(at.slot());
        if has_other_references {
            self.shared_bytes -= u64::from(bytes);
            return;
        }

        self.open_use.take(at.slot(), bytes);
        if self.open_use.bytes == 0 {
            self.open.bytes.clear();
            self.open.starts.clear();
        }
    }

    /// Removes a reference to a body in a sealed page, and forgets the page if no body in it
    /// remains in use.
    #[inline(always)]
    fn release_in_sealed_page(&mut self, at: BodyAt, bytes: u32) {
        let usage = self.sealed.get_mut(&at.page()).expect("a body's page is in use");
        let has_other_references = usage.unshare(at.slot());
        if has_other_references {
            self.shared_bytes -= u64::from(bytes);
            return;
        }

        // Notify the storage layer each time that the bytes in use drop below a power of two, which
        // is when their number gains a leading zero.
        let zeros_before = usage.bytes.leading_zeros();
        usage.take(at.slot(), bytes);
        if usage.bytes.leading_zeros() > zeros_before {
            self.events.push(PageEvent::Shrunk(at.page()));
        }

        if usage.bytes == 0 {
            self.sealed.remove(&at.page());
        }
    }

    /// The total size of all bodies in use.
    #[cfg(any(test, feature = "simulator"))]
    pub(super) fn bytes(&self) -> u64 {
        self.sealed.values().chain([&self.open_use]).map(|usage| u64::from(usage.bytes)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::queues::Draft;

    const NAME: (GroupId, u64) = (GroupId(7), 12);

    fn file_at(level: Level) -> Vec<u8> {
        let mut page = BodyPage::default();
        page.push(&Draft::of(b"hello").body(9));
        page.to_file(NAME, level, None)
    }

    #[test]
    fn a_file_has_a_version_from_its_level_on_and_both_formats_are_read() {
        let (old, new) = (file_at(Level::BACKLOG_BUDGETS), file_at(Level::PAGE_SALVAGE));
        assert_eq!((&old[..4], u32_at(&old, 8)), (&b"TCPG"[..], 7), "the group follows the length");
        assert_eq!((&new[..4], u32_at(&new, 8), u32_at(&new, 12)), (&b"TCPV"[..], 2, 7));
        for file in [old, new] {
            assert_eq!(BodyPage::file_bytes(&file), Some(file.len()));
            let page = BodyPage::from_file_of(NAME, &file).unwrap();
            assert_eq!(page.body(0).unwrap().payload, b"hello");
            assert!(BodyPage::from_file_of((GroupId(7), 13), &file).is_err());
        }
    }

    #[test]
    fn a_later_version_is_distinguished_from_damage() {
        let mut file = file_at(Level::PAGE_SALVAGE);
        put_u32_at(&mut file, 8, VERSION + 1);
        assert_eq!(BodyPage::from_file(&file).err(), Some(Corrupt::Checksum));
        let end = file.len() - 4;
        let sum = wire::crc::sum(&file[..end]);
        put_u32_at(&mut file, end, sum);
        assert_eq!(BodyPage::from_file(&file).err(), Some(Corrupt::Version { got: VERSION + 1 }));
    }

    #[test]
    fn a_sealed_page_takes_little_more_than_its_bodies_however_large_those_are() {
        for payload_bytes in [0, 128, 6_000, 40_000, 70_000] {
            let (mut bodies, payload) = (Bodies::default(), alloc::vec![7; payload_bytes]);
            while bodies.events.len() < 3 {
                bodies.put(&Draft::of(&payload).body(1), 64 << 10);
            }
            for event in &bodies.events {
                let PageEvent::Sealed(_, page) = event else { panic!("nothing was released") };
                let (needs, allocated) = (page.bytes.len(), page.bytes.capacity());
                assert!(
                    allocated <= needs + needs / 16,
                    "{allocated} for {needs} of {payload_bytes}"
                );
            }
        }
    }
}
