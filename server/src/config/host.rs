//! The host's resources, and the defaults for `--cores` and `--pin auto` that follow from them.
//!
//! The defaults are pure functions of a [`Host`].

use super::ENGINES_MAX;
use super::disk::DISK_BYTES_PER_ENGINE;
use node::host::environment;
use node::io::polling::CpuLimit;
use node::storage::wal::segments;
use rustix::process::{Resource, getrlimit};
use std::path::Path;

/// The upper limit on the default number of engines in a new cluster. It is limited because each
/// engine costs every node a WAL of up to 768 MiB, and every client a connection.
const ENGINES_DEFAULT_MAX: u32 = 32;
/// The memory assumed per engine when choosing the default engine count, in bytes.
const MEMORY_BYTES_PER_ENGINE: u64 = 512 << 20;
/// The number of file descriptors assumed per engine when choosing the default engine count: enough
/// for its files, its peers and 250 clients.
const FILES_PER_ENGINE: u64 = 512;

const _: () = assert!(ENGINES_DEFAULT_MAX <= ENGINES_MAX);

/// The resources that this process may use.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Host {
    /// The CPUs in the affinity mask.
    cpus: Vec<usize>,
    /// The number of CPUs that the process can keep busy. With a CPU quota, this can be less than
    /// the number in the affinity mask.
    parallelism: u32,
    pub(super) memory_bytes: u64,
    /// The memory that is left out of `memory_bytes`, because the data directory is in memory.
    pub(super) file_memory_bytes: u64,
    /// The disk space that is available to the WALs, or `u64::MAX` if that is unknown.
    pub(super) disk_bytes: u64,
    /// The hard open-file limit, to which the node raises its soft limit.
    files: u64,
}

