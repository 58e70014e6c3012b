//! `tercet queue`: dispatches its subcommands, and implements `push`, `pop`, `ack` and `nack`.
//!
//! `work` runs a command per message, `manage`, `subscription` and `schedule` change topics,
//! `inspect` reads them, and `format` renders the results.

mod work;
mod manage;
mod coverage;
mod subscription;
mod inspect;
mod schedule;
mod format;

use crate::Done;
use crate::args::Common;
use crate::args::queue::{Extras, Queue, QueueCommand};
use crate::args::topic::{Change, Inspect, Manage};
use crate::output::{Failure, Output, argument, exit};
use crate::signals;
use client::text::kebab_case;
use client::topic::{
    ConsumerOptions, MessageId, Outgoing, SendStatus, Sent, SubQueue, Topic, Unique,
};
use client::{Client, Pending};
use format::{id_of, with_payload, with_queue_name};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};
use wire::text::Readable;

/// The margin added to the visibility timeout to get the session TTL of a `pop` without `--ack`. A
/// message returns to its queue when the session expires, so the session must outlive the
/// visibility timeout.
const SESSION_TTL_MARGIN: Duration = Duration::from_secs(5);
/// The minimum session TTL of a `pop`.
const POP_TTL_MIN: Duration = Duration::from_secs(10);
/// The maximum visibility timeout of a `pop` without `--ack`: the maximum session TTL of 10
/// minutes, minus `SESSION_TTL_MARGIN`.
const DETACHED_VISIBILITY_MAX: Duration = Duration::from_secs(595);

/// The options from which a [`Scope`] is made, once the client has connected.
#[derive(Clone, Copy)]
struct Target<'a> {
    common: &'a Common,
    subscription: Option<&'a str>,
    covers_all: bool,
}

/// A client, and the subscriptions that the command is about.
struct Scope<'a> {
    client: &'a Client,
    subscription: Option<&'a str>,
    covers_all: bool,
}

impl std::ops::Deref for Scope<'_> {
    type Target = Client;

    fn deref(&self) -> &Client {
        self.client
    }
}

pub fn queue(common: &Common, arguments: QueueCommand, output: &Output) -> Done {
    let command = arguments.command;
    let subscription = arguments.subscription.as_deref();
    if subscription.is_some() && is_about_whole_topic(&command) {
        let what = "this command is about the whole topic. Remove --subscription";
        return Err(Failure::Usage(what.into()));
    }
    if arguments.all_subscriptions && !can_cover_all(&command) {
        let what = "--all-subscriptions works with pause, resume, purge, redrive, cancel and trace";
        return Err(Failure::Usage(what.into()));
    }

    let target = Target { common, subscription, covers_all: arguments.all_subscriptions };
    match command {
        Queue::Push { name, payload, priority, extras } => {
            let payload = given_or_piped(payload.as_deref())?;
            with_connection(target, |scope| push(scope, &name, payload, priority, extras, output))
        }
        Queue::Pop { name, wait, visibility, ack, dead } => {
            let after = if ack { AfterPrint::Ack } else { AfterPrint::LeaveUnacked };
            let sub_queue = if dead { SubQueue::Dead } else { SubQueue::Live };
            let options =
                ConsumerOptions { visibility, side: sub_queue, ..ConsumerOptions::DEFAULT };
            pop(target, &name, wait, options, after, output)
        }
        Queue::Ack { name, id, delivery } => with_connection(target, |scope| {
            partition_of(scope, &name, id).ack(id.id, delivery).wait()?;
            let document = with_queue_name(&name, json!({ "id": id_of(id), "acknowledged": true }));
            output.result(&document, &format!("{id} is acknowledged"))
        }),
        Queue::Nack { name, id, delivery, delay } => with_connection(target, |scope| {
            partition_of(scope, &name, id).nack(id.id, delivery, delay).wait()?;
            let document = with_queue_name(&name, json!({ "id": id_of(id), "given_back": true }));
            output.result(&document, &format!("{id} is nacked"))
        }),
        Queue::Work(it) => with_connection(target, |scope| work::work(scope, &it, output)),
        Queue::Manage(it) => with_connection(target, |scope| manage::manage(scope, it, output)),
        Queue::Subscriptions(it) => {
            with_connection(target, |scope| subscription::run(scope, it, output))
        }
        Queue::Change(it) => with_connection(target, |scope| manage::change(scope, it, output)),
        Queue::Schedule(it) => with_connection(target, |scope| manage::schedule(scope, it, output)),
        Queue::Inspect(it) => with_connection(target, |scope| inspect::inspect(scope, it, output)),
    }
}

