//! The table of scenarios. The commands, their help and the reports all read it.

use super::Distribution;

/// A scenario's row in the table.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    /// The name in the JSON of a report. It never changes once it is released.
    pub name: &'static str,
    /// The name in help and in tables, if it differs from `name`. The command line takes both.
    pub label: Option<&'static str>,
    /// The description, for `--help`.
    pub about: &'static str,
    /// The interfaces through which the scenario can run.
    pub interfaces: Interfaces,
    /// The default number of connections.
    pub connections: usize,
    /// The scenario that runs before this one, and that this one is compared with.
    pub baseline: Option<Scenario>,
    /// The default fraction of operations that only read, if the scenario lets users choose it.
    pub read_ratio: Option<f64>,
    /// The default distribution of keys, if the scenario lets users choose it.
    pub distribution: Option<Distribution>,
}

/// The interfaces through which a scenario can run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Interfaces {
    /// The binary protocol, the library and HTTP.
    All,
    /// Only the binary protocol.
    Wire,
    /// Only the library, with one client for each connection.
    Library,
    /// Only HTTP.
    Http,
    /// None, because the scenario needs no cluster.
    None,
}

/// The values that a row need not state.
const DEFAULTS: Facts = Facts {
    name: "",
    label: None,
    about: "",
    interfaces: Interfaces::Wire,
    connections: 64,
    baseline: None,
    read_ratio: None,
    distribution: None,
};

const UNIFORM: Option<Distribution> = Some(Distribution::Uniform);
const ZIPFIAN: Option<Distribution> = Some(Distribution::ZIPFIAN);

/// Declares [`Scenario`] and its [`Facts`]. A row's documentation is also its help text.
macro_rules! scenarios {
    ($($(#[doc = $about:literal])+ $variant:ident $name:literal { $($field:ident: $value:expr),* })+) => {
        /// A benchmark workload.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum Scenario {
            $($(#[doc = $about])+ $variant,)+
        }

        impl Scenario {
            /// All scenarios, in the order of the help.
            pub const ALL: [Scenario; [$($name),+].len()] = [$(Scenario::$variant),+];

            /// Returns the scenario's row in the table.
            pub fn facts(self) -> &'static Facts {
                const TABLE: &[Facts] = &[$(Facts {
                    name: $name,
                    about: concat!($($about),+).trim_ascii(),
                    $($field: $value,)*
                    ..DEFAULTS
                }),+];
                &TABLE[self as usize]
            }
        }
    };
}

scenarios! {
    /// Acquire and release uncontended exclusive locks.
    Locks "locks" { interfaces: Interfaces::All }
    /// Wait for and release a few contended locks (--names).
    LocksContended "locks-contended" {}
    /// The same, with 90 % shared acquires.
    LocksShared "locks-shared" {}
    /// Wait for and release permits of a few semaphores (--names).
    Semaphore "semaphore" {}
    /// Acquire three locks in one transaction, in a fixed order.
    Multilock "multilock" {}
    /// Pairs of transactions acquire two locks in opposite orders.
    Deadlock "deadlock" {}

    /// Send a message to a topic, receive one from its subscription, and ack it.
    Topic "topic" { interfaces: Interfaces::All }
    /// Only send to a topic. The subscription is drained afterwards.
    TopicSend "topic-send" {}
    /// Like topic, with batches of 64 messages. The row `dwell` counts the messages.
    QueueBatch "queue-batch" {}
    /// Like topic, with batches of 8 and eight priorities.
    QueuePriority "queue-priority" {}
    /// Like topic, with batches of 8 and a message group for each request in flight.
    QueueGroups "queue-groups" {}
    /// Send to a topic every 4 ms, while a consumer waits.
    QueuePushDelivery "queue-push-delivery" { connections: 2 }
    /// Tenants send to a topic every 10 ms, one of them 100 times as much.
    QueueFair "queue-fair" { connections: 16, baseline: Some(Scenario::QueueFairAlone) }
    /// The same without the noisy tenant.
    QueueFairAlone "queue-fair-alone" { connections: 16 }
    /// Push, pop and ack on plain queues.
    Queue "queue" { label: Some("plain-queue"), interfaces: Interfaces::All }
    /// Only push to plain queues. They are drained afterwards.
    QueuePush "queue-push" { label: Some("plain-queue-push") }

    /// Write keys.
    CachePut "cache-put" { interfaces: Interfaces::All, distribution: UNIFORM }
    /// Read keys, linearizably.
    CacheGet "cache-get" { interfaces: Interfaces::All, distribution: UNIFORM }
    /// Read and write keys.
    CacheMixed "cache-mixed" {
        interfaces: Interfaces::All, read_ratio: Some(0.7), distribution: UNIFORM
    }
    /// YCSB's workload A: read and write keys.
    YcsbA "ycsb-a" { interfaces: Interfaces::All, read_ratio: Some(0.5), distribution: ZIPFIAN }
    /// YCSB's workload B: mostly read keys.
    YcsbB "ycsb-b" { interfaces: Interfaces::All, read_ratio: Some(0.95), distribution: ZIPFIAN }
    /// YCSB's workload C: only read keys.
    YcsbC "ycsb-c" { interfaces: Interfaces::All, read_ratio: Some(1.0), distribution: ZIPFIAN }
    /// YCSB's workload F: read a key, or read it and then write it.
    YcsbF "ycsb-f" { interfaces: Interfaces::All, read_ratio: Some(0.5), distribution: ZIPFIAN }
    /// Read and write keys from --connections clients with near caches and --depth threads each.
    NearCache "near-cache" {
        interfaces: Interfaces::Library,
        connections: 16,
        baseline: Some(Scenario::NearCacheOff),
        read_ratio: Some(0.95),
        distribution: ZIPFIAN
    }
    /// The same without near caches.
    NearCacheOff "near-cache-off" {
        interfaces: Interfaces::Library,
        connections: 16,
        read_ratio: Some(0.95),
        distribution: ZIPFIAN
    }
    /// Write one key that --connections near caches hold.
    Invalidation "invalidation" { interfaces: Interfaces::Library }
    /// Write keys that --connections clients watch, one at a time or at a --rate.
    Watch "watch" { interfaces: Interfaces::Library, connections: 16 }

    /// Use a lock and a plain queue, and write and read a key, in turn.
    Mixed "mixed" { interfaces: Interfaces::All, distribution: UNIFORM }
    /// The same over HTTP.
    Http "http" { interfaces: Interfaces::Http, distribution: UNIFORM }
    /// Measure the hardware's limits without a cluster: a loopback echo and a durable append.
    Floor "floor" { interfaces: Interfaces::None }
}
