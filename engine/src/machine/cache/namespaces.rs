//! Namespace policies: a default TTL, a budget, and how near caches may share the entries.
//!
//! A namespace that has a budget or forbids eviction has its own [`Pool`]. The other namespaces
//! share the common pool. An entry joins its namespace's pool when it is written. Entries that
//! predate the budget are moved there by [`adoption`](super::adoption), if the policy was set at
//! [`Level::EVICTION_CONTROL`] or later. A pool is never removed, because its entries would have to
//! move.
//!
//! # Invariants
//!
//! - The reservations of all pools add up to at most 7/8 of the shard's share. After a split they
//!   are doubled, until the shard has dropped the entries that moved to the other shard.
//! - A budget is raised only if the shard's limit, after loans, covers all claims.
//! - If no namespace has a policy, reads and writes skip the namespace lookup.

mod allowances;

use super::compat::writes_evict;
use super::{COMMON, Cache, HitCounts, Pool, entry_deadline};
use crate::budget::accounts::UNLIMITED;
use crate::budget::node::Shortage;
use crate::budget::scale;
use crate::level::Level;
use crate::limits::{NAMESPACE_ROWS_MAX, NAMESPACES_MAX};
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::collections::table::{Row, Table};
use crate::machine::sessions::SessionRegistry;
use crate::machine::tenancy::Setter;
use crate::machine::{Outcome, View};
use crate::share::Fill;
use crate::time::Elapsed;
use alloc::vec::Vec;
use core::cell::Cell;
use wire::auth::{Need, Rights, Scope, Verb};
use wire::cache::namespaces::{self, EvictionPolicy, Policy};
use wire::cache::redis;
use wire::limits::VALUE_BYTES_MAX;
use wire::message::{CachePolicies, Eviction, NearCacheMode, OnFull};
use wire::{Code, name};

/// At least `1 / COMMON_PART` of a shard's budget stays with the common pool.
pub(super) const COMMON_PART: u64 = 8;
const DATABASES: usize = redis::DATABASES as usize;

/// A namespace that has a policy.
pub(super) struct Namespace {
    pub name: SmallBytes,
    pub policy: Policy,
    /// The principal that set the namespace's budget, if there is a budget.
    pub setter: Setter,
    pub on_full: OnFull,
    /// True if the leader chooses the eviction algorithm. `policy` then names S3-FIFO.
    pub is_auto: bool,
    /// The time at which the policy was set.
    pub since: Elapsed,
    /// The index of the pool for the namespace's entries with versions above `pooled_above`. Older
    /// entries are in the common pool.
    pub pool: usize,
    pub pooled_above: u64,
    /// True while the namespace's older entries are being moved from the common pool into `pool`.
    pub adopts: bool,
    /// The number by which splits have divided the budget since it was set. Keys with one hash tag
    /// stay in one shard, so the pool may still grow to the undivided budget.
    pub divisor: u32,
    /// The shard's part of the namespace's total, in bytes.
    pub allowance: Option<u64>,
    pub reads: HitCounts,
}

/// The fields of a [`Namespace`] that outlast a change of its policy. The default is for a
/// namespace that had no row.
struct Inherited {
    setter: Setter,
    divisor: u32,
    allowance: Option<u64>,
    reads: HitCounts,
}

impl Default for Inherited {
    fn default() -> Inherited {
        Inherited {
            setter: Setter::NOBODY,
            divisor: 1,
            allowance: None,
            reads: HitCounts::default(),
        }
    }
}

impl Namespace {
    /// True if the namespace has a pool to itself, and false if it shares the common pool.
    pub(super) fn has_own_pool(&self) -> bool {
        self.pool != COMMON
    }

    fn eviction(&self) -> EvictionPolicy {
        if self.is_auto {
            EvictionPolicy::Auto
        } else {
            EvictionPolicy::fixed(self.policy.eviction, self.on_full)
        }
    }

    /// False for a Redis database, and for a row that only keeps the pool of a total.
    fn counts_as_policy(&self) -> bool {
        let is_default =
            self.policy == Policy::DEFAULT && self.eviction() == EvictionPolicy::S3Fifo;
        !is_default && !redis::is_database(&self.name)
    }

    fn has_budget(&self) -> bool {
        self.policy.bytes_max > 0
    }

