//! The servers of one system, in a process group and a directory of their own.
//!
//! Dropping a [`Group`] kills the process group and removes the directory. If this program is
//! killed or aborts, `Drop` does not run. The process group's leader is therefore a watchdog
//! process, which reads a pipe from this program and kills the group when the pipe closes.

use super::{listeners, usage};
use crate::limits::{ATTEMPT_MAX, RETRY_PAUSE, WAIT_MAX};
use anyhow::{Context, Result, anyhow, bail, ensure};
use rustix::process::{Pid, Signal, getpgrp, getpid, kill_process_group};
use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Instant;
use tokio::time::{sleep, timeout};
use volumes::{Confinement, Limits};

/// The hidden argument that makes this program a watchdog.
pub const WATCHDOG: &str = "__watchdog";

/// The number of lines from the end of a server's log to include in an error message.
const LOG_TAIL_LINES: usize = 15;

/// Waits until standard input closes, then kills the process group that this process leads.
pub fn watchdog() -> ExitCode {
    let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    if getpgrp() == getpid() {
        let _ = kill_process_group(getpid(), Signal::KILL);
    }
    ExitCode::FAILURE
}

/// The running server processes of one system, with their directory and watchdog.
pub struct Group {
    dir: PathBuf,
    watchdog: Child,
    servers: Vec<(String, Child)>,
    /// The limits of each node.
    limits: Limits,
    confinements: Vec<Confinement>,
}

impl Group {
    /// Creates a process group with no servers yet, and the directory `dir`, which must not exist.
    pub fn new(dir: &Path, limits: Limits) -> Result<Group> {
        let dir = std::path::absolute(dir)?;
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        // Use `/proc/self/exe`, because it names the running program even after a rebuild has
        // replaced its file.
        let mut watchdog = Command::new("/proc/self/exe");
        watchdog.arg(WATCHDOG).process_group(0).stdin(Stdio::piped());
        let watchdog = watchdog.spawn().context("cannot start the watchdog process")?;
        Ok(Group { dir, watchdog, servers: Vec::new(), limits, confinements: Vec::new() })
    }

    /// Returns the absolute path of the group's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns a command that runs in the group's directory. It inherits only `PATH`. Most servers
    /// also take settings from the environment, so the user's variables could otherwise change what
    /// is measured.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.dir).env_clear().env("HOME", &self.dir).env("LANG", "C.UTF-8");
        command.env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
    }

    /// Creates the data directory `name` for a node, on a volume of its own if the limits ask for
    /// one. Returns a command like [`Group::command`], which runs under the limits.
    pub fn node_command(&mut self, name: &str, program: &Path) -> Result<Command> {
        let dir = self.dir.join(name);
        fs::create_dir(&dir).with_context(|| format!("cannot create {}", dir.display()))?;

        let confinement = Confinement::new(&self.limits, &[dir])?;
        let prefix = confinement.prefix();
        self.confinements.push(confinement);

        let Some((first, rest)) = prefix.split_first() else { return Ok(self.command(program)) };
        let mut command = self.command(Path::new(first));
        command.args(rest).arg(program);
        Ok(command)
    }

    /// Writes a file in the group's directory, and returns its path.
    pub fn write(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.dir.join(name);
        fs::create_dir_all(path.parent().expect("the path is inside the directory"))?;
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }

    /// Starts a server, whose output goes to the log `name`.
    pub fn spawn(&mut self, name: &str, command: &mut Command) -> Result<()> {
        let log = File::create(self.dir.join(format!("{name}.log")))?;
        command.process_group(Pid::from_child(&self.watchdog).as_raw_nonzero().get());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn();
        let child = child.with_context(|| format!("cannot start {:?}", command.get_program()))?;
        self.servers.push((name.to_string(), child));
        Ok(())
    }

    /// Returns the output of a server so far.
    pub fn log(&self, name: &str) -> String {
        let bytes = fs::read(self.dir.join(format!("{name}.log"))).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Repeats `attempt` until it succeeds. Fails if a server exits, or after [`WAIT_MAX`].
    pub async fn retry<T>(&mut self, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let result = timeout(ATTEMPT_MAX, attempt()).await;
            self.check_running()?;
            match result.unwrap_or_else(|_| Err(anyhow!("no answer in {ATTEMPT_MAX:?}"))) {
                Ok(value) => return Ok(value),
                Err(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
                Err(error) => {
                    let tail = self.servers.last().map(|(name, _)| self.log_tail(name));
                    bail!("not ready after {WAIT_MAX:?}: {error:#}. {}", tail.unwrap_or_default())
                }
            }
        }
    }

    /// Fails if a server has exited.
    pub fn check_running(&mut self) -> Result<()> {
        for index in 0..self.servers.len() {
            if let Some(status) = self.servers[index].1.try_wait()? {
                let name = &self.servers[index].0;
                bail!("{name} ended with {status}. {}", self.log_tail(name));
            }
        }
        Ok(())
    }

    /// Fails if a server accepts connections from other machines.
    pub fn check_loopback(&self) -> Result<()> {
        let exposed = listeners::exposed(&self.pids());
        ensure!(exposed.is_empty(), "a server listens on {exposed:?} instead of loopback");
        Ok(())
    }

    /// Returns the process ids of the servers and their descendants.
    pub fn pids(&self) -> Vec<u32> {
        usage::with_descendants(self.servers.iter().map(|(_, child)| child.id()).collect())
    }

    fn log_tail(&self, name: &str) -> String {
        let log = self.log(name);
        let lines: Vec<_> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        format!("The log of {name} ends with:\n{tail}")
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let (pids, deadline) = (self.pids(), Instant::now() + ATTEMPT_MAX);
        // Kill the process group, whose id is the watchdog's pid. The watchdog has not been reaped
        // yet, so the kernel cannot have given this id to another group.
        let _ = kill_process_group(Pid::from_child(&self.watchdog), Signal::KILL);
        for child in self.servers.iter_mut().map(|(_, child)| child).chain([&mut self.watchdog]) {
            // Kill each child directly too, in case it has left the process group.
            let _ = child.kill();
            let _ = child.wait();
        }
        // The processes that a start script spawns are not our children, so `wait` cannot be used.
        // Poll their resident memory instead, which is zero once they have exited.
        while usage::resident_bytes(&pids) > 0 && Instant::now() < deadline {
            std::thread::sleep(RETRY_PAUSE);
        }
        self.confinements.clear();
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            eprintln!("cannot remove {}: {error}", self.dir.display());
        }
    }
}
