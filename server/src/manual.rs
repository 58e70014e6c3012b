//! `tercetd completions` and `tercetd man`: what follows from the declaration of the command line.

use clap::CommandFactory;
use clap_complete::Shell;
use engine::edge::config::Arguments;
use std::io::{self, Write};
use std::path::Path;

/// What was asked for did not get where it was to go.
#[derive(Debug, thiserror::Error)]
#[error("{place} can't be written to: {why}")]
pub struct Unwritten {
    place: String,
    why: io::Error,
}

/// Prints a shell's completions.
pub fn completions(shell: Shell) -> Result<(), Unwritten> {
    // Into memory first: the generator panics where it can't write.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "tercetd", &mut script);
    let written = io::stdout().write_all(&script);
    written.map_err(|why| Unwritten { place: "the standard output".into(), why })
}

/// Writes the manual pages into a directory.
pub fn pages(dir: &Path) -> Result<(), Unwritten> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(Arguments::command(), dir))
        .map_err(|why| Unwritten { place: dir.display().to_string(), why })
}
