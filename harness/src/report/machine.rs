//! The environment of a measurement: host, disk, date and commit.

use crate::cluster::file_system;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

/// The header of every report.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Origin {
    /// The program and its version.
    pub tool: String,
    /// The time of the report, in RFC 3339 format.
    pub date: String,
    /// The commit of the working directory, which need not be that of the servers.
    pub commit: String,
    /// The command line.
    pub flags: Vec<String>,
    /// The host.
    pub machine: Machine,
}

/// The hardware and kernel of a host.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Machine {
    /// The CPU's model.
    pub cpu: String,
    /// The number of CPUs that this process may use.
    pub cpus: usize,
    /// The kernel version.
    pub kernel: String,
    /// The host's total memory, in bytes.
    pub memory_bytes: u64,
    /// The name of the TCP congestion control algorithm.
    pub tcp: String,
}

/// A description of the disk that stores the nodes' data.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Disk {
    /// The file system's type, such as ext4.
    pub file_system: String,
    /// The device, as the mount table names it.
    pub device: String,
    /// Free space, in bytes.
    pub free_bytes: u64,
}

impl Origin {
    /// Describes this host, the current time, and the commit of the working directory.
    pub fn here(flags: Vec<String>) -> Origin {
        Origin {
            tool: concat!("tercet-bench ", env!("CARGO_PKG_VERSION")).into(),
            date: date(),
            commit: commit(),
            flags,
            machine: Machine::here(),
        }
    }
}

impl Machine {
    /// Describes this host.
    pub fn here() -> Machine {
        let field = |path: &str, key: &str| {
            let text = fs::read_to_string(path).unwrap_or_default();
            let line = text.lines().find(|line| line.starts_with(key));
            line.and_then(|line| line.split_once(':')).map(|(_, value)| value.trim().to_string())
        };
        let memory = field("/proc/meminfo", "MemTotal").unwrap_or_default();
        let memory_kib: u64 =
            memory.split_whitespace().next().and_then(|kib| kib.parse().ok()).unwrap_or(0);
        Machine {
            cpu: field("/proc/cpuinfo", "model name").unwrap_or_else(|| "unknown".into()),
            cpus: crate::cluster::launch::usable_cpus().len(),
            kernel: line("/proc/sys/kernel/osrelease"),
            memory_bytes: memory_kib * 1024,
            tcp: line("/proc/sys/net/ipv4/tcp_congestion_control"),
        }
    }
}

impl Disk {
    /// Describes the disk that holds `dir`.
    pub fn under(dir: &Path) -> Disk {
        let free = rustix::fs::statvfs(dir).map(|stat| stat.f_bavail * stat.f_frsize);
        let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
        let real = fs::canonicalize(dir).unwrap_or_else(|_| dir.to_path_buf());
        let mount = mounts
            .lines()
            .filter_map(|line| {
                let mut words = line.split_whitespace();
                Some((words.next()?, words.next()?))
            })
            .filter(|(_, at)| real.starts_with(at))
            .max_by_key(|(_, at)| at.len());
        Disk {
            file_system: file_system(dir),
            device: mount.map_or("unknown", |(device, _)| device).into(),
            free_bytes: free.unwrap_or(0),
        }
    }
}

fn line(path: &str) -> String {
    fs::read_to_string(path).map_or("unknown".into(), |text| text.trim().to_string())
}

/// Returns the commit of the working directory, with a `+` if there are uncommitted changes.
fn commit() -> String {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").args(arguments).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| text.trim().to_string())
    };
    let Some(commit) = git(&["rev-parse", "--short=12", "HEAD"]) else { return "unknown".into() };
    let changed = git(&["status", "--porcelain", "--untracked-files=no"]);
    format!("{commit}{}", if changed.is_none_or(|text| text.is_empty()) { "" } else { "+" })
}

/// Returns the current UTC time in RFC 3339 format.
fn date() -> String {
    let seconds = since_epoch().as_secs().cast_signed();
    Timestamp::from_second(seconds).unwrap_or_default().to_string()
}

/// Returns the time since the Unix epoch.
pub fn since_epoch() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_a_cpu_and_a_kernel() {
        let machine = Machine::here();
        assert!(machine.cpus >= 1);
        assert!(machine.kernel.contains('.'), "{}", machine.kernel);
        assert!(machine.memory_bytes > 0);
    }
}
