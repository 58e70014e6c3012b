//! Checks mutual exclusion for a lock that has a TTL and no fencing token, as Redis clients use it.
//!
//! A *lease* is the period in which a holder can rely on the lock. It starts when the grant
//! arrives. It ends when the holder sends the release, or at the latest one TTL after the holder
//! sent its last successful acquire or extension. Leases must not overlap. All holders must read
//! the same clock.

use super::Violation;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The safety margin for clock drift. A holder stops relying on its lock this long before the TTL
/// ends.
const MARGIN: Duration = Duration::from_millis(150);

/// The period in which one holder can rely on its lock.
#[derive(Debug)]
pub struct Lease {
    token: String,
    ttl: Duration,
    from: Instant,
    until: Instant,
}

impl Lease {
    /// Starts a lease. `sent` is the time at which the acquire was sent, and `granted` the time at
    /// which its reply arrived.
    pub fn new(token: &str, ttl: Duration, sent: Instant, granted: Instant) -> Lease {
        Lease { token: token.into(), ttl, from: granted, until: sent + ttl - MARGIN }
    }

    /// Records a successful extension that was sent at `sent`. Success proves that the lock still
    /// had this holder's token, so the lease counts as uninterrupted even if the extension was sent
    /// late.
    pub fn extended(&mut self, sent: Instant) {
        self.until = sent + self.ttl - MARGIN;
    }

    /// Ends the lease no later than `sent`, the time at which the holder sent its release request.
    pub fn released(&mut self, sent: Instant) {
        self.until = self.until.min(sent);
    }

    /// Checks a reply which says that the lock no longer has this holder's token.
    ///
    /// # Errors
    /// `lock-lost` if the reply arrived during the lease.
    pub fn lost(&self, answered: Instant) -> Result<(), Violation> {
        let Some(early) = self.until.checked_duration_since(answered) else { return Ok(()) };
        let what = format!("{} lost its lock {early:?} before the end of its lease", self.token);
        Violation::new("lock-lost", what)
    }
}

/// The leases of one lock.
#[derive(Default)]
pub struct LeaseCheck {
    /// The leases that have ended, keyed by start time. They do not overlap.
    ended: BTreeMap<Instant, Lease>,
}

impl LeaseCheck {
    /// Checks a lease that has ended. Leases can be added in any order.
    ///
    /// # Errors
    /// `two-holders` if it overlaps another lease.
    pub fn add(&mut self, lease: Lease) -> Result<(), Violation> {
        if lease.until <= lease.from {
            // Ignore an empty lease: the grant arrived too late for the holder ever to rely on it.
            return Ok(());
        }
        let latest = self.ended.range(..lease.until).next_back().map(|(_, other)| other);
        if let Some(other) = latest.filter(|other| other.until > lease.from) {
            let overlap = lease.until.min(other.until) - lease.from.max(other.from);
            let (first, second) = (&other.token, &lease.token);
            let what = format!("{first} and {second} held one lock together for {overlap:?}");
            return Violation::new("two-holders", what);
        }
        self.ended.insert(lease.from, lease);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::LazyLock;

    fn at(seconds: u64) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        *START + Duration::from_secs(seconds)
    }

    /// Creates a lease with a TTL of 10 s. `sent` and `granted` are in seconds since `START`.
    fn lease(sent: u64, granted: u64) -> Lease {
        Lease::new("token", Duration::from_secs(10), at(sent), at(granted))
    }

    fn judge<const N: usize>(leases: [Lease; N]) -> Result<(), &'static str> {
        let mut check = LeaseCheck::default();
        leases.into_iter().try_for_each(|lease| check.add(lease)).map_err(|it| it.rule)
    }

    #[test]
    fn a_second_grant_within_the_ttl_is_caught_in_either_order() {
        assert_eq!(judge([lease(0, 1), lease(8, 9)]), Err("two-holders"));
        assert_eq!(judge([lease(8, 9), lease(30, 31), lease(0, 1)]), Err("two-holders"));
    }

    #[test]
    fn the_ttl_counts_from_the_send_of_the_acquire() {
        assert_eq!(judge([lease(0, 5), lease(9, 10)]), Ok(()));
        assert_eq!(judge([lease(11, 12), lease(0, 15)]), Ok(()));
    }

    #[test]
    fn a_release_ends_a_lease_but_never_prolongs_it() {
        let released = |sent| {
            let mut lease = lease(0, 1);
            lease.released(at(sent));
            lease
        };
        assert_eq!(judge([released(3), lease(2, 4)]), Ok(()));
        assert_eq!(judge([released(5), lease(2, 4)]), Err("two-holders"));
        assert_eq!(judge([released(20), lease(11, 12)]), Ok(()));
    }

    #[test]
    fn an_extension_that_succeeds_after_another_grant_is_caught() {
        let (mut first, mut second) = (lease(0, 1), lease(11, 12));
        second.released(at(13));
        first.extended(at(14));
        assert_eq!(judge([second, first]), Err("two-holders"));
    }

    #[test]
    fn a_lock_may_be_lost_only_after_its_ttl() {
        assert_eq!(lease(0, 1).lost(at(9)).map_err(|it| it.rule), Err("lock-lost"));
        assert_eq!(lease(0, 1).lost(at(10)), Ok(()));
    }
}
