//! The accounts below the cluster's: those of namespaces with a total, and those of tenants.
//!
//! A total is exact. The [ledger](super::ledger) divides it into *allowances*, which the shards log
//! and enforce like their other limits. A tenant's share depends on rights, which no shard's state
//! has. So leaders enforce it, from their own counts and a [`Statement`] of the other shards'.

use super::{Demand, PerResource, keeping_keys, take_numbers};
use crate::share::Fill;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::bytes::{Put, Reader};
use wire::cluster::{Measure, Total};

/// The allowance with which a shard counts a namespace's use, without limiting it yet.
pub const UNLIMITED: u64 = u64::MAX;
/// Subscriptions drop `1 / SPARE_PART` of a limit more than is needed, so that the next writes do
/// not wait.
pub const SPARE_PART: u64 = 64;

/// One quantity of one namespace.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Account {
    /// The namespace.
    pub namespace: Box<[u8]>,
    /// The quantity.
    pub measure: Measure,
}

/// A limit for each of some accounts: the cluster's totals, or one shard's allowances.
pub type Limits = BTreeMap<Account, u64>;

/// The state of an account in one shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Balance {
    /// The shard's part of the total, or `None` if it knows of no total.
    pub allowance: Option<u64>,
    /// The present use.
    pub used: u64,
    /// The writes that wait.
    pub incoming: Incoming,
    /// The part of `used` that subscriptions can drop.
    pub droppable: u64,
    /// The highest use that the shard permits with any allowance. It is 0 if the namespace's names
    /// are all in other shards.
    pub cap: u64,
    /// True if the namespace's keys can be evicted.
    pub evicts: bool,
}

/// One tenant's use of the resources: in one shard in [`Details`], and in the other shards in a
/// [`Statement`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TenantUse {
    /// The bytes that cannot be evicted. An upper bound unless `is_counted`.
    pub bytes: PerResource<u64>,
    /// The size of a write for which the tenant's share has lately had no room, or 0.
    pub lacking: PerResource<u64>,
    /// True if the tenant's names have been counted.
    pub is_counted: bool,
    /// True if the tenant has lately written while its share may have been reached.
    pub is_active: bool,
}

/// The part of a shard's report that follows its [`Report`](super::Report), from feature level 24
/// on.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Details {
    /// The number of the shard's open request for room, or 0.
    pub request: u64,
    /// The bytes of each resource that cannot be evicted, without those of waiting writes.
    pub used: PerResource<u64>,
    /// True while the shard removes expired data, or drops messages to make room.
    pub is_freeing: bool,
    /// True if the shard has no room for the policy of another cache namespace.
    pub has_all_namespaces: bool,
    /// The accounts with an allowance, and those of the cache namespaces with a pool of their own.
    pub balances: BTreeMap<Account, Balance>,
    /// The tenants that the shard counts.
    pub tenants: BTreeMap<PrincipalId, TenantUse>,
}

/// The meta leader's account of the other shards, which it sends to one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Statement {
    /// The number of the shard's request for which no more room can be found, or 0.
    pub denied: u64,
    /// True if the shard should report now.
    pub wants_report: bool,
    /// For each resource, the fullest of the shard's bounds: its capacity, and the use of its other
    /// shards.
    pub elsewhere: PerResource<Fill>,
    /// The use of the active tenants in those shards.
    pub tenants: BTreeMap<PrincipalId, TenantUse>,
    /// The use to which the shard's subscriptions should lower each account whose total is reached.
    pub ceilings: Limits,
    /// The limits on the shard's keys that no loan can raise.
    pub spent: Spent,
}

/// The limits at which a shard must evict keys, because the other shards have no unused room.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Spent {
    /// True for the shard's limit on the cache.
    pub cache: bool,
    /// The accounts for whose allowances that holds.
    pub totals: BTreeSet<Account>,
}

/// The writes that wait for room under one limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Incoming {
    /// An upper bound on what they add together.
    pub sum: u64,
    /// The most that one of them adds.
    pub largest: u64,
}

/// The amount that subscriptions should drop under a limit, of which `used` is taken. Returns
/// `None` if there is room for `incoming` and a little more, or if a write would not fit even
/// without the `droppable` amount.
pub fn excess(limit: u64, used: u64, incoming: Incoming, droppable: u64) -> Option<u64> {
    let spare = limit / SPARE_PART;
    let lacking = (used + incoming.sum + spare).saturating_sub(limit).min(droppable);
    let next_write = if incoming.largest > 0 { incoming.largest } else { spare };
    let helps = used + next_write <= limit.saturating_add(droppable);
    (lacking > 0 && helps).then_some(lacking + spare)
}

