//! Tests how engines serve topology subscriptions, with a slow subscriber that moves from engine to
//! engine.
//!
//! The subscriber is a client core that makes no calls: it subscribes, returns credit, and
//! reconnects when its connection breaks. Credit is the number of notifications that may be unread
//! at once. These rules are checked:
//!
//! - After a notification, the subscriber's view of the topology equals the engine's view at the
//!   time of sending.
//! - The engine notifies promptly while the subscriber has credit, and never exceeds that credit.
//! - A subscriber that reconnects with its cursor, to any node, receives the changes that it
//!   missed. On the same engine, the subscription resumes from that cursor.
//! - If the subscriber reads nothing for `NOTIFICATION_READ_MS_MAX` while notifications are
//!   pending, the engine must end the subscription. It must not do so earlier. The subscriber then
//!   gets nothing more until it has read its backlog.

use crate::Failure;
use crate::clients::driver::moment;
use crate::clients::requests::ClientRequest;
use crate::layout::{EngineId, INITIAL_MEMBERS, engine_at};
use crate::world::World;
use crate::world::events::{Event, Incoming};
use client::core::{
    ConnectionError, Core, Event as Happened, Feed, LinkId, Moment, Settings, SubscriptionId,
};
use engine::engine::{Engine, POLL_EVERY};
use engine::ids::ConnId;
use engine::time::{Duration, Time, millis};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use wire::Code;
use wire::frames::Frame;
use wire::limits::{FRAME_BYTES_MAX, NOTIFICATION_READ_MS_MAX};
use wire::message::{Error, PushesRead, TopologyPush, Watch, Watching, Welcome};
use wire::random::Random;
use wire::topology::{read_placement, write_placement};

/// The connection index reserved for the subscriber. No other client uses it.
pub(in crate::world) const SUBSCRIBER: u32 = 903;
/// The subscriber runs in one of this many seeds.
const WATCHED_ONE_IN: u64 = 8;
/// The time by which a loop iteration may run later than the wake-up time that the engine
/// requested.
const TURN_LATE_MAX: Duration = Duration::from_millis(1);
/// One in this many new subscribers does not read from its connection at first.
const STOPS_ONE_IN: u32 = 3;
/// How long before the end of fault injection the subscriber may stop reading.
const STOPS_BEFORE_END: Duration = Duration::from_millis(600);
/// In one of this many seeds, the subscriber stops reading when the faults end. That is half of the
/// seeds that have a subscriber.
const STOPS_AT_END_ONE_IN: u64 = 2 * WATCHED_ONE_IN;

/// A view of the topology: the encoded nodes, and each shard's placement.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct View {
    nodes: Vec<u8>,
    placement: BTreeMap<u32, Vec<u8>>,
}

impl View {
    fn of(engine: &Engine) -> View {
        let rows = (0..engine.shard_count()).map(|shard| (shard, engine.placement_row(shard)));
        View { nodes: engine.node_rows(), placement: rows.collect() }
    }

    fn on_push(&mut self, push: &TopologyPush<'_>) -> Result<(), String> {
        if push.whole == 1 {
            *self = View::default();
        }
        if !push.nodes.is_empty() {
            self.nodes = push.nodes.to_vec();
        }
        for row in read_placement(push.placement).map_err(|e| e.to_string())? {
            let mut bytes = Vec::new();
            write_placement(&row, &mut bytes);
            self.placement.insert(row.shard, bytes);
        }
        Ok(())
    }
}

