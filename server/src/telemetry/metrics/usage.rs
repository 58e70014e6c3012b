//! The metrics of the use and the limits of the cluster, its namespaces and its topics.

use super::Families;
use client::usage::Entry;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

/// The usage that one metrics scrape collected.
#[derive(Default, Debug)]
pub struct UsageScrape {
    /// Each entry, with its name as a label's value.
    pub entries: Vec<(String, Entry)>,
}

impl UsageScrape {
    /// Encodes the scrape as OpenMetrics text.
    pub fn text(self) -> String {
        super::written(self)
    }

    /// Returns the labels and the value of each entry for which `read` has a value.
    fn rows(
        &self,
        read: fn(&Entry) -> Option<f64>,
    ) -> impl Iterator<Item = ([(&'static str, String); 3], f64)> {
        self.entries.iter().filter_map(move |(name, entry)| {
            let labels = [
                ("scope", entry.scope.slug().into()),
                ("name", name.clone()),
                ("resource", entry.resource.slug().into()),
            ];
            Some((labels, read(entry)?))
        })
    }
}

impl Collector for UsageScrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = Families(encoder);

        let help = "Use of a resource, summed over all shards, in bytes or as a count";
        out.gauge("usage_used", help, self.rows(|it| Some(it.used as f64)))?;

        let help = "Limit on a resource over all shards";
        out.gauge("usage_limit", help, self.rows(|it| Some(it.total?.max as f64)))?;

        let help = "Limit on a resource in each shard, or in each partition of a topic";
        out.gauge("usage_cap", help, self.rows(|it| Some(it.cap?.max as f64)))?;

        let help = "Use as a fraction of the limit; absent if the limit evicts";
        let ratio = |entry: &Entry| Some(entry.fullest().filter(|_| !entry.evicts)?.ratio());
        out.gauge("usage_ratio", help, self.rows(ratio))
    }
}
