use super::*;
use crate::load::clients::near::Hits;
use crate::load::record::Record;
use crate::scenario::{Scenario, Span};

fn config(scenario: Scenario, connections: usize, depth: usize) -> LoadConfig {
    LoadConfig { keys: 1000, ..LoadConfig::new(scenario, (connections, depth)) }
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
        p99_us: None,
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
        sweep: None,
        service_levels: Vec::new(),
        settling: None,
        setups: Vec::new(),
        notes: vec!["a note".into()],
    }
}

#[test]
fn the_json_has_the_promised_shape() {
    let load = load(Step::Put, 1000, 500_000);
    let cost = [Usage { cpu_seconds: 1.0, ..Usage::default() }; 3];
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

fn texts(report: &Report) -> [String; 2] {
    [table::render(report), html::render(report).unwrap()]
}

/// Returns the report of one round, with 64 connections at depth 1.
fn round(scenario: Scenario, via: Via, count: u64, latency_ns: u64) -> ScenarioReport {
    let load = LoadReport { via, ..load(Step::Put, count, latency_ns) };
    ScenarioReport::of(&config(scenario, 64, 1), &load, &[], Some(floor()))
}

#[test]
fn rounds_give_medians_and_hide_no_error() {
    let mut rounds = [(110_000, 900_000), (55_000, 100_000), (121_000, 300_000)]
        .map(|(count, latency_ns)| round(Scenario::CachePut, Via::Wire, count, latency_ns));
    (rounds[1].errors_total, rounds[1].errors) = (2, [("busy".to_string(), 2)].into());
    let all = ScenarioReport::of_rounds(&rounds);
    assert_eq!((all.errors_total, all.errors["busy"], all.operations), (2, 2, 286_000));
    for text in texts(&report(vec![all])) {
        for part in ["cache-put", "110,000", "-50/+10 %", "300 us", "0.55 x 200 k/s"] {
            assert!(text.contains(part), "no \"{part}\" in\n{text}");
        }
    }
}

#[test]
fn a_figure_whose_rounds_differ_widely_is_marked_in_every_format() {
    let of = |rounds: [(u64, u64); 3]| {
        let rounds = rounds.map(|(count, ns)| round(Scenario::CachePut, Via::Wire, count, ns));
        ScenarioReport::of_rounds(&rounds)
    };
    let steady = of([(1_000, 500_000), (1_100, 450_000), (900, 550_000)]);
    let noisy = of([(2_000, 300_000), (2_100, 200_000), (1_500, 400_000)]);
    let report = report(vec![steady, noisy]);

    let json: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
    assert_eq!(json["scenarios"][0]["noisy"], serde_json::json!([]));
    assert_eq!(json["scenarios"][1]["noisy"], serde_json::json!(["ops_per_s", "p50"]));
    for text in texts(&report) {
        assert!(text.contains("~2,000") && !text.contains("~1,000"), "{text}");
        assert!(text.contains("2 of 8 figures"), "{text}");
    }
}

/// Builds the report of a suite that meets every service-level target. Its rows are:
///
/// - 0 to 11: the services, the pushes and the mix, each over the wire and through the library
/// - 12 to 15: the services in an open loop
/// - 16: the concurrent requests
fn passing() -> Report {
    let scenarios = service::SERVICES.into_iter().chain([service::PUSHES, service::MIX]);
    let rows = scenarios
        .flat_map(|it| [Via::Wire, Via::Library].map(|via| round(it, via, 10_000, 8_000_000)));
    let open = service::SERVICES.map(|it| ScenarioReport {
        depth: 16,
        rate: Some(10_000.0),
        floor: Some(Floor { p99_us: Some(2_000.0), ..floor() }),
        ..round(it, Via::Wire, 10_000, 6_000_000)
    });
    let mut report = report(rows.chain(open).map(|it| ScenarioReport::of_rounds(&[it])).collect());
    let concurrent = round(service::CONCURRENT, Via::Wire, 10, 9_000_000);
    report.scenarios.push(ScenarioReport { connections: 2_000, ..concurrent });
    report.cluster.rss_anon_bytes_max = Some(511_000_000);
    report.cluster.election_ms = vec![200.0, 999.0];
    report
}

#[test]
fn each_service_level_target_is_missed_by_its_own_measurement() {
    let missed = |change: fn(&mut Report)| {
        let mut report = passing();
        change(&mut report);
        let missed = service::judge(&report).into_iter().filter(|it| !it.met);
        missed.map(|it| format!("{}; {}", it.target, it.measured)).collect::<Vec<_>>()
    };
    assert_eq!(missed(|_| {}), [""; 0]);
    type Spoil = fn(&mut Report);
    let cases: [(Spoil, &str); 15] = [
        (
            |it| it.scenarios[3].ops_per_s = 9_999.0,
            "10,000 operations/s; 9,999/s, topic via library",
        ),
        (|it| it.scenarios[6].latency_us.p95 = 10_000.0, "10 ms; 10.00 ms, cache-get via wire"),
        (|it| it.scenarios[0].latency_us.p95 = 8_800.0, "locks: p95 under 8.7 ms"),
        (|it| it.scenarios[8].ops_per_s = 7_999.0, "pushes: at least 8,000"),
        (|it| it.scenarios[2].errors_total = 1, "no request fails; topic via wire"),
        (|it| it.scenarios[11].ops_per_s = 9_999.0, "70 % reads: at least 10,000"),
        (|it| it.scenarios[10].latency_us.p95 = 10_000.0, "70 % reads: p95 under 10 ms"),
        (|it| it.scenarios[12].latency_us.p99 = 7_000.0, "locks: p99 under 7 ms at 10,000"),
        (|it| it.scenarios[14].latency_us.p99 = 15_000.0, "15.00 ms, cache-put; floor 2.00 ms"),
        (|it| it.scenarios[13].ops_per_s = 9_000.0, "topic, which served only 9,000/s"),
        (|it| it.scenarios[16].errors_total = 1, "2,000 concurrent requests: none fails; 1 failed"),
        (|it| it.cluster.rss_anon_bytes_max = Some(513_000_000), "512 MB; 513 MB"),
        (|it| it.cluster.startup_ms[1] = 2_001.0, "start: under 2,000 ms; 2,001 ms"),
        (|it| it.cluster.election_ms.push(1_001.0), "election: under 1,000 ms; 1,001 ms"),
        (|it| it.cluster.election_ms.clear(), "not measured"),
    ];
    for (change, expected) in cases {
        let missed = missed(change);
        assert!(missed.len() == 1 && missed[0].contains(expected), "{expected}: {missed:?}");
    }
}

/// Returns the verdicts on the p99 of each service and of locks. `changes` has the index of a row
/// in [`passing`], its p99 and that of its floor, in milliseconds.
fn p99_verdicts(changes: &[(usize, f64, f64)]) -> Vec<&'static str> {
    let mut report = passing();
    for &(row, p99_ms, floor_ms) in changes {
        report.scenarios[row].latency_us.p99 = p99_ms * 1e3;
        report.scenarios[row].floor = Some(Floor { p99_us: Some(floor_ms * 1e3), ..floor() });
    }

    let checks = service::judge(&report).into_iter().filter(|it| it.target.contains("p99"));
    checks.map(|it| it.verdict.word()).collect()
}

