//! Checks a shard's shadow state machine itself, with which the shard's replicas are compared.

use crate::model::Model;
use engine::machine::Machine;

/// Once in this many entries, a shadow is snapshotted and restored.
const ROUND_TRIP_EVERY: u64 = 64;

/// Sometimes checks the invariants of all the shadow's rows, and that a snapshot of it restores to
/// the same state.
pub(super) fn check_round_trip(model: &Model) -> Result<(), String> {
    if !model.index.0.is_multiple_of(ROUND_TRIP_EVERY) {
        return Ok(());
    }

    model.shadow().verify();
    let bytes = snapshot(model.shadow());
    let restored = Machine::restore(model.topics.config, &bytes).map_err(|why| why.to_string())?;
    restored.verify();
    hold!(snapshot(&restored) == bytes, "a restored snapshot has another state");
    Ok(())
}

fn snapshot(machine: &Machine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot(&mut bytes);
    bytes
}
