//! The *steps* of [`CacheCommands`](crate::message::CacheCommands) and its sibling requests: typed
//! operations on cache entries that return values. A Redis command is one or more steps.
//!
//! ```text
//! step:  kind u8 | flags u8 | key | header, if flagged | the fields of the kind
//! key, header:  length u16 | bytes
//! value:        length u32 | bytes
//! ```
//!
//! A *group* is a sequence of steps that take effect together or not at all. A shard runs a
//! request's groups in order, and may stop before any of them. The reply has a row for each group
//! that ran ([`results`]), and the others have had no effect.

mod codec;
pub mod collections;
pub mod results;

use super::ops::{Ttl, TtlWhen, When};
use super::redis::KeyLayout;
use crate::bytes::Reader;
use crate::limits::VALUE_BYTES_MAX;
use alloc::vec::Vec;
use collections::{Access, Call, Op};
use results::Status;

pub use codec::{begin_group, each, first_name, put_value, values};

/// The size of a script's SHA-1 digest in hexadecimal, in bytes.
pub const DIGEST_BYTES: usize = 40;
/// The minimum size of the key in a [header](Key::header), in bytes.
const HEADER_KEY_BYTES_MIN: usize = 256;
/// The deadline of an entry that does not expire.
pub const NEVER: u64 = u64::MAX;

/// An operation on a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Step<'a> {
    /// True if the step belongs to the group of the previous one.
    pub joins: bool,
    /// True if the step runs only if the previous one ran, did not fail, and as a test was true.
    /// Otherwise its result is nil.
    pub is_conditional: bool,
    /// The key.
    pub key: Key<'a>,
    /// The operation.
    pub action: Action<'a>,
}

/// The stored form of a Redis key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Key<'a> {
    /// The cache key.
    pub name: &'a [u8],
    /// The bytes that precede the value in the entry: none, or a key of at least 256 bytes after
    /// its length as a u16. An entry that lacks them counts as absent.
    pub header: &'a [u8],
}

