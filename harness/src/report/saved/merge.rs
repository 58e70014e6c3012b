//! Merges the reports of generators that loaded one cluster at the same time.
//!
//! Percentiles cannot be averaged, so the histograms are added, and every figure is computed again
//! from their sum. Rates add up only if the measurements cover the same time, which is checked.

use super::{Load, Saved};
use crate::load::record::Record;
use crate::load::{LoadConfig, LoadReport};
use crate::report::histograms::Histograms;
use crate::report::machine::Origin;
use crate::report::{ClusterReport, Report, ScenarioReport};
use crate::scenario::CONTENDED_NAMES;
use std::collections::BTreeSet;
use std::time::Duration;
use wire::text::Readable;

/// The least part of the total time during which all generators must have been measuring.
const OVERLAP_MIN: f64 = 0.9;

/// One generator's measurement of a load.
struct Part<'a> {
    path: &'a str,
    load: &'a Load,
    config: LoadConfig,
    record: Record,
    started_at_ms: u64,
}

/// Merges `reports`, which must not be empty. Loads of the same workload and depth become one, and
/// the others are listed beside them. `flags` is the command line.
///
/// # Errors
/// A message that says why the reports cannot be merged.
pub fn merge(reports: &[Saved], flags: Vec<String>) -> Result<Report, String> {
    let mut parts = Vec::new();
    for report in reports {
        for load in &report.scenarios {
            parts.push(Part::of(&report.path, load)?);
        }
    }
    check_sources(reports)?;

    let mut groups: Vec<Vec<Part<'_>>> = Vec::new();
    for part in parts {
        match groups.iter_mut().find(|group| group[0].is_like(&part)) {
            Some(group) => group.push(part),
            None => groups.push(vec![part]),
        }
    }
    groups.iter().try_for_each(|group| check_overlap(group))?;

    let first = &reports[0];
    let cluster = ClusterReport {
        id: first.cluster.id.clone(),
        prefixes: reports.iter().flat_map(|it| it.cluster.prefixes.clone()).collect(),
        nodes: first.cluster.nodes,
        cores: first.cluster.cores,
        shards: first.cluster.shards,
        placement: first.cluster.placement.clone(),
        servers: first.cluster.servers.clone(),
        ..ClusterReport::default()
    };
    Ok(Report {
        origin: Origin { flags, ..first.origin.clone() },
        disk: first.disk.clone(),
        cluster,
        scenarios: groups.iter().map(|group| combine(group)).collect(),
        sweep: None,
        service_levels: Vec::new(),
        settling: None,
        setups: Vec::new(),
        violations_total: reports.iter().map(|it| it.violations_total).sum(),
        notes: reports.iter().map(describe).collect(),
    })
}

impl<'a> Part<'a> {
    fn of(path: &'a str, load: &'a Load) -> Result<Part<'a>, String> {
        let Some((histograms, started_at_ms)) = load.histograms.as_ref().zip(load.started_at_ms)
        else {
            return Err(format!(
                "{path} has no histograms. Write it with `tercet-bench run --servers ... --json`, \
                 version 0.5.0 or later"
            ));
        };

        let unreadable = || format!("{path}: this build cannot read the load {}", load.title());
        let config = config_of(load).ok_or_else(unreadable)?;
        let mut record = histograms.decode(&config).ok_or_else(unreadable)?;

        let errors = load.errors.iter().map(|(name, count)| (name.readable(), *count));
        record.errors = errors.collect();
        record.retries = load.retries;
        record.unserved = load.unserved;
        record.silence_ns_max = (load.silence_ms_max * 1e6) as u64;
        record.straggler_ns_max = (load.latency_us.max * 1e3) as u64;
        record.measured_ns = (load.seconds * 1e9) as u64;
        Ok(Part { path, load, config, record, started_at_ms })
    }

    /// Returns true if the two parts differ at most in their connections, keys and rates.
    fn is_like(&self, other: &Part<'_>) -> bool {
        let kind = |it: &Load| (it.workload(), it.depth, it.rate.is_some());
        kind(self.load) == kind(other.load)
    }

    fn ended_at_ms(&self) -> u64 {
        self.started_at_ms.saturating_add(self.record.measured_ns / 1_000_000)
    }
}

