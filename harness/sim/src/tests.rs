//! The seeds that `make test` runs. `make sims` runs more, and checks their coverage.

use crate::{Coverage, Feature, Features, Options, Report};

fn run(options: Options) -> Report {
    crate::run(options).unwrap_or_else(|why| panic!("{options:?}: {why}"))
}

fn only(seed: u64, features: &[Feature]) -> Options {
    Options::only(seed, features.iter().copied().collect())
}

/// The seeds are split into several tests, so that they run in parallel.
mod seeds_that_draw_their_features_run_clean {
    use super::{Features, Options, run};

    macro_rules! chunks {
        ($($name:ident: $seeds:expr,)*) => {$(
            #[test]
            fn $name() {
                for seed in $seeds {
                    run(Options::drawn(seed, Features::NONE));
                }
            }
        )*};
    }

    chunks! {
        from_0: 0..10,
        from_10: 10..20,
        from_20: 20..30,
        from_30: 30..40,
    }
}

#[test]
fn every_pair_of_features_acts_on_one_shard_when_all_run_together() {
    let mut cells = Coverage::default();
    for seed in 0..20 {
        cells.join(&run(only(seed, &Feature::ALL)).cells);
        if cells.missing_pairs().is_empty() {
            return;
        }
    }
    panic!("no seed reaches {:?}", cells.missing_pairs());
}

#[test]
fn features_that_do_not_run_together_form_no_pair() {
    let missing = run(only(1, &[Feature::Clients, Feature::Gateways])).cells.missing_pairs();

    assert!(!missing.iter().any(|pair| pair.ends_with("clients and gateways")), "{missing:?}");
    assert_eq!(missing.len(), Coverage::default().missing_pairs().len() - 1);
}

#[test]
fn bursts_of_requests_share_log_entries() {
    for feature in [Feature::Clients, Feature::Gateways, Feature::Splits] {
        let mut seeds_with_bursts = (3..140).step_by(7);
        let has_runs =
            seeds_with_bursts.any(|seed| run(only(seed, &[feature])).calls_joined >= 100);
        assert!(has_runs, "few calls share an entry with {feature:?}");
    }
}

#[test]
fn each_case_of_a_sick_node_holds() {
    for seed in 0..12 {
        crate::run_sick_node(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn one_seed_gives_one_trace() {
    for options in [only(3, &[Feature::Clients]), only(3, &Feature::ALL)] {
        let [first, second] = [run(options), run(options)];
        assert_eq!((first.trace, first.events), (second.trace, second.events), "{options:?}");
    }
}

#[test]
fn a_small_fleet_splits_and_survives_the_loss_of_a_zone() {
    let report = crate::run_fleet(4).unwrap();
    assert!((3.0..5.0).contains(&report.messages_per_write), "{report:?}");
    assert!(report.zone_failover.as_millis() < 2_000, "{report:?}");
}
