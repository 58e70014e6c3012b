//! The control plane: one thread that does the node's background work and accepts HTTP connections.
//!
//! # How it works
//!
//! The thread runs an async [`executor`], and is not pinned to a CPU. Its main task drains the
//! mailbox that the engines fill, and then waits on the mailbox's wake-up descriptor. Other tasks
//! answer probes and the console from the start of the process. Blocking work has its own threads:
//! [`workers`] handle snapshots, WAL segments and pages of messages, one thread writes the
//! manifest, one verifies files, and one exports spans. A graceful shutdown first transfers the
//! leadership of every shard.
//!
//! # Invariants
//!
//! - An engine never waits for this thread. Its messages go into a bounded mailbox, and a reply
//!   that does not fit the engine's mailbox is delivered later.
//! - A failure to write a snapshot or a segment stops the node, because the engine would wait
//!   forever. So does a failure to write the manifest, because after a restart the node would look
//!   for its peers at stale addresses. The exception is a deleted data directory, from which the
//!   node never restarts.

mod disk_limit;
mod division;
mod headroom;
mod leaders;
mod notes;
mod pages;
mod queries;
mod scrubber;
mod snapshots;
mod systemd;
mod timings;
mod workers;
mod writers;

pub use division::Division;

use crate::http::{self, Port, Serving, Site};
use crate::pool::Pool;
use crate::security::Guard;
use crate::telemetry::otlp::Tally;
use crate::telemetry::status::{
    Facts, Gathered, NoteCounts, Phase, PoolStatus, RedisCounters, Report,
};
use crossbeam::channel::{Receiver, Sender, TryRecvError};
use engine::cluster::{Halt, PeerAddresses};
use engine::health::Ailment;
use engine::machine::meta::{Meta, Node, Standing};
use engine::status::EngineStatus;
use futures_lite::AsyncReadExt;
use leaders::Leaders;
use node::bootstrap::{Prober, RollCalls};
use node::data_plane::DataPlane;
use node::data_plane::counters::{Counters, wal_writes};
use node::fatal::Fatal;
use node::io::executor::{self, Async};
use node::mailbox::{Inbox, Post, ToControl, ToCore};
use node::storage::budget::WriteBudget;
use node::storage::data_dir::{DataDir, Manifest};
use pages::PageWorkers;
use queries::Queries;
use snapshots::{Job, SnapshotWriters};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tracing::{error, info, warn};
use workers::Workers;
use writers::{Nodes, SegmentJob, Writers};

/// The pause before retrying a send to a full mailbox.
const FULL_RETRY: Duration = Duration::from_millis(1);
/// The minimum time for which a stopping node keeps redirecting clients to the new leaders.
const REDIRECTS_FOR: Duration = Duration::from_millis(100);
/// The maximum time for which a stopping node waits for HTTP requests in progress.
const ANSWERS_FOR: Duration = Duration::from_secs(1);
/// The polling interval while waiting for startup, or for leadership transfers.
const POLL_EVERY: Duration = Duration::from_millis(10);
/// The interval at which the data directory is checked for having been deleted.
const CHECK_FILES_EVERY: Duration = Duration::from_secs(1);
/// The interval at which the node secret, certificates and keys are checked for changes.
const RELOAD_EVERY: Duration = Duration::from_secs(1);

/// The shutdown request. Signals set it, and the control plane acts on it.
#[derive(Clone)]
pub struct Stop {
    asked: Arc<AtomicBool>,
    bell: Post<ToControl>,
}

impl Stop {
    /// Creates the handle, with no stop requested yet. `bell` wakes the control plane.
    pub fn new(bell: Post<ToControl>) -> Stop {
        Stop { asked: Arc::default(), bell }
    }

    /// Asks the node to stop.
    pub fn ask(&self) {
        self.asked.store(true, Ordering::Release);
        self.bell.ring();
    }

    /// The flag that is set once a stop is requested.
    pub fn flag(&self) -> &AtomicBool {
        &self.asked
    }

    fn is_asked(&self) -> bool {
        self.asked.load(Ordering::Acquire)
    }
}

/// The inputs that the control plane needs to serve a data plane.
pub struct Setup {
    /// The receiver of the engines' messages.
    pub inbox: Inbox<ToControl>,

