//! The data plane: starting its threads, sending them messages and stopping them.
//!
//! Each thread runs the event loop in `worker`, and waits for I/O on its own `Ring`. A node can
//! have fewer CPUs than engines, because engine `e` runs on thread `e % threads`.
//!
//! With io_uring, the event loop is the only task of a glommio executor. The loop yields to the
//! executor only after another thread has woken it through its mailbox's eventfd (the doorbell).
//! With epoll, the thread runs the loop without an executor, because glommio needs io_uring.

mod common;
pub mod counters;
mod error;
mod lost_files;
mod plan;
pub mod repair;
#[cfg(test)]
mod tests;
mod worker;

pub use error::{Damage, StartError};
pub use plan::{LoadSnapshot, MakeConfig, Plan};
pub use worker::front::{Front, FrontIo, MakeFront};

use crate::fatal::{Fatal, Latch};
use crate::host::allocator::GLOMMIO_BUFFER_BYTES;
use crate::io::ring::backend::{self, Backend};
use crate::mailbox::{CORE_MAILBOX_MAX, Post, TIMINGS_MAX, ToCore, mailbox};
use crate::net::links::{AddressBook, Identity};
use crate::storage::stamps;
use common::{Common, thread_of};
use counters::Counters;
use crossbeam::queue::ArrayQueue;
use engine::budget::node::Footprint;
use engine::timing::Timing;
use futures_lite::future::block_on;
use glommio::{LocalExecutorBuilder, Placement};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use worker::{EngineFailure, Pause, Worker, WorkerSetup};

/// The number of entries in each of glommio's own rings.
const GLOMMIO_RING_DEPTH: usize = 16;
/// The period of glommio's preemption timer.
const GLOMMIO_PREEMPT: Duration = Duration::from_secs(1);

/// The running data plane.
pub struct DataPlane {
    common: Arc<Common>,
    threads: Vec<JoinHandle<Result<(), Fatal>>>,
    stamp_writer: JoinHandle<()>,
}

/// Starts every thread and opens every engine.
///
/// # Errors
/// [`StartError`] of the first thread that did not start; those that did are stopped.
pub fn start(plan: Plan) -> Result<DataPlane, StartError> {
    start_with(plan, None)
}

/// Like [`start`]. With `make_front`, each thread also serves another protocol.
///
/// # Errors
/// See [`start`].
pub fn start_with(plan: Plan, make_front: Option<Arc<MakeFront>>) -> Result<DataPlane, StartError> {
    assert!(plan.threads > 0, "a node has at least one thread");
    assert!(plan.threads <= plan.engines, "a thread without an engine has nothing to do");
    let backend = backend::current()?.backend;
    let thread_count = plan.threads as usize;
    if let Some(cpus) = &plan.cpus {
        assert!(cpus.len() >= thread_count, "every thread has a CPU, or none has");
    }

    let mut mailboxes = Vec::with_capacity(thread_count);
    let mut inboxes = Vec::with_capacity(thread_count);
    for _ in 0..thread_count {
        let (post, inbox) =
            mailbox(CORE_MAILBOX_MAX).map_err(io_failed("creating a thread's mailbox"))?;
        mailboxes.push(post);
        inboxes.push(inbox);
    }

    let (common, stamp_writer) = start_common(plan, mailboxes)?;

    // Each thread opens its engines, and reports the result. `await_reports` reads until every
    // sender is dropped, including this one.
    let (report_sender, report_receiver) = mpsc::channel();
    let mut threads = Vec::with_capacity(thread_count);
    for (thread, inbox) in inboxes.into_iter().enumerate() {
        let common = Arc::clone(&common);
        let setup = WorkerSetup { thread, inbox, common, make_front: make_front.clone() };
        match spawn_thread(backend, setup, report_sender.clone()) {
            Ok(handle) => threads.push(handle),
            Err(error) => _ = report_sender.send(Err(StartError::Executor(error.to_string()))),
        }
    }
    drop(report_sender);

    let plane = DataPlane { common, threads, stamp_writer };
    if let Err(error) = await_reports(&report_receiver, thread_count) {
        plane.stop();
        // Ignore the threads' exit results, because the startup error is the one to report.
        let _ = plane.join();
        return Err(error);
    }
    Ok(plane)
}

