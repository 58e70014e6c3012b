//! The resource usage of a process, read from `/proc`.

use std::fs;
use std::path::Path;

/// Clock ticks a second in `/proc/PID/stat`: 100 on every Linux that Tercet runs on.
const TICKS_PER_S: f64 = 100.0;

/// The resources that one process has used so far.
#[derive(Clone, Copy, Default, PartialEq, Debug)]
pub struct Usage {
    /// Anonymous resident memory, in bytes.
    pub rss_anon_bytes: u64,
    /// CPU time of all threads, user and system, in seconds.
    pub cpu_seconds: f64,
    /// The CPU time of the process's reaped children, in seconds.
    pub children_cpu_seconds: f64,
    /// Voluntary context switches of all threads.
    pub switches_voluntary: u64,
    /// Involuntary context switches (preemptions) of all threads.
    pub switches_involuntary: u64,
    /// Bytes that went to the disk.
    pub write_bytes: u64,
}

impl Usage {
    /// Reads the usage of a process. It is zero if the process has exited.
    pub fn of(pid: u32) -> Usage {
        let mut usage = Usage::default();
        let proc = Path::new("/proc").join(pid.to_string());
        let status = fs::read_to_string(proc.join("status")).unwrap_or_default();
        usage.rss_anon_bytes = number_after(&status, "RssAnon:") * 1024;
        let io = fs::read_to_string(proc.join("io")).unwrap_or_default();
        usage.write_bytes = number_after(&io, "write_bytes:");
        let stat = fs::read_to_string(proc.join("stat")).unwrap_or_default();
        // Skip past the program's name, which ends at the last ')' and can contain spaces. The 12th
        // to 15th fields after it are utime, stime, cutime and cstime.
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        let mut ticks = fields.skip(11).filter_map(|field| field.parse::<u64>().ok());
        let mut seconds = || ticks.by_ref().take(2).sum::<u64>() as f64 / TICKS_PER_S;
        (usage.cpu_seconds, usage.children_cpu_seconds) = (seconds(), seconds());
        for task in fs::read_dir(proc.join("task")).into_iter().flatten().flatten() {
            let status = fs::read_to_string(task.path().join("status")).unwrap_or_default();
            usage.switches_voluntary += number_after(&status, "\nvoluntary_ctxt_switches:");
            usage.switches_involuntary += number_after(&status, "nonvoluntary_ctxt_switches:");
        }
        usage
    }

    /// Returns the number of context switches of both kinds.
    pub fn switches(&self) -> u64 {
        self.switches_voluntary + self.switches_involuntary
    }

    /// Returns the usage since `before`. Memory is the current value, not a difference.
    pub fn since(&self, before: &Usage) -> Usage {
        Usage {
            rss_anon_bytes: self.rss_anon_bytes,
            cpu_seconds: (self.cpu_seconds - before.cpu_seconds).max(0.0),
            children_cpu_seconds: (self.children_cpu_seconds - before.children_cpu_seconds)
                .max(0.0),
            switches_voluntary: self.switches_voluntary.saturating_sub(before.switches_voluntary),
            switches_involuntary: self
                .switches_involuntary
                .saturating_sub(before.switches_involuntary),
            write_bytes: self.write_bytes.saturating_sub(before.write_bytes),
        }
    }
}

fn number_after(text: &str, key: &str) -> u64 {
    let rest = text.split(key).nth(1).unwrap_or_default();
    rest.split_whitespace().next().and_then(|n| n.parse().ok()).unwrap_or(0)
}

/// Returns the disk space of the files under `dir` whose path contains `part`, in bytes.
pub fn disk_bytes(dir: &Path, part: &str) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let mut bytes = 0;
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(meta) = entry.metadata() else { continue };
        if meta.is_dir() {
            bytes += disk_bytes(&path, part);
        } else if path.to_string_lossy().contains(part) {
            bytes += meta.blocks() * 512;
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_process_has_usage() {
        let me = Usage::of(std::process::id());
        assert!(me.rss_anon_bytes > 0);
        assert!(me.switches_voluntary + me.switches_involuntary > 0);
        assert_eq!(Usage::of(0), Usage::default());
    }

    #[test]
    fn numbers_are_found_by_their_whole_key() {
        let text = "\nvoluntary_ctxt_switches:\t7\nnonvoluntary_ctxt_switches:\t9\n";
        assert_eq!(number_after(text, "\nvoluntary_ctxt_switches:"), 7);
        assert_eq!(number_after(text, "nonvoluntary_ctxt_switches:"), 9);
    }
}