    /// The factor by which the namespace's pool may outgrow its budget.
    ///
    /// Splits have divided the budget by `divisor`, but keys with one hash tag stay in one shard,
    /// so the pool may still grow to the undivided budget. If `doubling`, the temporary factor
    /// after a split, is larger, it applies instead.
    fn growth_factor(&self, doubling: u64) -> u64 {
        doubling.max(self.divisor.into())
    }

    /// Returns what this row passes on to the row that replaces it.
    fn into_inherited(self, new_policy: Policy) -> Inherited {
        // Only a namespace with its own pool has a limit that somebody may have set.
        let setter = if self.pool == COMMON { Setter::NOBODY } else { self.setter };

        // A changed budget has not been divided by any split.
        let divisor = if self.policy.bytes_max == new_policy.bytes_max { self.divisor } else { 1 };

        Inherited { setter, divisor, allowance: self.allowance, reads: self.reads }
    }
}

/// The division of a namespace's entries between two pools. Entries with versions
/// above `pooled_above` are in `pool`, and older ones are in the common pool.
struct PoolChoice {
    pool: usize,
    pooled_above: u64,
}

/// The figures from which the sizes of all of a shard's pools are derived.
struct Sizing {
    /// The limit on the sum of the namespaces' budgets.
    total_max: u64,
    /// The sum of the budgets in the namespaces' policies.
    total_requested: u64,
    /// 2 while the pools contain entries that a split has moved away, and otherwise 1.
    doubling: u64,
}

impl Sizing {
    /// The part of its budget that a namespace gets. That is the whole budget if all budgets fit,
    /// and otherwise the same fraction for each namespace.
    fn granted(&self, namespace: &Namespace) -> u64 {
        let total_granted = self.total_max.min(self.total_requested);
        scale(namespace.policy.bytes_max, total_granted, self.total_requested)
    }

    /// The bytes that are set aside for a namespace's pool. A pool without a budget has none.
    fn reservation(&self, namespace: &Namespace, granted: u64) -> Option<u64> {
        namespace.has_budget().then(|| granted * self.doubling)
    }

    /// The size to which a namespace's pool may grow. A pool without a budget may use as much as
    /// all budgets together may.
    fn growth_limit(&self, namespace: &Namespace, granted: u64) -> u64 {
        let base = if namespace.has_budget() { granted } else { self.total_max };
        base.saturating_mul(namespace.growth_factor(self.doubling))
    }
}

impl Row for Namespace {
    type Key = [u8];
    fn key(&self) -> &[u8] {
        &self.name
    }
}

impl Table<Namespace> {
    /// True if the key's namespace forbids eviction.
    pub(super) fn protects(&self, key: &[u8]) -> bool {
        let found = if self.len() == 0 { None } else { self.find(name::namespace(key)) };
        found.is_some_and(|slot| !evicts(self[slot].on_full))
    }
}

impl Cache {
    /// The near-cache sharing mode for a key, and the time at which it was set.
    pub(in crate::machine) fn sharing(&self, key: &[u8]) -> (NearCacheMode, Elapsed) {
        let default_sharing = (Policy::DEFAULT.sharing, Elapsed::ZERO);
        self.namespace_of(key).map_or(default_sharing, |it| (it.policy.sharing, it.since))
    }

    /// The near-cache sharing mode for a key.
    pub(super) fn sharing_mode(&self, key: &[u8]) -> NearCacheMode {
        let (mode, _) = self.sharing(key);
        mode
    }

    /// The limit on one write of this key, in bytes.
    #[inline]
    pub(super) fn budget_of(&self, key: &[u8]) -> u64 {
        self.pools[self.pool_of_write(key)].write_bytes_max
    }

    /// The index of the pool that a write of this key would go to. A write gives its entry a
    /// version that is newer than all others.
    #[inline(always)]
    pub(super) fn pool_of_write(&self, key: &[u8]) -> usize {
        self.pool_of(key, u64::MAX)
    }

    /// The index of the pool that an entry with this key and version belongs to.
    #[inline]
    pub(super) fn pool_of(&self, key: &[u8], version: u64) -> usize {
        let namespace = self.namespace_of(key).filter(|it| version > it.pooled_above);
        namespace.map_or(COMMON, |it| it.pool)
    }

