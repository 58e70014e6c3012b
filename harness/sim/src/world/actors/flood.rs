//! Overloads a shard, by writing to its leader in every loop iteration until the leader refuses.
//!
//! The writes use an unknown session, so they enter the log but change no state. Usually they use
//! up the log space that is allowed for client entries, or fill the WAL. This tests that the leader
//! can still append its own entries, such as those that expire sessions.

use crate::workload::calls::{Action, Stamp};
use crate::world::World;
use crate::world::events::{Event, Incoming};
use crate::{Feature, Shape};
use engine::effects::Effects;
use engine::engine::{Engine, Input};
use engine::ids::{ConnId, GroupId};
use engine::time::{Duration, Time};
use wire::Header;
use wire::header::PROTOCOL_MAX;
use wire::limits::FRAME_BYTES_MAX;

/// The connection index of the flooding actor. No simulated client uses this index.
const FLOODER: u32 = 902;
/// One in this many seeds floods a shard with writes.
const FLOODS_ONE_IN: u64 = 4;
/// The value sizes of the large and the small writes, in bytes. A few large writes nearly reach the
/// limit of the smallest simulated WAL, and small ones then use up the remaining space.
const VALUE_BYTES: [usize; 2] = [4 << 10, 0];
/// The maximum number of writes of each size in a loop iteration.
const WRITES_PER_TURN_MAX: u32 = 60;
/// The number of write floods in a run.
const FLOODS: u32 = 2;

/// A write flood in progress: an actor sends writes to a shard's leader until its log stops
/// growing.
pub(in crate::world) struct Flood {
    group: GroupId,
    /// The encoded writes, which are sent repeatedly.
    frames: [Vec<u8>; 2],
    /// The flood's ordinal within the run. It forms the upper 16 bits of `ConnId::generation`, so
    /// that two floods never use the same connection id.
    number: u32,
    /// The id and incarnation of each node that the flooding actor is connected to.
    connected: Vec<(u32, u64)>,
}

impl Flood {
    /// If `engine` leads the flooded shard, sends it writes until its log stops growing.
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
    /// Schedules the write floods, if this simulation seed has any.
    pub(in crate::world) fn schedule_floods(&mut self) {
        // The flood writes to a key of the native clients, which only a small cluster has in each
        // shard.
        let is_small = self.options.shape == Shape::Drawn && self.layout.is_small();
        let is_possible =
            is_small && self.options.has(Feature::Clients) && !self.options.has(Feature::Splits);
        if !is_possible || self.options.seed % FLOODS_ONE_IN != FLOODS_ONE_IN - 2 {
            return;
        }
        let each = self.options.faulty() / FLOODS;
        for number in 0..FLOODS {
            let begins = Duration::from_millis(self.floods.u64(500..1_500));
            let lasts = Duration::from_millis(self.floods.u64(300..2_500));
            let shard = self.floods.u32(..self.layout.shards);
            self.schedule(each * number + begins, Event::Flood { shard: Some(shard) });
            self.schedule(each * number + begins + lasts, Event::Flood { shard: None });
        }
    }

    /// Stops the current write flood. If `shard` is `Some`, starts a new flood on that shard.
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