#[test]
fn a_p99_is_inconclusive_where_its_floor_misses_the_target() {
    assert_eq!(p99_verdicts(&[(14, 3.0, 16.0)]), ["inconclusive", "met"]);
    assert_eq!(p99_verdicts(&[(14, 30.0, 16.0)]), ["inconclusive", "met"]);
    assert_eq!(p99_verdicts(&[(12, 9.0, 8.0)]), ["met", "inconclusive"]);
}

#[test]
fn an_inconclusive_row_hides_no_miss() {
    assert_eq!(p99_verdicts(&[(13, 16.0, 2.0), (14, 90.0, 80.0)]), ["MISSED", "met"]);
}

#[test]
fn no_format_calls_an_inconclusive_target_met() {
    let mut report = passing();
    report.scenarios[14].floor = Some(Floor { p99_us: Some(16_000.0), ..floor() });
    report.service_levels = service::judge(&report);

    let json: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
    let check = &json["service_levels"][3];
    assert_eq!((&check["met"], &check["verdict"]), (&false.into(), &"inconclusive".into()));
    for text in texts(&report) {
        assert!(text.contains("inconclusive") && !text.contains("Every service"), "{text}");
    }
}

#[test]
fn the_sweep_climbs_past_the_pipelined_rate_and_names_its_knee() {
    let rates = sweep::rates(1_000.0, 3_900.0);
    assert_eq!(rates, [100.0, 250.0, 500.0, 750.0, 900.0, 1_900.0, 2_900.0, 3_900.0, 5_460.0]);
    assert!(sweep::rates(1_000.0, 500.0).is_sorted());

    let point = |rate: f64| ScenarioReport {
        rate: Some(rate),
        ..round(Scenario::CachePut, Via::Wire, rate.min(3_000.0) as u64, 500_000)
    };
    let points = rates.into_iter().map(point).collect();
    let measured = sweep::SweepRound { lone_p50_us: 100.0, saturation_per_s: 1_000.0, points };
    let sweep = sweep::Sweep::of(&[measured]);
    assert_eq!(sweep.knee_per_s, Some(2_900.0));
    assert!(sweep.to_string().ends_with("Of 3,900/s they served 3,000/s"), "{sweep}");
}

