//! Arguments of the `tercet queue` commands that inspect and manage topics.

use super::cache::{aliased_choice, bytes, choice, millis};
use super::parse_duration;
use clap::builder::TypedValueParser;
use clap::{Args as Group, Subcommand};
use client::topic::{
    MessageId, MessageState, Missed, OnFailure, Policy, Selection, SubQueue, WhenFull,
};
use std::ffi::OsString;
use std::num::NonZeroU32;
use std::time::Duration;

/// Names of the [`SubQueue`] values, indexed by number.
pub const SUB_QUEUES: [&str; 3] = ["live", "dead-letter", "retained"];

#[derive(Subcommand, Debug)]
pub enum Manage {
    /// Create a topic (a partitioned work queue); omitted options use the namespace's default
    /// policy
    #[command(
        after_help = "Example:\n  tercet queue create mail --partitions 4 --deliveries-max 5"
    )]
    Create {
        /// Queue or topic name
        name: OsString,
        #[command(flatten)]
        policy: PolicyChange,
    },
    /// Change a topic's policy and print the full policy
    ///
    /// Omitted options keep their values. Changing the policy of a plain queue converts it to a
    /// topic.
    #[command(after_help = "Examples:\n  tercet queue configure mail\n  \
        tercet queue configure mail --partitions 32")]
    Configure {
        /// Queue or topic name
        name: OsString,
        #[command(flatten)]
        policy: PolicyChange,
    },
    /// Pause delivery until `resume`; pushes are still accepted
    #[command(after_help = "Example:\n  tercet queue pause mail")]
    Pause {
        /// Queue or topic name
        name: OsString,
    },
    /// Resume delivery after `pause`
    #[command(after_help = "Example:\n  tercet queue resume mail")]
    Resume {
        /// Queue or topic name
        name: OsString,
    },
    /// Delete a topic with its subscriptions, schedules, messages and dead letters
    #[command(after_help = "Example:\n  tercet queue delete mail")]
    Delete {
        /// Queue or topic name
        name: OsString,
    },
    /// Show or change a namespace's per-shard quota and the default policy of its new topics
    #[command(
        after_help = "Example:\n  tercet queue quota billing --bytes 1GiB --auto-create false"
    )]
    Quota {
        /// Namespace: the part of a queue name before the first /
        namespace: OsString,
        /// Maximum number of messages in the namespace, per shard
        #[arg(long)]
        messages: Option<u64>,
        /// Maximum total size of the messages in the namespace, per shard
        #[arg(long, value_parser = bytes, value_name = "SIZE")]
        bytes: Option<u64>,
        /// Allow queues and topics to be created on first use
        #[arg(long, alias = "creates")]
        auto_create: Option<bool>,
        /// Reset the quota and the default policy before applying the other options
        #[arg(long)]
        reset: bool,
        #[command(flatten)]
        policy: PolicyChange,
    },
}

