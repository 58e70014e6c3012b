//! The commands on strings and counters.

use super::keys::Unit;
use super::{Args, Command, Parsed, integer, is};
use crate::plan::Place;
use crate::{Form, Plan, Reply, Shape, errors};
use wire::cache::ops::{Ttl, TtlWhen, When};
use wire::cache::steps::Action;

/// Plans a command with one step.
#[inline]
pub(super) fn one(plan: &mut Plan, key: &[u8], action: Action<'_>, form: Form) -> Parsed {
    plan.add(Place::First, key, action)?;
    Ok(Command::Data(Shape::of_one(form)))
}

/// Plans a command with one step, whose result is its reply as an integer.
#[inline]
pub(super) fn number(plan: &mut Plan, key: &[u8], action: Action<'_>) -> Parsed {
    one(plan, key, action, Form::Integer)
}

/// Plans the same step for each key.
#[inline]
pub(super) fn each(plan: &mut Plan, keys: Args<'_>, action: Action<'_>, form: Form) -> Parsed {
    for key in keys {
        plan.add(Place::First, key, action)?;
    }
    Ok(shaped(keys.len(), form))
}

/// Plans a write whose reply is the key's previous value. It leaves a collection as it is.
pub(super) fn exchange(plan: &mut Plan, key: &[u8], action: Action<'_>) -> Parsed {
    plan.add(Place::First, key, Action::Get)?;
    plan.add(Place::IfTrue, key, action)?;
    Ok(shaped(2, Form::Value))
}

/// A put without a TTL.
pub(super) fn put(value: &[u8], when: When) -> Action<'_> {
    Action::Put(value, Ttl::None, when)
}

pub(super) fn decrement(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let by = integer(args[1])?.checked_neg().ok_or(Reply::error("ERR decrement would overflow"))?;
    number(plan, args[0], Action::Add(by))
}

pub(super) fn delete_if_equal(args: Args<'_>, plan: &mut Plan) -> Parsed {
    plan.add(Place::First, args[0], Action::Equals(args[1]))?;
    plan.add(Place::IfTrue, args[0], Action::Delete)?;
    Ok(shaped(2, Form::Integer))
}

pub(super) fn get_range(args: Args<'_>, plan: &mut Plan) -> Parsed {
    one(plan, args[0], Action::Range(integer(args[1])?, integer(args[2])?), Form::Value)
}

pub(super) fn set_range(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let offset = u64::try_from(integer(args[1])?);
    let offset = offset.map_err(|_| Reply::error("ERR offset is out of range"))?;
    number(plan, args[0], Action::Overwrite(offset, args[2]))
}

pub(super) fn set_all(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let pairs = pairs(args, "mset")?;
    for [key, value] in pairs {
        plan.context.check_entry(key, value)?;
        plan.add(Place::First, key, put(value, When::Always))?;
    }
    Ok(shaped(pairs.len(), Form::Ok))
}

pub(super) fn set_all_if_absent(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let pairs = pairs(args, "msetnx")?;
    for (at, [key, _]) in pairs.iter().enumerate() {
        plan.add(if at == 0 { Place::First } else { Place::IfTrue }, key, Action::IsAbsent)?;
    }

    for [key, value] in pairs {
        plan.context.check_entry(key, value)?;
        plan.add(Place::IfTrue, key, put(value, When::Always))?;
    }
    Ok(shaped(2 * pairs.len(), Form::Integer))
}

pub(super) fn set_with_ttl(args: Args<'_>, plan: &mut Plan, unit: Unit, name: &str) -> Parsed {
    let ttl = Ttl::Ms(unit.positive_ttl_ms(args[1], plan.context, name)?);
    one(plan, args[0], Action::Put(args[2], ttl, When::Always), Form::Ok)
}

