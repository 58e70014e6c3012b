//! Groups of [steps]: `CacheCommands` in the log, and `CacheQueries` as reads.
//!
//! Both run their groups in order, and stop before the first one that would exceed the bounds of an
//! entry or a reply, or whose script saw a key that has changed since.
//!
//! # Invariants
//!
//! - No group runs after one that did not, nor after a group of effects that has failed. A later
//!   script may have seen that group's writes.
//! - A call's results are remembered for its retries, within its principal's share of a limit for
//!   the whole shard.

use super::{Change, Full, Pending, has_every_key};
use crate::ids::SessionId;
use crate::limits::{EFFORT_MAX, REMEMBERED_FREE_BYTES, STEPS_WORK_BYTES_MAX};
use crate::machine::cache::{Cache, CacheEntry, Lookup};
use crate::machine::collections::table::Probe;
use crate::machine::context::Verdict;
use crate::machine::sessions::{CallStatus, SessionRegistry};
use crate::machine::{Outcome, Results, View};
use crate::time::Elapsed;
use alloc::vec::Vec;
use core::slice;
use keyspace::job::{self, Copy};
use keyspace::{Budget, Collection, Draft, Entries, Group, Halt, Stored};
use wire::Code;
use wire::cache::redis::Epoch;
use wire::cache::steps::collections::{Call, Op};
use wire::cache::steps::results::{Row, Status, Value};
use wire::cache::steps::{self, Action, Staged, Step};
use wire::layout::Range;
use wire::limits::{APPLY_BYTES_MAX, AWAITED_KEYS_MAX, RESULTS_BYTES_MAX, STEPS_MAX};
use wire::message::{CacheAwait, CacheCommands, CacheQueries};

/// The part of a shard's cache that the remembered results of its calls may equal in size, and the
/// bounds on that size in bytes.
const REMEMBERED_PART: u64 = 8;
const REMEMBERED_BYTES_MIN: u64 = 2 << 20;
const REMEMBERED_BYTES_MAX: u64 = 16 << 20;

/// A key's hash, and the slot of its entry.
type Handle = (Probe, Option<u32>);

/// The cache, as one group reads it.
struct Reader<'a> {
    cache: &'a Cache,
    registry: &'a SessionRegistry,
    /// The lookups of the group's names that are still to come.
    handles: slice::Iter<'a, Handle>,
    now: Elapsed,
    round: u64,
}

/// The rows of a reply that is being built.
struct Rows {
    encoded: Vec<u8>,
    budget: Budget,
    /// The effort that the budget began with.
    allowance: usize,
    /// The offset of the row of the group that is running.
    start: usize,
}

/// Whether the next group of a request may run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Runs,
    Stops,
    /// No group has run, because the first needs more effort than the shard's pace allows now.
    Waits,
}

/// The properties of a request's steps that most requests lack.
#[derive(Clone, Copy, Default)]
struct Traits {
    publishes: bool,
    /// True if a step has more than one name.
    has_further_names: bool,
}

impl Cache {
    /// Applies groups of steps, for the session in slot `session`.
    #[inline(never)]
    pub(in crate::machine) fn run_commands(
        &mut self,
        registry: &mut SessionRegistry,
        range: Range,
        session: u32,
        request: &CacheCommands<'_>,
    ) -> Verdict {
        let (steps, traits) = match self.admit_steps(range, Epoch(request.epoch), request.steps) {
            Ok(admitted) => admitted,
            Err(code) => return Verdict::refused(code),
        };

        let session_id = SessionId(request.call.session);
        match steps[..] {
            [Step { action: Action::Flush, key, .. }] => {
                return self.flush(registry, session_id, key.name);
            }
            [Step { action: Action::Staged(_), .. }, ..] => {
                return self.step_staged(registry, range, session_id, &steps);
            }
            _ => {}
        }
        if self.owned() > 0 && names_of(&steps).any(|name| self.owner_of(name).is_some()) {
            return Verdict::NotYet;
        }

        let results_bytes = self.room_for_results(registry, session);
        let mut rows =
            Rows::new(steps.len(), 0, results_bytes, self.pace.allowance(registry.clock()));
        let next = self.run_groups(registry, &steps, traits, request.round, &mut rows);
        if next == Next::Waits {
            return Verdict::NotYet;
        }

        let mark = (next == Next::Runs).then(|| registry.issued());
        Verdict::Now(Outcome::Results(Results::new(request.round, mark, &rows.encoded)))
    }

