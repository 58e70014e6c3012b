//! The threads that write, read and remove snapshot files, and the files beside them.

use super::scrubber::Scrubber;
use super::workers::Workers;
use super::{FULL_RETRY, WeakDataPlane};
use engine::effects::{FileJob, PieceRead, SnapshotPart, SnapshotRead};
use engine::ids::{GroupId, Index, NodeId};
use node::fatal::Fatal;
use node::mailbox::ToCore;
use node::storage::budget::WriteBudget;
use node::storage::snapshots::{self, Writing};
use node::storage::wal::segments;
use node::storage::{conflicts, files};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A snapshot to write, read or remove.
pub enum Job {
    /// Write one part of a snapshot.
    Save(SnapshotPart),
    /// Send a snapshot, or a piece of it, to its engine.
    Read(SnapshotRead),
    /// Remove a snapshot, which may be incomplete.
    Drop(GroupId, Index),
    /// Keep a diverged replica's snapshot under another name.
    SetAside(GroupId, Index),
    /// Store or remove a replica's conflict with a leader.
    SaveConflict(GroupId, Option<NodeId>),
}

/// The handle of the writer threads.
pub struct SnapshotWriters {
    workers: Workers<Job>,
    scrubber: Scrubber,
    is_stopping: Arc<AtomicBool>,
}

impl SnapshotWriters {
    pub fn start(
        data_dir: &Path,
        data_plane: &WeakDataPlane,
        budget: Arc<WriteBudget>,
    ) -> io::Result<SnapshotWriters> {
        let scrubber = Scrubber::start(data_dir, data_plane)?;

        let data_dir = data_dir.to_owned();
        let flag = Arc::default();
        let is_stopping = Arc::clone(&flag);
        let workers = Workers::start("tercet-snapshot", data_plane, move |jobs, data_plane| {
            Writer {
                data_dir,
                data_plane: data_plane.clone(),
                budget,
                is_stopping,
                unfinished: BTreeMap::new(),
            }
            .run(jobs)
        })?;
        Ok(SnapshotWriters { workers, scrubber, is_stopping: flag })
    }

    pub fn send(&self, engine: u32, job: Job) {
        self.workers.send(engine, job);
    }

    pub fn send_file_job(&self, engine: u32, job: FileJob) {
        match job {
            FileJob::Check(file) => self.scrubber.send(engine, file),
            FileJob::SetAside { group, index } => self.send(engine, Job::SetAside(group, index)),
            FileJob::SaveConflict { group, leader } => {
                self.send(engine, Job::SaveConflict(group, leader));
            }
        }
    }

    /// Waits for the jobs in progress, and drops the waiting reads, writes and removals. The next
    /// start removes the files that this leaves.
    pub fn join(self) {
        self.is_stopping.store(true, Relaxed);
        self.scrubber.join();
        self.workers.join();
    }
}

struct Writer {
    data_dir: PathBuf,
    data_plane: WeakDataPlane,
    budget: Arc<WriteBudget>,
    is_stopping: Arc<AtomicBool>,
    /// The files whose last part has not arrived.
    unfinished: BTreeMap<(GroupId, Index), Writing>,
}

impl Writer {
    /// Runs snapshot jobs until the channel closes, or until an error stops the node.
    fn run(mut self, jobs: impl IntoIterator<Item = (u32, Job)>) {
        for (engine, job) in jobs {
            let dir = segments::engine_dir(&self.data_dir, engine);
            match job {
                // These two jobs record a divergence or a conflict, and run even while the node
                // stops.
                Job::SetAside(group, index) => set_aside(&dir, group, index),
                Job::SaveConflict(group, leader) => {
                    if let Err(e) = conflicts::save(&dir, group, leader) {
                        tracing::error!(%group, shard = %group.label(), "cannot store the state of a conflict with a leader: {e}");
                    }
                }
                // A stopping node skips the remaining kinds of job.
                _ if self.is_stopping.load(Relaxed) => {}
                Job::Save(part) => {
                    let written = self.write(&dir, &part);
                    if let Err(e) = self.data_plane.ignore_error_if_files_lost(written) {
                        self.data_plane.fail(engine, cannot_save(&dir, part.group, &e));
                        return;
                    }
                    self.report_written(engine, &part);
                }
                Job::Read(SnapshotRead::Piece(read)) => self.read_piece(engine, &dir, read),
                Job::Read(SnapshotRead::Whole(group, index)) => {
                    if let Err(why) = self.send_whole_snapshot(engine, &dir, group, index) {
                        self.data_plane.fail(engine, Fatal::SnapshotRead(why));
                        return;
                    }
                }
                Job::Drop(group, index) => {
                    // The snapshot may still be being written.
                    let removed = match self.unfinished.remove(&(group, index)) {
                        Some(file) => file.abandon(),
                        None => snapshots::remove(&dir, group, index),
                    };
                    if let Err(e) = removed {
                        // Only log a failed removal: the leftover file just wastes space until the
                        // next start.
                        tracing::warn!(%group, shard = %group.label(), %index, engine, "cannot remove a snapshot: {e}");
                    }
                }
            }
        }
    }

