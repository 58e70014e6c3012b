//! The core's view of connections: opening and closing, flow-control credit and unanswered
//! requests.

use super::calls::{Call, Stage, WindowSlot};
use super::denials::Denial;
use super::relays::Detour;
use super::session::CallClass;
use crate::core::base::slab::Slab;
use crate::core::base::time::Moment;
use crate::core::types::outcome::{ConnectionError, Event, Obstacle};
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, Core, LinkId, Phase, SessionKey, SubscriptionId};
use crate::limits::{
    CALL_FRAME_BYTES_MAX, CREDIT_GIVE_BACK, CREDIT_RESERVED, CREDIT_RESERVED_BYTES, RELAY_AFTER,
    REST_MAX,
};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wire::Header;
use wire::limits::{CREDIT_NEAR_BYTES, CREDIT_NEAR_FRAMES, NAME_BYTES_MAX, WINDOW_WAITS_MAX};
use wire::message::renews_lease;
use wire::message::{QueueSettle, Topology, Welcome};

/// The destination of a connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::core) struct LinkKey {
    /// The node's address, as `host:port`.
    pub address: Arc<str>,
    pub engine: u32,
    /// The index of this connection among the parallel connections to the engine.
    pub lane: u32,
    /// True if the connection goes through another node.
    pub is_relayed: bool,
}

impl LinkKey {
    /// The key of a direct connection.
    pub fn new(address: Arc<str>, engine: u32, lane: u32) -> LinkKey {
        LinkKey { address, engine, lane, is_relayed: false }
    }
}

/// The number of low bits of a request id that contain the call's index in the call table. The high
/// bits contain the frame counter.
const INDEX_BITS: u32 = 24;
/// The placeholder call index in the id of a request that belongs to no call, such as a heartbeat.
const NO_INDEX: u64 = (1 << INDEX_BITS) - 1;

/// Builds a request id from the frame counter (high bits) and the call's index in the table of open
/// calls (low bits).
#[inline]
pub(super) fn request_id(counter: u64, call: CallId) -> u64 {
    let index = call.0.index() as u64;
    assert!(index < NO_INDEX, "limits keep open calls far under 16 M");
    counter << INDEX_BITS | index
}

/// Extracts the call's table index from a request id.
#[inline]
pub(in crate::core) fn index_of(request: u64) -> u32 {
    (request & NO_INDEX) as u32
}

/// A frame that was sent and not answered.
#[derive(Clone, Copy)]
pub(in crate::core) struct Sent {
    pub request: u64,
    pub at: Moment,
    bytes: u32,
    /// True if the reply is due at once, so that its absence suggests a broken connection.
    pub prompt: bool,
    /// True if the request may wait at the server for a long time. Flow control counts such
    /// requests separately from ordinary ones.
    long_wait: bool,
}

/// The purpose of an unanswered request in `Link::other_requests`, which determines how its reply
/// is handled.
pub(in crate::core) enum Purpose {
    /// A superseded attempt, or an attempt of a call that has finished.
    Attempt(CallId),
    SessionOpen {
        session: SessionKey,
        incarnation: u32,
        shard: u32,
    },
    Heartbeat(Box<SentHeartbeat>),
    Topology,
    Layout,
    Zone,
    RoundTrip,
    Subscription(SubscriptionId),
    NotificationAck,
}

/// A session heartbeat, and the shards on which it should confirm that the session is alive.
pub(in crate::core) struct SentHeartbeat {
    pub session: SessionKey,
    pub incarnation: u32,
    pub shards: Vec<u32>,
}

