//! The meaning of [steps](wire::cache::steps), from which all Redis commands on keys are made.
//!
//! A [`Group`] runs steps on [`Entries`] that it only reads. It collects their results, and a
//! [`Draft`] of each key. Its caller then stores all drafts or none. A shard does that for its
//! cache, and a script for its private copy of some keys, so a command has one implementation.
//!
//! A key has a string or a [`Collection`]. A draft has a private copy of the latter, which takes
//! constant time to make.
//!
//! [`job`] has what a shard's leader exchanges with the thread that runs its scripts.

#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

mod budget;
mod collection;
mod draft;
mod float;
mod glob;
mod group;
pub mod job;
mod opened;
mod operations;
#[cfg(test)]
mod tests;

pub use budget::Budget;
pub use collection::{Collection, Element, Elements, Garbage};
pub use draft::Draft;
pub use glob::Pattern;
pub use group::{Group, Halt};

/// The nanoseconds in a millisecond.
pub const MILLISECOND: u64 = 1_000_000;

/// An entry that has not expired.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stored<V> {
    /// The number that the shard issued for the entry's last write.
    pub version: u64,
    /// The time at which it expires, in nanoseconds, or [`NEVER`](wire::cache::steps::NEVER).
    pub deadline: u64,
    /// The value, including its key's header. That of a collection begins with the header, and the
    /// rest of it has no meaning for steps.
    pub value: V,
}

/// The entries on which steps run.
pub trait Entries {
    /// The result of looking up a key, whether or not it exists.
    type Handle: Copy;
    /// The reason why a key cannot be used now.
    type Error;

    /// The present time, on the clock of the deadlines.
    fn now(&self) -> u64;

    /// The last version that has been issued.
    fn mark(&self) -> u64;

    /// Looks up a key. It is called once for each name of each step, in order. With `is_blind`, the
    /// step does not depend on the entry, so it need not be loaded.
    ///
    /// # Errors
    /// If the key cannot be used now.
    fn find(&mut self, name: &[u8], is_blind: bool) -> Result<Self::Handle, Self::Error>;

    /// A hash of a key that its sender cannot predict.
    fn hash(handle: Self::Handle) -> u64;

    /// Returns a key's entry, if it has one.
    fn get(&self, handle: Self::Handle) -> Option<Stored<&[u8]>>;

    /// Returns a key's collection, if it has one.
    fn collection(&self, handle: Self::Handle) -> Option<&Collection>;

    /// Records a read of a key's value, for statistics and eviction.
    fn on_read(&self, handle: Self::Handle, name: &[u8]);

    /// True if a key that is absent is known to have been absent ever since `mark`.
    fn has_stayed_absent(&mut self, name: &[u8], mark: u64) -> bool;

    /// The mark at the end of an earlier call of the same round of scripts, if all of its groups
    /// have taken effect.
    fn mark_after(&self, session: [u8; 16], sequence: u64) -> Option<u64>;
}