/// The checker's model of a subscription, built from the frames that the serving engine receives
/// and sends.
struct Subscription {
    at: EngineId,
    incarnation: u64,
    conn: ConnId,
    /// The id of the subscribing request. `asked` is its body.
    request: u64,
    asked: Watch,
    /// True from when the engine confirms the subscription until the engine ends it.
    is_active: bool,
    /// The subscriber's view once it has read all notifications sent so far.
    view: View,
    sent: u64,
    unread: VecDeque<u64>,
    /// The time at which the pending notification became due, by the node's clock.
    behind_since: Option<Time>,
    /// The time at which the subscription stalled, by the node's clock: a notification was due, but
    /// the subscriber already had the maximum number of unread ones. It is reset when the
    /// subscriber reads one. The engine must not end the subscription sooner than
    /// `NOTIFICATION_READ_MS_MAX` after this time.
    ///
    /// `stuck_still_since` is the same, but is also reset when the topology changes back to the
    /// subscriber's view. It is used to check that the engine does not end the subscription too
    /// late.
    stuck_since: Option<Time>,
    stuck_still_since: Option<Time>,
    /// The time of the first loop iteration by which the engine must have noticed that the
    /// subscriber stopped reading.
    stuck_seen_by: Option<Time>,
}

/// A connection of the subscriber.
struct Connection {
    at: EngineId,
    incarnation: u64,
    conn: ConnId,
    link: LinkId,
    /// The arrival time of the bytes most recently sent on this connection. Bytes sent later must
    /// not arrive before this time.
    arrives: Time,
}

/// The subscriber's client core and its connections.
struct Watcher {
    core: Core<ClientRequest>,
    connections: Vec<Connection>,
    /// True if the client reads its notifications. If false, the client ignores them until the
    /// engine ends the stalled subscription, and then starts reading.
    reads: bool,
    /// The unread notification: its subscription and cursor.
    left: Option<(SubscriptionId, u64)>,
}

/// The subscribing client, and the state for checking its notifications.
pub(in crate::world) struct Subscriber {
    rng: Random,
    watcher: Option<Watcher>,
    subscription: Option<Subscription>,
    generation: u32,
    /// For each cursor, the topology view that it stands for, and the engine and node incarnation
    /// that sent that view.
    known: BTreeMap<u64, (EngineId, u64, View)>,
    /// The cursor of the last notification received.
    cursor: u64,
    /// The serving engine's view of the topology when it produced its latest output. It is captured
    /// at the end of each loop iteration, before the engine's background work.
    engine_view: View,
    /// The number of notifications sent.
    pub(in crate::world) notifications: u64,
    /// The number of subscriptions that an engine ended because the subscriber was not reading.
    pub(in crate::world) cut_off: u64,
}

impl Subscriber {
    pub(in crate::world) fn new(seed: u64) -> Subscriber {
        let rng = Random::new(seed ^ 0x7265_6164_6572_7300);
        Subscriber {
            rng,
            watcher: None,
            subscription: None,
            generation: 0,
            known: BTreeMap::new(),
            cursor: 0,
            engine_view: View::default(),
            notifications: 0,
            cut_off: 0,
        }
    }

    /// True if the simulation with this seed includes the subscriber.
    pub(in crate::world) fn watches(seed: u64) -> bool {
        seed % WATCHED_ONE_IN == 2
    }

    /// Records a frame that an engine receives, if it is from the subscriber.
    pub(in crate::world) fn on_request(&mut self, at: EngineId, conn: ConnId, frame: &Frame<'_>) {
        // Ignore the frame unless it came on a connection that the subscriber still has open.
        let connections = self.watcher.iter().flat_map(|watcher| &watcher.connections);
        let Some(connection) = connections.into_iter().find(|connection| connection.conn == conn)
        else {
            return;
        };
        if frame.header.kind == Watch::KIND
            && let Ok(asked) = Watch::decode(frame.body)
        {
            let request = frame.header.request;
            self.subscription =
                Some(Subscription::new(at, connection.incarnation, conn, request, asked));
        }
        let is_it = |s: &&mut Subscription| s.conn == conn;
        let Some(subscription) = self.subscription.as_mut().filter(is_it) else { return };
        if frame.header.kind == PushesRead::KIND
            && let Ok(read) = PushesRead::decode(frame.body)
        {
            while subscription.unread.front().is_some_and(|first| *first <= read.cursor) {
                subscription.unread.pop_front();
            }
        }
    }

