//! A running command: forwards signals to it, and terminates it by its deadline.

use super::process_tree::{self, Process, Reaped};
use super::{Ended, Event, Moment, Order, Outcome, Terms};
use crate::args::OnLost;
use crate::output::{Failure, Output};
use rustix::process::{Pid, Signal, WaitStatus, kill_process, test_kill_process};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// The interval at which SIGKILL is repeated while descendants remain.
const KILL_EVERY: Duration = Duration::from_millis(10);
/// The longest wait between two checks of the deadline.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// The first and the longest pause between two searches for processes that may not be signalled.
/// The pause doubles, because such a process usually starts early.
const SEARCH_PAUSE_MIN: Duration = Duration::from_millis(250);
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(8);

pub(super) struct Supervised {
    child: Pid,
    /// The time until which the lock is guaranteed to be held.
    deadline: Moment,
    terms: Terms,
    /// The time at which termination of the descendants began.
    terminating_since: Option<Moment>,
    /// The exit status and exit time of the command itself. Its descendants may still run.
    command_exit: Option<Exit>,
    /// The time of the next search for processes that may not be signalled.
    next_search_at: Moment,
    /// The pause before that search.
    search_pause: Duration,
    lost: bool,
    stopped: bool,
    /// True if termination began because descendants outlived the command by the linger time.
    has_linger_expired: bool,
    /// True if a descendant could not be sent SIGKILL, because it belongs to another user.
    has_kill_failed: bool,
}

#[derive(Clone, Copy)]
struct Exit {
    how: Ended,
    at: Moment,
}

impl Supervised {
    pub fn new(child: Pid, deadline: Moment, terms: Terms) -> Supervised {
        let next_search_at = match terms.on_lost {
            OnLost::Term | OnLost::Kill => Moment::now().after(SEARCH_PAUSE_MIN),
            OnLost::Warn => Moment::NEVER,
        };

        Supervised {
            child,
            deadline,
            terms,
            terminating_since: None,
            command_exit: None,
            next_search_at,
            search_pause: SEARCH_PAUSE_MIN,
            lost: false,
            stopped: false,
            has_linger_expired: false,
            has_kill_failed: false,
        }
    }

