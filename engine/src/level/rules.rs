//! The rules that differ between feature levels. Code asks [`Level::rules`] for one by its name.
//! Only the level that a kind of request or entry needs is compared directly.

use super::Level;

/// Declares each rule as a field of [`Rules`], and the level that introduced it as a constant of
/// [`Level`].
macro_rules! rules {
    ($($(#[doc = $doc:literal])* $rule:ident: $constant:ident = $since:literal,)*) => {
        /// The rules that hold at one feature level. A rule holds at the level that introduced it,
        /// and at all higher ones.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub struct Rules {
            $($(#[doc = $doc])* pub $rule: bool,)*
        }

        impl Level {
            $(
                #[doc = concat!("The level that introduced [`Rules::", stringify!($rule), "`].")]
                pub const $constant: Level = Level($since);
            )*

            /// The rules that hold at this level.
            // Inlining reduces the use of one rule to one comparison.
            #[inline(always)]
            pub const fn rules(self) -> Rules {
                Rules { $($rule: self.0 >= $since,)* }
            }
        }
    };
}

rules! {
    /// Snapshots and manifests record their feature level.
    stored_level: STORED_LEVEL = 2,

    /// An entry does bounded work (`machine/apply/deferred.rs`), and ended sessions are remembered
    /// for a fixed time.
    bounded_work: BOUNDED_WORK = 3,
    /// The meta group has more voters in a large cluster. This needs a feature level because a
    /// leader that runs an older build would remove the additional voters.
    meta_voters: META_VOTERS = 3,
    /// The log records the stickiness period: how long a replica refuses to vote after it hears
    /// from a leader ([`raft`](crate::raft)). Read leases depend on that period, so reads use
    /// ReadIndex at lower levels.
    leader_stickiness: LEADER_STICKINESS = 3,

    /// The stored result of a refused call may include an error detail.
    error_details: ERROR_DETAILS = 4,
    /// Groups exchange cross-shard messages (`machine/outbox/`).
    outbox: OUTBOX = 4,

    /// Transactions can own locks.
    transactions: TRANSACTIONS = 5,

    /// Leaders break cross-shard deadlocks, and there are semaphores, lock values and reads of
    /// locks.
    extended_locks: EXTENDED_LOCKS = 6,

    /// Several bugs in locks are fixed. Each use of this rule describes its fix.
    lock_fixes: LOCK_FIXES = 7,

    /// Near caches can hold cache entries.
    near_caches: NEAR_CACHES = 8,

    /// Every change of a cache entry has a sequence number, including its removal.
    cache_watches: CACHE_WATCHES = 9,

    /// The leader chooses the cache entries to evict.
    leader_eviction: LEADER_EVICTION = 10,

    /// Namespaces have policies, near caches can own entries, and the log lists the lease holders.
    cache_ownership: CACHE_OWNERSHIP = 11,

    /// There are topics, and message bodies are stored in pages.
    topics: TOPICS = 12,

    /// Queued messages are limited by the disk budget, and messages in flight by the memory budget.
    /// Snapshots pack several queued messages into one row.
    backlog_budgets: BACKLOG_BUDGETS = 13,

    /// TTLs and delays count the time for which the cluster was down.
    outages: OUTAGES = 14,
    /// The cache counts an entry's real size, and a namespace can forbid eviction.
    eviction_control: EVICTION_CONTROL = 14,
    /// A topic has an incarnation number, which distinguishes it from a deleted topic of the same
    /// name. Also, servers rather than clients propagate a topic's policy to its partitions.
    topic_incarnations: TOPIC_INCARNATIONS = 14,
    /// A receive frees the stored results of a few of the session's earlier receives, if their
    /// deliveries have ended.
    receives_free_results: RECEIVES_FREE_RESULTS = 14,
    /// A lock that is unavailable because of its minimum hold time can be released by force.
    minimum_holds: MINIMUM_HOLDS = 14,
    /// Losing a queue page (a file of message bodies) loses only the messages stored in it. Also,
    /// page files have a format version.
    page_salvage: PAGE_SALVAGE = 14,
    /// Schedules can name a time zone, and use the extended syntax of cron expressions.
    extended_schedules: EXTENDED_SCHEDULES = 14,
    /// The meta shard refuses a new node whose id equals a member's modulo `NODE_ID_SPAN`.
    node_ids: NODE_IDS = 14,

    /// A gateway makes calls on behalf of an owner, and shards keep leases and idempotency records.
    gateways: GATEWAYS = 15,

    /// The meta shard keeps an access policy, and sessions belong to a principal.
    principals: PRINCIPALS = 16,

    /// Shards can split, settings can change at run time, and nodes can have different engine
    /// counts and zones.
    scaling: SCALING = 17,

    /// Shards apply lists of cache operations, and the access policy can grant the permission to
    /// run scripts.
    redis: REDIS = 18,

    /// Grants and deliveries stay with the right caller:
    ///
    /// - If a caller waits for a lock by polling through a gateway, a grant that is made between
    ///   two polls is provisional: it lapses unless the caller claims it with another poll.
    /// - An acquire with an idempotency key is granted only once, and can be cancelled.
    /// - The state machine refuses an ack or nack of a message that was delivered to another
    ///   principal.
    provisional_grants: PROVISIONAL_GRANTS = 19,
    /// A namespace's quota or budget records the principal that may raise it.
    quota_owners: QUOTA_OWNERS = 19,
    /// A zone may hold several voters of a shard. Also, a replica move whose target node is down is
    /// redirected to another node.
    zone_sharing: ZONE_SHARING = 19,

    /// Shards lend their [budgets](crate::budget) to each other, and stop growing while one of
    /// their nodes is short of memory or disk space.
    lending: LENDING = 20,

    /// A leader logs calls in [runs](crate::entry::run).
    runs: RUNS = 21,

    /// The Redis databases can change their layout, and large atomic groups are staged under holds.
    layouts: LAYOUTS = 22,

    /// Topics have subscriptions, which share message bodies.
    subscriptions: SUBSCRIPTIONS = 23,

    /// A backfill's copy that expires before the filter was applied to it leaves no dead letter.
    unfiltered_expiry: UNFILTERED_EXPIRY = 24,
    /// The writes of one batch to several namespaces that never evict must fit together.
    joint_growth: JOINT_GROWTH = 24,
    /// A sole voter that may have lost the end of its log skips the numbers that it could have
    /// issued.
    skipped_numbers: SKIPPED_NUMBERS = 24,
    /// An outage counts towards the minimum hold times of locks.
    holds_count_outages: HOLDS_COUNT_OUTAGES = 24,
    /// A write to a cache key ends the grants of the key's fillers.
    cancelled_fills: CANCELLED_FILLS = 24,
    /// A pause of the shard extends its sessions and deliveries.
    pauses: PAUSES = 24,
    /// A role may have the permission `queue:subscribe`.
    subscribers: SUBSCRIBERS = 24,
    /// The engines of a node may commit in groups, through a [journal](crate::wal::journal).
    group_commit: GROUP_COMMIT = 24,
    /// The meta shard stores cordoned nodes and pinned leaders.
    chosen_leaders: CHOSEN_LEADERS = 24,
    /// A schedule's next tick may move back, after the wall clock has.
    rewound_ticks: REWOUND_TICKS = 24,
    /// A new budget must fit the shard's present limit, and reserves nothing in a shard that its
    /// keys cannot occupy. A budget alone does not let an unused Redis database evict. A request
    /// that names any eviction policy may remove a budget.
    reserved_budgets: RESERVED_BUDGETS = 24,
    /// A subscription that drops its oldest messages also drops retained and expired ones, never
    /// one in flight, and gives way when a tenant or another queue needs its room.
    full_dropping: FULL_DROPPING = 24,
    /// A partition whose failed dead letters take much of its memory delivers no new message beyond
    /// its share.
    bounded_dead_letters: BOUNDED_DEAD_LETTERS = 24,
    /// A receive gets one message at most if the leader has marked it as beyond its tenant's share.
    single_redeliveries: SINGLE_REDELIVERIES = 24,
    /// An atomic group of cache operations may use the room of the keys that it deletes.
    net_growth: NET_GROWTH = 24,
    /// A new backfill has its copies filtered in windows, and not only after the last one.
    backfill_windows: BACKFILL_WINDOWS = 24,
    /// A namespace can have limits for all shards together, a tenant's share spans the shards, and
    /// the cache's size can follow the nodes' memory.
    totals: TOTALS = 24,
    /// Shards run Redis commands as steps, and their leaders run scripts. A staged write may keep
    /// its key's TTL.
    steps: STEPS = 24,
}