#[test]
fn a_setup_that_was_not_run_is_listed_with_the_reason() {
    let not_run = Some("it needs root".into());
    let setup = setups::SetupReport { name: "far".into(), not_run, ..Default::default() };

    for text in texts(&Report { setups: vec![setup], ..passing() }) {
        assert!(text.contains("far: NOT RUN: it needs root"), "{text}");
    }
}

#[test]
fn the_sweep_compares_each_round_with_its_own_lone_put() {
    let rounds =
        [(100.0, 400_000), (1_000.0, 4_500_000), (100.0, 900_000)].map(|(lone_p50_us, half_ns)| {
            let point = |share: f64| ScenarioReport {
                rate: Some(share * 1e5),
                ..round(
                    Scenario::CachePut,
                    Via::Wire,
                    10,
                    (2.0 * share * f64::from(half_ns)) as u64,
                )
            };
            sweep::SweepRound {
                lone_p50_us,
                saturation_per_s: 1e5,
                points: sweep::SHARES.map(point).into(),
            }
        });
    let sweep = sweep::Sweep::of(&rounds);
    assert!(sweep.half_p99_of_lone_p50.median < 5.0, "the ratio of the medians would be 9");
    let [text, page] = texts(&Report { sweep: Some(sweep), ..passing() });
    assert!(text.contains(" at 10 % of the unpipelined rate, "), "{text}");
    assert_eq!(page.matches("<svg").count(), 2);
}

#[test]
fn only_service_level_targets_are_met_or_missed() {
    let mut report = passing();
    let points = vec![round(Scenario::CachePut, Via::Wire, 10, 9_000_000); sweep::SHARES.len()];
    let slow = sweep::SweepRound { lone_p50_us: 100.0, saturation_per_s: 1e5, points };
    report.sweep = Some(sweep::Sweep::of(&[slow]));
    report.service_levels = service::judge(&report);

    for text in texts(&report) {
        assert!(!text.contains("goal") && !text.contains("missed"), "{text}");
    }
}