/// The client's state for one connection to a node.
pub(in crate::core) struct Link {
    pub key: LinkKey,
    /// The address of the node that relays the connection.
    pub relay: Option<Arc<str>>,
    /// True once the node's welcome has completed the handshake.
    pub is_up: bool,
    /// The id of the node that sent the welcome.
    pub node: u32,
    /// True if the connection carries a subscription, so that it is probed even when idle.
    pub has_subscription: bool,
    /// Ordinary calls that are queued until the connection has flow control credit for them.
    pub queue: VecDeque<CallId>,
    /// Long-waiting calls, such as acquires, that are queued until the connection has flow-control
    /// credit.
    pub long_wait_queue: VecDeque<CallId>,
    /// Queued calls that renew a near cache's leases. They have extra credit, and overtake the
    /// calls in `long_wait_queue`.
    pub lease_renewal_queue: VecDeque<CallId>,
    /// Queued calls that release a resource, such as a lock. They are sent first, and may exceed
    /// the connection's ordinary flow control credit.
    pub releases: VecDeque<CallId>,
    /// The number of unanswered frames that count against the flow control limit for ordinary (not
    /// long-waiting) requests.
    pub unanswered: usize,
    /// Unanswered frames, keyed by request id and therefore in sending order. The latest attempt of
    /// an open call is stored in `Call::sent` instead.
    pub other_requests: BTreeMap<u64, (Purpose, Sent)>,
    /// The number of unanswered frames that expect an immediate reply. `heartbeats_in_flight`
    /// counts the unanswered heartbeats.
    pub replies_due: u32,
    pub heartbeats_in_flight: u32,
    /// The time at which the last frame, or a part of one, was received.
    pub heard_at: Moment,
    /// The last time at which a reply was found to be overdue.
    pub suspected_at: Moment,
    pub opened_at: Moment,
    /// True if an attempt to open the connection's companion has failed.
    pub has_lost_companion: bool,
    /// The shortest round-trip time measured on this connection. Only the requests in
    /// `Link::other_requests`, such as heartbeats, are measured.
    pub round_trip: Option<Duration>,
    /// The last error from a topology request or a subscription on this connection. If the
    /// connection closes, this error is reported as the cause. Only a refused credential takes
    /// precedence over it.
    pub last_error: Option<ConnectionError>,
    /// The output buffer, which the driver sends.
    pub out: Vec<u8>,
    /// True while the connection is listed in `Out::dirty`.
    pub is_dirty: bool,
    credit_frames: usize,
    credit_bytes: usize,
    bytes: usize,
    /// The number of unanswered long-waiting frames, which use no ordinary credit.
    /// `long_wait_bytes` is their total size.
    long_waits: usize,
    long_wait_bytes: usize,
}

impl Link {
    fn new(key: LinkKey, relay: Option<Arc<str>>, now: Moment) -> Link {
        Link {
            key,
            relay,
            is_up: false,
            node: 0,
            has_subscription: false,
            queue: VecDeque::new(),
            long_wait_queue: VecDeque::new(),
            lease_renewal_queue: VecDeque::new(),
            releases: VecDeque::new(),
            unanswered: 0,
            other_requests: BTreeMap::new(),
            replies_due: 0,
            heartbeats_in_flight: 0,
            heard_at: now,
            suspected_at: Moment(0),
            opened_at: now,
            has_lost_companion: false,
            round_trip: None,
            last_error: None,
            out: Vec::new(),
            is_dirty: false,
            credit_frames: 0,
            credit_bytes: 0,
            bytes: 0,
            long_waits: 0,
            long_wait_bytes: 0,
        }
    }

    /// Returns whether the connection's flow-control credit allows sending `request` now. Releases,
    /// long waits and ordinary requests each have their own limit.
    #[inline]
    fn has_credit(&self, request: &impl ShardRequest) -> bool {
        // A release may exceed the connection's flow-control credit by `CREDIT_GIVE_BACK` frames.
        // The check below counts only frames, but the server also limits their total size. So a
        // large batch of acks or nacks must fit in the ordinary credit instead.
        let is_large = || request.kind() == QueueSettle::KIND && request.bytes() > NAME_BYTES_MAX;
        if request.facts().gives_back && !is_large() {
            return self.unanswered < self.credit_frames + CREDIT_GIVE_BACK;
        }

        let frame_bytes = request.bytes() + CALL_FRAME_BYTES_MAX;
        let is_long_wait = request.facts().apart;
        if is_long_wait {
            return self.has_long_wait_credit(request, frame_bytes);
        }

        // A single ordinary request is always allowed, even if it is larger than the credit.
        let bytes = self.bytes + frame_bytes;
        self.unanswered == 0 || (self.unanswered < self.credit_frames && bytes <= self.credit_bytes)
    }

    /// Returns whether the separate credit for long waits has room for `request`, whose frame has
    /// at most `frame_bytes`. A near cache's lease renewals get extra room.
    #[inline]
    fn has_long_wait_credit(&self, request: &impl ShardRequest, frame_bytes: usize) -> bool {
        let mut frames_max = WINDOW_WAITS_MAX as usize;
        let mut extra_bytes = 0;
        if renews_lease(request.kind()) {
            frames_max += CREDIT_NEAR_FRAMES as usize;
            extra_bytes = CREDIT_NEAR_BYTES as usize;
        }

        self.long_waits < frames_max
            && self.long_wait_bytes + frame_bytes <= self.credit_bytes + extra_bytes
    }

