//! Random histories in which transactions wait for each other most of the time.

use crate::level::Level;
use crate::machine::tests::oracle::Op;
use crate::machine::tests::random::{Step, Trio};
use wire::random::Random;

/// An operation of somebody who asks for much and gives little back.
fn tangled(chance: &mut Random) -> Op {
    let (name, by) = (chance.u32(0..3) as u8, chance.u32(1..3) as u8);
    let (exclusive, wait) = (chance.u32(0..3) > 0, 100_000);
    match chance.u32(0..10) {
        0 | 1 => Op::Release { name, by, back: 0 },
        2 => Op::Convert { name, by, exclusive, wait, back: 0 },
        _ => Op::Acquire { name, by, exclusive, wait, lease: 0, ahead: u32::MAX },
    }
}

#[test]
fn every_circle_is_broken_at_once_by_its_youngest() {
    let mut deadlocks = 0;
    for seed in 0..150 {
        let (mut chance, mut trio) = (Random::new(seed), Trio::new(Level::NEWEST));
        for session in 1..5 {
            trio.step(Step::Open { session, ttl_ms: 400_000 });
        }
        for _ in 0..60 {
            let (session, op) = (chance.u32(1..5) as u8, tangled(&mut chance));
            // The twin comes to the same outcomes: nobody is refused who is in no circle.
            trio.step(Step::Call { session, again: 0, forget: u64::MAX, op });
            assert!(!trio.oracle.has_circle(), "seed {seed}: a circle stays");
        }
        deadlocks += trio.deadlocks;
    }
    assert!(deadlocks > 500, "only {deadlocks} circles closed");
}
