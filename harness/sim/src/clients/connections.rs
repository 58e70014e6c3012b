//! A simulated client's connections, and the frames that cross them.

use super::driver::Open;
use super::requests::ClientRequest;
use super::sends::{Send, Sent};
use crate::layout::EngineId;
use crate::workload::calls::{Action, NO_KIND};
use client::core::{CallId, ConnectionError, Core, LinkId, Moment, ShardRequest};
use engine::ids::ConnId;
use engine::time::Time;
use std::collections::{BTreeMap, BTreeSet};
use wire::frames::Frame;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{Done, Heartbeat, LayoutFollow, SessionClose, SessionOpen};
use wire::{Header, Request, split};

/// A connection to an engine of a node.
#[derive(Clone, Copy)]
struct Connection {
    link: LinkId,
    generation: u32,
    /// The deadline for the engine's `Welcome` reply; `None` once the reply has arrived.
    welcome_by: Option<Time>,
}

/// One transmission of a call that has not been answered yet.
#[derive(Clone)]
pub(crate) struct Attempt {
    pub call: CallId,
    pub action: Action,
    pub shard: u32,
    pub session: [u8; 16],
    pub sequence: u64,
    pub invoked: Time,
    /// True if the shard had confirmed the session when the attempt was sent. Otherwise the attempt
    /// may overtake the `SessionOpen`.
    pub opened: bool,
    /// True if the request has a lock name, queue name or key, which determines its shard.
    pub is_named: bool,
}

/// The connections of one client.
pub(crate) struct Connections {
    client: u32,
    /// True if the client imitates an old release that is unaware of shard splits. The client core
    /// would announce with `LayoutFollow` that it follows splits, so the simulator replaces that
    /// request with one of an unknown kind.
    pub is_fixed: bool,
    conns: BTreeMap<EngineId, Connection>,
    /// The second connections to an engine, which are never answered, each with its deadline.
    unanswered: Vec<(LinkId, Time)>,
    generation: u32,
    /// The unanswered attempts, by connection generation and request id.
    asked: BTreeMap<(u32, u64), Attempt>,
    /// The (session, shard) pairs for which a `SessionOpen` has succeeded.
    opened: BTreeSet<([u8; 16], u32)>,
    /// The unanswered `SessionOpen` requests, by connection generation and request id.
    openings: BTreeMap<(u32, u64), ([u8; 16], u32)>,
    sends: Vec<Send>,
    /// The broken connections whose engines have not been notified yet.
    broken: Vec<Send>,
}

impl Connections {
    pub fn new(client: u32) -> Connections {
        Connections {
            client,
            is_fixed: false,
            conns: BTreeMap::new(),
            unanswered: Vec::new(),
            generation: 0,
            asked: BTreeMap::new(),
            opened: BTreeSet::new(),
            openings: BTreeMap::new(),
            sends: Vec::new(),
            broken: Vec::new(),
        }
    }

    /// The engines to which the client is connected.
    pub fn all(&self) -> Vec<EngineId> {
        self.conns.keys().copied().collect()
    }

    /// The generation of the connection to an engine, if one is open.
    fn connected(&self, to: EngineId) -> Option<u32> {
        Some(self.conns.get(&to)?.generation)
    }

    /// The client core's id for the open connection with this generation.
    pub fn link(&self, generation: u32) -> Option<LinkId> {
        let mut conns = self.conns.values();
        Some(conns.find(|connection| connection.generation == generation)?.link)
    }

    /// Marks the sessions that `parent` has confirmed as open in `child` too. Called when the
    /// client learns of a split.
    pub fn inherit(&mut self, parent: u32, child: u32) {
        let sessions = self.opened.iter().filter(|(_, shard)| *shard == parent);
        let inherited = Vec::from_iter(sessions.map(|(session, _)| (*session, child)));
        self.opened.extend(inherited);
    }

    /// Records that a connection has received the node's `Welcome` reply.
    pub fn welcomed(&mut self, generation: u32) {
        for connection in
            self.conns.values_mut().filter(|connection| connection.generation == generation)
        {
            connection.welcome_by = None;
        }
    }

