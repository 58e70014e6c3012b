//! The budget of file descriptors: how the open-file limit is divided among files, HTTP and
//! wire-protocol connections.
//!
//! Descriptors for files, peer links, HTTP and relays are reserved first. The data threads share
//! the rest equally, for the connections of clients.

use node::net::{CLIENTS_MAX, ConnectionLimits, NEWCOMERS_MAX};
use rustix::process::{Resource, getrlimit};

/// The number of HTTP connections reserved for health probes, metrics and the status document.
pub const SLOTS_RESERVED: usize = 16;
/// The minimum value of the HTTP connection limit.
pub const CONNECTIONS_MIN: u32 = 64;
/// The default limit on HTTP connections, if the open-file limit allows it.
const CONNECTIONS_DEFAULT: u32 = 10_000 + SLOTS_RESERVED as u32;

/// The fixed number of descriptors per node, for its logs, its lock file and its listeners.
const FILES_OF_NODE: u64 = 32;
/// The number of descriptors for a gateway's event loop and its client's poller.
const FILES_OF_GATEWAY: u64 = 5;
/// By default, HTTP connections may use 1/N of the open-file limit, where N is this value.
const HTTP_ONE_IN: u64 = 8;
/// The gateway threads together may use 1/N of the open-file limit, where N is this value. One
/// thread is always allowed.
const GATEWAYS_ONE_IN: u64 = 32;
/// The gateways of authenticated principals together may use 1/N of the open-file limit, where N is
/// this value. Each thread is always allowed `PRINCIPALS_MIN` such gateways.
const PRINCIPALS_ONE_IN: u64 = 8;
/// The lower bound of the per-thread limit on principals that have a gateway.
const PRINCIPALS_MIN: u64 = 4;
/// The maximum number of principals with a gateway on one thread. Each gateway has a client, and
/// may have a near cache.
const PRINCIPALS_MAX: u64 = 256;
/// A node relays at most one connection for every N of the open-file limit, where N is this value.
/// Each has two descriptors.
const RELAYS_ONE_IN: u64 = 64;
/// The highest limit on relayed connections.
const RELAYS_MAX: u64 = 16_384;
/// The number of descriptors per data thread, for its I/O rings and wake-up events.
const FILES_OF_THREAD: u64 = 24;
/// The number of descriptors per engine besides its WAL segments: for snapshots, directories, and
/// peer links that are still connecting.
const FILES_OF_ENGINE: u64 = 16;
/// The minimum number of descriptors that are reserved for an engine's peer links.
const LINKS_MIN: u64 = 8;
/// The minimum number of client connections per thread. With fewer, the node does not start.
const CLIENTS_MIN: u64 = 8;

/// The open-file limit is too low for the configuration.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "E308 the open-file limit is {may}, but with these settings the node needs {needs} files before it can accept a client. Raise the limit with ulimit -n, or LimitNOFILE= in a systemd unit"
)]
pub struct TooFewFiles {
    /// The open-file limit.
    may: u64,
    /// The number of descriptors that the node needs.
    needs: u64,
}

/// The quantities that determine how many descriptors a node needs.
#[derive(Clone, Copy, Debug)]
pub struct Needs {
    /// The number of engines.
    pub engines: u32,
    /// The number of data threads.
    pub threads: u32,
    /// The maximum number of WAL segments per engine.
    pub segments_max: u32,
    /// The number of links from one engine to all other nodes.
    pub links: usize,
    /// The total number of engines on all other nodes.
    pub peer_engines: u32,
    /// The limit on HTTP connections.
    pub http: u32,
    /// The limit on Redis connections; 0 if that port is off.
    pub resp: u32,
    /// True if HTTP callers can authenticate. Each principal then needs its own gateways.
    pub has_principals: bool,
}

impl Needs {
    /// The number of sets of gateways for each gateway thread: one for HTTP, and two for the Redis
    /// port, which also runs on a data thread.
    fn gateway_sets_per_thread(self) -> u64 {
        if self.resp > 0 { 3 } else { 1 }
    }

    /// The number of descriptors for one gateway, which may connect to every engine of the cluster.
    fn files_per_gateway(self) -> u64 {
        FILES_OF_GATEWAY + u64::from(self.engines) + u64::from(self.peer_engines)
    }
}

/// This process's open-file limit.
pub fn files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The default limit on HTTP connections, for an open-file limit of `files`.
pub fn http_connections(files: u64) -> u32 {
    let share = u32::try_from(files / HTTP_ONE_IN).unwrap_or(u32::MAX);
    share.clamp(CONNECTIONS_MIN, CONNECTIONS_DEFAULT)
}

/// The limit on the connections that a node relays, for an open-file limit of `files`.
pub fn relays(files: u64) -> u64 {
    (files / RELAYS_ONE_IN).min(RELAYS_MAX)
}

/// The number of gateway threads: one per data thread, or fewer if the open-file limit `files` is
/// too low.
pub fn gateway_threads(files: u64, needs: Needs) -> u32 {
    let affordable =
        u32::try_from(files / GATEWAYS_ONE_IN / needs.files_per_gateway()).unwrap_or(u32::MAX);
    affordable.clamp(1, needs.threads)
}

