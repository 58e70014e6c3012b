//! The WAL on disk: segment files, and two ways to write them durably (the direct and the mapped
//! `Writer`).
//!
//! ```text
//!  DIR/engine-00/wal/0000.seg   a segment; all zeros when it is new
//!                    0001.tmp   a segment that is being created or zero-filled
//!                    witness    the high-water mark (`high_water`)
//! ```
//!
//! # How it works
//!
//! A segment is allocated and usually zeroed in advance ([`segments`]), so a write changes no file
//! system metadata. [`Wal::start`] submits a write, and [`Wal::on_completion`] reports what became
//! durable. At most one write is in flight.
//!
//! - **Direct**: one ring write with `RWF_DSYNC` on an `O_DIRECT` descriptor, straight from the
//!   engine's buffer if that is aligned. It is the fastest where the file system supports it, since
//!   it needs no kernel worker and no page fault.
//! - **Mapped**: a copy into the mapped file, then `fdatasync` through the ring. It works
//!   everywhere. Linux caches a file in units called folios, and changing one byte of a mapping
//!   dirties a whole folio. With large folios, each sync would write a megabyte. To get 4 KiB
//!   folios, the segment is zeroed with small writes, and mapped with `MADV_RANDOM`.
//!
//! On a node with a [`journal`], most batches become durable there, and wait in memory (`Tail`).
//! When a segment must be synced, one ring write with `RWF_DSYNC` stores them all. It bypasses the
//! page cache only if the writer is direct.
//!
//! A new WAL's first two segments are not allocated in advance. They are sparse
//! ([`segments::ensure_sparse`]), so a write to them may have to allocate blocks. Both `RWF_DSYNC`
//! and `fdatasync` make that allocation durable. The mapped writer uses `pwrite` on a sparse
//! segment, because on a full disk a store to the mapping would raise SIGBUS.
//!
//! [`trial`](trial::trial) selects the faster writer for a directory.
//!
//! A write may carry a high-water mark: a position that the WAL is known to have reached, stored in
//! two files. After the write is synced, the mark is written and synced to the first file, and then
//! to the second. Only then is the write reported as durable.
//!
//! Recovery reads a segment with `pread` before it maps it, so an unreadable sector is reported as
//! damage ([`segments::map`]). The mapped writer can still hit an unreadable sector, if a page is
//! evicted just before it stores to it. SIGBUS then ends the process, and the next start reports
//! the damage.
//!
//! # Invariants
//!
//! - Whatever is reported as durable was synced. A short write, an error or an unexpected
//!   completion is [`Fatal`], and the writer stays failed. A failed sync is never retried, because
//!   the kernel may have dropped the dirty pages and marked them clean (Rebello et al., Can
//!   Applications Recover from fsync Failures?, 2020). For the same reason, recovery evicts a
//!   segment from the page cache before it reads it.
//! - A segment gets its final name only when it durably reads as all zeros.

mod mapped;
mod pace;
pub mod journal;
pub mod segments;
#[cfg(test)]
mod tests;
pub mod trial;
pub mod high_water;

use crate::fatal::Fatal;
use crate::io::ring::Ring;
use engine::ids::Position;
use engine::limits::WAL_BATCH_BYTES_MAX;
use engine::wal::high_water_mark::{HIGH_WATER_MARK_COPIES, HighWaterMark};
use engine::wal::{Durability, Write};
use journal::tail::{Pages, Tail};
use memmap2::{Advice, MmapMut, MmapOptions, MmapRaw};
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The alignment of the offset and length of every write.
pub const PAGE_BYTES: usize = 4096;
/// The maximum number of segments per engine. A segment's file name has only four digits for its
/// slot number.
pub const SLOTS_MAX: u32 = 10_000;

/// A method of writing the WAL durably.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Writer {
    /// Writes to a memory-mapped file, then calls `fdatasync`.
    Mapped,
    /// Writes with `O_DIRECT` and `RWF_DSYNC`.
    Direct,
}