    /// Applies a group that a hold has collected, and returns its row. Returns `None` if it must
    /// wait.
    pub(in crate::machine::cache) fn run_large_group(
        &mut self,
        registry: &mut SessionRegistry,
        group: &[Step<'_>],
        results_bytes: usize,
    ) -> Option<Vec<u8>> {
        let mut rows =
            Rows::new(group.len(), 0, results_bytes, self.pace.allowance(registry.clock()));
        let traits = Traits { publishes: true, has_further_names: true };
        let next = self.run_groups(registry, group, traits, 0, &mut rows);
        (next != Next::Waits).then_some(rows.encoded)
    }

    /// Applies groups until one stops the request.
    fn run_groups(
        &mut self,
        registry: &mut SessionRegistry,
        steps: &[Step<'_>],
        traits: Traits,
        round: u64,
        rows: &mut Rows,
    ) -> Next {
        let mut probes = self.probe_names(steps, traits).into_iter();
        let mut handles = Vec::new();
        let mut group = Group::default();
        let mut next = Next::Runs;

        for steps in steps.chunk_by(|_, next| next.joins) {
            handles.clear();
            for (name, probe) in names_of(steps).zip(&mut probes) {
                let found = self.live_entry(registry, &probe, name);
                handles.push((probe, self.remove_if_flushed(registry, found)));
            }

            let now = registry.expiry_clock();
            let mut reader = Reader { cache: self, registry, handles: handles.iter(), now, round };
            let mut ran = rows.run(&mut group, &mut reader, steps);

            if ran == Ok(Status::Done) {
                let stored = self.store_drafts(registry, group.drafts());
                ran = stored.map(|()| Status::Done).map_err(|_| Ended::With(Status::Full));
            } else if ran == Err(Ended::Unsure) {
                // Removals are recorded only once a shard needs them.
                self.removals.start(registry);
            }
            if traits.publishes && ran == Ok(Status::Done) {
                self.publish(registry, steps);
            }

            next = rows.finish(steps, ran);
            if next != Next::Runs {
                break;
            }
        }

        self.pace = self.pace.after(registry.clock(), rows.effort_spent());
        next
    }

    #[inline(always)]
    fn store_drafts(
        &mut self,
        registry: &mut SessionRegistry,
        drafts: &[Draft<'_, Handle>],
    ) -> Result<(), Full> {
        let is_stored = self.overdrafts.is_empty()
            && self.store_group(registry, drafts.iter().map(pending)).is_ok();
        if is_stored {
            return Ok(());
        }
        self.store_with_overdraft(registry, &Vec::from_iter(drafts.iter().map(pending)))
    }

    /// Publishes the messages of a group that has taken effect.
    #[cold]
    fn publish(&mut self, registry: &mut SessionRegistry, steps: &[Step<'_>]) {
        for step in steps {
            if let Action::Publish { channel, message } = step.action {
                self.channels.publish(registry, channel, message);
            }
        }
    }

    /// Runs groups of steps at time `at`, up to the first one that would change something.
    pub(in crate::machine) fn run_queries(
        &self,
        registry: &SessionRegistry,
        range: Range,
        request: &CacheQueries<'_>,
        at: Elapsed,
    ) -> View<'static> {
        let (steps, traits) = match self.admit_steps(range, Epoch(request.epoch), request.steps) {
            Ok(admitted) => admitted,
            Err(code) => return View::Refused(code),
        };
        match steps.first().map(|first| first.action) {
            Some(Action::Staged(Staged::Page(hold, at, token))) => self.read_page(hold, at, token),
            Some(Action::Flush | Action::Staged(_)) => View::Refused(Code::BadMessage),
            _ if traits.publishes => View::Refused(Code::BadMessage),
            _ => match self.query(registry, &steps, traits, at) {
                Ok(rows) => View::queue_rows((0, rows)),
                Err(view) => view,
            },
        }
    }

    /// Finds out at time `at` whether a key can serve a blocked command.
    pub(in crate::machine) fn check_readiness(
        &self,
        registry: &SessionRegistry,
        range: Range,
        request: &CacheAwait<'_>,
        at: Elapsed,
    ) -> View<'static> {
        let is_test = |step: &Step<'_>| {
            matches!(step.action, Action::Collection(Call { op: Op::IsReady, others: [], .. }))
        };
        let (steps, traits) = match self.admit_steps(range, Epoch(request.epoch), request.steps) {
            Ok((steps, _)) if steps.len() > AWAITED_KEYS_MAX || !steps.iter().all(is_test) => {
                return View::Refused(Code::BadMessage);
            }
            Ok(admitted) => admitted,
            Err(code) => return View::Refused(code),
        };

        let has_result = |row: Row<'_>| {
            let mut results = wire::bytes::Reader::new(row.results);
            core::iter::from_fn(|| Value::read(&mut results).ok()).any(|it| it != Value::Nil)
        };
        let is_ready = match self.query(registry, &steps, traits, at) {
            Ok(rows) => Row::each(&rows).map_while(Result::ok).any(has_result),
            // The command itself finds out whether its key has expired.
            Err(View::Due) => true,
            Err(view) => return view,
        };

        let waits = !is_ready && request.wait_ms > 0;
        if waits { View::Quiet } else { View::queue_rows((is_ready.into(), Vec::new())) }
    }

