//! The load generator's scenarios, each of which defines a cycle of requests (*steps*).
//!
//! A connection runs several concurrent request loops, called *slots*. Each slot repeats the cycle,
//! with one request in flight. If a step takes a lock or a message, the next step releases or acks
//! it.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// A benchmark workload.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Scenario {
    /// Acquire and release uncontended exclusive locks.
    Locks,
    /// Acquire and release a few contended exclusive locks, waiting when a lock is held.
    LocksContended,
    /// Like `LocksContended`, with mostly shared acquires.
    LocksShared,
    /// Acquire and release permits of a few contended semaphores, waiting when no permit is free.
    Semaphore,
    /// Acquire three locks in one transaction, in a fixed order, and release them.
    Multilock,
    /// Pairs of transactions acquire two locks in opposite orders, so they deadlock and one
    /// transaction is refused.
    Deadlock,
    /// Push a message, pop it and acknowledge it.
    Queue,
    /// Push messages without consuming them.
    QueuePush,
    /// Send, receive and ack 64 messages at a time.
    QueueBatch,
    /// Send single messages at random intervals to consumers that are already waiting.
    QueuePushDelivery,
    /// Send, receive and ack a few messages of mixed priorities.
    QueuePriority,
    /// Each slot (concurrent request loop) sends a few messages to its own message group, then
    /// receives and acks messages of any group.
    QueueGroups,
    /// Several tenants send to one queue at random intervals. One noisy tenant sends a hundred
    /// times as many messages.
    QueueFair,
    /// The baseline for `QueueFair`, without the noisy tenant.
    QueueFairAlone,
    /// Write keys.
    CachePut,
    /// Read keys, linearizably.
    CacheGet,
    /// Read (70 %) and write (30 %) keys.
    CacheMixed,
    /// Read (95 %) and write (5 %) keys with a Zipf distribution, with a near cache for each
    /// client.
    NearCache,
    /// The baseline for `NearCache`, without near caches.
    NearCacheOff,
    /// Write one key that every near cache holds.
    Invalidation,
    /// Write keys that other clients watch.
    Watch,
    /// Cycle through lock operations, queue operations, a cache write and a cache read.
    Mixed,
    /// Like `Mixed`, over HTTP.
    Http,
    /// Measure the loopback network and the disk, without a cluster.
    Floor,
}

/// The default number of locks in [`Scenario::LocksContended`] and [`Scenario::LocksShared`].
pub const CONTENDED_NAMES: usize = 16;
/// The default payload size.
pub const PAYLOAD_BYTES: usize = 128;
/// The mean pause between sends in [`Scenario::QueuePushDelivery`], long enough for the consumers
/// to be waiting again.
pub const DELIVERY_PAUSE: Duration = Duration::from_millis(4);
/// The default number of connections.
const CONNECTIONS: usize = 64;
/// The default number of clients in the near-cache, watch and fairness scenarios.
const CLIENTS: usize = 16;
/// The number of acquires out of every ten that use shared mode in [`Scenario::LocksShared`].
const SHARED_IN_TEN: u64 = 9;
/// The number of reads in every ten operations of [`Scenario::CacheMixed`].
const READS_IN_TEN: u64 = 7;

/// A kind of request in a scenario's cycle.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Acquire an exclusive lock.
    Acquire,
    /// Acquire a lock in shared mode.
    AcquireShared,
    /// Acquire a permit of a semaphore.
    AcquirePermit,
    /// Release the lock or permit.
    Release,
    /// Push a message.
    Push,
    /// Pop a message.
    Pop,
    /// Ack the popped message.
    Ack,
    /// Send a batch of messages.
    Send,
    /// Wait for a batch of messages.
    Receive,
    /// Ack a batch of messages.
    AckBatch,
    /// Write a key.
    Put,
    /// Read a key.
    Get,
}

impl Step {
    /// All steps, in the order in which per-step tables are indexed.
    pub const ALL: [Step; 12] = [
        Step::Acquire,
        Step::AcquireShared,
        Step::AcquirePermit,
        Step::Release,
        Step::Push,
        Step::Pop,
        Step::Ack,
        Step::Send,
        Step::Receive,
        Step::AckBatch,
        Step::Put,
        Step::Get,
    ];

    /// Returns the step's name as it appears in reports.
    pub fn name(self) -> &'static str {
        match self {
            Step::Acquire => "acquire",
            Step::AcquireShared => "acquire-shared",
            Step::AcquirePermit => "acquire-permit",
            Step::Release => "release",
            Step::Push => "push",
            Step::Pop => "pop",
            Step::Ack => "ack",
            Step::Send => "send",
            Step::Receive => "receive",
            Step::AckBatch => "settle",
            Step::Put => "put",
            Step::Get => "get",
        }
    }

    /// Returns true if a slot has no lock to release and no message to consume before this step, so
    /// that it may stop here.
    pub fn holds_nothing_before(self) -> bool {
        !matches!(self, Step::Release | Step::Pop | Step::Ack | Step::AckBatch)
    }

    /// Returns true if the step changes state, and so needs a sequence number and a sync.
    pub fn is_write(self) -> bool {
        self != Step::Get
    }
}

