//! The policies of a shard's namespaces, as the twin has them.

use super::{Answer, Twin};
use wire::message::{CacheConfigure, Eviction};
use wire::namespaces::Policy;
use wire::{Code, name};

impl Twin {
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
        if ttl_ms > 0 { ttl_ms } else { self.policy(key).lives_ms(key, self.clock) }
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
        self.make_room();
        Answer::Done(None)
    }
}
