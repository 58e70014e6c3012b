//! Verifies a running engine's files. The reads bypass the page cache, which could hide what the
//! disk has lost.

use super::snapshots;
use super::wal::{high_water, segments};
use engine::effects::FileCheck;
use engine::wal::{SegmentVerifier, SyncedSegment};
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The size of one read, in bytes.
pub const PIECE_BYTES: usize = 256 << 10;
/// The alignment of direct I/O.
const PAGE_BYTES: usize = 4096;

/// Returns true if one of an engine's files is intact. `pause` is called before each read, and may
/// end the check with an error.
///
/// # Errors
/// An I/O error that does not imply damage.
pub fn check(
    data_dir: &Path,
    engine: u32,
    file: FileCheck,
    pause: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<bool> {
    let engine_dir = segments::engine_dir(data_dir, engine);
    let checked = match file {
        FileCheck::HighWaterMark => high_water::load(data_dir, engine).map(|it| it.are_intact()),
        FileCheck::Segment(segment) => check_segment(&engine_dir, segment, pause),
        FileCheck::Snapshot { group, index } => {
            let path = snapshots::path(&engine_dir, group, index);
            Uncached::open(&path, pause).and_then(|mut file| {
                let length = file.length;
                snapshots::is_intact(&mut file, length, group, index)
            })
        }
    };

    match checked {
        Err(error) if error.kind() == ErrorKind::NotFound || segments::is_lost(&error) => Ok(false),
        checked => checked,
    }
}

fn check_segment(
    engine_dir: &Path,
    segment: SyncedSegment,
    pause: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<bool> {
    let mut file = Uncached::open(&segments::path(engine_dir, segment.slot), pause)?;
    if file.length < segment.bytes {
        return Ok(false);
    }

    file.length = segment.end;
    let mut verifier = SegmentVerifier::new(segment);
    while let piece @ [_, ..] = file.next_piece()? {
        verifier.feed(piece);
    }
    Ok(verifier.is_intact())
}

/// Reads a file from its start, with direct I/O if its file system allows that.
struct Uncached<'a> {
    file: File,
    /// The number of bytes to read.
    length: u64,
    /// The offset of the next piece.
    offset: u64,
    buffer: Vec<u8>,
    /// The part of `buffer` that `Read` has yet to return.
    unread: std::ops::Range<usize>,
    pause: &'a mut dyn FnMut() -> io::Result<()>,
}

impl<'a> Uncached<'a> {
    fn open(path: &Path, pause: &'a mut dyn FnMut() -> io::Result<()>) -> io::Result<Self> {
        let file = match File::options().read(true).custom_flags(libc::O_DIRECT).open(path) {
            Err(error) if snapshots::no_direct_io(&error) => File::open(path)?,
            opened => opened?,
        };
        let length = file.metadata()?.len();
        let buffer = vec![0; PIECE_BYTES + PAGE_BYTES];
        Ok(Uncached { file, length, offset: 0, buffer, unread: 0..0, pause })
    }

    /// Reads the next piece, which is empty at the end.
    fn next_piece(&mut self) -> io::Result<&[u8]> {
        let wanted = self.length.saturating_sub(self.offset).min(PIECE_BYTES as u64) as usize;
        if wanted == 0 {
            return Ok(&[]);
        }
        (self.pause)()?;

        let start = self.buffer.as_ptr().align_offset(PAGE_BYTES);
        let pages = &mut self.buffer[start..start + wanted.next_multiple_of(PAGE_BYTES)];
        let read_pages = || rustix::io::pread(&self.file, &mut *pages, self.offset);
        let read = rustix::io::retry_on_intr(read_pages)?.min(wanted);
        self.offset += read as u64;
        self.unread = start..start + read;
        Ok(&self.buffer[self.unread.clone()])
    }
}

impl Read for Uncached<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            self.next_piece()?;
        }
        let read = (&self.buffer[self.unread.clone()]).read(into)?;
        self.unread.start += read;
        Ok(read)
    }
}
