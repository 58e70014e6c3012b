//! Links to the other nodes. Engine k of this node is linked to engine k of each peer that has as many engines. To any other peer
//! it may have several links ([`Pairing`]). The engine counts a peer as linked while all of them are up.
//!
//! # How it works
//!
//! There is one TCP connection per link. The node with the higher id dials, so two attempts never cross.
//! It retries with a backoff that grows from [`BACKOFF_MIN`] to [`BACKOFF_MAX`], reduced by a random jitter of up to half. An
//! attempt times out after [`DIAL_MAX`](super::DIAL_MAX), and a silent link is redialled. A network that recovers is therefore
//! in use within 2 seconds, however long the outage was.
//!
//! Both sides first send a [`PeerHello`](wire::peer::PeerHello), and validate the other's cluster, node, incarnation and
//! engine. A node whose disk was wiped has a new incarnation and is refused, because it has forgotten its votes. A peer's new
//! connection replaces its old one: the peer has restarted, or has noticed a failure first.
//!
//! A peer is assumed to have this node's engine count until its hello gives another ([`Links::resize`]). The member list is not used
//! for that, because it learns a node's new count only over that node's links.
//!
//! The expected peers follow the membership ([`Identity::follow`], [`Links::follow`]). A new member gets links, and a removed
//! one loses them. A member whose data directory was replaced loses them until it connects with the new incarnation.
//!
//! A member that missed the bootstrap, or was just added, does not know that it is one. It is informed by a
//! [`Nodes`](wire::peer::Nodes) and a [`Birth`](wire::peer::Birth) frame.
//!
//! # Invariants
//!
//! - A link is established only after the peer's hello is validated.
//! - A link's index never changes, because connections refer to it.
//! - A refusal is reported once, until its cause changes.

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

/// The first pause before another attempt to connect.
pub const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// The longest pause before another attempt to connect.
pub const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// One link: an engine of this thread, and its twin on a peer.
pub struct Link {
    /// The engine's index among those of its thread.
    pub local: usize,
    /// The engine.
    pub engine: u32,
    /// The peer.
    pub peer: NodeId,
    /// The peer's engine.
    pub peer_engine: u32,
    /// All links of the engine to the peer.
    pub pairing: Pairing,
    /// The peer's incarnation.
    incarnation: Incarnation,
    /// Whether there is such a peer. If not, the place waits for another link.
    is_live: bool,
    /// Whether it is this node that connects.
    dials: bool,
    /// The connection, from the attempt to connect on.
    conn: Option<ConnId>,
    is_up: bool,
    /// Whether the next attempt goes without TLS, because the peer answered the last handshake in plain text.
    falls_back: bool,
    backoff: Duration,
    retry_at: Time,
    /// Where the peer was looked for last.
    tried: Option<SocketAddr>,
    /// Where the kernel reads the address from while it connects.
    address: Box<Address>,
    /// What was refused last, so that it is told once.
    noted: String,
}

impl Link {
    /// The connection, if the link is up.
    pub fn conn(&self) -> Option<ConnId> {
        self.conn.filter(|_| self.is_up)
    }

    /// Whether it waits to be connected.
    fn is_idle(&self) -> bool {
        self.is_live && self.dials && self.conn.is_none()
    }
}

/// A connection that is no link any more.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Gone {
    /// The connection.
    pub conn: ConnId,
    /// The engine's index among those of its thread.
    pub local: usize,
    /// The node that it led to.
    pub peer: NodeId,
    /// Whether the engine loses its peer by this: all its links to the peer were up until now.
    pub was_up: bool,
}

/// The links of one thread.
pub struct Links {
    node: NodeId,
    /// The node's number of engines.
    engine_count: u32,
    /// By local index.
    engines: Vec<u32>,
    links: Vec<Link>,
    /// What is drawn by chance next.
    chance: Option<Random>,
    /// Addresses of links that are gone, one for each whose place is used again.
    #[expect(clippy::vec_box, reason = "the kernel may still read them where they are")]
    retired: Vec<Box<Address>>,
    /// Whether a link went up or down since [`Links::take_linked`].
    changed: bool,
}

