//! What `tercet top` is told.

use super::Rounds;
use clap::Args as Group;

/// Watch the cluster live: nodes, rates, latencies, and the hottest locks, queues and namespaces
///
/// On a terminal it takes the whole screen until q is pressed. Into a pipe or a file, or with --once or --count, it prints
/// one frame after the other. With --json each frame is one line.
///
/// Rates and latencies are those since the frame before, so the first frame takes one round. A latency is the node's own: from
/// a request's arrival to its answer, with the wait that it asked for. Percentiles are upper bounds, by powers of two.
/// The exit status is 4 if no node answers at first; later those that do not answer are shown as down.
#[derive(Group, Debug)]
#[command(after_help = "Examples:\n  tercet top\n  tercet top --once --every 10s\n  \
    tercet top --json | jq '.requests[] | select(.kind == \"CachePut\") | .p99_below_us'")]
pub struct Top {
    #[command(flatten)]
    pub rounds: Rounds,
    /// Print one frame and end
    #[arg(long, conflicts_with = "count")]
    pub once: bool,
    /// How many of the hottest locks, queues and namespaces are shown, of each
    #[arg(long, default_value_t = 5, value_name = "N")]
    pub names: usize,
}
