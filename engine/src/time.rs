//! Two kinds of time, which never mix.
//!
//! [`Time`] is a node's monotonic clock (`BOOTTIME` in production, virtual in the simulator), and
//! is meaningless on other nodes. [`Elapsed`] is a group's replicated clock. It is stored in log
//! entries, never decreases, and is the state machine's only source of time. Neither is a wall
//! clock.

use core::ops::Add;
pub use core::time::Duration;

/// A point in time on this node's monotonic clock, in nanoseconds.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Time(pub u64);

/// A point in time on a Raft group's replicated clock, in nanoseconds since the group's bootstrap.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Elapsed(pub u64);

macro_rules! moment {
    ($($ty:ident)*) => {$(
        impl $ty {
            /// The earliest possible time.
            pub const ZERO: $ty = $ty(0);
            /// A time later than any other, used to mean "never".
            pub const MAX: $ty = $ty(u64::MAX);

            /// The duration from `earlier` to this time, or zero if this time is not later.
            pub fn since(self, earlier: $ty) -> Duration {
                Duration::from_nanos(self.0.saturating_sub(earlier.0))
            }

            /// Subtracts `span`, stopping at zero. `MAX`, which means "never", is unchanged.
            #[inline]
            #[must_use]
            pub fn saturating_sub(self, span: Duration) -> $ty {
                let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
                if self == $ty::MAX { self } else { $ty(self.0.saturating_sub(nanos)) }
            }
        }
        impl Add<Duration> for $ty {
            type Output = $ty;
            fn add(self, d: Duration) -> $ty {
                $ty(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
            }
        }
    )*};
}
moment!(Time Elapsed);

/// Converts a wire value in milliseconds to a duration.
pub const fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms as u64)
}
