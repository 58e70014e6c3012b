//! `tercet lock run`: runs a command while holding a lock.
//!
//! # How it works
//! One thread turns signals into events, another waits for the grant and then for its loss, and the
//! main thread acts on the events. The command runs under a [`Supervisor`] process, which
//! terminates it and its descendants before the lock can be granted again, even if this process is
//! stopped or killed. If the supervisor is killed, this process inherits the descendants and
//! terminates them.
//!
//! A terminal sends Ctrl-C to the whole foreground process group, which includes the command. This
//! process therefore ignores signals from the kernel, except a hangup that only it receives, and
//! forwards those from other processes. Without a terminal the command gets its own process group,
//! so that a signal to the group of `tercet` does not reach it twice.

use super::{Share, clarify_if_closed, connect_within};
use crate::Done;
use crate::args::{Common, ForwardTo, OnLost};
use crate::output::{Failure, Output, exit, name};
use crate::signals::{CLOSE_MAX, ENDING, end_by, not_ignored};
use crate::supervisor::{Ended, FORWARDED, Moment, Order, Outcome, Report, Supervisor, Terms};
use client::{Client, Code, Error, LockGuard};
use rustix::process::{getpid, getsid};
use serde_json::{Value, json};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::low_level::siginfo::{Cause, Origin};
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use wire::text::Readable;

const DEFAULT_WAIT: Duration = Duration::from_secs(600);
/// The interval at which the lock's state is polled between events.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// The capacity of the event channel. It fits one event for each kind of signal that this process
/// handles, one for the lock's grant and one for its loss. Senders block when it is full.
const EVENTS_MAX: usize = 9;

/// The environment variable that lists the owner numbers of the enclosing runs, outermost first.
const OUTER_RUNS: &str = "TERCET_LOCK_OWNERS";

/// The options of `tercet lock run`.
#[derive(Clone)]
pub struct RunOptions {
    pub name: OsString,
    /// The time to wait for the cluster and the lock. Without it, only the lock is awaited, for
    /// `DEFAULT_WAIT`.
    pub wait: Option<Duration>,
    pub share: Share,
    /// The number of permits, if the lock is a semaphore.
    pub permits: Option<u32>,
    pub min_hold: Duration,
    pub ttl: Duration,
    pub grace: Duration,
    /// The time for which the command's descendants may keep running after it exits.
    pub linger: Duration,
    pub on_lost: OnLost,
    pub forward_to: ForwardTo,
    /// The exit status to use if other clients hold the lock throughout the wait.
    pub conflict_exit_code: Option<u8>,
    /// A description of this holder, visible to any client that inspects the lock.
    pub note: String,
}

/// Returns the default note, the program's file name. Arguments are omitted, because they may
/// contain passwords.
pub fn default_note(command: &[OsString]) -> String {
    Path::new(&command[0]).file_name().unwrap_or_default().to_string_lossy().into_owned()
}

impl RunOptions {
    /// The time between SIGTERM and SIGKILL: `--grace`, capped at a third of the TTL.
    ///
    /// SIGTERM is sent as soon as the lock is within this time of expiring, and each heartbeat
    /// postpones the expiry. If the grace period were close to the TTL, a single late heartbeat
    /// would be enough to trigger SIGTERM.
    fn grace(&self) -> Duration {
        self.grace.min(crate::args::grace_max(self.ttl))
    }

    fn acquire(&self, client: &Client, wait: Duration) -> Result<LockGuard, Error> {
        let lock = client.lock(self.name.as_bytes()).note(&self.note).inside(outer_runs());
        let lock = match self.permits {
            Some(permits) => lock.permits(1, permits),
            None => self.share.apply(lock).hold_at_least(self.min_hold),
        };
        lock.acquire_within(wait).wait()
    }

    fn acquire_failure(&self, error: Error) -> Failure {
        let is_conflict =
            matches!(error.code(), Some(Code::LockHeld | Code::LockTimeout | Code::WaitersFull));
        match self.conflict_exit_code.filter(|_| is_conflict) {
            Some(status) => Failure::As(status, error),
            None => Failure::Client(error),
        }
    }
}

