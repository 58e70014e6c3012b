//! Scenarios: the sequences of requests that a connection's slots send.
//!
//! A slot has one request in flight, and repeats a cycle of steps. If a step takes a lock or a message, the next step
//! releases or acks it.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// A kind of load.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Scenario {
    /// Acquire and release uncontended exclusive locks.
    Locks,
    /// Wait for and release a few contended exclusive locks.
    LocksContended,
    /// Like `LocksContended`, with mostly shared acquires.
    LocksShared,
    /// Wait for and release permits of a few contended semaphores.
    Semaphore,
    /// Acquire three locks in one transaction, in a fixed order, and release them.
    Multilock,
    /// Pairs of transactions acquire two locks in opposite orders, so that one is refused.
    Deadlock,
    /// Push, pop, acknowledge.
    Queue,
    /// Push, and nothing else.
    QueuePush,
    /// Send, receive and ack 64 messages at a time.
    QueueBatch,
    /// Send a message now and then to a consumer that waits for it.
    QueuePushDelivery,
    /// Send, receive and ack a few messages of mixed priorities.
    QueuePriority,
    /// Send a few messages to the slot's own message group, and receive and ack those of any group.
    QueueGroups,
    /// Tenants send now and then, and one of them a hundred times as much.
    QueueFair,
    /// The baseline for `QueueFair`, without the noisy tenant.
    QueueFairAlone,
    /// Write keys.
    CachePut,
    /// Read keys, linearizably.
    CacheGet,
    /// Read seven times in ten, else write.
    CacheMixed,
    /// Read (95 %) and write (5 %) keys with a Zipf distribution, with a near cache for each client.
    NearCache,
    /// The baseline for `NearCache`, without near caches.
    NearCacheOff,
    /// Write one key that every near cache holds.
    Invalidation,
    /// Write keys that other clients watch.
    Watch,
    /// A lock, a queue, a write and a read in turn.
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
/// The mean pause between sends in [`Scenario::QueuePushDelivery`], long enough for the consumers to be waiting again.
pub const DELIVERY_PAUSE: Duration = Duration::from_millis(4);
/// The default number of connections.
const CONNECTIONS: usize = 64;
/// The default number of clients in the near-cache, watch and fairness scenarios.
const CLIENTS: usize = 16;
/// The number of shared acquires in every ten, in [`Scenario::LocksShared`].
const SHARED_IN_TEN: u64 = 9;
/// Reads in ten operations of [`Scenario::CacheMixed`].
const READS_IN_TEN: u64 = 7;

/// One request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Acquire an exclusive lock.
    Acquire,
    /// Acquire a lock to share it.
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
    /// All steps; a step's place here is its index in tables.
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

    /// The name in reports.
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

    /// Returns true if a slot holds nothing before this step, so that it may stop here.
    pub fn holds_nothing_before(self) -> bool {
        !matches!(self, Step::Release | Step::Pop | Step::Ack | Step::AckBatch)
    }

    /// Returns true if the step changes state, and so needs a sequence number and a sync.
    pub fn is_write(self) -> bool {
        self != Step::Get
    }
}

/// A measured interval from one request to the reply to another.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Span {
    /// From the release of a lock to its grant to the next waiter.
    HandOver,
    /// From the first acquire of a transaction to the grant of its last lock.
    AllHeld,
    /// From the acquire that completes a deadlock cycle to the refusal of its victim.
    Deadlock,
    /// From a write until every near cache has read the new value.
    AllRead,
    /// From a write until a watcher receives the change.
    Notified,
    /// From a message's send until a consumer has it.
    Dwell,
    /// Like `Dwell`, for the noisy tenant.
    DwellNoisy,
}

impl Span {
    /// All spans; a span's place here is its index in tables.
    pub const ALL: [Span; 7] = [
        Span::HandOver,
        Span::AllHeld,
        Span::Deadlock,
        Span::AllRead,
        Span::Notified,
        Span::Dwell,
        Span::DwellNoisy,
    ];

    /// The name in reports.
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

    /// The first step of a slot, and the one after something went wrong.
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

    /// Returns the step after `done`. It does not apply to slots with several locks, whose next step depends on the
    /// locks held.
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

    /// Returns true if the scenario runs through the client library or HTTP instead of the generator.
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

    /// Returns true if slots wait for each other's locks. Each slot then has its own session.
    pub fn waits(self) -> bool {
        self.has_few_names() || self.locks_together() > 1
    }

    /// Returns true if all slots contend for the same few locks.
    pub fn has_few_names(self) -> bool {
        matches!(self, Scenario::LocksContended | Scenario::LocksShared | Scenario::Semaphore)
    }

    /// How many locks a slot holds at most; several belong to one transaction.
    pub fn locks_together(self) -> usize {
        match self {
            Scenario::Multilock => 3,
            Scenario::Deadlock => 2,
            _ => 1,
        }
    }

    /// Returns true if the steps differ so much that reports list each one separately.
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

    /// Returns true if half of the connections only send, with pauses, and the rest only consume. All use one queue.
    pub fn is_paced(self) -> bool {
        matches!(self, Scenario::QueuePushDelivery | Scenario::QueueFair | Scenario::QueueFairAlone)
    }

    /// Returns true if each slot sends to its own message group.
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

    /// Returns true if the scenario has no writes, so that its floor is just the echo.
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
