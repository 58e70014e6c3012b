//! Namespaces that have a policy: how long their lines live, what they may take, what agents may do with them.
//!
//! A budget is a [`Pool`] of its own, cut out of the common one. Lines get there as they are written, and those of before by
//! [`adoption`](super::adoption), if the policy was set at [`Level::EVICTION`] or later. A pool is never taken away, since that would have to move its lines.
//!
//! # Invariants
//!
//! - The budgets of all pools add up to the shard's, or to twice that until a split has ended.
//! - Where no namespace has a policy, no key is looked up here.

use super::adoption::covers_older_lines;
use super::compat::writes_evict;
use super::{COMMON, Cache, HitCounts, Pool, line_deadline};
use crate::level::Level;
use crate::limits::NAMESPACES_MAX;
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::collections::table::{Row, Table};
use crate::machine::sessions::Ledger;
use crate::machine::tenancy::Setter;
use crate::machine::{Outcome, View};
use crate::mutant::{self, Mutant};
use crate::share::Fill;
use crate::time::Elapsed;
use alloc::vec::Vec;
use core::cell::Cell;
use wire::auth::{Need, Rights, Scope, Verb};
use wire::cache::redis;
use wire::limits::VALUE_BYTES_MAX;
use wire::message::{CachePolicies, Eviction, OnFull, Sharing};
use wire::namespaces::{self, Policy};
use wire::{Code, name};

/// The part of a shard's budget that stays common: one in so many.
pub(super) const COMMON_PART: u64 = 8;

/// A namespace that has a policy.
pub(super) struct Namespace {
    pub name: SmallBytes,
    pub policy: Policy,
    /// The principal that set its budget, if it has one.
    pub setter: Setter,
    pub on_full: OnFull,
    /// When that was set.
    pub since: Elapsed,
    /// Where its lines are whose versions are above `pooled_above`.
    pub pool: usize,
    pub pooled_above: u64,
    /// Its older lines are being moved there.
    pub adopts: bool,
    pub reads: HitCounts,
}

impl Row for Namespace {
    type Key = [u8];
    fn key(&self) -> &[u8] {
        &self.name
    }
}

impl Table<Namespace> {
    /// Whether a key's namespace forbids its eviction.
    pub(super) fn protects(&self, key: &[u8]) -> bool {
        let found = if self.len() == 0 { None } else { self.find(name::namespace(key)) };
        found.is_some_and(|slot| !evicts(self[slot].on_full))
    }
}

impl Cache {
    /// What agents may do with a line, and since when that is so.
    pub(in crate::machine) fn sharing(&self, key: &[u8]) -> (Sharing, Elapsed) {
        let unsaid = (Policy::DEFAULT.sharing, Elapsed::ZERO);
        self.namespace_of(key).map_or(unsaid, |it| (it.policy.sharing, it.since))
    }

    /// What a line that is written now may take with all that it has to make room among, in bytes.
    #[inline]
    pub(super) fn budget_of(&self, key: &[u8]) -> u64 {
        self.pools[self.pool_of(key, u64::MAX)].bytes_max
    }

    /// The pool of a line that has this version.
    #[inline]
    pub(super) fn pool_of(&self, key: &[u8], version: u64) -> usize {
        let namespace = self.namespace_of(key).filter(|it| version > it.pooled_above);
        namespace.filter(|_| keeps_budgets()).map_or(COMMON, |it| it.pool)
    }

    /// When a line ends that is written now with this time to live.
    #[inline]
    pub(super) fn deadline_of(&self, key: &[u8], ttl_ms: u32, now: Elapsed) -> Elapsed {
        let namespace = self.namespace_of(key).filter(|_| lives_by_policy(ttl_ms));
        line_deadline(namespace.map_or(ttl_ms, |it| it.policy.lives_ms(key, now.0)), now)
    }

    /// Counts a read, for the shard and for the line's namespace.
    #[inline]
    pub(super) fn count_read(&self, key: &[u8], which: impl Fn(&HitCounts) -> &Cell<u64>) {
        which(&self.reads).update(|reads| reads + 1);
        if let Some(namespace) = self.namespace_of(key) {
            which(&namespace.reads).update(|reads| reads + 1);
        }
    }

    #[inline]
    fn namespace_of(&self, key: &[u8]) -> Option<&Namespace> {
        if self.namespaces.len() == 0 { None } else { self.find_namespace(key) }
    }

    /// A write asks several times, and consecutive keys mostly share a namespace. So the last one is tried before hashing.
    #[inline(never)]
    fn find_namespace(&self, key: &[u8]) -> Option<&Namespace> {
        let name = name::namespace(key);
        let recent = self.namespaces.get(self.recent_namespace.get());
        recent.filter(|it| it.key() == name).or_else(|| {
            self.recent_namespace.set(self.namespaces.find(name)?);
            Some(&self.namespaces[self.recent_namespace.get()])
        })
    }