/// Returns the owner numbers of the runs whose commands have started this one.
fn outer_runs() -> Vec<u64> {
    let owners = std::env::var(OUTER_RUNS).unwrap_or_default();
    owners.split(',').filter_map(|owner| u64::from_str_radix(owner, 16).ok()).collect()
}

/// Returns the value of `OUTER_RUNS` for the command that runs under `guard`.
fn runs_around_command(guard: &LockGuard) -> String {
    let owners = outer_runs().into_iter().chain([client::locks::owner(guard.session())]);
    owners.map(|owner| format!("{owner:016x}")).collect::<Vec<_>>().join(",")
}

enum Event {
    Signal(Origin),
    Granted(Result<LockGuard, Error>),
    Lost,
}

/// The way in which the wait for the lock has ended.
enum WaitEnd {
    Granted(LockGuard),
    Failed(Error),
    Signal(i32),
}

/// Runs a command while holding a lock, and returns the command's exit status.
pub fn run(common: &Common, options: &RunOptions, command: &[OsString], output: &Output) -> Done {
    // Check this first, so that a mistyped command fails without waiting for the lock.
    if !is_found(&command[0]) {
        return Err(cannot_run(&command[0], rustix::io::Errno::NOENT.raw_os_error()));
    }

    let (client, lock_wait) = connect(common, options, output)?;

    let (events, inbox) = sync_channel(EVENTS_MAX);
    let got_sigint = watch_signals(events.clone())?;
    acquire_in_background(client.clone(), options.clone(), lock_wait, events.clone());

    let guard = match await_grant(&inbox) {
        WaitEnd::Granted(guard) => guard,
        WaitEnd::Failed(error) => {
            let failure =
                clarify_if_closed(&client, &options.name, options.acquire_failure(error), output);
            client.close_within(CLOSE_MAX);
            return Err(failure);
        }
        WaitEnd::Signal(signal) => {
            client.close_within(CLOSE_MAX);
            return Ok(ExitCode::from(signal_exit_status(signal)));
        }
    };

    // Check that the lock is still held, because this process may have been suspended since the
    // grant arrived.
    if guard.lost().is_some() {
        return Err(release_and_fail(client, options, not_started(&guard), guard));
    }

    let fence = guard.fence();
    send_loss_in_background(&guard, events);

    let outcome = match supervise(options, command, &guard, &inbox, output)? {
        Some(Report::Ran(outcome)) => Some(outcome),
        Some(Report::NotStarted) => {
            return Err(release_and_fail(client, options, not_started(&guard), guard));
        }
        Some(Report::CannotRun(error)) => {
            return Err(release_and_fail(client, options, cannot_run(&command[0], error), guard));
        }
        // The supervisor was killed.
        None => None,
    };

    let why_lost = release_and_check_loss(client, guard, outcome);
    let status = report_outcome(output, options, fence, outcome, why_lost.as_deref())?;

    // After Ctrl-C, a shell leaves its script or loop only if this process dies of SIGINT.
    die_if_interrupted(outcome, status, &got_sigint);
    Ok(ExitCode::from(status))
}

/// Makes this process die of SIGINT if Ctrl-C has killed the command. A shell leaves its script or
/// loop at Ctrl-C only if its child, which is this process, has died of the signal.
fn die_if_interrupted(outcome: Option<Outcome>, status: u8, got_sigint: &AtomicBool) {
    let command_died_of_sigint = outcome.is_some_and(|it| it.how == Ended::Signal(SIGINT));
    // The status for a lost lock takes precedence over the command's.
    let is_commands_status = status == signal_exit_status(SIGINT);
    if command_died_of_sigint && is_commands_status && got_sigint.load(Ordering::SeqCst) {
        end_by(SIGINT);
    }
}

/// Connects to the cluster. Also returns the time for which to wait for the lock.
fn connect(
    common: &Common,
    options: &RunOptions,
    output: &Output,
) -> Result<(Client, Duration), Failure> {
    match options.wait {
        // Connecting and acquiring share the time that `--wait` allows.
        Some(wait) => connect_within(common, options.ttl, wait, output),
        // Without `--wait`, try to connect only once.
        None => {
            let (client, _) = connect_within(common, options.ttl, Duration::ZERO, output)?;
            Ok((client, DEFAULT_WAIT))
        }
    }
}

