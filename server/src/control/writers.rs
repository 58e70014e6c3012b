//! The background writers of WAL segments and the manifest.

use super::workers::{Jobs, Workers};
use super::{FULL_RETRY, State, WeakDataPlane};
use crate::telemetry::status::Facts;
use crossbeam::channel::{RecvTimeoutError, Sender};
use node::fatal::Fatal;
use node::mailbox::ToCore;
use node::storage::budget::WriteBudget;
use node::storage::data_dir::{DataDir, Manifest};
use node::storage::files;
use node::storage::wal::segments::{Need, Pace, WalActivity};
use node::storage::wal::{self, Writer, segments};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// The capacity of the queue of membership updates for the manifest.
const NODES_WAITING_MAX: usize = 64;
/// The engine for which a failed write of the manifest is reported. The manifest belongs to the
/// whole node, but every fatal error names an engine.
const MANIFEST_FAILURE_ENGINE: u32 = 0;

/// An operation on the file of the WAL segment with number `slot`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SegmentJob {
    Make { slot: u32 },
    Remove { slot: u32 },
}

/// The cluster's membership, as a snapshot of the meta shard's state.
pub type Nodes = Arc<[u8]>;

/// The settings of the background writers.
#[derive(Clone)]
pub struct Writers {
    data_dir: PathBuf,
    writer: Writer,
    segment_bytes: u64,
    segments_max: u32,
    has_group_commit: bool,
}

impl Writers {
    pub fn new(data_dir: &Path, manifest: &Manifest, facts: &Facts, segments_max: u32) -> Writers {
        Writers {
            data_dir: data_dir.to_owned(),
            writer: manifest.writer,
            segment_bytes: manifest.segment_bytes,
            segments_max,
            has_group_commit: facts.has_group_commit,
        }
    }

    /// Starts the threads that create WAL segment files, and count the finished ones in
    /// `segments_made`.
    pub fn start_segments(
        self,
        data_plane: &WeakDataPlane,
        budget: Arc<WriteBudget>,
        segments_made: Arc<AtomicU64>,
    ) -> io::Result<Workers<SegmentJob>> {
        Workers::start("tercet-segments", data_plane, move |jobs, data_plane| {
            self.run_segment_jobs(jobs, data_plane, &budget, &segments_made)
        })
    }

    /// Runs `jobs`, each of which prepares or removes a WAL segment, until their channel closes or
    /// the node stops. Counts each prepared segment in `segments_made`, and reports it to its
    /// engine.
    fn run_segment_jobs(
        &self,
        jobs: &Jobs<SegmentJob>,
        data_plane: &WeakDataPlane,
        budget: &WriteBudget,
        segments_made: &AtomicU64,
    ) {
        for (engine, job) in jobs {
            let (SegmentJob::Make { slot } | SegmentJob::Remove { slot }) = job;
            let path = segments::path(&segments::engine_dir(&self.data_dir, engine), slot);
            if matches!(job, SegmentJob::Remove { .. }) {
                remove_segment(&path);
                continue;
            }

            // The pace of the zero-filling depends on the WAL writes of the engine's data thread.
            // That thread's counters are gone once the data plane has been dropped.
            let Some(counters) = data_plane.counters_of(engine) else { return };
            let observe = || WalActivity {
                writes: counters.write_bytes.count(),
                bytes: counters.write_bytes.sum.get(),
                need: if data_plane.is_stopping() {
                    Need::Never
                } else {
                    self.need_for_zeros(slot, jobs)
                },
            };
            let pace = Pace::Background { observe: &observe, budget };

            let prepare = || segments::prepare(&path, self.segment_bytes, self.writer, pace);
            match files::retry_for_descriptor("a segment", prepare) {
                Ok(()) => {
                    segments_made.fetch_add(1, Ordering::Relaxed);
                    report_segment_ready(data_plane, engine, slot);
                }
                // If the data directory was deleted, keep running: memory may have the only copy of
                // the data.
                Err(_) if data_plane.has_lost_files() => {}
                // Stop the node, because the engine would wait for this segment forever.
                Err(e) => {
                    data_plane.fail(engine, wal::fatal(&path, &e));
                    return;
                }
            }
        }
    }

