//! The meta leader's view of the shards' limits, from which it moves budget between them.
//!
//! The limits are stored only in the shards, which keep serving on them without the meta shard. A
//! [`Ledger`] lasts for one term of the meta shard's leader, and is filled by the shards'
//! [reports](Report).
//!
//! # Safety
//!
//! No increase takes a sum of limits past its [`Bound`], although any message may be lost, late or
//! repeated:
//!
//! 1. A shard accepts a [`Grant`] only at the version on which it is based, and then raises its
//!    version. So one grant per shard is open at a time, and a report with a higher version closes
//!    it.
//! 2. While a grant is open, the shard counts with the higher of its old and new limit. So a
//!    lender's decrease is committed before the borrower's increase is sent.
//! 3. A deposed leader's grant may still be in transit. So a leader increases nothing until every
//!    shard has accepted a grant of its term, after which the shard ignores earlier terms.
//!
//! A split, a moved replica or a smaller node can still leave a sum above its bound. Decreases then
//! remove the excess.

pub use super::plan::Bound;
use super::plan::next_limits;
use super::{Grant, PerResource, RESOURCES, Report};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::layout::Layout;

/// The last report and the open grant of each shard.
#[derive(Default)]
pub struct Ledger {
    term: u64,
    accounts: BTreeMap<u32, Account>,
}

struct Account {
    report: Report,
    open: Option<Grant>,
}

impl Account {
    /// The highest limit that the shard may have now.
    fn held(&self, resource: usize) -> u64 {
        self.report.demands[resource].limit.max(self.open.map_or(0, |it| it.limits[resource]))
    }
}

impl Ledger {
    /// Sets the meta leader's term. A new term starts with no reports.
    pub fn enter(&mut self, term: u64) {
        if term != self.term {
            *self = Ledger { term, accounts: BTreeMap::new() };
        }
    }

    /// Records a shard's report. Returns its open grant, which may have been lost and should be
    /// sent again.
    pub fn on_report(&mut self, shard: u32, report: Report) -> Option<Grant> {
        let account = self.accounts.entry(shard).or_insert(Account { report, open: None });
        if report.version >= account.report.version {
            account.report = report;
            account.open.take_if(|grant| grant.after < report.version);
        }
        account.open
    }

    /// Returns the grants to send now, each with its shard. There are none until every shard of
    /// `layout` has reported with its current range and with the `settings` of this version.
    pub fn plan(
        &mut self,
        layout: Layout,
        settings: u64,
        bounds: &PerResource<Vec<Bound>>,
    ) -> Vec<(u32, Grant)> {
        let is_current = |shard| {
            let expected = (settings, u64::from(layout.range(shard).modulus));
            let report = self.accounts.get(&shard).map(|it| it.report);
            report.is_some_and(|it| (it.settings, it.modulus) == expected)
        };
        if self.accounts.len() != layout.count() as usize || !(0..layout.count()).all(is_current) {
            return Vec::new();
        }
        let (term, accounts) = (self.term, || self.accounts.values());
        let weights =
            Vec::from_iter(accounts().map(|it| 2 * u64::from(layout.base()) / it.report.modulus));
        let next = RESOURCES.map(|resource| {
            let demands = Vec::from_iter(accounts().map(|it| it.report.demands[resource]));
            let held = Vec::from_iter(accounts().map(|it| it.held(resource)));
            next_limits(&bounds[resource], &demands, &weights, &held)
        });
        let is_fenced = accounts().all(|it| it.report.term == term);
        let has_increase = accounts().enumerate().any(|(shard, it)| {
            RESOURCES.into_iter().any(|resource| next[resource][shard] > it.held(resource))
        });
        let idle = self.accounts.iter_mut().filter(|(_, it)| it.open.is_none());
        Vec::from_iter(idle.filter_map(|(&shard, Account { report, open })| {
            let highest = if is_fenced { [u64::MAX; 3] } else { report.limits() };
            let limits = RESOURCES.map(|it| next[it][shard as usize].min(highest[it]));
            let is_due = limits != report.limits() || (has_increase && report.term != term);
            *open = is_due.then_some(Grant { term, after: report.version, limits });
            Some((shard, (*open)?))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Demand;

    #[test]
    fn a_new_leader_increases_nothing_until_every_shard_has_accepted_its_term() {
        let bounds =
            RESOURCES.map(|_| alloc::vec![Bound { bytes: 3_200, shards: alloc::vec![0, 1] }]);
        let report = |term, version, limit, used| Report {
            term,
            version,
            settings: 0,
            modulus: 2,
            demands: [Demand::of_unevictable(limit, used); 3],
        };
        let mut ledger = Ledger::default();
        ledger.enter(2);
        let mut after = |shard, report| {
            ledger.on_report(shard, report);
            Vec::from_iter(
                ledger
                    .plan(Layout::even(2), 0, &bounds)
                    .iter()
                    .map(|(shard, it)| (*shard, it.limits[0])),
            )
        };
        // 1,500 bytes look free, but the leader of term 1 may have granted them to shard 1.
        assert_eq!(after(0, report(1, 5, 1_600, 1_600)), []);
        assert_eq!(after(1, report(1, 5, 100, 0)), [(0, 1_600), (1, 100)]);
        assert_eq!(after(0, report(2, 6, 1_600, 1_600)), []);
        assert_eq!(after(1, report(1, 6, 1_600, 0)), [(1, 100)]);
        assert_eq!(after(1, report(1, 5, 100, 0)), [], "a late report is ignored");
        assert_eq!(after(1, report(2, 7, 100, 0)), [(0, 3_100)]);
    }
}
