//! `tercet lock run`: runs a command while holding a lock.
//!
//! # How it works
//! One thread turns signals into events, another waits for the grant and then for its loss, and the main thread acts on the events. The
//! command runs under a [`Supervisor`] process, which terminates it and its descendants before the lock can be granted again, even if this
//! process is stopped or killed. If the supervisor is killed, this process inherits the descendants and terminates them.
//!
//! A terminal sends Ctrl-C to the whole foreground process group, which includes the command. This process therefore ignores signals from
//! the kernel and forwards only those from other processes. Without a terminal the command gets its own process group, so that a signal
//! to the group of `tercet` does not reach it twice.

use super::{Share, explain};
use crate::Done;
use crate::args::{Common, OnLost};
use crate::output::{Failure, Output, exit, name};
use crate::signals::{CLOSE_MAX, ENDING, heeded};
use crate::supervisor::{Ended, Moment, Order, Outcome, PASSED_ON, Report, Supervisor, Terms};
use client::{Client, Code, Error, LockGuard};
use serde_json::json;
use signal_hook::consts::SIGCHLD;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::low_level::siginfo::{Cause, Origin};
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use wire::text::Readable;

/// How often the lock is looked at while nothing happens.
const LOOK: Duration = Duration::from_millis(50);
/// Events on their way: each of the signals once, the grant, and its loss. More of them wait where they arise.
const EVENTS_MAX: usize = 9;

/// Under what the command runs.
#[derive(Clone)]
pub struct Under {
    pub name: OsString,
    pub wait: Duration,
    pub share: Share,
    /// Of a semaphore.
    pub permits: Option<u32>,
    pub min_hold: Duration,
    pub ttl: Duration,
    pub grace: Duration,
    /// How long processes may outlive the command.
    pub linger: Duration,
    pub on_lost: OnLost,
    /// The exit status if others have the lock.
    pub conflict: Option<u8>,
    /// Shown to everybody who looks at the lock.
    pub note: String,
}

/// The default note: the program's file name. Its arguments may hold passwords.
pub fn note_of(command: &[OsString]) -> String {
    Path::new(&command[0]).file_name().unwrap_or_default().to_string_lossy().into_owned()
}

impl Under {
    /// The grace time lies before the moment at which the lock may be free, so it is at most a third of what the lock
    /// outlives its last confirmation by: else the first heartbeat that is late would end the command.
    fn grace(&self) -> Duration {
        self.grace.min(crate::args::grace_max(self.ttl))
    }

    fn acquire(&self, client: &Client) -> Result<LockGuard, Error> {
        let lock = client.lock(self.name.as_bytes()).note(&self.note);
        let lock = match self.permits {
            Some(permits) => lock.permits(1, permits),
            None => self.share.apply(lock).hold_at_least(self.min_hold),
        };
        lock.acquire_within(self.wait).wait()
    }

    fn not_acquired(&self, error: Error) -> Failure {
        let others =
            matches!(error.code(), Some(Code::LockHeld | Code::LockTimeout | Code::WaitersFull));
        match self.conflict.filter(|_| others) {
            Some(status) => Failure::As(status, error),
            None => Failure::Client(error),
        }
    }
}

enum Event {
    Signal(Origin),
    Granted(Result<LockGuard, Error>),
    Lost,
}