/// A kind of latency that spans several requests: it starts at one request and ends at the reply to
/// a different one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Span {
    /// The time from the release of a lock until the next waiter is granted it.
    HandOver,
    /// The time from a transaction's first acquire to the grant of its last lock.
    AllHeld,
    /// The time from the acquire that completes a deadlock cycle until the victim's acquire is
    /// refused.
    Deadlock,
    /// The time from a write until every near cache has read the new value.
    AllRead,
    /// The time from a write until a watcher receives the change.
    Notified,
    /// The time from sending a message until a consumer receives it.
    Dwell,
    /// Like `Dwell`, for the noisy tenant.
    DwellNoisy,
}

impl Span {
    /// All spans, in the order in which per-span tables are indexed.
    pub const ALL: [Span; 7] = [
        Span::HandOver,
        Span::AllHeld,
        Span::Deadlock,
        Span::AllRead,
        Span::Notified,
        Span::Dwell,
        Span::DwellNoisy,
    ];

    /// Returns the span's name as it appears in reports.
    pub fn name(self) -> &'static str {
        match self {
            Span::HandOver => "hand-over",
            Span::AllHeld => "all-held",
            Span::Deadlock => "deadlock",
            Span::AllRead => "all-read",
            Span::Notified => "told",
            Span::Dwell => "dwell",
            Span::DwellNoisy => "dwell-noisy",
        }
    }
}

impl Scenario {
    /// All scenarios, in the order of a report.
    pub const ALL: [Scenario; 24] = [
        Scenario::Locks,
        Scenario::LocksContended,
        Scenario::LocksShared,
        Scenario::Semaphore,
        Scenario::Multilock,
        Scenario::Deadlock,
        Scenario::Queue,
        Scenario::QueuePush,
        Scenario::QueueBatch,
        Scenario::QueuePushDelivery,
        Scenario::QueuePriority,
        Scenario::QueueGroups,
        Scenario::QueueFair,
        Scenario::QueueFairAlone,
        Scenario::CachePut,
        Scenario::CacheGet,
        Scenario::CacheMixed,
        Scenario::NearCache,
        Scenario::NearCacheOff,
        Scenario::Invalidation,
        Scenario::Watch,
        Scenario::Mixed,
        Scenario::Http,
        Scenario::Floor,
    ];

