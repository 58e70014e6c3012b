//! Links to the other nodes (peers). A link is a TCP connection between one of this node's engines
//! and one of a peer's.
//!
//! If a peer has as many engines as this node, engine k is linked to the peer's engine k. Otherwise
//! an engine may have links to several of the peer's engines ([`Pairing`]). An engine treats a peer
//! as up only while all of its links to that peer are up.
//!
//! # How it works
//!
//! Only the node with the higher id dials, so two nodes never open the same link at once. It
//! retries with a backoff that grows from [`BACKOFF_MIN`] to [`BACKOFF_MAX`], reduced by a random
//! jitter of up to half. An attempt times out after [`DIAL_MAX`](super::DIAL_MAX), and a silent
//! link is redialled. Links are therefore back within 2 seconds of the end of a network outage,
//! however long it was.
//!
//! Both sides first send a [`PeerHello`](wire::peer::PeerHello), and validate the other's cluster,
//! node id, engine and incarnation (the random id of its data directory). A node whose disk was
//! wiped has a new incarnation and is refused, because it has forgotten its votes. If a peer dials
//! a link that is already up, the new connection replaces the old one, because the peer has either
//! restarted or seen the old one fail.
//!
//! A peer is assumed to have this node's engine count until its hello gives another
//! ([`Links::set_peer_engine_count`]). The count in the member list cannot be used, because the
//! list is updated only after the peer has reported its new count, and that report needs working
//! links.
//!
//! Links are updated when the member list changes ([`Identity::update_members`],
//! [`Links::set_peers`]). A new member gets links, and a removed one loses them. If a member's
//! incarnation in the list changes, its links are closed until it connects with the new
//! incarnation.
//!
//! A node that missed the bootstrap, or was just added, does not know that it is a member. It is
//! sent the member list ([`Nodes`](wire::peer::Nodes)) and the bootstrap record
//! ([`Birth`](wire::peer::Birth)).
//!
//! # Invariants
//!
//! - A link is established only after the peer's hello is validated.
//! - A link's index never changes, because connections refer to it.
//! - A refused hello is logged once per link, and again only if the reason changes.

mod addresses;
#[cfg(test)]
mod tests;

pub use addresses::AddressBook;
pub use engine::cluster::admission::{Admission as Verdict, Identity};

use crate::host::environment::random_seed;
use engine::Pairing;
use engine::ids::{ConnId, Incarnation, NodeId};
use engine::time::{Duration, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use wire::random::Random;

/// The initial delay before retrying a connection to a peer.
pub const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// The maximum delay before retrying a connection to a peer.
pub const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// A link between an engine of this thread and an engine of a peer.
pub struct Link {
    /// The engine's index among the engines on its thread.
    pub engine_index: usize,
    /// The number of this node's engine.
    pub engine: u32,
    /// The peer's node id.
    pub peer: NodeId,
    /// The number of the peer's engine.
    pub peer_engine: u32,
    /// The pairing that determines which of the peer's engines this engine is linked to.
    pub pairing: Pairing,
    /// The peer's incarnation.
    incarnation: Incarnation,
    /// False once the link is removed. Its slot is then free for another link.
    is_live: bool,
    /// True if this node dials, false if the peer does.
    dials: bool,
    /// The connection, which may still be connecting.
    conn: Option<ConnId>,
    is_up: bool,
    /// True if the next attempt must not use TLS, because the peer answered the last handshake in
    /// plain text.
    dials_in_plain_text: bool,
    backoff: Duration,
    retry_at: Time,
    /// The address of the last connection attempt.
    last_dialed: Option<SocketAddr>,
    /// The socket address, boxed because the kernel reads it during the connect.
    kernel_address: Box<Address>,
    /// The last refusal that was logged, to suppress repeats.
    last_refusal: String,
}

impl Link {
    /// The connection, if the link is up.
    pub fn conn(&self) -> Option<ConnId> {
        self.conn.filter(|_| self.is_up)
    }

    /// True if this node has to dial the link, and no attempt is in progress.
    fn is_idle(&self) -> bool {
        self.is_live && self.dials && self.conn.is_none()
    }
}

/// The connection of a link that was removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Gone {
    /// The connection.
    pub conn: ConnId,
    /// The engine's index among the engines on its thread.
    pub engine_index: usize,
    /// The peer at the other end of the connection.
    pub peer: NodeId,
    /// True if all of the engine's links to the peer were up before this removal, so the engine
    /// must be told that the peer is down.
    pub was_up: bool,
}

