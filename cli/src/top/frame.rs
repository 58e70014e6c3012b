//! Computes a frame, which is one report of `tercet top` as JSON, from two samples of the cluster's
//! counters.
//!
//! A node's counters begin at zero when it starts, so rates come from the difference between two
//! samples of the same node. A node that restarted between the samples has no rates in that frame.

use super::sample::{Listed, SAMPLING_KINDS, Sample, rows};
use crate::cluster::table::shard_count;
use crate::output::name;
use client::locks::Activity;
use client::namespaces::Namespace;
use client::survey::Node;
use client::topic::Stats;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use wire::Request;
use wire::request::Family;

/// Computes a display frame from two samples. `rows_max` is the maximum length of each list of the
/// busiest locks, queues and namespaces.
pub fn between(before: &Sample, now: &Sample, rows_max: usize) -> Value {
    let seconds = (now.probed_at - before.probed_at).as_secs_f64();
    let (nodes, requests) = node_and_request_rows(before, now, seconds);

    // Locks report their own rates, and need no earlier sample.
    let locks = now.locks.clone().map(|locks| locks.iter().map(lock_row).collect());

    // Queues and namespaces are listed after the nodes are probed, so their rates have an interval
    // of their own.
    let listing_seconds = (now.listed_at - before.listed_at).as_secs_f64();
    let queues = rate_rows(&before.queues, &now.queues, |it| &it.name, queue_row, listing_seconds);
    let namespaces = rate_rows(
        &before.namespaces,
        &now.namespaces,
        |it| &it.name,
        namespace_row,
        listing_seconds,
    );

    // A listing that is unavailable has no rows, and the frame gives the reason.
    let mut why_unavailable = Map::new();
    for (field, listing) in [("locks", &locks), ("queues", &queues), ("namespaces", &namespaces)] {
        if let Err(why) = listing {
            why_unavailable.insert(field.into(), json!(why));
        }
    }

    let no_limit = usize::MAX;
    json!({
        "cluster": now.view.cluster,
        "state": now.view.state().name(),
        "shards": shard_count(&now.view),
        "seconds": seconds,
        "nodes": nodes,
        "requests": busiest_rows(requests, no_limit),
        "locks": busiest_rows(locks.unwrap_or_default(), rows_max),
        "queues": busiest_rows(queues.unwrap_or_default(), rows_max),
        "namespaces": busiest_rows(namespaces.unwrap_or_default(), rows_max),
        "unknown": why_unavailable,
    })
}

/// Returns a row for each node, and a row for each request kind with its latencies on all nodes
/// together. The samples are `seconds` apart.
fn node_and_request_rows(before: &Sample, now: &Sample, seconds: f64) -> (Vec<Value>, Vec<Row>) {
    let mut latencies = BTreeMap::<&str, Histogram>::new();
    let mut nodes = Vec::new();
    for node in &now.view.nodes {
        let increase = match (before.statuses.get(&node.id), now.statuses.get(&node.id)) {
            (Some(old_status), Some(new_status)) => Increase::between(old_status, new_status),
            _ => None,
        };
        nodes.push(node_row(node, now, increase.as_ref(), seconds));

        let Some(increase) = increase else { continue };
        for (kind, took) in &increase.latencies_by_kind {
            latencies.entry(kind).or_default().add(took);
        }
    }

    let requests = latencies.iter().map(|(kind, took)| request_row(kind, took, seconds));
    (nodes, requests.collect())
}

/// A table row.
struct Row {
    /// The activity score by which rows are sorted.
    activity: f64,
    content: Value,
}

/// Returns at most `count` rows, the most active first. Rows without activity are left out.
fn busiest_rows(mut rows: Vec<Row>, count: usize) -> Vec<Value> {
    rows.retain(|row| row.activity > 0.0);
    rows.sort_by(|a, b| b.activity.total_cmp(&a.activity));
    rows.into_iter().take(count).map(|row| row.content).collect()
}

/// Builds a row for each item of `now`, from that item and the one with the same name in `before`,
/// if any.
fn rate_rows<T>(
    before: &Listed<T>,
    now: &Listed<T>,
    name_of: fn(&T) -> &[u8],
    row: fn(Option<&T>, &T, f64) -> Row,
    seconds: f64,
) -> Listed<Row> {
    let now = now.as_ref()?;
    let before = before.as_ref()?;

    let before: BTreeMap<_, _> = before.iter().map(|it| (name_of(it), it)).collect();
    Ok(now.iter().map(|it| row(before.get(name_of(it)).copied(), it, seconds)).collect())
}

