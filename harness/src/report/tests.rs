use super::*;
use crate::load::Owners;
use crate::load::clients::near::Hits;
use crate::load::record::Record;
use crate::scenario::{Scenario, Span};
use std::time::Duration;

fn config(scenario: Scenario, connections: usize, depth: usize) -> LoadConfig {
    LoadConfig {
        scenario,
        connections,
        depth,
        measure: Duration::from_secs(1),
        warmup: Duration::from_secs(3),
        payload_bytes: 128,
        keys: 1000,
        names: 16,
        owners: Owners::Sessions,
        rate: None,
        cpus: Vec::new(),
        seed: 1,
        patience: Default::default(),
    }
}

fn load(step: Step, count: u64, latency_ns: u64) -> LoadReport {
    let mut record = Record::default();
    record.begin(0);
    for at in 0..count {
        record.success(step, at, at + latency_ns);
    }
    record.measured_ns = 1_000_000_000;
    LoadReport { record, ..LoadReport::default() }
}

fn floor() -> Floor {
    Floor {
        ops_per_s: 200_000.0,
        p50_us: 250.0,
        echo_ops_per_s: 200_000.0,
        echo_p50_us: 50.0,
        append_ops_per_s: 300_000.0,
        append_p50_us: 150.0,
        rested_p50_us: None,
    }
}

fn report(scenarios: Vec<ScenarioReport>) -> Report {
    Report {
        origin: Origin::here(vec!["run".into()]),
        disk: Disk::under(std::path::Path::new(".")),
        cluster: ClusterReport {
            nodes: 3,
            rss_anon_bytes: vec![1, 2, 3],
            cpu_seconds: vec![0.1, 0.2, 0.3],
            startup_ms: vec![1.0, 2.0, 3.0],
            ..ClusterReport::default()
        },
        violations_total: scenarios.iter().map(|it| it.violations_total).sum(),
        scenarios,
        notes: vec!["a note".into()],
    }
}

#[test]
fn the_json_has_the_promised_shape() {
    let load = load(Step::Put, 1000, 500_000);
    let cost = [Weight { cpu_seconds: 1.0, ..Weight::default() }; 3];
    let scenario =
        ScenarioReport::of(&config(Scenario::CachePut, 64, 1), &load, &cost, Some(floor()));
    let json: serde_json::Value = serde_json::from_str(&report(vec![scenario]).json()).unwrap();
    let it = &json["scenarios"][0];
    assert_eq!(it["name"], "cache-put");
    assert_eq!(it["ops_per_s"], 1000.0);
    assert_eq!(it["errors_total"], 0);
    for key in ["p50", "p95", "p99", "p999", "max"] {
        let us = it["latency_us"][key].as_f64().unwrap();
        assert!((499.0..=501.0).contains(&us), "{key} is {us}");
    }
    assert_eq!(it["floor"]["ops_per_s"], 200_000.0);
    assert_eq!(it["floor"]["p50_us"], 250.0);
    assert_eq!((it["connections"].as_u64(), it["depth"].as_u64()), (Some(64), Some(1)));
    assert_eq!(it["node_cpu_s_per_1000"], 3.0);
    for key in ["rss_anon_bytes", "cpu_seconds", "startup_ms"] {
        assert_eq!(json["cluster"][key].as_array().unwrap().len(), 3, "{key}");
    }
}

#[test]
fn a_target_is_met_or_missed_by_its_shape() {
    let slow = load(Step::Put, 1000, 500_000);
    let of = |connections, depth, load| {
        let config = config(Scenario::CachePut, connections, depth);
        ScenarioReport::of(&config, load, &[], Some(floor())).target
    };
    let missed = of(64, 1, &slow).unwrap();
    assert!(!missed.met);
    assert_eq!(missed.ops_ratio, Some(1000.0 / 80_000.0));
    assert!(!of(1, 1, &slow).unwrap().met, "500 us is twice the floor of 250");
    let quick = load(Step::Put, 90_000, 300_000);
    assert!(of(64, 1, &quick).unwrap().met);
    assert!(of(1, 1, &quick).unwrap().met, "300 us is 1.2 times the floor");
    assert_eq!(of(7, 1, &quick), None);
}

#[test]
fn the_tables_name_figures_floor_and_target() {
    let load = load(Step::Put, 90_000, 300_000);
    let config = config(Scenario::CachePut, 64, 1);
    let report = report(vec![ScenarioReport::of(&config, &load, &[], Some(floor()))]);
    for text in [table::render(&report), markdown::render(&report, Some("latency.svg"))] {
        for part in ["cache-put", "90,000", "300 us", "200 k/s", "80 k/s", "met"] {
            assert!(text.contains(part), "no \"{part}\" in\n{text}");
        }
    }
}

