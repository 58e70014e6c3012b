//! Refuses writes as `Busy` while a node lacks memory or a replica lags.

use super::base::stage::Proposal;
use crate::budget::node::Shortage;
use crate::ids::NodeId;
use crate::machine::Machine;
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use wire::command::{Command, Op, SessionOp};

/// The interval between new sessions while they are short of room.
const OPEN_EVERY: Duration = Duration::from_millis(100);

/// The leader's state for slowing writes.
#[derive(Default)]
pub struct Pressure {
    /// The earliest time for a new session, while sessions are short of room.
    open_at: Time,
}

impl Pressure {
    /// True while each write must be passed to [`Pressure::refuses`].
    pub fn is_active(&self, replica: &Replica, step: &Step<'_>) -> bool {
        let State::Data(machine) = &replica.state else { return false };
        critical_node(replica, step).is_some()
            || step.shared.throttle.rate.is_some()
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
        if !command.carries_data() {
            return false;
        }

        // A write that adds nothing, such as the retry of an applied call, needs no more memory.
        if let Some(node) = critical_node(replica, step)
            && !machine.adds_nothing(command)
        {
            let text = alloc::format!(
                "node {node} is close to its memory budget, and nothing was done. Retry, lower the load, or raise --memory"
            );
            step.responder().busy(proposal.caller, &text);
            return true;
        }

        let exceeds_rate = !step.shared.throttle.admits(step.now, proposal.body.len());
        if exceeds_rate {
            let text =
                "large writes are slowed while a replica catches up, and nothing was done. Retry";
            step.responder().busy(proposal.caller, text);
        }
        exceeds_rate
    }

    /// Refuses a new session while sessions are short of room, unless [`OPEN_EVERY`] has passed
    /// since the last one.
    fn refuses_session(
        &mut self,
        machine: &Machine,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
    ) -> bool {
        let is_open = machine.session_ttl(proposal.call.session).is_some();
        if is_open || !machine.shortage().has(Shortage::SESSIONS) {
            return false;
        }
        if step.now >= self.open_at {
            self.open_at = step.now + OPEN_EVERY;
            return false;
        }
        step.responder().busy(proposal.caller, &machine.shortage().explain("a node of this shard"));
        true
    }
}

/// A node that stores the shard and is nearly out of memory.
fn critical_node(replica: &Replica, step: &Step<'_>) -> Option<NodeId> {
    let mut nodes = replica.storing_nodes(&step.shared.fitness);
    nodes.find(|it| step.shared.rooms.is_critical(*it))
}