/// Runs a command under a lock and gives its exit status.
pub fn run(common: &Common, under: &Under, command: &[OsString], output: &Output) -> Done {
    let (events, inbox) = sync_channel(EVENTS_MAX);
    watch_signals(events.clone())?;
    // Before the lock: a typing error should not have to wait for it.
    if !is_found(&command[0]) {
        return Err(cannot_run(&command[0], rustix::io::Errno::NOENT.raw_os_error()));
    }
    let client = common.config(under.ttl).connect()?;
    let (asks, asked, told) = (client.clone(), under.clone(), events.clone());
    std::thread::spawn(move || told.send(Event::Granted(asked.acquire(&asks))));
    let guard = loop {
        match inbox.recv() {
            Ok(Event::Granted(Ok(guard))) => break guard,
            Ok(Event::Granted(Err(error))) => {
                let failure = explain(&client, &under.name, under.not_acquired(error), output);
                client.close_within(CLOSE_MAX);
                return Err(failure);
            }
            Ok(Event::Signal(Origin { signal: SIGCHLD, .. }) | Event::Lost) => {}
            Ok(Event::Signal(Origin { signal, .. })) => {
                client.close_within(CLOSE_MAX);
                return Ok(ended_by(signal));
            }
            Err(_) => unreachable!("the signals' thread keeps its sender"),
        }
    };
    // This process may have stood still while the answer waited for it.
    if guard.lost().is_some() {
        return Err(give_up(client, under, not_started(&guard), guard));
    }
    let (fence, lost) = (guard.fence(), guard.until_lost());
    std::thread::spawn(move || lost.wait().map(|_| events.send(Event::Lost)));
    let outcome = match supervise(under, command, &guard, &inbox)? {
        Some(Report::Ran(outcome)) => Some(outcome),
        Some(Report::NotStarted) => return Err(give_up(client, under, not_started(&guard), guard)),
        Some(Report::CannotRun(error)) => {
            return Err(give_up(client, under, cannot_run(&command[0], error), guard));
        }
        None => None,
    };
    let why = outcome.is_none_or(|outcome| outcome.lost).then(|| match guard.lost() {
        Some(error) => error.to_string(),
        None if outcome.is_none() => String::from("what watched over the command was killed"),
        None => String::from("no heartbeat was confirmed in time"),
    });
    let (was_held, told) = (guard.is_valid(), guard.lost());
    let released = guard.release().wait();
    client.close_within(CLOSE_MAX);
    // Refused while it was surely held: it was lost before. Perhaps that was told just now.
    let taken = told.or(released.err().filter(|_| was_held));
    let taken = taken.filter(|error| matches!(error, Error::Refused { .. }));
    let why = why.or(taken.map(|error| error.to_string()));
    tell(output, under, fence, outcome, why.as_deref())
}

/// Releases the lock of a command that never started, without its minimum hold time: the job is still to be done.
fn give_up(client: Client, under: &Under, failure: Failure, guard: LockGuard) -> Failure {
    if !under.min_hold.is_zero() && guard.is_valid() {
        // A downgrade gives up the hold time. Closing the session releases the lock, however this ends.
        drop(guard.downgrade().wait());
    }
    client.close_within(CLOSE_MAX);
    failure
}

fn not_started(guard: &LockGuard) -> Failure {
    let other = "a signal arrived first, or no heartbeat was confirmed in time";
    let why = guard.lost().map_or(String::from(other), |error| error.to_string());
    Failure::Other(exit::LOST, format!("the command was not started: {why}"))
}

/// Says how it went, in a document or in words, and gives the exit status.
fn tell(
    output: &Output,
    under: &Under,
    fence: u64,
    outcome: Option<Outcome>,
    lost: Option<&str>,
) -> Done {
    let how = outcome.map(|outcome| outcome.how);
    let leftovers_ended = outcome.is_some_and(|outcome| outcome.leftovers_ended);
    if leftovers_ended {
        // The command's exit status is kept, whether or not this can be written.
        let _unread = output.note(&format!(
            "tercet: warning: processes that the command left running were terminated, so their output may be \
             incomplete. Wait for them in the command, or raise --linger (now {:?})",
            under.linger
        ));
    }
    let stopped = lost.is_some() && under.on_lost != OnLost::Warn;
    let status = match how {
        _ if stopped => exit::LOST,
        None => exit::LOST,
        Some(Ended::Status(status)) => u8::try_from(status & 0xff).unwrap_or(exit::FAILED),
        Some(Ended::Signal(signal)) => status_of(signal),
    };
    if output.json {
        output.report(&json!({
            "lock": name(under.name.as_bytes()),
            "fence": fence,
            "exit": status,
            "status": match how { Some(Ended::Status(status)) => Some(status), _ => None },
            "signal": match how { Some(Ended::Signal(signal)) => Some(signal), _ => None },
            "lost": lost.is_some(),
            "why": lost,
            "leftovers_ended": leftovers_ended,
        }));
    } else if let Some(why) = lost.filter(|_| !stopped) {
        output.note(&format!("tercet: warning: the lock was lost while the command ran: {why}"))?;
    } else if let Some(why) = lost {
        return Err(Failure::Other(status, format!("the command was stopped: {why}")));
    }
    Ok(ExitCode::from(status))
}