impl Account {
    /// The account of a namespace's `measure`.
    pub fn new(namespace: &[u8], measure: Measure) -> Account {
        Account { namespace: namespace.into(), measure }
    }

    fn write(&self, number: u64, out: &mut Vec<u8>) {
        Total { namespace: self.namespace.to_vec(), measure: self.measure, limit: number }
            .write(out);
    }

    fn read(from: &mut Reader<'_>) -> Option<(Account, u64)> {
        let Total { namespace, measure, limit } = Total::read(from).ok()?;
        Some((Account { namespace: namespace.into(), measure }, limit))
    }
}

/// The allowance that is left once `amount` has gone to the other half of a split.
pub(crate) fn ceded(allowance: Option<u64>, amount: u64) -> Option<u64> {
    allowance.map(|it| if it == UNLIMITED { it } else { it.saturating_sub(amount) })
}

/// Appends the number of limits as a u32, and then each as a [`Total`].
pub fn write_limits(limits: &Limits, out: &mut Vec<u8>) {
    put_count(out, limits.len());
    for (account, limit) in limits {
        account.write(*limit, out);
    }
}

/// Reads the output of [`write_limits`].
pub fn read_limits(from: &mut Reader<'_>) -> Option<Limits> {
    (0..from.u32().ok()?).map(|_| Account::read(from)).collect()
}

impl Balance {
    /// The allowance, unless the shard does not limit the account yet.
    pub fn limit(&self) -> Option<u64> {
        self.allowance.filter(|it| *it != UNLIMITED)
    }

    /// The use that no lower allowance can free.
    pub fn pinned(&self) -> u64 {
        if self.evicts { 0 } else { self.used }
    }

    /// The part of the total that the shard has, or has used beyond its allowance.
    pub fn held(&self) -> u64 {
        self.limit().unwrap_or(0).max(self.pinned())
    }

    /// The lowest allowance at which the shard evicts no more keys than its cap demands.
    pub fn keys(&self) -> u64 {
        if self.evicts { keeping_keys(self.used).min(self.cap) } else { 0 }
    }

    /// The allowances that would suit the shard. A value that exceeds the whole `total` is no
    /// reason to evict keys in other shards.
    pub fn demand(&self, total: u64) -> Demand {
        let demand = if self.evicts {
            let need = if self.incoming.sum <= total { self.incoming.sum } else { 0 };
            Demand { limit: self.held(), floor: need, need, want: need.max(2 * self.used) }
        } else {
            Demand::of_unevictable(self.held(), self.used + self.incoming.sum)
        };

        let most = self.cap.max(self.pinned());
        let [floor, need, want] = [demand.floor, demand.need, demand.want].map(|it| it.min(most));
        Demand { floor, need, want, ..demand }
    }
}

impl Details {
    /// Appends the fields in order.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.request);
        self.used.into_iter().for_each(|bytes| out.put_u64(bytes));
        out.put(&[self.is_freeing.into(), self.has_all_namespaces.into()]);

        put_count(out, self.balances.len());
        for (account, balance) in &self.balances {
            account.write(balance.allowance.unwrap_or(0), out);
            let Incoming { sum, largest } = balance.incoming;
            for number in [balance.used, sum, largest, balance.droppable, balance.cap] {
                out.put_u64(number);
            }
            out.put(&[balance.allowance.is_some().into(), balance.evicts.into()]);
        }
        write_tenants(&self.tenants, out);
    }

    /// Reads the output of [`Details::write`].
    pub fn read(from: &mut Reader<'_>) -> Option<Details> {
        let [request, used @ ..] = take_numbers::<4>(from)?;
        let [is_freeing, has_all_namespaces] = take_flags(from)?;

        let mut balances = BTreeMap::new();
        for _ in 0..from.u32().ok()? {
            let (account, allowance) = Account::read(from)?;
            let [used, sum, largest, droppable, cap] = take_numbers(from)?;
            let incoming = Incoming { sum, largest };
            let [has_allowance, evicts] = take_flags(from)?;
            let allowance = has_allowance.then_some(allowance);
            let balance = Balance { allowance, used, incoming, droppable, cap, evicts };
            balances.insert(account, balance);
        }

        let tenants = read_tenants(from)?;
        Some(Details { request, used, is_freeing, has_all_namespaces, balances, tenants })
    }
}

