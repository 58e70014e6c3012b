//! The Redis port. The `resp` crate defines its commands; this module runs them through the gateways.
//!
//! | module | job |
//! |---|---|
//! | `link` | a connection's socket and buffers |
//! | `session` | a connection's commands, in order |
//! | `multi` | `MULTI`, `EXEC` and `WATCH` |
//! | `login` | credentials and permissions |
//! | `store`, `batch` | reads and blind writes, and the requests that connections share for them |
//! | `transactions`, `job`, `attempt` | commands that read and then write, queued by hash tag |
//! | `spread` | the transactions of a command on several hash tags |
//! | `pipeline` | consecutive scripts of one connection |
//! | `scripts` | loaded scripts |
//! | `workers` | the Lua threads, and the order in which they take tasks |
//! | `keyspace`, `cursor` | `KEYS`, `SCAN`, `DBSIZE` and the flushes |
//! | `deadline`, `failure` | time limits, and the replies for failed requests |
//! | `clients`, `info` | `CLIENT`, `INFO` and `CONFIG` |
//! | `health` | `PING`, `ROLE` and `WAIT` |
//!
//! # Invariants
//!
//! - A write is acknowledged only after its shard has committed it.
//! - A write is sent again only after a shard has said that it had no effect.
//! - A misbehaving connection is closed, and affects nothing else.

mod attempt;
mod batch;
mod clients;
mod cursor;
mod deadline;
mod failure;
mod health;
mod info;
mod job;
mod keyspace;
mod link;
mod login;
mod multi;
mod pipeline;
mod scripts;
mod session;
mod spread;
mod store;
mod transactions;
mod workers;

use crate::budget::Budget;
use crate::gateway::{self, Tenants};
use crate::http::{Admit, Handshakes, Site, Stream, sleep};
use clients::{Clients, Registration};
use futures_lite::future::or;
use scripts::Scripts;
use session::Session;
use std::cell::OnceCell;
use std::io::Write;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::net::TcpStream;

/// The time in which a client must finish its TLS handshake and authenticate, where the node requires that.
const LOGIN_WITHIN: Duration = Duration::from_secs(10);
/// The idle time after which TCP keepalive probes start, as in Redis.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(300);

/// The state shared by all connections to the Redis port.
struct Port {
    site: Arc<Site>,
    gateways: Arc<gateway::Shared>,
    clients: Arc<Clients>,
    scripts: Arc<Scripts>,
    budget: Arc<Budget>,
    health: health::Health,
}

thread_local! {
    /// This gateway thread's `Store` for each principal.
    static STORES: OnceCell<Rc<Tenants<Store>>> = const { OnceCell::new() };
}

/// Returns the callback that accepts or refuses each Redis connection. It allows up to `connections` concurrent
/// clients.
pub fn admit(site: Arc<Site>, connections: usize) -> Admit {
    let scripts = Arc::new(Scripts::new(site.memory));
    let budget = Arc::new(Budget::new(site.memory.redis_buffers(), link::FREE_BYTES));
    let clients = Arc::new(Clients::new(connections));
    let gateways = Arc::new(gateway::Shared::with_deadline(deadline::RETRY_FOR));
    let health = health::Health::default();
    let port = Arc::new(Port { site, gateways, clients, scripts, budget, health });
    Box::new(move |mut socket| {
        let addresses = [socket.peer_addr().ok()?, socket.local_addr().ok()?];
        let Some(registration) = port.clients.register(addresses) else {
            let _closed_anyway = socket.write(b"-ERR max number of clients reached\r\n");
            return None;
        };
        let port = Arc::clone(&port);
        Some(Box::new(move |tcp, handshakes| {
            Box::pin(async move {
                or(serve(&port, tcp, &handshakes, &registration), registration.killed()).await;
            })
        }))
    })
}

async fn serve(port: &Port, tcp: TcpStream, handshakes: &Handshakes, client: &Registration) {
    // Ignore errors, because the connection also works without these socket options.
    let _ = tcp.set_nodelay(true);
    let _ = rustix::net::sockopt::set_socket_keepalive(&tcp, true);
    let _ = rustix::net::sockopt::set_tcp_keepidle(&tcp, KEEPALIVE_AFTER);
    let guard = &port.site.guard;
    // Unless security is required, start the `LOGIN_WITHIN` timeout only when the first byte arrives. A client's
    // connection pool may open a connection long before it uses it.
    if !guard.is_required() && tcp.peek(&mut [0]).await.is_err() {
        return;
    }
    let too_late = async {
        sleep(LOGIN_WITHIN).await;
        None
    };
    let opened = async { Stream::open(tcp, None, guard, handshakes).await.ok() };
    let Some(stream) = or(opened, too_late).await else { return };
    let stores = STORES.with(|stores| Rc::clone(stores.get_or_init(|| port.new_stores())));
    Session::new(port, stores, client, stream).serve().await;
}

impl Port {
    fn new_stores(&self) -> Rc<Tenants<Store>> {
        let (scripts, budget) = (Arc::clone(&self.scripts), Arc::clone(&self.budget));
        let make = move |gateway| Store::new(gateway, Arc::clone(&scripts), Arc::clone(&budget));
        Tenants::new(Arc::clone(&self.site), Arc::clone(&self.gateways), make)
    }
}

/// Returns the context for parsing a command: the selected database and the current wall-clock time.
fn context(database: u8) -> resp::Context {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    resp::Context { database, now_us: i64::try_from(since.as_micros()).unwrap_or(i64::MAX) }
}
