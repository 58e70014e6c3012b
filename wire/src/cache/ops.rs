//! The operations of [`CacheApply`](crate::message::CacheApply), and their effect on one entry.
//!
//! ```text
//! operation:  kind u8 | condition u8 | number u64 | length u16 | key | value_bytes u32 | value
//! result:     number u64 | failure u32
//! ```
//!
//! An *atomic group* is a sequence of operations that take effect together or not at all. If bit 7
//! of `kind` is set, the operation is in the same group as the previous one. Fields that a kind
//! does not use must be 0 or empty.
//!
//! A shard and a Redis script both use [`Entry::apply`], so an operation has the same effect in
//! either place.

use super::put_key;
use crate::bytes::{Put, Reader};
use crate::error::WireError;
use crate::limits::{APPLY_TTL_MS_MAX, VALUE_BYTES_MAX};
use crate::name;
use crate::queues::Receipt;
use alloc::borrow::Cow;
use alloc::string::ToString;
use alloc::vec::Vec;

/// The result of [`Op::Ttl`] for an entry that does not expire.
pub const NO_EXPIRY: u64 = u64::MAX;
/// The encoded size of an operation without its key and value, in bytes.
pub const OP_BYTES: usize = 16;

/// The values of an encoded operation's `kind`, without the [`JOINS`] bit.
mod kind {
    pub const CHECK: u8 = 1;
    pub const PUT: u8 = 2;
    pub const DELETE: u8 = 3;
    pub const ADD: u8 = 4;
    pub const APPEND: u8 = 5;
    pub const EXPIRE: u8 = 6;
    pub const PERSIST: u8 = 7;
    pub const TTL: u8 = 8;
    pub const LENGTH: u8 = 9;
    pub const ABSENT_SINCE: u8 = 10;
}

/// The bit of `kind` that puts an operation into the atomic group of the previous one.
const JOINS: u8 = 0x80;
/// The wire encoding of `Ttl::Keep`.
const KEEP: u64 = u64::MAX - 1;
/// The longest decimal text of an `i64`, in bytes.
const INTEGER_BYTES_MAX: usize = 20;

/// An operation on one entry. `V` is the type of its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Op<V> {
    /// Fails its atomic group unless the entry had this version before the group began; 0 = the
    /// entry was absent. The result is 0.
    Check(u64),
    /// Fails its atomic group unless the entry has been absent ever since an earlier read. The
    /// argument is the `mark` in that read's reply, which identifies a point in the shard's
    /// history. The result is 0.
    ///
    /// The check can fail although the entry stayed absent. A shard tracks removals per hash
    /// bucket, so removing another key can fail it. The shard's first `AbsentSince` can fail too,
    /// because tracking only starts then.
    AbsentSince(u64),
    /// Writes a value. The result is 1 if it was written, or 0 if the `When` condition was not met.
    Put(V, Ttl, When),
    /// Deletes the entry. The result is 1, or 0 if it was absent.
    Delete,
    /// Adds to a decimal integer, and keeps the TTL. An absent entry counts as 0. The result is the
    /// sum in two's complement.
    Add(i64),
    /// Appends to the value, and keeps the TTL. The result is the new length.
    Append(V),
    /// Sets the TTL in milliseconds; 0 deletes the entry. The result is 1 on success, or 0 if the
    /// entry is absent or the condition is not met.
    Expire(u64, TtlWhen),
    /// Removes the TTL. The result is 1, or 0 if there was none.
    Persist,
    /// The result is the remaining TTL in milliseconds: 0 if the entry is absent, [`NO_EXPIRY`] if
    /// it has no TTL.
    Ttl,
    /// The result is the length of the value, or 0 if the entry is absent.
    Length,
}

/// The TTL that a put gives its entry. A namespace's default TTL does not apply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ttl {
    /// The entry does not expire.
    None,
    /// The entry keeps its present TTL.
    Keep,
    /// The entry expires after this many milliseconds; 0 deletes it.
    Ms(u64),
}

/// The condition that the cache entry must meet for a put to be applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum When {
    /// There is no condition.
    Always = 0,
    /// The entry must be absent.
    Absent = 1,
    /// The entry must exist.
    Present = 2,
}

