//! Sends requests to the wrong engine of a node, which real clients never do.
//!
//! The reply must name the right engine, and the node to contact if that is known. The request must
//! have no effect.

use crate::layout::{EngineId, Layout};
use crate::world::World;
use crate::world::events::{Event, Incoming};
use engine::ids::{ConnId, GroupId};
use engine::time::Duration;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{Error, SessionOpen, Welcome};
use wire::random::Random;
use wire::{Code, Header};

/// The connection index of this actor, which no client uses.
pub(in crate::world) const MISDIRECTED: u32 = 905;
/// The session that the misdirected requests try to open.
const SESSION: [u8; 16] = [0xf2; 16];

/// The actor that sends requests to the wrong engines.
pub(in crate::world) struct Misdirected {
    rng: Random,
    generation: u32,
    /// The engine, the connection and the group of the last request.
    asked: Option<(EngineId, ConnId, GroupId)>,
}

impl Misdirected {
    pub(in crate::world) fn new(seed: u64) -> Misdirected {
        let rng = Random::new(seed ^ 0x6d69_7364_6972_0000);
        Misdirected { rng, generation: 0, asked: None }
    }

    /// Checks an engine's reply to the last request.
    ///
    /// # Errors
    /// The reply is not a redirect to the right engine.
    pub(in crate::world) fn on_answers(
        &self,
        at: EngineId,
        layout: Layout,
        mut bytes: &[u8],
    ) -> Result<(), String> {
        let Some((_, conn, group)) = self.asked.filter(|(asked, ..)| *asked == at) else {
            return Ok(());
        };
        let right = layout.engine_for(at.node, group).engine;
        while let Ok(Some(frame)) = wire::split(bytes, FRAME_BYTES_MAX) {
            bytes = &bytes[frame.used..];
            // Skip the `Welcome`, and late replies to earlier requests. Each request uses its
            // connection's generation as its id.
            if frame.header.kind == Welcome::KIND
                || frame.header.request != u64::from(conn.generation)
            {
                continue;
            }
            let (node, engine) = (at.node + 1, at.engine);
            let wrong = |what: String| {
                format!(
                    "engine {engine} of node {node} is asked for group {group}, which engine {right} keeps, and {what}"
                )
            };
            if frame.header.kind != Error::KIND {
                return Err(wrong(format!("answers with {:?}", frame.header.kind)));
            }
            let error = Error::decode(frame.body).map_err(|e| e.to_string())?;
            let code = if error.node > 0 { Code::NotLeader } else { Code::Unavailable };
            // If engine counts have changed, accept any engine in a redirect to another node. The
            // answering node may not know that node's latest engine count.
            let is_right = error.engine == right
                || error.node > 0 && error.node != node && layout.has_regrouped();
            if error.code != code.number() || !is_right {
                let reported = Code::from_number(error.code).ok_or("an unknown error code")?;
                return Err(wrong(format!("answers with {reported:?}, engine {}", error.engine)));
            }
        }
        Ok(())
    }
}

impl World {
    /// Sends an engine a request for a shard that another engine of its node hosts.
    pub(in crate::world) fn misdirect(&mut self) {
        if !self.is_faulty() {
            return;
        }
        let next = Duration::from_millis(self.misdirected.rng.u64(20..200));
        self.schedule(next, Event::Misdirect);
        if let Some((at, conn, _)) = self.misdirected.asked.take() {
            self.deliver(at, Incoming::Closed(conn));
        }
        let (nodes, layout) = (self.nodes.len() as u32, self.layout);
        let it = &mut self.misdirected;
        let node = it.rng.u32(..nodes);
        let at = EngineId { node, engine: layout.draw_engine(node, &mut it.rng) };
        let shard = it.rng.u32(..layout.shards);
        let group = GroupId::of_shard(shard);
        if layout.engine_for(at.node, group) == at {
            return;
        }
        it.generation += 1;
        let conn = ConnId { index: MISDIRECTED, generation: it.generation };
        it.asked = Some((at, conn, group));
        let (open, mut frame) = (SessionOpen { session: SESSION, ttl_ms: 1_000 }, Vec::new());
        let request = u64::from(it.generation);
        let header = Header { shard, ..Header::new(SessionOpen::KIND, request) };
        wire::frame(&mut frame, &header, |body| open.encode(body));
        self.deliver(at, Incoming::Opened(conn));
        self.deliver(at, Incoming::Request(conn, frame));
    }
}
