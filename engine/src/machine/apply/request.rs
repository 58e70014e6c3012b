//! Routes a client's command to its service.
//!
//! The decoder validates everything that can be decided from the request alone. A leader validates
//! a request before proposing it, and applying validates the same bytes again. That costs a few
//! nanoseconds, and ensures that no leader can put an out-of-range value into the state.
//!
//! A command's envelope is handled first: its owner or idempotency key in `proxied.rs`, and then
//! its guard in `guarded.rs`. Each service has a `request` method for the operations of its family.

use crate::ids::SessionId;
use crate::machine::cache::List;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::CallStatus;
use crate::machine::{Applied, ApplyContext, Machine, Outcome, Probe, Results};
use wire::auth::PrincipalId;
use wire::command::{CacheOp, Command, Execute, Op, SessionOp};
use wire::message::CacheCommands;
use wire::{Call, Code};

impl Machine {
    /// Applies a client's command. If the command is a cache put without an envelope, the caller
    /// may pass the hash of its key as `probe`, to save hashing it again.
    #[inline(always)]
    pub(in crate::machine) fn request(
        &mut self,
        command: &Command<'_>,
        probe: Option<Probe>,
        context: &mut ApplyContext<'_>,
    ) -> Applied {
        if self.is_for_moved_name(command) {
            return Applied::Done(Outcome::refused(Code::Busy));
        }

        // Every command is a numbered call of a session, except those that open and close one.
        let Some(call) = command.call else {
            return Applied::Done(self.open_or_close(&command.op, context));
        };

        self.call(call, context, |machine, session, context| {
            // Fast path: a put goes straight to the cache if no check on the way can stop it.
            if let Some(probe) = probe
                && let Op::Cache(CacheOp::Put(put)) = &command.op
                && machine.may_put_directly()
            {
                return Verdict::Now(machine.cache.put_hashed(&mut machine.registry, put, probe));
            }
            machine.operate(SessionCall { session, sequence: call.sequence }, command, context)
        })
    }

    /// True if a cache put may skip the usual dispatch: the feature level needs no expiry before a
    /// request, and no key is owned by a near cache or blocked.
    #[inline(always)]
    fn may_put_directly(&self) -> bool {
        self.rules().bounded_work && !self.has_owned_entries() && !self.cache.may_block()
    }

    /// Applies a command that is not a call.
    fn open_or_close(&mut self, op: &Op<'_>, context: &mut ApplyContext<'_>) -> Outcome {
        match *op {
            Op::Session(SessionOp::Open { session, ttl_ms, principal })
                if principal.is_none() || self.registry.rules().principals =>
            {
                let principal = principal.map_or(PrincipalId::ANONYMOUS, PrincipalId);
                self.open(SessionId(session), ttl_ms, principal, context)
            }
            Op::Session(SessionOp::Close { session }) => self.close(SessionId(session), context),
            // A leader never proposes a read, nor a request that is not addressed to a shard.
            // Refuse either if it appears in the log anyway.
            _ => Outcome::refused(Code::UnknownKind),
        }
    }

    fn operate(
        &mut self,
        caller: SessionCall,
        command: &Command<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        let verdict = match &command.envelope {
            None => return self.operate_plainly(caller, &command.op, context),
            Some(envelope) if envelope.owner.is_some() || envelope.key.is_some() => {
                self.operate_proxied(caller, command, envelope, context)
            }
            Some(_) => Ok(self.operate_guarded(caller, command, context)),
        };
        verdict.unwrap_or_else(|code| Verdict::Now(Outcome::refused(code)))
    }

    #[inline(always)]
    fn operate_plainly(
        &mut self,
        caller: SessionCall,
        op: &Op<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        if !self.registry.rules().bounded_work {
            let refusal = self.expire_due_at_once(op, context);
            if let Some(code) = refusal {
                return Verdict::Now(Outcome::refused(code));
            }
        }
        self.serve(caller, op, context)
    }

    /// Applies an operation whose envelope has been handled.
    #[inline(always)]
    pub(in crate::machine) fn serve(
        &mut self,
        caller: SessionCall,
        op: &Op<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        match op {
            Op::Lock(op) => self.locks.request(&mut self.registry, caller, op, context),
            Op::Queue(op) => self.queues.request(&mut self.registry, caller, op, context),
            Op::Cache(CacheOp::Execute(list)) => self.execute(caller, list),
            Op::Cache(CacheOp::Commands(request)) => self.run_commands(caller, request),
            Op::Cache(op) => self.cache.request(&mut self.registry, op),
            Op::Batch(batch) => match self.apply_batch(caller, batch, context) {
                Outcome::Refused { code: Code::Busy, .. } => Verdict::NotYet,
                outcome => Verdict::Now(outcome),
            },
            Op::Session(SessionOp::Cancel { sequence }) => {
                Verdict::Now(self.cancel(caller.session, *sequence, context))
            }
            Op::Session(_) | Op::Connection(_) | Op::Admin(_) | Op::Read(_) | Op::Invalid(_) => {
                Verdict::Now(Outcome::refused(Code::UnknownKind))
            }
        }
    }

    /// Applies a list of cache operations, once the call that it follows has been applied. A sender
    /// that has seen that call's reply no longer names it, so a call whose outcome is forgotten
    /// counts as not applied.
    #[inline(never)]
    fn execute(&mut self, caller: SessionCall, list: &Execute<'_>) -> Verdict {
        let &Execute { ops, conditions, epoch, after } = list;
        if after != 0 {
            let earlier = self.registry.recall(caller.session, after);
            if !matches!(earlier, CallStatus::Done(Outcome::Receipts(_))) {
                return Verdict::NotYet;
            }
        }

        // A leader logs the shard's range soon after the shard starts.
        let Some(range) = self.range() else { return Verdict::NotYet };
        self.cache.apply(&mut self.registry, range, List { ops, conditions, epoch })
    }

    /// Applies groups of steps, once the call that they follow has been applied. If that one has
    /// stopped early, none of them runs.
    #[inline(never)]
    fn run_commands(&mut self, caller: SessionCall, request: &CacheCommands<'_>) -> Verdict {
        // Only the ordinary window counts the results that it remembers.
        if Call::is_in_wait_window(caller.sequence) {
            return Verdict::refused(Code::BadMessage);
        }

        if request.after != 0 {
            let earlier = self.registry.recall(caller.session, request.after);
            let CallStatus::Done(Outcome::Results(earlier)) = earlier else {
                return Verdict::NotYet;
            };
            if earlier.mark().is_none() {
                return Verdict::Now(Outcome::Results(Results::new(request.round, None, &[])));
            }
        }

        let Some(range) = self.range() else { return Verdict::NotYet };
        self.cache.run_commands(&mut self.registry, range, caller.session, request)
    }
}
