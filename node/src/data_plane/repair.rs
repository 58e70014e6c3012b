//! Performs the file operations that [`repair`] plans. They move a damaged engine's data aside, so
//! that the engine can be rebuilt from its peers.
//!
//! Only corrupted data is repaired. The node instead refuses to start if:
//! - the data has another version's format;
//! - a file cannot be opened, or is longer than expected;
//! - the WAL is intact but contradicts itself (`E104`). The cause may be a bug in this version,
//!   which would make every node discard its data at once.

pub use engine::cluster::repair::DAMAGED_MAX;

use super::error::{Damage, StartError};
use crate::storage::data_dir::{DataDir, Manifest};
use crate::storage::files::sync_dir;
use crate::storage::snapshots;
use crate::storage::wal::high_water;
use crate::storage::wal::segments::engine_dir;
use engine::cluster::repair::{self, Peers, RepairRefusal, RepairStep};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

/// Resets damaged engines. All data threads share it.
#[derive(Debug)]
pub struct Repair {
    dir: Arc<DataDir>,
    manifest: Mutex<Manifest>,
}

impl Repair {
    /// Creates the object that repairs damaged engines in `dir`. `manifest` must equal the manifest
    /// on disk.
    pub fn new(dir: Arc<DataDir>, manifest: Manifest) -> Repair {
        Repair { dir, manifest: Mutex::new(manifest) }
    }

    /// The manifest as it is on the disk now.
    pub fn manifest(&self) -> Manifest {
        self.lock().clone()
    }

    /// The other nodes from which lost data can be rebuilt.
    pub fn peers(&self) -> Peers {
        Peers::of(&self.lock().record())
    }

    /// True if `reset` has ever discarded the engine's data. Such an engine must not create its
    /// initial Raft groups again: it has forgotten its votes, and could vote twice in one term.
    pub fn was_reset(&self, engine: u32) -> bool {
        !repair::may_found_groups(&self.lock().record(), engine)
    }

    /// True if the engine may start without a WAL, as on the node's first start or after a repair.
    /// If false, a missing WAL means that data was lost.
    pub fn may_be_new(&self, engine: u32) -> bool {
        repair::may_start_empty(&self.lock().record(), engine)
    }

    /// Moves a damaged engine's directory aside, so that the engine can be opened empty. Calling it
    /// again resumes an interrupted repair.
    ///
    /// # Errors
    /// [`StartError::Damaged`] if there are too few other nodes to recover from,
    /// [`StartError::DamagedAgain`] after [`DAMAGED_MAX`] repairs, or [`StartError::Io`] if a file
    /// operation fails.
    pub fn reset(&self, engine: u32, error: Damage) -> Result<(), StartError> {
        // Hold the lock for the whole repair. Otherwise a concurrent repair of another engine could
        // save a manifest that omits this repair.
        let mut manifest = self.lock();
        let failed = |what| move |error| StartError::Io { what, error };
        let dir = engine_dir(self.dir.path(), engine);

        let damaged_numbers = self.damaged_numbers(engine);
        let damaged_numbers = damaged_numbers
            .map_err(failed(format!("choosing a new name for {}", dir.display())))?;
        let steps = match repair::plan(&manifest.record(), engine, &damaged_numbers) {
            Ok(steps) => steps,
            Err(RepairRefusal::TooFewPeers) => {
                let peers = Peers::of(&manifest.record());
                return Err(StartError::Damaged { engine, error, peers });
            }
            Err(RepairRefusal::TooOften) => return Err(StartError::DamagedAgain { engine, error }),
        };

        for step in steps {
            self.perform(&mut manifest, engine, &step)?;
            if let RepairStep::MoveAside(number) = step {
                let kept = self.damaged_dir(engine, number);
                let kept = kept.display();
                tracing::error!(
                    engine,
                    "E105 an engine's data is damaged: {error}. Rebuilding the engine from the other nodes. The damaged data was moved to {kept}: check the disk, and remove that directory once `tercet cluster status` shows all shards fully replicated"
                );
            }
        }

        snapshots::prepare(&dir).map_err(failed(format!("creating {}", dir.display())))
    }

    /// Performs one step of an engine's repair. `manifest` changes only once the new one is saved.
    fn perform(
        &self,
        manifest: &mut Manifest,
        engine: u32,
        step: &RepairStep,
    ) -> Result<(), StartError> {
        let data_dir = self.dir.path();
        let (what, done) = match step {
            RepairStep::SaveRecord(record) => {
                let renewed = manifest.with_record(record.clone());
                let saved = self.dir.replace(&renewed);
                if saved.is_ok() {
                    *manifest = renewed;
                }
                ("writing MANIFEST".to_owned(), saved)
            }
            RepairStep::RemoveHighWaterMark => (
                "removing the WAL's high-water mark".to_owned(),
                high_water::remove_outer(data_dir, engine),
            ),
            RepairStep::MoveAside(number) => {
                let from = engine_dir(data_dir, engine);
                let to = self.damaged_dir(engine, *number);
                let moved = std::fs::rename(&from, &to).and_then(|()| sync_dir(data_dir));
                (format!("moving {} to {}", from.display(), to.display()), moved)
            }
        };

        done.map_err(|error| StartError::Io { what, error })
    }

    /// The suffixes N of the engine's existing `*.damaged-N` directories.
    fn damaged_numbers(&self, engine: u32) -> io::Result<Vec<u32>> {
        let mut numbers = Vec::new();
        for number in 1..=DAMAGED_MAX {
            if self.damaged_dir(engine, number).try_exists()? {
                numbers.push(number);
            }
        }
        Ok(numbers)
    }

    fn damaged_dir(&self, engine: u32, number: u32) -> PathBuf {
        engine_dir(self.dir.path(), engine).with_extension(format!("damaged-{number}"))
    }

    fn lock(&self) -> MutexGuard<'_, Manifest> {
        self.manifest.lock().expect("the lock is not poisoned")
    }
}

#[cfg(test)]
mod tests;
