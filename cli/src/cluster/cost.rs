//! Asks the cluster what a change would cost, before the change is made.

use super::{Outcome, Tool};
use crate::output::{Failure, exit};
use client::admin::Planned;
use client::{Code, Error};
use serde_json::{Value, json};
use wire::cluster::{Cost, NodeCost};

impl Tool<'_> {
    /// Prints the warnings about a change, and returns the reason why a node cannot afford it. An
    /// older cluster is not checked, and an invalid change is left to the request that makes it.
    pub(super) fn preview_cost_and_warn(
        &mut self,
        change: Planned<'_>,
    ) -> Result<Option<String>, Failure> {
        let cost = match self.transport.cluster_preview(&self.servers, change) {
            Ok(cost) => cost,
            Err(Error::Refused { .. }) => return Ok(None),
            Err(error) => return self.add_cause_to_error(Err(error)).map(|()| None),
        };

        for text in &cost.warnings {
            self.output.note(&format!("warning: {text}"))?;
        }
        Ok(cost.refusal)
    }

    /// Reports a change's cost without making the change. Fails if a node cannot afford it.
    pub(super) fn dry_run(&mut self, change: Planned<'_>) -> Result<Outcome, Failure> {
        let preview = self.transport.cluster_preview(&self.servers, change);
        if let Err(Error::Refused { code: Code::UnknownKind, .. }) = preview {
            let text = "--dry-run needs nodes of release 0.4.0 or later";
            return Err(Failure::Other(exit::FAILED, text.into()));
        }
        let Cost { refusal, warnings, nodes } = preview?;

        let mut lines = Vec::from_iter(nodes.iter().map(line));
        if nodes.is_empty() {
            lines.push("no node needs more memory or disk space now".into());
        }
        lines.extend(warnings.iter().map(|text| format!("warning: {text}")));

        if let Some(why) = refusal {
            for line in &lines {
                self.output.note(line)?;
            }
            let text = format!("the change would be refused: {why}");
            return Err(Failure::Other(exit::FAILED, text));
        }

        lines.push("nothing was changed".into());
        let rows = Vec::from_iter(nodes.iter().map(row));
        let document = json!({ "dry_run": true, "nodes": rows, "warnings": warnings });
        Ok(Outcome { document, text: lines.join("\n") })
    }
}

fn row(cost: &NodeCost) -> Value {
    json!({
        "node": cost.id,
        "memory_bytes": cost.memory_bytes,
        "memory_free_bytes": cost.memory_free_bytes,
        "disk_bytes": cost.disk_bytes,
        "disk_free_bytes": cost.disk_free_bytes,
    })
}

fn line(cost: &NodeCost) -> String {
    let memory = cost.memory_bytes.div_ceil(1 << 20);
    let disk = cost.disk_bytes.div_ceil(1 << 20);
    format!(
        "node {} at the peak: {memory} MiB more memory ({} MiB free), {disk} MiB more disk space ({} MiB free)",
        cost.id,
        cost.memory_free_bytes >> 20,
        cost.disk_free_bytes >> 20
    )
}
