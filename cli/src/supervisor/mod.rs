//! The supervisor: a child process of `tercet lock run` or `tercet queue work` (the tool) that runs the user's command.
//! The tool starts it as the hidden command `tercet lock supervise`.
//!
//! `handle` is the tool's interface to the supervisor. `messages` is the protocol between the two processes.
//! `process_tree` finds and signals the command's descendants. `terms` computes when they are signalled.
//!
//! # How it works
//! The tool sends a deadline until which the lock or message is certain to be held, and advances it after each renewal. The supervisor
//! enforces the deadline by its own clock, even if the tool is stopped, killed or disconnected: every descendant receives SIGTERM one
//! grace period before the deadline, and SIGKILL at the deadline.
//!
//! The command stays in the supervisor's initial process group, so that terminal signals reach it. The supervisor then moves to a session
//! of its own, out of reach of Ctrl-Z, `kill -STOP %1` and `kill -9 %1`.
//!
//! # Invariants
//! - No descendant runs after the last deadline, except for the time that a kill takes.
//! - When the supervisor exits, `/proc` shows no process of the command, unless [`Terms::linger`] leaves them running.

mod handle;
mod messages;
pub mod process_tree;
mod terms;

pub use handle::Supervisor;
pub use messages::{Ended, Moment, Order, Outcome, Report};
pub use terms::Terms;

use crate::Done;
use crate::args::OnLost;
use crate::output::Failure;
use crate::signals::{ENDING, not_ignored};
use process_tree::Reaped;
use rustix::io::{Errno, ioctl_fionread};
use rustix::process::{Pid, Signal, WaitStatus, kill_process, setsid};
use signal_hook::consts::{
    SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGUSR1, SIGUSR2,
};
use signal_hook::iterator::Signals;
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::ErrorKind;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

/// The interval at which SIGKILL is repeated while descendants remain.
const KILL_EVERY: Duration = Duration::from_millis(10);
/// The longest wait between two checks of the deadline.
const WAIT_MAX: Duration = Duration::from_millis(100);
/// The capacity of the event channel.
const EVENTS_MAX: usize = 64;
/// The signals that `lock run` forwards to its command.
pub const FORWARDED: [i32; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];

/// The job-control signals. The supervisor can receive them until it has left the command's process group.
const STOPPING: [i32; 3] = [SIGTSTP, SIGTTIN, SIGTTOU];

enum Event {
    Order(Order),
    /// The `tercet` process that started this supervisor has exited.
    ToolExited,
    /// A child has exited, or a signal arrived that the supervisor does not act on.
    Wake,
}

/// The process ID and file descriptors through which the supervisor opens its parent's pipes in `/proc`.
#[derive(Clone, Copy, Debug)]
pub struct Pipes {
    pub process: u32,
    pub orders: i32,
    pub report: i32,
}

/// Runs the command, and terminates it by the deadline.
pub fn supervise(pipes: Pipes, terms: Terms, command: &[OsString]) -> Done {
    let path = |fd: i32| format!("/proc/{}/fd/{fd}", pipes.process);
    let mut orders = File::open(path(pipes.orders))?;
    let mut report = OpenOptions::new().write(true).open(path(pipes.report))?;
    process_tree::adopt()?;
    let (events, inbox) = sync_channel(EVENTS_MAX);
    let signalled = watch_signals(events.clone())?;
    let Some(until) = newest_deadline(&mut orders, &events) else {
        return Ok(ExitCode::FAILURE);
    };
    watch_orders(orders, events);
    // Do not start the command if its deadline has already passed, unless `--on-lost warn` was given. The deadline can
    // have passed if this supervisor process was suspended during its startup.
    let started = match terms.on_lost != OnLost::Warn && Moment::now() >= until {
        true => Err(Report::NotStarted),
        false => start(command),
    };
    let reported = match started {
        Err(report) => report,
        Ok(child) => {
            let (ending, ended, lost, leftovers_ended) = (None, None, false, false);
            let mut supervised =
                Supervised { child, until, terms, ending, ended, lost, leftovers_ended };
            let how = supervised.run(&inbox)?;
            let Supervised { lost, leftovers_ended, .. } = supervised;
            let signalled = signalled.load(Ordering::SeqCst);
            Report::Ran(Outcome { how, lost, leftovers_ended, signalled })
        }
    };
    // Ignore a write error, because the tool may have exited already.
    let _unheard = reported.send(&mut report);
    Ok(ExitCode::SUCCESS)
}

