//! The control plane: one thread that does the node's background work and accepts HTTP connections.
//!
//! # How it works
//!
//! It is an unpinned [`executor`]. Its main task drains the mailbox that the engines fill, and then waits for the
//! doorbell. Other tasks queue snapshot writes and answer probes and the console, from the start of the process. Blocking work has
//! its own threads: one writes snapshots, one creates WAL segments (64 MiB of zeros each), one writes the manifest, two handle
//! pages of messages, and one exports spans. A graceful shutdown first transfers the leadership of every shard.
//!
//! # Invariants
//!
//! - An engine never waits for this thread. Its messages go into a bounded mailbox, and a reply that does not fit the
//!   engine's mailbox is delivered later.
//! - A failure to write a snapshot or a segment stops the node, because the engine would wait forever. So does a failure to
//!   write the manifest, because after a restart the node would look for its peers at stale addresses.

mod headroom;
mod pages;
mod queries;
mod systemd;
mod timings;
mod writers;

use crate::http::{self, Port, Serving, Site};
use crate::security::Guard;
use crate::telemetry::otlp::Tally;
use crate::telemetry::status::{Facts, Gathered, NoteCounts, Phase, Report};
use crossbeam::channel::{Receiver, Sender, TryRecvError};
use engine::cluster::{Halt, PeerAddresses};
use engine::effects::Note;
use engine::ids::NodeId;
use engine::machine::meta::{Meta, Node, Standing};
use engine::status::EngineStatus;
use futures_lite::AsyncReadExt;
use node::bootstrap::{Prober, RollCalls};
use node::data_plane::DataPlane;
use node::data_plane::counters::Counters;
use node::fatal::Fatal;
use node::io::executor::{self, Async};
use node::mailbox::{Inbox, Post, ToControl, ToCore};
use node::storage::data_dir::{DataDir, Manifest};
use pages::Pagers;
use queries::Queries;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tracing::{debug, error, info, warn};
use writers::{Job, Writers};

/// How often people are told, at most, that the way to a node is too long.
const LONG_WAY_TOLD_EVERY: Duration = Duration::from_secs(60);
/// How long a message for a core rests when the core's mailbox is full.
const FULL_REST: Duration = Duration::from_millis(1);
/// How long a node that stops stays at least, and sends clients to the new leaders.
const REDIRECTS_FOR: Duration = Duration::from_millis(100);
/// How long it stays at most for requests that HTTP has not answered yet.
const ANSWERS_FOR: Duration = Duration::from_secs(1);
/// How often it looks whether the node has started, or has handed its groups over.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The interval at which the node secret, certificates and keys are checked for changes.
const RELOAD_EVERY: Duration = Duration::from_secs(1);

const PAGE_DAMAGED: &str = "a page of messages cannot be read; fetching it from another replica. Check the disk. If every copy is missing or has a wrong checksum, its messages are removed and logged as lost (from feature level 14 on)";
const MESSAGES_LOST: &str = "are LOST and were removed: no replica can read their page. Check the disks, then push the messages again or take them from a backup";
const QUEUES_FULL: &str = "the shard's queues are near their memory limit, and the largest will refuse pushes. Consume messages, or raise --queue-memory";
const QUEUES_FILL_DISK: &str = "the shard's queues are near their disk limit, and the largest will refuse pushes. Consume messages, or raise --queue-disk";
const WAL_FULL: &str = "the WAL has no free segment, so no write is acknowledged until one is available. If this persists, use a faster disk or raise --segments-max";
const DIVERGED: &str = "a replica's state differs from that of the others; see \"A replica has diverged\" in the troubleshooting guide";
const HALTED: &str = "some partitions have stopped delivering: a circuit breaker is open, or the dead-letter limit is reached. Run `tercet queue ls` to see which";

/// Whether the node is to stop. The signals set it; the control plane obeys.
#[derive(Clone)]
pub struct Stop {
    asked: Arc<AtomicBool>,
    bell: Post<ToControl>,
}

impl Stop {
    /// Nothing is asked yet. `bell` leads to the control plane.
    pub fn new(bell: Post<ToControl>) -> Stop {
        Stop { asked: Arc::default(), bell }
    }

    /// Asks the node to stop.
    pub fn ask(&self) {
        self.asked.store(true, Ordering::Release);
        self.bell.ring();
    }

    /// The flag itself.
    pub fn flag(&self) -> &AtomicBool {
        &self.asked
    }

    fn is_asked(&self) -> bool {
        self.asked.load(Ordering::Acquire)
    }
}

