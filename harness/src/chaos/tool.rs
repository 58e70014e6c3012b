//! Runs system programs such as `ip`, `nft` and `mount`.

use super::ChaosError;
use std::io::{self, Write};
use std::process::{Command, Stdio};

/// Runs a program and waits for it to exit.
pub(super) fn tool(words: &[&str]) -> Result<(), ChaosError> {
    tool_with_input(words, "")
}

/// Runs a program to completion, with `input` on its standard input.
pub(super) fn tool_with_input(words: &[&str], input: &str) -> Result<(), ChaosError> {
    let failed = |why| ChaosError::Tool { what: words.join(" "), why };
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let mut stdin = child.stdin.take().expect("it was piped");
    // Ignore a write error: if the program has failed without reading its input, its exit status
    // and stderr say why.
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
