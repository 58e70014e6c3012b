//! The HTTP transport: connections, their limits, and the monitoring paths in the table below. All
//! other paths go to the [`Front`], the handler for the API and the console.
//!
//! The control thread accepts connections, and the gateway `threads` run hyper on them. The
//! monitoring paths and the console are computed on the control thread (`forward`), so they do not
//! delay the API. However many monitoring requests arrive, a data thread answers at most one short
//! status query per [`GATHERED_FOR`].
//!
//! | path | response |
//! |---|---|
//! | `/status` | the node's state as JSON ([`crate::telemetry::status`]) |
//! | `/metrics` | Prometheus text, or OpenMetrics if the client accepts it ([`crate::telemetry::metrics`]) |
//! | `/livez` | 200 while the process responds |
//! | `/readyz` | 200 if every replica on the node knows a leader and has caught up; otherwise 503 with the reason |
//!
//! Errors are RFC 9457 problem documents. During startup every path but `/livez` responds with 503
//! and names what the node is waiting for.
//!
//! Unless the node is open, the port also speaks TLS (`stream`), and each request is authenticated
//! before it is dispatched. The two probes never need TLS or a credential. HTTP/2 is not supported.
//!
//! # Invariants
//!
//! - The four paths above can always get a connection. Other requests may not keep all connections
//!   busy, and idle connections are closed to make room (`slots`).
//! - A misbehaving connection is closed, and affects nothing else.
//! - Every limit applies to the node as a whole, not to each thread.

mod response;
mod slots;
mod stream;
mod socket;
mod forward;
mod site;
mod monitoring;
mod revocation;
mod connection;
pub mod relay;
mod threads;

pub use monitoring::MONITORING_PATHS;
pub use response::{Answer, Body, nothing, problem, refused, respond};
pub use site::{Gather, Serving, Site};
pub use stream::{Handshakes, Stream};
pub use threads::{is_gateway_thread, sleep, spawn, within};

use crate::config::MemoryBudget;
use crate::security::{Caller, Guard};
use forward::Requests;
use futures_lite::future::or;
use hyper::Request;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use node::io::executor::Async;
use node::net::sockets;
use node::startup::Startup;
use slots::Slots;
use std::cell::RefCell;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use threads::{Conversation, Role, Threads};

/// The time for which the result of a status query is reused.
pub const GATHERED_FOR: Duration = Duration::from_millis(20);
/// The error message while [`Site::is_clogged`] is true.
pub const CLOGGED: &str =
    "too many large responses are waiting to be read by their clients. Retry, or use another node";
/// The pause after a failed accept, whose likely cause is a lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The listen backlog that requests the system's maximum.
const BACKLOG_SYSTEM_MAX: i32 = -1;

/// A boxed future that stays on its thread.
pub type Later<T> = Pin<Box<dyn Future<Output = T>>>;
/// The handler for all paths except the monitoring paths. It runs on a gateway thread, and applies
/// the access rules. Its future is dropped if the caller disconnects.
pub type Front = Box<dyn Fn(Request<Incoming>, Caller) -> Later<Answer>>;
/// The handler, on the control thread, for requests that a `Front` passes to
/// `Site::forward_to_control_thread`.
pub type Pages = Box<dyn Fn(Parts, Caller) -> Later<Answer>>;
/// A callback that admits a connection to the Redis port, or refuses it with `None`. It runs on the
/// control thread.
pub type Admit = Box<dyn Fn(&TcpStream) -> Option<Conversation> + Send>;
type MakeFront = Arc<dyn Fn(Arc<Site>) -> Front + Send + Sync>;

/// The constructors of the request handlers. Each is called on the thread that runs its handler.
pub struct Handlers {
    /// Creates the `Front` handler, once for each gateway thread.
    pub front: MakeFront,
    /// Creates the `Pages` handler, once, on the control thread.
    pub pages: Box<dyn FnOnce(Arc<Site>) -> Pages + Send>,
}

/// The HTTP port when it is listening but not yet serving requests.
pub struct Port {
    /// The node state that this port's handlers share.
    pub site: Arc<Site>,
    listener: Async<TcpListener>,
    /// The listener for the Redis port. Its connections run on the same gateway threads as HTTP
    /// connections.
    redis: Option<(Async<TcpListener>, Admit)>,
    threads: Threads,
    forwarded: Requests,
    make_pages: Box<dyn FnOnce(Arc<Site>) -> Pages + Send>,
}

