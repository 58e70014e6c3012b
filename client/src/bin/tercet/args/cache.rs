//! What can be said to `tercet cache`.

use super::duration;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args as Group, Subcommand, value_parser};
use client::lines::Position;
use client::namespaces::{Eviction, OnFull, Sharing};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The words for [`Sharing`], by its numbers.
pub const SHARINGS: [&str; 3] = ["write-through", "write-back", "uncopied"];
/// The words for [`Eviction`], by its numbers, and that for none.
pub const EVICTIONS: [&str; 3] = ["s3fifo", "lru", "never"];

#[derive(Subcommand, Debug)]
pub enum Cache {
    /// Print a line's value, byte for byte except to a terminal; or several lines as they were at one moment
    ///
    /// Up to 64 keys of one {tag} give a row each: version, key and value. The exit status is 3 if a line is not there.
    #[command(after_help = "Examples:\n  tercet cache get config/colour\n  \
        tercet cache get config/colour --json | jq .version\n  \
        tercet cache get 'cart/{7}' 'total/{7}' --at-least 1042")]
    Get {
        /// The lines' keys
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<OsString>,
        /// Let any replica answer that has the write of this version
        #[arg(long, value_name = "VERSION")]
        at_least: Option<u64>,
        /// Take what is at most so old. Only a leader can tell a new client how old a replica is, so the leader answers
        #[arg(long, value_parser = duration, conflicts_with = "at_least")]
        max_age: Option<Duration>,
    },
    /// Write a line, and print its version
    #[command(after_help = "Examples:\n  tercet cache put config/colour blue --ttl 1h\n  \
        tercet cache put config/colour green --if-version 17\n  \
        tercet cache put logo - < logo.png")]
    Put {
        /// The line's key
        key: OsString,
        /// The value; `-` reads it from the standard input, byte for byte
        value: OsString,
        /// How long it lives, at most 30 days; without it, as its namespace says, or until it is replaced or evicted
        #[arg(long, value_parser = duration)]
        ttl: Option<Duration>,
        /// Only if the line has this version
        #[arg(long, value_name = "VERSION", conflicts_with = "if_absent")]
        if_version: Option<u64>,
        /// Only if there is no such line
        #[arg(long)]
        if_absent: bool,
    },
    /// Append to a line's value, and print its new version
    ///
    /// A line that is not there is made. One that is there keeps its time to live.
    #[command(after_help = "Example:\n  tercet cache append seen/ada ',page-7'")]
    Append {
        /// The line's key
        key: OsString,
        /// What to append; `-` reads it from the standard input, byte for byte
        value: OsString,
    },
    /// Delete a line, and print the version that it had
    #[command(after_help = "Example:\n  tercet cache del config/colour --if-version 17")]
    Del {
        /// The line's key
        key: OsString,
        /// Only if the line has this version
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
    },
    /// Give a line another time to live, and print its new version
    #[command(after_help = "Example:\n  tercet cache touch session/4711 --ttl 30m")]
    Touch {
        /// The line's key
        key: OsString,
        /// How long it lives from now on, at most 30 days; without it, until it is replaced or evicted
        #[arg(long, value_parser = duration)]
        ttl: Option<Duration>,
    },
    /// Add to the number that a line has, and print the sum
    ///
    /// A line that is not there counts as 0, and is made. One that is there keeps its time to live.
    #[command(after_help = "Examples:\n  tercet cache incr visits\n  \
        tercet cache incr logins/ada --ttl 1h\n  \
        tercet cache incr stock/42 --by=-3")]
    Incr {
        /// The line's key
        key: OsString,
        /// How much to add
        #[arg(long, value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        /// How long a line lives that is made, at most 30 days; without it, as its namespace says, or until it is replaced or evicted
        #[arg(long, value_parser = duration)]
        ttl: Option<Duration>,
    },
    /// Show what each shard's cache holds and serves, and what near caches have of it
    #[command(after_help = "Examples:\n  tercet cache stats\n  \
        tercet cache stats --json | jq '.shards[] | select(.misses > .hits)'")]
    Stats,
    /// List lines, in no order: version, bytes of the value, time left and key
    #[command(after_help = "Examples:\n  tercet cache ls config/\n  \
        tercet cache ls --json | jq -r .key")]
    #[command(visible_alias = "scan")]
    Ls {
        /// Only lines whose keys begin so
        #[arg(default_value = "")]
        prefix: OsString,
    },
    /// Go on and tell what changes, a line for each change, until interrupted
    ///
    /// A line was written, passed (written, and changed again since), deleted, expired, evicted, or lost with its owner.
    /// Nothing is left out. If more changed than the nodes remember, that is an error: the exit status is 1. Once it has
    /// begun, it waits for a cluster that is down, and goes on where it was.
    #[command(after_help = "Examples:\n  tercet cache watch config/\n  \
        tercet cache watch config/ --position-file config.position\n  \
        tercet cache watch --json | jq -c '[.became, .key, .value]'")]
    Watch {
        /// Only lines whose keys begin so
        #[arg(default_value = "")]
        prefix: OsString,
        /// Go on behind a change of an earlier watch of this prefix: the "position" that --json gave with it
        #[arg(long, value_name = "POSITION")]
        from: Option<Position>,
        /// Go on from the position in this file, and save it there every second: after a restart the last second may repeat
        #[arg(long, value_name = "PATH")]
        position_file: Option<PathBuf>,
    },
    /// Explain who has a line, whether copies of it are given out, and what a write of it waits for
    ///
    /// Nobody has to give the line up for that. A near cache is shown as a number that stands for it. The exit status is 3 if
    /// the cache has no such line.
    #[command(after_help = "Example:\n  tercet cache why config/colour")]
    Why {
        /// The line's key
        key: OsString,
    },
    /// Set and list the policies of namespaces: a key's namespace is what stands before its first /
    #[command(subcommand)]
    Namespace(Namespace),
    /// Go on and show what the cache does a second, in all and by namespace
    ///
    /// A namespace is shown if it has a policy, with the reads that leaders answered. No node sees what near caches answer from
    /// memory. With --json each round is a document.
    #[command(after_help = "Examples:\n  tercet cache top\n  \
        tercet cache top --every 10s --count 1 --json | jq .all.hits")]
    Top(Rounds),
    /// Go on and check that nothing stale is read, beside whatever else the cluster does
    ///
    /// Each round writes a line of its own in each shard, under tercet-check/. Then it reads the line through near caches, from
    /// the leader, and from replicas. The lag is how long after a write a replica was still found without it, up to a second: that
    /// breaks no promise. With --json each round is a document.
    ///
    /// A stale read ends it with the exit status 9, and with what happened to that line. It goes on while a shard does not answer;
    /// after --count rounds the exit status is 4 if one was never checked.
    #[command(after_help = "Examples:\n  tercet cache check --count 10\n  \
        tercet cache check --every 10s --json >> staleness.log")]
    Check {
        #[command(flatten)]
        rounds: Rounds,
        /// How many near caches read
        #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u8).range(..=64))]
        agents: u8,
    },
}

