//! The model's cache namespace policies.

use super::cache::EVICTION;
use super::compare::{Answered, during};
use super::lending::LENDING;
use super::{Answer, CacheEntry, Model};
use crate::workload::names::is_modelled_namespace;
use engine::level::Level;
use engine::machine::{Adoption, read_victims};
use std::collections::{BTreeMap, BTreeSet};
use wire::cache::namespaces::{Policy, read_rows};
use wire::cache::redis::is_database;
use wire::message::{CachePolicies, Eviction, OnFull};
use wire::{Code, name};

/// The namespace settings that feature level 14 adds to the policies.
#[derive(Clone, Default)]
pub(super) struct Budgets {
    pub never_evicting: BTreeSet<Vec<u8>>,
    /// The namespaces with a pool of their own, each with the number by which splits have divided
    /// its budget.
    pub divisors: BTreeMap<Vec<u8>, usize>,
    /// The namespaces whose budgets must also cover keys that were written before the budget was
    /// set.
    covering: BTreeSet<Vec<u8>>,
}

impl Model {
    /// Checks that the listed policies were current at some moment during the call.
    ///
    /// # Errors
    /// There was no such moment.
    pub fn check_policies(&self, call: &Answered<'_>) -> Result<(), String> {
        let rows = CachePolicies::decode(call.body).and_then(|all| read_rows(all.rows));
        let rows = rows.map_err(|e| e.to_string())?;
        let modelled = rows.iter().filter(|row| is_modelled_namespace(row.name));
        let listed = modelled.map(|row| (row.name.to_vec(), row.policy)).collect();
        let were = during(&self.policy_history, BTreeMap::new(), (call.invoked, call.replied));
        match were.contains(&listed) {
            true => Ok(()),
            false => Err(format!("policies are listed as {listed:?}, and were {were:?}")),
        }
    }

    pub(super) fn policy(&self, key: &[u8]) -> Policy {
        *self.policies.get(name::namespace(key)).unwrap_or(&Policy::DEFAULT)
    }

    /// The namespace whose budget a write of this key is charged to; `None` = the common budget.
    pub(super) fn pool_of(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.budgets
            .divisors
            .contains_key(name::namespace(key))
            .then(|| name::namespace(key).to_vec())
    }

    /// The largest write that a pool takes. With a budget, it also limits the pool.
    pub(super) fn budget(&self, pool: Option<&[u8]>) -> usize {
        let factor = 1 + usize::from(self.growth.is_splitting);
        let Some(name) = pool else {
            return factor * self.cache_bytes_max
                - self.policies.keys().map(|it| self.reserved(it)).sum::<usize>();
        };
        let bytes = if self.policies[name].bytes_max == 0 {
            self.assignable()
        } else {
            self.reserved(name) / factor
        };
        bytes * factor.max(self.budgets.divisors[name])
    }

    pub(super) fn reserved(&self, name: &[u8]) -> usize {
        // If the cache was made smaller, the namespaces' budgets may add up to more than
        // `assignable`. Scale them down so that they fit.
        let (assigned, fitting) = (self.assigned().max(1), self.assigned().min(self.assignable()));
        self.policies[name].bytes_max as usize * fitting / assigned
            * (1 + usize::from(self.growth.is_splitting))
    }

    /// Returns the upper limit on the sum of all namespace budgets, in bytes.
    pub(super) fn assignable(&self) -> usize {
        self.cache_bytes_max - self.cache_bytes_max / 8
    }

    /// The sum of the namespaces' budgets.
    pub(super) fn assigned(&self) -> usize {
        self.policies.values().map(|it| it.bytes_max as usize).sum()
    }

    /// The total cost, in bytes, of the cache entries that are charged to `pool`: a namespace's
    /// budget, or the common budget for `None`.
    pub(super) fn taken_of(&self, pool: Option<&[u8]>) -> usize {
        self.entries
            .iter()
            .filter(|entry| entry.pool.as_deref() == pool)
            .map(CacheEntry::cost)
            .sum()
    }

    pub(super) fn never_evicts(&self, key: &[u8]) -> bool {
        self.budgets.never_evicting.contains(name::namespace(key))
    }

    /// True if leaders have finished enforcing budgets. Each entry is then charged to the budget
    /// that its namespace's policy requires, and no budget that allows eviction is exceeded.
    pub fn meets_budgets(&self) -> bool {
        self.entries.iter().all(|entry| {
            let pool = entry.pool.as_deref();
            (pool.is_some() || !self.budgets.covering.contains(name::namespace(&entry.key)))
                && (self.never_evicts(&entry.key)
                    || self.is_room_shared()
                    || self.taken_of(pool) <= self.evictable_max(pool))
        })
    }

    /// A pool without a budget may use what the others leave, and at least 1/8 of the cache.
    fn evictable_max(&self, pool: Option<&[u8]>) -> usize {
        if pool.is_some_and(|name| self.policies[name].bytes_max > 0) {
            return self.budget(pool);
        }
        let others =
            self.entries.iter().filter(|it| it.pool.as_deref() != pool).map(CacheEntry::cost);
        self.cache_limit().saturating_sub(others.sum()).max(self.cache_limit() / 8)
    }

