//! Checks the loans between shards, in a run with little memory and disk space.
//!
//! - A shard never lends what it cannot evict, and no write takes that past the shard's limit. Only
//!   adding a TTL may.
//! - No increase takes the sum of the committed limits past the cluster's budget.
//! - Nor does one take the sum of a namespace's allowances past its total.

use super::Checker;
use crate::model::Model;
use crate::{Coverage, KnownFault};
use engine::budget::accounts::Limits;
use engine::budget::{CACHE, PerResource, QUEUE_DISK, RESOURCES, Report};
use engine::entry::{Entry, kind};
use engine::time::Time;
use std::collections::{BTreeMap, BTreeSet};
use wire::Kind;
use wire::layout::Layout;
use wire::message::{CacheConfigure, CacheHold, CacheSetAutoEviction, CacheSetPolicy};

/// The entries that can forbid the eviction of existing keys, or stage keys. An adoption applies a
/// namespace's new policy to its existing keys.
const RESERVATIONS: [Kind; 3] = [CacheSetPolicy::KIND, kind::ADOPT, CacheHold::KIND];
/// The entries that set only a budget. It may exceed the limit below [`Level::RESERVED_BUDGETS`].
///
/// [`Level::RESERVED_BUDGETS`]: engine::level::Level::RESERVED_BUDGETS
const BUDGETS: [Kind; 2] = [CacheConfigure::KIND, CacheSetAutoEviction::KIND];

/// The parts of a shard's cache that may take it past its limit.
#[derive(Clone, Copy)]
struct Claims {
    /// True if a transaction is staged. Any later entry may apply a part of it.
    has_holds: bool,
    /// True if a namespace's new policy does not cover all its keys yet. An overwrite then adopts
    /// its key.
    is_adopting: bool,
    /// The number of namespaces whose first key would claim their budget.
    unclaimed_budgets: usize,
    /// The bytes that are charged for the TTLs of unevictable keys.
    timer_bytes: u64,
}

/// The ways in which an entry may have taken a shard's cache past its limit.
#[derive(Clone, Copy)]
struct Excuses {
    /// True if the entry may have reserved room.
    reserves: bool,
    /// The bytes by which new TTLs have raised the shard's floor. A TTL is never refused, because
    /// it frees its key later.
    timer_bytes: u64,
}

#[derive(Default)]
pub(crate) struct BudgetChecker {
    /// The cluster's budget for the cache, and for message bodies, in bytes.
    budget: u64,
    /// True if every node has a replica of every shard. The budget for message bodies is that of
    /// each node, so otherwise the shards may together have more.
    pub is_fully_replicated: bool,
    /// The newest committed limits of each shard.
    reports: BTreeMap<u32, Report>,
    /// The number of splits since each shard last accepted a grant.
    splits: BTreeMap<u32, u32>,
    /// For each shard, the bytes that splits have added to the sum of limits since its last grant.
    /// The next grant may have been planned without them.
    unplanned: BTreeMap<u32, PerResource<u64>>,
    /// The claims of each shard after its last entry.
    claims: BTreeMap<u32, Claims>,
    /// The highest total that each namespace may have.
    pub totals: Limits,
    /// The newest committed allowances of each shard.
    allowances: BTreeMap<u32, Limits>,
    /// True once a shard has split while it had an allowance, which both halves may then keep.
    has_split_allowance: bool,
    pub cells: Coverage,
    pub known_faults: BTreeSet<KnownFault>,
}

impl BudgetChecker {
    pub fn new(budget: u64, is_fully_replicated: bool) -> BudgetChecker {
        BudgetChecker { budget, is_fully_replicated, ..BudgetChecker::default() }
    }

    /// Compares a shard's claims with those before `entry`.
    fn excuses_of(&mut self, entry: &Entry<'_>, model: &Model) -> Excuses {
        let machine = model.shadow();
        let after = Claims {
            has_holds: machine.has_holds(),
            is_adopting: machine.is_adopting(),
            unclaimed_budgets: machine.unclaimed_budgets(),
            timer_bytes: machine.pinned_timer_bytes(),
        };
        let before = self.claims.insert(model.range.shard, after).unwrap_or(after);

        let reserves = RESERVATIONS.contains(&entry.header.kind)
            || (BUDGETS.contains(&entry.header.kind) && !machine.rules().reserved_budgets)
            || before.has_holds
            || before.is_adopting
            || after.unclaimed_budgets < before.unclaimed_budgets;
        let added = after.timer_bytes.saturating_sub(before.timer_bytes);
        // The floor includes the common pool's eighth.
        Excuses { reserves, timer_bytes: added + added.div_ceil(7) }
    }

