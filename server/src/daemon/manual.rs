//! `tercetd completions`, `man` and `--check-config`: output that is generated from the declaration
//! of the settings.

use crate::config::{Arguments, Config};
use clap::CommandFactory;
use clap_complete::Shell;
use std::io::{self, Write};
use std::path::Path;

/// A failure to write generated output.
#[derive(Debug, thiserror::Error)]
#[error("cannot write to {place}: {why}")]
pub struct Unwritten {
    place: String,
    why: io::Error,
}

/// Prints a shell's completions.
pub fn completions(shell: Shell) -> Result<(), Unwritten> {
    // Generate into a buffer, because the generator panics on a write error.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "tercetd", &mut script);
    print(&script)
}

/// Prints the effective settings as TOML. Warnings about the settings go to standard error.
pub fn settings(config: &Config) -> Result<(), Unwritten> {
    for warning in config.warnings.iter().chain(&config.exposure()) {
        crate::telemetry::logs::last_line(&format!("tercetd: warning: {warning}"));
    }
    print(toml::to_string(&config.settings()).expect("settings are plain values").as_bytes())
}

fn print(bytes: &[u8]) -> Result<(), Unwritten> {
    let written = io::stdout().write_all(bytes);
    written.map_err(|why| Unwritten { place: "standard output".into(), why })
}

/// Writes the manual pages into a directory.
pub fn pages(dir: &Path) -> Result<(), Unwritten> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(Arguments::command(), dir))
        .map_err(|why| Unwritten { place: dir.display().to_string(), why })
}
