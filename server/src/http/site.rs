//! The state that the control thread and all gateway threads share.

use super::Later;
use super::forward::Forwarder;
use super::response::Answer;
use super::slots::Usage;
use crate::config::MemoryBudget;
use crate::pool::{Pool, Use};
use crate::security::{Caller, Guard};
use crate::telemetry::status::{Facts, Gathered, RedisCounters};
use arc_swap::ArcSwap;
use async_channel::{Receiver, Sender};
use engine::machine::meta::Meta;
use hyper::http::request::Parts;
use node::mailbox::RelayRequest;
use node::net::Socket;
use node::startup::Startup;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, OnceLock};
use wire::auth::PrincipalId;

/// Asks the engines for their state. Any thread may call it.
pub type Gather = Box<dyn Fn() -> Later<Gathered> + Send + Sync>;

/// The node state that the HTTP and Redis handlers share across threads.
pub struct Site {
    /// The progress of the node's startup.
    pub startup: Startup,
    /// The node's access control.
    pub guard: Arc<Guard>,
    /// The memory for buffers and scripts.
    pub pool: Arc<Pool>,
    /// The counters of the Redis port.
    pub redis: Arc<RedisCounters>,
    /// The queue of connections that wait for a gateway thread to relay them.
    pub(super) to_relay: (Sender<ToRelay>, Receiver<ToRelay>),
    /// The state of the running node; unset until startup completes.
    pub serving: OnceLock<Serving>,
    /// The node's latest copy of the meta shard's state; empty until startup completes.
    pub nodes: ArcSwap<Meta>,
    pub(super) usage: Arc<Usage>,
    /// The number of Redis connections that are served.
    others_busy: AtomicUsize,
    control: Forwarder,
    /// A channel that carries nothing, and is closed when the node stops.
    stop_sender: Sender<!>,
    stop_receiver: Receiver<!>,
}

type ToRelay = (Socket, RelayRequest);

/// The state that exists once the node has started.
pub struct Serving {
    /// The node's fixed properties.
    pub facts: Arc<Facts>,
    /// A function that queries the node's current state.
    pub gather: Gather,
    /// The maximum number of gateway threads.
    pub gateway_threads: usize,
    /// The maximum number of principals for which one thread keeps a gateway.
    pub principals_max: usize,
}

impl Site {
    pub(super) fn new(
        startup: Startup,
        guard: Arc<Guard>,
        connections: usize,
        memory: MemoryBudget,
        control: Forwarder,
    ) -> Site {
        let pool = Arc::new(Pool::new(memory.0));
        let usage = Arc::new(Usage::new(connections, Arc::clone(&pool)));
        let (stop_sender, stop_receiver) = async_channel::bounded(1);

        Site {
            startup,
            guard,
            pool,
            redis: Arc::default(),
            to_relay: async_channel::unbounded(),
            serving: OnceLock::new(),
            nodes: ArcSwap::default(),
            usage,
            others_busy: AtomicUsize::new(0),
            control,
            stop_sender,
            stop_receiver,
        }
    }

    /// Passes a connection that a data thread has admitted for relaying to a gateway thread.
    pub fn relay(&self, socket: Socket, request: RelayRequest) {
        let _never_closed = self.to_relay.0.try_send((socket, request));
    }

    /// Begins the shutdown: each connection closes after its current response.
    pub fn stop(&self) {
        self.stop_sender.close();
    }

    /// Whether [`Site::stop`] was called.
    pub fn is_stopping(&self) -> bool {
        self.stop_sender.is_closed()
    }

    /// Waits until the node stops.
    pub async fn stopping(&self) {
        let _closed = self.stop_receiver.recv().await;
    }

    /// True if the unwritten responses to `principal` have reached their memory limit.
    pub fn is_clogged(&self, principal: PrincipalId) -> bool {
        self.pool.is_spent(Use::HttpResponses, principal)
    }

    /// True if any HTTP request is in progress, or any Redis connection is still served.
    pub fn is_answering(&self) -> bool {
        self.usage.busy() > 0 || self.others_busy.load(SeqCst) > 0
    }

    /// Counts a Redis connection until the returned guard is dropped. A stopping node waits for
    /// these connections, which close once their commands are answered.
    pub fn answering(&self) -> impl Drop {
        struct Answering<'a>(&'a AtomicUsize);
        impl Drop for Answering<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, SeqCst);
            }
        }

        self.others_busy.fetch_add(1, SeqCst);
        Answering(&self.others_busy)
    }

    /// Forwards a request to the control thread, and returns its response. The request must already
    /// be authorized.
    pub async fn forward_to_control_thread(&self, head: Parts, caller: Caller) -> Answer {
        self.control.forward(head, caller).await
    }
}
