//! The I/O with which a starting node founds or joins a cluster. The [`Bootstrap`] state machine
//! makes the decisions, and this module drives it with blocking sockets, threads and files.
//!
//! Bootstrap finishes before any engine starts, and the data plane then takes over the listening
//! socket. The thread that calls `join_cluster` accepts connections and runs the state machine's
//! timers. Each exchange with a peer (a short request-response connection) has its own thread.
//! [`RollCalls`] and [`Prober`] use such exchanges in a running node.
//!
//! # Invariants
//!
//! - One lock covers both an input to the state machine and the save of the resulting state, so no
//!   response reveals state that is not durable.
//! - After a failed save the node sends no further responses.
//! - A client that connects during bootstrap gets [`wire::Code::NotReady`] at once.
//! - The security checks of [`gate`](crate::net::gate) apply as in a running node.

mod channel;
mod roll_call;
mod probe;
mod exchange;
#[cfg(test)]
mod tests;

pub use probe::Prober;
pub use roll_call::{RollCalls, is_member_at};

use crate::host::clock;
use crate::startup::Startup;
use crate::storage::data_dir::{DataDir, DirError, Manifest};
use engine::cluster::bootstrap::{Bootstrap, BootstrapAction, BootstrapConfig, BootstrapError};
use engine::cluster::{NodeDisk, PeerAddresses};
use engine::effects::Outdated;
use engine::ids::ClusterId;
use engine::level::Level;
use engine::time::{Duration, Time};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{Builder, JoinHandle};
use tls::Security;
use tracing::{info, warn};
use wire::peer::PeerHello;

/// The listener's poll timeout. The bootstrap state machine ticks at least this often.
const TICK: Timespec = Timespec { tv_sec: 0, tv_nsec: 10_000_000 };
/// The maximum number of incoming connections that are served concurrently during bootstrap.
const EXCHANGES_MAX: usize = 64;
/// The time for which a node at a new address waits for an answer from its old one.
const IDENTIFY_WITHIN: Duration = Duration::from_secs(2);

/// The reason why a node failed to join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// The cluster is at a feature level that this node does not know.
    #[error(transparent)]
    Outdated(Outdated),
    /// The listening socket failed.
    #[error("E131 the listening socket failed: {0}. Check --listen, then restart the node")]
    Listen(std::io::Error),
    /// The node was asked to stop.
    #[error("stopped before the node joined a cluster")]
    Stopped,
}

/// The parameters with which a node joins a cluster.
pub struct JoinPlan<'a> {
    /// The listening socket. It is in blocking mode again once the node has joined.
    pub listener: &'a TcpListener,
    /// The node's data directory.
    pub dir: Arc<DataDir>,
    /// The manifest of the data directory.
    pub manifest: Manifest,
    /// The initial members and their addresses; empty for a single node.
    pub peers: PeerAddresses,
    /// The address at which others reach this node.
    pub advertised: String,
    /// The configured cache budget in bytes, or `None` to adopt the cluster's budget.
    pub cache_bytes_asked: Option<u64>,
    /// The configured number of engines, or `None` to adopt the cluster's number.
    pub engines_asked: Option<u32>,
    /// The highest feature level that this node accepts.
    pub level_max: Level,
    /// The id of the cluster, if this node founds one.
    pub new_cluster: ClusterId,
    /// Set when the node is to stop.
    pub stop: &'a AtomicBool,
    /// The startup status, which reports the peers that the node is waiting for.
    pub startup: Startup,
    /// The node's certificates, or `None` if it runs without security.
    pub security: Option<Arc<Security>>,
}