    /// The node's fixed properties.
    pub facts: Facts,
    /// The data plane. The reference is weak because `daemon::serve` needs sole ownership of the
    /// `DataPlane` to join the data threads, after the control plane has ended.
    pub plane: Weak<DataPlane>,
    /// The data directory.
    pub dir: Arc<DataDir>,
    /// The data directory's manifest.
    pub manifest: Manifest,
    /// The maximum number of segments in each WAL.
    pub segments_max: u32,
    /// The sizes from which the engines' budgets follow.
    pub division: Division,
    /// The cluster's nodes, as known at startup.
    pub nodes: Meta,
    /// The configured peers.
    pub peers: PeerAddresses,
    /// The shutdown request.
    pub stop: Stop,
    /// Limits the time of a shutdown. It is called before waiting for other threads.
    pub start_watchdog: fn(),
    /// Called after [`Site::nodes`] has changed.
    pub on_members: Box<dyn Fn() + Send>,
    /// The time for which a shutdown waits for leadership transfers.
    pub resign_within: Duration,
    /// The interval between two checks of the manifest.
    pub check_every: Duration,
    /// The maximum number of gateway threads.
    pub gateway_threads: usize,
    /// The maximum number of principals (authenticated identities) for which one thread keeps a
    /// gateway, the internal client that sends a principal's requests to the cluster.
    pub principals_max: usize,
}

/// The running control plane.
pub struct ControlPlane {
    thread: JoinHandle<Option<Fatal>>,
    setup: Sender<Setup>,
}

impl ControlPlane {
    /// Serves the data plane in `setup`, and blocks until the control thread ends. Returns `None`
    /// after a requested stop, or `Some` with the fatal error that ended it. In both cases the data
    /// plane has been asked to stop.
    ///
    /// # Errors
    /// When the control plane's thread panicked.
    pub fn run(self, setup: Setup) -> Result<Option<Fatal>, String> {
        // Ignore a failed send: it means that the thread has died, which the join below reports.
        let _ = self.setup.send(setup);
        self.thread.join().map_err(|_| "the control plane's thread panicked".into())
    }
}

/// Starts the control plane. Until it is given a data plane, it only answers HTTP.
///
/// # Errors
/// If the thread cannot be started.
pub fn start(http: Port) -> Result<ControlPlane, String> {
    let (setup, given) = crossbeam::channel::bounded(1);
    let thread = executor::start("tercet-control", move || run_thread(http, given))
        .map_err(|e| format!("cannot start the control plane's threads: {e}"))?;
    Ok(ControlPlane { thread, setup })
}

async fn run_thread(http: Port, given: Receiver<Setup>) -> Option<Fatal> {
    let site = Arc::clone(&http.site);
    let answering = executor::spawn(http.serve());
    let task = executor::spawn(systemd::report_status(Arc::clone(&site)));
    let reloading = executor::spawn(reload(Arc::clone(&site.guard)));

    let ended = loop {
        match given.try_recv() {
            Ok(setup) => break run(setup, &site).await.err(),
            Err(TryRecvError::Disconnected) => break None,
            Err(TryRecvError::Empty) => executor::sleep(POLL_EVERY).await,
        }
    };

    task.cancel().await;
    reloading.cancel().await;
    answering.cancel().await;
    site.guard.audit.flush();
    ended
}

async fn reload(guard: Arc<Guard>) {
    while guard.tls().is_some() {
        executor::sleep(RELOAD_EVERY).await;
        guard.reload();
    }
}

