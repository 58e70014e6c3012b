//! Simulations of bootstrap, the roll call and repair, and the tests that run them.

mod checker;
mod operator;
mod repair;
mod world;

use checker::Coverage;

const SEEDS: u64 = 200;

fn simulate(seed: u64) -> Coverage {
    repair::simulate(seed);
    operator::simulate(seed)
}

#[test]
fn no_seed_serves_a_second_cluster_that_it_could_have_noticed_and_each_ends_as_one_cluster() {
    let mut coverage = Coverage::new();
    for seed in 0..SEEDS {
        let run = std::panic::catch_unwind(|| simulate(seed));
        coverage.extend(run.unwrap_or_else(|_| panic!("seed {seed} failed")));
    }
    assert_eq!(coverage, checker::ALL_CASES.into(), "the seeds reach every case");
}
