//! Tests of shard splits. A [`Shards`] is a cluster of state machines, and simulates their leaders.

mod budgets;
mod outbox;
mod phases;
mod random;

use super::kit::*;
use crate::entry::kind;
use crate::machine::{Applied, Cut, Machine, Phase, SplitCursor, View, range_payload};
use wire::layout::Range;
use wire::{Call, Request};

const WHOLE: Range = Range { shard: 0, modulus: 1 };

/// Returns the `nth` name with this prefix that belongs to `shard` (0 or 1) once [`WHOLE`] is split
/// in two.
fn name_in(shard: u32, prefix: &str, nth: usize) -> String {
    let names = (0..).map(|n| format!("{prefix}{n}"));
    names.filter(|name| wire::name::shard(name.as_bytes(), 2) == shard).nth(nth).unwrap()
}

/// Creates an unsplit shard that owns all names, with four open sessions.
fn whole() -> Kit {
    let mut kit = Kit::open_to(4);
    kit.apply(kind::SHARD_RANGE, &range_payload(0, 1));
    kit
}

impl Kit {
    fn propose_split(&mut self, range: Range) {
        let mut payload = Vec::new();
        Cut::encode(range, 7, b"members", &mut payload);
        self.machine.set_index(99);
        self.apply(kind::SPLIT, &payload);
    }

    /// Creates another replica from a snapshot of this one.
    pub(super) fn seeded(&mut self) -> Kit {
        let mut bytes = Vec::new();
        self.machine.seed_begin(&mut bytes);
        self.machine.snapshot_slice(crate::machine::Slice::WHOLE, &mut bytes);
        let machine = Machine::restore(self.machine.config, &bytes).unwrap();
        Kit { machine, wakes: Vec::new(), sequences: self.sequences.clone(), ..*self }
    }

    /// Starts splitting this shard, and returns the new child shard. It freezes this shard, copies
    /// its state to the child, and makes each of the two take its half of the hash range. The later
    /// phases are left to the caller.
    fn cut(&mut self) -> Kit {
        let range = self.machine.range().unwrap();
        self.propose_split(range);
        assert_eq!(self.machine.phase(), Phase::Frozen);
        let mut child = self.seeded();
        for (kit, half) in [&mut *self, &mut child].into_iter().zip(range.halves()) {
            kit.apply(kind::SPLIT_TAKE, &half.shard.to_le_bytes());
            assert_eq!(kit.machine.range(), Some(half));
        }
        child
    }

    /// Applies the split's log entries until `phase` is reached. Returns the number of entries
    /// applied.
    fn lead_to(&mut self, phase: Phase) -> usize {
        let (mut cursor, mut payload, mut entries) = (SplitCursor::default(), Vec::new(), 0);
        while self.machine.phase() != phase {
            if let Some(kind) = self.machine.next_split_entry(&mut cursor, &mut payload) {
                self.apply(kind, &payload);
                entries += 1;
            }
        }
        entries
    }

    /// Runs a split until both resulting shards reach `phase`. Returns the parent and the child.
    fn halves_in(mut self, phase: Phase) -> [Kit; 2] {
        let mut child = self.cut();
        self.lead_to(phase);
        child.lead_to(phase);
        [self, child]
    }

    fn calls<'a>(&mut self, n: u8, sequence: u64, request: impl Into<Request<'a>>) -> Applied {
        let mut request = request.into();
        request.set_call(Call { session: id(n).0, sequence, answered_below: 1 });
        let (kind, body) = body(request.facts().kind(), |out| request.encode(out));
        self.apply(kind, &body)
    }

    fn reads<'a>(&self, request: impl Into<Request<'a>>) -> View<'_> {
        let request = request.into();
        let (kind, body) = body(request.facts().kind(), |out| request.encode(out));
        self.machine.ask(kind, &body)
    }

    fn answer<'a>(&self, request: impl Into<Request<'a>>) -> Vec<u8> {
        match self.reads(request) {
            View::Answer { body, .. } => body,
            other => panic!("no answer: {other:?}"),
        }
    }
}

/// The shards of a cluster, in no order.
struct Shards(Vec<Kit>);

impl Shards {
    fn owner(&mut self, name: &[u8]) -> &mut Kit {
        let mut owners =
            self.0.iter_mut().filter(|kit| kit.machine.range().unwrap().contains(name));
        let owner = owners.next().unwrap();
        assert!(owners.next().is_none(), "a name has one owner");
        owner
    }

    /// Splits the shard at index `at`, and advances both halves until they serve requests again.
    fn split(&mut self, at: usize) {
        let mut child = self.0[at].cut();
        self.0[at].lead_to(Phase::Sweeping);
        child.lead_to(Phase::Sweeping);
        self.0.push(child);
    }
}