    /// Saves the serving engine's view after it has handled its inputs, before its output is sent.
    pub(in crate::world) fn on_end_of_turn(
        &mut self,
        at: EngineId,
        incarnation: u64,
        engine: &Engine,
    ) {
        if self.subscription.as_ref().is_some_and(|s| (s.at, s.incarnation) == (at, incarnation)) {
            self.engine_view = View::of(engine);
        }
    }

    /// Checks an engine's output to the subscriber. Returns the connection's generation and the
    /// earliest arrival time.
    ///
    /// # Errors
    /// The output breaks one of the rules in this module's header.
    pub(in crate::world) fn on_sent(
        &mut self,
        at: EngineId,
        incarnation: u64,
        now: Time,
        mut bytes: &[u8],
    ) -> Result<Option<(u32, Time)>, String> {
        let connections = self.watcher.iter().flat_map(|watcher| &watcher.connections);
        let connection = connections
            .into_iter()
            .find(|connection| (connection.at, connection.incarnation) == (at, incarnation));
        let Some(to) =
            connection.map(|connection| (connection.conn.generation, connection.arrives))
        else {
            return Ok(None);
        };
        let of_it = |s: &&mut Subscription| (s.at, s.incarnation) == (at, incarnation);
        let Some(subscription) = self.subscription.as_mut().filter(of_it) else {
            return Ok(Some(to));
        };
        while let Ok(Some(frame)) = wire::split(bytes, FRAME_BYTES_MAX) {
            bytes = &bytes[frame.used..];
            let is_of_it = frame.header.request == subscription.request;
            match frame.header.kind {
                Watching::KIND if is_of_it => {
                    let watching = Watching::decode(frame.body).map_err(|e| e.to_string())?;
                    let asked = subscription.asked.cursor;
                    let own = self
                        .known
                        .get(&asked)
                        .filter(|(of, its, _)| (*of, *its) == (at, incarnation));
                    if own.is_some() && watching.cursor != asked {
                        return Err("a reader does not go on from its cursor".into());
                    }
                    subscription.is_active = true;
                    subscription.sent = watching.cursor;
                    let known = self.known.get(&watching.cursor);
                    subscription.view = known.map(|(.., view)| view.clone()).unwrap_or_default();
                }
                TopologyPush::KIND => {
                    let push = TopologyPush::decode(frame.body).map_err(|e| e.to_string())?;
                    self.notifications += 1;
                    if subscription.unread.len() >= subscription.credit() {
                        return Err("a reader is pushed more than it has credit for".into());
                    }
                    if push.cursor <= subscription.sent && push.whole == 0 {
                        return Err("a push's cursor does not rise".into());
                    }
                    subscription.view.on_push(&push)?;
                    if subscription.view != self.engine_view {
                        let (sent, is) = (&subscription.view, &self.engine_view);
                        return Err(format!("a push tells {sent:?}, but the engine knows {is:?}"));
                    }
                    subscription.sent = push.cursor;
                    subscription.unread.push_back(push.cursor);
                    self.known.insert(push.cursor, (at, incarnation, subscription.view.clone()));
                }
                Error::KIND if is_of_it => {
                    subscription.is_cut_off(now, &frame)?;
                    self.cut_off += 1;
                }
                _ => {}
            }
        }
        Ok(Some(to))
    }

    /// Checks the subscription's deadlines at the end of a loop iteration.
    ///
    /// # Errors
    /// A notification, or the end of a stalled subscription, is overdue.
    pub(in crate::world) fn on_turn(
        &mut self,
        at: EngineId,
        incarnation: u64,
        now: Time,
    ) -> Result<(), String> {
        let of_it = |s: &&mut Subscription| (s.at, s.incarnation) == (at, incarnation);
        let Some(subscription) = self.subscription.as_mut().filter(of_it) else { return Ok(()) };
        let has_credit =
            subscription.is_active && subscription.unread.len() < subscription.credit();
        let knows_all = subscription.view == self.engine_view;
        if subscription.is_stuck_too_long(now, has_credit || knows_all) {
            return Err(format!(
                "node {}: a reader that reads nothing is not cut off",
                at.node + 1
            ));
        }
        if !has_credit || knows_all {
            subscription.behind_since = None;
            return Ok(());
        }
        let since = *subscription.behind_since.get_or_insert(now);
        if now.since(since) > POLL_EVERY + TURN_LATE_MAX {
            return Err(format!("node {}: a reader is told too late", at.node + 1));
        }
        Ok(())
    }
}

