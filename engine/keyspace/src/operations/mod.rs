//! The [operations](Op) on collections.
//!
//! An operation changes private copies of its keys. It checks for each [`Failure`] before its first
//! change. It may stop at any point for another reason, because its whole group is then discarded.
//!
//! An operation that finds nothing to do is no write. So it creates no key, and fails no `WATCH`.

mod lists;
mod members;
mod output;
mod ranges;
mod sets;
mod streams;

pub(crate) use output::Output;

use crate::Collection;
use wire::WireError;
use wire::cache::steps::collections::{Call, Kind, Op, OperandReader};
use wire::cache::steps::results::{Failure, Value};

/// The keys of an operation, by their position. A key may have several positions.
pub(crate) trait Keys {
    /// The number of positions.
    fn count(&self) -> usize;

    /// A key as its client wrote it, given the length of its database's prefix.
    fn original(&self, at: usize, prefix_bytes: usize) -> &[u8];

    /// True if the key existed before the operation.
    fn exists(&self, at: usize) -> bool;

    /// The type of a key's collection, or `None` if it has a string or nothing.
    fn kind(&self, at: usize) -> Option<Kind>;

    /// Returns a key's collection, which is empty if the key is absent. It fails unless that has
    /// this type.
    fn open(&mut self, at: usize, kind: Kind) -> Result<&mut Collection, Stop>;

    /// Records that a key's collection has changed.
    fn on_changed(&mut self, at: usize);

    /// Replaces whatever a key has, and removes its TTL.
    fn replace(&mut self, at: usize, collection: Collection);
}

/// The reason why an operation has no result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stop {
    /// It has had no effect.
    Failed(Failure),
    /// It exceeds its group's budget.
    Exceeded,
    /// Its operands or the number of its keys are invalid.
    Malformed,
}

/// An operation that is running.
struct Run<'r, 'a> {
    kind: Kind,
    keys: &'r mut dyn Keys,
    operands: OperandReader<'r>,
    out: &'r mut Output<'a>,
}

type Ran = Result<(), Stop>;

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

impl From<WireError> for Stop {
    fn from(_: WireError) -> Stop {
        Stop::Malformed
    }
}

/// Runs an operation, and appends its result.
pub(crate) fn run(call: Call<'_>, keys: &mut dyn Keys, out: &mut Output<'_>) -> Ran {
    use Kind::{Hash, List, Set, SortedSet, Stream};
    let Call { op, kind, .. } = call;
    let has_two_keys = keys.count() == 2;
    let run = Run { kind, keys, operands: call.operand_reader(), out };

    match (op, kind) {
        (Op::Count, _) => count(run),
        (Op::IsReady, _) => is_ready(run),

        (Op::Look, Hash | Set | SortedSet) => members::look(run),
        (Op::All, Hash | Set) => members::all(run),
        (Op::Sample, Hash | Set | SortedSet) => members::sample(run),
        (Op::Scan, Hash | Set | SortedSet) => members::scan(run),
        (Op::Insert, Hash | Set) => members::insert(run),
        (Op::Remove, Hash | Set | SortedSet) => members::remove(run),
        (Op::Add, Hash) => members::add(run),
        (Op::AddFloat, Hash) => members::add_float(run),
        (Op::PopRandom, Set) => members::pop_random(run),

        (Op::MoveMember, Set) if has_two_keys => sets::move_member(run),
        (Op::Combine, Set | SortedSet) => sets::combine(run),
        (Op::CombineInto, Set | SortedSet) if run.keys.count() > 1 => sets::combine_into(run),
        (Op::CountCommon, Set | SortedSet) => sets::count_common(run),
        (Op::Score, SortedSet) => sets::score(run),
        (Op::AddScore, SortedSet) => sets::add_score(run),
        (Op::Rank, SortedSet) => sets::rank(run),

        (Op::Range, List | SortedSet) => ranges::range(run),
        (Op::RangeInto, SortedSet) if has_two_keys => ranges::range_into(run),
        (Op::CountRange, SortedSet) => ranges::count(run),
        (Op::RemoveRange, SortedSet) => ranges::remove(run),
        (Op::Trim, List) => ranges::trim(run),
        (Op::Pop, List | SortedSet) => ranges::pop(run),

        (Op::Push, List) => lists::push(run),
        (Op::Index, List) => lists::index(run),
        (Op::Replace, List) => lists::replace(run),
        (Op::InsertBeside, List) => lists::insert_beside(run),
        (Op::RemoveEqual, List) => lists::remove_equal(run),
        (Op::Positions, List) => lists::positions(run),
        (Op::MoveEnd, List) if has_two_keys => lists::move_end(run),

        (Op::Append, Stream) => streams::append(run),
        (Op::Entries, Stream) => streams::entries(run),
        (Op::EntriesAfter, Stream) => streams::entries_after(run),
        (Op::RemoveEntries, Stream) => streams::remove(run),
        (Op::TrimEntries, Stream) => streams::trim(run),
        _ => Err(Stop::Malformed),
    }
}

impl Run<'_, '_> {
    /// Ends an operation on one key whose result is the number of elements that it has changed.
    fn end_with_changes(self, count: usize) -> Ran {
        if count > 0 {
            self.keys.on_changed(0);
        }
        self.out.count(count)
    }

    /// Ends an operation that stores a collection under its first key.
    fn end_by_storing(self, collection: Collection) -> Ran {
        self.out.count(collection.len())?;
        self.keys.replace(0, collection);
        Ok(())
    }
}

fn count(run: Run<'_, '_>) -> Ran {
    run.out.count(run.keys.open(0, run.kind)?.len())
}

/// A key of another type leaves a blocked command waiting, as in Redis.
fn is_ready(mut run: Run<'_, '_>) -> Ran {
    let is_ready = match run.keys.kind(0) {
        Some(Kind::Stream) if run.kind == Kind::Stream => {
            let after = streams::read_id(&mut run.operands)?;
            !streams::ranks_after(run.keys.open(0, run.kind)?, after).is_empty()
        }
        kind => kind == Some(run.kind),
    };
    run.out.value(if is_ready { Value::Number(1) } else { Value::Nil })
}