    /// Opens a connection to an engine.
    pub fn open(&mut self, to: EngineId, link: LinkId, welcome_by: Time) {
        if self.conns.contains_key(&to) {
            return self.unanswered.push((link, welcome_by));
        }

        self.generation += 1;
        let (generation, welcome_by) = (self.generation, Some(welcome_by));
        self.conns.insert(to, Connection { link, generation, welcome_by });
        let conn = ConnId { index: self.client, generation };
        self.sends.push(Send { to, conn, what: Sent::Opens });
    }

    /// Closes and returns a connection whose handshake has timed out.
    pub fn take_timed_out(&mut self, now: Time) -> Option<LinkId> {
        if let Some(at) = self.unanswered.iter().position(|(_, by)| now >= *by) {
            return Some(self.unanswered.remove(at).0);
        }

        let late = |connection: &Connection| connection.welcome_by.is_some_and(|by| now >= by);
        let (to, _) = self.conns.iter().find(|(_, connection)| late(connection))?;
        self.close(*to)
    }

    /// Returns the earliest time at which a connection's handshake times out.
    pub fn wake_at(&self) -> Time {
        let deadlines = self.conns.values().filter_map(|connection| connection.welcome_by);
        deadlines.chain(self.unanswered.iter().map(|(_, by)| *by)).min().unwrap_or(Time::MAX)
    }

    /// Closes the connection to an engine, and drops its unsent frames.
    pub fn close(&mut self, to: EngineId) -> Option<LinkId> {
        let Connection { link, generation, .. } = self.conns.remove(&to)?;
        let conn = ConnId { index: self.client, generation };
        self.asked.retain(|(of, _), _| *of != generation);
        let opens = |send: &Send| send.conn == conn && matches!(send.what, Sent::Opens);
        if !self.sends.iter().any(opens) {
            self.broken.push(Send { to, conn, what: Sent::Closes });
        }
        self.sends.retain(|send| send.conn != conn);
        Some(link)
    }

    /// Closes a connection at the client core's request.
    pub fn close_link(&mut self, link: LinkId) {
        if let Some(to) = self.of_link(link) {
            self.close(to);
        }
    }

    /// The engine at the other end of a connection.
    fn of_link(&self, link: LinkId) -> Option<EngineId> {
        let (to, _) = self.conns.iter().find(|(_, connection)| connection.link == link)?;
        Some(*to)
    }

    /// Drops a connection that its engine has closed or lost, and reports that to the client's
    /// core.
    pub fn on_closed(
        &mut self,
        now: Moment,
        at: EngineId,
        conn: ConnId,
        core: &mut Core<impl ShardRequest>,
    ) {
        if self.connected(at) != Some(conn.generation) {
            return;
        }

        let link = self.close(at).expect("the connection is open");
        self.broken.retain(|send| send.conn != conn);
        core.on_closed(now, link, ConnectionError::io("the node closed the connection"));
    }

    /// Takes the pending output for the engines that the client can reach. The other output stays
    /// queued, except that every engine learns of broken connections.
    pub fn take_sends(&mut self, can_reach: impl Fn(EngineId) -> bool) -> Vec<Send> {
        let mut sends = std::mem::take(&mut self.broken);
        sends.extend(self.sends.extract_if(.., |send| can_reach(send.to)));
        sends
    }

    /// Removes and returns the attempt that a reply answers, if any.
    pub fn answered(&mut self, generation: u32, header: &Header) -> Option<Attempt> {
        let opening = self.openings.remove(&(generation, header.request));
        self.opened.extend(opening.filter(|_| header.kind == Done::KIND));
        self.asked.remove(&(generation, header.request))
    }

    /// Queues the client core's output frame by frame, and records each attempt.
    pub fn send(&mut self, now: Time, core: &mut Core<ClientRequest>, open: &mut [Open]) {
        while let Some(link) = core.next_to_send() {
            let bytes = core.bytes_of(link).expect("it has bytes to be sent");
            let bytes = std::mem::take(bytes);
            let mut rest = &bytes[..];
            while let Some(frame) = split(rest, FRAME_BYTES_MAX).expect("a core sends frames") {
                self.send_frame(now, link, &frame, core, open, &rest[..frame.used]);
                rest = &rest[frame.used..];
            }
            assert!(rest.is_empty(), "a core sends whole frames");
        }
    }