    /// Checks how a shard's limit on one resource has changed with an entry.
    fn check_change(
        &mut self,
        excuses: Excuses,
        resource: usize,
        before: &Report,
        after: &Report,
    ) -> Result<(), String> {
        let old = before.demands[resource];
        let new = after.demands[resource];

        // The cache's limit is a multiple of the shard's share, which a split halves and rounds
        // down.
        let is_rescaled = resource == CACHE && after.modulus > before.modulus;
        let share = self.budget / before.modulus;
        let rounding = if is_rescaled { old.limit.div_ceil(share) } else { 0 };

        // The cache's floor is 8/7 of its claims, which can round to one byte above their limit.
        let floor_rounding = u64::from(resource == CACHE);
        hold!(
            new.limit + rounding + floor_rounding >= new.floor.min(old.limit),
            "the shard has lent what it uses of resource {resource}: {new:?}"
        );

        let excused_bytes = if resource == CACHE { excuses.timer_bytes } else { 0 };
        if new.floor > new.limit.max(old.floor) + excused_bytes + floor_rounding {
            hold!(
                resource == CACHE && excuses.reserves,
                "the shard grows beyond its limit of resource {resource}: {new:?}"
            );
            self.known_faults.insert(KnownFault::LentReservation);
        }

        let has_loan = new.floor > self.budget / after.modulus;
        if has_loan && after.modulus > before.modulus {
            self.cells.add("tight", "a loan across a split");
        }
        if has_loan && after.term > before.term {
            self.cells.add("tight", "a loan across a change of leader");
        }

        Ok(())
    }

    /// Notes that a shard has accepted a grant. If it has had `splits` since the last one, it now
    /// counts with its whole limit.
    fn note_grant(&mut self, shard: u32, splits: u32, limits: PerResource<u64>) {
        for other in self.reports.keys().filter(|it| **it != shard) {
            let unplanned = self.unplanned.entry(*other).or_default();
            RESOURCES
                .into_iter()
                .for_each(|it| unplanned[it] += limits[it] - (limits[it] >> splits));
        }
    }

    /// Checks the allowances that an entry has raised in a shard.
    fn check_allowances(&mut self, model: &Model) -> Result<(), String> {
        let balances = model.shadow().balances().into_iter();
        let after: Limits =
            balances.filter_map(|(account, it)| Some((account, it.limit()?))).collect();
        let before = self.allowances.insert(model.range.shard, after.clone()).unwrap_or_default();

        for (account, allowance) in after.iter().filter(|_| !self.has_split_allowance) {
            let has_risen = before.get(account).is_some_and(|before| allowance > before);
            let all = Vec::from_iter(self.allowances.values().filter_map(|it| it.get(account)));
            let sum: u64 = all.iter().copied().sum();
            hold!(
                !has_risen || sum <= self.totals[account],
                "the total of {account:?} was lent twice: {all:?}"
            );
        }
        Ok(())
    }

    /// Each half of a split may keep up to its parent's whole limit, while a grant still arrives
    /// that was planned without the split. So a half that has accepted no grant yet counts with
    /// half of its limit.
    fn check_sum(&self, borrower: u32, resource: usize) -> Result<(), String> {
        let counted =
            |(shard, report): (&u32, &Report)| report.demands[resource].limit >> self.splits[shard];
        // A shard that has never accepted a grant sets its own limits.
        let has_grant = |(_, report): &(&u32, &Report)| report.term > 0;
        let limits = Vec::from_iter(self.reports.iter().filter(has_grant).map(counted));
        let unplanned = self.unplanned.get(&borrower).map_or(0, |it| it[resource]);
        hold!(
            limits.iter().copied().fold(0, u64::saturating_add) <= self.budget + unplanned,
            "resource {resource} was lent twice: {limits:?}"
        );
        Ok(())
    }
}

impl Checker for BudgetChecker {
    fn on_entry(&mut self, _: Time, entry: &Entry<'_>, model: &Model) -> Result<(), String> {
        let shard = model.range.shard;
        let splits = self.splits.insert(shard, model.splits_since_grant()).unwrap_or(0);
        let excuses = self.excuses_of(entry, model);

        let Some(report) = model.shadow().budget_report([0; 3]) else { return Ok(()) };

        let before = self.reports.insert(shard, report).unwrap_or(report);
        // Until its first grant, a shard takes an even share, whatever it uses.
        if !model.shadow().has_grant() {
            return Ok(());
        }

        if entry.header.kind == kind::BUDGET {
            self.check_allowances(model)?;
        }
        for resource in [CACHE, QUEUE_DISK] {
            self.check_change(excuses, resource, &before, &report)?;
            let is_bounded = resource == CACHE || self.is_fully_replicated;
            if is_bounded && report.limits()[resource] > before.limits()[resource] {
                self.check_sum(shard, resource)?;
            }
        }

        if entry.header.kind == kind::BUDGET && report.version > before.version {
            self.unplanned.remove(&shard);
            self.note_grant(shard, splits, report.limits());
        }
        Ok(())
    }

    fn on_split(&mut self, parent: u32, _: Layout) {
        *self.splits.entry(parent).or_default() += 1;
        if self.allowances.get(&parent).is_some_and(|it| !it.is_empty()) {
            self.has_split_allowance = true;
            self.cells.add("tight", "a total across a split");
        }
    }
}
