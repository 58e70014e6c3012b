//! The client side of the protocol as a state machine: sessions, call windows, retries, routing and
//! heartbeats. It has no socket, clock or thread. Each input states what happened and when, and
//! each effect is returned as data.
//!
//! A *driver* (the client's runtime, a load generator or the simulator) moves bytes and supplies
//! the time. It makes no protocol decision.
//!
//! # How it works
//! Inputs are [`Core::submit`] for a call, [`Core::on_frame`] for a received frame,
//! [`Core::on_connected`] and [`Core::on_closed`] for connections, and [`Core::tick`], which is due
//! at [`Core::wake_at`]. Outputs are [`Core::next_event`], [`Core::next_finished`] for completed
//! calls, and [`Core::next_to_send`] for a connection with bytes in [`Core::bytes_of`]. `on_frame`
//! itself returns the call that a frame completes, so that the reply is not copied.
//!
//! A request is a [`ShardRequest`]. The core keeps it and encodes it again for each attempt,
//! without knowing where its bytes are stored. Several sessions can share a core and its
//! connections, each with its own windows. Several gateways can share a session.
//!
//! | module | contents |
//! |---|---|
//! | `protocol` | the behaviour of [`Core`] |
//! | `types` | requests, replies, outcomes and events |
//! | `cache` | the near cache's protocols, and watermarks for replica reads |
//! | `gateway` | calls on behalf of callers that run no client |
//! | `multi_lock` | the order in which several locks are acquired |
//! | `base` | time, timers, a slab and randomness |
//!
//! A call is one row of a slab, and its request id encodes the row, so a reply finds its call
//! without a search. In the steady state a call allocates nothing.
//!
//! # Invariants
//! - A call that changes state keeps its (session, sequence) pair across all attempts.
//! - A call finishes exactly once, which frees its slot in the window.
//! - A call that may obtain a lock or a message is tracked until it is answered, even if its caller
//!   has abandoned it. What it obtains is then returned.
//! - A call that returns something is tracked until it is answered or the session ends. It has
//!   reserved capacity in the window and in a connection's credit.
//! - Equal inputs give equal outputs. Randomness comes from a seed, and no hash table is used.
//!
//! # Left to the driver
//! - The handshake. The driver sends the hello, waits for the welcome and passes it in. It adds
//!   the credential, and reports a refusal to [`Core::on_closed`] as [`ConnectionError::Said`].
//! - Error text. Failures are data, and are formatted only when they are displayed.
//!
//! # Sources
//! Exactly-once calls by session and sequence number: Ongaro, Consensus: Bridging Theory and
//! Practice, section 6.3. The sans-IO structure: quinn-proto.

mod aliases;
mod base;
mod cache;
pub mod gateway;
mod multi_lock;
mod protocol;
#[cfg(test)]
#[cfg(feature = "edge")]
mod tests;
mod types;

pub use aliases::*;
pub use base::slab::Key;
pub use base::time::Moment;
pub use cache::entries::{CachedEntries, CachedEntry, FillId, Miss};
pub use cache::mesi;
pub use cache::owned::{
    Access, LostWrites, OwnedEntries, WriteBack, WriteBackOutcome, WriteOutcome,
};
pub use cache::watermarks::{Freshness, Watermarks};
pub use multi_lock::MultiLock;
pub use protocol::proxied::Numbering;
pub use protocol::subscriptions::Feed;
pub use protocol::window::Window;
pub use types::map::ClusterMap;
pub use types::outcome::{
    AfterDeadline, ConnectionError, Event, Failure, Finished, NodeError, Obstacle, Outcome,
    SessionEnd, SessionLease, SessionLoss, UnknownReason,
};
pub use types::request::{Mode, Reply, ShardRequest};

pub(crate) use base::time::{millis, surely};
#[cfg(feature = "edge")]
pub(crate) use protocol::{denials::is_denial, seeds::conflict};

use crate::limits::SILENCE_MAX;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use base::rng::Chance;
use base::slab::Slab;
use base::timers::Timers;
use core::time::Duration;
use protocol::calls::Call;
use protocol::links::{Link, LinkKey, Rest, What, place_of};
use protocol::proxied::Guests;
use protocol::replicas::Zone;
use protocol::routes::Fetch;
use protocol::seeds::SeedCheck;
use protocol::session::Session;
use protocol::subscriptions::Pushes;
use protocol::waits::WaitSessions;
use types::outcome::Out;
use wire::layout::Layout;
use wire::message::Hello;

/// A session's 128 random bits.
pub type SessionId = [u8; 16];

/// Numbers a call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CallId(pub Key);

/// Numbers a connection; none is used twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LinkId(pub Key);

/// Numbers a session of a core, from 0. What takes the place of one that ended has its key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SessionKey(pub u32);

/// Numbers a subscription of a core.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SubscriptionId(usize);

