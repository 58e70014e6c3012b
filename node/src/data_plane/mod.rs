//! The data plane: starting its threads, sending them messages and stopping them.
//!
//! [`start`] creates one glommio executor per thread. glommio pins the thread and runs a single task, the event loop of
//! `worker`. That loop blocks in its own ring, and yields to glommio only after its doorbell has rung. Engine `e` runs on
//! thread `e % threads`, so a node can have fewer CPUs than engines.

mod common;
pub mod counters;
mod error;
mod plan;
pub mod repair;
#[cfg(test)]
mod tests;
mod worker;

pub use error::StartError;
pub use plan::{LoadSnapshot, MakeConfig, Plan};

use crate::fatal::{Fatal, Latch};
use crate::io::ring::require_memlock;
use crate::mailbox::{CORE_MAILBOX_MAX, TIMINGS_MAX, ToCore, mailbox};
use crate::net::links::{AddressBook, Identity};
use crate::storage::stamps;
use common::{Common, thread_of};
use counters::Counters;
use crossbeam::queue::ArrayQueue;
use engine::timing::Timing;
use glommio::{ExecutorJoinHandle, LocalExecutorBuilder, Placement};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;
use worker::{Pause, Worker, WorkerSetup};

/// Memory that glommio registers for files of its own, in bytes: its least. Ours go through our ring.
const GLOMMIO_IO_BYTES: usize = 64 << 10;
/// What glommio refuses to start below, in KiB of locked memory.
const GLOMMIO_MEMLOCK_KIB: u64 = 512;
/// Entries of glommio's own rings.
const GLOMMIO_RING_DEPTH: usize = 16;
/// How often a thread asks glommio whether something is due there, unless it is rung.
const GLOMMIO_PREEMPT: Duration = Duration::from_secs(1);

/// The running data plane.
pub struct DataPlane {
    common: Arc<Common>,
    threads: Vec<ExecutorJoinHandle<Result<(), Fatal>>>,
    stamper: JoinHandle<()>,
}

/// Starts every thread and opens every engine.
///
/// # Errors
/// [`StartError`] of the first thread that did not start; those that did are stopped.
pub fn start(plan: Plan) -> Result<DataPlane, StartError> {
    assert!(plan.threads > 0, "a node has at least one thread");
    assert!(plan.threads <= plan.engines, "a thread without an engine has nothing to do");
    require_memlock(GLOMMIO_MEMLOCK_KIB)?;
    let io = |what: &str| {
        let what = what.to_owned();
        move |error| StartError::Io { what, error }
    };
    let count = plan.threads as usize;
    if let Some(cpus) = &plan.cpus {
        assert!(cpus.len() >= count, "every thread has a CPU, or none has");
    }
    let mut posts = Vec::with_capacity(count);
    let mut inboxes = Vec::with_capacity(count);
    for _ in 0..count {
        let (post, inbox) = mailbox(CORE_MAILBOX_MAX).map_err(io("creating a thread's mailbox"))?;
        posts.push(post);
        inboxes.push(inbox);
    }
    let identity = Identity::of(&(plan.make_config)(0));
    let addresses = AddressBook::new(&plan.peers, identity.addresses());
    let addresses = addresses.map_err(io("starting the resolver"))?;
    let stopping = AtomicBool::new(false);
    let counters = (0..count).map(|_| Arc::default()).collect();
    let (timings, broken) = (ArrayQueue::new(TIMINGS_MAX), Latch::default());
    let (stamps, stamper) = stamps::start(&plan.data_dir).map_err(io("starting a thread"))?;
    let common = Common { plan, addresses, posts, counters, timings, stamps, stopping, broken };
    let common = Arc::new(common);

    let (ready, opened) = mpsc::channel();
    let mut plane =
        DataPlane { common: Arc::clone(&common), threads: Vec::with_capacity(count), stamper };
    for (thread, inbox) in inboxes.into_iter().enumerate() {
        plane
            .threads
            .push(spawn(WorkerSetup { thread, inbox, common: Arc::clone(&common) }, &ready)?);
    }
    drop(ready);
    // Ends when every thread has said how it went, or could not even begin.
    let reports: Vec<Result<(), StartError>> = opened.iter().collect();
    let begun = reports.len();
    let failed = reports.into_iter().find_map(Result::err);
    if begun == count && failed.is_none() {
        return Ok(plane);
    }
    plane.stop();
    let why = plane.join_all();
    Err(failed.unwrap_or_else(|| {
        StartError::Executor(why.into_iter().flatten().next().unwrap_or_default())
    }))
}

