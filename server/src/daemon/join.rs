//! The first phase of startup: lock the data directory, bind the ports, start the control plane and
//! join a cluster.
//!
//! HTTP answers from this phase on, so that probes can report what the node is waiting for.

use super::LOG_TARGET;
use super::data_dir::{adjust, make};
use super::failure::Failure;
use super::restore::Pending;
use crate::config::Config;
use crate::control::{self, ControlPlane, Stop};
use crate::http::Port;
use crate::manifest::CODEC;
use crate::security::Guard;
use crate::{console, redis, router};
use engine::ids::ClusterId;
use node::bootstrap::{self, JoinError, JoinPlan};
use node::host::environment;
use node::mailbox::{CONTROL_MAILBOX_MAX, Inbox, Post, ToControl, mailbox};
use node::startup::Startup;
use node::storage::data_dir::{DataDir, Manifest, new_cluster};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracing::warn;

/// The time for which binding is retried while the address is in use.
const BIND_WITHIN: Duration = Duration::from_secs(2);
/// The interval between attempts to bind.
const BIND_AGAIN: Duration = Duration::from_millis(20);
/// The exit code after a second termination signal.
const EXIT_SECOND_SIGNAL: i32 = 130;

/// A node that has joined a cluster but is not serving requests yet.
pub(super) struct Node {
    pub config: Config,
    pub started: Instant,
    /// The data directory, which stays locked as long as the node runs.
    pub dir: Arc<DataDir>,
    pub manifest: Manifest,
    pub listener: TcpListener,
    pub control: ControlPlane,
    /// The state of the Redis port, which exists even if the port is off.
    pub redis: Arc<redis::Port>,
    pub http_address: SocketAddr,
    pub redis_address: Option<SocketAddr>,
    /// The address that `listener` is bound to.
    pub data_address: SocketAddr,
    pub advertised: String,
    pub to_control: Post<ToControl>,
    pub inbox: Inbox<ToControl>,
    pub stop: Stop,
    pub security: Option<Arc<tls::Security>>,
}

/// Locks the data directory, binds the ports, and waits until the node belongs to a cluster.
/// Returns `None` if a stop is requested first.
pub(super) fn join(
    mut config: Config,
    guard: Guard,
    started: Instant,
) -> Result<Option<Node>, Failure> {
    // Lock an existing directory before binding the ports. If the node is started twice, the error
    // then names the running process instead of a busy port. Create a new directory only after
    // binding, so that a busy port leaves no directory behind.
    let existing = if DataDir::exists(&config.data_dir) { Some(lock(&config)?) } else { None };

    let listener = bind("the data plane", "listen", config.listen)?;
    let http_listener = bind("HTTP", "http", config.http)?;
    let redis_listener =
        config.resp.map(|address| bind("Redis clients", "resp", address)).transpose()?;
    let redis_address = redis_listener.as_ref().and_then(|it| it.local_addr().ok());

    let (dir, stored_manifest) = existing.map_or_else(|| lock(&config), Ok)?;

    // Serve HTTP from now on, so that probes can report what the node is waiting for.
    let http_address = http_listener.local_addr().unwrap_or(config.http);
    let startup = Startup::default();
    startup.set("it prepares its data directory");
    let security = guard.tls().cloned();
    let (control, redis) =
        start_control(&config, http_listener, redis_listener, startup.clone(), guard)?;

    let (to_control, inbox) = mailbox(CONTROL_MAILBOX_MAX)
        .map_err(|e| Failure::System(format!("cannot create the control plane's mailbox: {e}")))?;
    let stop = Stop::new(to_control.clone());
    watch_signals(&stop)?;

    let restore = Pending::open(&mut config, &dir, stored_manifest.as_ref(), &startup)?;
    let prepared_manifest = prepare(&config, &dir, stored_manifest, restore.as_ref())?;
    let is_new = prepared_manifest.cluster == ClusterId::NONE;

    startup.set("it is contacting its peers to find its cluster");
    let data_address = listener.local_addr().map_err(|e| Failure::Join(JoinError::Listen(e)))?;
    let advertised = config.advertised(data_address);
    let plan = JoinPlan {
        listener: &listener,
        dir: Arc::clone(&dir),
        manifest: prepared_manifest,
        peers: config.peers.addresses(),
        advertised: advertised.clone(),
        cache_bytes_asked: config.cache_bytes_max,
        engines_asked: config.engines_asked,
        level_max: config.level_max,
        new_cluster: restore.as_ref().map_or_else(new_cluster, Pending::new_cluster),
        stop: stop.flag(),
        startup: startup.clone(),
        security: security.clone(),
    };
    let mut manifest = match bootstrap::join_cluster(plan) {
        Err(JoinError::Stopped) => return Ok(None),
        joined => joined.map_err(Failure::Join)?,
    };

    if let Some(restore) = restore {
        manifest = restore.finish(&config, &dir, manifest, &startup)?;
    }

    config.has_default_cache = is_new && chooses_default_cache(&config, &manifest);

    super::ignored::warn_of_flags(&config, &manifest);
    startup.set("it reads its write-ahead logs and snapshots");
    Ok(Some(Node {
        config,
        started,
        dir,
        manifest,
        listener,
        control,
        redis,
        http_address,
        redis_address,
        data_address,
        advertised,
        to_control,
        inbox,
        stop,
        security,
    }))
}

