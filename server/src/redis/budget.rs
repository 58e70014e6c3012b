//! The limit on the total buffer memory of the Redis port's connections, and each principal's part of it.
//!
//! A principal may use three quarters of the memory that other principals are not using. Anonymous callers are bound
//! only by the node's limit.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use wire::auth::PrincipalId;

/// The number of bytes that each `Share` may use without being charged to the budget.
pub const FREE_BYTES: usize = 128 << 10;
/// The highest value of [`Budget::read_bytes_max`].
const READ_BYTES_MAX: usize = 64 << 20;

/// The memory that the connections have reserved.
pub struct Budget {
    /// The limit on the total size of all `Share` reservations, not counting the first `FREE_BYTES` of each.
    bytes_max: usize,
    /// Maps each principal to the number of bytes charged to it. Principals with no charge have no entry.
    used: Mutex<HashMap<PrincipalId, usize>>,
}

/// A memory reservation in the `Budget`: for one connection's buffers, or for the values that one command has read so
/// far.
pub struct Share<'a> {
    budget: &'a Budget,
    principal: PrincipalId,
    charged: usize,
}

impl Budget {
    pub fn new(bytes_max: usize) -> Budget {
        Budget { bytes_max, used: Mutex::default() }
    }

    /// The most that one command may read. Any principal can reserve this much while the node is otherwise idle.
    pub fn read_bytes_max(&self) -> usize {
        READ_BYTES_MAX.min(self.bytes_max / 2)
    }

    pub fn share(&self, principal: PrincipalId) -> Share<'_> {
        Share { budget: self, principal, charged: 0 }
    }

    /// Changes the bytes that one `Share` charges to `principal` from `old` to `new`, even if that exceeds the
    /// principal's limit. Returns true if the principal was below its limit before the change.
    fn replace(&self, principal: PrincipalId, old: usize, new: usize) -> bool {
        let mut used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        let own = used.remove(&principal).unwrap_or(0);
        let left = self.bytes_max.saturating_sub(used.values().sum());
        used.extend(Some((principal, own - old + new)).filter(|(_, bytes)| *bytes > 0));
        own < if principal == PrincipalId::ANONYMOUS { left } else { left / 4 * 3 }
    }
}

impl Share<'_> {
    /// Sets the share's size. Returns false if the share grew while its principal was at its limit.
    pub fn resize(&mut self, bytes: usize) -> bool {
        let new = bytes.saturating_sub(FREE_BYTES);
        let old = std::mem::replace(&mut self.charged, new);
        new == old || self.budget.replace(self.principal, old, new) || new < old
    }

    /// Reassigns the share to another principal, which the next `resize` charges.
    pub fn assign(&mut self, principal: PrincipalId) {
        if principal != self.principal {
            *self = self.budget.share(principal);
        }
    }

    /// True if the share is larger than `FREE_BYTES`.
    pub fn is_charged(&self) -> bool {
        self.charged > 0
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Grows a share until it is refused, and returns its last accepted size in MiB.
    fn fill(share: &mut Share<'_>) -> usize {
        let most = (1..).take_while(|mib| share.resize(FREE_BYTES + (mib << 20))).count();
        assert!(share.resize(FREE_BYTES + (most << 20)), "it may always shrink");
        most
    }

    #[test]
    fn a_spent_budget_refuses_only_growth_beyond_the_free_bytes() {
        let budget = Budget::new(512 << 20);
        let [mut large, mut small] = [PrincipalId::ANONYMOUS; 2].map(|it| budget.share(it));
        assert_eq!(fill(&mut large), 512);
        assert!(small.resize(FREE_BYTES));
        assert!(!small.resize(FREE_BYTES + 1));
        drop(large);
        assert!(small.resize(FREE_BYTES + 2));
    }

    #[test]
    fn a_principal_at_its_limit_leaves_some_to_each_other() {
        let budget = Budget::new(512 << 20);
        let mut shares = [2, 2, 3, 4].map(|id| budget.share(PrincipalId(id)));
        assert_eq!(shares.each_mut().map(fill), [384, 0, 96, 24]);
        drop(shares);
        assert!(budget.used.lock().unwrap().is_empty());
    }

    #[test]
    fn a_connection_takes_its_bytes_to_its_next_principal() {
        let budget = Budget::new(512 << 20);
        let [mut moved, mut other] = [2, 3].map(|id| budget.share(PrincipalId(id)));
        assert!(moved.resize(FREE_BYTES + (300 << 20)));
        moved.assign(PrincipalId(3));
        assert!(moved.resize(FREE_BYTES + (300 << 20)));
        assert_eq!(fill(&mut other), 84);
    }
}
