//! What can be said to `tercet queue` about single messages.

use super::cache::choice;
use super::duration;
use super::topic::{Change, Look, Manage, Schedule};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args as Group, Subcommand};
use client::topic::{MessageId, Unique};
use std::ffi::OsString;
use std::time::Duration;

#[derive(Subcommand, Debug)]
pub enum Queue {
    /// Append a message, and print its id
    ///
    /// In a topic an id is PARTITION:ID, and in partition 0 the bare number.
    #[command(after_help = "Examples:\n  tercet queue push mail 'hello'\n  \
        tercet queue push images --priority 10 - < picture.png")]
    Push {
        /// The queue's name
        name: OsString,
        /// The message; `-` reads it from the standard input, byte for byte. Without it, piped input is read
        payload: Option<OsString>,
        /// 0 is delivered first, 255 last
        #[arg(long, default_value_t = client::PRIORITY)]
        priority: u8,
        #[command(flatten)]
        extras: Extras,
    },
    /// Take the first message that is ready, and print it
    ///
    /// The payload goes to the standard output (byte for byte, unless that is a terminal), the message's numbers to the standard
    /// error. Without --ack the message stays hidden from others until its visibility runs out,
    /// also after this process has ended: acknowledge it with `tercet queue ack` within that
    /// time, or it is delivered again. The exit status is 3 if the queue is empty.
    #[command(after_help = "Examples:\n  tercet queue pop mail --wait 30s --ack\n  \
        tercet queue pop images --visibility 5m > picture.png\n  \
        tercet queue pop mail --json | jq '{id, delivery, payload}'")]
    Pop {
        /// The queue's name
        name: OsString,
        /// How long to wait for a message, at most 10m; without it, try once
        #[arg(long, default_value = "0", value_parser = duration)]
        wait: Duration,
        /// How long it stays hidden; at most 595s without --ack, 12h with it
        #[arg(long, default_value = "30s", value_parser = duration)]
        visibility: Duration,
        /// Acknowledge it once it is printed
        #[arg(long)]
        ack: bool,
        /// Take a dead letter of a topic
        #[arg(long, requires = "ack")]
        dead: bool,
    },
    /// Acknowledge a delivery: the message is gone for good
    #[command(after_help = "Example:\n  tercet queue ack mail 1042 --delivery 1")]
    Ack {
        /// The queue's name
        name: OsString,
        /// The message's id, as `pop` printed it
        id: MessageId,
        /// The number of the delivery, as `pop` printed it
        #[arg(long)]
        delivery: u32,
    },
    /// Give a delivery back as failed: the message is ready again, or a dead letter at its limit
    #[command(after_help = "Example:\n  tercet queue nack mail 1042 --delivery 1 --delay 30s")]
    Nack {
        /// The queue's name
        name: OsString,
        /// The message's id, as `pop` printed it
        id: MessageId,
        /// The number of the delivery, as `pop` printed it
        #[arg(long)]
        delivery: u32,
        /// How long until it is ready again
        #[arg(long, default_value = "0", value_parser = duration)]
        delay: Duration,
    },
    /// Run a command for each message: acknowledge on status 0, else nack with the policy's backoff
    ///
    /// The command reads the payload on its standard input. It sees TERCET_QUEUE, TERCET_MESSAGE_ID, TERCET_MESSAGE_DELIVERY and
    /// TERCET_MESSAGE_GROUP. The message stays hidden while it runs. If the delivery is lost all the same, the command is killed
    /// with the processes below it.
    /// A signal lets the command finish, and ends the work; a second one kills it.
    /// How each message went is told on the standard error. The status is not 0 if one could not be settled.
    #[command(after_help = "Examples:\n  tercet queue work mail -- ./send.sh\n  \
        tercet queue work images --idle 5s -- convert - out.jpg")]
    Work(Work),
    #[command(flatten)]
    Manage(Manage),
    #[command(flatten)]
    Look(Look),
    #[command(flatten)]
    Change(Change),
    /// Have messages pushed at an interval, or by cron
    #[command(subcommand)]
    Schedule(Schedule),
}

#[derive(Group, PartialEq, Default, Debug)]
pub struct Extras {
    /// If the name is no topic's, make it one, with its namespace's policy
    #[arg(long)]
    pub topic: bool,
    /// It is ready after so long
    #[arg(long, value_parser = duration)]
    pub delay: Option<Duration>,
    /// It is not ready before then, in seconds since 1970
    #[arg(long, value_name = "SECONDS")]
    pub not_before: Option<u32>,
    /// It is delivered for so long after its delay
    #[arg(long, value_parser = duration)]
    pub ttl: Option<Duration>,
    /// A header; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = header)]
    pub header: Vec<(String, String)>,
    /// Messages of a group are delivered in their order; groups take turns
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub group: Option<String>,
    /// The deliveries of its group in each turn
    #[arg(long, requires = "group")]
    pub weight: Option<u8>,
    /// What becomes of it beside a queued message of its group
    #[arg(long, requires = "group", value_parser = choice(&UNIQUES, Unique::from_number))]
    pub unique: Option<Unique>,
    /// It is not queued if this id was seen within the policy's window
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    pub dedup: Option<String>,
    /// What picks its partition
    #[arg(long, conflicts_with_all = ["group", "dedup"])]
    pub key: Option<String>,
    /// By this `cancel` and `reschedule` find it
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub tag: Option<String>,
}

#[derive(Group, Debug)]
pub struct Work {
    /// The name of the queue or topic
    pub name: OsString,
    /// How long a message stays hidden after this process last extended it
    #[arg(long, default_value = "30s", value_parser = duration)]
    pub visibility: Duration,
    /// End after so many messages
    #[arg(long)]
    pub count: Option<u64>,
    /// End when no message came for so long
    #[arg(long, value_parser = duration)]
    pub idle: Option<Duration>,
    /// Take only what other consumers leave
    #[arg(long)]
    pub overflow: bool,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "CMD")]
    pub command: Vec<OsString>,
}

/// The words for [`Unique`], by its numbers.
const UNIQUES: [&str; 4] = ["no", "refuse", "replace", "coalesce"];

fn header(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.into(), value.into()))
}
