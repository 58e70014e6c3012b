//! `tercet queue work`: runs a command for each message.
//!
//! Each command runs under a supervisor process. The supervisor kills the command before the message can be delivered
//! again, even if this process is stopped or killed.

use super::format::{about, id_of, term};
use super::topic;
use crate::args::OnLost;
use crate::args::queue::Work;
use crate::output::{Failure, Output, exit};
use crate::signals::{ENDING, not_ignored};
use crate::supervisor::process_tree::{self, Reaped};
use crate::supervisor::{Ended, Moment, Outcome, Report, Supervisor, Terms};
use client::topic::{AckKind, ConsumerOptions, Received};
use client::{Client, Error};
use serde_json::json;
use signal_hook::iterator::Signals;
use std::io::{self, ErrorKind, Write};
use std::os::unix::process::ExitStatusExt;
use std::pin::Pin;
use std::process::{ExitStatus, Stdio};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use wire::text::Readable;

/// The maximum interval between checks for a signal or for the command's exit.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// The number of times that a delivery is extended per visibility timeout.
const EXTENSIONS: u32 = 3;
/// The supervisor's termination rules: a command whose delivery is lost is killed without a grace period.
const TERMS: Terms = Terms { grace: Duration::ZERO, on_lost: OnLost::Kill, linger: None };

/// Counts the termination signals that the worker has received.
struct Stops {
    signals: Signals,
    count: usize,
}

impl Stops {
    fn count(&mut self) -> usize {
        self.count += self.signals.pending().count();
        self.count
    }
}

pub fn work(client: &Client, work: &Work, output: &Output) -> Result<(), Failure> {
    let mut stops = Stops { signals: Signals::new(not_ignored(&ENDING)?)?, count: 0 };
    let how = ConsumerOptions {
        visibility: work.visibility,
        overflow: work.overflow,
        ..ConsumerOptions::DEFAULT
    };
    let mut consumer = topic(client, &work.name).consumer(how);
    let (mut left, mut busy_at) = (work.count.unwrap_or(u64::MAX), Instant::now());
    let (mut ack_error, mut refusal) = (None, None);
    let mut next = consumer.next_or_error(POLL_EVERY);
    while left > 0 && stops.count() == 0 {
        let Some(received) = client::wait_timeout(&mut next, POLL_EVERY) else { continue };
        let note =
            |error: &Error| output.note(&format!("tercet: continuing after an error: {error}"));
        if let Some(error) = consumer.take_error() {
            note(&error)?;
            refusal = Some(error).filter(|it| !it.is_transient()).or(refusal);
        }
        let is_idle = work.idle.is_some_and(|idle| busy_at.elapsed() >= idle);
        match received {
            Ok(Some(message)) if stops.count() > 0 => message.give_back().wait()?,
            Ok(Some(message)) => {
                ack_error = handle(work, &message, &mut stops, output)?.or(ack_error);
                (left, busy_at, refusal) = (left - 1, Instant::now(), None);
            }
            // If a delivery was refused, the queue is not empty: report that error instead of exiting as idle.
            Ok(None) if is_idle => left = refusal.take().map_or(Ok(0), Err)?,
            Ok(None) => {}
            Err(error) if error.is_transient() && !is_idle => note(&error)?,
            Err(error) => return Err(error.into()),
        }
        next = consumer.next_or_error(POLL_EVERY);
    }
    consumer.drain().wait()?;
    Ok(ack_error.map_or(Ok(()), Err)?)
}

