//! The commands on collections. Each is parsed into an [operation](Op) and its operands, so a shard
//! never sees a command's syntax.

pub(super) mod hashes;
pub(super) mod lists;
pub(super) mod members;
pub(super) mod sets;
pub(super) mod sorted;
pub(super) mod streams;

use super::{Args, Command, Parsed, integer, is};
use crate::command::Blocking;
use crate::plan::Place;
use crate::{Form, Plan, Reply, Shape, errors};
use std::time::Duration;
use wire::cache::ops::parse_integer;
use wire::cache::steps::collections::{Bounds, End, Kind, Op, Operands, Popped};
use wire::limits::AWAITED_KEYS_MAX;

/// The size of the elements after which a command continues in another step, in bytes. A step must
/// fit into one request.
const STEP_BYTES: usize = 256 << 10;
/// The operand of a count that has no limit.
const UNLIMITED: u64 = u64::MAX;

type Written = Result<(), Reply>;

/// Plans a command with one operation, whose result is its reply.
#[inline]
fn call(
    plan: &mut Plan,
    kind: Kind,
    op: Op,
    keys: Args<'_>,
    write: impl FnOnce(&mut Operands) -> Written,
) -> Parsed {
    plan.add_call(Place::First, kind, op, keys, write)?;
    Ok(Command::Data(Shape::of_one(Form::Value)))
}

/// Like [`call`], for a command that replies `OK`.
fn call_for_ok(
    plan: &mut Plan,
    kind: Kind,
    op: Op,
    key: &[u8],
    write: impl FnOnce(&mut Operands) -> Written,
) -> Parsed {
    plan.add_call(Place::First, kind, op, &[key], write)?;
    Ok(Command::Data(Shape::of_one(Form::Ok)))
}

/// A command on one key with any number of elements, each of which has `N` words.
struct Variadic<'a, const N: usize> {
    kind: Kind,
    op: Op,
    key: &'a [u8],
    elements: &'a [[&'a [u8]; N]],
    /// The way in which the results of several steps make one reply.
    form: Form,
}

impl<const N: usize> Variadic<'_, N> {
    /// Plans the command. `head` writes the first operands of a step, and `each` an element.
    #[inline]
    fn plan(
        self,
        plan: &mut Plan,
        head: impl Fn(&mut Operands),
        each: impl Fn(&mut Operands, &[&[u8]; N]) -> Written,
    ) -> Parsed {
        let mut rest = self.elements;
        let mut results = 0;
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |element: &&[&[u8]; N]| {
                bytes += element.iter().map(|word| size_of::<u64>() + word.len()).sum::<usize>();
                bytes <= STEP_BYTES
            };
            let count = rest.iter().take_while(fits).count().max(1);
            let elements = rest.split_off(..count).expect("it has that many");

            let place = if results == 0 { Place::First } else { Place::Next };
            plan.add_call(place, self.kind, self.op, &[self.key], |operands| {
                head(operands);
                elements.iter().try_for_each(|element| each(operands, element))
            })?;
            results += 1;
        }
        Ok(Command::Data(Shape { results, form: self.form }))
    }
}

/// Writes the words of an element as they are.
#[inline]
fn verbatim<const N: usize>(operands: &mut Operands, words: &[&[u8]; N]) -> Written {
    for word in words {
        operands.bytes(word);
    }
    Ok(())
}

/// Plans `LLEN` and its like.
pub(super) fn count(args: Args<'_>, plan: &mut Plan, kind: Kind) -> Parsed {
    call(plan, kind, Op::Count, &args[..1], |_| Ok(()))
}

/// Plans a pop from one key: `LPOP` or `ZPOPMIN`, and their like.
pub(super) fn pop(args: Args<'_>, plan: &mut Plan, kind: Kind, end: End) -> Parsed {
    match args {
        [_] => pop_first(plan, kind, &args[..1], end, 1, Popped::One),
        [_, count] => pop_first(plan, kind, &args[..1], end, not_negative(count)?, Popped::Many),
        _ if kind == Kind::SortedSet => Err(errors::SYNTAX),
        _ => Err(errors::arity(if end == End::First { "lpop" } else { "rpop" })),
    }
}

/// Plans `BLPOP` or `BZPOPMIN`, and their like.
pub(super) fn pop_blocking(args: Args<'_>, plan: &mut Plan, kind: Kind, end: End) -> Parsed {
    let (seconds, keys) = args.split_last().expect("the arity was checked");
    let timeout = timeout_in_seconds(seconds)?;
    check_awaited(keys)?;
    blocking(pop_first(plan, kind, keys, end, 1, Popped::OneWithKey), timeout)
}

