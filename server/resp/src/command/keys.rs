//! The commands on keys of any type: expiry, deletion, renaming and listing.

use super::strings::{number, one};
use super::{Args, Command, Keyspace, Parsed, integer, is};
use crate::{Context, Form, Pattern, Plan, Reply, errors};
use wire::cache::ops::{TtlWhen, When};
use wire::cache::steps::Action;
use wire::limits::APPLY_TTL_MS_MAX;

/// The unit of a time argument, and whether the argument is a Unix timestamp or relative to now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Unit {
    ms: i64,
    is_absolute: bool,
}

impl Unit {
    pub(super) const SECONDS: Unit = Unit { ms: 1000, is_absolute: false };
    pub(super) const MS: Unit = Unit { ms: 1, is_absolute: false };
    pub(super) const UNIX_SECONDS: Unit = Unit { ms: 1000, is_absolute: true };
    pub(super) const UNIX_MS: Unit = Unit { ms: 1, is_absolute: true };

    pub(super) fn of_option(option: &[u8]) -> Option<Unit> {
        let units = [Unit::SECONDS, Unit::MS, Unit::UNIX_SECONDS, Unit::UNIX_MS];
        ["ex", "px", "exat", "pxat"].iter().position(|it| is(option, it)).map(|at| units[at])
    }

    /// Converts an expiry time in this unit to a TTL in milliseconds. Returns 0 if the time has
    /// passed.
    fn ttl_ms(self, time: i64, cx: Context, command: &str) -> Result<u64, Reply> {
        let base_ms = if self.is_absolute { 0 } else { cx.now_ms() };
        let end_ms = time.checked_mul(self.ms).and_then(|it| it.checked_add(base_ms));
        let left_ms = end_ms.ok_or_else(|| invalid_time(command))?.saturating_sub(cx.now_ms());
        Ok(u64::try_from(left_ms).unwrap_or(0).min(APPLY_TTL_MS_MAX))
    }

    /// Like `ttl_ms`, but parses the time from an argument, which must be positive.
    pub(super) fn positive_ttl_ms(
        self,
        time: &[u8],
        cx: Context,
        command: &str,
    ) -> Result<u64, Reply> {
        match integer(time)? {
            ..=0 => Err(invalid_time(command)),
            time => self.ttl_ms(time, cx, command),
        }
    }
}

fn invalid_time(command: &str) -> Reply {
    Reply::error(format!("ERR invalid expire time in '{command}' command"))
}

pub(super) fn expire(args: Args<'_>, plan: &mut Plan, unit: Unit, name: &str) -> Parsed {
    const OPTIONS: [(&str, u8); 4] = [
        ("nx", TtlWhen::UNSET),
        ("xx", TtlWhen::ALWAYS.0 & !TtlWhen::UNSET),
        ("gt", TtlWhen::LONGER),
        ("lt", TtlWhen::SHORTER | TtlWhen::UNSET),
    ];
    let (mut given, mut cases) = ([false; 4], TtlWhen::ALWAYS.0);
    for option in &args[2..] {
        let unsupported =
            || Reply::error(format!("ERR Unsupported option {}", errors::quote(option)));
        let at = OPTIONS.iter().position(|(name, _)| is(option, name)).ok_or_else(unsupported)?;
        given[at] = true;
        cases &= OPTIONS[at].1;
    }
    let conflict = match given {
        [true, xx, gt, lt] if xx || gt || lt => "NX and XX, GT or LT",
        [_, _, true, true] => "GT and LT",
        _ => {
            let ttl_ms = unit.ttl_ms(integer(args[1])?, plan.context, name)?;
            return number(plan, args[0], Action::Expire(ttl_ms, TtlWhen(cases)));
        }
    };
    Err(Reply::error(format!("ERR {conflict} options at the same time are not compatible")))
}

#[inline]
pub(super) fn ttl(args: Args<'_>, plan: &mut Plan, unit: Unit) -> Parsed {
    let from_ms = if unit.is_absolute { plan.context.now_ms() } else { 0 };
    one(plan, args[0], Action::Ttl, Form::Time { from_ms, unit_ms: unit.ms as u16 })
}

pub(super) fn rename(args: Args<'_>, plan: &mut Plan, when: When) -> Parsed {
    let target = plan.context.key(args[1])?;
    let form = if when == When::Always { Form::Ok } else { Form::Integer };
    one(plan, args[0], Action::Rename(target.stored(), when), form)
}

pub(super) fn memory(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let key = match &args[1..] {
        _ if !is(args[0], "usage") => return Err(errors::subcommand("memory", args[0])),
        [] => return Err(errors::arity("memory|usage")),
        [key] => key,
        [key, option, count] if is(option, "samples") => integer(count).map(|_| key)?,
        _ => return Err(errors::SYNTAX),
    };

    let stored = plan.context.key(key)?;
    one(plan, key, Action::Describe, Form::Size((stored.len() + stored.header().len()) as u16))
}

pub(super) fn keys(args: Args<'_>, _: &mut Plan) -> Parsed {
    Ok(Command::Keyspace(Keyspace::Keys(crate::pattern(args[0])?)))
}

pub(super) fn scan(args: Args<'_>, _: &mut Plan) -> Parsed {
    let cursor = cursor(args[0])?;
    let (options, []) = args[1..].as_chunks() else { return Err(errors::SYNTAX) };

    let mut pattern = Pattern::any();
    let mut count = 10;
    let mut type_name = None;
    for [option, value] in options {
        if is(option, "match") {
            pattern = crate::pattern(value)?;
        } else if is(option, "count") && integer(value)? > 0 {
            count = usize::try_from(integer(value)?).unwrap_or(usize::MAX);
        } else if is(option, "type") {
            type_name = Some(value.to_ascii_lowercase().into());
        } else {
            return Err(errors::SYNTAX);
        }
    }
    Ok(Command::Keyspace(Keyspace::Scan(cursor, pattern, count, type_name)))
}

pub(super) fn cursor(text: &[u8]) -> Result<u64, Reply> {
    let cursor = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
    cursor.ok_or(Reply::error("ERR invalid cursor"))
}