/// Starts the control plane's threads and tasks, and handles the data threads' messages until the
/// node has resigned or failed. Then stops the data plane, and waits for the threads.
async fn run(setup: Setup, site: &Arc<Site>) -> Result<(), Fatal> {
    // A roll call contacts the peers that this node has no link to, so that a peer whose data was
    // wiped learns of its cluster.
    let tls = site.guard.tls().cloned();
    let mut roll_calls = RollCalls::start(&setup.dir, &setup.manifest, &setup.peers, tls);

    let data_plane = WeakDataPlane(setup.plane);
    let state = Rc::new(State::new(setup.facts, data_plane.clone(), setup.nodes, site));
    let file_threads = FileThreads::start(
        &setup.dir,
        setup.manifest,
        setup.segments_max,
        setup.check_every,
        &state,
    )?;

    // Give the HTTP handlers access to the running node.
    let serving = Serving {
        facts: Arc::clone(&state.facts),
        gather: start_gathering(&state),
        gateway_threads: setup.gateway_threads,
        principals_max: setup.principals_max,
    };
    site.serving.get_or_init(|| serving);
    publish_members(site, &state, &setup.on_members);

    http::spawn(await_policy(Rc::clone(&state)));
    // Timings are collected from now on, until `finish_timings` is awaited at shutdown.
    let finish_timings = timings::observe(&state);
    let data_dir = setup.dir.path().to_owned();
    http::spawn(headroom::measure(
        data_plane.clone(),
        data_dir,
        setup.division,
        Arc::clone(&site.pool),
    ));
    http::spawn(watch_files(data_plane.clone()));
    http::spawn(disk_limit::watch(Rc::clone(&state)));
    http::spawn(leaders::watch(Rc::clone(&state)));

    let mut bell = doorbell(&setup.inbox)?;
    let mut recipients = Recipients {
        state: &state,
        site,
        dir: &setup.dir,
        file_threads: &file_threads,
        roll_calls: &mut roll_calls,
        on_members: &setup.on_members,
    };
    while !state.has_ended() {
        if setup.stop.is_asked() {
            start_resigning(&state, site, &setup.stop, setup.resign_within);
        }

        while let Some(message) = setup.inbox.take() {
            recipients.dispatch(message).await;
        }

        state.leaders.borrow_mut().log_changes(state.facts.node);
        wait_for_message(&state, &mut bell).await;
    }

    // The watchdog limits the time of the shutdown, so it starts before any of the waits below.
    (setup.start_watchdog)();
    data_plane.stop();
    finish_timings.await;
    file_threads.join();

    // A deleted data directory does not stop the node, but makes its exit a failure.
    let fatal = state.fatal.take().or_else(|| data_plane.lost_files());
    fatal.map_or(Ok(()), Err)
}

/// The threads that do the control plane's blocking file I/O.
struct FileThreads {
    segment_writers: Workers<SegmentJob>,
    snapshot_writers: SnapshotWriters,
    page_workers: PageWorkers,
    /// The queue of `manifest_writer`.
    manifest_updates: Sender<Nodes>,
    manifest_writer: JoinHandle<()>,
}

impl FileThreads {
    /// Starts the threads. Each WAL has at most `segments_max` segments, and the manifest is
    /// checked for damage every `check_every`.
    fn start(
        dir: &Arc<DataDir>,
        manifest: Manifest,
        segments_max: u32,
        check_every: Duration,
        state: &State,
    ) -> Result<FileThreads, Fatal> {
        let data_plane = &state.data_plane;
        let budget = &state.write_budget;

        let segment_writers = Writers::new(dir.path(), &manifest, &state.facts, segments_max)
            .start_segments(data_plane, Arc::clone(budget), Arc::clone(&state.segments_made))
            .map_err(|e| Fatal::WalWrite(format!("cannot start the segment threads: {e}")))?;
        let (manifest_updates, manifest_writer) =
            writers::start_manifest(Arc::clone(dir), manifest, check_every, state).map_err(
                |e| Fatal::ManifestWrite(format!("cannot start its writer thread: {e}")),
            )?;
        let page_workers = PageWorkers::start(dir.path(), data_plane, budget)
            .map_err(|e| Fatal::PageWrite(format!("cannot start the page threads: {e}")))?;
        let snapshot_writers = SnapshotWriters::start(dir.path(), data_plane, Arc::clone(budget))
            .map_err(|e| {
            Fatal::SnapshotWrite(format!("cannot start its writer threads: {e}"))
        })?;

        Ok(FileThreads {
            segment_writers,
            snapshot_writers,
            page_workers,
            manifest_updates,
            manifest_writer,
        })
    }

    /// Ends the threads, and waits for them.
    fn join(self) {
        self.snapshot_writers.join();
        // The manifest's writer ends only once its sender is dropped.
        drop(self.manifest_updates);
        self.segment_writers.join();
        // The panic hook has already reported any panic.
        let _ = self.manifest_writer.join();
        self.page_workers.join();
    }
}

