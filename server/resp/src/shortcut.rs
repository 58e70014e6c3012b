//! Shortcuts: scripts that a shard can run as one or two operations on one key, so that they take
//! one round trip.
//!
//! | form | operations |
//! |---|---|
//! | compare, and then delete or expire | the write, on condition of the value |
//! | count, and then expire | the addition, and the write, on condition of the sum or only of success |
//!
//! The `lua` crate derives a shortcut from a script's meaning. Here it is applied to a call's
//! arguments.

use crate::{Reply, errors, hot};
use bytes::Bytes;
use std::cmp::Ordering;
use wire::cache::ops::{Failure, IfValue, Keyed, OP_BYTES, Op, Outcome, parse_integer};

/// The maximum size of an argument in a call of a shortcut, in bytes.
const ARGUMENT_BYTES_MAX: usize = 4 << 10;

/// The operations and replies of a script with one key.
#[derive(Clone, PartialEq, Debug)]
pub struct Shortcut {
    /// The number of arguments that the script uses.
    pub arguments: usize,
    /// The arguments that it converts to numbers. Each must be an integer in its shortest form that
    /// Lua represents exactly.
    pub numbers: Vec<usize>,
    /// The command that adds to the key, and the text that Lua appends to its error.
    pub count: Option<(Template, Bytes)>,
    /// The value that the key must have for the write; `None` = any.
    pub expected: Option<Operand>,
    /// The command that deletes the key or sets its TTL.
    pub write: Template,
    /// The number with which the script compares the sum to choose its reply.
    pub limit: Option<Operand>,
    /// The reply in each case; `None` = the sum.
    pub replies: Vec<(Case, Option<Reply>)>,
}

/// A command on the script's key.
#[derive(Clone, PartialEq, Debug)]
pub struct Template {
    /// The command's name, in lower case.
    pub name: Vec<u8>,
    /// The word after the key, if there is one.
    pub operand: Option<Operand>,
}

/// A word that is known before the script runs.
#[derive(Clone, PartialEq, Debug)]
pub enum Operand {
    /// A constant.
    Text(Bytes),
    /// An element of `ARGV`, counted from 0.
    Argument(usize),
}

/// All that a script can learn about its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Case {
    /// The key is absent.
    Absent,
    /// Whether the key's value, or the sum, is the expected one, and how the sum compares with the
    /// limit.
    Present(bool, Ordering),
}

/// A shortcut with the arguments of one call.
#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    count: Option<Op<&'a [u8]>>,
    expected: Option<&'a [u8]>,
    write: Op<&'a [u8]>,
    /// The argument for [`Shortcut::reply`].
    pub limit: i64,
}

/// True if Lua represents an integer and its neighbours exactly. Comparing any sum with it then
/// gives the exact result.
pub fn is_exact(number: i64) -> bool {
    number.unsigned_abs() < 1 << f64::MANTISSA_DIGITS
}

impl Shortcut {
    /// Applies the shortcut to a call's arguments. Returns `None` if the call must run as a script.
    #[inline]
    pub fn plan<'a, A: AsRef<[u8]>>(&'a self, args: &'a [A]) -> Option<Plan<'a>> {
        let args = args
            .get(..self.arguments)
            .filter(|it| it.iter().all(|it| it.as_ref().len() <= ARGUMENT_BYTES_MAX))?;
        self.numbers
            .iter()
            .all(|at| parse_integer(args[*at].as_ref()).is_some_and(is_exact))
            .then_some(())?;
        let word = |operand: &'a Operand| match operand {
            Operand::Text(text) => &text[..],
            Operand::Argument(at) => args[*at].as_ref(),
        };
        let op = |it: &'a Template| {
            Some(hot::write(&it.name, it.operand.as_ref().map(word).as_slice())?.0)
        };
        let count = match &self.count {
            Some((template, _)) => Some(op(template)?),
            None => None,
        };
        let limit = self.limit.as_ref().map_or(Some(0), |it| parse_integer(word(it)))?;
        Some(Plan {
            count,
            expected: self.expected.as_ref().map(word),
            write: op(&self.write)?,
            limit,
        })
    }

    /// The number of operations in a call.
    #[inline]
    pub fn operations(&self) -> usize {
        1 + usize::from(self.count.is_some())
    }

    /// Builds the script's reply from the results of a call's operations, which `next` returns in
    /// turn.
    #[inline]
    pub fn reply(&self, limit: i64, mut next: impl FnMut() -> Outcome) -> Reply {
        let (count, written) =
            (self.count.as_ref().map(|(_, position)| (next(), position)), next());
        let (case, sum) = match (count, written) {
            (_, Err(Failure::Full)) => return errors::OOM,
            (Some((Err(failure), position)), _) => {
                let Reply::Error(text) = errors::of_failure(failure) else {
                    unreachable!("it is an error")
                };
                return Reply::error([&text[..], position].concat());
            }
            (Some((Ok(sum), _)), _) => {
                (Case::Present(written.is_ok(), sum.cast_signed().cmp(&limit)), sum.cast_signed())
            }
            (None, Ok(0)) => (Case::Absent, 0),
            (None, _) => (Case::Present(written.is_ok(), Ordering::Equal), 0),
        };
        let (_, reply) =
            self.replies.iter().find(|it| it.0 == case).expect("each case has a reply");
        // The sum has passed through one of Lua's floating-point numbers.
        reply.clone().unwrap_or(Reply::Integer(sum as f64 as i64))
    }
}

impl Plan<'_> {
    /// An upper bound on the size of the call's operations and condition, for a name of
    /// `name_bytes` bytes.
    #[inline]
    pub fn bytes(&self, name_bytes: usize) -> usize {
        2 * (OP_BYTES + name_bytes) + IfValue::BYTES + self.expected.map_or(0, <[u8]>::len)
    }

    /// Appends the call's atomic group to a list that has `before` operations, and its condition to
    /// `conditions`.
    #[inline]
    pub fn write(&self, name: &[u8], before: usize, ops: &mut Vec<u8>, conditions: &mut Vec<u8>) {
        if let Some(op) = self.count {
            Keyed { joins: false, key: name, op }.write(ops);
        }
        Keyed { joins: self.count.is_some(), key: name, op: self.write }.write(ops);
        let index =
            u16::try_from(before + usize::from(self.count.is_some())).expect("a list is short");
        IfValue { index, value: self.expected }.write(conditions);
    }
}
