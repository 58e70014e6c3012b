//! The commands that write fields of hashes.

use super::{Variadic, call, float, verbatim};
use crate::command::{Args, Parsed, integer};
use crate::{Form, Plan, Reply, errors};
use wire::cache::steps::collections::Kind::Hash;
use wire::cache::steps::collections::Op;

/// Plans `HSET`, or `HMSET`, which replies `OK`.
#[inline]
pub fn set(args: Args<'_>, plan: &mut Plan, name: &str, form: Form) -> Parsed {
    let (elements, []) = args[1..].as_chunks::<2>() else { return Err(errors::arity(name)) };
    let command = Variadic { kind: Hash, op: Op::Insert, key: args[0], elements, form };
    command.plan(plan, |operands| _ = operands.flag(false), verbatim)
}

pub fn set_if_absent(args: Args<'_>, plan: &mut Plan) -> Parsed {
    call(plan, Hash, Op::Insert, &args[..1], |operands| {
        operands.flag(true).bytes(args[1]).bytes(args[2]);
        Ok(())
    })
}

pub fn add(args: Args<'_>, plan: &mut Plan) -> Parsed {
    call(plan, Hash, Op::Add, &args[..1], |operands| {
        operands.bytes(args[1]).number(integer(args[2])?);
        Ok(())
    })
}

pub fn add_float(args: Args<'_>, plan: &mut Plan) -> Parsed {
    if float(args[2]).ok_or(errors::NOT_FLOAT)?.is_infinite() {
        return Err(Reply::error("ERR value is NaN or Infinity"));
    }
    call(plan, Hash, Op::AddFloat, &args[..1], |operands| verbatim(operands, &[args[1], args[2]]))
}
