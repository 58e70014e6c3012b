//! The gateway threads, which serve the connections of the HTTP and Redis ports, and relay others.
//!
//! Each is a single-threaded tokio runtime with its own request handler, a [`Front`](super::Front).
//! A connection goes to the thread that has the fewest connections, and stays there. The first
//! thread starts with the process. Another starts only when every running thread has a connection.
//!
//! The threads run until the process exits and never drop their state. Their clients are therefore
//! not closed when the node stops, and the callers keep their locks and messages.

use super::connection::serve_connection;
use super::site::Site;
use super::slots::Slot;
use super::stream::{Handshakes, Stream};
use super::{Later, MakeFront, relay};
use async_channel::{Receiver, Sender};
use node::io::executor;
use node::mailbox::RelayRequest;
use std::io;
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tls::Session;
use tokio::runtime::{Builder, Handle, LocalOptions};

/// The gateway threads of a node.
pub struct Threads {
    site: Arc<Site>,
    make_front: MakeFront,
    running: Vec<Thread>,
    /// True once a thread has failed to start. After that, no further threads are started.
    has_failed: bool,
}

struct Thread {
    /// The queue of connections assigned to this thread. The connection limits bound its length.
    queue: Sender<Accepted>,
    /// A reference count of the thread's connections: each holds a clone.
    load: Arc<()>,
}

/// A function that serves one Redis connection on a gateway thread.
pub type Conversation = Box<dyn FnOnce(tokio::net::TcpStream, Rc<Handshakes>) -> Later<()> + Send>;

/// The protocol of an accepted connection, with the state needed to serve it.
pub enum Role {
    Http(Arc<Slot>),
    Redis(Conversation),
    Relay(Box<RelayRequest>, Option<Box<Session>>),
}

struct Accepted {
    stream: TcpStream,
    role: Role,
    load: Arc<()>,
}

impl Threads {
    /// Creates the set of gateway threads, and starts the first one.
    pub fn start(site: Arc<Site>, make_front: MakeFront) -> io::Result<Threads> {
        let mut threads = Threads { site, make_front, running: Vec::new(), has_failed: false };
        threads.add()?;
        Ok(threads)
    }

    /// Passes a non-blocking connection to the least loaded thread.
    pub fn assign(&mut self, stream: TcpStream, role: Role) {
        let most = self.site.serving.get().map_or(1, |serving| serving.gateway_threads);
        let may_add = self.running.len() < most && !self.has_failed;
        if may_add && self.running.iter().all(|thread| thread.connections() > 0) {
            let added = self.add();
            if let Err(why) = added {
                self.has_failed = true;
                let running = self.running.len();
                tracing::warn!(
                    "cannot start a gateway thread, so {running} of {most} serve HTTP: {why}"
                );
            }
        }

        let thread =
            self.running.iter().min_by_key(|it| it.connections()).expect("one has started");
        let accepted = Accepted { stream, role, load: Arc::clone(&thread.load) };
        let is_queued = thread.queue.try_send(accepted).is_ok();
        assert!(is_queued, "a gateway thread never ends");
    }

    /// Starts another gateway thread, and waits until its runtime is built.
    fn add(&mut self) -> io::Result<()> {
        let site = Arc::clone(&self.site);
        let make_front = Arc::clone(&self.make_front);
        let (queue, accepted) = async_channel::unbounded();

        // The thread sends an error if it fails to start, and otherwise closes the channel.
        let (error_sender, start_error) = mpsc::channel();
        let run = move || {
            let runtime =
                Builder::new_current_thread().enable_all().build_local(LocalOptions::default());
            match runtime {
                Ok(runtime) => {
                    drop(error_sender);
                    runtime.block_on(serve(site, make_front, accepted));
                }
                Err(why) => error_sender.send(why).expect("the starting thread waits"),
            }
        };
        std::thread::Builder::new().name("tercet-gateway".into()).spawn(run)?;

        match start_error.recv() {
            Ok(why) => Err(why),
            Err(_closed_without_error) => {
                self.running.push(Thread { queue, load: Arc::default() });
                Ok(())
            }
        }
    }
}

impl Thread {
    fn connections(&self) -> usize {
        Arc::strong_count(&self.load) - 1
    }
}

/// Runs a gateway thread's main task, which spawns a task for each assigned connection.
async fn serve(site: Arc<Site>, make_front: MakeFront, accepted: Receiver<Accepted>) {
    // All connections of this thread share its HTTP handler, and its limiter of TLS handshakes.
    let http_handler = Rc::new(make_front(Arc::clone(&site)));
    let handshakes = Rc::new(Handshakes::default());

    while let Ok(Accepted { stream, role, load }) = accepted.recv().await {
        let site = Arc::clone(&site);
        let http_handler = Rc::clone(&http_handler);
        let handshakes = Rc::clone(&handshakes);
        spawn(async move {
            // The connection counts towards the thread's load until this task ends.
            let _load = load;

            match (tokio::net::TcpStream::from_std(stream), role) {
                (Ok(stream), Role::Http(slot)) => {
                    serve_connection(stream, &slot, &site, &http_handler, &handshakes).await
                }
                (Ok(stream), Role::Redis(serve_redis)) => serve_redis(stream, handshakes).await,
                (Ok(stream), Role::Relay(request, session)) => {
                    Box::pin(relay::serve(&site, Stream::resume(stream, session), *request)).await
                }
                (Err(why), _) => {
                    tracing::debug!("cannot watch a connection, so it is closed: {why}")
                }
            }
        });
    }

    // The queue has closed. Never return, because that would drop the gateways and the connections
    // that are still open.
    std::future::pending().await
}

/// Whether this is a gateway thread. The only other thread that handles requests is the control
/// thread.
pub fn is_gateway_thread() -> bool {
    Handle::try_current().is_ok()
}

/// Spawns a detached task on this thread's executor.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    if is_gateway_thread() {
        tokio::task::spawn_local(task);
    } else {
        executor::spawn(task).detach();
    }
}

/// Awaits `work`, or returns `None` if that takes longer than `limit`.
pub async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    let too_late = async {
        sleep(limit).await;
        None
    };
    futures_lite::future::or(async { Some(work.await) }, too_late).await
}

/// Waits for `duration` on this thread's timers.
pub async fn sleep(duration: Duration) {
    if is_gateway_thread() {
        // Boxing the timer keeps request futures small. The allocation is rare, because few
        // requests sleep.
        Box::pin(tokio::time::sleep(duration)).await;
    } else {
        executor::sleep(duration).await;
    }
}
