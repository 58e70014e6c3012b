//! The model's cache limit from feature level 20 on, when shards lend to each other.

use super::Model;
use engine::budget::{CACHE, Grant};
use engine::level::Level;
use std::collections::BTreeMap;

pub(super) const LENDING: u32 = 20;

#[derive(Clone, Default)]
pub(super) struct Loan {
    term: u64,
    pub version: u64,
    /// The limit, and the shard's share when the limit was set.
    limit: Option<(usize, usize)>,
    /// The number of splits since the shard, or its ancestor, last accepted a grant.
    pub splits: u32,
}

impl Model {
    /// The number of splits since the shard last accepted a grant of limits.
    pub fn splits_since_grant(&self) -> u32 {
        self.loan.splits
    }

    pub(super) fn cache_limit(&self) -> usize {
        let (limit, share) = self.loan.limit.unwrap_or((1, 1));
        self.cache_bytes_max * limit * (1 + usize::from(self.growth.is_splitting)) / share
    }

    /// The bytes that a namespace has reserved or cannot evict, after it has grown by `more` bytes.
    fn claim(&self, name: &[u8], more: usize) -> usize {
        let (taken, reserved, most) =
            (self.taken_of(Some(name)), self.reserved(name), self.budget(Some(name)));
        let grown = taken + more;
        match (self.budgets.never_evicting.contains(name), self.policies[name].bytes_max) {
            _ if grown == 0 && reserved < most => 0,
            (false, _) => reserved,
            (true, 0) => grown,
            (true, _) => grown.clamp(reserved, most).max(taken),
        }
    }

    /// The claims of all namespaces, after each has grown by `halves` halves of its size.
    fn claims(&self, halves: usize) -> usize {
        let claim = |name: &Vec<u8>| self.claim(name, self.taken_of(Some(name)) * halves / 2);
        self.budgets.divisors.keys().map(claim).sum()
    }

    /// True if the shard's limit covers all claims, once a namespace has a higher budget.
    pub(super) fn covers_budget(&self, name: &[u8], budget: u64) -> bool {
        let reserved = budget as usize * (1 + usize::from(self.growth.is_splitting));
        let has_pool = self.budgets.divisors.contains_key(name);
        let added = reserved.saturating_sub(if has_pool { self.claim(name, 0) } else { 0 });

        let limit = self.cache_limit();
        added == 0 || self.claims(0) + added <= limit - limit / 8
    }

    /// The bytes that a batch claims for other namespaces than `pool`, if it adds `grown` bytes to
    /// each.
    pub(super) fn claimed_beside(
        &self,
        pool: Option<&[u8]>,
        grown: &BTreeMap<Option<Vec<u8>>, usize>,
    ) -> usize {
        if self.level < Level::JOINT_GROWTH.0 {
            return 0;
        }

        let named = grown.iter().filter_map(|(name, bytes)| Some((name.as_deref()?, *bytes)));
        let others = named.filter(|(name, _)| Some(*name) != pool);
        others.map(|(name, bytes)| self.claim(name, bytes) - self.claim(name, 0)).sum()
    }

    /// The size to which a namespace that never evicts may grow, once the others have claimed
    /// `beside` further bytes.
    pub(super) fn pinned_max(&self, pool: Option<&[u8]>, beside: usize) -> usize {
        let (Some(name), LENDING..) = (pool, self.level) else { return self.budget(pool) };
        let limit = self.cache_limit();
        let claimed = self.claims(0) - self.claim(name, 0) + beside;
        let unclaimed = (limit - limit / 8).saturating_sub(claimed);
        if self.policies[name].bytes_max == 0 {
            return unclaimed - unclaimed / 8;
        }
        let others = self.budgets.never_evicting.iter().filter(|it| *it != name);
        let unpinned = limit.saturating_sub(others.map(|it| self.taken_of(Some(it))).sum());
        unclaimed.clamp(self.reserved(name), self.budget(pool)).min(unpinned)
    }

    pub(super) fn take_budget(&mut self, payload: &[u8]) {
        let grant = Grant::decode(payload).expect("a leader made it");
        if !grant.allowances.is_empty() {
            self.share_room();
        }
        if grant.after == self.loan.version
            && grant.term >= self.loan.term
            && !self.growth.is_splitting
        {
            self.loan.term = grant.term;
            self.loan.splits = 0;
            let floor = self.cache_limit().min(self.claims(0) * 8 / 7);
            self.set_cache_limit(floor.max(grant.limits[CACHE] as usize));
        }
    }

    pub(super) fn end_split(&mut self) {
        let limit = self.cache_limit();
        if std::mem::take(&mut self.growth.is_splitting) && self.level >= LENDING {
            let all: usize = self.entries.iter().map(|it| it.cost()).sum();
            let needed = usize::max(self.claims(1) * 8 / 7, all * 16 / 15);
            self.set_cache_limit(needed.clamp(limit / 2, limit));
        }
    }

    fn set_cache_limit(&mut self, limit: usize) {
        (self.loan.limit, self.loan.version) =
            (Some((limit, self.cache_bytes_max)), self.loan.version + 1);
    }
}
