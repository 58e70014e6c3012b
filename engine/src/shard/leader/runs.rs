//! Appends clients' writes to the log. Small calls that arrive together share a [run].
//!
//! No write waits for others: a run grows in the log itself, and ends with the loop iteration or at
//! the next other entry.

use super::base::stage::Proposal;
use crate::entry::kind;
use crate::entry::run::{self, PACKED_EXTRA_BYTES_MAX, RUN_CALLS_MAX};
use crate::ids::Index;
use crate::limits::{RUN_BODY_BYTES_MAX, RUN_BYTES_MAX};
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::time::Time;
use wire::command::Command;
use wire::{Call, Request};

/// The run that a leader proposed last.
pub(super) struct Run {
    /// The arrival time of its calls. A later call must not join, because its lease would start
    /// before it was sent.
    arrived_at: Time,
    calls: usize,
    /// The bytes by which it may still grow.
    room: usize,
    /// The run's last call, relative to which the next one is packed.
    previous: Call,
}

impl Run {
    pub const NONE: Run = Run { arrived_at: Time::ZERO, calls: 0, room: 0, previous: Call::NONE };

    /// Proposes a write, and returns the index of its entry. Small calls that arrive together are
    /// packed into one entry, a *run*. Returns `None` if the WAL has no room or Raft refuses.
    #[inline(always)]
    pub fn propose(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> Option<Index> {
        let Proposal { kind, body, .. } = *proposal;
        let goes_in_run =
            body.len() <= RUN_BODY_BYTES_MAX && run::admits(command) && replica.rules().runs;
        if !goes_in_run {
            return replica.propose_if_room(step, kind, body);
        }

        // The call's packed size is known only after packing, so check for its upper bound.
        let packed_bytes_max = body.len() + PACKED_EXTRA_BYTES_MAX;
        if !step.has_room(packed_bytes_max) {
            return None;
        }

        // Begin a new run, unless the last one is still open in the log and can take this call.
        let raft = &mut replica.raft;
        let joins_last_run = self.can_take(step.now, packed_bytes_max) && raft.may_grow();
        if !joins_last_run {
            let time = raft.clock(step.now);
            let room = raft.propose_open(kind::RUN, time, packed_bytes_max, RUN_BYTES_MAX).ok()?;
            *self = Run { arrived_at: step.now, room, ..Run::NONE };

            // Reserve WAL space for an entry whose payload is still empty.
            let payload_bytes = 0;
            step.take_room(payload_bytes);
        }

        // Append the call to the run, and charge its actual size to the run and to the WAL.
        let bytes = raft.grow(|out| Request::repack(kind, body, &mut self.previous, out));
        self.calls += 1;
        self.room -= bytes;
        step.shared.proposed_bytes += bytes;
        Some(raft.last_index())
    }

    /// True if a call that arrives `now` is as old as the run's calls, and the run has room for one
    /// more call of that many bytes.
    #[inline(always)]
    fn can_take(&self, now: Time, bytes: usize) -> bool {
        self.arrived_at == now && self.calls != RUN_CALLS_MAX && self.room >= bytes
    }
}
