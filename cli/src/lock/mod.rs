//! `tercet lock`: dispatches its subcommands, and implements `acquire` and `release`.
//!
//! `run` holds a lock while a command runs, and `revoke` ends other clients' grants. `inspect`,
//! `history`, `why` and `graph` only read.

mod revoke;
mod graph;
pub mod history;
mod inspect;
mod run;
mod why;

use crate::args::{Common, Lock, Session};
use crate::output::{Failure, Output, hex, name};
use crate::{Done, signals, supervisor};
use client::{Client, Code, Error};
use serde_json::json;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use wire::text::{Readable, shell_word};

const WAIT_MIN: Duration = Duration::from_millis(1);
const CONNECT_PAUSE: Duration = Duration::from_millis(250);

pub fn lock(common: &Common, command: Lock, output: &Output) -> Done {
    match command {
        Lock::Acquire { name, ttl, wait, shared } => {
            acquire(common, &name, ttl, wait, Share::of(shared), output)
        }
        Lock::Release { name, session, fence } => release(common, &name, session, fence, output),
        Lock::Ls { prefix, namespace, waiters } => {
            let namespace_prefix = namespace.map(|mut name| {
                name.push("/");
                name
            });
            let prefix = prefix.or(namespace_prefix);
            inspect::list(common, prefix.as_deref(), waiters, output)
        }
        Lock::Show { name } => inspect::show(common, &name, output),
        Lock::History(of) | Lock::Journal(of) => match of.name {
            Some(name) => history::of_lock(common, &name, output),
            None if of.revoked => history::revoked(common, output),
            None => history::deadlocks(common, output),
        },
        Lock::Top { count } => history::top(common, count, output),
        Lock::Revoke(it) | Lock::Break(it) => revoke::revoke(common, &it, output),
        Lock::Why { name } => why::why(common, &name, output),
        Lock::Graph { dot, svg } => graph::graph(common, graph::Form::of(dot, svg), output),
        #[rustfmt::skip]
        Lock::Run {
            name, wait, shared, ttl, grace, linger, permits, min_hold, on_lost, conflict_exit_code,
            note, forward_to, command,
        } => {
            let share = Share::of(shared);
            let note = note.unwrap_or_else(|| run::default_note(&command));
            let options = run::RunOptions {
                name, wait, share, permits, min_hold, ttl, grace, linger, on_lost, note,
                conflict_exit_code, forward_to,
            };
            run::run(common, &options, &command, output)
        }
        Lock::Supervise { process, orders, report, grace_ms, linger_ms, on_lost, command } => {
            let pipes = supervisor::Pipes { process, orders, report };
            let grace = Duration::from_millis(grace_ms);
            let linger = linger_ms.map(Duration::from_millis);
            let terms = supervisor::Terms { grace, on_lost, linger };
            supervisor::supervise(pipes, terms, &command, output)
        }
    }
}

/// The mode in which to acquire a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Share {
    Shared,
    Exclusive,
}

impl Share {
    fn of(shared: bool) -> Share {
        if shared { Share::Shared } else { Share::Exclusive }
    }

    /// Sets this mode on a lock request.
    pub fn apply(self, lock: client::Lock) -> client::Lock {
        match self {
            Share::Shared => lock.shared(),
            Share::Exclusive => lock.exclusive(),
        }
    }
}

