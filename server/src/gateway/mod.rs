//! The gateway, through which any node can answer an HTTP request for any name.
//!
//! It is a client of its own cluster, built on the library that applications use. Each gateway
//! thread has a gateway of its own, and does the client's I/O itself (`driver`). The console has
//! one more, on the control thread. To the data plane, each is just one more client.
//!
//! Each principal has separate gateways (`tenants`). Their clients connect with the node's
//! certificate and name the principal, so the engines enforce the caller's rights and quotas.
//!
//! # Invariants
//!
//! - Nothing here blocks its thread.
//! - The gateway keeps no state that a caller needs later. Sessions, tokens and receipts are valid
//!   at every node.
//! - A gateway has no rights of its own, and shares no cached data with another principal's.

mod driver;
pub mod events;
mod near;
mod owners;
pub mod problem;
mod shares;
mod tenants;
#[cfg(test)]
mod tests;

pub use problem::Problem;
pub use tenants::Tenants;

use crate::http::{self, Serving, Site};
use crate::pool::{self, Pool, Use};
use crate::security::Guard;
use crate::telemetry::status::{Facts, GATEWAY_NAME};
use async_lock::OnceCell;
use client::gateway::Delegate;
use client::topic::Topic;
use client::{Client, NearCache, Transport};
use near::Near;
use owners::Legacy;
use shares::{Share, Shares};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::time::Duration;
use wire::Code;
use wire::auth::PrincipalId;
use wire::limits::SESSION_TTL_MS_MAX;

/// The maximum size of a CPU profile's folded text, in bytes.
const PROFILE_TEXT_BYTES_MAX: usize = 64 << 20;

/// The resources that all gateways of a node share, because they are limited per node and not per
/// thread.
#[derive(Default)]
pub struct Shared {
    shares: Shares,
    /// The near cache for anonymous callers. It uses the client of the first gateway that needed
    /// it.
    near: OnceCell<Near>,
    legacy: OnceCell<Legacy>,
    /// The deadline of each call, if it is not the library's default.
    deadline: Option<Duration>,
}

impl Shared {
    /// Creates the resources for gateways whose calls fail after `deadline`.
    pub fn with_deadline(deadline: Duration) -> Shared {
        Shared { deadline: Some(deadline), ..Shared::default() }
    }
}

/// One thread's gateway for one principal.
pub struct Gateway {
    site: Arc<Site>,
    shared: Arc<Shared>,
    principal: PrincipalId,
    share: Share,
    /// This principal's near cache, created on first use. Anonymous callers use `Shared::near`
    /// instead.
    near: OnceCell<Near>,
    link: OnceCell<Link>,
    /// The handles of each topic and of its subscriptions, by the topic's name.
    topics: RefCell<HashMap<Vec<u8>, Vec<Topic>>>,
    /// Whether the cluster is known to be at feature level 15 or above.
    is_upgraded: Cell<bool>,
    is_retired: Cell<bool>,
}

struct Link {
    /// The gateway's client. It is not closed at shutdown, because closing would wait for engines
    /// that have stopped. Its sessions own nothing, and expire.
    client: ManuallyDrop<Client>,
    delegate: Delegate,
}

impl Gateway {
    /// Creates a gateway. It connects to the cluster on the first request.
    fn new(site: Arc<Site>, shared: Arc<Shared>, principal: PrincipalId) -> Gateway {
        Gateway {
            share: shared.shares.of(Some(principal).filter(|it| site.guard.is_tenant(*it))),
            site,
            shared,
            principal,
            near: OnceCell::new(),
            link: OnceCell::new(),
            is_upgraded: Cell::new(false),
            is_retired: Cell::new(false),
            topics: RefCell::default(),
        }
    }

    /// Creates a gateway for the node's own work, which may see everything.
    pub fn of_node(site: Arc<Site>, shared: Arc<Shared>) -> Gateway {
        let principal =
            if site.guard.tls().is_some() { PrincipalId::ADMIN } else { PrincipalId::ANONYMOUS };
        Gateway::new(site, shared, principal)
    }

    /// Returns the state of the running node. Fails while the node is still starting.
    pub fn serving(&self) -> Result<&Serving, Problem> {
        let starts = || Problem::of(Code::NotReady, self.site.startup.why());
        self.site.serving.get().ok_or_else(starts)
    }

    /// The node's access control.
    pub fn guard(&self) -> &Guard {
        &self.site.guard
    }

    /// The principal for which this gateway acts.
    pub fn principal(&self) -> PrincipalId {
        self.principal
    }

    /// Whether this gateway gets no new requests, because its principal lost a permission, was
    /// removed or was idle.
    pub fn is_retired(&self) -> bool {
        self.is_retired.get()
    }

    /// Returns a transport that connects to any node with the principal's rights.
    pub fn transport(&self) -> Transport {
        transport(&self.site, self.principal)
    }

    /// Returns this gateway's client, connecting it on first use.
    pub async fn client(&self) -> Result<Client, Problem> {
        Ok(Client::clone(&self.link().await?.client))
    }

