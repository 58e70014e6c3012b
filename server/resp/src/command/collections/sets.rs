//! The commands on sets, and those that combine sets or sorted sets.

use super::{Variadic, call, counted_keys, float, not_negative, verbatim};
use crate::command::{Args, Parsed, integer, is};
use crate::{Form, Plan, Reply, errors};
use wire::cache::steps::collections::Kind::{self, Set, SortedSet};
use wire::cache::steps::collections::{Aggregate, Combination, Op, Part};

/// The options of a command that combines sets.
struct Combining<'a> {
    combination: Combination,
    /// The key for the result, if it is stored.
    target: Option<&'a [u8]>,
    sources: Args<'a>,
    /// The weight of each source, unless all are 1.
    weights: Option<Args<'a>>,
    aggregate: Aggregate,
    part: Part,
}

#[inline]
pub fn add(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let (elements, _) = args[1..].as_chunks::<1>();
    let command = Variadic { kind: Set, op: Op::Insert, key: args[0], elements, form: Form::Sum };
    command.plan(plan, |operands| _ = operands.flag(true), verbatim)
}

pub fn pop(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let count = match args {
        [_] => None,
        [_, count] => Some(not_negative(count)?),
        _ => return Err(errors::SYNTAX),
    };

    let seed = plan.next_seed();
    call(plan, Set, Op::PopRandom, &args[..1], |operands| {
        operands.unsigned(seed).flag(count.is_some()).unsigned(count.unwrap_or(1));
        Ok(())
    })
}

pub fn move_member(args: Args<'_>, plan: &mut Plan) -> Parsed {
    call(plan, Set, Op::MoveMember, &args[..2], |operands| verbatim(operands, &[args[2]]))
}

/// Plans `SUNION` and its like.
pub fn combine(args: Args<'_>, plan: &mut Plan, combination: Combination) -> Parsed {
    Combining::new(combination, None, args).plan(plan, Set)
}

/// Plans `SUNIONSTORE` and its like.
pub fn combine_into(args: Args<'_>, plan: &mut Plan, combination: Combination) -> Parsed {
    Combining::new(combination, Some(args[0]), &args[1..]).plan(plan, Set)
}

/// Plans `ZUNION` and its like. Their name ends with `store` if their first key is the target.
pub fn combine_sorted(args: Args<'_>, plan: &mut Plan, how: Combination, name: &str) -> Parsed {
    let (target, args) =
        if name.ends_with("store") { (Some(args[0]), &args[1..]) } else { (None, args) };
    let (sources, mut rest) = sorted_sources(args, name)?;
    let mut combining = Combining::new(how, target, sources);

    let has_options = how != Combination::Difference;
    while let [option, after @ ..] = rest {
        rest = match (after, after.split_at_checked(sources.len())) {
            (_, Some((weights, after))) if has_options && is(option, "weights") => {
                combining.weights = Some(weights);
                after
            }
            ([function, after @ ..], _) if has_options && is(option, "aggregate") => {
                let all =
                    [("sum", Aggregate::Sum), ("min", Aggregate::Min), ("max", Aggregate::Max)];
                let named = all.into_iter().find(|(name, _)| is(function, name));
                (_, combining.aggregate) = named.ok_or(errors::SYNTAX)?;
                after
            }
            _ if target.is_none() && is(option, "withscores") => {
                combining.part = Part::Both;
                after
            }
            _ => return Err(errors::SYNTAX),
        };
    }
    combining.plan(plan, SortedSet)
}

/// Plans `SINTERCARD` or `ZINTERCARD`.
pub fn count_common(args: Args<'_>, plan: &mut Plan, kind: Kind) -> Parsed {
    let too_many = Reply::error("ERR Number of keys can't be greater than number of args");
    let (keys, options) = if kind == Set {
        counted_keys(args, too_many)?
    } else {
        sorted_sources(args, "zintercard")?
    };
    let limit = match options {
        [] => 0,
        [option, limit] if is(option, "limit") => {
            not_negative(limit).map_err(|_| Reply::error("ERR LIMIT can't be negative"))?
        }
        _ => return Err(errors::SYNTAX),
    };

    call(plan, kind, Op::CountCommon, keys, |operands| {
        operands.unsigned(limit);
        Ok(())
    })
}

/// Like `counted_keys`, with the errors of a command on sorted sets.
fn sorted_sources<'a>(args: Args<'a>, name: &str) -> Result<(Args<'a>, Args<'a>), Reply> {
    if integer(args[0])? < 1 {
        return Err(Reply::error(format!(
            "ERR at least 1 input key is needed for '{name}' command"
        )));
    }
    counted_keys(args, errors::SYNTAX)
}

impl<'a> Combining<'a> {
    fn new(combination: Combination, target: Option<&'a [u8]>, sources: Args<'a>) -> Combining<'a> {
        let aggregate = Aggregate::Sum;
        Combining { combination, target, sources, weights: None, aggregate, part: Part::Name }
    }

    fn plan(self, plan: &mut Plan, kind: Kind) -> Parsed {
        let op = if self.target.is_some() { Op::CombineInto } else { Op::Combine };
        let keys = Vec::from_iter(self.target.into_iter().chain(self.sources.iter().copied()));

        call(plan, kind, op, &keys, |operands| {
            operands.choice(self.combination).choice(self.aggregate).choice(self.part);
            for at in 0..self.sources.len() {
                let weight = self.weights.map_or(Some(1.0), |weights| float(weights[at]));
                operands.score(weight.ok_or(Reply::error("ERR weight value is not a float"))?);
            }
            Ok(())
        })
    }
}