    /// Sets the policy of a namespace. Without `on_full` that stays as it is: a client that does not know of it must not undo it.
    #[cold]
    pub(super) fn configure(
        &mut self,
        ledger: &mut Ledger,
        name: &[u8],
        policy: Policy,
        on_full: Option<OnFull>,
        setter: Setter,
    ) -> Outcome {
        let found = self.namespaces.find(name);
        let on_full = on_full.or(found.map(|slot| self.namespaces[slot].on_full));
        let on_full = on_full.unwrap_or(OnFull::Evict);
        if let Err(code) = self.vet_policy(name, (policy, on_full), found) {
            return Outcome::refused(code);
        }
        let before = found.map(|slot| {
            self.keep_namespace(slot);
            self.namespaces.remove(slot)
        });
        let (pool, pooled_above) = match &before {
            Some(before) if before.pool != COMMON => (before.pool, before.pooled_above),
            _ if policy.bytes_max > 0 => (self.pools.len(), ledger.issued()),
            _ => (COMMON, 0),
        };
        assert_eq!(pool == COMMON, policy.bytes_max == 0, "a budget is a pool");
        if policy != Policy::DEFAULT {
            let (name, since) = (name.into(), ledger.clock());
            let earlier = before
                .as_ref()
                .filter(|it| it.pool != COMMON)
                .map_or(Setter::NOBODY, |it| it.setter);
            let setter = earlier.followed_by(setter, ledger.level());
            let reads = before.map(|before| before.reads).unwrap_or_default();
            let adopts =
                ledger.level() >= Level::EVICTION && pooled_above > 0 && covers_older_lines();
            self.add_namespace(Namespace {
                name,
                policy,
                setter,
                on_full,
                since,
                pool,
                pooled_above,
                adopts,
                reads,
            });
        }
        for pool in [COMMON, pool] {
            if writes_evict(ledger) {
                // As much as one write may have to. The leader names the lines that are still too many.
                self.make_room(ledger, pool, VALUE_BYTES_MAX as u64);
            }
            self.pools[pool].tolerated = self.pools[pool].bytes;
        }
        assert!(self.namespaces.len() <= NAMESPACES_MAX, "they are bounded");
        Outcome::Done { token: 0 }
    }

    /// Gives a Redis database a budget that never evicts. False if there is no room for one.
    ///
    /// The first database gets 1/2 of the shard's cache, the second 1/8, and each further one half as much, down to 1/128. So
    /// all of them fit into the assignable part.
    #[cold]
    pub(super) fn reserve_database(&mut self, ledger: &mut Ledger, name: &[u8]) -> bool {
        let is_reserved = |it: &Namespace| it.pool != COMMON && redis::is_database(&it.name);
        let halvings = match self.namespaces.iter().filter(|(_, it)| is_reserved(it)).count() {
            0 => 1,
            earlier => (earlier + 2).min(7),
        };
        let spare = self.assignable().saturating_sub(self.assigned());
        let bytes_max = spare.min(self.bytes_max >> halvings);
        let before = self.namespaces.find(name).map(|slot| self.namespaces[slot].policy);
        let policy = Policy { bytes_max, ..before.unwrap_or(Policy::DEFAULT) };
        assert!(before.is_none_or(|it| it.bytes_max == 0), "an operator's budget stays");
        bytes_max > 0
            && self.configure(ledger, name, policy, Some(database_on_full()), Setter::NOBODY)
                == Outcome::Done { token: 0 }
    }

    fn vet_policy(
        &self,
        name: &[u8],
        (policy, on_full): (Policy, OnFull),
        found: Option<u32>,
    ) -> Result<(), Code> {
        if name.contains(&b'/') {
            return Err(Code::BadMessage);
        }
        if found.is_none() && self.namespaces.len() >= NAMESPACES_MAX {
            return Err(Code::StateFull);
        }
        let before = found.map_or(0, |slot| self.namespaces[slot].policy.bytes_max);
        let spare = (self.assignable() + before).saturating_sub(self.assigned());
        let fits = match policy.bytes_max {
            0 => before == 0 && policy.eviction == Eviction::S3Fifo && on_full == OnFull::Evict,
            bytes_max => bytes_max <= spare.max(before),
        };
        if fits { Ok(()) } else { Err(Code::BudgetUnfit) }
    }

    /// Takes a namespace in, and gives its pool what its policy says.
    pub(super) fn add_namespace(&mut self, namespace: Namespace) {
        let Namespace { policy, on_full, pool, adopts, .. } = namespace;
        self.namespaces.insert(namespace);
        if pool == COMMON {
            return;
        }
        // A snapshot has them in any order.
        self.pools.resize_with(self.pools.len().max(pool + 1), || Pool::new(0));
        (self.pools[pool].evicts, self.pools[pool].adopts) = (evicts(on_full), adopts);
        self.pools[pool].replacement.go_by(policy.eviction);
        self.size_pools();
    }

    pub(in crate::machine) fn namespaces_fill(&self) -> Fill {
        Fill::of(self.namespaces.len(), NAMESPACES_MAX)
    }

