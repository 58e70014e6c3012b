//! Answers the shards' reports with what the other shards use, and denies the requests for which
//! there is no room.
//!
//! A denial lets a shard refuse writes for good, so it must be true. It is sent only if the shard
//! expects no loan, every shard has reported since the request arrived, every active tenant is
//! counted, and no shard is freeing room.

use super::silence::{Presence, Subset};
use super::{Bound, Ledger, Record, Terms};
use crate::budget::accounts::{
    Account, Balance, Details, Incoming, Limits, Spent, Statement, TenantUse, excess,
};
use crate::budget::{PerResource, RESOURCES, scale};
use crate::limits::TENANTS_COUNTED_MAX;
use crate::share::Fill;
use crate::time::{Duration, Time};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use wire::auth::PrincipalId;

/// The time after which a shard that has not answered is asked for a report again.
const POLL_AGAIN_AFTER: Duration = Duration::from_millis(20);
/// A shard that has not reported still gets a statement once a use has changed by `1 / CHANGE_PART`
/// of the free room.
const CHANGE_PART: u64 = 32;

/// The state of the ledger's exchange with one shard. Reports are numbered as they arrive.
#[derive(Default)]
pub(super) struct Correspondence {
    /// The number of the shard's last report.
    reported: u64,
    /// The shard's open request, and the number of the report that first had it.
    request: Option<(u64, u64)>,
    /// True until the last report is answered.
    is_answer_due: bool,
    /// The time at which the shard was asked for a report that has not arrived.
    polled_at: Option<Time>,
    last_statement: Option<Statement>,
}

/// The use of one resource in all shards of a bound.
struct Sums {
    fill: Fill,
    tenants: BTreeMap<PrincipalId, u64>,
}

impl Correspondence {
    pub(super) fn on_report(&mut self, number: u64, request: u64) {
        self.reported = number;
        self.is_answer_due = true;
        self.polled_at = None;

        let same = self.request.filter(|(known, _)| *known == request);
        self.request = (request > 0).then(|| same.unwrap_or((request, number)));
    }
}

impl Ledger {
    /// Returns the statements that are due. `expecting` has the shards in which a limit is about to
    /// rise, and `spent` the limits at which each must evict. Shards of which no report is current
    /// are left out, with the room that they may have.
    pub(super) fn statements(
        &mut self,
        now: Time,
        terms: &Terms<'_>,
        presences: &[Presence],
        expecting: &BTreeSet<u32>,
        mut spent: BTreeMap<u32, Spent>,
    ) -> Vec<(u32, Statement)> {
        let recorded = Subset::new(presences, |it| it != Presence::Unknown);
        let records = Vec::from_iter(recorded.shards.iter().map(|it| &self.records[it]));
        let all: Option<Vec<_>> = records.iter().map(|it| it.details.as_ref()).collect();
        let Some(details) = all else { return Vec::new() };

        let shards = self.shards(presences);
        let bounds = &RESOURCES.map(|resource| {
            Vec::from_iter(terms.bounds[resource].iter().map(|bound| {
                recorded.narrow(bound, shards.recorded(bound, |it| it.stake.limits[resource]))
            }))
        });

        let active = active_tenants(&details);
        let mut statements = uses_elsewhere(bounds, &details, &active);
        add_ceilings(&mut statements, &details, terms.totals);
        let is_freeing = details.iter().any(|it| it.is_freeing)
            || statements.iter().any(|it| !it.ceilings.is_empty());

        let has_counts = Vec::from_iter(details.iter().map(|shard| {
            active.keys().all(|it| shard.tenants.get(it).is_some_and(|it| it.is_counted))
        }));
        let is_conclusive = !has_counts.contains(&false)
            && !is_freeing
            && presences.iter().all(|it| *it == Presence::Answering);

        let deniable = |(record, shard): (&&Record, &u32)| {
            let expects_more = expecting.contains(shard) || record.open.is_some();
            record.correspondence.request.filter(|_| !expects_more)
        };
        let requests = Vec::from_iter(records.iter().zip(&recorded.shards).map(deniable));
        let newest_request = requests.iter().flatten().map(|(_, number)| *number).max();
        let oldest_report = records.iter().map(|it| it.correspondence.reported).min();

        let mut due = Vec::new();
        for (at, mut statement) in statements.into_iter().enumerate() {
            let shard = recorded.shards[at];
            statement.spent = spent.remove(&shard).unwrap_or_default();

            let own = &mut self.records.get_mut(&shard).expect("it has a record").correspondence;
            let is_outdated = Some(own.reported) < newest_request || !has_counts[at];
            let may_poll = own.polled_at.is_none_or(|at| now >= at + POLL_AGAIN_AFTER);
            statement.wants_report = is_outdated && may_poll;
            if statement.wants_report {
                own.polled_at = Some(now);
            }

            let denied =
                requests[at].filter(|(_, number)| is_conclusive && Some(*number) <= oldest_report);
            statement.denied = denied.map_or(0, |(request, _)| request);
            if denied.is_some() {
                own.request = None;
            }

            let is_news = own.last_statement.as_ref().is_none_or(|it| differs(it, &statement));
            if own.is_answer_due || is_news || statement.wants_report || denied.is_some() {
                own.is_answer_due = false;
                own.last_statement = Some(statement.clone());
                due.push((shard, statement));
            }
        }
        due
    }
}

