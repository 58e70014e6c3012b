//! Tests with random lock histories in which transactions spend most of their time waiting for each
//! other.

use crate::level::Level;
use crate::machine::tests::oracle::Op;
use crate::machine::tests::random::{Step, Trio};
use wire::random::Random;

/// Generates a random operation, which is far more often an acquire than a release.
fn contended_op(rng: &mut Random) -> Op {
    let (name, by) = (rng.u32(0..3) as u8, rng.u32(1..3) as u8);
    let (exclusive, wait) = (rng.u32(0..3) > 0, 100_000);
    match rng.u32(0..10) {
        0 | 1 => Op::Release { name, by, back: 0 },
        2 => Op::Convert { name, by, exclusive, wait, back: 0 },
        _ => Op::Acquire { name, by, exclusive, wait, lease: 0, ahead: u32::MAX },
    }
}

#[test]
fn every_cycle_is_broken_at_once_by_its_youngest() {
    let mut deadlocks = 0;
    for seed in 0..150 {
        let (mut rng, mut trio) = (Random::new(seed), Trio::new(Level::NEWEST));
        for session in 1..5 {
            trio.step(Step::Open { session, ttl_ms: 400_000 });
        }
        for _ in 0..60 {
            let (session, op) = (rng.u32(1..5) as u8, contended_op(&mut rng));
            // `step` compares each outcome with the reference model's. That proves that only
            // members of a cycle are refused. The assertion adds that no cycle is missed.
            trio.step(Step::Call { session, again: 0, forget: u64::MAX, op });
            assert!(!trio.oracle.has_cycle(), "seed {seed}: a cycle remains");
        }
        deadlocks += trio.deadlocks;
    }
    assert!(deadlocks > 500, "only {deadlocks} cycles closed");
}