impl Links {
    /// The links of the engines `engines` (by local index) to every peer, on a node with `engine_count` engines.
    pub fn new(
        node: NodeId,
        (engines, engine_count): (&[u32], u32),
        peers: impl Iterator<Item = (NodeId, Incarnation)>,
    ) -> Links {
        let (engines, links, retired) = (engines.to_vec(), Vec::new(), Vec::new());
        let mut links =
            Links { node, engine_count, engines, links, chance: None, retired, changed: false };
        let gone = links.follow(peers);
        assert_eq!(gone, [], "nothing was there");
        links
    }

    /// From now on these are the peers. Gives the connections to those that are none any more, or come with
    /// another incarnation: for the caller to close, when they are the links' no more.
    pub fn follow(&mut self, peers: impl Iterator<Item = (NodeId, Incarnation)>) -> Vec<Gone> {
        let peers: BTreeMap<NodeId, Incarnation> = peers.collect();
        let gone = self.remove(|link| peers.get(&link.peer) != Some(&link.incarnation));
        for (local, engine) in self.engines.clone().into_iter().enumerate() {
            for (peer, incarnation) in &peers {
                if self.find(engine, *peer).is_none() {
                    self.add_all(local, (*peer, *incarnation), self.engine_count);
                }
            }
        }
        gone
    }

