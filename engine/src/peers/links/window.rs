//! The amount of bulk data that may be in flight on a link, which follows the link's rate.

use super::Class;
use crate::limits::PEER_OUTBOX_BYTES_MAX;
use crate::time::{Duration, Time};
use wire::peer::{LinkAck, LinkMark};

/// The largest window for catching up. That for live data is at most twice as large, so together
/// with other frames it fits the connection's output buffer.
const BYTES_MAX: u64 = PEER_OUTBOX_BYTES_MAX as u64 / 3;
/// The number of marks in a window.
const MARKS_PER_WINDOW: u64 = 4;
/// If the smallest window has had long round trips for this long, a queue is not their cause. The
/// route has become longer.
const REMEASURE_AFTER: Duration = Duration::from_secs(5);

/// A link's window. All sizes and offsets are in bytes.
pub(super) struct Window {
    /// The limit on data in flight at which catching up stops.
    bytes: u64,
    /// The higher limit at which live data stops, or `u64::MAX` if the window is not enforced.
    live_bytes: u64,
    bytes_min: u64,
    /// The time for which data for catching up may queue.
    delay: Duration,
    sent: u64,
    marked: u64,
    acknowledged: u64,
    /// The most data in flight at a mark since [`Window::shrink_if_unused`].
    peak: u64,
    /// The round trip without a queue.
    idle_round_trip: Option<Duration>,
    /// The time since which even the smallest window has had long round trips.
    slow_since: Option<Time>,
}

impl Window {
    /// Creates a window that admits everything.
    pub fn new(bytes_min: u64, delay: Duration) -> Window {
        Window {
            bytes: u64::MAX,
            live_bytes: u64::MAX,
            bytes_min,
            delay,
            sent: 0,
            marked: 0,
            acknowledged: 0,
            peak: 0,
            idle_round_trip: None,
            slow_since: None,
        }
    }

    pub fn is_enforced(&self) -> bool {
        self.live_bytes != u64::MAX
    }

    /// Starts to limit the data, with the smallest window.
    pub fn enforce(&mut self) {
        self.acknowledged = self.sent;
        self.resize(self.bytes_min);
    }

    /// The bytes of a class that may be sent now.
    #[inline]
    pub fn room(&self, class: Class) -> u64 {
        let limit = if class == Class::Live { self.live_bytes } else { self.bytes };
        limit.saturating_sub(self.sent - self.acknowledged)
    }

    #[inline]
    pub fn on_sent(&mut self, bytes: u64) {
        self.sent += bytes;
    }

    /// The bytes between two marks.
    #[inline]
    pub fn mark_every(&self) -> u64 {
        self.bytes / MARKS_PER_WINDOW
    }

    #[inline]
    pub fn is_mark_due(&self) -> bool {
        self.sent - self.marked >= self.mark_every()
    }

    /// Returns the mark that follows all data sent so far.
    pub fn mark(&mut self, now: Time, has_backlog: bool) -> LinkMark {
        let in_flight = self.sent - self.acknowledged;
        self.marked = self.sent;
        self.peak = self.peak.max(in_flight);
        LinkMark { offset: self.sent, in_flight, sent_at: now.0, has_backlog: has_backlog.into() }
    }

    /// Returns a mark that follows no new data, and so measures no rate. The bytes that count as in
    /// flight may have arrived long ago, while their acknowledgements queue in the other direction.
    pub fn repeat_mark(&mut self, now: Time, has_backlog: bool) -> LinkMark {
        LinkMark { in_flight: 0, ..self.mark(now, has_backlog) }
    }

    /// Frees the acknowledged part of the window, and fits its size to the measured rate.
    pub fn on_ack(&mut self, now: Time, ack: &LinkAck) {
        // Ignore a duplicate, and an acknowledgement from an earlier connection.
        let is_known = (self.acknowledged..=self.marked).contains(&ack.offset);
        if !is_known || !self.is_enforced() || ack.sent_at > now.0 {
            return;
        }
        self.acknowledged = ack.offset;

        let round_trip = now.since(Time(ack.sent_at));
        let allowed = self.measure_idle_round_trip(now, round_trip) + self.delay;
        if ack.in_flight == 0 {
            return;
        }

        // At the rate of this sample, `fitting` bytes have exactly the allowed round trip.
        let in_flight = ack.in_flight.min(BYTES_MAX * 2);
        let fitting = scale(in_flight, allowed, round_trip);
        if round_trip > allowed {
            self.resize(fitting);
        } else {
            // A short burst may pass faster than the link's rate, so grow with caution.
            self.resize(fitting.min(2 * in_flight).max(self.bytes));
        }
    }

