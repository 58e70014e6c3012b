//! A slow subscriber to the topology, which moves from engine to engine. The engine that serves it is what is checked.
//!
//! The subscriber is a client core that makes no calls: it subscribes, returns credit, and reconnects when its connection breaks.
//!
//! - After reading a notification, it knows what the engine knew when sending it.
//! - It is notified promptly while it has credit, and never beyond its credit.
//! - When it reconnects with its cursor, to any node, it receives what changed in the meantime. On the same engine, the
//!   subscription resumes from that cursor.
//! - Sometimes it stops reading. It must be dropped once it has read nothing for the protocol's timeout while notifications were
//!   pending, and no earlier. It then gets nothing more until it has read its backlog.

use crate::Failure;
use crate::clients::driver::moment;
use crate::clients::requests::Want;
use crate::layout::{EngineId, FOUNDERS, seat_at};
use crate::world::World;
use crate::world::events::{Event, Incoming};
use client::core::{
    Core, Event as Happened, Feed, LinkId, Moment, Settings, SubscriptionId, Trouble,
};
use engine::engine::{Engine, LOOK_EVERY};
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

/// The connections of whoever watches: an index that no client has.
pub(in crate::world) const READER: u32 = 903;
/// Somebody watches in one seed of so many.
const WATCHED_ONE_IN: u64 = 8;
/// A turn that comes so much later than it was wished for is not late.
const TURN_LATE_MAX: Duration = Duration::from_millis(1);
/// Whoever begins to watch reads nothing at first, one time in so many.
const STOPS_ONE_IN: u32 = 3;
/// How long before the faults end it may stop reading.
const STOPS_BEFORE_END: Duration = Duration::from_millis(600);
/// It stops reading when the faults end, in half of the seeds with which somebody watches.
const STOPS_AT_END_ONE_IN: u64 = 2 * WATCHED_ONE_IN;

/// What is known of where everything is: the nodes' rows, and each shard's.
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

/// A subscription, as the engine that serves it must see it.
struct Subscription {
    at: EngineId,
    life: u64,
    conn: ConnId,
    /// The request that subscribed, and what it asked for.
    request: u64,
    asked: Watch,
    /// Whether the engine tells.
    stands: bool,
    /// What the reader knows when it has read all that was sent.
    view: View,
    sent: u64,
    unread: VecDeque<u64>,
    /// Since when there is something to be told, by the node's clock.
    behind_since: Option<Time>,
    /// Since when something waits for it to read, by the node's clock; and since when without a break.
    stuck_since: Option<Time>,
    stuck_still_since: Option<Time>,
    /// The first turn by which the engine must have seen that.
    stuck_seen_by: Option<Time>,
}

/// A connection of the reader's.
struct Line {
    at: EngineId,
    life: u64,
    conn: ConnId,
    link: LinkId,
    /// Nothing arrives before what was sent earlier.
    arrives: Time,
}

/// A client that makes no call.
struct Watcher {
    core: Core<Want>,
    lines: Vec<Line>,
    /// Whether it reads. If not, it begins once it has left a push unread and nobody tells it any more.
    reads: bool,
    /// The push that it left unread.
    left: Option<(SubscriptionId, u64)>,
}

/// Whoever watches, and what it must be told.
pub(in crate::world) struct Subscriber {
    chance: Random,
    watcher: Option<Watcher>,
    subscription: Option<Subscription>,
    generation: u32,
    /// What is known at each cursor, and which engine's life sent it.
    known: BTreeMap<u64, (EngineId, u64, View)>,
    /// The last that it was given.
    cursor: u64,
    /// What the engine that serves it knew when it sent something: at the end of a turn, before it went on with its work.
    knew: View,
    /// How many it was sent.
    pub(in crate::world) pushes: u64,
    /// How often it was cut off.
    pub(in crate::world) cut_off: u64,
}