    /// Returns whether a call can be sent now: the connection is up, has credit and has no queue.
    #[inline]
    pub fn can_send_at_once(&self, request: &impl ShardRequest) -> bool {
        self.is_up && !self.has_queued() && self.has_credit(request)
    }

    /// Returns whether any call waits for credit.
    #[inline]
    pub fn has_queued(&self) -> bool {
        !(self.releases.is_empty()
            && self.queue.is_empty()
            && self.long_wait_queue.is_empty()
            && self.lease_renewal_queue.is_empty())
    }

    /// Returns the queue in which a request waits for credit.
    pub fn queue_for(&mut self, request: &impl ShardRequest) -> &mut VecDeque<CallId> {
        match CallClass::of(request) {
            CallClass::Call => &mut self.queue,
            CallClass::GiveBack => &mut self.releases,
            CallClass::LongWait if renews_lease(request.kind()) => &mut self.lease_renewal_queue,
            CallClass::LongWait => &mut self.long_wait_queue,
        }
    }

    /// Appends a frame to the output buffer and charges it to the connection's flow-control credit.
    /// `prompt` is true if the reply is due at once. `long_wait` is true if the request counts
    /// towards the separate limit for requests that may wait a long time.
    #[inline]
    fn send(
        &mut self,
        header: &Header,
        at: Moment,
        prompt: bool,
        long_wait: bool,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Sent {
        let before = self.out.len();
        wire::frame(&mut self.out, header, body);
        let bytes = self.out.len() - before;

        let (frames, all_bytes) = self.taken_by(long_wait);
        *frames += 1;
        *all_bytes += bytes;
        self.replies_due += u32::from(prompt);

        let bytes = u32::try_from(bytes).expect("limits keep a frame under 4 GiB");
        Sent { request: header.request, at, bytes, prompt, long_wait }
    }

    /// Returns the counters of unanswered frames and bytes, for long-waiting or ordinary requests.
    #[inline]
    fn taken_by(&mut self, long_wait: bool) -> (&mut usize, &mut usize) {
        match long_wait {
            true => (&mut self.long_waits, &mut self.long_wait_bytes),
            false => (&mut self.unanswered, &mut self.bytes),
        }
    }

    /// True if any request is open, so that the node's silence matters.
    pub fn expects_frames(&self) -> bool {
        self.unanswered > 0 || self.long_waits > 0 || self.has_subscription
    }

    /// The size of the unanswered frames, without those of long waits.
    pub fn unanswered_bytes(&self) -> usize {
        self.bytes
    }

    /// Frees the flow-control credit of a request frame that has been answered.
    #[inline]
    fn answered(&mut self, sent: Sent) {
        let (frames, bytes) = self.taken_by(sent.long_wait);
        *frames -= 1;
        *bytes -= sent.bytes as usize;
        self.replies_due -= u32::from(sent.prompt);
    }

    /// If `request` is the latest attempt of an open call, frees its credit and returns the call.
    #[inline]
    pub fn take_answered_call<A: ShardRequest>(
        &mut self,
        id: LinkId,
        calls: &mut Slab<Call<A>>,
        request: u64,
    ) -> Option<CallId> {
        let (key, call) = calls.at_mut(index_of(request))?;
        if !call.is_in_flight_on(id) {
            return None;
        }

        let sent = call.sent.take_if(|sent| sent.request == request)?;
        self.answered(sent);
        if call.attempts > 1 {
            self.end_tries(CallId(key), request);
        }
        Some(CallId(key))
    }

    /// Frees the flow-control credit of the attempts of call `of` that were sent before request id
    /// `answered`. They will get no reply, because a shard answers only the latest attempt of a
    /// waiting call.
    fn end_tries(&mut self, of: CallId, answered: u64) {
        let is_of = |purpose: &Purpose| matches!(purpose, Purpose::Attempt(call) if *call == of);
        let before =
            self.other_requests.range(..answered).filter(|(_, (purpose, _))| is_of(purpose));
        let before: Vec<u64> = before.map(|(request, _)| *request).collect();
        for request in before {
            self.take_other_request(request);
        }
    }

    /// Keeps `measured` if it is the shortest round-trip time so far.
    pub fn record_round_trip(&mut self, measured: Duration) {
        self.round_trip = Some(self.round_trip.map_or(measured, |least| least.min(measured)));
    }

    /// Removes `request` from `other_requests` and frees its credit. Returns its purpose and
    /// sending time.
    pub fn take_other_request(&mut self, request: u64) -> Option<(Purpose, Moment)> {
        let (purpose, sent) = self.other_requests.remove(&request)?;
        self.answered(sent);
        self.heartbeats_in_flight -= u32::from(matches!(purpose, Purpose::Heartbeat(_)));
        Some((purpose, sent.at))
    }
}

/// Returns the delay, before jitter, after `failures` failed attempts to connect to an address. It
/// doubles with each failure, up to `REST_MAX`.
fn reconnect_delay(failures: u32) -> Duration {
    const FIRST_DELAY: Duration = Duration::from_millis(10);
    const DOUBLINGS_MAX: u32 = 8;
    (FIRST_DELAY * (1 << failures.min(DOUBLINGS_MAX))).min(REST_MAX)
}

/// The reconnection backoff of an address that has failed.
pub(in crate::core) struct Backoff {
    /// The number of consecutive failed attempts to connect.
    pub failures: u32,
    pub until: Moment,
    pub detour: Detour,
    /// The most recent error.
    pub why: ConnectionError,
    /// The current series of credential refusals by this address, if any.
    pub denial: Option<Denial>,
}

impl<A: ShardRequest> Core<A> {
    /// Returns the connection to `key`, and opens one if necessary. If the address is in backoff,
    /// the error is the time at which the backoff ends.
    pub(in crate::core) fn link_to(
        &mut self,
        now: Moment,
        key: &LinkKey,
    ) -> Result<LinkId, Moment> {
        if let Some(id) = self.link_by_key.get(key) {
            return Ok(*id);
        }
        if let Some(backoff) = self.backoffs.get(&key.address)
            && backoff.until > now
        {
            return Err(backoff.until);
        }

        Ok(self.open_link(now, key.clone(), None))
    }

