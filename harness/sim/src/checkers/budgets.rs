//! Checks the loans between shards, in a run with little memory and disk space.
//!
//! - A shard never lends what it cannot evict, and no write takes that past the shard's limit.
//! - No increase takes the sum of the committed limits past the cluster's budget.

use super::Checker;
use crate::model::Model;
use crate::{Coverage, KnownFault};
use engine::budget::{CACHE, QUEUE_DISK, Report};
use engine::entry::Entry;
use engine::time::Time;
use std::collections::{BTreeMap, BTreeSet};
use wire::Kind;
use wire::layout::Layout;
use wire::message::{CacheConfigure, CacheHold, CacheSetPolicy};

/// The requests that reserve room in the cache.
const RESERVATIONS: [Kind; 3] = [CacheConfigure::KIND, CacheSetPolicy::KIND, CacheHold::KIND];

pub(crate) struct BudgetChecker {
    /// The cluster's budget for the cache, and for message bodies, in bytes.
    budget: u64,

    /// True if every node has a replica of every shard. The budget for message bodies is that of each node, so otherwise
    /// the shards may together have more.
    is_fully_replicated: bool,
    /// The newest committed limits of each shard.
    reports: BTreeMap<u32, Report>,
    /// The number of splits since each shard last accepted a grant.
    splits: BTreeMap<u32, u32>,
    pub cells: Coverage,
    pub known_faults: BTreeSet<KnownFault>,
}

impl BudgetChecker {
    pub fn new(budget: u64, is_fully_replicated: bool) -> BudgetChecker {
        let (reports, splits, cells, known_faults) = Default::default();
        BudgetChecker { budget, is_fully_replicated, reports, splits, cells, known_faults }
    }

    /// Checks how a shard's limit on one resource has changed with an entry.
    fn check_change(
        &mut self,
        kind: Kind,
        resource: usize,
        before: &Report,
        after: &Report,
    ) -> Result<(), String> {
        let old = before.demands[resource];
        let new = after.demands[resource];
        hold!(
            new.limit >= new.floor.min(old.limit),
            "the shard has lent what it uses of resource {resource}: {new:?}"
        );
        if new.floor > new.limit.max(old.floor) {
            hold!(
                resource == CACHE && RESERVATIONS.contains(&kind),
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

        let is_bounded = resource == CACHE || self.is_fully_replicated;
        if new.limit > old.limit && is_bounded { self.check_sum(resource) } else { Ok(()) }
    }

    /// Each half of a split may keep up to its parent's whole limit, while a grant still arrives that was planned without
    /// the split. So a half that has accepted no grant yet counts with half of its limit.
    fn check_sum(&self, resource: usize) -> Result<(), String> {
        let counted =
            |(shard, report): (&u32, &Report)| report.demands[resource].limit >> self.splits[shard];
        // A shard that has never accepted a grant sets its own limits.
        let has_grant = |(_, report): &(&u32, &Report)| report.term > 0;
        let limits = Vec::from_iter(self.reports.iter().filter(has_grant).map(counted));
        hold!(
            limits.iter().copied().fold(0, u64::saturating_add) <= self.budget,
            "resource {resource} was lent twice: {limits:?}"
        );
        Ok(())
    }
}

impl Checker for BudgetChecker {
    fn on_entry(&mut self, _: Time, entry: &Entry<'_>, model: &Model) -> Result<(), String> {
        let shard = model.range.shard;
        self.splits.insert(shard, model.splits_since_grant());
        let Some(report) = model.shadow().budget_report([0; 3]) else { return Ok(()) };

        let before = self.reports.insert(shard, report).unwrap_or(report);
        // Until its first grant, a shard takes an even share, whatever it uses.
        if !model.shadow().has_grant() {
            return Ok(());
        }

        [CACHE, QUEUE_DISK].into_iter().try_for_each(|resource| {
            self.check_change(entry.header.kind, resource, &before, &report)
        })
    }

    fn on_split(&mut self, parent: u32, _: Layout) {
        *self.splits.entry(parent).or_default() += 1;
    }
}