#[derive(Subcommand, Debug)]
pub enum Inspect {
    /// List queues and topics with their message counts, which include all subscriptions
    #[command(after_help = "Example:\n  tercet queue ls billing/")]
    Ls {
        /// List only names that start with this prefix
        prefix: Option<OsString>,
    },
    /// Show depth, age and dwell time, in total and by partition, priority, consumer and group
    ///
    /// Dwell time is the time from push to first delivery. The counters come from each shard's
    /// current leader, so they can reset after a restart or a leader change.
    #[command(after_help = "Example:\n  tercet queue stats mail --over 5s")]
    Stats {
        /// Queue or topic name
        name: OsString,
        /// Also measure rates over this interval
        #[arg(long, value_parser = parse_duration)]
        over: Option<Duration>,
    },
    /// Show messages without consuming them
    #[command(after_help = "Example:\n  tercet queue peek mail --state delayed")]
    Peek {
        /// Queue or topic name
        name: OsString,
        #[command(flatten)]
        filter: Filter,
        /// Sub-queue: live messages, dead letters, or acknowledged messages retained for replay
        #[arg(long, alias = "side", default_value = "live", value_parser = sub_queue())]
        sub_queue: SubQueue,
        /// Maximum number of messages to show
        #[arg(long, default_value_t = 20)]
        count: u32,
    },
    /// Show dead letters and the reason each was dead-lettered
    #[command(after_help = "Example:\n  tercet queue dlq mail --json | jq .history")]
    Dlq {
        /// Queue or topic name
        name: OsString,
        #[command(flatten)]
        filter: Filter,
        /// Maximum number of messages to show
        #[arg(long, default_value_t = 20)]
        count: u32,
    },
    /// Read the acknowledged messages of a topic that is configured with --retain
    #[command(after_help = "Examples:\n  tercet queue replay mail --since 1h\n  \
        tercet queue replay mail --reader audit --json")]
    Replay {
        /// Queue or topic name
        name: OsString,
        /// Resume from this named reader's saved position, and advance it past the printed messages
        #[arg(long)]
        reader: Option<String>,
        /// Show only messages acknowledged within this duration before now
        #[arg(long, value_parser = parse_duration)]
        since: Option<Duration>,
        /// Start reading this ID's partition at this ID; may be repeated
        #[arg(long, value_name = "ID")]
        from: Vec<MessageId>,
        /// Maximum number of messages to show
        #[arg(long)]
        count: Option<u32>,
    },
    /// Print a topic's message events as they occur, until interrupted
    #[command(after_help = "Example:\n  tercet queue tail mail")]
    Tail {
        /// Queue or topic name
        name: OsString,
        /// Number of past events to print first
        #[arg(long, default_value_t = 10)]
        last: usize,
        /// Exit after this many events
        #[arg(long)]
        count: Option<usize>,
    },
    /// Show a message's history and current state
    ///
    /// Each shard's leader keeps the last 4,096 events of its topics in memory. The exit status is
    /// 3 if the message does not exist and has no recorded events.
    #[command(after_help = "Example:\n  tercet queue trace mail 3:1042")]
    Trace {
        /// Queue or topic name
        name: OsString,
        /// Message ID printed by `push`
        id: MessageId,
    },
}

#[derive(Subcommand, Debug)]
pub enum Change {
    /// Move dead letters back to the end of their queue
    #[command(after_help = "Example:\n  tercet queue redrive mail --group tenant-7 --rate 100")]
    Redrive {
        /// Queue or topic name
        name: OsString,
        #[command(flatten)]
        filter: Filter,
        /// Maximum number of messages to move per second
        #[arg(long)]
        rate: Option<NonZeroU32>,
    },
    /// Delete all matching messages, including those in flight
    #[command(after_help = "Examples:\n  tercet queue purge mail\n  \
        tercet queue purge mail --sub-queue dead-letter")]
    Purge {
        /// Queue or topic name
        name: OsString,
        #[command(flatten)]
        filter: Filter,
        /// Sub-queue: live messages, dead letters, or acknowledged messages retained for replay
        #[arg(long, alias = "side", default_value = "live", value_parser = sub_queue())]
        sub_queue: SubQueue,
    },
    /// Delete selected messages that are not in flight; the exit status is 3 if none match
    #[command(after_help = "Example:\n  tercet queue cancel mail --tag reminder-42")]
    Cancel {
        /// Queue or topic name
        name: OsString,
        #[command(flatten)]
        filter: Filter,
    },
    /// Change the delay or priority of selected messages that are not in flight; the exit status is
    /// 3 if none match
    #[command(after_help = "Example:\n  tercet queue reschedule mail --id 3:1042 --delay 0")]
    Reschedule {
        /// Queue or topic name
        name: OsString,
        #[command(flatten)]
        filter: Filter,
        /// New delay, counted from now
        #[arg(long, required_unless_present = "priority", value_parser = parse_duration)]
        delay: Option<Duration>,
        /// Priority, from 0 (delivered first) to 255 (delivered last)
        #[arg(long)]
        priority: Option<u8>,
    },
}

impl Change {
    /// The name of the queue or topic whose messages the command changes.
    pub fn queue_name(&self) -> &OsString {
        match self {
            Change::Redrive { name, .. }
            | Change::Purge { name, .. }
            | Change::Cancel { name, .. }
            | Change::Reschedule { name, .. } => name,
        }
    }
}

