//! The gateway, through which any node can answer an HTTP request for any name.
//!
//! It is a client of its own cluster, built on the library that applications use. Each gateway thread has a gateway
//! of its own, and does the client's I/O itself (`driver`). The console has one more, on the control thread. To the data plane,
//! each is just one more client.
//!
//! # Invariants
//!
//! - Nothing here blocks its thread.
//! - The gateway keeps no state that a caller needs later. Sessions, tokens and receipts are valid at every node.

mod driver;
pub mod events;
mod owners;
pub mod problem;

pub use problem::Problem;

use crate::http::{self, Serving, Site};
use async_lock::{OnceCell, Semaphore};
use client::gateway::Delegate;
use client::topic::Topic;
use client::{Client, NearCache};
use owners::Legacy;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::mem::ManuallyDrop;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use wire::Code;
use wire::limits::SESSION_TTL_MS_MAX;

/// Threads that make blocking calls at a time.
const BLOCKING_MAX: usize = 8;
/// What the node's copies of lines may take, in bytes.
const NEAR_BYTES_MAX: usize = 16 << 20;
/// Sessions that all gateways of a cluster open in a second. A shard remembers 500,000, each for 20 minutes past its end.
pub const SESSIONS_PER_SECOND: f64 = 200.0;
/// Those that one node opens at once, after a quiet time.
pub const SESSIONS_AT_ONCE: f64 = 5_000.0;

/// The resources that all gateways of a node share, because their limits are the node's.
pub struct Shared {
    /// Each open event stream holds a permit.
    streams: Arc<Semaphore>,
    /// Each blocking call holds a permit.
    threads: Arc<Semaphore>,
    /// It uses the client of the gateway that needed it first.
    near: OnceCell<NearCache>,
    legacy: OnceCell<Legacy>,
    /// The number of sessions that the node may open, and the time at which that was computed.
    sessions: Mutex<(f64, Instant)>,
}

impl Default for Shared {
    fn default() -> Shared {
        let [streams, threads] =
            [events::STREAMS_MAX, BLOCKING_MAX].map(Semaphore::new).map(Arc::new);
        let sessions = Mutex::new((SESSIONS_AT_ONCE, Instant::now()));
        Shared { streams, threads, near: OnceCell::new(), legacy: OnceCell::new(), sessions }
    }
}

/// One thread's gateway.
pub struct Gateway {
    site: Arc<Site>,
    shared: Arc<Shared>,
    link: OnceCell<Link>,
    topics: RefCell<HashMap<Vec<u8>, Topic>>,
    /// Whether the cluster is known to be at feature level 15 or above.
    is_upgraded: Cell<bool>,
}

struct Link {
    /// It is never closed, because that would wait for engines that have stopped. Its sessions own nothing, and expire.
    client: ManuallyDrop<Client>,
    delegate: Delegate,
}

impl Gateway {
    /// A gateway that connects to its cluster on the first request.
    pub fn new(site: Arc<Site>, shared: Arc<Shared>) -> Gateway {
        Gateway {
            site,
            shared,
            link: OnceCell::new(),
            is_upgraded: Cell::new(false),
            topics: RefCell::default(),
        }
    }

    /// The node, once it has started.
    pub fn serving(&self) -> Result<&Serving, Problem> {
        let starts = || Problem::of(Code::NotReady, self.site.startup.why());
        self.site.serving.get().ok_or_else(starts)
    }

    /// This gateway's client. The first request makes it.
    pub async fn client(&self) -> Result<Client, Problem> {
        Ok(Client::clone(&self.link().await?.client))
    }

    /// The node's copies of lines.
    pub async fn near_cache(&self) -> Result<&NearCache, Problem> {
        let make = async || Ok(self.client().await?.near_cache(NEAR_BYTES_MAX)?);
        self.shared.near.get_or_try_init(make).await
    }

    /// Its policy has changed.
    pub fn forget_topic(&self, name: &[u8]) {
        self.topics.borrow_mut().remove(name);
    }

    /// Where clients reach the cluster's nodes.
    pub async fn addresses(&self) -> Result<Vec<String>, Problem> {
        let gathered = (self.serving()?.gather)().await;
        Ok(gathered.nodes.nodes().map(|node| node.address.clone()).collect())
    }

    /// Counts a session that is about to be opened, unless too many were lately.
    pub async fn admit_session(&self) -> Result<(), Problem> {
        let nodes = self.client().await?.topology().0.len().max(1);
        let mut sessions = self.shared.sessions.lock().unwrap_or_else(PoisonError::into_inner);
        let (left, at) = *sessions;
        let earned = at.elapsed().as_secs_f64() * SESSIONS_PER_SECOND / nodes as f64;
        let left = SESSIONS_AT_ONCE.min(left + earned);
        if left < 1.0 {
            let why = "too many sessions were opened recently. Reuse a session, or use none: from feature level 15 on, locks without a session and keyed writes open none";
            return Err(Problem::of(Code::Busy, why));
        }
        *sessions = (left - 1.0, Instant::now());
        Ok(())
    }

    /// Makes a call that blocks, on a thread of its own.
    pub async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Problem> {
        let turn = self.shared.threads.acquire_arc().await;
        let (tell, told) = async_channel::bounded(1);
        let thread = std::thread::Builder::new().name("tercet-call".into()).spawn(move || {
            let _turn = turn;
            // Whoever asked may have gone.
            let _gone = tell.send_blocking(call());
        });
        thread.map_err(|why| Problem::of(Code::Busy, format!("cannot start a thread: {why}")))?;
        Ok(told.recv().await.expect("a panic ends the process"))
    }

    /// Gives up what may wait for long when the node stops.
    pub async fn unless_stopping<T>(
        &self,
        wait: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let stops = async {
            self.site.stopping().await;
            Err(Problem::of(Code::Stopping, Code::Stopping.advice()))
        };
        futures_lite::future::or(wait, stops).await
    }

    /// Whether a request may be done whose answer may be large, and can't be refused afterwards.
    pub fn has_room_for_answers(&self) -> Result<(), Problem> {
        if self.site.is_clogged() { Err(Problem::of(Code::Busy, http::CLOGGED)) } else { Ok(()) }
    }

    fn client_config(&self) -> Result<client::Config, Problem> {
        let facts = &self.serving()?.facts;
        Ok(client::Config::new([&facts.listen, &facts.advertise])
            .name(format!("http of node {}", facts.node))
            .session_ttl(Duration::from_millis(SESSION_TTL_MS_MAX.into())))
    }

    async fn link(&self) -> Result<&Link, Problem> {
        let connect = async || {
            let client = driver::connect(self.client_config()?).await?;
            Ok(Link { delegate: client.delegate(), client: ManuallyDrop::new(client) })
        };
        self.link.get_or_try_init(connect).await
    }
}
