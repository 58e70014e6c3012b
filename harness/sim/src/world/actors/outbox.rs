//! Makes leaders send cross-shard messages and probes, in every other seed. [`crate::checkers::outbox`] checks their delivery.

use crate::Shape;
use crate::checkers::outbox::Letter;
use crate::world::World;
use crate::world::events::{Event, Incoming};
use engine::ids::GroupId;
use engine::time::Duration;
use wire::bytes::Put;
use wire::random::Random;

/// Mail is written in one seed of so many.
const WRITTEN_ONE_IN: u64 = 2;
/// How much more than its number a mail says at most, in bytes: some turns write more than may wait.
const BYTES_MAX: [usize; 3] = [0, 64, 12 << 10];
/// How many mails are written at once.
const AT_ONCE_MAX: u32 = 12;

impl World {
    /// Whether mail is written in this run.
    pub(in crate::world) fn has_mail(&self) -> bool {
        let one_in = if self.options.splits { 4 * WRITTEN_ONE_IN } else { WRITTEN_ONE_IN };
        self.options.shape == Shape::Drawn && self.options.seed % one_in == 1
    }

    /// Somebody writes mail, or sends a probe, at whoever leads the group.
    pub(in crate::world) fn write_letters(&mut self) {
        let shards = self.watch.splits.layout.count();
        let mut draw = |below: u32| self.letters.u32(..below);
        let way = (GroupId::of_shard(draw(shards)), GroupId::of_shard(draw(shards)));
        let (most, count) = (BYTES_MAX[draw(3) as usize], 1 + draw(AT_ONCE_MAX));
        let is_probe = draw(4) == 0;
        let leader = self.replicas(way.0).find(|(_, shard)| shard.raft().is_leader());
        let leader = leader.map(|(id, _)| self.layout.seat(id, way.0));
        for _ in 0..count {
            self.letter += 1;
            let mut bytes = Vec::new();
            // No tag that leaders know: a probe is left for whoever looks.
            bytes.put_u8(0);
            bytes.put_u64(self.letter);
            bytes.resize(bytes.len() + self.letters.usize(..most + 1), 7);
            if let Some(leader) = leader {
                self.deliver(leader, Incoming::Letter(Letter { way, bytes, is_probe }));
            }
        }
        if self.is_faulty() {
            let next = Duration::from_millis(self.letters.u64(5..120));
            self.plan(next, Event::Letters);
        }
    }

    /// What decides about letters.
    pub(in crate::world) fn letters_of(seed: u64) -> Random {
        Random::new(seed ^ 0x6c65_7474_6572_7300)
    }
}
