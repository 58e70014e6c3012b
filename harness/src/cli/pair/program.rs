//! Finding and running Valkey's programs.

use crate::cli::Failure;
use crate::cluster::launch::{Launch, sibling_program};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};

/// A child process. Dropping it kills the process and removes its log.
pub(super) struct Program {
    launch: Launch,
    child: Child,
}

/// Searches `PATH` for the program `valkey-ROLE`, and falls back to `redis-ROLE`.
pub(super) fn find(role: &str) -> Result<PathBuf, Failure> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let names = [format!("valkey-{role}"), format!("redis-{role}")];
    let in_path =
        |name| std::env::split_paths(&path).map(|dir| dir.join(name)).find(|it| it.is_file());
    names.iter().find_map(in_path).ok_or_else(|| {
        let remedy = "Install Valkey or Redis from Debian or conda-forge";
        Failure::Compared(format!("{} is not in PATH. {remedy}", names.join(" or ")))
    })
}

/// Returns a program's file name and version number.
pub(super) fn version(program: &Path) -> String {
    let printed =
        Command::new(program).arg("--version").output().map(|it| it.stdout).unwrap_or_default();
    let printed = String::from_utf8_lossy(&printed);
    let number = printed.split([' ', '=', '\n']).find(|word| word.contains('.'));
    let name = program.file_name().unwrap_or_default().display();
    format!("{name} {}", number.unwrap_or("of an unknown version"))
}

impl Program {
    pub fn start(program: &Path, arguments: &[&str], log: PathBuf) -> Result<Program, Failure> {
        let arguments = arguments.iter().map(ToString::to_string).collect();
        let launch = Launch { program: program.into(), arguments, log, cpus: Vec::new() };
        let child = launch.start(sibling_program("tercet-bench").as_deref());
        Ok(Program {
            child: child.map_err(|why| Failure::File { path: program.into(), why })?,
            launch,
        })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the process's exit status, or `None` while it is still running.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("it is a child of this process")
    }

    pub fn output(&self) -> String {
        std::fs::read_to_string(&self.launch.log).unwrap_or_default()
    }

    /// Returns an error that includes the program's output.
    pub fn failure(&self, what: &str) -> Failure {
        Failure::Compared(format!("{} {what}:\n{}", self.launch.program.display(), self.output()))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // Nothing can be done about a failure here.
        let _ = self.child.kill().and_then(|()| self.child.wait());
        let _ = std::fs::remove_file(&self.launch.log);
    }
}
