//! The supervisor process between `tercet lock run` or `tercet queue work` and their command, started as the hidden command
//! `tercet lock supervise`. `handle` is the tool's side, `messages` the protocol between the two, and `process_tree` finds descendants.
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

pub use handle::Supervisor;
pub use messages::{Ended, Moment, Order, Outcome, Report};

use crate::Done;
use crate::args::OnLost;
use crate::output::Failure;
use crate::signals::{ENDING, heeded};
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

/// How often it looks again at what must end and has not.
const LOOK: Duration = Duration::from_millis(10);
/// How long it waits at most before it looks again.
const LOOK_MAX: Duration = Duration::from_millis(100);
/// Orders and ends of children on their way.
const EVENTS_MAX: usize = 64;
/// The signals that a command may be sent through `lock run`.
pub const PASSED_ON: [i32; 6] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2];

/// The signals of job control. They may come before the supervisor has left the command's process group.
const STOPPING: [i32; 3] = [SIGTSTP, SIGTTIN, SIGTTOU];

/// How a command is ended.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The time from SIGTERM to SIGKILL.
    pub grace: Duration,
    pub on_lost: OnLost,
    /// How long processes may outlive the command before they are ended. None: they are left running if the command exits, and
    /// ended at once if a signal ends it.
    pub linger: Option<Duration>,
}

enum Event {
    Order(Order),
    /// The tool has ended.
    Left,
    /// Some child has ended, or a signal came that is for the command alone.
    Look,
}

/// The pipes to the tool, as it has them open: process and file descriptors.
#[derive(Clone, Copy, Debug)]
pub struct Pipes {
    pub process: u32,
    pub orders: i32,
    pub report: i32,
}

/// Runs the command, and sees that it ends in time.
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
    // This process may have been stopped since the tool started it.
    let started = match terms.on_lost != OnLost::Warn && Moment::now() >= until {
        true => Err(Report::NotStarted),
        false => start(command),
    };
    let told = match started {
        Err(report) => report,
        Ok(child) => {
            let (ending, ended, lost, leftovers_ended) = (None, None, false, false);
            let mut supervised =
                Supervised { child, until, terms, ending, ended, lost, leftovers_ended };
            let how = supervised.attend(&inbox)?;
            let Supervised { lost, leftovers_ended, .. } = supervised;
            let signalled = signalled.load(Ordering::SeqCst);
            Report::Ran(Outcome { how, lost, leftovers_ended, signalled })
        }
    };
    // Where nobody listens any more it is not missed.
    let _unheard = told.send(&mut report);
    Ok(ExitCode::SUCCESS)
}

