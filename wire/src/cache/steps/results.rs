//! The reply to a request of steps.
//!
//! ```text
//! row of a group:  status u8 | length u32 | results
//! result:          0 = nil,  1 | number i64,  2 | length u32 | bytes,  3 | failure u8,
//!                  4 | score f64,  5 | form u8 | count u32 | length u32 | results
//! ```

use super::codec::{decode_each, put_value, read_value};
use crate::bytes::{Put, Reader, put_u32_at};
use crate::error::WireError;
use alloc::vec::Vec;

/// The size of a row without its results, in bytes.
pub const ROW_BYTES: usize = 5;

const NIL: u8 = 0;
const NUMBER: u8 = 1;
const BYTES: u8 = 2;
const FAILED: u8 = 3;
const SCORE: u8 = 4;
const ARRAY: u8 = 5;
/// The size of an array without its items, in bytes.
const ARRAY_BYTES: usize = 10;

/// The outcome of a group. Only [`Status::Done`] has had an effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// The group has run, and its row has the results of its steps.
    Done = 0,
    /// A watched key has changed.
    Changed = 1,
    /// The group's writes lack room.
    Full = 2,
    /// A group with scripts has exceeded a limit, or operands are malformed. Its row has the text
    /// of a Redis error.
    Failed = 3,
    /// The shard cannot run the group in one entry: it needs too much work, its results are too
    /// large, or the history of a watched key is in doubt. No later group has run.
    Declined = 4,
}

/// The result of a step.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Value<'a> {
    /// The key is absent, or the step did not run.
    Nil,
    /// A number.
    Number(i64),
    /// A byte string.
    Bytes(&'a [u8]),
    /// The step has had no effect. The rest of its group is not affected.
    Failed(Failure),
    /// A sorted set's score.
    Score(f64),
    /// Several results.
    Array(Array<'a>),
}

/// Results that are nested in another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Array<'a> {
    /// Their meaning.
    pub form: ArrayForm,
    /// Their number.
    pub count: u32,
    /// Their encoding.
    pub encoded: &'a [u8],
}

/// The meaning of an array's items, from which each version of the Redis protocol derives a type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ArrayForm {
    /// A sequence.
    List = 0,
    /// Members in no order.
    Set = 1,
    /// Distinct names, each followed by its value.
    Map = 2,
    /// A sequence of names, each followed by its value.
    Pairs = 3,
    /// The keys of streams, each followed by its entries.
    Streams = 4,
    /// A missing array. After a read of streams, the items are the ids after which it has read.
    Missing = 5,
}

/// The result of [`Action::Describe`](super::Action::Describe) for a key that exists: an array of
/// these fields.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Description<'a> {
    /// The name of its type in Redis, such as `string` or `zset`.
    pub type_name: &'a str,
    /// The number of its elements; 0 for a string.
    pub elements: u64,
    /// The length of a string, or the memory of a collection, in bytes.
    pub bytes: u64,
    /// For a collection, bytes that begin with the header of its stored entry.
    pub start: &'a [u8],
}

/// The reason why a step failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The value is not a 64-bit integer in its shortest decimal form.
    NotInteger = 0,
    /// The sum overflows a 64-bit integer.
    Overflow = 1,
    /// The value or the operand is not a number.
    NotFloat = 2,
    /// The sum is infinite, or not a number.
    NotFinite = 3,
    /// The value would exceed [`VALUE_BYTES_MAX`](crate::limits::VALUE_BYTES_MAX).
    TooLarge = 4,
    /// The value and its key's header would exceed that limit together.
    TooLargeWithHeader = 5,
    /// The key is absent, and must exist.
    Absent = 6,
    /// The key has another type than the step needs.
    WrongType = 7,
    /// A field's value is not a 64-bit integer in its shortest decimal form.
    FieldNotInteger = 8,
    /// A field's value is not a number.
    FieldNotFloat = 9,
    /// A score would not be a number.
    ScoreNotNumber = 10,
    /// A list has no element with the index.
    OutOfRange = 11,
    /// A stream's new id is not above its last one.
    IdTooSmall = 12,
    /// A stream has used its highest possible id.
    IdsExhausted = 13,
}

/// The row of a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row<'a> {
    /// The group's outcome.
    pub status: Status,
    /// The encoded results.
    pub results: &'a [u8],
}

impl Status {
    #[inline]
    pub(super) fn read(from: &mut Reader<'_>) -> Result<Status, WireError> {
        use Status::*;
        let by_number = [Done, Changed, Full, Failed, Declined];
        by_number.get(usize::from(from.u8()?)).copied().ok_or(WireError::Malformed)
    }
}

