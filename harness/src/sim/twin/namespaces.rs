//! The policies of a shard's namespaces, as the twin has them.

use super::{Answer, Twin};
use crate::sim::witness::{Answered, during};
use std::collections::BTreeMap;
use wire::message::{CacheConfigure, CachePolicies, Eviction};
use wire::namespaces::{Policy, read_rows};
use wire::{Code, name};

impl Twin {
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
        let given = || self.policies.values().map(|it| it.bytes_max as usize).sum::<usize>();
        pool.map_or_else(
            || self.lines_bytes_max - given(),
            |name| self.policies[name].bytes_max as usize,
        )
    }

    /// How long a line lives that is written now.
    pub(super) fn lives_ms(&self, key: &[u8], ttl_ms: u32) -> u32 {
        if ttl_ms > 0 { ttl_ms } else { self.policy(key).lives_ms(key, self.clock + self.downtime) }
    }

    pub(super) fn configure(&mut self, m: &CacheConfigure<'_>) -> Answer {
        if m.namespace.contains(&b'/') {
            return Answer::Refused(Code::BadMessage, None);
        }
        let before = self.policies.get(m.namespace).map_or(0, |policy| policy.bytes_max);
        let spare = (self.budget(None) - self.lines_bytes_max / 8) as u64 + before;
        let needs_one = before > 0 || m.eviction == Eviction::Lru;
        if m.bytes_max > spare || (needs_one && m.bytes_max == 0) {
            return Answer::Refused(Code::BudgetUnfit, None);
        }
        self.policies.insert(m.namespace.to_vec(), Policy::of(m));
        self.policies_past.push((self.now, self.policies.clone()));
        self.make_room();
        Answer::Done(None)
    }
}
