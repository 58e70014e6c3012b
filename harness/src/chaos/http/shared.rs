//! The state that the HTTP workers share, and the methods with which they send requests.

use super::balancer::Balancer;
use super::report::HttpReport;
use crate::checks::{FenceCheck, PushCheck, VIOLATIONS_KEPT_MAX, Violation, Violations};
use crate::cluster::Servers;
use crate::cluster::http::Answer;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::random::Random;

/// The time after which a worker gives up on a request. It is shorter than the longest faults, so
/// some outcomes stay unknown.
const RETRY_FOR: Duration = Duration::from_secs(10);
/// The time limit for each check that a worker makes at the end of the run.
pub const FINISH_MAX: Duration = Duration::from_secs(45);
/// The longest pause between two requests, in milliseconds.
const PAUSE_MS_MAX: u64 = 80;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Running,
    Finishing,
    Aborted,
}

pub struct Shared {
    balancer: Balancer,
    state: Mutex<State>,
}

/// The checkers and report counters that all HTTP workers share.
pub struct State {
    pub phase: Phase,
    pub fences: FenceCheck,
    pub pushes: PushCheck,
    /// Set once the producer has sent its last request.
    pub is_produced: bool,
    pub violations: Violations,
    pub counts: HttpReport,
}

impl Shared {
    pub fn new(nodes: &Servers, locks: u32) -> Shared {
        Shared { balancer: Balancer::new(nodes), state: Mutex::new(State::new(locks)) }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning, because a worker's panic is raised again when its thread is joined.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    pub fn new(locks: u32) -> State {
        State {
            phase: Phase::Running,
            fences: FenceCheck::new(locks as usize),
            pushes: PushCheck::default(),
            is_produced: false,
            violations: Violations::default(),
            counts: HttpReport::default(),
        }
    }

    /// Records a problem that fails the run but violates no guarantee.
    pub fn fail(&mut self, what: String) {
        if self.counts.failures.len() < VIOLATIONS_KEPT_MAX {
            self.counts.failures.push(what);
        }
    }

    pub fn report(&self) -> HttpReport {
        let mut report = HttpReport {
            writes: self.fences.writes(),
            late_writes: self.fences.late(),
            violations_total: self.violations.total,
            violations: self.violations.first.iter().map(ToString::to_string).collect(),
            ..self.counts.clone()
        };
        report.failures.extend(report.missing());
        report
    }
}

/// An HTTP worker of a chaos run, with a handle to the state that all workers share.
pub struct Worker {
    pub id: u32,
    pub random: Random,
    shared: Arc<Shared>,
}

/// An HTTP response that reports a definite success or refusal, and so needs no retry.
pub struct Reply {
    pub answer: Answer,
    /// The time just before sending the attempt that received this reply.
    pub sent: Instant,
}

impl Worker {
    pub fn new(id: u32, seed: u64, shared: Arc<Shared>) -> Worker {
        Worker { id, random: Random::new(seed.rotate_left(8) ^ u64::from(id)), shared }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state()
    }

    pub fn is(&self, phase: Phase) -> bool {
        self.state().phase == phase
    }

    pub fn judge(&self, check: impl FnOnce(&mut State) -> Result<(), Violation>) {
        let mut state = self.state();
        let verdict = check(&mut state);
        state.violations.take(verdict);
    }

    pub fn pause(&mut self) {
        sleep(Duration::from_millis(self.random.u64(0..=PAUSE_MS_MAX)));
    }

    pub fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    /// Adds a new idempotency key to a request line.
    pub fn keyed(&mut self, line: &str) -> String {
        format!("{line}\nIdempotency-Key: {}-{:x}", self.id, self.random.draw())
    }

    /// Sends a request to one node after another until one gives a definite answer. `None` means
    /// that the outcome is unknown.
    pub fn call(&mut self, line: &str, body: &str) -> Option<Reply> {
        let deadline = Instant::now() + RETRY_FOR;
        while Instant::now() < deadline && !self.is(Phase::Aborted) {
            let sent = Instant::now();
            if let Some(answer) = self.shared.balancer.attempt(line, body.as_bytes()) {
                if answer.status >= 300 && ![404, 409].contains(&answer.status) {
                    let (status, detail) = (answer.status, answer.text("/detail"));
                    self.state().fail(format!("{line:?} was answered with {status}: {detail}"));
                }
                return Some(Reply { answer, sent });
            }
            self.state().counts.retries += 1;
            self.pause();
        }
        self.state().counts.unknown += 1;
        None
    }

    /// Like [`Worker::call`], but also returns `None` if the request is refused.
    pub fn succeeds(&mut self, line: &str, body: &str) -> Option<Reply> {
        self.call(line, body).filter(|it| it.answer.status < 300)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_work_that_never_happened_is_a_failure() {
        let mut state = State::new(1);
        let has_failure =
            |state: &State| state.report().failures.contains(&"there were no acks".into());
        assert!(has_failure(&state));
        state.counts.acks = 1;
        assert!(!has_failure(&state));
    }
}
