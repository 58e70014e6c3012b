//! Finds, signals and reaps this process's descendants, in any process group or session.
//!
//! After [`become_subreaper`], an orphaned descendant becomes a child of this process, and cannot
//! escape.

use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, WaitStatus, getpid, pidfd_open, pidfd_send_signal,
    set_child_subreaper, test_kill_process, wait, waitpid,
};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

/// Makes this process a subreaper, so that orphaned descendants become its children.
pub fn become_subreaper() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// A descendant of this process.
#[derive(Clone, Copy)]
pub struct Process {
    pub pid: i32,
    parent: i32,
}

/// Returns the descendants of this process, parents first. A process for which `is_skipped` holds
/// is left out with its own descendants.
pub fn descendants_except(is_skipped: impl Fn(Process) -> bool) -> io::Result<Vec<Process>> {
    let mut children = BTreeMap::<i32, Vec<Process>>::new();
    for (pid, parent) in parents()? {
        children.entry(parent).or_default().push(Process { pid, parent });
    }

    let mut found = Vec::new();
    let mut unvisited = vec![getpid().as_raw_pid()];
    while let Some(parent) = unvisited.pop() {
        let below = children.remove(&parent).unwrap_or_default();
        for process in below.into_iter().filter(|it| !is_skipped(*it)) {
            unvisited.push(process.pid);
            found.push(process);
        }
    }
    Ok(found)
}

/// Like [`descendants_except`], but does not read all of `/proc` if the kernel lists children. That
/// list can miss a child while another one exits.
pub fn descendants_best_effort() -> io::Result<Vec<Process>> {
    if !Path::new("/proc/thread-self/children").exists() {
        return descendants_except(|_| false);
    }

    let mut found = Vec::new();
    let mut unvisited = vec![getpid().as_raw_pid()];
    while let Some(parent) = unvisited.pop() {
        let threads = std::fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten();
        for thread in threads.flatten() {
            let listed =
                std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
            for pid in listed.split_whitespace().flat_map(str::parse) {
                unvisited.push(pid);
                found.push(Process { pid, parent });
            }
        }
    }
    Ok(found)
}

impl Process {
    /// Sends a signal, unless the process has exited. Returns false if this process may not signal
    /// it.
    pub fn signal(self, signal: Signal) -> bool {
        let Some(pid) = Pid::from_raw(self.pid) else { return true };
        let Ok(handle) = pidfd_open(pid, PidfdFlags::empty()) else { return true };

        // Another parent shows that the process ID was reused, unless this process has adopted an
        // orphan.
        let parents = [self.parent, getpid().as_raw_pid()];
        let is_same = parent_of(self.pid).is_some_and(|it| parents.contains(&it));
        if !is_same {
            return true;
        }

        let sent = pidfd_send_signal(handle, signal);
        sent != Err(Errno::PERM)
    }

    /// True if the process belongs to a user whom this process may not signal.
    pub fn is_unstoppable(self) -> bool {
        Pid::from_raw(self.pid).is_some_and(|pid| test_kill_process(pid) == Err(Errno::PERM))
    }

    /// True if this is the supervisor of a nested `lock run` or `queue work`.
    pub fn is_supervisor(self) -> bool {
        let arguments = std::fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        arguments.starts_with(b"tercet\0lock\0supervise\0")
    }
}

/// The result of [`reap`].
pub enum Reaped {
    /// This child has exited.
    One(Pid, WaitStatus),
    /// All children are still running.
    None,
    /// No child remains.
    Empty,
}

/// Reaps one exited child, without blocking.
pub fn reap() -> io::Result<Reaped> {
    match wait(WaitOptions::NOHANG) {
        Ok(Some((pid, status))) => Ok(Reaped::One(pid, status)),
        Ok(None) => Ok(Reaped::None),
        Err(Errno::CHILD) => Ok(Reaped::Empty),
        Err(Errno::INTR) => Ok(Reaped::None),
        Err(error) => Err(error.into()),
    }
}

/// Reaps this process's children other than `spared` that have exited. With `kills`, it first kills
/// them. Returns whether there was such a child.
pub fn reap_others(spared: &[u32], kills: bool) -> io::Result<bool> {
    let here = getpid().as_raw_pid();
    let mut others = parents()?;
    others.retain(|pid, parent| *parent == here && !spared.contains(&pid.cast_unsigned()));

    for &pid in others.keys() {
        if kills {
            Process { pid, parent: here }.signal(Signal::KILL);
        }
        let _not_ended = waitpid(Pid::from_raw(pid), WaitOptions::NOHANG);
    }
    Ok(!others.is_empty())
}

/// Maps the ID of every process in `/proc` to its parent's ID.
fn parents() -> io::Result<BTreeMap<i32, i32>> {
    let rows = std::fs::read_dir("/proc")?.flatten();
    let pids = rows.filter_map(|row| row.file_name().to_str()?.parse().ok());
    Ok(pids.filter_map(|pid| Some((pid, parent_of(pid)?))).collect())
}

fn parent_of(pid: i32) -> Option<i32> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // Parse from the last `)`, because the parenthesized command name may itself contain
    // parentheses.
    stat[stat.rfind(')')? + 1..].split_whitespace().nth(1)?.parse().ok()
}