    /// Returns the rows of admitted steps, or else the answer to their whole request.
    fn query(
        &self,
        registry: &SessionRegistry,
        steps: &[Step<'_>],
        traits: Traits,
        at: Elapsed,
    ) -> Result<Vec<u8>, View<'static>> {
        let now = registry.expiry_time(at.max(registry.clock()));
        let probes = self.probe_names(steps, traits);
        let mut handles = Vec::with_capacity(probes.len());
        for (name, probe) in names_of(steps).zip(probes) {
            handles.push((probe, self.find_for_read(registry, &probe, name, now)?));
        }

        let (steps, values_bytes) = if traits.has_further_names {
            (steps, 0)
        } else {
            self.groups_that_fit(steps, &handles)
        };
        let pace = self.pace_of_reads.get();
        let mut rows = Rows::new(steps.len(), values_bytes, RESULTS_BYTES_MAX, pace.allowance(at));
        let mut reader = Reader { cache: self, registry, handles: handles.iter(), now, round: 0 };
        let mut group = Group::default();
        let mut rest = &handles[..];
        let mut next = Next::Runs;

        for steps in steps.chunk_by(|_, next| next.joins) {
            let count =
                if traits.has_further_names { names_of(steps).count() } else { steps.len() };
            reader.handles = rest.split_off(..count).expect("each name has one").iter();
            let mut ran = rows.run(&mut group, &mut reader, steps);
            if ran.is_ok() && group.drafts().iter().any(|it| has_effect(registry, it)) {
                ran = Err(Ended::Postponed);
            }

            next = rows.finish(steps, ran);
            if next != Next::Runs {
                break;
            }
        }

        self.pace_of_reads.set(pace.after(at, rows.effort_spent()));
        if next == Next::Waits { Err(View::Refused(Code::Busy)) } else { Ok(rows.encoded) }
    }

