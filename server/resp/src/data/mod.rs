//! Redis commands on keys: splitting a command into parts, running the parts, and combining their
//! replies.

mod float;
pub mod key;
mod overlay;
mod part;
mod script;

pub use overlay::{GROUP_BYTES_MAX, Overlay, Stored};
pub(crate) use part::{Condition, Edit, Read};
pub use part::{Part, Shape};
pub use script::Eval;

pub(crate) use float::Number;

use crate::Reply;
use std::collections::HashMap;
use wire::cache::ops::Op;

/// A command on keys, divided into parts that each run atomically. For example, `MGET` has one part
/// per key. Different parts may belong to different shards.
#[derive(Clone, PartialEq, Debug)]
pub struct Data {
    /// The command's parts, in order. There is at least one.
    pub parts: Vec<Part>,
    /// The rule for combining the replies to the command's parts into one reply.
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

/// The execution strategy for a set of command parts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// All of the command's parts are reads.
    Read,
    /// The command's parts are cache operations that a shard applies directly, without a prior
    /// read.
    Apply,
    /// The command's parts must first read their keys, and then commit only if those keys are
    /// unchanged.
    Transaction,
}

impl Data {
    pub(crate) fn one(part: Part) -> Data {
        Data { parts: vec![part], combine: Combine::Last }
    }

    /// True if the command deletes keys, as `DEL` does. Such a command must not overtake the
    /// client's earlier writes, because Redis clients release locks with it. In
    /// `SET data 1; DEL lock`, the lock would otherwise be free before the data is written.
    pub fn deletes(&self) -> bool {
        matches!(self.parts[0].op(), Some((_, Op::Delete)))
    }
}

impl Combine {
    /// Combines the replies to a command's parts into one, or returns the first error. It always
    /// exhausts the iterator.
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
    /// Returns the cheapest execution strategy that supports all of these parts.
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

/// Orders the parts in `range` so that those whose keys have the same hash tag are adjacent, and
/// keep their relative order. Appends one pair per part to `out`, in the new order: the part's
/// index in `parts`, and true unless it is the first part with its tag.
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