/// Drops the bytes before the last `Welcome` frame, because they belong to an earlier connection.
///
/// A paused engine may see the subscriber's old connection close and its new one open in one
/// iteration. A real node keeps the output of the two separate, but here they share a buffer.
pub(in crate::world) fn drop_stale_output(bytes: &mut Vec<u8>) {
    let (mut at, mut last) = (0, 0);
    while let Ok(Some(frame)) = wire::split(&bytes[at..], FRAME_BYTES_MAX) {
        if frame.header.kind == Welcome::KIND {
            last = at;
        }
        at += frame.used;
    }
    bytes.drain(..last);
}

impl Subscription {
    fn new(
        at: EngineId,
        incarnation: u64,
        conn: ConnId,
        request: u64,
        asked: Watch,
    ) -> Subscription {
        Subscription {
            at,
            incarnation,
            conn,
            request,
            asked,
            is_active: false,
            view: View::default(),
            sent: 0,
            unread: VecDeque::new(),
            behind_since: None,
            stuck_since: None,
            stuck_still_since: None,
            stuck_seen_by: None,
        }
    }

    fn credit(&self) -> usize {
        self.asked.credit as usize
    }

    /// Checks that the engine ended the subscription with the right error, and not before the
    /// timeout.
    fn is_cut_off(&mut self, now: Time, frame: &Frame<'_>) -> Result<(), String> {
        let error = Error::decode(frame.body).map_err(|e| e.to_string())?;
        if Code::from_number(error.code) != Some(Code::PushesUnread) {
            return Err(format!("a reader is refused: {}", error.code));
        }
        let waited = self.stuck_since.map_or(Duration::ZERO, |since| now.since(since));
        if waited < millis(NOTIFICATION_READ_MS_MAX) {
            return Err(format!("a reader is cut off after {waited:?}"));
        }
        self.is_active = false;
        Ok(())
    }

    /// True if the engine should by now have ended the subscription, because the subscriber has
    /// stopped reading. `is_fine` means that nothing is stalled: the subscriber is up to date, or
    /// has credit for another notification.
    ///
    /// The engine polls the topology every `POLL_EVERY`, so it sees a change late, or misses one
    /// that is soon undone. The timeout is therefore counted from the first loop iteration that
    /// runs at least `POLL_EVERY` after the subscription stalled. If the node is paused, that
    /// iteration may come much later.
    fn is_stuck_too_long(&mut self, now: Time, is_fine: bool) -> bool {
        if !self.is_active {
            return false;
        }
        if self.unread.len() < self.credit() {
            self.stuck_since = None;
        }
        if is_fine {
            (self.stuck_still_since, self.stuck_seen_by) = (None, None);
            return false;
        }
        self.stuck_since.get_or_insert(now);
        let since = *self.stuck_still_since.get_or_insert(now);
        if now < since + POLL_EVERY {
            return false;
        }
        let seen_by = *self.stuck_seen_by.get_or_insert(now);
        now >= seen_by + millis(NOTIFICATION_READ_MS_MAX) + POLL_EVERY
    }
}

