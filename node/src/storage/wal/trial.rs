//! A short benchmark that selects the faster WAL writer. It runs once, in a newly created data
//! directory.
//!
//! The direct writer uses `O_DIRECT` writes with the flag `RWF_DSYNC`. It is a candidate only on
//! file systems that are known to honour that flag ([`is_known_to_sync`]). Other file systems get
//! the mapped writer, which copies into a memory mapping and calls `fdatasync`, which every file
//! system honours. A fixed list is needed for these reasons:
//!
//! - Only `RWF_DSYNC` makes a direct write durable. On a file system that ignores the flag, the
//!   direct writer would win the benchmark and be unsafe.
//! - Timing cannot detect an ignored flag. On a disk with a power-protected cache, a real sync is
//!   as fast as a skipped one.
//! - Adding `fdatasync` to each direct write would cancel the direct writer's advantage.

use super::{PAGE_BYTES, Wal, Writer, segments};
use crate::io::ring::{Completion, Park, Ring, RingError, SMALL_SIZES};
use engine::ids::Position;
use engine::wal::{Durability, Write};
use memmap2::MmapMut;
use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};
use tracing::warn;

/// The maximum number of rounds per writer. It is odd, so that the median is a sample.
const ROUNDS: u32 = 9;
/// The number of synced writes in one round.
const SYNCS: u32 = 16;
/// The time limit for all rounds of the trial. Each WAL writer runs at least one round, even past
/// this limit.
const TRIAL_MAX: Duration = Duration::from_millis(1200);
/// The size of the trial's segment, in bytes.
const SEGMENT_BYTES: u64 = 1 << 20;
/// The timeout of one sync. A writer that exceeds it fails the trial.
const SYNC_MAX: Duration = Duration::from_secs(5);
/// The `statfs` magic numbers of ext4, XFS, F2FS and Btrfs, which make a direct write with
/// `RWF_DSYNC` durable.
///
/// In each of them, such a write reaches the kernel's `generic_write_sync`, which calls the file
/// system's `fsync`. The first three get there through `iomap_dio_complete` or their own code, and
/// Btrfs through `btrfs_do_write_iter`.
const KNOWN_TO_SYNC: [u64; 4] = [0xef53, 0x5846_5342, 0xf2f5_2010, 0x9123_683e];

const _: () = assert!((ROUNDS as u64) * (SYNCS as u64) * (PAGE_BYTES as u64) <= SEGMENT_BYTES);

/// The result of a trial that compares the sync times of the WAL writers.
#[derive(Debug)]
pub struct Report {
    /// The WAL write method that was selected.
    pub writer: Writer,
    /// The median sync time of the WAL writer that uses memory-mapped files.
    pub mapped: Result<Duration, String>,
    /// The median sync time of the WAL writer that uses direct I/O.
    pub direct: Result<Duration, String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |result: &Result<Duration, String>| match result {
            Ok(median) => format!("{} us a sync", median.as_micros()),
            Err(error) => format!("not possible here ({error})"),
        };
        write!(f, "WAL writer: {} ", self.writer)?;
        write!(f, "(mapped: {}; direct: {})", describe(&self.mapped), describe(&self.direct))
    }
}