impl<'a> Value<'a> {
    /// Appends the encoded result to `out`.
    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        match self {
            Value::Nil => out.put_u8(NIL),
            Value::Number(number) => {
                out.put_u8(NUMBER);
                out.put_u64(number.cast_unsigned());
            }
            Value::Bytes(bytes) => {
                out.put_u8(BYTES);
                put_value(out, bytes);
            }
            Value::Failed(failure) => out.put(&[FAILED, failure as u8]),
            Value::Score(score) => {
                out.put_u8(SCORE);
                out.put_u64(score.to_bits());
            }
            Value::Array(Array { form, count, encoded }) => {
                out.put(&[ARRAY, form as u8]);
                out.put_u32(count);
                put_value(out, encoded);
            }
        }
    }

    /// Decodes the next result.
    ///
    /// # Errors
    /// If it is malformed or missing.
    #[inline]
    pub fn read(from: &mut Reader<'a>) -> Result<Value<'a>, WireError> {
        match from.u8()? {
            NIL => Ok(Value::Nil),
            NUMBER => Ok(Value::Number(from.u64()?.cast_signed())),
            BYTES => read_value(from).map(Value::Bytes),
            FAILED => Failure::read(from).map(Value::Failed),
            SCORE => Ok(Value::Score(f64::from_bits(from.u64()?))),
            ARRAY => Array::read(from).map(Value::Array),
            _ => Err(WireError::Malformed),
        }
    }
}

impl<'a> Description<'a> {
    /// The type's name for a key that has no collection.
    pub const STRING: &'static str = "string";

    /// Decodes a result. Returns `None` for an absent key.
    pub fn of(result: Value<'a>) -> Option<Description<'a>> {
        use Value::{Bytes, Number};
        let Value::Array(array) = result else { return None };
        let mut items = array.items();
        let [Bytes(name), Number(elements), Number(bytes), Bytes(start)] =
            core::array::from_fn(|_| items.next().unwrap_or(Value::Nil))
        else {
            return None;
        };

        let [elements, bytes] = [elements, bytes].map(i64::cast_unsigned);
        Some(Description { type_name: str::from_utf8(name).ok()?, elements, bytes, start })
    }

    /// Appends the encoded result to `out`.
    pub fn write(self, out: &mut Vec<u8>) {
        let start = out.len();
        Value::Array(Array { form: ArrayForm::List, count: 0, encoded: &[] }).write(out);
        Value::Bytes(self.type_name.as_bytes()).write(out);
        Value::Number(self.elements.cast_signed()).write(out);
        Value::Number(self.bytes.cast_signed()).write(out);
        Value::Bytes(self.start).write(out);
        Array::complete(&mut out[start..], 4);
    }
}

impl Failure {
    fn read(from: &mut Reader<'_>) -> Result<Failure, WireError> {
        use Failure::*;
        const BY_NUMBER: [Failure; 14] = [
            NotInteger,
            Overflow,
            NotFloat,
            NotFinite,
            TooLarge,
            TooLargeWithHeader,
            Absent,
            WrongType,
            FieldNotInteger,
            FieldNotFloat,
            ScoreNotNumber,
            OutOfRange,
            IdTooSmall,
            IdsExhausted,
        ];
        BY_NUMBER.get(usize::from(from.u8()?)).copied().ok_or(WireError::Malformed)
    }
}

impl<'a> Array<'a> {
    /// Decodes the items, up to the first that is malformed.
    #[inline]
    pub fn items(self) -> impl Iterator<Item = Value<'a>> {
        decode_each(self.encoded, Value::read).map_while(Result::ok)
    }

    /// Completes an array that was appended without items, after `count` of them were appended too.
    /// `encoded` begins with the array, and ends with its items.
    #[inline]
    pub fn complete(encoded: &mut [u8], count: usize) {
        let narrow = |number: usize| u32::try_from(number).expect("results have their limit");
        put_u32_at(encoded, 2, narrow(count));
        put_u32_at(encoded, 6, narrow(encoded.len() - ARRAY_BYTES));
    }

    fn read(from: &mut Reader<'a>) -> Result<Array<'a>, WireError> {
        use ArrayForm::*;
        let by_number = [List, Set, Map, Pairs, Streams, Missing];
        let form = *by_number.get(usize::from(from.u8()?)).ok_or(WireError::Malformed)?;
        Ok(Array { form, count: from.u32()?, encoded: read_value(from)? })
    }
}

impl<'a> Row<'a> {
    /// Appends the encoded row to `out`.
    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        out.put_u8(self.status as u8);
        put_value(out, self.results);
    }

    /// Completes a row that was appended without results, after those were appended too. `encoded`
    /// begins with the row, and ends with its results.
    #[inline]
    pub fn complete(encoded: &mut [u8], status: Status) {
        let length = u32::try_from(encoded.len() - ROW_BYTES).expect("results have their limit");
        encoded[0] = status as u8;
        put_u32_at(encoded, 1, length);
    }

    /// Decodes rows one by one. A malformed row yields an error, and ends the iteration.
    #[inline]
    pub fn each(encoded: &'a [u8]) -> impl Iterator<Item = Result<Row<'a>, WireError>> {
        decode_each(encoded, |from| {
            Ok(Row { status: Status::read(from)?, results: read_value(from)? })
        })
    }
}
