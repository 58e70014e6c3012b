//! The operations that only lists have.

use super::ranges::at_end;
use super::{Output, Ran, Run, Stop};
use crate::Collection;
use crate::collection::Element;
use alloc::vec::Vec;
use wire::cache::steps::collections::End;
use wire::cache::steps::results::{Failure, Value};

/// A search for the elements of a list that equal one.
struct Search<'a> {
    wanted: &'a [u8],
    from: End,
    /// The limits on the number of matches, and of elements that are compared.
    matches_max: usize,
    compared_max: usize,
}

impl Search<'_> {
    /// Returns the indices of the matches, in the order in which they were found.
    fn run(&self, list: &Collection, out: &mut Output<'_>) -> Result<Vec<usize>, Stop> {
        let ranks = at_end(0..list.len(), self.from, self.compared_max);
        let mut found = Vec::new();
        for (nth, element) in list.elements(ranks, self.from).enumerate() {
            if found.len() == self.matches_max {
                break;
            }

            let is_as_long = element.name.len() == self.wanted.len();
            out.on_visit(if is_as_long { self.wanted.len() } else { 0 })?;
            if element.name == self.wanted {
                found.push(if self.from == End::First { nth } else { list.len() - 1 - nth });
            }
        }
        Ok(found)
    }
}

pub(super) fn push(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let end = operands.choice()?;
    let creates = operands.flag()?;
    let list = keys.open(0, kind)?;
    if list.is_empty() && !creates {
        return out.count(0);
    }

    while !operands.is_empty() {
        let element = operands.bytes()?;
        out.on_edits(kind, 1, element.len())?;
        push_one(list, end, element);
    }

    out.count(list.len())?;
    keys.on_changed(0);
    Ok(())
}

pub(super) fn index(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let list = keys.open(0, kind)?;
    out.on_search(&[])?;
    match rank_of(list, operands.number()?) {
        Some(rank) => out.bytes(list.at(rank).name),
        None => out.value(Value::Nil),
    }
}

pub(super) fn replace(mut run: Run<'_, '_>) -> Ran {
    let index = run.operands.number()?;
    let element = run.operands.bytes()?;
    let list = run.keys.open(0, run.kind)?;
    if list.is_empty() {
        return Err(Failure::Absent.into());
    }

    let rank = rank_of(list, index).ok_or(Failure::OutOfRange)?;
    run.out.on_edits(run.kind, 1, element.len())?;
    list.splice(rank..rank + 1, Some(Element::named(element)));
    run.end_with_changes(1)
}

pub(super) fn insert_beside(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let side: End = operands.choice()?;
    let wanted = operands.bytes()?;
    let element = operands.bytes()?;
    let list = keys.open(0, kind)?;

    let search = Search { wanted, from: End::First, matches_max: 1, compared_max: usize::MAX };
    let Some(pivot) = search.run(list, out)?.pop() else {
        return out.value(Value::Number(if list.is_empty() { 0 } else { -1 }));
    };

    let rank = pivot + usize::from(side == End::Last);
    out.on_edits(kind, 1, element.len())?;
    list.splice(rank..rank, Some(Element::named(element)));

    out.count(list.len())?;
    keys.on_changed(0);
    Ok(())
}

pub(super) fn remove_equal(mut run: Run<'_, '_>) -> Ran {
    let from = run.operands.choice()?;
    let matches_max = run.operands.count()?;
    let wanted = run.operands.bytes()?;
    let list = run.keys.open(0, run.kind)?;

    let mut found =
        Search { wanted, from, matches_max, compared_max: usize::MAX }.run(list, run.out)?;
    found.sort_unstable();
    for adjacent in found.chunk_by(|one, next| one + 1 == *next).rev() {
        run.out.remove(list, adjacent[0]..adjacent[0] + adjacent.len())?;
    }
    run.end_with_changes(found.len())
}

pub(super) fn positions(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let from = operands.choice()?;
    let skipped = operands.count()?;
    let wants_array = operands.flag()?;
    let matches_max = operands.count()?.saturating_add(skipped);
    let compared_max = operands.count()?;
    let wanted = operands.bytes()?;

    let all = Search { wanted, from, matches_max, compared_max }.run(keys.open(0, kind)?, out)?;
    match all.get(skipped..).unwrap_or_default() {
        found if wants_array => {
            out.list(found.len(), |out| found.iter().try_for_each(|index| out.count(*index)))
        }
        [first, ..] => out.count(*first),
        [] => out.value(Value::Nil),
    }
}

pub(super) fn move_end(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let from = operands.choice()?;
    let to = operands.choice()?;
    if !keys.exists(0) {
        return out.value(Value::Nil);
    }

    keys.open(1, kind)?;
    let source = keys.open(0, kind)?;
    let ranks = at_end(0..source.len(), from, 1);
    let element = source.at(ranks.start).name.to_vec();
    out.on_edits(kind, 2, element.len())?;

    source.remove(ranks);
    push_one(keys.open(1, kind)?, to, &element);
    keys.on_changed(0);
    keys.on_changed(1);
    out.bytes(&element)
}

fn push_one(list: &mut Collection, end: End, element: &[u8]) {
    list.splice(at_end(0..list.len(), end, 0), Some(Element::named(element)));
}

/// The rank of the element with an index, which counts from the end if it is negative.
fn rank_of(list: &Collection, index: i64) -> Option<usize> {
    let from_start = if index < 0 { index + list.len() as i64 } else { index };
    usize::try_from(from_start).ok().filter(|rank| *rank < list.len())
}