#[inline]
pub(super) fn set(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let [key, value, options @ ..] = args else { unreachable!("the arity was checked") };
    let options = SetOptions::parse(options)?;
    let ttl = match options.expiry {
        Expiry::Unset => Ttl::None,
        Expiry::Keyword => Ttl::Keep,
        Expiry::Time(unit, time) => Ttl::Ms(unit.positive_ttl_ms(time, plan.context, "set")?),
    };

    let mut place = Place::First;
    let mut results = 1;
    if options.returns_old {
        plan.add(place, key, Action::Get)?;
        place = Place::IfTrue;
        results += 1;
    }
    if let Some(test) = options.test {
        plan.add(place, key, test)?;
        place = Place::IfTrue;
        results += 1;
    }

    plan.add(place, key, Action::Put(value, ttl, options.when))?;
    Ok(shaped(results, if options.returns_old { Form::Value } else { Form::OkIfSet }))
}

pub(super) fn get_and_expire(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let mut expiry = Expiry::Unset;
    let mut rest = &args[1..];
    while !rest.is_empty() {
        rest = expiry.take(rest, "persist")?;
    }

    match expiry {
        Expiry::Unset => one(plan, args[0], Action::Get, Form::Value),
        Expiry::Keyword => exchange(plan, args[0], Action::Persist),
        Expiry::Time(unit, time) => {
            let ttl_ms = unit.positive_ttl_ms(time, plan.context, "getex")?;
            exchange(plan, args[0], Action::Expire(ttl_ms, TtlWhen::ALWAYS))
        }
    }
}

#[inline]
fn shaped(results: usize, form: Form) -> Command {
    Command::Data(Shape { results: results as u32, form })
}

fn pairs<'a>(args: Args<'a>, name: &str) -> Result<&'a [[&'a [u8]; 2]], Reply> {
    match args.as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(errors::arity(name)),
    }
}

/// The options of `SET`.
struct SetOptions<'a> {
    when: When,
    /// The test of `IFEQ` or `IFNE`.
    test: Option<Action<'a>>,
    returns_old: bool,
    expiry: Expiry<'a>,
}

impl<'a> SetOptions<'a> {
    #[inline]
    fn parse(mut rest: Args<'a>) -> Result<SetOptions<'a>, Reply> {
        let mut options = SetOptions {
            when: When::Always,
            test: None,
            returns_old: false,
            expiry: Expiry::Unset,
        };

        while let [option, after @ ..] = rest {
            let has_no_test = options.test.is_none();
            let is_test = is(option, "ifeq") || is(option, "ifne");
            rest = match after {
                _ if is(option, "get") => {
                    options.returns_old = true;
                    after
                }
                _ if is(option, "nx") && options.when != When::Present && has_no_test => {
                    options.when = When::Absent;
                    after
                }
                _ if is(option, "xx") && options.when != When::Absent && has_no_test => {
                    options.when = When::Present;
                    after
                }
                [value, after @ ..] if is_test && options.when == When::Always && has_no_test => {
                    let test = if is(option, "ifeq") { Action::Equals } else { Action::Differs };
                    options.test = Some(test(value));
                    after
                }
                _ => options.expiry.take(rest, "keepttl")?,
            };
        }
        Ok(options)
    }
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
    fn take(&mut self, rest: Args<'a>, keyword: &str) -> Result<Args<'a>, Reply> {
        let (expiry, after) = match (*self, Unit::of_option(rest[0]), rest) {
            (Expiry::Unset | Expiry::Keyword, None, _) if is(rest[0], keyword) => {
                (Expiry::Keyword, &rest[1..])
            }
            (Expiry::Unset, Some(unit), [_, time, after @ ..]) => (Expiry::Time(unit, time), after),
            (Expiry::Time(earlier, _), Some(unit), [_, time, after @ ..]) if earlier == unit => {
                (Expiry::Time(unit, time), after)
            }
            _ => return Err(errors::SYNTAX),
        };

        *self = expiry;
        Ok(after)
    }
}
