//! Checks against the shard's feature level, which determines the entries that its log may contain. A request above that
//! level is refused. See [`level`](crate::level).

use super::Replica;
use crate::level::Level;
use crate::mutant::{self, Mutant};
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::step::Step;
use wire::Code;

impl Replica {
    /// Whether what exists from a level on may follow what was applied: a follower that does not know it refuses the
    /// entry that raises the group to that level, and takes none after it.
    pub(in crate::shard) fn is_at(&self, level: Level) -> bool {
        level <= self.state.level() || mutant::on(Mutant::ProposeAboveLevel)
    }

    /// Refuses what exists from a level on that the group is not at.
    pub(in crate::shard) fn refuse_above(&self, step: &mut Step<'_>, caller: Caller, level: Level) {
        assert!(level > self.state.level(), "the shard is below that level");
        if self.raft.log().term_at(self.applied) == Some(self.raft.term()) {
            return step.responder().level_too_low(caller, level, self.state.level());
        }
        // A leader before this one may have raised the group, and taken this very call.
        step.responder().error(caller, Code::Busy, Hint::retry(5));
    }
}
