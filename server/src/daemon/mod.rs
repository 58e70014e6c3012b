//! The server: takes the configuration, checks the machine, takes the data directory, waits for its
//! cluster's birth, and runs until it is told to stop or can't go on.

mod health;
mod manual;

use crate::config::{
    Arguments, CACHE_BYTES_DEFAULT, Command, Config, ConfigError, Pin, REPLICATION, Wal,
};
use crate::control::{self, ControlPlane, Setup, Stop};
use crate::http::Port;
use crate::manifest::CODEC;
use crate::restore::recover;
use crate::restore::recover::RecoverError;
use crate::restore::{Backup, RestoreError};
use crate::telemetry::logs;
use crate::telemetry::status::Facts;
use crate::{console, descriptors, gateway};
use engine::cluster::Origin;
use engine::engine::EngineConfig;
use engine::ids::{ClusterId, GroupId, Index};
use engine::level::Kinds;
use engine::shard::balance::BALANCE_AFTER;
use node::bootstrap;
use node::bootstrap::{BirthError, Newborn};
use node::data_plane;
use node::data_plane::repair::Repair;
use node::data_plane::{DataPlane, Plan, StartError};
use node::fatal::Fatal;
use node::host::{allocator, environment};
use node::io::ring::RingError;
use node::mailbox::{CONTROL_MAILBOX_MAX, Inbox, Post, ToControl, mailbox};
use node::net::Seats;
use node::startup::Startup;
use node::storage::data_dir::{DataDir, DirError, Manifest, new_incarnation};
use node::storage::snapshots;
use node::storage::wal::{Writer, segments, trial};
use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tracing::{error, info, warn};

/// How long the data plane may take to end, once it was asked to.
const STOP_WITHIN: Duration = Duration::from_secs(10);
/// How long an address that is in use is tried.
const BIND_WITHIN: Duration = Duration::from_secs(2);
/// How often.
const BIND_AGAIN: Duration = Duration::from_millis(20);
/// What a second signal ends with.
const EXIT_SECOND_SIGNAL: i32 = 130;
/// Why a journal's writer was taken that the configuration names.
const CONFIGURED: &str = "configured";
/// What a node ends with whose disk is full: ENOSPC's own number.
const EXIT_DISK_FULL: u8 = 28;
/// What a node that does not stop in time ends with.
const EXIT_NOT_STOPPED: i32 = 75;

/// Why the server ends other than in order.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Machine(#[from] RingError),
    #[error(transparent)]
    Files(#[from] descriptors::TooFewFiles),
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error(
        "E130 {what} cannot listen on {address}: {why}. Stop the process that uses the address, or change --{flag}"
    )]
    Bind { what: &'static str, flag: &'static str, address: SocketAddr, why: io::Error },
    #[error(transparent)]
    Birth(BirthError),
    #[error(transparent)]
    Start(StartError),
    #[error("E132 {0}. Check the limits on processes and open files")]
    System(String),
    #[error(transparent)]
    Fatal(Fatal),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    Unready(#[from] health::Unready),
    #[error(transparent)]
    Unwritten(#[from] manual::Unwritten),
}

impl Failure {
    fn exit_code(&self) -> u8 {
        match self {
            Failure::Bind { .. } | Failure::Birth(BirthError::Listen(_)) => 69,
            Failure::Machine(_) | Failure::Files(_) | Failure::System(_) => 71,
            Failure::Start(StartError::Ring(_) | StartError::Executor(_)) => 71,
            Failure::Start(StartError::Io { error, .. }) if is_disk_full(error) => EXIT_DISK_FULL,
            Failure::Restore(RestoreError::Write { why, .. }) if is_disk_full(why) => {
                EXIT_DISK_FULL
            }
            Failure::Restore(RestoreError::Damaged { .. } | RestoreError::OtherVersion { .. }) => {
                65
            }
            Failure::Restore(RestoreError::Unreadable { .. }) => 66,
            Failure::Restore(RestoreError::Dir(_)) => 73,
            Failure::Restore(RestoreError::Write { .. }) => 74,
            Failure::Recover(RecoverError::Io { why, .. }) if is_disk_full(why) => EXIT_DISK_FULL,
            Failure::Recover(RecoverError::Io { .. }) => 74,
            Failure::Recover(RecoverError::With(RestoreError::Unreadable { .. })) => 66,
            Failure::Recover(RecoverError::With(_) | RecoverError::OtherCluster { .. }) => 65,
            Failure::Recover(_) => 73,
            Failure::Dir(_) | Failure::Birth(_) | Failure::Start(_) => 73,
            Failure::Fatal(Fatal::DiskFull(_)) => EXIT_DISK_FULL,
            Failure::Fatal(_) => 74,
            Failure::Config(_) => 78,
            Failure::Unready(_) | Failure::Unwritten(_) => 1,
        }
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Runs `tercetd` with the arguments and the environment of this process, and returns its exit code.
pub fn main() -> ExitCode {
    let started = Instant::now();
    abort_on_panic();
    let arguments = Arguments::of_process();
    match run(&arguments, started) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // The one line that must be seen, whatever is logged and however.
            logs::last_line(&format!("tercetd: {failure}"));
            ExitCode::from(failure.exit_code())
        }
    }
}

/// A panic of any thread ends the process, in builds that unwind too: no shard dies alone in a node that goes on.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        logs::abort_after(|| report(panic));
    }));
}

