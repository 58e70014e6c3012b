//! The rule by which tenants share a limited table: each may take three quarters of what the others leave, and 1/64 of the table is
//! reserved for administrators. Administrators and clients without a credential are bound only by the table's capacity.

/// The reserve is a table's capacity divided by this.
const RESERVE_PART: u64 = 64;

/// The use of a table by all principals together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fill {
    /// The rows or bytes in use. They can exceed a capacity that was lowered.
    pub used: u64,
    /// The limit.
    pub capacity: u64,
}

impl Fill {
    /// A table without a limit.
    pub const UNLIMITED: Fill = Fill { used: 0, capacity: u64::MAX };

    /// The use of a table in memory.
    pub fn of(used: usize, capacity: usize) -> Fill {
        Fill { used: used as u64, capacity: capacity as u64 }
    }

    /// The amount that a tenant which has `own` may add.
    pub fn room(self, own: u64) -> u64 {
        let (own, free) = (own.min(self.used), self.capacity.saturating_sub(self.used));
        let left_by_others = free + own;
        let share = left_by_others - left_by_others.div_ceil(4);
        share.saturating_sub(own).min(free.saturating_sub(self.capacity / RESERVE_PART))
    }

    /// Whether a tenant may add `amount`. `own` counts what it has, and is called only if the answer depends on that.
    pub fn admits(self, amount: u64, own: impl FnOnce() -> u64) -> bool {
        amount <= self.room(self.used) || (amount <= self.room(0) && amount <= self.room(own()))
    }

    /// Whether a tenant may add a connection beyond its share, to renew or release what it has. It may then use 7/8 of the table, as long
    /// as the other tenants keep as much as is reserved.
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
