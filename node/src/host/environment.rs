//! The host's resources: limits, CPUs, memory, disk space and randomness.

use engine::secret::Secret;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

/// Listens with the longest backlog that the kernel allows, `net.core.somaxconn`. The standard
/// library asks for a backlog of only 128. In a larger burst of connections, the kernel would drop
/// the excess SYNs, and those clients would wait a second to retry.
///
/// # Errors
/// Any error from the operating system.
pub fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    rustix::net::listen(&listener, i32::MAX)?;
    Ok(listener)
}

/// Raises this process's soft limits on locked memory and open files to their hard limits.
pub fn raise_limits() {
    raise(Resource::Memlock);
    raise(Resource::Nofile);
}

/// The CPUs that this process may use.
pub fn usable_cpus() -> Vec<usize> {
    let Ok(set) = rustix::thread::sched_getaffinity(None) else { return vec![] };
    (0..rustix::thread::CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect()
}

/// A random seed for an RNG.
pub fn random_seed() -> u64 {
    getrandom::u64().expect("Linux gives random bytes once it has booted")
}

/// A random secret key for an engine's hash tables.
pub fn random_secret() -> Secret {
    let mut bits = [0; 16];
    getrandom::fill(&mut bits).expect("Linux gives random bytes once it has booted");
    Secret::new(bits)
}

/// Raises the soft limit to the hard one.
fn raise(resource: Resource) {
    let Rlimit { maximum, .. } = getrlimit(resource);
    // Ignore a failure. If the limit stays too low, the code that needs the resource reports that.
    let _ = setrlimit(resource, Rlimit { current: maximum, maximum });
}

/// The memory that this process may use, in bytes: the lowest of the host's RAM and the limits of
/// its cgroups.
pub fn memory_max() -> u64 {
    let machine = rustix::system::sysinfo();
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    memory_limit(Path::new("/sys/fs/cgroup"), &groups)
        .min(machine.totalram * u64::from(machine.mem_unit))
}

/// The memory that this process could still allocate, in bytes: the lower of the host's available
/// memory and the unused part of `memory_max`.
pub fn memory_free_bytes(memory_max: u64) -> u64 {
    let host = std::fs::read_to_string("/proc/meminfo")
        .ok()
        .and_then(|it| kib_field(&it, "MemAvailable:"));
    host.unwrap_or(u64::MAX).min(memory_max.saturating_sub(resident_bytes()))
}

/// The resident memory of this process without mapped files, in bytes, or 0 if it is unknown.
pub fn resident_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages =
        |field| text.split(' ').nth(field).and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
    pages(1).saturating_sub(pages(2)) * rustix::param::page_size() as u64
}

/// Finds the line that starts with `key`, such as "MemAvailable: 1024 kB", and returns its value in
/// bytes.
fn kib_field(text: &str, key: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(key))?;
    value.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// The size of a directory's file system in bytes, or `u64::MAX` if it reports none.
pub fn disk_bytes(dir: &Path) -> u64 {
    let size = rustix::fs::statvfs(dir).map(|it| it.f_blocks.saturating_mul(it.f_frsize));
    size.ok().filter(|size| *size > 0).unwrap_or(u64::MAX)
}

/// The free bytes of a directory's file system, if it reports them.
pub fn disk_free_bytes(dir: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(dir).ok().filter(|it| it.f_blocks > 0)?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// The lowest memory limit of the given cgroups (v1 or v2) and their ancestors.
fn memory_limit(root: &Path, groups: &str) -> u64 {
    let groups = groups
        .lines()
        .filter_map(|line| line.split_once(":/"))
        .flat_map(|(_, path)| Path::new(path).ancestors());
    let files = groups.flat_map(|group| {
        [
            root.join(group).join("memory.max"),
            root.join(group).join("memory.high"),
            root.join("memory").join(group).join("memory.limit_in_bytes"),
        ]
    });

    files
        .filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok())
        .min()
        .unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_memory_is_what_the_process_leaves_of_its_limit() {
        assert_eq!(kib_field("MemFree: 1 kB\nMemAvailable:   2 kB\n", "MemAvailable:"), Some(2048));
        assert_eq!(memory_free_bytes(4096), 0);
        assert!((1..memory_max()).contains(&memory_free_bytes(memory_max())));
    }

    #[test]
    fn the_lowest_limit_of_a_control_group_and_of_those_above_it_counts() {
        let root = crate::testing::TempDir::new();
        for (file, limit) in [
            ("pod/memory.max", "512\n"),
            ("pod/unit/memory.high", "128\n"),
            ("pod/box/memory.max", "max\n"),
            ("memory/old/memory.limit_in_bytes", "256\n"),
        ] {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, limit).unwrap();
        }
        let limits = ["0::/pod/box", "0::/pod/unit", "4:memory:/old", "0::/"]
            .map(|groups| memory_limit(root.path(), groups));
        assert_eq!(limits, [512, 128, 256, u64::MAX]);
    }
}
