//! The commands on lists, besides their pops.

use super::{UNLIMITED, Variadic, blocking, call, call_for_ok, end_named, not_negative};
use super::{signed, timeout_in_seconds, verbatim, write_indices};
use crate::command::{Args, Parsed, integer, is};
use crate::{Form, Plan, Reply, errors};
use wire::cache::steps::collections::Kind::List;
use wire::cache::steps::collections::{End, Op, Part};

const SIDES: [&str; 2] = ["left", "right"];
const ZERO_RANK: &str = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list";

/// Whether a push creates its list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Creates {
    Yes,
    No,
}

#[inline]
pub fn push(args: Args<'_>, plan: &mut Plan, end: End, creates: Creates) -> Parsed {
    let (elements, _) = args[1..].as_chunks::<1>();
    let command =
        Variadic { kind: List, op: Op::Push, key: args[0], elements, form: Form::Integer };
    command.plan(plan, |operands| _ = operands.choice(end).flag(creates == Creates::Yes), verbatim)
}

pub fn index(args: Args<'_>, plan: &mut Plan) -> Parsed {
    call(plan, List, Op::Index, &args[..1], |operands| {
        operands.number(integer(args[1])?);
        Ok(())
    })
}

pub fn replace(args: Args<'_>, plan: &mut Plan) -> Parsed {
    call_for_ok(plan, List, Op::Replace, args[0], |operands| {
        operands.number(integer(args[1])?).bytes(args[2]);
        Ok(())
    })
}

pub fn range(args: Args<'_>, plan: &mut Plan) -> Parsed {
    call(plan, List, Op::Range, &args[..1], |operands| {
        write_indices(operands, args[1], args[2], End::First)?;
        operands.choice(Part::Name);
        Ok(())
    })
}

pub fn trim(args: Args<'_>, plan: &mut Plan) -> Parsed {
    call_for_ok(plan, List, Op::Trim, args[0], |operands| {
        write_indices(operands, args[1], args[2], End::First)
    })
}

pub fn insert(args: Args<'_>, plan: &mut Plan) -> Parsed {
    call(plan, List, Op::InsertBeside, &args[..1], |operands| {
        operands.choice(end_named(args[1], ["before", "after"])?).bytes(args[2]).bytes(args[3]);
        Ok(())
    })
}

pub fn remove(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let count = signed(args[1])?;
    call(plan, List, Op::RemoveEqual, &args[..1], |operands| {
        operands.choice(end_of(count)).unsigned(or_unlimited(count.unsigned_abs())).bytes(args[2]);
        Ok(())
    })
}

pub fn positions(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let (options, []) = args[2..].as_chunks() else { return Err(errors::SYNTAX) };
    let mut rank = 1;
    let mut count = None;
    let mut compared_max = 0;
    for [option, value] in options {
        let limit = |name| {
            not_negative(value).map_err(|_| Reply::error(format!("ERR {name} can't be negative")))
        };
        if is(option, "rank") {
            rank = signed(value)?;
            if rank == 0 {
                return Err(Reply::error(ZERO_RANK));
            }
        } else if is(option, "count") {
            count = Some(limit("COUNT")?);
        } else if is(option, "maxlen") {
            compared_max = limit("MAXLEN")?;
        } else {
            return Err(errors::SYNTAX);
        }
    }

    call(plan, List, Op::Positions, &args[..1], |operands| {
        operands.choice(end_of(rank)).unsigned(rank.unsigned_abs() - 1).flag(count.is_some());
        operands.unsigned(count.map_or(1, or_unlimited)).unsigned(or_unlimited(compared_max));
        operands.bytes(args[1]);
        Ok(())
    })
}

/// Plans `LMOVE`, or `RPOPLPUSH`, which has only the two keys.
pub fn move_end(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let [from, to] = match &args[2..] {
        [from, to] => [end_named(from, SIDES)?, end_named(to, SIDES)?],
        _ => [End::Last, End::First],
    };
    call(plan, List, Op::MoveEnd, &args[..2], |operands| {
        operands.choice(from).choice(to);
        Ok(())
    })
}

/// Plans `BLMOVE` or `BRPOPLPUSH`.
pub fn move_end_blocking(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let (seconds, rest) = args.split_last().expect("the arity was checked");
    let parsed = move_end(rest, plan)?;
    blocking(Ok(parsed), timeout_in_seconds(seconds)?)
}

/// The end from which a signed count or rank counts.
fn end_of(number: i64) -> End {
    if number < 0 { End::Last } else { End::First }
}

fn or_unlimited(limit: u64) -> u64 {
    if limit == 0 { UNLIMITED } else { limit }
}
