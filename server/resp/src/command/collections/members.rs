//! The commands that hashes, sets and sorted sets have alike.

use super::{Variadic, call, signed, verbatim};
use crate::command::{Args, Parsed, integer, is};
use crate::{Form, Plan, Reply, errors};
use wire::cache::steps::collections::{Detail, Kind, Op, Part};

/// Plans `HGET`, `SISMEMBER` and their like.
#[inline]
pub fn look(args: Args<'_>, plan: &mut Plan, kind: Kind, detail: Detail) -> Parsed {
    call(plan, kind, Op::Look, &args[..1], |operands| {
        operands.choice(detail).flag(false).bytes(args[1]);
        Ok(())
    })
}

/// Plans `HMGET`, `SMISMEMBER` or `ZMSCORE`.
pub fn look_at_each(args: Args<'_>, plan: &mut Plan, kind: Kind, detail: Detail) -> Parsed {
    call(plan, kind, Op::Look, &args[..1], |operands| {
        operands.choice(detail).flag(true);
        args[1..].iter().try_for_each(|name| verbatim(operands, &[name]))
    })
}

/// Plans `HGETALL`, `SMEMBERS` and their like.
pub fn all(args: Args<'_>, plan: &mut Plan, kind: Kind, part: Part) -> Parsed {
    call(plan, kind, Op::All, &args[..1], |operands| {
        operands.choice(part);
        Ok(())
    })
}

/// Plans `HDEL`, `SREM` or `ZREM`.
pub fn remove(args: Args<'_>, plan: &mut Plan, kind: Kind) -> Parsed {
    let (elements, _) = args[1..].as_chunks::<1>();
    let command = Variadic { kind, op: Op::Remove, key: args[0], elements, form: Form::Sum };
    command.plan(plan, |_| {}, verbatim)
}

/// Plans `HRANDFIELD`, `SRANDMEMBER` or `ZRANDMEMBER`.
pub fn sample(args: Args<'_>, plan: &mut Plan, kind: Kind) -> Parsed {
    let count = args.get(1).map(|it| signed(it)).transpose()?;
    let part = match (kind, args.get(2..).unwrap_or_default()) {
        (_, []) => Part::Name,
        (Kind::Hash, [option]) if is(option, "withvalues") => Part::Both,
        (Kind::SortedSet, [option]) if is(option, "withscores") => Part::Both,
        _ => return Err(errors::SYNTAX),
    };

    if part == Part::Both && count.is_some_and(|count| count.abs() > i64::MAX / 2) {
        return Err(Reply::error("ERR value is out of range"));
    }

    let seed = plan.next_seed();
    call(plan, kind, Op::Sample, &args[..1], |operands| {
        operands.unsigned(seed).choice(part).flag(count.is_some()).number(count.unwrap_or(1));
        Ok(())
    })
}

/// Plans `HSCAN`, `SSCAN` or `ZSCAN`.
pub fn scan(args: Args<'_>, plan: &mut Plan, kind: Kind) -> Parsed {
    let cursor = crate::command::keys::cursor(args[1])?;
    let mut pattern = &b"*"[..];
    let mut count = 10;
    let mut part = if kind == Kind::Set { Part::Name } else { Part::Both };

    let mut rest = &args[2..];
    while !rest.is_empty() {
        rest = match rest {
            [option, text, after @ ..] if is(option, "match") => {
                pattern = crate::pattern(text).map(|_| *text)?;
                after
            }
            [option, number, after @ ..] if is(option, "count") && integer(number)? > 0 => {
                count = integer(number)?;
                after
            }
            [option, after @ ..] if is(option, "novalues") && kind == Kind::Hash => {
                part = Part::Name;
                after
            }
            _ => return Err(errors::SYNTAX),
        };
    }

    call(plan, kind, Op::Scan, &args[..1], |operands| {
        operands.unsigned(cursor).number(count).choice(part).bytes(pattern);
        Ok(())
    })
}