/// Plans `LMPOP` or `ZMPOP`.
pub(super) fn pop_several(args: Args<'_>, plan: &mut Plan, kind: Kind) -> Parsed {
    let (keys, options) = counted_keys(args, errors::SYNTAX)?;
    let (end, count) = match options {
        [end] => (end, 1),
        [end, option, count] if is(option, "count") => {
            (end, positive(count, "ERR count should be greater than 0")?)
        }
        _ => return Err(errors::SYNTAX),
    };

    let names = if kind == Kind::List { ["left", "right"] } else { ["min", "max"] };
    pop_first(plan, kind, keys, end_named(end, names)?, count, Popped::ManyWithKey)
}

/// Plans `BLMPOP` or `BZMPOP`.
pub(super) fn pop_several_blocking(args: Args<'_>, plan: &mut Plan, kind: Kind) -> Parsed {
    let parsed = pop_several(&args[1..], plan, kind)?;
    check_awaited(counted_keys(&args[1..], errors::SYNTAX)?.0)?;
    blocking(Ok(parsed), timeout_in_seconds(args[0])?)
}

fn pop_first(
    plan: &mut Plan,
    kind: Kind,
    keys: Args<'_>,
    end: End,
    count: u64,
    popped: Popped,
) -> Parsed {
    let prefix_bytes = plan.context.prefix().len() as u64;
    call(plan, kind, Op::Pop, keys, |operands| {
        operands.choice(end).unsigned(count).choice(popped).unsigned(prefix_bytes);
        Ok(())
    })
}

/// Makes a planned command wait while it finds nothing. A timeout of zero never ends.
fn blocking(parsed: Parsed, timeout: Duration) -> Parsed {
    let Command::Data(shape) = parsed? else { unreachable!("it is a command on keys") };
    Ok(Command::Blocking(Blocking { shape, timeout: Some(timeout).filter(|it| !it.is_zero()) }))
}

fn check_awaited(keys: Args<'_>) -> Written {
    if keys.len() <= AWAITED_KEYS_MAX {
        return Ok(());
    }
    Err(Reply::error(format!("ERR a command can wait for at most {AWAITED_KEYS_MAX} keys")))
}

fn timeout_in_seconds(text: &[u8]) -> Result<Duration, Reply> {
    let seconds = float(text).ok_or(Reply::error("ERR timeout is not a float or out of range"))?;
    match (seconds * 1000.0).ceil() {
        ..0.0 => Err(errors::NEGATIVE_TIMEOUT),
        ms if ms >= i64::MAX as f64 => Err(Reply::error("ERR timeout is out of range")),
        ms => Ok(Duration::from_millis(ms as u64)),
    }
}

/// Splits words that begin with a number of keys into those keys and the rest. `too_many` is the
/// error if there are fewer.
fn counted_keys<'a>(args: Args<'a>, too_many: Reply) -> Result<(Args<'a>, Args<'a>), Reply> {
    let count = positive(args[0], "ERR numkeys should be greater than 0")?;
    args[1..].split_at_checked(usize::try_from(count).unwrap_or(usize::MAX)).ok_or(too_many)
}

/// Parses the name of an end, given those of the first and of the last.
fn end_named(word: &[u8], [first, last]: [&str; 2]) -> Result<End, Reply> {
    match word {
        _ if is(word, first) => Ok(End::First),
        _ if is(word, last) => Ok(End::Last),
        _ => Err(errors::SYNTAX),
    }
}

fn not_negative(text: &[u8]) -> Result<u64, Reply> {
    let count = parse_integer(text).and_then(|it| u64::try_from(it).ok());
    count.ok_or(Reply::error("ERR value is out of range, must be positive"))
}

/// Parses a count or a rank whose sign is a direction, and which must therefore have a negation.
fn signed(text: &[u8]) -> Result<i64, Reply> {
    match integer(text)? {
        i64::MIN => Err(Reply::error(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        number => Ok(number),
    }
}

fn positive(text: &[u8], error: &'static str) -> Result<u64, Reply> {
    not_negative(text).ok().filter(|it| *it > 0).ok_or(Reply::error(error))
}

/// Parses a number as a float. Only the word `inf` and its like are infinite.
fn float(text: &[u8]) -> Option<f64> {
    let number: f64 = str::from_utf8(text).ok()?.parse().ok()?;
    let has_overflowed = number.is_infinite() && text.iter().any(u8::is_ascii_digit);
    (!number.is_nan() && !has_overflowed).then_some(number)
}

/// Writes the range between two indices, for [`Op::Range`] and its like.
fn write_indices(operands: &mut Operands, first: &[u8], last: &[u8], from: End) -> Written {
    operands.choice(Bounds::Rank).number(integer(first)?).number(integer(last)?);
    operands.choice(from).unsigned(0).unsigned(UNLIMITED);
    Ok(())
}