/// Connects with a session TTL, and tries again for up to `wait` while no node answers. Also
/// returns the rest of the wait.
fn connect_within(
    common: &Common,
    ttl: Duration,
    wait: Duration,
    output: &Output,
) -> Result<(Client, Duration), Failure> {
    let begun = Instant::now();
    let mut has_warned = false;

    loop {
        match common.config(ttl).connect() {
            Ok(client) => {
                // A positive wait must not shrink to 0. An acquire with a wait of 0 does not join
                // the wait queue, so it would fail with `lock-held` instead of `lock-timeout`.
                let left = wait.saturating_sub(begun.elapsed());
                let left_min = wait.min(WAIT_MIN);
                return Ok((client, left.max(left_min)));
            }
            Err(error @ Error::Connect { .. }) if begun.elapsed() + CONNECT_PAUSE < wait => {
                if !has_warned {
                    has_warned = true;
                    output.note(&format!("tercet: warning: {error}. The tool keeps waiting"))?;
                }
                std::thread::sleep(CONNECT_PAUSE);
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Acquires a lock that stays held after this process exits, by leaving its session open.
///
/// The session may live slightly longer than `ttl`, so the lock also gets a lease of `ttl`, which
/// releases it on time.
fn acquire(
    common: &Common,
    lock: &OsStr,
    ttl: Duration,
    wait: Duration,
    share: Share,
    output: &Output,
) -> Done {
    let (client, wait) = connect_within(common, ttl, wait, output)?;
    signals::close_client_on_signal(&client)?;

    let done = acquire_and_print(&client, lock, ttl, wait, share, output);
    signals::park_if_terminating();

    match done {
        Ok(()) => client.detach(),
        // The user did not get the fencing token and cannot release the lock, so close the session
        // to release it.
        Err(_) => client.close(),
    }
    done.map(|()| ExitCode::SUCCESS)
}

/// Acquires the lock, and prints the command that releases it. The lock stays held only if that
/// was printed.
fn acquire_and_print(
    client: &Client,
    lock: &OsStr,
    ttl: Duration,
    wait: Duration,
    share: Share,
    output: &Output,
) -> Result<(), Failure> {
    let request = share.apply(client.lock(lock.as_bytes())).lease(ttl);
    let granted = request.acquire_within(wait).wait();
    let guard = granted.map_err(|error| clarify_if_closed(client, lock, error.into(), output))?;

    let fence = guard.fence();
    let session = hex(&guard.session());
    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    let document = json!({
        "lock": name(lock.as_bytes()),
        "session": session,
        "fence": fence,
        "ttl_ms": ttl_ms,
        "shared": share == Share::Shared,
    });

    let shown = lock.as_bytes().readable();
    let word = shell_word(lock.as_bytes());
    // A name that starts with a dash must follow `--`, or it would be parsed as an option.
    let release = match lock.as_bytes() {
        [b'-', ..] => format!("--session {session} --fence {fence} -- {word}"),
        _ => format!("{word} --session {session} --fence {fence}"),
    };
    let text = format!(
        "{shown} is held for {ttl:?}, fence {fence}\n\
         release it with: tercet lock release {release}"
    );

    // If printing fails, the guard is dropped, which releases the lock.
    output.result(&document, &text)?;
    guard.detach();
    Ok(())
}

/// Rewrites a misleading `LockHeld` error for text output. The cluster also returns that code for a
/// lock that has no holder but is still within its minimum hold time. JSON output keeps the
/// cluster's error.
fn clarify_if_closed(client: &Client, lock: &OsStr, failure: Failure, output: &Output) -> Failure {
    let (Failure::Client(error) | Failure::As(_, error)) = &failure else { return failure };
    // Keep an error that has a detail: the detail names a holder, so the lock really is held.
    if output.json || error.code() != Some(Code::LockHeld) || error.detail().is_some() {
        return failure;
    }

    match client.locks().show(lock.as_bytes()).wait() {
        Ok(seen) if seen.holders == 0 && !seen.is_free() => {
            let lock = lock.as_bytes().readable();
            let state = client::text::lock_state(&seen);
            let text = format!(
                "lock \"{lock}\" is {state}. Retry later, or reopen it with `tercet lock revoke`"
            );
            Failure::Other(failure.status(), text)
        }
        _ => failure,
    }
}

/// Releases a lock that `tercet lock acquire` left held, by resuming that command's session.
fn release(common: &Common, lock: &OsStr, session: Session, fence: u64, output: &Output) -> Done {
    let config = common.config(Duration::from_secs(10)).resume(session.0);
    let client = config.connect()?;

    match client.release_lock(lock.as_bytes(), fence).wait() {
        // `lock acquire` created the session for this lock alone, so the session can be closed.
        Ok(()) => client.close(),
        Err(error) => {
            // Leave the session open, because it may still hold locks.
            client.detach();
            return Err(match error {
                Error::SessionLost { subject, .. } => Failure::Client(Error::SessionLost {
                    subject,
                    why: String::from("its TTL expired, or the lock was already released"),
                }),
                other => Failure::Client(other),
            });
        }
    }

    let document = json!({ "lock": name(lock.as_bytes()), "fence": fence, "released": true });
    output.result(&document, &format!("{} is released", lock.as_bytes().readable()))?;
    Ok(ExitCode::SUCCESS)
}