    /// The expiry time of an entry that is written `now`. A `ttl_ms` of 0 selects the namespace's
    /// default TTL.
    #[inline]
    pub(super) fn deadline_of(&self, key: &[u8], ttl_ms: u32, now: Elapsed) -> Elapsed {
        let namespace = self.namespace_of(key).filter(|_| ttl_ms == 0);
        entry_deadline(namespace.map_or(ttl_ms, |it| it.policy.default_ttl_ms(key, now.0)), now)
    }

    /// Counts a read, for the shard and for the key's namespace.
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

    /// Finds a key's namespace. The previous result is tried before hashing, because a write looks
    /// its namespace up several times and consecutive keys usually share one.
    #[inline(never)]
    fn find_namespace(&self, key: &[u8]) -> Option<&Namespace> {
        let name = name::namespace(key);
        let recent = self.namespaces.get(self.recent_namespace.get());
        if let Some(namespace) = recent.filter(|it| it.key() == name) {
            return Some(namespace);
        }

        let slot = self.namespaces.find(name)?;
        self.recent_namespace.set(slot);
        Some(&self.namespaces[slot])
    }

    /// Sets a namespace's policy. If `eviction` is `None`, a namespace that never evicts stays
    /// so, and `auto` stays unless `policy` asks for LRU. Older clients do not know these
    /// settings, and must not reset them.
    #[cold]
    pub(super) fn configure(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        policy: Policy,
        eviction: Option<EvictionPolicy>,
        setter: Setter,
    ) -> Outcome {
        let found = self.namespaces.find(name);
        let present = found.map_or(EvictionPolicy::S3Fifo, |slot| self.namespaces[slot].eviction());
        let eviction = eviction.or_else(|| self.implied_eviction(registry, name, policy));
        let requested_on_full = eviction.map(EvictionPolicy::on_full);
        let eviction = eviction.unwrap_or(match present {
            EvictionPolicy::Auto if policy.eviction == Eviction::S3Fifo => EvictionPolicy::Auto,
            _ => EvictionPolicy::fixed(policy.eviction, present.on_full()),
        });

        // A namespace gets a pool of its own if it has a budget, and some requests force one. One
        // that names an eviction policy may remove a budget, because the pool stays.
        let keeps_pool = registry.rules().reserved_budgets && self.own_pool(name).is_some();
        let forces_pool = forces_own_pool(registry, name, requested_on_full)
            || (keeps_pool && requested_on_full.is_some());
        let needs_own_pool = policy.bytes_max > 0 || forces_pool;
        if !name.contains(&b'/') && !self.has_room_for_policy(registry, name) {
            return Outcome::refused(Code::StateFull);
        }
        if let Err(code) = self.validate_policy(name, policy, eviction, found, forces_pool) {
            return Outcome::refused(code);
        }
        if registry.rules().reserved_budgets && self.lacks_claim(registry, name, policy) {
            return Outcome::refused(Code::BudgetUnfit);
        }

        // The namespace's row is replaced as a whole.
        let old_row = found.map(|slot| self.take_namespace(slot));
        let PoolChoice { pool, pooled_above } =
            self.choose_pool(registry, old_row.as_ref(), needs_own_pool);

        // Only entries with versions above `pooled_above` are in `pool`. Older ones are still in
        // the common pool, from which adoption moves them later. Feature levels without
        // `eviction_control` have no adoption, and leave them there.
        let adopts = registry.rules().eviction_control && pooled_above > 0;

        // A namespace with the default policy and no pool needs no row.
        if policy != Policy::DEFAULT || pool != COMMON {
            let inherited = old_row.map(|old| old.into_inherited(policy)).unwrap_or_default();

            // The principal that set a budget may raise it, unless another has changed it too.
            let setter = inherited.setter.after_change_by(setter, registry.level());
            self.add_namespace(Namespace {
                name: name.into(),
                policy,
                setter,
                on_full: eviction.on_full(),
                is_auto: eviction == EvictionPolicy::Auto,
                since: registry.clock(),
                pool,
                pooled_above,
                adopts,
                divisor: inherited.divisor,
                allowance: inherited.allowance,
                reads: inherited.reads,
            });
        }

        // A namespace's budget is taken from the common pool, so both budgets may have changed.
        self.on_budget_changed(registry, COMMON);
        self.on_budget_changed(registry, pool);
        assert!(self.namespaces.len() <= NAMESPACE_ROWS_MAX, "namespaces are bounded");
        Outcome::Done { token: 0 }
    }