/// Runs the child command for one message, then acks or nacks the message. Returns `Ok(Some(error))` if the ack or nack
/// failed.
fn handle(
    work: &Work,
    message: &Received,
    stops: &mut Stops,
    output: &Output,
) -> Result<Option<Error>, Failure> {
    let report = match start(work, message) {
        Ok(supervisor) => extend_until_exit(supervisor, message, work.visibility, stops)?,
        Err(why) => return Err(cannot_run(work, message, &why)),
    };
    while let Reaped::One(..) = process_tree::reap()? {}
    let status = match report {
        Some(Report::Ran(Outcome { how, signalled, .. })) => {
            // Treat a termination signal that the supervisor received as a request to stop this worker. Use `max`, so
            // that a signal that reached both processes counts once.
            stops.count = stops.count().max(usize::from(signalled));
            Ok(match how {
                Ended::Status(status) => ExitStatus::from_raw(status << 8),
                Ended::Signal(signal) => ExitStatus::from_raw(signal),
            })
        }
        Some(Report::CannotRun(error)) => {
            return Err(cannot_run(work, message, &io::Error::from_raw_os_error(error)));
        }
        Some(Report::NotStarted) => Err("the command was not started in time"),
        None => Err("the command's supervisor was killed"),
    };
    let (verdict, outcome) = match status.is_ok_and(|status| status.success()) {
        true => (AckKind::Ack, "acknowledged"),
        // Ctrl-C also kills the command, so return the message without counting a failed delivery.
        false if stops.count() > 0 => (AckKind::GiveBack, "given-back"),
        false => (AckKind::Backoff, "nacked"),
    };
    let ack_error = message.ack_with(verdict).wait().err();
    let error = ack_error.as_ref().map(Error::to_string);
    let (id, outcome) = (message.id, if error.is_some() { "unsettled" } else { outcome });
    if output.json {
        let status = status.ok().and_then(|status| status.code());
        let reported =
            json!({ "id": id_of(id), "status": status, "outcome": outcome, "error": error });
        output.report(&about(&work.name, reported));
    }
    let status = status.map_or_else(String::from, |status| status.to_string());
    output.note(&format!("{id} {} ({})", term(outcome), error.unwrap_or(status)))?;
    Ok(ack_error)
}

/// Returns a message to its queue because its command could not be started.
fn cannot_run(work: &Work, message: &Received, why: &io::Error) -> Failure {
    if let Err(error) = message.give_back().wait() {
        return error.into();
    }
    let status = if why.kind() == ErrorKind::NotFound { exit::NOT_FOUND } else { exit::CANNOT_RUN };
    Failure::Other(status, format!("{}: {why}", work.command[0].as_encoded_bytes().readable()))
}

fn start(work: &Work, message: &Received) -> io::Result<Supervisor> {
    let group = String::from_utf8_lossy(&message.group).replace('\0', "\\0");
    let mut supervisor = Supervisor::start(TERMS, &work.command, |process| {
        process
            .env("TERCET_QUEUE", &work.name)
            .env("TERCET_MESSAGE_ID", message.id.to_string())
            .env("TERCET_MESSAGE_DELIVERY", message.delivery.to_string())
            .env("TERCET_MESSAGE_GROUP", group)
            .stdin(Stdio::piped());
    })?;
    let (mut input, payload) =
        (supervisor.take_stdin().expect("it is piped"), message.payload.clone());
    // Write from another thread and ignore errors, because the command may never read its input.
    std::thread::spawn(move || input.write_all(&payload));
    Ok(supervisor)
}

/// Extends the message's visibility timeout until the command exits, and advances the supervisor's deadline to match.
fn extend_until_exit(
    mut supervisor: Supervisor,
    message: &Received,
    visibility: Duration,
    stops: &mut Stops,
) -> Result<Option<Report>, Failure> {
    let (begun, every) = (Moment::now(), visibility / EXTENSIONS);
    let (mut extended_at, mut extending) = (begun, None);
    while !supervisor.has_ended()? {
        let (now, mut is_lost) = (Moment::now(), false);
        if now >= extended_at.after(every) {
            let (asked_at, mut call) =
                extending.take().unwrap_or_else(|| (now, message.extend(visibility)));
            match Pin::new(&mut call).poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Pending => extending = Some((asked_at, call)),
                Poll::Ready(Ok(())) => extended_at = asked_at,
                Poll::Ready(Err(Error::Refused { .. } | Error::SessionLost { .. })) => {
                    is_lost = true
                }
                Poll::Ready(Err(_)) => {}
            }
        }
        if is_lost || stops.count() > 1 {
            supervisor.revoke(Duration::ZERO);
        }
        // Tell the supervisor by when the command must be killed: before the message can be delivered again. Allow only
        // 90% of the visibility timeout, because the server's clock may run faster than ours and killing the command
        // takes time.
        let hidden_until = extended_at.after(visibility - visibility / 10);
        supervisor.hold_until(hidden_until.min(now.after(message.session_remaining())));
        // Poll often at first, so that the end of a short command is noticed quickly.
        std::thread::sleep(
            (now.since(begun) / 8).min(every / 2).clamp(POLL_EVERY / 100, POLL_EVERY),
        );
    }
    supervisor.finish()
}
