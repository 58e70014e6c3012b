//! The state shared by the Redis clients of a chaos run, and the worker that sends one client's
//! commands.

use super::locks::NAMES;
use super::report::RedisReport;
use crate::checks::{LeaseCheck, Violation, Violations};
use crate::cluster::Servers;
use crate::cluster::resp::{Reply, Resp};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};
use wire::random::Random;

/// The socket timeouts of clients with even and odd ids, in that order.
///
/// With the short timeout, a client gives up on commands that a paused node executes later. The
/// long timeout gives the node time to report a write's outcome itself.
const TIMEOUTS: [Duration; 2] = [Duration::from_millis(1_500), Duration::from_secs(15)];
/// The time limit for the checks that a client makes at the end of the run.
pub const FINISH_MAX: Duration = Duration::from_secs(45);
/// The longest pause between two commands, in milliseconds.
const PAUSE_MS_MAX: u64 = 80;
/// After a successful command, the client switches to the next node with a probability of 1 in this
/// number.
const CHANGES_NODE_ONE_IN: u64 = 4;
/// The errors that injected faults can cause. Any other error fails the run.
const EXPECTED_ERRORS: [&str; 5] =
    ["TIMEOUT", "TRYAGAIN", "LOADING", "OOM", "ERR max number of clients"];

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    #[default]
    Running,
    Finishing,
    Aborted,
}

pub struct Shared {
    nodes: Servers,
    state: Mutex<State>,
}

/// The phase, checkers and report that all Redis workers share.
#[derive(Default)]
pub struct State {
    pub phase: Phase,
    pub leases: [LeaseCheck; NAMES],
    pub violations: Violations,
    pub report: RedisReport,
}

impl Shared {
    pub fn new(nodes: &Servers) -> Shared {
        Shared { nodes: nodes.clone(), state: Mutex::default() }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning, because a client's panic is raised again when its thread is joined.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The reason why a command has no result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The command was not applied, and never will be.
    Refused,
    /// The command may have been applied, or may be applied later.
    Unknown,
}

/// One Redis client, with its connections to the nodes.
pub struct Worker {
    pub id: usize,
    pub random: Random,
    shared: Arc<Shared>,
    /// The open connections, by the node's index.
    connections: Vec<Option<Resp>>,
    /// The index of the node that gets the next command.
    node: usize,
}

impl Worker {
    pub fn new(id: usize, seed: u64, shared: Arc<Shared>) -> Worker {
        let connections = Vec::from_iter(shared.nodes.addresses.iter().map(|_| None));
        let random = Random::new(seed.rotate_left(16) ^ id as u64);
        Worker { id, random, shared, node: id % connections.len(), connections }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state()
    }

    pub fn is(&self, phase: Phase) -> bool {
        self.state().phase == phase
    }

    /// Records a checker's verdict on a key.
    pub fn judge(&self, key: &str, verdict: Result<(), Violation>) {
        let named = |it: Violation| Violation { what: format!("{key}: {}", it.what), ..it };
        self.state().violations.take(verdict.map_err(named));
    }

    pub fn pause(&mut self) {
        sleep(Duration::from_millis(self.random.u64(0..=PAUSE_MS_MAX)));
    }

    pub fn one_in(&mut self, count: u64) -> bool {
        self.random.below(count) == 0
    }

    /// Repeats `attempt` until it succeeds. Returns `false` if the deadline passes first, or if the
    /// run is aborted.
    pub fn retry(&mut self, deadline: Instant, mut attempt: impl FnMut(&mut Self) -> bool) -> bool {
        while Instant::now() < deadline && !self.is(Phase::Aborted) {
            if attempt(self) {
                return true;
            }
            self.pause();
        }
        false
    }

    /// Sends a command once, and converts its reply with `parse`. A reply that `parse` rejects
    /// fails the run.
    pub fn call<T>(
        &mut self,
        command: &[&str],
        parse: impl FnOnce(&Reply) -> Option<T>,
    ) -> Result<T, Failure> {
        self.exchange(|worker| worker.send(command), command[0], parse)
    }