    /// A link's peer has `peer_engines` engines. If that is news, all links of the engine to that peer are replaced, and their
    /// connections are returned as by [`Links::follow`].
    pub fn resize(&mut self, link: usize, peer_engines: u32) -> Vec<Gone> {
        let Link { local, peer, incarnation, pairing, .. } = self.links[link];
        if pairing.peer_engines() == peer_engines {
            return Vec::new();
        }
        let gone = self.remove(|link| link.local == local && link.peer == peer);
        self.add_all(local, (peer, incarnation), peer_engines);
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
            let (local, peer) = (link.local, link.peer);
            gone.extend(link.conn.take().map(|conn| Gone { conn, local, peer, was_up }));
            (link.is_live, link.is_up, self.changed) = (false, false, true);
        }
        gone
    }

    fn add_all(&mut self, local: usize, peer: (NodeId, Incarnation), peer_engines: u32) {
        let pairing = Pairing::new(self.engines[local], self.engine_count, peer_engines);
        pairing.linked().for_each(|peer_engine| self.add(local, peer, (peer_engine, pairing)));
    }

    fn add(
        &mut self,
        local: usize,
        (peer, incarnation): (NodeId, Incarnation),
        (peer_engine, pairing): (u32, Pairing),
    ) {
        let at = self.links.iter().position(|link| !link.is_live);
        if let Some(at) = at {
            // The kernel may still read an address from there: it stays as it is.
            self.retired.push(std::mem::take(&mut self.links[at].address));
        }
        let address = Box::default();
        let link = Link {
            local,
            engine: self.engines[local],
            peer,
            peer_engine,
            pairing,
            incarnation,
            is_live: true,
            dials: self.node > peer,
            conn: None,
            is_up: false,
            falls_back: false,
            backoff: BACKOFF_MIN,
            retry_at: Time::ZERO,
            tried: None,
            address,
            noted: String::new(),
        };
        match at {
            Some(at) => self.links[at] = link,
            None => self.links.push(link),
        }
    }

    fn live(&self) -> impl Iterator<Item = &Link> {
        self.links.iter().filter(|link| link.is_live)
    }

    /// A link.
    pub fn get(&self, link: usize) -> &Link {
        &self.links[link]
    }

    /// A link of an engine to a peer, if the engine is on this thread.
    pub fn find(&self, engine: u32, peer: NodeId) -> Option<usize> {
        let is_it = |link: &Link| link.is_live && link.engine == engine && link.peer == peer;
        self.links.iter().position(is_it)
    }

    /// The link of an engine to one engine of a peer.
    pub fn find_to(&self, engine: u32, peer: NodeId, peer_engine: u32) -> Option<usize> {
        let ends = |link: &Link| (link.engine, link.peer, link.peer_engine);
        self.links.iter().position(|link| link.is_live && ends(link) == (engine, peer, peer_engine))
    }

    /// The links of the engine at a local index to a peer.
    pub fn to(&self, local: usize, peer: NodeId) -> impl Iterator<Item = &Link> {
        self.live().filter(move |link| link.local == local && link.peer == peer)
    }

    /// Whether this link and all others of its engine to its peer are up.
    pub fn are_all_up(&self, link: usize) -> bool {
        let Link { local, peer, pairing, .. } = self.links[link];
        self.to(local, peer).filter(|link| link.is_up).count() == pairing.linked().len()
    }

    /// How many links stand.
    pub fn up(&self) -> usize {
        self.live().filter(|link| link.is_up).count()
    }

    /// The peers that engine 0 is linked to, if that engine is on this thread and a link changed since the last call.
    pub fn take_linked(&mut self) -> Option<BTreeSet<NodeId>> {
        if !std::mem::take(&mut self.changed) || !self.engines.contains(&0) {
            return None;
        }
        let up = self.live().filter(|link| link.engine == 0 && link.is_up);
        Some(up.map(|link| link.peer).collect())
    }

    /// A link that is to be connected now.
    pub fn due(&self, now: Time) -> Option<usize> {
        let is_due = |link: &Link| link.is_idle() && link.retry_at <= now;
        self.links.iter().position(is_due)
    }

    /// When the next link is to be connected.
    pub fn wake_at(&self) -> Time {
        let idle = self.links.iter().filter(|link| link.is_idle());
        idle.map(|link| link.retry_at).min().unwrap_or(Time::MAX)
    }

    /// A connection for the link was begun. Gives the address, in the kernel's form: it stays in place
    /// until another connection is begun.
    pub fn on_dial(
        &mut self,
        link: usize,
        conn: ConnId,
        to: SocketAddr,
    ) -> (*const libc::sockaddr, libc::socklen_t) {
        let link = &mut self.links[link];
        assert!(link.conn.is_none(), "a link has one connection at a time");
        link.conn = Some(conn);
        link.tried = Some(to);
        link.address.set(to)
    }

    /// The peer of a link, and where it was looked for last.
    pub fn tried(&self, link: usize) -> Option<(NodeId, SocketAddr)> {
        let link = &self.links[link];
        link.tried.map(|address| (link.peer, address))
    }

    /// The link could not even be begun: try again later.
    pub fn on_failed(&mut self, now: Time, link: usize) {
        let half = self.links[link].backoff / 2;
        let pause = half + half * self.draw() / 256;
        let link = &mut self.links[link];
        link.retry_at = now + pause;
        link.backoff = (link.backoff * 2).min(BACKOFF_MAX);
    }

    /// The peer answered a handshake in plain text: it is dialled again at once, without TLS.
    pub fn fall_back(&mut self, now: Time, link: usize, conn: ConnId) {
        let link = &mut self.links[link];
        if link.conn == Some(conn) {
            (link.conn, link.retry_at, link.falls_back) = (None, now, true);
        }
    }

    /// Whether this attempt goes without TLS. The one after it tries TLS again.
    pub fn take_fallback(&mut self, link: usize) -> bool {
        std::mem::take(&mut self.links[link].falls_back)
    }

    /// Up to 256, by chance: nodes that lost a peer together do not come back to it together.
    fn draw(&mut self) -> u32 {
        let chance = self.chance.get_or_insert_with(|| Random::new(random_seed()));
        chance.u32(1..=256)
    }

    /// The link stands. Gives the connection that it replaces.
    pub fn on_up(&mut self, link: usize, conn: ConnId) -> Option<ConnId> {
        self.changed = true;
        let link = &mut self.links[link];
        link.is_up = true;
        link.backoff = BACKOFF_MIN;
        link.noted.clear();
        link.conn.replace(conn).filter(|old| *old != conn)
    }

    /// A connection is gone. Says whether the engine loses its peer with it. The engine's other links to that peer stay.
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

    /// Whether a refusal is news: it is told only then.
    pub fn is_news(&mut self, link: usize, refusal: &str) -> bool {
        let noted = &mut self.links[link].noted;
        if noted == refusal {
            return false;
        }
        noted.clear();
        noted.push_str(refusal);
        true
    }
}

/// A socket address as the kernel reads it.
struct Address(libc::sockaddr_storage);

impl Default for Address {
    fn default() -> Address {
        // SAFETY: sockaddr_storage is plain integers, for which all zero is a value.
        Address(unsafe { std::mem::zeroed() })
    }
}

impl Address {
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
                // SAFETY: as above.
                unsafe { storage.cast::<libc::sockaddr_in6>().write(address) };
                size_of::<libc::sockaddr_in6>()
            }
        };
        (storage.cast_const().cast(), length as libc::socklen_t)
    }
}
