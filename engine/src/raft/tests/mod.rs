//! Tests of Raft: golden scripts, seeded simulations, a model checker and unit tests.

mod simulation;
mod cluster;
mod disk;
mod stickiness;
mod lag;
mod model;
mod parts;
mod quiet;
mod reverted;
mod script;
mod packet;

use super::{Configuration, Preference, RaftConfig};
use crate::ids::{GroupId, Incarnation, NodeId};
use crate::level::Level;
use crate::raft::ReadMode;
use crate::time::Duration;

/// A replica's configuration with short timeouts and no size limits.
fn config(
    group: GroupId,
    node: NodeId,
    incarnation: Incarnation,
    initial_members: Configuration,
) -> RaftConfig {
    RaftConfig {
        group,
        node,
        incarnation,
        initial_members,
        election_timeout_min: Duration::from_millis(150),
        election_timeout_max: Duration::from_millis(300),
        heartbeat: Duration::from_millis(50),
        reads: ReadMode::Lease,
        preference: Preference::Ordinary,
        append_bytes_max: usize::MAX,
        uncommitted_bytes_max: usize::MAX,
        level_max: Level::NEWEST,
        seed: 1,
    }
}
