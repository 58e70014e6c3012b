//! The invariants of a tight run.
//!
//! - No node's state outgrows its memory, and no node's files outgrow its disk.
//! - A shard's limit covers what it cannot evict.
//! - No increase takes the sum of the committed limits past the budget.

use super::BUDGET;
use crate::Coverage;
use crate::world::stepped::Cluster;
use engine::budget::node::Shortage;
use engine::budget::{CACHE, QUEUE_DISK, Report};
use engine::shard::Shard;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Checks {
    /// The newest committed limits of each shard.
    reports: BTreeMap<usize, Report>,
    /// The halves of splits that have accepted no grant yet.
    halves: BTreeSet<usize>,
    pub cells: Coverage,
}

impl Checks {
    pub fn after_step(&mut self, cluster: &Cluster) -> Result<(), String> {
        for (at, node) in cluster.nodes.iter().enumerate() {
            let (memory, (_, disk)) = (node.footprint().state(), node.disk_use());
            // Each shard's replica may be outdated by a different time, so a node that lags can exceed any sum that existed.
            let is_current = |it: &Shard| {
                cluster.replicas(it.group()).all(|(_, other)| other.applied() <= it.applied())
            };
            let may_exceed = || !node.running().flat_map(|it| it.shards()).all(is_current);
            hold!(
                memory <= cluster.host.memory || may_exceed(),
                "node {at} has {memory} bytes of state"
            );
            hold!(
                disk <= cluster.host.disk,
                "node {at} has {disk} bytes of files: {:?}",
                node.footprint()
            );
            self.count(
                "an unloaded state",
                node.running().flat_map(|it| it.shards()).any(Shard::is_unloaded),
            );
            self.count("a reloaded state", node.engines.iter().any(|it| it.has_reloaded));
            self.count(
                "a snapshot sent from its file",
                node.engines.iter().any(|it| it.has_streamed),
            );
            self.count("a paused split", node.running().any(|it| it.nodes().is_split_paused()));
        }
        let mut raised = Vec::new();
        for (shard, machine) in cluster.latest().enumerate() {
            let Some((machine, report)) =
                machine.and_then(|it| Some((it, it.budget_report([0; 3])?)))
            else {
                continue;
            };
            let shortage = if cluster.is_lossy { machine.shortage() } else { Shortage::NONE };
            self.count("a shortage of disk", shortage.has(Shortage::DISK));
            self.count(
                "a shortage of memory",
                shortage.has(Shortage::DATA) && !shortage.has(Shortage::DISK),
            );
            self.count("locks that stop growing", shortage.has(Shortage::LOCKS));
            self.note_half(shard, &report, machine.cut().is_some());
            let before = *self.reports.entry(shard).or_insert(report);
            if report.version < before.version {
                continue;
            }
            self.reports.insert(shard, report);
            for resource in [CACHE, QUEUE_DISK] {
                let (old, new) = (before.demands[resource], report.demands[resource]);
                hold!(new.floor <= new.limit, "shard {shard} has lent what it uses: {new:?}");
                raised.extend((new.limit > old.limit).then_some(resource));
                let has_loan = new.floor > BUDGET / report.modulus;
                self.count("a loan across a split", has_loan && report.modulus > before.modulus);
                self.count(
                    "a loan across a change of leader",
                    has_loan && report.term > before.term,
                );
            }
        }
        raised
            .into_iter()
            .filter(|_| !self.has_fresh_halves(cluster))
            .try_for_each(|it| self.check_sum(it))
    }

    fn note_half(&mut self, shard: usize, report: &Report, was_split: bool) {
        let before = self.reports.get(&shard);
        if before.map_or(was_split, |it| it.modulus < report.modulus) {
            self.halves.insert(shard);
        } else if before.is_some_and(|it| it.version < report.version) {
            self.halves.remove(&shard);
        }
    }

    /// Each half of a split may keep up to its parent's whole limit, while a grant still arrives that was planned without
    /// the split. So a new half counts with half of its limit.
    fn check_sum(&self, resource: usize) -> Result<(), String> {
        let limits = Vec::from_iter(self.reports.iter().map(|(shard, it)| {
            it.demands[resource].limit / if self.halves.contains(shard) { 2 } else { 1 }
        }));
        hold!(
            limits.iter().sum::<u64>() <= BUDGET,
            "resource {resource} was lent twice: {limits:?}"
        );
        Ok(())
    }

    fn has_fresh_halves(&self, cluster: &Cluster) -> bool {
        cluster.is_lossy && cluster.latest().flatten().any(|it| it.cut().is_some())
    }

    fn count(&mut self, what: &'static str, happens: bool) {
        if happens {
            self.cells.add("tight", what);
        }
    }
}
