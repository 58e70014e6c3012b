//! The types with which the services describe what tenants share: the tables, a count of one tenant's rows, and who set a quota.

use crate::level::Level;
use crate::limits::SHARE_SLOTS_MAX;
use wire::auth::{PrincipalId, Rights};

/// A limited table of a shard, which all tenants use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SharedTable {
    /// Live sessions.
    Sessions,
    /// Sessions, including the ended ones that are remembered.
    RecentSessions,
    /// Leases.
    Leases,
    /// Idempotency records.
    Records,
    /// Remembered calls that may wait.
    WaitingCalls,
    /// Locks.
    Locks,
    /// Grants and lock waiters.
    Grants,
    /// Plain queues.
    Queues,
    /// Partitions of topics.
    Partitions,
    /// Changes of topics that are in progress.
    TopicChanges,
    /// Schedules.
    Schedules,
    /// The memory of queues, in bytes.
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

    /// The name for error messages.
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
}

/// The tenant whose rows are counted. A row without an owner counts for everybody who may use its name.
#[derive(Clone, Copy)]
pub struct Holder<'a> {
    /// The tenant's id.
    pub principal: PrincipalId,
    /// The tenant's permissions.
    pub rights: &'a Rights,
}

/// A count of one tenant's part of a table. A large table is counted in several steps.
#[derive(Clone, Copy, Default, Debug)]
pub struct Tally {
    /// The rows or bytes so far.
    pub own: u64,
    /// Whether the whole table was counted.
    pub is_complete: bool,
    next_slot: u32,
}

impl Tally {
    /// The result for a table that is counted at once.
    pub(super) fn complete(own: u64) -> Tally {
        Tally { own, is_complete: true, next_slot: 0 }
    }

    /// Counts the next slots of a table that has `slots`. `weigh` returns the tenant's amount in one.
    pub(super) fn step(self, slots: u32, weigh: impl Fn(u32) -> Option<u64>) -> Tally {
        let next = self.next_slot..slots.min(self.next_slot + SHARE_SLOTS_MAX);
        let own = self.own + next.clone().filter_map(weigh).sum::<u64>();
        Tally { own, is_complete: next.end == slots, next_slot: next.end }
    }

    /// The number of steps so far that covered [`SHARE_SLOTS_MAX`] slots.
    pub fn full_steps(self) -> u32 {
        self.next_slot / SHARE_SLOTS_MAX
    }
}

/// The only principal that has set a namespace's quota or budget, which may therefore raise it without being an administrator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Setter(pub(super) PrincipalId);

impl Setter {
    /// Several principals, a client without a credential, or anybody below [`Level::QUOTA_OWNERS`].
    pub(super) const OTHERS: Setter = Setter(PrincipalId::ANONYMOUS);
    /// There is no limit, or the shard has chosen a default.
    pub(super) const NOBODY: Setter = Setter(PrincipalId(u32::MAX));

    /// The setter after `next` has set the limit too.
    pub(super) fn followed_by(self, next: Setter, level: Level) -> Setter {
        if level >= Level::QUOTA_OWNERS && self.lets_raise(next.0) { next } else { Setter::OTHERS }
    }

    pub(super) fn lets_raise(self, tenant: PrincipalId) -> bool {
        self == Setter::NOBODY || self.0 == tenant
    }
}