/// True if this node chooses the size of a new cluster's cache, and has none set. The initial
/// member with the lowest id chooses. A restore sets a size.
fn chooses_default_cache(config: &Config, manifest: &Manifest) -> bool {
    let first_member = manifest.initial_members.iter().min_by_key(|it| it.node);
    let is_first = first_member.is_some_and(|it| it.incarnation == manifest.incarnation);
    is_first && config.cache_bytes_max.is_none()
}

/// Locks the data directory and reads its manifest, if it has one. Checks that the directory may be
/// served in the configured security mode.
fn lock(config: &Config) -> Result<(Arc<DataDir>, Option<Manifest>), Failure> {
    let dir = DataDir::take(&config.data_dir, CODEC)?;
    let manifest = dir.read(config.node)?;
    if let Some(manifest) = &manifest {
        super::security_mode::enforce(&config.security, &dir, manifest)?;
    }
    Ok((Arc::new(dir), manifest))
}

/// Creates or adjusts the manifest.
fn prepare(
    config: &Config,
    dir: &DataDir,
    found: Option<Manifest>,
    restore: Option<&Pending>,
) -> Result<Manifest, Failure> {
    let mark = restore.map(|it| it.mark);
    match found {
        Some(manifest) if manifest.has_cluster() => Ok(manifest),
        Some(manifest) => adjust(dir, config, manifest, mark),
        None => {
            let manifest = make(dir, config, mark)?;
            super::security_mode::enforce(&config.security, dir, &manifest)?;
            Ok(manifest)
        }
    }
}

fn watch_signals(stop: &Stop) -> Result<(), Failure> {
    control::watch_signals(stop.clone(), EXIT_SECOND_SIGNAL)
        .map_err(|e| Failure::System(format!("cannot install the signal handlers: {e}")))
}

/// Starts the control plane, which serves HTTP on `http_listener`, and Redis clients on
/// `redis_listener`. Also returns the Redis port's state, which exists even if that port is off.
fn start_control(
    config: &Config,
    http_listener: TcpListener,
    redis_listener: Option<TcpListener>,
    startup: Startup,
    guard: Guard,
) -> Result<(ControlPlane, Arc<redis::Port>), Failure> {
    if let Some(warning) = guard.warning() {
        warn!(target: LOG_TARGET, "{warning}");
    }

    let origins = config.cors_origins.clone().unwrap_or_default();
    let handlers = router::handlers(origins, console::Configured::of(config));
    let connections = config.http_connections_max() as usize;
    let mut http_port =
        Port::open(http_listener, connections, config.memory, startup, Arc::new(guard), handlers)
            .map_err(|e| Failure::System(format!("cannot serve the HTTP port: {e}")))?;

    // The Redis port shares the HTTP port's threads.
    let redis_port = redis::Port::new(Arc::clone(&http_port.site), config);
    if let Some(listener) = redis_listener {
        http_port
            .add_redis(listener, redis_port.admit())
            .map_err(|e| Failure::System(format!("cannot serve the Redis port: {e}")))?;
    }

    Ok((control::start(http_port).map_err(Failure::System)?, redis_port))
}

/// Binds an address, retrying for `BIND_WITHIN` while it is in use. A quick restart needs the
/// retries: a killed process's io_uring keeps its listening sockets open until shortly after the
/// process has exited.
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
