//! Divides one resource, or one namespace's total, among the shards.
//!
//! A shard's *share* is what an even division gives it. Each shard keeps what it cannot evict, and
//! the rest is handed out in this order:
//!
//! 1. Room for the writes that wait.
//! 2. A little for every shard, and up to 1/16 of its share for the keys that it has.
//! 3. The headroom without which data that cannot be evicted would soon be refused, first in the
//!    shards in which writes wait.
//! 4. 1/16 of each share, so that an idle shard can take its first writes.
//! 5. Room for that data to grow.
//! 6. Room for the keys that the shards have. One that has outgrown its limit may double it at
//!    once, within its share. A bound that has nothing left after this step is *spent*.
//! 7. Room for all data to grow.
//! 8. What is left of each share.
//!
//! Steps 3 and 5 to 7 first raise each shard up to its share, and then beyond. So nothing is lent
//! until some shard wants more than its share, and one name can hold the same in any number of
//! shards.

use super::{Demand, scale};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// An idle shard keeps `1 / KEPT_PART` of its share until another would soon refuse writes.
const KEPT_PART: u64 = 16;
/// It then still keeps `1 / LEAST_PART`, for the writes that do not wait for a loan, such as the
/// ticks of schedules.
const LEAST_PART: u64 = 256;
/// A limit is left alone if it is within `1 / TOLERANCE_PART` of its target, so that a steady load
/// causes no entries. That does not apply while some shard waits for a loan, which may consist of
/// many such small amounts.
const TOLERANCE_PART: u64 = 64;

/// A bound on the sum of some shards' limits: a node's budget, the cluster's, or a namespace's
/// total.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bound {
    /// The highest sum.
    pub bytes: u64,
    /// The shards that count.
    pub shards: Vec<usize>,
}

/// One shard's part in a division.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Part {
    /// The limit that the shard should have in the end.
    pub target: u64,
    /// The limit that it should get next.
    pub next: u64,
    /// True if it must wait for other shards to give up room.
    pub awaits_lenders: bool,
    /// True if its limit is not about to rise, and could rise only by evicting other keys.
    pub is_spent: bool,
}

impl Bound {
    pub(super) fn sum(&self, of_shard: impl Fn(usize) -> u64) -> u64 {
        self.shards.iter().map(|shard| of_shard(*shard)).fold(0, u64::saturating_add)
    }
}

/// Returns each shard's part. `held` has the highest limit that each shard may have now. An
/// increase takes only what no shard holds. `weights` has the relative sizes of the shards' ranges,
/// and `waiting` lists the shards in which writes wait for room. `keys` has the lowest limit at
/// which each shard evicts nothing.
pub(super) fn divide(
    bounds: &[Bound],
    demands: &[Demand],
    keys: &[u64],
    weights: &[u64],
    held: &[u64],
    waiting: &BTreeSet<usize>,
) -> Vec<Part> {
    let mut shares = alloc::vec![u64::MAX; demands.len()];
    let mut is_over = alloc::vec![false; demands.len()];
    for bound in bounds {
        let weight = bound.sum(|shard| weights[shard]);
        let sum = bound.sum(|shard| held[shard]);
        for &shard in &bound.shards {
            shares[shard] = shares[shard].min(scale(bound.bytes, weights[shard], weight));
            is_over[shard] |= sum > bound.bytes;
        }
    }

    let (targets, is_spent) = targets(bounds, demands, keys, &shares, waiting);
    let mut affordable = held.to_vec();
    raise_in_turn(bounds, &mut affordable, |shard| demands[shard].floor.min(targets[shard]));
    raise(bounds, &mut affordable, |shard| targets[shard]);

    // A write that waits needs its room exactly.
    let tolerance = |shard: usize| {
        let demand = demands[shard];
        let needed = if waiting.contains(&shard) { demand.edge() } else { demand.floor };
        if needed > demand.limit { 0 } else { demand.limit / TOLERANCE_PART }
    };
    let awaits_lenders = |shard: usize| {
        // Rounding can leave a unit for each shard unassigned.
        let unassigned = if affordable[shard] < demands[shard].floor { 0 } else { held.len() };
        targets[shard].saturating_sub(affordable[shard]) > tolerance(shard).max(unassigned as u64)
    };
    let is_awaited = (0..demands.len()).any(awaits_lenders);

    Vec::from_iter((0..demands.len()).map(|shard| {
        let limit = demands[shard].limit;
        let next = targets[shard].min(affordable[shard]);
        let is_far = next.abs_diff(limit) > tolerance(shard);
        let lends = is_awaited && next < limit;
        let changes = is_far || lends || next == shares[shard] || is_over[shard];

        let next = if changes { next } else { limit };
        let awaits_lenders = awaits_lenders(shard);
        let is_spent = is_spent[shard] && !awaits_lenders && next <= limit;
        Part { target: targets[shard], next, awaits_lenders, is_spent }
    }))
}

