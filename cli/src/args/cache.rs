//! Arguments of `tercet cache`.

use super::parse_duration;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args as Group, Subcommand, value_parser};
use client::cache::Position;
use client::namespaces::{EvictionPolicy, NearCacheMode};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Names of the [`NearCacheMode`] values, indexed by number.
pub const SHARINGS: [&str; 3] = ["write-through", "write-back", "none"];
/// Names of the eviction policies, in the order of [`EvictionPolicy::ALL`].
const EVICTIONS: [&str; 4] = ["s3fifo", "lru", "auto", "never"];

#[derive(Subcommand, Debug)]
pub enum Cache {
    /// Print the value of a key, or read several keys atomically
    ///
    /// A single value is printed byte for byte, except that it is escaped on a terminal. Up to 64
    /// keys that share a {tag} can be read together; each is printed as a row of version, key and
    /// value. The exit status is 3 if any key does not exist.
    #[command(after_help = "Examples:\n  tercet cache get config/colour\n  \
        tercet cache get config/colour --json | jq .version\n  \
        tercet cache get 'cart/{7}' 'total/{7}' --min-version 1042")]
    Get {
        /// Keys to read
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<OsString>,
        /// Allow a read from any replica that has applied the write with this version
        #[arg(long, alias = "at-least", value_name = "VERSION")]
        min_version: Option<u64>,
        /// Maximum staleness to accept; the leader still serves the read, because a new client
        /// cannot know a replica's lag
        #[arg(long, value_parser = parse_duration, conflicts_with = "min_version")]
        max_age: Option<Duration>,
    },
    /// Set the value of a key and print its new version
    #[command(after_help = "Examples:\n  tercet cache put config/colour blue --ttl 1h\n  \
        tercet cache put config/colour green --if-version 17\n  \
        tercet cache put logo - < logo.png")]
    Put {
        /// Cache key
        key: OsString,
        /// Value to store, or `-` to read it from standard input
        value: OsString,
        /// Time to live, up to 30d; defaults to the namespace's TTL, or to no expiry
        #[arg(long, value_parser = parse_duration)]
        ttl: Option<Duration>,
        /// Apply the change only if the key has this version
        #[arg(long, value_name = "VERSION", conflicts_with = "if_absent")]
        if_version: Option<u64>,
        /// Write only if the key does not exist
        #[arg(long)]
        if_absent: bool,
    },
    /// Append to the value of a key and print its new version
    ///
    /// A missing key is created. An existing key keeps its time to live.
    #[command(after_help = "Example:\n  tercet cache append seen/ada ',page-7'")]
    Append {
        /// Cache key
        key: OsString,
        /// Bytes to append, or `-` to read them from standard input
        value: OsString,
    },
    /// Delete a key and print its last version
    #[command(after_help = "Example:\n  tercet cache del config/colour --if-version 17")]
    Del {
        /// Cache key
        key: OsString,
        /// Apply the change only if the key has this version
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
    },
    /// Change the time to live of a key and print its new version
    #[command(after_help = "Example:\n  tercet cache touch session/4711 --ttl 30m")]
    Touch {
        /// Cache key
        key: OsString,
        /// New time to live, counted from now, up to 30d; if omitted, the key does not expire
        #[arg(long, value_parser = parse_duration)]
        ttl: Option<Duration>,
    },
    /// Increment a counter and print its new value
    ///
    /// A missing key is created and counts as 0. An existing key keeps its time to live.
    #[command(after_help = "Examples:\n  tercet cache incr visits\n  \
        tercet cache incr logins/ada --ttl 1h\n  \
        tercet cache incr stock/42 --by=-3")]
    Incr {
        /// Cache key
        key: OsString,
        /// Amount to add; may be negative
        #[arg(long, value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        /// Time to live if the key is created, up to 30d; defaults to the namespace's TTL, or to no
        /// expiry
        #[arg(long, value_parser = parse_duration)]
        ttl: Option<Duration>,
    },
    /// Show cache usage, hit rates and near-cache statistics for each shard
    #[command(after_help = "Examples:\n  tercet cache stats\n  \
        tercet cache stats --json | jq '.shards[] | select(.misses > .hits)'")]
    Stats,
    /// List keys, unordered, with their version, value size and remaining time to live
    #[command(after_help = "Examples:\n  tercet cache ls config/\n  \
        tercet cache ls --json | jq -r .key")]
    #[command(visible_alias = "scan")]
    Ls {
        /// Include only keys that start with this prefix
        #[arg(default_value = "")]
        prefix: OsString,
    },
    /// Print changes to keys, one per line, until interrupted
    ///
    /// The events are `written`, `superseded` (written, but already changed again; `passed` in
    /// JSON), `deleted`, `expired`, `evicted` and `lost` (the near cache that owned the key did not
    /// write it back in time).
    ///
    /// No change is skipped. If the watch falls behind the history that the nodes retain, it fails
    /// with exit status 1. Once started, it waits through cluster outages and resumes from its
    /// position.
    #[command(after_help = "Examples:\n  tercet cache watch config/\n  \
        tercet cache watch config/ --position-file config.position\n  \
        tercet cache watch --json | jq -c '[.became, .key, .value]'")]
    Watch {
        /// Include only keys that start with this prefix
        #[arg(default_value = "")]
        prefix: OsString,
        /// Resume after this position: the "position" field in the --json output of an earlier
        /// watch of the same prefix
        #[arg(long, value_name = "POSITION")]
        from: Option<Position>,
        /// Resume from the position in this file, and save it there every second; after a restart,
        /// the last second of changes may repeat
        #[arg(long, value_name = "PATH")]
        position_file: Option<PathBuf>,
    },
    /// Show a key's coherence state: the near caches that hold or own it, and what a write would
    /// wait for
    ///
    /// The query does not invalidate any cached entry or recall ownership. Near caches are
    /// identified by ID. The exit status is 3 if the key does not exist.
    #[command(after_help = "Example:\n  tercet cache why config/colour")]
    Why {
        /// Cache key
        key: OsString,
    },
    /// Set and list namespace policies; a key's namespace is the part before its first /
    #[command(subcommand)]
    Namespace(Namespace),
    /// Monitor cache operations per second, in total and by namespace
    ///
    /// Only namespaces with a policy are listed, with the reads served by leaders. Reads that near
    /// caches serve from their own memory are not counted. With --json, each report is one line.
    #[command(after_help = "Examples:\n  tercet cache top\n  \
        tercet cache top --every 10s --count 1 --json | jq .all.hits")]
    Top(Rounds),
    /// Continuously check a running cluster for stale reads
    ///
    /// Each round writes one test key per shard under tercet-check/ and reads it back through near
    /// caches, from the leader and from replicas. The reported lag is how long after a write a
    /// replica was still seen without it, measured up to 1s; lag does not violate any guarantee.
    /// With --json, each round is one line.
    ///
    /// On a stale read, the command prints the key's history and exits with status 9. It keeps
    /// running while a shard is unavailable. After --count rounds, the exit status is 4 if any
    /// shard was never checked.
    #[command(after_help = "Examples:\n  tercet cache check --count 10\n  \
        tercet cache check --every 10s --json >> staleness.log")]
    Check {
        #[command(flatten)]
        rounds: Rounds,
        /// Number of near caches to read through, from 0 to 64
        #[arg(long, alias = "agents", value_name = "N", default_value_t = 3)]
        #[arg(value_parser = value_parser!(u8).range(..=64))]
        near_caches: u8,
    },
}

