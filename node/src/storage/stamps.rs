//! Each engine's `stamp` file, and the thread that writes these files. A stamp has the engine's
//! latest clock readings ([`engine::outage`]). After a restart, the engine compares them with the
//! current time to measure how long it was down, so that the downtime counts towards TTLs.
//!
//! A node also works without a stamp, and just cannot measure its downtime. A failure to read or
//! write one is therefore only logged.

use super::files::sync_dir;
use super::wal::segments::engine_dir;
use crossbeam::channel::{self, Receiver, RecvTimeoutError, Sender};
use engine::outage::BootId;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

const FILE_NAME: &str = "stamp";
/// The capacity of the writer thread's queue. If it is full, the engine retries.
const WAITING_MAX: usize = 256;
/// The delay before a failed write of the stamp file is retried.
const RETRY: Duration = Duration::from_secs(10);

/// A request to the writer thread.
pub enum Job {
    /// Writes an engine's wall-clock timestamp.
    Save {
        /// The engine's number.
        engine: u32,
        /// The encoded timestamp.
        stamp: Vec<u8>,
    },
    /// Ends the thread, after its queued jobs.
    Stop,
}

/// Encoded stamps, by the number of their engine.
type StampsByEngine = BTreeMap<u32, Vec<u8>>;

/// The kernel's boot id, which changes at every reboot. `None` if it is unavailable.
pub fn boot_id() -> Option<BootId> {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let digits: Vec<u32> = text.chars().filter_map(|it| it.to_digit(16)).collect();
    let bytes: Vec<u8> =
        digits.as_chunks().0.iter().map(|[high, low]| (high << 4 | low) as u8).collect();
    BootId::try_from(bytes).ok().filter(|id| *id != BootId::default())
}

/// Reads the wall-clock timestamp file in an engine's directory. Returns an empty vector if there
/// is none.
pub fn load(engine_dir: &Path) -> Vec<u8> {
    let path = engine_dir.join(FILE_NAME);
    fs::read(&path).unwrap_or_else(|error| {
        if error.kind() != ErrorKind::NotFound {
            tracing::warn!(
                "cannot read {}, so this node measures no outage: {error}",
                path.display()
            );
        }
        Vec::new()
    })
}

/// Starts the thread that writes the engines' wall-clock timestamps.
///
/// # Errors
/// When the operating system cannot start a thread.
pub fn start(data_dir: &Path) -> io::Result<(Sender<Job>, JoinHandle<()>)> {
    let (sender, jobs) = channel::bounded(WAITING_MAX);
    let data_dir = data_dir.to_owned();
    let thread = std::thread::Builder::new().name("tercet-stamps".into());
    Ok((sender, thread.spawn(move || write_stamps(&data_dir, &jobs))?))
}

/// Saves the stamps that arrive as `jobs`, until it is told to stop. A failed write is retried.
fn write_stamps(data_dir: &Path, jobs: &Receiver<Job>) {
    let mut unwritten = BTreeMap::new();
    loop {
        let must_stop = receive_stamps(jobs, &mut unwritten);
        unwritten = save_all(data_dir, unwritten);
        if must_stop {
            return;
        }
    }
}

/// Waits for a job, and then moves all queued stamps into `unwritten`, where each replaces its
/// engine's older stamp. Returns true if the thread must stop, because a job says so or because no
/// sender is left.
fn receive_stamps(jobs: &Receiver<Job>, unwritten: &mut StampsByEngine) -> bool {
    // Stamps that are left from a failed write limit the wait to the time of their retry.
    let waited = if unwritten.is_empty() {
        jobs.recv().map_err(|_| RecvTimeoutError::Disconnected)
    } else {
        jobs.recv_timeout(RETRY)
    };
    let first_job = match waited {
        Ok(job) => Some(job),
        Err(RecvTimeoutError::Timeout) => None,
        Err(RecvTimeoutError::Disconnected) => return true,
    };

    let mut must_stop = false;
    for job in first_job.into_iter().chain(jobs.try_iter()) {
        match job {
            Job::Save { engine, stamp } => _ = unwritten.insert(engine, stamp),
            Job::Stop => must_stop = true,
        }
    }
    must_stop
}

/// Saves each stamp in its engine's directory, and returns those that could not be saved.
fn save_all(data_dir: &Path, stamps: StampsByEngine) -> StampsByEngine {
    let mut failed = BTreeMap::new();
    for (engine, stamp) in stamps {
        let dir = engine_dir(data_dir, engine);
        if let Err(error) = save(&dir, &stamp) {
            tracing::warn!(
                "cannot write the stamp in {}, so TTLs may not count an outage: {error}",
                dir.display()
            );
            failed.insert(engine, stamp);
        }
    }
    failed
}

/// Durably replaces the wall-clock timestamp file in an engine's directory.
pub fn save(engine_dir: &Path, stamp: &[u8]) -> io::Result<()> {
    let path = engine_dir.join(FILE_NAME);
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(stamp)?;
    file.sync_all()?;
    fs::rename(&new, path)?;
    sync_dir(engine_dir)
}
