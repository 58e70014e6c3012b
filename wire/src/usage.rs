//! The scopes and resources in a shard's report of its usage, whose rows are [`UsageRow`]s.
//!
//! Later releases may add numbers. A reader skips a row with a number that it does not know.

use crate::queues::UsageRow;

/// The value of a row's `limit` and `full_at` if it has no limit.
pub const UNLIMITED: u64 = u64::MAX;

/// The numbers of the scopes: the parts of a shard that a row can describe.
pub mod scope {
    /// The whole shard. The row has no name.
    pub const SHARD: u8 = 0;
    /// A namespace.
    pub const NAMESPACE: u8 = 1;
    /// A plain queue, or a topic's partitions and subscriptions.
    pub const TOPIC: u8 = 2;
    /// A namespace that has a limit, and whose name the caller may not see. The row has no name.
    pub const HIDDEN: u8 = 3;
    /// Any namespace that never evicts, has no budget, and has no row of its own in this shard.
    /// The row has no name.
    pub const ABSENT: u8 = 4;
    /// A namespace's total. `limit` holds for the sum of `counted` in all shards, and `used` is the
    /// total's number. The row has no name if the caller may not see that.
    pub const TOTAL: u8 = 5;
    /// A resource whose size follows the nodes' memory. The row has no name.
    pub const AUTOMATIC: u8 = 6;
    /// A tenant. `counted` is its use, and `used` is its principal's id. The row has no name if the
    /// caller may not see that.
    pub const TENANT: u8 = 7;
    /// The shard's part of a resource of which each tenant has a share. The sums of `used` and
    /// `limit` over all shards are the arguments of [`share_room`](super::share_room).
    pub const SHARED: u8 = 8;
    /// Like [`TENANT`], for a caller that may see no other tenant. Its share also limits the
    /// namespaces that it sees.
    pub const CALLER: u8 = 9;
}

/// `1 / RESERVE_PART` of a shared capacity is reserved for administrators.
pub const RESERVE_PART: u64 = 64;

/// The amount that a tenant may add to a shared `capacity`, if it has `own` of the `used` part. It
/// may take three quarters of what the others leave, but none of the administrators' reserve.
#[inline]
pub fn share_room(used: u64, capacity: u64, own: u64) -> u64 {
    let own = own.min(used);
    let free = capacity.saturating_sub(used);

    let left_by_others = free + own;
    let share = left_by_others - left_by_others.div_ceil(4);
    share.saturating_sub(own).min(free.saturating_sub(capacity / RESERVE_PART))
}

macro_rules! resources {
    ($($number:literal $name:ident $slug:literal $phrase:literal,)*) => {
        /// A resource of which a shard has a limited amount.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[non_exhaustive]
        #[repr(u8)]
        pub enum Resource { $(#[doc = concat!("The ", $phrase, ".")] $name = $number,)* }

        impl Resource {
            /// The resource with this number, or `None` if this version does not know it.
            pub fn from_number(number: u8) -> Option<Resource> {
                match number { $($number => Some(Resource::$name),)* _ => None }
            }

            /// A short stable name, for JSON and metrics.
            pub fn slug(self) -> &'static str {
                match self { $(Resource::$name => $slug,)* }
            }

            /// The name for people. The wording may change between releases.
            pub fn phrase(self) -> &'static str {
                match self { $(Resource::$name => $phrase,)* }
            }
        }
    };
}

resources! {
    0 CacheMemory "cache_memory" "cache memory",
    1 UnevictableMemory "unevictable_memory" "unevictable cache memory",
    2 QueueMemory "queue_memory" "queue memory",
    3 QueueDisk "queue_disk" "queue disk space",
    4 Messages "messages" "messages",
    5 Keys "keys" "cache keys",
    6 Locks "locks" "locks",
    7 Grants "grants" "grants and lock waiters",
    8 Queues "queues" "queues",
    9 Partitions "partitions" "topic partitions",
    10 TopicChanges "topic_changes" "topic changes in progress",
    11 Schedules "schedules" "schedules",
    12 Sessions "sessions" "sessions",
    13 RecentSessions "recent_sessions" "recently opened sessions",
    14 Leases "leases" "leases",
    15 WaitingCalls "waiting_calls" "waiting calls",
    16 IdempotencyKeys "idempotency_keys" "idempotency keys",
    17 QueueQuotas "queue_quotas" "queue namespaces with a quota",
    18 CachePolicies "cache_policies" "cache namespaces with a policy",
    19 CacheBudgets "cache_budgets" "budgets of cache namespaces",
}

impl Resource {
    /// The stable number.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// True if the amounts are bytes. Otherwise they are counts.
    pub fn is_bytes(self) -> bool {
        use Resource::*;
        matches!(self, CacheMemory | UnevictableMemory | QueueMemory | QueueDisk | CacheBudgets)
    }

    /// True for the memory of cache entries.
    pub fn is_cache_memory(self) -> bool {
        matches!(self, Resource::CacheMemory | Resource::UnevictableMemory)
    }
}

impl<'a> UsageRow<'a> {
    /// Creates a row without a limit.
    pub fn new(scope: u8, name: &'a [u8], resource: Resource, used: u64) -> UsageRow<'a> {
        UsageRow {
            scope,
            resource: resource.number(),
            evicts: false,
            is_lent: false,
            used,
            counted: used,
            limit: UNLIMITED,
            full_at: UNLIMITED,
            name,
        }
    }

    /// Gives the row a limit that applies to this shard alone. `counted` is the use that counts
    /// towards it.
    #[must_use]
    pub fn capped(self, counted: u64, limit: u64) -> UsageRow<'a> {
        UsageRow { counted, limit, full_at: limit, ..self }
    }

    /// Gives the row a limit that the shards lend to each other.
    #[must_use]
    pub fn lent(self, limit: u64) -> UsageRow<'a> {
        UsageRow { is_lent: true, ..self.capped(self.used, limit) }
    }
}
