//! A simulated disk, with its durable contents and the writes in progress.
//!
//! A crash can tear only two kinds of write:
//!
//! - A WAL write keeps a random subset of its 4 KiB pages. So do the earlier ones that were made
//!   durable in the node's journal, until their segment is synced.
//! - A write to a copy of the *high-water mark* keeps a random prefix. The mark records, outside
//!   the WAL's segments, how far the WAL has reached, so that recovery can detect a lost segment.

mod journaled;
mod rot;

use super::pages::Pages;
use engine::cluster::NodeRecord;
use engine::cluster::regroup::{OldWal, RegroupError, WalShape, rewrite_wals};
use engine::effects::{Effects, SnapshotPart};
use engine::engine::{Disk as EngineDisk, Engine, EngineConfig, OpenError};
use engine::ids::{GroupId, Index};
use engine::time::Time;
use engine::wal::high_water_mark::{
    self, Copies, HIGH_WATER_MARK_BYTES, HIGH_WATER_MARK_COPIES, HighWaterMark,
};
use engine::wal::{Closing, Found, Replay, Torn, Wal, WalConfig, WalError, Write, batch, inspect};
use journaled::UnsyncedPage;
use rot::Rot;
use std::collections::{BTreeMap, BTreeSet};
use wire::crc;
use wire::random::Random;
use wire::topology::engine_of_group;

const PAGE: usize = 4096;
/// The number of snapshot bytes that are read at a time.
const SNAPSHOT_PIECE: usize = 16 << 10;
/// The number of WAL segments in a fresh data directory.
const SEGMENTS_FIRST: u32 = 2;
/// One in this many disks starts with zero-filled segments, like a data directory created by an
/// older release.
const FILLED_ONE_IN: u64 = 4;
/// Before one in this many writes, the disk saves a copy of the segment, so that a fault can later
/// roll the segment back.
const COPIED_ONE_IN: u32 = 40;
/// If the last WAL batch is a single page, one in this many injected corruptions writes that page
/// to the wrong location.
const LAST_MISDIRECTED_ONE_IN: u32 = 4;

/// A corrupted range, with its original bytes.
#[derive(Clone)]
struct Corruption {
    file: File,
    at: usize,
    was: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum File {
    Segment(u32),
    Snapshot(GroupId, Index),
}

/// A byte range of a file.
#[derive(Clone, Copy)]
struct Extent {
    file: File,
    at: usize,
    length: usize,
}

/// The progress of a WAL write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// A copy of the high-water mark is still to be written.
    HighWater,
    /// The write is durable.
    Done,
}

/// A high-water mark that is being written, and the number of its copies written so far.
#[derive(Clone, Copy)]
struct HighWaterWrite {
    high_water: HighWaterMark,
    copies: usize,
}

/// The disk of one engine.
#[derive(Clone)]
pub struct Disk {
    pub(super) pages: Pages,
    segments: BTreeMap<u32, Vec<u8>>,
    /// The slots whose files are sparse, in ascending order.
    sparse: Vec<u32>,
    snapshots: BTreeMap<(GroupId, Index), Vec<u8>>,
    /// The checksum in each snapshot's header.
    sums: BTreeMap<(GroupId, Index), u32>,
    /// The copies of the WAL's high-water mark.
    high_water_copies: [Option<Vec<u8>>; HIGH_WATER_MARK_COPIES],
    /// The write in progress. The engine owns its bytes until it completes.
    writing: Option<Write>,
    high_water_write: Option<HighWaterWrite>,
    /// The pages of `segments` that a power failure may revert, oldest first.
    unsynced: Vec<UnsyncedPage>,
    saving: BTreeMap<(GroupId, Index), Vec<u8>>,
    /// The last write that was synced.
    last: Option<Write>,
    /// True from an orderly stop until the next start. Damage to the end of the WAL must then be
    /// detected too.
    is_closed: bool,
    /// The corrupted ranges, oldest first.
    corruptions: Vec<Corruption>,
    /// The slots of the WAL segments whose files a fault has deleted.
    gone: BTreeSet<u32>,
    /// The slot and earlier contents of one WAL segment, kept so that a fault can roll the segment
    /// back.
    older: Option<(u32, Vec<u8>)>,
    /// An earlier version of the high-water mark.
    older_high_water: Option<Vec<u8>>,
    /// Snapshots whose file was replaced by an older one. The engine detects this from the file's
    /// header, and treats the snapshot as missing.
    replaced: Vec<(GroupId, Index)>,
    rot: Option<Rot>,
    /// True if a bit has flipped since the engine started.
    pub(super) has_rotted: bool,
    segment_bytes: usize,
    rng: Random,
}

