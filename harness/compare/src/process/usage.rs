//! Reads the CPU time and memory of processes from `/proc`.

use std::fs;
use std::time::Duration;

/// The fields of `/proc/PID/stat` that are used here.
#[derive(PartialEq, Debug)]
struct Stat {
    parent: u32,
    /// The user and system time of all threads.
    cpu_ticks: u64,
    resident_pages: u64,
}

/// Returns the CPU time that the processes have used so far.
pub fn cpu_time(pids: &[u32]) -> Duration {
    let ticks: u64 = pids.iter().filter_map(|pid| stat(*pid)).map(|stat| stat.cpu_ticks).sum();
    Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// Returns the sum of the processes' resident set sizes.
pub fn resident_bytes(pids: &[u32]) -> u64 {
    let pages: u64 = pids.iter().filter_map(|pid| stat(*pid)).map(|stat| stat.resident_pages).sum();
    pages * rustix::param::page_size() as u64
}

/// Adds all descendants to a list of processes.
pub fn with_descendants(mut pids: Vec<u32>) -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let parents: Vec<(u32, u32)> = all.filter_map(|pid| Some((pid, stat(pid)?.parent))).collect();
    let mut next = 0;
    while let Some(&current) = pids.get(next) {
        pids.extend(parents.iter().filter(|(_, parent)| *parent == current).map(|(pid, _)| pid));
        next += 1;
    }
    pids
}

fn stat(pid: u32) -> Option<Stat> {
    parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

fn parse(line: &str) -> Option<Stat> {
    // Skip past field 2, the program's name, because it can contain spaces and parentheses. Fields
    // are numbered as in proc(5).
    let fields: Vec<_> = line.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    Some(Stat {
        parent: field(4)?.try_into().ok()?,
        cpu_ticks: field(14)? + field(15)?,
        resident_pages: field(24)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_spaces_and_parentheses_does_not_shift_the_fields() {
        let line = "9 (a) b) S 7 9 9 0 -1 4194304 100 0 0 0 30 12 1 1 20 0 4 0 555 8192000 250 0";
        assert_eq!(parse(line), Some(Stat { parent: 7, cpu_ticks: 42, resident_pages: 250 }));
    }
}
