//! The division of a node's memory budget, `--memory`.
//!
//! The default shares add up to 7/8 of the budget. Those for buffers and scripts also have a
//! maximum. Below 2 GiB, the Redis port may take more than its share, so that it still serves the
//! largest requests.

use super::{
    Bytes, CACHE_BYTES_MAX, CACHE_BYTES_MIN, Config, ConfigError, QUEUE_MEMORY_MAX, REPLICATION,
    invalid,
};
use node::net::BufferLimits;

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
    fn queues(self) -> u64 {
        (self.0 / 4).min(QUEUE_MEMORY_MAX)
    }

    /// The log entries that leaders keep for lagging followers.
    pub fn logs(self) -> u64 {
        self.0 / 8
    }

    /// Running Lua scripts.
    pub fn scripts(self) -> usize {
        self.share(8, 1 << 30)
    }

    /// The memory limit of the one script at a time that may exceed its part of [`Self::scripts`].
    pub fn large_script(self) -> usize {
        self.share(4, usize::MAX)
    }

    /// The folded text of a CPU profile. Rendering it briefly needs a few times as much.
    pub fn profile_text(self) -> usize {
        self.share(64, 64 << 20)
    }

    /// The connection buffers of each of `threads` data threads.
    pub fn wire_buffers(self, threads: u32) -> BufferLimits {
        BufferLimits::within(self.share(8, usize::MAX) / threads as usize)
    }

    /// The buffers of Redis connections.
    pub fn redis_buffers(self) -> usize {
        // A principal gets three quarters, and must be able to read 64 MiB.
        let for_one_request = 3 * self.share(8, 32 << 20);
        self.share(16, 512 << 20).max(for_one_request)
    }

    /// The buffers of relayed connections.
    pub fn relays(self) -> usize {
        self.share(16, 512 << 20)
    }

    /// The bodies of unanswered HTTP requests.
    pub fn http_requests(self) -> usize {
        self.share(32, 64 << 20)
    }

    /// The HTTP responses that their clients have not read.
    pub fn http_responses(self) -> usize {
        self.share(32, 256 << 20)
    }

    fn share(self, divisor: u64, most: usize) -> usize {
        usize::try_from(self.0 / divisor).map_or(most, |share| share.min(most))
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
    fn the_default_shares_leave_an_eighth_of_the_budget() {
        for (mib, threads) in [(128, 1), (256, 1), (2048, 4), (1 << 20, 32)] {
            let it = MemoryBudget(mib << 20);
            let BufferLimits { input, output } = it.wire_buffers(threads);
            let buffers = (input + output) * threads as usize
                + if mib < 2048 { 0 } else { it.redis_buffers() }
                + it.http_requests()
                + it.http_responses();
            let sum = it.cache() + it.queues() + it.logs() + (it.scripts() + buffers) as u64;
            assert!(sum <= it.0 / 8 * 7, "{sum} bytes of {mib} MiB");
        }
    }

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