/// The parts of the control plane that act on the engines' messages.
struct Recipients<'a> {
    state: &'a Rc<State>,
    site: &'a Site,
    dir: &'a DataDir,
    file_threads: &'a FileThreads,
    roll_calls: &'a mut RollCalls,
    on_members: &'a dyn Fn(),
}

impl Recipients<'_> {
    /// Handles a message, or passes it to the thread that does. Waits only if the queue of the
    /// manifest's writer is full.
    async fn dispatch(&mut self, message: ToControl) {
        let Self { state, site, dir, file_threads, on_members, .. } = *self;
        let FileThreads {
            segment_writers, snapshot_writers, page_workers, manifest_updates, ..
        } = file_threads;

        match message {
            ToControl::MakeSegment { engine, slot } => {
                segment_writers.send(engine, SegmentJob::Make { slot })
            }
            ToControl::RemoveSegment { engine, slot } => {
                segment_writers.send(engine, SegmentJob::Remove { slot })
            }
            ToControl::SaveSnapshot { engine, part } => {
                snapshot_writers.send(engine, Job::Save(part))
            }
            ToControl::DropSnapshot { engine, group, index } => {
                snapshot_writers.send(engine, Job::Drop(group, index));
            }
            ToControl::ReadSnapshot { engine, read } => {
                snapshot_writers.send(engine, Job::Read(read))
            }
            ToControl::File { engine, job } => snapshot_writers.send_file_job(engine, job),
            ToControl::Page { engine, job } => page_workers.send(engine, job),
            ToControl::Note { engine, note } => {
                state.count_note(&note);
                state.log_note(engine, note);
            }
            ToControl::Audit { event, .. } => site.guard.audit.record(&event),
            ToControl::Nodes { nodes } => {
                let is_newer = state.adopt_members(&nodes);
                if is_newer {
                    publish_members(site, state, on_members);
                    self.roll_calls.on_members(state.nodes.borrow().clone());
                    send_when_room(manifest_updates, nodes).await;
                }
            }
            // A client asks which node listens at an address.
            ToControl::Reach { asker, question, .. } => state.prober.send(asker, question),
            ToControl::Relay { socket, request, .. } => site.relay(socket, request),
            // A roll call says which member another node expects here. It can reveal that this node
            // must stop, for example because it has founded a second cluster.
            ToControl::RollCall { caller, call, .. } => {
                if let Err(halt) = self.roll_calls.on_call(caller, &call) {
                    state.halt(dir, halt);
                }
            }
            ToControl::Linked(peers) => self.roll_calls.on_links(peers),
            ToControl::Report { engine } => send_status_report(state, engine),
            ToControl::Status { ticket, status } => state.queries.answer(ticket, *status),
        }
    }
}

/// Checks that the data directory still exists.
async fn watch_files(data_plane: WeakDataPlane) {
    loop {
        data_plane.has_lost_files();
        executor::sleep(CHECK_FILES_EVERY).await;
    }
}

/// Shares the cluster's membership and settings with the ports.
fn publish_members(site: &Site, state: &State, on_members: &dyn Fn()) {
    site.nodes.store(Arc::new(state.nodes.borrow().clone()));
    on_members();
}

/// Installs the first access policy for the HTTP and Redis ports, once two conditions hold:
///
/// - No engine is still waiting for the cluster's current policy. Each has received it, or has
///   given up.
/// - This thread's copy of the policy, in `state.nodes`, is at least as new as every engine's.
async fn await_policy(state: Rc<State>) {
    while state.guard.awaits_policy() {
        let engines = state.queries.ask_uncached(&state.data_plane, state.facts.engines).await;
        let known = state.nodes.borrow().policy().version;
        let is_ready = |engine: &&EngineStatus| {
            !engine.access.awaits_policy && engine.access.policy_version <= known
        };
        if engines.iter().filter(is_ready).count() == state.facts.engines as usize {
            break;
        }
        executor::sleep(POLL_EVERY).await;
    }

    state.guard.set_policy(state.nodes.borrow().policy());
}

/// Registers the mailbox's wake-up descriptor with the executor. This makes the descriptor
/// non-blocking, which is safe because it has no other reader.
fn doorbell(inbox: &Inbox<ToControl>) -> Result<Async<File>, Fatal> {
    let bell = inbox.bell().try_clone_to_owned().and_then(|bell| Async::new(File::from(bell)));
    bell.map_err(|e| Fatal::Ring(format!("cannot watch the control plane's wake-up event: {e}")))
}

