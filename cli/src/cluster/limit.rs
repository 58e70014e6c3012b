//! `tercet cluster limit`: the limits on a namespace that hold for all shards together.

use super::config::format_size;
use super::{Outcome, Tool, check_meta_majority};
use crate::args::growth::Limit;
use crate::output::Failure;
use serde_json::json;
use wire::cluster::{Change, Measure, Total};
use wire::text::Readable;

impl Tool<'_> {
    /// Sets the totals that the command names, all or none.
    pub(super) fn limit(&mut self, command: &Limit) -> Result<Outcome, Failure> {
        let asked = [
            (Measure::CacheBytes, command.cache),
            (Measure::QueueBytes, command.queue_bytes),
            (Measure::QueueMessages, command.queue_messages),
        ];
        let asked = Vec::from_iter(asked.into_iter().filter_map(|(it, limit)| Some((it, limit?))));

        let namespace = command.namespace.strip_suffix('/').unwrap_or(&command.namespace);
        let changes = Vec::from_iter(asked.iter().map(|&(measure, limit)| {
            Change::Total(Total { namespace: namespace.into(), measure, limit })
        }));
        check_meta_majority(&self.view()?)?;
        let configured = self.transport.cluster_configure(&self.servers, &changes);
        self.add_cause_to_error(configured)?;

        let mut document = json!({ "namespace": namespace });
        let mut parts = Vec::new();
        for (measure, limit) in asked {
            let shown = match (measure, limit) {
                (_, 0) => "none".into(),
                (Measure::QueueMessages, _) => limit.to_string(),
                _ => format_size(limit),
            };
            parts.push(format!("{} {shown}", measure.name()));
            document[measure.name()] = json!(Some(limit).filter(|it| *it > 0));
        }

        let text =
            format!("namespace \"{}\": {}", namespace.as_bytes().readable(), parts.join(", "));
        Ok(Outcome { document, text })
    }
}