fn run(arguments: &Arguments, started: Instant) -> Result<(), Failure> {
    match &arguments.command {
        Some(Command::Completions { shell }) => return Ok(manual::completions(*shell)?),
        Some(Command::Man { dir }) => return Ok(manual::pages(dir)?),
        _ => {}
    }
    let config = Config::load(arguments)?;
    if arguments.check_ready {
        return Ok(health::check(config.http)?);
    }
    if arguments.check_config {
        return Ok(manual::settings(&config)?);
    }
    logs::start(&config);
    environment::check()?;
    allocator::start().map_err(|e| Failure::System(format!("cannot start a thread: {e}")))?;
    if let Some(Command::Restore(arguments)) = &arguments.command {
        return restore(&config, &arguments.file);
    }
    if let Some(Command::Recover(arguments)) = &arguments.command {
        let make = |manifest: &Manifest| make_config(&config, manifest);
        return Ok(recover::recover(&config.data_dir, arguments, make, &mut |text| {
            // A report that nobody reads must not abort the recovery.
            let _unread = io::Write::write_all(&mut io::stdout(), text.as_bytes());
        })?);
    }
    match join(config, started)? {
        Some(node) => serve(node),
        None => {
            info!("stopped before the node joined a cluster");
            Ok(())
        }
    }
}

/// A node that belongs to a cluster and does not serve yet.
struct Node {
    config: Config,
    started: Instant,
    /// Locked as long as the node runs.
    dir: Arc<DataDir>,
    manifest: Manifest,
    listener: TcpListener,
    control: ControlPlane,
    http: SocketAddr,
    bound: SocketAddr,
    advertised: String,
    post: Post<ToControl>,
    inbox: Inbox<ToControl>,
    stop: Stop,
}

