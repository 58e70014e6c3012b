//! The seeds that `make test` runs.

use simulator::{self as sim, Coverage, Options};

/// The seeds are split into several tests, so that they run in parallel.
mod two_hundred_seeds_run_clean {
    use super::{Options, sim};

    macro_rules! chunks {
        ($($name:ident: $seeds:expr,)*) => {$(
            #[test]
            fn $name() {
                let failure = |seed| Some(format!("seed {seed}: {}", sim::run(Options::small(seed)).err()?));
                let failures: Vec<String> = $seeds.filter_map(failure).collect();
                assert!(failures.is_empty(), "{}", failures.join("\n"));
            }
        )*};
    }

    chunks! {
        from_0: 0..25,
        from_25: 25..50,
        from_50: 50..75,
        from_75: 75..100,
        from_100: 100..125,
        from_125: 125..150,
        from_150: 150..175,
        from_175: 175..200,
    }
}

#[test]
fn seeds_with_gateways_run_clean_and_reach_every_cell() {
    let mut cells = Coverage::default();
    for seed in 0..60 {
        let report = sim::run(Options::gateways(seed));
        cells.join(&report.unwrap_or_else(|why| panic!("seed {seed}: {why}")).cells);
    }
    assert_eq!(cells.missing(&Options::gateways(0)), [""; 0]);
}

#[test]
fn seeds_with_principals_run_clean_and_reach_every_cell() {
    let mut cells = Coverage::default();
    for seed in 0..30 {
        let report = sim::run(Options::auth(seed));
        cells.join(&report.unwrap_or_else(|why| panic!("seed {seed}: {why}")).cells);
    }
    assert_eq!(cells.missing(&Options::auth(0)), [""; 0]);
}

#[test]
fn seeds_of_the_redis_port_run_clean_and_reach_every_cell() {
    let mut cells = Coverage::default();
    for seed in 0..40 {
        let report = sim::run(Options::redis(seed));
        cells.join(&report.unwrap_or_else(|why| panic!("seed {seed}: {why}")).cells);
    }
    assert_eq!(cells.missing(&Options::redis(0)), [""; 0]);
}

#[test]
fn seeds_with_subscriptions_run_clean_and_reach_every_cell() {
    let mut cells = Coverage::default();
    // In the added seeds, a dropped message was the last of a moving group, or unblocks a group during a refused send.
    for seed in (0..24).chain([1199, 1552]) {
        let report = sim::run(Options::subscriptions(seed));
        cells.join(&report.unwrap_or_else(|why| panic!("seed {seed}: {why}")).cells);
    }
    assert_eq!(cells.missing(&Options::subscriptions(0)), [""; 0]);
}

#[test]
fn seeds_with_tight_memory_and_disk_run_clean_and_reach_every_cell() {
    let mut cells = Coverage::default();
    // In the added seeds, a catch-up or a split nearly fills a disk, or a shard splits at its limit.
    for seed in (0..60).chain([363, 521, 921, 1112, 1748, 1172449854]) {
        let report = sim::run(Options::tight(seed));
        cells.join(&report.unwrap_or_else(|why| panic!("seed {seed}: {why}")).cells);
    }
    assert_eq!(cells.missing(&Options::tight(0)), [""; 0]);
}

#[test]
fn seeds_with_splits_run_clean_and_split_busy_shards() {
    let mut cells = Coverage::default();
    for seed in 0..40 {
        let report = sim::run(Options::splits(seed));
        cells.join(&report.unwrap_or_else(|why| panic!("seed {seed}: {why}")).cells);
    }
    let missing = cells.missing(&Options::splits(0));
    for cell in [
        "cut -> during the faults",
        "child inherits -> an exclusive lock",
        "child inherits -> message groups",
        "child answers -> a wait that began in its parent",
        "near cache -> follows a split",
        "fixed client -> restarted",
    ] {
        assert!(!missing.iter().any(|it| it == cell), "no seed reaches {cell}");
    }
}

#[test]
fn bursts_of_requests_share_log_entries() {
    for options in [Options::small, Options::gateways, Options::splits] {
        let joined = [3, 17, 24].map(|seed| sim::run(options(seed)).unwrap().calls_joined);
        assert!(joined.iter().sum::<u64>() >= 100, "{joined:?} with {:?}", options(3));
    }
}

#[test]
fn seeds_that_failed_once_run_clean() {
    let small = [247, 437, 562, 916, 1380, 1427, 1474, 1552, 1963, 4750, 6247, 7798];
    let large =
        [428_925_226, 428_925_872, 428_926_027, 3_069_281_449, 3_363_811_055, 3_366_279_008];
    for seed in small.into_iter().chain(large) {
        assert!(sim::run(Options::small(seed)).is_ok(), "seed {seed}");
    }
    let auth = [1_618_059_905, 2_618_100_496, 2_618_100_538, 3_366_279_374, 3_544_875_078]
        .map(Options::auth);
    for options in auth.into_iter().chain(
        [2_618_115_604, 3_366_276_589, 3_366_278_255, 3_366_279_142, 3_544_872_605, 3_544_876_479]
            .map(Options::gateways),
    ) {
        assert!(sim::run(options).is_ok(), "{options:?}");
    }
    for seed in [
        649,
        742,
        945,
        1_618_049_961,
        3_366_276_818,
        3_366_277_366,
        3_366_277_851,
        3_366_278_833,
        3_544_873_367,
    ] {
        assert!(sim::run(Options::splits(seed)).is_ok(), "seed {seed} with splits");
    }
}

#[test]
fn one_seed_gives_one_trace() {
    let others = [Options::gateways(3), Options::auth(3), Options::splits(3)];
    for options in [3, 17, 42].map(Options::small).into_iter().chain(others) {
        let trace = |_| sim::run(options).map(|r| (r.trace, r.events)).ok();
        assert_eq!(trace(1), trace(2), "{options:?}");
        assert!(trace(1).is_some(), "{options:?} passes");
    }
}

#[test]
fn a_small_fleet_splits_and_survives_the_loss_of_a_zone() {
    let report = simulator::run_fleet(4).unwrap();
    assert!((3.0..5.0).contains(&report.messages_per_write), "{report:?}");
    assert!(report.zone_failover.as_millis() < 2_000, "{report:?}");
}
