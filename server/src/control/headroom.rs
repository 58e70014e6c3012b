//! The measurement of the node's free memory and disk space, by which the cluster decides whether it can afford a change.

use super::Cores;
use engine::engine::Headroom;
use node::host::environment;
use node::io::executor;
use node::mailbox::ToCore;
use std::path::PathBuf;
use std::time::Duration;

const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Passes the measurements to the engine of the meta shard, until the data plane ends.
pub(super) async fn measure(cores: Cores, data_dir: PathBuf) {
    let memory_max = environment::memory_max();
    while cores.0.strong_count() > 0 {
        let headroom = Headroom {
            memory_bytes: environment::memory_free_bytes(memory_max),
            disk_bytes: environment::disk_free_bytes(&data_dir).unwrap_or(u64::MAX),
        };
        // A full mailbox gets the next measurement.
        let _ = cores.try_send(0, ToCore::Headroom(headroom));
        executor::sleep(MEASURE_EVERY).await;
    }
}
