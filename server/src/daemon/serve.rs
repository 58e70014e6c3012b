//! The second phase of startup, and shutdown: open the engines, run the data and control planes,
//! and wait for them to end.

use super::LOG_TARGET;
use super::data_dir::ensure_durable_writer;
use super::failure::Failure;
use super::group_commit;
use super::join::Node;
use super::plan::{DescriptorShares, choose_cpus, divide_descriptors, make_config};
use super::regroup::regroup;
use super::wal_size;
use crate::config::{Config, Host};
use crate::control::{Division, Setup};
use crate::telemetry::status::Facts;
use engine::ids::{GroupId, Index};
use node::data_plane::repair::Repair;
use node::data_plane::{self, DataPlane, Plan};
use node::fatal::Fatal;
use node::host::allocator;
use node::io::ring::backend::{self, Chosen};
use node::storage::data_dir::{DirError, Manifest};
use node::storage::snapshots;
use node::storage::wal::segments;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracing::{error, info, warn};

/// The time allowed for the data plane to stop after a stop request.
const STOP_WITHIN: Duration = Duration::from_secs(10);
/// The exit code if the data plane does not stop in time.
const EXIT_NOT_STOPPED: i32 = 75;

/// Runs the data and control planes until a stop is requested or a fatal error occurs.
pub(super) fn serve(mut node: Node) -> Result<(), Failure> {
    let group_commit = prepare_storage(&mut node)?;
    let division = divide_resources(&mut node);

    let threads = node.config.threads(node.manifest.engines);
    log_unused_cores(threads, node.config.cores);
    allocator::prepare_for_threads(threads, node.config.memory.0);
    let cpus = choose_cpus(&node.config.pin, threads);
    let mut facts = collect_facts(&node, threads, cpus.clone(), backend::current()?, &group_commit);

    let data_dir = node.dir.path().to_owned();
    let engine_dirs = prepare_engine_dirs(&data_dir, node.manifest.engines)?;
    let make_config = make_config(&node.config, &node.manifest, &division);
    // All engines start with the same member list, so any engine's configuration will do.
    let nodes = make_config(0).known_nodes();

    let Manifest { writer, segment_bytes, .. } = node.manifest;
    let DescriptorShares { connection_limits, gateway_threads, principals_max } =
        divide_descriptors(&node.config, &node.manifest)?;
    let repair = Arc::new(Repair::new(Arc::clone(&node.dir), node.manifest));

    // The engines load their snapshots while the data plane starts. Record which ones, so that the
    // other snapshot files can be removed afterwards.
    let loaded_snapshots = LoadedSnapshots::default();
    let plan = Plan {
        listener: node.listener,
        data_dir: data_dir.clone(),
        engines: facts.engines,
        threads,
        cpus,
        cpu_limit: Host::of_process().cpu_limit(),
        memory: node.config.memory.0,
        writer,
        journal: group_commit.journal,
        segment_bytes,
        make_config,
        peers: node.config.peers.addresses().into_iter().collect(),
        to_control: node.to_control.clone(),
        connection_limits,
        load_snapshot: snapshot_loader(&data_dir, Arc::clone(&loaded_snapshots)),
        repair: Some(Arc::clone(&repair)),
        security: node.security,
    };

    // The data threads also serve Redis connections, and pass scripts to the threads that run Lua.
    // If file descriptors are scarce, only as many take connections as there are gateway threads.
    let make_front = Some(node.redis.make_front(threads, gateway_threads).into());
    let plane = Arc::new(data_plane::start_with(plan, make_front).map_err(Failure::Start)?);
    node.redis.attach(&plane);
    remove_unused_snapshots(&engine_dirs, &loaded_snapshots)?;

    // Opening the engines may have repaired some of them, which changes the manifest.
    let manifest = repair.manifest();
    facts.renewed = manifest.renewed.clone();
    facts.startup = node.started.elapsed();
    log_ready(&facts);

    // Pass the running node to the control thread, and wait until a stop request or a fatal error
    // ends that thread.
    let ended = node.control.run(Setup {
        inbox: node.inbox,
        facts,
        plane: Arc::downgrade(&plane),
        dir: Arc::clone(&node.dir),
        manifest: manifest.clone(),
        segments_max: node.config.segments_max,
        division,
        nodes,
        peers: node.config.peers.addresses(),
        stop: node.stop,
        start_watchdog,
        gateway_threads,
        principals_max,
        on_members: Box::new(move || node.redis.on_members()),
        check_every: node.config.check_every,
        // A shutdown waits one election timeout for the leadership transfer, and another for an
        // election in case the transfer fails.
        resign_within: (2 * node.config.election_timeout_max).min(STOP_WITHIN / 2),
    });

    stop_data_plane(ended, plane)?;

    // A node that has halted itself exits with the reason, which is stored in its data directory.
    if let Some(halt) = node.dir.halt()? {
        return Err(node.dir.explain_halt(halt, &manifest).into());
    }
    info!(target: LOG_TARGET, "stopped");
    Ok(())
}

