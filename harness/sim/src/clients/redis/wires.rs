//! The connections between a client core and the cluster. Each keeps its order, but may stall or
//! break, and what the client has sent still arrives after it has given up.

use crate::clients::sends::{Send, Sent, frames};
use crate::layout::{EngineId, engine_at, initial_addresses};
use client::core::{ConnectionError, Core, Event, LinkId, Moment, Settings, ShardRequest};
use engine::ids::ConnId;
use engine::time::{Duration, Time};
use std::collections::BTreeMap;
use std::mem::take;
use std::ops::Range;
use wire::Header;
use wire::message::Welcome;
use wire::random::Random;

/// The connection indexes with which the port acts for its callers.
pub(crate) const CALLER_CONNECTIONS: Range<u32> = 100..200;
/// The connection indexes with which a server acts for itself, as a converter does.
pub(crate) const SERVER_CONNECTIONS: Range<u32> = 200..250;
/// The time for which a connection stays open after its last frame was sent. No frame takes longer
/// to arrive.
const LINGER: Duration = Duration::from_millis(250);
/// The timeout for a node's `Welcome` on a new connection.
const WELCOME_MAX: Duration = Duration::from_secs(3);

/// The clients' ends of all connections.
#[derive(Default)]
pub(crate) struct Network {
    pub now: Time,
    pub is_faulty: bool,
    pub sends: Vec<Send>,
    /// The unread input of each open connection, by engine and connection index.
    inputs: BTreeMap<(EngineId, u32), (ConnId, Vec<u8>)>,
    opened: u32,
}

/// The connections of one client core.
pub(super) struct Wires {
    all: Vec<Wire>,
    indexes: Range<u32>,
    rng: Random,
}

struct Wire {
    /// The client's end, until it is closed.
    link: Option<LinkId>,
    to: EngineId,
    conn: ConnId,
    /// The deadline for the engine's `Welcome`; `None` once it has arrived.
    welcome_by: Option<Time>,
    unsent: Vec<u8>,
    sent_at: Time,
    /// The time until which nothing reaches the engine.
    output_stalls_until: Time,
    /// The time until which nothing reaches the client.
    input_stalls_until: Time,
}

/// The settings of a client that knows the initial members.
pub(super) fn settings(rng: &mut Random) -> Settings {
    Settings {
        addresses: initial_addresses(),
        map: None,
        session_ttl: Duration::from_secs(rng.u64(2..20)),
        ready_within: Duration::MAX,
        lanes: 1,
        sessions: 1,
        resume: None,
        seed: rng.id(),
    }
}

impl Network {
    pub fn on_bytes(&mut self, from: EngineId, conn: ConnId, bytes: &[u8]) {
        self.input(from, conn).into_iter().for_each(|input| input.extend_from_slice(bytes));
    }

    pub fn on_closed(&mut self, at: EngineId, conn: ConnId) {
        if self.input(at, conn).is_some() {
            self.inputs.remove(&(at, conn.index));
        }
    }

    /// A connection's unread input, or `None` if the connection has ended.
    fn input(&mut self, at: EngineId, conn: ConnId) -> Option<&mut Vec<u8>> {
        let (open, input) = self.inputs.get_mut(&(at, conn.index))?;
        (*open == conn).then_some(input)
    }

    fn open(&mut self, to: EngineId, mut indexes: Range<u32>) -> ConnId {
        self.opened += 1;
        let index = indexes.find(|index| !self.inputs.contains_key(&(to, *index)));
        let conn = ConnId {
            index: index.expect("few connections are open at once"),
            generation: self.opened,
        };

        self.inputs.insert((to, conn.index), (conn, Vec::new()));
        self.sends.push(Send { to, conn, what: Sent::Opens });
        conn
    }

    fn close(&mut self, to: EngineId, conn: ConnId) {
        if self.input(to, conn).is_some() {
            self.on_closed(to, conn);
            self.sends.push(Send { to, conn, what: Sent::Closes });
        }
    }
}

impl Wires {
    /// The connections take their indexes from `indexes`.
    pub fn new(seed: u64, indexes: Range<u32>) -> Wires {
        Wires { all: Vec::new(), indexes, rng: Random::new(seed) }
    }

