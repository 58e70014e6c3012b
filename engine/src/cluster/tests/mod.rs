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

#[test]
#[cfg(tercet_mutants)]
fn bugs_planted_in_bootstrap_are_caught() {
    std::panic::set_hook(Box::new(|_| {}));
    let mut missed = Vec::new();
    for bug in super::MUTANTS {
        crate::mutant::plant(*bug);
        let fails = |seed| Some((seed, std::panic::catch_unwind(|| simulate(seed)).err()?));
        match (0..SEEDS).find_map(fails) {
            Some((seed, why)) => {
                let text = why.downcast_ref::<String>().map(String::as_str);
                let text = text.or(why.downcast_ref::<&str>().copied()).unwrap_or_default();
                println!("{bug:?}: seed {seed}: {text}");
            }
            None => missed.push(*bug),
        }
    }
    let _ = std::panic::take_hook();
    assert!(missed.is_empty(), "planted bugs were not caught: {missed:?}");
}
