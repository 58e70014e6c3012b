//! The time type that the I/O driver passes to the core, and conversions of durations.

use core::ops::{Add, Sub};
use core::time::Duration;

/// An instant on the driver's clock, in nanoseconds. It is not comparable with any other clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Moment(pub u64);

impl Moment {
    /// The latest possible instant, used to mean "never".
    pub const MAX: Moment = Moment(u64::MAX);

    /// Returns the time elapsed from `earlier` to `self`, or zero if `self` is not later.
    pub fn since(self, earlier: Moment) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Like `since`, but in the protocol's milliseconds: rounded up, and at least 1.
    pub(crate) fn millis_since(self, earlier: Moment) -> u32 {
        let nanos = self.0.saturating_sub(earlier.0);
        u32::try_from(nanos.saturating_add(999_999) / 1_000_000).unwrap_or(u32::MAX).max(1)
    }
}

impl Add<Duration> for Moment {
    type Output = Moment;
    #[inline]
    fn add(self, d: Duration) -> Moment {
        let seconds = d.as_secs().saturating_mul(1_000_000_000);
        let nanos = seconds.saturating_add(u64::from(d.subsec_nanos()));
        Moment(self.0.saturating_add(nanos))
    }
}

impl Sub<Duration> for Moment {
    type Output = Moment;
    fn sub(self, d: Duration) -> Moment {
        Moment(self.0.saturating_sub(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// Converts a duration to the protocol's milliseconds. It rounds up, so that a short duration does
/// not become 0, which means "none".
pub(crate) fn millis(d: Duration) -> u32 {
    u32::try_from(d.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

/// Returns how long the client may rely on a lease that a server grants for `time`. The result is 5
/// % shorter, because the server's clock may run that much faster.
pub(crate) fn minus_drift(time: Duration) -> Duration {
    time - time / 20
}
