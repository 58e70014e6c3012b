//! The long help of `tercet-bench`. Its list of scenarios is generated from their table.

use crate::report::percent;
use crate::scenario::{Interfaces, Scenario};
use comfy_table::{ContentArrangement, Table, presets};

/// The width of the help, in columns.
pub(super) const WIDTH: u16 = 100;

const CHECKS_AND_EXAMPLES: &str = "\
CHECKS:
  A violation of any of these guarantees fails the run, whatever its speed:
  - Exclusive grants never overlap, and fencing tokens increase.
  - The youngest transaction of a deadlock cycle is its only victim.
  - Every acknowledged push is delivered, and no message is delivered after its ack.
  - No read is stale, even from a near cache.
  - No key is lost. A missing key counts as a miss if the cache has evicted enough keys.
  - A watcher receives every change once, in order.

EXAMPLES:
  The benchmark, as `make bench` does it:
      tercet-bench suite --out target/bench-reports

  One scenario for ten seconds, with the results in a file:
      tercet-bench run --scenario locks --connections 64 --depth 16 --seconds 10s --json locks.json

  The same through the Rust library, from 64 threads, on an existing cluster:
      tercet-bench run --scenario locks --via library --servers 10.0.0.1,10.0.0.2,10.0.0.3

  The same on a secure cluster, and what TLS and quotas cost:
      tercet-bench run --scenario locks --servers @admin.tercet
      tercet-bench tls

  The time from a release to the next grant, with all clients on one lock:
      tercet-bench run --scenario locks-contended --names 1

  An open loop at a fixed rate, latency counted from the intended send time:
      tercet-bench run --scenario cache-put --connections 64 --depth 16 --rate 50k

  Your own mix of reads and writes, for several payloads and core counts:
      tercet-bench run --read-ratio 90% --distribution zipfian --payload 128,1KiB --cores 1,2 \\
          --picture sweep.svg

  Two saved runs against each other, with a failure if B is over 10 % worse:
      tercet-bench diff a.json b.json --threshold 10%

  The gain from near caches, and the write of a key that a thousand of them hold:
      tercet-bench run --scenario near-cache
      tercet-bench run --scenario invalidation --connections 1000

  All queue scenarios:
      tercet-bench run --queues
      tercet-bench queue-backlog

  The same with nodes in containers, after `make docker`:
      tercet-bench run --docker --scenario locks

  Two builds of the server against each other, in alternating rounds:
      tercet-bench pair --before old/tercetd --after target/release/tercetd

  Ten thousand waiters for one lock:
      tercet-bench crowds --part line

  Cache hit rates on your own trace, with one key per line:
      tercet-bench traces keys.txt --picture rates.svg

  Three nodes to play with:
      tercet-bench nodes

EXIT CODES:
    0  the run finished, and every check passed
    1  the cluster or the load could not run; the reason and the end of the node's log are shown
    2  a flag is unknown or malformed
    3  a check failed: a guarantee was violated
    5  suite: a service-level target was missed; diff: B is worse than --threshold allows
    7  diff: a figure is beyond --threshold, but the runs have no measure of its noise
  130  interrupted";

/// Returns the text that follows the list of commands.
pub(super) fn after_commands() -> String {
    format!("{}\n\n{CHECKS_AND_EXAMPLES}", scenarios())
}

/// Returns the list of scenarios, with their interfaces and defaults.
pub(super) fn scenarios() -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).force_no_tty();
    table.set_content_arrangement(ContentArrangement::Dynamic).set_width(WIDTH);
    table.add_row([" NAME", "VIA", "CONNECTIONS", "EACH REQUEST IS ONE OPERATION"]);

    for scenario in Scenario::ALL {
        let facts = scenario.facts();
        let via = match facts.interfaces {
            Interfaces::All => "any",
            Interfaces::Wire => "wire",
            Interfaces::Library => "library",
            Interfaces::Http => "http",
            Interfaces::None => "",
        };
        let connections = facts.connections.to_string();
        table.add_row([format!(" {scenario}"), via.into(), connections, description(scenario)]);
    }
    format!("SCENARIOS:\n{}", table.trim_fmt())
}

fn description(scenario: Scenario) -> String {
    let facts = scenario.facts();

    let mut text = facts.about.to_string();
    if let Some(ratio) = facts.read_ratio {
        text += &format!(" Reads: {}.", percent(ratio).replace(".0", ""));
    }
    if let Some(distribution) = facts.distribution {
        text += &format!(" Keys: {distribution}.");
    }
    if let Some(baseline) = facts.baseline {
        text += &format!(" The baseline {baseline} runs first.");
    }
    if facts.label.is_some() {
        text += &format!(" Also named {}.", facts.name);
    }
    text
}
