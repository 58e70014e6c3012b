//! Group commit on disk: the file of the [`engine::wal::journal`], and the thread that writes it.
//!
//! ```text
//!  DIR/JOURNAL       the journal of the current or the last run
//!      JOURNAL.tmp   a journal that is being created
//! ```
//!
//! # How it works
//!
//! A data thread copies a batch into the pending block, and reads its engine's eventfd through its
//! ring. The journal's thread writes and syncs the block, and then signals the eventfd of each
//! engine in it. It spreads its writes evenly over time. Otherwise it would spend the disk's
//! allowance on many small blocks, and all engines would then stall.
//!
//! [`probe`] decides whether a node uses a journal, and [`replay`] reads that of the last run.
//!
//! # Invariants
//!
//! - The lock is held only to copy a batch or to seal a block, and never during I/O.
//! - After a failed write, nothing more is written, and every engine that waits gets the error.

pub mod probe;
pub mod replay;
pub(super) mod tail;
#[cfg(test)]
mod tests;

pub use engine::wal::journal::Limits;

use super::Writer;
use super::segments::{self, Pace};
use crate::host::environment;
use engine::wal::Write;
use engine::wal::journal::{self, Block, JournalId};
use rustix::event::{EventfdFlags, eventfd};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

/// A journal is created only if it takes at most 1 / this of the disk's free space. On a fuller
/// disk, it could take the room that the node needs to accept writes.
const FREE_PER_FILE_MIN: u64 = 16;

/// The path of a node's journal.
pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("JOURNAL")
}

/// A file whose writes are durable when they return.
struct SyncedFile(File);

impl SyncedFile {
    /// Creates a zero-filled file of `bytes`, in place of any that exists.
    fn create(path: &Path, bytes: usize, writer: Writer) -> io::Result<SyncedFile> {
        // A full disk keeps what was allocated of the temporary file, so give that back.
        let prepared = segments::prepare(path, bytes as u64, writer, Pace::AtOnce);
        prepared.inspect_err(|_| _ = std::fs::remove_file(path.with_extension("tmp")))?;

        let direct = if writer == Writer::Direct { libc::O_DIRECT } else { 0 };
        let file = File::options().write(true).custom_flags(libc::O_DSYNC | direct).open(path)?;
        Ok(SyncedFile(file))
    }

    /// Writes whole pages from a page-aligned buffer.
    fn write(&self, pages: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(pages, offset)
    }
}

/// A node's journal. Its thread ends once this value is dropped.
pub struct Journal(Arc<Shared>);

/// The state that the data threads share with the journal's thread.
struct Shared {
    state: Mutex<State>,
    /// Signalled when an idle thread gets a block to write, or should end.
    has_work: Condvar,
    /// The eventfd on which each engine waits, by engine number.
    bells: Vec<OwnedFd>,
    /// The error of the write that failed, if any.
    failure: OnceLock<io::Error>,
}

struct State {
    journal: journal::Journal,
    is_dropped: bool,
}

impl Journal {
    /// Creates a new journal, and starts its thread. The last run's journal must have been
    /// replayed. `interval` is the average time between the starts of two writes under load.
    ///
    /// # Errors
    /// When the disk is full or broken, or the process may start no thread.
    pub fn start(
        data_dir: &Path,
        engines: u32,
        writer: Writer,
        interval: Duration,
    ) -> io::Result<Journal> {
        let limits = Limits::NODE;
        let free_bytes = environment::disk_free_bytes(data_dir).unwrap_or(u64::MAX);
        if free_bytes < limits.file_bytes as u64 * FREE_PER_FILE_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let id = JournalId::from_random(environment::random_seed());
        let (journal, first_block) = journal::Journal::new(id, limits, engines);

        let file = SyncedFile::create(&path(data_dir), limits.file_bytes, writer)?;
        file.write(first_block.bytes(), first_block.offset)?;
        Journal::start_on(file, journal, engines, interval)
    }

    fn start_on(
        file: SyncedFile,
        journal: journal::Journal,
        engines: u32,
        interval: Duration,
    ) -> io::Result<Journal> {
        let bells = (0..engines).map(|_| eventfd(0, EventfdFlags::CLOEXEC));
        let shared = Arc::new(Shared {
            state: Mutex::new(State { journal, is_dropped: false }),
            has_work: Condvar::new(),
            bells: bells.collect::<Result<_, _>>()?,
            failure: OnceLock::new(),
        });

        let for_thread = Arc::clone(&shared);
        let builder = thread::Builder::new().name("tercet-journal".into());
        builder.spawn(move || for_thread.write_blocks(&file, interval))?;
        Ok(Journal(shared))
    }

    /// The id by which high-water marks name this journal.
    pub fn id(&self) -> JournalId {
        self.0.lock().journal.id()
    }

    /// Returns the handle through which one engine commits.
    pub fn member(&self, engine: u32) -> Member {
        Member { shared: Arc::clone(&self.0), engine }
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.0.lock().is_dropped = true;
        self.0.has_work.notify_one();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics while holding it")
    }

    /// Writes each block, and wakes its engines, until the journal is dropped.
    fn write_blocks(&self, file: &SyncedFile, interval: Duration) {
        let mut block = Block::default();
        let mut next_write_at = Instant::now();
        loop {
            let is_idle = |state: &mut State| !state.journal.has_pending() && !state.is_dropped;
            let waited = self.has_work.wait_while(self.lock(), is_idle);
            let mut state = waited.expect("nobody panics while holding the lock");
            if state.is_dropped {
                return;
            }
            state.journal.seal(&mut block);
            drop(state);

            // A write that is late, because a sleep took too long, lets the next one follow sooner.
            // After a long pause, only one write does.
            next_write_at = (next_write_at + interval).max(Instant::now());
            if self.failure.get().is_none() {
                let written = file.write(block.bytes(), block.offset);
                if let Err(error) = written {
                    self.failure.get_or_init(|| error);
                }
            }

            for engine in &block.engines {
                let signalled =
                    rustix::io::write(&self.bells[*engine as usize], &1u64.to_ne_bytes());
                signalled.expect("an engine reads each signal before it gets another");
            }
            thread::sleep(next_write_at.saturating_duration_since(Instant::now()));
        }
    }
}

/// One engine's access to the journal.
pub struct Member {
    shared: Arc<Shared>,
    engine: u32,
}

impl Member {
    /// Offers a batch to the journal. Returns the eventfd that is signalled once its block is
    /// written, or `None` if the engine must sync its segment instead.
    pub(super) fn append(&self, write: &Write, bytes: &[u8]) -> Option<RawFd> {
        let mut state = self.shared.lock();
        let is_first_in_block = !state.journal.has_pending();
        let is_accepted = state.journal.append(self.engine, write, bytes);
        drop(state);

        if is_accepted && is_first_in_block {
            self.shared.has_work.notify_one();
        }
        is_accepted.then(|| self.shared.bells[self.engine as usize].as_raw_fd())
    }

    /// Succeeds if every block so far is durable.
    pub(super) fn check(&self) -> io::Result<()> {
        let Some(error) = self.shared.failure.get() else { return Ok(()) };
        Err(match error.raw_os_error() {
            Some(code) => io::Error::from_raw_os_error(code),
            None => error.kind().into(),
        })
    }

    /// Reports that all of the engine's batches are durable in its segments.
    pub(super) fn on_segments_synced(&self) {
        self.shared.lock().journal.on_segments_synced(self.engine);
    }
}