/// Has the subscriptions of one shard give way at each total that is reached.
fn add_ceilings(statements: &mut [Statement], details: &[&Details], totals: &Limits) {
    for (account, total) in totals {
        if let Some((at, ceiling)) = ceiling_of(details, account, *total) {
            statements[at].ceilings.insert(account.clone(), ceiling);
        }
    }
}

/// If subscriptions must give way at a total, returns the position of the shard in which they hold
/// the most, and the use that it should keep.
fn ceiling_of(details: &[&Details], account: &Account, total: u64) -> Option<(usize, u64)> {
    let balances = details.iter().map(|it| it.balances.get(account));
    let balances: Vec<_> = balances.collect::<Option<_>>()?;
    let sum = |part: fn(&Balance) -> u64| balances.iter().map(|it| part(it)).sum();

    let largest_write = balances.iter().map(|it| it.incoming.largest).max()?;
    let incoming = Incoming { sum: sum(|it| it.incoming.sum), largest: largest_write };
    let excess = excess(total, sum(|it| it.used), incoming, sum(|it| it.droppable))?;
    let (shard, largest) = balances.iter().enumerate().max_by_key(|(_, it)| it.droppable)?;
    Some((shard, largest.used.saturating_sub(excess)))
}

/// The tenants that are active in any shard, without their bytes.
fn active_tenants(details: &[&Details]) -> BTreeMap<PrincipalId, TenantUse> {
    let rows = details.iter().flat_map(|shard| &shard.tenants);
    let active = BTreeSet::from_iter(rows.filter(|(_, it)| it.is_active).map(|(id, _)| *id));

    let summed = active.into_iter().take(TENANTS_COUNTED_MAX).map(|principal| {
        let mut sum = TenantUse { is_counted: true, is_active: true, ..TenantUse::default() };
        for shard in details {
            let own = shard.tenants.get(&principal).copied().unwrap_or_default();
            sum.is_counted &= own.is_counted;
            sum.lacking = RESOURCES.map(|it| sum.lacking[it].max(own.lacking[it]));
        }
        (principal, sum)
    });
    summed.collect()
}

/// A tenant's use in one shard. Until the shard has counted it, all data there may be the tenant's.
fn use_of(shard: &Details, principal: PrincipalId, resource: usize) -> u64 {
    let counted = shard.tenants.get(&principal).filter(|it| it.is_counted);
    counted.map_or(shard.used[resource], |it| it.bytes[resource])
}

/// Returns each shard's statement, with only the figures filled in.
fn uses_elsewhere(
    bounds: &PerResource<Vec<Bound>>,
    details: &[&Details],
    active: &BTreeMap<PrincipalId, TenantUse>,
) -> Vec<Statement> {
    let elsewhere = [Fill::UNLIMITED; 3];
    let tenants = active.clone();
    let ceilings = Limits::new();
    let spent = Spent::default();
    let blank = Statement { denied: 0, wants_report: false, elsewhere, tenants, ceilings, spent };
    let mut statements = alloc::vec![blank; details.len()];

    for resource in RESOURCES {
        let mut sums = Vec::from_iter(bounds[resource].iter().map(|bound| {
            let used = bound.sum(|shard| details[shard].used[resource]);
            let own = |id: &PrincipalId| (*id, bound.sum(|it| use_of(details[it], *id, resource)));
            let fill = Fill { used, capacity: bound.bytes };
            (bound, Sums { fill, tenants: active.keys().map(own).collect() })
        }));

        // The fullest bound of a shard comes last, and so decides.
        sums.sort_by_key(|(_, it)| scale(it.fill.used, 1 << 20, it.fill.capacity));
        for (bound, Sums { fill, tenants }) in &sums {
            for &shard in &bound.shards {
                let statement = &mut statements[shard];
                let used = fill.used - details[shard].used[resource];
                statement.elsewhere[resource] = Fill { used, ..*fill };
                for (principal, tenant) in &mut statement.tenants {
                    let here = use_of(details[shard], *principal, resource);
                    tenant.bytes[resource] = tenants[principal] - here;
                }
            }
        }
    }
    statements
}

/// True if a shard that still has the `old` statement could misjudge a tenant's share, would not
/// give way, or would evict at the wrong time.
fn differs(old: &Statement, new: &Statement) -> bool {
    let is_far = |resource: usize, before: u64, after: u64| {
        let Fill { used, capacity } = new.elsewhere[resource];
        before.abs_diff(after) > capacity.saturating_sub(used) / CHANGE_PART
    };
    let has_new_fill = RESOURCES.into_iter().any(|it| {
        let [before, after] = [old, new].map(|statement| statement.elsewhere[it]);
        is_far(it, before.used, after.used) || is_far(it, before.capacity, after.capacity)
    });

    let has_changed = |(principal, after): (&PrincipalId, &TenantUse)| {
        let Some(before) = old.tenants.get(principal) else { return true };
        before.is_counted != after.is_counted
            || RESOURCES.into_iter().any(|it| is_far(it, before.bytes[it], after.bytes[it]))
    };
    let has_new_ceiling = !new.ceilings.is_empty() && new.ceilings != old.ceilings;
    has_new_fill || has_new_ceiling || new.spent != old.spent || new.tenants.iter().any(has_changed)
}
