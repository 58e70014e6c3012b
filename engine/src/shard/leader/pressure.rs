//! The leader's part in slowing writes. It passes the writes that add data to the engine's
//! [controller](crate::controller), and opens sessions slowly while they are short of room.
//!
//! Other writes are slowed only for a split, whose child must copy them all. Those that give
//! something back or renew it are never refused here.

use super::base::stage::Proposal;
use crate::budget::node::Shortage;
use crate::controller::fair::{FairRate, Writer};
use crate::controller::{Cause, Slowed, Write};
use crate::ids::NodeId;
use crate::machine::Machine;
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use alloc::format;
use wire::Request;
use wire::command::{Command, Op, SessionOp};

/// The number of sessions that a shard opens per second while they are short of room.
const OPENS_PER_SECOND: u64 = 10;

/// The leader's state for slowing writes.
#[derive(Default)]
pub struct Pressure {
    /// The rate of new sessions, from the first time that they are short of room.
    opens: Option<FairRate>,
}

impl Pressure {
    /// True while each write must be passed to [`Pressure::refuses`].
    pub fn is_active(&self, replica: &Replica, step: &Step<'_>) -> bool {
        let State::Data(machine) = &replica.state else { return false };
        step.shared.controller.slows_all_shards()
            || is_slowed_for_split(replica, step)
            || critical_node(replica, step).is_some()
            || machine.shortage().has(Shortage::SESSIONS)
    }

    /// Refuses a write as `Busy` if it must be slowed. Returns true if it was refused.
    pub fn refuses(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        let State::Data(machine) = &replica.state else { return false };
        if matches!(command.op, Op::Session(SessionOp::Open { .. })) {
            return self.refuses_session(machine, step, proposal);
        }

        let critical_node = critical_node(replica, step);
        let may_be_slowed = critical_node.is_some() || step.shared.controller.slows_all_shards();
        let adds_data = may_be_slowed && adds_data(command);
        let delays_split = is_slowed_for_split(replica, step) && !keeps_or_frees(proposal, command);
        if !adds_data && !delays_split {
            return false;
        }

        // A write that adds nothing, such as the retry of an applied call, needs no more memory.
        let grows_critical_node =
            adds_data && critical_node.is_some() && !machine.adds_nothing(command);
        let bytes = proposal.body.len() as u64;
        let write = Write {
            writer: writer_of(proposal),
            bytes,
            adds_data,
            delays_split,
            grows_critical_node,
        };

        let admitted = step.shared.controller.admit(step.now, &write);
        if let Err(slowed) = admitted {
            refuse(step, proposal, slowed, critical_node);
        }
        admitted.is_err()
    }

    /// Refuses a new session that exceeds its principal's share of [`OPENS_PER_SECOND`], while
    /// sessions are short of room.
    fn refuses_session(
        &mut self,
        machine: &Machine,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
    ) -> bool {
        let is_short = machine.shortage().has(Shortage::SESSIONS);
        if !is_short || machine.session_ttl(proposal.call.session).is_some() {
            return false;
        }

        // Each new client has a new connection, so all clients without a credential count as one.
        let writer = Writer::Principal(proposal.sender.principal);
        let opens = self.opens.get_or_insert_with(|| FairRate::new(step.now, OPENS_PER_SECOND));
        let checked = opens.check(step.now, writer, 1);
        match checked {
            Ok(()) => opens.charge(writer, 1),
            Err(retry_after) => {
                let text = machine.shortage().explain("a node of this shard");
                step.responder().slow_down(proposal.caller, &text, retry_after);
            }
        }
        checked.is_err()
    }
}

/// A node that stores the shard and is nearly out of memory.
fn critical_node(replica: &Replica, step: &Step<'_>) -> Option<NodeId> {
    let mut nodes = replica.storing_nodes(&step.shared.fitness);
    nodes.find(|it| step.shared.rooms.is_critical(*it))
}

/// True if the shard prepares a split whose child lags.
fn is_slowed_for_split(replica: &Replica, step: &Step<'_>) -> bool {
    step.shared.controller.is_in_effect(Cause::Split) && replica.is_preparing_split()
}

/// True for a release or a renewal, whose delay could cost a client its lock.
fn keeps_or_frees(proposal: &Proposal<'_>, command: &Command<'_>) -> bool {
    command.op.footprint().renews
        || Request::facts_of(proposal.kind).is_some_and(|it| it.gives_back)
}

/// True if the command has a value or a message. A guard or a batch counts only by its operations,
/// so that it can delete without delay.
fn adds_data(command: &Command<'_>) -> bool {
    let carries_data = |op| Command { envelope: None, op, ..*command }.carries_data();
    match command.op {
        Op::Batch(batch) => batch.writes().any(|write| carries_data(write.op)),
        op => carries_data(op),
    }
}

/// The party whose share a write uses. Clients without a credential have no principal that tells
/// them apart, so each of their connections gets a share.
fn writer_of(proposal: &Proposal<'_>) -> Writer {
    if proposal.sender.is_authenticated() {
        Writer::Principal(proposal.sender.principal)
    } else {
        Writer::Anonymous(proposal.caller.conn)
    }
}

/// Tells the caller why its write is slowed, and when to retry.
fn refuse(
    step: &mut Step<'_>,
    proposal: &Proposal<'_>,
    slowed: Slowed,
    critical_node: Option<NodeId>,
) {
    let text = match slowed.cause {
        Cause::Lag => {
            "large writes are slowed while a replica catches up. This one exceeds the caller's share of the rate, and nothing was done. Retry"
        }
        Cause::Wal => {
            "writes are slowed while snapshots free the write-ahead log. This one exceeds the caller's share of the rate, and nothing was done. Retry"
        }
        Cause::Split => {
            "writes are slowed while this shard is copied for a split. This one exceeds the caller's share of the rate, and nothing was done. Retry"
        }
        Cause::Memory => {
            let node = critical_node.expect("only a critical node slows writes for memory");
            &format!(
                "node {node} is close to its memory budget, and nothing was done. Retry, lower the load, or raise --memory"
            )
        }
    };
    step.responder().slow_down(proposal.caller, text, slowed.retry_after);
}
