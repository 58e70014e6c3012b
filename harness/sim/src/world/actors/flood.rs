//! Overloads a shard, by writing to its leader in every loop iteration until the leader refuses.
//!
//! The writes use an unknown session, so they enter the log but change nothing. Client entries then fill their limit, or the WAL,
//! most of the time, and the leader's own entries must still find space.

use crate::Shape;
use crate::workload::calls::{Action, Stamp};
use crate::world::World;
use crate::world::events::{Event, Incoming};
use engine::effects::Effects;
use engine::engine::{Engine, Input};
use engine::ids::{ConnId, GroupId};
use engine::time::{Duration, Time};
use wire::Header;
use wire::header::PROTOCOL_MAX;
use wire::limits::FRAME_BYTES_MAX;

/// The connection index of the flooding actor, which no client uses.
const FLOODER: u32 = 902;
/// A shard is flooded in 1 seed of this many.
const FLOODS_ONE_IN: u64 = 4;
/// The value sizes, in bytes. A few large writes nearly reach the smallest WAL's limit, and small ones fill the rest.
const VALUE_BYTES: [usize; 2] = [4 << 10, 0];
/// The maximum number of writes of each size in a loop iteration.
const WRITES_PER_TURN_MAX: u32 = 60;
/// The number of floods in a run.
const FLOODS: u32 = 2;

/// A flood in progress.
pub(in crate::world) struct Flood {
    group: GroupId,
    /// The encoded writes, which are sent repeatedly.
    frames: [Vec<u8>; 2],
    /// The flood's number within the run. It forms the upper half of its connections' generations.
    number: u32,
    /// The nodes that the flood is connected to, each with its incarnation.
    connected: Vec<(u32, u64)>,
}

impl Flood {
    /// Sends writes to an engine that leads the shard, until it appends no more.
    pub(in crate::world) fn send_writes(
        &mut self,
        now: Time,
        node: (u32, u64),
        engine: &mut Engine,
        effects: &mut Effects,
    ) {
        let leads = |engine: &Engine| {
            let shard = engine.shards().iter().find(|shard| shard.group() == self.group)?;
            shard.raft().is_leader().then(|| shard.raft().last_index())
        };
        if leads(engine).is_none() {
            return;
        }
        let conn = self.conn(node.1);
        if !self.connected.contains(&node) {
            self.connected.push(node);
            engine.on(now, Input::Opened { conn, request: 0, version: PROTOCOL_MAX }, effects);
        }
        for frame in &self.frames {
            let frame =
                wire::split(frame, FRAME_BYTES_MAX).expect("it was encoded").expect("whole");
            for _ in 0..WRITES_PER_TURN_MAX {
                let (header, body) = (frame.header, frame.body);
                let before = leads(engine);
                engine.on(now, Input::Frame { conn, header, body }, effects);
                if leads(engine) == before {
                    break;
                }
            }
        }
    }

    fn conn(&self, incarnation: u64) -> ConnId {
        ConnId { index: FLOODER, generation: self.number << 16 | incarnation as u32 }
    }
}

impl World {
    /// Schedules the floods, if this seed has any.
    pub(in crate::world) fn schedule_floods(&mut self) {
        let calm = self.options.shape != Shape::Drawn || self.options.splits;
        if calm || self.options.seed % FLOODS_ONE_IN != FLOODS_ONE_IN - 2 {
            return;
        }
        let each = self.options.faulty / FLOODS;
        for number in 0..FLOODS {
            let begins = Duration::from_millis(self.floods.u64(500..1_500));
            let lasts = Duration::from_millis(self.floods.u64(300..2_500));
            let shard = self.floods.u32(..self.layout.shards);
            self.schedule(each * number + begins, Event::Flood { shard: Some(shard) });
            self.schedule(each * number + begins + lasts, Event::Flood { shard: None });
        }
    }

    /// Stops the current flood, and starts one on `shard` if that is given.
    pub(in crate::world) fn flood(&mut self, shard: Option<u32>) {
        let before = self.flood.take();
        for (flood, (node, incarnation)) in
            before.iter().flat_map(|f| f.connected.iter().map(move |m| (f, *m)))
        {
            if self.nodes[node as usize].incarnation == incarnation {
                let at = self.layout.engine_for(node, flood.group);
                self.deliver(at, Incoming::Closed(flood.conn(incarnation)));
            }
        }
        let Some(shard) = shard.filter(|_| self.is_faulty()) else { return };
        self.flooded += 1;
        self.flood = Some(Flood {
            group: GroupId::of_shard(shard),
            frames: VALUE_BYTES.map(|bytes| write(shard, self.layout.shards, bytes)),
            number: self.flooded,
            connected: Vec::new(),
        });
    }
}

/// Encodes a put of `bytes` bytes to a key of `shard`, in a cluster of `shards` shards.
fn write(shard: u32, shards: u32, bytes: usize) -> Vec<u8> {
    let key = (0..=u8::MAX)
        .find(|key| Action::put(*key, 0).shard(wire::layout::Layout::even(shards)) == shard);
    let triggers = Action::put(key.expect("each shard has keys"), 0);
    let stamp =
        Stamp { session: [0xf1; 16], sequence: 1, answered_below: 1, session_ttl_ms: 1_000 };
    let (mut frame, name, payload) = (Vec::new(), triggers.name(), vec![0; bytes]);
    let request = triggers.request(stamp, &name, &payload);
    let header = Header { shard, ..Header::new(request.facts().kind(), 1) };
    wire::frame(&mut frame, &header, |out| request.encode(out));
    frame
}