/// What the control plane is made of.
pub struct Setup {
    /// Where the engines' messages come out.
    pub inbox: Inbox<ToControl>,

    /// What does not change.
    pub facts: Facts,
    /// The data plane. Whoever owns it can join it once the control plane has ended.
    pub plane: Weak<DataPlane>,
    /// The data directory.
    pub dir: Arc<DataDir>,
    /// Its manifest.
    pub manifest: Manifest,
    /// How many segments a journal may have.
    pub segments_max: u32,
    /// The cluster's nodes as they are known at the start.
    pub nodes: Meta,
    /// The configured peers.
    pub peers: PeerAddresses,
    /// Whether the node is to stop.
    pub stop: Stop,
    /// How long a stop waits for groups to be handed over.
    pub resign_within: Duration,
    /// The maximum number of gateway threads.
    pub gateway_threads: usize,
    /// The maximum number of principals for which one thread keeps a gateway.
    pub principals_max: usize,
}

/// The running control plane.
pub struct ControlPlane {
    thread: JoinHandle<Option<Fatal>>,
    setup: Sender<Setup>,
}

impl ControlPlane {
    /// Serves a data plane until the node is to stop: on request (`None`), or because it can't go on. The data plane
    /// has then been asked to end.
    ///
    /// # Errors
    /// When the control plane's thread panicked.
    pub fn run(self, setup: Setup) -> Result<Option<Fatal>, String> {
        // If its thread is gone, joining it says why.
        let _ = self.setup.send(setup);
        self.thread.join().map_err(|_| "the control plane's thread panicked".into())
    }
}

/// Starts the control plane. Until it is given a data plane it only answers HTTP.
///
/// # Errors
/// When there is no thread for it.
pub fn start(http: Port) -> Result<ControlPlane, String> {
    let (setup, given) = crossbeam::channel::bounded(1);
    let thread = executor::start("tercet-control", move || attend(http, given))
        .map_err(|e| format!("cannot start the control plane's threads: {e}"))?;
    Ok(ControlPlane { thread, setup })
}

