//! Counts a cluster's evictions, which decide whether a missing key is a miss or a loss.

use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The eviction counters of a cluster's replicas at one moment.
#[derive(Clone, Default, Debug)]
pub struct Evictions {
    counters: BTreeMap<Replica, Counter>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Replica {
    group: u64,
    node: u64,
}

#[derive(Clone, Copy, Debug)]
struct Counter {
    /// The number of evictions since the node started.
    evictions: u64,
    uptime: Duration,
}

impl Evictions {
    /// Reads the counters from the status documents of the nodes.
    pub fn of(statuses: &[Value]) -> Evictions {
        let number = |value: &Value| value.as_u64().unwrap_or_default();

        let mut counters = BTreeMap::new();
        for status in statuses {
            let node = number(&status["node"]);
            let uptime = Duration::from_millis(number(&status["uptime_ms"]));
            for row in status["groups"].as_array().into_iter().flatten() {
                let replica = Replica { group: number(&row["group"]), node };
                let evictions = number(&row["machine"]["evictions"]);
                counters.insert(replica, Counter { evictions, uptime });
            }
        }
        Evictions { counters }
    }

    /// Returns true if no node has reported its counters.
    pub fn is_empty(&self) -> bool {
        self.counters.is_empty()
    }

    /// Returns the highest number of keys that can have been evicted since `earlier` was read,
    /// which was `elapsed` ago.
    pub fn since(&self, earlier: &Evictions, elapsed: Duration) -> u64 {
        // Every replica of a shard applies the same evictions, so count those of only one.
        let mut by_group = BTreeMap::<u64, u64>::new();
        for (replica, now) in &self.counters {
            let before = earlier.counters.get(replica).map_or(0, |it| it.evictions);

            // A restart resets the counter. If that replica evicts at all, no bound is known.
            let has_restarted = now.uptime < elapsed;
            if has_restarted && before + now.evictions > 0 {
                return u64::MAX;
            }

            let most = by_group.entry(replica.group).or_default();
            *most = now.evictions.saturating_sub(before).max(*most);
        }
        by_group.values().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const ELAPSED: Duration = Duration::from_secs(10);

    /// Returns the status of a node with one replica for each of `evictions`.
    fn status(node: u32, uptime_s: u64, evictions: [u64; 2]) -> Value {
        let row =
            |group: usize| json!({"group": group, "machine": {"evictions": evictions[group]}});
        json!({"node": node, "uptime_ms": uptime_s * 1_000, "groups": [row(0), row(1)]})
    }

    #[test]
    fn only_new_evictions_count_and_each_counts_once() {
        let before = Evictions::of(&[status(1, 60, [500, 0]), status(2, 60, [20, 0])]);
        let after = Evictions::of(&[status(1, 70, [507, 2]), status(2, 70, [26, 3])]);

        assert_eq!(before.since(&before, ELAPSED), 0);
        assert_eq!(after.since(&before, ELAPSED), 7 + 3);
    }

    #[test]
    fn a_restart_lifts_the_bound_only_where_keys_are_evicted() {
        let restarted = Evictions::of(&[status(1, 3, [0, 0])]);

        assert_eq!(restarted.since(&Evictions::of(&[status(1, 60, [0, 0])]), ELAPSED), 0);
        assert_eq!(restarted.since(&Evictions::of(&[status(1, 60, [5, 0])]), ELAPSED), u64::MAX);
    }
}
