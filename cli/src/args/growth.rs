//! The arguments of `tercet cluster config`, `limit`, `split` and `resp-layout`.

use clap::{Args as Group, Subcommand, ValueEnum};
use client::text::parse_duration;
use std::time::Duration;
use wire::cache::redis::KeyLayout;

#[derive(Subcommand, Debug)]
pub enum Config {
    /// Show all settings, or one
    #[command(after_help = "Examples:\n  tercet cluster config get\n  \
        tercet cluster config get replicas")]
    Get {
        /// Setting to show
        setting: Option<Setting>,
    },
    /// Change a setting
    ///
    /// The cluster refuses a value that a node cannot afford, and then changes nothing. A smaller
    /// cache evicts entries. A lower limit removes nothing, and refuses new locks, queues or
    /// waiters. After a change of replicas or leader-zone, follow the moves with
    /// `tercet cluster status`.
    #[command(after_help = "Examples:\n  tercet cluster config set cache-total 24GiB\n  \
        tercet cluster config set replicas 5\n  tercet cluster config set leader-zone ''")]
    Set {
        /// Setting to change
        setting: Setting,
        /// New value
        value: String,
        /// Show what the change would cost, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
}

/// A cluster setting.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Setting {
    /// Total cache memory of all shards, counting one replica per shard; a split does not change
    /// it. With auto, it follows the memory of the nodes
    CacheTotal,
    /// Cache memory per shard; a split halves it
    CacheSize,
    /// Maximum number of locks per shard
    LocksMax,
    /// Maximum number of plain queues per shard
    QueuesMax,
    /// Maximum number of waiters per lock or queue
    WaitersMax,
    /// Voting replicas per shard: 1, 3 or 5
    Replicas,
    /// Preferred zone for leaders; empty for no preference
    LeaderZone,
}

/// Limit what a namespace holds in all shards together
///
/// The cluster moves the room to the shards that need it, so one name can use all of it. The cache
/// memory is also reserved for the namespace, and the command fails if the cache has no such room.
/// A lower limit deletes no message, and evicts only from a namespace that allows eviction. Omitted
/// limits stay as they are, and `tercet usage` shows them. Needs feature level 24.
#[derive(Group, Debug)]
#[command(after_help = "Examples:\n  tercet cluster limit shop --cache 64MiB\n  \
    tercet cluster limit shop --queue-bytes 1GiB --queue-messages 100000\n  \
    tercet cluster limit shop --cache none")]
#[command(group(clap::ArgGroup::new("limits").required(true).multiple(true)))]
pub struct Limit {
    /// Namespace: the part of a name before its first /
    pub namespace: String,
    /// Memory for the namespace's keys, or none
    #[arg(long, group = "limits", value_name = "SIZE", value_parser = parse_total_size)]
    pub cache: Option<u64>,
    /// Size of the namespace's messages, or none
    #[arg(long, group = "limits", value_name = "SIZE", value_parser = parse_total_size)]
    pub queue_bytes: Option<u64>,
    /// Number of the namespace's messages, or none
    #[arg(long, group = "limits", value_name = "N", value_parser = parse_total_count)]
    pub queue_messages: Option<u64>,
}

fn parse_total_size(text: &str) -> Result<u64, String> {
    parse_total(text, wire::text::size)
}

fn parse_total_count(text: &str) -> Result<u64, String> {
    parse_total(text, |it| it.parse().map_err(|_| format!("{it:?} is not a whole number, or none")))
}

/// Parses a total. 0 stands for `none`, and is refused as input because it reads like a limit.
fn parse_total(text: &str, number: fn(&str) -> Result<u64, String>) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(0);
    }
    match number(text)? {
        0 => Err("a total must be at least 1. To remove it, pass none".into()),
        total => Ok(total),
    }
}

/// Increase the number of shards while the cluster serves
///
/// The shards are split one at a time, and each pauses briefly. Shards never merge, so a split
/// cannot be undone. The cluster continues if this command is interrupted. Run it again to follow
/// the progress, with --shards so that a split that has finished is not followed by another.
///
/// Clients of releases without splits cannot follow one. If any are connected, the command names
/// them and changes nothing.
///
/// The command warns if Redis databases in the spread layout contain keys: after a split, WATCH,
/// MSETNX, RENAME and scripts can fail with CROSSSLOT for keys without a common {tag}. On a
/// terminal, it then asks whether to continue.
#[derive(Group, Debug)]
#[command(after_help = "Examples:\n  tercet cluster split\n  tercet cluster split --shards 48")]
pub struct Split {
    /// New number of shards: the current number times 2, 4, 8, ... [default: the target of the
    /// split in progress, or else twice the current number]
    #[arg(long, value_name = "N")]
    pub shards: Option<u32>,
    /// Split even if clients too old to support splits are connected; they get retryable errors
    /// until they are restarted
    #[arg(long)]
    pub ignore_old_clients: bool,
    /// Do not ask for confirmation if Redis databases contain keys
    #[arg(long)]
    pub yes: bool,
    /// Show each node's peak memory and disk use, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Pause the split in progress once its current shard is done
    #[arg(long, conflicts_with_all = ["shards", "dry_run", "resume"])]
    pub pause: bool,
    /// Resume a paused split
    #[arg(long, conflicts_with_all = ["shards", "dry_run"])]
    pub resume: bool,
    /// Return once the split has begun
    #[arg(long)]
    pub no_wait: bool,
    /// Maximum time to wait for the split and the replica moves that follow it
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    pub timeout: Duration,
}

/// Show the layout of the Redis databases, or convert them to another
///
/// In the single layout, each database is in one shard, so transactions and scripts are atomic for
/// any keys. In the spread layout, a database uses all shards, and they are atomic only for keys
/// with a common {tag}.
///
/// A conversion renames every key, and keeps its value and TTL. Redis commands fail with TRYAGAIN
/// meanwhile. It first checks memory, names and permissions, and changes nothing if a check fails.
/// The cluster continues if this command is interrupted.
#[derive(Group, Debug)]
#[command(
    after_help = "Examples:\n  tercet cluster resp-layout\n  tercet cluster resp-layout single"
)]
pub struct RespLayout {
    /// Layout to convert to: single or spread
    pub layout: Option<KeyLayout>,
    /// Do not ask for confirmation
    #[arg(long, requires = "layout")]
    pub yes: bool,
    /// Return once the conversion has been requested
    #[arg(long, requires = "layout")]
    pub no_wait: bool,
    /// Maximum time to wait for the conversion
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    pub timeout: Duration,
}
