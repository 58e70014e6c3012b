//! Finds the differences between the set-ups of two saved runs.

use super::{Load, Saved};
use std::collections::{BTreeMap, BTreeSet};
use wire::text::Readable;

/// The values of a set-up, by name. A value that a report did not record is absent.
type Setup = BTreeMap<String, String>;

/// Returns a line for each difference in the host, the cluster or the nodes' settings.
pub(super) fn of_runs(before: &Saved, after: &Saved) -> Vec<String> {
    let mut lines = differences(&host_and_cluster(before), &host_and_cluster(after));

    // Older reports have no settings at all. In the others, an absent setting is unset.
    let (mut ours, mut theirs) = (settings(before), settings(after));
    if !ours.is_empty() && !theirs.is_empty() {
        let keys: BTreeSet<_> = ours.keys().chain(theirs.keys()).cloned().collect();
        for key in keys {
            ours.entry(key.clone()).or_insert("unset".into());
            theirs.entry(key).or_insert("unset".into());
        }
        lines.extend(differences(&ours, &theirs));
    }
    lines
}

/// Returns a line for each difference between two loads that are compared.
pub(super) fn of_loads(before: &Load, after: &Load) -> Vec<String> {
    differences(&load(before), &load(after))
}

fn differences(before: &Setup, after: &Setup) -> Vec<String> {
    let line = |(name, ours): (&String, &String)| {
        let theirs = after.get(name).filter(|theirs| *theirs != ours)?;
        Some(format!("{name}: {ours} against {theirs}").readable())
    };
    before.iter().filter_map(line).collect()
}

fn host_and_cluster(saved: &Saved) -> Setup {
    let Saved { origin, disk, cluster, .. } = saved;
    let machine = &origin.machine;
    let flags = if cluster.flags.is_empty() { "none".into() } else { cluster.flags.join(" ") };

    recorded([
        ("the generator's version", origin.tool.clone()),
        ("CPU", machine.cpu.clone()),
        ("CPUs", machine.cpus.to_string()),
        ("memory", format!("{:.0} GiB", machine.memory_bytes as f64 / f64::from(1 << 30))),
        ("kernel", machine.kernel.clone()),
        ("file system", disk.file_system.clone()),
        ("volume", cluster.volume.clone().unwrap_or("none".into())),
        ("nodes", cluster.nodes.to_string()),
        ("cores", cluster.cores.to_string()),
        ("shards", cluster.shards.to_string()),
        ("placement", cluster.placement.clone()),
        ("node flags", flags),
    ])
}

/// Returns the nodes' settings. Where the nodes differ, a setting has all their values.
fn settings(saved: &Saved) -> Setup {
    let mut values = BTreeMap::<String, BTreeSet<&str>>::new();
    for server in &saved.cluster.servers {
        for (kind, settings) in [("effective", &server.effective), ("setting", &server.settings)] {
            for (key, value) in settings {
                values.entry(format!("{kind} {key}")).or_default().insert(value);
            }
        }
    }
    values.into_iter().map(|(key, all)| (key, Vec::from_iter(all).join(" and "))).collect()
}

fn load(load: &Load) -> Setup {
    let uses_keys = load.scenario().is_none_or(|it| it.facts().distribution.is_some());
    let seconds = load.seconds / load.rounds.len().max(1) as f64;

    recorded([
        ("load", load.title()),
        ("keys", if uses_keys { load.keys.to_string() } else { String::new() }),
        ("measurement", format!("{seconds:.1} s")),
        ("warm-up", format!("{:.1} s", load.warmup_s)),
        ("queues", if load.on_topics { "topics" } else { "plain queues" }.into()),
    ])
}

fn recorded<const N: usize>(values: [(&str, String); N]) -> Setup {
    let values = values.into_iter().filter(|(_, value)| !value.is_empty());
    values.map(|(name, value)| (name.into(), value)).collect()
}
