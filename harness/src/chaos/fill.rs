//! A fault in which idle clients exhaust a node's connection limit, and keep trying to connect.

use super::ChaosError;
use crate::cluster::Credentials;
use crate::cluster::ask::{Ask, AskError};
use node::host::environment::random_seed;
use serde::Serialize;
use std::io::{self, Read};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};
use wire::Code;
use wire::random::Random;

/// The open-file limit of a node with one engine, low enough to be reached. It must leave room for
/// the run's own clients. Five nodes with TLS reserve the most descriptors for gateways, and then
/// allow about 180 clients each.
const NODE_FILES_MAX: u64 = 640;
/// The files that each further engine needs for itself, for its peers and for the run's clients.
const FILES_PER_ENGINE: u64 = 192;
/// The maximum number of connections that are held open at once. It exceeds the number of clients
/// that a node allows.
const HELD_MAX: usize = 2 * NODE_FILES_MAX as usize;
/// The timeout for one connection attempt or one reply.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The pause after a failed connection attempt.
const REST: Duration = Duration::from_millis(20);
/// The pause between opening two silent connections. A node limits the number of connections that
/// have not sent a hello, and the pause keeps them from arriving in one burst that exceeds this
/// limit.
const SILENT_EVERY: Duration = Duration::from_millis(2);
/// The interval for checking which connections are still open.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The age below which a connection that sent no hello, and that the node closed, counts as evicted
/// to make room for a newer one. An older connection may instead have been closed by the node's 5 s
/// timeout for a hello.
const HELLO_SOON: Duration = Duration::from_secs(4);

/// Returns the open-file limit of a node with this many engines.
pub fn files_max(engines: u32) -> u64 {
    NODE_FILES_MAX + FILES_PER_ENGINE * u64::from(engines - 1)
}

/// Selects whether the idle clients send a hello after connecting, or stay silent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Greeting {
    /// The client sends a hello, and nothing more.
    Hello,
    /// The client sends nothing after connecting.
    Silent,
}

/// The result of opening connections to a node in order to exhaust its connection limit.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Filled {
    /// The id of the targeted node.
    pub node: u32,
    /// The clients' behaviour after connecting: sending a hello, or staying silent.
    pub manner: Greeting,
    /// The number of connections that the node accepted.
    pub opened: u64,
    /// The number of connections that the node refused or evicted. Zero means that it never reached
    /// its limit.
    pub refused: u64,
    /// The number of attempts that failed because the node was dead, paused or partitioned.
    pub failed: u64,
    /// The peak number of open connections.
    pub held_max: usize,
    /// True if the run checked that other clients were still served. The check is skipped if
    /// another fault interfered.
    pub judged: bool,
}

impl Filled {
    /// Formats the result as a one-line summary for the terminal.
    pub fn line(&self) -> String {
        let description = match self.manner {
            Greeting::Hello => "that said hello",
            Greeting::Silent => "that said nothing",
        };
        let Filled { node, opened, refused, failed, held_max, .. } = self;
        let served =
            if self.judged { "others went on" } else { "not judged whether others went on" };
        format!(
            "connections of node {node} {description}: {opened} taken, {held_max} of them at a time, {refused} \
             refused, {failed} failed otherwise; {served}"
        )
    }
}

/// A thread that keeps opening connections to one node, to exhaust its connection limit, until it
/// is told to stop.
#[derive(Debug)]
pub struct Filler {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Filled>,
}

impl Filler {
    /// Starts the thread.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if the thread cannot be created.
    pub fn start(
        node: u32,
        address: SocketAddr,
        credentials: &Credentials,
        manner: Greeting,
    ) -> Result<Filler, ChaosError> {
        let stop = Arc::new(AtomicBool::new(false));
        let (stops, credentials) = (Arc::clone(&stop), credentials.clone());
        let thread = std::thread::Builder::new().name("filler".into());
        let thread = thread.spawn(move || fill(node, address, &credentials, manner, &stops));
        let thread = thread.map_err(|why| ChaosError::Tool {
            what: "starting a thread that connects".into(),
            why,
        })?;
        Ok(Filler { stop, thread })
    }

    /// Closes all connections, and returns the result.
    pub fn stop(self) -> Filled {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

fn fill(
    node: u32,
    address: SocketAddr,
    credentials: &Credentials,
    manner: Greeting,
    stop: &AtomicBool,
) -> Filled {
    let mut filled =
        Filled { node, manner, opened: 0, refused: 0, failed: 0, held_max: 0, judged: false };
    let mut held: Vec<(Instant, TcpStream)> = Vec::new();
    let mut poll_at = Instant::now() + POLL_INTERVAL;
    while !stop.load(Ordering::Relaxed) {
        if Instant::now() >= poll_at {
            held.retain_mut(|(since, stream)| {
                let lives = is_open(stream);
                let displaced =
                    !lives && manner == Greeting::Silent && since.elapsed() < HELLO_SOON;
                filled.refused += u64::from(displaced);
                lives
            });
            poll_at = Instant::now() + POLL_INTERVAL;
        }
        if held.len() >= HELD_MAX {
            sleep(REST);
            continue;
        }
        match open(address, credentials, manner) {
            Ok(stream) => {
                filled.opened += 1;
                held.push((Instant::now(), stream));
                filled.held_max = filled.held_max.max(held.len());
            }
            Err(AskError::Refused { code: Some(Code::Busy), .. }) => {
                filled.refused += 1;
                sleep(REST);
            }
            Err(_) => {
                filled.failed += 1;
                sleep(REST);
            }
        }
    }
    filled
}

fn open(
    address: SocketAddr,
    credentials: &Credentials,
    manner: Greeting,
) -> Result<TcpStream, AskError> {
    let unreachable = |why| AskError::Unreachable { address, why };
    let stream = match manner {
        Greeting::Hello => {
            let client = Random::new(random_seed()).id();
            let (ask, _) = Ask::connect_as(address, credentials, 0, client, REQUEST_TIMEOUT)?;
            ask.into_socket()?.into_parts().0
        }
        Greeting::Silent => {
            sleep(SILENT_EVERY);
            TcpStream::connect_timeout(&address, REQUEST_TIMEOUT).map_err(unreachable)?
        }
    };
    stream.set_nonblocking(true).map_err(unreachable)?;
    Ok(stream)
}

/// Returns true if the connection is open and the node has sent nothing on it.
fn is_open(stream: &mut TcpStream) -> bool {
    let nothing_yet = stream.read(&mut [0; 64]).map_err(|error| error.kind());
    nothing_yet == Err(io::ErrorKind::WouldBlock)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_node_that_closes_silent_connections_at_once_is_full_and_one_that_keeps_them_is_not() {
        for (closes, full) in [(true, true), (false, false)] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let filler = Filler::start(1, address, Credentials::none(), Greeting::Silent).unwrap();
            let mut kept = Vec::new();
            let since = Instant::now();
            while since.elapsed() < 3 * POLL_INTERVAL {
                let (stream, _) = listener.accept().unwrap();
                if !closes {
                    kept.push(stream);
                }
            }
            // Close the listener, because nothing accepts the filler's connections from here on.
            drop(listener);
            let filled = filler.stop();
            assert!(filled.opened > 0, "{filled:?}");
            assert_eq!(filled.refused > 0, full, "{filled:?}");
        }
    }
}