    /// Tells the driver to open a connection.
    pub(in crate::core) fn open_link(
        &mut self,
        now: Moment,
        key: LinkKey,
        relay: Option<Arc<str>>,
    ) -> LinkId {
        let id = LinkId(self.links.insert(Link::new(key.clone(), relay, now)));
        self.event(Event::Connect {
            link: id,
            address: Arc::clone(&key.address),
            engine: key.engine,
        });
        self.link_by_key.insert(key, id);

        self.open_companion_ahead(now, id);
        id
    }

    /// Returns the connections that satisfy `holds`.
    pub(in crate::core) fn links_that(&self, holds: impl Fn(&Link) -> bool) -> Vec<LinkId> {
        self.links.iter().filter(|(_, link)| holds(link)).map(|(key, _)| LinkId(key)).collect()
    }

    /// Returns the number of requests on a connection whose reply is due at once. Requests that
    /// wait for a lock, a message or an event are not counted.
    pub fn replies_due(&self, link: LinkId) -> u32 {
        self.links.get(link.0).map_or(0, |link| link.replies_due)
    }

    /// Handles a node's welcome, which completes a connection's handshake.
    pub fn on_connected(&mut self, now: Moment, id: LinkId, welcome: &Welcome) {
        let cluster = self.map.as_ref().map(|map| map.cluster);
        let Some(link) = self.links.get_mut(id.0) else { return };
        if cluster.is_some_and(|cluster| cluster != welcome.cluster) {
            return self.disconnect(now, id, ConnectionError::OtherCluster);
        }
        if link.key.engine != welcome.engine {
            let why = ConnectionError::OtherEngine { wanted: link.key.engine, got: welcome.engine };
            return self.disconnect(now, id, why);
        }

        link.is_up = true;
        link.node = welcome.node;
        link.heard_at = now;

        // Calls get the node's credit without the reserve for heartbeats and `SessionOpen`.
        let frames = usize::try_from(welcome.credit_frames).unwrap_or(usize::MAX);
        link.credit_frames = frames.saturating_sub(CREDIT_RESERVED).max(1);
        let bytes = usize::try_from(welcome.credit_bytes).unwrap_or(usize::MAX);
        link.credit_bytes = bytes.saturating_sub(CREDIT_RESERVED_BYTES);

        // Record that the address works, and what the welcome says about its node.
        let address = Arc::clone(&link.key.address);
        if !link.key.is_relayed {
            self.backoffs.remove(&address);
            self.end_detour(now, &address);
        }
        if let Some(seeds) = &mut self.seeds {
            seeds.on_welcome(now, &address, welcome.cluster);
        }
        self.check_lone_node(&address, welcome.node);
        self.on_engine_count(address, welcome);

        // Request layout updates first, so that the node reports a split before any reply that
        // depends on it. During the seed check, `end_seed_check` sends this request later.
        if self.seeds.is_none() {
            self.request_layout_updates(now, id);
        }

        // Send everything that was waiting for this connection.
        self.send_queued(now, id);
        if self.fetch.is_from(id) {
            self.send_fetch(now, id);
        }
        self.subscribe_on(now, id);
        self.schedule_heartbeats(now);
        self.tick_seeds(now);
    }

