//! Finds leaders and connects to them on a separate thread, so that a dead node stalls only its own
//! connections.

use super::SessionId;
use crate::cluster::ask::{Ask, AskError, Topology};
use crate::cluster::{Credentials, Servers, Socket};
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;
use wire::Code;
use wire::layout::Layout;
use wire::message::{Done, SessionOpen};
use wire::text::Readable;
use wire::topology::engine_of_group;

/// The timeout of one request to a node.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause after a round in which no connection succeeded.
const ROUND_EVERY: Duration = Duration::from_millis(3);
/// The maximum number of `SessionOpen` requests in flight on a connection.
const OPENS_AT_ONCE: usize = 128;

/// A request to connect to the leader of a shard.
pub struct Job {
    /// The index of the connection to establish.
    pub conn: usize,
    /// The subset of lock, queue and key names that the connection uses. Lane `n` consists of the
    /// names that shard `n` will own after all planned splits. The router connects to the shard
    /// that owns these names now.
    pub lane: u32,
    /// The sessions to open in the shard. Reopening a session that is already open is harmless.
    pub sessions: Vec<SessionId>,
}

/// The result of a [`Job`].
pub struct Found {
    /// The index of the connection that the job was for.
    pub conn: usize,
    /// The socket after the handshake, and its shard. `None` if a session has ended and cannot be
    /// reopened.
    pub stream: Option<(Socket, u32)>,
}

/// The handle of the router thread, which finds shard leaders and connects to them for the load
/// generator. Its job and result queues are both bounded by the number of connections.
pub struct Router {
    jobs: Option<SyncSender<Job>>,
    found: Receiver<Found>,
    /// The text with which a node has last refused a connection.
    refusal: Arc<Mutex<Option<String>>>,
    thread: Option<JoinHandle<()>>,
}

impl Router {
    /// Starts the router thread. Its queues have room for `connections` jobs.
    pub fn start(servers: Servers, connections: usize, session_ttl_ms: u32) -> Router {
        let (jobs, to_do) = sync_channel(connections);
        let (done, found) = sync_channel(connections);
        let refusal = Arc::new(Mutex::new(None));
        let noted = Arc::clone(&refusal);
        let thread = std::thread::Builder::new().name("router".into());
        let thread = thread.spawn(move || work(servers, session_ttl_ms, &to_do, &done, &noted));
        let thread = thread.expect("a process may have one more thread");
        Router { jobs: Some(jobs), found, refusal, thread: Some(thread) }
    }

    /// Queues a job for the router thread.
    pub fn ask(&self, job: Job) {
        let jobs = self.jobs.as_ref().expect("the router runs until it is dropped");
        jobs.send(job).expect("the router runs until it is dropped");
    }

    /// Returns the result of a finished connection job, if there is one. Does not block.
    pub fn found(&self) -> Option<Found> {
        self.found.try_recv().ok()
    }

    /// Waits up to `wait_max` for a finished job.
    pub fn wait(&self, wait_max: Duration) -> Option<Found> {
        self.found.recv_timeout(wait_max).ok()
    }

    /// Returns the text with which a node has last refused a connection, if any has.
    pub fn refusal(&self) -> Option<String> {
        self.refusal.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // Ignore the result: if the thread panicked, it has already printed the message.
            let _ = thread.join();
        }
    }
}

fn work(
    mut servers: Servers,
    session_ttl_ms: u32,
    to_do: &Receiver<Job>,
    done: &SyncSender<Found>,
    refusal: &Mutex<Option<String>>,
) {
    let mut pending: Vec<Job> = Vec::new();
    loop {
        if pending.is_empty() {
            match to_do.recv() {
                Ok(job) => pending.push(job),
                Err(_) => return,
            }
        }
        loop {
            match to_do.try_recv() {
                Ok(job) => pending.push(job),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return,
            }
        }
        let before = pending.len();
        if let Some(topology) = topology(&servers) {
            pending.retain(|job| {
                match connect(&topology, &servers.credentials, job, session_ttl_ms) {
                    Ok(stream) => {
                        done.send(Found { conn: job.conn, stream: Some(stream) }).is_err()
                    }
                    Err(AskError::Refused { code: Some(Code::SessionUnknown), .. }) => {
                        done.send(Found { conn: job.conn, stream: None }).is_err()
                    }
                    Err(AskError::Refused { text, .. }) => {
                        *refusal.lock().unwrap_or_else(PoisonError::into_inner) =
                            Some(text.readable());
                        true
                    }
                    Err(_) => true,
                }
            });
        }
        if pending.len() == before {
            // No connection could be made in this round. The topology may have come from a
            // partitioned node that lists stale leaders, so ask a different node first in the next
            // round.
            servers.addresses.rotate_left(1);
            sleep(ROUND_EVERY);
        }
    }
}

/// Returns the topology from the first node that knows every leader, or else from any node that
/// answers.
pub fn topology(servers: &Servers) -> Option<Topology> {
    let ask = |address: &SocketAddr| {
        Ask::connect_as(*address, &servers.credentials, 0, [0; 16], REQUEST_TIMEOUT)?.0.topology()
    };
    let mut best = None;
    for address in &servers.addresses {
        match ask(address) {
            Ok(topology) if topology.complete() => return Some(topology),
            Ok(topology) => best = Some(topology),
            Err(_) => {}
        }
    }
    best
}

/// Connects to the engine that leads the shard of `job.lane` and opens the sessions there.
fn connect(
    topology: &Topology,
    credentials: &Credentials,
    job: &Job,
    ttl_ms: u32,
) -> Result<(Socket, u32), AskError> {
    let shard_in = |layout: Layout| layout.shard_of_hash(job.lane.into());
    let shard = shard_in(topology.layout());
    let (mut ask, _) = leader(topology, credentials, shard, job.sessions[0])?;
    ask.follow()?;
    for some in job.sessions.chunks(OPENS_AT_ONCE) {
        for session in some {
            let open = SessionOpen { session: *session, ttl_ms };
            ask.send(SessionOpen::KIND, shard, |out| open.encode(out))?;
        }
        for _ in some {
            let reply = ask.receive();
            // If a split has just moved this connection's names to a child shard, the reply came
            // from the wrong shard. Fail, so that the job is retried with the new layout.
            if ask.layout().is_some_and(|layout| shard_in(layout) != shard) {
                return Err(unknown("the shard has split"));
            }
            let (kind, _) = reply?;
            debug_assert_eq!(kind, Done::KIND);
        }
    }
    Ok((ask.into_socket()?, shard))
}

fn unknown(what: &str) -> AskError {
    AskError::Unexpected { address: SocketAddr::from(([0, 0, 0, 0], 0)), what: what.into() }
}

/// Connects to the engine that leads `shard`.
///
/// # Errors
/// [`AskError`] if no leader is known, its address cannot be resolved, or the connection fails.
pub fn leader(
    topology: &Topology,
    credentials: &Credentials,
    shard: u32,
    client: SessionId,
) -> Result<(Ask, wire::message::Welcome), AskError> {
    let node = topology.leader_of(shard).and_then(|id| topology.node(id));
    let node = node.ok_or_else(|| unknown("no leader is known"))?;
    let engine = engine_of_group(shard + 1, node.engines);
    let mut tried = Err(unknown("the leader's address cannot be resolved"));
    for address in credentials.resolve(&node.address).into_iter().flatten() {
        tried = tried
            .or_else(|_| Ask::connect_as(address, credentials, engine, client, REQUEST_TIMEOUT));
    }
    tried
}
