//! The commands on strings and counters.

use super::keys::Unit;
use super::{Command, Context, Parsed, integer, is};
use crate::data::{Condition, Edit, Read, Shape};
use crate::{Combine, Data, Part, Reply, errors};
use bytes::Bytes;
use wire::cache::ops::{Op, Ttl, TtlWhen, When};

pub(super) fn one(part: Part) -> Parsed {
    Ok(Command::Data(Data::one(part)))
}

/// Builds a command with one part for each item. `combine` selects how the parts' results form the
/// reply.
#[inline]
pub(super) fn each<T>(
    items: impl IntoIterator<Item = T>,
    combine: Combine,
    part: impl FnMut(T) -> Result<Part, Reply>,
) -> Parsed {
    // Use a loop, so that `parts` gets the exact capacity. Collecting into a `Result` ignores the
    // iterator's length, and would allocate room for at least four parts.
    let items = items.into_iter();
    let mut parts = Vec::with_capacity(items.size_hint().0);
    for part in items.map(part) {
        parts.push(part?);
    }
    Ok(Command::Data(Data { parts, combine }))
}

pub(super) fn read(cx: Context, keys: &[Bytes], read: Read, combine: Combine) -> Parsed {
    each(keys, combine, |key| Ok(Part::Read(cx.key(key)?, read)))
}

/// Builds a command that applies `op` to a key, and replies with the result as an integer.
pub(super) fn op(cx: Context, key: &[u8], op: Op<Bytes>) -> Parsed {
    one(Part::write(cx.key(key)?, op, Shape::Integer)?)
}

pub(super) fn edit(cx: Context, key: &[u8], edit: Edit) -> Parsed {
    one(Part::Edit(cx.key(key)?, edit))
}

/// Builds a command that applies `op` to a key, and replies with the key's previous value.
pub(super) fn exchange(cx: Context, key: &[u8], op: Op<Bytes>) -> Parsed {
    edit(cx, key, Edit::Apply(Condition::Always, op, None))
}

pub(super) fn decrement(args: &[Bytes], cx: Context) -> Parsed {
    let by = integer(&args[1])?.checked_neg();
    op(cx, &args[0], Op::Add(by.ok_or(Reply::error("ERR decrement would overflow"))?))
}

pub(super) fn get_range(args: &[Bytes], cx: Context) -> Parsed {
    read(cx, &args[..1], Read::Range(integer(&args[1])?, integer(&args[2])?), Combine::Last)
}

pub(super) fn set_range(args: &[Bytes], cx: Context) -> Parsed {
    let offset = u64::try_from(integer(&args[1])?);
    let offset = offset.map_err(|_| Reply::error("ERR offset is out of range"))?;
    edit(cx, &args[0], Edit::Overwrite(offset, args[2].clone()))
}

fn pairs<'a>(args: &'a [Bytes], name: &str) -> Result<&'a [[Bytes; 2]], Reply> {
    match args.as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(errors::arity(name)),
    }
}

pub(super) fn set_all(args: &[Bytes], cx: Context) -> Parsed {
    each(pairs(args, "mset")?, Combine::Last, |[key, value]| {
        Part::write(cx.key(key)?, Op::Put(value.clone(), Ttl::None, When::Always), Shape::Ok)
    })
}

pub(super) fn set_all_if_absent(args: &[Bytes], cx: Context) -> Parsed {
    let pairs = pairs(args, "msetnx")?.iter();
    let keys = cx.keys(pairs.clone().map(|[key, _]| key))?;
    one(Part::SetAllIfAbsent(keys, pairs.map(|[_, value]| value.clone()).collect()))
}

pub(super) fn set_with_ttl(args: &[Bytes], cx: Context, unit: Unit, name: &str) -> Parsed {
    let ttl = Ttl::Ms(unit.positive_ttl_ms(&args[1], cx, name)?);
    one(Part::write(cx.key(&args[0])?, Op::Put(args[2].clone(), ttl, When::Always), Shape::Ok)?)
}

/// The expiry option of `SET` or `GETEX`.
#[derive(Clone, Copy)]
enum Expiry<'a> {
    Unset,
    /// An expiry option that takes no time argument: `KEEPTTL` or `PERSIST`.
    Keyword,
    Time(Unit, &'a [u8]),
}

impl<'a> Expiry<'a> {
    /// Parses the expiry option at the front of `rest` into `self`, and returns the arguments after
    /// it. `keyword` is the option that takes no time: `KEEPTTL` or `PERSIST`. Repeating an option
    /// is allowed, but two different expiry options are a syntax error.
    fn take(&mut self, rest: &'a [Bytes], keyword: &str) -> Result<&'a [Bytes], Reply> {
        let after;
        (*self, after) = match (*self, Unit::of_option(&rest[0]), rest) {
            (Expiry::Unset | Expiry::Keyword, None, _) if is(&rest[0], keyword) => {
                (Expiry::Keyword, &rest[1..])
            }
            (Expiry::Unset, Some(unit), [_, time, after @ ..]) => (Expiry::Time(unit, time), after),
            (Expiry::Time(earlier, _), Some(unit), [_, time, after @ ..]) if earlier == unit => {
                (Expiry::Time(unit, time), after)
            }
            _ => return Err(errors::SYNTAX),
        };
        Ok(after)
    }
}

pub(super) fn set(args: &[Bytes], cx: Context) -> Parsed {
    let (mut when, mut condition, mut returns_old) = (When::Always, Condition::Always, false);
    let (mut expiry, mut rest) = (Expiry::Unset, &args[2..]);
    while let [option, after @ ..] = rest {
        let is_unconditional = condition == Condition::Always;
        rest = match after {
            _ if is(option, "get") => {
                returns_old = true;
                after
            }
            _ if is(option, "nx") && when != When::Present && is_unconditional => {
                when = When::Absent;
                after
            }
            _ if is(option, "xx") && when != When::Absent && is_unconditional => {
                when = When::Present;
                after
            }
            [value, after @ ..]
                if (is(option, "ifeq") || is(option, "ifne"))
                    && when == When::Always
                    && is_unconditional =>
            {
                let make = if is(option, "ifeq") { Condition::Equal } else { Condition::Unequal };
                condition = make(value.clone());
                after
            }
            _ => expiry.take(rest, "keepttl")?,
        };
    }
    let ttl = match expiry {
        Expiry::Unset => Ttl::None,
        Expiry::Keyword => Ttl::Keep,
        Expiry::Time(unit, time) => Ttl::Ms(unit.positive_ttl_ms(time, cx, "set")?),
    };
    let put = Op::Put(args[1].clone(), ttl, when);
    if condition == Condition::Always && !returns_old {
        return one(Part::write(cx.key(&args[0])?, put, Shape::Ok)?);
    }
    edit(cx, &args[0], Edit::Apply(condition, put, (!returns_old).then_some(Shape::Ok)))
}

pub(super) fn get_and_expire(args: &[Bytes], cx: Context) -> Parsed {
    let (mut expiry, mut rest) = (Expiry::Unset, &args[1..]);
    while !rest.is_empty() {
        rest = expiry.take(rest, "persist")?;
    }
    match expiry {
        Expiry::Unset => read(cx, args, Read::Value, Combine::Last),
        Expiry::Keyword => exchange(cx, &args[0], Op::Persist),
        Expiry::Time(unit, time) => {
            let ttl_ms = unit.positive_ttl_ms(time, cx, "getex")?;
            exchange(cx, &args[0], Op::Expire(ttl_ms, TtlWhen::ALWAYS))
        }
    }
}