    /// Supervises the command until it has exited, and its descendants have exited too or may be
    /// left running.
    pub fn run(mut self, inbox: &Receiver<Event>, output: &Output) -> Result<Outcome, Failure> {
        loop {
            let have_all_exited = self.reap()?;
            let now = Moment::now();
            if have_all_exited || self.may_leave_descendants_running() {
                return Ok(self.outcome(now));
            }

            let until_next_check = self.enforce_deadline(now, output)?;
            self.warn_of_unstoppable_descendant(now, output)?;

            // Wake at least every `WAIT_MAX` to check the deadline. Time during which the host is
            // suspended counts towards the deadline but not towards `recv_timeout`, so one long
            // wait could end well after the deadline.
            match inbox.recv_timeout(until_next_check.min(WAIT_MAX)) {
                Ok(Event::Order(order)) => self.obey(order)?,
                Ok(Event::ToolExited) => self.begin_termination(Moment::now())?,
                Ok(Event::Wake) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    unreachable!("the signals' thread keeps its sender")
                }
            }
        }
    }

    fn outcome(&self, now: Moment) -> Outcome {
        Outcome {
            how: self.command_exit.expect("the command is one of those that were reaped").how,
            lost: self.lost || now > self.deadline,
            stopped: self.stopped && !self.has_kill_failed,
            leftovers_ended: self.has_linger_expired && !self.has_kill_failed,
            overran: self.has_kill_failed,
            signalled: false,
        }
    }

    /// Carries out an order from the parent `tercet` process. The command may itself run `tercet`,
    /// which then starts a nested supervisor.
    fn obey(&mut self, order: Order) -> Result<(), Failure> {
        match order {
            Order::Deadline(deadline) => self.deadline = deadline,
            Order::Signal(signal) => {
                // Once the command has been reaped, another process may have its ID.
                if self.command_exit.is_none()
                    && let Some(signal) = Signal::from_named_raw(signal)
                {
                    let _refused = kill_process(self.child, signal);
                }
            }
            // A nested supervisor and its command are not signalled directly. The `tercet` process
            // that started that supervisor gets the signal, and passes it on.
            Order::SignalAll(signal) => {
                if let Some(signal) = Signal::from_named_raw(signal) {
                    signal_each(descendants_outside_nested_supervisors()?, signal);
                }
            }
            // Stop waiting for the processes that outlive the command, unless they include a nested
            // supervisor. The `tercet` process that started it may outlive its shell, and needs the
            // linger time for its own graceful stop.
            Order::StopLingering => {
                let has_nested_supervisor =
                    all_descendants()?.into_iter().any(Process::is_supervisor);
                if !has_nested_supervisor {
                    self.terms.linger = Some(Duration::ZERO);
                }
            }
        }
        Ok(())
    }

    /// Reaps all exited children. Returns true if no child remains.
    fn reap(&mut self) -> Result<bool, Failure> {
        loop {
            match process_tree::reap()? {
                Reaped::One(pid, status) if pid == self.child => {
                    self.command_exit = Some(Exit { how: how_of(status), at: Moment::now() });
                }
                Reaped::One(..) => {}
                Reaped::None => return Ok(false),
                Reaped::Empty => return Ok(true),
            }
        }
    }

    /// True if the command has exited and its surviving descendants should be left running.
    fn may_leave_descendants_running(&self) -> bool {
        let has_exited = matches!(self.command_exit, Some(Exit { how: Ended::Status(_), .. }));
        has_exited && self.terminating_since.is_none() && self.terms.linger.is_none()
    }

    /// Sends SIGTERM or SIGKILL if either is due. Returns the time until the next check.
    fn enforce_deadline(&mut self, now: Moment, output: &Output) -> Result<Duration, Failure> {
        // Termination begins when the deadline is near, or when the command has exited and its
        // descendants have used up the linger time.
        let sigterm_at = self.terms.sigterm_at(self.deadline);
        if now >= sigterm_at {
            self.terminate_for_deadline(now)?;
        }
        let linger_until = self.linger_until();
        if now >= linger_until && self.terminating_since.is_none() {
            self.has_linger_expired = true;
            self.begin_termination(now)?;
        }

        let Some(terminating_since) = self.terminating_since else {
            let next_due = sigterm_at.min(linger_until);
            return Ok(next_due.since(now));
        };

        // Termination has begun, and SIGKILL follows after the grace period.
        let sigkill_at = self.terms.sigkill_at(self.deadline, terminating_since);
        if now < sigkill_at {
            return Ok(sigkill_at.since(now));
        }
        let until_next_kill = self.kill_descendants(output)?;
        Ok(until_next_kill)
    }

    /// Begins termination because of the deadline. The lock counts as lost, unless the command has
    /// exited and the termination of its descendants had already begun.
    fn terminate_for_deadline(&mut self, now: Moment) -> Result<(), Failure> {
        let is_cleaning_up = self.command_exit.is_some() && self.terminating_since.is_some();
        if !is_cleaning_up {
            self.lost = true;
        }
        self.begin_termination(now)
    }

    /// The time until which descendants may outlive the command, or `NEVER` while the command runs.
    fn linger_until(&self) -> Moment {
        let linger = self.terms.linger.unwrap_or_default();
        self.command_exit.map_or(Moment::NEVER, |exit| exit.at.after(linger))
    }

    /// Sends SIGKILL to every descendant. Returns the time until the kill is repeated, which is
    /// necessary because a process may have forked just before it was killed.
    fn kill_descendants(&mut self, output: &Output) -> Result<Duration, Failure> {
        let refused = signal_each(all_descendants()?, Signal::KILL);
        let Some(&process) = refused.first() else { return Ok(KILL_EVERY) };

        // A process of another user cannot be killed. Warn once, and wait for it to exit.
        if !self.has_kill_failed {
            self.has_kill_failed = true;
            warn_of_other_user(output, process, "and cannot be stopped. It is still running");
        }
        Ok(WAIT_MAX)
    }

    /// Begins termination by sending SIGTERM. Later calls do nothing.
    ///
    /// If no grace period remains, SIGTERM is skipped and only SIGKILL follows. A SIGTERM sent just
    /// before the SIGKILL could let the command's handler exit with a success status.
    fn begin_termination(&mut self, now: Moment) -> Result<(), Failure> {
        if self.terminating_since.is_some() {
            return Ok(());
        }

        self.terminating_since = Some(now);
        self.stopped = self.command_exit.is_none() && test_kill_process(self.child).is_ok();

        if now < self.terms.sigkill_at(self.deadline, now) {
            // A nested tool passes the signal on to its own command.
            signal_each(descendants_outside_nested_supervisors()?, Signal::TERM);
            // Resume processes that Ctrl-Z suspended, so that they can handle SIGTERM within the
            // grace period.
            signal_each(all_descendants()?, Signal::CONT);
        }
        Ok(())
    }

    /// Searches, at growing intervals, for a descendant that belongs to another user and so cannot
    /// be signalled. Warns of the first one, so that the user learns of it before the deadline.
    fn warn_of_unstoppable_descendant(
        &mut self,
        now: Moment,
        output: &Output,
    ) -> Result<(), Failure> {
        // A failed kill has already printed its own warning.
        if now < self.next_search_at || self.has_kill_failed {
            return Ok(());
        }

        self.search_pause = SEARCH_PAUSE_MAX.min(2 * self.search_pause);
        self.next_search_at = now.after(self.search_pause);

        let descendants = process_tree::descendants_best_effort()?;
        if let Some(process) = descendants.into_iter().find(|it| it.is_unstoppable()) {
            self.next_search_at = Moment::NEVER;
            warn_of_other_user(
                output,
                process,
                "so it cannot be stopped if the lock or message is lost. Run tercet as that user, for example with sudo before it",
            );
        }
        Ok(())
    }
}

/// Returns the descendants of this process, except each nested supervisor and its own descendants.
fn descendants_outside_nested_supervisors() -> Result<Vec<Process>, Failure> {
    let is_skipped = Process::is_supervisor;
    Ok(process_tree::descendants_except(is_skipped)?)
}

fn all_descendants() -> Result<Vec<Process>, Failure> {
    Ok(process_tree::descendants_except(|_| false)?)
}

/// Signals the processes, and returns those that may not be signalled.
fn signal_each(mut processes: Vec<Process>, signal: Signal) -> Vec<Process> {
    processes.retain(|process| {
        let is_allowed = process.signal(signal);
        !is_allowed
    });
    processes
}

/// Prints a warning from this process, because the tool may be suspended or gone.
fn warn_of_other_user(output: &Output, process: Process, consequence: &str) {
    let pid = process.pid;
    let text = format!(
        "tercet: warning: the command's process {pid} belongs to another user, {consequence}"
    );
    // Supervision continues even if nobody reads the warning.
    let _unread = output.note(&text);
}

fn how_of(status: WaitStatus) -> Ended {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(status), _) => Ended::Status(status),
        (None, signal) => Ended::Signal(signal.unwrap_or_default()),
    }
}