#[derive(Subcommand, Debug)]
pub enum Schedule {
    /// Create a schedule, or replace the one with the same label
    #[command(after_help = "Examples:\n  tercet queue schedule set jobs sweep go --every 5m\n  \
        tercet queue schedule set mail digest go --cron '30 6 * * mon-fri' --zone Europe/Berlin")]
    Set {
        /// Queue or topic name
        name: OsString,
        /// Label that identifies the schedule within the queue
        label: String,
        /// Message payload, up to 4 KiB, or `-` to read it from standard input
        payload: OsString,
        /// Push at every multiple of this interval since the Unix epoch
        #[arg(long, required_unless_present = "cron", conflicts_with = "cron", value_parser = parse_duration)]
        every: Option<Duration>,
        /// Cron expression (minute, hour, day, month, day of week), or @hourly, @daily, @weekly,
        /// @monthly or @yearly
        #[arg(long)]
        cron: Option<String>,
        /// Time zone for --cron: an IANA name or a POSIX TZ rule
        #[arg(long, default_value = "UTC")]
        zone: String,
        /// Handling of missed ticks: push nothing (skip), one message in total (once), or one per
        /// tick (all)
        #[arg(long, default_value = "once")]
        #[arg(value_parser = choice(&["skip", "once", "all"], Missed::from_number))]
        missed: Missed,
        /// Priority, from 0 (delivered first) to 255 (delivered last)
        #[arg(long, default_value_t = client::PRIORITY)]
        priority: u8,
    },
    /// List the schedules of a queue or topic
    #[command(after_help = "Example:\n  tercet queue schedule ls mail")]
    Ls {
        /// Queue or topic name
        name: OsString,
    },
    /// Delete a schedule
    #[command(after_help = "Example:\n  tercet queue schedule rm mail digest")]
    Rm {
        /// Queue or topic name
        name: OsString,
        /// Label that identifies the schedule within the queue
        label: String,
    },
}

#[derive(Group, Clone, Debug)]
pub struct Filter {
    /// Select only the message with this ID
    #[arg(long)]
    pub id: Option<MessageId>,
    /// Select only messages in this group
    #[arg(long)]
    group: Option<String>,
    /// Select only messages with this tag
    #[arg(long)]
    tag: Option<String>,
    /// Select only messages in this state
    #[arg(long, value_parser = choice(&["ready", "in-flight", "delayed"], MessageState::from_number))]
    state: Option<MessageState>,
}

