//! The host's resources: limits, CPUs, memory, disk space and randomness.

use super::cgroup::Limit;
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
    container_memory_max().unwrap_or_else(ram_bytes)
}

/// The lowest limit of this process's cgroups, in bytes. It is `None` if there is no limit below
/// the host's RAM, or if it cannot be read now.
pub fn container_memory_max() -> Option<u64> {
    container_limit().map(|limit| limit.bytes)
}

/// The part of [`memory_max`] that is set aside for the files in `dir`, in bytes. It is 0 unless
/// they count against a container's limit. The directory need not exist yet.
pub fn memory_for_files(dir: &Path) -> u64 {
    let dir = Path::new(".").join(dir);
    let existing = dir.ancestors().find(|it| it.exists());
    existing.and_then(Space::of).filter(|space| space.is_charged).map_or(0, |space| space.bytes)
}

/// The part of [`memory_max`] that the kernel's socket buffers take now, in bytes. It is 0 unless
/// they count against a container's limit.
pub fn memory_for_sockets() -> u64 {
    container_limit().map_or(0, |limit| limit.socket_bytes())
}

fn ram_bytes() -> u64 {
    let machine = rustix::system::sysinfo();
    machine.totalram * u64::from(machine.mem_unit)
}

/// The limit of this process's cgroups, if it is below the host's RAM.
fn container_limit() -> Option<Limit> {
    Limit::of_process().filter(|limit| limit.bytes < ram_bytes())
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

/// The space that a directory's file system offers this process, in bytes, or `u64::MAX` if it
/// reports none.
pub fn disk_bytes(dir: &Path) -> u64 {
    Space::of(dir).map_or(u64::MAX, |space| space.bytes)
}

/// The free part of [`disk_bytes`], if the file system reports it.
pub fn disk_free_bytes(dir: &Path) -> Option<u64> {
    Space::of(dir).map(|space| space.free_bytes)
}

/// The space that a file system offers this process.
struct Space {
    bytes: u64,
    free_bytes: u64,
    /// True if the files count against the memory limit of a container.
    is_charged: bool,
}

impl Space {
    /// Measures a directory's file system. A tmpfs offers at most half of a container's memory,
    /// whatever its size, because the kernel kills a container whose files take too much.
    fn of(dir: &Path) -> Option<Space> {
        let disk = rustix::fs::statfs(dir).ok().filter(|it| it.f_blocks > 0)?;
        let block_bytes = disk.f_frsize.unsigned_abs();
        let bytes = disk.f_blocks.saturating_mul(block_bytes);
        let free_bytes = disk.f_bavail.saturating_mul(block_bytes);

        let is_tmpfs = disk.f_type == libc::TMPFS_MAGIC;
        let Some(limit) = is_tmpfs.then(container_limit).flatten() else {
            return Some(Space { bytes, free_bytes, is_charged: false });
        };

        let share = limit.bytes / 2;
        let free_bytes = free_bytes.min(share.saturating_sub(limit.file_bytes()));
        Some(Space { bytes: bytes.min(share), free_bytes, is_charged: true })
    }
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
}
