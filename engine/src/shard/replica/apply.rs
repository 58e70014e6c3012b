//! Applies committed log entries. Calls with the same time are decoded first and applied together,
//! so that the state machine can prefetch their rows.

use super::Replica;
use super::state::State;
use crate::entry::run::RUN_CALLS_MAX;
use crate::entry::{EntryHeader, kind, run};
use crate::ids::Index;
use crate::machine::{Completion, LoggedCall};
use crate::shard::step::Step;
use arrayvec::ArrayVec;
use wire::command::Command;

/// The number of decoded calls at which no further entry is added to them.
const CALLS_ENOUGH: usize = 16;

impl Replica {
    /// Applies at least one entry, and none after `commit`. Passes each result to `each`, with its
    /// command if a run admits that. The waiting calls that the entries complete are added to the
    /// step's `wakes`.
    #[inline]
    pub(in crate::shard) fn apply_next(
        &mut self,
        step: &mut Step<'_>,
        commit: Index,
        mut each: impl FnMut(Option<&Command<'_>>, Completion),
    ) {
        let log = self.raft.log();
        let kinds = step.shared.kinds;
        let first = self.applied.next();
        let entry_at = |index| {
            log.entry(index).expect("a committed entry stays in memory until it is applied")
        };
        let wakes = &mut step.shared.wakes;

        // Collect the next calls that share one time, and apply them together.
        if let State::Data(machine) = &mut self.state {
            let mut calls = ArrayVec::<LoggedCall<'_>, { CALLS_ENOUGH + RUN_CALLS_MAX }>::new();
            while self.applied < commit && calls.len() < CALLS_ENOUGH {
                let entry = entry_at(self.applied.next());
                let EntryHeader { index, time, kind, .. } = entry.header;
                // A later time could end a delivery before its reply is written.
                if calls.last().is_some_and(|last| last.time != time) {
                    break;
                }

                // Collect the calls of a run, or a single call of a kind that a run could contain.
                let mut add = |command| calls.push(LoggedCall { index, time, command });
                if kind == kind::RUN {
                    run::commands(entry.payload).for_each(add);
                } else if let Ok(command) = Command::view(kinds.read(kind), entry.payload)
                    && run::admits(&command)
                {
                    add(command);
                } else {
                    break;
                }
                self.applied = index;
            }

            let has_collected = self.applied >= first;
            if has_collected {
                return machine.apply_calls(&calls, &mut self.warm, wakes, |command, result| {
                    each(Some(command), result)
                });
            }
        }

        // Any other entry is applied by itself.
        let entry = entry_at(first);
        let EntryHeader { index, time, kind, .. } = entry.header;
        assert_eq!(index, first, "entries are applied in order");
        self.applied = index;
        let applied = self.state.apply(index, time, kinds.read(kind), entry.payload, wakes);
        each(None, Completion { index, applied, wakes: wakes.len() });

        // The child of a split takes no part in the checks that it copies from its parent's log.
        if kind == kind::STATE_CHECK && !self.is_forming() {
            self.begin_check(step);
        }
    }
}
