//! The Redis port. The `resp` crate defines its commands; this module runs them.
//!
//! A connection starts on the *general path*: a task on a gateway thread, which can run every
//! command. While it sends only hot commands, it visits a data thread, where the `front` crate
//! serves it.
//!
//! | module | job |
//! |---|---|
//! | `link` | a connection's socket and buffers |
//! | `session` | a connection's commands, in order |
//! | `host` | a connection's move to a data thread, and the code that runs there |
//! | `layout` | the layout that commands use, and the thread that converts it |
//! | `multi` | `MULTI`, `EXEC` and `WATCH` |
//! | `login` | credentials and permissions |
//! | `store`, `batch` | reads and blind writes, and the requests that connections share for them |
//! | `transactions`, `job`, `attempt` | commands that read and then write, queued by hash tag |
//! | `spread` | the transactions of a command on several hash tags |
//! | `large` | atomic groups that exceed one request |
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
mod host;
mod info;
mod job;
mod keyspace;
mod large;
mod layout;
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

use crate::config::Config;
use crate::gateway::{self, Tenants};
use crate::http::{Admit, Handshakes, Site, Stream, sleep};
use clients::{Clients, Registration};
use futures_lite::future::or;
use node::data_plane::{DataPlane, MakeFront};
use scripts::Scripts;
use session::Session;
use std::cell::OnceCell;
use std::io::Write;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use store::Stores;
use tokio::net::TcpStream;
use wire::cache::redis::KeyLayout;

/// The time in which a client must finish its TLS handshake and authenticate, where the node
/// requires that.
const LOGIN_WITHIN: Duration = Duration::from_secs(10);

/// The state shared by all connections to the Redis port.
pub struct Port {
    site: Arc<Site>,
    gateways: Arc<gateway::Shared>,
    clients: Arc<Clients>,
    scripts: Arc<Scripts>,
    health: health::Health,
    keeper: Arc<layout::Keeper>,
    hosts: host::visit::Hosts,
}

thread_local! {
    /// This gateway thread's `Stores` for each principal.
    static STORES: OnceCell<Rc<Tenants<Stores>>> = const { OnceCell::new() };
}

impl Port {
    /// Creates the state, for a node that has not started yet.
    pub fn new(site: Arc<Site>, config: &Config) -> Arc<Port> {
        Arc::new(Port {
            gateways: Arc::new(gateway::Shared::with_deadline(deadline::RETRY_FOR)),
            clients: Arc::new(Clients::new(config.resp_connections_max() as usize)),
            scripts: Arc::new(Scripts::new(&site.pool)),
            health: health::Health::default(),
            keeper: layout::Keeper::new(Arc::clone(&site), config.resp_layout),
            hosts: host::visit::Hosts::default(),
            site,
        })
    }

    /// Returns the callback that accepts or refuses each Redis connection.
    pub fn admit(self: &Arc<Port>) -> Admit {
        let port = Arc::clone(self);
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

    /// Returns the constructor of the port's code on each of `threads` data threads.
    pub fn make_front(self: &Arc<Port>, threads: u32) -> Box<MakeFront> {
        let (port, inboxes) = (Arc::clone(self), self.hosts.open(threads));
        Box::new(move |thread| {
            Box::new(host::Host::new(Arc::clone(&port), thread, inboxes[thread].clone()))
        })
    }

    /// Lets connections visit the data threads, which have started.
    pub fn attach(&self, plane: &DataPlane) {
        self.hosts.attach(plane);
    }

    /// Handles a new state of the meta shard.
    pub fn on_members(&self) {
        self.keeper.on_members();
    }

    fn new_stores(self: &Arc<Port>) -> Rc<Tenants<Stores>> {
        crate::http::spawn(host::visit::dial(Arc::clone(self)));
        let scripts = Arc::clone(&self.scripts);
        let pool = Arc::clone(&self.site.pool);
        let make = move |gateway| Stores::new(gateway, Arc::clone(&scripts), Arc::clone(&pool));
        Tenants::new(Arc::clone(&self.site), Arc::clone(&self.gateways), make)
    }
}

async fn serve(port: &Arc<Port>, tcp: TcpStream, handshakes: &Handshakes, client: &Registration) {
    let guard = &port.site.guard;
    // Unless security is required, start the `LOGIN_WITHIN` timeout only when the first byte
    // arrives. A client's connection pool may open a connection long before it uses it.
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

/// Returns the context for parsing a command, with the current wall-clock time.
fn context(database: u8, layout: KeyLayout) -> resp::Context {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    resp::Context { database, layout, now_us: i64::try_from(since.as_micros()).unwrap_or(i64::MAX) }
}