fn node_row(node: &Node, now: &Sample, more: Option<&Increase>, seconds: f64) -> Value {
    let journals = now.statuses.get(&node.id).map(|status| rows(&status["journals"]));
    let answered =
        |more: &Increase| more.latencies_by_kind.values().map(Histogram::count).sum::<u64>();

    json!({
        "id": node.id,
        "address": node.address,
        "up": node.error.is_none(),
        "phi": node.phi,
        "leads": now.view.groups(|it| it.group > 0 && it.leader == Some(node.id)).len(),
        "connections": journals.map(|journals| total(journals, "connections")),
        "requests_per_s": more.map(|more| answered(more) as f64 / seconds),
        "slow_per_s": more.map(|more| more.slow_requests as f64 / seconds),
        "syncs_per_s": more.map(|more| more.syncs.count() as f64 / seconds),
        "sync_p99_below_us": more.and_then(|more| more.syncs.below(0.99)),
    })
}

fn request_row(kind: &str, took: &Histogram, seconds: f64) -> Row {
    let rate = took.count() as f64 / seconds;
    let row = json!({
        "kind": kind,
        "per_s": rate,
        "mean_us": took.sum.checked_div(took.count()),
        "p50_below_us": took.below(0.5),
        "p99_below_us": took.below(0.99),
        "max_below_us": took.below(1.0),
    });
    Row { activity: rate, content: row }
}

/// Builds a lock's row. Its grant rate and wait time come from the shard leader's recent lock
/// history, as in `tercet lock top`. So unlike the rates of queues and namespaces, they do not
/// cover the interval between two samples.
fn lock_row(lock: &Activity) -> Row {
    let row = json!({
        "lock": name(&lock.name),
        "is_cut": lock.is_cut,
        "grants_per_s": lock.rate(),
        "waits": lock.waits,
        "wait_us": lock.wait().map(|wait| wait.as_micros() as u64),
    });
    Row { activity: lock.rate(), content: row }
}

/// Builds a queue's row. A plain queue and its counters are deleted with its last message, so a
/// counter can decrease between samples. A decrease is shown as a rate of zero.
fn queue_row(before: Option<&Stats>, now: &Stats, seconds: f64) -> Row {
    let then = before.map(|it| it.total.totals).unwrap_or_default();
    let total = &now.total;
    let pushed = total.totals.pushed.saturating_sub(then.pushed) as f64 / seconds;
    let acked = total.totals.acked.saturating_sub(then.acked) as f64 / seconds;

    let row = json!({
        "queue": name(&now.name),
        "pushed_per_s": pushed,
        "acked_per_s": acked,
        "ready": total.ready,
        "in_flight": total.in_flight,
        "dead": total.dead,
    });
    Row { activity: pushed + acked, content: row }
}

fn namespace_row(before: Option<&Namespace>, now: &Namespace, seconds: f64) -> Row {
    let hits = now.hits.saturating_sub(before.map_or(0, |it| it.hits)) as f64 / seconds;
    let misses = now.misses.saturating_sub(before.map_or(0, |it| it.misses)) as f64 / seconds;
    let row = json!({ "namespace": name(&now.name), "hits_per_s": hits, "misses_per_s": misses });
    Row { activity: hits + misses, content: row }
}

/// The increase of one node's counters between two samples.
struct Increase {
    latencies_by_kind: BTreeMap<&'static str, Histogram>,
    syncs: Histogram,
    slow_requests: u64,
}