impl Disk {
    /// A fresh disk.
    pub fn new(seed: u64, segment_bytes: u64) -> Disk {
        let segment_bytes = usize::try_from(segment_bytes).expect("a segment fits memory");
        let fresh = |slot| (slot, vec![0; segment_bytes]);
        Disk {
            segments: (0..SEGMENTS_FIRST).map(fresh).collect(),
            sparse: (0..SEGMENTS_FIRST).filter(|_| !seed.is_multiple_of(FILLED_ONE_IN)).collect(),
            snapshots: BTreeMap::new(),
            sums: BTreeMap::new(),
            pages: Pages::default(),
            high_water_copies: [None, None],
            writing: None,
            high_water_write: None,
            unsynced: Vec::new(),
            saving: BTreeMap::new(),
            last: None,
            is_closed: false,
            corruptions: Vec::new(),
            gone: BTreeSet::new(),
            older: None,
            older_high_water: None,
            replaced: Vec::new(),
            rot: None,
            has_rotted: false,
            segment_bytes,
            rng: Random::new(seed),
        }
    }

    /// Opens an engine on the durable contents, erases torn writes, and saves the high-water mark,
    /// as the server does.
    pub fn open(
        &mut self,
        config: EngineConfig,
        now: Time,
        effects: &mut Effects,
    ) -> Result<Engine, OpenError> {
        let blank = vec![0; if self.gone.is_empty() { 0 } else { self.segment_bytes }];
        let few = self.segments.len() - self.gone.len() < SEGMENTS_FIRST as usize;
        let mut segments: Vec<(u32, &[u8])> = Vec::new();
        for (slot, bytes) in &self.segments {
            match self.gone.contains(slot) {
                false => segments.push((*slot, bytes)),
                // If fewer than `SEGMENTS_FIRST` files remain, the server recreates them, so
                // present the deleted one as blank.
                true if few => segments.push((*slot, &blank)),
                true => {}
            }
        }
        let mut snapshot = |group: GroupId, index: Index, each: &mut dyn FnMut(&[u8])| {
            let name = (group, index);
            let bytes = self.snapshots.get(&name).filter(|_| !self.replaced.contains(&name));
            // Like the server, verify the checksum first, and then pass the file in pieces.
            let right = |bytes: &&Vec<u8>| self.sums.get(&name) == Some(&crc::sum(bytes));
            let Some(bytes) = bytes.filter(right) else { return false };
            bytes.chunks(SNAPSHOT_PIECE).for_each(each);
            true
        };
        let high_water_mark = self.high_water_copies.each_ref().map(Option::as_deref);
        let pages = &self.pages.found();
        let (segments, sparse) = (&segments, &self.sparse);
        let mut files = self.pages.while_opening(config.seed);
        let disk = EngineDisk {
            segments,
            sparse,
            pages,
            page_files: Some(&mut files),
            high_water_mark,
            snapshot: &mut snapshot,
        };
        let engine = Engine::open(config, now, disk, effects)?;
        for Torn { slot, offset } in engine.torn() {
            let at = usize::try_from(*offset).expect("an offset fits memory");
            let segment = self.segments.get_mut(slot).expect("a torn batch was found there");
            segment[at..at + PAGE].fill(0);
        }
        let kept = engine.high_water_mark().to_bytes().to_vec();
        self.high_water_copies = [Some(kept.clone()), Some(kept)];
        self.is_closed = false;
        self.rot = None;
        self.has_rotted = false;
        Ok(engine)
    }

    /// Completes the write in progress and closes the WAL, as the server does in an orderly stop.
    pub fn close(&mut self, engine: &mut Engine) {
        let mark = loop {
            while self.writing.is_some() || self.high_water_write.is_some() {
                self.finish_write(engine.in_flight());
            }
            let synced = self.last.filter(|_| !engine.in_flight().is_empty());
            match engine.close(synced.map(|write| write.position)) {
                Closing::Write(write) => self.begin_write(write, engine.in_flight()),
                Closing::Sync => self.unsynced.clear(),
                Closing::Done(mark) => break mark,
            }
        };
        self.high_water_copies.fill(Some(mark.to_bytes().to_vec()));
        self.is_closed = true;
    }

