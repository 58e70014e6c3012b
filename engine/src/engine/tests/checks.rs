//! The periodic check that compares the state of a shard's replicas, tested on three nodes.

use super::trio::{G, Trio};
use super::*;
use crate::machine::Slice;

/// Runs two state checks. Returns each replica's last compared index, and the nodes that it reports
/// as differing.
fn checked(trio: &mut Trio) -> Vec<(Index, Vec<NodeId>)> {
    for _ in 0..40 {
        trio.pass(50);
        for (engine, effects) in trio.engines.iter_mut().zip(&mut trio.effects) {
            engine.work(trio.now, Slice { rows: 1, ..Slice::WHOLE }, effects);
        }
    }
    let status = |at| trio.shard(at).status(trio.now);
    (0..3).map(status).map(|it| (it.checked, it.diverged)).collect()
}

#[test]
fn every_replica_names_the_one_whose_state_differs() {
    let check_every = Duration::from_secs(1);
    let mut trio = Trio::with(60_000, |config| EngineConfig { check_every, ..config });
    for (index, diverged) in checked(&mut trio) {
        assert!(index > Index::ZERO && diverged.is_empty(), "{index} {diverged:?}");
    }

    let [follower, _] = trio.others(trio.leader());
    trio.engines[follower].corrupt_state(G);

    for (_, diverged) in checked(&mut trio) {
        assert_eq!(diverged, [NodeId(follower as u32 + 1)]);
    }
}
