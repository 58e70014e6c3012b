//! The cluster's account, which the meta shard's leader keeps. From it, that leader moves room
//! between the shards, and tells each shard what the others use.
//!
//! The limits are stored only in the shards, which keep serving on them without the meta shard. A
//! [`Ledger`] lasts for one term of the meta shard's leader, and is filled by the shards'
//! [reports](Report). `totals` plans the allowances of namespaces, and `statements` answers the
//! shards.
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

mod statements;
mod totals;

use super::accounts::{Details, Limits, Statement};
pub use super::plan::Bound;
use super::plan::{Part, divide};
use super::{CACHE, Grant, PerResource, RESOURCES, Report};
use crate::time::Time;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use statements::Correspondence;
use totals::Allowances;
use wire::layout::Layout;

/// The last report and the open grant of each shard.
#[derive(Default)]
pub struct Ledger {
    term: u64,
    records: BTreeMap<u32, Record>,
    /// The number of reports that have arrived in this term.
    arrivals: u64,
}

/// The cluster's limits, within which a plan divides.
pub struct Terms<'a> {
    /// The shards.
    pub layout: Layout,
    /// The version of the settings.
    pub settings: u64,
    /// The bounds on each resource.
    pub bounds: PerResource<Vec<Bound>>,
    /// The namespaces' totals.
    pub totals: &'a Limits,
}

/// The messages to send, each with its shard.
#[derive(Default)]
pub struct Plan {
    /// The new limits.
    pub grants: Vec<(u32, Grant)>,
    /// The answers to reports.
    pub statements: Vec<(u32, Statement)>,
}

/// The ledger's knowledge of one shard.
struct Record {
    report: Report,
    /// The rest of the report, or `None` below feature level 24.
    details: Option<Details>,
    open: Option<Grant>,
    correspondence: Correspondence,
}

impl Record {
    /// True if writes wait for room in the shard.
    fn has_request(&self) -> bool {
        self.details.as_ref().is_some_and(|it| it.request > 0)
    }

    /// The highest limit that the shard may have now.
    fn held(&self, resource: usize) -> u64 {
        let granted = self.open.as_ref().map_or(0, |it| it.limits[resource]);
        self.report.demands[resource].limit.max(granted)
    }
}

impl Ledger {
    /// Sets the meta leader's term. A new term starts with no reports.
    pub fn enter(&mut self, term: u64) {
        if term != self.term {
            *self = Ledger { term, ..Ledger::default() };
        }
    }

    /// Records a shard's report. Returns its open grant, which may have been lost and should be
    /// sent again.
    pub fn on_report(
        &mut self,
        shard: u32,
        report: Report,
        details: Option<Details>,
    ) -> Option<Grant> {
        let record = self.records.entry(shard).or_insert_with(|| Record {
            report,
            details: None,
            open: None,
            correspondence: Correspondence::default(),
        });

        if report.version >= record.report.version {
            self.arrivals += 1;
            let request = details.as_ref().map_or(0, |it| it.request);
            record.correspondence.on_report(self.arrivals, request);
            record.report = report;
            record.details = details;
            record.open.take_if(|grant| grant.after < report.version);
        }
        record.open.clone()
    }

    /// True if every shard of `layout` has reported with its current range, and with the `settings`
    /// of this version.
    pub fn is_complete(&self, layout: Layout, settings: u64) -> bool {
        let is_current = |shard| {
            let expected = (settings, u64::from(layout.range(shard).modulus));
            let report = self.records.get(&shard).map(|it| it.report);
            report.is_some_and(|it| (it.settings, it.modulus) == expected)
        };
        self.records.len() == layout.count() as usize && (0..layout.count()).all(is_current)
    }

    /// Returns the messages to send now. There are none until the ledger is complete.
    pub fn plan(&mut self, now: Time, terms: &Terms<'_>) -> Plan {
        if !self.is_complete(terms.layout, terms.settings) {
            return Plan::default();
        }

        // A namespace's cache is reserved, so its allowances add to the shards' demands, and can
        // rise only as far as the shards' limits do.
        let records = Vec::from_iter(self.records.values());
        let base = u64::from(terms.layout.base());
        let weights = Vec::from_iter(records.iter().map(|it| 2 * base / it.report.modulus));
        let mut allowances = Allowances::plan(terms.totals, &records, &weights);
        let waiting =
            BTreeSet::from_iter((0..records.len()).filter(|it| records[*it].has_request()));
        let parts = RESOURCES.map(|resource| {
            let mut demands = Vec::from_iter(records.iter().map(|it| it.report.demands[resource]));
            if resource == CACHE {
                allowances.add_reservations(&mut demands);
            }

            let held = Vec::from_iter(records.iter().map(|it| it.held(resource)));
            divide(&terms.bounds[resource], &demands, &weights, &held, &waiting)
        });
        allowances.fit_into(&records, &parts[CACHE]);

        let expects_more = Vec::from_iter(records.iter().enumerate().map(|(shard, record)| {
            let limits = record.report.limits();
            let rises = |resource: usize| {
                let Part { next, awaits_lenders, .. } = parts[resource][shard];
                awaits_lenders || next > limits[resource]
            };
            RESOURCES.into_iter().any(rises) || allowances.expects_more(shard, record)
        }));

        let grants = self.open_grants(&parts, &allowances, expects_more.contains(&true));
        Plan { grants, statements: self.statements(now, terms, &expects_more) }
    }

