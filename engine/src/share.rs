//! The rule that stops one tenant from filling a shared table, such as the table of sessions or of
//! connections. A tenant is an authenticated client identity (principal) that is not an
//! administrator.
//!
//! A tenant may use three quarters of the capacity that other principals are not using. The last
//! 1/64 of the table is reserved for administrators. Administrators and clients without a
//! credential are limited only by the table's capacity.

use alloc::string::String;
use alloc::vec::Vec;
use wire::auth::{Policy, PrincipalId, Rights, Verb};
use wire::usage::{RESERVE_PART, share_room};

/// All tenants of the access policy, also those that have not connected to this engine.
#[derive(Default)]
pub struct Roster(Vec<(PrincipalId, String, Rights)>);

/// A tenant, as a report of the usage shows it to one caller.
#[derive(Clone, Copy)]
pub struct ShownTenant<'a> {
    /// The tenant's id.
    pub principal: PrincipalId,
    /// The tenant's name. It is empty if the caller may not see it.
    pub name: &'a str,
    /// The tenant's permissions, which determine the names that count for it.
    pub rights: &'a Rights,
    /// True if the tenant is the caller, and may see no other.
    pub sees_only_itself: bool,
}

impl Roster {
    /// Lists the principals of `policy` that are not administrators.
    pub fn of(policy: &Policy) -> Roster {
        let all = policy.principals.iter().map(|it| (it.id, it.name.clone(), policy.rights(it.id)));
        Roster(all.filter(|(.., rights)| !rights.allows_all(Verb::ClusterAdmin)).collect())
    }

    /// The tenants whose use a caller may see: itself, and with `cluster:read` all others. Only a
    /// caller that may read the policy gets the names of the others.
    pub fn shown_to(&self, caller: PrincipalId, caller_rights: &Rights) -> Vec<ShownTenant<'_>> {
        let sees_all = caller_rights.allows_all(Verb::ClusterRead);
        let sees_names =
            caller != PrincipalId::ANONYMOUS && caller_rights.allows_all(Verb::ClusterAdmin);

        let visible = self.0.iter().filter(|(principal, ..)| sees_all || *principal == caller);
        let shown = visible.map(|(principal, name, rights)| {
            let name = if sees_names || *principal == caller { name.as_str() } else { "" };
            ShownTenant { principal: *principal, name, rights, sees_only_itself: !sees_all }
        });
        shown.collect()
    }
}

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
        share_room(self.used, self.capacity, own)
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
    fn only_an_administrator_sees_the_names_of_other_tenants() {
        let mut policy = Policy::default();
        for (name, permission) in
            [("shop", "queue:push"), ("monitor", "cluster:read"), ("ops", "cluster:admin")]
        {
            policy.set_role(name, alloc::vec![permission.parse().unwrap()]);
            policy.add_principal(name).unwrap().roles.push(name.into());
        }

        let roster = Roster::of(&policy);
        let names =
            |id| Vec::from_iter(roster.shown_to(id, &policy.rights(id)).iter().map(|it| it.name));
        let names_for = |name| names(policy.named(name).unwrap().id);

        assert_eq!(names_for("shop"), ["shop"]);
        assert_eq!(names_for("monitor"), ["", "monitor"]);
        assert_eq!(names_for("ops"), ["shop", "monitor"]);
        assert_eq!(names(PrincipalId::ANONYMOUS), ["", ""]);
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
