//! Applies committed log entries. Calls with the same time are decoded first and applied together,
//! so that the state machine can prefetch their rows.

use super::Replica;
use super::state::State;
use crate::entry::run::RUN_CALLS_MAX;
use crate::entry::{Entry, EntryHeader, kind, run};
use crate::ids::Index;
use crate::level::Kinds;
use crate::machine::{Completion, LoggedCall};
use crate::raft::Log;
use crate::shard::clients::caller::CallId;
use crate::shard::step::Step;
use arrayvec::ArrayVec;
use wire::command::Command;

/// The number of decoded calls at which no further entry is added to them.
const CALLS_ENOUGH: usize = 16;

/// Decoded calls that are applied together. The last entry may add a whole run to them.
type Calls<'a> = ArrayVec<LoggedCall<'a>, { CALLS_ENOUGH + RUN_CALLS_MAX }>;

impl Replica {
    /// Applies at least one entry, and none after `commit`. There are two cases:
    ///
    /// - The next entries contain client calls that can be applied together. `each` gets the
    ///   command and the result of every call.
    /// - The next entry must be applied alone. `each` gets its result, without a command.
    ///
    /// An entry may also complete earlier calls that were waiting, for example for a lock. Those
    /// are added to the step's `wakes`.
    #[inline]
    pub(in crate::shard) fn apply_next(
        &mut self,
        step: &mut Step<'_>,
        commit: Index,
        mut each: impl FnMut(Option<&Command<'_>>, Completion),
    ) {
        let log = self.raft.log();
        let kinds = step.shared.kinds;
        let wakes = &mut step.shared.wakes;

        // Only a data shard applies calls together.
        if let State::Data(machine) = &mut self.state {
            let mut calls = Calls::new();
            let last_collected = collect_calls(log, kinds, self.applied, commit, &mut calls);
            if last_collected > self.applied {
                self.applied = last_collected;
                return machine.apply_calls(
                    &calls,
                    &mut self.prefetched,
                    wakes,
                    |command, result| each(Some(command), result),
                );
            }
        }

        // The next entry is applied alone.
        let entry = committed_entry(log, self.applied.next());
        let EntryHeader { index, time, kind, .. } = entry.header;
        assert_eq!(index, self.applied.next(), "entries are applied in order");
        self.applied = index;

        let repeats = |state: &State| if let State::Data(it) = state { it.repeats() } else { 0 };
        let repeats_before = repeats(&self.state);
        let applied = self.state.apply(index, time, kinds.read(kind), entry.payload, wakes);
        let is_repeat = repeats(&self.state) != repeats_before;
        each(None, Completion { index, applied, wakes: wakes.len(), is_repeat });

        // A state check entry has the replicas hash their states for comparison. A shard that a
        // split is still forming copies its parent's log, and skips the parent's checks.
        if kind == kind::STATE_CHECK && !self.is_forming() {
            self.begin_check(step);
        }
    }

    /// Decodes a call of the entry at `index` again. Also returns the entry's size, in bytes.
    #[cold]
    pub(in crate::shard) fn logged_call(
        &self,
        kinds: Kinds,
        index: Index,
        call: CallId,
    ) -> Option<(Command<'_>, u64)> {
        let Entry { header, payload, .. } = self.raft.log().entry(index)?;
        let is_wanted = |command: &Command<'_>| {
            command
                .call
                .is_some_and(|it| it.session == call.session.0 && it.sequence == call.sequence)
        };

        let command = match header.kind {
            kind::RUN => run::commands(payload).find(is_wanted),
            alone => Command::view(kinds.read(alone), payload).ok(),
        };
        Some((command?, payload.len() as u64))
    }
}

/// Decodes the entries after `applied`, up to `commit`, into `calls`. Stops once there are enough
/// calls, or before an entry that has another time or must be applied alone. Returns the index of
/// the last entry that was collected, or `applied` if there is none.
#[inline(always)]
fn collect_calls<'a>(
    log: &'a Log,
    kinds: Kinds,
    applied: Index,
    commit: Index,
    calls: &mut Calls<'a>,
) -> Index {
    let mut last_collected = applied;
    while last_collected < commit && calls.len() < CALLS_ENOUGH {
        let entry = committed_entry(log, last_collected.next());
        let EntryHeader { index, time, kind, .. } = entry.header;

        // The replies are written only after all collected calls are applied. A call with a later
        // time could end an earlier call's message delivery before that call's reply is written.
        if calls.last().is_some_and(|last| last.time != time) {
            break;
        }

        // A run is an entry that packs several calls. An entry with a single call is collected too,
        // if that call would be allowed in a run.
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
        last_collected = index;
    }
    last_collected
}

/// Returns the entry at `index`, which must be committed and not applied yet.
#[inline]
fn committed_entry(log: &Log, index: Index) -> Entry<'_> {
    log.entry(index).expect("a committed entry stays in memory until it is applied")
}