/// How a core is set up.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Some of the cluster's nodes: "host:port".
    pub addresses: Vec<Arc<str>>,
    /// Where everything is, if that was told already: to another core, say. Calls can be made at once then.
    pub map: Option<ClusterMap>,
    /// How long sessions outlive the client's last sign of life.
    pub session_ttl: Duration,
    /// How long it may take until somebody tells where everything is.
    pub ready_within: Duration,
    /// How many connections to make to each engine that is used.
    pub lanes: u32,
    /// How many sessions there are.
    pub sessions: u32,
    /// The first of them was left behind by another process.
    pub resume: Option<Resume>,
    /// Random: chance and the sessions' ids follow from it.
    pub seed: [u8; 16],
}

/// A session that another process left behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resume {
    /// Its id.
    pub session: SessionId,
    /// Above all sequences that were used.
    pub sequence: u64,
}

/// How far the core's life has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Calls are taken.
    Running,
    /// Nothing new is taken; the sessions are being closed.
    Leaving,
    /// Nothing is left.
    Gone,
}

/// Whether somebody is told what a call came to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// Somebody waits for it.
    Waits,
    /// Nobody does: what it brings is given back.
    Nobody,
}

/// A call to be made.
#[derive(Clone, Debug)]
pub struct Submission<A> {
    /// What is asked.
    pub ask: A,
    /// By which session.
    pub session: SessionKey,
    /// Of which shard; none: the one that its name leads to.
    pub shard: Option<u32>,
    /// How long it may take in all.
    pub limit: Duration,
    /// The only session under which it makes sense.
    pub bound: Option<SessionId>,
    /// Who waits for it.
    pub caller: Caller,
}

/// The client's side of the protocol.
pub struct Core<A> {
    settings: Settings,
    /// How long what a session holds is held for sure after a sign of life was sent.
    tenure: Duration,
    /// How long a connection may be silent while an answer is due.
    silence: Duration,
    half_silence: Duration,
    phase: Phase,
    map: Option<ClusterMap>,
    layout: Layout,
    /// The shard count at the cluster's bootstrap, once a node has reported it.
    birth_shards: Option<u32>,
    /// By address: the node that last welcomed a connection there, and its number of engines, which is newer than any topology's.
    engine_counts: BTreeMap<Arc<str>, (u32, u32)>,
    /// In a cluster of one node: its id, and the address at which it answered. That replaces its
    /// advertised address, which a port mapping or another network can make unreachable.
    lone_node: Option<(u32, Arc<str>)>,
    /// By shard: the connection to its leader, as far as it was looked up.
    ways: Vec<Option<LinkId>>,
    fetch: Fetch,
    zone: Option<Zone>,
    /// The check of the configured addresses, which comes before the first topology.
    seeds: Option<SeedCheck>,
    links: Slab<Link>,
    by_key: BTreeMap<LinkKey, LinkId>,
    rests: BTreeMap<Arc<str>, Rest>,
    /// Its own, then those of guests.
    sessions: Vec<Session>,
    guests: Guests,
    waits: WaitSessions,
    /// No heartbeat and no session's end is due before.
    sessions_due: Moment,
    calls: Slab<Call<A>>,
    timers: Timers,
    pushes: Pushes,
    out: Out<A>,
    /// When something other than a call's timer is due, at the latest.
    due_at: Moment,
    /// Since when, and until when, the first topology is waited for.
    unready: Option<(Moment, Moment)>,
    call_bytes: usize,
    /// How many calls there were.
    taken: u64,
    /// How many frames there were.
    requests: u64,
    chance: Chance,
}

impl<A: ShardRequest> Core<A> {
    /// A core that knows nothing yet: it asks where everything is.
    pub fn new(now: Moment, mut settings: Settings) -> Core<A> {
        assert!(settings.sessions > 0 && settings.lanes > 0 && !settings.addresses.is_empty());
        let map = settings.map.take();
        let layout = map.as_ref().map_or(Layout::even(1), ClusterMap::layout);
        let mut chance = Chance::new(settings.seed);
        let mut sessions = Vec::new();
        for key in 0..settings.sessions {
            sessions.push(match settings.resume {
                Some(Resume { session, sequence }) if key == 0 => {
                    Session::resumed(session, sequence)
                }
                _ => Session::new(chance.session_id(), 0),
            });
        }
        let tenure = surely(settings.session_ttl);
        let silence = SILENCE_MAX.min(settings.session_ttl / 3);
        let mut core = Core {
            tenure,
            silence,
            half_silence: silence / 2,
            phase: Phase::Running,
            layout,
            birth_shards: None,
            engine_counts: BTreeMap::new(),
            lone_node: None,
            ways: vec![None; layout.count() as usize],
            unready: map.is_none().then(|| (now, now + settings.ready_within)),
            seeds: SeedCheck::of(&settings.addresses).filter(|_| map.is_none()),
            map,
            fetch: Fetch::default(),
            zone: None,
            links: Slab::default(),
            by_key: BTreeMap::new(),
            rests: BTreeMap::new(),
            sessions,
            guests: Guests::default(),
            waits: WaitSessions::default(),
            sessions_due: Moment::MAX,
            calls: Slab::default(),
            timers: Timers::default(),
            pushes: Pushes::default(),
            out: Out::default(),
            due_at: Moment::MAX,
            call_bytes: 0,
            taken: 0,
            requests: 0,
            chance,
            settings,
        };
        if let Some((_, until)) = core.unready {
            core.due(until);
            core.want_map(now);
        }
        core
    }

