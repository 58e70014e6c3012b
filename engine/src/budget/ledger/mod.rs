//! The cluster's account, which the meta shard's leader keeps. From it, that leader moves room
//! between the shards, and tells each shard what the others use.
//!
//! The limits are stored only in the shards, which keep serving on them without the meta shard. A
//! [`Ledger`] lasts for one term of the meta shard's leader, and is filled by the shards'
//! [reports](Report). `totals` plans the allowances of namespaces, `statements` answers the
//! shards, and `silence` finds the room that may be lent while some shards do not report.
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
//!    answering shard has accepted a grant of its term, after which the shard ignores earlier
//!    terms.
//! 4. A silent shard counts with the highest limit that it may have. If that is unknown, the sum of
//!    the others' limits does not rise.
//!
//! A split, a moved replica or a smaller node can still leave a sum above its bound. Decreases then
//! remove the excess. While a shard's limit is unknown, so is the excess, which then stays.

mod silence;
mod statements;
#[cfg(test)]
mod tests;
mod totals;

use super::accounts::{Details, Limits, Spent, Statement};
pub use super::plan::Bound;
use super::plan::{Part, divide};
use super::{CACHE, Demand, Grant, PerResource, RESOURCES, Report};
use crate::time::Time;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use silence::{Presence, Stake, Subset};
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
    /// The layout of the last plan, and the time of this term's first plan with it.
    began_at: Option<(Layout, Time)>,
    /// The meta shard's epoch when the stakes were renewed, or `None` if they are outdated.
    stakes_epoch: Option<u64>,
    /// True once a shard has reported a later term.
    is_deposed: bool,
}

/// The cluster's limits, within which a plan divides.
pub struct Terms<'a> {
    /// The epoch of the meta shard's state.
    pub epoch: u64,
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
    reported_at: Time,
    /// The time of the last report that had the shard's range and settings of that time.
    current_at: Option<Time>,
    open: Option<Grant>,
    stake: Stake,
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
        now: Time,
        shard: u32,
        report: Report,
        details: Option<Details>,
    ) -> Option<Grant> {
        self.is_deposed |= report.term > self.term;

        // Settings and splits change limits without a grant.
        let scale = |it: &Report| (it.settings, it.modulus);
        let last = self.records.get(&shard).map(|it| it.report);
        let is_rescaled = last.map_or(report.term == self.term, |it| {
            report.version >= it.version && scale(&report) != scale(&it)
        });
        if is_rescaled {
            self.stakes_epoch = None;
        }

        let record = self.records.entry(shard).or_insert_with(|| Record {
            report,
            details: None,
            reported_at: now,
            current_at: None,
            open: None,
            stake: Stake::default(),
            correspondence: Correspondence::default(),
        });

        if report.version >= record.report.version {
            self.arrivals += 1;
            let request = details.as_ref().map_or(0, |it| it.request);
            record.correspondence.on_report(self.arrivals, request);
            record.report = report;
            record.details = details;
            record.reported_at = now;
            record.open.take_if(|grant| grant.after < report.version);

            if report.term != self.term {
                record.renew_stake();
            }
        }
        record.open.clone()
    }

    /// True if every shard of `layout` has reported with its current range, and with the `settings`
    /// of this version.
    pub fn is_complete(&self, layout: Layout, settings: u64) -> bool {
        let is_current = |shard| self.is_current(shard, layout, settings);
        self.records.len() == layout.count() as usize && (0..layout.count()).all(is_current)
    }

    /// True if a shard's last report has its range in `layout`, and the `settings` of this version.
    /// The report of a child outdates that of its parent.
    fn is_current(&self, shard: u32, layout: Layout, settings: u64) -> bool {
        let modulus = layout.range(shard).modulus;
        let report = self.records.get(&shard).map(|it| it.report);
        let has_split = self.records.contains_key(&(shard + modulus));
        !has_split
            && report.is_some_and(|it| (it.settings, it.modulus) == (settings, modulus.into()))
    }

    /// Returns the messages to send now. There are none until each shard has reported or is silent.
    pub fn plan(&mut self, now: Time, terms: &Terms<'_>) -> Plan {
        let presences = self.presences(now, terms).filter(|_| !self.is_deposed);
        let Some(presences) = presences else { return Plan::default() };
        self.review_stakes(terms.epoch);

        let shards = self.shards(&presences);
        let answering = Subset::new(&presences, |it| it == Presence::Answering);
        let records = Vec::from_iter(shards.records(Presence::Answering));
        let base = u64::from(terms.layout.base());
        let weights = Vec::from_iter(records.iter().map(|it| 2 * base / it.report.modulus));

        // A namespace's cache is reserved, so its allowances add to the shards' demands, and can
        // rise only as far as the shards' limits do.
        let mut allowances = Allowances::plan(terms.totals, &shards, &records, &weights);
        let waiting =
            BTreeSet::from_iter((0..records.len()).filter(|it| records[*it].has_request()));
        let parts = RESOURCES.map(|resource| {
            let mut demands = Vec::from_iter(records.iter().map(|it| it.report.demands[resource]));
            let mut keys = alloc::vec![0; demands.len()];
            if resource == CACHE {
                keys = demands.iter().map(Demand::keys).collect();
                allowances.add_reservations(&mut demands);
            }

            let bounds = Vec::from_iter(terms.bounds[resource].iter().map(|bound| {
                let stake = |record: &Record| record.stake.limits[resource];
                answering.narrow(bound, shards.lendable(bound, stake, |it| it.held(resource)))
            }));
            let held = Vec::from_iter(records.iter().map(|it| it.held(resource)));
            divide(&bounds, &demands, &keys, &weights, &held, &waiting)
        });
        allowances.fit_into(&records, &parts[CACHE]);

        let mut expecting = BTreeSet::new();
        let mut spent = BTreeMap::new();
        for (at, record) in records.iter().enumerate() {
            let limits = record.report.limits();
            let rises = |resource: usize| {
                let Part { next, awaits_lenders, .. } = parts[resource][at];
                awaits_lenders || next > limits[resource]
            };
            if RESOURCES.into_iter().any(rises) || allowances.expects_more(at, record) {
                expecting.insert(answering.shards[at]);
            }

            let totals = allowances.spent_in(at);
            spent.insert(answering.shards[at], Spent { cache: parts[CACHE][at].is_spent, totals });
        }

        let grants = self.open_grants(&answering, &parts, &allowances, !expecting.is_empty());
        Plan { grants, statements: self.statements(now, terms, &presences, &expecting, spent) }
    }

    /// Opens a grant for each `answering` shard whose limits should change. If any limit should
    /// rise, each of them must also accept this leader's term.
    fn open_grants(
        &mut self,
        answering: &Subset,
        parts: &PerResource<Vec<Part>>,
        allowances: &Allowances<'_>,
        has_increase: bool,
    ) -> Vec<(u32, Grant)> {
        let term = self.term;
        let is_fenced = answering.shards.iter().all(|it| self.records[it].report.term == term);

        let mut grants = Vec::new();
        for (&shard, record) in self.records.iter_mut().filter(|(_, it)| it.open.is_none()) {
            let Some(at) = answering.position_of(shard) else { continue };
            let present_limits = record.report.limits();
            let highest = if is_fenced { [u64::MAX; 3] } else { present_limits };
            let limits = RESOURCES.map(|it| parts[it][at].next.min(highest[it]));
            let allowances = allowances.next_of(at, record, is_fenced);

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
