//! Programs of the system, called by name: `ip`, `nft`, `mount`.

use super::ChaosError;
use std::io::{self, Write};
use std::process::{Command, Stdio};

/// Runs a program to its end.
pub(super) fn tool(words: &[&str]) -> Result<(), ChaosError> {
    tool_with_input(words, "")
}

/// Runs a program to its end, with `input` to read.
pub(super) fn tool_with_input(words: &[&str], input: &str) -> Result<(), ChaosError> {
    let failed = |why| ChaosError::Tool { what: words.join(" "), why };
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let mut stdin = child.stdin.take().expect("it was piped");
    // A program that does not read its input reports the reason when it exits.
    let _ = stdin.write_all(input.as_bytes());
    drop(stdin);
    let out = child.wait_with_output().map_err(failed)?;
    if out.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&out.stderr).trim().replace('\n', "; ");
    Err(failed(io::Error::other(format!("{} ({stderr})", out.status))))
}

/// Returns true if the process exists. Resources named after a dead process can be removed.
pub(super) fn is_running(pid: &str) -> bool {
    std::path::Path::new("/proc").join(pid).exists()
}