    /// The name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Scenario::Locks => "locks",
            Scenario::LocksContended => "locks-contended",
            Scenario::LocksShared => "locks-shared",
            Scenario::Semaphore => "semaphore",
            Scenario::Multilock => "multilock",
            Scenario::Deadlock => "deadlock",
            Scenario::Queue => "queue",
            Scenario::QueuePush => "queue-push",
            Scenario::QueueBatch => "queue-batch",
            Scenario::QueuePushDelivery => "queue-push-delivery",
            Scenario::QueuePriority => "queue-priority",
            Scenario::QueueGroups => "queue-groups",
            Scenario::QueueFair => "queue-fair",
            Scenario::QueueFairAlone => "queue-fair-alone",
            Scenario::CachePut => "cache-put",
            Scenario::CacheGet => "cache-get",
            Scenario::CacheMixed => "cache-mixed",
            Scenario::NearCache => "near-cache",
            Scenario::NearCacheOff => "near-cache-off",
            Scenario::Invalidation => "invalidation",
            Scenario::Watch => "watch",
            Scenario::Mixed => "mixed",
            Scenario::Http => "http",
            Scenario::Floor => "floor",
        }
    }

    /// Returns the step with which a slot starts its cycle, and restarts it after a failure.
    pub fn first(self, random: u64) -> Step {
        match self {
            Scenario::LocksShared if random % 10 < SHARED_IN_TEN => Step::AcquireShared,
            Scenario::Semaphore => Step::AcquirePermit,
            Scenario::Locks | Scenario::LocksContended | Scenario::LocksShared => Step::Acquire,
            Scenario::Multilock | Scenario::Deadlock | Scenario::Mixed => Step::Acquire,
            Scenario::Queue | Scenario::QueuePush => Step::Push,
            Scenario::QueueBatch | Scenario::QueuePriority | Scenario::QueueGroups => Step::Send,
            Scenario::QueuePushDelivery | Scenario::QueueFair | Scenario::QueueFairAlone => {
                Step::Send
            }
            Scenario::CachePut => Step::Put,
            Scenario::CacheGet => Step::Get,
            Scenario::CacheMixed if random % 10 < READS_IN_TEN => Step::Get,
            Scenario::CacheMixed => Step::Put,
            Scenario::NearCache | Scenario::NearCacheOff => unreachable!("clients have no slots"),
            Scenario::Invalidation | Scenario::Watch | Scenario::Http => {
                unreachable!("clients have no slots")
            }
            Scenario::Floor => unreachable!("the floor has no slots"),
        }
    }

    /// Returns the step that follows `done`. Does not apply to scenarios that hold several locks at
    /// once, in which the next step depends on the locks already held.
    pub fn next(self, done: Step, random: u64) -> Step {
        match (self, done) {
            (_, Step::Acquire | Step::AcquireShared | Step::AcquirePermit) => Step::Release,
            (Scenario::QueuePush, _) => Step::Push,
            (_, Step::Send) => Step::Receive,
            (_, Step::Receive) => Step::AckBatch,
            (_, Step::Push) => Step::Pop,
            (_, Step::Pop) => Step::Ack,
            (Scenario::Mixed, Step::Release) => Step::Push,
            (Scenario::Mixed, Step::Ack) => Step::Put,
            (Scenario::Mixed, Step::Put) => Step::Get,
            _ => self.first(random),
        }
    }

    /// Returns true if the scenario uses the client library or HTTP, instead of the load
    /// generator's own connections.
    pub fn is_by_clients(self) -> bool {
        matches!(
            self,
            Scenario::NearCache
                | Scenario::NearCacheOff
                | Scenario::Invalidation
                | Scenario::Watch
                | Scenario::Http
        )
    }

    /// Returns the default number of connections.
    pub fn connections_usual(self) -> usize {
        match self {
            Scenario::NearCache | Scenario::NearCacheOff | Scenario::Watch => CLIENTS,
            Scenario::QueueFair | Scenario::QueueFairAlone => CLIENTS,
            Scenario::QueuePushDelivery => 2,
            _ => CONNECTIONS,
        }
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
        self == Scenario::Locks || self.waits() || self.is_by_clients() || self.sends().is_some()
    }

    /// Returns true if the keys are preloaded, so that the load measures the steady state.
    pub fn preloads_keys(self) -> bool {
        matches!(self, Scenario::CachePut | Scenario::CacheGet | Scenario::CacheMixed)
    }

    /// Returns true if the scenario enqueues messages.
    pub fn pushes(self) -> bool {
        matches!(self, Scenario::Queue | Scenario::QueuePush | Scenario::Mixed)
            || self.sends().is_some()
    }

    /// Returns the batch size, if the scenario sends batches.
    pub fn sends(self) -> Option<u32> {
        match self {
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

    /// Returns the scenario that this one is compared with in the same run.
    pub fn baseline(self) -> Option<Scenario> {
        match self {
            Scenario::NearCache => Some(Scenario::NearCacheOff),
            Scenario::QueueFair => Some(Scenario::QueueFairAlone),
            _ => None,
        }
    }

    /// Returns true if the scenario has no writes. Its hardware limit (the floor) then depends only
    /// on the loopback network, not on the disk.
    pub fn only_reads(self) -> bool {
        self == Scenario::CacheGet
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(text: &str) -> Result<Scenario, String> {
        let found = Scenario::ALL.into_iter().find(|scenario| scenario.name() == text);
        let all = || Scenario::ALL.map(Scenario::name).join(", ");
        found.ok_or_else(|| format!("there is no scenario \"{text}\"; there are {}", all()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_program_comes_back_to_rest() {
        let has_slots = |it: &Scenario| *it != Scenario::Floor && !it.is_by_clients();
        for scenario in Scenario::ALL.into_iter().filter(has_slots) {
            let mut step = scenario.first(0);
            assert!(step.holds_nothing_before(), "{scenario} begins with nothing held");
            let mut rests = 0;
            for random in 0..100 {
                step = scenario.next(step, random);
                rests += u32::from(step.holds_nothing_before());
            }
            assert!(rests >= 30, "{scenario} rests {rests} times in 100 steps");
        }
    }

    #[test]
    fn seven_in_ten_mixed_operations_read() {
        let reads =
            (0..1000).filter(|random| Scenario::CacheMixed.first(*random) == Step::Get).count();
        assert_eq!(reads, 700);
    }

    #[test]
    fn names_are_read_back_and_others_refused_with_the_list() {
        for scenario in Scenario::ALL {
            assert_eq!(scenario.name().parse(), Ok(scenario));
        }
        assert!("lock".parse::<Scenario>().unwrap_err().contains("locks-contended"));
    }
}