impl Writer {
    /// Returns the write method's name, as used in the configuration and the manifest.
    pub fn name(self) -> &'static str {
        match self {
            Writer::Mapped => "mapped",
            Writer::Direct => "direct",
        }
    }

    /// Parses the result of [`Writer::name`].
    pub fn from_name(name: &str) -> Option<Writer> {
        [Writer::Mapped, Writer::Direct].into_iter().find(|writer| writer.name() == name)
    }
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A segment that is open for writing.
struct Segment {
    file: File,
    /// The file's memory mapping. It exists only if the writer is [`Writer::Mapped`], the file is
    /// not sparse, and the node has no journal.
    map: Option<MmapRaw>,
    is_sparse: bool,
}

impl Segment {
    /// Copies bytes into the page cache, through the mapping if there is one.
    fn store(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let Some(map) = &self.map else { return self.file.write_all_at(bytes, offset) };
        let offset = usize::try_from(offset).expect("a segment fits into memory");
        mapped::store(&self.file, map, offset, bytes)
    }
}

/// The result in the completion of a successful `fdatasync`.
const SYNC_SUCCEEDED: i32 = 0;
/// The result in the completion of a successful read from an eventfd, which is its length.
const EVENT_READ: i32 = 8;

/// A write that is under way.
#[derive(Clone, Copy)]
struct InFlight {
    position: Position,
    /// The operation whose completion comes next.
    awaited: Operation,
    /// The token that identifies this write's completions on the I/O ring.
    token: u64,
    /// The mark to write once the segment's bytes are durable, if any.
    high_water_mark: Option<HighWaterMark>,
    /// The number of copies of the high-water mark written so far.
    mark_copies_written: usize,
}

/// An operation on the I/O ring that is a step of a write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    /// A write with `RWF_DSYNC` to the segment in `slot`.
    DurableWrite { slot: u32, length: u32 },
    /// The `fdatasync` of a segment, or of a copy of the high-water mark.
    Sync,
    /// A read of the eventfd that the journal signals once it has written the batch.
    JournalSignal,
}

impl Operation {
    /// The result with which the operation's completion reports success.
    fn success_result(self) -> i32 {
        match self {
            Operation::DurableWrite { length, .. } => length.cast_signed(),
            Operation::Sync => SYNC_SUCCEEDED,
            Operation::JournalSignal => EVENT_READ,
        }
    }
}

/// One engine's segments, open for writing.
pub struct Wal {
    engine_dir: PathBuf,
    writer: Writer,
    segment_bytes: u64,
    /// The node's journal, with the batches that the segments still lack.
    journal: Option<(journal::Member, Tail)>,
    /// The open segments, indexed by slot.
    segments: Vec<Option<Segment>>,
    in_flight: Option<InFlight>,
    /// The files of the high-water mark. A benchmark's WAL has none.
    high_water_files: Option<[File; HIGH_WATER_MARK_COPIES]>,
    /// An aligned buffer into which unaligned data is copied for an `O_DIRECT` write. Allocated on
    /// first use.
    staging: Option<MmapMut>,
    failed: Option<Fatal>,
}

impl Wal {
    /// Opens every segment of an engine for writing.
    ///
    /// # Errors
    /// When the directory can't be read, a segment can't be opened, or a segment's size is not
    /// `segment_bytes`.
    pub fn open(
        engine_dir: &Path,
        writer: Writer,
        segment_bytes: u64,
        journal: Option<journal::Member>,
    ) -> io::Result<Wal> {
        let journal = match journal {
            Some(member) => Some((member, Tail::new()?)),
            None => None,
        };
        let mut wal = Wal {
            engine_dir: engine_dir.to_path_buf(),
            writer,
            segment_bytes,
            journal,
            segments: Vec::new(),
            in_flight: None,
            high_water_files: None,
            staging: None,
            failed: None,
        };

        for (slot, _) in segments::list(engine_dir)? {
            wal.reopen(slot)?;
        }
        Ok(wal)
    }

