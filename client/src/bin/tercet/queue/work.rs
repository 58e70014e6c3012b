//! `tercet queue work`: a command for each message.

use super::shown::{about, id_of};
use super::topic;
use crate::args::queue::Work;
use crate::output::{Failure, Output, exit};
use crate::signals::{ENDING, heeded};
use client::topic::{Consume, Received, Verdict};
use client::{Client, Error};
use serde_json::json;
use signal_hook::iterator::Signals;
use std::io::{self, ErrorKind, Write};
use std::process::{Child, Command, ExitStatus, Stdio};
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
            handle(work, &message, &mut stops, output)?;
            (left, busy_at, trouble) = (left - 1, Instant::now(), None);
        } else if work.idle.is_some_and(|idle| busy_at.elapsed() >= idle) {
            // A queue that did not answer is not known to be empty.
            trouble.map_or(Ok(()), Err)?;
            break;
        }
    }
    Ok(consumer.drain().wait()?)
}

fn handle(
    work: &Work,
    message: &Received,
    stops: &mut Stops,
    output: &Output,
) -> Result<(), Failure> {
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
    let (verdict, outcome) = match status.success() {
        true => (Verdict::Ack, "acknowledged"),
        // Ctrl-C reaches the command, too. That is not the message's fault.
        false if stops.count() > 0 => (Verdict::GiveBack, "given-back"),
        false => (Verdict::Backoff, "nacked"),
    };
    let error = message.settle(verdict).wait().err().map(|error| error.to_string());
    let (id, outcome) = (message.id, if error.is_some() { "unsettled" } else { outcome });
    if output.json {
        let told =
            json!({ "id": id_of(id), "status": status.code(), "outcome": outcome, "error": error });
        output.report(&about(&work.name, told));
    }
    output.note(&format!("{id} {outcome} ({})", error.unwrap_or(status.to_string())))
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

/// Keeps the message hidden until the command has ended.
fn attend(
    mut child: Child,
    message: &Received,
    visibility: Duration,
    stops: &mut Stops,
) -> io::Result<ExitStatus> {
    let (begun, every) = (Instant::now(), visibility / EXTENSIONS);
    let mut extended_at = begun;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        let (now, mut is_lost) = (Instant::now(), false);
        if now >= extended_at + every {
            match message.extend(visibility).wait() {
                Ok(()) => extended_at = now,
                Err(Error::Refused { .. } | Error::SessionLost { .. }) => is_lost = true,
                Err(_) => is_lost = extended_at.elapsed() >= visibility,
            }
        }
        if is_lost || stops.count() > 1 {
            child.kill()?;
            return child.wait();
        }
        // A short command is looked at often.
        std::thread::sleep(
            (begun.elapsed() / 8).min(every / 2).clamp(LOOK_EVERY / 100, LOOK_EVERY),
        );
    }
}
