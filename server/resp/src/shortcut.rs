//! Shortcuts: scripts on one key that a shard can run as up to three steps, without Lua.
//!
//! | form | steps |
//! |---|---|
//! | compare, and then delete or expire | a test of the value, and the write if it is true |
//! | count, and then expire | the addition, perhaps a test of the sum, and the write |
//!
//! The `lua` crate derives a shortcut from a script's meaning. Here it is applied to a call's
//! arguments.

use crate::plan::Place;
use crate::shape::next;
use crate::{Args, Plan, Reply, errors};
use bytes::Bytes;
use std::cmp::Ordering;
use wire::bytes::Reader;
use wire::cache::ops::{TtlWhen, parse_integer};
use wire::cache::steps::Action;
use wire::cache::steps::results::Value;
use wire::limits::APPLY_TTL_MS_MAX;

/// The maximum size of an argument in a call of a shortcut, in bytes.
const ARGUMENT_BYTES_MAX: usize = 4 << 10;

/// The steps and replies of a script with one key.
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

/// True if Lua represents an integer and its neighbours exactly. Comparing any sum with it then
/// gives the exact result.
pub fn is_exact(number: i64) -> bool {
    number.unsigned_abs() < 1 << f64::MANTISSA_DIGITS
}

impl Shortcut {
    /// Adds the steps of a call to a plan, as one unit, and returns the argument for
    /// [`Shortcut::reply`]. Returns `None`, and adds nothing, if the call must run as a script.
    #[inline]
    pub fn plan(&self, key: &[u8], args: Args<'_>, plan: &mut Plan) -> Option<i64> {
        let args = args.get(..self.arguments)?;
        let are_short = args.iter().all(|arg| arg.len() <= ARGUMENT_BYTES_MAX);
        let is_number = |at: &usize| parse_integer(args[*at]).is_some_and(is_exact);
        if !are_short || !self.numbers.iter().all(is_number) {
            return None;
        }

        let count = match &self.count {
            Some((template, _)) => Some(template.action(args)?),
            None => None,
        };
        let test = self.expected.as_ref().map(|it| Action::Equals(it.word(args)));
        let write = self.write.action(args)?;
        let limit = self.limit.as_ref().map_or(Some(0), |it| parse_integer(it.word(args)))?;

        // Only the first step can fail, because all have the same key.
        let mut place = Place::First;
        for action in count.into_iter().chain(test).chain([write]) {
            plan.add(place, key, action).ok()?;
            place = Place::IfTrue;
        }
        Some(limit)
    }

    /// Consumes the results of a call's steps, and returns the script's reply.
    #[inline]
    pub fn reply(&self, limit: i64, results: &mut Reader<'_>) -> Reply {
        let count = self.count.as_ref().map(|(_, position)| (next(results), position));
        let test = self.expected.as_ref().map(|_| next(results));
        let has_written = next(results) == Value::Number(1);

        let (case, sum) = match (count, test) {
            (Some((Value::Failed(failure), position)), _) => {
                let error = errors::of_failure(failure);
                return Reply::error([error.error_text().unwrap_or_default(), position].concat());
            }
            (None, Some(Value::Failed(failure))) => return errors::of_failure(failure),
            (Some((Value::Number(sum), _)), _) => {
                (Case::Present(has_written, sum.cmp(&limit)), sum)
            }
            (_, None | Some(Value::Nil)) if !has_written => (Case::Absent, 0),
            _ => (Case::Present(has_written, Ordering::Equal), 0),
        };
        let (_, reply) =
            self.replies.iter().find(|it| it.0 == case).expect("each case has a reply");

        // The sum has passed through one of Lua's floating-point numbers.
        reply.clone().unwrap_or(Reply::Integer(sum as f64 as i64))
    }
}

impl Template {
    /// The command's action, unless its operand is unusual.
    #[inline]
    fn action(&self, args: Args<'_>) -> Option<Action<'static>> {
        let number = || parse_integer(self.operand.as_ref()?.word(args));
        let expire = |unit_ms: u64| {
            let ttl_ms = u64::try_from(number()?).ok()?.checked_mul(unit_ms)?;
            let is_usual = (1..=APPLY_TTL_MS_MAX).contains(&ttl_ms);
            is_usual.then_some(Action::Expire(ttl_ms, TtlWhen::ALWAYS))
        };

        match &self.name[..] {
            b"del" | b"unlink" => Some(Action::Delete),
            b"incr" => Some(Action::Add(1)),
            b"decr" => Some(Action::Add(-1)),
            b"incrby" => number().map(Action::Add),
            b"decrby" => number()?.checked_neg().map(Action::Add),
            b"expire" => expire(1000),
            b"pexpire" => expire(1),
            _ => None,
        }
    }
}

impl Operand {
    #[inline]
    fn word<'a>(&'a self, args: Args<'a>) -> &'a [u8] {
        match self {
            Operand::Text(text) => text,
            Operand::Argument(at) => args[*at],
        }
    }
}
