//! The controller that slows an engine's writes while a resource cannot keep up with them.
//!
//! Each [`Cause`] supplies an allowed rate, in bytes per second. A write must keep to the lowest
//! rate among the causes that apply to it. Each rate is [shared](fair) among the writers, so a
//! writer below an equal share is never refused, and the others divide the rest equally.
//!
//! | Cause | Applies to | Allowed rate |
//! |---|---|---|
//! | `Lag` | Writes of 4 KiB or more | [Follows](crate::budget::log::CatchUp) the lagging followers' speed and the memory left for their log |
//! | `Wal` | All writes of data | Makes the WAL's remaining space last as long as the snapshots have run |
//! | `Memory` | Writes to the shards of a critical node | Makes the rest of a fixed allowance last 30 s |
//! | `Split` | Any write to a splitting shard | [Halves](crate::budget::log::split_rate) with each step by which the child's lag grows |
//!
//! # Invariants
//!
//! - A refused write is charged to no cause.
//! - Until no node is critical any more, the writes to critical nodes add up to no more than the
//!   allowance.

pub mod fair;
#[cfg(test)]
mod tests;

use crate::time::{Duration, Time};
use fair::{FairRate, Writer};

/// The size from which a write is slowed for a lagging follower, in bytes.
const LARGE_BYTES: u64 = 4 << 10;
/// The lowest rate that a lagging follower or the WAL can demand, in bytes per second.
const RATE_MIN: u64 = 1 << 20;
/// Writes to a critical node are slowed so that the rest of their allowance would last for this
/// many seconds.
const ALLOWANCE_SECONDS: u64 = 30;
/// The retry delay for a write that a critical node cannot take at any rate.
const CRITICAL_RETRY: Duration = Duration::from_millis(50);

/// A reason to slow writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// Running followers lag so far that the log which they need may outgrow its memory.
    Lag,
    /// The snapshots that free the WAL are falling behind the log.
    Wal,
    /// A node's resident memory is close to its budget.
    Memory,
    /// The child of a split does not keep up with its parent's log.
    Split,
}

/// A write that may be slowed.
#[derive(Clone, Copy)]
pub struct Write {
    pub writer: Writer,
    /// The size of the request's body, in bytes.
    pub bytes: u64,
    /// True if the write has a value or a message.
    pub adds_data: bool,
    /// True if the child of a split must copy the write.
    pub delays_split: bool,
    /// True if the write needs memory on a node whose memory is critical.
    pub grows_critical_node: bool,
}

/// The refusal of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Slowed {
    /// The cause that delays the write the longest.
    pub cause: Cause,
    /// The time after which a retry can succeed.
    pub retry_after: Duration,
}

/// The allowed rates of one engine, and each writer's use of them.
#[derive(Default)]
pub struct Controller {
    /// The rate of each cause that is in effect, indexed by [`Cause`].
    rates: [Option<FairRate>; Cause::ALL.len()],
    /// The bytes admitted under each cause since they were last taken.
    admitted_bytes: [u64; Cause::ALL.len()],
    /// The bytes that may be written to critical nodes in total.
    allowance_bytes: u64,
}

impl Cause {
    const ALL: [Cause; 4] = [Cause::Lag, Cause::Wal, Cause::Memory, Cause::Split];

    fn applies_to(self, write: &Write) -> bool {
        match self {
            Cause::Lag => write.adds_data && write.bytes >= LARGE_BYTES,
            Cause::Wal => write.adds_data,
            Cause::Memory => write.grows_critical_node,
            Cause::Split => write.delays_split,
        }
    }
}

impl Controller {
    /// True while a cause slows the writes of all shards.
    #[inline]
    pub fn slows_all_shards(&self) -> bool {
        self.is_in_effect(Cause::Lag) || self.is_in_effect(Cause::Wal)
    }

    /// True while `cause` limits the rate.
    #[inline]
    pub fn is_in_effect(&self, cause: Cause) -> bool {
        self.rates[cause as usize].is_some()
    }

    /// Sets the rate that a cause allows, in bytes per second. `None` ends the limit.
    pub fn set_rate(&mut self, now: Time, cause: Cause, rate: Option<u64>) {
        assert!(cause != Cause::Memory, "the rate for memory follows from the allowance");
        match rate {
            Some(rate) if cause == Cause::Split => self.limit(now, cause, rate),
            Some(rate) => self.limit(now, cause, rate.max(RATE_MIN)),
            None => self.end(cause),
        }
    }

    /// Sets the bytes that may be written to critical nodes in total.
    pub fn set_allowance(&mut self, bytes: u64) {
        self.allowance_bytes = bytes;
    }

    /// Renews the allowance, because no node is critical.
    pub fn on_memory_eased(&mut self) {
        self.end(Cause::Memory);
    }

    /// Returns the bytes admitted under `cause` since the last call.
    #[inline]
    pub fn take_admitted_bytes(&mut self, cause: Cause) -> u64 {
        assert!(cause != Cause::Memory, "those bytes count against the allowance");
        core::mem::take(&mut self.admitted_bytes[cause as usize])
    }

    /// Charges a write to the causes that apply to it.
    ///
    /// # Errors
    /// The write exceeds its writer's share of a rate, and must be refused.
    pub fn admit(&mut self, now: Time, write: &Write) -> Result<(), Slowed> {
        if write.grows_critical_node {
            self.limit_by_allowance(now, write)?;
        }

        let causes = || Cause::ALL.into_iter().filter(|cause| cause.applies_to(write));
        let mut longest: Option<Slowed> = None;
        for cause in causes() {
            let Some(rate) = &mut self.rates[cause as usize] else { continue };
            let checked = rate.check(now, write.writer, write.bytes);
            if let Err(retry_after) = checked
                && longest.is_none_or(|it| it.retry_after < retry_after)
            {
                longest = Some(Slowed { cause, retry_after });
            }
        }
        if let Some(slowed) = longest {
            return Err(slowed);
        }

        for cause in causes() {
            let Some(rate) = &mut self.rates[cause as usize] else { continue };
            rate.charge(write.writer, write.bytes);
            self.admitted_bytes[cause as usize] += write.bytes;
        }
        Ok(())
    }

    /// Derives the rate of writes to critical nodes from the rest of their allowance.
    fn limit_by_allowance(&mut self, now: Time, write: &Write) -> Result<(), Slowed> {
        let used_bytes = self.admitted_bytes[Cause::Memory as usize];
        let rate = self.allowance_bytes.saturating_sub(used_bytes) / ALLOWANCE_SECONDS;

        // A write may run ahead of its rate, so a large one could exceed the allowance, or take
        // most of it from the other writers.
        if write.bytes >= rate {
            return Err(Slowed { cause: Cause::Memory, retry_after: CRITICAL_RETRY });
        }

        self.limit(now, Cause::Memory, rate);
        Ok(())
    }

    fn limit(&mut self, now: Time, cause: Cause, per_second: u64) {
        let rate = self.rates[cause as usize].get_or_insert_with(|| FairRate::new(now, per_second));
        rate.set(now, per_second);
    }

    fn end(&mut self, cause: Cause) {
        self.rates[cause as usize] = None;
        self.admitted_bytes[cause as usize] = 0;
    }
}