    /// Hashes the names of steps, and prefetches their entries.
    #[inline]
    fn probe_names(&self, steps: &[Step<'_>], traits: Traits) -> Vec<Probe> {
        if traits.has_further_names {
            self.prefetch_all(names_of(steps))
        } else {
            self.prefetch_all(steps.iter().map(|it| it.key.name))
        }
    }

    /// Returns the first groups whose values may fit into one reply, and the size of those values.
    /// So large values are neither copied for a group that is left out, nor moved as a reply grows.
    #[inline]
    fn groups_that_fit<'s, 'a>(
        &self,
        steps: &'s [Step<'a>],
        handles: &[Handle],
    ) -> (&'s [Step<'a>], usize) {
        let mut bytes = 0;
        let mut before_group = (&steps[..0], 0);
        for (at, (step, (_, found))) in steps.iter().zip(handles).enumerate() {
            if !step.joins {
                before_group = (&steps[..at], bytes);
            }
            if matches!(step.action, Action::Get)
                && let Some(slot) = found
            {
                bytes += self.entries[*slot].value().len();
            }

            // The first group always runs, so that it is declined if it is too large.
            if bytes > RESULTS_BYTES_MAX && !before_group.0.is_empty() {
                return before_group;
            }
        }
        (steps, bytes)
    }

    /// Copies a key's entry for a script, as it is at `now` on the expiry clock.
    pub(in crate::machine) fn copy_for_script(&self, name: &[u8], now: Elapsed) -> Copy {
        let probe = self.entries.probe(name);
        let found = self.entries.find_at(&probe, name);
        let found =
            found.filter(|slot| self.entries[*slot].deadline > now && !self.is_flushed(*slot));
        self.count_lookup(&probe, name, found);

        let slot = found?;
        let Stored { version, deadline, value } = stored(&self.entries[slot]);
        let collection = self.collection_at(slot).cloned();
        Some(job::Entry { version, deadline, value: value.to_vec(), collection })
    }

    /// Decodes a request's steps, and checks that they may use their keys now.
    #[inline]
    fn admit_steps<'a>(
        &self,
        range: Range,
        epoch: Epoch,
        encoded: &'a [u8],
    ) -> Result<(Vec<Step<'a>>, Traits), Code> {
        if encoded.len() > APPLY_BYTES_MAX {
            return Err(Code::BadMessage);
        }

        let mut steps = Vec::with_capacity((encoded.len() / 24).min(STEPS_MAX) + 1);
        let mut traits = Traits::default();
        let mut has_flush = false;
        for step in steps::each(encoded) {
            let step = step.map_err(|_| Code::BadMessage)?;
            match step.action {
                _ if steps.len() == STEPS_MAX => return Err(Code::BadMessage),
                Action::Script(_) => return Err(Code::BadMessage),
                Action::Staged(_) if !steps.is_empty() => return Err(Code::BadMessage),
                Action::Flush => has_flush = true,
                Action::Publish { .. } => traits.publishes = true,
                Action::Rename(..) | Action::Collection(Call { others: [_, ..], .. }) => {
                    traits.has_further_names = true;
                }
                _ => {}
            }
            steps.push(step);
        }
        if has_flush && steps.len() > 1 {
            return Err(Code::BadMessage);
        }

        self.check_epoch(epoch)?;
        if matches!(steps[..], [Step { action: Action::Staged(_), .. }, ..]) {
            return Ok((steps, traits));
        }
        if self.holds.keep_steps_from(names_of(&steps)) {
            return Err(Code::Busy);
        }
        if !has_every_key(range, names_of(&steps)) {
            return Err(Code::BatchApart);
        }
        Ok((steps, traits))
    }

    /// Looks up a key for a read at `now`. The error is the answer to the whole read, as in
    /// `view_admitted`.
    #[inline(always)]
    fn find_for_read(
        &self,
        registry: &SessionRegistry,
        probe: &Probe,
        name: &[u8],
        now: Elapsed,
    ) -> Result<Option<u32>, View<'static>> {
        if self.owner_of(name).is_some() {
            return Err(View::Refused(Code::Busy));
        }

        let Some(slot) = self.entries.find_at(probe, name) else { return Ok(None) };
        match self.entries[slot].deadline {
            _ if self.is_flushed(slot) => Ok(None),
            deadline if deadline <= registry.expiry_clock() => Ok(None),
            deadline if deadline <= now => Err(View::Due),
            _ => Ok(Some(slot)),
        }
    }

    /// The size that the results of a session's call may have, in bytes.
    fn room_for_results(&self, registry: &SessionRegistry, session: u32) -> usize {
        let limit = self.bytes_max / REMEMBERED_PART;
        let limit = limit.clamp(REMEMBERED_BYTES_MIN, REMEMBERED_BYTES_MAX);
        let room = registry.room_for_results(session, limit) as usize;
        room.clamp(REMEMBERED_FREE_BYTES, RESULTS_BYTES_MAX)
    }

    #[inline]
    fn count_lookup(&self, probe: &Probe, name: &[u8], found: Option<u32>) {
        match found {
            Some(slot) => self.count_hit(probe, name, &self.entries[slot]),
            None => self.count_miss(probe, name),
        }
    }
}

/// The way in which a group has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ended {
    /// It gets a row with this status.
    With(Status),
    /// The history of a watched key is in doubt.
    Unsure,
    /// It gets no row, so that its sender repeats it.
    Postponed,
    /// It is the first of its request, which must wait for the shard's pace.
    TooSoon,
}

impl Rows {
    /// `values_bytes` is the expected size of the values that the steps read.
    fn new(steps: usize, values_bytes: usize, results_bytes: usize, allowance: usize) -> Rows {
        let budget = Budget { results_bytes, work_bytes: STEPS_WORK_BYTES_MAX, effort: allowance };
        let capacity = 16 * steps + values_bytes.min(results_bytes);
        Rows { encoded: Vec::with_capacity(capacity), budget, allowance, start: 0 }
    }

    #[inline]
    fn effort_spent(&self) -> usize {
        self.allowance - self.budget.effort
    }

    /// Begins a group's row, and runs the group without storing its writes.
    #[inline(always)]
    fn run<'a>(
        &mut self,
        group: &mut Group<'a, Handle>,
        reader: &mut Reader<'_>,
        steps: &[Step<'a>],
    ) -> Result<Status, Ended> {
        self.start = self.encoded.len();
        Row { status: Status::Done, results: &[] }.write(&mut self.encoded);

        let ran = group.run(reader, steps, &mut self.budget, &mut self.encoded);
        ran.map_err(|halt| match halt {
            Halt::Changed => Ended::With(Status::Changed),
            Halt::Unsure => Ended::Unsure,
            // A group that is not the first may fit into the next request.
            Halt::Exceeded if self.start == 0 && self.allowance < EFFORT_MAX => Ended::TooSoon,
            Halt::Exceeded if self.start == 0 => Ended::With(Status::Declined),
            Halt::Exceeded | Halt::Stale => Ended::Postponed,
            Halt::Unsupported => Ended::With(Status::Failed),
        })
    }