/// The condition of [`Op::Expire`], as a bit set of the cases in which the new TTL is applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TtlWhen(pub u8);

impl TtlWhen {
    /// The entry has no TTL.
    pub const UNSET: u8 = 1;
    /// The new TTL is longer than the remaining one.
    pub const LONGER: u8 = 2;
    /// The new TTL is shorter than the remaining one.
    pub const SHORTER: u8 = 4;
    /// The new TTL equals the remaining one.
    pub const EQUAL: u8 = 8;
    /// There is no condition.
    pub const ALWAYS: TtlWhen = TtlWhen(15);

    #[inline(always)]
    fn has_only_known_bits(self) -> bool {
        self.0 <= TtlWhen::ALWAYS.0
    }

    fn holds(self, ttl_ms: u64, left_ms: u64) -> bool {
        let case = match ttl_ms.cmp(&left_ms) {
            _ if left_ms == NO_EXPIRY => TtlWhen::UNSET,
            core::cmp::Ordering::Greater => TtlWhen::LONGER,
            core::cmp::Ordering::Less => TtlWhen::SHORTER,
            core::cmp::Ordering::Equal => TtlWhen::EQUAL,
        };
        self.0 & case != 0
    }
}

/// The reason why an operation had no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// A check in the operation's atomic group failed. No operation of the group had an effect.
    Conflict = 1,
    /// The operation's atomic group does not fit into the namespace's budget. No operation of the
    /// group had an effect.
    Full = 2,
    /// The value is not a 64-bit integer in its shortest decimal form.
    NotInteger = 3,
    /// The sum overflows a 64-bit integer.
    Overflow = 4,
    /// The value would exceed [`VALUE_BYTES_MAX`].
    TooLarge = 5,
}

/// The result of an operation.
pub type Outcome = Result<u64, Failure>;

/// Encodes an operation's result as a row of the reply.
pub fn to_receipt(outcome: Outcome) -> Receipt {
    Receipt { id: outcome.unwrap_or(0), number: outcome.err().map_or(0, |it| it as u32) }
}

/// Decodes an operation's result from its row in the reply. Returns `None` if the failure code is
/// unknown.
pub fn from_receipt(Receipt { id, number }: Receipt) -> Option<Outcome> {
    use Failure::{Conflict, Full, NotInteger, Overflow, TooLarge};
    let failures = [Conflict, Full, NotInteger, Overflow, TooLarge];
    match number {
        0 => Some(Ok(id)),
        _ => failures.into_iter().find(|it| *it as u32 == number).map(Err),
    }
}

impl<V: AsRef<[u8]>> Op<V> {
    /// Returns a copy of the operation that borrows its value.
    #[inline]
    pub fn as_ref(&self) -> Op<&[u8]> {
        match *self {
            Op::Check(version) => Op::Check(version),
            Op::AbsentSince(mark) => Op::AbsentSince(mark),
            Op::Put(ref value, ttl, when) => Op::Put(value.as_ref(), ttl, when),
            Op::Delete => Op::Delete,
            Op::Add(by) => Op::Add(by),
            Op::Append(ref value) => Op::Append(value.as_ref()),
            Op::Expire(ttl_ms, when) => Op::Expire(ttl_ms, when),
            Op::Persist => Op::Persist,
            Op::Ttl => Op::Ttl,
            Op::Length => Op::Length,
        }
    }

    /// True if the operation can change its entry.
    #[inline]
    pub fn writes(&self) -> bool {
        !matches!(self, Op::Check(_) | Op::AbsentSince(_) | Op::Ttl | Op::Length)
    }

    /// The value of a put or an append; empty for other operations.
    #[inline]
    pub fn value(&self) -> &[u8] {
        match self {
            Op::Put(value, ..) | Op::Append(value) => value.as_ref(),
            _ => &[],
        }
    }
}

/// An operation and the key that it applies to. A request encodes a list of these pairs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Keyed<'a> {
    /// True if the operation belongs to the same atomic group as the previous one.
    pub joins: bool,
    /// The entry's key.
    pub key: &'a [u8],
    /// The operation.
    pub op: Op<&'a [u8]>,
}

