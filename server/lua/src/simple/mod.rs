//! Simple scripts: a closed subset of Lua, from which shortcuts are derived. It covers the scripts
//! of most locks and rate limiters.
//!
//! | construct | supported |
//! |---|---|
//! | statements | `local` and assignment with one name, `if`, a command, `return` with a value |
//! | values | `nil`, booleans, integers, strings without escapes, `KEYS[n]`, `ARGV[n]`, local variables |
//! | operators | `or`, `and`, `not`, comparisons, `+`, `-`, `*` |
//! | functions | `tonumber`, `redis.call`, `redis.pcall` |

mod parse;
mod shortcut;
mod tokens;
mod value;

use bytes::Bytes;

/// A parsed simple script.
#[derive(Debug)]
pub(crate) struct Program {
    body: Vec<Statement>,
    variables: usize,
}

#[derive(Debug)]
enum Statement {
    Assign(usize, Expression),
    Evaluate(Expression),
    If(Expression, Vec<Statement>, Vec<Statement>),
    Return(Expression),
}

#[derive(Debug)]
enum Expression {
    Constant(Value),
    /// A local variable. Each declaration has its own number.
    Variable(usize),
    /// An element of `KEYS`, counted from 0.
    Key(usize),
    /// An element of `ARGV`, counted from 0.
    Argument(usize),
    Not(Box<Expression>),
    ToNumber(Box<Expression>),
    Binary(Operator, Box<[Expression; 2]>),
    Command(Call),
}

/// A call of `redis.call` or `redis.pcall`.
#[derive(Debug)]
struct Call {
    words: Vec<Expression>,
    /// True for `pcall`.
    is_protected: bool,
    /// The line of its opening parenthesis, which Lua names in an error.
    line: usize,
}

#[derive(Clone, Copy, Debug)]
enum Operator {
    Or,
    And,
    Equal,
    Unequal,
    /// `<`, `<=`, `>` or `>=`.
    Order(fn(&i64, &i64) -> bool),
    /// `+`, `-` or `*`.
    Arithmetic(fn(i64, i64) -> Option<i64>),
}

#[derive(Clone, PartialEq, Debug)]
enum Value {
    Nil,
    Boolean(bool),
    /// A whole number that Lua's 64-bit floats represent exactly.
    Integer(i64),
    Text(Bytes),
}

impl Value {
    fn parse_integer(text: &[u8]) -> Option<Value> {
        Value::integer(str::from_utf8(text).ok()?.parse().ok()?)
    }

    fn integer(number: i64) -> Option<Value> {
        (number.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS).then_some(Value::Integer(number))
    }
}
