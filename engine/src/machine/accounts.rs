//! The shard's part of the [accounts](crate::budget::accounts) of namespaces and tenants: their
//! use, the allowances that grants set, and what a write would add.

use super::tenancy::QueueCount;
use super::{BackfillDemand, DeliveryGrowth, Droppable, Machine, Unit};
use crate::budget::accounts::{Account, Balance, Details, Limits, Spent, UNLIMITED};
use crate::budget::{PerResource, cache_covering};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use wire::auth::Rights;
use wire::cluster::Measure;
use wire::command::{CacheOp, Command, Op};
use wire::name;

/// The assumed cost of a cache entry beyond its key and value, in bytes.
const ENTRY_EXTRA_BYTES: u64 = 192;

impl Machine {
    /// The shard's figures for its report. The leader adds what only it knows.
    pub fn budget_details(&self) -> Details {
        Details {
            used: self.pinned(),
            has_all_namespaces: !self.cache.has_free_row(),
            balances: self.balances(),
            ..Details::default()
        }
    }

    /// The bytes of each resource that are reserved or cannot be evicted.
    pub fn pinned(&self) -> PerResource<u64> {
        self.demands([0; 3]).map(|it| it.floor)
    }

    /// The accounts with an allowance, and those of the cache namespaces with a pool of their own.
    pub fn balances(&self) -> BTreeMap<Account, Balance> {
        let of_cache = self.cache.balances().map(|(name, it)| (name, Measure::CacheBytes, it));
        let all = of_cache.chain(self.queues.balances());
        all.map(|(name, measure, balance)| (Account::new(name, measure), balance)).collect()
    }

    /// The accounts whose writes the leader must count: those with an allowance, and those with a
    /// quota at which a subscription may give way.
    pub fn limited_accounts(&self) -> BTreeSet<Account> {
        let allowed = self.balances().into_iter().filter(|(_, it)| it.allowance.is_some());
        let quotas = self.queues.yielding_quotas().filter(|_| self.rules().full_dropping);
        let quotas = quotas.map(|(name, measure)| Account::new(name, measure));
        allowed.map(|(account, _)| account).chain(quotas).collect()
    }

    /// A number that changes whenever [`Machine::limited_accounts`] may.
    pub fn accounts_version(&self) -> u64 {
        self.budget_version() + self.queues.quota_changes()
    }

    /// The state of a namespace's account, if the shard counts it.
    pub fn balance(&self, namespace: &[u8], measure: Measure) -> Option<Balance> {
        match measure {
            Measure::CacheBytes => self.cache.balance(namespace),
            _ => self.queues.balance(namespace, measure),
        }
    }

    /// Replaces the shard's allowances.
    pub(super) fn set_allowances(&mut self, allowances: &Limits) {
        for (account, balance) in self.balances() {
            if balance.allowance.is_some() && !allowances.contains_key(&account) {
                self.set_allowance(&account, None);
            }
        }
        for (account, allowance) in allowances {
            self.set_allowance(account, Some(*allowance));
        }
    }

    /// Gives up half of the unused part of each allowance, when a split halves the shard. An
    /// allowance then also falls by the size of each foreign row that is removed. So the halves'
    /// own rows can together take only what their parent's could.
    pub(super) fn divide_allowances(&mut self) {
        for (account, balance) in self.balances() {
            if let Some(limit) = balance.limit() {
                self.set_allowance(&account, Some(limit.midpoint(balance.used).min(limit)));
            }
        }
    }

    /// Has a restored shard count its namespaces, until the new cluster divides their totals.
    pub(super) fn lift_allowances(&mut self) {
        for (account, balance) in self.balances() {
            if balance.allowance.is_some() {
                self.set_allowance(&account, Some(UNLIMITED));
            }
        }
    }

    fn set_allowance(&mut self, account: &Account, allowance: Option<u64>) {
        let Account { namespace, measure } = account;
        match measure {
            Measure::CacheBytes => {
                self.cache.set_allowance(&mut self.registry, namespace, allowance)
            }
            _ => self.queues.set_allowance(namespace, *measure, allowance),
        }
    }