    pub(in crate::machine) fn budgets_fill(&self) -> Fill {
        Fill { used: self.assigned(), capacity: self.assignable() }
    }

    /// The budget of a namespace that has a policy (0 = none), and who set it.
    pub(in crate::machine) fn namespace_budget(&self, name: &[u8]) -> Option<(u64, Setter)> {
        let namespace = &self.namespaces[self.namespaces.find(name)?];
        Some((namespace.policy.bytes_max, namespace.setter))
    }

    /// The budget of each namespace whose policy a tenant may set.
    pub(in crate::machine) fn managed_budgets(&self, rights: &Rights) -> impl Iterator<Item = u64> {
        self.namespaces.iter().filter_map(move |(_, it)| {
            let need = Need { verbs: Verb::CacheManage.into(), scope: Scope::Namespace(&it.name) };
            rights.meets(need).then_some(it.policy.bytes_max)
        })
    }

    /// The bytes that namespaces may have together.
    fn assignable(&self) -> u64 {
        self.bytes_max - self.bytes_max / COMMON_PART
    }

    /// The sum of their budgets.
    fn assigned(&self) -> u64 {
        self.namespaces.iter().map(|(_, it)| it.policy.bytes_max).fold(0, u64::saturating_add)
    }

    /// Derives the pools' budgets from the shard's and the policies. Those that no longer fit are scaled down until they do again.
    fn size_pools(&mut self) {
        let (assignable, assigned) = (self.assignable(), self.assigned());
        let (factor, mut common) = (1 + u64::from(self.is_doubled), self.bytes_max);
        for (_, it) in self.namespaces.iter().filter(|(_, it)| it.pool != COMMON) {
            let scaled = u128::from(it.policy.bytes_max) * u128::from(assignable.min(assigned));
            let share = (scaled / u128::from(assigned.max(1))) as u64;
            common = common.saturating_sub(share);
            self.pools[it.pool].bytes_max = share.saturating_mul(factor);
        }
        self.pools[COMMON].bytes_max = common.saturating_mul(factor);
    }

    /// Sets the shard's budget. Nothing is evicted here: the leader names the excess, and none in a namespace that never evicts.
    pub(in crate::machine) fn set_budget(&mut self, bytes_max: u64, is_doubled: bool) {
        if (self.bytes_max, self.is_doubled) != (bytes_max, is_doubled) {
            (self.bytes_max, self.is_doubled) = (bytes_max, is_doubled);
            self.lines.rows_mut().set_budget(bytes_max);
            self.size_pools();
            self.forget_reads();
        }
    }

    /// Divides each namespace's budget among so many shards.
    pub(in crate::machine) fn divide_namespace_budgets(&mut self, shards: u32) {
        let shards = if mutant::on(Mutant::SplitKeepsBudgets) { 1 } else { u64::from(shards) };
        for slot in 0..self.namespaces.slots() {
            if self.namespaces.get(slot).is_some_and(|it| it.pool != COMMON) {
                self.keep_namespace(slot);
                let policy = &mut self.namespaces.row_mut(slot).policy;
                policy.bytes_max = (policy.bytes_max / shards).max(1);
            }
        }
        self.size_pools();
    }

    /// All of them, or those that do this when they are full.
    pub(super) fn list_namespaces(&self, only: Option<OnFull>) -> View<'static> {
        let (mut rows, mut body) = (Vec::new(), Vec::new());
        let all =
            self.namespaces.iter().filter(|(_, it)| only.is_none_or(|only| only == it.on_full));
        for (_, Namespace { name, policy, pool, reads, .. }) in all {
            let bytes = if *pool == COMMON { 0 } else { self.pools[*pool].bytes };
            let (hits, misses) = (reads.hits.get(), reads.misses.get());
            namespaces::Row { name, policy: listed(*policy), bytes, hits, misses }.write(&mut rows);
        }
        CachePolicies { rows: &rows }.encode(&mut body);
        View::Answer { kind: CachePolicies::KIND, body }
    }
}

/// A line without a time to live of its own has its namespace's.
fn lives_by_policy(ttl_ms: u32) -> bool {
    ttl_ms == 0 && !mutant::on(Mutant::DefaultTimeIgnored)
}

/// A namespace that refuses writes when it is full loses no line to eviction.
fn evicts(on_full: OnFull) -> bool {
    on_full == OnFull::Evict || mutant::on(Mutant::NeverEvictIgnored)
}

/// A Redis database holds locks, so it refuses writes when it is full.
fn database_on_full() -> OnFull {
    if mutant::on(Mutant::ApplyDatabaseEvicts) { OnFull::Evict } else { OnFull::Refuse }
}

/// A policy is listed as it was set.
fn listed(policy: Policy) -> Policy {
    if mutant::on(Mutant::PolicyUnlisted) { Policy::DEFAULT } else { policy }
}

/// The lines of a namespace with a budget make room for each other.
fn keeps_budgets() -> bool {
    !mutant::on(Mutant::BudgetIgnored)
}

const _: () = assert!(NAMESPACES_MAX <= u8::MAX as usize);
