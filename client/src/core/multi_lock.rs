//! The plan for acquiring several locks in one transaction, all or none.
//!
//! The locks are acquired one at a time in name order, whatever order the caller gave, so two
//! callers that want the same locks cannot deadlock. No grant is handed out before all are held. If
//! one lock cannot be acquired in time, the earlier ones are released.

use super::base::time::Moment;
use alloc::vec::Vec;
use core::time::Duration;

/// The progress of acquiring several locks together. `G` is the type of a grant.
#[derive(Debug)]
pub struct MultiLock<G> {
    /// Indexes into the caller's list of names, in acquisition order.
    order: Vec<usize>,
    /// The grants obtained so far, in acquisition order.
    held: Vec<G>,
    until: Moment,
}

impl<G> MultiLock<G> {
    /// Plans the acquisition of the locks in `names`, with `until` as their common deadline.
    pub fn new<N: AsRef<[u8]>>(names: &[N], until: Moment) -> MultiLock<G> {
        let mut order: Vec<usize> = (0..names.len()).collect();
        // All callers must lock in the same order to avoid deadlock.
        order.sort_by_key(|at| names[*at].as_ref());
        MultiLock { order, held: Vec::new(), until }
    }

    /// Returns the next lock's index in the caller's list and the time left to wait for it, or
    /// `None` if all locks are held.
    pub fn next(&self, now: Moment) -> Option<(usize, Duration)> {
        let at = *self.order.get(self.held.len())?;
        Some((at, self.until.since(now)))
    }

    /// Records the grant of the lock that `next` returned.
    pub fn on_granted(&mut self, grant: G) {
        assert!(self.held.len() < self.order.len(), "each lock is acquired once");
        self.held.push(grant);
    }

    /// Returns the grants obtained so far, in acquisition order.
    pub fn held(&self) -> &[G] {
        &self.held
    }

    /// Abandons the acquisition after a failure or a cancellation. Returns the grants to release.
    pub fn give_back(self) -> Vec<G> {
        self.held
    }

    /// Returns the grants in the order of the caller's list. All locks must be held.
    pub fn finish(self) -> Vec<G> {
        assert_eq!(self.held.len(), self.order.len(), "nothing is given before all is held");
        let mut grants: Vec<(usize, G)> = self.order.into_iter().zip(self.held).collect();
        grants.sort_by_key(|(at, _)| *at);
        grants.into_iter().map(|(_, grant)| grant).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_are_acquired_in_the_order_of_their_names_and_given_in_the_callers() {
        let mut together = MultiLock::new(&["c", "a", "b"], Moment(5_000_000));
        let mut asked = Vec::new();
        while let Some((at, wait)) = together.next(Moment(2_000_000)) {
            assert_eq!(wait, Duration::from_millis(3), "the deadline is shared");
            asked.push(at);
            together.on_granted(at);
        }
        assert_eq!(asked, [1, 2, 0]);
        assert_eq!(together.finish(), [0, 1, 2]);
    }

    #[test]
    fn earlier_grants_are_released_if_one_lock_is_unavailable() {
        let mut together = MultiLock::new(&["b", "a"], Moment(1));
        together.on_granted("a");
        assert_eq!(together.next(Moment(9)), Some((0, Duration::ZERO)), "the time is over: a try");
        assert_eq!(together.give_back(), ["a"]);
    }
}
