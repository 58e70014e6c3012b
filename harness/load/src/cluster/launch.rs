//! Starts a `tercetd` that exits when this process does.
//!
//! Linux can signal a child when its parent dies, but the child must request that itself. Doing so
//! between fork and exec would need `unsafe`. So the child starts as `tercet-bench`, with a hidden
//! command that requests the signal, sets the CPU affinity, and then execs `tercetd`.

use rustix::process::Signal;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The hidden command of `tercet-bench` that execs another program.
pub const LAUNCH: &str = "__launch";

/// A program to start.
#[derive(Clone, Debug)]
pub struct Launch {
    /// The path of the executable.
    pub program: PathBuf,
    /// The program's arguments.
    pub arguments: Vec<String>,
    /// The file to which the program's output is appended.
    pub log: PathBuf,
    /// The CPUs to which the program is pinned. If empty, it inherits this process's affinity.
    pub cpus: Vec<usize>,
}

impl Launch {
    /// Starts the program. `launcher` is the path of `tercet-bench`. If it is given, the program is
    /// started through the hidden `__launch` command, which pins the program to `self.cpus` and
    /// makes it exit with this process.
    ///
    /// # Errors
    /// When the program or the log can't be opened.
    pub fn start(&self, launcher: Option<&Path>) -> io::Result<Child> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        let mut command = match launcher {
            Some(launcher) => {
                let mut command = Command::new(launcher);
                let cpus: Vec<String> = self.cpus.iter().map(usize::to_string).collect();
                let parent = std::process::id().to_string();
                command.args([LAUNCH, &parent, &cpus.join(",")]).arg(&self.program);
                command
            }
            None => Command::new(&self.program),
        };
        // Put the child in its own process group, so that Ctrl-C does not reach it and this process
        // can stop it gracefully.
        command.args(&self.arguments).process_group(0);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()
    }
}

/// Execs another program for [`Launch::start`]. The arguments are
/// `PARENT CPUS PROGRAM ARGUMENTS...`. Returns only on failure.
pub fn exec_program(arguments: &[String]) -> io::Error {
    let [parent, cpus, program, rest @ ..] = arguments else {
        return io::Error::new(io::ErrorKind::InvalidInput, "too few arguments");
    };
    if let Err(error) = exit_with_parent(parent, Signal::TERM) {
        return error;
    }
    let cpus: Vec<usize> = cpus.split(',').filter_map(|cpu| cpu.parse().ok()).collect();
    if let Err(error) = pin_to_cpus(&cpus) {
        return error;
    }
    Command::new(program).args(rest).exec()
}

/// Asks the kernel to signal this process when its parent exits.
///
/// # Errors
/// If `parent` has already exited.
pub fn exit_with_parent(parent: &str, signal: Signal) -> io::Result<()> {
    rustix::process::set_parent_process_death_signal(Some(signal))?;
    let living = rustix::process::getppid().map(|pid| pid.as_raw_nonzero().get().to_string());
    match living.as_deref() == Some(parent) {
        true => Ok(()),
        false => Err(io::Error::other("the parent is gone already")),
    }
}

/// Pins the calling thread and its future children to `cpus`. An empty list changes nothing.
///
/// # Errors
/// When there are no such CPUs.
pub fn pin_to_cpus(cpus: &[usize]) -> io::Result<()> {
    if cpus.is_empty() {
        return Ok(());
    }
    let mut set = rustix::thread::CpuSet::new();
    for cpu in cpus {
        if *cpu >= rustix::thread::CpuSet::MAX_CPU {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "no such CPU"));
        }
        set.set(*cpu);
    }
    Ok(rustix::thread::sched_setaffinity(None, &set)?)
}

/// The CPUs that this thread may use.
pub fn usable_cpus() -> Vec<usize> {
    match rustix::thread::sched_getaffinity(None) {
        Ok(set) => (0..rustix::thread::CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect(),
        Err(_) => vec![0],
    }
}

/// Finds a program in this executable's directory. A test, which Cargo puts below
/// `target/PROFILE/build`, finds it in `target/PROFILE`.
pub fn sibling_program(name: &str) -> Option<PathBuf> {
    let me = std::env::current_exe().ok()?;
    let build = me.ancestors().find(|it| it.ends_with("build"));
    let places = [Some(me.as_path()), build].into_iter().flatten();
    places.map(|it| it.with_file_name(name)).find(|place| place.is_file())
}
