//! The memory and CPU time of this process, as the kernel reports them.

/// Resident anonymous memory, and user plus system CPU time.
#[derive(Default, Debug)]
pub struct Process {
    /// Resident anonymous memory, in bytes.
    pub anon_bytes: u64,
    /// User plus system CPU time, in seconds.
    pub cpu_seconds: f64,
}

impl Process {
    /// Reads the process's current memory use and CPU time from `/proc`. A value that cannot be
    /// read is zero.
    pub fn now() -> Process {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let anon = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let anon_kib = anon.and_then(|a| a.split_whitespace().next()?.parse::<u64>().ok());

        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        // Skip to the last `)`, because the command name in parentheses may contain any character.
        // Counting from 0 after it, fields 11 and 12 are the user and system time
        // (proc_pid_stat(5)).
        let fields: Vec<_> =
            stat.rsplit_once(") ").map_or(vec![], |(_, rest)| rest.split(' ').collect());
        let ticks = |at: usize| fields.get(at).and_then(|f| f.parse::<u64>().ok()).unwrap_or(0);
        let per_second = rustix::param::clock_ticks_per_second();

        Process {
            anon_bytes: anon_kib.unwrap_or(0) << 10,
            cpu_seconds: (ticks(11) + ticks(12)) as f64 / per_second as f64,
        }
    }
}
