//! Divides the namespaces' totals into the shards' allowances.
//!
//! A new total first has every shard count its namespace. Only then are allowances planned, because
//! data that is not measured may have used up the total already.

use super::silence::{Presence, Shards};
use super::{Ledger, Record};
use crate::budget::accounts::{Account, Balance, Limits, UNLIMITED};
use crate::budget::plan::{Bound, Part, divide};
use crate::budget::{CACHE, Demand, cache_covering, scale};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use wire::cluster::Measure;

/// The bytes of a shard's cache limit that cover rounding, so that the shard accepts each planned
/// reservation in full.
const ROUNDING_BYTES: u64 = 64;

/// The planned allowances of all totals.
pub(super) struct Allowances<'a> {
    /// Each shard's balance and part, or `None` until all shards count the account.
    accounts: BTreeMap<&'a Account, Option<Vec<(Balance, Part)>>>,
}

impl Record {
    /// The shard's present allowances.
    pub(super) fn allowances(&self) -> Limits {
        let balances = self.details.iter().flat_map(|it| &it.balances);
        balances.filter_map(|(account, it)| Some((account.clone(), it.allowance?))).collect()
    }

    fn balance(&self, account: &Account) -> Option<Balance> {
        self.details.as_ref()?.balances.get(account).copied()
    }

    /// The highest allowance that the shard may have now, or 0 if it does not limit the account.
    pub(super) fn allowed(&self, account: &Account) -> u64 {
        let present = self.balance(account).and_then(|it| it.limit());
        let granted = self.open.as_ref().and_then(|it| it.allowances.get(account));
        present.max(granted.copied().filter(|it| *it != UNLIMITED)).unwrap_or(0)
    }

    /// The highest part of a total that the shard may have, or has used.
    fn held_of(&self, account: &Account) -> u64 {
        self.balance(account).map_or(0, |it| it.held()).max(self.allowed(account))
    }
}

impl Ledger {
    /// The cache memory that cannot be evicted or is reserved, apart from that of the namespaces in
    /// `totals`. Returns `None` if a shard has not reported it.
    pub fn cache_claimed_beside(&self, totals: &Limits) -> Option<u64> {
        let mut sum = 0;
        for record in self.records.values() {
            let details = record.details.as_ref()?;
            let listed = totals.keys().filter(|it| it.measure == Measure::CacheBytes);
            let own: u64 = listed.filter_map(|it| record.balance(it)).map(|it| it.held()).sum();
            sum += scale(details.used[CACHE], 7, 8).saturating_sub(own);
        }
        Some(sum)
    }

    /// True if each shard has a pool for this account of the cache, or room for another.
    pub fn can_count(&self, account: &Account) -> bool {
        let mut all = self.records.values().filter_map(|it| it.details.as_ref());
        wire::cache::redis::is_database(&account.namespace)
            || all.all(|it| !it.has_all_namespaces || it.balances.contains_key(account))
    }
}

