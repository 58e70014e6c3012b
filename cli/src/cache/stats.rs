//! `tercet cache stats` and `tercet cache top`: cache counters from the nodes' status documents.
//!
//! A replica's counters begin at zero when it starts, so the values of different replicas are not
//! comparable. A rate is therefore computed from the increase of each replica's own counter, which
//! keeps it valid across a leader change.

use crate::Done;
use crate::args::{Common, Rounds};
use crate::output::{Failure, Output, exit, name};
use crate::probes::probe_all;
use client::namespaces::Namespace;
use client::survey::statuses;
use client::{Client, Node, Transport};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Instant;
use wire::text::Readable;

/// The columns of the three tables of `stats`: entries, near caches and writes.
const TABLES: [&[&str]; 3] = [
    &[
        "lines",
        "bytes",
        "hits",
        "misses",
        "hit_percent",
        "evictions",
        "other_policy_gain",
        "auto_lru",
    ],
    &["agents", "copies", "granted", "withheld", "invalidations", "acknowledged", "timed_out"],
    &[
        "drops",
        "waited_ms",
        "waited_ms_max",
        "closed_ms",
        "owned",
        "recalls",
        "write_backs",
        "lost",
    ],
];
/// The columns of `tercet cache top`.
const RATES: [&str; 6] =
    ["hits", "misses", "hit_percent", "evictions", "invalidations", "write_backs"];

/// Maps (shard, node ID) to the status of that replica, for every node that responds.
type Replicas = BTreeMap<(u64, u32), Value>;

/// Prints the cache counters of each shard that has a leader.
pub fn stats(common: &Common, output: &Output) -> Done {
    let topology = common.transport.topology(&common.servers)?;
    let replicas = replicas(&common.transport, &topology.nodes)?;

    let row = |(shard, leader)| shard_row(&replicas, shard, leader);
    let rows: Vec<Value> = leaders(&replicas).into_iter().map(row).collect();
    let text = TABLES.map(|columns| table("shard", columns, &rows)).join("\n\n");
    output.result(&json!({ "shards": rows }), &text)?;

    let unled = topology.placement.len().saturating_sub(rows.len());
    if unled > 0 {
        let what = format!("{unled} shards have no reachable leader. Check `tercet status`");
        return Err(Failure::Other(exit::UNAVAILABLE, what));
    }
    Ok(ExitCode::SUCCESS)
}

fn shard_row(replicas: &Replicas, shard: u64, leader: u32) -> Value {
    let mut row = json!({ "shard": shard });
    for column in TABLES.concat() {
        let all = replicas.range((shard, 0)..=(shard, u32::MAX));
        let counted = all.filter(|((_, node), _)| *node == leader || is_summed(column));
        row[column] = json!(counted.map(|(_, it)| number(it, column)).sum::<u64>());
    }

    row["other_policy_gain"] = other_policy_gain(&replicas[&(shard, leader)]);
    with_hit_percent(row)
}

/// Samples the cache counters at each interval, and prints their per-second rates.
pub fn top(common: &Common, rounds: &Rounds, output: &Output) -> Done {
    let client = common.connect()?;
    let mut before = Sample::take(common, &client)?;
    for _ in rounds.each() {
        let now = Sample::take(common, &client)?;
        let (mut all, mut rows) = now.rates_since(&before);
        let document = json!({ "all": all, "namespaces": rows });

        all["namespace"] = json!("(total per second)");
        rows.insert(0, all);
        output.result(&document, &(table("namespace", &RATES, &rows) + "\n"))?;

        before = now;
    }
    Ok(ExitCode::SUCCESS)
}

/// The counters at one point in time.
struct Sample {
    at: Instant,
    replicas: Replicas,
    namespaces: Vec<Namespace>,
}

impl Sample {
    fn take(common: &Common, client: &Client) -> Result<Sample, Failure> {
        // Listing namespaces fails if a shard has no leader, or below feature level 11. Ignore the
        // error, so that the cluster-wide rates are still shown.
        let namespaces = client.cache().namespaces().list().wait().unwrap_or_default();

        let (nodes, _) = client.topology();
        let nodes = match nodes {
            // The only node of a cluster may be unreachable at its advertised address, so look it
            // up through `--servers`.
            lone if lone.len() == 1 => common.transport.topology(&common.servers)?.nodes,
            nodes => nodes,
        };

        let at = Instant::now();
        let replicas = replicas(&client.transport(), &nodes)?;
        if replicas.is_empty() {
            return Err(Failure::Other(exit::UNAVAILABLE, String::from("no node answers")));
        }
        Ok(Sample { at, replicas, namespaces })
    }