impl<'a> Keyed<'a> {
    /// Appends the encoded operation to `out`.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>) {
        let (kind, condition, number) = match self.op {
            Op::Check(version) => (kind::CHECK, 0, version),
            Op::Put(_, Ttl::None, when) => (kind::PUT, when as u8, NO_EXPIRY),
            Op::Put(_, Ttl::Keep, when) => (kind::PUT, when as u8, KEEP),
            Op::Put(_, Ttl::Ms(ttl_ms), when) => (kind::PUT, when as u8, ttl_ms),
            Op::Delete => (kind::DELETE, 0, 0),
            Op::Add(by) => (kind::ADD, 0, by.cast_unsigned()),
            Op::Append(_) => (kind::APPEND, 0, 0),
            Op::Expire(ttl_ms, when) => (kind::EXPIRE, when.0, ttl_ms),
            Op::Persist => (kind::PERSIST, 0, 0),
            Op::Ttl => (kind::TTL, 0, 0),
            Op::Length => (kind::LENGTH, 0, 0),
            Op::AbsentSince(mark) => (kind::ABSENT_SINCE, 0, mark),
        };

        out.put(&[if self.joins { kind | JOINS } else { kind }, condition]);
        out.put_u64(number);
        put_key(out, self.key);
        out.put_u32(u32::try_from(self.op.value().len()).expect("a value has its limit"));
        out.put(self.op.value());
    }

    /// Decodes the operations in `ops` one by one. A malformed or out-of-range operation yields an
    /// error and ends the iteration.
    #[inline]
    pub fn each(ops: &'a [u8]) -> impl Iterator<Item = Result<Keyed<'a>, WireError>> {
        let mut rest = Reader::new(ops);
        core::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }

            let next = Keyed::read(&mut rest);
            if next.is_err() {
                rest = Reader::new(&[]);
            }
            Some(next)
        })
    }

    /// Decodes and validates one operation.
    #[inline]
    fn read(from: &mut Reader<'a>) -> Result<Keyed<'a>, WireError> {
        let kind = from.u8()?;
        let condition = from.u8()?;
        let number = from.u64()?;
        let key_bytes = from.u16()?;
        let key = from.take(key_bytes.into())?;
        let value_bytes = from.u32()?;
        let value = from.take(value_bytes as usize)?;

        let op = Keyed::decode_op(kind & !JOINS, condition, number, value)?;

        // An operation that takes no value drops it, but must have been sent an empty one.
        let has_stray_value = op.value().len() != value.len();
        if !name::is_valid(key) || value.len() > VALUE_BYTES_MAX || has_stray_value {
            return Err(WireError::Malformed);
        }
        Ok(Keyed { joins: kind & JOINS != 0, key, op })
    }

    /// Builds an operation from its encoded fields. `kind` is without the [`JOINS`] bit.
    ///
    /// `condition` is a [`When`] for a put, a [`TtlWhen`] for an expire, and otherwise must be 0.
    /// `number` is the operation's argument, such as a TTL, and must be 0 if it has none.
    #[inline(always)]
    fn decode_op(
        kind: u8,
        condition: u8,
        number: u64,
        value: &'a [u8],
    ) -> Result<Op<&'a [u8]>, WireError> {
        const UNUSED: u8 = 0;

        let op = match (kind, condition, number) {
            (kind::CHECK, UNUSED, version) => Op::Check(version),
            (kind::PUT, _, _) => {
                let by_number = [When::Always, When::Absent, When::Present];
                let when = *by_number.get(usize::from(condition)).ok_or(WireError::Malformed)?;
                match number {
                    NO_EXPIRY => Op::Put(value, Ttl::None, when),
                    KEEP => Op::Put(value, Ttl::Keep, when),
                    0..=APPLY_TTL_MS_MAX => Op::Put(value, Ttl::Ms(number), when),
                    _ => return Err(WireError::Malformed),
                }
            }
            (kind::DELETE, UNUSED, 0) => Op::Delete,
            (kind::ADD, UNUSED, amount) => Op::Add(amount.cast_signed()),
            (kind::APPEND, UNUSED, 0) => Op::Append(value),
            (kind::EXPIRE, _, 0..=APPLY_TTL_MS_MAX) if TtlWhen(condition).has_only_known_bits() => {
                Op::Expire(number, TtlWhen(condition))
            }
            (kind::PERSIST, UNUSED, 0) => Op::Persist,
            (kind::TTL, UNUSED, 0) => Op::Ttl,
            (kind::LENGTH, UNUSED, 0) => Op::Length,
            (kind::ABSENT_SINCE, UNUSED, mark) => Op::AbsentSince(mark),
            _ => return Err(WireError::Malformed),
        };
        Ok(op)
    }
}