/// Builds the state that the data threads share, and starts its two background threads: the
/// resolver of peer addresses, and the writer of the `stamp` files. Also returns the writer's
/// handle.
fn start_common(
    plan: Plan,
    mailboxes: Vec<Post<ToCore>>,
) -> Result<(Arc<Common>, JoinHandle<()>), StartError> {
    // All engines start with the same member list, so any engine's configuration will do.
    let identity = Identity::of(&(plan.make_config)(0));
    let addresses = AddressBook::new(&plan.peers, identity.addresses());
    let addresses = addresses.map_err(io_failed("starting the resolver"))?;
    let (stamps, stamp_writer) =
        stamps::start(&plan.data_dir).map_err(io_failed("starting a thread"))?;

    let common = Common {
        addresses,
        mailboxes,
        cross_engine_budgets: (0..plan.threads).map(|_| Default::default()).collect(),
        counters: (0..plan.threads).map(|_| Arc::default()).collect(),
        footprints: (0..plan.engines).map(|_| Default::default()).collect(),
        buffer_bytes_max: usize::MAX.into(),
        timings: ArrayQueue::new(TIMINGS_MAX),
        stamps,
        stopping: AtomicBool::new(false),
        first_fatal: Latch::default(),
        lost_files: OnceLock::new(),
        plan,
    };
    Ok((Arc::new(common), stamp_writer))
}

/// Returns a function that converts an I/O error to a [`StartError`] that names the failed step.
fn io_failed(what: &'static str) -> impl FnOnce(std::io::Error) -> StartError {
    move |error| StartError::Io { what: what.to_owned(), error }
}

/// Starts a data thread, which reports on `report_sender` whether its engines opened.
fn spawn_thread(
    backend: Backend,
    setup: WorkerSetup,
    report_sender: ReportSender,
) -> std::io::Result<JoinHandle<Result<(), Fatal>>> {
    let builder = thread::Builder::new().name(format!("tercet-core-{}", setup.thread));
    builder.spawn(move || run_thread(backend, setup, report_sender))
}

/// Waits until every thread has reported whether its engines opened, and returns the first error.
fn await_reports(
    report_receiver: &mpsc::Receiver<Result<(), StartError>>,
    thread_count: usize,
) -> Result<(), StartError> {
    let reports: Vec<Result<(), StartError>> = report_receiver.iter().collect();
    let report_count = reports.len();
    for report in reports {
        report?;
    }

    // A thread that panicked has dropped its sender without a report.
    if report_count != thread_count {
        return Err(StartError::Executor("a thread panicked".into()));
    }
    Ok(())
}

/// The channel on which a thread reports whether its engines opened. A failed send means that the
/// node is stopping.
type ReportSender = mpsc::Sender<Result<(), StartError>>;

/// Pins the calling thread to its CPU, and runs the thread's engines. They run in a glommio task
/// under io_uring, and directly on the thread under epoll.
fn run_thread(
    backend: Backend,
    setup: WorkerSetup,
    report_sender: ReportSender,
) -> Result<(), Fatal> {
    let cpu = setup.common.plan.cpus.as_ref().map(|cpus| cpus[setup.thread]);
    let report_not_started = |sender: ReportSender, why: String| {
        // `start_with` returns this error, so the thread itself ends normally.
        let _ = sender.send(Err(StartError::Executor(why)));
        Ok(())
    };

    match backend {
        Backend::Uring => match executor_builder(cpu).make() {
            Ok(executor) => {
                let yield_now = || async { glommio::executor().yield_now().await };
                executor.run(serve(setup, report_sender, yield_now))
            }
            Err(error) => report_not_started(report_sender, error.to_string()),
        },
        Backend::Epoll => match cpu.map_or(Ok(()), pin) {
            Ok(()) => block_on(serve(setup, report_sender, || async {})),
            Err(error) => {
                report_not_started(report_sender, format!("pinning a thread failed: {error}"))
            }
        },
    }
}

/// Configures a data thread's glommio executor, which pins the thread to `cpu`, if one is given.
fn executor_builder(cpu: Option<usize>) -> LocalExecutorBuilder {
    LocalExecutorBuilder::new(cpu.map_or(Placement::Unbound, Placement::Fixed))
        .io_memory(GLOMMIO_BUFFER_BYTES)
        .ring_depth(GLOMMIO_RING_DEPTH)
        .preempt_timer(GLOMMIO_PREEMPT)
}

