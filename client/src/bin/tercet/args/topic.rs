//! What can be said to `tercet queue` about whole topics.

use super::cache::{bytes, choice, millis};
use super::duration;
use clap::{Args as Group, Subcommand};
use client::topic::{MessageId, Missed, OnFailure, Policy, Selection, Side, Stage, WhenFull};
use std::ffi::OsString;
use std::num::NonZeroU32;
use std::time::Duration;

/// The words for [`Side`], by its numbers.
const SIDES: [&str; 3] = ["live", "dead", "kept"];

#[derive(Subcommand, Debug)]
pub enum Manage {
    /// Make a topic; what is not named is as its namespace's policy says
    #[command(
        after_help = "Example:\n  tercet queue create mail --partitions 4 --deliveries-max 5"
    )]
    Create {
        /// The name of the queue or topic
        name: OsString,
        #[command(flatten)]
        policy: PolicyChange,
    },
    /// Change what is named of a topic's policy, and print all of it
    ///
    /// A plain queue becomes a topic by a change.
    #[command(after_help = "Examples:\n  tercet queue configure mail\n  \
        tercet queue configure mail --partitions 32")]
    Configure {
        /// The name of the queue or topic
        name: OsString,
        #[command(flatten)]
        policy: PolicyChange,
    },
    /// Deliver nothing until `resume`; pushes are still taken
    #[command(after_help = "Example:\n  tercet queue pause mail")]
    Pause {
        /// The name of the queue or topic
        name: OsString,
    },
    /// Deliver again
    #[command(after_help = "Example:\n  tercet queue resume mail")]
    Resume {
        /// The name of the queue or topic
        name: OsString,
    },
    /// Remove a topic with its schedules, its messages and its dead letters
    #[command(after_help = "Example:\n  tercet queue delete mail")]
    Delete {
        /// The name of the queue or topic
        name: OsString,
    },
    /// Show or change a namespace's limits in each shard, and the policy of its new topics
    #[command(after_help = "Example:\n  tercet queue quota billing --bytes 1GiB --creates false")]
    Quota {
        /// What stands before the first / of the queues' names
        namespace: OsString,
        /// The most messages of all its queues
        #[arg(long)]
        messages: Option<u64>,
        /// The most bytes of all its queues
        #[arg(long, value_parser = bytes, value_name = "SIZE")]
        bytes: Option<u64>,
        /// Whether a queue or topic is made by its first use
        #[arg(long)]
        creates: Option<bool>,
        /// Begin from no quota, not from the present one
        #[arg(long)]
        reset: bool,
        #[command(flatten)]
        policy: PolicyChange,
    },
}

#[derive(Subcommand, Debug)]
pub enum Look {
    /// List queues and topics with what they hold
    #[command(after_help = "Example:\n  tercet queue ls billing/")]
    Ls {
        /// Only those whose names begin so
        prefix: Option<OsString>,
    },
    /// Show depth, age and dwell time; and that by partition, priority, consumer and group
    ///
    /// Counts are those of today's leaders, since they began.
    #[command(after_help = "Example:\n  tercet queue stats mail --over 5s")]
    Stats {
        /// The name of the queue or topic
        name: OsString,
        /// Also measure rates, for so long
        #[arg(long, value_parser = duration)]
        over: Option<Duration>,
    },
    /// Show messages, and leave them
    #[command(after_help = "Example:\n  tercet queue peek mail --state delayed")]
    Peek {
        /// The name of the queue or topic
        name: OsString,
        #[command(flatten)]
        filter: Filter,
        /// The queue itself, its dead letters, or what it keeps for a replay
        #[arg(long, default_value = "live", value_parser = choice(&SIDES, Side::from_number))]
        side: Side,
        /// How many at most
        #[arg(long, default_value_t = 20)]
        count: u32,
    },
    /// Show dead letters, and why each is one
    #[command(after_help = "Example:\n  tercet queue dlq mail --json | jq .history")]
    Dlq {
        /// The name of the queue or topic
        name: OsString,
        #[command(flatten)]
        filter: Filter,
        /// How many at most
        #[arg(long, default_value_t = 20)]
        count: u32,
    },
    /// Read acknowledged messages again, of a topic with --retain
    #[command(after_help = "Examples:\n  tercet queue replay mail --since 1h\n  \
        tercet queue replay mail --reader audit --json")]
    Replay {
        /// The name of the queue or topic
        name: OsString,
        /// Begin behind this reader's position, and move that behind what was printed
        #[arg(long)]
        reader: Option<String>,
        /// Only what was acknowledged within this time
        #[arg(long, value_parser = duration)]
        since: Option<Duration>,
        /// Read this id's partition from it on; may be repeated
        #[arg(long, value_name = "ID")]
        from: Vec<MessageId>,
        /// How many at most
        #[arg(long)]
        count: Option<u32>,
    },
    /// Follow what happens to a topic's messages, until interrupted
    #[command(after_help = "Example:\n  tercet queue tail mail")]
    Tail {
        /// The name of the queue or topic
        name: OsString,
        /// Begin with so many that happened before
        #[arg(long, default_value_t = 10)]
        last: usize,
        /// End after so many lines
        #[arg(long)]
        count: Option<usize>,
    },
    /// Show what happened to a message, and where it is
    ///
    /// The leader of its shard remembers the last 4,096 transitions of topics. The exit status is 3 if nothing is known.
    #[command(after_help = "Example:\n  tercet queue trace mail 3:1042")]
    Trace {
        /// The name of the queue or topic
        name: OsString,
        /// The message's id, as `push` printed it
        id: MessageId,
    },
}

