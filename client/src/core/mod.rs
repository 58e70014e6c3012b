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
//! connections. A session's *window* in a shard assigns sequence numbers to its calls, and limits
//! how many are open. A connection's *credit* limits its unanswered requests. Several gateways
//! (clients that make calls for others, such as HTTP callers) can share a session.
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
//!   has abandoned it. The core releases whatever an abandoned call obtains.
//! - A call that releases a lock or a message is tracked until it is answered or the session ends.
//!   It has reserved capacity in the window and in a connection's credit.
//! - Equal inputs give equal outputs. Randomness comes from a seed, and no hash table is used.
//!
//! # Left to the driver
//! - The handshake. The driver sends the hello, waits for the welcome and passes it in. It adds
//!   the credential, and reports a refusal to [`Core::on_closed`] as [`ConnectionError::Said`].
//! - Reaching a relay, if the driver has called [`Core::use_relays`].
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

pub(crate) use base::time::{millis, minus_drift};
#[cfg(feature = "edge")]
pub(crate) use protocol::{denials::is_denial, seeds::conflict};

use crate::limits::SILENCE_MAX;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use base::rng::Rng;
use base::slab::Slab;
use base::timers::Timers;
use core::time::Duration;
use protocol::calls::Call;
use protocol::links::{Backoff, Link, LinkKey, Purpose, index_of};
use protocol::liveness::Silence;
use protocol::proxied::ProxiedSessions;
use protocol::replicas::Zone;
use protocol::routes::{EngineCount, Fetch, LoneNode, Startup};
use protocol::seeds::SeedCheck;
use protocol::session::Session;
use protocol::subscriptions::Subscriptions;
use protocol::waits::WaitSessions;
use types::outcome::Out;
use wire::layout::Layout;
use wire::message::Hello;

/// A session's id: 128 random bits.
pub type SessionId = [u8; 16];

/// The id of a call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CallId(pub Key);

/// The id of a connection. It is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LinkId(pub Key);

/// The index of a session within a core, from 0. When a session ends, its replacement has the same
/// key and a new id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SessionKey(pub u32);

/// The id of a subscription within a core.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SubscriptionId(usize);

/// The configuration of a core.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The seed addresses: some of the cluster's nodes, as `host:port`.
    pub addresses: Vec<Arc<str>>,
    /// The cluster map, if it is already known, for example from another core. With a map, calls
    /// can be submitted immediately.
    pub map: Option<ClusterMap>,
    /// The time for which a session survives after the client's last heartbeat.
    pub session_ttl: Duration,
    /// The timeout for obtaining the first cluster map.
    pub ready_within: Duration,
    /// The number of connections that the client opens to each engine that it uses.
    pub lanes: u32,
    /// The number of sessions.
    pub sessions: u32,
    /// Another process's session, to be resumed as this core's first session.
    pub resume: Option<Resume>,
    /// The random seed from which backoff jitter and session ids are derived.
    pub seed: [u8; 16],
}

/// The id and the next sequence number of a session that another process opened, and that this core
/// resumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resume {
    /// The session's id.
    pub session: SessionId,
    /// The next sequence number. It must exceed every number that the session has used.
    pub sequence: u64,
}

/// The lifecycle phase of a core.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The core accepts calls.
    Running,
    /// The core refuses new calls and is closing its sessions.
    Leaving,
    /// The core has stopped, and has no calls or connections.
    Gone,
}

/// The recipient of a call's outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// A caller waits for the outcome.
    Waits,
    /// No caller waits. If the call obtains a lock or a message, the core releases it.
    Nobody,
}

/// A call to be made.
#[derive(Clone, Debug)]
pub struct Submission<A> {
    /// The request.
    pub ask: A,
    /// The session in which the call is made.
    pub session: SessionKey,
    /// The target shard, or `None` to route by the request's name.
    pub shard: Option<u32>,
    /// The timeout of the whole call, including retries.
    pub limit: Duration,
    /// The session id to which the call is bound, if any. If that session has ended, the call fails
    /// instead of running in its replacement.
    pub bound: Option<SessionId>,
    /// The recipient of the outcome.
    pub caller: Caller,
}

