//! Guarded writes: writes that are applied only while a lock is held.
//!
//! A lock cannot stop a client that paused past the end of its grant. So the client sends its
//! grant's fencing token with each write. One log entry both checks that this grant still holds the
//! lock and applies the write. A client that has lost the lock writes nothing, however late its
//! request arrives.
//!
//! - The lock must be held exclusively, but not necessarily by the writer's session: a holder may
//!   pass its token to another client.
//! - The lock and the written name must be in one shard, which a common `{tag}` ensures.

use crate::level::Level;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::{ApplyContext, Machine, Outcome};
use wire::Code;
use wire::command::{Command, Guard, Op, QueueOp};

impl Machine {
    /// Applies a command's operation, provided that its guard, if it has one, still holds.
    #[cold]
    pub(super) fn operate_guarded(
        &mut self,
        caller: SessionCall,
        command: &Command<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        let Some(guard) = command.guard() else { return self.serve(caller, &command.op, context) };
        if let Err(refused) = self.check_guard(caller, guard) {
            return Verdict::Now(refused);
        }

        // A send returns receipts, which the reply to a guarded write cannot carry.
        if matches!(command.op, Op::Queue(QueueOp::Send(..))) {
            return Verdict::Now(Outcome::refused(Code::BadMessage));
        }

        let verdict = self.serve(caller, &command.op, context);
        self.locks.spare_fill(&mut self.registry, guard.fence);
        verdict
    }

    /// Checks that a guarded write is valid, and that the lock is still held under its fence.
    pub(super) fn check_guard(
        &self,
        caller: SessionCall,
        guard: &Guard<'_>,
    ) -> Result<(), Outcome> {
        self.check_enclosed(Level(guard.level), guard.flaw)?;
        if self.locks.is_held_under(&self.registry, guard.lock, guard.fence) {
            return Ok(());
        }
        Err(self.registry.refuse_missing_grant(caller.session, guard.fence, Code::GuardStale))
    }

    /// Refuses an enclosed write that has a flaw. A kind that was introduced at [`Level::TOPICS`]
    /// or later is unknown until the shard reaches that kind's level, just as it is to an older
    /// build.
    pub(super) fn check_enclosed(&self, since: Level, flaw: Option<Code>) -> Result<(), Outcome> {
        if since >= Level::TOPICS && since > self.registry.level() {
            return Err(Outcome::refused(Code::UnknownKind));
        }
        flaw.map_or(Ok(()), |code| Err(Outcome::refused(code)))
    }
}
