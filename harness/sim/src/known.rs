//! The known faults of progress: places where the product is unavailable or refuses too much, and loses nothing.
//!
//! A checker recognizes each by its cause, and records it instead of failing. The same symptom with another cause still fails
//! the seed. A fault of safety is never listed. Remove an entry together with its fault.

/// A fault of progress that waits for a redesign of its cause.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum KnownFault {
    /// Memory is measured, and not reserved. A burst of writes, or the end of a split, can take a node's state from within
    /// its limit to beyond its memory before the next measurement.
    #[error("a node's state outgrows its memory between two measurements")]
    UnreservedMemory,
    /// A split checks the disks when it is planned. Other data can take that space before a node writes the new shard's files.
    #[error("the files of a split's new shard do not fit on a disk")]
    UnreservedSplit,
    /// A shard accepts a namespace's budget or a staged transaction first, and borrows the room for it afterwards.
    #[error("a shard reserves room in the cache that it has lent")]
    LentReservation,
}
