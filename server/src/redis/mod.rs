//! The Redis port. The `resp` crate defines its commands, and the `front` crate is the state
//! machine that owns a connection. This module gives them sockets and threads.
//!
//! | thread | module | job |
//! |---|---|---|
//! | data | `host` | moves bytes between the sockets, the front and the engines |
//! | | `guest` | a connection's memory, scripts and counters |
//! | gateway | `session` | hands a socket to a data thread, and runs the connection's errands |
//! | | `starting` | serves a connection while there is no data thread |
//! | | `login` | credentials and permissions |
//! | | `store`, `failure` | requests to the cluster, and the replies for failed ones |
//! | | `staging` | groups of commands that no shard takes in one entry |
//! | | `keyspace`, `cursor` | `KEYS`, `SCAN`, `DBSIZE` and the flushes |
//! | | `scripts` | loaded scripts |
//! | | `clients`, `info`, `slow_log` | `CLIENT`, `INFO`, `CONFIG` and `SLOWLOG` |
//! | | `channels` | `PUBSUB`, and the number of a message's receivers |
//! | | `health` | `PING`, `ROLE` and `WAIT` |
//! | Lua | `workers`, `interpreter` | the threads, and a job's run on one of them |
//! | its own | `layout` | the layout that commands use, and its conversion |
//!
//! # Invariants
//!
//! - A write is acknowledged only after its shard has committed it.
//! - A write is sent again only after a shard has said that it had no effect.
//! - A misbehaving connection is closed, and affects nothing else.

mod channels;
mod clients;
mod cursor;
mod failure;
mod guest;
mod health;
mod host;
mod info;
mod interpreter;
mod keyspace;
mod layout;
mod login;
mod scripts;
mod session;
mod slow_log;
mod staging;
mod starting;
mod store;
mod workers;

use crate::config::Config;
use crate::gateway::{self, Tenants};
use crate::http::{Admit, Handshakes, Site, Stream, within};
use clients::{Clients, Registration};
use front::core::Settings;
use futures_lite::future::or;
use node::data_plane::{DataPlane, MakeFront};
use resp::errors;
use scripts::Scripts;
use session::{Gateways, Session};
use std::cell::OnceCell;
use std::io::{self, Write};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use store::RETRY_FOR;
use tokio::net::TcpStream;
use wire::Code;
use wire::limits::SESSION_TTL_MS_MAX;

/// The time in which a client must finish its TLS handshake and authenticate, where the node
/// requires that.
const LOGIN_WITHIN: Duration = Duration::from_secs(10);
/// The time after which a client that reads none of its replies is disconnected.
const STALL_MAX: Duration = Duration::from_secs(20);

/// The state shared by all connections to the Redis port.
pub struct Port {
    site: Arc<Site>,
    gateways: Arc<gateway::Shared>,
    clients: Arc<Clients>,
    channels: channels::Channels,
    scripts: Arc<Scripts>,
    slow_log: slow_log::SlowLog,
    health: health::Health,
    keeper: Arc<layout::Keeper>,
    hosts: host::mail::Hosts,
}

/// All that the check of a caller depends on, besides the time.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Conditions {
    /// The number of changes to the policy and the keys.
    credentials: u64,
    is_serving: bool,
}

thread_local! {
    static GATEWAYS: OnceCell<Rc<Gateways>> = const { OnceCell::new() };
}

