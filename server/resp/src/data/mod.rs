//! Commands on keys: their parts, how those run, and how their replies combine.

mod float;
mod overlay;
mod part;
mod script;

pub use overlay::{Overlay, Stored};
pub use part::Part;
pub(crate) use part::{Condition, Edit, Read, Shape};
pub use script::Eval;

pub(crate) use float::Number;

use crate::Reply;
use std::collections::HashMap;
use wire::cache::ops::Op;

/// A command on keys. Its parts need not be in one shard.
#[derive(Clone, PartialEq, Debug)]
pub struct Data {
    /// The parts, in order. There is at least one.
    pub parts: Vec<Part>,
    /// The rule that combines the parts' replies.
    pub combine: Combine,
}

/// The rule that combines the replies of a command's parts into one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Combine {
    /// The reply of the last part.
    Last,
    /// An array of all replies.
    Array,
    /// The sum of all replies.
    Sum,
}

/// The way in which parts run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// The parts only read.
    Read,
    /// The parts are operations that a shard applies.
    Apply,
    /// The parts need a read, and then a conditional commit.
    Transaction,
}

impl Data {
    pub(crate) fn one(part: Part) -> Data {
        Data { parts: vec![part], combine: Combine::Last }
    }

    /// Whether it deletes keys, as the release of a lock does.
    pub fn deletes(&self) -> bool {
        matches!(self.parts[0].op(), Some((_, Op::Delete)))
    }
}

impl Combine {
    /// Combines the replies of a command's parts, and consumes them all. The first error wins.
    pub fn of(self, replies: impl Iterator<Item = Reply>) -> Reply {
        let start =
            if self == Combine::Array { Reply::Array(Vec::new()) } else { Reply::Integer(0) };
        replies.fold(start, |all, next| match (self, all, next) {
            (_, error @ Reply::Error(_), _) | (_, _, error @ Reply::Error(_)) => error,
            (Combine::Sum, Reply::Integer(sum), Reply::Integer(more)) => Reply::Integer(sum + more),
            (Combine::Array, Reply::Array(mut items), next) => {
                items.push(next);
                Reply::Array(items)
            }
            (_, _, next) => next,
        })
    }
}

impl Class {
    /// The cheapest way in which these parts can run together.
    pub fn of(parts: &[Part]) -> Class {
        if parts.iter().all(|part| matches!(part, Part::Read(..))) {
            Class::Read
        } else if parts.iter().all(|part| part.op().is_some()) {
            Class::Apply
        } else {
            Class::Transaction
        }
    }
}

/// Orders the parts in `range` so that those with one hash tag are adjacent and keep their order. It appends the index of each
/// part, with whether it has the tag of the one before.
pub fn group_by_tag(parts: &[Part], range: std::ops::Range<usize>, out: &mut Vec<(usize, bool)>) {
    if range.len() == 1 {
        return out.push((range.start, false));
    }
    let mut first_with_tag = HashMap::new();
    let mut sorted: Vec<_> =
        range.map(|at| (*first_with_tag.entry(parts[at].tag()).or_insert(at), at)).collect();
    sorted.sort_unstable();
    out.extend(sorted.into_iter().map(|(first, at)| (at, at != first)));
}