impl World {
    /// Runs one step of the subscriber. Sometimes its connections break, or a new client continues
    /// from its cursor.
    pub(in crate::world) fn subscribe(&mut self) {
        let again = Duration::from_millis(self.subscriber.rng.u64(50..400));
        self.schedule(again, Event::Subscribe);
        let stops = self.subscriber_stops_at_end();
        let is_gone = |world: &World, connection: &Connection| {
            world.nodes[connection.at.node as usize].incarnation != connection.incarnation
                || world.engine(connection.at).is_none()
        };
        let reads = self.subscriber.watcher.as_ref().map(|watcher| watcher.reads);
        match reads {
            None => self.begin_to_watch(stops),
            Some(true) if stops || self.subscriber.rng.u32(..8) == 0 => self.begin_to_watch(stops),
            Some(true) if self.subscriber.rng.u32(..8) == 0 => {
                self.break_subscriber_links(|_, _| true)
            }
            Some(_) => self.break_subscriber_links(is_gone),
        }
        let is_active = self.subscriber.subscription.as_ref().is_some_and(|s| s.is_active);
        if let Some(watcher) = &mut self.subscriber.watcher {
            let now = moment(self.now);
            if !is_active && let Some((subscription, cursor)) = watcher.left.take() {
                watcher.reads = true;
                watcher.core.ack_notifications(now, subscription, cursor);
            }
            watcher.core.tick(now);
        }
        self.drain_subscriber();
    }

    /// Starts a new subscribing client that resumes from the last cursor, at either the same engine
    /// or another one.
    fn begin_to_watch(&mut self, stops: bool) {
        self.break_subscriber_links(|_, _| true);
        let now = moment(self.now);
        let subscriber = &mut self.subscriber;
        let before = subscriber.subscription.take().map(|s| s.at).filter(|_| subscriber.rng.bool());
        let at = before.unwrap_or_else(|| {
            let node = subscriber.rng.u32(..INITIAL_MEMBERS);
            EngineId { node, engine: self.layout.draw_engine(node, &mut subscriber.rng) }
        });
        let stops = stops || subscriber.rng.u32(..STOPS_ONE_IN) == 0;
        let credit = if stops { 1 } else { subscriber.rng.u32(1..4) };
        let nodes = (0..INITIAL_MEMBERS).map(|offset| (at.node + offset) % INITIAL_MEMBERS + 1);
        let settings = Settings {
            addresses: nodes.map(|node| Arc::from(format!("node{node}:7400"))).collect(),
            map: None,
            session_ttl: Duration::from_secs(10),
            ready_within: Duration::MAX,
            lanes: 1,
            sessions: 1,
            resume: None,
            seed: subscriber.rng.id(),
        };
        let mut core = Core::new(now, settings);
        // The subscription keeps its engine index when it moves to another node. If engine counts
        // change in this run, use engine 0, which every node has.
        let feed = Feed::Topology { engine: if self.regroups.is_some() { 0 } else { at.engine } };
        core.subscribe(now, feed, subscriber.cursor, credit);
        subscriber.watcher =
            Some(Watcher { core, connections: Vec::new(), reads: !stops, left: None });
    }

    /// True if the subscriber should stop reading notifications now. In some seeds it stops shortly
    /// before fault injection ends, so that the engine's timeout for unread notifications expires
    /// when faults no longer break the connection.
    fn subscriber_stops_at_end(&self) -> bool {
        let soon = self.now + STOPS_BEFORE_END >= Time(0) + self.options.faulty();
        let stops = self.options.seed % STOPS_AT_END_ONE_IN < WATCHED_ONE_IN;
        soon && stops && self.is_faulty()
    }

    /// True while the subscriber waits for the engine to end its stalled subscription, or for the
    /// subscription to resume.
    pub(in crate::world) fn subscriber_waits(&self) -> bool {
        let subscription = self.subscriber.subscription.as_ref();
        let current =
            subscription.filter(|s| self.nodes[s.at.node as usize].incarnation == s.incarnation);
        current.is_some_and(|s| s.stuck_still_since.is_some() || !s.is_active)
    }

    /// Breaks the subscriber's connections that `which` selects.
    fn break_subscriber_links(&mut self, which: impl Fn(&World, &Connection) -> bool) {
        let Some(mut watcher) = self.subscriber.watcher.take() else { return };
        for connection in std::mem::take(&mut watcher.connections) {
            if which(self, &connection) {
                self.close_subscriber_link(&connection);
                watcher.core.on_closed(
                    moment(self.now),
                    connection.link,
                    ConnectionError::io("it broke"),
                );
            } else {
                watcher.connections.push(connection);
            }
        }
        self.subscriber.watcher = Some(watcher);
    }

