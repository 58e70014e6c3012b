//! Finds, signals and reaps this process's descendants, in any process group or session.
//!
//! [`adopt`] makes this process a subreaper, so an orphaned descendant becomes its child and cannot escape.

use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, WaitStatus, getpid, pidfd_open, pidfd_send_signal,
    set_child_subreaper, wait, waitpid,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// Makes this process a subreaper, so that orphaned descendants become its children.
pub fn adopt() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// Sends a signal to every descendant of this process.
pub fn signal_all(signal: Signal) -> io::Result<()> {
    let parents = parents()?;
    let mut above = BTreeSet::from([getpid().as_raw_pid()]);
    // A child may have a lower process ID than its parent, so repeat until no new descendant is found.
    loop {
        let is_new = |(pid, up): &(&i32, &i32)| above.contains(*up) && !above.contains(*pid);
        let new: Vec<(i32, i32)> = parents.iter().filter(is_new).map(|(p, up)| (*p, *up)).collect();
        if new.is_empty() {
            return Ok(());
        }
        for (pid, parent) in new {
            above.insert(pid);
            signal_one(pid, parent, signal);
        }
    }
}

/// Sends a signal to a process. It first rechecks the process's parent, in case the process ID was reused.
fn signal_one(pid: i32, parent: i32, signal: Signal) {
    let Some(named) = Pid::from_raw(pid) else { return };
    // Skip a process that has exited since `/proc` was listed.
    let Ok(it) = pidfd_open(named, PidfdFlags::empty()) else { return };
    let here = getpid().as_raw_pid();
    if parent_of(pid).is_some_and(|now| now == parent || now == here) {
        let _ended = pidfd_send_signal(it, signal);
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
        Err(rustix::io::Errno::CHILD) => Ok(Reaped::Empty),
        Err(rustix::io::Errno::INTR) => Ok(Reaped::None),
        Err(error) => Err(error.into()),
    }
}

/// Reaps this process's children other than `spared` that have exited. With `kills`, it first kills them. Returns whether there
/// was such a child.
pub fn reap_others(spared: &[u32], kills: bool) -> io::Result<bool> {
    let here = getpid().as_raw_pid();
    let mut others = parents()?;
    others.retain(|pid, parent| *parent == here && !spared.contains(&pid.cast_unsigned()));
    for &pid in others.keys() {
        if kills {
            signal_one(pid, here, Signal::KILL);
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
    // Parse from the last `)`, because the parenthesized command name may itself contain parentheses.
    stat[stat.rfind(')')? + 1..].split_whitespace().nth(1)?.parse().ok()
}