/// Waits for the result of [`acquire_in_background`], or for any signal but SIGCHLD.
fn await_grant(inbox: &Receiver<Event>) -> WaitEnd {
    loop {
        match inbox.recv() {
            Ok(Event::Granted(Ok(guard))) => return WaitEnd::Granted(guard),
            Ok(Event::Granted(Err(error))) => return WaitEnd::Failed(error),
            Ok(Event::Signal(Origin { signal: SIGCHLD, .. }) | Event::Lost) => {}
            Ok(Event::Signal(Origin { signal, .. })) => return WaitEnd::Signal(signal),
            Err(_) => unreachable!("the signals' thread keeps its sender"),
        }
    }
}

/// Waits for the lock on a new thread, which sends the result as an event.
fn acquire_in_background(
    client: Client,
    options: RunOptions,
    wait: Duration,
    events: SyncSender<Event>,
) {
    std::thread::spawn(move || events.send(Event::Granted(options.acquire(&client, wait))));
}

/// Waits for the loss of the lock on a new thread, which then sends an event.
fn send_loss_in_background(guard: &LockGuard, events: SyncSender<Event>) {
    let until_lost = guard.until_lost();
    std::thread::spawn(move || {
        let Ok(_why) = until_lost.wait() else { return };
        let _over = events.send(Event::Lost);
    });
}

/// Releases the lock after its command has ended. If the lock was lost meanwhile, returns the
/// reason.
fn release_and_check_loss(
    client: Client,
    guard: LockGuard,
    outcome: Option<Outcome>,
) -> Option<String> {
    let why = outcome.is_none_or(|outcome| outcome.lost).then(|| match guard.lost() {
        Some(error) => error.to_string(),
        None if outcome.is_none() => String::from("what watched over the command was killed"),
        None => String::from("no heartbeat was confirmed in time"),
    });

    let was_held = guard.is_valid();
    let reported = guard.lost();
    let released = guard.release().wait();
    client.close_within(CLOSE_MAX);

    // Report the lock as lost if it was revoked too late for the supervisor to notice. There are
    // two signs of that: the guard has been notified of the revocation (`reported`), or the guard
    // still looked valid (`was_held`) but the cluster refused the release.
    let taken = reported.or(released.err().filter(|_| was_held));
    let taken = taken.filter(|error| matches!(error, Error::Refused { .. }));
    why.or(taken.map(|error| error.to_string()))
}

