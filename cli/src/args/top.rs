//! Arguments of `tercet top`.

use super::Rounds;
use clap::Args as Group;

/// Monitor nodes, request rates, latencies, and the busiest locks, queues and namespaces
///
/// On a terminal, the display is full-screen; press q to quit. When the output is redirected, or
/// with --once or --count, reports are printed one after another. With --json, each report is one
/// line.
///
/// Rates and latencies cover the time since the previous report, so the first report appears after
/// one interval. Latency is measured on the node, from a request's arrival to its response, and
/// includes any wait that the request asked for. Percentiles are upper bounds from power-of-two
/// buckets.
///
/// The exit status is 4 if no node responds at startup. Nodes that stop responding later are shown
/// as down.
#[derive(Group, Debug)]
#[command(after_help = "Examples:\n  tercet top\n  tercet top --once --every 10s\n  \
    tercet top --json | jq '.requests[] | select(.kind == \"CachePut\") | .p99_below_us'")]
pub struct Top {
    #[command(flatten)]
    pub rounds: Rounds,
    /// Print one report and exit
    #[arg(long, conflicts_with = "count")]
    pub once: bool,
    /// Number of rows in each list of busiest locks, queues and namespaces
    #[arg(long, alias = "names", default_value_t = 5, value_name = "N")]
    pub rows: usize,
}