/// Returns how many principals may have their own gateway on each gateway thread. The console has
/// the same limit.
pub fn principals(files: u64, needs: Needs) -> u64 {
    if !needs.has_principals {
        return 0;
    }
    let sets = gateway_sets(files, needs);
    let affordable = files / PRINCIPALS_ONE_IN / sets / needs.files_per_gateway();
    affordable.clamp(PRINCIPALS_MIN, PRINCIPALS_MAX)
}

/// Computes each data thread's connection limits from its share of the open-file limit `files`,
/// after reserving descriptors for `needs`.
///
/// # Errors
/// [`TooFewFiles`] if too few would be left for clients.
pub fn connection_limits(files: u64, needs: Needs) -> Result<ConnectionLimits, TooFewFiles> {
    let threads = u64::from(needs.threads);
    let reserved = reserved_files(files, needs);
    let per_thread = files.saturating_sub(reserved) / threads;

    // Reserve a quarter for connections that have not sent their hello yet. Any of them may be a
    // peer, which must be able to connect even when clients are at their limit.
    let newcomers = (per_thread / 4).min(NEWCOMERS_MAX as u64);
    let clients = (per_thread - newcomers).min(CLIENTS_MAX as u64);
    if clients < CLIENTS_MIN {
        // Clients get three quarters of a thread's share.
        let for_threads = threads * CLIENTS_MIN * 4 / 3;
        return Err(TooFewFiles { may: files, needs: reserved + for_threads });
    }

    let count = |slots: u64| usize::try_from(slots).expect("connection limits are small");
    Ok(ConnectionLimits { clients: count(clients), newcomers: count(newcomers) })
}

/// Returns the number of descriptors for everything but the connections that the data threads
/// accept from clients, for an open-file limit of `files`.
fn reserved_files(files: u64, needs: Needs) -> u64 {
    // Double the current links, to leave room for nodes and engines that are added later.
    let links = LINKS_MIN.max(2 * needs.links as u64);
    let per_engine = FILES_OF_ENGINE + u64::from(needs.segments_max) + links;
    let for_engines = u64::from(needs.engines) * per_engine;
    let for_threads = u64::from(needs.threads) * FILES_OF_THREAD;

    // A set has a gateway for each principal, and one for anonymous callers.
    let gateways = gateway_sets(files, needs) * (principals(files, needs) + 1);
    let for_gateways = gateways * needs.files_per_gateway();
    let for_http_and_redis = u64::from(needs.http) + u64::from(needs.resp);
    let for_relays = 2 * relays(files);

    FILES_OF_NODE + for_engines + for_threads + for_gateways + for_http_and_redis + for_relays
}

/// Returns the node's number of sets of gateways: those of the gateway threads, and one for the
/// console. A gateway is an internal client that forwards requests to the cluster.
fn gateway_sets(files: u64, needs: Needs) -> u64 {
    needs.gateway_sets_per_thread() * u64::from(gateway_threads(files, needs)) + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_get_what_files_leave_and_peers_their_share_first() {
        let needs = Needs {
            engines: 2,
            threads: 2,
            segments_max: 12,
            links: 2,
            peer_engines: 4,
            http: 64,
            resp: 0,
            has_principals: false,
        };
        assert_eq!(connection_limits(1 << 20, needs), Ok(ConnectionLimits::MOST));
        for files in [300, 400, 1024, 4096, 20_000] {
            let limits = connection_limits(files, needs).unwrap();
            let taken = 2 * (limits.clients + limits.newcomers) as u64;
            assert!(taken + 96 + 2 * 24 + 2 * 36 <= files, "{files} files, {taken} taken");
            assert!(limits.newcomers > 0 && limits.clients > 2 * limits.newcomers);
        }
        let refused = connection_limits(128, needs).unwrap_err().to_string();
        assert!(refused.contains("E308 ") && refused.contains("ulimit -n"), "{refused}");
    }

    #[test]
    fn the_gateways_of_principals_follow_the_file_limit_and_are_kept_back_from_clients() {
        let open = Needs {
            engines: 2,
            threads: 2,
            segments_max: 12,
            links: 2,
            peer_engines: 4,
            http: 64,
            resp: 0,
            has_principals: false,
        };
        let secure = Needs { has_principals: true, ..open };
        assert_eq!([1_024, 16_384, 1 << 20].map(|files| principals(files, secure)), [4, 62, 256]);
        assert!(
            connection_limits(1_024, secure).unwrap().clients
                < connection_limits(1_024, open).unwrap().clients
        );
    }

    #[test]
    fn a_low_file_limit_reduces_the_gateway_threads_instead_of_stopping_the_node() {
        let needs = Needs {
            engines: 64,
            threads: 64,
            segments_max: 12,
            links: 2,
            peer_engines: 128,
            http: 1_024,
            resp: 0,
            has_principals: false,
        };
        assert_eq!(gateway_threads(1 << 19, needs), 64);
        assert_eq!(gateway_threads(65_536, needs), 10);
        assert!(connection_limits(8_192, needs).is_ok());
        assert_eq!(gateway_threads(64, needs), 1);
    }
}