    fn close_subscriber_link(&mut self, connection: &Connection) {
        self.deliver(connection.at, Incoming::Closed(connection.conn));
        if self.subscriber.subscription.as_ref().is_some_and(|s| s.conn == connection.conn) {
            self.subscriber.subscription = None;
        }
    }

    /// Handles the events of the subscriber's core, and sends its frames.
    fn drain_subscriber(&mut self) {
        let Some(mut watcher) = self.subscriber.watcher.take() else { return };
        let now = moment(self.now);
        while let Some(event) = watcher.core.next_event() {
            match event {
                Happened::Connect { link, address, engine } => {
                    let at = engine_at(&address, engine);
                    if self.engine(at).is_none() {
                        let why = ConnectionError::io("nobody is there");
                        watcher.core.on_closed(now, link, why);
                        continue;
                    }
                    self.subscriber.generation += 1;
                    let conn = ConnId { index: SUBSCRIBER, generation: self.subscriber.generation };
                    let (incarnation, arrives) =
                        (self.nodes[at.node as usize].incarnation, self.now);
                    watcher.connections.push(Connection { at, incarnation, conn, link, arrives });
                    self.deliver(at, Incoming::Opened(conn));
                }
                Happened::Close { link } => {
                    let connection =
                        watcher.connections.iter().position(|connection| connection.link == link);
                    if let Some(connection) = connection.map(|at| watcher.connections.remove(at)) {
                        self.close_subscriber_link(&connection);
                    }
                }
                Happened::Pushed { subscription, cursor, .. } => {
                    self.subscriber.cursor = cursor;
                    if watcher.reads {
                        watcher.core.ack_notifications(now, subscription, cursor);
                    } else {
                        let left = watcher.left.replace((subscription, cursor));
                        assert_eq!(left, None, "a reader is given more than it has credit for");
                    }
                }
                _ => {}
            }
        }
        self.send_as_subscriber(&mut watcher);
        self.subscriber.watcher = Some(watcher);
    }

    fn send_as_subscriber(&mut self, watcher: &mut Watcher) {
        while let Some(link) = watcher.core.next_to_send() {
            let bytes = std::mem::take(watcher.core.bytes_of(link).expect("it has some"));
            let connection = watcher.connections.iter().find(|connection| connection.link == link);
            let Connection { at: to, incarnation, conn, .. } =
                *connection.expect("it is made before it is used");
            let mut rest = &bytes[..];
            while let Ok(Some(frame)) = wire::split(rest, FRAME_BYTES_MAX) {
                let (this, others) = rest.split_at(frame.used);
                let reads = frame.header.kind == PushesRead::KIND;
                let after = if reads { self.subscriber.rng.u64(..200) } else { 0 };
                let takes = Duration::from_millis(after) + self.delay();
                self.schedule(
                    takes,
                    Event::Request { to, conn, incarnation, frame: this.to_vec() },
                );
                rest = others;
            }
        }
    }

    /// Schedules the arrival of an engine's output at the subscriber.
    pub(in crate::world) fn send_to_subscriber(
        &mut self,
        bytes: Vec<u8>,
        generation: u32,
        earliest: Time,
    ) {
        let at = (self.now + self.delay()).max(earliest);
        let connections =
            self.subscriber.watcher.iter_mut().flat_map(|watcher| &mut watcher.connections);
        for connection in
            connections.into_iter().filter(|connection| connection.conn.generation == generation)
        {
            connection.arrives = at;
        }
        self.schedule(at.since(self.now), Event::Pushed { generation, bytes });
    }

    /// Delivers an engine's output to the subscriber.
    pub(in crate::world) fn on_pushed(
        &mut self,
        generation: u32,
        bytes: &[u8],
    ) -> Result<(), Failure> {
        if let Some(watcher) = &mut self.subscriber.watcher {
            watcher.on_bytes(moment(self.now), generation, bytes).map_err(Failure::Safety)?;
        }
        self.drain_subscriber();
        Ok(())
    }
}

