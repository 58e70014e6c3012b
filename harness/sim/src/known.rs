//! The known faults of progress: places where the product is unavailable or refuses too much, and
//! loses nothing.
//!
//! A checker recognizes each by its cause, and records it instead of failing. The same symptom with
//! another cause still fails the seed. A fault of safety is never listed. Remove an entry together
//! with its fault.

/// A fault of progress that waits for a redesign of its cause.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum KnownFault {
    /// Room is measured, and not reserved. A shard stops growing only after a measurement and a log
    /// entry, and a node must still take all that was admitted before: a burst of writes, or the
    /// entries by which it lags.
    #[error("writes that precede a shortage exceed a node's memory or disk")]
    LateShortage,
    /// A split checks the nodes' room when it is planned. Other data can take that room before the
    /// new shard does.
    #[error("the new shard of a split exceeds a node's memory or disk")]
    UnreservedSplit,
    /// A node accepts a snapshot without checking its room, when a replica moves to it or has
    /// fallen far behind.
    #[error("a snapshot from a leader exceeds a node's memory or disk")]
    UnreservedSnapshot,
    /// A shortage only slows the opening of sessions, in each shard, so that a client can still
    /// connect and delete data.
    #[error("sessions that open during a shortage exceed a node's memory")]
    SlowedSessions,
    /// A shard stages a transaction, or forbids the eviction of existing keys, and borrows the room
    /// afterwards. After a split, it also lends the budget of a namespace that is empty in this
    /// shard, and claims it again with the first key.
    #[error("a shard reserves room in the cache that it has lent")]
    LentReservation,
}