    /// Redistributes the WALs, snapshots and page files of `old` over `engines` new disks, as the
    /// server does when a node's engine count changes.
    pub(super) fn regroup(
        record: &NodeRecord,
        old: &[&Disk],
        engines: u32,
        shape: WalShape,
    ) -> Result<Vec<Disk>, RegroupError> {
        let segments = Vec::from_iter(old.iter().map(|disk| disk.slots()));
        let wals = old.iter().zip(&segments);
        let wals = Vec::from_iter(
            wals.map(|(it, segments)| OldWal { segments, high_water_mark: it.copies() }),
        );
        let empty = |engine| Disk::new(shape.seed ^ u64::from(engine), shape.segment_bytes);
        let mut new = Vec::from_iter((0..engines).map(empty));
        let wals = rewrite_wals(record, &wals, engines, shape, &mut |engine, write, bytes| {
            let disk = &mut new[engine as usize];
            if !disk.segments.contains_key(&write.slot) {
                disk.finish_segment(write.slot);
            }
            disk.begin_write(Write { high_water_mark: None, ..write }, bytes);
            disk.finish_write(bytes);
        })?;
        for (disk, wal) in new.iter_mut().zip(wals) {
            disk.high_water_copies.fill(Some(wal.high_water_mark.to_bytes().to_vec()));
        }
        let engine_of = |group: GroupId| engine_of_group(group.0, engines) as usize;
        for disk in old {
            for (name, bytes) in &disk.snapshots {
                let to = &mut new[engine_of(name.0)];
                to.snapshots.insert(*name, bytes.clone());
                to.sums.insert(*name, disk.sums[name]);
            }
            for (name, file) in &disk.pages.files {
                new[engine_of(name.0)].pages.files.insert(*name, file.clone());
            }
        }
        Ok(new)
    }