/// A condition of [`CacheExecute`](crate::message::CacheExecute). It lets one operation run only if
/// the previous one in its atomic group has not failed, and if its entry then has a given value.
/// Otherwise the result is 0 if the entry is absent, and [`Failure::Conflict`] if it exists. The
/// rest of the group is not affected.
///
/// ```text
/// condition:  index u16 | value_bytes u32, or all ones for any value | value
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IfValue<'a> {
    /// The operation's position in its list.
    pub index: u16,
    /// The value that the entry must have; `None` = any.
    pub value: Option<&'a [u8]>,
}

impl<'a> IfValue<'a> {
    /// The encoded size of a condition without its value, in bytes.
    pub const BYTES: usize = 6;

    /// Appends the encoded condition to `out`.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>) {
        let length = match self.value {
            Some(value) => u32::try_from(value.len()).expect("a value has its limit"),
            None => u32::MAX,
        };

        out.put_u16(self.index);
        out.put_u32(length);
        out.put(self.value.unwrap_or_default());
    }

    /// Decodes the conditions of a list of `ops` operations. Returns `None` unless their indexes
    /// rise and are in the list.
    #[inline]
    pub fn read_all(conditions: &'a [u8], ops: usize) -> Option<Vec<IfValue<'a>>> {
        let mut from = Reader::new(conditions);
        let mut all = Vec::<IfValue<'a>>::new();
        while !from.is_empty() {
            let index = from.u16().ok()?;
            let length = from.u32().ok()?;
            if usize::from(index) >= ops || all.last().is_some_and(|last| last.index >= index) {
                return None;
            }

            let value =
                if length == u32::MAX { None } else { Some(from.take(length as usize).ok()?) };
            all.push(IfValue { index, value });
        }
        Some(all)
    }
}

/// The working state of an entry while operations are applied to it. Its value is the first `kept`
/// bytes of the stored value, followed by `tail`, so an append copies only the appended bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry<'a> {
    /// The remaining TTL in milliseconds: 0 if the entry is absent, [`NO_EXPIRY`] if it has no TTL.
    pub left_ms: u64,
    /// The number of bytes of the stored value that are still part of the entry. It is the stored
    /// value's full length, or 0 once that value has been replaced or deleted.
    pub kept: usize,
    /// The part of the value that follows the `kept` bytes.
    pub tail: Cow<'a, [u8]>,
    /// True if an operation has written or deleted the entry.
    pub is_changed: bool,
    /// True if `left_ms` replaces the stored TTL.
    pub has_new_ttl: bool,
}

