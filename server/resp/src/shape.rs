//! The way in which the results of a command's steps become its reply.

use crate::{Protocol, Reply, errors, reply};
use bytes::Bytes;
use wire::bytes::Reader;
use wire::cache::steps::results::{Array, ArrayForm, Description, Value};

/// The rule that turns a command's results into its reply. If a step has failed, its error is the
/// reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shape {
    /// The number of results.
    pub results: u32,
    /// The form of the reply.
    pub form: Form,
}

/// The form of a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Form {
    /// The first result.
    Value,
    /// An array of such values.
    Values,
    /// The last result as an integer, where nil counts as 0.
    Integer,
    /// The sum of the results.
    Sum,
    /// The number of results that are not nil.
    Count,
    /// `OK`.
    Ok,
    /// `OK`, or null if the last result is 0 or nil.
    OkIfSet,
    /// This number, whatever the results are.
    Constant(u32),
    /// The size in a description, plus that of the stored key, or null.
    Size(u16),
    /// The name of the type in a description.
    Type,
    /// A TTL or a time of expiry: `(remaining TTL in ms + from_ms) / unit_ms`.
    Time {
        /// The present Unix time in milliseconds for a time of expiry, and 0 for a TTL.
        from_ms: i64,
        /// The milliseconds in a unit of the reply.
        unit_ms: u16,
    },
    /// The first result, which is an encoded reply.
    Encoded,
}

/// A reply that one result has, and that may borrow from it.
enum Scalar<'a> {
    Bulk(&'a [u8]),
    Encoded(&'a [u8]),
    Array(Array<'a>),
    Other(Reply),
}

impl Shape {
    /// The shape of a command with one result.
    #[inline]
    pub const fn of_one(form: Form) -> Shape {
        Shape { results: 1, form }
    }

    /// Consumes the command's results, and appends its reply to `out`.
    #[inline]
    pub fn encode(self, results: &mut Reader<'_>, protocol: Protocol, out: &mut Vec<u8>) {
        if self.form != Form::Values {
            return self.scalar(results).encode(protocol, out);
        }

        reply::array_header(self.results as usize, out);
        for _ in 0..self.results {
            value_of(next(results)).encode(protocol, out);
        }
    }

    /// Consumes the command's results, and returns its reply.
    pub fn reply(self, results: &mut Reader<'_>) -> Reply {
        if self.form != Form::Values {
            return self.scalar(results).into_reply();
        }
        Reply::Array((0..self.results).map(|_| value_of(next(results)).into_reply()).collect())
    }

    #[inline(always)]
    fn scalar<'a>(self, results: &mut Reader<'a>) -> Scalar<'a> {
        let mut first = None;
        let mut last = None;
        let mut failure = None;
        let mut sum = 0_i64;
        let mut count = 0;
        for _ in 0..self.results {
            let value = next(results);
            first.get_or_insert(value);
            last = if let Value::Number(number) = value { Some(number) } else { None };
            sum = sum.wrapping_add(last.unwrap_or(0));
            count += i64::from(value != Value::Nil);
            if let Value::Failed(cause) = value {
                failure = Some(cause);
            }
        }

        if let Some(failure) = failure {
            return Scalar::Other(errors::of_failure(failure));
        }
        Scalar::Other(match (self.form, last) {
            (Form::Encoded, _) if let Some(Value::Bytes(it)) = first => return Scalar::Encoded(it),
            (Form::Value | Form::Values | Form::Encoded, _) => {
                return value_of(first.unwrap_or(Value::Nil));
            }
            (Form::Integer, _) => Reply::Integer(last.unwrap_or(0)),
            (Form::Sum, _) => Reply::Integer(sum),
            (Form::Count, _) => Reply::Integer(count),
            (Form::Constant(number), _) => Reply::Integer(number.into()),
            (Form::OkIfSet, None | Some(0)) => Reply::Null,
            (Form::Ok | Form::OkIfSet, _) => Reply::OK,
            (Form::Size(_) | Form::Type, _) => self.form.describe(first),
            (Form::Time { .. }, None) => Reply::Integer(-2),
            (Form::Time { .. }, Some(-1)) => Reply::Integer(-1),
            (Form::Time { from_ms, unit_ms }, Some(left_ms)) => {
                let unit_ms = i64::from(unit_ms);
                Reply::Integer((from_ms + left_ms + unit_ms / 2) / unit_ms)
            }
        })
    }
}

impl Form {
    #[inline(never)]
    fn describe(self, result: Option<Value<'_>>) -> Reply {
        match (self, result.and_then(Description::of)) {
            (Form::Size(_), None) => Reply::Null,
            (Form::Size(key_bytes), Some(it)) => {
                Reply::Integer(it.bytes as i64 + i64::from(key_bytes))
            }
            (_, None) => Reply::status("none"),
            (_, Some(it)) => Reply::Status(Bytes::copy_from_slice(it.type_name.as_bytes())),
        }
    }
}

impl Scalar<'_> {
    #[inline(always)]
    fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        match self {
            Scalar::Bulk(bytes) => reply::bulk(bytes, out),
            Scalar::Encoded(bytes) => out.extend_from_slice(bytes),
            Scalar::Array(array) => encode_array(*array, protocol, out),
            Scalar::Other(reply) => reply.encode(protocol, out),
        }
    }

    fn into_reply(self) -> Reply {
        match self {
            Scalar::Bulk(bytes) => Reply::Bulk(Bytes::copy_from_slice(bytes)),
            Scalar::Encoded(bytes) => Reply::Encoded(Bytes::copy_from_slice(bytes)),
            Scalar::Array(array) => reply_of_array(array),
            Scalar::Other(reply) => reply,
        }
    }
}

/// Decodes the next result.
#[inline(always)]
pub fn next<'a>(results: &mut Reader<'a>) -> Value<'a> {
    Value::read(results).expect("each step has its result")
}

#[inline(always)]
fn value_of(value: Value<'_>) -> Scalar<'_> {
    match value {
        Value::Bytes(bytes) => Scalar::Bulk(bytes),
        Value::Nil | Value::Failed(_) => Scalar::Other(Reply::Null),
        Value::Number(number) => Scalar::Other(Reply::Integer(number)),
        Value::Score(score) => Scalar::Other(Reply::Double(score)),
        Value::Array(Array { form: ArrayForm::Missing, .. }) => Scalar::Other(Reply::NullArray),
        Value::Array(array) => Scalar::Array(array),
    }
}

#[inline(never)]
fn encode_array(array: Array<'_>, protocol: Protocol, out: &mut Vec<u8>) {
    let nests_pairs = reply::begin(array.form, array.count as usize, protocol, out);
    for (at, item) in array.items().enumerate() {
        if nests_pairs && at % 2 == 0 {
            reply::array_header(2, out);
        }
        value_of(item).encode(protocol, out);
    }
}

fn reply_of_array(array: Array<'_>) -> Reply {
    let mut items = array.items().map(|item| value_of(item).into_reply());
    let mut pairs = || std::iter::from_fn(|| items.next().zip(items.next())).collect();
    match array.form {
        ArrayForm::Map => Reply::Map(pairs()),
        ArrayForm::Pairs => Reply::Pairs(pairs()),
        ArrayForm::Streams => Reply::Streams(pairs()),
        ArrayForm::Set => Reply::Set(items.collect()),
        ArrayForm::List | ArrayForm::Missing => Reply::Array(items.collect()),
    }
}
