//! `tercet queue`: dispatches its subcommands, and implements `push`, `pop`, `ack` and `nack`.
//!
//! `work` runs a command per message, `manage` and `schedule` change topics, `inspect` reads them, and `format` renders the results.

mod work;
mod manage;
mod inspect;
mod schedule;
mod format;

use crate::Done;
use crate::args::Common;
use crate::args::queue::{Extras, Queue};
use crate::output::{Failure, Output, argument, exit};
use crate::signals;
use client::topic::{Consume, Fate, MessageId, Outgoing, Sent, Side, Topic, Unique};
use client::words::word;
use client::{Client, Pending};
use format::{about, id_of, with_payload};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};
use wire::text::Readable;

/// How much longer than the visibility a session lives that is left behind: the visibility ends the
/// delivery, never the session's end.
const SLACK: Duration = Duration::from_secs(5);
/// The longest visibility of a message that nobody here acknowledges: the session that keeps it
/// hidden lives 10 minutes at most.
const LEFT_MAX: Duration = Duration::from_secs(595);

pub fn queue(common: &Common, command: Queue, output: &Output) -> Done {
    match command {
        Queue::Push { name, payload, priority, extras } => {
            let payload = given_or_piped(payload.as_deref())?;
            connected(common, |client| push(client, &name, (payload, priority, extras), output))
        }
        Queue::Pop { name, wait, visibility, ack, dead } => {
            let after = if ack { After::Ack } else { After::Leave };
            let side = if dead { Side::Dead } else { Side::Live };
            pop(
                common,
                &name,
                wait,
                Consume { visibility, side, ..Consume::DEFAULT },
                after,
                output,
            )
        }
        Queue::Ack { name, id, delivery } => connected(common, |client| {
            partition_of(client, &name, id).ack(id.id, delivery).wait()?;
            let document = about(&name, json!({ "id": id_of(id), "acknowledged": true }));
            output.result(&document, &format!("{id} is acknowledged"))
        }),
        Queue::Nack { name, id, delivery, delay } => connected(common, |client| {
            partition_of(client, &name, id).nack(id.id, delivery, delay).wait()?;
            let document = about(&name, json!({ "id": id_of(id), "given_back": true }));
            output.result(&document, &format!("{id} is nacked"))
        }),
        Queue::Work(it) => connected(common, |client| work::work(client, &it, output)),
        Queue::Manage(it) => connected(common, |client| manage::manage(client, it, output)),
        Queue::Change(it) => connected(common, |client| manage::change(client, it, output)),
        Queue::Schedule(it) => connected(common, |client| manage::schedule(client, it, output)),
        Queue::Inspect(it) => connected(common, |client| inspect::inspect(client, it, output)),
    }
}

fn connected(common: &Common, command: impl FnOnce(&Client) -> Result<(), Failure>) -> Done {
    let client = common.connect()?;
    command(&client)?;
    client.close();
    Ok(ExitCode::SUCCESS)
}

/// The tool makes a topic only where it is told to.
fn topic(client: &Client, name: &OsStr) -> Topic {
    client.topic(name.as_bytes()).as_it_is()
}

/// Returns a message if no queue has this name. It is only advice, so a caller who may not inspect the queue gets none.
fn missing(client: &Client, name: &OsStr) -> Result<Option<String>, Failure> {
    match topic(client, name).exists().wait() {
        Ok(false) => Ok(Some(format!(
            "{} does not exist, or is an empty plain queue. See `tercet queue ls`",
            name.as_bytes().readable()
        ))),
        Err(error) if error.is_transient() => Err(error.into()),
        _ => Ok(None),
    }
}

fn note_if_missing(client: &Client, name: &OsStr, output: &Output) -> Result<(), Failure> {
    missing(client, name)?.map_or(Ok(()), |text| output.note(&text))
}

/// As a plain queue a partition takes any session's word on a delivery.
fn partition_of(client: &Client, name: &OsStr, id: MessageId) -> client::Queue {
    client.queue(wire::queues::partition::name(name.as_bytes(), id.partition))
}

fn payload_of(payload: &OsStr) -> Result<Vec<u8>, Failure> {
    if payload.is_empty() {
        let what = "the payload is empty. To send an empty payload, pass `- < /dev/null`";
        return Err(Failure::Usage(what.into()));
    }
    argument(payload)
}

fn given_or_piped(payload: Option<&OsStr>) -> Result<Vec<u8>, Failure> {
    if payload.is_none() && std::io::stdin().is_terminal() {
        let what =
            "the payload is missing. Give it as an argument, pipe it in, or write `-` to type it";
        return Err(Failure::Usage(what.into()));
    }
    argument(payload.unwrap_or(OsStr::new("-")))
}