#[test]
fn the_page_escapes_text_and_loads_nothing() {
    let mut report = passing();
    let markup = "<script src=a&b>";
    report.notes.push(markup.into());
    report.origin.flags.push(markup.into());
    report.scenarios[0].name = markup.into();
    let page = html::render(&report).unwrap();
    assert!(page.contains("&lt;script src=a&amp;b&gt;"));
    for part in ["<script", "<link", "<img", "href=", "url("] {
        assert!(!page.contains(part), "{part}");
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
    assert!(report.scenarios[2].parts().is_empty(), "only those of locks are");
    let json: serde_json::Value = serde_json::from_str(&report.json()).unwrap();
    let it = &json["scenarios"][0];
    for part in [&it["steps"]["acquire"], &it["steps"]["release"], &it["spans"]["hand-over"]] {
        assert_eq!(part["ops_per_s"], 100.0);
        assert!(part["latency_us"]["p95"].as_f64().unwrap() >= 299.0);
    }
    for text in texts(&report) {
        for part in ["locks-contended on 1", "2.00 ms", "300 us", "hand-over", "1.40 x 250 us"] {
            assert!(text.contains(part), "no \"{part}\" in\n{text}");
        }
    }
}

#[test]
fn near_caches_are_compared_with_their_baseline() {
    let of = |scenario, operations, hits| {
        let load = LoadReport { hits, via: Via::Library, ..load(Step::Get, operations, 120) };
        ScenarioReport::of(&config(scenario, 16, 1), &load, &[], None)
    };
    let off = of(Scenario::NearCacheOff, 1_000, None);
    let mut near = of(Scenario::NearCache, 12_000, Some(Hits { hits: 9, reads: 10 }));
    assert_eq!(near.ops_of_off, None);
    near.compare(&off);
    assert_eq!(near.ops_of_off, Some(12.0));
    let mut slower = of(Scenario::NearCache, 900, Some(Hits { hits: 1, reads: 2 }));
    slower.compare(&off);
    slower.steps.insert("put", StepReport::default());
    let report = report(vec![off, near, slower]);
    let hits = "hits 50.0 % of at most 54.3 %";
    for text in texts(&report) {
        for part in ["120 ns", "12.00 x without near caches", "0.90 x without near caches", hits] {
            assert!(text.contains(part), "no \"{part}\" in\n{text}");
        }
    }
}

#[test]
fn dwell_is_compared_with_the_floor_or_the_baseline() {
    let of = |scenario: Scenario, dwell_ns| {
        let mut load = load(Step::Receive, 10, 9_000_000);
        load.record.span(Span::Dwell, 0, dwell_ns);
        let config = config(scenario, scenario.facts().connections, 1);
        ScenarioReport::of(&config, &load, &[], Some(floor()))
    };
    let mut fair = of(Scenario::QueueFair, 750_000);
    fair.compare(&of(Scenario::QueueFairAlone, 250_000));
    let text = table::render(&report(vec![of(Scenario::QueuePushDelivery, 500_000), fair]));
    for part in ["2.00 x 250 us", "dwell p99 3.00 x alone"] {
        assert!(text.contains(part), "no \"{part}\" in\n{text}");
    }
}

#[test]
fn a_violation_is_shown_in_words() {
    let mut load = load(Step::Get, 10, 1000);
    load.violations.take(crate::checks::CacheCheck::new(1).torn(0, 7));
    let config = config(Scenario::CacheGet, 64, 1);
    let report = report(vec![ScenarioReport::of(&config, &load, &[], None)]);
    assert!(table::render(&report).contains("VIOLATED 1"));
    let text = html::render(&report).unwrap();
    assert!(text.contains("1 VIOLATIONS") && text.contains("value-torn"), "{text}");
}

#[test]
fn the_picture_has_a_line_per_scenario() {
    let load = load(Step::Put, 90_000, 300_000);
    let of = |depth| ScenarioReport::of(&config(Scenario::CachePut, 64, depth), &load, &[], None);
    let svg = picture::percentiles(&[&of(1), &of(16)]).unwrap();
    assert!(svg.contains("cache-put 64 x 1") && svg.contains("cache-put 64 x 16"));
    assert_eq!(svg.matches("<svg").count(), 1);
}

#[test]
fn numbers_are_written_for_people() {
    assert_eq!(grouped(1_234_567.4), "1,234,567");
    assert_eq!(grouped(12.0), "12");
    assert_eq!((time(87.2), time(1240.0)), ("87 us".into(), "1.24 ms".into()));
}