impl Port {
    /// Creates the state, for a node that has not started yet.
    pub fn new(site: Arc<Site>, config: &Config) -> Arc<Port> {
        let connections_max = config.resp_connections_max() as usize;
        Arc::new(Port {
            gateways: Arc::new(gateway::Shared::with_deadline(RETRY_FOR)),
            clients: Arc::new(Clients::new(connections_max, Arc::clone(&site.redis))),
            channels: channels::Channels::default(),
            scripts: Arc::new(Scripts::new(&site.pool)),
            slow_log: slow_log::SlowLog::default(),
            health: health::Health::default(),
            keeper: layout::Keeper::new(Arc::clone(&site), config),
            hosts: host::mail::Hosts::default(),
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
                    if let Err(why) = port.serve(tcp, &handshakes, &registration).await {
                        tracing::debug!("a Redis connection has ended: {why}");
                    }
                })
            }))
        })
    }

    /// Returns the constructor of the port's code on each of `threads` data threads. The first
    /// `serving` of them take connections.
    pub fn make_front(self: &Arc<Port>, threads: u32, serving: usize) -> Box<MakeFront> {
        self.site.redis.threads.get_or_init(|| (0..serving).map(|_| Arc::default()).collect());

        let port = Arc::clone(self);
        let inboxes = self.hosts.open(threads, serving);
        Box::new(move |thread| {
            Box::new(host::Host::new(Arc::clone(&port), thread, inboxes[thread].clone()))
        })
    }

    /// Lets the data threads, which have started, take connections.
    pub fn attach(&self, plane: &DataPlane) {
        self.hosts.attach(plane);
    }

    /// Handles a new state of the meta shard.
    pub fn on_members(&self) {
        self.keeper.on_members();
    }

    async fn serve(
        self: &Arc<Port>,
        tcp: TcpStream,
        handshakes: &Handshakes,
        client: &Registration,
    ) -> io::Result<()> {
        let guard = &self.site.guard;
        let open = async {
            // Unless security is required, start the timeout only when the first byte arrives. A
            // client's connection pool may open a connection long before it uses it.
            if !guard.is_required() {
                tcp.peek(&mut [0]).await?;
            }
            let opened = within(LOGIN_WITHIN, Stream::open(tcp, None, guard, handshakes)).await;
            opened.ok_or(io::ErrorKind::TimedOut)?
        };
        let stream = or(open, client.killed_as_error()).await?;

        let gateways = GATEWAYS.with(|it| Rc::clone(it.get_or_init(|| self.new_gateways())));
        Session::serve(self, gateways, client, stream).await
    }

    fn new_gateways(self: &Arc<Port>) -> Rc<Gateways> {
        crate::http::spawn(host::links::dial(Arc::clone(self)));
        Tenants::new(Arc::clone(&self.site), Arc::clone(&self.gateways), |gateway| gateway)
    }

    #[inline]
    fn conditions(&self) -> Conditions {
        let is_serving = self.site.serving.get().is_some();
        Conditions { credentials: self.site.guard.generation(), is_serving }
    }

    /// The state of the databases. All commands on keys are refused while the node starts, and
    /// while the databases are converted.
    fn view(&self) -> front::View {
        let layout::View { epoch, support, is_converting } = self.keeper.view();
        let refusal = match self.site.serving.get() {
            None => Some(errors::of_code(Code::NotReady, &self.site.startup.why())),
            Some(_) => is_converting.then_some(errors::CONVERTING),
        };
        front::View { epoch, support, refusal }
    }

    /// The settings of a front. They are complete once the node serves.
    fn front_setup(&self) -> front::Setup {
        let serving = self.site.serving.get();
        let addresses = Vec::from_iter(serving.map(|it| it.facts.advertise[..].into()));
        let settings = move || {
            let mut seed = [0; 16];
            getrandom::fill(&mut seed).expect("the kernel has random numbers");
            Settings {
                addresses: addresses.clone(),
                map: None,
                session_ttl: Duration::from_millis(SESSION_TTL_MS_MAX.into()),
                ready_within: RETRY_FOR,
                lanes: 1,
                sessions: 1,
                resume: None,
                seed,
            }
        };

        front::Setup {
            retry_for: RETRY_FOR,
            // Each tenant needs descriptors. One of them is for anonymous callers.
            tenants_max: serving.map_or(0, |it| it.principals_max) + 1,
            local_node: serving.filter(|it| it.facts.threads == 1).map(|it| it.facts.node.0),
            settings: Box::new(settings),
        }
    }
}

/// The Unix time, in microseconds.
fn unix_us() -> i64 {
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}