    /// Opens a grant for each shard whose limits should change. If any limit should rise, each
    /// shard must also accept this leader's term.
    fn open_grants(
        &mut self,
        parts: &PerResource<Vec<Part>>,
        allowances: &Allowances<'_>,
        has_increase: bool,
    ) -> Vec<(u32, Grant)> {
        let term = self.term;
        let is_fenced = self.records.values().all(|it| it.report.term == term);

        let mut grants = Vec::new();
        for (&shard, record) in self.records.iter_mut().filter(|(_, it)| it.open.is_none()) {
            let present_limits = record.report.limits();
            let highest = if is_fenced { [u64::MAX; 3] } else { present_limits };
            let limits = RESOURCES.map(|it| parts[it][shard as usize].next.min(highest[it]));
            let allowances = allowances.next_of(shard as usize, record, is_fenced);

            let changes = limits != present_limits || allowances != record.allowances();
            if changes || (has_increase && record.report.term != term) {
                let grant = Grant { term, after: record.report.version, limits, allowances };
                record.open = Some(grant.clone());
                grants.push((shard, grant));
            }
        }
        grants
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::Demand;

    fn report(term: u64, version: u64, limit: u64, used: u64) -> Report {
        let demands = [Demand::of_unevictable(limit, used); 3];
        Report { term, version, settings: 0, modulus: 2, demands }
    }

    fn plan(ledger: &mut Ledger) -> Plan {
        let bound = Bound { bytes: 3_200 << 10, shards: alloc::vec![0, 1] };
        let bounds = RESOURCES.map(|_| alloc::vec![bound.clone()]);
        let terms = Terms { layout: Layout::even(2), settings: 0, bounds, totals: &Limits::new() };
        ledger.plan(Time::ZERO, &terms)
    }

    #[test]
    fn a_new_leader_increases_nothing_until_every_shard_has_accepted_its_term() {
        let mut ledger = Ledger::default();
        ledger.enter(2);
        let mut after = |shard, term, version, limit: u64, used: u64| {
            ledger.on_report(shard, report(term, version, limit << 10, used << 10), None);
            let grants = plan(&mut ledger).grants;
            Vec::from_iter(grants.iter().map(|(shard, it)| (*shard, it.limits[0] >> 10)))
        };

        // 1,500 KiB look free, but the leader of term 1 may have granted them to shard 1.
        assert_eq!(after(0, 1, 5, 1_600, 1_600), []);
        assert_eq!(after(1, 1, 5, 100, 0), [(0, 1_600), (1, 100)]);
        assert_eq!(after(0, 2, 6, 1_600, 1_600), []);
        assert_eq!(after(1, 1, 6, 1_600, 0), [(1, 100)]);
        assert_eq!(after(1, 1, 5, 100, 0), [], "a late report is ignored");
        assert_eq!(after(1, 2, 7, 100, 0), [(0, 3_100)]);
    }

    #[test]
    fn a_request_is_denied_only_once_the_other_shards_have_reported_since() {
        let mut ledger = Ledger::default();
        ledger.enter(2);
        let mut after = |shard, request, is_freeing| {
            let details = Details { request, is_freeing, ..Details::default() };
            ledger.on_report(shard, report(2, 5, 1_600 << 10, 1_600 << 10), Some(details));
            let statements = plan(&mut ledger).statements;
            Vec::from_iter(
                statements.iter().map(|(shard, it)| (*shard, it.denied, it.wants_report)),
            )
        };

        assert_eq!(after(1, 0, false), []);
        assert_eq!(after(0, 7, false), [(0, 0, false), (1, 0, true)]);
        assert_eq!(after(1, 0, true), [(1, 0, false)], "shard 1 is making room");
        assert_eq!(after(1, 0, false), [(0, 7, false), (1, 0, false)]);
    }
}
