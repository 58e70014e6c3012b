//! The HTTP transport: connections, their limits, and the monitoring paths. All other paths go to the [`Front`].
//!
//! It runs hyper on the control plane's executor. However many monitoring requests arrive, a data thread
//! answers at most one short status query per [`GATHERED_FOR`].
//!
//! | path | response |
//! |---|---|
//! | `/status` | the node's state as JSON ([`crate::telemetry::status`]) |
//! | `/metrics` | Prometheus text, or OpenMetrics if the client accepts it ([`crate::telemetry::metrics`]) |
//! | `/livez` | 200 while the process responds |
//! | `/readyz` | 200 if every replica on the node knows a leader and has caught up; otherwise 503 with the reason |
//!
//! Errors are RFC 9457 problem documents. During startup every path but `/livez` responds with 503 and names what the node is
//! waiting for.
//!
//! There is no TLS and no authentication, so the default address is loopback. HTTP/2 is not supported.
//!
//! # Invariants
//!
//! - The four paths above are always served: the front never occupies all slots, and idle connections are evicted (`slots`).
//! - A misbehaving connection is closed, and affects nothing else.

mod response;
mod slots;
mod socket;
mod connection;

pub use node::io::executor::sleep;
pub use response::{Answer, Body, nothing, problem, respond};

use crate::telemetry::metrics::{self, Exposition};
use crate::telemetry::status::{Facts, Gathered, Report};
use async_channel::{Receiver, Sender};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, ALLOW, HeaderValue};
use hyper::{Method, Request, StatusCode};
use node::io::executor::{self, Async};
use node::startup::Startup;
use slots::Slots;
use std::cell::OnceCell;
use std::convert::Infallible;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;
use wire::Code;

/// How long what was gathered answers further requests.
pub const GATHERED_FOR: Duration = Duration::from_millis(20);
/// What watchers ask.
pub const WATCHED: [&str; 4] = ["/status", "/metrics", "/livez", "/readyz"];
/// What is said while [`Site::is_clogged`].
pub const CLOGGED: &str =
    "too many large responses are waiting to be read by their clients. Retry, or use another node";
/// The rest after an accept that failed, most likely for want of a descriptor.
const ACCEPT_REST: Duration = Duration::from_millis(100);
const TEXT: &str = "text/plain; charset=utf-8";

/// What is awaited on this thread.
pub type Later<T> = Pin<Box<dyn Future<Output = T>>>;
/// Asks the engines for their state.
pub type Gather = Box<dyn Fn() -> Later<Gathered>>;
/// Answers all other paths. Its future is dropped when the caller goes away.
pub type Front = Box<dyn Fn(Request<Incoming>) -> Later<Answer>>;

/// The port, before it is served.
pub struct Port {
    /// Its socket.
    pub listener: Async<std::net::TcpListener>,
    /// How many connections it has slots for.
    pub connections: usize,
    /// Makes the front, on the thread that serves it.
    pub front: Box<dyn FnOnce(Rc<Site>) -> Front + Send>,
}

/// The node, as HTTP sees it.
pub struct Site {
    /// What the node waits for.
    pub startup: Startup,
    /// Set once it has started.
    pub serving: OnceCell<Serving>,
    slots: Rc<Slots>,
    /// A channel that carries nothing, and is closed when the node stops.
    stop: (Sender<Infallible>, Receiver<Infallible>),
}

/// What there is to see of a node that has started.
pub struct Serving {
    /// What does not change.
    pub facts: Rc<Facts>,
    /// Where the rest comes from.
    pub gather: Gather,
}

impl Site {
    /// Of a node that starts.
    pub fn new(startup: Startup, port: &Port) -> Site {
        let (serving, slots) = (OnceCell::new(), Rc::new(Slots::new(port.connections)));
        Site { startup, serving, slots, stop: async_channel::bounded(1) }
    }

    /// The node stops: each connection ends after its answer.
    pub fn stop(&self) {
        self.slots.close();
        self.stop.0.close();
    }

    /// Waits until the node stops.
    pub async fn stopping(&self) {
        let _closed = self.stop.1.recv().await;
    }

    /// Whether more than [`slots::ANSWERS_BYTES_MAX`] of answers wait to be written.
    pub fn is_clogged(&self) -> bool {
        self.slots.is_clogged()
    }

    /// Whether the front owes anybody an answer.
    pub fn is_answering(&self) -> bool {
        self.slots.busy() > 0
    }
}

/// Runs a task beside the others of this thread, to its end.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    executor::spawn(task).detach();
}

/// Serves until the task is dropped.
pub async fn serve(port: Port, site: Rc<Site>) {
    // A crowd that connects at once is not to wait for its SYNs to be repeated. If this fails, it does.
    let _ = rustix::net::listen(&port.listener, i32::try_from(port.connections).unwrap_or(-1));
    let front = Rc::new((port.front)(Rc::clone(&site)));
    let accept = async {
        let mut has_failed = false;
        loop {
            match port.listener.accept().await {
                Ok((stream, _)) => {
                    has_failed = false;
                    let slot = site.slots.take().await;
                    spawn(connection::converse(stream, slot, Rc::clone(&site), Rc::clone(&front)));
                }
                Err(e) => {
                    if !std::mem::replace(&mut has_failed, true) {
                        tracing::warn!(
                            "cannot accept HTTP connections, which wait in the listen backlog: {e}"
                        );
                    }
                    sleep(ACCEPT_REST).await;
                }
            }
        }
    };
    futures_lite::future::or(accept, site.slots.watch()).await;
}

/// Answers one of [`WATCHED`].
async fn watched(site: &Site, request: &Request<Incoming>) -> Answer {
    let (method, path) = (request.method(), request.uri().path());
    if method != Method::GET && method != Method::HEAD {
        let detail = format!("{path} is read-only: use GET");
        let mut answer = match *method {
            Method::OPTIONS => nothing(StatusCode::NO_CONTENT),
            _ => problem(StatusCode::METHOD_NOT_ALLOWED, Code::UnknownKind, &detail, []),
        };
        answer.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
        return answer;
    }
    if path == "/livez" {
        return respond(StatusCode::OK, TEXT, "live\n");
    }
    let unready = |why: &str| problem(StatusCode::SERVICE_UNAVAILABLE, Code::NotReady, why, []);
    let Some(site) = site.serving.get() else { return unready(&site.startup.why()) };
    let gathered = (site.gather)().await;
    match path {
        "/status" => {
            respond(StatusCode::OK, "application/json", Report::new(&site.facts, &gathered).json())
        }
        "/metrics" => {
            let accepted =
                request.headers().get_all(ACCEPT).iter().filter_map(|it| it.to_str().ok());
            let format = Exposition::accepted(accepted);
            let text = format.of(metrics::text(&site.facts, &gathered));
            respond(StatusCode::OK, format.media_type(), text)
        }
        _ => match gathered.unready(&site.facts) {
            None => respond(StatusCode::OK, TEXT, "ready\n"),
            Some(why) => unready(&why),
        },
    }
}

#[cfg(test)]
mod tests;
