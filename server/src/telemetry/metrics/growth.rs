//! The metrics of shard splits, and of the checks of the replicas' states, logs and files.

use super::Families;
use crate::telemetry::status::{Facts, Gathered};
use engine::status::GroupStatus;
use std::fmt;

/// Encodes the gauges of shard splits, and those of diverged replicas and damaged files.
pub(super) fn encode(facts: &Facts, gathered: &Gathered, out: &mut Families<'_>) -> fmt::Result {
    out.single_gauge(
        "cluster_shards",
        "Current number of shards",
        gathered.layout(facts).count().into(),
    )?;
    let help = "Number of shards after the split in progress, or else the current number";
    out.single_gauge("cluster_target_shards", help, gathered.target_shards(facts).into())?;

    let groups = || gathered.engines.iter().flat_map(|engine| &engine.groups);
    let label = |group: &GroupStatus| ("group", group.group.to_string());
    let paused = groups().map(|group| {
        let is_paused = matches!(group.split_phase, "frozen" | "clearing");
        ([label(group)], f64::from(is_paused))
    });
    out.gauge("split_paused", "1 while a split pauses the shard's requests", paused)?;

    let checked = groups().map(|group| ([label(group)], group.checked.0 as f64));
    let help = "Last log index at which this replica compared a hash of its state; 0 if it has not";
    out.gauge("raft_checked_index", help, checked)?;

    let diverged = groups().flat_map(|group| {
        group.members.iter().map(move |member| {
            let differs = f64::from(group.diverged.contains(&member.node));
            ([label(group), ("replica", member.node.to_string())], differs)
        })
    });
    let help = "1 if a replica's state differed from the majority's at its last check; reported by every replica";
    out.gauge("raft_diverged", help, diverged)?;

    let conflicts = groups().map(|it| ([label(it)], f64::from(it.conflict.is_some())));
    let help = "1 if this replica has committed writes that its leader lacks";
    out.gauge("raft_conflict", help, conflicts)?;

    let help = "Damaged files, other than message pages, that were found while the node ran";
    out.single_gauge("damaged_files", help, gathered.damaged_files as f64)
}