    /// Opens the segment file numbered `slot`. Call it again after the segment was zeroed for
    /// reuse.
    ///
    /// # Errors
    /// When the segment can't be opened, or is too short.
    pub fn reopen(&mut self, slot: u32) -> io::Result<()> {
        let path = segments::path(&self.engine_dir, slot);
        let flags = if self.writer == Writer::Direct { libc::O_DIRECT } else { 0 };
        let file = OpenOptions::new().read(true).write(true).custom_flags(flags).open(&path)?;
        segments::check_size(&path, &file, self.segment_bytes)?;

        let is_sparse = segments::is_sparse(&file.metadata()?);
        let map = match self.writer {
            Writer::Direct => None,
            // On a full disk, a store to the mapping of a sparse file would raise SIGBUS.
            Writer::Mapped if is_sparse || self.journal.is_some() => None,
            Writer::Mapped => {
                let map = MmapOptions::new().map_raw(&file)?;
                map.advise(Advice::Random)?;
                Some(map)
            }
        };

        let index = slot as usize;
        if index >= self.segments.len() {
            self.segments.resize_with(index + 1, || None);
        }
        self.segments[index] = Some(Segment { file, map, is_sparse });
        Ok(())
    }

    /// Closes the file of a free segment, so that removing it frees its space.
    pub fn close(&mut self, slot: u32) {
        self.segments[slot as usize] = None;
    }

    /// Sets the files of the high-water mark. This must precede any write that carries a mark.
    pub fn set_high_water_files(&mut self, high_water_files: [File; HIGH_WATER_MARK_COPIES]) {
        self.high_water_files = Some(high_water_files);
    }

    /// Writes and syncs the batches that only the journal has, during an orderly stop. This blocks.
    ///
    /// # Errors
    /// [`Fatal`] if that fails.
    pub fn store_tail(&mut self) -> Result<(), Fatal> {
        let Some(pages) = self.journal.as_mut().and_then(|(_, tail)| tail.take()) else {
            return Ok(());
        };

        let file = &segment_in(&self.segments, pages.slot).file;
        let stored = file.write_all_at(pages.bytes, pages.offset).and_then(|()| file.sync_data());
        stored.map_err(|error| self.fail(&error))
    }

    /// Writes and syncs the high-water mark of an orderly stop, one copy after the other. This
    /// blocks.
    ///
    /// # Errors
    /// [`Fatal`] if a copy cannot be written.
    pub fn store_last_mark(&mut self, mark: HighWaterMark) -> Result<(), Fatal> {
        assert!(self.in_flight.is_none(), "the mark follows the last write");
        let store = |file: &File| {
            file.write_all_at(&mark.to_bytes(), 0)?;
            file.sync_data()
        };
        let stored = self.high_water_files.iter().flatten().try_for_each(store);
        stored.map_err(|error| self.fail(&error))
    }

    /// Submits a write. Its completions carry `token`.
    ///
    /// # Errors
    /// [`Fatal`]. Every later call then fails too.
    ///
    /// # Safety
    /// `bytes` must stay in place and unchanged until the completion is drained.
    pub unsafe fn start(
        &mut self,
        ring: &mut Ring,
        write: &Write,
        bytes: &[u8],
        token: u64,
    ) -> Result<(), Fatal> {
        if let Some(fatal) = &self.failed {
            return Err(fatal.clone());
        }

        assert!(self.in_flight.is_none(), "at most one write is under way");
        assert_eq!(bytes.len(), write.length, "the engine gives what it announced");
        assert!(!bytes.is_empty(), "a write has bytes");
        assert_eq!(bytes.len() % PAGE_BYTES, 0, "a write is whole pages");
        assert_eq!(write.offset % PAGE_BYTES as u64, 0, "a write begins on a page");
        assert!(
            write.offset + write.length as u64 <= self.segment_bytes,
            "a write stays inside its segment"
        );

        // SAFETY: the caller keeps the bytes in place.
        let submitted = unsafe { self.submit(ring, write, bytes, token) };
        let awaited = submitted.map_err(|error| self.fail(&error))?;

        self.in_flight = Some(InFlight {
            position: write.position,
            awaited,
            token,
            high_water_mark: write.high_water_mark,
            mark_copies_written: 0,
        });
        Ok(())
    }