    /// The eviction policy for a request that names none, if it differs from the present one. A
    /// Redis database's first write forbids eviction, and so does a policy that precedes that
    /// write. LRU is not the default, so it counts as a request for eviction.
    fn implied_eviction(
        &self,
        registry: &SessionRegistry,
        name: &[u8],
        policy: Policy,
    ) -> Option<EvictionPolicy> {
        let is_unused_database = redis::is_database(name) && self.own_pool(name).is_none();
        let names_no_eviction = policy != Policy::DEFAULT && policy.eviction == Eviction::S3Fifo;
        (registry.rules().reserved_budgets && is_unused_database && names_no_eviction)
            .then_some(EvictionPolicy::Never)
    }

    fn own_pool(&self, name: &[u8]) -> Option<&Pool> {
        let namespace = &self.namespaces[self.namespaces.find(name)?];
        namespace.has_own_pool().then(|| &self.pools[namespace.pool])
    }

    /// The bytes that a new policy adds to the pools' claims. It is 0 if no loan would make the
    /// policy valid.
    pub(in crate::machine) fn added_claim(&self, name: &[u8], policy: Policy) -> u64 {
        let old_budget = self.namespace_budget(name).map_or(0, |(bytes, _)| bytes);
        let raises = old_budget.saturating_add(1)..=self.budget_max_replacing(old_budget);
        if !raises.contains(&policy.bytes_max) || self.is_absent(name) {
            return 0;
        }

        let budget = policy.bytes_max * if self.is_doubled { 2 } else { 1 };
        let reserved = budget.min(self.balance(name).and_then(|it| it.allowance).unwrap_or(budget));
        reserved.saturating_sub(self.own_pool(name).map_or(0, |it| it.claim(0)))
    }

    /// True if the shard's limit, or the writer's share, has no room for what a new policy claims.
    fn lacks_claim(&self, registry: &SessionRegistry, name: &[u8], policy: Policy) -> bool {
        let added = self.added_claim(name, policy);
        let claimed: u64 = self.pools.iter().map(|it| it.claim(0)).sum();
        let is_lent = claimed + added > self.limit - self.limit / COMMON_PART;
        added > 0 && (is_lent || registry.shortage.has(Shortage::SHARE))
    }

    /// True if the namespace has a policy already, or may get one. From feature level 24 on, that
    /// holds for every Redis database.
    fn has_room_for_policy(&self, registry: &SessionRegistry, name: &[u8]) -> bool {
        let row = self.namespaces.find(name).map(|slot| &self.namespaces[slot]);
        if !registry.rules().totals {
            return row.is_some() || self.namespaces.len() < NAMESPACES_MAX;
        }

        let has_room = self.policies() < NAMESPACES_MAX && (row.is_some() || self.has_free_row());
        has_room || redis::is_database(name) || row.is_some_and(Namespace::counts_as_policy)
    }

    fn policies(&self) -> usize {
        self.namespaces.iter().filter(|(_, it)| it.counts_as_policy()).count()
    }

    /// True if another namespace can get a row, beside one for each Redis database.
    pub(in crate::machine) fn has_free_row(&self) -> bool {
        let others = self.namespaces.iter().filter(|(_, it)| !redis::is_database(&it.name));
        others.count() + DATABASES < NAMESPACE_ROWS_MAX
    }

    /// Gives a namespace a pool of its own, and keeps its policy. A Redis database does not evict.
    fn add_pool(&mut self, registry: &SessionRegistry, name: &[u8]) {
        let old_row = self.namespaces.find(name).map(|slot| self.take_namespace(slot));
        let PoolChoice { pool, pooled_above } = self.choose_pool(registry, old_row.as_ref(), true);
        let policy = old_row.as_ref().map_or(Policy::DEFAULT, |it| it.policy);
        let since = old_row.as_ref().map_or(Elapsed::ZERO, |it| it.since);
        let Inherited { setter, divisor, allowance, reads } =
            old_row.map(|old| old.into_inherited(policy)).unwrap_or_default();

        self.add_namespace(Namespace {
            name: name.into(),
            policy,
            setter,
            on_full: if redis::is_database(name) { OnFull::Refuse } else { OnFull::Evict },
            is_auto: false,
            since,
            pool,
            pooled_above,
            adopts: pooled_above > 0,
            divisor,
            allowance,
            reads,
        });
    }

