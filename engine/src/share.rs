//! The rule that stops one tenant from filling a shared table, such as the table of sessions or of
//! connections. A tenant is an authenticated client identity (principal) that is not an
//! administrator.
//!
//! A tenant may use three quarters of the capacity that other principals are not using. The last
//! 1/64 of the table is reserved for administrators. Administrators and clients without a
//! credential are limited only by the table's capacity.

/// `1 / RESERVE_PART` of a table's capacity is reserved for administrators.
const RESERVE_PART: u64 = 64;

/// The capacity of a state machine table, and its total usage by all principals.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fill {
    /// The number of rows or bytes in use. It can exceed `capacity` after the capacity is lowered.
    pub used: u64,
    /// The table's capacity, in the same unit as `used`.
    pub capacity: u64,
}

impl Fill {
    /// The fill level of a table that has no capacity limit.
    pub const UNLIMITED: Fill = Fill { used: 0, capacity: u64::MAX };

    /// Creates a `Fill` from `usize` counts.
    pub fn of(used: usize, capacity: usize) -> Fill {
        Fill { used: used as u64, capacity: capacity as u64 }
    }

    /// The number of rows or bytes that a tenant may add, if it already uses `own`.
    pub fn room(self, own: u64) -> u64 {
        let (own, free) = (own.min(self.used), self.capacity.saturating_sub(self.used));
        let left_by_others = free + own;
        let share = left_by_others - left_by_others.div_ceil(4);
        share.saturating_sub(own).min(free.saturating_sub(self.capacity / RESERVE_PART))
    }

    /// True if a tenant may add `amount`. `own` returns the tenant's current usage, and is called
    /// only if the answer depends on it.
    pub fn admits(self, amount: u64, own: impl FnOnce() -> u64) -> bool {
        amount <= self.room(self.used) || (amount <= self.room(0) && amount <= self.room(own()))
    }

    /// True if a tenant with `own` connections may exceed its share by opening another one, so that
    /// an existing session can still renew or release its locks.
    ///
    /// Two conditions leave room for other tenants. The tenant must be using less than 7/8 of the
    /// table, and more than twice the administrators' reserve must be free.
    pub fn admits_renewal(self, own: u64) -> bool {
        let free = self.capacity.saturating_sub(self.used);
        own.min(self.used) < self.capacity - self.capacity / 8
            && free > self.capacity / RESERVE_PART * 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tenant_takes_three_quarters_of_the_rest_until_only_the_reserve_is_left() {
        let mut fill = Fill::of(0, 6_400);
        let taken = [(); 4].map(|()| {
            let before = fill.used;
            while fill.admits(1, || fill.used - before) {
                fill.used += 1;
            }
            fill.used - before
        });
        assert_eq!((taken, fill.used), ([4_800, 1_200, 300, 0], 6_300));
    }

    #[test]
    fn renewals_go_beyond_the_share_and_still_leave_room() {
        let cases = [(55, 55), (56, 56), (61, 48), (62, 48)];
        assert_eq!(
            cases.map(|(used, own)| Fill::of(used, 64).admits_renewal(own)),
            [true, false, true, false]
        );
    }

    #[test]
    fn a_table_above_its_capacity_has_no_room_and_one_with_room_is_not_counted() {
        assert_eq!([0, 5, 99].map(|own| Fill::of(20, 10).room(own)), [0; 3]);
        assert!(Fill { used: 7, ..Fill::UNLIMITED }.admits(1 << 60, || panic!("it is counted")));
    }
}