/// Waits for the mailbox's next wake-up. Returns at once if a data thread has failed or the
/// shutdown is complete.
async fn wait_for_message(state: &State, bell: &mut Async<File>) {
    // Check for a failed data thread before waiting. A failure right after this check is not
    // missed: a data thread first records its failure and then signals `bell`, which ends the wait
    // below.
    if let Some((_, reason)) = state.data_plane.broken() {
        state.fatal.borrow_mut().get_or_insert(reason);
        return;
    }
    if state.shutdown.get() == Shutdown::Done {
        return;
    }

    if let Err(e) = wait_for_ring(bell).await {
        state.fail(0, Fatal::Ring(format!("waiting for a wake-up event: {e}")));
    }
}

async fn wait_for_ring(bell: &mut Async<File>) -> io::Result<()> {
    // Yield first: a read that succeeds at once does not yield, so busy engines could otherwise
    // starve the other tasks.
    futures_lite::future::yield_now().await;
    bell.read_exact(&mut [0; 8]).await
}

/// The progress of a graceful shutdown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shutdown {
    Running,
    Resigning,
    Done,
}

/// Starts the task [`resign`], unless it has been started already. The request to stop stays set,
/// so this is called repeatedly.
fn start_resigning(state: &Rc<State>, site: &Arc<Site>, stop: &Stop, transfer_timeout: Duration) {
    let before = state.shutdown.replace(Shutdown::Resigning);
    if before == Shutdown::Running {
        http::spawn(resign(Rc::clone(state), Arc::clone(site), stop.clone(), transfer_timeout));
    }
}

/// Transfers the leadership of every shard. The node stops once that is done and HTTP requests have
/// finished, or at the timeout.
async fn resign(state: Rc<State>, site: Arc<Site>, stop: Stop, transfer_timeout: Duration) {
    info!("stopping");
    systemd::notify_stopping();
    site.stop();

    // Even if the transfers finish at once, keep redirecting clients to the new leaders for a
    // while.
    let redirects_until = Instant::now() + REDIRECTS_FOR;
    let transfer = transfer_leadership(&state, redirects_until);
    let finished = executor::timeout(REDIRECTS_FOR + transfer_timeout, transfer).await;
    if finished.is_none() {
        warn!(
            "leadership transfer did not finish for every shard within {transfer_timeout:?}; stopping anyway"
        );
    }

    // Let the HTTP requests in progress finish.
    let answers_until = Instant::now() + ANSWERS_FOR;
    while site.is_answering() && Instant::now() < answers_until {
        executor::sleep(POLL_EVERY).await;
    }

    // Wake the control plane's loop, which then ends.
    state.shutdown.set(Shutdown::Done);
    stop.bell.ring();
}

/// Asks every engine to transfer the leadership of its shards. Returns once no shard waits for its
/// new leader any more, but not before `not_before`.
async fn transfer_leadership(state: &State, not_before: Instant) {
    for engine in 0..state.facts.engines {
        state.send_to_engine(engine, ToCore::Resign { engine }).await;
    }

    loop {
        // Bypass the status cache, because a cached status may predate the request above.
        let engines = state.queries.ask_uncached(&state.data_plane, state.facts.engines).await;
        let have_all_answered = engines.len() == state.facts.engines as usize;
        let mut groups = engines.iter().flat_map(|engine| &engine.groups);
        let is_transferred = have_all_answered && groups.all(|it| !it.awaits_new_leader);
        if is_transferred && Instant::now() >= not_before {
            return;
        }
        executor::sleep(POLL_EVERY).await;
    }
}

/// Sends to another thread's bounded channel, waiting asynchronously while the channel is full.
async fn send_when_room<T>(to: &Sender<T>, mut message: T) {
    use crossbeam::channel::TrySendError::{Disconnected, Full};
    loop {
        match to.try_send(message) {
            Ok(()) | Err(Disconnected(_)) => return,
            Err(Full(back)) => message = back,
        }
        executor::sleep(FULL_RETRY).await;
    }
}

/// A weak handle to the data plane. It is upgraded only for the duration of a method call, because
/// at shutdown `daemon::serve` needs sole ownership of the `DataPlane` to join the data threads.
#[derive(Clone)]
struct WeakDataPlane(Weak<DataPlane>);

