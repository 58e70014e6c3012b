//! Asks the cluster what a change would cost, before the change is made.

use super::{Outcome, Tool};
use crate::output::{Failure, exit};
use client::admin::Planned;
use client::{Code, Error};
use serde_json::json;
use wire::cluster::{Cost, NodeCost};

impl Tool<'_> {
    /// Prints the warnings about a change, and returns the reason why a node cannot afford it. An
    /// older cluster is not checked, and an invalid change is left to the request that makes it.
    pub(super) fn check_cost(&mut self, change: Planned<'_>) -> Result<Option<String>, Failure> {
        let cost = match self.transport.cluster_preview(&self.servers, change) {
            Ok(cost) => cost,
            Err(Error::Refused { .. }) => return Ok(None),
            Err(error) => return self.explained(Err(error)).map(|()| None),
        };
        cost.warnings.iter().try_for_each(|text| self.output.note(&format!("warning: {text}")))?;
        Ok(cost.refusal)
    }

    /// Reports a change's cost without making the change. Fails if a node cannot afford it.
    pub(super) fn dry_run(&mut self, change: Planned<'_>) -> Result<Outcome, Failure> {
        let Cost { refusal, warnings, nodes } =
            match self.transport.cluster_preview(&self.servers, change) {
                Err(Error::Refused { code: Code::UnknownKind, .. }) => {
                    return Err(Failure::Other(
                        exit::FAILED,
                        "--dry-run needs nodes of release 0.4.0 or later".into(),
                    ));
                }
                cost => cost?,
            };
        let mut lines = Vec::from_iter(nodes.iter().map(line));
        lines
            .extend(nodes.is_empty().then(|| "no node needs more memory or disk space now".into()));
        lines.extend(warnings.iter().map(|text| format!("warning: {text}")));
        if let Some(why) = refusal {
            lines.iter().try_for_each(|line| self.output.note(line))?;
            return Err(Failure::Other(
                exit::FAILED,
                format!("the change would be refused: {why}"),
            ));
        }
        lines.push("nothing was changed".into());
        let row = |it: &NodeCost| {
            json!({
                "node": it.id, "memory_bytes": it.memory_bytes, "memory_free_bytes": it.memory_free_bytes,
                "disk_bytes": it.disk_bytes, "disk_free_bytes": it.disk_free_bytes,
            })
        };
        let document = json!({ "dry_run": true, "nodes": Vec::from_iter(nodes.iter().map(row)), "warnings": warnings });
        Ok(Outcome { document, text: lines.join("\n") })
    }
}

fn line(it: &NodeCost) -> String {
    let [memory, disk] = [it.memory_bytes, it.disk_bytes].map(|bytes| bytes.div_ceil(1 << 20));
    format!(
        "node {} at the peak: {memory} MiB more memory ({} MiB free), {disk} MiB more disk space ({} MiB free)",
        it.id,
        it.memory_free_bytes >> 20,
        it.disk_free_bytes >> 20
    )
}
