//! Checks against the shard's feature level, which determines the entries that its log may contain. A request above that
//! level is refused. See [`level`](crate::level).

use super::Replica;
use crate::level::Level;
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::step::Step;
use wire::Code;

impl Replica {
    /// True if entries that need `level` may be proposed. They are safe once the entry that raises the level is
    /// applied: a follower that lacks the level refuses that entry, and accepts none after it.
    pub(in crate::shard) fn is_at(&self, level: Level) -> bool {
        level <= self.state.level()
    }

    /// Refuses a request that needs a higher feature level than the shard's.
    pub(in crate::shard) fn refuse_above(&self, step: &mut Step<'_>, caller: Caller, level: Level) {
        assert!(level > self.state.level(), "the shard is below that level");
        if self.raft.log().term_at(self.applied) == Some(self.raft.term()) {
            return step.responder().level_too_low(caller, level, self.state.level());
        }
        // An earlier leader may have raised the level and accepted this very call, in entries that are not applied yet.
        step.responder().error(caller, Code::Busy, Hint::retry(5));
    }
}
