//! Operations on constants, with the results that Lua has. Each returns `None` where Lua would
//! raise an error.

use resp::Reply;

use super::{Operator, Value};

impl Operator {
    /// Applies the operator. For `or` and `and`, the left operand must not have decided the result.
    pub(super) fn apply(self, left: Value, right: Value) -> Option<Value> {
        use Value::{Boolean, Integer};
        match (self, left, right) {
            (Operator::Or | Operator::And, _, right) => Some(right),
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
    pub(super) fn is_true(&self) -> bool {
        !matches!(self, Value::Nil | Value::Boolean(false))
    }

    /// Converts as Lua's `tonumber` does.
    pub(super) fn into_number(self) -> Option<Value> {
        match self {
            Value::Integer(_) => Some(self),
            Value::Text(text) => Value::parse_integer(&text),
            Value::Nil | Value::Boolean(_) => Some(Value::Nil),
        }
    }

    pub(super) fn into_reply(self) -> Reply {
        match self {
            Value::Nil | Value::Boolean(false) => Reply::Null,
            Value::Boolean(true) => Reply::Integer(1),
            Value::Integer(number) => Reply::Integer(number),
            Value::Text(text) => Reply::Bulk(text),
        }
    }
}
