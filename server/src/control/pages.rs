//! The threads that do the I/O for pages, the files that store queue messages. One writes and
//! removes pages in order. Another reads them, so that a read never waits for a sync.

use super::workers::{Jobs, Workers};
use super::{FULL_RETRY, WeakDataPlane};
use engine::effects::PageJob;
use engine::ids::GroupId;
use engine::limits::PAGES_AT_ONCE_MAX;
use node::fatal::Fatal;
use node::mailbox::ToCore;
use node::storage::budget::WriteBudget;
use node::storage::pages;
use node::storage::wal::segments::engine_dir;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

/// The page writer and page reader threads.
pub struct PageWorkers {
    writers: Workers<PageJob>,
    readers: Workers<PageJob>,
}

impl PageWorkers {
    pub fn start(
        data_dir: &Path,
        data_plane: &WeakDataPlane,
        budget: &Arc<WriteBudget>,
    ) -> io::Result<PageWorkers> {
        let start = |name| {
            let dir = data_dir.to_owned();
            let budget = Arc::clone(budget);
            Workers::start(name, data_plane, move |jobs, data_plane| {
                if let Err((engine, why)) = run_page_jobs(&dir, jobs, data_plane, &budget) {
                    data_plane.fail(engine, fatal(&dir, &why));
                }
            })
        };
        Ok(PageWorkers { writers: start("tercet-page-out")?, readers: start("tercet-page-in")? })
    }

    pub fn send(&self, engine: u32, job: PageJob) {
        match job {
            PageJob::Load { .. } => self.readers.send(engine, job),
            _ => self.writers.send(engine, job),
        }
    }

    /// Waits until the threads have finished all queued jobs.
    pub fn join(self) {
        self.writers.join();
        self.readers.join();
    }
}

/// Runs page jobs until the channel closes. Jobs are taken in small batches, so that the pages that
/// an engine saves in one batch share a directory sync. An error includes the index of the affected
/// engine.
fn run_page_jobs(
    data_dir: &Path,
    jobs: &Jobs<PageJob>,
    data_plane: &WeakDataPlane,
    budget: &WriteBudget,
) -> Result<(), (u32, io::Error)> {
    let mut logged_failures = BTreeSet::new();
    for first in jobs {
        let mut save_reports = Vec::new();
        let batch = [first].into_iter().chain(jobs.try_iter()).take(PAGES_AT_ONCE_MAX);
        for (engine, job) in batch {
            let dir = engine_dir(data_dir, engine);
            match job {
                PageJob::Save { group, page, file } => {
                    // A stopping node has no WAL writes to protect, and waits for these jobs.
                    if !data_plane.is_stopping() {
                        budget.wait_for(file.len());
                    }
                    let written = pages::save(&dir, group, page, &file);
                    data_plane.ignore_error_if_files_lost(written).map_err(|why| (engine, why))?;
                    save_reports.push((engine, ToCore::PageSaved { engine, group, page }));
                }
                PageJob::Load { group, page } => {
                    let file = load(&dir, (group, page), &mut logged_failures);
                    send_to_engine(
                        data_plane,
                        engine,
                        ToCore::PageLoaded { engine, group, page, file },
                    );
                }
                PageJob::SetAside { group, page } => {
                    if let Err(why) = pages::quarantine(&dir, group, page) {
                        tracing::warn!(%group, shard = %group.label(), page, "cannot rename a page of messages: {why}");
                    }
                }
                // Only log a failed removal: the leftover file just wastes space until the next
                // start.
                PageJob::Remove { group, page } => {
                    if let Err(why) = pages::remove(&dir, group, page) {
                        tracing::warn!(%group, shard = %group.label(), page, "cannot remove a page of messages: {why}");
                    }
                }
            }
        }

        sync_and_report(data_dir, data_plane, save_reports)?;
    }
    Ok(())
}

/// Syncs the page directory of each engine in `reports` once, and then sends each report to its
/// engine. A page may be reported as saved only after its directory is synced.
fn sync_and_report(
    data_dir: &Path,
    data_plane: &WeakDataPlane,
    reports: Vec<(u32, ToCore)>,
) -> Result<(), (u32, io::Error)> {
    let engines: BTreeSet<u32> = reports.iter().map(|(engine, _)| *engine).collect();
    for engine in engines {
        let synced = pages::sync(&engine_dir(data_dir, engine));
        data_plane.ignore_error_if_files_lost(synced).map_err(|why| (engine, why))?;
    }

    for (engine, report) in reports {
        send_to_engine(data_plane, engine, report);
    }
    Ok(())
}

/// Sends a message to an engine, and waits while its mailbox is full.
fn send_to_engine(data_plane: &WeakDataPlane, engine: u32, mut message: ToCore) {
    while let Err(back) = data_plane.try_send(engine, message) {
        message = back;
        std::thread::sleep(FULL_RETRY);
    }
}

/// Reads a page's file, and returns:
///
/// - its content, on success;
/// - empty content if the file was removed, which the engine treats as a damaged page;
/// - `None` after any other error, so that the engine retries.
///
/// `failing` is the set of pages whose read error has already been logged.
fn load(dir: &Path, id: (GroupId, u64), failing: &mut BTreeSet<(GroupId, u64)>) -> Option<Vec<u8>> {
    let (group, page) = id;
    match pages::load(dir, group, page) {
        Err(why) if !pages::is_removed(dir, &why) => {
            let is_first_failure = failing.insert(id);
            if is_first_failure {
                let path = pages::path(dir, group, page);
                tracing::error!(%group, shard = %group.label(), page, ?path, "cannot read a page of messages: {why}. The read is repeated until it succeeds. Repair the disk, or move the file away to give it up");
            }
            None
        }
        file => {
            failing.remove(&id);
            Some(file.unwrap_or_default())
        }
    }
}

fn fatal(data_dir: &Path, why: &io::Error) -> Fatal {
    let text = format!("a page of messages in {}: {why}", data_dir.display());
    match why.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Fatal::DiskFull(text),
        _ => Fatal::PageWrite(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_removed_file_counts_as_damaged() {
        let dir = std::env::temp_dir().join(format!("tercet-page-errors-{}", std::process::id()));
        let read = || load(&dir, (GroupId(1), 2), &mut BTreeSet::new());
        assert_eq!(read(), None, "the disk is not mounted");
        pages::prepare(&dir).unwrap();
        // Simulate a disk error: reading `/proc/self/mem` at offset 0 fails with EIO.
        let path = pages::path(&dir, GroupId(1), 2);
        std::os::unix::fs::symlink("/proc/self/mem", &path).unwrap();
        assert!(pages::is_damage(&std::fs::read(&path).unwrap_err()));
        assert_eq!(read(), None);
        std::fs::remove_file(path).unwrap();
        assert_eq!(read(), Some(Vec::new()));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
