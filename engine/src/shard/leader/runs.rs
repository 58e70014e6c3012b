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
    at: Time,
    calls: usize,
    /// The bytes by which it may still grow.
    room: usize,
    /// The run's last call, relative to which the next one is packed.
    previous: Call,
}

impl Run {
    pub const NONE: Run = Run { at: Time::ZERO, calls: 0, room: 0, previous: Call::NONE };

    /// Proposes a write, and returns the index of its entry. Returns `None` if the WAL has no room
    /// or Raft refuses.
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
            return propose_alone(replica, step, proposal);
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
            *self = Run { at: step.now, room, ..Run::NONE };

            // Reserve WAL space for an entry whose payload is still empty. This adds to
            // `step.shared.proposed`, as each call does below for its own bytes.
            let payload_bytes = 0;
            step.take_room(payload_bytes);
        }

        // Append the call to the run, and charge its actual size to the run and to the WAL.
        let bytes = raft.grow(|out| Request::repack(kind, body, &mut self.previous, out));
        self.calls += 1;
        self.room -= bytes;
        step.shared.proposed += bytes;
        Some(raft.last_index())
    }

    /// True if a call that arrives `now` is as old as the run's calls, and the run has room for one
    /// more call of that many bytes.
    #[inline(always)]
    fn can_take(&self, now: Time, bytes: usize) -> bool {
        self.at == now && self.calls != RUN_CALLS_MAX && self.room >= bytes
    }
}

/// Proposes a write as an entry of its own. Returns `None` if the WAL has no room or Raft refuses.
#[inline(always)]
fn propose_alone(
    replica: &mut Replica,
    step: &mut Step<'_>,
    proposal: &Proposal<'_>,
) -> Option<Index> {
    let Proposal { kind, body, .. } = *proposal;
    if !step.has_room(body.len()) {
        return None;
    }

    let raft = &mut replica.raft;
    let no_principal = 0;
    let index = raft.propose(kind, no_principal, raft.clock(step.now), body).ok()?;
    step.take_room(body.len());
    Some(index)
}
