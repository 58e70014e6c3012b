//! The division of a node's memory budget, `--memory`.
//!
//! The cache, the queues and the logs each have a share. Buffers and scripts reserve from what they
//! leave, which is the node's `pool`.

use super::{
    Bytes, CACHE_BYTES_MAX, CACHE_BYTES_MIN, Config, ConfigError, QUEUE_MEMORY_MAX, REPLICATION,
    invalid,
};

/// The lowest value of `--memory`.
const MEMORY_BYTES_MIN: u64 = 128 << 20;

/// A node's memory budget, in bytes. Each method returns the share of one use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryBudget(pub u64);

impl MemoryBudget {
    /// Returns `asked`, the value of `--memory`, or else `limit`, the memory of the host or
    /// container in bytes.
    pub(super) fn resolve(
        asked: Option<Bytes>,
        limit: u64,
        warnings: &mut Vec<String>,
    ) -> Result<MemoryBudget, ConfigError> {
        let Some(Bytes(bytes)) = asked else { return Ok(MemoryBudget(limit)) };

        // A host with less than the usual minimum may still ask for all that it has.
        if bytes < MEMORY_BYTES_MIN.min(limit) {
            let least = Bytes(MEMORY_BYTES_MIN);
            return Err(invalid(
                "memory",
                format!("memory is {bytes} bytes; it must be at least {least}"),
            ));
        }

        if bytes > limit {
            warnings.push(format!(
                "memory is {} MiB, but the host or container has only {} MiB, so the kernel may kill the node. Lower --memory",
                bytes >> 20,
                limit >> 20
            ));
        }
        Ok(MemoryBudget(bytes))
    }

    /// The cache of a new cluster until its size is automatic, unless `--cache-size` is set.
    fn cache(self) -> u64 {
        self.0 / 8
    }

    /// Queues, unless `--queue-memory` is set.
    pub(crate) fn queues(self) -> u64 {
        (self.0 / 4).min(QUEUE_MEMORY_MAX)
    }

    /// The log entries that leaders keep for lagging followers.
    pub fn logs(self) -> u64 {
        self.0 / 8
    }
}

impl Config {
    /// The cache budget of one shard if this node bootstraps a cluster, in bytes. By default it is
    /// a whole number of MiB.
    pub fn cache_bytes(&self) -> u64 {
        self.cache_bytes_max.unwrap_or_else(|| {
            let replicas = REPLICATION as u64;
            let nodes = self.peers.len().max(REPLICATION) as u64;
            let shards_here = (u64::from(self.shards) * replicas).div_ceil(nodes).max(1);

            let share = self.memory.cache() / shards_here;
            (share - share % CACHE_BYTES_MIN).clamp(CACHE_BYTES_MIN, CACHE_BYTES_MAX)
        })
    }

    /// The memory budget for queues, in bytes.
    pub fn queue_bytes(&self) -> u64 {
        self.queue_memory.unwrap_or(self.memory.queues())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_without_its_unit_is_refused_and_one_above_the_limit_is_warned_of() {
        let resolve = |asked: Option<u64>| {
            let mut warnings = Vec::new();
            let budget = MemoryBudget::resolve(asked.map(Bytes), 1 << 30, &mut warnings);
            budget.map(|it| (it.0 >> 20, warnings.len())).map_err(|why| why.to_string())
        };
        assert_eq!(resolve(None), Ok((1024, 0)));
        assert_eq!(resolve(Some(512 << 20)), Ok((512, 0)));
        assert_eq!(resolve(Some(2 << 30)), Ok((2048, 1)));
        assert!(resolve(Some(512)).unwrap_err().contains("512 bytes; it must be at least 128MiB"));
    }
}