/// The operation of a step. It has one result, unless its description says otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action<'a> {
    /// Returns the value, or nil.
    Get,
    /// Returns the bytes between two offsets, both included. Negative offsets count from the end.
    Range(i64, i64),
    /// Returns the value's length, or nil.
    Length,
    /// Returns the remaining TTL in milliseconds, -1 if there is none, or nil.
    Ttl,
    /// Returns the last version that the shard has issued, for [`Action::Watch`].
    Mark,
    /// Returns nil, or an array that [`results::Description`] decodes.
    Describe,

    /// Tests whether the key has this value. Returns 1, 0, or nil if it is absent.
    Equals(&'a [u8]),
    /// Tests whether the key is absent or has another value. Returns 1 or 0.
    Differs(&'a [u8]),
    /// Tests whether the key is absent. Returns 1 or 0.
    IsAbsent,

    /// Writes a value. Returns 1, or 0 if the condition is not met.
    Put(&'a [u8], Ttl, When),
    /// Deletes the entry. Returns 1, or 0 if it was absent.
    Delete,
    /// Adds to a decimal integer, and returns the sum. An absent entry counts as 0.
    Add(i64),
    /// Adds a decimal fraction, and returns the sum as text.
    AddFloat(&'a [u8]),
    /// Appends to the value, and returns its length.
    Append(&'a [u8]),
    /// Overwrites the value from an offset on, and returns its length.
    Overwrite(u64, &'a [u8]),
    /// Sets the TTL in milliseconds; 0 deletes the entry. Returns 1, or 0 if the entry is absent or
    /// the condition is not met.
    Expire(u64, TtlWhen),
    /// Removes the TTL. Returns 1, or 0 if there was none.
    Persist,
    /// Moves the value and its expiry time to another key, which must meet the condition. Returns 1
    /// if it did, and otherwise 0.
    Rename(Key<'a>, When),

    /// Runs an operation on [collections].
    Collection(Call<'a>),
    /// Sends a message to a channel once the group has taken effect, and returns 0. The step's key
    /// only selects the shard.
    Publish {
        /// The channel, which has at most [`NAME_BYTES_MAX`](crate::limits::NAME_BYTES_MAX) bytes.
        channel: &'a [u8],
        /// The message.
        message: &'a [u8],
    },

    /// Uses a hold to run a group that exceeds one request or reply. It must be the first step of
    /// its request, and its key is one that the hold covers.
    Staged(Staged<'a>),

    /// Deletes all keys of a Redis database in the single layout. The step's key is the database's
    /// prefix, and it must be the only step of its request. No result.
    Flush,

    /// Ends the group with [`Status::Changed`] if the key was written after `mark`. No result.
    Watch {
        /// The result of an earlier [`Action::Mark`].
        mark: u64,
        /// True if the key existed at that mark.
        existed: bool,
    },

    /// Adds the key to `KEYS` of the next script. No result.
    Declare,
    /// Runs a script, and returns its reply in the Redis protocol. The step's key only selects the
    /// shard.
    Script(Script<'a>),

    /// Stops the request before this group, unless the key is as a script saw it. No result.
    Expect(Seen),
    /// Writes the value and the deadline that a script has left. `None` keeps the stored value. The
    /// deadline is in nanoseconds of the shard's expiry clock. No result.
    Store(Option<&'a [u8]>, u64),
    /// Deletes the entry. No result.
    Remove,
    /// Gives the group this status and these encoded results. Its later steps have no results. If
    /// the group fails, the request stops after it.
    Answer(Status, &'a [u8]),
}

/// A part of running a large group under a hold, whose id is the first field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Staged<'a> {
    /// Adds the rest of the request's steps to the group, without running them. No result.
    Add(u64),
    /// Runs the group, and frees the hold's keys. The hold keeps the group's row, in pages. The two
    /// results are their number and the token for reading them.
    Run(u64),
    /// Returns the page with this index, given the token. It is a read.
    Page(u64, u32, &'a [u8]),
}

/// The cache keys of a step.
#[derive(Clone)]
struct Names<'a> {
    next: Option<&'a [u8]>,
    /// The target of a rename.
    target: Option<&'a [u8]>,
    /// The other keys of an operation on collections.
    others: Reader<'a>,
}

/// A call of a script.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Script<'a> {
    /// The digest of the script's source, in lower case.
    pub digest: &'a [u8; DIGEST_BYTES],
    /// The caller's database.
    pub database: u8,
    /// The layout of the databases.
    pub layout: KeyLayout,
    /// True if the script may not write.
    pub is_read_only: bool,
    /// True if the reply is wanted in RESP3, and not in RESP2.
    pub wants_resp3: bool,
    /// The elements of `ARGV`, as a sequence of [`values`].
    pub args: &'a [u8],
}

/// The state in which a script saw a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Seen {
    /// The key was absent.
    Absent,
    /// The key had this version.
    Version(u64),
    /// The key was as an earlier call of the same round left it.
    WrittenBy {
        /// That call's session.
        session: [u8; 16],
        /// Its sequence number.
        sequence: u64,
    },
}

impl<'a> Key<'a> {
    /// A key without a header.
    #[inline]
    pub const fn named(name: &'a [u8]) -> Key<'a> {
        Key { name, header: &[] }
    }
}

impl<'a> Step<'a> {
    /// An unconditional step that belongs to the group of the previous one.
    #[inline]
    pub const fn joined(key: Key<'a>, action: Action<'a>) -> Step<'a> {
        Step { joins: true, is_conditional: false, key, action }
    }

    /// The cache keys that the step uses, its own first.
    #[inline]
    pub fn names(&self) -> impl Iterator<Item = &'a [u8]> + Clone + use<'a> {
        let (target, others) = match self.action {
            Action::Rename(to, _) => (Some(to.name), &[][..]),
            Action::Collection(call) => (None, call.others),
            _ => (None, &[][..]),
        };
        Names { next: Some(self.key.name), target, others: Reader::new(others) }
    }

    /// True if the step does not depend on its entry, which it may replace.
    #[inline]
    pub fn is_blind(&self) -> bool {
        match self.action {
            Action::Put(value, Ttl::None | Ttl::Ms(_), When::Always) => {
                self.key.header.len() + value.len() <= VALUE_BYTES_MAX
            }
            Action::Publish { .. } => true,
            _ => false,
        }
    }
}

impl<'a> Iterator for Names<'a> {
    type Item = &'a [u8];

    #[inline(always)]
    fn next(&mut self) -> Option<&'a [u8]> {
        match core::mem::replace(&mut self.next, self.target.take()) {
            None if !self.others.is_empty() => next_other_name(&mut self.others),
            next => next,
        }
    }
}

#[inline(never)]
fn next_other_name<'a>(others: &mut Reader<'a>) -> Option<&'a [u8]> {
    collections::read_key(others).ok().map(|key| key.name)
}

impl Action<'_> {
    /// True if the action itself has an effect.
    #[inline]
    pub fn writes(&self) -> bool {
        use Action::*;
        match self {
            Put(..)
            | Delete
            | Add(_)
            | AddFloat(_)
            | Append(_)
            | Overwrite(..)
            | Expire(..)
            | Persist
            | Rename(..)
            | Flush
            | Store(..)
            | Remove
            | Publish { .. } => true,
            Collection(call) => call.op.access() != Access::Read,
            Staged(part) => !matches!(part, self::Staged::Page(..)),
            Get
            | Describe
            | Range(..)
            | Length
            | Ttl
            | Mark
            | Equals(_)
            | Differs(_)
            | IsAbsent
            | Watch { .. }
            | Declare
            | Script(_)
            | Expect(_)
            | Answer(..) => false,
        }
    }

    /// True if the action can make an entry larger, or create one.
    #[inline]
    pub fn grows(&self) -> bool {
        use Action::{Collection, Delete, Expire, Flush, Persist, Publish, Remove, Store};
        match self {
            Delete | Expire(..) | Persist | Flush | Remove | Store(None, _) | Publish { .. } => {
                false
            }
            Collection(call) => {
                matches!(call.op.access(), Access::Add | Access::Exchange | Access::Derive)
            }
            _ => self.writes(),
        }
    }

    /// True if only a shard can run the action, because entries that are fetched from it cannot
    /// stand in for its state.
    #[inline]
    pub fn needs_shard(&self) -> bool {
        matches!(self, Action::Collection(_) | Action::Publish { .. })
    }

    /// True if the action has a result.
    #[inline]
    pub fn has_result(&self) -> bool {
        use Action::{Answer, Declare, Expect, Flush, Remove, Store, Watch};
        !matches!(
            self,
            Flush
                | Watch { .. }
                | Declare
                | Expect(_)
                | Store(..)
                | Remove
                | Answer(..)
                | Action::Staged(Staged::Add(_))
        )
    }
}

/// The prefix of the database that encoded steps flush, if they begin with [`Action::Flush`].
pub fn flushed_prefix(encoded: &[u8]) -> Option<&[u8]> {
    let first = each(encoded).next()?.ok()?;
    (first.action == Action::Flush).then_some(first.key.name)
}

/// The encoding of an example step that tests whether a list has an element.
pub(crate) fn example_of_wait() -> Vec<u8> {
    let kind = collections::Kind::List;
    example(Action::Collection(Call { op: Op::IsReady, kind, others: &[], operands: &[] }))
}

/// The encoding of an example step.
pub(crate) fn example(action: Action<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    Step { joins: false, ..Step::joined(Key::named(b"redis0/visits"), action) }.write(&mut out);
    out
}