/// One data thread's links to the engines of peer nodes.
pub struct Links {
    node: NodeId,
    /// The node's number of engines.
    engine_count: u32,
    /// The node-wide number of each engine on this thread, indexed by the engine's position within
    /// the thread.
    engines: Vec<u32>,
    links: Vec<Link>,
    /// The RNG for backoff jitter, seeded on first use.
    rng: Option<Random>,
    /// The socket addresses of removed links whose entries in `links` were reused. They stay
    /// allocated because a removed link may have had a connect in flight, for which the kernel
    /// still reads the address.
    #[expect(clippy::vec_box, reason = "the kernel may still read them where they are")]
    retired_addresses: Vec<Box<Address>>,
    /// True if a link has gone up or down since the last [`Links::take_linked`].
    changed: bool,
}

impl Links {
    /// Creates the links from this thread's engines to every peer. `engines` has the node-wide
    /// number of each engine on this thread, and `engine_count` is the number of engines in the
    /// whole node.
    pub fn new(
        node: NodeId,
        engines: &[u32],
        engine_count: u32,
        peers: impl Iterator<Item = (NodeId, Incarnation)>,
    ) -> Links {
        let mut links = Links {
            node,
            engine_count,
            engines: engines.to_vec(),
            links: Vec::new(),
            rng: None,
            retired_addresses: Vec::new(),
            changed: false,
        };

        let gone = links.set_peers(peers);
        assert_eq!(gone, [], "nothing was there");
        links
    }

    /// Replaces the set of peers. Returns the connections to peers that were removed or have a new
    /// incarnation. The caller must close them.
    pub fn set_peers(&mut self, peers: impl Iterator<Item = (NodeId, Incarnation)>) -> Vec<Gone> {
        let peers: BTreeMap<NodeId, Incarnation> = peers.collect();
        let gone = self.remove(|link| peers.get(&link.peer) != Some(&link.incarnation));

        for (engine_index, engine) in self.engines.clone().into_iter().enumerate() {
            for (peer, incarnation) in &peers {
                if self.find(engine, *peer).is_none() {
                    self.add_all(engine_index, *peer, *incarnation, self.engine_count);
                }
            }
        }
        gone
    }

    /// Records that the peer of `link` has `peer_engines` engines. If that count has changed, all
    /// links between this link's engine and the peer are replaced. Returns the connections of the
    /// replaced links, which the caller must close.
    pub fn set_peer_engine_count(&mut self, link: usize, peer_engines: u32) -> Vec<Gone> {
        let Link { engine_index, peer, incarnation, pairing, .. } = self.links[link];
        if pairing.peer_engines() == peer_engines {
            return Vec::new();
        }

        let gone = self.remove(|link| link.engine_index == engine_index && link.peer == peer);
        self.add_all(engine_index, peer, incarnation, peer_engines);
        gone
    }

    fn remove(&mut self, is_removed: impl Fn(&Link) -> bool) -> Vec<Gone> {
        let mut gone = Vec::new();
        for at in 0..self.links.len() {
            if !self.links[at].is_live || !is_removed(&self.links[at]) {
                continue;
            }

            let was_up = self.are_all_up(at);
            let link = &mut self.links[at];
            if let Some(conn) = link.conn.take() {
                gone.push(Gone { conn, engine_index: link.engine_index, peer: link.peer, was_up });
            }
            link.is_live = false;
            link.is_up = false;
            self.changed = true;
        }
        gone
    }

    fn add_all(
        &mut self,
        engine_index: usize,
        peer: NodeId,
        incarnation: Incarnation,
        peer_engines: u32,
    ) {
        let pairing = Pairing::new(self.engines[engine_index], self.engine_count, peer_engines);
        for peer_engine in pairing.linked() {
            self.add(engine_index, peer, incarnation, peer_engine, pairing);
        }
    }

