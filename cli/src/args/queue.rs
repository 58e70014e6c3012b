//! Arguments of the `tercet queue` commands that handle individual messages.

use super::cache::choice;
use super::parse_duration;
use super::subscription::Subscriptions;
use super::topic::{Change, Inspect, Manage, Schedule};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args as Group, Subcommand};
use client::topic::{MessageId, Unique};
use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::time::Duration;

#[derive(Group, Debug)]
#[command(arg_required_else_help = true)]
pub struct QueueCommand {
    /// Receive, inspect or change this subscription of the topic, instead of the default one
    #[arg(long, global = true, value_name = "NAME")]
    pub subscription: Option<String>,
    /// Let pause, resume, purge, redrive, cancel or trace cover all subscriptions of the topic
    #[arg(long, global = true, conflicts_with = "subscription")]
    pub all_subscriptions: bool,
    #[command(subcommand)]
    pub command: Queue,
}

#[derive(Subcommand, Debug)]
pub enum Queue {
    /// Push a message and print its ID
    ///
    /// In a topic, an ID has the form PARTITION:ID. In partition 0 and in a plain queue it is a
    /// bare number.
    #[command(after_help = "Examples:\n  tercet queue push mail 'hello'\n  \
        tercet queue push images --priority 10 - < picture.png")]
    Push {
        /// Queue or topic name
        name: OsString,
        /// Message payload, or `-` to read it from standard input; if omitted, piped input is read
        payload: Option<OsString>,
        /// Priority, from 0 (delivered first) to 255 (delivered last)
        #[arg(long, default_value_t = client::PRIORITY)]
        priority: u8,
        #[command(flatten)]
        extras: Extras,
    },
    /// Receive the next ready message and print it
    ///
    /// The payload goes to standard output byte for byte, except that it is escaped on a terminal.
    /// The ID, delivery number and priority go to standard error.
    ///
    /// Without --ack, the message stays hidden from other consumers until its visibility timeout
    /// expires, even after this process exits. Acknowledge it with `tercet queue ack` within that
    /// time, or it is redelivered. The exit status is 3 if no message is available.
    #[command(after_help = "Examples:\n  tercet queue pop mail --wait 30s --ack\n  \
        tercet queue pop images --visibility 5m > picture.png\n  \
        tercet queue pop mail --json | jq '{id, delivery, payload}'")]
    Pop {
        /// Queue or topic name
        name: OsString,
        /// Maximum time to wait for a message, up to 10m; 0 tries once
        #[arg(long, default_value = "0", value_parser = parse_duration)]
        wait: Duration,
        /// Visibility timeout, up to 595s without --ack and 12h with it
        #[arg(long, default_value = "30s", value_parser = parse_duration)]
        visibility: Duration,
        /// Acknowledge the message after printing it
        #[arg(long)]
        ack: bool,
        /// Receive from the topic's dead-letter queue; requires --ack
        #[arg(long, requires = "ack")]
        dead: bool,
    },
    /// Acknowledge a delivery, which removes the message from the queue
    #[command(after_help = "Example:\n  tercet queue ack mail 1042 --delivery 1")]
    Ack {
        /// Queue or topic name
        name: OsString,
        /// Message ID printed by `pop`
        id: MessageId,
        /// Delivery number printed by `pop`
        #[arg(long)]
        delivery: u32,
    },
    /// Report a delivery as failed; the message is redelivered, or dead-lettered at the delivery
    /// limit
    #[command(after_help = "Example:\n  tercet queue nack mail 1042 --delivery 1 --delay 30s")]
    Nack {
        /// Queue or topic name
        name: OsString,
        /// Message ID printed by `pop`
        id: MessageId,
        /// Delivery number printed by `pop`
        #[arg(long)]
        delivery: u32,
        /// Delay before the message can be redelivered
        #[arg(long, default_value = "0", value_parser = parse_duration)]
        delay: Duration,
    },
    /// Run a command for each message; ack if it exits with 0, otherwise nack with the policy's
    /// backoff
    ///
    /// The command receives the payload on standard input, and the environment variables
    /// TERCET_QUEUE, TERCET_MESSAGE_ID, TERCET_MESSAGE_DELIVERY and TERCET_MESSAGE_GROUP. The
    /// visibility timeout is extended while it runs. If the delivery is lost anyway, the command
    /// and its descendants are killed.
    ///
    /// After SIGHUP, SIGINT, SIGQUIT or SIGTERM, the worker lets the running commands finish and
    /// then exits. A second signal or the end of --grace kills them, and gives their messages back.
    ///
    /// The outcome of each message is printed to standard error. The exit status is nonzero if any
    /// ack or nack failed.
    #[command(after_help = "Examples:\n  tercet queue work mail -- ./send.sh\n  \
        tercet queue work orders --subscription billing --concurrency 8 --time-limit 5m -- ./bill.sh\n  \
        tercet queue work images --idle 5s -- convert - out.jpg")]
    Work(Work),
    #[command(flatten)]
    Manage(Manage),
    #[command(flatten)]
    Subscriptions(Subscriptions),
    #[command(flatten)]
    Inspect(Inspect),
    #[command(flatten)]
    Change(Change),
    /// Manage schedules that push messages at an interval or on a cron expression
    #[command(subcommand)]
    Schedule(Schedule),
}

