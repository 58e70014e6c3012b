//! The way in which tests wait for real threads and processes.
//!
//! A test waits for an event, and never for a duration in which the event should occur. All waits
//! share one deadline, [`TIMEOUT`], whose only purpose is to end a test that has failed.
//!
//! A test may sleep to let a TTL or an outage pass, and may assert that something took *at least*
//! some time. A slow host breaks neither. An upper bound on a duration belongs in a test in virtual
//! time.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// The time limit of every wait, and of every request whose timeout is not the subject of its test.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// The longest stall of the host that a test must survive. A TTL that must not expire between two
/// steps of a test, but must expire later, is this long.
pub const STALL_MAX: Duration = Duration::from_secs(5);

/// The pause between two observations doubles from the first of these bounds to the second, so that
/// short waits end promptly and long ones use little CPU time.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Repeats `observe` until its result satisfies `holds`, and returns that result. `what` describes
/// the event.
///
/// # Panics
/// After [`TIMEOUT`], with `what` and the last result.
#[track_caller]
pub fn until_seen<T: Debug>(
    what: &str,
    observe: impl FnMut() -> T,
    holds: impl FnMut(&T) -> bool,
) -> T {
    poll(TIMEOUT, what, observe, holds)
}

/// Waits until `observe` returns `expected`. See [`until_seen`].
#[track_caller]
pub fn until_eq<T: Debug + PartialEq<E>, E: Debug>(
    what: &str,
    observe: impl FnMut() -> T,
    expected: E,
) {
    until_seen(&format!("{what} ({expected:?})"), observe, |seen| *seen == expected);
}

/// Waits until `attempt` succeeds, and returns its value. See [`until_seen`].
#[track_caller]
pub fn until_ok<T, E: Debug>(what: &str, mut attempt: impl FnMut() -> Result<T, E>) -> T {
    let mut value = None;
    until_seen(what, || attempt().map(|it| value = Some(it)), Result::is_ok).ok();
    value.expect("the last attempt succeeded")
}

/// Waits until `holds` is true, for an event that has no state worth showing. See [`until_seen`].
#[track_caller]
pub fn until(what: &str, holds: impl FnMut() -> bool) {
    until_seen(what, holds, |&seen| seen);
}

#[track_caller]
fn poll<T: Debug>(
    timeout: Duration,
    what: &str,
    mut observe: impl FnMut() -> T,
    mut holds: impl FnMut(&T) -> bool,
) -> T {
    let deadline = Instant::now() + timeout;
    let mut pause = PAUSE_MIN;
    loop {
        let seen = observe();
        if holds(&seen) {
            return seen;
        }
        assert!(
            Instant::now() < deadline,
            "waited {timeout:?} until {what}, but last saw {seen:?}"
        );

        std::thread::sleep(pause);
        pause = PAUSE_MAX.min(2 * pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_returns_the_first_result_that_satisfies_it() {
        let mut numbers = 1..;
        assert_eq!(until_seen("it is 3", || numbers.next(), |&it| it >= Some(3)), Some(3));
    }

    #[test]
    #[should_panic(expected = "until the queue is empty, but last saw [7]")]
    fn a_wait_that_times_out_names_its_event_and_its_last_result() {
        poll(Duration::ZERO, "the queue is empty", || vec![7], Vec::is_empty);
    }
}