    /// True for a Redis database whose keys are all in another shard.
    pub(super) fn is_absent(&self, name: &[u8]) -> bool {
        redis::number_of(name).is_some_and(|database| self.absent_databases >> database & 1 == 1)
    }

    /// Sets the Redis databases whose keys are all in another shard, as a bit for each.
    pub(in crate::machine) fn set_absent_databases(&mut self, databases: u16) {
        if self.absent_databases != databases {
            self.absent_databases = databases;
            self.size_pools();
        }
    }

    /// Chooses the pool of a namespace whose policy is being set. No entry moves here.
    fn choose_pool(
        &self,
        registry: &SessionRegistry,
        old_row: Option<&Namespace>,
        needs_own_pool: bool,
    ) -> PoolChoice {
        if let Some(old) = old_row.filter(|old| old.has_own_pool()) {
            // A namespace never gives up its own pool.
            PoolChoice { pool: old.pool, pooled_above: old.pooled_above }
        } else if needs_own_pool {
            // A new pool, which `add_namespace` creates, takes the entries written from now on.
            PoolChoice { pool: self.pools.len(), pooled_above: registry.issued() }
        } else {
            PoolChoice { pool: COMMON, pooled_above: 0 }
        }
    }

    /// Removes and returns a namespace's row, after saving it for a running snapshot.
    fn take_namespace(&mut self, slot: u32) -> Namespace {
        self.save_namespace(slot);
        self.namespaces.remove(slot)
    }

    /// Tolerates a pool's present size after a policy may have changed its budget.
    fn on_budget_changed(&mut self, registry: &mut SessionRegistry, pool: usize) {
        if writes_evict(registry) {
            // The new budgets may leave this pool far over its limit. To bound this log entry's
            // work, evict only as many bytes as the largest write would. The leader evicts the
            // rest later.
            self.make_room(registry, pool, VALUE_BYTES_MAX as u64);
        }
        self.pools[pool].tolerated = self.pools[pool].bytes;
    }

    /// Forbids eviction in a Redis database, because its keys may be used as locks. Returns false
    /// if there is no room for its policy.
    #[cold]
    pub(super) fn reserve_database(&mut self, registry: &mut SessionRegistry, name: &[u8]) -> bool {
        let bytes_max = if !registry.rules().lending { self.database_budget() } else { 0 };
        let before = self.namespaces.find(name).map(|slot| self.namespaces[slot].policy);
        let policy = Policy { bytes_max, ..before.unwrap_or(Policy::DEFAULT) };
        assert!(before.is_none_or(|it| it.bytes_max == 0), "an operator's budget stays");

        let outcome =
            self.configure(registry, name, policy, Some(EvictionPolicy::Never), Setter::NOBODY);
        outcome == Outcome::Done { token: 0 }
    }

    /// The largest namespace that never evicts, and the limit on the whole cache below which it
    /// would be full.
    pub(in crate::machine) fn largest_pinned(&self) -> Option<(u64, &[u8])> {
        let all = || self.pinned().map(|(bytes, it)| (bytes, &*it.name));
        let total = all().map(|(bytes, _)| bytes).sum();
        let limit = scale(total, COMMON_PART.pow(2), (COMMON_PART - 1).pow(2));
        all().max().map(|(_, name)| (limit, name))
    }

    /// The namespace whose budget a smaller share of the cache would fill first, and that share.
    pub(in crate::machine) fn fullest_budget(&self) -> Option<(u64, &[u8])> {
        let share = scale(self.assigned(), COMMON_PART, COMMON_PART - 1);
        let budgeted = self.pinned().filter(|(_, it)| it.policy.bytes_max > 0);
        let shares = budgeted.map(|(bytes, namespace)| {
            let divided_bytes = bytes / u64::from(namespace.divisor);
            (scale(share, divided_bytes, namespace.policy.bytes_max), &*namespace.name)
        });
        shares.max()
    }

    fn pinned(&self) -> impl Iterator<Item = (u64, &Namespace)> {
        let pinned = self.namespaces.iter().filter(|(_, it)| !evicts(it.on_full));
        pinned.map(|(_, it)| (self.pools[it.pool].bytes, it))
    }

    /// The namespace's `OnFull` setting.
    pub(in crate::machine) fn on_full(&self, name: &[u8]) -> OnFull {
        self.namespaces.find(name).map_or(OnFull::Evict, |slot| self.namespaces[slot].on_full)
    }