/// Returns each shard's target, and whether one of its bounds is spent.
fn targets(
    bounds: &[Bound],
    demands: &[Demand],
    keys: &[u64],
    shares: &[u64],
    waiting: &BTreeSet<usize>,
) -> (Vec<u64>, Vec<bool>) {
    let kept = |shard: usize| shares[shard] / KEPT_PART;
    let raise_to = |limits: &mut [u64], goal: &dyn Fn(usize) -> u64| {
        raise(bounds, limits, |shard| goal(shard).min(shares[shard]));
        raise(bounds, limits, goal);
    };
    // Round up, so that small changes of demand leave the result alone.
    let rounded = |shard: usize, bytes: u64| {
        let step = kept(shard).max(1);
        bytes.div_ceil(step).saturating_mul(step)
    };

    let mut limits = Vec::from_iter(demands.iter().map(|it| it.floor.min(it.limit)));
    raise_in_turn(bounds, &mut limits, |shard| demands[shard].floor);
    raise(bounds, &mut limits, |shard| {
        demands[shard].want.clamp(shares[shard] / LEAST_PART, kept(shard))
    });

    let headrooms = [Demand::edge, |it: &Demand| it.floor.midpoint(it.need)];
    for headroom in headrooms {
        raise_to(&mut limits, &|it| if waiting.contains(&it) { headroom(&demands[it]) } else { 0 });
    }
    for headroom in headrooms {
        raise_to(&mut limits, &|shard| headroom(&demands[shard]));
    }
    raise(bounds, &mut limits, kept);

    raise_to(&mut limits, &|shard| rounded(shard, demands[shard].need));

    raise(bounds, &mut limits, |shard| keys[shard].min(shares[shard]));
    raise(bounds, &mut limits, |shard| {
        let Demand { limit, want, .. } = demands[shard];
        if keys[shard] > limit { rounded(shard, want).min(shares[shard]) } else { 0 }
    });
    raise(bounds, &mut limits, |shard| keys[shard]);
    let is_spent = in_spent_bounds(bounds, &limits);

    raise_to(&mut limits, &|shard| rounded(shard, demands[shard].want));
    raise(bounds, &mut limits, |shard| shares[shard]);
    (limits, is_spent)
}

/// Returns for each shard whether the `limits` leave next to nothing of one of its bounds.
fn in_spent_bounds(bounds: &[Bound], limits: &[u64]) -> Vec<bool> {
    let mut is_spent = alloc::vec![false; limits.len()];
    for bound in bounds {
        let free = bound.bytes.saturating_sub(bound.sum(|shard| limits[shard]));
        for &shard in &bound.shards {
            is_spent[shard] |= free <= bound.bytes / TOLERANCE_PART;
        }
    }
    is_spent
}

