//! The commands on streams.

use super::{UNLIMITED, Written, blocking, call, check_awaited, verbatim};
use crate::command::{Args, Parsed, integer, is};
use crate::{Plan, Reply, errors};
use std::time::Duration;
use wire::cache::steps::collections::Kind::Stream;
use wire::cache::steps::collections::{End, NewId, Op, Operands, Threshold};

const INVALID_ID: &str = "ERR Invalid stream ID specified as stream command argument";
const UNBALANCED: &str =
    "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.";

/// An entry's id: its time in the high half, and its sequence number in the low one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Id(u128);

/// The options that `XADD` and `XTRIM` have before their other arguments.
struct Options {
    creates: bool,
    threshold: Threshold,
    /// The lowest id that is kept, or the length in place of its time.
    kept: Id,
    is_approximate: bool,
    limit: Option<u64>,
}

impl Id {
    const ZERO: Id = Id(0);

    fn new(ms: u64, sequence: u64) -> Id {
        Id(u128::from(ms) << u64::BITS | u128::from(sequence))
    }

    /// Parses an id. `sequence` applies if it has only a time.
    pub(crate) fn parse(text: &[u8], sequence: u64) -> Result<Id, Reply> {
        let parse = || {
            let text = str::from_utf8(text).ok()?;
            Some(match text.split_once('-') {
                Some((ms, sequence)) => Id::new(ms.parse().ok()?, sequence.parse().ok()?),
                None => Id::new(text.parse().ok()?, sequence),
            })
        };
        parse().ok_or(Reply::error(INVALID_ID))
    }

    /// Parses the lowest id of a range, or its highest.
    fn parse_bound(text: &[u8], end: End) -> Result<Id, Reply> {
        let (sequence, inwards, name) =
            if end == End::First { (0, 1, "start") } else { (u64::MAX, -1, "end") };
        match text {
            b"-" => Ok(Id::ZERO),
            b"+" => Ok(Id(u128::MAX)),
            [b'(', excluded @ ..] => {
                let next = Id::parse(excluded, sequence)?.0.checked_add_signed(inwards);
                let invalid = || Reply::error(format!("ERR invalid {name} ID for the interval"));
                next.map(Id).ok_or_else(invalid)
            }
            _ => Id::parse(text, sequence),
        }
    }

    pub(crate) fn write(self, operands: &mut Operands) {
        operands.unsigned((self.0 >> u64::BITS) as u64).unsigned(self.0 as u64);
    }
}

impl Options {
    /// Parses the options at the start of `rest`, and removes them. It does not check that they
    /// agree.
    fn take(rest: &mut Args<'_>) -> Result<Options, Reply> {
        let threshold = Threshold::None;
        let mut options = Options {
            creates: true,
            threshold,
            kept: Id::ZERO,
            is_approximate: false,
            limit: None,
        };
        loop {
            *rest = match *rest {
                [option, after @ ..] if is(option, "nomkstream") => {
                    options.creates = false;
                    after
                }
                [option, after @ ..]
                    if !after.is_empty() && (is(option, "maxlen") || is(option, "minid")) =>
                {
                    options.take_threshold(option, after)?
                }
                [option, count, after @ ..] if is(option, "limit") => {
                    let negative = Reply::error("ERR The LIMIT argument must be >= 0.");
                    options.limit = Some(u64::try_from(integer(count)?).map_err(|_| negative)?);
                    after
                }
                _ => break,
            };
        }
        Ok(options)
    }

    fn check(&self, needs_threshold: bool) -> Written {
        let has_threshold = self.threshold != Threshold::None;
        let conflict = match self.limit {
            Some(1..) if !has_threshold => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            _ if needs_threshold && !has_threshold => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            Some(_) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        };
        Err(Reply::error(conflict))
    }

    /// Parses the words after `MAXLEN` or `MINID`, and returns the rest.
    fn take_threshold<'a>(&mut self, option: &[u8], words: Args<'a>) -> Result<Args<'a>, Reply> {
        if self.threshold != Threshold::None {
            return Err(Reply::error(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }

        let has_sign = matches!(words, [b"~" | b"=", _, ..]);
        let at = usize::from(has_sign);
        self.is_approximate = has_sign && words[0] == b"~";
        if is(option, "minid") {
            self.threshold = Threshold::Id;
            self.kept = Id::parse(words[at], 0)?;
        } else {
            let negative = Reply::error("ERR The MAXLEN argument must be >= 0.");
            self.threshold = Threshold::Length;
            self.kept = Id::new(u64::try_from(integer(words[at])?).map_err(|_| negative)?, 0);
        }
        Ok(&words[at + 1..])
    }

    fn write_trim(&self, operands: &mut Operands) -> Written {
        self.kept.write(operands.choice(self.threshold));
        operands.unsigned(self.limit.filter(|it| *it > 0).unwrap_or(UNLIMITED));
        Ok(())
    }
}