#[derive(Subcommand, Debug)]
pub enum Namespace {
    /// Change a namespace's policy; what is not named stays as it is
    ///
    /// The budget and the eviction policy also cover existing keys; the TTL is a default for later writes.
    /// After a failure some shards may have it and others not: run it again.
    #[command(
        after_help = "Examples:\n  tercet cache namespace set visits --sharing write-back\n  \
        tercet cache namespace set pages --ttl 1h --jitter 5m --budget 16MiB --eviction lru\n  \
        tercet cache namespace set counters --budget 4MiB --eviction never"
    )]
    Set {
        /// The namespace, without a /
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
    /// What near caches may do: keep copies, also own what they write, or neither
    #[arg(long, value_parser = choice(&SHARINGS, Sharing::from_number))]
    pub sharing: Option<Sharing>,
    /// How long a line lives that is written without a time to live; 0: until it is replaced or evicted
    #[arg(long, value_parser = millis)]
    pub ttl: Option<u32>,
    /// By how much longer at most, so that lines that are written together do not end together
    #[arg(long, value_parser = millis)]
    pub jitter: Option<u32>,
    /// What its lines may take in each shard, such as 16MiB; a budget can be changed, but not taken away
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    pub budget: Option<u64>,
    /// Which keys are evicted when that budget is used up; with never, writes that would grow the namespace are refused
    #[arg(long, value_parser = choice(&EVICTIONS, eviction))]
    pub eviction: Option<(Eviction, OnFull)>,
}

#[derive(Group, Debug)]
pub struct Rounds {
    /// How long from one round to the next
    #[arg(long, default_value = "1s", value_parser = duration)]
    pub every: Duration,
    /// End after so many rounds; without it, go on until interrupted
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    pub count: Option<u64>,
}

impl Rounds {
    /// Their numbers from 1 on, each when its time has come.
    pub fn each(&self) -> impl Iterator<Item = u64> + use<> {
        let (every, mut last) = (self.every, Instant::now());
        (1..=self.count.unwrap_or(u64::MAX)).inspect(move |_| {
            std::thread::sleep(every.saturating_sub(last.elapsed()));
            last = Instant::now();
        })
    }
}

/// The meaning of one of [`EVICTIONS`].
fn eviction(number: u8) -> Option<(Eviction, OnFull)> {
    let evicts = Eviction::from_number(number).map(|eviction| (eviction, OnFull::Evict));
    evicts.or(Some((Eviction::S3Fifo, OnFull::Refuse)))
}

pub fn choice<T: Clone + Send + Sync + 'static>(
    words: &'static [&'static str],
    of_number: fn(u8) -> Option<T>,
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(words).map(move |said| {
        let found = (0..).zip(words).find(|(_, word)| **word == said);
        found.and_then(|(number, _)| of_number(number)).expect("it is one of the words")
    })
}

pub fn millis(text: &str) -> Result<u32, String> {
    let millis = duration(text)?.as_micros().div_ceil(1000);
    u32::try_from(millis).map_err(|_| format!("{text:?} is too long"))
}

pub fn bytes(text: &str) -> Result<u64, String> {
    wire::text::size(text)
}