impl Statement {
    /// Encodes the fields in order.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64(self.denied);
        out.put_u8(self.wants_report.into());
        for fill in self.elsewhere {
            out.put_u64(fill.used);
            out.put_u64(fill.capacity);
        }
        write_tenants(&self.tenants, &mut out);
        write_limits(&self.ceilings, &mut out);

        out.put_u8(self.spent.cache.into());
        put_count(&mut out, self.spent.totals.len());
        self.spent.totals.iter().for_each(|account| account.write(0, &mut out));
        out
    }

    /// Decodes a statement. Returns `None` if the bytes are too short.
    pub fn decode(bytes: &[u8]) -> Option<Statement> {
        let from = &mut Reader::new(bytes);
        let [denied] = take_numbers(from)?;
        let [wants_report] = take_flags(from)?;
        let elsewhere = [take_numbers(from)?, take_numbers(from)?, take_numbers(from)?]
            .map(|[used, capacity]| Fill { used, capacity });
        let tenants = read_tenants(from)?;
        let ceilings = read_limits(from)?;

        let [cache] = take_flags(from)?;
        let spent = Spent { cache, totals: read_limits(from)?.into_keys().collect() };
        Some(Statement { denied, wants_report, elsewhere, tenants, ceilings, spent })
    }
}

fn write_tenants(tenants: &BTreeMap<PrincipalId, TenantUse>, out: &mut Vec<u8>) {
    put_count(out, tenants.len());
    for (principal, tenant) in tenants {
        out.put_u32(principal.0);
        tenant.bytes.into_iter().chain(tenant.lacking).for_each(|bytes| out.put_u64(bytes));
        out.put(&[tenant.is_counted.into(), tenant.is_active.into()]);
    }
}

fn read_tenants(from: &mut Reader<'_>) -> Option<BTreeMap<PrincipalId, TenantUse>> {
    let mut tenants = BTreeMap::new();
    for _ in 0..from.u32().ok()? {
        let principal = PrincipalId(from.u32().ok()?);
        let bytes = take_numbers(from)?;
        let lacking = take_numbers(from)?;
        let [is_counted, is_active] = take_flags(from)?;
        tenants.insert(principal, TenantUse { bytes, lacking, is_counted, is_active });
    }
    Some(tenants)
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    out.put_u32(u32::try_from(count).expect("accounts are few"));
}

fn take_flags<const N: usize>(from: &mut Reader<'_>) -> Option<[bool; N]> {
    Some(from.array::<N>().ok()?.map(|byte| byte != 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_and_statements_survive_their_encoding_and_a_cut_is_noticed() {
        let tenant =
            TenantUse { bytes: [1, 2, 3], lacking: [4, 5, 6], is_counted: true, is_active: false };
        let tenants = BTreeMap::from([(PrincipalId(7), tenant)]);
        let balance = Balance {
            allowance: Some(0),
            used: 8,
            incoming: Incoming { sum: 9, largest: 6 },
            droppable: 7,
            cap: 10,
            evicts: true,
        };
        let details = Details {
            request: 11,
            used: [12, 13, 14],
            is_freeing: true,
            has_all_namespaces: false,
            balances: BTreeMap::from([
                (Account::new(b"a", Measure::CacheBytes), balance),
                (Account::new(b"b", Measure::CacheBytes), Balance { allowance: None, ..balance }),
            ]),
            tenants: tenants.clone(),
        };
        let mut bytes = Vec::new();
        details.write(&mut bytes);
        assert_eq!(Details::read(&mut Reader::new(&bytes)), Some(details));
        assert_eq!(Details::read(&mut Reader::new(&bytes[..bytes.len() - 1])), None);

        let elsewhere = [1, 2, 3].map(|used| Fill { used, capacity: 10 * used });
        let ceilings = Limits::from([(Account::new(b"c", Measure::QueueBytes), 16)]);
        let spent = Spent { cache: true, totals: [Account::new(b"d", Measure::CacheBytes)].into() };
        let statement =
            Statement { denied: 15, wants_report: true, elsewhere, tenants, ceilings, spent };
        let bytes = statement.encode();
        assert_eq!(Statement::decode(&bytes), Some(statement));
        assert_eq!(Statement::decode(&bytes[..bytes.len() - 1]), None);
    }
}
