//! Divides the node's memory and volume among its engines, at the start and while it runs.
//!
//! The budgets follow the largest memory limit and volume that the node has had. A limit that falls
//! takes memory from the logs here. The engines' own measurements then bound the rest, so that one
//! shrunken node does not lower the sizes of the whole cluster.

use crate::config::{Config, MemoryBudget, WalSpace};
use crate::descriptors;
use engine::engine::{Budgets, QueueBudget};
use node::host::environment;
use node::storage::wal::segments;

/// A volume counts as grown once it is larger by `1 / GROWTH_PART`. The size that a pooled file
/// system such as ZFS reports varies all the time.
const GROWTH_PART: u64 = 64;

/// The sizes from which the engines' budgets follow.
pub struct Division {
    /// The configuration, with the present memory budget.
    config: Config,
    segment_bytes: u64,
    /// The maximum number of segments in each engine's WAL.
    segment_limits: Vec<u32>,
    /// The number of segments that each WAL can keep open.
    open_segments_max: u32,
    /// The size of the volume, or `u64::MAX` if it is unknown.
    disk_bytes: u64,
    /// The space that was free or belonged to the WALs at the start, plus the volume's growth.
    available_bytes: u64,
}

impl Division {
    /// Measures the volume of a node whose WALs have these limits.
    pub fn new(config: &Config, segment_bytes: u64, segment_limits: Vec<u32>) -> Division {
        // Each segment is an open file, so the WALs grow to at most 1/64 of the open-file limit.
        let files = descriptors::files_max() / 64 / segment_limits.len() as u64;
        Division {
            config: config.clone(),
            segment_bytes,
            segment_limits,
            open_segments_max: u32::try_from(files).unwrap_or(u32::MAX),
            disk_bytes: environment::disk_bytes(&config.data_dir),
            available_bytes: segments::available_bytes(&config.data_dir),
        }
    }

    /// The node's memory budget.
    pub fn memory(&self) -> MemoryBudget {
        self.config.memory
    }

    /// The maximum number of segments in each engine's WAL.
    pub fn segment_limits(&self) -> &[u32] {
        &self.segment_limits
    }

    /// Reads the container's memory limit and the volume's size again.
    pub fn follow_host(&mut self) {
        // A limit that cannot be read must not count as the host's whole memory.
        if let Some(limit) = environment::container_memory_max() {
            let files = environment::memory_for_files(&self.config.data_dir);
            self.follow_memory(limit.saturating_sub(files));
        }
        self.follow_volume(environment::disk_bytes(&self.config.data_dir));
    }

    fn follow_memory(&mut self, limit: u64) {
        if !self.config.has_memory {
            self.config.memory = MemoryBudget(self.config.memory.0.max(limit));
        }
    }

    fn follow_volume(&mut self, disk_bytes: u64) {
        let growth = disk_bytes.saturating_sub(self.disk_bytes);
        if disk_bytes == u64::MAX || growth <= self.disk_bytes / GROWTH_PART {
            return;
        }

        let before_mib = self.disk_bytes >> 20;
        tracing::info!("the volume has grown from {before_mib} to {} MiB", disk_bytes >> 20);
        self.disk_bytes = disk_bytes;
        self.available_bytes = self.available_bytes.saturating_add(growth);

        let segments = self.config.segments_in(self.wal_space(), self.segment_bytes, 0);
        for limit in &mut self.segment_limits {
            *limit = segments.min(self.open_segments_max).max(*limit);
        }
    }

    fn wal_space(&self) -> WalSpace {
        WalSpace::of(self.available_bytes, self.segment_limits.len() as u32)
    }

    /// The budgets while the kernel allows the node `memory_limit` bytes.
    pub fn budgets(&self, memory_limit: u64) -> Budgets {
        let Division { config, segment_limits, .. } = self;
        let wal_bytes = u64::from(segment_limits.iter().sum::<u32>()) * self.segment_bytes;
        let queue_disk_bytes = config.queue_disk_bytes(self.disk_bytes, wal_bytes);

        let log_bytes = MemoryBudget(config.memory.0.min(memory_limit)).logs();
        let ceiling = self.wal_space().ceiling(self.segment_bytes).min(self.open_segments_max);
        Budgets {
            memory_bytes: config.memory.0,
            disk_bytes: if self.disk_bytes < u64::MAX { self.disk_bytes } else { 0 },
            queues: QueueBudget::of(config.queue_bytes(), queue_disk_bytes),
            log_bytes: log_bytes / segment_limits.len() as u64,
            segments_max: segment_limits.iter().copied().min().expect("a node has an engine"),
            segments_ceiling: (!config.has_segments_max).then_some(ceiling),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Arguments;
    use clap::Parser;

    const MIB: u64 = 1 << 20;

    /// A node with one engine, 256 MiB of memory, and a volume of 300 MiB.
    fn small_node(flags: &str) -> Division {
        let arguments = Arguments::parse_from(format!("tercetd {flags}").split_whitespace());
        let config = Config::load(&arguments).unwrap();
        Division {
            config: Config { memory: MemoryBudget(256 * MIB), ..config },
            segment_bytes: 20 * MIB,
            segment_limits: vec![5],
            open_segments_max: 30,
            disk_bytes: 300 * MIB,
            available_bytes: 300 * MIB,
        }
    }

    #[test]
    fn the_defaults_follow_a_larger_volume_and_a_higher_memory_limit() {
        let mut division = small_node("");

        division.follow_volume(3_240 * MIB);
        division.follow_memory(1_024 * MIB);

        let expected = Budgets {
            memory_bytes: 1_024 * MIB,
            disk_bytes: 3_240 * MIB,
            queues: QueueBudget::of(256 * MIB, 1_000 * MIB),
            log_bytes: 128 * MIB,
            segments_max: 12,
            segments_ceiling: Some(30),
        };
        assert_eq!(division.budgets(1_024 * MIB), expected);
    }

    #[test]
    fn sizes_that_the_operator_has_set_stay() {
        let mut division = small_node("--memory 256MiB --queue-disk 70MiB --segments-max 5");
        let before = division.budgets(256 * MIB);

        division.follow_volume(3_240 * MIB);
        division.follow_memory(1_024 * MIB);

        assert_eq!(division.budgets(1_024 * MIB), Budgets { disk_bytes: 3_240 * MIB, ..before });
    }

    #[test]
    fn only_the_logs_follow_a_lower_limit_and_nothing_follows_noise() {
        let mut division = small_node("");
        let before = division.budgets(256 * MIB);

        division.follow_memory(128 * MIB);
        for disk_bytes in [100 * MIB, 301 * MIB, u64::MAX] {
            division.follow_volume(disk_bytes);
        }

        assert_eq!(division.budgets(128 * MIB), Budgets { log_bytes: 16 * MIB, ..before });
    }
}