#[derive(Subcommand, Debug)]
pub enum Change {
    /// Put dead letters at the end of their queue
    #[command(after_help = "Example:\n  tercet queue redrive mail --group tenant-7 --rate 100")]
    Redrive {
        /// The name of the queue or topic
        name: OsString,
        #[command(flatten)]
        filter: Filter,
        /// So many a second at most
        #[arg(long)]
        rate: Option<NonZeroU32>,
    },
    /// Remove messages, also those in flight
    #[command(after_help = "Examples:\n  tercet queue purge mail\n  \
        tercet queue purge mail --side dead")]
    Purge {
        /// The name of the queue or topic
        name: OsString,
        #[command(flatten)]
        filter: Filter,
        /// The queue itself, its dead letters, or what it keeps for a replay
        #[arg(long, default_value = "live", value_parser = choice(&SIDES, Side::from_number))]
        side: Side,
    },
    /// Remove certain messages that no consumer has; the exit status is 3 if there is none
    #[command(after_help = "Example:\n  tercet queue cancel mail --tag reminder-42")]
    Cancel {
        /// The name of the queue or topic
        name: OsString,
        #[command(flatten)]
        filter: Filter,
    },
    /// Give certain messages another delay or priority; the exit status is 3 if there is none
    #[command(after_help = "Example:\n  tercet queue reschedule mail --id 3:1042 --delay 0")]
    Reschedule {
        /// The name of the queue or topic
        name: OsString,
        #[command(flatten)]
        filter: Filter,
        /// They are ready after so long from now
        #[arg(long, required_unless_present = "priority", value_parser = duration)]
        delay: Option<Duration>,
        /// 0 is delivered first, 255 last
        #[arg(long)]
        priority: Option<u8>,
    },
}

#[derive(Subcommand, Debug)]
pub enum Schedule {
    /// Set a schedule, in place of one of the same label
    #[command(after_help = "Examples:\n  tercet queue schedule set jobs sweep go --every 5m\n  \
        tercet queue schedule set mail digest go --cron '30 6 * * mon-fri' --zone Europe/Berlin")]
    Set {
        /// The name of the queue or topic
        name: OsString,
        /// What the schedule is called
        label: String,
        /// The message; `-` reads it from the standard input
        payload: OsString,
        /// At each multiple of this time
        #[arg(long, required_unless_present = "cron", conflicts_with = "cron", value_parser = duration)]
        every: Option<Duration>,
        /// Minute, hour, day, month and day of the week; or @hourly, @daily, @weekly, @monthly or @yearly
        #[arg(long)]
        cron: Option<String>,
        /// The name of a time zone, or the rule of a POSIX TZ
        #[arg(long, default_value = "UTC")]
        zone: String,
        /// What is pushed for ticks that were missed
        #[arg(long, default_value = "once")]
        #[arg(value_parser = choice(&["skip", "once", "all"], Missed::from_number))]
        missed: Missed,
        /// 0 is delivered first, 255 last
        #[arg(long, default_value_t = client::PRIORITY)]
        priority: u8,
    },
    /// List the schedules
    #[command(after_help = "Example:\n  tercet queue schedule ls mail")]
    Ls {
        /// The name of the queue or topic
        name: OsString,
    },
    /// End a schedule
    #[command(after_help = "Example:\n  tercet queue schedule rm mail digest")]
    Rm {
        /// The name of the queue or topic
        name: OsString,
        /// What the schedule is called
        label: String,
    },
}

#[derive(Group, Debug)]
pub struct Filter {
    /// Only this message
    #[arg(long)]
    id: Option<MessageId>,
    /// Only messages of this group
    #[arg(long)]
    group: Option<String>,
    /// Only messages with this tag
    #[arg(long)]
    tag: Option<String>,
    /// Only messages in this state
    #[arg(long, value_parser = choice(&["ready", "in-flight", "delayed"], Stage::from_number))]
    state: Option<Stage>,
}