/// Takes the data directory and the addresses, and waits until the node belongs to a cluster; `None`
/// when it is told to stop before.
fn join(config: Config, started: Instant) -> Result<Option<Node>, Failure> {
    let dir = Arc::new(DataDir::take(&config.data_dir, CODEC)?);
    let manifest = match dir.read(config.node)? {
        Some(manifest) if manifest.is_born() => manifest,
        Some(manifest) => adjust(&dir, &config, manifest)?,
        None => make(&dir, &config)?,
    };
    tell_what_is_kept(&config, &manifest);
    let listener = bind("the data plane", "listen", config.listen)?;
    let (asked, startup) = (bind("HTTP", "http", config.http)?, Startup::default());
    let http = asked.local_addr().unwrap_or(config.http);
    startup.say("it is contacting its peers to find its cluster");
    let origins = config.cors_origins.clone().unwrap_or_default();
    let settings = console::Configured::of(&config);
    let port = Port {
        listener: asked,
        connections: http_connections(&config) as usize,
        front: Box::new(move |site| gateway::front(site, &origins, settings)),
    };
    let control = control::start(port, startup.clone()).map_err(Failure::System)?;
    let (post, inbox) = mailbox(CONTROL_MAILBOX_MAX)
        .map_err(|e| Failure::System(format!("cannot create the control plane's mailbox: {e}")))?;
    let stop = Stop::new(post.clone());
    control::watch_signals(stop.clone(), EXIT_SECOND_SIGNAL)
        .map_err(|e| Failure::System(format!("cannot install the signal handlers: {e}")))?;
    let bound = listener.local_addr().map_err(|e| Failure::Birth(BirthError::Listen(e)))?;
    let advertised = config.advertised(bound);
    tell_if_moved(&manifest, &advertised);
    let founder = Newborn {
        listener: &listener,
        dir: Arc::clone(&dir),
        manifest,
        peers: config.peers.addresses(),
        advertised: advertised.clone(),
        cache_bytes_asked: config.cache_bytes_max,
        engines_asked: config.engines_asked,
        level_max: config.level_max,
        stop: stop.flag(),
        startup: startup.clone(),
    };
    let manifest = match bootstrap::join_cluster(founder) {
        Err(BirthError::Stopped) => return Ok(None),
        joined => joined.map_err(Failure::Birth)?,
    };
    startup.say("it reads its journals and snapshots");
    Ok(Some(Node {
        config,
        started,
        dir,
        manifest,
        listener,
        control,
        http,
        bound,
        advertised,
        post,
        inbox,
        stop,
    }))
}

fn http_connections(config: &Config) -> u32 {
    config.http_connections.unwrap_or(descriptors::http_connections(descriptors::files_max()))
}

/// Starts both planes and waits until the node is to stop, or can't go on.
fn serve(mut node: Node) -> Result<(), Failure> {
    keep_durable(&mut node.manifest, node.dir.path());
    let threads = node.config.cores.min(node.manifest.engines);
    if threads < node.config.cores {
        info!("using {threads} threads, one per engine, though --cores is {}", node.config.cores);
    }
    let cpus = place(&node.config.pin, threads);
    let mut facts = facts(&node, threads, cpus.clone());
    let named = Named::default();
    let data_dir = node.dir.path().to_owned();
    let engine_dirs: Vec<_> =
        (0..node.manifest.engines).map(|e| segments::engine_dir(&data_dir, e)).collect();
    for engine_dir in &engine_dirs {
        snapshots::prepare(engine_dir).map_err(|e| snapshots_failed(engine_dir, &e))?;
    }
    let make_config = make_config(&node.config, &node.manifest);
    let nodes = make_config(0).known_nodes();
    let Manifest { writer, segment_bytes, .. } = node.manifest;
    let seats = seats(&node.config, &node.manifest, threads, nodes.nodes().count())?;
    let repair = Arc::new(Repair::new(Arc::clone(&node.dir), node.manifest));
    let plan = Plan {
        listener: node.listener,
        data_dir: data_dir.clone(),
        engines: facts.engines,
        threads,
        cpus,
        writer,
        segment_bytes,
        make_config,
        peers: node.config.peers.addresses().into_iter().collect(),
        to_control: node.post.clone(),
        seats,
        load_snapshot: load_snapshot(&data_dir, Arc::clone(&named)),
        repair: Some(Arc::clone(&repair)),
    };
    let plane = Arc::new(data_plane::start(plan).map_err(Failure::Start)?);
    for (engine, engine_dir) in (0..).zip(&engine_dirs) {
        let named = named.lock().expect("nobody panics while holding it");
        let of_engine = named.iter().filter(|(e, _, _)| *e == engine);
        let of_engine = of_engine.map(|(_, group, index)| (*group, *index)).collect();
        snapshots::keep_only(engine_dir, &of_engine)
            .map_err(|e| snapshots_failed(engine_dir, &e))?;
    }
    let manifest = repair.manifest();
    facts.renewed = manifest.renewed.clone();
    facts.startup = node.started.elapsed();
    tell_ready(&facts);
    let ended = node.control.run(Setup {
        inbox: node.inbox,
        facts,
        plane: Arc::downgrade(&plane),
        dir: Arc::clone(&node.dir),
        manifest: manifest.clone(),
        segments_max: node.config.segments_max,
        nodes,
        peers: node.config.peers.addresses(),
        stop: node.stop,
        // One for the hand-over, and one for an election if that fails.
        resign_within: (2 * node.config.election_timeout_max).min(STOP_WITHIN / 2),
    });
    plane.stop();
    finish(ended, plane)?;
    if let Some(halt) = node.dir.halt()? {
        return Err(node.dir.explain_halt(halt, &manifest).into());
    }
    info!("stopped");
    Ok(())
}

