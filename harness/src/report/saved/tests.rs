use super::diff::{Diff, Figure, Gate};
use super::merge::merge;
use super::*;
use crate::load::record::Record;
use crate::load::{LoadConfig, LoadReport};
use crate::report::{ScenarioReport, table};
use crate::scenario::Step;
use serde_json::{Value, json};

/// Returns a report with only the keys that the first release wrote, and those in `loads`.
fn saved(loads: Value) -> Saved {
    let report = json!({
        "tool": "tercet-bench 0.1.0",
        "machine": {"cpus": 2},
        "cluster": {"nodes": 3},
        "scenarios": loads,
        "violations_total": 0,
    });
    Saved::parse("run.json".into(), report.to_string().as_bytes()).unwrap()
}

/// Returns a run of puts with one round for each rate. The latency is inverse to the rate.
fn puts(rates: &[f64]) -> Saved {
    let round = |rate: &f64| json!({"ops_per_s": rate, "latency_us": {"p50": 1e5 / rate}});
    let mut load = round(&rates[rates.len() / 2]);
    load["name"] = "cache-put".into();
    load["payload_bytes"] = 128.into();
    load["rounds"] = rates.iter().map(round).collect();
    saved(json!([load]))
}

fn diff(before: &[Saved], after: &[Saved]) -> Diff {
    Diff::of(before, after, &[Figure::Rate, Figure::P50], Some(0.1)).unwrap()
}

#[test]
fn a_change_is_judged_against_its_noise_and_the_threshold() {
    for (rates, verdict, passes) in [
        (&[149.0, 150.0, 151.0][..], "better", true),
        (&[94.0, 95.0, 96.0], "worse", true),
        (&[69.0, 70.0, 71.0], "REGRESSION", false),
        (&[40.0, 70.0, 110.0], "within noise", true),
        (&[95.0], "cannot tell", true),
        (&[70.0], "cannot tell", false),
    ] {
        let diff = diff(&[puts(&[99.0, 100.0, 101.0])], &[puts(rates)]);

        assert_eq!(diff.to_string().matches(verdict).count(), 2, "{diff}");
        assert_eq!(diff.gate() == Gate::Passed, passes, "{diff}");
        assert_eq!(matches!(diff.gate(), Gate::Failed(_)), verdict == "REGRESSION");
    }
}

#[test]
fn several_runs_replace_the_rounds_as_the_measure_of_noise() {
    let steady = |rate: f64| puts(&[rate - 1.0, rate, rate + 1.0]);

    let one_each = diff(&[steady(100.0)], &[steady(70.0)]);
    let two_each = diff(&[steady(100.0), steady(60.0)], &[steady(70.0), steady(95.0)]);

    assert!(matches!(one_each.gate(), Gate::Failed(_)));
    assert_eq!(two_each.gate(), Gate::Passed);
}

#[test]
fn new_errors_fail_the_gate() {
    let before = puts(&[99.0, 100.0, 101.0]);
    let mut after = before.clone();
    after.scenarios[0].errors_total = 1;

    assert!(matches!(diff(&[before], &[after]).gate(), Gate::Failed(it) if it.ends_with("errors")));
}

#[test]
fn a_load_that_b_lacks_fails_the_gate() {
    let after = puts(&[99.0, 100.0, 101.0]);
    let mut before = after.clone();
    before.scenarios.push(Load { name: "locks".into(), ..after.scenarios[0].clone() });

    assert!(
        matches!(diff(&[before], &[after]).gate(), Gate::Failed(it) if it.ends_with("missing"))
    );
}

#[test]
fn the_interval_contains_the_change_of_the_whole_measurement() {
    let before = puts(&[99.0, 100.0, 101.0]);
    let mut after = before.clone();
    after.scenarios[0].latency_us.p50 *= 3.0;

    let text = diff(&[before], &[after]).to_string();
    assert!(text.contains("to +200.0 %"), "{text}");
}