    /// Returns this principal's near cache, or `None` if the pool has no room for one. All
    /// anonymous callers share one per node.
    pub async fn near_cache(&self) -> Result<Option<&NearCache>, Problem> {
        let is_anonymous = self.principal == PrincipalId::ANONYMOUS;
        let cell = if is_anonymous { &self.shared.near } else { &self.near };
        if let Some(near) = cell.get() {
            return Ok(Some(&near.cache));
        }

        let Some((_share, bytes)) = near::reserve(&self.site.pool, self.principal) else {
            return Ok(None);
        };
        let create = async || -> Result<Near, Problem> {
            Ok(Near { cache: self.client().await?.near_cache(bytes)?, _share })
        };
        Ok(Some(&cell.get_or_try_init(create).await?.cache))
    }

    /// Drops the cached handles of a topic and its subscriptions, after a change to them.
    pub fn forget_topic(&self, name: &[u8]) {
        self.topics.borrow_mut().remove(name);
    }

    /// The advertised addresses of the cluster's nodes.
    pub async fn addresses(&self) -> Result<Vec<String>, Problem> {
        let gathered = (self.serving()?.gather)().await;
        Ok(gathered.nodes.nodes().map(|node| node.address.clone()).collect())
    }

    /// Counts a session that is about to be opened. Fails if too many were opened recently.
    pub async fn admit_session(&self) -> Result<(), Problem> {
        let nodes = self.client().await?.topology().0.len().max(1);
        let is_admitted = self.share.session(nodes);
        if !is_admitted {
            let why = "too many sessions were opened recently. Reuse a session, or use none: from feature level 15 on, locks without a session and keyed writes open none";
            return Err(Problem::of(Code::Busy, why));
        }
        Ok(())
    }

    /// Runs a blocking function on a new thread, and awaits its result.
    pub async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Problem> {
        let turn = self.share.thread().await;

        let (sender, receiver) = async_channel::bounded(1);
        let thread = std::thread::Builder::new().name("tercet-call".into()).spawn(move || {
            let _turn = turn;
            // Ignore a failed send, which means that the caller was cancelled.
            let _gone = sender.send_blocking(call());
        });
        thread.map_err(|why| Problem::of(Code::Busy, format!("cannot start a thread: {why}")))?;

        Ok(receiver.recv().await.expect("a panic ends the process"))
    }

    /// Awaits `wait`, but fails early if the node begins to stop.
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

    /// Returns an empty reservation in the memory for request bodies.
    pub fn reserve_body(&self) -> pool::Share<&Pool> {
        pool::Share::new(&*self.site.pool, Use::HttpRequests, self.principal)
    }

    /// Reserves the memory for a CPU profile, and returns the limit on its folded text in bytes. A
    /// profile is never refused, because it is needed most when the node is overloaded.
    pub fn reserve_profile(&self) -> (pool::Share<Arc<Pool>>, usize) {
        let pool = Arc::clone(&self.site.pool);
        let text_bytes = (pool.size().shared / 16).min(PROFILE_TEXT_BYTES_MAX);

        // Rendering needs a few times as much as the text.
        let mut share = pool::Share::new(pool, Use::Profiles, self.principal);
        share.resize(4 * text_bytes);
        (share, text_bytes)
    }

    /// Fails with `Busy` if the caller has too many response bytes waiting to be written. Call this
    /// before running a request that changes state and may have a large response. A check
    /// afterwards would be too late, because `Busy` tells the caller that the request had no
    /// effect.
    pub fn check_room_for_answers(&self) -> Result<(), Problem> {
        if self.site.is_clogged(self.principal) {
            Err(Problem::of(Code::Busy, http::CLOGGED))
        } else {
            Ok(())
        }
    }

    async fn link(&self) -> Result<&Link, Problem> {
        let connect = async || {
            let mut config = client_config(&self.site, &self.serving()?.facts, self.principal);
            if let Some(deadline) = self.shared.deadline {
                config = config.deadline(deadline);
            }

            let client = driver::connect(config).await?;
            Ok(Link { delegate: client.delegate(), client: ManuallyDrop::new(client) })
        };
        self.link.get_or_try_init(connect).await
    }
}

/// Returns a transport that connects to any node with a principal's rights.
pub fn transport(site: &Site, principal: PrincipalId) -> Transport {
    match site.guard.tls().filter(|_| principal != PrincipalId::ANONYMOUS) {
        Some(tls) => Transport::tls(tls.peer_connector(), credential(principal)),
        None => Transport::plain(),
    }
}

/// The credential in the hello of a node that acts for a principal.
pub fn credential(principal: PrincipalId) -> String {
    format!("principal:{}", principal.0)
}

/// The name under which a node's clients appear in status reports.
pub fn client_name(facts: &Facts) -> String {
    format!("{GATEWAY_NAME}{}", facts.node)
}

/// Configures a client of the node's own cluster, with a principal's rights.
pub fn client_config(site: &Site, facts: &Facts, principal: PrincipalId) -> client::Config {
    client::Config::new([&facts.listen, &facts.advertise])
        .transport(transport(site, principal))
        .name(client_name(facts))
        .session_ttl(Duration::from_millis(SESSION_TTL_MS_MAX.into()))
}

impl Drop for Gateway {
    /// Closes a principal's client in the background. Dropping it here would block the thread that
    /// does its I/O.
    fn drop(&mut self) {
        if self.principal != PrincipalId::ANONYMOUS
            && let Some(Link { client, delegate }) = self.link.take()
        {
            let handles = (delegate, self.near.take(), self.topics.take());
            http::spawn(async move {
                ManuallyDrop::into_inner(client).close_async().await;
                drop(handles);
            });
        }
    }
}