/// Makes a data directory from a backup.
fn restore(config: &Config, file: &Path) -> Result<(), Failure> {
    let backup = Backup::open(file)?;
    let kept = backup.head().cache_bytes_max;
    if let Some(asked) = config.cache_bytes_max.filter(|asked| *asked != kept) {
        let path = config.data_dir.clone();
        return Err(Failure::Dir(DirError::OtherCacheSize { path, kept, asked }));
    }
    let (engines, shards) = (config.engines, backup.head().shards);
    if engines > shards {
        return Err(Failure::Config(ConfigError::Invalid(format!(
            "--engines is {engines}, but the backup has {shards} shards, and each engine needs at least one. Use --engines {shards} or fewer"
        ))));
    }
    let address = config.advertised(config.listen);
    if address.ends_with(":0") {
        return Err(Failure::Config(ConfigError::Invalid(format!(
            "the restored node would advertise {address}, but port 0 is not reachable. Pass the --listen or --advertise address that the node will run with"
        ))));
    }
    let dir = DataDir::take(&config.data_dir, CODEC)?;
    dir.begin_restore()?;
    dir.write_origin(Origin::Restored { from: ClusterId(backup.head().cluster) })?;
    backup.restore(&dir, blank(&dir, config)?, address.clone())?;
    let node = config.node;
    warn!(
        "once you add nodes to this cluster, start this node with --peers {node}={address},ID=HOST:PORT,... listing them. Without --peers it would try to bootstrap a second cluster after losing its disk"
    );
    Ok(())
}

/// Makes the manifest of a node that has none: nobody's yet, but with an incarnation of its own.
fn make(dir: &DataDir, config: &Config) -> Result<Manifest, Failure> {
    let manifest = blank(dir, config)?;
    dir.write(&manifest)?;
    info!(
        dir = %dir.path().display(),
        engines = manifest.engines,
        writer = manifest.writer.name(),
        why = manifest.writer_why,
        "created the data directory"
    );
    Ok(manifest)
}

/// A data directory that belongs to no cluster yet has nothing in it: it becomes what the configuration wants now.
fn adjust(dir: &DataDir, config: &Config, manifest: Manifest) -> Result<Manifest, Failure> {
    let wanted = Manifest {
        engines: config.engines,
        shards: config.shards,
        cache_bytes_max: config.cache_bytes_max.unwrap_or(CACHE_BYTES_DEFAULT),
        segment_bytes: config.segment_bytes,
        ..manifest.clone()
    };
    if wanted != manifest {
        dir.write(&wanted)?;
    }
    Ok(wanted)
}

/// A manifest of nobody, as the configuration wants it.
fn blank(dir: &DataDir, config: &Config) -> Result<Manifest, Failure> {
    let (writer, writer_why) = match config.wal {
        Wal::Mapped => (Writer::Mapped, CONFIGURED.to_owned()),
        Wal::Direct => (Writer::Direct, CONFIGURED.to_owned()),
        Wal::Auto => {
            let (writer, report) = trial::trial(dir.path()).map_err(|e| DirError::Io {
                path: dir.path().to_owned(),
                what: format!("measuring the WAL writers: {e}"),
            })?;
            (writer, report.to_string())
        }
    };
    Ok(Manifest {
        cluster: ClusterId::NONE,
        node: config.node,
        incarnation: new_incarnation(),
        engines: config.engines,
        shards: config.shards,
        cache_bytes_max: config.cache_bytes_max.unwrap_or(CACHE_BYTES_DEFAULT),
        segment_bytes: config.segment_bytes,
        writer,
        writer_why,
        founders: vec![],
        nodes: vec![],
        renewed: vec![],
    })
}