    /// Calls `add` with an upper bound on what a write of `request_bytes` adds to the account of
    /// each namespace.
    pub fn namespace_growth(
        &self,
        command: &Command<'_>,
        request_bytes: u64,
        add: &mut dyn FnMut(&[u8], Measure, u64),
    ) {
        // A block is at most a quarter larger than its entry. The values are not decoded here, so
        // each namespace is charged with all of them.
        let mut previous = None;
        for namespace in growing_keys(command).map(name::namespace) {
            let is_first = previous.replace(namespace) != Some(namespace);
            let values = if is_first { request_bytes + request_bytes / 4 } else { 0 };
            add(namespace, Measure::CacheBytes, values + ENTRY_EXTRA_BYTES);
        }

        let Ok(()) = command.try_each_op(|op| {
            if let Op::Queue(op) = op
                && let Some((queue, messages, bytes)) = self.queues.pushed_by(op)
            {
                add(name::namespace(queue), Measure::QueueMessages, messages);
                add(name::namespace(queue), Measure::QueueBytes, bytes);
            }
            Ok::<_, !>(())
        });
    }

    /// True if a write may add keys that cannot be evicted, and whose room is not reserved.
    pub fn may_claim(&self, command: &Command<'_>) -> bool {
        growing_keys(command).any(|key| self.cache.may_claim(key))
    }

    /// The memory that a consumer's request may take, if any.
    pub fn delivery_growth(&self, command: &Command<'_>) -> Option<DeliveryGrowth> {
        let Op::Queue(op) = &command.op else { return None };
        self.queues.delivery_growth(op)
    }

    /// The bytes of the cache's limit that a namespace's new budget would take, or 0.
    pub fn new_reservation(&self, command: &Command<'_>) -> u64 {
        match &command.op {
            Op::Cache(CacheOp::Configure(change)) if self.rules().reserved_budgets => {
                cache_covering(self.cache.added_claim(change.namespace, change.policy))
            }
            _ => 0,
        }
    }

    /// The cache's pools that need eviction at a limit which is not `spent`.
    pub fn pools_that_may_borrow(&self, spent: &Spent) -> Vec<usize> {
        self.cache.pools_that_may_borrow(spent)
    }

    /// A number of bytes that each loan for keys raises.
    pub fn room_for_keys(&self) -> u64 {
        self.cache.room_for_keys()
    }

    /// The part of [`Machine::pinned`] in the cache that counts for a tenant with `rights`.
    pub fn cache_pinned_by(&self, rights: &Rights) -> u64 {
        cache_covering(self.cache.claimed_by(rights))
    }

    /// Continues a count of the queues that a tenant with `rights` may use, or of all queues.
    pub fn count_queues(&self, count: QueueCount, rights: Option<&Rights>) -> QueueCount {
        self.queues.count_bytes(count, rights)
    }

    /// The part of `resource` that subscriptions can drop, according to a count with the same
    /// `rights`.
    pub fn droppable(
        &self,
        count: &QueueCount,
        resource: usize,
        rights: Option<&Rights>,
    ) -> Option<Droppable<'_>> {
        self.queues.droppable(count, resource, rights)
    }

    /// The part of an account that subscriptions can drop.
    pub fn droppable_in(&self, account: &Account) -> Option<Droppable<'_>> {
        let unit = match account.measure {
            Measure::QueueBytes => Unit::Bodies,
            Measure::QueueMessages => Unit::Messages,
            _ => return None,
        };
        self.queues.droppable_in_namespace(&account.namespace, unit)
    }

    /// The payload of the entry that has the largest subscription of `from` drop about `amount`.
    pub fn give_way_entry(&self, from: Droppable<'_>, amount: u64) -> Vec<u8> {
        self.queues.give_way_entry(from, amount)
    }

    /// The number of such entries that have dropped a message on this replica.
    pub fn drops_on_request(&self) -> u64 {
        self.queues.drops_on_request
    }

    /// The memory that the shard's loading subscriptions need.
    pub fn backfill_demand(&self) -> BackfillDemand {
        self.queues.backfill_demand()
    }

    /// True while more data has expired than the last entry could remove.
    pub fn is_expiring(&self) -> bool {
        self.next_deadline().is_some_and(|at| at < self.registry.clock())
    }
}

/// The keys that a command writes, unless it can only remove or check them.
fn growing_keys<'a>(command: &Command<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    use wire::cache::ops::{Keyed, Op as ListOp};
    use wire::command::Keys;

    let grows = match (&command.op, command.op.footprint().keys) {
        (Op::Cache(CacheOp::Delete(_) | CacheOp::Touch(_) | CacheOp::Check(_)), _) => false,
        (_, Keys::List(list)) => Keyed::each(list)
            .map_while(Result::ok)
            .any(|it| matches!(it.op, ListOp::Put(..) | ListOp::Append(_) | ListOp::Add(_))),
        (_, Keys::Steps(encoded)) => {
            wire::cache::steps::each(encoded).map_while(Result::ok).any(|it| it.action.grows())
        }
        _ => true,
    };
    command.keys_written().filter(move |_| grows)
}
