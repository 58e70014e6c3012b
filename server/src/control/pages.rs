//! The two threads that perform the engines' page jobs. One writes and removes pages in order. The other reads them, so that
//! a read never waits for a sync.

use super::{Cores, FULL_REST};
use crossbeam::channel::{Receiver, Sender};
use engine::effects::PageJob;
use engine::limits::PAGES_AT_ONCE_MAX;
use node::fatal::Fatal;
use node::mailbox::ToCore;
use node::storage::pages;
use node::storage::wal::segments::engine_dir;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::thread::JoinHandle;

/// The threads. Engines have few reads and writes under way, and no more removals than files.
pub struct Pagers {
    /// The writer's, and the reader's.
    jobs: Vec<Sender<(u32, PageJob)>>,
    threads: Vec<JoinHandle<()>>,
}

impl Pagers {
    pub fn start(data_dir: &Path, cores: &Cores) -> io::Result<Pagers> {
        let mut pagers = Pagers { jobs: Vec::new(), threads: Vec::new() };
        for name in ["tercet-page-out", "tercet-page-in"] {
            let ((sender, jobs), dir, cores) =
                (crossbeam::channel::unbounded(), data_dir.to_owned(), cores.clone());
            let run = move || {
                work(&dir, &jobs, &cores)
                    .unwrap_or_else(|(engine, why)| cores.fail(engine, fatal(&dir, &why)))
            };
            pagers.threads.push(std::thread::Builder::new().name(name.into()).spawn(run)?);
            pagers.jobs.push(sender);
        }
        Ok(pagers)
    }

    pub fn send(&self, engine: u32, job: PageJob) {
        // A thread that has ended has stopped the node.
        let _ = self.jobs[usize::from(matches!(job, PageJob::Load { .. }))].send((engine, job));
    }

    /// Waits until they have done what they were given.
    pub fn join(self) {
        drop(self.jobs);
        // Their panics have been told.
        self.threads.into_iter().for_each(|thread| _ = thread.join());
    }
}

/// Does jobs a few at a time: those share the sync of their directory.
fn work(
    data_dir: &Path,
    jobs: &Receiver<(u32, PageJob)>,
    cores: &Cores,
) -> Result<(), (u32, io::Error)> {
    let tell = |engine, mut message| {
        while let Err(back) = cores.tell(engine, message) {
            message = back;
            std::thread::sleep(FULL_REST);
        }
    };
    for first in jobs {
        let mut saved = Vec::new();
        for (engine, job) in [first].into_iter().chain(jobs.try_iter()).take(PAGES_AT_ONCE_MAX) {
            let dir = engine_dir(data_dir, engine);
            match job {
                PageJob::Save { group, page, file } => {
                    pages::save(&dir, group, page, &file).map_err(|why| (engine, why))?;
                    saved.push((engine, ToCore::PageSaved { engine, group, page }));
                }
                PageJob::Load { group, page } => {
                    let file = pages::load(&dir, group, page).inspect_err(
                        |why| tracing::debug!(%group, page, "cannot read a page of messages: {why}"),
                    );
                    // To the engine an empty file is a damaged one.
                    let file = file.map_or_else(|why| pages::is_damage(&why).then(Vec::new), Some);
                    tell(engine, ToCore::PageLoaded { engine, group, page, file });
                }
                PageJob::SetAside { group, page } => pages::set_aside(&dir, group, page)
                    .unwrap_or_else(
                        |why| tracing::warn!(%group, page, "cannot rename a page of messages: {why}"),
                    ),
                // It costs space until the next start, and no more.
                PageJob::Remove { group, page } => pages::remove(&dir, group, page).unwrap_or_else(
                    |why| tracing::warn!(%group, page, "cannot remove a page of messages: {why}"),
                ),
            }
        }
        for engine in saved.iter().map(|(engine, _)| *engine).collect::<BTreeSet<u32>>() {
            pages::sync(&engine_dir(data_dir, engine)).map_err(|why| (engine, why))?;
        }
        saved.into_iter().for_each(|(engine, message)| tell(engine, message));
    }
    Ok(())
}

fn fatal(data_dir: &Path, why: &io::Error) -> Fatal {
    let text = format!("a page of messages in {}: {why}", data_dir.display());
    match why.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Fatal::DiskFull(text),
        _ => Fatal::PageWrite(text),
    }
}