    /// Returns the per-second rates since `before`: for the whole cache, and for each namespace.
    fn rates_since(&self, before: &Sample) -> (Value, Vec<Value>) {
        let seconds = (self.at - before.at).as_secs_f64();
        let rate = |increase: u64| tenths(increase as f64 / seconds);
        let current_leaders = leaders(&self.replicas);

        let mut all = json!({});
        for column in RATES {
            all[column] = rate(self.increase_since(before, column, &current_leaders));
        }
        let all = with_hit_percent(all);

        // A namespace's counters are summed over the current shard leaders. If a leader has
        // changed, the two samples are not comparable, so omit the namespace rows.
        if current_leaders != leaders(&before.replicas) {
            return (all, Vec::new());
        }

        // A namespace has no row if it is new, or if its counters have decreased.
        let rows = self.namespaces.iter().filter_map(|now| {
            let then = before.namespaces.iter().find(|it| it.name == now.name)?;
            Some(with_hit_percent(json!({
                "namespace": name(&now.name),
                "hits": rate(now.hits.checked_sub(then.hits)?),
                "misses": rate(now.misses.checked_sub(then.misses)?),
            })))
        });
        (all, rows.collect())
    }

    /// Returns the increase of a column's counter since `before`, over all shards. A replica adds
    /// nothing if it is new, or if its counter has decreased.
    fn increase_since(&self, before: &Sample, column: &str, leaders: &BTreeMap<u64, u32>) -> u64 {
        let mut increase = 0;
        for (&(shard, node), now) in &self.replicas {
            let Some(then) = before.replicas.get(&(shard, node)) else { continue };
            let is_leader = leaders.get(&shard) == Some(&node);
            if is_leader || is_summed(column) {
                increase += number(now, column).saturating_sub(number(then, column));
            }
        }
        increase
    }
}

fn replicas(transport: &Transport, nodes: &[Node]) -> Result<Replicas, Failure> {
    let statuses = statuses(&probe_all(transport, nodes)?);

    let mut replicas = Replicas::new();
    for (node, status) in nodes.iter().zip(statuses) {
        for group in status.iter().filter_map(|status| status["groups"].as_array()).flatten() {
            if let Some(shard) = group["shard"].as_u64() {
                replicas.insert((shard, node.id), group.clone());
            }
        }
    }
    Ok(replicas)
}

fn leaders(replicas: &Replicas) -> BTreeMap<u64, u32> {
    replicas.iter().filter(|(_, it)| it["role"] == "leader").map(|(place, _)| *place).collect()
}

/// True if a column is summed over all replicas, since followers serve reads too. Other columns
/// show the leader's value.
fn is_summed(column: &str) -> bool {
    matches!(column, "hits" | "misses")
}

/// Extracts a column's value from a replica's status.
fn number(replica: &Value, column: &str) -> u64 {
    let number = match column {
        "lines" | "evictions" | "write_backs" | "auto_lru" => &replica["machine"][column],
        "bytes" | "hits" | "misses" => &replica["machine"][format!("line_{column}")],
        "owned" | "lost" => &replica["machine"][format!("lines_{column}")],
        _ => &replica["copies"][column],
    };
    number.as_u64().unwrap_or_default()
}

fn with_hit_percent(mut row: Value) -> Value {
    let [hits, misses] = ["hits", "misses"].map(|column| row[column].as_f64().unwrap_or_default());
    row["hit_percent"] = tenths(100.0 * hits / (hits + misses));
    row
}

/// The estimated gain in hit rate from switching the eviction algorithm (S3-FIFO to LRU, or the
/// reverse), in percentage points. Null until the cache has been full.
fn other_policy_gain(leader: &Value) -> Value {
    let count = |what| leader["machine"][format!("shadow_{what}")].as_f64().unwrap_or_default();
    tenths(100.0 * (count("other_hits") - count("hits")) / count("reads"))
}

/// Rounds to one decimal place. NaN and infinity become null.
fn tenths(number: f64) -> Value {
    json!((number * 10.0).round() / 10.0)
}

/// The column heading for a JSON key.
fn heading(key: &str) -> &str {
    match key {
        "lines" => "keys",
        "agents" => "near_caches",
        "copies" => "cached_entries",
        "drops" => "invalidating_writes",
        other => other,
    }
}

fn table(first: &str, columns: &[&str], rows: &[Value]) -> String {
    let mut lines = vec![String::new(); rows.len() + 1];
    for &column in [first].iter().chain(columns) {
        let mut cells = vec![String::from(heading(column))];
        cells.extend(rows.iter().map(|row| match &row[column] {
            Value::Null => String::from("-"),
            Value::String(text) => text.readable(),
            other => other.to_string(),
        }));

        let width = cells.iter().map(String::len).max().unwrap_or_default();
        let width = if column == first { width } else { width.max(8) + 2 };
        for (line, cell) in lines.iter_mut().zip(cells) {
            *line += &format!("{cell:>width$}");
        }
    }
    lines.join("\n")
}
