//! Each service through each port, on three real nodes. `make test` runs these tests, so they are
//! few and quick.

use fixture::{Nodes, Setup};

pub mod http;
mod native;
mod redis;

/// Starts three nodes with all ports open, and with the WAL of production. Each node leads one
/// shard.
fn three_nodes() -> Nodes {
    Setup::replicated(3).shards(3).redis().default_wal().start()
}
