//! The commands on the scores and ranges of sorted sets.

use super::{UNLIMITED, Variadic, Written, call, float, write_indices};
use crate::command::{Args, Parsed, integer, is};
use crate::{Form, Plan, Reply, errors};
use wire::cache::steps::collections::Kind::SortedSet;
use wire::cache::steps::collections::{Bounds, Edge, End, Op, Operands, Part};

/// The options of `ZADD`.
#[derive(Default)]
struct AddOptions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    ch: bool,
    incr: bool,
}

/// A range, as a command has written it.
struct Range<'a> {
    bounds: Bounds,
    from: End,
    /// The bound at which it begins, and that at which it ends.
    first: &'a [u8],
    last: &'a [u8],
    /// The offset and the count of `LIMIT`.
    limit: Option<(i64, i64)>,
    part: Part,
}

#[inline]
pub fn add(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let mut options = AddOptions::default();
    let mut rest = &args[1..];
    while let Some(option) = rest.first().and_then(|word| options.named(word)) {
        *option = true;
        rest = &rest[1..];
    }

    let (elements @ [_, ..], []) = rest.as_chunks::<2>() else { return Err(errors::SYNTAX) };
    options.check(elements.len())?;
    options.plan(plan, args[0], elements)
}

pub fn increment(args: Args<'_>, plan: &mut Plan) -> Parsed {
    AddOptions { incr: true, ..AddOptions::default() }.plan(plan, args[0], &[[args[1], args[2]]])
}

pub fn rank(args: Args<'_>, plan: &mut Plan, from: End) -> Parsed {
    let wants_score = match &args[2..] {
        [] => false,
        [option] if is(option, "withscore") => true,
        [_] => return Err(errors::SYNTAX),
        _ => return Err(errors::arity(if from == End::First { "zrank" } else { "zrevrank" })),
    };
    call(plan, SortedSet, Op::Rank, &args[..1], |operands| {
        operands.choice(from).flag(wants_score).bytes(args[1]);
        Ok(())
    })
}

/// Plans `ZRANGE`, or with `fixed` one of the commands whose name gives the bounds and the end.
#[inline]
pub fn range(args: Args<'_>, plan: &mut Plan, fixed: Option<(Bounds, End)>) -> Parsed {
    let range = Range::parse(&args[1..], fixed)?;
    call(plan, SortedSet, Op::Range, &args[..1], |operands| {
        range.write(operands)?;
        operands.choice(range.part);
        Ok(())
    })
}

pub fn range_into(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let range = Range::parse(&args[2..], None)?;
    if range.part == Part::Both {
        return Err(errors::SYNTAX);
    }
    call(plan, SortedSet, Op::RangeInto, &args[..2], |operands| range.write(operands))
}

/// Plans `ZCOUNT`, `ZREMRANGEBYSCORE` and their like.
pub fn on_range(args: Args<'_>, plan: &mut Plan, op: Op, bounds: Bounds) -> Parsed {
    let range = Range::parse(&args[1..], Some((bounds, End::First)))?;
    call(plan, SortedSet, op, &args[..1], |operands| range.write(operands))
}

impl AddOptions {
    #[inline]
    fn named(&mut self, word: &[u8]) -> Option<&mut bool> {
        let AddOptions { nx, xx, gt, lt, ch, incr } = self;
        let all = [("nx", nx), ("xx", xx), ("gt", gt), ("lt", lt), ("ch", ch), ("incr", incr)];
        all.into_iter().find(|(name, _)| is(word, name)).map(|(_, option)| option)
    }

    #[inline]
    fn check(&self, pairs: usize) -> Written {
        let AddOptions { nx, xx, gt, lt, incr, .. } = *self;
        let conflict = match () {
            () if nx && xx => "ERR XX and NX options at the same time are not compatible",
            () if (nx && (gt || lt)) || (gt && lt) => {
                "ERR GT, LT, and/or NX options at the same time are not compatible"
            }
            () if incr && pairs > 1 => "ERR INCR option supports a single increment-element pair",
            () => return Ok(()),
        };
        Err(Reply::error(conflict))
    }