/// A writer that a trial chose where it is not known to sync gives way.
fn keep_durable(manifest: &mut Manifest, dir: &Path) {
    let writer = trial::still(dir, manifest.writer, manifest.writer_why == CONFIGURED);
    if writer != manifest.writer {
        manifest.writer = writer;
        "this file system is not known to sync direct writes".clone_into(&mut manifest.writer_why);
    }
}

/// Says which settings count no more, because the data directory was made with others.
fn tell_what_is_kept(config: &Config, manifest: &Manifest) {
    let kept = [
        ("engines", u64::from(config.engines), u64::from(manifest.engines)),
        ("shards", u64::from(config.shards), u64::from(manifest.shards)),
        ("segment-size", config.segment_bytes, manifest.segment_bytes),
    ];
    for (name, asked, kept) in kept {
        if asked != kept {
            info!("ignoring {name} = {asked}: the data directory was created with {kept}");
        }
    }
    let asked = match config.wal {
        Wal::Auto => None,
        Wal::Mapped => Some(Writer::Mapped),
        Wal::Direct => Some(Writer::Direct),
    };
    if let Some(asked) = asked
        && asked != manifest.writer
    {
        let kept = manifest.writer;
        info!("ignoring wal = {asked}: the data directory uses {kept}");
    }
}

/// Says what to do when the cluster sends clients elsewhere than where this node is.
fn tell_if_moved(manifest: &Manifest, advertised: &str) {
    let (node, nodes) = (manifest.node, manifest.known_nodes());
    let known = nodes.as_ref().and_then(|nodes| nodes.node(node)).map(|known| &known.address);
    if let Some(known) = known.filter(|known| *known != advertised) {
        warn!(
            "this node is at {advertised}, but the cluster directs clients and peers to {known}. If the node has moved, run `tercet cluster move-node {node} {advertised}`. Otherwise start it with --advertise {known}"
        );
    }
}

/// Binds an address. One that is in use is tried again for a while: the kernel lets go of a killed
/// process's io_uring, and with it of its listening sockets, a moment after the process is gone.
fn bind(
    what: &'static str,
    flag: &'static str,
    address: SocketAddr,
) -> Result<TcpListener, Failure> {
    let until = Instant::now() + BIND_WITHIN;
    loop {
        match environment::listen(address) {
            Err(e) if e.kind() == io::ErrorKind::AddrInUse && Instant::now() < until => {
                std::thread::sleep(BIND_AGAIN);
            }
            bound => {
                return bound.map_err(|why| Failure::Bind { what, flag, address, why });
            }
        }
    }
}

/// The CPU of each thread, or `None` where the kernel shall choose.
fn place(pin: &Pin, threads: u32) -> Option<Vec<usize>> {
    let threads = threads as usize;
    match pin {
        Pin::None => None,
        Pin::Cpus(cpus) => Some(cpus.iter().take(threads).map(|cpu| *cpu as usize).collect()),
        Pin::Auto => {
            let usable = environment::usable_cpus();
            if usable.len() < threads {
                info!(
                    threads,
                    cpus = usable.len(),
                    "there are fewer CPUs than threads, so no thread is pinned"
                );
                return None;
            }
            Some(usable.into_iter().take(threads).collect())
        }
    }
}

/// How many connections each thread has seats for: what the files leave that this process may open.
fn seats(
    config: &Config,
    manifest: &Manifest,
    threads: u32,
    nodes: usize,
) -> Result<Seats, Failure> {
    let needs = descriptors::Needs {
        engines: manifest.engines,
        threads,
        segments_max: config.segments_max,
        peers: nodes.saturating_sub(1),
        http: http_connections(config),
    };
    let files = descriptors::files_max();
    let seats = descriptors::seats(files, needs)?;
    let (clients, newcomers) = (seats.clients, seats.newcomers);
    if seats == Seats::MOST {
        info!(files, clients, newcomers, "connection limits per thread");
    } else {
        warn!(
            files,
            clients,
            newcomers,
            "connection limits per thread are reduced by the open-file limit. Raise it with ulimit -n, or LimitNOFILE= in a systemd unit"
        );
    }
    Ok(seats)
}