impl<'a> Allowances<'a> {
    /// Plans the allowances of the answering `shards`, which have these `records` and `weights`.
    pub(super) fn plan(
        totals: &'a Limits,
        shards: &Shards<'_>,
        records: &[&Record],
        weights: &[u64],
    ) -> Allowances<'a> {
        let accounts = totals.iter().map(|(account, total)| {
            let lendable = lendable_of(account, *total, shards);
            (account, lendable.and_then(|it| divide_total(account, it, records, weights)))
        });
        Allowances { accounts: accounts.collect() }
    }

    /// Adds the room that rising reservations need to the shards' demands for the cache.
    pub(super) fn add_reservations(&self, demands: &mut [Demand]) {
        let of_cache = self.accounts.iter().filter(|(it, _)| it.measure == Measure::CacheBytes);
        for shards in of_cache.filter_map(|(_, shards)| shards.as_ref()) {
            for (demand, (balance, part)) in demands.iter_mut().zip(shards) {
                let rise = part.target.saturating_sub(balance.held());
                let more = if rise > 0 { cache_covering(rise) + 2 * ROUNDING_BYTES } else { 0 };
                demand.floor += more;
                demand.need += more;
                demand.want = demand.want.max(demand.need);
            }
        }
    }

    /// Lets each reservation rise only as far as the next limit of its shard's `cache` covers it.
    pub(super) fn fit_into(&mut self, records: &[&Record], cache: &[Part]) {
        let mut spare = Vec::from_iter(records.iter().zip(cache).map(|(record, part)| {
            let used = record.details.as_ref().map_or(0, |it| it.used[CACHE]);
            scale(part.next.saturating_sub(used + ROUNDING_BYTES), 7, 8)
        }));

        let of_cache = self.accounts.iter_mut().filter(|(it, _)| it.measure == Measure::CacheBytes);
        for shards in of_cache.filter_map(|(_, shards)| shards.as_mut()) {
            for (spare, (balance, part)) in spare.iter_mut().zip(shards) {
                part.next = part.next.min(balance.held() + *spare);
                *spare -= part.next.saturating_sub(balance.held());
            }
        }
    }

    /// True if one of a shard's allowances is still to be set, or to rise.
    pub(super) fn expects_more(&self, shard: usize, record: &Record) -> bool {
        let expects = |shards: &Option<Vec<(Balance, Part)>>| {
            let Some((balance, part)) = shards.as_ref().map(|it| it[shard]) else { return true };
            part.awaits_lenders || balance.limit().is_none_or(|limit| part.next > limit)
        };
        record.details.is_some() && self.accounts.values().any(expects)
    }

    /// The accounts at whose allowances a shard must evict keys.
    pub(super) fn spent_in(&self, shard: usize) -> BTreeSet<Account> {
        let spent = self.accounts.iter().filter_map(|(account, shards)| {
            let (balance, part) = shards.as_ref()?[shard];
            (balance.evicts && part.is_spent).then(|| (*account).clone())
        });
        spent.collect()
    }

    /// The allowances for a shard's next grant. Until the ledger `is_fenced`, they only fall.
    pub(super) fn next_of(&self, shard: usize, record: &Record, is_fenced: bool) -> Limits {
        // A shard below feature level 24 would ignore them.
        if record.details.is_none() {
            return Limits::new();
        }

        let next = self.accounts.iter().map(|(account, shards)| {
            let present = record.balance(account).and_then(|it| it.allowance).unwrap_or(UNLIMITED);
            let next = match shards.as_ref().map(|it| it[shard]) {
                Some((_, part)) if is_fenced => part.next,
                Some((_, part)) if present != UNLIMITED => part.next.min(present),
                _ => present,
            };
            ((*account).clone(), next)
        });
        next.collect()
    }
}

/// The part of a total that the answering shards may divide. Returns `None` if they have no
/// allowances yet, and a silent shard's use is not known.
fn lendable_of(account: &Account, total: u64, shards: &Shards<'_>) -> Option<u64> {
    let is_limited = |it: &Record| it.balance(account).is_some_and(|it| it.limit().is_some());
    let is_measured = shards.are_known(0..shards.count())
        && shards.records(Presence::Silent).all(|it| it.balance(account).is_some());
    if !is_measured && !shards.records(Presence::Answering).all(is_limited) {
        return None;
    }

    let bound = Bound { bytes: total, shards: Vec::from_iter(0..shards.count()) };
    let stake = |record: &Record| record.stake.allowances.get(account).copied().unwrap_or(0);
    Some(shards.lendable(&bound, stake, |it| it.held_of(account)))
}

/// Returns each shard's balance and part of one total, or `None` if a shard does not count it yet.
fn divide_total(
    account: &Account,
    total: u64,
    records: &[&Record],
    weights: &[u64],
) -> Option<Vec<(Balance, Part)>> {
    let balances: Vec<_> = records.iter().map(|it| it.balance(account)).collect::<Option<_>>()?;

    // After a total was lowered, no shard may refill what it frees until the sum fits again.
    let pinned: u64 = balances.iter().map(Balance::pinned).sum();
    if pinned > total {
        let parts = balances.into_iter().map(|balance| {
            let target = scale(balance.pinned(), total, pinned);
            let next = target.min(balance.limit().unwrap_or(target));
            (balance, Part { target, next, awaits_lenders: false, is_spent: true })
        });
        return Some(parts.collect());
    }

    let held = Vec::from_iter(records.iter().map(|it| it.held_of(account)));
    let weights = balances.iter().zip(weights).map(|(it, weight)| weight * it.cap.min(1));
    let demands = balances.iter().map(|it| it.demand(total));

    let mut parts = divide(
        &[Bound { bytes: total, shards: Vec::from_iter(0..records.len()) }],
        &Vec::from_iter(demands),
        &Vec::from_iter(balances.iter().map(Balance::keys)),
        &Vec::from_iter(weights),
        &held,
        &BTreeSet::new(),
    );

    // A shard may have used more than its allowance, which rises to that only once the sum fits.
    // The sum is unknown while an answering shard has no allowance yet, because its use may have
    // grown. A rise then waits for that shard's grant. It does not wait for a silent shard, which
    // would stop all loans under the total.
    let is_unknown = balances.iter().any(|it| it.limit().is_none());
    if is_unknown || held.iter().sum::<u64>() > total {
        for (part, balance) in parts.iter_mut().zip(&balances) {
            let present = balance.limit().unwrap_or(part.next);
            part.awaits_lenders |= is_unknown && part.next > present;
            part.next = part.next.min(present);
        }
    }
    Some(balances.into_iter().zip(parts).collect())
}