/// Blocks until the node belongs to a cluster, and returns its manifest with the initial members'
/// current addresses. A node that is already a member only checks that its peers are in the same
/// cluster.
///
/// # Errors
/// [`JoinError`] if the data directory or the listening socket is unusable, the cluster's feature
/// level is too new, or the node is asked to stop.
pub fn join_cluster(plan: JoinPlan<'_>) -> Result<Manifest, JoinError> {
    let JoinPlan { listener, dir, manifest, peers, advertised, level_max, stop, .. } = plan;
    let JoinPlan { cache_bytes_asked, engines_asked, new_cluster, startup, security, .. } = plan;

    let config = BootstrapConfig {
        peers,
        advertised,
        cache_bytes_asked,
        engines_asked,
        level_max,
        new_cluster,
    };

    let record = manifest.record();
    let origin = dir.origin();
    let saved_halt_reason = dir.halt()?;
    let disk = NodeDisk { record, origin, halt: saved_halt_reason };
    let bootstrap = Bootstrap::start(clock::now(), config, disk);

    let running = Running { bootstrap, dir, manifest };
    let state = State { running: Some(running), outcome: None, announcer_threads: Vec::new() };
    let driver = Arc::new(Driver {
        state: Mutex::new(state),
        startup,
        security,
        incoming_exchanges: AtomicUsize::new(0),
    });
    let outcome = driver.serve(listener, stop);
    driver.shut_down();
    outcome
}

struct Driver {
    state: Mutex<State>,
    startup: Startup,
    security: Option<Arc<Security>>,
    /// The number of incoming bootstrap exchanges in progress.
    incoming_exchanges: AtomicUsize,
}

struct State {
    /// The bootstrap in progress. `None` after a failure, and once the listening socket has passed
    /// to the data plane.
    running: Option<Running>,
    outcome: Option<Result<Manifest, JoinError>>,
    /// The threads that send the bootstrap announcement to other nodes.
    announcer_threads: Vec<JoinHandle<()>>,
}

struct Running {
    bootstrap: Bootstrap,
    dir: Arc<DataDir>,
    /// The manifest as read at startup. It is not updated when the node joins a cluster.
    /// `with_record` therefore adds the current membership state from `bootstrap` before the
    /// manifest is saved or returned.
    manifest: Manifest,
}

impl Driver {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Accepts and serves connections until the node has joined or failed.
    fn serve(
        self: &Arc<Self>,
        listener: &TcpListener,
        stop: &AtomicBool,
    ) -> Result<Manifest, JoinError> {
        listener.set_nonblocking(true).map_err(JoinError::Listen)?;
        loop {
            self.feed(|bootstrap, now| bootstrap.tick(now));
            if let Some(outcome) = self.lock().outcome.take() {
                listener.set_nonblocking(false).map_err(JoinError::Listen)?;
                return outcome;
            }
            if stop.load(Ordering::Acquire) {
                return Err(JoinError::Stopped);
            }

            match poll(&mut [PollFd::new(listener, PollFlags::IN)], Some(&TICK)) {
                Ok(0) | Err(rustix::io::Errno::INTR) => continue,
                Ok(_) => {}
                Err(error) => return Err(JoinError::Listen(error.into())),
            }

            // Answer each connection on its own thread, and drop one that exceeds the limit.
            // A failed accept is ignored, because the other side retries.
            if let Ok((stream, _)) = listener.accept()
                && self.incoming_exchanges.load(Ordering::Acquire) < EXCHANGES_MAX
            {
                self.incoming_exchanges.fetch_add(1, Ordering::AcqRel);
                self.spawn(move |driver| {
                    exchange::answer(driver, stream);
                    driver.incoming_exchanges.fetch_sub(1, Ordering::AcqRel);
                })?;
            }
        }
    }

    /// Ends the bootstrap, and waits for the threads that are still sending announcements to other
    /// nodes. Other exchange threads may keep running, but can no longer reach the state machine.
    fn shut_down(&self) {
        let mut state = self.lock();
        // Drop the bootstrap state, and with it the `DataDir`, so that an exchange thread that
        // outlives `join_cluster` cannot keep the data directory locked.
        state.running = None;
        let announcer_threads = std::mem::take(&mut state.announcer_threads);
        drop(state);

        for announcer in announcer_threads {
            // Ignore the result, because a thread that panicked has already reported its panic.
            let _ = announcer.join();
        }
    }

    /// Calls `input` on the bootstrap state machine, performs the resulting actions, and returns
    /// the result of `input`.
    ///
    /// Returns `None` if an action has failed, now or earlier, or if `join_cluster` has stopped the
    /// driver. The caller must then not answer its peer.
    fn feed<T>(self: &Arc<Self>, input: impl FnOnce(&mut Bootstrap, Time) -> T) -> Option<T> {
        let mut state = self.lock();
        let mut running = state.running.take()?;
        let output = input(&mut running.bootstrap, clock::now());
        while let Some(action) = running.bootstrap.next_action() {
            if let Err(error) = self.perform(action, &running, &mut state) {
                state.outcome = Some(Err(error));
                return None;
            }
        }
        state.running = Some(running);
        Some(output)
    }