fn push(
    client: &Client,
    name: &OsStr,
    (payload, priority, extras): (Vec<u8>, u8, Extras),
    output: &Output,
) -> Result<(), Failure> {
    let topic = if extras.topic { client.topic(name.as_bytes()) } else { topic(client, name) };
    // A plain push needs no feature level.
    let Sent { id, fate } = if extras == Extras::default() && topic.policy().wait()?.is_none() {
        let id = client.queue(name.as_bytes()).priority(priority).push(payload).wait()?;
        Sent { id: MessageId { partition: 0, id }, fate: Fate::Queued }
    } else {
        topic.send(with(Outgoing::new(payload).priority(priority), extras)).wait()?
    };
    if fate != Fate::Queued {
        output
            .note(&format!("{}: not queued, because an earlier message covers it", word(fate)))?;
    }
    let document = json!({ "id": id_of(id), "priority": priority, "fate": word(fate) });
    output.result(&about(name, document), &id.to_string())
}

fn with(message: Outgoing, extras: Extras) -> Outgoing {
    let not_before = UNIX_EPOCH + Duration::from_secs(extras.not_before.unwrap_or(0).into());
    let message = extras.header.iter().fold(message, |it, (name, value)| it.header(name, value));
    message
        .not_before(not_before)
        .weight(extras.weight.unwrap_or(1))
        .unique(extras.unique.unwrap_or(Unique::No))
        .delay(extras.delay.unwrap_or_default())
        .ttl(extras.ttl.unwrap_or_default())
        .group(extras.group.unwrap_or_default())
        .dedup(extras.dedup.unwrap_or_default())
        .key(extras.key.unwrap_or_default())
        .tag(extras.tag.unwrap_or_default())
}

/// What becomes of a message once it is printed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum After {
    Ack,
    /// It stays hidden until its visibility runs out, so the session has to outlive it.
    Leave,
}

fn pop(
    common: &Common,
    queue: &OsStr,
    wait: Duration,
    how: Consume,
    after: After,
    output: &Output,
) -> Done {
    let visibility = how.visibility;
    let ttl = match after {
        After::Ack => Duration::from_secs(10),
        After::Leave if visibility > LEFT_MAX => {
            return Err(Failure::Usage(format!(
                "--visibility must be at most {LEFT_MAX:?} without --ack; got {visibility:?}"
            )));
        }
        After::Leave => (visibility + SLACK).max(Duration::from_secs(10)),
    };
    let client = common.config(ttl).connect()?;
    signals::close_client(&client)?;
    let done = hand_over(&client, queue, (how, wait), after, output);
    signals::let_end();
    match (&done, after) {
        // The end of the session gives back what did not arrive.
        (Err(_), _) | (Ok(()), After::Ack) => client.close(),
        (Ok(()), After::Leave) => client.detach(),
    }
    done.map(|()| ExitCode::SUCCESS)
}

/// Pops a message and prints it, and acknowledges it once it was printed.
fn hand_over(
    client: &Client,
    queue: &OsStr,
    (how, wait): (Consume, Duration),
    after: After,
    output: &Output,
) -> Result<(), Failure> {
    let empty = || {
        let what =
            format!("queue \"{}\" has no message that is ready", queue.as_bytes().readable());
        Failure::Other(exit::NOT_THERE, what)
    };
    // Printed before it is acknowledged: at least once, never lost in between.
    let print = |document: Value, id: MessageId, payload: &[u8]| {
        let note =
            format!("id {id} delivery {} priority {}", document["delivery"], document["priority"]);
        output.bytes(&about(queue, document), payload, &note)?;
        if after == After::Ack { output.settle() } else { Ok(()) }
    };
    let topic = topic(client, queue);
    // A plain pop needs no feature level.
    let acknowledged = if how.side == Side::Live && topic.policy().wait()?.is_none() {
        let message =
            client.queue(queue.as_bytes()).pop(how.visibility, wait).wait()?.ok_or_else(empty)?;
        let client::Message { id, delivery, priority, ref payload, .. } = message;
        let document = json!({ "id": id, "delivery": delivery, "priority": priority });
        print(with_payload(document, payload), MessageId { partition: 0, id }, payload)?;
        (after == After::Ack).then(|| message.ack())
    } else {
        let message = topic.pop(how, wait).wait()?;
        let message =
            message.ok_or_else(|| manage::halted(&topic, how.side).unwrap_or_else(empty))?;
        // If it can't be given back either, the session's end does that.
        print(format::letter(&message).0, message.id, &message.payload)
            .inspect_err(|_| drop(message.give_back().wait()))?;
        (after == After::Ack).then(|| message.ack())
    };
    Ok(acknowledged.map_or(Ok(()), Pending::wait)?)
}