/// Benchmarks both writers in `dir`, and selects the faster one. The trial's files are removed
/// afterwards.
///
/// # Errors
/// When not even the mapped writer works: the disk is full or broken.
pub fn trial(dir: &Path) -> io::Result<(Writer, Report)> {
    let trial_dir = dir.join("trial");
    let known = is_known_to_sync(dir)?;
    let [mapped, direct] = measure(&trial_dir, known);
    match fs::remove_dir_all(&trial_dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let writer = match (&mapped, &direct) {
        (Ok(mapped), Ok(direct)) => choose(*mapped, *direct),
        (_, Ok(_)) => Writer::Direct,
        (Ok(_), Err(_)) => Writer::Mapped,
        (Err(error), Err(_)) => return Err(io::Error::other(error.to_string())),
    };
    let [mapped, direct] = [mapped, direct].map(|result| result.map_err(|error| error.to_string()));
    Ok((writer, Report { writer, mapped, direct }))
}

/// Checks that a file in `dir` can be opened for direct I/O.
///
/// # Errors
/// `EINVAL` if the file system does not support that.
pub fn check_direct(dir: &Path) -> io::Result<()> {
    let path = dir.join("trial.direct");
    let opened =
        fs::File::options().append(true).create(true).custom_flags(libc::O_DIRECT).open(&path);
    // Remove the file even if the open failed, because it may have been created before `O_DIRECT`
    // was refused.
    let removed = fs::remove_file(&path);
    opened.and(removed)
}

/// True if the file system of `dir` is known to make a write with `RWF_DSYNC` durable before it
/// returns.
///
/// # Errors
/// Any error from the operating system.
pub fn is_known_to_sync(dir: &Path) -> io::Result<bool> {
    // The integer type of `f_type` depends on the architecture, hence `try_from`. The value is
    // never negative.
    let kind = rustix::fs::statfs(dir)?.f_type;
    Ok(u64::try_from(kind).is_ok_and(syncs))
}

fn syncs(kind: u64) -> bool {
    KNOWN_TO_SYNC.contains(&kind)
}

/// Returns the WAL writer to use in `dir`. That is normally `stored`, the writer named in the
/// manifest.
///
/// An older build may have chosen the direct writer on a file system that is not known to sync
/// direct writes. In that case this logs a warning and returns the mapped writer. If the operator
/// has set `--wal direct` (`configured`), it logs a warning but keeps the direct writer.
pub fn safe_writer(dir: &Path, stored: Writer, configured: bool) -> Writer {
    if stored == Writer::Mapped || is_known_to_sync(dir).unwrap_or(false) {
        return stored;
    }

    if configured {
        warn!(
            "`--wal direct` is set, but this file system is not known to sync direct writes, so a power failure may lose acknowledged writes"
        );
        return stored;
    }

    warn!(
        "switching to the mapped WAL writer: the data directory was created for direct writes, but this file system is not known to sync them"
    );
    Writer::Mapped
}

/// Chooses the direct writer unless it is more than 10 % slower than the mapped one. The choice is
/// permanent, so measurement noise should not decide it. Close results go to the direct writer,
/// because it does better under load than this benchmark of single syncs suggests.
fn choose(mapped: Duration, direct: Duration) -> Writer {
    let clearly = direct.as_nanos() * 10 > mapped.as_nanos() * 11;
    if clearly { Writer::Mapped } else { Writer::Direct }
}

/// Measures the sync times of both writers, and returns them as `[mapped, direct]`.
///
/// The writers take turns, one round each, so that other disk activity affects both. Each round
/// yields a median sync time. A writer's result is the median over its rounds, which discards a
/// disturbed round.
fn measure(trial_dir: &Path, is_direct_allowed: bool) -> [io::Result<Duration>; 2] {
    let began = Instant::now();
    let mut writers = [Writer::Mapped, Writer::Direct].map(|writer| {
        if writer == Writer::Direct && !is_direct_allowed {
            return Err(io::Error::other("this file system is not known to sync such writes"));
        }
        Rounds::open(trial_dir, writer)
    });

    for round in 1..=ROUNDS {
        // A writer that fails keeps its error, and takes no further turns.
        for writer in &mut writers {
            let Ok(rounds) = writer else { continue };
            if let Err(error) = rounds.run() {
                *writer = Err(error);
            }
        }
        if !has_time_for_another(round, began.elapsed()) {
            break;
        }
    }

    writers.map(|writer| writer.map(|rounds| median(rounds.medians)))
}

/// Returns true if one more round of average length ends within [`TRIAL_MAX`].
fn has_time_for_another(rounds: u32, elapsed: Duration) -> bool {
    elapsed * (rounds + 1) / rounds <= TRIAL_MAX
}

fn median(mut taken: Vec<Duration>) -> Duration {
    taken.sort_unstable();
    taken[taken.len() / 2]
}

/// The state and measurements of one WAL writer during the trial.
struct Rounds {
    wal: Wal,
    ring: Ring,
    page: MmapMut,
    /// The number of writes so far.
    number: u32,
    medians: Vec<Duration>,
}

impl Rounds {
    fn open(trial_dir: &Path, writer: Writer) -> io::Result<Rounds> {
        let dir = trial_dir.join(writer.name());
        segments::ensure(&dir, SEGMENT_BYTES, writer)?;
        let wal = Wal::open(&dir, writer, SEGMENT_BYTES, None)?;
        let ring = Ring::new(SMALL_SIZES).map_err(|error: RingError| io::Error::other(error))?;
        let page = MmapMut::map_anon(PAGE_BYTES)?;
        Ok(Rounds { wal, ring, page, number: 0, medians: Vec::new() })
    }

    fn run(&mut self) -> io::Result<()> {
        let mut taken = Vec::with_capacity(SYNCS as usize);
        for _ in 0..SYNCS {
            self.page.fill(u8::try_from(self.number % 255 + 1).expect("the remainder is small"));
            let since = Instant::now();
            append(&mut self.wal, &mut self.ring, &self.page, self.number)?;
            taken.push(since.elapsed());
            self.number += 1;
        }
        self.medians.push(median(taken));
        Ok(())
    }
}

/// Writes `page` as page `number` of the first segment, and waits until it is durable.
fn append(wal: &mut Wal, ring: &mut Ring, page: &MmapMut, number: u32) -> io::Result<()> {
    let write = Write {
        slot: 0,
        offset: u64::from(number) * PAGE_BYTES as u64,
        length: PAGE_BYTES,
        position: Position(u64::from(number) + 1),
        high_water_mark: None,
        durability: Durability::Segment,
    };
    // Any token will do, because the ring has no other operation.
    let token = 1;

    // SAFETY: `page` stays borrowed and unchanged until the write has completed or `cancel_all` has
    // returned. After either, `page` may be freed.
    unsafe { wal.start(ring, &write, page, token) }.map_err(io::Error::other)?;
    let result = match wait_for_completions(ring) {
        Ok(completions) => completions[0].result,
        Err(error) => {
            ring.cancel_all(SYNC_MAX);
            return Err(error);
        }
    };

    let durable = wal.on_completion(ring, result).map_err(io::Error::other)?;
    assert_eq!(durable, Some(write.position), "one write is under way at a time");
    Ok(())
}

/// Waits until `ring` has at least one completion. Fails if it has none after `SYNC_MAX`.
fn wait_for_completions(ring: &mut Ring) -> io::Result<Vec<Completion>> {
    let since = Instant::now();
    let mut completions = Vec::with_capacity(1);
    while completions.is_empty() {
        if since.elapsed() > SYNC_MAX {
            return Err(io::Error::other("a sync took more than five seconds"));
        }

        // The trial sends nothing on a socket.
        let inline_sends = 0;
        ring.wait(Park::Block, inline_sends, SYNC_MAX)?;
        ring.drain(&mut completions);
    }
    Ok(completions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trial_stops_before_the_round_that_would_exceed_its_time() {
        assert!(has_time_for_another(2, TRIAL_MAX * 2 / 3));
        assert!(!has_time_for_another(2, TRIAL_MAX * 3 / 4));
    }

    #[test]
    fn the_direct_writer_is_taken_unless_it_is_more_than_a_tenth_slower() {
        let us = Duration::from_micros;
        assert_eq!(choose(us(100), us(50)), Writer::Direct);
        assert_eq!(choose(us(100), us(110)), Writer::Direct);
        assert_eq!(choose(us(100), us(111)), Writer::Mapped);
    }

    #[test]
    fn only_file_systems_that_are_known_to_sync_are_written_to_directly() {
        assert!([0xef53, 0x5846_5342, 0xf2f5_2010, 0x9123_683e].into_iter().all(syncs));
        // The `statfs` magic numbers of FUSE, NFS, tmpfs, 9p, overlayfs, SMB and CephFS.
        let others =
            [0x6573_5546, 0x6969, 0x0102_1994, 0x0102_1997, 0x794c_7630, 0xff53_4d42, 0x00c3_6400];
        assert!(!others.into_iter().any(syncs));
    }

    #[test]
    fn a_directory_that_a_trial_made_direct_elsewhere_is_written_mapped() {
        let shm = Path::new("/dev/shm");
        if !shm.is_dir() {
            return;
        }
        assert!(!is_known_to_sync(shm).unwrap());
        assert_eq!(safe_writer(shm, Writer::Direct, false), Writer::Mapped);
        assert_eq!(
            safe_writer(shm, Writer::Direct, true),
            Writer::Direct,
            "a configured writer is kept"
        );
        assert_eq!(safe_writer(shm, Writer::Mapped, false), Writer::Mapped);
    }

    #[test]
    fn disturbed_rounds_are_outvoted() {
        let us = Duration::from_micros;
        assert_eq!(median([90, 100, 5000, 95, 8000, 7000, 91, 92, 93].map(us).to_vec()), us(95));
    }
}
