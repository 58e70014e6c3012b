//! One replica's estimate of its group's clock, which is replicated through the timestamps of log
//! entries.
//!
//! The clock measures elapsed time, not wall-clock time. A replica extrapolates from the newest
//! entry's time with its own monotonic clock. So a new leader's clock neither jumps back nor loses
//! time, even if nothing was written for an hour.
//!
//! Every entry carries its leader's current clock reading, including the first entry of a term.
//! Followers set their clocks from the newest entry, so an entry with a stale time would set all of
//! them back.

use crate::time::{Elapsed, Time};

/// The clock of one group on one replica.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The replicated time to which the clock was last set.
    base: Elapsed,
    /// The local time at which `base` was set.
    at: Time,
}

impl Clock {
    /// Creates a clock that reads `base` at local time `now`.
    pub fn new(base: Elapsed, now: Time) -> Clock {
        Clock { base, at: now }
    }

    /// The replicated time at local time `now`.
    pub fn read(&self, now: Time) -> Elapsed {
        self.base + now.since(self.at)
    }

    /// Sets the clock to the time of a leader's entry, even if that moves it back. So a replica
    /// that has an entry never runs ahead of the leader that proposed it. Otherwise:
    ///
    /// 1. Node 1 leads, then is partitioned. Node 2 restarts with its clock 1 s behind, and becomes
    ///    leader.
    /// 2. Node 2 renews a session, and computes the session's deadline from its own clock.
    /// 3. Node 1 leads again. Its clock is still 1 s ahead of node 2's, so it expires the session
    ///    1 s early.
    pub fn follow(&mut self, now: Time, elapsed: Elapsed) {
        *self = Clock::new(elapsed, now);
    }

    /// The local time at which this clock reaches `elapsed`.
    pub fn moment(&self, elapsed: Elapsed) -> Time {
        self.at + elapsed.since(self.base)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::Duration;

    #[test]
    fn a_clock_runs_on_from_the_last_time_that_it_was_set_to() {
        let mut clock = Clock::new(Elapsed(100), Time(1_000));
        assert_eq!(clock.read(Time(1_050)), Elapsed(150));
        clock.follow(Time(1_050), Elapsed(500));
        assert_eq!(clock.read(Time(1_060)), Elapsed(510));
        assert_eq!(clock.moment(Elapsed(600)), Time(1_150));
        assert_eq!(clock.moment(Elapsed(600)).since(Time(1_050)), Duration::from_nanos(100));
        clock.follow(Time(2_000), Elapsed(520));
        assert_eq!(clock.read(Time(2_010)), Elapsed(530));
    }
}
