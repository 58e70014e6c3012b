//! The operations on the fields of hashes, and on single members of sets and sorted sets.

use super::output::sequence_of;
use super::{Output, Ran, Run, Stop};
use crate::Pattern;
use crate::collection::{Element, score_of};
use crate::float::{self, Number};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use wire::cache::ops::parse_integer;
use wire::cache::steps::collections::{Detail, Kind, Part};
use wire::cache::steps::results::{ArrayForm, Failure, Value};

/// The number of elements, and their size in bytes, after which a page of a scan ends.
const PAGE_COUNT_MAX: usize = 10_000;
const PAGE_BYTES_MAX: usize = 256 << 10;
/// The number of a pattern's steps that take one unit of effort.
const PATTERN_STEPS_PER_UNIT: usize = 4;
/// The effort to format a score.
const SCORE_TEXT_EFFORT: usize = 24;

/// Random numbers that depend only on a seed: SplitMix64. Replicas must draw the same ones.
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((u128::from(mixed ^ mixed >> 31) * bound as u128) >> u64::BITS) as usize
    }

    /// Draws `count` distinct numbers below `bound`, by Floyd's algorithm.
    fn distinct(&mut self, count: usize, bound: usize) -> BTreeSet<usize> {
        let mut drawn = BTreeSet::new();
        for highest in bound - count..bound {
            let is_new = drawn.insert(self.below(highest + 1));
            if !is_new {
                drawn.insert(highest);
            }
        }
        drawn
    }
}

pub(super) fn look(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let detail = operands.choice()?;
    let wants_array = operands.flag()?;
    let collection = keys.open(0, kind)?;

    let array = wants_array.then(|| out.begin(ArrayForm::List)).transpose()?;
    let mut count = 0;
    while count == 0 || (wants_array && !operands.is_empty()) {
        let name = operands.bytes()?;
        out.on_search(name)?;
        match (detail, collection.get(name)) {
            (Detail::Value, None) => out.value(Value::Nil)?,
            (Detail::Value, Some(found)) => out.element(kind, Part::Value, found).map(drop)?,
            (Detail::Presence, found) => out.count(found.is_some().into())?,
            (Detail::Length, found) => out.count(found.map_or(0, |it| it.value.len()))?,
        }
        count += 1;
    }

    if let Some(array) = array {
        out.end(array, count);
    }
    Ok(())
}

pub(super) fn all(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let part = operands.choice()?;
    let form = match (kind, part) {
        (_, Part::Both) => ArrayForm::Map,
        (Kind::Set, _) => ArrayForm::Set,
        _ => ArrayForm::List,
    };
    out.elements(form, kind, part, keys.open(0, kind)?.all())
}

pub(super) fn sample(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let mut dice = Dice(operands.unsigned()?);
    let part = operands.choice()?;
    let wants_array = operands.flag()?;
    let signed_count = operands.number()?;
    let collection = keys.open(0, kind)?;
    let len = collection.len();

    let count = usize::try_from(signed_count.unsigned_abs()).unwrap_or(usize::MAX);
    match len {
        0 if !wants_array => return out.value(Value::Nil),
        _ if !wants_array => return out.bytes(collection.at(dice.below(len)).name),
        _ if len == 0 || (signed_count > 0 && count >= len) => {
            return out.elements(sequence_of(part), kind, part, collection.all());
        }
        _ => (0..count).try_for_each(|_| out.on_search(&[]))?,
    }

    let ranks = match signed_count {
        ..0 => Vec::from_iter((0..count).map(|_| dice.below(len))),
        _ => Vec::from_iter(dice.distinct(count, len)),
    };
    out.elements(sequence_of(part), kind, part, ranks.into_iter().map(|it| collection.at(it)))
}

pub(super) fn scan(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let cursor = operands.unsigned()?;
    let wanted = operands.count()?.clamp(1, PAGE_COUNT_MAX);
    let part = operands.choice()?;
    let source = operands.bytes()?;
    let pattern = Pattern::new(source).ok_or(Stop::Malformed)?;
    out.spend(source.len())?;

    // A page cannot end between elements with the same cursor.
    let mut page = Vec::new();
    let mut page_bytes = 0;
    let mut last_cursor = 0;
    let mut next_cursor = 0;
    for (visited, (cursor, element)) in keys.open(0, kind)?.scan(cursor).enumerate() {
        let is_full = visited >= wanted || page_bytes + element.content_bytes() > PAGE_BYTES_MAX;
        if is_full && visited > 0 && cursor != last_cursor {
            next_cursor = cursor;
            break;
        }
        last_cursor = cursor;

        let steps_max = out.budget.effort.saturating_mul(PATTERN_STEPS_PER_UNIT);
        let (is_match, steps) = pattern.matches_within(element.name, steps_max);
        out.spend(steps / PATTERN_STEPS_PER_UNIT + 1)?;
        page_bytes += element.content_bytes();
        if is_match {
            page.push(element);
        }
    }

    out.list(2, |out| {
        out.bytes(next_cursor.to_string().as_bytes())?;
        if kind != Kind::SortedSet || part != Part::Both {
            return out.elements(ArrayForm::List, kind, part, page);
        }
        out.list(2 * page.len(), |out| page.iter().try_for_each(|it| write_scanned(*it, out)))
    })
}