fn is_about_whole_topic(command: &Queue) -> bool {
    matches!(
        command,
        Queue::Push { .. }
            | Queue::Manage(Manage::Create { .. } | Manage::Quota { .. })
            | Queue::Inspect(Inspect::Ls { .. })
            | Queue::Subscriptions(_)
            | Queue::Schedule(_)
    )
}

fn can_cover_all(command: &Queue) -> bool {
    matches!(
        command,
        Queue::Manage(Manage::Pause { .. } | Manage::Resume { .. })
            | Queue::Change(Change::Purge { .. } | Change::Redrive { .. } | Change::Cancel { .. })
            | Queue::Inspect(Inspect::Trace { .. })
    )
}

fn with_connection(
    Target { common, subscription, covers_all }: Target<'_>,
    command: impl FnOnce(&Scope<'_>) -> Result<(), Failure>,
) -> Done {
    let client = common.connect()?;
    command(&Scope { client: &client, subscription, covers_all })?;
    client.close();
    Ok(ExitCode::SUCCESS)
}

/// Returns a handle to the topic or its subscription, which does not create the topic on first use.
fn topic_handle(scope: &Scope<'_>, name: &OsStr) -> Topic {
    let topic = scope.topic(name.as_bytes()).without_creating();
    match scope.subscription {
        Some(name) => topic.subscription(name),
        None => topic,
    }
}

/// Returns a hint for the user if no queue has this name. Returns `None` if the queue exists, or if
/// the check is refused, for example for lack of permission.
fn hint_if_missing(scope: &Scope<'_>, name: &OsStr) -> Result<Option<String>, Failure> {
    match topic_handle(scope, name).exists().wait() {
        // The command itself reports a missing subscription.
        _ if scope.subscription.is_some() => Ok(None),
        Ok(false) => Ok(Some(format!(
            "{} does not exist, or is an empty plain queue. See `tercet queue ls`",
            name.as_bytes().readable()
        ))),
        Err(error) if error.is_transient() => Err(error.into()),
        _ => Ok(None),
    }
}

fn note_if_missing(scope: &Scope<'_>, name: &OsStr, output: &Output) -> Result<(), Failure> {
    hint_if_missing(scope, name)?.map_or(Ok(()), |text| output.note(&text))
}

/// Returns a plain queue handle for the partition that stores message `id`. `tercet queue ack` and
/// `nack` run in a different session from the `pop` that received the message, and the plain queue
/// API accepts an ack or nack from any session.
fn partition_of(scope: &Scope<'_>, name: &OsStr, id: MessageId) -> client::Queue {
    scope.queue(topic_handle(scope, name).partition_name(id.partition))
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

/// Pushes a message to a plain queue or a topic, and prints its ID.
fn push(
    scope: &Scope<'_>,
    name: &OsStr,
    payload: Vec<u8>,
    priority: u8,
    extras: Extras,
    output: &Output,
) -> Result<(), Failure> {
    // With `--topic`, use a handle that creates the topic on first use.
    let topic = if extras.topic { scope.topic(name.as_bytes()) } else { topic_handle(scope, name) };

    // Prefer the plain queue API, because it works at every cluster feature level. Only a topic has
    // a policy.
    let has_topic_options = extras != Extras::default();
    let is_plain = !has_topic_options && topic.policy().wait()?.is_none();
    let Sent { id, fate: send_status } = if is_plain {
        let id = scope.queue(name.as_bytes()).priority(priority).push(payload).wait()?;
        Sent { id: MessageId { partition: 0, id }, fate: SendStatus::Queued }
    } else {
        topic.send(with_extras(Outgoing::new(payload).priority(priority), extras)).wait()?
    };

    // Deduplication or `--unique` can drop the message in favour of an earlier one.
    if send_status != SendStatus::Queued {
        output.note(&format!(
            "{}: not queued, because an earlier message covers it",
            kebab_case(send_status)
        ))?;
    }

    let document =
        json!({ "id": id_of(id), "priority": priority, "fate": kebab_case(send_status) });
    output.result(&with_queue_name(name, document), &id.to_string())
}

fn with_extras(message: Outgoing, extras: Extras) -> Outgoing {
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

/// The action to take on a popped message after it is printed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AfterPrint {
    Ack,
    /// The message is left unacknowledged. The session stays open, so the message is hidden until
    /// its visibility timeout expires.
    LeaveUnacked,
}

/// Pops a message in a session of its own, which stays open if the message is left unacknowledged.
fn pop(
    Target { common, subscription, covers_all }: Target<'_>,
    queue: &OsStr,
    wait: Duration,
    options: ConsumerOptions,
    after: AfterPrint,
    output: &Output,
) -> Done {
    // A message returns to its queue when the session expires. So if the message is left
    // unacknowledged, the session must outlive the visibility timeout.
    let visibility = options.visibility;
    let session_ttl = match after {
        AfterPrint::Ack => POP_TTL_MIN,
        AfterPrint::LeaveUnacked if visibility > DETACHED_VISIBILITY_MAX => {
            return Err(Failure::Usage(format!(
                "--visibility must be at most {DETACHED_VISIBILITY_MAX:?} without --ack; got {visibility:?}"
            )));
        }
        AfterPrint::LeaveUnacked => (visibility + SESSION_TTL_MARGIN).max(POP_TTL_MIN),
    };

    let client = common.config(session_ttl).connect()?;
    // From here on, a termination signal closes the client before the process exits.
    signals::close_client_on_signal(&client)?;

    let scope = Scope { client: &client, subscription, covers_all };
    let done = Pop { scope: &scope, queue, wait, after, output }.run(options);

    // After a signal, `done` may be only the error of an interrupted call, so do not report it.
    signals::park_if_terminating();

    // Closing the session returns an unacknowledged message to the queue. Detaching does not.
    let keeps_session = done.is_ok() && after == AfterPrint::LeaveUnacked;
    if keeps_session {
        client.detach();
    } else {
        client.close();
    }
    done.map(|()| ExitCode::SUCCESS)
}

/// One `tercet queue pop` on a connected client.
struct Pop<'a> {
    scope: &'a Scope<'a>,
    queue: &'a OsStr,
    /// The longest wait for a message.
    wait: Duration,
    after: AfterPrint,
    output: &'a Output,
}

impl Pop<'_> {
    /// Pops a message and prints it. Any acknowledgement is sent only after the message is printed,
    /// which gives at-least-once delivery.
    fn run(&self, options: ConsumerOptions) -> Result<(), Failure> {
        let topic = topic_handle(self.scope, self.queue);

        // Prefer the plain queue API, because it works at every cluster feature level. Only a topic
        // has dead letters, subscriptions or a policy.
        let may_be_plain = options.side == SubQueue::Live && self.scope.subscription.is_none();
        let is_plain = may_be_plain && topic.policy().wait()?.is_none();
        let pending_ack = if is_plain {
            self.pop_plain(options.visibility)?
        } else {
            self.pop_topic(&topic, options)?
        };

        if let Some(ack) = pending_ack {
            ack.wait()?;
        }
        Ok(())
    }

    /// Pops and prints a message of a plain queue. With `--ack`, returns the ack that it has sent.
    fn pop_plain(&self, visibility: Duration) -> Result<Option<Pending<()>>, Failure> {
        let popped = self.scope.queue(self.queue.as_bytes()).pop(visibility, self.wait).wait()?;
        let Some(message) = popped else { return Err(self.nothing_ready()) };

        let client::Message { id, delivery, priority, ref payload, .. } = message;
        let document = json!({ "id": id, "delivery": delivery, "priority": priority });
        self.print(with_payload(document, payload), MessageId { partition: 0, id }, payload)?;

        match self.after {
            AfterPrint::Ack => Ok(Some(message.ack())),
            AfterPrint::LeaveUnacked => Ok(None),
        }
    }

    /// Pops and prints a message of a topic. With `--ack`, returns the ack that it has sent.
    fn pop_topic(
        &self,
        topic: &Topic,
        options: ConsumerOptions,
    ) -> Result<Option<Pending<()>>, Failure> {
        coverage::warn_of_deleted_default(topic, self.output)?;
        let Some(message) = topic.pop(options, self.wait).wait()? else {
            return Err(manage::halted(topic, options.side).unwrap_or_else(|| self.nothing_ready()));
        };

        let (document, _) = format::message(&message);
        let printed = self.print(document, message.id, &message.payload);
        if let Err(failure) = printed {
            // If giving the message back fails too, closing the session returns it to the queue.
            drop(message.give_back().wait());
            return Err(failure);
        }

        match self.after {
            AfterPrint::Ack => Ok(Some(message.ack())),
            AfterPrint::LeaveUnacked => Ok(None),
        }
    }

    /// Prints a message. If an ack follows, also syncs the output, so that no message is lost.
    fn print(&self, document: Value, id: MessageId, payload: &[u8]) -> Result<(), Failure> {
        let note =
            format!("id {id} delivery {} priority {}", document["delivery"], document["priority"]);
        self.output.bytes(&with_queue_name(self.queue, document), payload, &note)?;
        if self.after == AfterPrint::Ack { self.output.sync() } else { Ok(()) }
    }

    fn nothing_ready(&self) -> Failure {
        let queue = self.queue.as_bytes().readable();
        Failure::Other(exit::NOT_THERE, format!("queue \"{queue}\" has no message that is ready"))
    }
}
