//! The model's cache namespace policies.

use super::cache::EVICTION;
use super::compare::{Answered, during};
use super::{Answer, Line, Model};
use engine::machine::{Adoption, read_victims};
use std::collections::{BTreeMap, BTreeSet};
use wire::cache::namespaces::{Policy, read_rows};
use wire::message::{CachePolicies, Eviction, OnFull};
use wire::{Code, name};

/// What holds for namespaces from level 14 on, beside their policies.
#[derive(Clone, Default)]
pub(super) struct Budgets {
    never_evicting: BTreeSet<Vec<u8>>,
    /// Those whose budgets are to cover their older lines.
    covering: BTreeSet<Vec<u8>>,
}

impl Model {
    /// Whether the policies were as they are listed, at a moment between the question and the answer.
    ///
    /// # Errors
    /// They were not.
    pub fn explain_policies(&self, call: &Answered<'_>) -> Result<(), String> {
        let rows = CachePolicies::decode(call.body).and_then(|all| read_rows(all.rows));
        let rows = rows.map_err(|e| e.to_string())?;
        let listed = rows.iter().map(|row| (row.name.to_vec(), row.policy)).collect();
        let were = during(&self.policies_past, BTreeMap::new(), (call.invoked, call.replied));
        match were.contains(&listed) {
            true => Ok(()),
            false => Err(format!("policies are listed as {listed:?}, and were {were:?}")),
        }
    }

    pub(super) fn policy(&self, key: &[u8]) -> Policy {
        *self.policies.get(name::namespace(key)).unwrap_or(&Policy::DEFAULT)
    }

    /// Whose budget a line takes that is written now; none = the common one.
    pub(super) fn pool_of(&self, key: &[u8]) -> Option<Vec<u8>> {
        (self.policy(key).bytes_max > 0).then(|| name::namespace(key).to_vec())
    }

    pub(super) fn budget(&self, pool: Option<&[u8]>) -> usize {
        // Budgets are scaled down if they no longer fit, because the cache was made smaller.
        let (assigned, fitting) = (self.assigned().max(1), self.assigned().min(self.assignable()));
        let share = |policy: &Policy| policy.bytes_max as usize * fitting / assigned;
        let common = || self.lines_bytes_max - self.policies.values().map(share).sum::<usize>();
        let bytes = pool.map_or_else(common, |name| share(&self.policies[name]));
        if self.growth.is_splitting { 2 * bytes } else { bytes }
    }

    /// The most that the namespaces' budgets may add up to.
    pub(super) fn assignable(&self) -> usize {
        self.lines_bytes_max - self.lines_bytes_max / 8
    }

    /// The sum of the namespaces' budgets.
    pub(super) fn assigned(&self) -> usize {
        self.policies.values().map(|it| it.bytes_max as usize).sum()
    }

    /// What the lines of a pool cost together.
    pub(super) fn taken_of(&self, pool: Option<&[u8]>) -> usize {
        self.lines.iter().filter(|line| line.pool.as_deref() == pool).map(Line::cost).sum()
    }

    pub(super) fn never_evicts(&self, key: &[u8]) -> bool {
        self.budgets.never_evicting.contains(name::namespace(key))
    }

    /// Whether leaders have done their work: each line is in the pool that is to cover it, and none that may be evicted exceeds a budget.
    pub fn keeps_budgets(&self) -> bool {
        self.lines.iter().all(|line| {
            let pool = line.pool.as_deref();
            (pool.is_some() || !self.budgets.covering.contains(name::namespace(&line.key)))
                && (self.never_evicts(&line.key) || self.taken_of(pool) <= self.budget(pool))
        })
    }

    /// The leader named lines that move into their namespace's pool, as they were after an entry.
    ///
    /// # Errors
    /// It says that these were the last ones, and has left one out.
    pub(super) fn adopt(&mut self, payload: &[u8]) -> Result<(), String> {
        let (seen, rest) = payload.split_first_chunk().expect("a leader names that entry");
        let Adoption { above, namespace, lines } =
            Adoption::decode(rest).expect("a leader made it");
        let is_outside =
            |line: &Line| line.pool.is_none() && name::namespace(&line.key) == namespace;
        for line in self.lines.iter_mut().filter(|line| is_outside(line)) {
            let is_named = read_victims(lines).any(|(_, key)| key == line.key);
            if is_named && line.version.index <= u64::from_le_bytes(*seen) {
                line.pool = Some(namespace.to_vec());
                self.ran_out.insert("a line's stay in the common budget");
            } else if above == 0 {
                return Err(format!("a budget does not cover {line:?}"));
            }
        }
        Ok(())
    }

    /// How long a line lives that is written now.
    pub(super) fn lives_ms(&self, key: &[u8], ttl_ms: u32) -> u32 {
        if ttl_ms > 0 {
            ttl_ms
        } else {
            self.policy(key).default_ttl_ms(key, self.clock + self.downtime)
        }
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
        let spare = self.assignable().saturating_sub(self.assigned()) as u64 + before;
        let needs_one =
            before > 0 || policy.eviction == Eviction::Lru || on_full == Some(OnFull::Refuse);
        if policy.bytes_max > spare || (needs_one && policy.bytes_max == 0) {
            return Answer::Refused(Code::BudgetUnfit, None);
        }
        match on_full {
            Some(OnFull::Refuse) => _ = self.budgets.never_evicting.insert(name.to_vec()),
            Some(OnFull::Evict) => _ = self.budgets.never_evicting.remove(name),
            None => {}
        }
        if self.level >= EVICTION && policy.bytes_max > 0 {
            self.budgets.covering.insert(name.to_vec());
        }
        match policy {
            // It takes the namespace's policy away, so that is listed no more.
            Policy::DEFAULT => self.policies.remove(name),
            _ => self.policies.insert(name.to_vec(), policy),
        };
        self.policies_past.push((self.now, self.policies.clone()));
        self.make_room();
        Answer::Done(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::compare::tests::{Log, SESSION};
    use crate::workload::calls::Did;

    #[test]
    fn a_namespace_that_is_set_to_the_default_policy_is_not_listed() {
        let mut log = Log::new();
        let set = Policy { ttl_ms: 100, ..Policy::DEFAULT };
        for (sequence, policy, listed) in [(1, set, 1), (2, Policy::DEFAULT, 0)] {
            log.call_of(SESSION, sequence, &Did::Configure { policy, on_full: None });
            let (_, policies) = log.model.policies_past.last().unwrap();
            assert_eq!(policies.len(), listed);
        }
    }
}
