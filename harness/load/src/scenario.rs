//! What a connection's slots do, step after step.
//!
//! A slot is one request at a time. Its program is a cycle of steps; where a step leaves the slot
//! holding something (a lock, a message), the next one gives it back.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// A kind of load.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Scenario {
    /// Acquire and release exclusive locks that nobody else wants.
    Locks,
    /// Acquire, waiting, and release exclusive locks that everybody wants.
    LocksContended,
    /// The same, most of it shared.
    LocksShared,
    /// Acquire, waiting, and release permits of semaphores that everybody wants.
    Semaphore,
    /// Take three locks by one transaction, in one order, all or nothing, and release them.
    Multilock,
    /// Take two locks by one transaction, in pairs and each in the other's order, so that one is refused.
    Deadlock,
    /// Push, pop, acknowledge.
    Queue,
    /// Push, and nothing else.
    QueuePush,
    /// Send, receive and settle 64 messages at a time.
    QueueBatch,
    /// Send a message now and then to a consumer that waits for it.
    QueuePushDelivery,
    /// Send, receive and settle a few messages of mixed priorities.
    QueuePriority,
    /// Send a few messages to the slot's own group, and receive and settle those of any.
    QueueGroups,
    /// Tenants send now and then, and one of them a hundred times as much.
    QueueFair,
    /// The same without that one: what it is compared with.
    QueueFairAlone,
    /// Write lines.
    CachePut,
    /// Read lines, linearizably.
    CacheGet,
    /// Read seven times in ten, else write.
    CacheMixed,
    /// Read lines, most of them by few, and write five times in a hundred, with a near cache for each client.
    NearCache,
    /// The same without near caches: what they are compared with.
    NearCacheOff,
    /// Write one line of which every near cache has a copy.
    Invalidation,
    /// Write lines that others watch.
    Watch,
    /// A lock, a queue, a write and a read in turn.
    Mixed,
    /// The same over HTTP.
    Http,
    /// What physics allows: no cluster at all.
    Floor,
}

/// Names of [`Scenario::LocksContended`] and [`Scenario::LocksShared`], unless others are asked for.
pub const CONTENDED_NAMES: usize = 16;
/// Bytes of a payload, unless others are asked for.
pub const PAYLOAD_BYTES: usize = 128;
/// The mean pause of [`Scenario::QueuePushDelivery`]: its consumers wait again by then.
pub const DELIVERY_PAUSE: Duration = Duration::from_millis(4);
/// Connections, unless others are asked for.
const CONNECTIONS: usize = 64;
/// Clients that have near caches, watch, or share a queue fairly, unless others are asked for.
const CLIENTS: usize = 16;
/// Shared acquires in ten of [`Scenario::LocksShared`].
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
    /// Release it.
    Release,
    /// Push a message.
    Push,
    /// Pop one, any.
    Pop,
    /// Acknowledge it.
    Ack,
    /// Send messages together.
    Send,
    /// Receive some, waiting.
    Receive,
    /// Acknowledge them together.
    Settle,
    /// Write a line.
    Put,
    /// Read a line.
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
        Step::Settle,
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
            Step::Settle => "settle",
            Step::Put => "put",
            Step::Get => "get",
        }
    }

    /// Whether a slot that is about to take this step holds nothing: it may rest here.
    pub fn is_rest(self) -> bool {
        !matches!(self, Step::Release | Step::Pop | Step::Ack | Step::Settle)
    }

    /// Whether the step changes something: it has a sequence, and costs a sync.
    pub fn is_write(self) -> bool {
        self != Step::Get
    }
}

/// What goes from one request to the answer of another.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Span {
    /// From the release of a lock to the grant of who waited next.
    HandOver,
    /// From the first acquire of a transaction to the grant of its last lock.
    AllHeld,
    /// From the acquire that closes a circle to the refusal of one in it.
    Deadlock,
    /// From a line's write until every near cache has read what was written.
    AllRead,
    /// From a line's write until a watcher is told of it.
    Told,
    /// From a message's send until a consumer has it.
    Dwell,
    /// The same, of the tenant that sends a hundred times as much.
    DwellNoisy,
}