impl<'a> Entry<'a> {
    /// Describes a stored entry before any operation changes it. `value_bytes` is the length of its
    /// value.
    #[inline]
    pub const fn stored(value_bytes: usize, left_ms: u64) -> Entry<'a> {
        let tail = Cow::Borrowed([].as_slice());
        Entry { left_ms, kept: value_bytes, tail, is_changed: false, has_new_ttl: false }
    }

    /// True if the entry exists.
    #[inline]
    pub fn exists(&self) -> bool {
        self.left_ms > 0
    }

    /// The length of the entry's value, in bytes.
    #[inline]
    pub fn value_bytes(&self) -> usize {
        self.kept + self.tail.len()
    }

    /// Applies an operation to this working state. `stored` is the entry's value before the first
    /// operation. `Check` and `AbsentSince` always succeed here, so the caller must evaluate them
    /// itself.
    ///
    /// # Errors
    /// `NotInteger` or `Overflow` for an `Add`, and `TooLarge` for an `Append`. The entry is then
    /// unchanged.
    #[inline]
    pub fn apply(&mut self, stored: &[u8], op: Op<&'a [u8]>) -> Outcome {
        match op {
            Op::Check(_) | Op::AbsentSince(_) => return Ok(0),
            Op::Ttl => return Ok(self.left_ms),
            Op::Length => return Ok(self.value_bytes() as u64),

            // A write whose condition is not met changes nothing, and its result is 0.
            Op::Put(_, _, When::Absent) if self.exists() => return Ok(0),
            Op::Put(_, _, When::Present) | Op::Delete | Op::Expire(..) | Op::Persist
                if !self.exists() =>
            {
                return Ok(0);
            }
            Op::Expire(ttl_ms, when) if !when.holds(ttl_ms, self.left_ms) => return Ok(0),
            Op::Persist if self.left_ms == NO_EXPIRY => return Ok(0),

            // The other writes take effect. Their result is 1, except for `Add` and `Append`.
            Op::Put(value, ttl, _) => {
                self.replace_value(Cow::Borrowed(value));
                self.mark_written(ttl);
            }
            // A remaining time of 0 removes the entry.
            Op::Delete => self.mark_written(Ttl::Ms(0)),
            Op::Expire(ttl_ms, _) => self.mark_written(Ttl::Ms(ttl_ms)),
            Op::Persist => self.mark_written(Ttl::None),
            Op::Add(by) => return self.add(stored, by),
            Op::Append(more) => return self.append(more),
        }
        Ok(1)
    }

    /// Like [`Entry::apply`], under a condition. `previous` is the result of the previous operation
    /// in the atomic group.
    ///
    /// # Errors
    /// Also `Conflict`, if the entry exists and the condition is not met.
    pub fn apply_if(
        &mut self,
        stored: &[u8],
        op: Op<&'a [u8]>,
        condition: IfValue<'_>,
        previous: Outcome,
    ) -> Outcome {
        let is_equal = |value: &[u8]| value.strip_prefix(&stored[..self.kept]) == Some(&self.tail);
        match previous.is_ok() && condition.value.is_none_or(is_equal) {
            _ if !self.exists() => Ok(0),
            true => self.apply(stored, op),
            false => Err(Failure::Conflict),
        }
    }

    #[inline]
    fn replace_value(&mut self, value: Cow<'a, [u8]>) {
        self.kept = 0;
        self.tail = value;
    }

    /// Marks the entry as changed, and sets its TTL. A TTL of 0 removes the entry.
    #[inline]
    fn mark_written(&mut self, ttl: Ttl) {
        self.is_changed = true;
        self.left_ms = match ttl {
            Ttl::Keep if self.exists() => return,
            Ttl::Keep | Ttl::None => NO_EXPIRY,
            Ttl::Ms(ttl_ms) => ttl_ms,
        };

        self.has_new_ttl = true;
        if !self.exists() {
            self.kept = 0;
            self.tail = Cow::default();
        }
    }

    fn add(&mut self, stored: &[u8], by: i64) -> Outcome {
        let before = match self.value_bytes() {
            _ if !self.exists() => Some(0),
            0..=INTEGER_BYTES_MAX => parse_integer(&[&stored[..self.kept], &self.tail].concat()),
            _ => None,
        };
        let sum = before.ok_or(Failure::NotInteger)?.checked_add(by).ok_or(Failure::Overflow)?;

        self.replace_value(Cow::Owned(sum.to_string().into_bytes()));
        self.mark_written(Ttl::Keep);
        Ok(sum.cast_unsigned())
    }

    fn append(&mut self, more: &[u8]) -> Outcome {
        if self.value_bytes() + more.len() > VALUE_BYTES_MAX {
            return Err(Failure::TooLarge);
        }
        self.tail.to_mut().extend_from_slice(more);
        self.mark_written(Ttl::Keep);
        Ok(self.value_bytes() as u64)
    }
}

/// Parses a 64-bit integer in its shortest decimal form: no plus sign, leading zero or space.
#[inline]
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        [b'0'] | [b'1'..=b'9', ..] => (1, text),
        [b'-', b'1'..=b'9', ..] => (-1, &text[1..]),
        _ => return None,
    };
    digits.iter().try_fold(0_i64, |number, digit| {
        let digit = i64::from(char::from(*digit).to_digit(10)?);
        number.checked_mul(10)?.checked_add(sign * digit)
    })
}