impl WeakDataPlane {
    /// Returns the data plane, unless it has been dropped.
    fn upgrade(&self) -> Option<Arc<DataPlane>> {
        self.0.upgrade()
    }

    /// Sends a message to an engine's thread. Returns the message if the mailbox is full.
    fn try_send(&self, engine: u32, message: ToCore) -> Result<(), ToCore> {
        self.0.upgrade().map_or(Ok(()), |plane| plane.send(plane.thread_of(engine), message))
    }

    /// Asks every data thread for the status of its engines. A thread whose mailbox is full is
    /// skipped.
    fn ask(&self, ticket: u64) {
        let Some(plane) = self.0.upgrade() else { return };
        for thread in 0..plane.threads() {
            // Ignore a full mailbox: the caller times out on engines that do not answer.
            let _ = plane.send(thread, ToCore::Status { ticket });
        }
    }

    /// Reports a fatal error, which stops the node.
    fn fail(&self, engine: u32, reason: Fatal) {
        match self.0.upgrade() {
            Some(plane) => plane.fail(engine, reason),
            // The data plane has been dropped, so the node is already stopping. Only log the error.
            None => error!(engine, "{reason}"),
        }
    }

    /// Checks whether the data directory was deleted. A failed write does not stop the node then,
    /// because its memory may have the only copy of the data.
    fn has_lost_files(&self) -> bool {
        self.0.upgrade().is_some_and(|plane| plane.check_files())
    }

    /// Counts a failed write as done if the data directory was deleted.
    fn ignore_error_if_files_lost(&self, written: io::Result<()>) -> io::Result<()> {
        written.or_else(|error| if self.has_lost_files() { Ok(()) } else { Err(error) })
    }

    fn is_stopping(&self) -> bool {
        self.0.upgrade().is_none_or(|plane| plane.is_stopping())
    }

    fn lost_files(&self) -> Option<Fatal> {
        self.0.upgrade().and_then(|plane| plane.lost_files())
    }

    /// Counts bytes that were written to an engine's snapshots.
    fn wrote(&self, engine: u32, bytes: u64) {
        if let Some(counters) = self.counters_of(engine) {
            counters.snapshot_bytes_written.add(bytes);
        }
    }

    /// The metrics of an engine's data thread.
    fn counters_of(&self, engine: u32) -> Option<Arc<Counters>> {
        self.0.upgrade().map(|plane| Arc::clone(&plane.counters()[plane.thread_of(engine)]))
    }

    fn broken(&self) -> Option<(u32, Fatal)> {
        self.0.upgrade().and_then(|plane| plane.broken())
    }

    fn counters(&self) -> Vec<Arc<Counters>> {
        self.0.upgrade().map_or(vec![], |plane| plane.counters().to_vec())
    }

    fn stop(&self) {
        if let Some(plane) = self.0.upgrade() {
            plane.stop();
        }
    }
}

/// The state that the control plane's tasks share.
struct State {
    facts: Arc<Facts>,
    data_plane: WeakDataPlane,
    notes: Cell<NoteCounts>,
    leaders: RefCell<Leaders>,
    /// The number of WAL segments that the segment threads have created.
    segments_made: Arc<AtomicU64>,
    write_budget: Arc<WriteBudget>,
    /// The number of times that the manifest was found damaged.
    manifests_damaged: Arc<AtomicU64>,
    spans: Arc<Tally>,
    disk_advice: RefCell<Option<String>>,
    fatal: RefCell<Option<Fatal>>,
    queries: Queries,
    prober: Prober,
    /// The ailment that each engine last reported.
    ailments: RefCell<BTreeMap<u32, Option<Ailment>>>,
    /// The time of the last warning about a long round-trip time.
    round_trip_warned_at: Cell<Option<Instant>>,
    /// True if, at some time since startup, every replica placed on this node existed and had
    /// caught up. It is never reset.
    had_all_replicas: Cell<bool>,
    shutdown: Cell<Shutdown>,
    /// The latest known state of the meta shard, which includes the cluster's membership.
    nodes: RefCell<Meta>,
    guard: Arc<Guard>,
    pool: Arc<Pool>,
    redis: Arc<RedisCounters>,
}