    /// The WAL's need for the zeros of the segment in `slot`. `jobs` is the queue of requests for
    /// more segments.
    fn need_for_zeros(&self, slot: u32, jobs: &Jobs<SegmentJob>) -> Need {
        if self.has_group_commit {
            return Need::Never;
        }

        // An engine asks for another segment when it opens the one before `slot`. After the last
        // segment that it may have, no such request comes.
        let is_last = slot + 1 >= self.segments_max;
        if is_last || !jobs.is_empty() { Need::Next } else { Need::Later }
    }
}

/// Removes a segment's file. A failure is only logged: the next start finds the file again, as a
/// free segment.
fn remove_segment(path: &Path) {
    if let Err(e) = std::fs::remove_file(path) {
        tracing::warn!("cannot remove {}: {e}", path.display());
    }
}

/// Notifies an engine that the segment in `slot` is ready. Blocks while its mailbox is full.
fn report_segment_ready(data_plane: &WeakDataPlane, engine: u32, slot: u32) {
    let mut message = ToCore::SegmentReady { engine, slot };
    while let Err(unsent) = data_plane.try_send(engine, message) {
        message = unsent;
        std::thread::sleep(FULL_RETRY);
    }
}

/// Starts the thread that writes membership updates to the manifest. It also checks the file every
/// `check_every`, and replaces it if it is damaged. The thread ends when the returned sender is
/// dropped.
pub(super) fn start_manifest(
    dir: Arc<DataDir>,
    mut manifest: Manifest,
    check_every: Duration,
    state: &State,
) -> io::Result<(Sender<Nodes>, JoinHandle<()>)> {
    let data_plane = state.data_plane.clone();
    let damage_count = Arc::clone(&state.manifests_damaged);
    let (sender, receiver) = crossbeam::channel::bounded::<Nodes>(NODES_WAITING_MAX);

    let maintain = move || {
        loop {
            match receiver.recv_timeout(check_every) {
                Ok(nodes) => manifest.nodes = nodes.to_vec(),
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    repair_manifest(&dir, &manifest, &data_plane, &damage_count);
                    continue;
                }
            }

            // The meta shard's state has changed, so write the manifest.
            let written = files::retry_for_descriptor("the MANIFEST", || dir.replace(&manifest));
            if let Err(e) = data_plane.ignore_error_if_files_lost(written) {
                data_plane.fail(MANIFEST_FAILURE_ENGINE, manifest_error(dir.path(), &e));
                return;
            }
        }
    };

    let thread = std::thread::Builder::new().name("tercet-manifest".into()).spawn(maintain)?;
    Ok((sender, thread))
}

/// Writes the manifest again if its file is unreadable. A failure does not stop the node, and the
/// next check tries again.
fn repair_manifest(
    dir: &DataDir,
    manifest: &Manifest,
    data_plane: &WeakDataPlane,
    damage_count: &AtomicU64,
) {
    if matches!(dir.read_any(), Ok(Some(_))) || data_plane.has_lost_files() {
        return;
    }

    damage_count.fetch_add(1, Ordering::Relaxed);
    match dir.replace(manifest) {
        Ok(()) => tracing::error!("the MANIFEST was damaged, and is written again. Check the disk"),
        Err(e) => tracing::error!("the MANIFEST is unreadable, and cannot be written again: {e}"),
    }
}

fn manifest_error(data_dir: &Path, e: &io::Error) -> Fatal {
    let text = format!("the MANIFEST in {}: {e}", data_dir.display());
    match e.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Fatal::DiskFull(text),
        _ => Fatal::ManifestWrite(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_needed_next_for_the_last_segment_or_before_another_and_never_with_a_journal() {
        let writers = Writers {
            data_dir: PathBuf::new(),
            writer: Writer::Direct,
            segment_bytes: 1 << 20,
            segments_max: 12,
            has_group_commit: false,
        };
        let (requests, jobs) = crossbeam::channel::bounded(1);
        assert_eq!(writers.need_for_zeros(10, &jobs), Need::Later);
        assert_eq!(writers.need_for_zeros(11, &jobs), Need::Next);

        requests.send((0, SegmentJob::Make { slot: 3 })).unwrap();
        assert_eq!(writers.need_for_zeros(2, &jobs), Need::Next);

        let with_journal = Writers { has_group_commit: true, ..writers };
        assert_eq!(with_journal.need_for_zeros(2, &jobs), Need::Never);
    }
}
