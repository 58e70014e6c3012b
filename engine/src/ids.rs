//! Identifiers, as newtypes so that they cannot be mixed up.

use core::fmt;

/// A node of the cluster, from 1. It is written in the node's configuration and its manifest.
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

    /// The shard's name in a sentence: `shard 3`, or `the meta shard`.
    pub fn shard_name(self) -> alloc::string::String {
        self.shard()
            .map_or_else(|| "the meta shard".into(), |shard| alloc::format!("shard {shard}"))
    }
}

/// A term of a group, from 1; [`Term::ZERO`] before the first election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Term(pub u64);

impl Term {
    /// Before the first election.
    pub const ZERO: Term = Term(0);

    /// The term after this one.
    pub const fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

/// An index of a group's log, from 1; [`Index::ZERO`] precedes the first entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Index(pub u64);

impl Index {
    /// Before the first entry.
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

/// A WAL position: the number of a batch, from 1. It never repeats. A record is durable once its batch is synced.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Position(pub u64);

impl Position {
    /// The position before the first batch, which always counts as durable.
    pub const ZERO: Position = Position(0);
}

/// The random id that a data directory or a joining replica gets when it is created. A wiped node returns with a different one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub [u8; 16]);

impl Incarnation {
    /// A placeholder that no directory or replica has.
    pub const NONE: Incarnation = Incarnation([0; 16]);
}

/// A cluster's random id, generated at bootstrap. It is all zeros until then.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub [u8; 16]);

impl ClusterId {
    /// No cluster yet.
    pub const NONE: ClusterId = ClusterId([0; 16]);
}

/// A client's session.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(pub [u8; 16]);

/// A client's connection to this engine. After a close, the index is reused with a new generation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnId {
    /// The connection's slot in per-connection tables.
    pub index: u32,
    /// The number of earlier connections in that slot.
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
