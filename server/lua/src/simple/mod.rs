//! Simple scripts: a closed subset of Lua that runs without a sandbox, on the caller's thread. It
//! covers the scripts of most locks and rate limiters.
//!
//! | construct | supported |
//! |---|---|
//! | statements | `local` and assignment with one name, `if`, a command, `return` with a value or a flat list |
//! | values | `nil`, booleans, integers, strings without escapes, `KEYS[n]`, `ARGV[n]`, local variables |
//! | operators | `or`, `and`, `not`, comparisons, `+`, `-`, `*` |
//! | functions | `tonumber`, `redis.call`, `redis.pcall` |
//!
//! # Invariants
//!
//! - A run either sends the same commands and gives the same reply as Lua, or it *declines*. It
//!   declines at every error, so all error replies come from Lua.
//! - A run is short: there are no loops, and both the script and its strings have size limits.

mod evaluate;
mod parse;
mod shortcut;
mod tokens;

use bytes::Bytes;

/// A parsed simple script.
#[derive(Debug)]
pub struct Program {
    body: Vec<Statement>,
    variables: usize,
    tokens: usize,
}

impl Program {
    /// An estimate of the program's memory, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.tokens * size_of::<Statement>()
    }
}

#[derive(Debug)]
enum Statement {
    Assign(usize, Expression),
    Evaluate(Expression),
    If(Expression, Vec<Statement>, Vec<Statement>),
    Return(Expression),
    ReturnList(Vec<Expression>),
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
    /// A status reply, which is a table in Lua.
    Status(Bytes),
}

impl Value {
    fn parse_integer(text: &[u8]) -> Option<Value> {
        Value::integer(str::from_utf8(text).ok()?.parse().ok()?)
    }

    fn integer(number: i64) -> Option<Value> {
        (number.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS).then_some(Value::Integer(number))
    }
}