    /// Adds a link that is not connected yet. It takes the place of a removed link, if there is
    /// one. `engine_index` is the index of this node's engine among the engines on this thread.
    fn add(
        &mut self,
        engine_index: usize,
        peer: NodeId,
        incarnation: Incarnation,
        peer_engine: u32,
        pairing: Pairing,
    ) {
        let link = Link {
            engine_index,
            engine: self.engines[engine_index],
            peer,
            peer_engine,
            pairing,
            incarnation,
            is_live: true,
            // Only the node with the higher id dials, so the two never open the same link at once.
            dials: self.node > peer,
            conn: None,
            is_up: false,
            dials_in_plain_text: false,
            backoff: BACKOFF_MIN,
            retry_at: Time::ZERO,
            last_dialed: None,
            kernel_address: Box::default(),
            last_refusal: String::new(),
        };

        match self.links.iter_mut().find(|it| !it.is_live) {
            Some(free_slot) => {
                // The kernel may still read the removed link's socket address for a connect in
                // flight, so keep that allocation alive.
                let removed = std::mem::replace(free_slot, link);
                self.retired_addresses.push(removed.kernel_address);
            }
            None => self.links.push(link),
        }
    }

    fn live(&self) -> impl Iterator<Item = &Link> {
        self.links.iter().filter(|link| link.is_live)
    }

    /// The link at an index.
    pub fn get(&self, link: usize) -> &Link {
        &self.links[link]
    }

    /// Returns the index of a link between `engine` and `peer`, if the engine is on this thread.
    pub fn find(&self, engine: u32, peer: NodeId) -> Option<usize> {
        let is_it = |link: &Link| link.is_live && link.engine == engine && link.peer == peer;
        self.links.iter().position(is_it)
    }

    /// Returns the index of the link between `engine` and the engine `peer_engine` of `peer`.
    pub fn find_to(&self, engine: u32, peer: NodeId, peer_engine: u32) -> Option<usize> {
        let ends = |link: &Link| (link.engine, link.peer, link.peer_engine);
        self.links.iter().position(|link| link.is_live && ends(link) == (engine, peer, peer_engine))
    }

    /// Returns the links between `peer` and this thread's engine at `engine_index`.
    pub fn to(&self, engine_index: usize, peer: NodeId) -> impl Iterator<Item = &Link> {
        self.live().filter(move |link| link.engine_index == engine_index && link.peer == peer)
    }

    /// True if any of this thread's links to `peer` is up.
    pub fn is_linked(&self, peer: NodeId) -> bool {
        self.live().any(|link| link.peer == peer && link.is_up)
    }

    /// True if all links between this link's engine and its peer are up.
    pub fn are_all_up(&self, link: usize) -> bool {
        let Link { engine_index, peer, pairing, .. } = self.links[link];
        self.to(engine_index, peer).filter(|link| link.is_up).count() == pairing.linked().len()
    }

    /// The number of links that are up.
    pub fn up(&self) -> usize {
        self.live().filter(|link| link.is_up).count()
    }

    /// Returns the peers to which engine 0 has a link that is up. Returns `None` if engine 0 runs
    /// on another thread, or if no link has gone up or down since the last call.
    pub fn take_linked(&mut self) -> Option<BTreeSet<NodeId>> {
        let changed = std::mem::take(&mut self.changed);
        if !changed || !self.engines.contains(&0) {
            return None;
        }

        let up = self.live().filter(|link| link.engine == 0 && link.is_up);
        Some(up.map(|link| link.peer).collect())
    }

    /// The index of a link whose next connection attempt is due.
    pub fn due(&self, now: Time) -> Option<usize> {
        let is_due = |link: &Link| link.is_idle() && link.retry_at <= now;
        self.links.iter().position(is_due)
    }

    /// The time of the earliest scheduled connection attempt.
    pub fn wake_at(&self) -> Time {
        let idle = self.links.iter().filter(|link| link.is_idle());
        idle.map(|link| link.retry_at).min().unwrap_or(Time::MAX)
    }

    /// Records the start of a connection attempt. Returns `to` as a `sockaddr` whose memory stays
    /// valid until the next attempt.
    pub fn on_dial(
        &mut self,
        link: usize,
        conn: ConnId,
        to: SocketAddr,
    ) -> (*const libc::sockaddr, libc::socklen_t) {
        let link = &mut self.links[link];
        assert!(link.conn.is_none(), "a link has one connection at a time");
        link.conn = Some(conn);
        link.last_dialed = Some(to);
        link.kernel_address.set(to)
    }

    /// Returns a link's peer, and the address that the link dialled most recently.
    pub fn tried(&self, link: usize) -> Option<(NodeId, SocketAddr)> {
        let link = &self.links[link];
        link.last_dialed.map(|address| (link.peer, address))
    }

    /// Schedules the next attempt after a failure, with exponential backoff.
    pub fn on_failed(&mut self, now: Time, link: usize) {
        let half = self.links[link].backoff / 2;
        let pause = half + half * self.jitter() / 256;
        let link = &mut self.links[link];
        link.retry_at = now + pause;
        link.backoff = (link.backoff * 2).min(BACKOFF_MAX);
    }