/// Appends a member and its score, which a scan returns as text in both versions of the protocol.
fn write_scanned(member: Element<'_>, out: &mut Output<'_>) -> Ran {
    let score = score_of(member);
    let is_plain = score == 0.0 || (1e-6..1e19).contains(&score.abs());
    let text = if is_plain { score.to_string() } else { format!("{score:e}") };

    out.spend(SCORE_TEXT_EFFORT)?;
    out.bytes(member.name)?;
    out.bytes(text.as_bytes())
}

pub(super) fn insert(mut run: Run<'_, '_>) -> Ran {
    let replaces = !run.operands.flag()? && run.kind == Kind::Hash;
    let collection = run.keys.open(0, run.kind)?;

    let mut added = 0;
    let mut has_replaced = false;
    while !run.operands.is_empty() {
        let name = run.operands.bytes()?;
        let value = if run.kind == Kind::Hash { run.operands.bytes()? } else { &[] };
        run.out.on_edits(run.kind, 1, name.len() + value.len())?;
        added += usize::from(collection.insert(name, value, replaces));
        has_replaced = replaces;
    }

    if has_replaced {
        run.keys.on_changed(0);
    }
    run.end_with_changes(added)
}

pub(super) fn remove(mut run: Run<'_, '_>) -> Ran {
    let collection = run.keys.open(0, run.kind)?;
    let mut removed = 0;
    while !run.operands.is_empty() {
        let name = run.operands.bytes()?;
        run.out.on_edits(run.kind, 1, name.len())?;
        if let Some((rank, _)) = collection.find(name) {
            collection.remove(rank..rank + 1);
            removed += 1;
        }
    }
    run.end_with_changes(removed)
}

pub(super) fn add(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let field = operands.bytes()?;
    let by = operands.number()?;
    let hash = keys.open(0, kind)?;
    out.on_edits(kind, 1, field.len())?;

    let before = hash.get(field).map_or(Some(0), |it| parse_integer(it.value));
    let sum = before.ok_or(Failure::FieldNotInteger)?.checked_add(by).ok_or(Failure::Overflow)?;

    hash.insert(field, sum.to_string().as_bytes(), true);
    keys.on_changed(0);
    out.value(Value::Number(sum))
}

pub(super) fn add_float(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let field = operands.bytes()?;
    let by = Number::parse(operands.bytes()?)?;
    let hash = keys.open(0, kind)?;
    out.on_edits(kind, 1, field.len() + float::TEXT_BYTES_MAX)?;

    let before = Number::parse(hash.get(field).map_or(b"0", |it| it.value));
    let sum = before.map_err(|_| Failure::FieldNotFloat)?.add(by)?;

    hash.insert(field, sum.as_bytes(), true);
    keys.on_changed(0);
    out.bytes(sum.as_bytes())
}

pub(super) fn pop_random(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let mut dice = Dice(operands.unsigned()?);
    let wants_array = operands.flag()?;
    let wanted = operands.count()?;
    let set = keys.open(0, kind)?;
    let count = if wants_array { wanted.min(set.len()) } else { set.len().min(1) };

    if wants_array && count == set.len() {
        out.elements(ArrayForm::Set, kind, Part::Name, set.all())?;
        out.remove(set, 0..count)?;
    } else {
        out.on_edits(kind, count, 0)?;
        let ranks = dice.distinct(count, set.len());
        let mut members = ranks.iter().map(|rank| set.at(*rank));
        match wants_array {
            true => out.elements(ArrayForm::Set, kind, Part::Name, members)?,
            false => out.value(members.next().map_or(Value::Nil, |it| Value::Bytes(it.name)))?,
        }
        ranks.into_iter().rev().for_each(|rank| set.remove(rank..rank + 1));
    }

    if count > 0 {
        keys.on_changed(0);
    }
    Ok(())
}