impl Host {
    /// Reads the limits of this process and of its control groups.
    pub fn of_process() -> Host {
        let parallelism = std::thread::available_parallelism().map_or(1, usize::from);
        Host {
            cpus: environment::usable_cpus(),
            parallelism: u32::try_from(parallelism).unwrap_or(u32::MAX),
            memory_bytes: environment::memory_max(),
            file_memory_bytes: 0,
            disk_bytes: u64::MAX,
            files: getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX),
        }
    }

    /// Reads the space that is available to the WALs of a data directory, and the memory that the
    /// directory may take.
    pub(super) fn with_disk_of(self, data_dir: &Path) -> Host {
        let file_memory_bytes = environment::memory_for_files(data_dir);
        Host {
            memory_bytes: self.memory_bytes.saturating_sub(file_memory_bytes),
            file_memory_bytes,
            disk_bytes: segments::available_bytes(data_dir),
            ..self
        }
    }

    /// A warning for a data directory that takes the container's memory.
    pub(super) fn files_in_memory(&self) -> Option<String> {
        let (files_mib, rest_mib) = (self.file_memory_bytes >> 20, self.memory_bytes >> 20);
        (self.file_memory_bytes > 0).then(|| format!(
            "the data directory is on a tmpfs, whose files count against the container's memory and do not survive a reboot. They get {files_mib} MiB, and the node gets the other {rest_mib} MiB. Put --data-dir on a disk to keep the data"
        ))
    }

    /// Returns a copy whose memory is limited to `memory_bytes`.
    pub(super) fn with_memory(&self, memory_bytes: u64) -> Host {
        Host { memory_bytes, ..self.clone() }
    }

    /// The default number of threads: one per engine, up to the available CPUs. If `engines` is
    /// `None`, it assumes as many engines as memory, disk space and file descriptors allow.
    pub fn cores(&self, engines: Option<u32>) -> u32 {
        let fitting = (self.memory_bytes / MEMORY_BYTES_PER_ENGINE)
            .min(self.disk_bytes / DISK_BYTES_PER_ENGINE)
            .min(self.files / FILES_PER_ENGINE)
            .clamp(1, ENGINES_DEFAULT_MAX.into());
        let fitting = u32::try_from(fitting).expect("it was clamped to a u32");
        engines.unwrap_or(fitting).min(self.parallelism)
    }

    /// The limit on the process's CPU time. A quota that covers all of its CPUs is none.
    pub fn cpu_limit(&self) -> CpuLimit {
        if (self.parallelism as usize) < self.cpus.len() { CpuLimit::Quota } else { CpuLimit::None }
    }

    /// Returns the CPU of each thread under `--pin auto`.
    ///
    /// Threads are pinned only if the node uses every CPU in its affinity mask. A node cannot see
    /// where other processes are pinned, so if it picked a subset, all nodes on the machine would
    /// pick the same CPUs and compete for them.
    ///
    /// # Errors
    /// The reason why the threads are not pinned.
    pub fn pinned(&self, threads: u32) -> Result<&[usize], &'static str> {
        if self.cpu_limit() == CpuLimit::Quota {
            Err("a CPU quota applies")
        } else if threads as usize != self.cpus.len() {
            Err("the numbers of threads and CPUs differ")
        } else {
            Ok(&self.cpus)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Arguments, Config, INITIAL_MEMBERS_MAX, Pin, SEGMENTS_MAX_DEFAULT};
    use crate::descriptors::{self, Needs};
    use clap::Parser;

    fn host(cpus: u32) -> Host {
        Host {
            cpus: (0..cpus as usize).collect(),
            parallelism: cpus,
            memory_bytes: 1 << 40,
            file_memory_bytes: 0,
            disk_bytes: 1 << 40,
            files: 1 << 19,
        }
    }

    fn config(host: &Host, flags: &str) -> Config {
        let arguments = Arguments::parse_from(format!("tercetd {flags}").split_whitespace());
        Config::resolve_on(host, arguments.settings).unwrap()
    }

    #[test]
    fn the_default_cache_takes_an_eighth_of_each_nodes_memory() {
        let five = "--cores 1 --peers 1=a:1,2=b:1,3=c:1,4=d:1,5=e:1";
        for (memory_mib, flags, shard_mib) in [
            (1536, "--cores 1", 64),
            (96 << 10, "--cores 4", 1024),
            (1536, five, 64),
            (96 << 10, "--memory 768MiB", 32),
            (64, "--cores 1 --shards 100", 1),
            (1536, "--cache-size 5MiB", 5),
        ] {
            let config = config(&Host { memory_bytes: memory_mib << 20, ..host(8) }, flags);
            assert_eq!(config.cache_bytes(), shard_mib << 20, "{flags}");
        }
    }

    #[test]
    fn the_scarcest_resource_sets_the_default_cores() {
        for (host, cores) in [
            (host(8), 8),
            (host(384), 32),
            (Host { parallelism: 4, ..host(384) }, 4),
            (Host { memory_bytes: 4 << 30, ..host(384) }, 8),
            (Host { memory_bytes: 256 << 20, ..host(384) }, 1),
            (Host { disk_bytes: 256 << 20, ..host(384) }, 1),
            (Host { files: 1024, ..host(384) }, 2),
        ] {
            assert_eq!(host.cores(None), cores, "{host:?}");
        }
    }

    #[test]
    fn the_defaults_on_384_cpus_are_valid_and_leave_descriptors_for_clients() {
        for files in [1024, 4096, 20_000, 1 << 19] {
            let config = config(&Host { files, ..host(384) }, "");
            let needs = Needs {
                has_principals: false,
                engines: config.engines,
                threads: config.cores,
                segments_max: SEGMENTS_MAX_DEFAULT,
                links: INITIAL_MEMBERS_MAX - 1,
                peer_engines: config.engines * (INITIAL_MEMBERS_MAX as u32 - 1),
                http: descriptors::http_connections(files),
                resp: 0,
            };
            let limits = descriptors::connection_limits(files, needs).unwrap();
            assert!(limits.clients >= 240, "{files} files: {limits:?}");
            let limits =
                descriptors::connection_limits(files, Needs { has_principals: true, ..needs })
                    .unwrap();
            assert!(limits.clients >= 150, "{files} files, with security: {limits:?}");
        }
    }

    #[test]
    fn explicit_settings_override_the_default_limit() {
        for flags in ["--cores 96", "--engines 96"] {
            let config = config(&host(384), flags);
            assert_eq!((config.cores, config.engines), (96, 96), "{flags}");
        }
    }

    #[test]
    fn an_existing_data_directory_keeps_a_thread_per_engine() {
        assert_eq!(config(&host(384), "").threads(96), 96);
        assert_eq!(config(&host(16), "").threads(96), 16);
        assert_eq!(config(&host(384), "--cores 4").threads(96), 4);
        assert_eq!(config(&host(384), "").threads(2), 2);
    }

    #[test]
    fn there_are_never_more_threads_than_listed_cpus() {
        let config = Config { pin: Pin::Cpus((0..40).collect()), ..config(&host(384), "") };
        assert_eq!(config.threads(96), 40);
    }

    #[test]
    fn containers_under_a_quota_are_not_pinned() {
        let host = Host { parallelism: 2, ..host(384) };
        for threads in [1, 2, 384] {
            assert_eq!(host.pinned(threads), Err("a CPU quota applies"));
        }
    }

    #[test]
    fn threads_are_pinned_only_if_they_use_the_whole_cpu_set() {
        let host = Host { cpus: vec![6, 7], ..host(2) };
        assert_eq!(host.pinned(2), Ok(&[6, 7][..]));
        assert!(host.pinned(1).is_err());
        assert!(host.pinned(3).is_err());
    }
}
