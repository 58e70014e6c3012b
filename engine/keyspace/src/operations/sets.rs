//! The scores of sorted sets, and the operations on several sets or sorted sets.

use super::output::sequence_of;
use super::{Keys, Output, Ran, Run, Stop};
use crate::Collection;
use crate::collection::{Element, score_of};
use alloc::vec::Vec;
use wire::cache::steps::collections::{Aggregate, Combination, End, Kind, OperandReader, Part};
use wire::cache::steps::results::{ArrayForm, Failure, Value};

/// The changes of scores that an operation may make.
#[derive(Clone, Copy)]
struct Allowed {
    adding: bool,
    raising: bool,
    lowering: bool,
}

/// A set or sorted set that is combined with others.
struct Source {
    members: Collection,
    weight: f64,
}

impl Allowed {
    fn read(operands: &mut OperandReader<'_>) -> Result<Allowed, Stop> {
        Ok(Allowed {
            adding: operands.flag()?,
            raising: operands.flag()?,
            lowering: operands.flag()?,
        })
    }

    fn permits(self, before: Option<f64>, score: f64) -> bool {
        match before {
            None => self.adding,
            Some(before) if score > before => self.raising,
            Some(before) if score < before => self.lowering,
            Some(_) => self.raising && self.lowering,
        }
    }
}

impl Source {
    /// The weighted score of a member. That of a plain set counts as 1.
    fn score(&self, member: Element<'_>) -> f64 {
        zero_if_nan(self.product(member))
    }

    /// Like [`Source::score`], but NaN for an infinity times 0.
    fn product(&self, member: Element<'_>) -> f64 {
        let is_sorted = self.members.kind() == Kind::SortedSet;
        self.weight * if is_sorted { score_of(member) } else { 1.0 }
    }
}

pub(super) fn score(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let allowed = Allowed::read(&mut operands)?;
    let counts_changes = operands.flag()?;
    let set = keys.open(0, kind)?;

    let mut added = 0;
    let mut changed = 0;
    while !operands.is_empty() {
        let score = operands.score()?;
        let member = operands.bytes()?;
        out.on_edits(kind, 1, member.len())?;

        let before = set.get(member).map(score_of);
        if allowed.permits(before, score) && before != Some(score) {
            set.set_score(member, before, score);
            added += usize::from(before.is_none());
            changed += 1;
        }
    }

    if changed > 0 {
        keys.on_changed(0);
    }
    out.count(if counts_changes { changed } else { added })
}

pub(super) fn add_score(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let allowed = Allowed::read(&mut operands)?;
    let _counts_changes = operands.flag()?;
    let by = operands.score()?;
    let member = operands.bytes()?;
    let set = keys.open(0, kind)?;
    out.on_edits(kind, 1, member.len())?;

    let before = set.get(member).map(score_of);
    let sum = before.unwrap_or(0.0) + by;
    if sum.is_nan() && (allowed.raising || allowed.lowering) {
        return Err(Failure::ScoreNotNumber.into());
    }
    if !allowed.permits(before, sum) {
        return out.value(Value::Nil);
    }

    if before != Some(sum) {
        set.set_score(member, before, sum);
        keys.on_changed(0);
    }
    out.value(Value::Score(sum))
}

pub(super) fn rank(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let from: End = operands.choice()?;
    let wants_score = operands.flag()?;
    let member = operands.bytes()?;
    let set = keys.open(0, kind)?;
    out.on_search(member)?;

    let Some((rank, element)) = set.find(member) else {
        return if wants_score { out.missing_array() } else { out.value(Value::Nil) };
    };
    let rank = if from == End::First { rank } else { set.len() - 1 - rank };
    if !wants_score {
        return out.count(rank);
    }
    out.list(2, |out| {
        out.count(rank)?;
        out.value(Value::Score(score_of(element)))
    })
}

pub(super) fn move_member(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let member = operands.bytes()?;
    out.on_edits(kind, 2, member.len())?;
    if !keys.exists(0) {
        return out.count(0);
    }

    let rank = keys.open(0, kind)?.find(member).map(|(rank, _)| rank);
    let is_in_target = keys.open(1, kind)?.get(member).is_some();
    let Some(rank) = rank else { return out.count(0) };

    let is_same_key = keys.original(0, 0) == keys.original(1, 0);
    if !is_same_key {
        keys.open(0, kind)?.remove(rank..rank + 1);
        keys.on_changed(0);
    }
    if !is_in_target {
        keys.open(1, kind)?.insert(member, &[], false);
        keys.on_changed(1);
    }
    out.count(1)
}