    /// Queues the client core's output without recording attempts. The caller must track them
    /// itself.
    pub fn send_untracked(&mut self, core: &mut Core<impl ShardRequest>) {
        while let Some(link) = core.next_to_send() {
            let bytes = std::mem::take(core.bytes_of(link).expect("it has bytes to be sent"));
            let to = self.of_link(link).expect("a connection is made before it is used");
            let conn = ConnId { index: self.client, generation: self.conns[&to].generation };
            let mut rest = &bytes[..];
            while let Some(frame) = split(rest, FRAME_BYTES_MAX).expect("a core sends frames") {
                let exact =
                    Request::decode(frame.header.kind, frame.body).ok().and_then(|it| it.call());
                let renews = exact.map(|call| call.session).or_else(|| session_of(&frame));
                let what = Sent::Frame { frame: rest[..frame.used].to_vec(), renews, call: None };
                self.sends.push(Send { to, conn, what });
                rest = &rest[frame.used..];
            }
        }
    }

    fn send_frame(
        &mut self,
        now: Time,
        link: LinkId,
        frame: &Frame<'_>,
        core: &Core<ClientRequest>,
        open: &mut [Open],
        bytes: &[u8],
    ) {
        let to = self.of_link(link).expect("a connection is made before it is used");
        let generation = self.connected(to).expect("the connection was just found");
        let header = &frame.header;
        let request =
            Request::decode(header.kind, frame.body).expect("a core sends valid requests");
        let exact = request.call();
        let renews = exact.map(|call| call.session).or_else(|| session_of(frame));
        if let Some(call) = core.call_of(link, header.request)
            && let Some(ask) = core.request(call)
        {
            let mut invoked = now;
            for open in open.iter_mut().filter(|open| open.call == call) {
                invoked = open.invoked;
                open.tries += 1;
                let numbered = exact.map(|it| (header.shard, it.session, it.sequence));
                let before = std::mem::replace(&mut open.numbered, numbered);
                // Check that a call keeps its sequence number when it moves to another shard. Calls
                // that can wait are exempt, because an interrupted wait continues under a new
                // number.
                let may_wait = open.action.waits()
                    || matches!(open.action, Action::Pop { .. } | Action::Convert { .. });
                if let Some((old, new)) = before.zip(numbered).filter(|_| !may_wait) {
                    let has_moved = old.0 != new.0 && old.1 == new.1;
                    assert!(!has_moved || old.2 == new.2, "a moved call keeps its sequence");
                }
            }
            let action = match ask.action {
                Action::Close { .. } => Action::Close { shard: header.shard },
                _ => ask.action.clone(),
            };
            let session = renews.unwrap_or_default();
            let sequence = exact.map_or(0, |call| call.sequence);
            let shard = header.shard;
            let opened = self.opened.contains(&(session, shard));
            let is_named = request.name().is_some();
            let asked =
                Attempt { call, action, shard, session, sequence, invoked, opened, is_named };
            self.asked.insert((generation, header.request), asked);
        }
        if let Some(session) = renews.filter(|_| header.kind == SessionOpen::KIND) {
            self.openings.insert((generation, header.request), (session, header.shard));
        }
        let call = exact.map(|call| (header.shard, call.sequence));
        let conn = ConnId { index: self.client, generation };
        let mut frame = bytes.to_vec();
        if self.is_fixed && header.kind == LayoutFollow::KIND {
            frame.clear();
            wire::frame(&mut frame, &Header { kind: NO_KIND, ..*header }, |_| ());
        }
        self.sends.push(Send { to, conn, what: Sent::Frame { frame, renews, call } });
    }
}

/// Returns the session id in a `Heartbeat`, `SessionOpen` or `SessionClose` frame.
fn session_of(frame: &Frame<'_>) -> Option<[u8; 16]> {
    match frame.header.kind {
        Heartbeat::KIND => Heartbeat::decode(frame.body).ok().map(|it| it.session),
        SessionOpen::KIND => SessionOpen::decode(frame.body).ok().map(|it| it.session),
        SessionClose::KIND => SessionClose::decode(frame.body).ok().map(|it| it.session),
        _ => None,
    }
}
