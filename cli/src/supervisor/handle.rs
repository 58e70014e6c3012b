//! The CLI's handle to a supervisor process. It starts the supervisor, updates its deadline, and
//! reads its report.

use super::process_tree;
use super::{Moment, Order, Report, Terms};
use crate::output::{Failure, Output};
use crate::signals::ENDING;
use clap::ValueEnum;
use std::ffi::OsString;
use std::io::{self, PipeReader, PipeWriter, pipe};
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ChildStdin, Command};
use std::time::Duration;

/// The supervisor is told of a later deadline only if the deadline has moved by at least this much.
const EXTENSION_MIN: Duration = Duration::from_millis(20);

/// A supervisor process that runs one command.
pub struct Supervisor {
    process: Child,
    orders: PipeWriter,
    report: PipeReader,
    /// The supervisor's ends of the two pipes. They stay open in this process, and the supervisor
    /// opens them through `/proc` instead of inheriting them. That way the command does not inherit
    /// them either.
    child_ends: (PipeReader, PipeWriter),
    /// The deadline that was sent last.
    sent_deadline: Option<Moment>,
    /// True once `revoke` has set a final deadline, which can no longer be moved.
    is_revoked: bool,
}

impl Supervisor {
    /// Starts the supervisor process. It starts the command only after `hold_until` has sent the
    /// first deadline.
    ///
    /// `prepare` configures the supervisor process, such as its environment and standard input. The
    /// command inherits these settings.
    pub fn start(
        terms: Terms,
        command: &[OsString],
        output: &Output,
        prepare: impl FnOnce(&mut Command),
    ) -> io::Result<Supervisor> {
        // If the supervisor is killed, its descendants must become children of this process, so
        // that `finish` can kill them.
        process_tree::become_subreaper()?;

        let (child_orders, orders) = pipe()?;
        let (report, child_report) = pipe()?;

        // The supervisor is this same program, with a hidden command.
        let mut process = Command::new("/proc/self/exe");
        process.arg0("tercet").args(["lock", "supervise"]);
        if output.json {
            process.arg("--json");
        }
        process.args(["--grace-ms", &millis(terms.grace)]);
        if let Some(linger) = terms.linger {
            process.args(["--linger-ms", &millis(linger)]);
        }
        let on_lost = terms.on_lost.to_possible_value().expect("no value is left out");
        process.args(["--on-lost", on_lost.get_name()]);

        // The supervisor opens its ends of the pipes through this process's entry in `/proc`.
        process.args(["--process", &std::process::id().to_string()]);
        process.args(["--orders", &child_orders.as_raw_fd().to_string()]);
        process.args(["--report", &child_report.as_raw_fd().to_string(), "--"]).args(command);
        prepare(&mut process);

        let process = process.spawn()?;
        let child_ends = (child_orders, child_report);
        Ok(Supervisor {
            process,
            orders,
            report,
            child_ends,
            sent_deadline: None,
            is_revoked: false,
        })
    }

    /// Takes the command's standard input, if it is piped.
    pub fn take_stdin(&mut self) -> Option<ChildStdin> {
        self.process.stdin.take()
    }

    /// Moves the command's deadline to `until`.
    pub fn hold_until(&mut self, until: Moment) {
        let has_moved =
            self.sent_deadline.is_none_or(|sent| until > sent.after(EXTENSION_MIN) || until < sent);
        if has_moved && !self.is_revoked {
            self.sent_deadline = Some(until);
            self.order(Order::Deadline(until));
        }
    }

    /// Sets the command's final deadline to now plus `within`. Later calls have no effect.
    pub fn revoke(&mut self, within: Duration) {
        if !self.is_revoked {
            self.is_revoked = true;
            self.order(Order::Deadline(Moment::now().after(within)));
        }
    }

    pub fn order(&mut self, order: Order) {
        // The write fails only if the supervisor has exited, which `has_ended` detects.
        let _unheard = order.send(&mut self.orders);
    }

    /// The supervisor's process ID.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    pub fn has_ended(&mut self) -> io::Result<bool> {
        Ok(self.process.try_wait()?.is_some())
    }

    /// Waits for the supervisor to exit, and returns its report. If the supervisor was killed
    /// without reporting, kills all descendants of this process, except the supervisors in `others`
    /// and theirs, and returns `None`.
    pub fn finish(self, others: &[u32]) -> Result<Option<Report>, Failure> {
        let Supervisor { mut process, mut report, child_ends, .. } = self;
        let status = process.wait()?;

        // Close this process's writing end of the report pipe, or reading a missing report would
        // block forever.
        drop(child_ends);

        // Report `NotStarted` if a termination signal (`ENDING`) killed the supervisor. The
        // supervisor installs handlers for those signals before it starts the command, so they can
        // kill it only before the command runs.
        let was_early = status.signal().is_some_and(|signal| ENDING.contains(&signal));
        let report = Report::read(&mut report).or(was_early.then_some(Report::NotStarted));

        if report.is_none() {
            kill_descendants(others)?;
        }
        Ok(report)
    }
}

/// Kills all descendants of this process, except the children in `spared` and their descendants.
fn kill_descendants(spared: &[u32]) -> io::Result<()> {
    // Each killed process leaves its children to this one, so repeat until none is left.
    loop {
        let had_children = process_tree::reap_others(spared, true)?;
        if !had_children {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn millis(time: Duration) -> String {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).to_string()
}