    /// Handles a connection that has closed or could not be established, and retries its calls.
    pub fn on_closed(&mut self, now: Moment, id: LinkId, why: ConnectionError) {
        let Some(mut link) = self.links.remove(id.0) else { return };
        self.link_by_key.remove(&link.key);
        for route in self.routes.iter_mut().filter(|route| **route == Some(id)) {
            *route = None;
        }
        if self.phase == Phase::Gone {
            return;
        }

        self.forget_engine_count_if_disconnected(&link.key.address);
        let is_silent = matches!(why, ConnectionError::Silent(_));
        let cause = self.begin_backoff(now, &mut link, why);
        self.note_lost_link(now, &link, is_silent);

        // Retry the requests that were sent on this connection, and then those that were queued.
        let address = link.key.address;
        let obstacle = match link.is_up {
            true => Obstacle::Lost(Arc::new((Arc::clone(&address), cause))),
            false => self.unreachable(Arc::clone(&address)),
        };
        self.on_requests_lost(now, id, link.other_requests, &obstacle);
        let queues = [link.releases, link.queue, link.lease_renewal_queue, link.long_wait_queue];
        for call in queues.into_iter().flatten() {
            self.retry_if_queued_on(now, id, call, &obstacle);
        }

        // The node may have closed the connection because it refuses the credential.
        self.fail_calls_if_denied(now, &address);

        // Restart the background work that may have used the connection.
        self.schedule_heartbeats(now);
        self.on_fetch_lost(now, id);
        self.on_subscription_link_lost(now, id);
        self.request_topology(now);
    }

    /// Forgets the engine count of the node at `address`, unless a connection to it is still up.
    /// That connection gets no new welcome, so nothing else would correct the count in an outdated
    /// topology.
    fn forget_engine_count_if_disconnected(&mut self, address: &Arc<str>) {
        let is_connected =
            self.links.iter().any(|(_, link)| link.is_up && link.key.address == *address);
        if !is_connected {
            self.engine_counts.remove(address);
        }
    }

    /// Puts the address of `link`, which has closed with `why`, in backoff if the address is to
    /// blame. Returns the error to report as the cause of the close.
    fn begin_backoff(
        &mut self,
        now: Moment,
        link: &mut Link,
        why: ConnectionError,
    ) -> ConnectionError {
        if matches!(why, ConnectionError::Unwanted) {
            return why;
        }
        if link.key.is_relayed {
            self.on_relayed_link_lost(now, link, &why);
            return why;
        }
        let previous = self.backoffs.get(&link.key.address);

        // Only a failed attempt to connect lengthens the backoff.
        let failures = previous.map_or(0, |backoff| backoff.failures) + u32::from(!link.is_up);
        let backoff_end = now + self.rng.jitter(reconnect_delay(failures));

        let denial = Denial::after(previous.and_then(|it| it.denial.as_ref()), now, &why);
        let (cause, until) = match &denial {
            // The node has refused the credential. Reconnect by the end of the grace period,
            // because the waiting calls fail only at a refusal after it.
            Some(denial) => (why, backoff_end.min(denial.retry_by(now))),
            // Any earlier error on this connection is reported in place of `why`.
            None => (link.last_error.take().unwrap_or(why), backoff_end),
        };

        // A node that has only just gone has probably died, and then no relay reaches it either.
        let relay_at = if link.is_up { now + RELAY_AFTER } else { now };
        let detour = previous.map_or(Detour::starting_at(relay_at), |it| it.detour.clone());

        let backoff = Backoff { failures, until, detour, why: cause.clone(), denial };
        self.backoffs.insert(Arc::clone(&link.key.address), backoff);
        cause
    }