    /// Schedules an immediate attempt without TLS, after the peer has answered a handshake in plain
    /// text.
    pub fn fall_back(&mut self, now: Time, link: usize, conn: ConnId) {
        let link = &mut self.links[link];
        if link.conn == Some(conn) {
            link.conn = None;
            link.retry_at = now;
            link.dials_in_plain_text = true;
        }
    }

    /// Returns true if this attempt must not use TLS, and clears the flag so that the next attempt
    /// tries TLS again.
    pub fn take_fallback(&mut self, link: usize) -> bool {
        std::mem::take(&mut self.links[link].dials_in_plain_text)
    }

    /// A jitter factor in `1..=256`, so that nodes that lost a peer together do not all redial at
    /// once.
    fn jitter(&mut self) -> u32 {
        let rng = self.rng.get_or_insert_with(|| Random::new(random_seed()));
        rng.u32(1..=256)
    }

    /// Marks the link as up, using the connection `conn`. Returns the link's previous connection if
    /// `conn` replaces one.
    pub fn on_up(&mut self, link: usize, conn: ConnId) -> Option<ConnId> {
        self.changed = true;
        let link = &mut self.links[link];
        link.is_up = true;
        link.backoff = BACKOFF_MIN;
        link.last_refusal.clear();
        link.conn.replace(conn).filter(|old| *old != conn)
    }

    /// Records that `link` has lost the connection `conn`, and schedules a retry. The engine's
    /// other links to the same peer stay open.
    ///
    /// Returns true if all of the engine's links to that peer were up until now, which means that
    /// the peer has just gone down. Does nothing and returns false if `conn` is no longer the
    /// link's connection.
    pub fn on_down(&mut self, now: Time, link: usize, conn: ConnId) -> bool {
        if self.links[link].conn != Some(conn) {
            return false;
        }

        let was_up = self.are_all_up(link);
        self.links[link].conn = None;
        self.changed |= std::mem::take(&mut self.links[link].is_up);
        self.on_failed(now, link);
        was_up
    }

    /// Records why the link's handshake was refused, by this node or by the peer. Returns true if
    /// the reason differs from the previous one, and so should be logged.
    pub fn record_refusal_if_new(&mut self, link: usize, refusal: &str) -> bool {
        let last_refusal = &mut self.links[link].last_refusal;
        if last_refusal == refusal {
            return false;
        }
        last_refusal.clear();
        last_refusal.push_str(refusal);
        true
    }
}

/// A socket address in the kernel's format.
struct Address(libc::sockaddr_storage);

impl Default for Address {
    fn default() -> Address {
        // SAFETY: sockaddr_storage is plain integers, for which all zero is a value.
        Address(unsafe { std::mem::zeroed() })
    }
}

impl Address {
    /// Stores `to` in the kernel's format, and returns the pointer and the length for `connect`.
    fn set(&mut self, to: SocketAddr) -> (*const libc::sockaddr, libc::socklen_t) {
        let storage: *mut libc::sockaddr_storage = &raw mut self.0;
        let length = match to {
            SocketAddr::V4(to) => {
                let address = libc::sockaddr_in {
                    sin_family: libc::AF_INET as libc::sa_family_t,
                    sin_port: to.port().to_be(),
                    sin_addr: libc::in_addr { s_addr: u32::from_ne_bytes(to.ip().octets()) },
                    sin_zero: [0; 8],
                };
                // SAFETY: sockaddr_storage is large enough and aligned for every socket address.
                unsafe { storage.cast::<libc::sockaddr_in>().write(address) };
                size_of::<libc::sockaddr_in>()
            }
            SocketAddr::V6(to) => {
                let address = libc::sockaddr_in6 {
                    sin6_family: libc::AF_INET6 as libc::sa_family_t,
                    sin6_port: to.port().to_be(),
                    sin6_flowinfo: to.flowinfo(),
                    sin6_addr: libc::in6_addr { s6_addr: to.ip().octets() },
                    sin6_scope_id: to.scope_id(),
                };
                // SAFETY: sockaddr_storage is large enough and aligned for every socket address.
                unsafe { storage.cast::<libc::sockaddr_in6>().write(address) };
                size_of::<libc::sockaddr_in6>()
            }
        };

        (storage.cast_const().cast(), length as libc::socklen_t)
    }
}