impl Increase {
    /// Computes the increase between two samples. Returns `None` if the node restarted between
    /// them, or its version does not report requests.
    fn between(before: &Value, now: &Value) -> Option<Increase> {
        let has_less_uptime = now["uptime_ms"].as_u64() < before["uptime_ms"].as_u64();
        let has_restarted = now["pid"] != before["pid"] || has_less_uptime;
        let reports_requests = now["requests"].is_array();
        if has_restarted || !reports_requests {
            return None;
        }

        let latencies_of = |status: &Value, kind: &str| {
            let rows_of_kind = rows(&status["requests"]).iter().filter(|row| row["kind"] == kind);
            Histogram::sum_of(rows_of_kind.map(|row| &row["duration_us"]))
        };

        // A counter that has decreased also means a restart, so each subtraction may return `None`.
        let mut latencies_by_kind = BTreeMap::new();
        for kind in displayed_request_kinds() {
            let latencies = latencies_of(now, kind).minus(&latencies_of(before, kind))?;
            latencies_by_kind.insert(kind, latencies);
        }

        let cores_before = rows(&before["cores"]);
        let cores_now = rows(&now["cores"]);
        let syncs_of =
            |cores: &[Value]| Histogram::sum_of(cores.iter().map(|core| &core["sync_us"]));
        let syncs = syncs_of(cores_now).minus(&syncs_of(cores_before))?;
        let slow_of = |cores: &[Value]| total(cores, "requests_slow");
        let slow_requests = slow_of(cores_now).checked_sub(slow_of(cores_before))?;

        Some(Increase { latencies_by_kind, syncs, slow_requests })
    }
}

/// Returns the names of the request kinds to display, which are the kinds that applications send to
/// shards.
fn displayed_request_kinds() -> impl Iterator<Item = &'static str> {
    let kinds =
        (0..wire::peer::PEER_FIRST.0).map(wire::Kind).filter(|it| !SAMPLING_KINDS.contains(it));
    let of_shards = kinds
        .filter_map(Request::facts_of)
        .filter(|facts| !matches!(facts.family, Family::Connection | Family::Admin));
    of_shards.map(|facts| facts.message.name)
}

fn total(rows: &[Value], field: &str) -> u64 {
    rows.iter().filter_map(|row| row[field].as_u64()).sum()
}

/// A histogram from a node's status. Bucket `i` counts values in `2^(i-1)..2^i`.
#[derive(Default)]
struct Histogram {
    buckets: [u64; 32],
    sum: u64,
}

impl Histogram {
    /// Parses and sums histograms.
    fn sum_of<'a>(reported: impl Iterator<Item = &'a Value>) -> Histogram {
        let mut all = Histogram::default();
        for one in reported {
            let number = |it: &Value| it.as_u64().unwrap_or_default();
            let buckets = std::array::from_fn(|bucket| number(&one["steps"][bucket]));
            all.add(&Histogram { buckets, sum: number(&one["sum"]) });
        }
        all
    }

    fn add(&mut self, other: &Histogram) {
        for (bucket, more) in self.buckets.iter_mut().zip(other.buckets) {
            *bucket += more;
        }
        self.sum += other.sum;
    }

    /// Subtracts an earlier histogram. Returns `None` if any count has decreased.
    fn minus(mut self, before: &Histogram) -> Option<Histogram> {
        for (bucket, then) in self.buckets.iter_mut().zip(before.buckets) {
            *bucket = bucket.checked_sub(then)?;
        }
        Some(Histogram { sum: self.sum.checked_sub(before.sum)?, ..self })
    }

    fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// The upper bound of the bucket that contains the quantile `share`, or `None` if the histogram
    /// is empty.
    fn below(&self, share: f64) -> Option<u64> {
        let wanted = (self.count() as f64 * share).ceil().max(1.0) as u64;

        let mut seen = 0;
        for (bucket, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= wanted {
                return Some(1 << bucket);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(uptime_ms: u64, buckets: &[u64]) -> Value {
        let row = |kind| json!({ "kind": kind, "duration_us": { "steps": buckets, "sum": 0 } });
        let requests = ["CachePut", "Heartbeat", "LockJournal"].map(row);
        json!({ "pid": 1, "uptime_ms": uptime_ms, "requests": requests })
    }

    #[test]
    fn percentiles_cover_only_the_last_round() {
        let (before, now) = (status(1, &[5_000, 0, 2]), status(2, &[5_000, 0, 101, 0, 0, 1]));
        let more = Increase::between(&before, &now).unwrap();
        let took = &more.latencies_by_kind["CachePut"];
        assert_eq!([0.5, 0.99, 1.0].map(|share| took.below(share)), [Some(4), Some(4), Some(32)]);
        assert_eq!(
            more.latencies_by_kind.values().map(Histogram::count).sum::<u64>(),
            100,
            "only the puts"
        );
        assert_eq!(more.syncs.below(0.5), None);
    }

    #[test]
    fn a_node_that_was_restarted_has_no_rates() {
        assert!(Increase::between(&status(9, &[1]), &status(2, &[7])).is_none());
        assert!(Increase::between(&status(1, &[7]), &status(2, &[1])).is_none());
    }
}