/// Fits the WALs to the disk, and divides the node's memory and volume.
fn divide_resources(node: &mut Node) -> Division {
    // Each WAL gets its own limit. Code that needs one limit for all of them, such as the budget of
    // file descriptors, uses the largest.
    let segment_limits = wal_size::segment_limits(&node.config, &node.manifest);
    node.config.segments_max = segment_limits.iter().copied().fold(0, u32::max);

    Division::new(&node.config, node.manifest.segment_bytes, segment_limits)
}

/// Completes the WALs of the last run, and decides how this run writes them.
fn prepare_storage(node: &mut Node) -> Result<group_commit::Choice, Failure> {
    // The replay may need space on a full disk, so free what is of no use first.
    wal_size::remove_unfinished_segments(node.dir.path(), node.manifest.engines);
    let last_journal = group_commit::replay_journal(node.dir.path(), &node.manifest)?;

    // Adapt the WAL writer and the engine count to this host. Group commit depends on both.
    ensure_durable_writer(&mut node.manifest, node.dir.path());
    node.manifest = regroup(&node.config, &node.dir, node.manifest.clone())?;
    Ok(group_commit::choose(&node.config, node.dir.path(), &node.manifest, last_journal))
}

fn log_unused_cores(threads: u32, cores: u32) {
    if threads < cores {
        info!(target: LOG_TARGET, "using {threads} threads, one per engine, though --cores is {cores}");
    }
}

/// Returns the engines' directories, each with a directory for snapshots.
fn prepare_engine_dirs(data_dir: &Path, engines: u32) -> Result<Vec<std::path::PathBuf>, Failure> {
    let engine_dirs = Vec::from_iter((0..engines).map(|it| segments::engine_dir(data_dir, it)));
    for engine_dir in &engine_dirs {
        snapshots::prepare(engine_dir).map_err(|e| snapshots_failed(engine_dir, &e))?;
    }
    Ok(engine_dirs)
}

/// The snapshots that the engines loaded at startup, by engine, group and index.
type LoadedSnapshots = Arc<Mutex<BTreeSet<(u32, GroupId, Index)>>>;

/// Returns the function with which the engines load snapshots. It records each one in `loaded`.
fn snapshot_loader(data_dir: &Path, loaded: LoadedSnapshots) -> Box<data_plane::LoadSnapshot> {
    let data_dir = data_dir.to_owned();
    Box::new(move |engine, group, index, each| {
        loaded.lock().expect("nobody panics while holding it").insert((engine, group, index));
        snapshots::load(&segments::engine_dir(&data_dir, engine), group, index, each)
    })
}

