//! Identifiers, as newtypes so that they cannot be mixed up.

use core::fmt;
use wire::bytes::{put_u32_at, u32_at};

/// A node's id, starting at 1. It is stored in the node's configuration and its manifest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeId(pub u32);

/// A Raft group: 0 is the meta group, shard `s` is group `s + 1`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct GroupId(pub u32);

impl GroupId {
    /// The meta group.
    pub const META: GroupId = GroupId(0);

    /// The group of a shard.
    pub const fn of_shard(shard: u32) -> GroupId {
        GroupId(shard + 1)
    }

    /// This group's shard number, or `None` for the meta group.
    pub const fn shard(self) -> Option<u32> {
        self.0.checked_sub(1)
    }

    /// The value of the log field `shard`: the shard number, or `meta`.
    pub fn label(self) -> alloc::string::String {
        self.shard().map_or_else(|| "meta".into(), |shard| alloc::format!("{shard}"))
    }

    /// Formats the shard's name for use in a message: `shard 3`, or `the meta shard`.
    pub fn shard_name(self) -> alloc::string::String {
        self.shard()
            .map_or_else(|| "the meta shard".into(), |shard| alloc::format!("shard {shard}"))
    }
}

/// A Raft term, starting at 1; [`Term::ZERO`] before the first election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Term(pub u64);

impl Term {
    /// The term before the first election.
    pub const ZERO: Term = Term(0);

    /// The term after this one.
    pub const fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

/// The index of an entry in a group's Raft log. The first entry has index 1, and [`Index::ZERO`]
/// precedes it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Index(pub u64);

impl Index {
    /// The index before the first entry.
    pub const ZERO: Index = Index(0);

    /// The index after this one.
    pub const fn next(self) -> Index {
        Index(self.0 + 1)
    }

    /// The index before this one. Panics at zero.
    pub const fn prev(self) -> Index {
        assert!(self.0 > 0, "nothing stands before index zero");
        Index(self.0 - 1)
    }
}

/// A position in the WAL, expressed as a batch number. Numbers start at 1 and are never reused. A
/// record is durable once its batch is synced.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Position(pub u64);

impl Position {
    /// The position before the first batch, which always counts as durable.
    pub const ZERO: Position = Position(0);
}

/// The random id that a data directory or a joining replica gets when it is created. A wiped node
/// returns with a different one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub [u8; 16]);

impl Incarnation {
    /// A placeholder that is never the incarnation of a real data directory or replica.
    pub const NONE: Incarnation = Incarnation([0; 16]);
}

/// The checksum of the backup that a node restores, as [part of its
/// incarnation](crate::cluster::restoring).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RestoreMark(pub u32);

impl RestoreMark {
    const MAGIC: &[u8; 4] = b"RSTR";

    /// The mark of a data directory that was created for a restore.
    pub fn of(incarnation: Incarnation) -> Option<RestoreMark> {
        incarnation
            .0
            .starts_with(Self::MAGIC)
            .then(|| RestoreMark(u32_at(&incarnation.0, Self::MAGIC.len())))
    }

    /// Puts the mark on a random incarnation.
    pub fn put_on(self, Incarnation(mut bytes): Incarnation) -> Incarnation {
        bytes[..Self::MAGIC.len()].copy_from_slice(Self::MAGIC);
        put_u32_at(&mut bytes, Self::MAGIC.len(), self.0);
        Incarnation(bytes)
    }
}

/// A cluster's random id, generated at bootstrap. It is all zeros until then.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub [u8; 16]);

impl ClusterId {
    /// The placeholder for a node that belongs to no cluster yet.
    pub const NONE: ClusterId = ClusterId([0; 16]);
}

/// The id of a client's session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub [u8; 16]);

/// A client's connection to this engine. After a close, the index is reused with a new generation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnId {
    /// The connection's slot in per-connection tables.
    pub index: u32,
    /// The number of earlier connections that have used the same `index`.
    pub generation: u32,
}

macro_rules! hex {
    ($($ty:ident)*) => {$(
        impl fmt::Debug for $ty {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
        impl fmt::Display for $ty {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.iter().try_for_each(|b| write!(f, "{b:02x}"))
            }
        }
    )*};
}
hex!(Incarnation ClusterId SessionId);

macro_rules! number {
    ($($ty:ident)*) => {$(
        impl fmt::Display for $ty {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    )*};
}
number!(NodeId GroupId Term Index Position);
