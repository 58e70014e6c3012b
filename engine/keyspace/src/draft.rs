//! The state of one key while a group runs, and the effect of each action on it.

use crate::float::{self, Number};
use crate::{Collection, MILLISECOND};
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::cmp::Ordering;
use wire::cache::ops::{Ttl, TtlWhen, When, parse_integer};
use wire::cache::steps::NEVER;
use wire::cache::steps::results::{Description, Failure, Value};
use wire::limits::VALUE_BYTES_MAX;

/// The deadline of a key that is absent.
const ABSENT: u64 = 0;

/// The state in which a group leaves a key. Its value is the first `kept` bytes of the stored one,
/// followed by `tail`, so an append copies only what it adds.
#[derive(Clone, Debug)]
pub struct Draft<'a, H> {
    /// The cache key.
    pub name: &'a [u8],
    /// The result of its lookup.
    pub handle: H,
    /// The time at which the entry expires, if it exists.
    pub deadline: u64,
    /// The length of the stored value, or 0 once that was replaced.
    pub kept: usize,
    /// The rest of the value.
    pub tail: Cow<'a, [u8]>,
    /// The key's collection, if it has one. If that has changed, then `kept` is 0, and `tail` is
    /// the key's header.
    pub collection: Option<Box<Collection>>,
    /// True if a step has written or removed the entry.
    pub is_changed: bool,
    /// True if a step has deleted the key, even if it was absent. That cancels a fill.
    pub is_deleted: bool,
}

/// A draft, as one step sees it.
pub(crate) struct Editor<'d, 'a, H> {
    pub draft: &'d mut Draft<'a, H>,
    /// The stored value, which is empty for an absent key.
    pub stored: &'d [u8],
    /// The header of the step's key.
    pub header: &'a [u8],
    pub now: u64,
    /// The bytes that the step has copied.
    pub work_bytes: usize,
}

impl<'a, H> Draft<'a, H> {
    /// The draft of a key that no step has changed yet.
    #[inline]
    pub(crate) fn new(name: &'a [u8], handle: H, stored: Option<(u64, usize)>) -> Draft<'a, H> {
        let (deadline, kept) = stored.unwrap_or((ABSENT, 0));
        let tail = Cow::Borrowed([].as_slice());
        let collection = None;
        Draft {
            name,
            handle,
            deadline,
            kept,
            tail,
            collection,
            is_changed: false,
            is_deleted: false,
        }
    }

    /// Records that the key has its draft's collection, until `deadline`.
    #[inline]
    pub(crate) fn set_header(&mut self, header: &'a [u8], deadline: u64) {
        self.deadline = deadline;
        self.kept = 0;
        self.tail = Cow::Borrowed(header);
        self.is_changed = true;
    }

    /// Removes the entry.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.set_header(&[], ABSENT);
        self.collection = None;
    }

    /// True if the key has an entry.
    #[inline]
    pub fn exists(&self) -> bool {
        self.deadline != ABSENT
    }

    /// The length of the entry's value, in bytes.
    #[inline]
    pub fn value_bytes(&self) -> usize {
        self.kept + self.tail.len()
    }
}

