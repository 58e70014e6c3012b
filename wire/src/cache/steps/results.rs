//! The reply to a request of steps.
//!
//! ```text
//! row of a group:  status u8 | length u32 | results
//! result:          0 = nil,  1 | number i64,  2 | length u32 | bytes,  3 | failure u8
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

/// The outcome of a group. Only [`Status::Done`] has had an effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// The group has run, and its row has the results of its steps.
    Done = 0,
    /// A watched key has changed.
    Changed = 1,
    /// The group's writes lack room.
    Full = 2,
    /// A group with scripts has exceeded a limit. Its row has the text of a Redis error.
    Failed = 3,
    /// The shard cannot run the group in one entry: it needs too much work, its results are too
    /// large, or the history of a watched key is in doubt. No later group has run.
    Declined = 4,
}

/// The result of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Value<'a> {
    /// The key is absent, or the step did not run.
    Nil,
    /// A number.
    Number(i64),
    /// A byte string.
    Bytes(&'a [u8]),
    /// The step has had no effect. The rest of its group is not affected.
    Failed(Failure),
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
    /// The source of a rename is absent.
    Absent = 6,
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
        }
    }

    /// Decodes the next result.
    ///
    /// # Errors
    /// If it is malformed or missing.
    #[inline]
    pub fn read(from: &mut Reader<'a>) -> Result<Value<'a>, WireError> {
        use Failure::*;
        const FAILURES: [Failure; 7] =
            [NotInteger, Overflow, NotFloat, NotFinite, TooLarge, TooLargeWithHeader, Absent];

        match from.u8()? {
            NIL => Ok(Value::Nil),
            NUMBER => Ok(Value::Number(from.u64()?.cast_signed())),
            BYTES => read_value(from).map(Value::Bytes),
            FAILED => {
                let failure = FAILURES.get(usize::from(from.u8()?));
                failure.copied().map(Value::Failed).ok_or(WireError::Malformed)
            }
            _ => Err(WireError::Malformed),
        }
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
