//! The connections between a client core and the cluster. Each keeps its order, but may stall or break, and what the client has
//! sent still arrives after it has given up.

use crate::layout::engine_at;
use crate::world::member::frames;
use crate::world::stepped::Cluster;
use client::core::{ConnectionError, Core, Event, LinkId, Moment, Settings, ShardRequest};
use engine::engine::Input;
use engine::ids::ConnId;
use engine::time::{Duration, Time};
use std::mem::{replace, take};
use wire::Header;
use wire::header::PROTOCOL_MAX;
use wire::message::Welcome;
use wire::random::Random;

pub(super) struct Wires {
    all: Vec<Wire>,
    rng: Random,
}

struct Wire {
    /// The client's end, until it is closed.
    link: Option<LinkId>,
    node: usize,
    engine: usize,
    /// The node's count of starts when the connection was made.
    starts: u32,
    conn: ConnId,
    is_welcomed: bool,
    unsent: Vec<u8>,
    /// The times until which nothing reaches the engine, and the client.
    stalls: [Time; 2],
}

/// The settings of a client that knows all nodes.
pub(super) fn settings(rng: &mut Random) -> Settings {
    let addresses = (1..=3).map(|node| format!("node{node}:7400").into()).collect();
    let (session_ttl, ready_within) =
        (Duration::from_secs(rng.u64(2..20)), Duration::from_secs(600));
    Settings {
        addresses,
        map: None,
        session_ttl,
        ready_within,
        lanes: 1,
        sessions: 1,
        resume: None,
        seed: std::array::from_fn(|_| rng.u8(..)),
    }
}

impl Wires {
    pub fn new(seed: u64) -> Wires {
        Wires { all: Vec::new(), rng: Random::new(seed) }
    }

    /// Carries out the core's requests, and delivers its output. Returns the frames that arrive for it.
    pub fn exchange<A: ShardRequest>(
        &mut self,
        cluster: &mut Cluster,
        core: &mut Core<A>,
    ) -> Vec<(LinkId, Header, Vec<u8>)> {
        let (now, mut arrived) = (cluster.now, Vec::new());
        self.take_output(cluster, core);
        self.all.retain_mut(|wire| {
            let node = &mut cluster.nodes[wire.node];
            let (is_up, member) = (
                node.starts == wire.starts && node.running().count() > 0,
                &mut node.engines[wire.engine],
            );
            let fault = if cluster.is_lossy { self.rng.usize(..1_500) } else { usize::MAX };
            if let Some(until) = wire.stalls.get_mut(fault) {
                *until = now + Duration::from_millis(self.rng.u64(..2_500));
            }
            if let Some(link) = wire.link.take_if(|_| !is_up || fault == 2) {
                core.on_closed(
                    Moment(now.0),
                    link,
                    ConnectionError::World("the connection broke".into()),
                );
            }
            if is_up && wire.stalls[0] <= now {
                frames(&take(&mut wire.unsent)).for_each(|(header, body)| {
                    member.on(now, Input::Frame { conn: wire.conn, header, body })
                });
            }
            let Some(link) = wire.link else {
                if is_up && wire.unsent.is_empty() {
                    member.on(now, Input::Closed { conn: wire.conn });
                }
                return (is_up && !wire.unsent.is_empty())
                    || cluster.outputs.remove(&wire.conn.index).is_none();
            };
            let output = cluster
                .outputs
                .get_mut(&wire.conn.index)
                .filter(|_| wire.stalls[1] <= now)
                .map(take)
                .unwrap_or_default();
            for (header, body) in frames(&output) {
                match replace(&mut wire.is_welcomed, true) {
                    true => arrived.push((link, header, body.to_vec())),
                    false => core.on_connected(
                        Moment(now.0),
                        link,
                        &Welcome::decode(body).expect("anonymous clients are welcome"),
                    ),
                }
            }
            true
        });
        arrived
    }

    /// Opens and closes the connections that the core asks for, and queues what it sends.
    fn take_output<A: ShardRequest>(&mut self, cluster: &mut Cluster, core: &mut Core<A>) {
        while let Some(event) = core.next_event() {
            match event {
                Event::Connect { link, address, engine } => {
                    self.connect(cluster, link, &address, engine)
                }
                Event::Close { link } => {
                    self.all.iter_mut().for_each(|it| _ = it.link.take_if(|it| *it == link))
                }
                _ => {}
            }
        }
        while let Some(link) = core.next_to_send() {
            let wire = self.all.iter_mut().find(|it| it.link == Some(link) && it.is_welcomed);
            wire.zip(core.bytes_of(link))
                .into_iter()
                .for_each(|(wire, bytes)| wire.unsent.append(bytes));
        }
    }

    fn connect(&mut self, cluster: &mut Cluster, link: LinkId, address: &str, engine: u32) {
        let (node, engine, conn) =
            (engine_at(address, engine).node as usize, engine as usize, cluster.new_conn());
        cluster.nodes[node].engines[engine]
            .on(cluster.now, Input::Opened { conn, request: 1, version: PROTOCOL_MAX });
        let (starts, stalls) = (cluster.nodes[node].starts, [Time::ZERO; 2]);
        self.all.push(Wire {
            link: Some(link),
            node,
            engine,
            starts,
            conn,
            is_welcomed: false,
            unsent: Vec::new(),
            stalls,
        });
    }
}
