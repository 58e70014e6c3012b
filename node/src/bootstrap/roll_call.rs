//! Sends and answers roll calls in a running node, as [`Attendance`] directs.
//!
//! A node sends roll calls to each member that it has no connection (link) to. A roll call tells
//! whichever node listens at the member's address that this cluster expects the member there. This
//! stops a member that has lost its disk from founding a second cluster.
//!
//! Each address is called from its own thread, because a DNS lookup or a dead host can block for a
//! long time, and must not delay the calls to other peers.

use super::exchange::{self, Exchange, ExchangeError};
use crate::net::Socket;
use crate::storage::data_dir::{DataDir, Manifest};
use crossbeam::channel::{Receiver, RecvTimeoutError, Sender};
use engine::cluster::Halt;
use engine::cluster::PeerAddresses;
use engine::cluster::roll_call::{Attendance, CALL_EVERY, CALL_TIMEOUT};
use engine::ids::{ClusterId, NodeId};
use engine::machine::meta::Meta;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tls::Security;
use tracing::warn;
use wire::Code;
use wire::peer::{RollCall, RollCallReply};

/// The interval between lookups of a peer's host name.
const RESOLVE_EVERY: Duration = Duration::from_secs(1);

/// Sends roll calls to the peers that have no link, and answers incoming roll calls. Dropping this
/// value ends its threads.
pub struct RollCalls {
    attendance: Attendance,
    /// Maps a peer's (id, address) to a sender for the thread that calls that peer. Dropping the
    /// sender ends the thread.
    callers: BTreeMap<(u32, String), Sender<()>>,
    security: Option<Arc<Security>>,
}

impl RollCalls {
    /// Starts sending roll calls to each peer, until that peer has a link.
    pub fn start(
        dir: &DataDir,
        manifest: &Manifest,
        peers: &PeerAddresses,
        security: Option<Arc<Security>>,
    ) -> RollCalls {
        let attendance = Attendance::new(manifest.record(), dir.origin(), peers.clone());
        let mut calls = RollCalls { attendance, callers: BTreeMap::new(), security };
        calls.update_callers();
        calls
    }

    /// Applies a newer member list.
    pub fn on_members(&mut self, members: Meta) {
        self.attendance.on_members(members);
        self.update_callers();
    }

    /// Updates the set of peers that currently have a link.
    pub fn on_links(&mut self, linked: BTreeSet<NodeId>) {
        self.attendance.on_links(linked);
        self.update_callers();
    }

    /// Answers an incoming roll call. The reply fits the send buffer of a new socket, so this does
    /// not block.
    ///
    /// # Errors
    /// A [`Halt`] if the roll call shows that this node must stop, for example because it founded a
    /// second cluster after losing its disk.
    pub fn on_call(&self, caller: Socket, call: &RollCall) -> Result<(), Halt> {
        let reply = self.attendance.on_call(call)?;
        // Ignore errors, because a peer that gets no reply repeats its roll call.
        let _ = Exchange::over(caller, CALL_TIMEOUT)
            .and_then(|mut exchange| exchange.send(RollCallReply::KIND, |body| reply.encode(body)));
        Ok(())
    }

    fn update_callers(&mut self) {
        let mut old = std::mem::take(&mut self.callers);
        for (address, call) in self.attendance.calls() {
            let key = (call.to, address);
            let (_, address) = &key;
            let caller = match old.remove(&key) {
                None => start_caller(self.security.clone(), address.clone(), call),
                running => running,
            };
            if let Some(caller) = caller {
                self.callers.insert(key, caller);
            }
        }
    }
}

fn start_caller(
    security: Option<Arc<Security>>,
    address: String,
    call: RollCall,
) -> Option<Sender<()>> {
    let (sender, ended) = crossbeam::channel::bounded(0);
    let thread = std::thread::Builder::new().name("tercet-roll".into());
    let started =
        thread.spawn(move || call_periodically(security.as_deref(), &address, &call, &ended));
    if let Err(error) = &started {
        warn!(%error, node = call.to, "cannot start a thread to contact a disconnected peer");
    }
    started.ok().map(|_| sender)
}

/// Sends a roll call to one peer every `CALL_EVERY`, until the sender of `ended` is dropped. The
/// first call also waits one period, because most links reconnect within that time.
fn call_periodically(
    security: Option<&Security>,
    address: &str,
    call: &RollCall,
    ended: &Receiver<()>,
) {
    let mut resolver = CachingResolver::new(address);
    let mut has_warned = false;
    let mut next_call_at = Instant::now() + CALL_EVERY;

    while ended.recv_deadline(next_call_at) == Err(RecvTimeoutError::Timeout) {
        next_call_at = Instant::now() + CALL_EVERY;
        let Ok(reply) = exchange::call(security, resolver.targets(), call, CALL_TIMEOUT) else {
            continue;
        };

        let is_restored_copy = reply.restored_from == call.cluster;
        if is_restored_copy && !has_warned {
            has_warned = true;
            let node = call.to;
            let restored = ClusterId(reply.cluster);
            warn!(
                "cluster {restored}, restored from a backup of this cluster, answers at {address}, the address of node {node}. Both clusters are running and may grant the same lock. Stop the one that you do not want"
            );
        }
    }
}

/// Resolves one address, and reuses the result for `RESOLVE_EVERY`.
struct CachingResolver<'a> {
    address: &'a str,
    targets: Vec<SocketAddr>,
    resolved_at: Option<Instant>,
}

impl CachingResolver<'_> {
    fn new(address: &str) -> CachingResolver<'_> {
        CachingResolver { address, targets: Vec::new(), resolved_at: None }
    }

    /// Returns the socket addresses. There are none if the name cannot be resolved.
    fn targets(&mut self) -> &[SocketAddr] {
        let is_stale = self.resolved_at.is_none_or(|at| at.elapsed() >= RESOLVE_EVERY);
        if is_stale {
            self.targets = self.address.to_socket_addrs().into_iter().flatten().collect();
            self.resolved_at = Some(Instant::now());
        }
        &self.targets
    }
}

/// True if a member of `manifest.cluster` answers at `address`. Also true if the node there
/// requires TLS and this node has none: it cannot be asked then, and may be a member.
pub fn is_member_at(
    manifest: &Manifest,
    address: &str,
    within: Duration,
    security: Option<&Security>,
) -> bool {
    match exchange::ask_within(security, address, &manifest.record().hello(), within) {
        Ok(answer) => answer.cluster == manifest.cluster.0,
        Err(ExchangeError::Refused { code, .. }) => code == Code::CredentialMissing.number(),
        Err(ExchangeError::Unreachable(_)) => false,
    }
}