impl Watcher {
    fn on_bytes(&mut self, now: Moment, generation: u32, mut bytes: &[u8]) -> Result<(), String> {
        // Discard the bytes if their connection broke while they were in flight.
        let connection =
            self.connections.iter().find(|connection| connection.conn.generation == generation);
        let Some(link) = connection.map(|connection| connection.link) else { return Ok(()) };
        while let Ok(Some(frame)) = wire::split(bytes, FRAME_BYTES_MAX) {
            bytes = &bytes[frame.used..];
            if frame.header.kind == Welcome::KIND {
                let welcome = Welcome::decode(frame.body).map_err(|e| e.to_string())?;
                self.core.on_connected(now, link, &welcome);
            } else if self.core.on_frame(now, link, &frame.header, frame.body).is_some() {
                return Err("a reader that asked for nothing is answered".into());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::Header;

    const REQUEST: u64 = 5;

    /// Builds a subscription with one unread notification and no credit. Its view of the topology
    /// has been outdated since the time `since`.
    fn stuck(since: Time) -> Subscription {
        let conn = ConnId { index: SUBSCRIBER, generation: 1 };
        let asked = Watch { cursor: 0, credit: 1 };
        let mut subscription =
            Subscription::new(EngineId { node: 0, engine: 0 }, 1, conn, REQUEST, asked);
        (subscription.is_active, subscription.sent) = (true, 1);
        subscription.unread.push_back(1);
        assert!(!subscription.is_stuck_too_long(since, false));
        subscription
    }

    fn cut_off(subscription: &mut Subscription, now: Time, code: Code) -> bool {
        let error = Error { code: code.number(), retry_ms: 0, node: 0, engine: 0, text: b"" };
        let mut frame = Vec::new();
        wire::frame(&mut frame, &Header::new(Error::KIND, REQUEST), |b| error.encode(b));
        let frame = wire::split(&frame, FRAME_BYTES_MAX).unwrap().unwrap();
        subscription.is_cut_off(now, &frame).is_ok()
    }

    #[test]
    fn a_subscriber_that_is_cut_off_early_or_for_another_reason_is_caught() {
        let (since, waits) = (Time(5), millis(NOTIFICATION_READ_MS_MAX));
        let just_before = Time((since + waits).0 - 1);
        assert!(!cut_off(&mut stuck(since), just_before, Code::PushesUnread));
        assert!(!cut_off(&mut stuck(since), since + waits, Code::Busy));
        let mut subscription = stuck(since);
        assert!(cut_off(&mut subscription, since + waits, Code::PushesUnread));
        assert!(!subscription.is_active, "it is told nothing any more");
    }

    #[test]
    fn a_subscriber_that_reads_nothing_and_is_not_cut_off_is_caught() {
        let (since, waits) = (Time(5), millis(NOTIFICATION_READ_MS_MAX));
        let seen = |by: Time| {
            let mut subscription = stuck(since);
            assert!(!subscription.is_stuck_too_long(by, false));
            subscription
        };
        let by = since + POLL_EVERY;
        let late = by + waits + POLL_EVERY;
        assert!(!seen(by).is_stuck_too_long(Time(late.0 - 1), false));
        assert!(seen(by).is_stuck_too_long(late, false));
        assert!(!seen(by).is_stuck_too_long(late, true), "it knows all");
    }

    #[test]
    fn the_timeout_of_a_paused_engine_starts_when_it_resumes() {
        let (since, waits) = (Time(5), millis(NOTIFICATION_READ_MS_MAX));
        let resumed = since + Duration::from_millis(200);
        let mut subscription = stuck(since);
        assert!(!subscription.is_stuck_too_long(resumed, false));
        let late = resumed + waits + POLL_EVERY;
        assert!(!subscription.is_stuck_too_long(Time(late.0 - 1), false));
        assert!(subscription.is_stuck_too_long(late, false));
    }
}
