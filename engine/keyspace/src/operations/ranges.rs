//! The operations on ranges and ends, which lists and sorted sets share.

use super::output::sequence_of;
use super::{Output, Ran, Run, Stop};
use crate::Collection;
use crate::collection::{order_of, score_of};
use core::ops::Range;
use wire::cache::steps::collections::{Bounds, Edge, End, Kind, OperandReader, Part, Popped};
use wire::cache::steps::results::{ArrayForm, Value};

pub(super) fn range(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let collection = keys.open(0, kind)?;
    let (ranks, from) = read_range(collection, &mut operands, out)?;
    let part = operands.choice()?;
    out.elements(sequence_of(part), kind, part, collection.elements(ranks, from))
}

pub(super) fn range_into(mut run: Run<'_, '_>) -> Ran {
    let source = run.keys.open(1, run.kind)?;
    let (ranks, _) = read_range(source, &mut run.operands, run.out)?;

    let mut copy = Collection::new(run.kind);
    for member in source.elements(ranks, End::First) {
        run.out.on_edits(run.kind, 1, member.name.len())?;
        copy.set_score(member.name, None, score_of(member));
    }
    run.end_by_storing(copy)
}

pub(super) fn count(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let (ranks, _) = read_range(keys.open(0, kind)?, &mut operands, out)?;
    out.count(ranks.len())
}

pub(super) fn remove(mut run: Run<'_, '_>) -> Ran {
    let collection = run.keys.open(0, run.kind)?;
    let (ranks, _) = read_range(collection, &mut run.operands, run.out)?;
    run.out.remove(collection, ranks.clone())?;
    run.end_with_changes(ranks.len())
}

pub(super) fn trim(mut run: Run<'_, '_>) -> Ran {
    let list = run.keys.open(0, run.kind)?;
    let (kept, _) = read_range(list, &mut run.operands, run.out)?;
    let len = list.len();

    run.out.remove(list, kept.end..len)?;
    run.out.remove(list, 0..kept.start)?;
    run.end_with_changes(len - kept.len())
}

pub(super) fn pop(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let from = operands.choice()?;
    let wanted = operands.count()?;
    let popped = operands.choice()?;
    let prefix_bytes = operands.count()?;

    let Some(at) = (0..keys.count()).find(|at| keys.exists(*at)) else {
        return match (kind, popped) {
            (Kind::List, Popped::One) => out.value(Value::Nil),
            (Kind::SortedSet, Popped::One | Popped::Many) => out.list(0, |_| Ok(())),
            _ => out.missing_array(),
        };
    };
    let len = keys.open(at, kind)?.len();
    let is_one = matches!(popped, Popped::One | Popped::OneWithKey);
    let ranks = at_end(0..len, from, if is_one { 1 } else { wanted });

    // Every reply but a list's bare element is an array, which may begin with the key.
    let is_bare = popped == Popped::Many || (kind, popped) == (Kind::List, Popped::One);
    let array = (!is_bare).then(|| out.begin(ArrayForm::List)).transpose()?;
    let has_key = matches!(popped, Popped::OneWithKey | Popped::ManyWithKey);
    if has_key {
        out.bytes(keys.original(at, prefix_bytes))?;
    }

    let collection = keys.open(at, kind)?;
    let items = write_popped(collection, ranks.clone(), from, popped, out)?;
    if let Some(array) = array {
        out.end(array, usize::from(has_key) + items);
    }

    out.remove(collection, ranks.clone())?;
    if !ranks.is_empty() {
        keys.on_changed(at);
    }
    Ok(())
}