/// Waits for the first deadline, and reads the orders that came since. None: the tool has ended.
fn newest_deadline(orders: &mut File, events: &SyncSender<Event>) -> Option<Moment> {
    let mut until = None;
    while until.is_none() || ioctl_fionread(&*orders).is_ok_and(|bytes| bytes > 0) {
        match Order::read(orders)? {
            Order::Held(newer) => until = Some(newer),
            // Nobody reads the events yet. When they are full, this signal repeats an earlier one.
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
    // It fails only for the leader of a process group, which is outside the tool's group already.
    let _leads_a_group = setsid();
    Ok(Pid::from_child(&child))
}

struct Supervised {
    child: Pid,
    /// Until when the lock is surely held.
    until: Moment,
    terms: Terms,
    /// Since when everything is told to end.
    ending: Option<Moment>,
    /// How and when the command itself ended; what it began may go on.
    ended: Option<(Ended, Moment)>,
    lost: bool,
    leftovers_ended: bool,
}

impl Supervised {
    /// Keeps the command until nothing of it is left.
    fn attend(&mut self, inbox: &Receiver<Event>) -> Result<Ended, Failure> {
        loop {
            let is_empty = self.reap()?;
            let now = Moment::now();
            if is_empty || self.leaves_the_rest() {
                self.lost |= now > self.until;
                return Ok(self.ended.expect("the command is one of those that were reaped").0);
            }
            // The clock by which it waits stands still while the machine sleeps; the lock's does not.
            let wait = self.end_in_time(now)?.min(LOOK_MAX);
            match inbox.recv_timeout(wait) {
                Ok(Event::Order(Order::Held(until))) => self.until = until,
                Ok(Event::Order(Order::Signal(signal))) => self.pass_on(signal)?,
                Ok(Event::Order(Order::StopLingering)) => self.terms.linger = Some(Duration::ZERO),
                Ok(Event::Left) => self.begin_end(Moment::now())?,
                Ok(Event::Look) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    unreachable!("the signals' thread keeps its sender")
                }
            }
        }
    }

    /// Takes notice of all that ended; says whether nothing is left.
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

    /// Whether the command has exited, and the processes that outlive it are to be left running.
    fn leaves_the_rest(&self) -> bool {
        let has_exited = matches!(self.ended, Some((Ended::Status(_), _)));
        has_exited && self.ending.is_none() && self.terms.linger.is_none()
    }

    /// Ends everything as far as it is time to; says when to look again.
    fn end_in_time(&mut self, now: Moment) -> Result<Duration, Failure> {
        let Terms { grace, on_lost, linger } = self.terms;
        let soften = match on_lost {
            OnLost::Term => self.until.before(grace),
            OnLost::Kill => self.until,
            OnLost::Warn => Moment::NEVER,
        };
        if now >= soften {
            self.lost |= self.ended.is_none() || self.ending.is_none();
            self.begin_end(now)?;
        }
        let lingers =
            self.ended.map_or(Moment::NEVER, |(_, at)| at.after(linger.unwrap_or_default()));
        if now >= lingers && self.ending.is_none() {
            self.leftovers_ended = true;
            self.begin_end(now)?;
        }
        let Some(since) = self.ending else { return Ok(soften.min(lingers).since(now)) };
        let kill_at = self.kill_at(since);
        if now < kill_at {
            return Ok(kill_at.since(now));
        }
        // Again and again: what is killed may have begun something a moment before.
        process_tree::signal_all(Signal::KILL)?;
        Ok(LOOK)
    }

    /// When processes are killed that were told to end at `since`.
    fn kill_at(&self, since: Moment) -> Moment {
        match self.terms.on_lost {
            OnLost::Term | OnLost::Kill => self.until.min(since.after(self.terms.grace)),
            OnLost::Warn => since.after(self.terms.grace),
        }
    }

    /// Tells everything to end, once. Without time for that, nothing is told: a handler of SIGTERM could report success.
    fn begin_end(&mut self, now: Moment) -> Result<(), Failure> {
        if self.ending.is_some() {
            return Ok(());
        }
        self.ending = Some(now);
        if now < self.kill_at(now) {
            process_tree::signal_all(Signal::TERM)?;
            // A process that Ctrl-Z stopped needs this to use its grace time.
            process_tree::signal_all(Signal::CONT)?;
        }
        Ok(())
    }

    /// Sends on what `lock run` was sent: what ends a process to all, anything else to the command.
    fn pass_on(&mut self, signal: i32) -> Result<(), Failure> {
        let Some(named) = Signal::from_named_raw(signal) else { return Ok(()) };
        if ENDING.contains(&signal) {
            return Ok(process_tree::signal_all(named)?);
        }
        if self.ended.is_none() {
            // It was not reaped, so the number is still its own.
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

/// Hears the signals and does nothing: a terminal sends them to the command itself, and what `lock run` was sent it
/// passes on. They are not blocked or ignored, since the command would inherit that. The flag is set by those that end
/// processes.
fn watch_signals(events: SyncSender<Event>) -> Result<Arc<AtomicBool>, Failure> {
    let mut heard = heeded(&[&PASSED_ON[..], &STOPPING[..]].concat())?;
    let signalled = Arc::new(AtomicBool::new(false));
    for signal in heard.iter().filter(|signal| ENDING.contains(signal)) {
        signal_hook::flag::register(*signal, Arc::clone(&signalled))?;
    }
    heard.push(SIGCHLD);
    let mut signals = Signals::new(heard)?;
    std::thread::spawn(move || {
        for _ in signals.forever() {
            if events.send(Event::Look).is_err() {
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
        let _over = events.send(Event::Left);
    });
}