/// The encoding of an example operation.
pub(crate) fn example() -> Vec<u8> {
    let mut out = Vec::new();
    let op = Op::Put(&b"Ada"[..], Ttl::Ms(60_000), When::Absent);
    Keyed { joins: false, key: b"user/1", op }.write(&mut out);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_read_as_written_and_bad_ones_end_the_list() {
        let value = &b"v"[..];
        let ops = [
            Op::Check(7),
            Op::AbsentSince(8),
            Op::Put(value, Ttl::None, When::Always),
            Op::Put(value, Ttl::Keep, When::Present),
            Op::Put(value, Ttl::Ms(APPLY_TTL_MS_MAX), When::Absent),
            Op::Delete,
            Op::Add(-3),
            Op::Append(value),
            Op::Expire(5, TtlWhen(TtlWhen::LONGER)),
            Op::Persist,
            Op::Ttl,
            Op::Length,
        ];
        let keyed = ops.map(|op| Keyed { joins: op.writes(), key: b"k", op });
        let mut bytes = Vec::new();
        keyed.iter().for_each(|it| it.write(&mut bytes));
        assert!(Keyed::each(&bytes).eq(keyed.map(Ok)));

        let too_long = Op::Expire(APPLY_TTL_MS_MAX + 1, TtlWhen::ALWAYS);
        for (key, op) in [(&b"k"[..], too_long), (b"", Op::Delete)] {
            let mut bad = Vec::new();
            Keyed { joins: false, key, op }.write(&mut bad);
            bad.extend(&bytes);
            assert!(Keyed::each(&bad).eq([Err(WireError::Malformed)]));
        }
    }

    #[test]
    fn fields_that_a_kind_does_not_use_must_be_empty() {
        let mut put = Vec::new();
        Keyed { joins: false, key: b"k", op: Op::Put(b"v", Ttl::Ms(0), When::Always) }
            .write(&mut put);
        let mut delete = Vec::new();
        Keyed { joins: false, key: b"k", op: Op::Delete }.write(&mut delete);
        let (kind, condition, number) = (0, 1, 2);
        for (mut bad, at, byte) in
            [(put, kind, 3), (delete.clone(), condition, 1), (delete, number, 1)]
        {
            bad[at] = byte;
            assert!(Keyed::each(&bad).eq([Err(WireError::Malformed)]), "byte {at}");
        }
    }

    #[test]
    fn only_the_shortest_form_of_an_integer_is_parsed() {
        for number in [i64::MIN, -10, -1, 0, 7, 90, i64::MAX] {
            assert_eq!(parse_integer(alloc::format!("{number}").as_bytes()), Some(number));
        }
        let too_large = ["9223372036854775808", "-9223372036854775809", "100000000000000000000"];
        for text in ["", "-", "-0", "+1", "01", " 1", "1 ", "1-", "1a"].iter().chain(&too_large) {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn later_operations_see_the_effects_of_earlier_ones() {
        let mut entry = Entry::stored(2, 500);
        let mut apply = |op| entry.apply(b"12", op);
        assert_eq!(apply(Op::Append(b"3")), Ok(3));
        assert_eq!(apply(Op::Add(1)), Ok(124));
        assert_eq!(apply(Op::Add(i64::MAX)), Err(Failure::Overflow));
        assert_eq!(apply(Op::Expire(400, TtlWhen(TtlWhen::LONGER))), Ok(0));
        assert_eq!(apply(Op::Put(b"x", Ttl::None, When::Absent)), Ok(0));
        assert_eq!(apply(Op::Put(b"007", Ttl::Keep, When::Present)), Ok(1));
        assert_eq!(apply(Op::Add(1)), Err(Failure::NotInteger));
        assert_eq!(apply(Op::Ttl), Ok(500));
        assert_eq!([Op::Delete, Op::Delete, Op::Length].map(&mut apply), [Ok(1), Ok(0), Ok(0)]);
        assert_eq!([Op::Add(-2), Op::Ttl].map(&mut apply), [Ok(-2_i64 as u64), Ok(NO_EXPIRY)]);
    }
}
