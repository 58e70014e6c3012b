//! Measures whether a disk limits the number of writes per second, as a cloud volume does. Engines
//! that each sync their own WAL then take writes from each other, and should commit in groups.

use super::SyncedFile;
use crate::storage::wal::{PAGE_BYTES, Writer};
use memmap2::MmapMut;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fmt, fs, io, thread};

/// The length of each measurement. It is two of the periods in which the kernel hands out a
/// throttled volume's allowance.
const MEASURE_FOR: Duration = Duration::from_millis(200);
/// The time for which writers first use up the allowance that the volume has saved.
const WARM_UP: Duration = Duration::from_millis(100);
/// The most writers that run at once.
const WRITERS_MAX: u32 = 8;
/// The number of pages that each writer goes through. The writers are that far apart, so that the
/// kernel cannot merge their writes.
const PAGES_PER_WRITER: u64 = 16;
/// A disk that completes this many synced writes per second is never taken for the limit.
const AMPLE_RATE: f64 = 8_000.0;
/// Writers take from each other if each gets less than this part of a lone writer's rate.
const SHARE_MIN: f64 = 0.7;
/// The part of the disk's writes that the journal may use. The rest is for segments and snapshots.
const JOURNAL_SHARE: f64 = 0.85;
/// The upper limit of [`Rates::interval`], which bounds the effect of a disturbed measurement.
const INTERVAL_MAX: Duration = Duration::from_micros(500);

/// The synced writes per second that a disk has completed.
#[derive(Clone, Copy, Debug)]
pub struct Rates {
    /// The number of writers that ran at once.
    writers: u32,
    /// The total rate of those writers.
    together: f64,
    /// The rate of a lone writer. It is not measured if `together` is ample.
    alone: Option<f64>,
}

impl Rates {
    /// True if engines would take writes from each other.
    pub fn is_disk_the_limit(&self) -> bool {
        let each = self.together / f64::from(self.writers);
        self.alone.is_some_and(|alone| each < SHARE_MIN * alone)
    }

    /// The time that a journal should keep between its writes, to stay within the disk's limit.
    pub fn interval(&self) -> Duration {
        Duration::from_secs_f64(1.0 / (JOURNAL_SHARE * self.together)).min(INTERVAL_MAX)
    }
}

impl fmt::Display for Rates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rates { writers, together, alone } = self;
        write!(f, "the disk syncs {together:.0} writes a second")?;
        match (writers, alone) {
            (1, _) => Ok(()),
            (_, Some(alone)) => write!(f, " for {writers} writers, and {alone:.0} for one"),
            (_, None) => write!(f, " for {writers} writers"),
        }
    }
}

/// Measures the disk of a node with `engines` engines, in about half a second at most.
///
/// # Errors
/// When the disk is full or broken.
pub fn measure(data_dir: &Path, engines: u32, writer: Writer) -> io::Result<Rates> {
    let path = data_dir.join("trial.commits");
    let measured = measure_in(&path, engines.min(WRITERS_MAX), writer);
    let removed = fs::remove_file(&path);
    measured.and_then(|rates| removed.map(|()| rates))
}

fn measure_in(path: &Path, writers: u32, writer: Writer) -> io::Result<Rates> {
    let pages = u64::from(writers) * PAGES_PER_WRITER;
    let file = SyncedFile::create(path, pages as usize * PAGE_BYTES, writer)?;

    // No saved allowance explains twice the ample rate, so a fast disk is recognized at once.
    let mut together = rate_of(&file, writers, WARM_UP)?;
    if together < 2.0 * AMPLE_RATE {
        together = rate_of(&file, writers, MEASURE_FOR)?;
    }

    let alone = if together < AMPLE_RATE { Some(rate_of(&file, 1, MEASURE_FOR)?) } else { None };
    Ok(Rates { writers, together, alone })
}

/// Returns the total writes per second that `writers` threads start within `period`.
fn rate_of(file: &SyncedFile, writers: u32, period: Duration) -> io::Result<f64> {
    let end = Instant::now() + period;
    let writes = thread::scope(|scope| {
        let mut threads = Vec::new();
        for number in 0..writers {
            let write = move || write_until(file, number, end);
            threads.push(thread::Builder::new().spawn_scoped(scope, write)?);
        }

        let counts = threads.into_iter().map(|it| it.join().expect("a writer does not panic"));
        counts.sum::<io::Result<u64>>()
    })?;
    Ok(writes as f64 / period.as_secs_f64())
}

/// Writes one page at a time until `end`, and at least one. Returns their number.
fn write_until(file: &SyncedFile, writer_number: u32, end: Instant) -> io::Result<u64> {
    // A mapping is page-aligned. Some virtual disks skip pages of zeros.
    let mut page = MmapMut::map_anon(PAGE_BYTES)?;
    page.fill(1);

    let first_page = u64::from(writer_number) * PAGES_PER_WRITER;
    let mut writes = 0;
    while writes == 0 || Instant::now() < end {
        file.write(&page, (first_page + writes % PAGES_PER_WRITER) * PAGE_BYTES as u64)?;
        writes += 1;
    }
    Ok(writes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    fn rates(writers: u32, together: f64, alone: f64) -> Rates {
        Rates { writers, together, alone: Some(alone) }
    }

    #[test]
    fn a_disk_is_the_limit_only_if_writers_take_from_each_other() {
        // A volume with 3,000 writes a second, each of which takes 1 ms.
        assert!(rates(8, 3_000.0, 1_000.0).is_disk_the_limit());
        assert!(!rates(2, 2_000.0, 1_000.0).is_disk_the_limit());

        // The same limit on a fast disk.
        assert!(rates(2, 3_000.0, 3_000.0).is_disk_the_limit());
        assert!(!Rates { writers: 8, together: 20_000.0, alone: None }.is_disk_the_limit());
    }

    #[test]
    fn a_journal_leaves_some_of_the_writes_and_never_waits_long() {
        assert_eq!(rates(8, 3_000.0, 3_000.0).interval().as_micros(), 392);
        assert_eq!(rates(8, 100.0, 100.0).interval(), INTERVAL_MAX);
    }

    #[test]
    fn a_measurement_leaves_no_file() {
        let dir = TempDir::new();
        let rates = measure(dir.path(), 64, Writer::Mapped).unwrap();
        assert_eq!(rates.writers, WRITERS_MAX);
        assert!(rates.together > 0.0);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