/// Appends the elements that a pop removes, and returns the number of items.
fn write_popped(
    collection: &Collection,
    ranks: Range<usize>,
    from: End,
    popped: Popped,
    out: &mut Output<'_>,
) -> Result<usize, Stop> {
    let kind = collection.kind();
    let part = if kind == Kind::List { Part::Name } else { Part::Both };
    let count = ranks.len();
    let mut elements = collection.elements(ranks, from);

    match popped {
        Popped::One | Popped::OneWithKey => {
            return out.element(kind, part, elements.next().expect("no key is empty"));
        }
        Popped::ManyWithKey if kind == Kind::SortedSet => out.list(count, |out| {
            elements.try_for_each(|it| out.elements(ArrayForm::List, kind, part, [it]))
        })?,
        Popped::Many | Popped::ManyWithKey => {
            out.elements(sequence_of(part), kind, part, elements)?;
        }
    }
    Ok(1)
}

/// Up to `count` of these ranks, from one end.
pub(super) fn at_end(ranks: Range<usize>, end: End, count: usize) -> Range<usize> {
    let count = count.min(ranks.len());
    match end {
        End::First => ranks.start..ranks.start + count,
        End::Last => ranks.end - count..ranks.end,
    }
}

/// Reads a range. Returns its ranks, and the end from which it is read.
fn read_range(
    collection: &Collection,
    operands: &mut OperandReader<'_>,
    out: &mut Output<'_>,
) -> Result<(Range<usize>, End), Stop> {
    let len = collection.len();
    let bounds = operands.choice()?;
    let (start, end) = match bounds {
        Bounds::Rank => {
            let from_start = |rank: i64| if rank < 0 { rank + len as i64 } else { rank };
            let first = from_start(operands.number()?);
            let after_last = from_start(operands.number()?).saturating_add(1);
            (first.clamp(0, len as i64) as usize, after_last.clamp(0, len as i64) as usize)
        }
        _ if collection.kind() != Kind::SortedSet => return Err(Stop::Malformed),
        _ => {
            let start = read_bound(collection, bounds, operands, out)?;
            (start, read_bound(collection, bounds, operands, out)?)
        }
    };

    let from = operands.choice()?;
    let end = end.max(start);
    let all = if (bounds, from) == (Bounds::Rank, End::Last) {
        len - end..len - start
    } else {
        start..end
    };

    let skipped = at_end(all.clone(), from, operands.count()?);
    let rest = if from == End::First { skipped.end..all.end } else { all.start..skipped.start };
    Ok((at_end(rest, from, operands.count()?), from))
}

/// Reads a bound, and returns the number of a sorted set's members before it.
fn read_bound(
    set: &Collection,
    bounds: Bounds,
    operands: &mut OperandReader<'_>,
    out: &mut Output<'_>,
) -> Result<usize, Stop> {
    let edge = operands.choice()?;
    let (order, name) = match bounds {
        Bounds::Score => (order_of(operands.score()?), &[][..]),
        _ => (set.all().next().map_or(0, |first| first.order), operands.bytes()?),
    };
    out.on_search(name)?;

    let has_several_scores = || !set.is_empty() && set.at(set.len() - 1).order != order;
    Ok(match edge {
        Edge::Start => 0,
        Edge::Before | Edge::After if bounds == Bounds::Member && has_several_scores() => {
            bisect_members(set, name, matches!(edge, Edge::After), out)?
        }
        Edge::Before => set.count_before(order, name),
        Edge::After if bounds == Bounds::Score => set.count_before(order + 1, name),
        Edge::After => set.count_before(order, &[name, &[0]].concat()),
        Edge::Finish => set.len(),
    })
}

/// The number of members that are below `name`, or with `counts_equal` not above it. As in Redis,
/// the result has a meaning only if the members are in the order of their names.
fn bisect_members(
    set: &Collection,
    name: &[u8],
    counts_equal: bool,
    out: &mut Output<'_>,
) -> Result<usize, Stop> {
    let mut low = 0;
    let mut high = set.len();
    while low < high {
        out.on_search(name)?;
        let middle = low + (high - low) / 2;
        let found = set.at(middle).name;
        if found < name || (counts_equal && found == name) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    Ok(low)
}