/// Waits for the first deadline, reads any further orders in the pipe, and returns the newest deadline. Returns `None`
/// if the tool has exited.
fn newest_deadline(orders: &mut File, events: &SyncSender<Event>) -> Option<Moment> {
    let mut until = None;
    while until.is_none() || ioctl_fionread(&*orders).is_ok_and(|bytes| bytes > 0) {
        match Order::read(orders)? {
            Order::Held(newer) => until = Some(newer),
            // Pass other orders to the main loop through `events`. The main loop has not started yet, so `send` would
            // block forever on a full channel. `try_send` drops the order instead. That is acceptable because there are
            // only a few distinct orders, so a full channel most likely has the same order already.
            other => drop(events.try_send(Event::Order(other))),
        }
    }
    until
}

fn start(command: &[OsString]) -> Result<Pid, Report> {
    let child = Command::new(&command[0]).args(&command[1..]).spawn().map_err(|error| {
        let other = if error.kind() == ErrorKind::NotFound { Errno::NOENT } else { Errno::INVAL };
        Report::CannotRun(error.raw_os_error().unwrap_or(other.raw_os_error()))
    })?;
    // Leave the tool's process group, so that signals to that group cannot stop the supervisor. `setsid` fails only if
    // this process already leads its own group, so the error is ignored.
    let _leads_a_group = setsid();
    Ok(Pid::from_child(&child))
}

struct Supervised {
    child: Pid,
    /// The time until which the lock is guaranteed to be held.
    until: Moment,
    terms: Terms,
    /// The time at which termination of the descendants began.
    ending: Option<Moment>,
    /// The exit status and exit time of the command itself. Its descendants may still run.
    ended: Option<(Ended, Moment)>,
    lost: bool,
    leftovers_ended: bool,
}