#[test]
fn differences_of_the_setups_are_warned_of_as_plain_text() {
    let before = puts(&[100.0]);
    let mut after = before.clone();
    after.cluster.nodes = 5;
    after.scenarios[0].connections = 8;
    after.scenarios.push(Load { name: "new\x1b[2J".into(), ..after.scenarios[0].clone() });

    let same = diff(std::slice::from_ref(&before), std::slice::from_ref(&before)).to_string();
    let text = diff(&[before], &[after]).to_string();

    assert!(!same.contains("warning"), "{same}");
    for part in ["nodes: 3 against 5", "0x0 against cache-put via wire 8x0", r"only B has new\x1b"]
    {
        assert!(text.contains(part), "no {part:?} in\n{text}");
    }
}

#[test]
fn runs_without_a_common_load_cannot_be_compared() {
    let locks = saved(json!([{"name": "locks"}]));
    let refused = Diff::of(&[puts(&[100.0])], &[locks], &[Figure::Rate], None).unwrap_err();
    assert!(refused.contains("no load in common"), "{refused}");
}

/// Returns the report of a generator that made `count` gets in one second.
fn generator(prefix: &str, started_at_ms: u64, count: u64, latency_us: u64) -> Saved {
    let config = LoadConfig { intervals: 2, ..LoadConfig::new(Scenario::CacheGet, (4, 1)) };
    let mut record = Record::for_load(&config);
    for at in 0..count {
        let now_ns = 100_000_000 + at * 800_000_000 / count;
        record.success(Step::Get, now_ns - latency_us * 1_000, now_ns);
    }
    record.measured_ns = 1_000_000_000;

    let load = ScenarioReport {
        started_at_ms: Some(started_at_ms),
        histograms: Some(Histograms::of(&record)),
        ..ScenarioReport::of(&config, &LoadReport { record, ..LoadReport::default() }, &[], None)
    };
    let mut saved = saved(json!([load]));
    saved.cluster.prefixes = vec![prefix.into()];
    saved
}

#[test]
fn merged_percentiles_are_those_of_all_requests() {
    let parts = [generator("a", 0, 980, 1_000), generator("b", 20, 20, 50_000)];

    let merged = merge(&parts, Vec::new()).unwrap();

    let [load] = &merged.scenarios[..] else { panic!("the loads were not merged") };
    assert_eq!((load.connections, load.ops_per_s), (8, 1_000.0));
    assert_eq!(load.latency_us.p95, parts[0].scenarios[0].latency_us.p95);
    assert_eq!(load.latency_us.p99, parts[1].scenarios[0].latency_us.p99);
    assert_eq!(Vec::from_iter(load.intervals.iter().map(|it| it.ops_per_s)), [1_000.0; 2]);
}

#[test]
fn a_merge_hides_no_violation_and_can_be_merged_again() {
    let mut broken = generator("b", 0, 10, 1_000);
    broken.violations_total = 1;
    broken.scenarios[0].violations_total = 1;
    let merged = merge(&[generator("a", 0, 10, 1_000), broken], Vec::new()).unwrap();
    let merged = Saved::parse("ab.json".into(), merged.json().as_bytes()).unwrap();

    let again = merge(&[merged, generator("c", 0, 10, 1_000)], Vec::new()).unwrap();

    assert_eq!((again.scenarios[0].operations, again.violations_total), (30, 1));
    assert!(table::render(&again).contains("VIOLATED 1"));
}

#[test]
fn reports_that_do_not_add_up_are_refused() {
    let mut elsewhere = generator("b", 0, 10, 1_000);
    elsewhere.cluster.id = Some("other".into());

    for (other, why) in [
        (generator("a", 0, 10, 1_000), "repeats the run"),
        (generator("b", 500, 10, 1_000), "overlap for only 0.5 of 1.5 s"),
        (elsewhere, "different clusters"),
        (puts(&[100.0]), "has no histograms"),
    ] {
        let refused = merge(&[generator("a", 0, 10, 1_000), other], Vec::new()).unwrap_err();
        assert!(refused.contains(why), "{refused}");
    }
}