    /// Completes the row of the group of `steps`.
    #[inline(always)]
    fn finish(&mut self, steps: &[Step<'_>], ran: Result<Status, Ended>) -> Next {
        let status = match ran {
            Ok(status) => {
                Row::complete(&mut self.encoded[self.start..], status);
                return if status == Status::Declined { Next::Stops } else { Next::Runs };
            }
            Err(Ended::With(status)) => Some(status),
            Err(Ended::Unsure) => Some(Status::Declined),
            Err(Ended::Postponed) => None,
            Err(Ended::TooSoon) => return Next::Waits,
        };

        self.encoded.truncate(self.start);
        let Some(status) = status else { return Next::Stops };
        Row { status, results: &[] }.write(&mut self.encoded);

        let has_effects = steps.iter().any(|it| matches!(it.action, Action::Answer(..)));
        let is_full = self.encoded.len() > self.budget.results_bytes;
        if status == Status::Declined || has_effects || is_full { Next::Stops } else { Next::Runs }
    }
}

impl Entries for Reader<'_> {
    type Handle = Handle;
    type Error = !;

    #[inline]
    fn now(&self) -> u64 {
        self.now.0
    }

    fn mark(&self) -> u64 {
        self.registry.issued()
    }

    #[inline]
    fn find(&mut self, _: &[u8], _: bool) -> Result<Handle, !> {
        Ok(*self.handles.next().expect("each name was looked up"))
    }

    fn hash((probe, _): Handle) -> u64 {
        probe.spread()
    }

    #[inline]
    fn get(&self, (_, found): Handle) -> Option<Stored<&[u8]>> {
        Some(stored(&self.cache.entries[found?]))
    }

    #[inline]
    fn collection(&self, (_, found): Handle) -> Option<&Collection> {
        self.cache.collection_at(found?)
    }

    #[inline]
    fn on_read(&self, (probe, found): Handle, name: &[u8]) {
        // Every replica runs a logged read, which should count once.
        if self.cache.is_leading {
            self.cache.count_lookup(&probe, name, found);
        }
    }

    fn has_stayed_absent(&mut self, name: &[u8], mark: u64) -> bool {
        // A flush has removed keys that are not recorded yet.
        let removals = &self.cache.removals;
        let is_complete = removals.is_started() && !self.cache.holds.are_flushing(name);
        let is_recorded = is_complete && !removals.may_have_removed(name, mark);
        is_recorded || mark == self.registry.issued()
    }

    fn mark_after(&self, session: [u8; 16], sequence: u64) -> Option<u64> {
        let slot = self.registry.find_session(SessionId(session))?;
        let CallStatus::Done(Outcome::Results(results)) = self.registry.recall(slot, sequence)
        else {
            return None;
        };

        // Another round may have run the same call, with other effects.
        results.mark().filter(|_| results.round() == self.round)
    }
}

#[inline(always)]
fn names_of<'a>(steps: &[Step<'a>]) -> impl Iterator<Item = &'a [u8]> {
    steps.iter().flat_map(Step::names)
}

/// True if storing a draft would change the state. Deleting an absent key ends a running fill.
#[inline(always)]
fn has_effect(registry: &SessionRegistry, draft: &Draft<'_, Handle>) -> bool {
    draft.is_changed || (draft.is_deleted && registry.fills.is_running(draft.name))
}

#[inline(always)]
fn stored(entry: &CacheEntry) -> Stored<&[u8]> {
    Stored { version: entry.version, deadline: entry.deadline.0, value: entry.value() }
}

#[inline(always)]
fn pending<'d>(draft: &'d Draft<'_, Handle>) -> Pending<'d> {
    let (probe, found) = draft.handle;
    let change = match (draft.exists(), draft.is_changed) {
        (true, true)
            if let Some(collection) = &draft.collection
                && draft.kept == 0 =>
        {
            Change::Collection {
                header: &draft.tail,
                collection,
                deadline: Elapsed(draft.deadline),
            }
        }
        (true, true) => Change::Written {
            kept: draft.kept,
            tail: &draft.tail,
            deadline: Elapsed(draft.deadline),
        },
        (true, false) => Change::None,
        (false, _) => Change::of_absent(draft.is_changed, draft.is_deleted),
    };
    Pending { lookup: Lookup { key: draft.name, probe, found }, change }
}