impl State {
    fn new(facts: Facts, data_plane: WeakDataPlane, nodes: Meta, site: &Site) -> State {
        let counters = data_plane.counters();
        State {
            facts: Arc::new(facts),
            data_plane,
            notes: Cell::default(),
            leaders: RefCell::default(),
            segments_made: Arc::default(),
            write_budget: Arc::new(WriteBudget::new(move || wal_writes(&counters))),
            manifests_damaged: Arc::default(),
            spans: Arc::default(),
            disk_advice: RefCell::default(),
            fatal: RefCell::default(),
            queries: Queries::default(),
            prober: Prober::new(site.guard.tls().cloned()),
            ailments: RefCell::default(),
            round_trip_warned_at: Cell::default(),
            had_all_replicas: Cell::default(),
            shutdown: Cell::new(Shutdown::Running),
            nodes: RefCell::new(nodes),
            guard: Arc::clone(&site.guard),
            pool: Arc::clone(&site.pool),
            redis: Arc::clone(&site.redis),
        }
    }

    /// Adopts a snapshot of the meta shard's state if it is newer than the current state. Returns
    /// true if it was adopted.
    fn adopt_members(&self, snapshot: &[u8]) -> bool {
        let Ok(newer) = Meta::restore(snapshot) else { return false };
        let mut current = self.nodes.borrow_mut();
        if newer.epoch() <= current.epoch() {
            return false;
        }

        log_nodes(&current, &newer);

        // The first policy is set by `await_policy`.
        if !self.guard.awaits_policy() {
            self.guard.set_policy(newer.policy());
        }
        *current = newer;
        true
    }

    /// Stops serving at once, and records that the node must stay stopped. The server reports the
    /// reason as it exits.
    fn halt(&self, dir: &DataDir, halt: Halt) {
        self.data_plane.stop();
        if let Err(error) = dir.write_halt(Some(halt)) {
            self.fail(0, Fatal::ManifestWrite(format!("the node conflicts with another cluster and must stay stopped, but recording that failed: {error}")));
        }
        self.shutdown.set(Shutdown::Done);
    }

    /// True once the graceful shutdown is complete, or a fatal error has occurred.
    fn has_ended(&self) -> bool {
        self.shutdown.get() == Shutdown::Done || self.fatal.borrow().is_some()
    }

    /// Records a fatal error, which stops the node. Only the first one is kept.
    fn fail(&self, engine: u32, reason: Fatal) {
        error!(engine, "{reason}");
        self.fatal.borrow_mut().get_or_insert(reason);
    }

    /// Sends a message to an engine, waiting while its mailbox is full.
    async fn send_to_engine(&self, engine: u32, mut message: ToCore) {
        while let Err(back) = self.data_plane.try_send(engine, message) {
            message = back;
            executor::sleep(FULL_RETRY).await;
        }
    }

    /// Returns the number of replicas that are missing or catching up, which make a starting node
    /// unready. Once the node has had all its replicas, this records the fact and always returns 0,
    /// so that moving another replica here does not fail the readiness probe.
    fn replicas_lacking_at_startup(&self, engines: &[EngineStatus]) -> usize {
        let catching_up =
            |engine: &EngineStatus| engine.groups.iter().filter(|it| !it.has_caught_up).count();
        let lacking = engines.iter().map(|engine| engine.lacking.max(catching_up(engine))).sum();

        let have_all_answered = engines.len() == self.facts.engines as usize;
        if lacking == 0 && have_all_answered {
            self.had_all_replicas.set(true);
        }
        if self.had_all_replicas.get() { 0 } else { lacking }
    }

