//! A limit on the total memory of HTTP or Redis buffers, and each principal's part of it.
//!
//! A principal may use three quarters of the memory that other principals are not using. Anonymous
//! callers are bound only by the node's limit.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Mutex, MutexGuard, PoisonError};
use wire::auth::PrincipalId;

/// The memory that connections have reserved.
pub struct Budget {
    bytes_max: usize,
    free_bytes: usize,
    charges: Mutex<Charges>,
}

/// The bytes charged to each principal. Principals with no charge have no entry.
type Charges = HashMap<PrincipalId, usize>;

/// A memory reservation in a `Budget`, for one connection or request.
pub struct Share<B: Deref<Target = Budget>> {
    budget: B,
    principal: PrincipalId,
    /// The size beyond the budget's free bytes.
    bytes: usize,
}

impl Budget {
    /// Limits the total size of all shares to `bytes_max`, not counting the first `free_bytes` of
    /// each.
    pub fn new(bytes_max: usize, free_bytes: usize) -> Budget {
        Budget { bytes_max, free_bytes, charges: Mutex::default() }
    }

    /// True if `principal` has reached its limit.
    pub fn is_spent(&self, principal: PrincipalId) -> bool {
        !self.has_room(&self.charges(), principal)
    }

    fn has_room(&self, charges: &Charges, principal: PrincipalId) -> bool {
        let Some(own) = charges.get(&principal) else { return true };

        // One large reply can take a principal far past its limit. That excess does not count
        // against the others.
        let others = charges.iter().filter(|(id, _)| **id != principal);
        let taken = others.map(|(_, bytes)| (self.bytes_max / 4 * 3).min(*bytes)).sum();
        let left = self.bytes_max.saturating_sub(taken);

        let limit = if principal == PrincipalId::ANONYMOUS { left } else { left / 4 * 3 };
        *own < limit
    }

    fn charges(&self) -> MutexGuard<'_, Charges> {
        self.charges.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<B: Deref<Target = Budget>> Share<B> {
    pub fn new(budget: B, principal: PrincipalId) -> Share<B> {
        Share { budget, principal, bytes: 0 }
    }

    /// Sets the share's size, even beyond the limit. Returns false if it grew while its principal
    /// was at its limit.
    pub fn resize(&mut self, bytes: usize) -> bool {
        let new = bytes.saturating_sub(self.budget.free_bytes);
        let old = std::mem::replace(&mut self.bytes, new);
        if new == old {
            return true;
        }

        let mut charges = self.budget.charges();
        let fits = new < old || self.budget.has_room(&charges, self.principal);

        let own = charges.remove(&self.principal).unwrap_or(0) - old + new;
        if own > 0 {
            charges.insert(self.principal, own);
        }
        fits
    }

    /// Reassigns the share to another principal, which the next `resize` charges.
    pub fn assign(&mut self, principal: PrincipalId) {
        if principal != self.principal {
            self.resize(0);
            self.principal = principal;
        }
    }

    /// True if the share is larger than the budget's free bytes.
    pub fn is_charged(&self) -> bool {
        self.bytes > 0
    }

    /// True if the share's principal has reached its limit.
    pub fn is_spent(&self) -> bool {
        self.budget.is_spent(self.principal)
    }
}

impl<B: Deref<Target = Budget>> Drop for Share<B> {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FREE_BYTES: usize = 1000;

    /// Grows a share until it is refused, and returns its last accepted size in MiB.
    fn fill(share: &mut Share<&Budget>) -> usize {
        let most = (1..).take_while(|mib| share.resize(FREE_BYTES + (mib << 20))).count();
        assert!(share.resize(FREE_BYTES + (most << 20)), "it may always shrink");
        most
    }

    #[test]
    fn a_spent_budget_refuses_only_growth_beyond_the_free_bytes() {
        let budget = Budget::new(512 << 20, FREE_BYTES);
        let [mut large, mut small] = [PrincipalId::ANONYMOUS; 2].map(|it| Share::new(&budget, it));
        assert_eq!(fill(&mut large), 512);
        assert!(small.resize(FREE_BYTES));
        assert!(!small.resize(FREE_BYTES + 1));
        drop(large);
        assert!(small.resize(FREE_BYTES + 2));
    }

    #[test]
    fn a_principal_at_its_limit_leaves_some_to_each_other() {
        let budget = Budget::new(512 << 20, FREE_BYTES);
        let mut shares = [2, 2, 3, 4].map(|id| Share::new(&budget, PrincipalId(id)));
        assert_eq!(shares.each_mut().map(fill), [384, 0, 96, 24]);
        drop(shares);
        assert!(budget.charges().is_empty());
    }

    #[test]
    fn a_connection_takes_its_bytes_to_its_next_principal() {
        let budget = Budget::new(512 << 20, FREE_BYTES);
        let [mut moved, mut other] = [2, 3].map(|id| Share::new(&budget, PrincipalId(id)));
        assert!(moved.resize(FREE_BYTES + (300 << 20)));
        moved.assign(PrincipalId(3));
        assert!(moved.resize(FREE_BYTES + (300 << 20)));
        assert_eq!(fill(&mut other), 84);
    }

    #[test]
    fn a_principal_that_jumps_past_the_whole_budget_leaves_room_for_another() {
        let budget = Budget::new(16 << 20, FREE_BYTES);
        let [mut large, mut other] = [2, 3].map(|id| Share::new(&budget, PrincipalId(id)));
        assert!(large.resize(64 << 20) && large.is_spent());
        assert_eq!(fill(&mut other), 3);
    }
}
