//! The limit on the memory that all connections of the port use together.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The bytes that a [`Share`] may have whatever the others do.
pub const FREE_BYTES: usize = 128 << 10;
/// The bytes that all shares may have beyond [`FREE_BYTES`] each.
const NODE_BYTES_MAX: usize = 512 << 20;

/// The bytes that are in use.
#[derive(Default)]
pub struct Budget(AtomicUsize);

/// The bytes of one connection's buffers, or of the values that one command has read so far.
pub struct Share<'a> {
    budget: &'a Budget,
    charged: usize,
}

impl Budget {
    pub fn share(&self) -> Share<'_> {
        Share { budget: self, charged: 0 }
    }
}

impl Share<'_> {
    /// Sets its size. Returns false if it has grown although the budget is spent.
    pub fn resize(&mut self, bytes: usize) -> bool {
        let bytes = bytes.saturating_sub(FREE_BYTES);
        let before = std::mem::replace(&mut self.charged, bytes);
        if bytes < before {
            self.budget.0.fetch_sub(before - bytes, Relaxed);
        }
        bytes <= before || self.budget.0.fetch_add(bytes - before, Relaxed) <= NODE_BYTES_MAX
    }

    /// Whether it is over [`FREE_BYTES`].
    pub fn is_charged(&self) -> bool {
        self.charged > 0
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[test]
fn a_spent_budget_refuses_only_growth_beyond_the_free_bytes() {
    let budget = Budget::default();
    let (mut large, mut small) = (budget.share(), budget.share());
    assert!(large.resize(2 * NODE_BYTES_MAX));
    assert!(small.resize(FREE_BYTES));
    assert!(!small.resize(FREE_BYTES + 1));
    drop(large);
    assert!(small.resize(FREE_BYTES + 2));
}