async fn attend(http: Port, given: Receiver<Setup>) -> Option<Fatal> {
    let site = Arc::clone(&http.site);
    let answering = executor::spawn(http.serve());
    let telling = executor::spawn(systemd::keep_told(Arc::clone(&site)));
    let reloading = executor::spawn(reload(Arc::clone(&site.guard)));
    let ended = loop {
        match given.try_recv() {
            Ok(setup) => break run(setup, &site).await.err(),
            Err(TryRecvError::Disconnected) => break None,
            Err(TryRecvError::Empty) => executor::sleep(LOOK_EVERY).await,
        }
    };
    telling.cancel().await;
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

async fn run(setup: Setup, site: &Arc<Site>) -> Result<(), Fatal> {
    let tls = site.guard.tls().cloned();
    let mut roll = RollCalls::start(&setup.dir, &setup.manifest, &setup.peers, tls);
    let Setup { inbox, facts, plane, dir, manifest, segments_max, nodes, stop, .. } = setup;
    let Setup { resign_within, gateway_threads, principals_max, .. } = setup;
    let (node, cores) = (facts.node, Cores(plane));
    let state = Rc::new(State::new(facts, cores.clone(), nodes, Arc::clone(&site.guard)));
    let Manifest { writer, segment_bytes, .. } = manifest;
    let writers = Writers { data_dir: dir.path().to_owned(), writer, segment_bytes, segments_max };
    let (segments, maker) = writers
        .start_segments(cores.clone())
        .map_err(|e| Fatal::JournalWrite(format!("cannot start the segment thread: {e}")))?;
    let (manifests, keeper) = writers::start_manifest(Arc::clone(&dir), manifest, cores.clone())
        .map_err(|e| Fatal::ManifestWrite(format!("cannot start its writer thread: {e}")))?;
    let pagers = Pagers::start(&writers.data_dir, &cores)
        .map_err(|e| Fatal::PageWrite(format!("cannot start the page threads: {e}")))?;
    let (jobs, snapshots) = writers.start_snapshots(Rc::clone(&state));
    let (facts, gather) = (Arc::clone(&state.facts), gather(&state));
    site.serving.get_or_init(|| Serving { facts, gather, gateway_threads, principals_max });
    http::spawn(await_policy(Rc::clone(&state)));
    let observer = timings::observe(&state);
    http::spawn(headroom::measure(cores.clone(), dir.path().to_owned()));

    let mut bell = doorbell(&inbox)?;
    let mut leaders = Leaders::default();
    while state.leave.get() != Leave::Done && state.fatal.borrow().is_none() {
        if stop.is_asked() && state.leave.replace(Leave::Resigning) == Leave::Stays {
            http::spawn(resign(Rc::clone(&state), Arc::clone(site), stop.clone(), resign_within));
        }
        while let Some(message) = inbox.take() {
            match message {
                ToControl::MakeSegment { engine, slot } => deliver(&segments, (engine, slot)).await,
                ToControl::SaveSnapshot { engine, part } => {
                    // Full: wait, and let the engines' messages wait with us.
                    let _ = jobs.send(Job::Save { engine, part }).await;
                }
                ToControl::DropSnapshot { engine, group, index } => {
                    let _ = jobs.send(Job::Drop { engine, group, index }).await;
                }
                ToControl::Page { engine, job } => pagers.send(engine, job),
                ToControl::Note { engine, note } => state.tell(engine, note, &mut leaders),
                ToControl::Audit { event, .. } => site.guard.audit.record(&event),
                ToControl::Nodes { nodes } => {
                    if state.learn(&nodes) {
                        roll.on_members(state.nodes.borrow().clone());
                        deliver(&manifests, nodes).await;
                    }
                }
                ToControl::Reach { asker, question, .. } => state.prober.send(asker, question),
                ToControl::RollCall { caller, call, .. } => {
                    roll.on_call(caller, &call).unwrap_or_else(|it| state.halt(&dir, it))
                }
                ToControl::Linked(peers) => roll.on_links(peers),
                ToControl::Report { engine } => report(&state, engine),
                ToControl::Status { ticket, status } => state.queries.answer(ticket, status),
            }
        }
        tell_leaders(node, &mut leaders);
        wait_for_mail(&state, &mut bell).await;
    }

    cores.stop();
    observer.await;
    snapshots.cancel().await;
    drop((segments, manifests));
    // They end after the file that they are at; their panics have been told.
    let _ = maker.join();
    let _ = keeper.join();
    pagers.join();
    state.fatal.take().map_or(Ok(()), Err)
}

/// Gives the HTTP and Redis ports their first policy, once the engines have the current one or have stopped waiting for it.
async fn await_policy(state: Rc<State>) {
    while state.guard.awaits_policy() {
        let engines = state.queries.ask_anew(&state.cores, state.facts.engines).await;
        let known = state.nodes.borrow().policy().version;
        let is_ready =
            |it: &&EngineStatus| !it.access.awaits_policy && it.access.policy_version <= known;
        if engines.iter().filter(is_ready).count() == state.facts.engines as usize {
            break;
        }
        executor::sleep(LOOK_EVERY).await;
    }
    state.guard.set_policy(state.nodes.borrow().policy());
}

/// Registers the doorbell with the executor. That makes it non-blocking, which is safe because it has no other reader.
fn doorbell(inbox: &Inbox<ToControl>) -> Result<Async<File>, Fatal> {
    let bell = inbox.bell().try_clone_to_owned().and_then(|bell| Async::new(File::from(bell)));
    bell.map_err(|e| Fatal::Ring(format!("cannot watch the control plane's wake-up event: {e}")))
}

/// Waits for the next message, unless the node is to end.
async fn wait_for_mail(state: &State, bell: &mut Async<File>) {
    // A data thread records its failure before it rings, so either this check or the wait sees it.
    if let Some((_, reason)) = state.cores.broken() {
        state.fatal.borrow_mut().get_or_insert(reason);
    } else if state.leave.get() != Leave::Done
        && let Err(e) = wait_for_ring(bell).await
    {
        state.fail(0, Fatal::Ring(format!("waiting for a wake-up event: {e}")));
    }
}

async fn wait_for_ring(bell: &mut Async<File>) -> io::Result<()> {
    // A read that succeeds at once does not yield, so busy engines could otherwise starve the other tasks.
    futures_lite::future::yield_now().await;
    bell.read_exact(&mut [0; 8]).await
}

/// How far a stop has come that was asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leave {
    Stays,
    Resigning,
    Done,
}