    /// Updates and returns the round trip without a queue.
    fn measure_idle_round_trip(&mut self, now: Time, round_trip: Duration) -> Duration {
        let mut idle = self.idle_round_trip.map_or(round_trip, |idle| idle.min(round_trip));

        let is_slow = self.bytes == self.bytes_min && round_trip > idle + self.delay;
        self.slow_since = is_slow.then(|| self.slow_since.unwrap_or(now));
        if self.slow_since.is_some_and(|since| now.since(since) >= REMEASURE_AFTER) {
            idle = round_trip;
        }

        self.idle_round_trip = Some(idle);
        idle
    }

    /// Lowers the window to twice its use since the last call. The link may be slower by the time
    /// at which more is needed.
    pub fn shrink_if_unused(&mut self) {
        let used = core::mem::take(&mut self.peak).max(self.sent - self.acknowledged);
        if self.is_enforced() {
            self.resize(self.bytes.min(2 * used));
        }
    }

    fn resize(&mut self, bytes: u64) {
        self.bytes = bytes.clamp(self.bytes_min, BYTES_MAX);

        let allowed = self.idle_round_trip.unwrap_or_default() + self.delay;
        self.live_bytes = scale(self.bytes, allowed + self.delay, allowed);
    }
}

/// Returns `bytes * times / per`.
fn scale(bytes: u64, times: Duration, per: Duration) -> u64 {
    let scaled = u128::from(bytes) * times.as_nanos() / per.as_nanos().max(1);
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MIN: u64 = 64 << 10;
    const DELAY: Duration = Duration::from_millis(25);

    /// Sends a full window over a link, `rounds` times, and returns the last round trip.
    fn run(window: &mut Window, now: &mut Time, link: (u64, Duration), rounds: u32) -> Duration {
        let (bytes_per_second, idle) = link;
        let mut round_trip = idle;
        for _ in 0..rounds {
            let bytes = window.room(Class::CatchUp);
            window.on_sent(bytes);
            let LinkMark { offset, in_flight, sent_at, .. } = window.mark(*now, true);

            round_trip = idle + Duration::from_nanos(bytes * 1_000_000_000 / bytes_per_second);
            *now = *now + round_trip;
            window.on_ack(*now, &LinkAck { offset, in_flight, sent_at });
        }
        round_trip
    }

    /// Returns an enforced window that has measured the link's idle round trip.
    fn measured(now: &mut Time, idle: Duration) -> Window {
        let mut window = Window::new(BYTES_MIN, DELAY);
        window.enforce();
        let LinkMark { offset, in_flight, sent_at, .. } = window.mark(*now, false);
        *now = *now + idle;
        window.on_ack(*now, &LinkAck { offset, in_flight, sent_at });
        window
    }

    #[test]
    fn the_queue_settles_at_the_allowed_delay_and_follows_a_link_that_slows_down() {
        let idle = Duration::from_millis(40);
        let now = &mut Time(1);
        let window = &mut measured(now, idle);

        for bytes_per_second in [100_000_000, 5_000_000] {
            let queued = run(window, now, (bytes_per_second, idle), 40) - idle;
            assert!(queued > DELAY * 9 / 10 && queued < DELAY * 11 / 10, "{queued:?}");
        }
    }

    #[test]
    fn the_quick_answer_to_a_repeated_mark_does_not_widen_the_window() {
        let now = &mut Time(1);
        let window = &mut measured(now, Duration::from_millis(1));
        window.on_sent(BYTES_MIN);

        *now = *now + 2 * DELAY;
        let LinkMark { offset, in_flight, sent_at, .. } = window.repeat_mark(*now, true);
        window.on_ack(*now + Duration::from_millis(1), &LinkAck { offset, in_flight, sent_at });
        assert_eq!(window.room(Class::CatchUp), BYTES_MIN);
    }

    #[test]
    fn live_data_has_room_while_catching_up_has_none() {
        let window = &mut measured(&mut Time(1), Duration::from_millis(1));
        window.on_sent(window.room(Class::CatchUp));
        assert_eq!(window.room(Class::CatchUp), 0);
        assert!(window.room(Class::Live) > BYTES_MIN / 2);
    }

    #[test]
    fn an_unused_window_returns_to_its_smallest_size() {
        let idle = Duration::from_millis(1);
        let now = &mut Time(1);
        let window = &mut measured(now, idle);
        run(window, now, (100_000_000, idle), 20);
        assert!(window.room(Class::CatchUp) > 10 * BYTES_MIN);

        window.shrink_if_unused();
        window.shrink_if_unused();
        assert_eq!(window.room(Class::CatchUp), BYTES_MIN);
    }
}
