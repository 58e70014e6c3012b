//! A benchmark of durable appends, using the server's WAL writers without an engine. Its result is
//! a lower bound for the latency of a client's write.
//!
//! One thread appends to one WAL segment through its own I/O ring. Like an engine, it starts each
//! write at the next page boundary, and has one write in flight at a time. All writes have the same
//! size.

use crate::io::ring::{Park, Ring, RingError, SMALL_SIZES};
use crate::storage::wal::{PAGE_BYTES, Wal, Writer, segments};
use engine::ids::Position;
use engine::wal::{Durability, Write};
use memmap2::MmapMut;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};
use wire::bytes::put_u64_at;

/// The size of the segment, which is overwritten repeatedly.
const SEGMENT_BYTES: u64 = 16 << 20;
/// The timeout of one append.
const APPEND_MAX: Duration = Duration::from_secs(10);
/// The ring token of every write. It is never read back, because only one write is in flight.
const WRITE_TOKEN: u64 = 1;

/// Measures durable appends for the duration `length`, and returns the latency of each. Each append
/// follows a sleep of `pause`, and writes `bytes` bytes, rounded up to whole pages. The WAL segment
/// is created in `dir` and left there.
///
/// # Errors
/// When the disk or the ring fails, or `bytes` is more than a segment.
pub fn measure(
    dir: &Path,
    writer: Writer,
    bytes: usize,
    pause: Duration,
    length: Duration,
) -> io::Result<Vec<Duration>> {
    let bytes = bytes.max(1).next_multiple_of(PAGE_BYTES);
    if bytes as u64 > SEGMENT_BYTES {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the append is larger than a WAL segment",
        ));
    }

    segments::ensure(dir, SEGMENT_BYTES, writer)?;
    let mut wal = Wal::open(dir, writer, SEGMENT_BYTES, None)?;
    let mut ring = Ring::new(SMALL_SIZES).map_err(|error: RingError| io::Error::other(error))?;
    let mut buffer = MmapMut::map_anon(bytes)?;

    let mut latencies = Vec::with_capacity(1 << 16);
    let mut offset = 0;
    let mut append_number = 0u64;
    let begun = Instant::now();
    while begun.elapsed() < length {
        // Each append starts with its number, so no two write the same bytes.
        append_number += 1;
        put_u64_at(&mut buffer, 0, append_number);

        // Start over at the end of the segment.
        if offset + bytes as u64 > SEGMENT_BYTES {
            offset = 0;
        }
        let position = Position(append_number);
        let write = Write {
            slot: 0,
            offset,
            length: bytes,
            position,
            high_water_mark: None,
            durability: Durability::Segment,
        };

        std::thread::sleep(pause);
        let since = Instant::now();
        append(&mut wal, &mut ring, &write, &buffer)?;
        latencies.push(since.elapsed());
        offset += bytes as u64;
    }
    Ok(latencies)
}

/// Writes `bytes` to the WAL, and waits until it is durable.
fn append(wal: &mut Wal, ring: &mut Ring, write: &Write, bytes: &MmapMut) -> io::Result<()> {
    // SAFETY: `bytes` stays borrowed and unchanged until the loop below receives the write's
    // completion. Each early return from the loop first calls `cancel_all`, after which the write's
    // memory may be freed.
    unsafe { wal.start(ring, write, bytes, WRITE_TOKEN) }.map_err(io::Error::other)?;

    let since = Instant::now();
    let mut completions = Vec::with_capacity(1);
    while completions.is_empty() {
        if since.elapsed() > APPEND_MAX {
            ring.cancel_all(APPEND_MAX);
            return Err(io::Error::other("an append took more than 10 s"));
        }

        // This ring has no sockets, so no sends complete during submission.
        let inline_sends = 0;
        let waited = ring.wait(Park::Block, inline_sends, APPEND_MAX);
        if let Err(error) = waited {
            ring.cancel_all(APPEND_MAX);
            return Err(error);
        }
        ring.drain(&mut completions);
    }

    wal.on_completion(ring, completions[0].result).map_err(io::Error::other)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_append_takes_some_time() {
        let dir = crate::testing::TempDir::new();
        let length = Duration::from_millis(30);
        let taken = measure(dir.path(), Writer::Mapped, 100, Duration::ZERO, length).unwrap();
        assert!(!taken.is_empty());
        assert!(taken.iter().all(|took| *took > Duration::ZERO));
    }
}