/// Has every group handed over. The node stops once others lead them and HTTP has answered, or the time is over.
async fn resign(state: Rc<State>, site: Arc<Site>, stop: Stop, within: Duration) {
    info!("stopping");
    systemd::tell_stopping();
    site.stop();
    let stays_until = Instant::now() + REDIRECTS_FOR;
    let handed_over = async {
        for engine in 0..state.facts.engines {
            state.tell_engine(engine, ToCore::Resign { engine }).await;
        }
        loop {
            // What was gathered before says nothing.
            let engines = state.queries.ask_anew(&state.cores, state.facts.engines).await;
            let is_done = |engine: &&EngineStatus| !engine.groups.iter().any(|it| it.awaits_heir);
            if engines.iter().filter(is_done).count() == state.facts.engines as usize
                && Instant::now() >= stays_until
            {
                return;
            }
            executor::sleep(LOOK_EVERY).await;
        }
    };
    if executor::timeout(REDIRECTS_FOR + within, handed_over).await.is_none() {
        warn!(
            "leadership transfer did not finish for every shard within {within:?}; stopping anyway"
        );
    }
    let answers_until = Instant::now() + ANSWERS_FOR;
    while site.is_answering() && Instant::now() < answers_until {
        executor::sleep(LOOK_EVERY).await;
    }
    state.leave.set(Leave::Done);
    stop.bell.ring();
}

/// Groups with their terms, "group@term", by their new leader.
type Leaders = BTreeMap<Option<NodeId>, Vec<String>>;

/// Logs who leads what since the last time, a line for each leader: an election moves many groups.
fn tell_leaders(me: NodeId, leaders: &mut Leaders) {
    while let Some((leader, groups)) = leaders.pop_first() {
        let groups = groups.join(" ");
        match leader {
            Some(leader) if leader == me => info!(groups, "this node leads"),
            Some(leader) => info!(groups, "node {leader} leads"),
            None => debug!(groups, "no leader is known"),
        }
    }
}

/// Sends to a bounded channel of another thread without blocking this one.
async fn deliver<T>(to: &Sender<T>, mut message: T) {
    use crossbeam::channel::TrySendError::{Disconnected, Full};
    loop {
        match to.try_send(message) {
            Ok(()) | Err(Disconnected(_)) => return,
            Err(Full(back)) => message = back,
        }
        executor::sleep(FULL_REST).await;
    }
}

/// The way to the data plane, for as long as there is one. It is held only within a call, so that
/// its owner can join it.
#[derive(Clone)]
struct Cores(Weak<DataPlane>);

impl Cores {
    /// Tells the thread of an engine something, or gives it back when its mailbox is full.
    fn tell(&self, engine: u32, message: ToCore) -> Result<(), ToCore> {
        self.0.upgrade().map_or(Ok(()), |plane| plane.send(plane.thread_of(engine), message))
    }

    /// Asks every thread for its engines' state. One whose mailbox is full does not answer.
    fn ask(&self, ticket: u64) {
        let Some(plane) = self.0.upgrade() else { return };
        for thread in 0..plane.threads() {
            // The answer says how many engines are missing.
            let _ = plane.send(thread, ToCore::Status { ticket });
        }
    }

    /// The node can't go on.
    fn fail(&self, engine: u32, reason: Fatal) {
        match self.0.upgrade() {
            Some(plane) => plane.fail(engine, reason),
            // It is ending already: nobody waits for this.
            None => error!(engine, "{reason}"),
        }
    }