impl Span {
    /// All spans; a span's place here is its index in tables.
    pub const ALL: [Span; 7] = [
        Span::HandOver,
        Span::AllHeld,
        Span::Deadlock,
        Span::AllRead,
        Span::Told,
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
            Span::Told => "told",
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
    pub fn first(self, chance: u64) -> Step {
        match self {
            Scenario::LocksShared if chance % 10 < SHARED_IN_TEN => Step::AcquireShared,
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
            Scenario::CacheMixed if chance % 10 < READS_IN_TEN => Step::Get,
            Scenario::CacheMixed => Step::Put,
            Scenario::NearCache | Scenario::NearCacheOff => unreachable!("clients have no slots"),
            Scenario::Invalidation | Scenario::Watch | Scenario::Http => {
                unreachable!("clients have no slots")
            }
            Scenario::Floor => unreachable!("the floor has no slots"),
        }
    }

    /// The step after `done`. What a slot does that takes several locks depends on what it holds.
    pub fn next(self, done: Step, chance: u64) -> Step {
        match (self, done) {
            (_, Step::Acquire | Step::AcquireShared | Step::AcquirePermit) => Step::Release,
            (Scenario::QueuePush, _) => Step::Push,
            (_, Step::Send) => Step::Receive,
            (_, Step::Receive) => Step::Settle,
            (_, Step::Push) => Step::Pop,
            (_, Step::Pop) => Step::Ack,
            (Scenario::Mixed, Step::Release) => Step::Push,
            (Scenario::Mixed, Step::Ack) => Step::Put,
            (Scenario::Mixed, Step::Put) => Step::Get,
            _ => self.first(chance),
        }
    }

    /// Whether it is about what lives in the client library, or about HTTP: clients load then, and not the generator's slots.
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

    /// Connections, unless others are asked for.
    pub fn connections_usual(self) -> usize {
        match self {
            Scenario::NearCache | Scenario::NearCacheOff | Scenario::Watch => CLIENTS,
            Scenario::QueueFair | Scenario::QueueFairAlone => CLIENTS,
            Scenario::QueuePushDelivery => 2,
            _ => CONNECTIONS,
        }
    }

    /// Whether slots wait for each other's locks. Each is a session of its own then.
    pub fn waits(self) -> bool {
        self.has_few_names() || self.locks_together() > 1
    }

    /// Whether all want the same few locks.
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

    /// Whether its steps are so unlike each other that reports tell each by itself.
    pub fn is_told_by_step(self) -> bool {
        self == Scenario::Locks || self.waits() || self.is_by_clients() || self.sends().is_some()
    }

    /// Whether the lines are written once before the load begins: what is measured is the steady state.
    pub fn uses_lines(self) -> bool {
        matches!(self, Scenario::CachePut | Scenario::CacheGet | Scenario::CacheMixed)
    }

    /// Whether anything is pushed.
    pub fn pushes(self) -> bool {
        matches!(self, Scenario::Queue | Scenario::QueuePush | Scenario::Mixed)
            || self.sends().is_some()
    }

    /// How many messages a slot sends together, if it sends.
    pub fn sends(self) -> Option<u32> {
        match self {
            Scenario::QueueBatch => Some(64),
            Scenario::QueuePriority | Scenario::QueueGroups => Some(8),
            _ => self.is_paced().then_some(1),
        }
    }

    /// Whether every other connection only sends, with pauses, and the others only consume. All use one queue.
    pub fn is_paced(self) -> bool {
        matches!(self, Scenario::QueuePushDelivery | Scenario::QueueFair | Scenario::QueueFairAlone)
    }

    /// Whether what a slot sends is a group.
    pub fn has_groups(self) -> bool {
        matches!(self, Scenario::QueueGroups | Scenario::QueueFair | Scenario::QueueFairAlone)
    }

    /// What it is compared with in the same run.
    pub fn baseline(self) -> Option<Scenario> {
        match self {
            Scenario::NearCache => Some(Scenario::NearCacheOff),
            Scenario::QueueFair => Some(Scenario::QueueFairAlone),
            _ => None,
        }
    }

    /// Whether every operation only reads: its floor is the echo alone.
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
            assert!(step.is_rest(), "{scenario} begins with nothing held");
            let mut rests = 0;
            for chance in 0..100 {
                step = scenario.next(step, chance);
                rests += u32::from(step.is_rest());
            }
            assert!(rests >= 30, "{scenario} rests {rests} times in 100 steps");
        }
    }

    #[test]
    fn seven_in_ten_mixed_operations_read() {
        let reads =
            (0..1000).filter(|chance| Scenario::CacheMixed.first(*chance) == Step::Get).count();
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
