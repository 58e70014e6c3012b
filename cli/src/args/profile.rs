//! The arguments of `tercet profile`.

use clap::{Args as Group, ValueEnum};
use client::text::parse_duration;
use std::path::PathBuf;

/// The longest profile that a node records, in seconds.
const SECONDS_MAX: u64 = 300;

/// Record a node's CPU time by thread and function, and save it as a flame graph
///
/// The node samples its own call stacks while it keeps serving. It records one profile at a time.
/// The command needs cluster:admin, and access to the node's HTTP port.
#[derive(Group, Debug)]
#[command(after_help = "Examples:\n  tercet profile 2 --seconds 10\n  \
    tercet profile 2 -o cpu.pb && go tool pprof -top cpu.pb\n  \
    tercet profile 2 --format folded -o - | grep tercet-core-0")]
pub struct Profile {
    /// Node ID, as `tercet status` lists it
    pub node: u32,
    /// Duration of the profile, from 1s to 5m
    #[arg(long, default_value = "10", value_parser = seconds)]
    pub seconds: u64,
    /// Output format [default: by the extension of --output, otherwise svg]
    #[arg(long, value_enum, ignore_case = true)]
    pub format: Option<Format>,
    /// Output file, or - for standard output [default: tercet-node-ID-TIME.EXTENSION]
    #[arg(long, short = 'o', value_name = "PATH")]
    pub output: Option<PathBuf>,
    /// HTTP address of the node, if it differs from the one that the node listens on, as with a
    /// forwarded port
    #[arg(long, value_name = "URL")]
    pub http: Option<String>,
}

/// The format of a profile.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// An interactive flame graph for a browser (.svg)
    Svg,
    /// The protocol buffer that `go tool pprof` reads (.pb, .pprof)
    Pprof,
    /// One line of text for each call stack, with its number of samples (.folded, .txt)
    Folded,
}

fn seconds(text: &str) -> Result<u64, String> {
    let duration = parse_duration(text)?;
    if duration.subsec_nanos() != 0 || !(1..=SECONDS_MAX).contains(&duration.as_secs()) {
        return Err(format!("a profile takes a whole number of seconds from 1 to {SECONDS_MAX}"));
    }
    Ok(duration.as_secs())
}