    /// Checks that the namespace `name` may get a policy. `found` is the slot of its present row,
    /// if any. `forces_pool` is true if it gets a pool of its own even without a budget.
    fn validate_policy(
        &self,
        name: &[u8],
        policy: Policy,
        eviction: EvictionPolicy,
        found: Option<u32>,
        forces_pool: bool,
    ) -> Result<(), Code> {
        // A key's namespace ends at its first slash.
        if name.contains(&b'/') {
            return Err(Code::BadMessage);
        }

        let old_row = found.map(|slot| &self.namespaces[slot]);
        let old_budget = old_row.map_or(0, |old| old.policy.bytes_max);
        let require = |fits: bool| if fits { Ok(()) } else { Err(Code::BudgetUnfit) };

        let wants_budget = policy.bytes_max > 0;
        if wants_budget {
            return require(policy.bytes_max <= self.budget_max_replacing(old_budget));
        }

        // A forced pool needs no budget, and supports every policy.
        if forces_pool {
            return Ok(());
        }

        // The new policy has no budget. A namespace with its own pool may get such a policy only if
        // it had no budget before either, because its pool was forced.
        if old_row.is_some_and(Namespace::has_own_pool) {
            let removes_budget = old_budget > 0;
            return require(!removes_budget);
        }

        // The namespace shares the common pool, which always evicts, by S3-FIFO.
        require(eviction == EvictionPolicy::S3Fifo)
    }

    /// The largest budget that may replace a namespace's `old_budget`. A budget may grow into what
    /// the other namespaces leave, and may always stay or shrink.
    fn budget_max_replacing(&self, old_budget: u64) -> u64 {
        let left_by_others = (self.assignable() + old_budget).saturating_sub(self.assigned());
        left_by_others.max(old_budget)
    }

    /// Inserts a namespace, and configures its pool from its policy.
    pub(super) fn add_namespace(&mut self, namespace: Namespace) {
        let Namespace { on_full, pool, adopts, .. } = namespace;
        let eviction = namespace.eviction();
        self.namespaces.insert(namespace);
        if pool == COMMON {
            return;
        }

        // A snapshot lists namespaces in any order, so lower-numbered pools may not exist yet.
        self.pools.resize_with(self.pools.len().max(pool + 1), || Pool::new(0));
        self.pools[pool].evicts = evicts(on_full);
        self.pools[pool].adopts = adopts;
        self.pools[pool].replacement.set_policy(eviction);
        self.size_pools();
    }

    pub(in crate::machine) fn namespaces_fill(&self) -> Fill {
        Fill::of(self.policies(), NAMESPACES_MAX)
    }

    pub(in crate::machine) fn budgets_fill(&self) -> Fill {
        Fill { used: self.assigned(), capacity: self.assignable() }
    }

    /// A namespace's budget in bytes (0 = none), and the principal that set it. Returns `None` if
    /// the namespace has no policy.
    pub(in crate::machine) fn namespace_budget(&self, name: &[u8]) -> Option<(u64, Setter)> {
        let namespace = &self.namespaces[self.namespaces.find(name)?];
        Some((namespace.policy.bytes_max, namespace.setter))
    }

    /// Iterates over the byte budgets of the namespaces that a principal with `rights` may manage.
    pub(in crate::machine) fn managed_budgets(&self, rights: &Rights) -> impl Iterator<Item = u64> {
        self.namespaces.iter().filter_map(move |(_, namespace)| {
            let scope = Scope::Namespace(&namespace.name);
            let need = Need { verbs: Verb::CacheManage.into(), scope };
            rights.meets(need).then_some(namespace.policy.bytes_max)
        })
    }

    /// The limit on the sum of the namespaces' budgets, in bytes.
    pub(super) fn assignable(&self) -> u64 {
        self.bytes_max - self.bytes_max / COMMON_PART
    }

    /// The sum of the namespaces' budgets.
    pub(super) fn assigned(&self) -> u64 {
        self.namespaces.iter().map(|(_, it)| it.policy.bytes_max).fold(0, u64::saturating_add)
    }

