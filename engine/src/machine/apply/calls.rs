//! Applies decoded calls together. The result is the same as if each were an entry of its own.

use crate::entry::{kind, run};
use crate::ids::Index;
use crate::machine::{
    Applied, ApplyContext, Machine, Outcome, PREFETCH_MAX, Prefetched, Probe, Wake,
};
use crate::time::Elapsed;
use alloc::vec::Vec;
use arrayvec::ArrayVec;
use wire::Code;
use wire::command::{CacheOp, Command, Op, QueueOp};
use wire::queues::{Receipt, Row};

/// A valid call from the log.
pub struct LoggedCall<'a> {
    /// The index of its entry.
    pub index: Index,
    /// The time of its entry.
    pub time: Elapsed,
    /// The call itself.
    pub command: Command<'a>,
}

/// The result of applying a call, or an entry of another kind.
pub struct Completion {
    /// The index of the entry.
    pub index: Index,
    /// The result.
    pub applied: Applied,
    /// The number of waiting calls that it completed.
    pub wakes: usize,
    /// True if an earlier entry had the same call, which therefore did not run again.
    pub is_repeat: bool,
}

impl Machine {
    /// The number of calls that this replica has answered from their session's record.
    pub fn repeats(&self) -> u64 {
        self.repeats
    }

    /// Applies the next calls of the log, and passes each with its result to `each`. `prefetched`
    /// is scratch space.
    #[inline]
    pub fn apply_calls(
        &mut self,
        calls: &[LoggedCall<'_>],
        prefetched: &mut Prefetched,
        wakes: &mut Vec<Wake>,
        mut each: impl FnMut(&Command<'_>, Completion),
    ) {
        for calls in calls.chunks(PREFETCH_MAX) {
            self.prefetch_calls(calls, prefetched);
            let mut probes = prefetched.probes();
            for &LoggedCall { index, time, ref command } in calls {
                let probe = if key_of(command).is_some() { probes.next() } else { None };
                let before = wakes.len();
                let repeats = self.repeats;

                self.set_index(index.0);
                let applied = self.apply_call(time, command, probe, wakes);
                let is_repeat = self.repeats != repeats;
                each(
                    command,
                    Completion { index, applied, wakes: wakes.len() - before, is_repeat },
                );
            }
        }
    }

    /// Applies a run whose results nobody awaits.
    pub(super) fn apply_run(&mut self, time: Elapsed, payload: &[u8], wakes: &mut Vec<Wake>) {
        for command in run::commands(payload) {
            self.apply_call(time, &command, None, wakes);
        }
    }

    fn apply_call(
        &mut self,
        time: Elapsed,
        command: &Command<'_>,
        probe: Option<Probe>,
        wakes: &mut Vec<Wake>,
    ) -> Applied {
        if self.is_paused() {
            return Applied::Done(Outcome::refused(Code::Busy));
        }

        let now = self.registry.advance_clock(time);
        let context = &mut ApplyContext::unlimited(now, wakes);
        self.do_work_due_before(kind::RUN, context);
        self.run_command(context, |machine, context| machine.request(command, probe, context))
    }

    /// Hashes the key of each put, and loads its entry and the first message of each settlement
    /// into the CPU cache.
    fn prefetch_calls(&self, calls: &[LoggedCall<'_>], prefetched: &mut Prefetched) {
        let mut messages = ArrayVec::<u64, PREFETCH_MAX>::new();
        let keys = calls.iter().filter_map(|call| {
            if let Op::Queue(QueueOp::Settle(settle)) = &call.command.op {
                messages.push(Receipt::each(settle.receipts).next()?.ok()?.id);
            }
            key_of(&call.command)
        });
        self.cache.prefetch(keys, prefetched);
        if messages.len() > 1 {
            self.queues.warm(&messages);
        }
    }
}

/// The key of a put that has no envelope.
#[inline]
fn key_of<'a>(command: &Command<'a>) -> Option<&'a [u8]> {
    let Op::Cache(CacheOp::Put(put)) = &command.op else { return None };
    command.envelope.is_none().then_some(put.key)
}