/// Starts one thread, which reports to `ready` once its engines are open.
fn spawn(
    setup: WorkerSetup,
    ready: &mpsc::Sender<Result<(), StartError>>,
) -> Result<ExecutorJoinHandle<Result<(), Fatal>>, StartError> {
    let cpus = setup.common.plan.cpus.as_ref();
    let placement = cpus.map_or(Placement::Unbound, |cpus| Placement::Fixed(cpus[setup.thread]));
    let ready = ready.clone();
    LocalExecutorBuilder::new(placement)
        .name(&format!("tercet-core-{}", setup.thread))
        .io_memory(GLOMMIO_IO_BYTES)
        .ring_depth(GLOMMIO_RING_DEPTH)
        .preempt_timer(GLOMMIO_PREEMPT)
        .spawn(move || thread(setup, ready))
        .map_err(|error| StartError::Executor(error.to_string()))
}

/// What a thread does: open, then loop until it is told to stop or can't go on.
async fn thread(
    setup: WorkerSetup,
    ready: mpsc::Sender<Result<(), StartError>>,
) -> Result<(), Fatal> {
    let common = Arc::clone(&setup.common);
    let opened = Worker::open(setup);
    let (report, core) = match opened {
        Ok(core) => (Ok(()), Some(core)),
        Err(error) => (Err(error), None),
    };
    // Nobody listens only when the start was given up: then a stop is on its way.
    let _ = ready.send(report);
    drop(ready);
    let Some(mut core) = core else { return Ok(()) };
    loop {
        match core.run() {
            Ok(Pause::Rung) => glommio::executor().yield_now().await,
            Ok(Pause::Stopped) => return Ok(()),
            Err((engine, reason)) => {
                common.fail(engine, reason.clone());
                return Err(reason);
            }
        }
    }
}

impl DataPlane {
    /// How many threads there are.
    pub fn threads(&self) -> usize {
        self.common.posts.len()
    }

    /// The thread that serves an engine.
    pub fn thread_of(&self, engine: u32) -> usize {
        thread_of(engine, self.common.plan.threads)
    }

    /// The timings that wait now, each with its engine.
    pub fn take_timings(&self) -> impl Iterator<Item = (u32, Timing)> {
        let timings = &self.common.timings;
        std::iter::from_fn(|| timings.pop()).take(timings.len())
    }

    /// Tells a thread something. [`DataPlane::thread_of`] names an engine's.
    ///
    /// # Errors
    /// The message itself, when the thread's mailbox is full.
    pub fn send(&self, thread: usize, message: ToCore) -> Result<(), ToCore> {
        self.common.posts[thread].send(message)
    }

    /// The node can't go on, for a reason that was found beside the threads.
    pub fn fail(&self, engine: u32, reason: Fatal) {
        self.common.fail(engine, reason);
    }

    /// Which engine can't go on, and why.
    pub fn broken(&self) -> Option<(u32, Fatal)> {
        self.common.broken.get().cloned()
    }

    /// What each thread counts.
    pub fn counters(&self) -> &[Arc<Counters>] {
        &self.common.counters
    }

    /// Asks every thread to finish what is under way and to end. Does not wait: see
    /// [`DataPlane::join`].
    pub fn stop(&self) {
        self.common.stop();
    }

    /// Waits until every thread has ended.
    ///
    /// # Errors
    /// The reason of the first thread that could not go on.
    pub fn join(self) -> Result<(), Fatal> {
        let mut result = Ok(());
        for thread in self.threads {
            if let Ok(Err(fatal)) = thread.join() {
                result = result.and(Err(fatal));
            }
        }
        // The last stamp is saved before the node ends. A panic of that thread has been reported.
        let _ = self.common.stamps.send(None);
        let _ = self.stamper.join();
        result
    }

    /// Waits for every thread and says why those ended that never began.
    fn join_all(self) -> Vec<Option<String>> {
        self.threads.into_iter().map(|t| t.join().err().map(|error| error.to_string())).collect()
    }
}
