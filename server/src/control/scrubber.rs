//! The thread that verifies the files which the engines scrub. There is one for the node, so that
//! its pace limits the load on the disk.

use super::{FULL_RETRY, WeakDataPlane};
use crossbeam::channel::{Receiver, RecvTimeoutError, Sender};
use engine::effects::FileCheck;
use node::mailbox::ToCore;
use node::storage::scrub;
use std::io;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

/// The rate at which files are read.
const BYTES_PER_SECOND: u64 = 8 << 20;
/// The pause before each read.
const PAUSE: Duration =
    Duration::from_micros(scrub::PIECE_BYTES as u64 * 1_000_000 / BYTES_PER_SECOND);

/// The handle of the thread.
pub struct Scrubber {
    /// The files to check, each with its engine. An engine asks for one at a time.
    checks: Sender<(u32, FileCheck)>,
    /// Dropping this ends the check in progress.
    running: Sender<()>,
    thread: JoinHandle<()>,
}

impl Scrubber {
    pub fn start(data_dir: &Path, data_plane: &WeakDataPlane) -> io::Result<Scrubber> {
        let (checks, wanted) = crossbeam::channel::unbounded();
        let (running, stopped) = crossbeam::channel::bounded(0);
        let reader =
            Reader { data_dir: data_dir.to_owned(), data_plane: data_plane.clone(), stopped };

        let builder = std::thread::Builder::new().name("tercet-scrub".into());
        let thread = builder.spawn(move || _ = reader.run(&wanted))?;
        Ok(Scrubber { checks, running, thread })
    }

    pub fn send(&self, engine: u32, file: FileCheck) {
        // The thread ends only when the node stops.
        let _ = self.checks.send((engine, file));
    }

    pub fn join(self) {
        drop(self.checks);
        drop(self.running);
        // The panic hook has already reported any panic.
        let _ = self.thread.join();
    }
}

struct Reader {
    data_dir: PathBuf,
    data_plane: WeakDataPlane,
    stopped: Receiver<()>,
}

impl Reader {
    /// Checks files until the node stops.
    fn run(&self, wanted: &Receiver<(u32, FileCheck)>) -> io::Result<()> {
        for (engine, file) in wanted {
            let checked = scrub::check(&self.data_dir, engine, file, &mut || self.pause(PAUSE));
            // A stop also ends the check with an error, which must not be logged.
            self.pause(Duration::ZERO)?;
            if let Err(error) = &checked {
                tracing::warn!(engine, ?file, "cannot verify a file in this pass: {error}");
            }

            // A deleted directory has its own report, and cannot be repaired.
            let is_intact = checked.unwrap_or(true) || self.data_plane.has_lost_files();
            let result = || ToCore::Checked { engine, file: Box::new(file), is_intact };
            while let Err(_full) = self.data_plane.try_send(engine, result()) {
                self.pause(FULL_RETRY)?;
            }
        }
        Ok(())
    }

    /// Waits, and fails if the node stops.
    fn pause(&self, time: Duration) -> io::Result<()> {
        match self.stopped.recv_timeout(time) {
            Err(RecvTimeoutError::Timeout) => Ok(()),
            _ => Err(io::Error::other("the node is stopping")),
        }
    }
}
