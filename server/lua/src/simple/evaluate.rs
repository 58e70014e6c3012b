//! Runs a simple script. Each function returns `None` to decline the run.

use std::ops::ControlFlow::{self, Break, Continue};

use bytes::Bytes;
use resp::Reply;

use super::{Call, Expression, Operator, Program, Statement, Value};
use crate::Host;

/// The maximum size of a string, in bytes.
const TEXT_BYTES_MAX: usize = 16 << 10;

impl Program {
    /// Runs the script, and returns its reply. After `None`, the caller must discard the script's
    /// writes, and run it in a [`Sandbox`](crate::Sandbox).
    pub fn run(&self, keys: &[Bytes], args: &[Bytes], host: &mut dyn Host) -> Option<Reply> {
        let mut run = Run { keys, args, host, variables: vec![Value::Nil; self.variables] };
        Some(run.block(&self.body)?.break_value().unwrap_or(Reply::Null))
    }
}

struct Run<'a> {
    keys: &'a [Bytes],
    args: &'a [Bytes],
    host: &'a mut dyn Host,
    variables: Vec<Value>,
}

impl Run<'_> {
    fn block(&mut self, block: &[Statement]) -> Option<ControlFlow<Reply>> {
        for statement in block {
            match statement {
                Statement::Assign(variable, value) => {
                    self.variables[*variable] = self.value(value)?
                }
                Statement::Evaluate(command) => drop(self.value(command)?),
                Statement::If(condition, then, otherwise) => {
                    let branch = if self.value(condition)?.is_true() { then } else { otherwise };
                    if let Break(reply) = self.block(branch)? {
                        return Some(Break(reply));
                    }
                }
                Statement::Return(value) => return Some(Break(self.value(value)?.into_reply())),
                Statement::ReturnList(items) => {
                    let all: Option<Vec<_>> = items.iter().map(|it| self.value(it)).collect();
                    let list = all?.into_iter().take_while(|it| *it != Value::Nil);
                    return Some(Break(Reply::Array(list.map(Value::into_reply).collect())));
                }
            }
        }
        Some(Continue(()))
    }

    fn value(&mut self, expression: &Expression) -> Option<Value> {
        let element = |it: Option<&Bytes>| it.cloned().map_or(Some(Value::Nil), Value::text);
        match expression {
            Expression::Constant(value) => Some(value.clone()),
            Expression::Variable(variable) => Some(self.variables[*variable].clone()),
            Expression::Key(at) => element(self.keys.get(*at)),
            Expression::Argument(at) => element(self.args.get(*at)),
            Expression::Not(operand) => Some(Value::Boolean(!self.value(operand)?.is_true())),
            Expression::ToNumber(operand) => self.value(operand)?.into_number(),
            Expression::Binary(operator, operands) => self.binary(*operator, operands),
            Expression::Command(Call { words, .. }) => {
                let words: Option<Vec<_>> =
                    words.iter().map(|it| self.value(it)?.into_argument()).collect();
                Value::from_reply(self.host.call(&words?))
            }
        }
    }

    fn binary(&mut self, operator: Operator, [left, right]: &[Expression; 2]) -> Option<Value> {
        let left = self.value(left)?;
        if let (Operator::Or, true) | (Operator::And, false) = (operator, left.is_true()) {
            return Some(left);
        }
        operator.apply(left, self.value(right)?)
    }
}

impl Operator {
    /// Applies the operator. For `or` and `and`, the left operand must not have decided the result.
    pub(super) fn apply(self, left: Value, right: Value) -> Option<Value> {
        use Value::{Boolean, Integer, Status};
        match (self, left, right) {
            (Operator::Or | Operator::And, _, right) => Some(right),
            // Lua compares tables by identity.
            (_, Status(_), Status(_)) => None,
            (Operator::Equal, left, right) => Some(Boolean(left == right)),
            (Operator::Unequal, left, right) => Some(Boolean(left != right)),
            (Operator::Order(holds), Integer(left), Integer(right)) => {
                Some(Boolean(holds(&left, &right)))
            }
            (Operator::Order(_), ..) => None,
            (Operator::Arithmetic(compute), left, right) => {
                match (left.into_number()?, right.into_number()?) {
                    (Integer(left), Integer(right)) => Value::integer(compute(left, right)?),
                    _ => None,
                }
            }
        }
    }
}

impl Value {
    fn text(text: Bytes) -> Option<Value> {
        (text.len() <= TEXT_BYTES_MAX).then_some(Value::Text(text))
    }

    fn from_reply(reply: Reply) -> Option<Value> {
        match reply {
            Reply::Null => Some(Value::Boolean(false)),
            Reply::Integer(number) => Value::integer(number),
            Reply::Bulk(text) => Value::text(text),
            Reply::Status(text) => Some(Value::Status(text)),
            _ => None,
        }
    }

    pub(super) fn is_true(&self) -> bool {
        !matches!(self, Value::Nil | Value::Boolean(false))
    }

    /// Converts as Lua's `tonumber` does.
    pub(super) fn into_number(self) -> Option<Value> {
        match self {
            Value::Integer(_) => Some(self),
            Value::Text(text) => Value::parse_integer(&text),
            Value::Nil | Value::Boolean(_) | Value::Status(_) => Some(Value::Nil),
        }
    }

    fn into_argument(self) -> Option<Bytes> {
        match self {
            Value::Integer(number) => Some(number.to_string().into()),
            Value::Text(text) => Some(text),
            Value::Nil | Value::Boolean(_) | Value::Status(_) => None,
        }
    }

    pub(super) fn into_reply(self) -> Reply {
        match self {
            Value::Nil | Value::Boolean(false) => Reply::Null,
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(number),
            Value::Text(text) => Reply::Bulk(text),
            Value::Status(text) => Reply::Status(text),
        }
    }
}