    /// Applies an `ADOPT` entry, which moves keys from the shard's common cache budget to their
    /// namespace's own budget. The leader chooses the keys. A key that was written after the leader
    /// chose it is skipped.
    ///
    /// # Errors
    /// The entry claims to move the namespace's last keys (`above` is 0), but a key remains in the
    /// common budget.
    pub(super) fn adopt(&mut self, payload: &[u8]) -> Result<(), String> {
        let (seen, rest) = payload.split_first_chunk().expect("a leader names that entry");
        let Adoption { above, namespace, entries } =
            Adoption::decode(rest).expect("a leader made it");
        let is_outside =
            |entry: &CacheEntry| entry.pool.is_none() && name::namespace(&entry.key) == namespace;
        for entry in self.entries.iter_mut().filter(|entry| is_outside(entry)) {
            let is_named = read_victims(entries).any(|(_, key)| key == entry.key);
            if is_named && entry.version.index <= u64::from_le_bytes(*seen) {
                entry.pool = Some(namespace.to_vec());
                self.expired.insert("a line's stay in the common budget");
            } else if above == 0 {
                return Err(format!("a budget does not cover {entry:?}"));
            }
        }
        Ok(())
    }

    /// The TTL of a key that is written now: `ttl_ms`, or else its namespace's default.
    pub(super) fn effective_ttl_ms(&self, key: &[u8], ttl_ms: u32) -> u32 {
        if ttl_ms > 0 {
            ttl_ms
        } else {
            self.policy(key).default_ttl_ms(key, self.clock + self.downtime)
        }
    }

    /// Sets the eviction policy `auto`, which needs a pool. The model allows any victims, so it
    /// need not know the algorithm.
    pub(super) fn configure_auto(&mut self, name: &[u8], policy: Policy) -> Answer {
        let has_pool = self.budgets.divisors.contains_key(name);
        let gets_pool = policy.bytes_max > 0 || is_database(name);
        if !has_pool && !gets_pool && !name.contains(&b'/') {
            return Answer::Refused(Code::BudgetUnfit, None);
        }
        self.configure(name, policy, Some(OnFull::Evict))
    }

    pub(super) fn configure(
        &mut self,
        name: &[u8],
        policy: Policy,
        on_full: Option<OnFull>,
    ) -> Answer {
        if name.contains(&b'/') {
            return Answer::Refused(Code::BadMessage, None);
        }
        let before = self.policies.get(name).map_or(0, |policy| policy.bytes_max);
        let had_pool = self.budgets.divisors.contains_key(name);
        let reserves = self.level >= Level::RESERVED_BUDGETS.0;
        let names_no_eviction = policy != Policy::DEFAULT && policy.eviction == Eviction::S3Fifo;
        let implies_refusal = reserves && is_database(name) && !had_pool && names_no_eviction;
        let on_full = on_full.or(implies_refusal.then_some(OnFull::Refuse));

        let spare = self.assignable().saturating_sub(self.assigned()) as u64 + before;
        let is_unbudgeted = self.level >= LENDING
            && on_full.is_some_and(|it| it == OnFull::Refuse || is_database(name));
        let needs_pool = policy.eviction == Eviction::Lru || on_full == Some(OnFull::Refuse);
        let keeps_budget = before > 0 && !(reserves && on_full.is_some());
        let needs_one = !is_unbudgeted && (keeps_budget || (needs_pool && !had_pool));
        let is_lent =
            reserves && policy.bytes_max > before && !self.covers_budget(name, policy.bytes_max);
        let lacks_room = !self.is_room_shared() && (policy.bytes_max > spare || is_lent);
        if lacks_room || (needs_one && policy.bytes_max == 0) {
            return Answer::Refused(Code::BudgetUnfit, None);
        }
        match on_full {
            Some(OnFull::Refuse) => _ = self.budgets.never_evicting.insert(name.to_vec()),
            Some(OnFull::Evict) => _ = self.budgets.never_evicting.remove(name),
            None => {}
        }
        let has_pool = had_pool || is_unbudgeted || policy.bytes_max > 0;
        if has_pool && (!had_pool || policy.bytes_max != before) {
            self.budgets.divisors.insert(name.to_vec(), 1);
        }
        if self.level >= EVICTION && has_pool {
            self.budgets.covering.insert(name.to_vec());
        }
        match policy {
            // Setting the default policy removes the namespace from the list.
            Policy::DEFAULT if !has_pool => self.policies.remove(name),
            _ => self.policies.insert(name.to_vec(), policy),
        };
        self.policy_history.push((self.now, self.policies.clone()));
        self.make_room();
        Answer::Done(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::compare::tests::{Log, SESSION};
    use crate::workload::calls::Action;

    #[test]
    fn a_namespace_that_is_set_to_the_default_policy_is_not_listed() {
        let mut log = Log::new();
        let set = Policy { ttl_ms: 100, ..Policy::DEFAULT };
        for (sequence, policy, listed) in [(1, set, 1), (2, Policy::DEFAULT, 0)] {
            log.call_of(SESSION, sequence, &Action::Configure { policy, on_full: None });
            let (_, policies) = log.model.policy_history.last().unwrap();
            assert_eq!(policies.len(), listed);
        }
    }
}