    /// Carries out the core's requests, and sends its output. Returns the frames that arrive for
    /// it.
    pub fn exchange<A: ShardRequest>(
        &mut self,
        network: &mut Network,
        core: &mut Core<A>,
    ) -> Vec<(LinkId, Header, Vec<u8>)> {
        self.take_output(network, core);

        let mut arrived = Vec::new();
        for wire in &mut self.all {
            let breaks = network.is_faulty && wire.inject_fault(network.now, &mut self.rng);
            let is_late = wire.welcome_by.is_some_and(|deadline| deadline <= network.now);
            let has_ended = network.input(wire.to, wire.conn).is_none();
            if let Some(link) = wire.link.take_if(|_| breaks || is_late || has_ended) {
                core.on_closed(Moment(network.now.0), link, ConnectionError::io("it broke"));
            }

            wire.send(network);
            wire.receive(network, core, &mut arrived);
        }

        let now = network.now;
        let is_over = |wire: &mut Wire| {
            wire.link.is_none() && wire.unsent.is_empty() && wire.sent_at + LINGER <= now
        };
        self.all.extract_if(.., is_over).for_each(|wire| network.close(wire.to, wire.conn));
        arrived
    }

    /// Opens and closes the connections that the core asks for, and queues what it sends.
    fn take_output<A: ShardRequest>(&mut self, network: &mut Network, core: &mut Core<A>) {
        while let Some(event) = core.next_event() {
            match event {
                Event::Connect { link, address, engine } => {
                    self.connect(network, link, engine_at(&address, engine))
                }
                Event::Close { link } => {
                    self.all
                        .iter_mut()
                        .filter(|wire| wire.link == Some(link))
                        .for_each(|wire| wire.link = None);
                }
                _ => {}
            }
        }

        while let Some(link) = core.next_to_send() {
            let wire = self
                .all
                .iter_mut()
                .find(|wire| wire.link == Some(link) && wire.welcome_by.is_none());
            if let Some((wire, bytes)) = wire.zip(core.bytes_of(link)) {
                wire.unsent.append(bytes);
            }
        }
    }

    fn connect(&mut self, network: &mut Network, link: LinkId, to: EngineId) {
        self.all.push(Wire {
            link: Some(link),
            to,
            conn: network.open(to, self.indexes.clone()),
            welcome_by: Some(network.now + WELCOME_MAX),
            unsent: Vec::new(),
            sent_at: Time::ZERO,
            output_stalls_until: Time::ZERO,
            input_stalls_until: Time::ZERO,
        });
    }
}

impl Wire {
    /// Rarely stalls one direction. Returns true if the connection breaks instead.
    fn inject_fault(&mut self, now: Time, rng: &mut Random) -> bool {
        let stalls_until = match rng.u32(..1_500) {
            0 => &mut self.output_stalls_until,
            1 => &mut self.input_stalls_until,
            fault => return fault == 2,
        };
        *stalls_until = now + Duration::from_millis(rng.u64(..2_500));
        false
    }

    fn send(&mut self, network: &mut Network) {
        if self.unsent.is_empty() || network.now < self.output_stalls_until {
            return;
        }

        self.sent_at = network.now;
        for (header, body) in frames(&take(&mut self.unsent)) {
            let mut frame = Vec::new();
            wire::frame(&mut frame, &header, |out| out.extend_from_slice(body));
            network.sends.push(Send { to: self.to, conn: self.conn, what: Sent::frame(frame) });
        }
    }

    fn receive<A: ShardRequest>(
        &mut self,
        network: &mut Network,
        core: &mut Core<A>,
        arrived: &mut Vec<(LinkId, Header, Vec<u8>)>,
    ) {
        let now = network.now;
        let Some(link) = self.link.filter(|_| self.input_stalls_until <= now) else { return };
        let input = network.input(self.to, self.conn).map(take).unwrap_or_default();

        for (header, body) in frames(&input) {
            if self.welcome_by.take().is_none() {
                arrived.push((link, header, body.to_vec()));
                continue;
            }
            let welcome =
                Welcome::decode(body).expect("an engine closes a connection that it refuses");
            core.on_connected(Moment(now.0), link, &welcome);
        }
    }
}