    /// Handles a completion of the write in flight, and returns the position that is now durable.
    /// Returns `None` if the write needs a further sync, in which case another completion follows.
    ///
    /// # Errors
    /// [`Fatal`] if the write failed. No part of it may be assumed durable.
    pub fn on_completion(
        &mut self,
        ring: &mut Ring,
        result: i32,
    ) -> Result<Option<Position>, Fatal> {
        let mut in_flight = self.in_flight.take().expect("a completion follows a start");

        // A WAL that has failed once stays failed, even if this operation succeeded.
        if let Some(fatal) = &self.failed {
            return Err(fatal.clone());
        }
        self.check_result(in_flight.awaited, result).map_err(|error| self.fail(&error))?;
        if in_flight.awaited == Operation::JournalSignal {
            return Ok(Some(in_flight.position));
        }

        let next = self.submit_next(ring, &mut in_flight);
        if let Some(awaited) = next.map_err(|error| self.fail(&error))? {
            self.in_flight = Some(InFlight { awaited, ..in_flight });
            return Ok(None);
        }

        // The segments now have all earlier batches too, so the journal may drop them.
        if let Some((journal, _)) = &self.journal {
            journal.on_segments_synced();
        }
        Ok(Some(in_flight.position))
    }

    /// Succeeds if the `awaited` operation has succeeded, given the `result` of its completion.
    fn check_result(&self, awaited: Operation, result: i32) -> io::Result<()> {
        if result < 0 {
            return Err(io::Error::from_raw_os_error(-result));
        }

        let expected = awaited.success_result();
        if let Operation::DurableWrite { slot, .. } = awaited
            && result < expected
            && segment_in(&self.segments, slot).is_sparse
        {
            // Report a short write to a sparse segment as a full disk. If the kernel can allocate
            // only some of the blocks, it shortens the write and returns no error.
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        if result != expected {
            return Err(io::Error::other(format!("{result} of {expected} bytes were written")));
        }

        self.journal.as_ref().map_or(Ok(()), |(journal, _)| journal.check())
    }

    /// Submits the next operation of a write whose own bytes are durable in their segment: a write
    /// of the earlier batches that only the journal has, and then a sync of each copy of the
    /// high-water mark. Returns `None` if the write is complete.
    fn submit_next(
        &mut self,
        ring: &mut Ring,
        in_flight: &mut InFlight,
    ) -> io::Result<Option<Operation>> {
        if let Some(operation) = self.submit_tail(ring, in_flight.token)? {
            return Ok(Some(operation));
        }

        let mark = match in_flight.high_water_mark {
            Some(mark) if in_flight.mark_copies_written < HIGH_WATER_MARK_COPIES => mark,
            _ => return Ok(None),
        };

        // Write one copy at a time, so that a torn write leaves the other copy intact.
        let files = self.high_water_files.as_ref().expect("the high-water mark's files are set");
        let file = &files[in_flight.mark_copies_written];
        file.write_all_at(&mark.to_bytes(), 0)?;
        in_flight.mark_copies_written += 1;
        ring.fdatasync(file.as_raw_fd(), in_flight.token)?;
        Ok(Some(Operation::Sync))
    }

    /// True while a write is in flight.
    pub fn is_busy(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Submits the write's first operation, and returns it.
    ///
    /// # Safety
    /// As [`Wal::start`].
    unsafe fn submit(
        &mut self,
        ring: &mut Ring,
        write: &Write,
        bytes: &[u8],
        token: u64,
    ) -> io::Result<Operation> {
        if let Some(operation) = self.submit_with_tail(ring, write, bytes, token)? {
            return Ok(operation);
        }

        if self.writer == Writer::Mapped && self.journal.is_none() {
            let segment = segment_in(&self.segments, write.slot);
            segment.store(write.offset, bytes)?;
            ring.fdatasync(segment.file.as_raw_fd(), token)?;
            return Ok(Operation::Sync);
        }

        // The direct writer needs a page-aligned buffer, so it copies other bytes to `staging`.
        let bytes = if bytes.as_ptr().addr().is_multiple_of(PAGE_BYTES) {
            bytes
        } else {
            if self.staging.is_none() {
                self.staging = Some(MmapMut::map_anon(WAL_BATCH_BYTES_MAX)?);
            }
            let staging = self.staging.as_mut().expect("it was just made");
            staging[..bytes.len()].copy_from_slice(bytes);
            &staging[..bytes.len()]
        };

        let pages = Pages { slot: write.slot, offset: write.offset, bytes };
        // SAFETY: `bytes` is either the caller's buffer or its aligned copy in `self.staging`. The
        // caller keeps its buffer in place until the completion, and `self.staging` is not touched
        // again before then.
        unsafe { write_durably(ring, &self.segments, &pages, token) }
    }

    /// Adds a batch to the tail, and has it made durable: by the journal, or else by a write of the
    /// whole tail. Returns `None` if the node has no journal, or the tail cannot take the batch.
    fn submit_with_tail(
        &mut self,
        ring: &mut Ring,
        write: &Write,
        bytes: &[u8],
        token: u64,
    ) -> io::Result<Option<Operation>> {
        let Some((journal, tail)) = &mut self.journal else { return Ok(None) };
        let is_in_tail = tail.append(write, bytes);
        if !is_in_tail {
            return Ok(None);
        }

        if write.durability == Durability::Journal
            && let Some(signal) = journal.append(write, bytes)
        {
            ring.read_event(signal, token)?;
            return Ok(Some(Operation::JournalSignal));
        }
        self.submit_tail(ring, token)
    }

    /// Submits a write of the batches that the segments lack. Returns `None` if there are none.
    fn submit_tail(&mut self, ring: &mut Ring, token: u64) -> io::Result<Option<Operation>> {
        let Some(pages) = self.journal.as_mut().and_then(|(_, tail)| tail.take()) else {
            return Ok(None);
        };

        // SAFETY: only the start of the next write changes the tail's buffer, and that follows this
        // completion. Like `staging`, the buffer lives as long as the WAL.
        unsafe { write_durably(ring, &self.segments, &pages, token) }.map(Some)
    }

    fn fail(&mut self, error: &io::Error) -> Fatal {
        let fatal = fatal(&self.engine_dir, error);
        self.failed = Some(fatal.clone());
        fatal
    }
}

fn segment_in(segments: &[Option<Segment>], slot: u32) -> &Segment {
    let segment = segments.get(slot as usize).and_then(Option::as_ref);
    segment.expect("the engine writes to segments that are ready")
}

/// Submits a write with `RWF_DSYNC` to one of `segments`.
///
/// # Safety
/// The bytes must stay in place and unchanged until the completion is drained.
unsafe fn write_durably(
    ring: &mut Ring,
    segments: &[Option<Segment>],
    pages: &Pages<'_>,
    token: u64,
) -> io::Result<Operation> {
    let Pages { slot, offset, bytes } = *pages;
    let fd = segment_in(segments, slot).file.as_raw_fd();
    let length = u32::try_from(bytes.len()).expect("a WAL batch is below 4 GiB");

    // SAFETY: the caller keeps the bytes in place.
    unsafe { ring.write_durably(fd, bytes, offset, token)? };
    Ok(Operation::DurableWrite { slot, length })
}

/// Converts a WAL I/O error to the fatal error that stops the node.
pub fn fatal(path: &Path, error: &io::Error) -> Fatal {
    let text = format!("{}: {error}", path.display());
    match error.raw_os_error() {
        Some(libc::ENOSPC | libc::EDQUOT) => Fatal::DiskFull(text),
        _ => Fatal::WalWrite(text),
    }
}