/// The client's protocol state machine. It performs no I/O.
pub struct Core<A> {
    settings: Settings,
    /// The duration of a session's lease, counted from when a heartbeat was sent: the session's TTL
    /// minus a margin for clock drift.
    lease: Duration,
    /// The maximum time for which a connection may be silent while a reply is due.
    silence_max: Duration,
    /// The part of that time after which the connection is suspect.
    suspect_after: Duration,
    /// See [`Core::use_relays`].
    uses_relays: bool,
    /// How long a session outlasts its lease. See [`Core::outlast_outages`].
    outage_grace: Duration,
    phase: Phase,
    map: Option<ClusterMap>,
    layout: Layout,
    /// The shard count at the cluster's bootstrap, once a node has reported it.
    bootstrap_shards: Option<u32>,
    /// Maps an address to the node id and engine count from the latest `Welcome` received there.
    /// This count overrides the one in the cluster map, which may be outdated.
    engine_counts: BTreeMap<Arc<str>, EngineCount>,
    /// In a one-node cluster, the node's id and the address at which it answered. This address
    /// replaces the advertised one, which may be unreachable through a port mapping or from another
    /// network.
    lone_node: Option<LoneNode>,
    /// The cached connection to each shard's leader, indexed by shard.
    routes: Vec<Option<LinkId>>,
    fetch: Fetch,
    zone: Option<Zone>,
    /// The startup check that all seed addresses belong to one cluster. It runs before the first
    /// topology fetch.
    seeds: Option<SeedCheck>,
    links: Slab<Link>,
    link_by_key: BTreeMap<LinkKey, LinkId>,
    backoffs: BTreeMap<Arc<str>, Backoff>,
    /// The addresses that have lately fallen silent.
    silences: BTreeMap<Arc<str>, Silence>,
    /// The core's own sessions, followed by the proxied sessions, which a gateway uses on behalf of
    /// its callers. Indexed by `SessionKey`.
    sessions: Vec<Session>,
    proxied: ProxiedSessions,
    waits: WaitSessions,
    /// The earliest time at which a heartbeat can be due or a session can expire.
    sessions_due_at: Moment,
    calls: Slab<Call<A>>,
    timers: Timers,
    subscriptions: Subscriptions,
    out: Out<A>,
    /// The time at which `tick` must next run. Call timers are tracked separately.
    due_at: Moment,
    /// The start time and deadline for fetching the first cluster map. `None` once the core has
    /// stopped waiting for it.
    startup: Option<Startup>,
    call_bytes: usize,
    /// The number of calls accepted so far.
    calls_accepted: u64,
    /// The number of request frames written so far.
    requests_sent: u64,
    rng: Rng,
}

impl<A: ShardRequest> Core<A> {
    /// Creates a core. Unless `settings` contains a cluster map, the core starts to fetch one.
    pub fn new(now: Moment, mut settings: Settings) -> Core<A> {
        assert!(settings.sessions > 0 && settings.lanes > 0 && !settings.addresses.is_empty());
        let map = settings.map.take();
        let layout = map.as_ref().map_or(Layout::even(1), ClusterMap::layout);

        // Only the first session can be a resumed one. The others get random ids.
        let mut rng = Rng::new(settings.seed);
        let mut sessions = Vec::new();
        for key in 0..settings.sessions {
            sessions.push(match settings.resume {
                Some(Resume { session, sequence }) if key == 0 => {
                    Session::resumed(session, sequence)
                }
                _ => Session::new(rng.session_id(), 0),
            });
        }

        let lease = minus_drift(settings.session_ttl);
        // A dead connection must be replaced well before the session expires.
        let silence_max = SILENCE_MAX.min(settings.session_ttl / 3);

        // Without a map, the core first checks the seeds, and then fetches one before a deadline.
        let needs_map = map.is_none();
        let startup =
            needs_map.then(|| Startup { begun: now, deadline: now + settings.ready_within });
        let seeds = if needs_map { SeedCheck::of(&settings.addresses) } else { None };

        let mut core = Core {
            lease,
            silence_max,
            suspect_after: silence_max / 4,
            uses_relays: false,
            outage_grace: Duration::ZERO,
            phase: Phase::Running,
            layout,
            bootstrap_shards: None,
            engine_counts: BTreeMap::new(),
            lone_node: None,
            routes: vec![None; layout.count() as usize],
            startup,
            seeds,
            map,
            fetch: Fetch::default(),
            zone: None,
            links: Slab::default(),
            link_by_key: BTreeMap::new(),
            backoffs: BTreeMap::new(),
            silences: BTreeMap::new(),
            sessions,
            proxied: ProxiedSessions::default(),
            waits: WaitSessions::default(),
            sessions_due_at: Moment::MAX,
            calls: Slab::default(),
            timers: Timers::default(),
            subscriptions: Subscriptions::default(),
            out: Out::default(),
            due_at: Moment::MAX,
            call_bytes: 0,
            calls_accepted: 0,
            requests_sent: 0,
            rng,
            settings,
        };

        if let Some(Startup { deadline, .. }) = core.startup {
            core.schedule_tick(deadline);
            core.request_topology(now);
        }
        core
    }