    /// Collects the node's state from the engines, the counters and the control plane.
    async fn gather_status(&self) -> Gathered {
        let mut engines = self.queries.ask(&self.data_plane, self.facts.engines).await;
        // Skip shards that a split is still creating: they have no leader yet, which is not an
        // outage.
        for engine in &mut engines {
            engine.groups.retain(|group| !group.is_forming);
        }

        let lacking = self.replicas_lacking_at_startup(&engines);

        let counters = self.data_plane.counters();
        let dropped_by_data_threads: u64 = counters.iter().map(|it| it.spans_dropped.get()).sum();
        let notes = NoteCounts {
            segments_made: self.segments_made.load(Ordering::Relaxed),
            background_wait_ms: self.write_budget.total_wait().as_millis() as u64,
            spans_exported: self.spans.exported(),
            spans_dropped: self.spans.dropped() + dropped_by_data_threads,
            ..self.notes.get()
        };
        let damaged_files = self.manifests_damaged.load(Ordering::Relaxed)
            + engines.iter().map(|it| it.scrub.damaged).sum::<u64>();

        let fatal = self.fatal.borrow().clone();
        let is_stopping = fatal.is_some() || self.shutdown.get() != Shutdown::Running;
        Gathered {
            disk_advice: self.disk_advice.borrow().clone(),
            pool: PoolStatus::of(&self.pool),
            damaged_files,
            lacking,
            engines,
            counters,
            notes,
            phase: if is_stopping { Phase::Stopping } else { Phase::Running },
            fatal: fatal.or_else(|| self.data_plane.lost_files()),
            nodes: self.nodes.borrow().clone(),
            security: self.guard.status(),
            redis: Arc::clone(&self.redis),
        }
    }
}

/// Sends the node's status document to `engine`, whose clients requested it. Building the document
/// waits for every engine, so it runs in a separate task. Each engine requests one document at a
/// time, so there is at most one task per engine.
fn send_status_report(state: &Rc<State>, engine: u32) {
    let state = Rc::clone(state);
    let task = async move {
        let json = Report::new(&state.facts, &state.gather_status().await).json_for_frame();
        state.send_to_engine(engine, ToCore::Report { engine, json }).await;
    };
    executor::spawn(task).detach();
}

/// Logs the cluster's nodes when the meta shard's state advances from `current` to `newer`. A
/// change of the policy or the Redis layout is not logged if it leaves the nodes as they were.
fn log_nodes(current: &Meta, newer: &Meta) {
    let has_new_policy_or_layout = newer.policy().version != current.policy().version
        || newer.resp_layout() != current.resp_layout();
    if has_new_policy_or_layout && newer.nodes().eq(current.nodes()) {
        return;
    }

    let row = |node: &Node| match node.standing {
        Standing::In => format!("{}@{}", node.node, node.address),
        Standing::Drained => format!("{}@{} (drained)", node.node, node.address),
    };
    let rows: Vec<String> = newer.nodes().map(row).collect();
    info!(epoch = newer.epoch(), "the cluster's nodes are {}", rows.join(", "));
}

/// Returns a function with which any thread can fetch the node's state, and starts the task that
/// answers those calls. The channel needs no limit, because each caller waits for its reply.
fn start_gathering(state: &Rc<State>) -> http::Gather {
    let (ask, asked) = async_channel::unbounded::<async_channel::Sender<Gathered>>();
    let state = Rc::clone(state);
    http::spawn(async move {
        while let Ok(reply) = asked.recv().await {
            let state = Rc::clone(&state);
            http::spawn(async move {
                // Give up as soon as the caller no longer waits for the reply.
                let gather = async { drop(reply.try_send(state.gather_status().await)) };
                futures_lite::future::or(reply.closed(), gather).await;
            });
        }
    });

    Box::new(move || {
        let (reply, replied) = async_channel::bounded(1);
        drop(ask.try_send(reply));
        // The `expect` cannot fail, because the channels are never closed: at shutdown, the
        // executor leaks the answering task instead of dropping it. A call made after shutdown just
        // waits until the process exits.
        Box::pin(async move { replied.recv().await.expect("the task is never dropped") })
    })
}

/// Starts the thread that waits for SIGTERM and SIGINT. The first signal requests a graceful stop,
/// and a second one exits the process with `second_code`.
///
/// # Errors
/// When the handlers or the thread can't be made.
pub fn watch_signals(stop: Stop, second_code: i32) -> io::Result<()> {
    use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
    let mut signals = signal_hook::iterator::Signals::new([SIGINT, SIGTERM, SIGHUP])?;

    let watch = move || {
        for signal in signals.forever() {
            if signal == SIGHUP {
                tracing::info!("SIGHUP is ignored: settings are read only at startup");
                continue;
            }
            if stop.is_asked() {
                error!(signal, "received a second signal; exiting immediately");
                std::process::exit(second_code);
            }
            stop.ask();
        }
    };

    std::thread::Builder::new().name("tercet-signals".into()).spawn(watch).map(drop)
}