fn pin(cpu: usize) -> rustix::io::Result<()> {
    if cpu >= CpuSet::MAX_CPU {
        return Err(rustix::io::Errno::INVAL);
    }
    let mut set = CpuSet::new();
    set.set(cpu);
    sched_setaffinity(None, &set)
}

/// Opens a thread's engines, and runs them until the thread is told to stop or cannot go on.
/// `yield_now` gives the thread's executor a turn, and does nothing if there is no executor.
async fn serve<F: Future>(
    setup: WorkerSetup,
    report_sender: ReportSender,
    yield_now: impl Fn() -> F,
) -> Result<(), Fatal> {
    let common = Arc::clone(&setup.common);
    let mut worker = match Worker::open(setup) {
        Ok(worker) => worker,
        Err(error) => {
            // `start_with` returns the error, so the thread itself ends normally.
            let _ = report_sender.send(Err(error));
            return Ok(());
        }
    };

    // `start_with` waits until every thread has dropped its sender.
    let _ = report_sender.send(Ok(()));
    drop(report_sender);

    loop {
        match worker.run() {
            // The event loop yields to the executor only after another thread has woken it.
            Ok(Pause::DoorbellRung) => _ = yield_now().await,
            Ok(Pause::Stopped) => return Ok(()),
            Err(EngineFailure { engine, reason }) => {
                common.fail(engine, reason.clone());
                return Err(reason);
            }
        }
    }
}

impl DataPlane {
    /// The number of data threads.
    pub fn threads(&self) -> usize {
        self.common.mailboxes.len()
    }

    /// The thread that serves an engine.
    pub fn thread_of(&self, engine: u32) -> usize {
        thread_of(engine, self.common.plan.threads)
    }

    /// Takes the queued request timings, each with its engine.
    pub fn take_timings(&self) -> impl Iterator<Item = (u32, Timing)> {
        let timings = &self.common.timings;
        std::iter::from_fn(|| timings.pop()).take(timings.len())
    }

    /// Sends a message to a data thread. [`DataPlane::thread_of`] gives the thread of an engine.
    ///
    /// # Errors
    /// The message itself, when the thread's mailbox is full.
    pub fn send(&self, thread: usize, message: ToCore) -> Result<(), ToCore> {
        self.common.mailboxes[thread].send(message)
    }

    /// Returns a function that wakes a data thread, so that its front looks for messages.
    pub fn ring(&self, thread: usize) -> impl Fn() + Send + Sync + use<> {
        let post = self.common.mailboxes[thread].clone();
        move || post.ring()
    }

    /// Records a fatal error that occurred outside the data threads.
    pub fn fail(&self, engine: u32, reason: Fatal) {
        self.common.fail(engine, reason);
    }

    /// Returns the first fatal error, if any, with the number of the engine that it occurred in.
    pub fn broken(&self) -> Option<(u32, Fatal)> {
        self.common.first_fatal.get().cloned()
    }

    /// The metrics of each thread.
    pub fn counters(&self) -> &[Arc<Counters>] {
        &self.common.counters
    }

    /// The engines' use of memory and disk space, at the last [`ToCore::Measured`].
    pub fn footprint(&self) -> Footprint {
        self.common.footprint()
    }

    /// The memory that the input and output of all threads' clients take, in bytes.
    pub fn buffer_bytes(&self) -> u64 {
        self.counters().iter().map(|it| it.input_bytes.get() + it.output_bytes.get()).sum()
    }

    /// Limits [`DataPlane::buffer_bytes`], at the latest from the next [`ToCore::Measured`] on.
    pub fn set_buffer_bytes_max(&self, bytes: usize) {
        self.common.buffer_bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// Asks every thread to finish what is under way and to end. Does not wait: see
    /// [`DataPlane::join`].
    pub fn stop(&self) {
        self.common.stop();
    }

    /// True once the threads were asked to end.
    pub fn is_stopping(&self) -> bool {
        self.common.stopping.load(Ordering::Acquire)
    }

    /// Waits until every thread has ended.
    ///
    /// # Errors
    /// The error of the first thread that failed.
    pub fn join(self) -> Result<(), Fatal> {
        let mut result = Ok(());
        for thread in self.threads {
            if let Ok(Err(fatal)) = thread.join() {
                result = result.and(Err(fatal));
            }
        }

        // Ignore errors, because a panic of the stamps' writer thread was already reported.
        let _ = self.common.stamps.send(stamps::Job::Stop);
        let _ = self.stamp_writer.join();
        result
    }
}