    /// Derives the pools' budgets from the shard's budget and the namespace policies. If the sum of
    /// the namespaces' budgets exceeds its limit, each is scaled down in proportion.
    pub(super) fn size_pools(&mut self) {
        let sizing = Sizing {
            total_max: self.assignable(),
            total_requested: self.assigned(),
            doubling: if self.is_doubled { 2 } else { 1 },
        };

        let mut left_for_common = self.bytes_max;
        for (_, namespace) in self.namespaces.iter().filter(|(_, it)| it.has_own_pool()) {
            let granted = sizing.granted(namespace);
            left_for_common = left_for_common.saturating_sub(granted);

            let set_aside = if self.is_absent(&namespace.name) { 0 } else { granted };
            let pool = &mut self.pools[namespace.pool];
            pool.reserved = sizing.reservation(namespace, set_aside);
            pool.bytes_max = sizing.growth_limit(namespace, granted);
            pool.write_bytes_max = pool.bytes_max;
            pool.cap = if namespace.has_budget() { pool.bytes_max } else { u64::MAX };

            // A pool that never evicts is merely full if a value exceeds its allowance.
            if let Some(allowance) = namespace.allowance.filter(|it| *it != UNLIMITED) {
                pool.bytes_max = allowance.min(pool.cap);
                pool.reserved = Some(pool.bytes_max);
                pool.write_bytes_max = if pool.evicts { pool.bytes_max } else { pool.cap };
            }
        }

        let common = &mut self.pools[COMMON];
        common.bytes_max = left_for_common.saturating_mul(sizing.doubling);
        common.write_bytes_max = common.bytes_max;
    }

    /// Sets the shard's share. Nothing is evicted here: the leader evicts the excess later, except
    /// from namespaces that never evict.
    pub(in crate::machine) fn set_budget(&mut self, bytes_max: u64, is_doubled: bool) {
        if (self.bytes_max, self.is_doubled) != (bytes_max, is_doubled) {
            self.bytes_max = bytes_max;
            self.is_doubled = is_doubled;
            self.size_pools();
            self.reset_replacement();
        }
    }

    /// Divides each namespace's budget by `shards`.
    pub(in crate::machine) fn divide_namespace_budgets(&mut self, shards: u32, level: Level) {
        for slot in 0..self.namespaces.slots() {
            if self.namespaces.get(slot).is_some_and(|it| it.pool != COMMON) {
                self.save_namespace(slot);
                let Namespace { policy, divisor, .. } = self.namespaces.row_mut(slot);

                // A budget must not round down to 0, which means that there is none.
                let least = policy.bytes_max.min(1);
                policy.bytes_max = (policy.bytes_max / u64::from(shards)).max(least);
                *divisor = divisor.saturating_mul(if !level.rules().lending { 1 } else { shards });
            }
        }

        self.size_pools();
    }

    /// Lists the namespaces that have a policy, optionally only those with the given eviction
    /// policy.
    pub(in crate::machine) fn list_namespaces(
        &self,
        only: Option<EvictionPolicy>,
    ) -> View<'static> {
        let mut rows = Vec::new();
        let all =
            self.namespaces.iter().filter(|(_, it)| only.is_none_or(|only| only == it.eviction()));
        for (_, Namespace { name, policy, pool, reads, .. }) in all {
            let bytes = if *pool == COMMON { 0 } else { self.pools[*pool].bytes };
            let hits = reads.hits.get();
            let misses = reads.misses.get();
            namespaces::Row { name, policy: *policy, bytes, hits, misses }.write(&mut rows);
        }

        let mut body = Vec::new();
        CachePolicies { rows: &rows }.encode(&mut body);
        View::Answer { kind: CachePolicies::KIND, body }
    }
}

/// True if a request gives the namespace `name` its own pool even without a budget. From
/// [`Level::LENDING`] on, a request does so if it forbids eviction, or if it sets `OnFull` for a
/// Redis database.
fn forces_own_pool(registry: &SessionRegistry, name: &[u8], requested: Option<OnFull>) -> bool {
    registry.rules().lending
        && requested.is_some_and(|on_full| !evicts(on_full) || redis::is_database(name))
}

/// True if a namespace with this setting allows eviction.
fn evicts(on_full: OnFull) -> bool {
    on_full == OnFull::Evict
}

const _: () = assert!(NAMESPACES_MAX + DATABASES + wire::cluster::TOTALS_MAX <= NAMESPACE_ROWS_MAX);
const _: () = assert!(NAMESPACE_ROWS_MAX < u8::MAX as usize);