impl Subscriber {
    pub(in crate::world) fn new(seed: u64) -> Subscriber {
        let chance = Random::new(seed ^ 0x7265_6164_6572_7300);
        Subscriber {
            chance,
            watcher: None,
            subscription: None,
            generation: 0,
            known: BTreeMap::new(),
            cursor: 0,
            knew: View::default(),
            pushes: 0,
            cut_off: 0,
        }
    }

    /// Whether anybody watches with this seed.
    pub(in crate::world) fn watches(seed: u64) -> bool {
        seed % WATCHED_ONE_IN == 2
    }

    /// An engine takes a frame in, perhaps the reader's.
    pub(in crate::world) fn on_request(&mut self, at: EngineId, conn: ConnId, frame: &Frame<'_>) {
        // None: it has let the connection go meanwhile.
        let lines = self.watcher.iter().flat_map(|watcher| &watcher.lines);
        let Some(line) = lines.into_iter().find(|line| line.conn == conn) else { return };
        if frame.header.kind == Watch::KIND
            && let Ok(asked) = Watch::decode(frame.body)
        {
            let request = frame.header.request;
            self.subscription = Some(Subscription::new((at, line.life), conn, request, asked));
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

    /// An engine has taken in what came, and is about to send what it says.
    pub(in crate::world) fn on_end_of_turn(
        &mut self,
        (at, life): (EngineId, u64),
        engine: &Engine,
    ) {
        if self.subscription.as_ref().is_some_and(|s| (s.at, s.life) == (at, life)) {
            self.knew = View::of(engine);
        }
    }

    /// An engine sends something to the reader. Says on which connection, and when it arrives at the earliest.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(in crate::world) fn on_sent(
        &mut self,
        (at, life): (EngineId, u64),
        now: Time,
        mut bytes: &[u8],
    ) -> Result<Option<(u32, Time)>, String> {
        let lines = self.watcher.iter().flat_map(|watcher| &watcher.lines);
        let line = lines.into_iter().find(|line| (line.at, line.life) == (at, life));
        let Some(to) = line.map(|line| (line.conn.generation, line.arrives)) else {
            return Ok(None);
        };
        let of_it = |s: &&mut Subscription| (s.at, s.life) == (at, life);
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
                    let own =
                        self.known.get(&asked).filter(|(of, its, _)| (*of, *its) == (at, life));
                    if own.is_some() && watching.cursor != asked {
                        return Err("a reader does not go on from its cursor".into());
                    }
                    subscription.stands = true;
                    subscription.sent = watching.cursor;
                    let known = self.known.get(&watching.cursor);
                    subscription.view = known.map(|(.., view)| view.clone()).unwrap_or_default();
                }
                TopologyPush::KIND => {
                    let push = TopologyPush::decode(frame.body).map_err(|e| e.to_string())?;
                    self.pushes += 1;
                    if subscription.unread.len() >= subscription.credit() {
                        return Err("a reader is pushed more than it has credit for".into());
                    }
                    if push.cursor <= subscription.sent && push.whole == 0 {
                        return Err("a push's cursor does not rise".into());
                    }
                    subscription.view.on_push(&push)?;
                    if subscription.view != self.knew {
                        let (told, is) = (&subscription.view, &self.knew);
                        return Err(format!("a push tells {told:?}, but the engine knows {is:?}"));
                    }
                    subscription.sent = push.cursor;
                    subscription.unread.push_back(push.cursor);
                    self.known.insert(push.cursor, (at, life, subscription.view.clone()));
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

    /// A turn of an engine ended.
    ///
    /// # Errors
    /// When the reader should have been told something by now.
    pub(in crate::world) fn on_turn(
        &mut self,
        (at, life): (EngineId, u64),
        now: Time,
    ) -> Result<(), String> {
        let of_it = |s: &&mut Subscription| (s.at, s.life) == (at, life);
        let Some(subscription) = self.subscription.as_mut().filter(of_it) else { return Ok(()) };
        let has_credit = subscription.stands && subscription.unread.len() < subscription.credit();
        let knows_all = subscription.view == self.knew;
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
        if now.since(since) > LOOK_EVERY + TURN_LATE_MAX {
            return Err(format!("node {}: a reader is told too late", at.node + 1));
        }
        Ok(())
    }
}

/// An engine that stood still may have heard in one turn that a connection of the reader's is gone and that the next one
/// is there. A server keeps them apart (`node/src/net.rs`). Here what was said to the first is taken away.
pub(in crate::world) fn keep_last_words(bytes: &mut Vec<u8>) {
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
    fn new((at, life): (EngineId, u64), conn: ConnId, request: u64, asked: Watch) -> Subscription {
        Subscription {
            at,
            life,
            conn,
            request,
            asked,
            stands: false,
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

    /// The engine ended the subscription: it must have waited for long enough.
    fn is_cut_off(&mut self, now: Time, frame: &Frame<'_>) -> Result<(), String> {
        let error = Error::decode(frame.body).map_err(|e| e.to_string())?;
        if Code::from_number(error.code) != Some(Code::PushesUnread) {
            return Err(format!("a reader is refused: {}", error.code));
        }
        let waited = self.stuck_since.map_or(Duration::ZERO, |since| now.since(since));
        if waited < millis(NOTIFICATION_READ_MS_MAX) {
            return Err(format!("a reader is cut off after {waited:?}"));
        }
        self.stands = false;
        Ok(())
    }

    /// Whether it should have been cut off by now. The engine sees at a look what changed and was perhaps undone since.
    /// Its patience begins at that look, which comes late if the node pauses just then.
    fn is_stuck_too_long(&mut self, now: Time, is_fine: bool) -> bool {
        if !self.stands {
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
        if now < since + LOOK_EVERY {
            return false;
        }
        let seen_by = *self.stuck_seen_by.get_or_insert(now);
        now >= seen_by + millis(NOTIFICATION_READ_MS_MAX) + LOOK_EVERY
    }
}

impl World {
    /// Somebody watches. Now and then its connections break, or another one takes its place and goes on from its cursor.
    pub(in crate::world) fn subscribe(&mut self) {
        let again = Duration::from_millis(self.reader.chance.u64(50..400));
        self.plan(again, Event::Subscribe);
        let stops = self.reader_stops_at_end();
        let is_gone = |world: &World, line: &Line| {
            world.nodes[line.at.node as usize].life != line.life || world.engine(line.at).is_none()
        };
        let reads = self.reader.watcher.as_ref().map(|watcher| watcher.reads);
        match reads {
            None => self.begin_to_watch(stops),
            Some(true) if stops || self.reader.chance.u32(..8) == 0 => self.begin_to_watch(stops),
            Some(true) if self.reader.chance.u32(..8) == 0 => self.break_lines(|_, _| true),
            Some(_) => self.break_lines(is_gone),
        }
        let is_told = self.reader.subscription.as_ref().is_some_and(|s| s.stands);
        if let Some(watcher) = &mut self.reader.watcher {
            let now = moment(self.now);
            if !is_told && let Some((subscription, cursor)) = watcher.left.take() {
                watcher.reads = true;
                watcher.core.read_pushes(now, subscription, cursor);
            }
            watcher.core.tick(now);
        }
        self.settle_watcher();
    }

    /// Somebody goes on from where the last one was, at the same engine or at another.
    fn begin_to_watch(&mut self, stops: bool) {
        self.break_lines(|_, _| true);
        let now = moment(self.now);
        let reader = &mut self.reader;
        let before = reader.subscription.take().map(|s| s.at).filter(|_| reader.chance.bool());
        let at = before.unwrap_or_else(|| {
            let node = reader.chance.u32(..FOUNDERS);
            EngineId { node, engine: self.layout.draw_engine(node, &mut reader.chance) }
        });
        let stops = stops || reader.chance.u32(..STOPS_ONE_IN) == 0;
        let credit = if stops { 1 } else { reader.chance.u32(1..4) };
        let nodes = (0..FOUNDERS).map(|turn| (at.node + turn) % FOUNDERS + 1);
        let settings = Settings {
            addresses: nodes.map(|node| Arc::from(format!("node{node}:7400"))).collect(),
            map: None,
            session_ttl: Duration::from_secs(10),
            ready_within: Duration::MAX,
            lanes: 1,
            sessions: 1,
            resume: None,
            seed: reader.chance.id(),
        };
        let mut core = Core::new(now, settings);
        // A feed moves between nodes, and only engine 0 exists on all of them for good.
        let feed = Feed::Topology { engine: if self.regroups.is_some() { 0 } else { at.engine } };
        core.subscribe(now, feed, reader.cursor, credit);
        reader.watcher = Some(Watcher { core, lines: Vec::new(), reads: !stops, left: None });
    }

    /// Whether the reader is to stop reading now, so that it is cut off in the end.
    fn reader_stops_at_end(&self) -> bool {
        let soon = self.now + STOPS_BEFORE_END >= Time(0) + self.options.faulty;
        let stops = self.options.seed % STOPS_AT_END_ONE_IN < WATCHED_ONE_IN;
        soon && stops && self.is_faulty()
    }

    /// Whether the reader waits to be cut off, or to be told what changed since.
    pub(in crate::world) fn reader_waits(&self) -> bool {
        let subscription = self.reader.subscription.as_ref();
        let stands = subscription.filter(|s| self.nodes[s.at.node as usize].life == s.life);
        stands.is_some_and(|s| s.stuck_still_since.is_some() || !s.stands)
    }

    /// Connections of the reader's break.
    fn break_lines(&mut self, which: impl Fn(&World, &Line) -> bool) {
        let Some(mut watcher) = self.reader.watcher.take() else { return };
        for line in std::mem::take(&mut watcher.lines) {
            if which(self, &line) {
                self.close_line(&line);
                watcher.core.on_closed(moment(self.now), line.link, Trouble::world("it broke"));
            } else {
                watcher.lines.push(line);
            }
        }
        self.reader.watcher = Some(watcher);
    }

    fn close_line(&mut self, line: &Line) {
        self.deliver(line.at, Incoming::Closed(line.conn));
        if self.reader.subscription.as_ref().is_some_and(|s| s.conn == line.conn) {
            self.reader.subscription = None;
        }
    }

    /// Does what the reader's core left to be done.
    fn settle_watcher(&mut self) {
        let Some(mut watcher) = self.reader.watcher.take() else { return };
        let now = moment(self.now);
        while let Some(event) = watcher.core.next_event() {
            match event {
                Happened::Connect { link, address, engine } => {
                    let at = seat_at(&address, engine);
                    if self.engine(at).is_none() {
                        let why = Trouble::world("nobody is there");
                        watcher.core.on_closed(now, link, why);
                        continue;
                    }
                    self.reader.generation += 1;
                    let conn = ConnId { index: READER, generation: self.reader.generation };
                    let (life, arrives) = (self.nodes[at.node as usize].life, self.now);
                    watcher.lines.push(Line { at, life, conn, link, arrives });
                    self.deliver(at, Incoming::Opened(conn));
                }
                Happened::Close { link } => {
                    let line = watcher.lines.iter().position(|line| line.link == link);
                    if let Some(line) = line.map(|at| watcher.lines.remove(at)) {
                        self.close_line(&line);
                    }
                }
                Happened::Pushed { subscription, cursor, .. } => {
                    self.reader.cursor = cursor;
                    if watcher.reads {
                        watcher.core.read_pushes(now, subscription, cursor);
                    } else {
                        let left = watcher.left.replace((subscription, cursor));
                        assert_eq!(left, None, "a reader is given more than it has credit for");
                    }
                }
                _ => {}
            }
        }
        self.send_as_reader(&mut watcher);
        self.reader.watcher = Some(watcher);
    }

    fn send_as_reader(&mut self, watcher: &mut Watcher) {
        while let Some(link) = watcher.core.next_to_send() {
            let bytes = std::mem::take(watcher.core.bytes_of(link).expect("it has some"));
            let line = watcher.lines.iter().find(|line| line.link == link);
            let Line { at: to, life, conn, .. } = *line.expect("it is made before it is used");
            let mut rest = &bytes[..];
            while let Ok(Some(frame)) = wire::split(rest, FRAME_BYTES_MAX) {
                let (this, others) = rest.split_at(frame.used);
                let reads = frame.header.kind == PushesRead::KIND;
                let after = if reads { self.reader.chance.u64(..200) } else { 0 };
                let takes = Duration::from_millis(after) + self.delay();
                self.plan(takes, Event::Request { to, conn, life, frame: this.to_vec() });
                rest = others;
            }
        }
    }

    /// An engine's bytes are on their way to the reader.
    pub(in crate::world) fn send_to_reader(
        &mut self,
        bytes: Vec<u8>,
        (generation, earliest): (u32, Time),
    ) {
        let at = (self.now + self.delay()).max(earliest);
        let lines = self.reader.watcher.iter_mut().flat_map(|watcher| &mut watcher.lines);
        for line in lines.into_iter().filter(|line| line.conn.generation == generation) {
            line.arrives = at;
        }
        self.plan(at.since(self.now), Event::Pushed { generation, bytes });
    }

    /// They arrive.
    pub(in crate::world) fn on_pushed(
        &mut self,
        generation: u32,
        bytes: &[u8],
    ) -> Result<(), Failure> {
        if let Some(watcher) = &mut self.reader.watcher {
            watcher.hear(moment(self.now), generation, bytes).map_err(Failure::Safety)?;
        }
        self.settle_watcher();
        Ok(())
    }
}

impl Watcher {
    fn hear(&mut self, now: Moment, generation: u32, mut bytes: &[u8]) -> Result<(), String> {
        // None: the connection broke meanwhile.
        let line = self.lines.iter().find(|line| line.conn.generation == generation);
        let Some(link) = line.map(|line| line.link) else { return Ok(()) };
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

    /// A reader with one push unread and no credit left, which does not know all since `since`.
    fn stuck(since: Time) -> Subscription {
        let conn = ConnId { index: READER, generation: 1 };
        let asked = Watch { cursor: 0, credit: 1 };
        let mut subscription =
            Subscription::new((EngineId { node: 0, engine: 0 }, 1), conn, REQUEST, asked);
        (subscription.stands, subscription.sent) = (true, 1);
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
    fn a_reader_that_is_cut_off_early_or_for_another_reason_is_caught() {
        let (since, waits) = (Time(5), millis(NOTIFICATION_READ_MS_MAX));
        let just_before = Time((since + waits).0 - 1);
        assert!(!cut_off(&mut stuck(since), just_before, Code::PushesUnread));
        assert!(!cut_off(&mut stuck(since), since + waits, Code::Busy));
        let mut subscription = stuck(since);
        assert!(cut_off(&mut subscription, since + waits, Code::PushesUnread));
        assert!(!subscription.stands, "it is told nothing any more");
    }

    #[test]
    fn a_reader_that_reads_nothing_and_is_not_cut_off_is_caught() {
        let (since, waits) = (Time(5), millis(NOTIFICATION_READ_MS_MAX));
        let seen = |by: Time| {
            let mut subscription = stuck(since);
            assert!(!subscription.is_stuck_too_long(by, false));
            subscription
        };
        let by = since + LOOK_EVERY;
        let late = by + waits + LOOK_EVERY;
        assert!(!seen(by).is_stuck_too_long(Time(late.0 - 1), false));
        assert!(seen(by).is_stuck_too_long(late, false));
        assert!(!seen(by).is_stuck_too_long(late, true), "it knows all");
    }

    #[test]
    fn an_engine_that_stood_still_has_its_patience_from_its_next_turn_on() {
        let (since, waits) = (Time(5), millis(NOTIFICATION_READ_MS_MAX));
        let resumed = since + Duration::from_millis(200);
        let mut subscription = stuck(since);
        assert!(!subscription.is_stuck_too_long(resumed, false));
        let late = resumed + waits + LOOK_EVERY;
        assert!(!subscription.is_stuck_too_long(Time(late.0 - 1), false));
        assert!(subscription.is_stuck_too_long(late, false));
    }
}