    /// Retries `call` if it is still queued on the closed connection `id`. It was not sent there,
    /// so it does not become ambiguous.
    fn retry_if_queued_on(&mut self, now: Moment, id: LinkId, call: CallId, lost: &Obstacle) {
        if self.calls.get(call.0).is_some_and(|it| it.stage == Stage::Queued(id)) {
            let pause = self.next_backoff(call);
            self.retry(now, call, pause, lost.clone());
        }
    }

    /// Handles the unanswered requests of the closed connection `id`, in sending order.
    /// `unanswered` is the connection's `Link::other_requests`.
    fn on_requests_lost(
        &mut self,
        now: Moment,
        id: LinkId,
        mut unanswered: BTreeMap<u64, (Purpose, Sent)>,
        obstacle: &Obstacle,
    ) {
        // Add the latest attempts of the open calls, which `Link::other_requests` does not contain.
        for (key, call) in self.calls.iter().filter(|(_, call)| call.is_in_flight_on(id)) {
            if let Some(sent) = call.sent {
                unanswered.insert(sent.request, (Purpose::Attempt(CallId(key)), sent));
            }
        }

        for (purpose, _) in unanswered.into_values() {
            match purpose {
                Purpose::Attempt(call) => self.on_call_lost(now, id, call, obstacle),
                Purpose::SessionOpen { session, incarnation, shard } => {
                    self.on_session_open_failed(id, session, incarnation, shard)
                }
                // `on_closed` restarts heartbeats, topology fetches and subscriptions. The other
                // requests are not retried.
                Purpose::Heartbeat(_)
                | Purpose::Topology
                | Purpose::Layout
                | Purpose::Zone
                | Purpose::RoundTrip
                | Purpose::Subscription(_)
                | Purpose::NotificationAck => {}
            }
        }
    }

    /// Closes a connection that the core itself has decided to drop.
    pub(in crate::core) fn disconnect(&mut self, now: Moment, id: LinkId, why: ConnectionError) {
        self.event(Event::Close { link: id });
        self.on_closed(now, id, why);
    }

    /// Closes a connection that is no longer needed. Its address gets no backoff.
    pub(in crate::core) fn close_unwanted(&mut self, now: Moment, id: LinkId) {
        self.disconnect(now, id, ConnectionError::Unwanted);
    }

    pub(in crate::core) fn on_call_lost(
        &mut self,
        now: Moment,
        link: LinkId,
        id: CallId,
        why: &Obstacle,
    ) {
        let Some(call) = self.calls.get_mut(id.0) else { return };
        if !call.is_in_flight_on(link) {
            return;
        }

        call.ambiguous = true;
        let pause = self.next_backoff(id);
        self.retry(now, id, pause, why.clone());
    }

    /// Sends a connection's queued calls while its credit lasts.
    pub(in crate::core) fn send_queued(&mut self, now: Moment, id: LinkId) {
        self.send_from_queue(now, id, |link| &mut link.releases);
        self.send_from_queue(now, id, |link| &mut link.queue);
        self.send_from_queue(now, id, |link| &mut link.lease_renewal_queue);
        self.send_from_queue(now, id, |link| &mut link.long_wait_queue);
    }

    fn send_from_queue(
        &mut self,
        now: Moment,
        id: LinkId,
        queue_for: fn(&mut Link) -> &mut VecDeque<CallId>,
    ) {
        loop {
            let Some(link) = self.links.get_mut(id.0).filter(|l| l.is_up) else { return };
            let Some(next) = queue_for(link).front().copied() else { return };

            // A call that has ended, or is no longer queued here, is removed without being sent.
            let call = self.calls.get(next.0).filter(|c| c.stage == Stage::Queued(id));
            if call.is_some_and(|call| !link.has_credit(&call.request)) {
                return;
            }

            queue_for(link).pop_front();
            if call.is_some() {
                self.send_call(now, id, next);
            }
        }
    }

