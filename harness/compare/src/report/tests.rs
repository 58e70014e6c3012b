use super::goals::Verdict;
use super::summary::Spread;
use super::table::{Table, number};
use super::*;
use crate::plan::{Case, Operation};

/// Builds one 64-client sample per round. `rates` lists the throughput in each round.
fn samples(system: System, operation: Operation, rates: &[f64]) -> Vec<Sample> {
    let case = Case { system, operation, clients: 64 };
    let sample = |(round, &per_second)| {
        let measurement = Measurement { per_second, ..Measurement::default() };
        Sample { case, round, measurement }
    };
    (0..).zip(rates).map(sample).collect()
}

fn report(samples: impl IntoIterator<Item = Vec<Sample>>) -> Report {
    let samples = samples.into_iter().flatten().collect();
    Report::new(Setup::default(), Observations { samples, ..Observations::default() })
}

fn goal(report: &Report, operation: Operation) -> (System, Option<f64>, Verdict) {
    let goal = report.goals.iter().find(|goal| goal.operation == operation).unwrap();
    (goal.peer, goal.ratio.map(|ratio| ratio.median), goal.verdict)
}

#[test]
fn the_median_of_an_even_count_is_between_the_middle_values() {
    assert_eq!(Spread::of([9.0, 1.0, 4.0, 2.0]), Some(Spread { median: 3.0, min: 1.0, max: 9.0 }));
    assert_eq!(Spread::of([]), None);
}

#[test]
fn a_ratio_pairs_the_samples_of_one_round() {
    let report = report([
        samples(System::Tercet, Operation::Put, &[80.0, 200.0, 90.0]),
        samples(System::Etcd, Operation::Put, &[10.0, 20.0, 30.0]),
    ]);
    // The ratio is the median of the per-round ratios, which is 8. Dividing the two systems' median
    // throughputs would give 4.5.
    assert_eq!(goal(&report, Operation::Put), (System::Etcd, Some(8.0), Verdict::Met));
}

#[test]
fn valkey_is_compared_with_one_tercet_node() {
    let report = report([
        samples(System::Tercet, Operation::Put, &[10.0]),
        samples(System::TercetSingle, Operation::Put, &[30.0]),
        samples(System::Valkey, Operation::Put, &[20.0]),
    ]);
    let ratios = Vec::from_iter(report.rows.iter().map(|row| row.ratio.map(|it| it.median)));
    assert_eq!(ratios, [None, None, Some(1.5)]);
}

#[test]
fn the_redis_port_is_compared_with_valkey_and_leaves_its_goal_alone() {
    let report = report([
        samples(System::TercetResp, Operation::Put, &[10.0]),
        samples(System::TercetSingle, Operation::Put, &[60.0]),
        samples(System::TercetRespSingle, Operation::Put, &[30.0]),
        samples(System::Valkey, Operation::Put, &[20.0]),
    ]);
    let ratios = Vec::from_iter(report.rows.iter().map(|row| row.ratio.map(|it| it.median)));
    assert_eq!(ratios, [Some(0.5), None, Some(1.5), Some(3.0)]);
    assert!(picture::draw(&report).unwrap().contains("(0.5× Valkey)"));
}

#[test]
fn python_rows_are_judged_by_their_own_goals() {
    let output = br#"{"rows": [
        {"name": "get", "tercet_per_second": 3e4, "valkey_per_second": 2e4, "ratio": 1.5, "goal": 1},
        {"name": "aio", "tercet_per_second": 1e4, "valkey_per_second": 2e4, "ratio": 0.5, "goal": null},
        {"name": "hit", "tercet_per_second": 8e5, "valkey_per_second": 2e4, "ratio": 40, "goal": 50}
    ]}"#;
    let seen = Observations { python: PythonRow::parse(output).unwrap(), ..Default::default() };
    let markdown = document::render(&Report::new(Setup::default(), seen), Format::Markdown);
    assert!(markdown.contains("| get | 30,000 | 20,000 | 1.50 | 1 | met |"), "{markdown}");
    assert!(markdown.contains("| hit | 800,000 | 20,000 | 40.0 | 50 | missed |"), "{markdown}");
    assert!(markdown.contains("| aio | 10,000 | 20,000 | 0.500 |  |  |"), "{markdown}");
    assert!(PythonRow::parse(br#"{"rows": []}"#).is_err());
}

#[test]
fn a_queue_goal_needs_both_peers_and_is_judged_by_the_faster() {
    let publish = |system, rate| samples(system, Operation::Publish, &[rate]);
    let both = [(System::Tercet, 100.0), (System::Nats, 10.0), (System::Rabbitmq, 25.0)];
    let judge = |systems: &[(System, f64)]| {
        goal(&report(systems.iter().map(|it| publish(it.0, it.1))), Operation::Publish)
    };
    assert_eq!(judge(&both), (System::Rabbitmq, Some(4.0), Verdict::Missed));
    assert_eq!(judge(&both[..2]), (System::Nats, Some(10.0), Verdict::NotJudged));
}

#[test]
fn a_sample_with_errors_cannot_meet_a_goal() {
    for failing in 0..2 {
        let mut both = [
            samples(System::Tercet, Operation::Get, &[1000.0]),
            samples(System::Etcd, Operation::Get, &[1.0]),
        ];
        both[failing][0].measurement.errors = 1;
        assert_eq!(goal(&report(both), Operation::Get), (System::Etcd, None, Verdict::NotJudged));
    }
}

#[test]
fn numbers_have_three_digits_or_thousands_separators() {
    let numbers = [0.0174, 1.234, 9.999, 99.99, 999.6, 123456.0, 1234567.0].map(number);
    assert_eq!(numbers, ["0.017", "1.23", "10.0", "100", "1,000", "123,456", "1,234,567"]);
}

#[test]
fn labels_are_aligned_left_and_figures_right() {
    let table = Table { header: ["name", "rate"], labels: 1, rows: vec![["a".into(), "1".into()]] };
    assert_eq!(table.render(Format::Text), "name  rate\n----  ----\na        1");
    assert_eq!(table.render(Format::Markdown), "| name | rate |\n| --- | ---: |\n| a | 1 |");
}

#[test]
fn the_picture_shows_each_rate_and_ratio() {
    let svg = picture::draw(&report([
        samples(System::Tercet, Operation::Put, &[80_000.0]),
        samples(System::Etcd, Operation::Put, &[10_000.0]),
    ]))
    .unwrap();
    for text in ["put, 3 nodes", "80,000", "10,000 (Tercet 8.0×)"] {
        assert!(svg.contains(text), "{text} is not in {svg}");
    }
}

#[test]
fn the_innermost_mount_gives_the_file_system() {
    let mounts = "/dev/vda / ext4 rw 0 0\ntmpfs /dev/shm tmpfs rw 0 0\n";
    assert_eq!(setup::file_system(mounts, Path::new("/dev/shm/data")), Some("tmpfs"));
    assert_eq!(setup::file_system(mounts, Path::new("/dev/shmoo")), Some("ext4"));
}