    /// Returns the core's lifecycle phase.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the latest known cluster map.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.map.as_ref()
    }

    /// Returns the latest known mapping of names to shards.
    #[inline]
    pub fn shard_layout(&self) -> Layout {
        self.layout
    }

    /// Returns the current id of the session with this key.
    pub fn session_id(&self, session: SessionKey) -> SessionId {
        self.sessions[session.0 as usize].id
    }

    /// Returns the time until which a session is guaranteed to be alive both in `shard` and in
    /// every shard that has since split off from it. Returns `None` if the session never used
    /// `shard`.
    pub fn until(&self, session: SessionKey, shard: u32) -> Option<Moment> {
        let of = &self.sessions[session.0 as usize];
        let in_shard = of.in_shard(shard)?;
        Some(of.capped_by_children(in_shard, in_shard.lease_end, self.lease_of(session)))
    }

    /// Returns the request of an open call.
    pub fn request(&self, call: CallId) -> Option<&A> {
        Some(&self.calls.get(call.0)?.request)
    }

    /// Returns the requests of all open calls, in no particular order.
    pub fn open_requests(&self) -> impl Iterator<Item = &A> {
        self.calls.iter().map(|(_, call)| &call.request)
    }

    /// Returns the call that sent `request` on a connection, while that request is unanswered.
    pub fn call_of(&self, link: LinkId, request: u64) -> Option<CallId> {
        match self.links.get(link.0)?.other_requests.get(&request) {
            Some((Purpose::Attempt(call), _)) => Some(*call),
            Some(_) => None,
            None => {
                let key = self.calls.key_at(index_of(request))?;
                let call = &self.calls[key];
                let sent = call.sent?;
                (call.is_in_flight_on(link) && sent.request == request).then_some(CallId(key))
            }
        }
    }

    /// Returns a nonzero transaction id. It is random, because a counter could repeat the ids that
    /// another process used in a resumed session.
    pub fn new_transaction(&mut self) -> u64 {
        self.rng.number().max(1)
    }

    /// Returns 128 unpredictable bits.
    pub fn new_id(&mut self) -> [u8; 16] {
        self.rng.session_id()
    }

    /// Returns the number of open calls.
    pub fn calls(&self) -> usize {
        self.calls.len()
    }

    /// Returns the first message to send on a connection. `name` is the client's display name.
    pub fn hello<'a>(&self, engine: u32, name: &'a str) -> Hello<'a> {
        Hello {
            cluster: self.map.as_ref().map_or([0; 16], |map| map.cluster),
            client: self.sessions[0].id,
            version_max: wire::header::PROTOCOL_MAX,
            ..hello(engine, name)
        }
    }

    /// Runs the timers that are due at `now`.
    pub fn tick(&mut self, now: Moment) {
        if self.phase == Phase::Gone {
            return;
        }

        while let Some(index) = self.timers.pop(now) {
            self.on_timer_fired(now, index);
        }

        // Each of these steps schedules its own next tick.
        self.due_at = Moment::MAX;
        self.tick_ready(now);
        self.tick_sessions(now);
        self.tick_fetch(now);
        self.tick_links(now);
        self.tick_relays(now);
        self.tick_subscriptions(now);
    }

    /// Returns the time at which [`Core::tick`] is next due.
    pub fn wake_at(&self) -> Moment {
        match self.phase {
            Phase::Gone => Moment::MAX,
            Phase::Running | Phase::Leaving => self.timers.next().min(self.due_at),
        }
    }

    /// Schedules a tick no later than `at`.
    fn schedule_tick(&mut self, at: Moment) {
        self.due_at = self.due_at.min(at);
    }

    /// Returns whether [`Core::next_event`] or [`Core::next_finished`] would return something.
    pub fn has_output(&self) -> bool {
        !(self.out.events.is_empty() && self.out.finished.is_empty())
    }

    /// Returns the next event for the driver. Handle events before finished calls.
    pub fn next_event(&mut self) -> Option<Event> {
        self.out.events.pop_front()
    }

    /// Returns the next finished call that `on_frame` did not return, such as one that timed out.
    pub fn next_finished(&mut self) -> Option<Finished<'static, A>> {
        self.out.finished.pop_front()
    }

    /// Returns the next connection that has new output. The connection is not returned again until
    /// more output is written to it.
    pub fn next_to_send(&mut self) -> Option<LinkId> {
        while let Some(id) = self.out.dirty.pop() {
            if let Some(link) = self.links.get_mut(id.0) {
                link.is_dirty = false;
                return Some(id);
            }
        }
        None
    }

    /// Returns a connection's output buffer, or `None` if the connection is closed. The driver
    /// removes the bytes that it sends.
    pub fn bytes_of(&mut self, link: LinkId) -> Option<&mut Vec<u8>> {
        Some(&mut self.links.get_mut(link.0)?.out)
    }

    fn event(&mut self, event: Event) {
        self.out.events.push_back(event);
    }
}

/// Returns the hello of a client that has no session and accepts any cluster. `name` is the
/// client's display name.
pub(crate) fn hello(engine: u32, name: &str) -> Hello<'_> {
    Hello {
        cluster: [0; 16],
        client: [0; 16],
        engine,
        version_min: wire::header::VERSION,
        // Offer the newest protocol version. With an older one, a node would report a refused
        // credential as `bad-message`.
        version_max: wire::header::PROTOCOL_MAX,
        name: name.as_bytes(),
        credentials: &[],
    }
}

/// The addresses that were tried, each with its error.
type Tried = Box<[(Arc<str>, ConnectionError)]>;