#[derive(Group, PartialEq, Default, Debug)]
pub struct PolicyChange {
    /// How many partitions there are; it only rises
    #[arg(long, value_name = "N")]
    partitions: Option<u32>,
    /// After so many failures a message is a dead letter; 0: never
    #[arg(long, value_name = "N")]
    deliveries_max: Option<u32>,
    /// The backoff after the first failure; it doubles with each
    #[arg(long, value_parser = millis, value_name = "TIME")]
    backoff: Option<u32>,
    /// The longest backoff
    #[arg(long, value_parser = millis, value_name = "TIME")]
    backoff_max: Option<u32>,
    /// A message gains one priority each time that it waited so long; 0: never
    #[arg(long, value_parser = millis, value_name = "TIME")]
    ageing: Option<u32>,
    /// How long a deduplication id is remembered
    #[arg(long, value_parser = millis, value_name = "TIME")]
    dedup: Option<u32>,
    /// The time to live of a message that names none; 0: for ever
    #[arg(long, value_parser = millis, value_name = "TIME")]
    ttl: Option<u32>,
    /// How long an acknowledged message is kept for a replay
    #[arg(long, value_parser = millis, value_name = "TIME")]
    retain: Option<u32>,
    /// How many messages of a group may be in flight
    #[arg(long, value_name = "N")]
    group_flights: Option<u32>,
    /// The least time between two deliveries of a group
    #[arg(long, value_parser = micros, value_name = "TIME")]
    group_gap: Option<u32>,
    /// What a message that failed does to its group
    #[arg(long, value_parser = choice(&["block", "skip", "bury"], OnFailure::from_number))]
    on_failure: Option<OnFailure>,
    /// Whether a producer at a limit is refused, or waits
    #[arg(long, value_parser = choice(&["reject", "wait"], WhenFull::from_number))]
    when_full: Option<WhenFull>,
    /// The most messages of a partition
    #[arg(long, value_name = "N")]
    messages_max: Option<u64>,
    /// The most bytes of a partition
    #[arg(long, value_parser = bytes, value_name = "SIZE")]
    bytes_max: Option<u64>,
    /// With so many failed dead letters a partition halts; it keeps as many expired ones
    #[arg(long, value_name = "N")]
    dead_max: Option<u64>,
    /// The breaker opens when more than so many in 100 fail; 0: never
    #[arg(long, value_name = "N")]
    breaker_percent: Option<u8>,
    /// The breaker needs so many deliveries
    #[arg(long, value_name = "N")]
    breaker_min: Option<u32>,
    /// The breaker counts for so long
    #[arg(long, value_parser = millis, value_name = "TIME")]
    breaker_window: Option<u32>,
    /// The breaker stays open for so long
    #[arg(long, value_parser = millis, value_name = "TIME")]
    breaker_pause: Option<u32>,
    /// Overflow consumers are served while so many messages are ready
    #[arg(long, value_name = "N")]
    overflow_min: Option<u32>,
    /// One message in so many is traced; 0: none
    #[arg(long, value_name = "N")]
    trace_one_in: Option<u32>,
}

impl Filter {
    /// What it selects of a side.
    pub fn of(self, side: Side) -> Selection {
        let which = self.id.into_iter().fold(Selection::of(side), Selection::id);
        let which = self.group.into_iter().fold(which, Selection::group);
        let which = self.tag.into_iter().fold(which, Selection::tag);
        self.state.into_iter().fold(which, Selection::stage)
    }
}

impl PolicyChange {
    /// A policy with what was named.
    pub fn of(&self, before: Policy) -> Policy {
        Policy {
            partitions: self.partitions.unwrap_or(before.partitions),
            deliveries_max: self.deliveries_max.unwrap_or(before.deliveries_max),
            backoff_ms: self.backoff.unwrap_or(before.backoff_ms),
            backoff_ms_max: self.backoff_max.unwrap_or(before.backoff_ms_max),
            ageing_ms: self.ageing.unwrap_or(before.ageing_ms),
            dedup_ms: self.dedup.unwrap_or(before.dedup_ms),
            ttl_ms: self.ttl.unwrap_or(before.ttl_ms),
            retain_ms: self.retain.unwrap_or(before.retain_ms),
            group_flights: self.group_flights.unwrap_or(before.group_flights),
            group_gap_us: self.group_gap.unwrap_or(before.group_gap_us),
            on_failure: self.on_failure.unwrap_or(before.on_failure),
            when_full: self.when_full.unwrap_or(before.when_full),
            messages_max: self.messages_max.unwrap_or(before.messages_max),
            bytes_max: self.bytes_max.unwrap_or(before.bytes_max),
            dead_max: self.dead_max.unwrap_or(before.dead_max),
            breaker_percent: self.breaker_percent.unwrap_or(before.breaker_percent),
            breaker_min: self.breaker_min.unwrap_or(before.breaker_min),
            breaker_window_ms: self.breaker_window.unwrap_or(before.breaker_window_ms),
            breaker_pause_ms: self.breaker_pause.unwrap_or(before.breaker_pause_ms),
            overflow_min: self.overflow_min.unwrap_or(before.overflow_min),
            trace_one_in: self.trace_one_in.unwrap_or(before.trace_one_in),
            ..before
        }
    }
}

fn micros(text: &str) -> Result<u32, String> {
    u32::try_from(duration(text)?.as_micros()).map_err(|_| format!("{text:?} is too long"))
}
