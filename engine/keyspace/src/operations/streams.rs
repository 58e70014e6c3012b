//! The operations on streams.
//!
//! An entry's value is its fields and values, each after its length.

use super::ranges::at_end;
use super::{Output, Ran, Run, Stop};
use crate::Collection;
use crate::collection::{Element, Id, put_length, read_length};
use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;
use wire::bytes::{Reader, array_at};
use wire::cache::steps::collections::{End, NewId, OperandReader, Threshold};
use wire::cache::steps::results::{ArrayForm, Failure, Value};

/// The effort to format an id.
const ID_EFFORT: usize = 16;

/// The entries that a stream keeps.
struct Trim {
    threshold: Threshold,
    id: Id,
    removed_max: usize,
}

impl Trim {
    fn read(operands: &mut OperandReader<'_>) -> Result<Trim, Stop> {
        let threshold = operands.choice()?;
        Ok(Trim { threshold, id: read_id(operands)?, removed_max: operands.count()? })
    }

    /// Returns the number of entries that it has removed.
    fn apply(&self, stream: &mut Collection, out: &mut Output<'_>) -> Result<usize, Stop> {
        let excess = match self.threshold {
            Threshold::None => 0,
            Threshold::Length => (stream.len() as u64).saturating_sub(self.id.ms) as usize,
            Threshold::Id => count_before(stream, self.id),
        };

        let count = excess.min(self.removed_max);
        out.remove(stream, 0..count)?;
        Ok(count)
    }
}

pub(super) fn append(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let creates = operands.flag()?;
    let how = operands.choice()?;
    let given = read_id(&mut operands)?;
    let trim = Trim::read(&mut operands)?;

    let mut value = Vec::new();
    while !operands.is_empty() {
        let word = operands.bytes()?;
        put_length(&mut value, word.len());
        value.extend_from_slice(word);
    }
    out.on_edits(kind, 1, value.len())?;

    if !creates && !keys.exists(0) {
        return out.value(Value::Nil);
    }
    let stream = keys.open(0, kind)?;
    let id = new_id(how, given, stream.last_id())?;

    let entry = Element { order: id.ms, name: &id.sequence.to_be_bytes(), value: &value };
    stream.splice(stream.len()..stream.len(), Some(entry));
    stream.set_last_id(id);
    trim.apply(stream, out)?;

    keys.on_changed(0);
    write_id(id, out)
}

pub(super) fn entries(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let lowest = read_id(&mut operands)?;
    let highest = read_id(&mut operands)?;
    let from = operands.choice()?;
    let limit = operands.count()?;
    let exists = keys.exists(0);
    let stream = keys.open(0, kind)?;
    out.on_search(&[])?;
    if limit == 0 && exists {
        return out.missing_array();
    }

    let start = count_before(stream, lowest);
    let end = ranks_after(stream, highest).start.max(start);
    write_entries(stream, at_end(start..end, from, limit), from, out)
}

pub(super) fn entries_after(Run { kind, keys, mut operands, out }: Run<'_, '_>) -> Ran {
    let limit = operands.count()?;
    let prefix_bytes = operands.count()?;

    let mut ids = Vec::new();
    let mut found = Vec::new();
    for at in 0..keys.count() {
        let stream = keys.open(at, kind)?;
        let wants_new = operands.flag()?;
        let given = read_id(&mut operands)?;
        out.on_search(&[])?;

        let after = if wants_new { stream.last_id() } else { given };
        let ranks = at_end(ranks_after(stream, after), End::First, limit);
        ids.push(after);
        if !ranks.is_empty() {
            found.push((at, ranks));
        }
    }

    if found.is_empty() {
        let array = out.begin(ArrayForm::Missing)?;
        ids.iter().try_for_each(|id| write_id(*id, out))?;
        out.end(array, ids.len());
        return Ok(());
    }

    let array = out.begin(ArrayForm::Streams)?;
    for (at, ranks) in &found {
        out.bytes(keys.original(*at, prefix_bytes))?;
        write_entries(keys.open(*at, kind)?, ranks.clone(), End::First, out)?;
    }
    out.end(array, 2 * found.len());
    Ok(())
}

pub(super) fn remove(mut run: Run<'_, '_>) -> Ran {
    let stream = run.keys.open(0, run.kind)?;
    let mut removed = 0;
    while !run.operands.is_empty() {
        let id = read_id(&mut run.operands)?;
        run.out.on_search(&[])?;

        let ranks = count_before(stream, id)..ranks_after(stream, id).start;
        removed += ranks.len();
        run.out.remove(stream, ranks)?;
    }
    run.end_with_changes(removed)
}

pub(super) fn trim(mut run: Run<'_, '_>) -> Ran {
    let trim = Trim::read(&mut run.operands)?;
    let removed = trim.apply(run.keys.open(0, run.kind)?, run.out)?;
    run.end_with_changes(removed)
}

pub(super) fn read_id(operands: &mut OperandReader<'_>) -> Result<Id, Stop> {
    Ok(Id { ms: operands.unsigned()?, sequence: operands.unsigned()? })
}

/// The ranks of the entries whose ids are above `id`.
pub(super) fn ranks_after(stream: &Collection, id: Id) -> Range<usize> {
    successor(id).map_or(stream.len(), |next| count_before(stream, next))..stream.len()
}

fn count_before(stream: &Collection, id: Id) -> usize {
    stream.count_before(id.ms, &id.sequence.to_be_bytes())
}

fn successor(Id { ms, sequence }: Id) -> Option<Id> {
    match sequence.checked_add(1) {
        Some(sequence) => Some(Id { ms, sequence }),
        None => Some(Id { ms: ms.checked_add(1)?, sequence: 0 }),
    }
}

fn new_id(how: NewId, given: Id, last: Id) -> Result<Id, Failure> {
    let lowest = successor(last).ok_or(Failure::IdsExhausted)?;
    let in_time = Id { sequence: 0, ..given }.max(lowest);
    match how {
        NewId::Automatic => Ok(in_time),
        NewId::InTime if in_time.ms == given.ms => Ok(in_time),
        NewId::Exact if given >= lowest => Ok(given),
        NewId::InTime | NewId::Exact => Err(Failure::IdTooSmall),
    }
}

fn write_id(Id { ms, sequence }: Id, out: &mut Output<'_>) -> Ran {
    out.spend(ID_EFFORT)?;
    out.bytes(format!("{ms}-{sequence}").as_bytes())
}

fn write_entries(stream: &Collection, ranks: Range<usize>, from: End, out: &mut Output<'_>) -> Ran {
    out.list(ranks.len(), |out| {
        stream
            .elements(ranks, from)
            .try_for_each(|entry| out.list(2, |out| write_entry(entry, out)))
    })
}

/// Appends an entry's id, and an array of its fields and values.
fn write_entry(entry: Element<'_>, out: &mut Output<'_>) -> Ran {
    write_id(Id { ms: entry.order, sequence: u64::from_be_bytes(array_at(entry.name, 0)) }, out)?;

    let array = out.begin(ArrayForm::List)?;
    let mut count = 0;
    let mut from = Reader::new(entry.value);
    while let Ok(word) = read_length(&mut from).and_then(|length| from.take(length)) {
        out.bytes(word)?;
        count += 1;
    }
    out.end(array, count);
    Ok(())
}