pub fn add(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let mut rest = &args[1..];
    let options = Options::take(&mut rest)?;
    options.check(false)?;
    let Some((id, words)) = rest.split_first() else { return Err(errors::arity("xadd")) };

    let now_ms = u64::try_from(plan.context.now_ms()).unwrap_or(0);
    let (how, id) = match id.strip_suffix(b"-*") {
        _ if *id == b"*" => (NewId::Automatic, Id::new(now_ms, 0)),
        Some(ms) if !ms.contains(&b'-') => (NewId::InTime, Id::parse(ms, 0)?),
        _ => (NewId::Exact, Id::parse(id, 0)?),
    };
    let (pairs @ [_, ..], []) = words.as_chunks::<2>() else { return Err(errors::arity("xadd")) };
    if (how, id) == (NewId::Exact, Id::ZERO) {
        return Err(Reply::error("ERR The ID specified in XADD must be greater than 0-0"));
    }

    call(plan, Stream, Op::Append, &args[..1], |operands| {
        id.write(operands.flag(options.creates).choice(how));
        options.write_trim(operands)?;
        pairs.iter().try_for_each(|pair| verbatim(operands, pair))
    })
}

pub fn trim(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let mut rest = &args[1..];
    let options = Options::take(&mut rest)?;
    if !rest.is_empty() || !options.creates {
        return Err(errors::SYNTAX);
    }
    options.check(true)?;
    call(plan, Stream, Op::TrimEntries, &args[..1], |operands| options.write_trim(operands))
}

pub fn remove(args: Args<'_>, plan: &mut Plan) -> Parsed {
    call(plan, Stream, Op::RemoveEntries, &args[..1], |operands| {
        args[1..].iter().try_for_each(|text| Id::parse(text, 0).map(|id| id.write(operands)))
    })
}

/// Plans `XRANGE`, or from the last end `XREVRANGE`.
pub fn range(args: Args<'_>, plan: &mut Plan, from: End) -> Parsed {
    let [lowest, highest] =
        if from == End::First { [args[1], args[2]] } else { [args[2], args[1]] };
    let bounds = [Id::parse_bound(lowest, End::First)?, Id::parse_bound(highest, End::Last)?];
    let limit = match &args[3..] {
        [] => UNLIMITED,
        [option, count] if is(option, "count") => u64::try_from(integer(count)?).unwrap_or(0),
        _ => return Err(errors::SYNTAX),
    };

    call(plan, Stream, Op::Entries, &args[..1], |operands| {
        bounds.into_iter().for_each(|id| id.write(operands));
        operands.choice(from).unsigned(limit);
        Ok(())
    })
}

pub fn read(mut rest: Args<'_>, plan: &mut Plan) -> Parsed {
    let mut limit = UNLIMITED;
    let mut timeout = None;
    let streams = loop {
        rest = match rest {
            [option, streams @ ..] if is(option, "streams") && !streams.is_empty() => {
                break streams;
            }
            [option, count, after @ ..] if is(option, "count") => {
                limit =
                    u64::try_from(integer(count)?).ok().filter(|it| *it > 0).unwrap_or(UNLIMITED);
                after
            }
            [option, ms, after @ ..] if is(option, "block") => {
                let ms = integer(ms).map_err(|_| errors::INVALID_TIMEOUT)?;
                let ms = u64::try_from(ms).map_err(|_| errors::NEGATIVE_TIMEOUT)?;
                timeout = Some(Duration::from_millis(ms));
                after
            }
            _ => return Err(errors::SYNTAX),
        };
    };
    if streams.len() % 2 == 1 {
        return Err(Reply::error(UNBALANCED));
    }

    let (keys, ids) = streams.split_at(streams.len() / 2);
    let prefix_bytes = plan.context.prefix().len() as u64;
    let parsed = call(plan, Stream, Op::EntriesAfter, keys, |operands| {
        operands.unsigned(limit).unsigned(prefix_bytes);
        ids.iter().try_for_each(|text| {
            let wants_new = *text == b"$";
            let id = if wants_new { Id::ZERO } else { Id::parse(text, 0)? };
            id.write(operands.flag(wants_new));
            Ok(())
        })
    });

    match timeout {
        Some(timeout) => check_awaited(keys).and_then(|()| blocking(parsed, timeout)),
        None => parsed,
    }
}