/// Raises one limit after another as far towards its goal as its bounds allow. Unlike [`raise`],
/// this hands out the last unit.
fn raise_in_turn(bounds: &[Bound], limits: &mut [u64], goal: impl Fn(usize) -> u64) {
    if (0..limits.len()).all(|shard| goal(shard) <= limits[shard]) {
        return;
    }

    let mut free = Vec::new();
    let mut bounds_of = alloc::vec![Vec::new(); limits.len()];
    for (at, bound) in bounds.iter().enumerate() {
        free.push(bound.bytes.saturating_sub(bound.sum(|shard| limits[shard])));
        bound.shards.iter().for_each(|shard| bounds_of[*shard].push(at));
    }

    for (shard, own_bounds) in bounds_of.iter().enumerate() {
        let lacking = goal(shard).saturating_sub(limits[shard]);
        let added = own_bounds.iter().map(|at| free[*at]).fold(lacking, u64::min);
        limits[shard] += added;
        own_bounds.iter().for_each(|at| free[*at] -= added);
    }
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

    fn targets_of(bounds: &[(u64, &[usize])], demands: [Demand; 3]) -> Vec<u64> {
        let bounds = bounds.iter().map(|&(bytes, it)| Bound { bytes, shards: it.to_vec() });
        let keys = demands.map(|it| it.keys());
        targets(&Vec::from_iter(bounds), &demands, &keys, &[1_600; 3], &BTreeSet::new()).0
    }

    const ALL: (u64, &[usize]) = (4_800, &[0, 1, 2]);
    const IDLE: Demand = Demand { limit: 1_600, floor: 0, need: 0, want: 0 };
    const EVICTING: Demand = Demand { want: 9_000, ..IDLE };

    #[test]
    fn evictable_keys_borrow_only_what_is_unused() {
        assert_eq!(targets_of(&[ALL], [IDLE; 3]), [1_600; 3]);
        assert_eq!(targets_of(&[ALL], [EVICTING; 3]), [1_600; 3]);
        assert_eq!(targets_of(&[ALL], [EVICTING, IDLE, IDLE]), [4_600, 100, 100]);
        let small = Demand { want: 750, ..IDLE };
        assert_eq!(targets_of(&[ALL], [EVICTING, small, IDLE]), [4_300, 400, 100]);
    }

    #[test]
    fn a_shard_whose_keys_outgrow_its_limit_recalls_twice_their_room() {
        let growing = Demand { limit: 400, want: 800, ..IDLE };
        assert_eq!(targets_of(&[ALL], [EVICTING, growing, IDLE]), [3_900, 800, 100]);
    }

    #[test]
    fn a_bound_is_spent_only_once_keys_fill_it() {
        let bounds = [Bound { bytes: 4_800, shards: Vec::from_iter(0..3) }];
        let spent = [1_000, 1_520].map(|bytes| {
            let demands = [Demand { want: 2 * bytes, ..IDLE }; 3];
            let keys = demands.map(|it| it.keys());
            divide(&bounds, &demands, &keys, &[1; 3], &[1_600; 3], &BTreeSet::new())[0].is_spent
        });
        assert_eq!(spent, [false, true]);
    }

    #[test]
    fn unevictable_data_displaces_only_evictable_keys() {
        let [small, large] = [400, 4_000].map(|used| Demand::of_unevictable(4_000, used));
        assert_eq!(targets_of(&[ALL], [large, small, EVICTING]), [4_234, 466, 100]);
    }

    #[test]
    fn one_name_can_hold_the_same_in_any_number_of_shards() {
        const BYTES: u64 = 1 << 34;
        for shards in [1, 2, 96, 4_096] {
            let bounds = [Bound { bytes: BYTES, shards: Vec::from_iter(0..shards) }];
            let mut demands = alloc::vec![Demand::default(); shards];
            demands[0] = Demand::of_unevictable(BYTES, BYTES / 8 * 7);

            let shares = alloc::vec![BYTES / shards as u64; shards];
            let keys = alloc::vec![0; shards];
            let (limits, _) = targets(&bounds, &demands, &keys, &shares, &BTreeSet::new());
            assert!(limits[0] >= BYTES - BYTES / LEAST_PART, "{shards} shards: {}", limits[0]);
        }
    }

    #[test]
    fn a_waiting_write_gets_the_last_unit() {
        let bounds = [Bound { bytes: 100, shards: Vec::from_iter(0..3) }];
        let mut demands =
            [(99, 98), (1, 1), (0, 1)].map(|(it, used)| Demand::of_unevictable(it, used));

        for _lend_then_borrow in 0..2 {
            let parts = divide(
                &bounds,
                &demands,
                &[0; 3],
                &[1; 3],
                &demands.map(|it| it.limit),
                &BTreeSet::new(),
            );
            demands.iter_mut().zip(parts).for_each(|(demand, part)| demand.limit = part.next);
        }

        assert_eq!(demands.map(|it| it.limit), [98, 1, 1]);
    }

    #[test]
    fn a_full_shard_gives_its_headroom_to_one_whose_writes_wait() {
        let bounds = [Bound { bytes: 4_800, shards: Vec::from_iter(0..2) }];
        let demands = [3_600, 900].map(|used| Demand::of_unevictable(used, used));

        let parts =
            divide(&bounds, &demands, &[0; 2], &[1; 2], &[3_600, 900], &BTreeSet::from([1]));

        assert!(parts[1].next >= demands[1].edge(), "{parts:?}");
    }

    #[test]
    fn many_lenders_each_give_less_than_the_tolerance() {
        let bounds = [Bound { bytes: 96 * 1_600, shards: Vec::from_iter(0..96) }];
        let mut demands = alloc::vec![IDLE; 96];
        demands[0] = Demand::of_unevictable(1_600, 1_500);

        for _lend_then_borrow in 0..2 {
            let held = Vec::from_iter(demands.iter().map(|it| it.limit));
            let parts = divide(&bounds, &demands, &[0; 96], &[1; 96], &held, &BTreeSet::new());
            demands.iter_mut().zip(parts).for_each(|(demand, part)| demand.limit = part.next);
        }

        assert_eq!(demands[0].limit, 3_000);
    }

    #[test]
    fn a_loan_fits_every_node_of_the_borrower() {
        let limits = targets_of(&[ALL, (3_200, &[0, 1])], [EVICTING, IDLE, IDLE]);
        assert_eq!(limits, [3_100, 100, 1_600]);
    }
}