    /// Like [`Worker::call`] for a script with one key. Half of the calls use `EVAL`. The others
    /// use `EVALSHA` with `hash`, and load the script if the node does not know it.
    pub fn run_script<T>(
        &mut self,
        source: &str,
        hash: &mut String,
        key_and_arguments: &[&str],
        parse: impl FnOnce(&Reply) -> Option<T>,
    ) -> Result<T, Failure> {
        let run = |worker: &mut Worker, command: &str, script: &str| {
            worker.send(&[&[command, script, "1"], key_and_arguments].concat())
        };
        if self.random.bool() {
            return self.exchange(|worker| run(worker, "EVAL", source), "EVAL", parse);
        }
        let by_hash = |worker: &mut Worker| {
            match run(worker, "EVALSHA", hash)? {
                Reply::Error(error) if error.starts_with("NOSCRIPT") => {}
                reply => return Ok(reply),
            }
            match worker.send(&["SCRIPT", "LOAD", source])? {
                Reply::Text(loaded) => *hash = loaded,
                error => return Ok(error),
            }
            run(worker, "EVALSHA", hash)
        };
        self.exchange(by_hash, "EVALSHA", parse)
    }

    /// Classifies and counts the outcome of `send`, and chooses the node for the next command.
    fn exchange<T>(
        &mut self,
        send: impl FnOnce(&mut Self) -> Result<Reply, Failure>,
        name: &str,
        parse: impl FnOnce(&Reply) -> Option<T>,
    ) -> Result<T, Failure> {
        let reply = send(self);
        let outcome = {
            let report = &mut self.state().report;
            let outcome = reply.and_then(|reply| classify(name, &reply, parse, report));
            report.refused += u64::from(matches!(outcome, Err(Failure::Refused)));
            report.unknown += u64::from(matches!(outcome, Err(Failure::Unknown)));
            outcome
        };
        if outcome.is_err() || self.one_in(CHANGES_NODE_ONE_IN) {
            self.node = (self.node + 1) % self.connections.len();
        }
        outcome
    }

    /// Sends a command to the current node, connecting first if necessary. If `AUTH` fails, returns
    /// the `AUTH` error instead of the command's reply.
    fn send(&mut self, command: &[&str]) -> Result<Reply, Failure> {
        let Servers { addresses, credentials } = &self.shared.nodes;
        let mut connection = match self.connections[self.node].take() {
            Some(connection) => connection,
            None => {
                let (address, timeout) = (addresses[self.node], TIMEOUTS[self.id % 2]);
                let mut connection =
                    Resp::connect(address, credentials, timeout).or(Err(Failure::Refused))?;
                self.state().report.connections += 1;
                if !credentials.token().is_empty() {
                    let reply = connection.call(&["AUTH", credentials.token()]);
                    if let error @ Reply::Error(_) = reply.or(Err(Failure::Refused))? {
                        return Ok(error);
                    }
                }
                connection
            }
        };
        let reply = connection.call(command).or(Err(Failure::Unknown))?;
        self.connections[self.node] = Some(connection);
        Ok(reply)
    }
}

/// Classifies the reply to the command `name` as a result or a failure. The outcome is unknown
/// after a `TIMEOUT` error, or a reply that `parse` rejects. Any other error is a refusal.
fn classify<T>(
    name: &str,
    reply: &Reply,
    parse: impl FnOnce(&Reply) -> Option<T>,
    report: &mut RedisReport,
) -> Result<T, Failure> {
    let Reply::Error(error) = reply else {
        return parse(reply).ok_or_else(|| {
            report.fail(format!("{name} was answered with {reply:?}"));
            Failure::Unknown
        });
    };
    match EXPECTED_ERRORS.iter().find(|start| error.starts_with(*start)) {
        Some(start) => *report.errors.entry(start).or_default() += 1,
        None => report.fail(format!("{name} was answered with the error {error:?}")),
    }
    Err(if error.starts_with("TIMEOUT") { Failure::Unknown } else { Failure::Refused })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Classifies `reply` as the reply to `INCR`. Also returns true if that reply would fail the
    /// chaos run.
    fn outcome(reply: Reply) -> (Result<(), Failure>, bool) {
        let mut report = RedisReport::default();
        let parse = |reply: &Reply| matches!(reply, Reply::Integer(_)).then_some(());
        (classify("INCR", &reply, parse, &mut report), !report.failures.is_empty())
    }

    #[test]
    fn a_timeout_is_unknown_and_other_errors_are_refusals() {
        let error = |text: &str| outcome(Reply::Error(text.into()));
        assert_eq!(error("TIMEOUT no reply"), (Err(Failure::Unknown), false));
        assert_eq!(error("TRYAGAIN no leader"), (Err(Failure::Refused), false));
        assert_eq!(error("ERR syntax error"), (Err(Failure::Refused), true));
    }

    #[test]
    fn a_reply_of_the_wrong_type_fails_the_run() {
        assert_eq!(outcome(Reply::Integer(1)), (Ok(()), false));
        assert_eq!(outcome(Reply::Nil), (Err(Failure::Unknown), true));
    }
}