    /// Everything that recovery finds in the WALs of these disks, in a canonical order.
    pub(super) fn records<'a>(
        disks: impl IntoIterator<Item = &'a Disk>,
        WalShape { segment_bytes, segments_max, .. }: WalShape,
    ) -> Result<BTreeSet<String>, WalError> {
        let mut records = BTreeSet::new();
        for disk in disks {
            let config = WalConfig { segment_bytes, segments_max, groups: Vec::new() };
            Wal::recover(
                config,
                0,
                &disk.slots(),
                high_water_mark::read(disk.copies())?,
                &mut |it| {
                    records.insert(match it {
                        Replay::Entry(entry) => {
                            format!("{:?} {}", entry.header, crc::sum(entry.payload))
                        }
                        other => format!("{other:?}"),
                    });
                },
            )?;
        }
        Ok(records)
    }

    fn slots(&self) -> Vec<(u32, &[u8])> {
        self.segments.iter().map(|(slot, bytes)| (*slot, &bytes[..])).collect()
    }

    fn copies(&self) -> Copies<'_> {
        self.high_water_copies.each_ref().map(Option::as_deref)
    }

    /// The number of WAL segments.
    pub fn segment_count(&self) -> u32 {
        self.segments.len() as u32
    }

    /// The size of the WAL and of the snapshots that the engine has not dropped.
    pub fn allocated_bytes(&self) -> u64 {
        let snapshots = self.snapshot_files().map(|(.., bytes)| bytes);
        snapshots.chain(self.segments.values().map(Vec::len)).sum::<usize>() as u64
    }

    /// The group, the index and the size of each snapshot that the engine has not dropped.
    pub fn snapshot_files(&self) -> impl Iterator<Item = (GroupId, Index, usize)> {
        let files = self.snapshots.iter().chain(&self.saving);
        let kept = files.filter(|(id, _)| !self.replaced.contains(id));
        kept.map(|(&(group, index), file)| (group, index, file.len()))
    }

    /// The size of a group's snapshots and pages.
    pub fn bytes_of_group(&self, group: GroupId) -> u64 {
        let snapshots = self.snapshot_files().filter(|it| it.0 == group).map(|it| it.2);
        let pages = self.pages.files.iter().filter(|(id, _)| id.0 == group);
        snapshots.chain(pages.map(|(_, file)| file.len())).sum::<usize>() as u64
    }

    /// Removes the snapshots that a newly opened engine has not loaded, as the server does.
    pub fn remove_unreferenced(&mut self, engine: &Engine) {
        let loaded = || engine.shards().iter().map(|it| (it.group(), it.snapshot_index()));
        self.snapshots.retain(|name, _| loaded().any(|it| it == *name));
        // An empty file with a wrong checksum takes the place of a damaged snapshot, until the
        // engine drops it.
        for replica in engine.damaged() {
            self.snapshots.insert((replica.group, replica.snapshot), Vec::new());
            self.sums.insert((replica.group, replica.snapshot), 1);
        }
        self.saving.clear();
    }

    pub fn snapshot(&self, group: GroupId, index: Index) -> Option<&[u8]> {
        self.snapshots.get(&(group, index)).map(|it| &it[..])
    }

    pub fn begin_write(&mut self, write: Write, bytes: &[u8]) {
        assert!(self.writing.is_none(), "one write is under way at a time");
        assert_eq!(write.length, bytes.len());
        assert_eq!(write.offset as usize % PAGE, 0, "a write begins on a page");
        assert_eq!(bytes.len() % PAGE, 0, "a write is a whole number of pages");
        self.writing = Some(write);
    }

    /// Completes the pending disk operation: either a WAL write, or the write of one copy of the
    /// high-water mark.
    pub fn finish_write(&mut self, bytes: &[u8]) -> Progress {
        if let Some(high_water_write) = &mut self.high_water_write {
            let copy = &mut self.high_water_copies[high_water_write.copies];
            self.older_high_water.clone_from(copy);
            *copy = Some(high_water_write.high_water.to_bytes().to_vec());
            self.rot.take_if(|rot| *rot == Rot::HighWaterMark(high_water_write.copies));
            high_water_write.copies += 1;
            if high_water_write.copies < HIGH_WATER_MARK_COPIES {
                return Progress::HighWater;
            }
            self.high_water_write = None;
            return Progress::Done;
        }
        let write = self.store_write(bytes);
        self.unsynced.clear();

        let Some(high_water) = write.high_water_mark else { return Progress::Done };
        self.high_water_write = Some(HighWaterWrite { high_water, copies: 0 });
        Progress::HighWater
    }

    /// Copies the write in progress into its segment, and returns it.
    fn store_write(&mut self, bytes: &[u8]) -> Write {
        let write = self.writing.take().expect("a write was under way");
        let segment = self.segments.get_mut(&write.slot).expect("the segment was made");
        let at = usize::try_from(write.offset).expect("an offset fits memory");
        if self.rng.u32(..COPIED_ONE_IN) == 0 {
            self.older = Some((write.slot, segment.clone()));
        }
        segment[at..at + bytes.len()].copy_from_slice(bytes);
        self.refresh(File::Segment(write.slot), at..at + bytes.len());
        self.last = Some(write);
        write
    }

    /// Starts to zero-fill a segment. As on a real node, the slot has no file until the
    /// zero-filling ends.
    pub fn begin_segment(&mut self, slot: u32) {
        self.segments.remove(&slot);
        self.unsynced.retain(|page| page.slot != slot);
        self.refresh(File::Segment(slot), 0..usize::MAX);
        self.sparse.retain(|sparse| *sparse != slot);
        self.older.take_if(|(older, _)| *older == slot);
    }

    pub fn finish_segment(&mut self, slot: u32) {
        let previous = self.segments.insert(slot, vec![0; self.segment_bytes]);
        assert!(previous.is_none(), "a segment is finished once, after it was begun");
    }

    pub fn write_snapshot(&mut self, part: SnapshotPart) {
        let key = (part.group, part.index);
        if part.offset == 0 {
            self.saving.insert(key, Vec::new());
        }
        let saving = self.saving.get_mut(&key).expect("a snapshot's first part comes first");
        assert_eq!(saving.len() as u64, part.offset, "parts follow each other");
        saving.extend_from_slice(&part.bytes);
    }

    pub fn finish_snapshot(&mut self, group: GroupId, index: Index) {
        let bytes = self.saving.remove(&(group, index)).expect("a snapshot was under way");
        self.sums.insert((group, index), crc::sum(&bytes));
        self.snapshots.insert((group, index), bytes);
        self.refresh(File::Snapshot(group, index), 0..usize::MAX);
    }

    pub fn drop_snapshot(&mut self, group: GroupId, index: Index) {
        let name = &(group, index);
        let dropped = self.saving.remove(name).or_else(|| self.snapshots.remove(name));
        assert!(dropped.is_some(), "a snapshot is dropped once, and after it was begun");
    }

    /// Injects one of the following corruptions at random. Returns false if the disk has no data
    /// yet.
    ///
    /// - A bit flips or a page is zeroed. The last WAL batch is spared, because damage there looks
    ///   like a torn write.
    /// - A page is written to the wrong place. This may hit the last batch, because recovery can
    ///   find the misplaced page.
    /// - An older snapshot replaces a newer one.
    /// - A whole file is deleted, zeroed or rolled back.
    /// - After an orderly stop, the last batch is not spared, and the last few batches may be
    ///   zeroed.
    pub fn corrupt(&mut self) -> bool {
        let places = self.places();
        if places.is_empty() {
            return false;
        }
        if self.is_closed && self.rng.bool() {
            self.zero_end();
            return true;
        }
        if self.rng.u32(..3) == 0 {
            self.lose_file();
            return true;
        }
        let last = self.last.as_ref().filter(|last| last.length == PAGE);
        if let Some((slot, at)) = last.map(|last| (last.slot, last.offset))
            && self.rng.u32(..LAST_MISDIRECTED_ONE_IN) == 0
        {
            self.misdirect(slot, usize::try_from(at).expect("an offset fits memory"));
            return true;
        }
        let Extent { file, at, length } = places[self.rng.usize(..places.len())];
        let page = at + self.rng.usize(..length.div_ceil(PAGE)) * PAGE;
        match (self.rng.u32(..4), file) {
            (1, File::Segment(_)) => self.overwrite(file, page, vec![0; PAGE]),
            (2, File::Segment(slot)) => self.misdirect(slot, page),
            (2.., File::Snapshot(group, index)) => self.replaced.push((group, index)),
            _ => {
                let at = at + self.rng.usize(..length);
                let byte = self.bytes(file)[at] ^ (1 << self.rng.u32(..8));
                self.overwrite(file, at, vec![byte]);
            }
        }
        true
    }

    /// Zeroes the last few batches of the newest segment.
    fn zero_end(&mut self) {
        let Some(last) = self.last else { return };
        let end = usize::try_from(last.offset).expect("an offset fits memory") + last.length;
        let start = end.saturating_sub(last.length + self.rng.usize(..4) * PAGE);
        self.overwrite(File::Segment(last.slot), start, vec![0; end - start]);
    }

    /// Zeroes the last batch for good. Returns false if recovery would notice that, because the
    /// batch opened a segment.
    pub fn lose_last_batch(&mut self) -> bool {
        let Some(last) = self.last.take().filter(|it| it.offset > 0) else { return false };
        self.bytes(File::Segment(last.slot))[last.offset as usize..][..last.length].fill(0);
        true
    }

    /// Makes a group's snapshots unreadable.
    pub fn corrupt_snapshots(&mut self, group: GroupId) {
        self.replaced.extend(self.snapshots.keys().filter(|(of, _)| *of == group));
    }

    /// Deletes, zeroes or rolls back one file: a WAL segment, or a copy of the WAL's high-water
    /// mark. Half of the segments that are deleted or zeroed are the newest one, and the rest are
    /// chosen at random.
    fn lose_file(&mut self) {
        let newest = self.last.as_ref().map(|last| last.slot);
        let slots: Vec<u32> = self.segments.keys().copied().collect();
        let slot = newest.filter(|_| self.rng.bool());
        let slot = slot.unwrap_or_else(|| slots[self.rng.usize(..slots.len())]);
        match self.rng.u32(..6) {
            0..=1 => drop(self.gone.insert(slot)),
            2..=3 => self.overwrite(File::Segment(slot), 0, vec![0; self.segment_bytes]),
            4 => {
                let seed =
                    |bytes: &[u8]| batch::unverified_header(bytes, 0).map(|batch| batch.seed);
                // Roll a segment file back to the copy in `older`, but only if recovery can detect
                // that. After a crash, it cannot detect that the newest segment has lost its last
                // batches, because no later batch proves that they existed. So roll that file back
                // only if the copy holds a previous segment, from before the file was reused. Such
                // a copy has a different `seed` in its batch headers.
                let noticed = |(slot, bytes): &(u32, Vec<u8>)| {
                    self.is_closed
                        || Some(*slot) != newest
                        || seed(bytes) != seed(&self.segments[slot])
                };
                if let Some((slot, bytes)) = self.older.take().filter(noticed) {
                    self.overwrite(File::Segment(slot), 0, bytes);
                }
            }
            _ => {
                let copy = self.rng.usize(..HIGH_WATER_MARK_COPIES);
                self.high_water_copies[copy] = match self.rng.u32(..3) {
                    0 => None,
                    1 => Some(vec![0; HIGH_WATER_MARK_BYTES]),
                    _ => self.older_high_water.take(),
                };
            }
        }
    }

    /// Undoes a corruption, except that the snapshots of the engine's damaged replicas stay
    /// unreadable.
    pub fn undo_corruption(&mut self, engine: &Engine) {
        for replica in engine.damaged() {
            self.sums.remove(&(replica.group, replica.snapshot));
        }
        self.replaced.clear();
        self.gone.clear();
        while let Some(Corruption { file, at, was }) = self.corruptions.pop() {
            self.bytes(file)[at..at + was.len()].copy_from_slice(&was);
        }
    }

    /// Returns the byte ranges that a fault may corrupt: the snapshots, and all WAL batches but the
    /// last one before a crash.
    fn places(&self) -> Vec<Extent> {
        let mut places = Vec::new();
        for (slot, segment) in &self.segments {
            for found in inspect(segment) {
                if let Found::Batch(batch) = found
                    && !self.is_last(*slot, batch.offset)
                {
                    let (file, length) = (File::Segment(*slot), batch.header.length as usize);
                    places.push(Extent { file, at: batch.offset, length });
                }
            }
        }
        let snapshots = self.snapshots.iter().filter(|(_, bytes)| !bytes.is_empty());
        places.extend(snapshots.map(|((group, index), bytes)| Extent {
            file: File::Snapshot(*group, *index),
            at: 0,
            length: bytes.len(),
        }));
        places
    }

    /// True if an offset is in or after the last batch of a WAL that was not closed.
    fn is_last(&self, slot: u32, offset: usize) -> bool {
        let last = self.last.as_ref();
        last.is_none_or(|last| !self.is_closed && last.slot == slot && offset as u64 >= last.offset)
    }

    /// Simulates a misdirected write. The page overwrites another page, and its intended location
    /// gets stale contents. Half of the time the offset is right, and only the file is random.
    fn misdirect(&mut self, slot: u32, page: usize) {
        let file = File::Segment(slot);
        let written = self.bytes(file)[page..page + PAGE].to_vec();
        let slots: Vec<u32> = self.segments.keys().copied().collect();
        let mut elsewhere = || {
            let slot = slots[self.rng.usize(..slots.len())];
            let anywhere = self.rng.usize(..self.segment_bytes / PAGE) * PAGE;
            (slot, if self.rng.bool() { page } else { anywhere })
        };
        let (victim, before) = (elsewhere(), elsewhere());
        if self.is_last(victim.0, victim.1) && !self.is_last(slot, page) {
            // The misdirected page would land in or after the last batch, where recovery cannot
            // tell damage from a torn write. Only zero the page's intended location instead.
            return self.overwrite(file, page, vec![0; PAGE]);
        }
        let before = self.segments[&before.0][before.1..before.1 + PAGE].to_vec();
        self.overwrite(file, page, before);
        self.overwrite(File::Segment(victim.0), victim.1, written);
    }

    fn overwrite(&mut self, file: File, at: usize, with: Vec<u8>) {
        let there = &mut self.bytes(file)[at..at + with.len()];
        let was = there.to_vec();
        there.copy_from_slice(&with);
        self.corruptions.push(Corruption { file, at, was });
    }

    fn bytes(&mut self, file: File) -> &mut Vec<u8> {
        let bytes = match file {
            File::Segment(slot) => self.segments.get_mut(&slot),
            File::Snapshot(group, index) => self.snapshots.get_mut(&(group, index)),
        };
        bytes.expect("the corrupted file exists")
    }

    /// Simulates a power failure while `bytes` are being written.
    pub fn crash(&mut self, bytes: &[u8]) {
        self.saving.clear();
        self.pages.crash(&mut self.rng);
        self.lose_unsynced_pages();
        if let Some(HighWaterWrite { high_water, copies }) = self.high_water_write.take()
            && let Some(copy) = &mut self.high_water_copies[copies]
        {
            let written = self.rng.usize(..=HIGH_WATER_MARK_BYTES);
            copy[..written].copy_from_slice(&high_water.to_bytes()[..written]);
        }
        let Some(write) = self.writing.take() else { return };
        let segment = self.segments.get_mut(&write.slot).expect("the segment was made");
        let at = usize::try_from(write.offset).expect("an offset fits memory");
        for (page, bytes) in bytes.chunks(PAGE).enumerate() {
            if self.rng.bool() {
                let at = at + page * PAGE;
                segment[at..at + PAGE].copy_from_slice(bytes);
            }
        }
    }
}