impl Port {
    /// Prepares to serve up to `connections` at once, and starts the first gateway thread.
    pub fn open(
        listener: TcpListener,
        connections: usize,
        memory: MemoryBudget,
        startup: Startup,
        guard: Arc<Guard>,
        Handlers { front, pages: make_pages }: Handlers,
    ) -> io::Result<Port> {
        // Enlarge the backlog, so a burst of clients need not resend SYNs. If this fails, they are
        // only delayed.
        let backlog = i32::try_from(connections).unwrap_or(BACKLOG_SYSTEM_MAX);
        let _ = rustix::net::listen(&listener, backlog);

        // The gateway threads forward some requests to the control thread, through this channel.
        let (forwarder, forwarded) = forward::channel();
        let site = Arc::new(Site::new(startup, guard, connections, memory, forwarder));
        let threads = Threads::start(Arc::clone(&site), front)?;
        Ok(Port {
            site,
            listener: Async::new(listener)?,
            redis: None,
            threads,
            forwarded,
            make_pages,
        })
    }

    /// Adds the Redis port's listener, whose connections are served on the same gateway threads.
    pub fn add_redis(&mut self, listener: TcpListener, admit: Admit) -> io::Result<()> {
        let _ = rustix::net::listen(&listener, BACKLOG_SYSTEM_MAX);
        self.redis = Some((Async::new(listener)?, admit));
        Ok(())
    }

    /// Accepts connections, enforces their timeouts and answers forwarded requests. Runs on the
    /// control thread until the task is dropped.
    pub async fn serve(self) {
        let Port { site, listener, redis, threads, forwarded, make_pages } = self;
        let slots = Slots::new(Arc::clone(&site.usage));

        // The gateway threads forward two kinds of requests: for monitoring, and for the console's
        // pages.
        let pages = make_pages(Arc::clone(&site));
        let answer_forwarded = forwarded.serve(|head, caller| {
            if monitoring::access(head.uri.path()).is_none() {
                return pages(head, caller);
            }
            let site = Arc::clone(&site);
            Box::pin(async move { monitoring::answer(&site, &head).await })
        });

        let threads = &RefCell::new(threads);
        let accept_http =
            accept("HTTP", &listener, threads, async |_| Some(Role::Http(slots.take().await)));
        let accept_redis = async {
            let Some((listener, admit)) = &redis else { return std::future::pending().await };
            accept("Redis", listener, threads, async |socket| admit(socket).map(Role::Redis)).await;
        };

        let accept_relayed = async {
            while let Ok((socket, request)) = site.to_relay.1.recv().await {
                let tcp = TcpStream::from(socket.fd);
                if tcp.set_nonblocking(true).is_ok() {
                    threads.borrow_mut().assign(tcp, Role::Relay(request.into(), socket.tls));
                }
            }
        };

        // `or` runs the loops concurrently.
        let accept_all = or(or(accept_http, accept_redis), accept_relayed);
        or(or(answer_forwarded, slots.watch()), accept_all).await;
    }
}

/// Accepts connections forever, and assigns each to a gateway thread. A connection is closed if
/// `admit` returns `None`.
async fn accept(
    protocol: &str,
    listener: &Async<TcpListener>,
    threads: &RefCell<Threads>,
    admit: impl AsyncFn(&TcpStream) -> Option<Role>,
) {
    use rustix::net::{SocketFlags, accept_with};

    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let accept_one = |listener: &TcpListener| Ok(accept_with(listener, flags)?);

    let mut is_failing = false;
    loop {
        match listener.read_with(accept_one).await {
            Ok(socket) => {
                is_failing = false;
                sockets::tune(&socket, sockets::Options::CLIENT);
                let socket = TcpStream::from(socket);
                if let Some(role) = admit(&socket).await {
                    threads.borrow_mut().assign(socket, role);
                }

                // Yield after each connection. During a flood of connections, there may always be
                // another one to accept and a free slot for it. This loop would then never wait,
                // and would starve the control thread's other tasks.
                futures_lite::future::yield_now().await;
            }
            Err(e) => {
                // Log only the first of consecutive failures.
                if !is_failing {
                    is_failing = true;
                    tracing::warn!(
                        "cannot accept {protocol} connections, which wait in the listen backlog: {e}"
                    );
                }
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

#[cfg(test)]
pub mod tests;