    /// So many bytes of an engine's snapshots were written.
    fn wrote(&self, engine: u32, bytes: u64) {
        if let Some(plane) = self.0.upgrade() {
            plane.counters()[plane.thread_of(engine)].snapshot_bytes_written.add(bytes);
        }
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

/// What the tasks of the control plane share.
struct State {
    facts: Arc<Facts>,
    cores: Cores,
    notes: Cell<NoteCounts>,
    spans: Arc<Tally>,
    fatal: RefCell<Option<Fatal>>,
    queries: Queries,
    prober: Prober,
    /// When people were told that the way to a node is too long.
    long_way_told: Cell<Option<Instant>>,
    /// Whether all groups that are to be here were here once.
    was_whole: Cell<bool>,
    leave: Cell<Leave>,
    /// The cluster's nodes.
    nodes: RefCell<Meta>,
    guard: Arc<Guard>,
}

impl State {
    fn new(facts: Facts, cores: Cores, nodes: Meta, guard: Arc<Guard>) -> State {
        State {
            facts: Arc::new(facts),
            cores,
            notes: Cell::default(),
            spans: Arc::default(),
            fatal: RefCell::default(),
            queries: Queries::default(),
            prober: Prober::new(guard.tls().cloned()),
            long_way_told: Cell::default(),
            was_whole: Cell::default(),
            leave: Cell::new(Leave::Stays),
            nodes: RefCell::new(nodes),
            guard,
        }
    }

    /// Somebody learned who the nodes are. Says whether that is news here.
    fn learn(&self, nodes: &[u8]) -> bool {
        let Ok(newer) = Meta::restore(nodes) else { return false };
        let mut nodes = self.nodes.borrow_mut();
        if newer.epoch() <= nodes.epoch() {
            return false;
        }
        let row = |node: &Node| match node.standing {
            Standing::In => format!("{}@{}", node.node, node.address),
            Standing::Drained => format!("{}@{} (drained)", node.node, node.address),
        };
        let rows: Vec<String> = newer.nodes().map(row).collect();
        if newer.policy().version == nodes.policy().version || !newer.nodes().eq(nodes.nodes()) {
            info!(epoch = newer.epoch(), "the cluster's nodes are {}", rows.join(", "));
        }
        if !self.guard.awaits_policy() {
            self.guard.set_policy(newer.policy());
        }
        *nodes = newer;
        true
    }

    /// Stops serving at once, and records that the node must stay stopped. The server reports the reason as it exits.
    fn halt(&self, dir: &DataDir, halt: Halt) {
        self.cores.stop();
        if let Err(error) = dir.write_halt(Some(halt)) {
            self.fail(0, Fatal::ManifestWrite(format!("the node conflicts with another cluster and must stay stopped, but recording that failed: {error}")));
        }
        self.leave.set(Leave::Done);
    }

    /// The node can't go on. The first reason counts.
    fn fail(&self, engine: u32, reason: Fatal) {
        error!(engine, "{reason}");
        self.fatal.borrow_mut().get_or_insert(reason);
    }

    /// Tells a thread something, once its mailbox has room.
    async fn tell_engine(&self, engine: u32, mut message: ToCore) {
        while let Err(back) = self.cores.tell(engine, message) {
            message = back;
            executor::sleep(FULL_REST).await;
        }
    }

    /// Counts and logs what an engine found worth telling.
    fn tell(&self, engine: u32, note: Note, leaders: &mut Leaders) {
        let mut counts = self.notes.get();
        match note {
            Note::Leader { group, term, leader } => {
                counts.leader_changes += 1;
                leaders.entry(leader).or_default().push(format!("{group}@{term}"));
            }
            Note::Campaign { group, term } => {
                counts.campaigns += 1;
                debug!(%group, %term, engine, "campaigning");
            }
            Note::SnapshotMade { group, index, bytes } => {
                counts.snapshots_made += 1;
                info!(%group, %index, bytes, engine, "created a snapshot");
            }
            Note::SnapshotInstalled { group, index, bytes } => {
                counts.snapshots_installed += 1;
                info!(%group, %index, bytes, engine, "installed the leader's snapshot");
            }
            Note::StateDiffers { group, node, index } => {
                error!(%group, %node, %index, "{DIVERGED}");
            }
            Note::SnapshotSent { group, to } => {
                counts.snapshots_sent += 1;
                info!(%group, %to, engine, "sending a snapshot to a lagging follower");
            }
            Note::BackupMade { group, index, bytes } => {
                counts.snapshots_backed_up += 1;
                info!(%group, %index, bytes, engine, "created a snapshot for a backup");
            }
            Note::Outage { group, lasted } => {
                info!(%group, "the shard was down; counting an outage of {lasted:.1?} toward TTLs and delays");
            }
            Note::SessionsExpired { group, sessions } => {
                counts.sessions_expired += sessions;
                debug!(%group, sessions, engine, "sessions expired");
            }
            Note::Members { group, index } => {
                info!(%group, %index, engine, "applied a membership change");
            }
            Note::ChangeAnswered { group, change, answer } => match answer {
                Ok(index) => info!(%group, ?change, %index, engine, "proposed a membership change"),
                Err(why) => info!(%group, ?change, %why, engine, "refused a membership change"),
            },
            Note::ClockDrift { node, ppm } => {
                warn!(%node, ppm, engine, "a peer's clock runs at a different rate, so reads are confirmed by a majority for at least 1 minute. Check the clocks of both hosts")
            }
            Note::LongWay { node, round_trip, timeout_min } => {
                self.tell_long_way(node, round_trip, timeout_min);
            }
            Note::ReplicaMade { group } => info!(%group, engine, "created a replica on this node"),
            Note::ReplicaRemoved { group } => {
                info!(%group, engine, "removed a replica from this node")
            }
            Note::PageDamaged { group, page } => error!(%group, page, engine, "{PAGE_DAMAGED}"),
            Note::MessagesLost { group, page, messages } => {
                error!(%group, page, engine, "{messages} {MESSAGES_LOST}");
            }
            Note::QueuesFull { group, bytes } => warn!(%group, bytes, "{QUEUES_FULL}"),
            Note::QueuesFillDisk { group, bytes } => warn!(%group, bytes, "{QUEUES_FILL_DISK}"),
            Note::QueuesHalted { group, partitions } => warn!(%group, partitions, "{HALTED}"),
            Note::JournalFull { segments } => {
                counts.journal_full += 1;
                warn!(segments, engine, "{WAL_FULL}");
            }
        }
        self.notes.set(counts);
    }

    /// Engines and their twins find the same: it is told once.
    fn tell_long_way(&self, node: NodeId, round_trip: Duration, timeout_min: Duration) {
        let told = self.long_way_told.get();
        if told.is_some_and(|at: Instant| at.elapsed() < LONG_WAY_TOLD_EVERY) {
            return;
        }
        self.long_way_told.set(Some(Instant::now()));
        let ms = |d: Duration| d.as_millis();
        // As many as were seen to be enough.
        let min = ms(round_trip * 10).div_ceil(100) * 100;
        let max = 2 * min;
        warn!(
            "the round-trip time to node {node} is {} ms, too long for --election-timeout-min-ms {}: followers time out on healthy leaders and start needless elections. Start every node with --election-timeout-min-ms {min} --election-timeout-max-ms {max}",
            ms(round_trip),
            ms(timeout_min)
        );
    }

    async fn gathered(&self) -> Gathered {
        let mut engines = self.queries.ask(&self.cores, self.facts.engines).await;
        // A child replica that its parent still feeds is no shard yet, so its lack of a leader is no outage.
        engines.iter_mut().for_each(|engine| engine.groups.retain(|group| !group.is_forming));
        let fatal = self.fatal.borrow().clone();
        let behind =
            |engine: &EngineStatus| engine.groups.iter().filter(|it| !it.has_caught_up).count();
        let lacking = engines.iter().map(|engine| engine.lacking.max(behind(engine))).sum();
        if lacking == 0 && engines.len() == self.facts.engines as usize {
            self.was_whole.set(true);
        }
        let counters = self.cores.counters();
        let at_cores: u64 = counters.iter().map(|it| it.spans_dropped.get()).sum();
        let (spans_exported, spans_dropped) =
            (self.spans.exported(), self.spans.dropped() + at_cores);
        Gathered {
            // A group that moves here later makes nobody unready.
            lacking: if self.was_whole.get() { 0 } else { lacking },
            engines,
            counters,
            notes: NoteCounts { spans_exported, spans_dropped, ..self.notes.get() },
            phase: if fatal.is_some() || self.leave.get() != Leave::Stays {
                Phase::Stopping
            } else {
                Phase::Running
            },
            fatal,
            nodes: self.nodes.borrow().clone(),
            security: self.guard.status(),
        }
    }
}

/// Tells an engine's clients the node's state, which takes a question to every engine: beside the rest.
/// An engine asks once at a time, so there are no more such tasks than engines.
fn report(state: &Rc<State>, engine: u32) {
    let state = Rc::clone(state);
    let telling = async move {
        let json = Report::new(&state.facts, &state.gathered().await).json_for_frame();
        state.tell_engine(engine, ToCore::Report { engine, json }).await;
    };
    executor::spawn(telling).detach();
}

/// Starts the task that gathers the node's state for any thread. Each caller awaits its reply, which bounds the queue.
fn gather(state: &Rc<State>) -> http::Gather {
    let (ask, asked) = async_channel::unbounded::<async_channel::Sender<Gathered>>();
    let state = Rc::clone(state);
    http::spawn(async move {
        while let Ok(reply) = asked.recv().await {
            let state = Rc::clone(&state);
            http::spawn(async move {
                let gather = async { drop(reply.try_send(state.gathered().await)) };
                futures_lite::future::or(reply.closed(), gather).await;
            });
        }
    });
    Box::new(move || {
        let (reply, replied) = async_channel::bounded(1);
        drop(ask.try_send(reply));
        // An executor that ends leaks its tasks, so a question that comes too late waits until the process exits.
        Box::pin(async move { replied.recv().await.expect("the task is never dropped") })
    })
}

/// Starts the thread that waits for SIGTERM and SIGINT: the first asks to stop, a second one ends the
/// process with `second_code`.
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
