//! Time limits. A command is answered within 4 s, because redis-py sends it again after 5 s, and it
//! could then apply twice.
//!
//! The limits apply to each batch and each transaction. A command that needs several in turn
//! continues while they succeed.

use crate::http::sleep;
use futures_lite::future::or;
use resp::Reply;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// The time for which a request or a transaction is retried.
pub const RETRY_FOR: Duration = Duration::from_millis(3_500);
/// The time after which a caller stops waiting, even for an attempt that is in progress.
const WAIT_FOR: Duration = Duration::from_millis(3_800);
/// A command that fails after this long has timed out. A shard may give up a little before
/// [`RETRY_FOR`].
const SLOW: Duration = Duration::from_secs(3);
/// The longest time for which a connection's commands are skipped, if they keep arriving.
const SKIP_FOR: Duration = Duration::from_secs(1);

/// Awaits `work` that was submitted at `since`. Returns `None` if it takes too long.
pub async fn within<T>(since: Instant, work: impl Future<Output = T>) -> Option<T> {
    let too_late = async {
        sleep(WAIT_FOR.saturating_sub(since.elapsed())).await;
        None
    };
    or(async { Some(work.await) }, too_late).await
}

/// Makes the rest of a pipeline fail at once after a timeout. Otherwise each of its commands would
/// wait as long again.
#[derive(Default)]
pub struct Breaker(Cell<State>);

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Idle,
    /// The latest command has used the cluster since this time.
    Running(Instant),
    /// Commands are skipped until this time, or until the pipeline ends.
    Tripped(Instant),
}

impl Breaker {
    /// Starts a command that needs the cluster. Returns false if it must be skipped.
    pub fn admits(&self, now: Instant) -> bool {
        if !matches!(self.0.get(), State::Tripped(until) if now < until) {
            self.0.set(State::Running(now));
        }
        !self.is_tripped()
    }

    /// Trips if `reply` reports a timeout. It reads the clock only for such errors.
    pub fn observe(&self, reply: &Reply, now: impl Fn() -> Instant) {
        if let State::Running(since) = self.0.get()
            && super::failure::is_unavailable(reply)
            && now() >= since + SLOW
        {
            self.0.set(State::Tripped(now() + SKIP_FOR));
        }
    }

    /// Starts to skip commands, after a timeout elsewhere.
    pub fn trip(&self, now: Instant) {
        self.0.set(State::Tripped(now + SKIP_FOR));
    }

    /// Ends the skipping at the end of a pipeline.
    pub fn reset(&self) {
        self.0.set(State::Idle);
    }

    pub fn is_tripped(&self) -> bool {
        matches!(self.0.get(), State::Tripped(_))
    }
}

#[test]
fn only_a_timeout_trips_the_breaker_and_skipped_commands_do_not_prolong_it() {
    let (breaker, start) = (Breaker::default(), Instant::now());
    let run = |from_ms, to_ms, error: &'static str| {
        let is_admitted = breaker.admits(start + Duration::from_millis(from_ms));
        breaker.observe(&Reply::error(error), || start + Duration::from_millis(to_ms));
        is_admitted
    };
    assert!(run(0, 10, "TRYAGAIN busy"));
    assert!(run(10, 3_500, "ERR value is not an integer"));
    assert!(run(3_500, 7_000, "TIMEOUT no answer"));
    assert!(!run(7_900, 7_900, "TRYAGAIN skipped"));
    assert!(run(8_000, 8_000, "ERR syntax error"));
}
