//! Divides one resource among the shards.
//!
//! A shard's *share* is what an even division gives it. Each shard keeps what it cannot evict, and
//! the rest is handed out in this order:
//!
//! 1. 1/16 of each share, so that an idle shard can take its first writes.
//! 2. Room for data that cannot be evicted: first up to each share, then beyond.
//! 3. Room for all data, in the same two steps.
//! 4. What is left of each share.
//!
//! So nothing is lent until some shard wants more than its share.

use super::{Demand, scale};
use alloc::vec::Vec;

/// An idle shard keeps `1 / KEPT_PART` of its share.
const KEPT_PART: u64 = 16;
/// A limit is left alone if it is within `1 / TOLERANCE_PART` of its target, so that a steady load
/// causes no entries. That does not apply while some shard waits for a loan, which may consist of
/// many such small amounts.
const TOLERANCE_PART: u64 = 64;

/// A bound on the sum of some shards' limits: a node's budget, or the cluster's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bound {
    /// The highest sum, in bytes.
    pub bytes: u64,
    /// The shards that count.
    pub shards: Vec<usize>,
}

impl Bound {
    fn sum(&self, of_shard: impl Fn(usize) -> u64) -> u64 {
        self.shards.iter().map(|shard| of_shard(*shard)).fold(0, u64::saturating_add)
    }
}

/// Returns the limits that the shards should get next. `held` has the highest limit that each shard
/// may have now. An increase takes only what no shard holds. `weights` has the relative sizes of
/// the shards' ranges.
pub(super) fn next_limits(
    bounds: &[Bound],
    demands: &[Demand],
    weights: &[u64],
    held: &[u64],
) -> Vec<u64> {
    let mut shares = alloc::vec![u64::MAX; demands.len()];
    let mut is_over = alloc::vec![false; demands.len()];
    for bound in bounds {
        let (weight, sum) = (bound.sum(|shard| weights[shard]), bound.sum(|shard| held[shard]));
        for &shard in &bound.shards {
            shares[shard] = shares[shard].min(scale(bound.bytes, weights[shard], weight));
            is_over[shard] |= sum > bound.bytes;
        }
    }
    let (targets, mut affordable) = (targets(bounds, demands, &shares), held.to_vec());
    raise(bounds, &mut affordable, |shard| targets[shard]);
    let is_awaited = (0..demands.len()).any(|shard| {
        targets[shard].saturating_sub(affordable[shard]) > demands[shard].limit / TOLERANCE_PART
    });

    Vec::from_iter((0..demands.len()).map(|shard| {
        let (limit, next) = (demands[shard].limit, targets[shard].min(affordable[shard]));
        let is_far = next.abs_diff(limit) > limit / TOLERANCE_PART;
        let lends = is_awaited && next < limit;
        if is_far || lends || next == shares[shard] || is_over[shard] { next } else { limit }
    }))
}

fn targets(bounds: &[Bound], demands: &[Demand], shares: &[u64]) -> Vec<u64> {
    let mut limits = Vec::from_iter(demands.iter().map(|it| it.floor.min(it.limit)));
    raise(bounds, &mut limits, |shard| shares[shard] / KEPT_PART);
    for goal in [|it: &Demand| it.need, |it: &Demand| it.want] {
        // Round up, so that small changes of demand leave the result alone.
        let rounded = |shard: usize| {
            let step = (shares[shard] / KEPT_PART).max(1);
            goal(&demands[shard]).div_ceil(step).saturating_mul(step)
        };
        raise(bounds, &mut limits, |shard| rounded(shard).min(shares[shard]));
        raise(bounds, &mut limits, rounded);
    }
    raise(bounds, &mut limits, |shard| shares[shard]);
    limits
}

/// Raises each limit towards its goal. Where a bound has too little room, each of its shards gets
/// the same fraction of what it lacks.
fn raise(bounds: &[Bound], limits: &mut [u64], goal: impl Fn(usize) -> u64) {
    // The second pass hands out what a shard could not take because of another bound.
    for _ in 0..2 {
        let mut lacking =
            Vec::from_iter((0..limits.len()).map(|it| goal(it).saturating_sub(limits[it])));
        let is_full = |it: &&Bound| it.sum(|shard| limits[shard].saturating_add(1)) > it.bytes;
        bounds
            .iter()
            .filter(is_full)
            .flat_map(|it| &it.shards)
            .for_each(|shard| lacking[*shard] = 0);
        add(bounds, limits, &lacking);
    }
}

fn add(bounds: &[Bound], limits: &mut [u64], lacking: &[u64]) {
    let mut added = lacking.to_vec();
    for bound in bounds {
        let free = bound.bytes.saturating_sub(bound.sum(|shard| limits[shard]));
        let asked = bound.sum(|shard| lacking[shard]);
        for &shard in bound.shards.iter().filter(|_| asked > free) {
            added[shard] = added[shard].min(scale(lacking[shard], free, asked));
        }
    }
    limits.iter_mut().zip(added).for_each(|(limit, more)| *limit += more);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn divide(bounds: &[(u64, &[usize])], demands: [Demand; 3]) -> Vec<u64> {
        let bounds = bounds.iter().map(|&(bytes, it)| Bound { bytes, shards: it.to_vec() });
        targets(&Vec::from_iter(bounds), &demands, &[1_600; 3])
    }

    const ALL: (u64, &[usize]) = (4_800, &[0, 1, 2]);
    const IDLE: Demand = Demand { limit: 1_600, floor: 0, need: 0, want: 0 };
    const EVICTING: Demand = Demand { want: 9_000, ..IDLE };

    #[test]
    fn evictable_keys_borrow_only_what_is_unused() {
        assert_eq!(divide(&[ALL], [IDLE; 3]), [1_600; 3]);
        assert_eq!(divide(&[ALL], [EVICTING; 3]), [1_600; 3]);
        assert_eq!(divide(&[ALL], [EVICTING, IDLE, IDLE]), [4_600, 100, 100]);
        let half = Demand { want: 800, ..IDLE };
        assert_eq!(divide(&[ALL], [EVICTING, half, IDLE]), [3_900, 800, 100]);
    }

    #[test]
    fn unevictable_data_displaces_only_evictable_keys() {
        let [small, large] = [400, 4_000].map(|used| Demand::of_unevictable(4_000, used));
        assert_eq!(divide(&[ALL], [large, small, EVICTING]), [4_100, 600, 100]);
    }

    #[test]
    fn many_lenders_each_give_less_than_the_tolerance() {
        let bounds = [Bound { bytes: 96 * 1_600, shards: Vec::from_iter(0..96) }];
        let mut demands = alloc::vec![IDLE; 96];
        demands[0] = Demand::of_unevictable(1_600, 1_500);

        for _lend_then_borrow in 0..2 {
            let held = Vec::from_iter(demands.iter().map(|it| it.limit));
            let limits = next_limits(&bounds, &demands, &[1; 96], &held);
            demands.iter_mut().zip(limits).for_each(|(demand, limit)| demand.limit = limit);
        }

        assert_eq!(demands[0].limit, 3_000);
    }

    #[test]
    fn a_loan_fits_every_node_of_the_borrower() {
        let limits = divide(&[ALL, (3_200, &[0, 1])], [EVICTING, IDLE, IDLE]);
        assert_eq!(limits, [3_100, 100, 1_600]);
    }
}
