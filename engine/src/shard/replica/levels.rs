//! Checks against the shard's feature level, which determines the entries that its log may contain.
//! A request above that level is refused. See [`level`](crate::level).

use super::Replica;
use crate::level::Level;
use crate::level::Rules;
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::step::Step;
use wire::Code;

impl Replica {
    /// True if the shard has reached feature level `level`, so that entries which need that level
    /// may be proposed.
    ///
    /// This is safe even if a follower's build is too old for those entries. That follower refuses
    /// the entry that raised the level, so it never stores any later entry.
    pub(in crate::shard) fn has_level(&self, level: Level) -> bool {
        level <= self.state.level()
    }

    /// The rules of the shard's feature level. As with [`Replica::has_level`], entries that rely
    /// on them may be proposed.
    #[inline(always)]
    pub(in crate::shard) fn rules(&self) -> Rules {
        self.state.level().rules()
    }

    /// Refuses a request that needs a higher feature level than the shard's.
    pub(in crate::shard) fn refuse_for_level(
        &self,
        step: &mut Step<'_>,
        caller: Caller,
        level: Level,
    ) {
        assert!(level > self.state.level(), "the shard is below that level");
        if self.raft.log().term_at(self.applied) == Some(self.raft.term()) {
            return step.responder().level_too_low(caller, level, self.state.level());
        }
        // The request needs a higher feature level than the applied one. Reply `Busy` instead of
        // refusing for good, because this leader has not applied all entries of earlier terms.
        // Those entries may raise the level, and may even include an earlier attempt at this call.
        step.responder().error(caller, Code::Busy, Hint::retry(5));
    }
}