#[derive(Subcommand, Debug)]
pub enum Namespace {
    /// Change a namespace's policy; omitted options keep their values
    ///
    /// The budget and the eviction policy also apply to existing keys. The TTL is a default for
    /// later writes. If the command fails, only some shards may have the new policy; run it again.
    #[command(
        after_help = "Examples:\n  tercet cache namespace set visits --sharing write-back\n  \
        tercet cache namespace set pages --ttl 1h --jitter 5m --budget 16MiB --eviction lru\n  \
        tercet cache namespace set counters --budget 4MiB --eviction never"
    )]
    Set {
        /// Namespace name, without a /
        name: OsString,
        #[command(flatten)]
        change: PolicyChange,
    },
    /// List the namespaces that have a policy
    #[command(after_help = "Example:\n  tercet cache namespace ls --json | jq -r .namespace")]
    Ls,
}

#[derive(Group, Debug)]
pub struct PolicyChange {
    /// Near-cache mode: write-through caches reads, write-back also buffers writes, and none
    /// disables near caching
    #[arg(long, value_parser = aliased_choice(&SHARINGS, &[("uncopied", "none")], NearCacheMode::from_number))]
    pub sharing: Option<NearCacheMode>,
    /// Default time to live for keys written without one; 0 means no expiry
    #[arg(long, value_parser = millis)]
    pub ttl: Option<u32>,
    /// Maximum random time added to the default TTL, up to 12h, so that keys written together do
    /// not expire together
    #[arg(long, value_parser = millis)]
    pub jitter: Option<u32>,
    /// Memory budget of the namespace in each shard, such as 16MiB; 0 removes it, but only with
    /// `--eviction never`
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    pub budget: Option<u64>,
    /// Eviction policy when the budget is full; `auto` uses whichever of `s3fifo` and `lru` has
    /// more hits; `never` refuses writes that would grow the namespace; `lru` and `auto` need a
    /// budget, except in a Redis database
    #[arg(long, value_parser = choice(&EVICTIONS, eviction))]
    pub eviction: Option<EvictionPolicy>,
}

