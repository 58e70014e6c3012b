//! Types for per-tenant accounting: the shared tables, a count of one tenant's usage, and the
//! principal that set a quota.

use crate::budget::{PerResource, QUEUE_MEMORY};
use crate::level::Level;
use crate::limits::SHARE_SLOTS_MAX;
use wire::auth::{PrincipalId, Rights};

/// A shard resource of limited capacity, which all tenants share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SharedTable {
    /// Live sessions.
    Sessions,
    /// Live sessions, plus ended sessions whose records are still kept.
    RecentSessions,
    /// Leases: the owners that gateways create for callers without a session.
    Leases,
    /// Idempotency records.
    Records,
    /// The calls that sessions remember in their separate window for long waits.
    WaitingCalls,
    /// Locks that are held or have retained state.
    Locks,
    /// Grants and lock waiters.
    Grants,
    /// Queues that are not partitions of a topic.
    Queues,
    /// Partitions of topics.
    Partitions,
    /// Topic creations, growths and deletions that are in progress.
    TopicChanges,
    /// Schedules, which push messages at recurring times.
    Schedules,
    /// The memory used by queues, in bytes.
    QueueMemory,
    /// The bodies of messages, in bytes.
    QueueDisk,
    /// Queue namespaces with a quota.
    QueueNamespaces,
    /// Cache namespaces with a policy.
    CacheNamespaces,
    /// The budgets of cache namespaces, in bytes.
    CacheBudgets,
}

impl SharedTable {
    /// The number of tables.
    pub const COUNT: usize = SharedTable::CacheBudgets as usize + 1;

    /// The table of the queues' memory, or of their disk space.
    pub fn of_queue_resource(resource: usize) -> SharedTable {
        if resource == QUEUE_MEMORY { SharedTable::QueueMemory } else { SharedTable::QueueDisk }
    }

    /// The estimated memory of a row with its indexes and timers, in bytes. It is 0 for the tables
    /// of the cache and queues, which have their own budgets.
    pub fn row_bytes(self) -> u64 {
        match self {
            SharedTable::Sessions | SharedTable::RecentSessions | SharedTable::Leases => 256,
            SharedTable::Locks | SharedTable::Grants => 128,
            SharedTable::WaitingCalls => 48,
            SharedTable::Records => 32,
            _ => 0,
        }
    }

    /// The table's name, as shown in error messages.
    pub fn name(self) -> &'static str {
        match self {
            SharedTable::Sessions => "sessions",
            SharedTable::RecentSessions => "recently opened sessions",
            SharedTable::Leases => "leases",
            SharedTable::Records => "idempotency keys",
            SharedTable::WaitingCalls => "waiting calls",
            SharedTable::Locks => "locks",
            SharedTable::Grants => "grants and lock waiters",
            SharedTable::Queues => "queues",
            SharedTable::Partitions => "topic partitions",
            SharedTable::TopicChanges => "topic changes in progress",
            SharedTable::Schedules => "schedules",
            SharedTable::QueueMemory => "queue memory",
            SharedTable::QueueDisk => "queue disk space",
            SharedTable::QueueNamespaces => "queue namespaces",
            SharedTable::CacheNamespaces => "cache namespaces",
            SharedTable::CacheBudgets => "cache budgets",
        }
    }

    /// The advice for a tenant that has used its share of the table.
    pub fn remedy(self) -> &'static str {
        match self {
            SharedTable::QueueMemory => {
                "Consume or purge messages, or have --queue-memory raised on every node. Dead letters and deduplication ids count too"
            }
            SharedTable::QueueDisk => {
                "Consume or purge messages, or have --queue-disk raised on every node"
            }
            SharedTable::Queues => "Empty some queues, or have queues-max raised",
            SharedTable::Locks | SharedTable::Grants => "Release locks, or have locks-max raised",
            SharedTable::CacheBudgets => "Lower a budget, or have cache-total raised",
            _ => "Use fewer of them",
        }
    }
}

/// The tenant whose usage of a table is counted. Some rows, such as queues, belong to no principal.
/// Such a row counts for every tenant whose rights cover its name.
#[derive(Clone, Copy)]
pub struct Holder<'a> {
    /// The tenant's id.
    pub principal: PrincipalId,
    /// The tenant's permissions.
    pub rights: &'a Rights,
}

/// A count of one tenant's usage of a shared table. A large table is counted in several steps.
#[derive(Clone, Copy, Default, Debug)]
pub struct Tally {
    /// The tenant's usage counted so far, in rows or bytes.
    pub own: u64,
    /// True once the whole table has been counted.
    pub is_complete: bool,
    next_slot: u32,
}

impl Tally {
    /// Creates the finished tally of a table that is counted in one step, without an incremental
    /// scan.
    pub(super) fn complete(own: u64) -> Tally {
        Tally { own, is_complete: true, ..Tally::default() }
    }

    /// Counts the next range of slots, in a table with `slots` slots in total. `weigh` returns the
    /// tenant's usage in one slot.
    pub(super) fn step(self, slots: u32, weigh: impl Fn(u32) -> Option<u64>) -> Tally {
        let end = slots.min(self.next_slot + SHARE_SLOTS_MAX);
        let own = self.own + (self.next_slot..end).filter_map(weigh).sum::<u64>();
        Tally { own, is_complete: end == slots, next_slot: end }
    }

    /// Returns the number of counting steps so far, ignoring a final step of fewer than
    /// [`SHARE_SLOTS_MAX`] slots.
    pub fn full_steps(self) -> u32 {
        self.next_slot / SHARE_SLOTS_MAX
    }
}

/// A count of the memory and disk space of some queues. A large shard is counted in several steps.
#[derive(Clone, Copy, Default, Debug)]
pub struct QueueCount {
    /// The bytes of each resource that are counted so far.
    pub used: PerResource<u64>,
    /// The part of `used` that subscriptions can drop.
    pub droppable: PerResource<u64>,
    /// The largest part of `droppable` in one queue, and that queue's slot.
    pub(super) most_droppable: PerResource<(u64, u32)>,
    /// The number of slots that are counted so far.
    pub slots: u32,
    /// True once all queues have been counted.
    pub is_complete: bool,
}

/// The principal that set a namespace's quota or budget, provided that no other principal has set
/// it too. That principal may raise the limit without being an administrator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Setter(pub(super) PrincipalId);

impl Setter {
    /// Marks a limit that was set by several principals, by a client without a credential, or while
    /// the shard's feature level was below [`Level::QUOTA_OWNERS`].
    pub(super) const OTHERS: Setter = Setter(PrincipalId::ANONYMOUS);
    /// Marks a limit that no principal has set: there is no limit, or the shard has chosen a
    /// default.
    pub(super) const NOBODY: Setter = Setter(PrincipalId(u32::MAX));

    /// The setter to record when `next` changes a limit that `self` had set.
    pub(super) fn after_change_by(self, next: Setter, level: Level) -> Setter {
        if level.rules().quota_owners && self.lets_raise(next.0) { next } else { Setter::OTHERS }
    }

    pub(super) fn lets_raise(self, tenant: PrincipalId) -> bool {
        self == Setter::NOBODY || self.0 == tenant
    }
}
