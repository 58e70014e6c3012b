//! Makes leaders send cross-shard messages and probes, in a fraction of the simulation runs.
//! [`crate::checkers::outbox`] checks their delivery.

use crate::checkers::outbox::Outgoing;
use crate::world::World;
use crate::world::events::{Event, Incoming};
use crate::{Feature, Shape};
use engine::ids::GroupId;
use engine::time::Duration;
use wire::bytes::Put;
use wire::random::Random;

/// In one of this many seeds, cross-shard messages are generated.
const WRITTEN_ONE_IN: u64 = 2;
/// The possible limits on a message's padding, in bytes. With the largest limit, one loop iteration
/// can overfill an outbox.
const BYTES_MAX: [usize; 3] = [0, 64, 12 << 10];
/// The maximum number of messages that are sent at once.
const AT_ONCE_MAX: u32 = 12;

impl World {
    /// True if cross-shard messages are generated in this run.
    pub(in crate::world) fn has_shard_messages(&self) -> bool {
        let one_in =
            if self.options.has(Feature::Splits) { 4 * WRITTEN_ONE_IN } else { WRITTEN_ONE_IN };
        // No budget limits these messages, because only the simulator sends large ones.
        let has_room = !self.options.has(Feature::Tight);
        self.options.shape != Shape::Steady && has_room && self.options.seed % one_in == 1
    }

    /// Makes a random shard's leader send messages or probes to a random shard.
    pub(in crate::world) fn send_shard_messages(&mut self) {
        let shards = self.invariants.splits.layout.count();
        let mut draw = |below: u32| self.outbox_rng.u32(..below);
        let route = (GroupId::of_shard(draw(shards)), GroupId::of_shard(draw(shards)));
        let (most, count) = (BYTES_MAX[draw(3) as usize], 1 + draw(AT_ONCE_MAX));
        let is_probe = draw(4) == 0;
        let leader = self.replicas(route.0).find(|(_, shard)| shard.raft().is_leader());
        let leader = leader.map(|(id, _)| self.layout.engine_for(id, route.0));
        for _ in 0..count {
            self.outbox_count += 1;
            let mut bytes = Vec::new();
            // Start with tag 0, which no service uses. If the bytes are sent as a probe (an
            // unlogged message between leaders), the receiving leader then keeps them as
            // unrecognized, and the checker can read them.
            bytes.put_u8(0);
            bytes.put_u64(self.outbox_count);
            bytes.resize(bytes.len() + self.outbox_rng.usize(..most + 1), 7);
            if let Some(leader) = leader {
                self.deliver(leader, Incoming::ShardMessage(Outgoing { route, bytes, is_probe }));
            }
        }
        if self.is_faulty() {
            let next = Duration::from_millis(self.outbox_rng.u64(5..120));
            self.schedule(next, Event::ShardMessages);
        }
    }

    /// Creates the random number generator for cross-shard messages.
    pub(in crate::world) fn outbox_rng_of(seed: u64) -> Random {
        Random::new(seed ^ 0x6c65_7474_6572_7300)
    }
}
