//! Measures the node's free memory and disk space. The meta shard's leader uses these figures to check that every node
//! has room for a shard split, or for more replicas.

use super::Cores;
use crate::config::MemoryBudget;
use engine::engine::Headroom;
use node::host::environment;
use node::io::executor;
use node::mailbox::ToCore;
use std::path::PathBuf;
use std::time::Duration;

const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Periodically measures free memory and disk space, and sends them to engine 0, which runs the meta shard. Returns
/// once the data plane has been dropped.
pub(super) async fn measure(cores: Cores, data_dir: PathBuf, memory: MemoryBudget) {
    let memory_max = environment::memory_max().min(memory.0);
    while cores.0.strong_count() > 0 {
        let headroom = Headroom {
            memory_bytes: environment::memory_free_bytes(memory_max),
            disk_bytes: environment::disk_free_bytes(&data_dir).unwrap_or(u64::MAX),
        };
        // If the mailbox is full, drop this measurement: another follows soon.
        let _ = cores.try_send(0, ToCore::Headroom(headroom));
        executor::sleep(MEASURE_EVERY).await;
    }
}