#[test]
fn acquires_releases_and_hand_overs_of_locks_are_told_apart() {
    let mut load = load(Step::Acquire, 100, 2_000_000);
    for at in 0..100 {
        load.record.success(Step::Release, at, at + 300_000);
        load.record.span(Span::HandOver, at, at + 350_000);
    }
    let of = |config| ScenarioReport::of(&config, &load, &[], Some(floor()));
    let (contended, mut alone) =
        (config(Scenario::LocksContended, 64, 1), config(Scenario::LocksContended, 64, 1));
    alone.names = 1;
    let report = report(vec![of(contended), of(alone), of(config(Scenario::Mixed, 64, 1))]);
    let target = report.scenarios[0].target.as_ref().unwrap();
    assert!(target.met && target.wanted == "hand-over: p50 < 400 us", "{target:?}");
    assert!(report.scenarios[2].parts().is_empty(), "only those of locks are");
    let json: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
    let it = &json["scenarios"][0];
    for part in [&it["steps"]["acquire"], &it["steps"]["release"], &it["spans"]["hand-over"]] {
        assert_eq!(part["ops_per_s"], 100.0);
        assert!(part["latency_us"]["p95"].as_f64().unwrap() >= 299.0);
    }
    for text in [table::render(&report), markdown::render(&report, None)] {
        for part in ["locks-contended on 1", "2.00 ms", "300 us", "hand-over", "1.40 x 250 us"] {
            assert!(text.contains(part), "no \"{part}\" in\n{text}");
        }
    }
}

#[test]
fn near_caches_stand_beside_their_absence() {
    let of = |scenario, operations, hits| {
        let load = LoadReport { hits, ..load(Step::Get, operations, 120) };
        ScenarioReport::of(&config(scenario, 16, 1), &load, &[], None)
    };
    let off = of(Scenario::NearCacheOff, 1_000, None);
    let mut near = of(Scenario::NearCache, 12_000, Some(Hits { hits: 9, reads: 10 }));
    assert!(!near.target.as_ref().unwrap().met, "nobody knows yet how it is without");
    near.compare(&off);
    let target = near.target.clone().unwrap();
    assert!(target.met && target.off_ratio == Some(1.2), "{target:?}");
    let mut missed = of(Scenario::NearCache, 12_000, Some(Hits { hits: 1, reads: 2 }));
    missed.compare(&off);
    assert!(!missed.target.as_ref().unwrap().met, "half of the reads are hits");
    missed.steps.insert("put", StepReport::default());
    let report = report(vec![off, near, missed]);
    let hits = "hits 50.0 % of at most 54.3 %";
    for text in [table::render(&report), markdown::render(&report, None)] {
        for part in ["120 ns", "12.00 x without near caches", "hits > 85 %, 10 x", "missed", hits] {
            assert!(text.contains(part), "no \"{part}\" in\n{text}");
        }
    }
}

#[test]
fn dwell_stands_beside_the_floor_and_beside_that_without_the_noisy_tenant() {
    let of = |scenario: Scenario, dwell_ns| {
        let mut load = load(Step::Receive, 10, 9_000_000);
        load.record.span(Span::Dwell, 0, dwell_ns);
        let config = config(scenario, scenario.connections_usual(), 1);
        ScenarioReport::of(&config, &load, &[], Some(floor()))
    };
    for (dwell_ns, met) in [(490_000, true), (510_000, false)] {
        assert_eq!(of(Scenario::QueuePushDelivery, dwell_ns).target.unwrap().met, met);
        let mut fair = of(Scenario::QueueFair, dwell_ns);
        fair.compare(&of(Scenario::QueueFairAlone, 250_000));
        assert_eq!(fair.target.unwrap().met, met);
    }
}

#[test]
fn a_violation_is_shown_in_words() {
    let mut load = load(Step::Get, 10, 1000);
    load.violations.take(crate::checks::CacheCheck::new(1).torn(0, 7));
    let config = config(Scenario::CacheGet, 64, 1);
    let report = report(vec![ScenarioReport::of(&config, &load, &[], None)]);
    assert!(table::render(&report).contains("VIOLATED 1"));
    let text = markdown::render(&report, None);
    assert!(text.contains("1 VIOLATIONS") && text.contains("value-torn"), "{text}");
}

#[test]
fn the_picture_has_a_line_per_scenario() {
    let load = load(Step::Put, 90_000, 300_000);
    let of = |depth| ScenarioReport::of(&config(Scenario::CachePut, 64, depth), &load, &[], None);
    let path = std::env::temp_dir().join(format!("tercet-picture-{}.svg", std::process::id()));
    picture::draw(&path, &[of(1), of(16)]).unwrap();
    let svg = std::fs::read_to_string(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    assert!(svg.contains("cache-put 64 x 1") && svg.contains("cache-put 64 x 16"));
    assert_eq!(svg.matches("<svg").count(), 1);
}

#[test]
fn numbers_are_written_for_people() {
    assert_eq!(grouped(1_234_567.4), "1,234,567");
    assert_eq!(grouped(12.0), "12");
    assert_eq!((time(87.2), time(1240.0)), ("87 us".into(), "1.24 ms".into()));
}

#[test]
fn the_data_file_of_targets_is_well_formed() {
    let targets = targets::Targets::known();
    assert!(targets.target.len() >= 12);
    for target in &targets.target {
        let (scenario, _) = target.scenario.split_once(" on ").unwrap_or((&target.scenario, ""));
        assert!(scenario.parse::<Scenario>().is_ok(), "{}", target.scenario);
        let is_span = |name: &String| Span::ALL.iter().any(|span| span.name() == name);
        assert!(target.span.as_ref().is_none_or(is_span), "{:?}", target.span);
    }
    for other in &targets.published {
        assert!(other.like.parse::<Scenario>().is_ok(), "{}", other.like);
    }
}