#[derive(Group, Debug)]
pub struct Rounds {
    /// Interval between reports
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    pub every: Duration,
    /// Exit after N reports instead of running until interrupted
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    pub count: Option<u64>,
}

impl Rounds {
    /// Yields round numbers from 1, sleeping until each round is due.
    pub fn each(&self) -> impl Iterator<Item = u64> + use<> {
        let every = self.every;
        let mut last = Instant::now();
        (1..=self.count.unwrap_or(u64::MAX)).inspect(move |_| {
            std::thread::sleep(every.saturating_sub(last.elapsed()));
            last = Instant::now();
        })
    }
}

/// Converts an index into `EVICTIONS` to an eviction policy.
fn eviction(number: u8) -> Option<EvictionPolicy> {
    EvictionPolicy::ALL.get(usize::from(number)).copied()
}

/// Returns a parser that accepts one of `names`, and converts that name's index to a value with
/// `of_number`.
pub fn choice<T: Clone + Send + Sync + 'static>(
    names: &'static [&'static str],
    of_number: fn(u8) -> Option<T>,
) -> impl TypedValueParser<Value = T> {
    aliased_choice(names, &[], of_number)
}

/// Like [`choice`], but also accepts hidden aliases, given as pairs of alias and name.
pub fn aliased_choice<T: Clone + Send + Sync + 'static>(
    names: &'static [&'static str],
    aliases: &'static [(&'static str, &'static str)],
    of_number: fn(u8) -> Option<T>,
) -> impl TypedValueParser<Value = T> {
    let values = names.iter().map(move |name| {
        let aliases = aliases.iter().filter(|(_, of)| of == name).map(|(alias, _)| alias);
        PossibleValue::new(name).aliases(aliases)
    });

    PossibleValuesParser::new(values.clone()).map(move |given| {
        let found = (0..).zip(values.clone()).find(|(_, value)| value.matches(&given, false));
        found.and_then(|(number, _)| of_number(number)).expect("clap accepted the value")
    })
}

pub fn millis(text: &str) -> Result<u32, String> {
    let millis = parse_duration(text)?.as_micros().div_ceil(1000);
    u32::try_from(millis).map_err(|_| format!("{text:?} is too long"))
}

pub fn bytes(text: &str) -> Result<u64, String> {
    wire::text::size(text)
}
