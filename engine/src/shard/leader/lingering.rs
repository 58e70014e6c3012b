//! Lets an acquire that can only join a wait queue share the commit of the next write.
//!
//! A WAL has one write in flight. Without lingering, a lock with several waiters would take two
//! commits for each handover:
//!
//! 1. A's release commits. A gets its reply, and B gets the lock.
//! 2. A asks for the lock again, and the WAL starts to write that.
//! 3. B's release arrives a moment later. It waits for that write, and then for its own.
//!
//! So the acquire of step 2 is staged, and proposed just before the next other write to the shard,
//! or after [`LINGER_MAX`]. Writes keep their order of arrival.

use super::Leader;
use super::base::stage::{Awaited, Proposal};
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use wire::command::{Command, Op};

/// The longest time that an acquire waits for another write.
const LINGER_MAX: Duration = Duration::from_millis(1);

impl Leader {
    /// True if a write should be passed to [`Leader::linger`].
    #[inline]
    pub(super) fn may_linger(
        &mut self,
        replica: &Replica,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        let would_queue = matches!(command.op, Op::Lock(_))
            && replica.state.machine().joins_other_waiters(command);
        if !would_queue || !self.base.stage.admits_lingering() {
            return false;
        }

        // An acquire on another principal's session, or beyond a quota, is refused at once.
        !proposal.sender.is_authenticated()
            || self.principals.check(replica, proposal, command).is_ok()
    }

    /// Stages an acquire until the next other write.
    pub(super) fn linger(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
    ) {
        self.lingering_ends_at = self.lingering_ends_at.min(step.now + LINGER_MAX);
        self.base.with(replica).hold_back(step, Awaited::NextWrite, proposal);
    }

    /// Proposes the acquires that linger, if there are any.
    #[inline]
    pub(super) fn end_lingering(&mut self, replica: &mut Replica, step: &mut Step<'_>) {
        if self.lingering_ends_at != Time::MAX {
            self.lingering_ends_at = Time::MAX;
            self.propose_staged(replica, step, Awaited::NextWrite);
        }
    }
}
