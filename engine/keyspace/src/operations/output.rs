//! The result of an operation, and the count of its effort.
//!
//! *Effort* is a measure of time that is the same on all replicas. A unit is about 5 to 10 ns.

use super::{Ran, Stop};
use crate::collection::{Element, score_of};
use crate::{Budget, Collection};
use alloc::vec::Vec;
use wire::cache::steps::collections::{Kind, Part};
use wire::cache::steps::results::{Array, ArrayForm, Value};

/// The effort to pass over an element, to find one, and to add or remove one in a tree.
const VISIT: usize = 4;
const SEARCH: usize = 40;
const EDIT: usize = 40;
/// The number of bytes that are copied or compared with one unit of effort.
const BYTES_PER_UNIT: usize = 16;

/// The destination of an operation's result.
pub(crate) struct Output<'a> {
    /// The buffer, or `None` if the result is not wanted.
    pub results: Option<&'a mut Vec<u8>>,
    pub budget: &'a mut Budget,
}

/// The offset of an array whose items are being appended.
#[must_use]
pub(super) struct OpenArray(usize);

impl Output<'_> {
    #[inline]
    pub(super) fn spend(&mut self, effort: usize) -> Ran {
        self.budget.effort = self.budget.effort.checked_sub(effort).ok_or(Stop::Exceeded)?;
        Ok(())
    }

    /// Counts the effort to pass over an element, and to compare or copy `bytes` of it.
    #[inline]
    pub(super) fn on_visit(&mut self, bytes: usize) -> Ran {
        self.spend(VISIT + bytes / BYTES_PER_UNIT)
    }

    /// Counts the effort to find an element by its name, or by its rank if that is empty.
    #[inline]
    pub(super) fn on_search(&mut self, name: &[u8]) -> Ran {
        self.spend(SEARCH + name.len() / BYTES_PER_UNIT)
    }

    /// Counts the effort to add or remove `count` elements of a collection, which have `bytes`.
    #[inline]
    pub(super) fn on_edits(&mut self, kind: Kind, count: usize, bytes: usize) -> Ran {
        let each = match kind {
            Kind::List | Kind::Stream => EDIT,
            Kind::Hash | Kind::Set => SEARCH + EDIT,
            Kind::SortedSet => 2 * (SEARCH + EDIT),
        };
        self.spend(count.saturating_mul(each).saturating_add(bytes / BYTES_PER_UNIT))
    }

    /// Removes the elements with these ranks, and counts the effort.
    pub(super) fn remove(&mut self, from: &mut Collection, ranks: core::ops::Range<usize>) -> Ran {
        if !ranks.is_empty() {
            self.on_edits(from.kind(), from.count_edits_to_remove(&ranks), 0)?;
            from.remove(ranks);
        }
        Ok(())
    }

    #[inline]
    pub(super) fn value(&mut self, value: Value<'_>) -> Ran {
        let Some(results) = &mut self.results else { return Ok(()) };
        value.write(results);
        if results.len() > self.budget.results_bytes { Err(Stop::Exceeded) } else { Ok(()) }
    }

    #[inline]
    pub(super) fn count(&mut self, count: usize) -> Ran {
        self.value(Value::Number(count as i64))
    }

    #[inline]
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> Ran {
        self.on_visit(bytes.len())?;
        self.value(Value::Bytes(bytes))
    }

    /// The size of the results so far, in bytes.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.results.as_ref().map_or(0, |it| it.len())
    }

    /// Begins an array, which [`Output::end`] completes.
    #[inline]
    pub(super) fn begin(&mut self, form: ArrayForm) -> Result<OpenArray, Stop> {
        let start = self.len();
        self.value(Value::Array(Array { form, count: 0, encoded: &[] }))?;
        Ok(OpenArray(start))
    }

    #[inline]
    pub(super) fn end(&mut self, OpenArray(start): OpenArray, count: usize) {
        if let Some(results) = &mut self.results {
            Array::complete(&mut results[start..], count);
        }
    }

    /// Appends an array of `count` items, which `write` appends.
    #[inline]
    pub(super) fn list(&mut self, count: usize, write: impl FnOnce(&mut Self) -> Ran) -> Ran {
        let array = self.begin(ArrayForm::List)?;
        write(self)?;
        self.end(array, count);
        Ok(())
    }

    pub(super) fn missing_array(&mut self) -> Ran {
        self.value(Value::Array(Array { form: ArrayForm::Missing, count: 0, encoded: &[] }))
    }

    /// Appends a part of an element, and returns the number of its items.
    #[inline]
    pub(super) fn element(
        &mut self,
        kind: Kind,
        part: Part,
        it: Element<'_>,
    ) -> Result<usize, Stop> {
        if part != Part::Value {
            self.bytes(it.name)?;
        }
        if part != Part::Name && kind == Kind::SortedSet {
            self.on_visit(0)?;
            self.value(Value::Score(score_of(it)))?;
        } else if part != Part::Name {
            self.bytes(it.value)?;
        }
        Ok(if part == Part::Both { 2 } else { 1 })
    }

    /// Appends an array with a part of each element.
    pub(super) fn elements<'e>(
        &mut self,
        form: ArrayForm,
        kind: Kind,
        part: Part,
        elements: impl IntoIterator<Item = Element<'e>>,
    ) -> Ran {
        let array = self.begin(form)?;
        let mut count = 0;
        for element in elements {
            count += self.element(kind, part, element)?;
        }
        self.end(array, count);
        Ok(())
    }
}

/// The form of a sequence of elements, of which this part is returned.
pub(super) fn sequence_of(part: Part) -> ArrayForm {
    if part == Part::Both { ArrayForm::Pairs } else { ArrayForm::List }
}