impl<'a, H> Editor<'_, 'a, H> {
    /// True if the key has an entry that begins with its header.
    #[inline]
    pub fn exists(&self) -> bool {
        let Editor { draft, stored, header, .. } = self;
        if header.is_empty() {
            return draft.exists();
        }

        let bytes = stored[..draft.kept].iter().chain(draft.tail.iter());
        draft.exists() && bytes.take(header.len()).eq(*header)
    }

    /// The key's collection, if it exists and has one.
    #[inline]
    pub fn collection(&self) -> Option<&Collection> {
        self.draft.collection.as_deref().filter(|_| self.exists())
    }

    /// Appends the result of [`Action::Describe`](wire::cache::steps::Action::Describe).
    #[inline(never)]
    pub fn describe(&self, results: &mut Vec<u8>) {
        let Some(length) = self.length() else { return Value::Nil.write(results) };
        let description = match self.collection() {
            Some(collection) => Description {
                type_name: collection.kind().name(),
                elements: collection.len() as u64,
                bytes: collection.cost(),
                start: self.stored,
            },
            None => Description {
                type_name: Description::STRING,
                elements: 0,
                bytes: length as u64,
                start: &[],
            },
        };
        description.write(results);
    }

    /// The length of the value without its header, if the key exists.
    #[inline]
    pub fn length(&self) -> Option<usize> {
        self.exists().then(|| self.draft.value_bytes() - self.header.len())
    }

    /// The value without its header, if the key exists.
    #[inline]
    pub fn value(&mut self) -> Option<&[u8]> {
        if !self.exists() {
            return None;
        }

        if self.draft.tail.is_empty() {
            return Some(&self.stored[self.header.len()..self.draft.kept]);
        }
        if self.draft.kept > 0 {
            self.copy_stored_part();
        }
        Some(&self.draft.tail[self.header.len()..])
    }

    /// The remaining TTL in milliseconds, rounded up, or -1 for an entry that does not expire.
    #[inline]
    pub fn ttl_ms(&self) -> Option<i64> {
        let left_ms = match self.draft.deadline {
            NEVER => -1,
            deadline => deadline.saturating_sub(self.now).div_ceil(MILLISECOND).cast_signed(),
        };
        self.exists().then_some(left_ms)
    }

    #[inline]
    pub fn meets(&self, when: When) -> bool {
        match when {
            When::Always => true,
            When::Absent => !self.exists(),
            When::Present => self.exists(),
        }
    }

    #[inline]
    pub fn put(&mut self, value: &'a [u8], ttl: Ttl, when: When) -> Result<bool, Failure> {
        self.check_length(value.len())?;
        if !self.meets(when) {
            return Ok(false);
        }

        let deadline = match ttl {
            Ttl::None => NEVER,
            Ttl::Keep => self.kept_deadline(),
            Ttl::Ms(ttl_ms) => self.deadline_after(ttl_ms),
        };
        self.replace(Cow::Borrowed(value), deadline);
        Ok(true)
    }

    #[inline]
    pub fn delete(&mut self) -> bool {
        let existed = self.exists();
        self.draft.is_deleted = true;
        if existed {
            self.set_deadline(ABSENT);
        }
        existed
    }

    #[inline]
    pub fn add(&mut self, by: i64) -> Result<i64, Failure> {
        let before = self.value().map_or(Some(0), parse_integer).ok_or(Failure::NotInteger)?;
        let sum = before.checked_add(by).ok_or(Failure::Overflow)?;

        self.replace(Cow::Owned(sum.to_string().into_bytes()), self.kept_deadline());
        Ok(sum)
    }

    pub fn add_float(&mut self, operand: &[u8]) -> Result<(), Failure> {
        let operand = Number::parse(operand)?;
        self.work_bytes += self.length().unwrap_or(0).min(float::TEXT_BYTES_MAX);
        let before = Number::parse(self.value().unwrap_or(b"0"))?;
        let sum = before.add(operand)?;

        self.replace(Cow::Owned(sum.into_bytes()), self.kept_deadline());
        Ok(())
    }

    /// Returns the new length.
    pub fn append(&mut self, more: &'a [u8]) -> Result<usize, Failure> {
        let Some(before) = self.length() else {
            return self.put(more, Ttl::None, When::Always).map(|_| more.len());
        };
        self.check_length(before + more.len())?;

        self.draft.tail.to_mut().extend_from_slice(more);
        self.draft.is_changed = true;
        Ok(before + more.len())
    }

    /// Returns the new length.
    pub fn overwrite(&mut self, offset: u64, bytes: &[u8]) -> Result<usize, Failure> {
        if bytes.is_empty() {
            return Ok(self.length().unwrap_or(0));
        }
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(bytes.len());
        self.check_length(end)?;

        let mut value = self.value().unwrap_or_default().to_vec();
        value.resize(value.len().max(end), 0);
        value[start..end].copy_from_slice(bytes);

        let length = value.len();
        self.work_bytes += length;
        self.replace(Cow::Owned(value), self.kept_deadline());
        Ok(length)
    }

    pub fn expire(&mut self, ttl_ms: u64, when: TtlWhen) -> bool {
        let Some(left_ms) = self.ttl_ms() else { return false };
        let case = match ttl_ms.cast_signed().cmp(&left_ms) {
            _ if self.draft.deadline == NEVER => TtlWhen::UNSET,
            Ordering::Greater => TtlWhen::LONGER,
            Ordering::Less => TtlWhen::SHORTER,
            Ordering::Equal => TtlWhen::EQUAL,
        };

        let applies = when.0 & case != 0;
        if applies {
            self.set_deadline(self.deadline_after(ttl_ms));
        }
        applies
    }

    pub fn persist(&mut self) -> bool {
        let has_ttl = self.exists() && self.draft.deadline != NEVER;
        if has_ttl {
            self.set_deadline(NEVER);
        }
        has_ttl
    }

    /// Writes what a script has left. Without a value, an absent key stays absent.
    #[inline]
    pub fn store(&mut self, value: Option<&'a [u8]>, deadline: u64) -> Result<(), Failure> {
        match value {
            Some(value) => {
                self.check_length(value.len())?;
                self.replace(Cow::Borrowed(value), deadline);
            }
            None if self.exists() => self.set_deadline(deadline),
            None => {}
        }
        Ok(())
    }

    /// Gives the key a value, which gets the key's header.
    #[inline]
    pub fn replace(&mut self, value: Cow<'a, [u8]>, deadline: u64) {
        self.draft.kept = 0;
        self.draft.collection = None;
        self.draft.tail = match self.header {
            [] => value,
            header => Cow::Owned([header, &value].concat()),
        };
        self.set_deadline(deadline);
    }

    #[inline]
    pub fn check_length(&self, value_bytes: usize) -> Result<(), Failure> {
        if value_bytes > VALUE_BYTES_MAX {
            Err(Failure::TooLarge)
        } else if value_bytes + self.header.len() > VALUE_BYTES_MAX {
            Err(Failure::TooLargeWithHeader)
        } else {
            Ok(())
        }
    }

    /// Sets the time of expiry. One that has passed removes the entry.
    #[inline]
    fn set_deadline(&mut self, deadline: u64) {
        self.draft.is_changed = true;
        self.draft.deadline = deadline;
        if deadline <= self.now {
            self.draft.clear();
        }
    }

    /// The deadline of a write that keeps the TTL.
    #[inline]
    fn kept_deadline(&self) -> u64 {
        if self.exists() { self.draft.deadline } else { NEVER }
    }

    #[inline]
    fn deadline_after(&self, ttl_ms: u64) -> u64 {
        self.now.saturating_add(ttl_ms.saturating_mul(MILLISECOND))
    }

    /// Makes `tail` the whole value.
    #[cold]
    fn copy_stored_part(&mut self) {
        let whole: Vec<u8> = [&self.stored[..self.draft.kept], &self.draft.tail].concat();
        self.work_bytes += whole.len();
        self.draft.kept = 0;
        self.draft.tail = Cow::Owned(whole);
    }
}