    /// Sends a call, preceded by `SessionOpen` if the shard may not know the session yet.
    fn send_call(&mut self, now: Moment, to: LinkId, id: CallId) {
        let call = self.calls.get(id.0).expect("the caller found it");
        let Call { session: key, shard, .. } = *call;
        let mut identity = wire::Call::NONE;
        if let Some(WindowSlot { sequence, .. }) = call.slot {
            let session = &mut self.sessions[key.0 as usize];
            let session_id = session.id;
            let in_shard = session.in_shard_mut(shard).expect("a numbered call has a window");
            identity = in_shard.identity(session_id, sequence);
            if !in_shard.opening.is_known_to_shard() {
                self.send_session_open(now, to, key, shard);
            }
        }

        self.requests_sent += 1;
        let epoch = self.map.as_ref().map_or(0, |map| map.epoch);
        let call = self.calls.get_mut(id.0).expect("an opening ends no call");
        let link = self.links.get_mut(to.0).expect("the caller found it");
        call.send_attempt(now, to, link, request_id(self.requests_sent, id), epoch, identity);
        self.on_sent(now, to);
    }

    /// Notifies the driver of new output on a connection, and schedules a check that the connection
    /// responds. `tick_links` repeats that check while any request is open.
    pub(in crate::core) fn on_sent(&mut self, now: Moment, id: LinkId) {
        let link = self.links.get_mut(id.0).expect("the caller found it");
        if !link.is_dirty {
            link.is_dirty = true;
            self.out.dirty.push(id);
        }
        self.schedule_tick(now + self.suspect_after);
    }

    /// Moves a call's unanswered request to `Link::other_requests` when the call is resent or ends.
    /// The request counts against the connection's flow-control credit until it is answered, so it
    /// must still be tracked.
    pub(in crate::core) fn retire_attempt(&mut self, id: CallId, stage: Stage, sent: Option<Sent>) {
        if let Stage::InFlight(link) = stage
            && let Some(sent) = sent
            && let Some(link) = self.links.get_mut(link.0)
        {
            link.other_requests.insert(sent.request, (Purpose::Attempt(id), sent));
        }
    }

    /// Sends one of the core's own requests, which belongs to no call and expects an immediate
    /// reply. Returns its request id.
    pub(in crate::core) fn send_own_request(
        &mut self,
        now: Moment,
        id: LinkId,
        mut header: Header,
        purpose: Purpose,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> u64 {
        self.requests_sent += 1;
        header.request = self.requests_sent << INDEX_BITS | NO_INDEX;

        let link = self.links.get_mut(id.0).expect("the caller found it");
        link.heartbeats_in_flight += u32::from(matches!(purpose, Purpose::Heartbeat(_)));
        let is_reply_due_at_once = true;
        let uses_long_wait_limit = false;
        let sent = link.send(&header, now, is_reply_due_at_once, uses_long_wait_limit, body);
        link.other_requests.insert(sent.request, (purpose, sent));
        self.on_sent(now, id);
        header.request
    }

    /// Asks for the topology on a connection that is up.
    pub(in crate::core) fn send_fetch(&mut self, now: Moment, id: LinkId) {
        let known = self.map.as_ref().map_or(0, |m| m.epoch);
        let header = Header::new(Topology::KIND, 0);
        self.send_own_request(now, id, header, Purpose::Topology, |out| {
            Topology { known }.encode(out)
        });
    }
}

impl<A: ShardRequest> Call<A> {
    /// Writes an attempt to a connection, under a new request id.
    #[inline]
    pub(in crate::core) fn send_attempt(
        &mut self,
        now: Moment,
        link_id: LinkId,
        link: &mut Link,
        request_id: u64,
        epoch: u64,
        identity: wire::Call,
    ) {
        // In the header, 0 means no deadline.
        let deadline_ms = match self.deadline {
            Moment::MAX => 0,
            at => at.millis_since(now),
        };
        let request = &self.request;
        let header = Header {
            kind: request.kind(),
            request: request_id,
            shard: self.shard,
            deadline_ms,
            epoch,
            trace: request.trace(),
        };

        let is_reply_due_at_once = request.wait_ms() == 0;
        // Each kind of request that can wait for long counts against a separate flow-control limit,
        // even if this attempt does not wait.
        let uses_long_wait_limit = request.facts().apart;
        let body = |out: &mut Vec<u8>| request.encode(identity, out);
        let sent = link.send(&header, now, is_reply_due_at_once, uses_long_wait_limit, body);

        // Unlike `Core::set_stage`, this does not set the timer, which is already at the deadline.
        debug_assert!(self.timer == self.deadline);
        self.stage = Stage::InFlight(link_id);

        self.sent = Some(sent);
        self.attempts += 1;
        self.first_sent.get_or_insert(now);
        self.last_obstacle.take_if(|it| !it.is_busy());
    }
}