/// Releases the lock of a command that never started, and returns `failure`. It cancels
/// `--min-hold`, so that another client can run the job without waiting.
fn release_and_fail(
    client: Client,
    options: &RunOptions,
    failure: Failure,
    guard: LockGuard,
) -> Failure {
    if !options.min_hold.is_zero() && guard.is_valid() {
        // A downgrade cancels the minimum hold time. Even if it fails, closing the session releases
        // the lock.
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

/// Reports the outcome as JSON or text, and returns the exit status. `outcome` is `None` if the
/// supervisor was killed, and `why_lost` is `None` unless the lock was lost. With text output, a
/// loss is returned as an error, unless `--on-lost` asks only for a warning.
fn report_outcome(
    output: &Output,
    options: &RunOptions,
    fence: u64,
    outcome: Option<Outcome>,
    why_lost: Option<&str>,
) -> Result<u8, Failure> {
    if outcome.is_some_and(|it| it.leftovers_ended) {
        warn_of_leftovers(output, options.linger);
    }

    let is_loss_fatal = why_lost.is_some() && options.on_lost != OnLost::Warn;
    let status = if is_loss_fatal { exit::LOST } else { exit_status(outcome) };

    if output.json {
        output.report(&document(options, fence, status, outcome, why_lost));
        return Ok(status);
    }

    // The text output mentions only the loss of the lock.
    match why_lost {
        None => Ok(status),
        Some(why) if is_loss_fatal => {
            Err(Failure::Other(status, format!("{}: {why}", effect_of_loss(outcome))))
        }
        Some(why) => {
            output.note(&format!(
                "tercet: warning: the lock was lost while the command ran: {why}"
            ))?;
            Ok(status)
        }
    }
}

/// Warns that descendants of the command were terminated.
fn warn_of_leftovers(output: &Output, linger: Duration) {
    // Ignore a write error, so that it does not replace the command's exit status.
    let _unread = output.note(&format!(
        "tercet: warning: processes that the command left running were terminated, so their output may be \
         incomplete. Wait for them in the command, or raise --linger (now {linger:?})"
    ));
}

/// Returns the command's exit status as a shell would show it, or [`exit::LOST`] if the supervisor
/// was killed.
fn exit_status(outcome: Option<Outcome>) -> u8 {
    match outcome.map(|it| it.how) {
        Some(Ended::Status(status)) => u8::try_from(status & 0xff).unwrap_or(exit::FAILED),
        Some(Ended::Signal(signal)) => signal_exit_status(signal),
        None => exit::LOST,
    }
}

/// Returns the JSON report of a run. `exit_status` is that of this process.
fn document(
    options: &RunOptions,
    fence: u64,
    exit_status: u8,
    outcome: Option<Outcome>,
    why_lost: Option<&str>,
) -> Value {
    let how = outcome.map(|it| it.how);
    json!({
        "lock": name(options.name.as_bytes()),
        "fence": fence,
        "exit": exit_status,
        "status": match how { Some(Ended::Status(status)) => Some(status), _ => None },
        "signal": match how { Some(Ended::Signal(signal)) => Some(signal), _ => None },
        "lost": why_lost.is_some(),
        "why": why_lost,
        "stopped": was_stopped(outcome),
        "overran": outcome.is_some_and(|it| it.overran),
        "leftovers_ended": outcome.is_some_and(|it| it.leftovers_ended),
    })
}

/// Describes what the loss of the lock meant for the command.
fn effect_of_loss(outcome: Option<Outcome>) -> &'static str {
    if outcome.is_some_and(|it| it.overran) {
        "the command could not be stopped, and ran on without the lock"
    } else if was_stopped(outcome) {
        "the command was stopped"
    } else {
        "the lock was lost while the command ran"
    }
}

/// True if the supervisor or this process has stopped the command.
fn was_stopped(outcome: Option<Outcome>) -> bool {
    // Without an outcome, the supervisor was killed, and this process has killed the command.
    outcome.is_none_or(|it| it.stopped)
}

/// Runs the command under a supervisor, forwarding signals and the lock's deadline. Returns `None`
/// if the supervisor was killed.
fn supervise(
    options: &RunOptions,
    command: &[OsString],
    guard: &LockGuard,
    inbox: &Receiver<Event>,
    output: &Output,
) -> Result<Option<Report>, Failure> {
    let terms =
        Terms { grace: options.grace(), on_lost: options.on_lost, linger: Some(options.linger) };
    let mut supervisor =
        Supervisor::start(terms, command, output, |process| prepare(process, options, guard))?;

    while !supervisor.has_ended()? {
        update_deadline(&mut supervisor, options, guard);
        match inbox.recv_timeout(POLL_EVERY) {
            Ok(Event::Signal(origin)) => relay_signal(&mut supervisor, options, &origin),
            // The loss of the lock only wakes this loop. `update_deadline` acts on it.
            Ok(_) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => {
                unreachable!("the signals' thread keeps its sender")
            }
        }
    }

    // If the supervisor was killed, `finish` kills all descendants except other supervisors and
    // theirs. This process has no other supervisor.
    let other_supervisors = &[];
    supervisor.finish(other_supervisors)
}

/// Sets the environment variables that describe the lock to the command, and the process group.
fn prepare(process: &mut Command, options: &RunOptions, guard: &LockGuard) {
    process.env("TERCET_LOCK_NAME", &options.name);
    process.env("TERCET_LOCK_FENCE", guard.fence().to_string());
    // A `tercet lock run` inside the command reads this, to name the runs that enclose it.
    process.env(OUTER_RUNS, runs_around_command(guard));

    // Without a terminal the command gets its own process group, so that a signal to the group of
    // `tercet` does not reach it twice.
    let has_terminal = File::open("/dev/tty").is_ok();
    if !has_terminal {
        process.process_group(0);
    }
}

/// Sends the supervisor the orders that follow from a signal to this process.
fn relay_signal(supervisor: &mut Supervisor, options: &RunOptions, origin: &Origin) {
    let is_ending = ENDING.contains(&origin.signal);
    if is_ending {
        supervisor.order(Order::StopLingering);
    }

    if should_forward(origin) {
        let signal = origin.signal;
        let is_for_all = is_ending && options.forward_to == ForwardTo::All;
        supervisor.order(if is_for_all { Order::SignalAll(signal) } else { Order::Signal(signal) });
    }
}

fn update_deadline(supervisor: &mut Supervisor, options: &RunOptions, guard: &LockGuard) {
    if let Some(Error::Refused { .. }) = guard.lost() {
        // The lock was revoked and may already have a new holder, so give the supervisor a final
        // deadline.
        return supervisor.revoke(match options.on_lost {
            OnLost::Term => options.grace(),
            OnLost::Kill | OnLost::Warn => Duration::ZERO,
        });
    }

    // Read the clock before the remaining time, so that a suspension between the two can only make
    // the deadline earlier.
    let now = Moment::now();
    supervisor.hold_until(deadline(now, guard.remaining(), options.ttl));
}

/// Returns the time by which the command must be killed, if its lock is held for `remaining` from
/// `now`.
fn deadline(now: Moment, remaining: Duration, ttl: Duration) -> Moment {
    match remaining {
        Duration::ZERO => Moment::PAST,
        // Subtract a margin, so that the kill completes before the lock can expire.
        remaining => now.after(remaining).before(ttl / 20),
    }
}

/// True if the command has not received the signal itself. The kernel sends terminal signals such
/// as Ctrl-C to the whole foreground process group, but a hangup only to the session's leader.
fn should_forward(origin: &Origin) -> bool {
    match (origin.signal, origin.cause) {
        (SIGCHLD, _) => false,
        (SIGHUP, Cause::Kernel) => getsid(None) == Ok(getpid()),
        (_, cause) => cause != Cause::Kernel,
    }
}

/// Turns SIGCHLD, and each signal that must be forwarded to the command, into an event. Returns a
/// flag that SIGINT sets.
fn watch_signals(events: SyncSender<Event>) -> Result<Arc<AtomicBool>, Failure> {
    let mut watched = not_ignored(&FORWARDED)?;
    let interrupted = Arc::new(AtomicBool::new(false));
    if watched.contains(&SIGINT) {
        signal_hook::flag::register(SIGINT, Arc::clone(&interrupted))?;
    }

    watched.push(SIGCHLD);
    let mut signals = SignalsInfo::<WithOrigin>::new(watched)?;
    std::thread::spawn(move || {
        for origin in signals.forever() {
            let Ok(()) = events.send(Event::Signal(origin)) else { return };
        }
    });
    Ok(interrupted)
}

/// Checks, as far as possible without running it, that the command exists.
fn is_found(command: &OsString) -> bool {
    if command.as_bytes().contains(&b'/') {
        return Path::new(command).exists();
    }

    match std::env::var_os("PATH") {
        Some(paths) => std::env::split_paths(&paths).any(|path| path.join(command).exists()),
        None => true,
    }
}

fn cannot_run(command: &OsString, error: i32) -> Failure {
    let not_found = error == rustix::io::Errno::NOENT.raw_os_error();
    let status = if not_found { exit::NOT_FOUND } else { exit::CANNOT_RUN };
    let why = std::io::Error::from_raw_os_error(error);
    Failure::Other(status, format!("{}: {why}", command.as_bytes().readable()))
}

/// Returns the exit status that a shell shows for a process that `signal` has killed.
fn signal_exit_status(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(exit::FAILED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_killed_5_percent_of_the_ttl_before_its_lock_can_expire() {
        let deadline = |remaining| deadline(Moment(5_000), remaining, Duration::from_nanos(1_000));
        assert_eq!(deadline(Duration::from_nanos(600)), Moment(5_550));
        assert_eq!(deadline(Duration::ZERO), Moment::PAST);
    }
}