#[derive(Group, PartialEq, Default, Debug)]
pub struct Extras {
    /// If the name is not a topic yet, make it one, with its namespace's default policy
    #[arg(long)]
    pub topic: bool,
    /// Delay before the message can be delivered, up to 30d
    #[arg(long, value_parser = parse_duration)]
    pub delay: Option<Duration>,
    /// Earliest delivery time, as a Unix timestamp in seconds
    #[arg(long, value_name = "SECONDS")]
    pub not_before: Option<u32>,
    /// Time to live, counted from the end of the delay; defaults to the policy's TTL
    #[arg(long, value_parser = parse_duration)]
    pub ttl: Option<Duration>,
    /// Message header; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = header)]
    pub header: Vec<(String, String)>,
    /// Message group: messages in a group are delivered in order, and groups are served round-robin
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub group: Option<String>,
    /// Weight of the group: its number of deliveries per round-robin turn; defaults to 1
    #[arg(long, requires = "group")]
    pub weight: Option<u8>,
    /// Action if the group already has an undelivered message: queue this one too (no), refuse it,
    /// replace the older one, or keep only the older one (coalesce)
    #[arg(long, requires = "group", value_parser = choice(&UNIQUES, Unique::from_number))]
    pub unique: Option<Unique>,
    /// Deduplication ID: the message is not queued if this ID was seen within the policy's
    /// deduplication window
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    pub dedup: Option<String>,
    /// Partition key: messages with the same key go to the same partition
    #[arg(long, conflicts_with_all = ["group", "dedup"])]
    pub key: Option<String>,
    /// Tag by which commands such as `cancel` and `reschedule` can select the message
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub tag: Option<String>,
}

#[derive(Group, Debug)]
pub struct Work {
    /// Queue or topic name
    pub name: OsString,
    /// Visibility timeout, extended automatically while the command runs
    #[arg(long, default_value = "30s", value_parser = parse_duration)]
    pub visibility: Duration,
    /// Number of commands that run at once
    #[arg(long, default_value = "1", value_name = "N")]
    pub concurrency: NonZeroUsize,
    /// Kill a command that runs for longer than this, and count the delivery as failed
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    pub time_limit: Option<Duration>,
    /// Time that running commands get after a signal; by default unlimited
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    pub grace: Option<Duration>,
    /// Exit after this many messages
    #[arg(long)]
    pub count: Option<u64>,
    /// Exit when no message has arrived for this long
    #[arg(long, value_parser = parse_duration)]
    pub idle: Option<Duration>,
    /// Run as an overflow consumer, which receives messages only when no other consumer is waiting
    #[arg(long)]
    pub overflow: bool,
    /// Command to run, with its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    pub command: Vec<OsString>,
}

/// Names of the [`Unique`] values, indexed by number.
const UNIQUES: [&str; 4] = ["no", "refuse", "replace", "coalesce"];

fn header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.into(), value.into()))
}