/// Removes the snapshot files that no engine loaded at startup.
fn remove_unused_snapshots(
    engine_dirs: &[PathBuf],
    loaded: &LoadedSnapshots,
) -> Result<(), Failure> {
    for (engine, engine_dir) in (0..).zip(engine_dirs) {
        let loaded = loaded.lock().expect("nobody panics while holding it");
        let of_engine = loaded.iter().filter(|(owner, _, _)| *owner == engine);
        let of_engine = of_engine.map(|(_, group, index)| (*group, *index)).collect();
        snapshots::remove_unreferenced(engine_dir, &of_engine)
            .map_err(|e| snapshots_failed(engine_dir, &e))?;
    }
    Ok(())
}

fn snapshots_failed(engine_dir: &Path, e: &io::Error) -> Failure {
    let path = engine_dir.to_owned();
    Failure::Dir(DirError::Io { path, what: format!("its snapshots: {e}") })
}

/// Collects the facts about this node that do not change while it runs.
fn collect_facts(
    node: &Node,
    threads: u32,
    cpus: Option<Vec<usize>>,
    io: &Chosen,
    group_commit: &group_commit::Choice,
) -> Facts {
    let Node { config, manifest, .. } = node;

    // Report the sizes that are in effect, which may differ from the configured ones.
    let effective = Config {
        cache_bytes_max: Some(super::ignored::cache_bytes(manifest, &manifest.record().members())),
        shards: manifest.shards,
        segment_bytes: manifest.segment_bytes,
        ..config.clone()
    };

    Facts {
        node: manifest.node,
        cluster: manifest.cluster,
        incarnation: manifest.incarnation,
        engines: manifest.engines,
        renewed: manifest.renewed.clone(),
        threads,
        cpus,
        shards: manifest.shards,
        io: io.backend.name(),
        io_why: io.why.clone(),
        writer: manifest.writer.name(),
        writer_why: manifest.writer_why.clone(),
        has_group_commit: group_commit.journal.is_some(),
        group_commit_why: group_commit.why.clone(),
        listen: node.data_address.to_string(),
        advertise: node.advertised.clone(),
        http: node.http_address.to_string(),
        resp: node.redis_address.map(|it| it.to_string()),
        started: node.started,
        startup: node.started.elapsed(),
        settings: effective.settings(),
    }
}

fn log_ready(facts: &Facts) {
    info!(
        target: LOG_TARGET,
        node = facts.node.0,
        cluster = %facts.cluster,
        listen = facts.listen,
        advertise = facts.advertise,
        http = facts.http,
        resp = facts.resp,
        engines = facts.engines,
        threads = facts.threads,
        cpus = ?facts.cpus,
        io = facts.io,
        writer = facts.writer,
        startup_ms = facts.startup.as_millis(),
        "serving"
    );
}

/// Ends the process [`STOP_WITHIN`] after the first call, in case a thread hangs in disk I/O.
fn start_watchdog() {
    let watchdog = std::thread::Builder::new().name("tercet-stop".into()).spawn(|| {
        std::thread::sleep(STOP_WITHIN);
        error!(
            target: LOG_TARGET,
            "the node did not stop within {} s; exiting immediately. Check the disk",
            STOP_WITHIN.as_secs()
        );
        std::process::exit(EXIT_NOT_STOPPED);
    });
    if let Err(e) = watchdog {
        warn!(target: LOG_TARGET, "cannot start the shutdown watchdog thread: {e}");
    }
}

/// Stops the data plane and waits for it, for at most [`STOP_WITHIN`].
fn stop_data_plane(
    ended: Result<Option<Fatal>, String>,
    plane: Arc<DataPlane>,
) -> Result<(), Failure> {
    start_watchdog();
    plane.stop();
    let plane = Arc::into_inner(plane).expect("the control plane has ended and held it weakly");
    let joined = plane.join();
    match ended.map_err(Failure::System)? {
        Some(fatal) => Err(Failure::Fatal(fatal)),
        None => joined.map_err(Failure::Fatal),
    }
}