#[derive(Group, PartialEq, Default, Debug)]
pub struct PolicyChange {
    /// Number of partitions, up to 256; can be increased but not decreased
    #[arg(long, value_name = "N")]
    partitions: Option<u32>,
    /// Number of failed deliveries after which a message is dead-lettered; 0 means unlimited
    #[arg(long, value_name = "N")]
    deliveries_max: Option<u32>,
    /// Retry delay after the first failure; doubles with each further failure
    #[arg(long, value_parser = millis, value_name = "TIME")]
    backoff: Option<u32>,
    /// Maximum retry delay
    #[arg(long, value_parser = millis, value_name = "TIME")]
    backoff_max: Option<u32>,
    /// Waiting time after which a message gains one priority level, repeatedly; 0 disables ageing
    #[arg(long, value_parser = millis, value_name = "TIME")]
    ageing: Option<u32>,
    /// Deduplication window: how long a deduplication ID is remembered
    #[arg(long, value_parser = millis, value_name = "TIME")]
    dedup: Option<u32>,
    /// Default time to live of a message; 0 means no expiry
    #[arg(long, value_parser = millis, value_name = "TIME")]
    ttl: Option<u32>,
    /// Retention time of acknowledged messages, for `replay`; 0 disables retention
    #[arg(long, value_parser = millis, value_name = "TIME")]
    retain: Option<u32>,
    /// Maximum number of in-flight messages per group
    #[arg(long, alias = "group-flights", value_name = "N")]
    group_in_flight_max: Option<u32>,
    /// Minimum interval between deliveries from one group
    #[arg(long, value_parser = micros, value_name = "TIME")]
    group_gap: Option<u32>,
    /// Effect of a failed message on the rest of its group: they wait for it (block), overtake it
    /// (skip), or wait and are dead-lettered with it (dead-letter)
    #[arg(long, value_parser = on_failure())]
    on_failure: Option<OnFailure>,
    /// Response to a push when the queue is full: fail it (reject), or have the client retry until
    /// its deadline (wait)
    #[arg(long, value_parser = choice(&["reject", "wait"], WhenFull::from_number))]
    when_full: Option<WhenFull>,
    /// Maximum number of unacknowledged messages per partition
    #[arg(long, value_name = "N")]
    messages_max: Option<u64>,
    /// Maximum total size of the messages in a partition
    #[arg(long, value_parser = bytes, value_name = "SIZE")]
    bytes_max: Option<u64>,
    /// Number of dead letters at which a partition stops delivering; expired messages are counted
    /// separately, and dropped beyond this number
    #[arg(long, value_name = "N")]
    dead_max: Option<u64>,
    /// Failure percentage above which the circuit breaker pauses delivery, up to 99; 0 disables the
    /// breaker
    #[arg(long, value_name = "N")]
    breaker_percent: Option<u8>,
    /// Minimum number of completed deliveries in a window before the circuit breaker can open
    #[arg(long, value_name = "N")]
    breaker_min: Option<u32>,
    /// Length of the window in which the circuit breaker counts failures
    #[arg(long, value_parser = millis, value_name = "TIME")]
    breaker_window: Option<u32>,
    /// Time for which an open circuit breaker pauses delivery
    #[arg(long, value_parser = millis, value_name = "TIME")]
    breaker_pause: Option<u32>,
    /// Minimum number of ready messages before overflow consumers are served
    #[arg(long, value_name = "N")]
    overflow_min: Option<u32>,
    /// Record the events of one in N messages, for `trace` and `tail`; 0 disables tracing
    #[arg(long, value_name = "N")]
    trace_one_in: Option<u32>,
}

impl Filter {
    /// Converts this filter into a selection of messages in the sub-queue `side`.
    pub fn selection_in(self, side: SubQueue) -> Selection {
        let mut which = Selection::of(side);
        if let Some(id) = self.id {
            which = which.id(id);
        }
        if let Some(group) = self.group {
            which = which.group(group);
        }
        if let Some(tag) = self.tag {
            which = which.tag(tag);
        }
        if let Some(state) = self.state {
            which = which.stage(state);
        }
        which
    }
}

impl PolicyChange {
    /// Returns `before` with the given options applied.
    pub fn applied_to(&self, before: Policy) -> Policy {
        Policy {
            partitions: self.partitions.unwrap_or(before.partitions),
            deliveries_max: self.deliveries_max.unwrap_or(before.deliveries_max),
            backoff_ms: self.backoff.unwrap_or(before.backoff_ms),
            backoff_ms_max: self.backoff_max.unwrap_or(before.backoff_ms_max),
            ageing_ms: self.ageing.unwrap_or(before.ageing_ms),
            dedup_ms: self.dedup.unwrap_or(before.dedup_ms),
            ttl_ms: self.ttl.unwrap_or(before.ttl_ms),
            retain_ms: self.retain.unwrap_or(before.retain_ms),
            group_flights: self.group_in_flight_max.unwrap_or(before.group_flights),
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

fn sub_queue() -> impl TypedValueParser<Value = SubQueue> {
    aliased_choice(
        &SUB_QUEUES,
        &[("dead", "dead-letter"), ("kept", "retained")],
        SubQueue::from_number,
    )
}

fn on_failure() -> impl TypedValueParser<Value = OnFailure> {
    let names = &["block", "skip", "dead-letter"];
    aliased_choice(names, &[("bury", "dead-letter")], OnFailure::from_number)
}

fn micros(text: &str) -> Result<u32, String> {
    u32::try_from(parse_duration(text)?.as_micros())
        .map_err(|_| format!("{text:?} is too long; the maximum is about 71m"))
}