fn make_config(config: &Config, manifest: &Manifest) -> Box<data_plane::MakeConfig> {
    let (config, manifest) = (config.clone(), manifest.clone());
    let journals_bytes =
        u64::from(manifest.engines) * u64::from(config.segments_max) * manifest.segment_bytes;
    let queues = engine::engine::QueueBudget::of(
        config.queue_bytes(),
        config.queue_disk_bytes(journals_bytes),
    );
    Box::new(move |engine| EngineConfig {
        cluster: manifest.cluster,
        node: manifest.node,
        engine,
        engines: manifest.engines,
        shards: manifest.shards,
        replication: REPLICATION,
        founders: manifest.founders.clone(),
        nodes: manifest.nodes.clone(),
        incarnation: manifest.incarnation,
        seed: environment::random_seed(),
        secret: environment::random_secret(),
        election_timeout_min: config.election_timeout_min,
        election_timeout_max: config.election_timeout_max,
        heartbeat: config.heartbeat,
        level_max: config.level_max,
        kinds: Kinds::REAL,
        balance_after: BALANCE_AFTER,
        reads: config.reads,
        segment_bytes: manifest.segment_bytes,
        segments_max: config.segments_max,
        cache_bytes_max: manifest.cache_bytes_max,
        queue_budget: queues.among(manifest.engines as usize),
        observed: config.observed(),
    })
}

/// Snapshots that were asked for: the engine, the group and the index.
type Named = Arc<Mutex<BTreeSet<(u32, GroupId, Index)>>>;

fn load_snapshot(data_dir: &Path, named: Named) -> Box<data_plane::LoadSnapshot> {
    let data_dir = data_dir.to_owned();
    Box::new(move |engine, group, index, each| {
        named.lock().expect("nobody panics while holding it").insert((engine, group, index));
        snapshots::load(&segments::engine_dir(&data_dir, engine), group, index, each)
    })
}

fn snapshots_failed(engine_dir: &Path, e: &io::Error) -> Failure {
    let path = engine_dir.to_owned();
    Failure::Dir(DirError::Io { path, what: format!("its snapshots: {e}") })
}

fn facts(node: &Node, threads: u32, cpus: Option<Vec<usize>>) -> Facts {
    let (config, manifest) = (&node.config, &node.manifest);
    Facts {
        node: manifest.node,
        cluster: manifest.cluster,
        incarnation: manifest.incarnation,
        engines: manifest.engines,
        renewed: manifest.renewed.clone(),
        threads,
        cpus,
        shards: manifest.shards,
        writer: manifest.writer.name(),
        writer_why: manifest.writer_why.clone(),
        listen: node.bound.to_string(),
        advertise: node.advertised.clone(),
        http: node.http.to_string(),
        started: node.started,
        startup: node.started.elapsed(),
        settings: Config {
            cache_bytes_max: Some(manifest.cache_bytes_max),
            shards: manifest.shards,
            segment_bytes: manifest.segment_bytes,
            ..config.clone()
        }
        .settings(),
    }
}

fn tell_ready(facts: &Facts) {
    info!(
        node = facts.node.0,
        cluster = %facts.cluster,
        listen = facts.listen,
        advertise = facts.advertise,
        http = facts.http,
        engines = facts.engines,
        threads = facts.threads,
        cpus = ?facts.cpus,
        writer = facts.writer,
        startup_ms = facts.startup.as_millis(),
        "serving"
    );
}

/// Waits for the data plane to end, but not for ever.
fn finish(ended: Result<Option<Fatal>, String>, plane: Arc<DataPlane>) -> Result<(), Failure> {
    let watchdog = std::thread::Builder::new().name("tercet-stop".into()).spawn(|| {
        std::thread::sleep(STOP_WITHIN);
        error!(
            "the data plane did not stop within {} s; exiting immediately",
            STOP_WITHIN.as_secs()
        );
        std::process::exit(EXIT_NOT_STOPPED);
    });
    if let Err(e) = watchdog {
        warn!("cannot start the shutdown watchdog thread: {e}");
    }
    let plane = Arc::into_inner(plane).expect("the control plane has ended and held it weakly");
    let joined = plane.join();
    match ended.map_err(Failure::System)? {
        Some(fatal) => Err(Failure::Fatal(fatal)),
        None => joined.map_err(Failure::Fatal),
    }
}