impl Supervised {
    /// Supervises the command until it and its descendants have exited.
    fn run(&mut self, inbox: &Receiver<Event>) -> Result<Ended, Failure> {
        loop {
            let is_empty = self.reap()?;
            let now = Moment::now();
            if is_empty || self.leaves_the_rest() {
                self.lost |= now > self.until;
                return Ok(self.ended.expect("the command is one of those that were reaped").0);
            }
            // Wake at least every `WAIT_MAX` to check the deadline. Time during which the host is suspended counts
            // towards the deadline but not towards `recv_timeout`, so one long wait could end well after the deadline.
            let wait = self.enforce_deadline(now)?.min(WAIT_MAX);
            match inbox.recv_timeout(wait) {
                Ok(Event::Order(Order::Held(until))) => self.until = until,
                Ok(Event::Order(Order::Signal(signal))) => self.forward(signal)?,
                Ok(Event::Order(Order::StopLingering)) => self.terms.linger = Some(Duration::ZERO),
                Ok(Event::ToolExited) => self.begin_end(Moment::now())?,
                Ok(Event::Wake) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    unreachable!("the signals' thread keeps its sender")
                }
            }
        }
    }

    /// Reaps all exited children. Returns true if no child remains.
    fn reap(&mut self) -> Result<bool, Failure> {
        loop {
            match process_tree::reap()? {
                Reaped::One(pid, status) if pid == self.child => {
                    self.ended = Some((how_of(status), Moment::now()));
                }
                Reaped::One(..) => {}
                Reaped::None => return Ok(false),
                Reaped::Empty => return Ok(true),
            }
        }
    }

    /// True if the command has exited and its surviving descendants should be left running.
    fn leaves_the_rest(&self) -> bool {
        let has_exited = matches!(self.ended, Some((Ended::Status(_), _)));
        has_exited && self.ending.is_none() && self.terms.linger.is_none()
    }

    /// Sends SIGTERM or SIGKILL if either is due. Returns the time until the next check.
    fn enforce_deadline(&mut self, now: Moment) -> Result<Duration, Failure> {
        let term_at = self.terms.term_at(self.until);
        if now >= term_at {
            self.lost |= self.ended.is_none() || self.ending.is_none();
            self.begin_end(now)?;
        }
        let lingers = self
            .ended
            .map_or(Moment::NEVER, |(_, at)| at.after(self.terms.linger.unwrap_or_default()));
        if now >= lingers && self.ending.is_none() {
            self.leftovers_ended = true;
            self.begin_end(now)?;
        }
        let Some(since) = self.ending else { return Ok(term_at.min(lingers).since(now)) };
        let kill_at = self.terms.kill_at(self.until, since);
        if now < kill_at {
            return Ok(kill_at.since(now));
        }
        // The kill is repeated, because a process may have forked just before it was killed.
        process_tree::signal_all(Signal::KILL)?;
        Ok(KILL_EVERY)
    }

    /// Begins termination by sending SIGTERM to all descendants. Later calls do nothing.
    ///
    /// If no grace period remains, SIGTERM is skipped and only SIGKILL follows. A SIGTERM sent just before the SIGKILL
    /// could let the command's handler exit with a success status.
    fn begin_end(&mut self, now: Moment) -> Result<(), Failure> {
        if self.ending.is_some() {
            return Ok(());
        }
        self.ending = Some(now);
        if now < self.terms.kill_at(self.until, now) {
            process_tree::signal_all(Signal::TERM)?;
            // Resume processes that Ctrl-Z suspended, so that they can handle SIGTERM within the grace period.
            process_tree::signal_all(Signal::CONT)?;
        }
        Ok(())
    }

    /// Forwards a signal from `lock run`: a termination signal to all descendants, and any other to the command only.
    fn forward(&mut self, signal: i32) -> Result<(), Failure> {
        let Some(named) = Signal::from_named_raw(signal) else { return Ok(()) };
        if ENDING.contains(&signal) {
            return Ok(process_tree::signal_all(named)?);
        }
        if self.ended.is_none() {
            // The child has not been reaped, so its process ID cannot have been reused.
            let _ended = kill_process(self.child, named);
        }
        Ok(())
    }
}

fn how_of(status: WaitStatus) -> Ended {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(status), _) => Ended::Status(status),
        (None, signal) => Ended::Signal(signal.unwrap_or_default()),
    }
}

/// Installs signal handlers that wake the main loop, and returns a flag that any termination signal sets.
///
/// The handlers do not forward signals: a terminal signals the command directly, and `lock run` sends the signals that
/// it receives through the pipe. Signals are caught rather than blocked or ignored, because the command would inherit a
/// blocked or ignored signal.
fn watch_signals(events: SyncSender<Event>) -> Result<Arc<AtomicBool>, Failure> {
    let mut heard = not_ignored(&[&FORWARDED[..], &STOPPING[..]].concat())?;
    let signalled = Arc::new(AtomicBool::new(false));
    for signal in heard.iter().filter(|signal| ENDING.contains(signal)) {
        signal_hook::flag::register(*signal, Arc::clone(&signalled))?;
    }
    heard.push(SIGCHLD);
    let mut signals = Signals::new(heard)?;
    std::thread::spawn(move || {
        for _ in signals.forever() {
            if events.send(Event::Wake).is_err() {
                return;
            }
        }
    });
    Ok(signalled)
}

fn watch_orders(mut orders: File, events: SyncSender<Event>) {
    std::thread::spawn(move || {
        while let Some(order) = Order::read(&mut orders) {
            if events.send(Event::Order(order)).is_err() {
                return;
            }
        }
        let _over = events.send(Event::ToolExited);
    });
}