    #[inline]
    fn plan(&self, plan: &mut Plan, key: &[u8], elements: &[[&[u8]; 2]]) -> Parsed {
        let AddOptions { nx, xx, gt, lt, ch, incr } = *self;
        let (op, form) = if incr { (Op::AddScore, Form::Value) } else { (Op::Score, Form::Sum) };
        let head = |operands: &mut Operands| {
            operands.flag(!xx).flag(!nx && !lt).flag(!nx && !gt).flag(ch);
        };

        let command = Variadic { kind: SortedSet, op, key, elements, form };
        command.plan(plan, head, |operands, [score, member]| {
            operands.score(float(score).ok_or(errors::NOT_FLOAT)?).bytes(member);
            Ok(())
        })
    }
}

impl<'a> Range<'a> {
    /// Parses two bounds and the options that follow them.
    fn parse(words: Args<'a>, fixed: Option<(Bounds, End)>) -> Result<Range<'a>, Reply> {
        let (mut bounds, mut from) = fixed.unzip();
        let mut limit = None;
        let mut part = Part::Name;

        let mut rest = &words[2..];
        while let Some(option) = rest.split_off_first() {
            match rest {
                _ if is(option, "withscores") => part = Part::Both,
                _ if from.is_none() && is(option, "rev") => from = Some(End::Last),
                _ if bounds.is_none() && is(option, "byscore") => bounds = Some(Bounds::Score),
                _ if bounds.is_none() && is(option, "bylex") => bounds = Some(Bounds::Member),
                [offset, count, after @ ..] if is(option, "limit") => {
                    limit = Some((integer(offset)?, integer(count)?));
                    rest = after;
                }
                _ => return Err(errors::SYNTAX),
            }
        }

        let bounds = bounds.unwrap_or(Bounds::Rank);
        if bounds == Bounds::Rank && limit.is_some_and(|(_, count)| count != -1) {
            return Err(Reply::error(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if bounds == Bounds::Member && part == Part::Both {
            return Err(Reply::error(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }

        let from = from.unwrap_or(End::First);
        Ok(Range { bounds, from, first: words[0], last: words[1], limit, part })
    }

    fn write(&self, operands: &mut Operands) -> Written {
        let Range { bounds, from, first, last, limit, .. } = *self;
        if bounds == Bounds::Rank {
            return write_indices(operands, first, last, from);
        }

        let [lower, upper] = if from == End::First { [first, last] } else { [last, first] };
        operands.choice(bounds);
        write_bound(operands, bounds, lower, [Edge::Before, Edge::After])?;
        write_bound(operands, bounds, upper, [Edge::After, Edge::Before])?;

        // A negative offset selects nothing, and a negative count everything.
        let (offset, count) = limit.unwrap_or((0, -1));
        let [offset, count] = [offset, count].map(|it| u64::try_from(it).unwrap_or(UNLIMITED));
        operands.choice(from).unsigned(offset).unsigned(count);
        Ok(())
    }
}

/// Writes a bound, given the edges that include and exclude its score or member.
fn write_bound(operands: &mut Operands, bounds: Bounds, text: &[u8], edges: [Edge; 2]) -> Written {
    let [including, excluding] = edges;
    if bounds == Bounds::Score {
        let (edge, text) = text.strip_prefix(b"(").map_or((including, text), |it| (excluding, it));
        let score = float(text).ok_or(Reply::error("ERR min or max is not a float"))?;
        operands.choice(edge).score(score);
        return Ok(());
    }

    let (edge, member) = match text {
        b"-" => (Edge::Start, &[][..]),
        b"+" => (Edge::Finish, &[][..]),
        [b'[', member @ ..] => (including, member),
        [b'(', member @ ..] => (excluding, member),
        _ => return Err(Reply::error("ERR min or max not valid string range item")),
    };
    operands.choice(edge).bytes(member);
    Ok(())
}