    /// Performs one action of the bootstrap state machine. Each network exchange runs on its own
    /// thread, so that it does not block the caller.
    fn perform(
        self: &Arc<Self>,
        action: BootstrapAction,
        Running { bootstrap, dir, manifest }: &Running,
        state: &mut State,
    ) -> Result<(), JoinError> {
        match action {
            BootstrapAction::SaveRecord(record) => dir.write(&manifest.with_record(record))?,
            BootstrapAction::SaveOrigin(origin) => dir.write_origin(origin)?,
            BootstrapAction::SaveHalt(halt) => dir.write_halt(halt)?,
            BootstrapAction::Ask(question) => {
                self.spawn(move |driver| {
                    let (answer, reply) = exchange::ask(driver, &question);
                    driver.feed(|bootstrap, now| {
                        bootstrap.on_answer(now, question.node, answer, reply)
                    });
                })?;
            }
            BootstrapAction::Identify { address, hello } => {
                self.spawn(move |driver| {
                    let found = driver.identify(address, hello);
                    driver.feed(|bootstrap, _| bootstrap.on_identified(found));
                })?;
            }
            BootstrapAction::Announce { address, hello, frames } => {
                state.announcer_threads.push(self.spawn(move |driver| {
                    let security = driver.security.as_deref();
                    if let Err(why) = exchange::announce(security, &address, &hello, &frames) {
                        info!(
                            address,
                            "could not send the bootstrap announcement to a node ({why}); it will receive it later"
                        );
                    }
                })?);
            }
            BootstrapAction::Info(text) => info!("{text}"),
            BootstrapAction::Warn(text) => warn!("{text}"),
            BootstrapAction::Status(text) => self.startup.set(text),
            BootstrapAction::Finish(Ok(record)) => {
                state.outcome = Some(Ok(manifest.with_record(record)));
            }
            BootstrapAction::Finish(Err(error)) => {
                return Err(explain(error, dir, manifest, bootstrap.hello().engines));
            }
        }
        Ok(())
    }

    /// Asks which process listens at `address`. This needs a thread of its own, because a name
    /// lookup has no timeout.
    fn identify(self: &Arc<Self>, address: String, hello: PeerHello) -> Option<PeerHello> {
        let (answer, answered) = crossbeam::channel::bounded(1);
        let ask = move |driver: &Arc<Driver>| {
            let security = driver.security.as_deref();
            let _ = answer.send(exchange::identify(security, &address, &hello, IDENTIFY_WITHIN));
        };
        self.spawn(ask).ok()?;
        answered.recv_timeout(IDENTIFY_WITHIN).ok()?.ok()
    }

    fn spawn(
        self: &Arc<Self>,
        task: impl FnOnce(&Arc<Driver>) + Send + 'static,
    ) -> Result<JoinHandle<()>, JoinError> {
        let driver = Arc::clone(self);
        let thread = Builder::new().name("tercet-bootstrap".into());
        thread.spawn(move || task(&driver)).map_err(JoinError::Listen)
    }
}

/// Converts a bootstrap error to the numbered error that the operator sees. `engines` is the node's
/// current engine count.
fn explain(error: BootstrapError, dir: &DataDir, manifest: &Manifest, engines: u32) -> JoinError {
    let path = dir.path().to_owned();
    let Manifest { node, cluster, .. } = manifest;

    JoinError::Dir(match error {
        BootstrapError::Outdated(outdated) => return JoinError::Outdated(outdated),
        BootstrapError::Halted(halt) => dir.explain_halt(halt, manifest),
        BootstrapError::OtherCluster { why } => {
            DirError::OtherCluster { path, kept: *cluster, why }
        }
        BootstrapError::Removed => DirError::Removed { path, node: *node, cluster: *cluster },
        BootstrapError::UnknownPeer { node, cluster } => DirError::UnknownPeer { node, cluster },
        BootstrapError::IdleEngines { cluster, shards } => {
            DirError::IdleEngines { path, cluster, engines, shards }
        }
    })
}