fn config_of(load: &Load) -> Option<LoadConfig> {
    Some(LoadConfig {
        measure: Duration::try_from_secs_f64(load.seconds).ok()?,
        warmup: Duration::try_from_secs_f64(load.warmup_s).ok()?,
        payload_bytes: load.payload_bytes,
        keys: load.keys,
        read_ratio: load.read_ratio,
        distribution: load.key_distribution.as_deref().map(str::parse).transpose().ok()?,
        names: load.names.unwrap_or(CONTENDED_NAMES),
        rate: load.rate,
        ..LoadConfig::new(load.scenario()?, (load.connections, load.depth))
    })
}

/// Checks that all reports are of one cluster, and that no generator is counted twice.
fn check_sources(reports: &[Saved]) -> Result<(), String> {
    let first = &reports[0];
    let mut prefixes = BTreeSet::new();
    for report in reports {
        if report.cluster.id != first.cluster.id {
            return Err(format!("{} and {} are of different clusters", first.path, report.path));
        }
        for prefix in &report.cluster.prefixes {
            let is_new = prefixes.insert(prefix);
            if !is_new {
                return Err(format!("{} repeats the run of an earlier file", report.path));
            }
        }
    }
    Ok(())
}

/// Checks that all measurements cover nearly the same time.
fn check_overlap(parts: &[Part<'_>]) -> Result<(), String> {
    for (at, one) in parts.iter().enumerate() {
        for other in &parts[at + 1..] {
            let starts = [one.started_at_ms, other.started_at_ms];
            let ends = [one.ended_at_ms(), other.ended_at_ms()];
            let common_ms = ends[0].min(ends[1]).saturating_sub(starts[0].max(starts[1]));
            let total_ms = ends[0].max(ends[1]) - starts[0].min(starts[1]);

            if (common_ms as f64) < OVERLAP_MIN * total_ms as f64 {
                return Err(format!(
                    "the measurements in {} and {} overlap for only {:.1} of {:.1} s, so their \
                     rates do not add up. Give every generator the same --start-at, --warmup and \
                     --seconds",
                    one.path,
                    other.path,
                    common_ms as f64 / 1e3,
                    total_ms as f64 / 1e3,
                ));
            }
        }
    }
    Ok(())
}

/// Combines the parts of one workload.
fn combine(parts: &[Part<'_>]) -> ScenarioReport {
    let loads = || parts.iter().map(|part| part.load);
    let sum = |count: fn(&Load) -> u64| loads().map(count).sum();

    let config = LoadConfig {
        connections: loads().map(|it| it.connections).sum(),
        keys: loads().map(|it| it.keys).sum(),
        rate: loads().map(|it| it.rate).sum(),
        ..parts[0].config.clone()
    };
    let measured = LoadReport {
        via: parts[0].load.via,
        record: Record::merge(parts.iter().map(|part| part.record.clone()).collect()),
        misses: sum(|it| it.misses),
        reconnects: sum(|it| it.reconnects),
        redelivered: sum(|it| it.redelivered),
        drained: sum(|it| it.drained),
        cycles: sum(|it| it.circles),
        victims: sum(|it| it.victims),
        ..LoadReport::default()
    };

    ScenarioReport {
        started_at_ms: parts.iter().map(|part| part.started_at_ms).min(),
        histograms: Some(Histograms::of(&measured.record)),
        violations_total: sum(|it| it.violations_total),
        violations: loads().flat_map(|it| &it.violations).map(|it| it.readable()).collect(),
        ..ScenarioReport::of(&config, &measured, &[], None)
    }
}

fn describe(report: &Saved) -> String {
    let machine = &report.origin.machine;
    let titles: Vec<_> = report.scenarios.iter().map(Load::title).collect();
    let host = format!("{} CPUs of {}", machine.cpus, machine.cpu.readable());
    format!("Merged from {}: {}, on {host}", report.path, titles.join("; "))
}
