//! `tercet queue work`: a command for each message.

use super::shown::{about, id_of};
use super::topic;
use crate::args::queue::Work;
use crate::output::{Failure, Output, exit};
use crate::signals::{ENDING, heeded};
use crate::tree::{self, Reaped};
use client::topic::{Consume, Received, Verdict};
use client::{Client, Error};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use signal_hook::iterator::Signals;
use std::io::{self, ErrorKind, Write};
use std::pin::Pin;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

/// How long a signal or a command's end may go unnoticed.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often a delivery is extended within its visibility.
const EXTENSIONS: u32 = 3;

/// The signals that end the work.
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
    let mut stops = Stops { signals: Signals::new(heeded(&ENDING)?)?, count: 0 };
    let how = Consume { visibility: work.visibility, overflow: work.overflow, ..Consume::DEFAULT };
    let mut consumer = topic(client, &work.name).consumer(how);
    let (mut left, mut busy_at, mut trouble) =
        (work.count.unwrap_or(u64::MAX), Instant::now(), None);
    let mut unsettled = None;
    tree::adopt()?;
    while left > 0 && stops.count() == 0 {
        let message = consumer.next(LOOK_EVERY).wait()?;
        if let Some(error) = consumer.take_trouble() {
            output.note(&format!("tercet: going on after: {error}"))?;
            trouble = Some(error);
        }
        if let Some(message) = message {
            if stops.count() > 0 {
                message.give_back().wait()?;
                break;
            }
            unsettled = handle(work, &message, &mut stops, output)?.or(unsettled);
            (left, busy_at, trouble) = (left - 1, Instant::now(), None);
        } else if work.idle.is_some_and(|idle| busy_at.elapsed() >= idle) {
            // A queue that did not answer is not known to be empty.
            trouble.map_or(Ok(()), Err)?;
            break;
        }
    }
    consumer.drain().wait()?;
    Ok(unsettled.map_or(Ok(()), Err)?)
}

/// Runs the command for a message. Says why that could not be settled, if so.
fn handle(
    work: &Work,
    message: &Received,
    stops: &mut Stops,
    output: &Output,
) -> Result<Option<Error>, Failure> {
    let child = match start(work, message) {
        Ok(child) => child,
        Err(why) => {
            message.give_back().wait()?;
            let status =
                if why.kind() == ErrorKind::NotFound { exit::NOT_FOUND } else { exit::CANNOT_RUN };
            return Err(Failure::Other(status, format!("{}: {why}", work.command[0].display())));
        }
    };
    let status = attend(child, message, work.visibility, stops)?;
    while let Reaped::One(..) = tree::reap()? {}
    let (verdict, outcome) = match status.success() {
        true => (Verdict::Ack, "acknowledged"),
        // Ctrl-C reaches the command, too. That is not the message's fault.
        false if stops.count() > 0 => (Verdict::GiveBack, "given-back"),
        false => (Verdict::Backoff, "nacked"),
    };
    let unsettled = message.settle(verdict).wait().err();
    let error = unsettled.as_ref().map(Error::to_string);
    let (id, outcome) = (message.id, if error.is_some() { "unsettled" } else { outcome });
    if output.json {
        let told =
            json!({ "id": id_of(id), "status": status.code(), "outcome": outcome, "error": error });
        output.report(&about(&work.name, told));
    }
    output.note(&format!("{id} {outcome} ({})", error.unwrap_or(status.to_string())))?;
    Ok(unsettled)
}

fn start(work: &Work, message: &Received) -> io::Result<Child> {
    let mut child = Command::new(&work.command[0])
        .args(&work.command[1..])
        .env("TERCET_QUEUE", &work.name)
        .env("TERCET_MESSAGE_ID", message.id.to_string())
        .env("TERCET_MESSAGE_DELIVERY", message.delivery.to_string())
        .env("TERCET_MESSAGE_GROUP", String::from_utf8_lossy(&message.group).replace('\0', "\\0"))
        .stdin(Stdio::piped())
        .spawn()?;
    let (mut input, payload) = (child.stdin.take().expect("it is piped"), message.payload.clone());
    // A command need not read its input.
    std::thread::spawn(move || input.write_all(&payload));
    Ok(child)
}

/// Keeps the message hidden until the command has ended. Kills all of that once somebody else may have the message.
fn attend(
    mut child: Child,
    message: &Received,
    visibility: Duration,
    stops: &mut Stops,
) -> io::Result<ExitStatus> {
    let (begun, every) = (Instant::now(), visibility / EXTENSIONS);
    let (mut extended_at, mut extending) = (begun, None);
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        let (now, mut is_lost) = (Instant::now(), message.session_remaining().is_zero());
        if now >= extended_at + every {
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
        if is_lost || now >= extended_at + visibility || stops.count() > 1 {
            // Stopped, it starts nothing more. What earlier commands left running is not below it.
            let pid = Pid::from_child(&child);
            kill_process(pid, Signal::STOP)?;
            let below = tree::signal_below(pid, Signal::KILL);
            child.kill()?;
            return below.and(child.wait());
        }
        // A short command is looked at often.
        std::thread::sleep(
            (begun.elapsed() / 8).min(every / 2).clamp(LOOK_EVERY / 100, LOOK_EVERY),
        );
    }
}
