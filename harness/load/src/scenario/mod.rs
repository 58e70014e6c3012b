//! The load generator's scenarios, each of which defines a cycle of requests (*steps*).
//!
//! A connection runs several concurrent request loops, called *slots*. Each slot repeats the cycle,
//! with one request in flight. If a step takes a lock or a message, the next step releases or acks
//! it.
//!
//! `table.rs` lists the scenarios, and `cycle.rs` orders their steps.

mod cycle;
mod distribution;
mod step;
mod table;

pub use cycle::Cycle;
pub use distribution::Distribution;
pub use step::{Span, Step};
pub use table::{Facts, Interfaces, Scenario};

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The default number of locks in [`Scenario::LocksContended`] and [`Scenario::LocksShared`].
pub const CONTENDED_NAMES: usize = 16;
/// The default payload size.
pub const PAYLOAD_BYTES: usize = 128;
/// The mean pause between sends in [`Scenario::QueuePushDelivery`], long enough for the consumers
/// to be waiting again.
pub const DELIVERY_PAUSE: Duration = Duration::from_millis(4);

impl Scenario {
    /// Returns the name in the JSON of a report.
    pub fn name(self) -> &'static str {
        self.facts().name
    }

    /// Returns the name in help and in tables.
    pub fn label(self) -> &'static str {
        self.facts().label.unwrap_or(self.name())
    }

    /// Returns true if the scenario uses the client library or HTTP, instead of the load
    /// generator's own connections.
    pub fn is_by_clients(self) -> bool {
        matches!(self.facts().interfaces, Interfaces::Library | Interfaces::Http)
    }

    /// Returns true if the scenario's slots (concurrent request loops) wait for each other's locks.
    /// Each slot then has its own session.
    pub fn waits(self) -> bool {
        self.has_few_names() || self.locks_together() > 1
    }

    /// Returns true if all slots (concurrent request loops) contend for the same few locks.
    pub fn has_few_names(self) -> bool {
        matches!(self, Scenario::LocksContended | Scenario::LocksShared | Scenario::Semaphore)
    }

    /// Returns the maximum number of locks that a slot holds at once. If there are several, one
    /// transaction owns them.
    pub fn locks_together(self) -> usize {
        match self {
            Scenario::Multilock => 3,
            Scenario::Deadlock => 2,
            _ => 1,
        }
    }

    /// Returns true if the scenario's steps differ so much that reports list each step separately.
    pub fn is_reported_by_step(self) -> bool {
        self == Scenario::Locks
            || self.waits()
            || self.is_by_clients()
            || self.uses_topics()
            || self.facts().read_ratio.is_some()
    }

    /// Returns true if the keys are preloaded, so that the load measures the steady state.
    pub fn preloads_keys(self) -> bool {
        use Scenario::{CacheGet, CacheMixed, CachePut, YcsbA, YcsbB, YcsbC, YcsbF};

        matches!(self, CachePut | CacheGet | CacheMixed | YcsbA | YcsbB | YcsbC | YcsbF)
    }

    /// Returns true if the scenario writes or reads the keys that `--keys` counts.
    pub fn uses_keys(self) -> bool {
        self.facts().distribution.is_some()
    }

    /// Returns true if the payload size affects the scenario.
    pub fn has_payload(self) -> bool {
        self != Scenario::Locks && !self.waits()
    }

    /// Returns true if each write goes to the key that the slot has just read.
    pub fn writes_what_it_read(self) -> bool {
        self == Scenario::YcsbF
    }

    /// Returns true if the scenario sends to topics and receives from their subscriptions.
    pub fn uses_topics(self) -> bool {
        self.sends().is_some()
    }

    /// Returns true if the scenario enqueues messages.
    pub fn pushes(self) -> bool {
        matches!(self, Scenario::Queue | Scenario::QueuePush | Scenario::Mixed | Scenario::Http)
            || self.uses_topics()
    }

    /// Returns the number of messages in each send, if the scenario sends to topics.
    pub fn sends(self) -> Option<u32> {
        match self {
            Scenario::Topic | Scenario::TopicSend => Some(1),
            Scenario::QueueBatch => Some(64),
            Scenario::QueuePriority | Scenario::QueueGroups => Some(8),
            _ => self.is_paced().then_some(1),
        }
    }

    /// Returns true if half of the connections only send, with pauses, and the rest only consume.
    /// All use one queue.
    pub fn is_paced(self) -> bool {
        matches!(self, Scenario::QueuePushDelivery | Scenario::QueueFair | Scenario::QueueFairAlone)
    }

    /// Returns true if each slot (concurrent request loop) sends to its own message group.
    pub fn has_groups(self) -> bool {
        matches!(self, Scenario::QueueGroups | Scenario::QueueFair | Scenario::QueueFairAlone)
    }

    /// Returns true if the scenario has no writes. Its hardware limit (the floor) then depends only
    /// on the loopback network, not on the disk.
    pub fn only_reads(self) -> bool {
        self == Scenario::CacheGet
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.label())
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(text: &str) -> Result<Scenario, String> {
        let found = Scenario::ALL.into_iter().find(|it| it.name() == text || it.label() == text);
        let all = || Scenario::ALL.map(Scenario::label).join(", ");
        found.ok_or_else(|| format!("there is no scenario {text:?}; there are {}", all()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back_and_others_refused_with_the_list() {
        for scenario in Scenario::ALL {
            assert_eq!(scenario.name().parse(), Ok(scenario));
            assert_eq!(scenario.label().parse(), Ok(scenario));
        }
        assert!("lock".parse::<Scenario>().unwrap_err().contains("locks-contended"));
    }
}