    /// Reads a snapshot from disk and sends all of it to its engine, piece by piece. An empty piece
    /// marks the end. The error text is printed after "reading a snapshot failed: ".
    fn send_whole_snapshot(
        &self,
        engine: u32,
        engine_dir: &Path,
        group: GroupId,
        index: Index,
    ) -> Result<(), String> {
        let mut send = |piece: &[u8]| {
            self.send(engine, || ToCore::SnapshotRead { engine, group, piece: piece.to_vec() })
        };

        let exists =
            snapshots::load(engine_dir, group, index, &mut send).map_err(|why| why.to_string())?;
        if !exists {
            return Err(format!(
                "that of {} is missing in {}",
                group.shard_name(),
                engine_dir.display()
            ));
        }

        send(&[]);
        Ok(())
    }

    fn read_piece(&self, engine: u32, engine_dir: &Path, read: PieceRead) {
        let PieceRead { group, piece, .. } = read;
        let bytes = snapshots::read_range(engine_dir, group, piece.index, piece.range());
        if let Some(e) = bytes.as_ref().err().filter(|e| e.kind() != io::ErrorKind::NotFound) {
            tracing::warn!(%group, shard = %group.label(), engine, "cannot read a snapshot, so another will be made: {e}");
        }

        self.send(engine, || ToCore::PieceRead {
            engine,
            read: Box::new(read),
            bytes: bytes.as_ref().ok().cloned(),
        });
    }

    /// Writes one part of a snapshot. The first part creates the file, and the last one finishes
    /// it.
    fn write(&mut self, engine_dir: &Path, part: &SnapshotPart) -> io::Result<()> {
        let name = (part.group, part.index);
        let begin = || Writing::begin(engine_dir, part.group, part.index, part.term);
        let mut file = match part.offset {
            0 => files::retry_for_descriptor("a snapshot", begin)?,
            // An earlier part can have failed only if the data directory was deleted.
            _ => self.unfinished.remove(&name).ok_or(io::ErrorKind::NotFound)?,
        };

        if part.is_urgent {
            self.budget.hurry();
        }
        self.budget.wait_for(part.bytes.len());
        file.add(&part.bytes)?;
        if part.last {
            return file.finish();
        }
        self.unfinished.insert(name, file);
        Ok(())
    }

    fn report_written(&self, engine: u32, part: &SnapshotPart) {
        self.data_plane.wrote(engine, part.bytes.len() as u64);
        if part.last {
            self.send(engine, || ToCore::SnapshotSaved {
                engine,
                group: part.group,
                index: part.index,
            });
        }
    }

    fn send(&self, engine: u32, message: impl Fn() -> ToCore) {
        while let Err(_full) = self.data_plane.try_send(engine, message()) {
            if self.is_stopping.load(Relaxed) {
                return;
            }
            std::thread::sleep(FULL_RETRY);
        }
    }
}

fn set_aside(engine_dir: &Path, group: GroupId, index: Index) {
    let shard = group.label();
    match snapshots::set_aside(engine_dir, group, index) {
        Ok(kept) => {
            tracing::warn!(%group, %shard, "kept the state of the diverged replica as {kept:?}")
        }
        Err(e) => {
            tracing::error!(%group, %shard, "cannot keep the state of the diverged replica: {e}")
        }
    }
}

fn cannot_save(engine_dir: &Path, group: GroupId, e: &io::Error) -> Fatal {
    let text = format!("the snapshot of {} in {}: {e}", group.shard_name(), engine_dir.display());
    match e.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Fatal::DiskFull(text),
        _ => Fatal::SnapshotWrite(text),
    }
}
