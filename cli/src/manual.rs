//! `tercet completions` and `tercet man`: shell completions and man pages, generated from the
//! command-line definitions.

use crate::Done;
use crate::args::Args;
use crate::output::{Failure, exit};
use clap::CommandFactory;
use clap_complete::Shell;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

pub fn completions(shell: Shell) -> Done {
    // Generate into a buffer, because the generator panics on a write error.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Args::command(), "tercet", &mut script);
    io::stdout().write_all(&script)?;
    Ok(ExitCode::SUCCESS)
}

pub fn pages(dir: &Path) -> Done {
    let written =
        std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Args::command(), dir));
    written.map(|()| ExitCode::SUCCESS).map_err(|why| {
        Failure::Other(exit::FAILED, format!("cannot write man pages to {}: {why}", dir.display()))
    })
}