    /// How far its life has come.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Where everything is, as last told.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.map.as_ref()
    }

    /// The present id of a session.
    pub fn session_id(&self, session: SessionKey) -> SessionId {
        self.sessions[session.0 as usize].id
    }

    /// The moment up to which a session surely lives in a shard, and in the shards that inherited it from there; none if it was
    /// never used there.
    pub fn until(&self, session: SessionKey, shard: u32) -> Option<Moment> {
        let of = &self.sessions[session.0 as usize];
        let seat = of.seat(shard)?;
        Some(of.with_heirs(seat, seat.until, self.tenure_of(session)))
    }

    /// What is asked by a call that is open.
    pub fn request(&self, call: CallId) -> Option<&A> {
        Some(&self.calls.get(call.0)?.ask)
    }

    /// What all open calls ask, in no order that means something.
    pub fn open_requests(&self) -> impl Iterator<Item = &A> {
        self.calls.iter().map(|(_, call)| &call.ask)
    }

    /// The call that a request on a connection is a try of, as long as the request is unanswered.
    pub fn call_of(&self, link: LinkId, request: u64) -> Option<CallId> {
        let link_of_it = self.links.get(link.0)?;
        match link_of_it.others.get(&request) {
            Some((What::Call(call), _)) => Some(*call),
            Some(_) => None,
            None => {
                let call = self.calls.key_at(place_of(request))?;
                let sent = self.calls[call].sent?;
                (self.calls[call].flies_on(link) && sent.request == request).then_some(CallId(call))
            }
        }
    }

    /// A number for a transaction, by chance: a session may have been another process' before.
    pub fn new_transaction(&mut self) -> u64 {
        self.chance.number().max(1)
    }

    /// Returns 128 unpredictable bits.
    pub fn new_id(&mut self) -> [u8; 16] {
        self.chance.session_id()
    }

    /// How many calls are open.
    pub fn calls(&self) -> usize {
        self.calls.len()
    }

    /// What is to be said first on a connection. `name` is for people.
    pub fn hello<'a>(&self, engine: u32, name: &'a str) -> Hello<'a> {
        Hello {
            cluster: self.map.as_ref().map_or([0; 16], |map| map.cluster),
            client: self.sessions[0].id,
            version_max: wire::header::PROTOCOL_MAX,
            ..hello(engine, name)
        }
    }

    /// Time passed.
    pub fn tick(&mut self, now: Moment) {
        if self.phase == Phase::Gone {
            return;
        }
        while let Some(index) = self.timers.pop(now) {
            self.on_ring(now, index);
        }
        self.due_at = Moment::MAX;
        self.tick_ready(now);
        self.tick_sessions(now);
        self.tick_fetch(now);
        self.tick_links(now);
        self.tick_pushes(now);
    }

    /// When [`Core::tick`] wants to be called next.
    pub fn wake_at(&self) -> Moment {
        match self.phase {
            Phase::Gone => Moment::MAX,
            Phase::Running | Phase::Leaving => self.timers.next().min(self.due_at),
        }
    }

    /// Something is due at `at`.
    fn due(&mut self, at: Moment) {
        self.due_at = self.due_at.min(at);
    }

    /// The next thing that is to be done or known. Comes before what calls came to.
    pub fn next_event(&mut self) -> Option<Event> {
        self.out.events.pop_front()
    }

    /// The next call that ended without a frame of its own.
    pub fn next_finished(&mut self) -> Option<Finished<'static, A>> {
        self.out.finished.pop_front()
    }

    /// The next connection that has bytes to be sent.
    pub fn next_to_send(&mut self) -> Option<LinkId> {
        while let Some(id) = self.out.dirty.pop() {
            if let Some(link) = self.links.get_mut(id.0) {
                link.is_dirty = false;
                return Some(id);
            }
        }
        None
    }

    /// The bytes that wait to be sent on a connection, to be taken by whoever sends them; none: it is gone.
    pub fn bytes_of(&mut self, link: LinkId) -> Option<&mut Vec<u8>> {
        Some(&mut self.links.get_mut(link.0)?.out)
    }

    fn event(&mut self, event: Event) {
        self.out.events.push_back(event);
    }
}

/// What whoever has no session says first, to any cluster. `name` is for people.
pub(crate) fn hello(engine: u32, name: &str) -> Hello<'_> {
    Hello {
        cluster: [0; 16],
        client: [0; 16],
        engine,
        version_min: wire::header::VERSION,
        // With an older version, a node would report a refused credential as `bad-message`.
        version_max: wire::header::PROTOCOL_MAX,
        name: name.as_bytes(),
        credentials: &[],
    }
}

/// Each address, and what happened there.
type Tried = Box<[(Arc<str>, ConnectionError)]>;
