//! The supervisor: a child process of `tercet lock run` or `tercet queue work` (the tool) that runs
//! the user's command. The tool starts it as the hidden command `tercet lock supervise`.
//!
//! `handle` is the tool's interface to the supervisor. `messages` is the protocol between the two
//! processes. `process_tree` finds and signals the command's descendants. `terms` computes when
//! they are signalled, and `supervised` does so.
//!
//! # How it works
//! The tool sends a deadline until which the lock or message is certain to be held, and advances it
//! after each renewal. The supervisor enforces the deadline by its own clock, even if the tool is
//! stopped, killed or disconnected: every descendant receives SIGTERM one grace period before the
//! deadline, and SIGKILL at the deadline.
//!
//! The command stays in the supervisor's initial process group, so that terminal signals reach it.
//! The supervisor then moves to a session of its own, out of reach of Ctrl-Z, `kill -STOP %1` and
//! `kill -9 %1`.
//!
//! # Invariants
//! - No descendant runs after the last deadline, except for the time that a kill takes. The
//!   exception is a process of another user, which the supervisor may not signal. It warns of such
//!   a process, and waits for it.
//! - When the supervisor exits, `/proc` shows no process of the command, unless [`Terms::linger`]
//!   leaves them running.

mod handle;
mod messages;
pub mod process_tree;
mod supervised;
mod terms;

pub use handle::Supervisor;
pub use messages::{Ended, Moment, Order, Outcome, Report};
pub use terms::Terms;

use crate::Done;
use crate::args::OnLost;
use crate::output::{Failure, Output};
use crate::signals::{ENDING, not_ignored};
use rustix::io::{Errno, ioctl_fionread};
use rustix::process::{Pid, setsid};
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
use std::sync::mpsc::{SyncSender, sync_channel};
use supervised::Supervised;

/// The capacity of the event channel.
const EVENTS_MAX: usize = 64;
/// The signals that `lock run` forwards to its command.
pub const FORWARDED: [i32; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];

/// The job-control signals. The supervisor can receive them until it has left the command's process
/// group.
const STOPPING: [i32; 3] = [SIGTSTP, SIGTTIN, SIGTTOU];

enum Event {
    Order(Order),
    /// The `tercet` process that started this supervisor has exited.
    ToolExited,
    /// A child has exited, or a signal arrived that the supervisor does not act on.
    Wake,
}

/// The process ID and file descriptors through which the supervisor opens its parent's pipes in
/// `/proc`.
#[derive(Clone, Copy, Debug)]
pub struct Pipes {
    pub process: u32,
    pub orders: i32,
    pub report: i32,
}

/// The main function of the supervisor process. Runs the command, and terminates it by the deadline
/// that the tool (the parent `tercet` process) sends and keeps advancing. Then reports to the tool.
pub fn supervise(pipes: Pipes, terms: Terms, command: &[OsString], output: &Output) -> Done {
    let path = |fd: i32| format!("/proc/{}/fd/{fd}", pipes.process);
    let mut orders = File::open(path(pipes.orders))?;
    let mut report_pipe = OpenOptions::new().write(true).open(path(pipes.report))?;

    // The command's orphaned descendants must not escape the deadline.
    process_tree::become_subreaper()?;
    let (events, inbox) = sync_channel(EVENTS_MAX);
    let got_termination_signal = watch_signals(events.clone())?;

    // The command must not start without a deadline. None arrives if the tool has already exited.
    let Some(deadline) = await_deadline(&mut orders, &events) else {
        return Ok(ExitCode::FAILURE);
    };
    forward_orders_in_background(orders, events);

    // Do not start the command if its deadline has already passed, unless `--on-lost warn` was
    // given. The deadline can have passed if this supervisor process was suspended during its
    // startup.
    let is_too_late = terms.on_lost != OnLost::Warn && Moment::now() >= deadline;
    let started = if is_too_late { Err(Report::NotStarted) } else { start(command) };
    let report = match started {
        Err(why_not_started) => why_not_started,
        Ok(child) => {
            let outcome = Supervised::new(child, deadline, terms).run(&inbox, output)?;
            let signalled = got_termination_signal.load(Ordering::SeqCst);
            Report::Ran(Outcome { signalled, ..outcome })
        }
    };

    // Ignore a write error, because the tool may have exited already.
    let _unheard = report.send(&mut report_pipe);
    Ok(ExitCode::SUCCESS)
}

/// Waits for the first deadline, reads any further orders in the pipe, and returns the newest
/// deadline. Returns `None` if the tool has exited.
fn await_deadline(orders: &mut File, events: &SyncSender<Event>) -> Option<Moment> {
    let mut until = None;
    while until.is_none() || ioctl_fionread(&*orders).is_ok_and(|bytes| bytes > 0) {
        match Order::read(orders)? {
            Order::Deadline(newer) => until = Some(newer),
            // Pass other orders to the main loop through `events`. The main loop has not started
            // yet, so `send` would block forever on a full channel. `try_send` drops the order
            // instead. That is acceptable because there are only a few distinct orders, so a full
            // channel most likely has the same order already.
            other => drop(events.try_send(Event::Order(other))),
        }
    }
    until
}

fn start(command: &[OsString]) -> Result<Pid, Report> {
    let spawned = match Command::new(&command[0]).args(&command[1..]).spawn() {
        // As with execvp, the shell runs a script that does not begin with `#!`.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
            Command::new("/bin/sh").args(["-c", "exec \"$0\" \"$@\""]).args(command).spawn()
        }
        spawned => spawned,
    };
    let child = spawned.map_err(|error| {
        let other = if error.kind() == ErrorKind::NotFound { Errno::NOENT } else { Errno::INVAL };
        Report::CannotRun(error.raw_os_error().unwrap_or(other.raw_os_error()))
    })?;

    // Leave the tool's process group, so that signals to that group cannot stop the supervisor.
    // `setsid` fails only if this process already leads its own group, so the error is ignored.
    let _leads_a_group = setsid();
    Ok(Pid::from_child(&child))
}

/// Installs signal handlers that wake the main loop, and returns a flag that any termination signal
/// sets.
///
/// The handlers do not forward signals: a terminal signals the command directly, and `lock run`
/// sends the signals that it receives through the pipe. Signals are caught rather than blocked or
/// ignored, because the command would inherit a blocked or ignored signal.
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
            let Ok(()) = events.send(Event::Wake) else { return };
        }
    });
    Ok(signalled)
}

fn forward_orders_in_background(mut orders: File, events: SyncSender<Event>) {
    std::thread::spawn(move || {
        while let Some(order) = Order::read(&mut orders) {
            let Ok(()) = events.send(Event::Order(order)) else { return };
        }
        let _over = events.send(Event::ToolExited);
    });
}