pub(super) fn combine(mut run: Run<'_, '_>) -> Ran {
    let (combined, part) = combined_from(0, &mut run)?;
    let form = if run.kind == Kind::Set { ArrayForm::Set } else { sequence_of(part) };
    run.out.elements(form, run.kind, part, combined.all())
}

pub(super) fn combine_into(mut run: Run<'_, '_>) -> Ran {
    let (combined, _) = combined_from(1, &mut run)?;
    run.end_by_storing(combined)
}

pub(super) fn count_common(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let limit = Some(operands.count()?).filter(|it| *it > 0).unwrap_or(usize::MAX);
    let mut sources = Vec::new();
    for at in 0..keys.count() {
        sources.push(Source { members: open_source(keys, at, kind)?, weight: 1.0 });
    }
    sources.sort_by_key(|it| it.members.len());

    let mut count = 0;
    for member in sources[0].members.all() {
        count += usize::from(common_score(&sources, member, Aggregate::Sum, out)?.is_some());
        if count == limit {
            break;
        }
    }
    out.count(count)
}

/// Combines the keys from position `first` on. Also returns the wanted part of the result.
fn combined_from(first: usize, run: &mut Run<'_, '_>) -> Result<(Collection, Part), Stop> {
    let combination = run.operands.choice()?;
    let aggregate = run.operands.choice()?;
    let part = run.operands.choice()?;

    let mut sources = Vec::new();
    for at in first..run.keys.count() {
        let members = open_source(run.keys, at, run.kind)?;
        sources.push(Source { members, weight: run.operands.score()? });
    }
    // Redis also begins a union with the smallest source, and a sum of floats depends on its order.
    if combination != Combination::Difference {
        sources.sort_by_key(|it| it.members.len());
    }

    // A union visits all sources. The others visit the first, and search the rest.
    let visited = if combination == Combination::Union { &sources[..] } else { &sources[..1] };
    let mut result = Collection::new(run.kind);
    for source in visited {
        for member in source.members.all() {
            let score = match combination {
                Combination::Union => Some(source.score(member)),
                Combination::Intersection => common_score(&sources, member, aggregate, run.out)?,
                Combination::Difference => {
                    let is_elsewhere = is_in_any(&sources[1..], member.name, run.out)?;
                    (!is_elsewhere).then(|| source.score(member))
                }
            };

            if let Some(score) = score {
                run.out.on_edits(run.kind, 1, member.name.len())?;
                add_to(&mut result, member.name, score, aggregate);
            }
        }
    }
    Ok((result, part))
}

/// Returns a copy of a key's members. A plain set may stand in for a sorted one.
fn open_source(keys: &mut dyn Keys, at: usize, kind: Kind) -> Result<Collection, Stop> {
    let kind = if keys.kind(at) == Some(Kind::Set) { Kind::Set } else { kind };
    keys.open(at, kind).cloned()
}

/// The combined score of a member of the first source, if all others have it too.
fn common_score(
    sources: &[Source],
    member: Element<'_>,
    aggregate: Aggregate,
    out: &mut Output<'_>,
) -> Result<Option<f64>, Stop> {
    out.on_visit(0)?;
    let mut score = sources[0].score(member);
    for source in &sources[1..] {
        out.on_search(member.name)?;
        let Some(found) = source.members.get(member.name) else { return Ok(None) };
        score = aggregated(aggregate, score, source.product(found));
    }
    Ok(Some(score))
}

fn is_in_any(sources: &[Source], name: &[u8], out: &mut Output<'_>) -> Result<bool, Stop> {
    for source in sources {
        out.on_search(name)?;
        if source.members.get(name).is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn add_to(result: &mut Collection, name: &[u8], score: f64, aggregate: Aggregate) {
    if result.kind() == Kind::Set {
        result.insert(name, &[], false);
        return;
    }

    let before = result.get(name).map(score_of);
    result.set_score(name, before, before.map_or(score, |it| aggregated(aggregate, it, score)));
}

fn aggregated(aggregate: Aggregate, one: f64, other: f64) -> f64 {
    match aggregate {
        Aggregate::Sum => zero_if_nan(one + other),
        Aggregate::Min => one.min(other),
        Aggregate::Max => one.max(other),
    }
}

/// Redis takes 0 for the sum of opposite infinities, and for an infinity with the weight 0.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