/// Runs the command under a supervisor: passes signals on, and keeps its deadline at the lock's. None: the supervisor was
/// killed.
fn supervise(
    under: &Under,
    command: &[OsString],
    guard: &LockGuard,
    inbox: &Receiver<Event>,
) -> Result<Option<Report>, Failure> {
    let terms = Terms { grace: under.grace(), on_lost: under.on_lost, linger: Some(under.linger) };
    let mut supervisor = Supervisor::start(terms, command, |process| {
        process.env("TERCET_LOCK_NAME", &under.name);
        process.env("TERCET_LOCK_FENCE", guard.fence().to_string());
        if File::open("/dev/tty").is_err() {
            process.process_group(0);
        }
    })?;
    while !supervisor.has_ended()? {
        move_deadline(&mut supervisor, under, guard);
        match inbox.recv_timeout(LOOK) {
            Ok(Event::Signal(origin)) => {
                if is_to_pass_on(&origin) {
                    supervisor.order(Order::Signal(origin.signal));
                }
                if ENDING.contains(&origin.signal) {
                    supervisor.order(Order::StopLingering);
                }
            }
            Ok(_) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                unreachable!("the signals' thread keeps its sender")
            }
        }
    }
    supervisor.finish()
}

fn move_deadline(supervisor: &mut Supervisor, under: &Under, guard: &LockGuard) {
    if let Some(Error::Refused { .. }) = guard.lost() {
        // The lock was revoked, and may be somebody else's already.
        return supervisor.revoke(match under.on_lost {
            OnLost::Term => under.grace(),
            OnLost::Kill | OnLost::Warn => Duration::ZERO,
        });
    }
    // In this order: between the two a moment may pass, or an hour.
    let now = Moment::now();
    match guard.remaining() {
        Duration::ZERO => supervisor.hold_until(Moment::PAST),
        // The margin is the time that a kill may take.
        remaining => supervisor.hold_until(now.after(remaining).before(under.ttl / 20)),
    }
}

/// Whether some process sent a signal: what the kernel sends for a terminal, it sends to the command itself.
fn is_to_pass_on(origin: &Origin) -> bool {
    origin.signal != SIGCHLD && origin.cause != Cause::Kernel
}

/// Turns the signals that end or tell a process something into events.
fn watch_signals(events: SyncSender<Event>) -> Result<(), Failure> {
    let mut watched = heeded(&PASSED_ON)?;
    watched.push(SIGCHLD);
    let mut signals = SignalsInfo::<WithOrigin>::new(watched)?;
    std::thread::spawn(move || {
        for origin in signals.forever() {
            if events.send(Event::Signal(origin)).is_err() {
                return;
            }
        }
    });
    Ok(())
}

/// Whether there is such a command, as far as can be told before it is run.
fn is_found(command: &OsString) -> bool {
    let paths = match command.as_bytes().contains(&b'/') {
        true => None,
        false => std::env::var_os("PATH"),
    };
    match paths {
        Some(paths) => std::env::split_paths(&paths).any(|path| path.join(command).exists()),
        None => !command.as_bytes().contains(&b'/') || Path::new(command).exists(),
    }
}

fn cannot_run(command: &OsString, error: i32) -> Failure {
    let not_found = error == rustix::io::Errno::NOENT.raw_os_error();
    let status = if not_found { exit::NOT_FOUND } else { exit::CANNOT_RUN };
    let why = std::io::Error::from_raw_os_error(error);
    Failure::Other(status, format!("{}: {why}", command.as_bytes().readable()))
}

fn ended_by(signal: i32) -> ExitCode {
    ExitCode::from(status_of(signal))
}

fn status_of(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(exit::FAILED)
}
