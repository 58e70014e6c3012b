//! A process that cleans up after this one.
//!
//! `Drop` does not run if this process is killed or aborts, but the kernel still closes its pipes.
//! So a shell waits for the end of its standard input, and then runs a script.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// The start of each script. `retry` repeats a command for up to 15 s, because a server may still
/// be stopping when this process was killed.
const PRELUDE: &str = r#"
trap '' HUP INT TERM
retry() { for _ in $(seq 150); do "$@" && return; sleep 0.1; done; false; }
told=$(cat)
"#;

/// A shell that runs its script when this value is dropped, or when this process ends.
#[derive(Debug)]
pub(crate) struct Janitor(Child);

impl Janitor {
    /// Starts the shell. The script finds `paths` in `$1`, `$2` and so on.
    pub fn start(script: &str, paths: &[&Path]) -> io::Result<Janitor> {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("{PRELUDE}{script}"), "tercet-janitor"]).args(paths);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());

        // In a process group of its own, the shell also survives a SIGKILL to this one's group.
        command.process_group(0).spawn().map(Janitor)
    }

    /// Makes `$told` non-empty in the script.
    pub fn tell(&mut self) {
        let pipe = self.0.stdin.as_mut().expect("the pipe is open until the drop");
        // This fails only if the shell was killed, and then no script runs.
        let _ = pipe.write_all(b"yes");
    }
}

impl Drop for Janitor {
    fn drop(&mut self) {
        // `wait` first closes the pipe.
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_script_runs_at_the_drop_and_gets_its_path_as_one_word() {
        let name = format!("janitor's $file {}", std::process::id());
        let file = std::env::temp_dir().join(name);
        let mut janitor = Janitor::start(r#"printf %s "$told" >"$1""#, &[&file]).unwrap();
        janitor.tell();
        assert!(!file.exists());

        drop(janitor);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "yes");
        std::fs::remove_file(file).unwrap();
    }
}
