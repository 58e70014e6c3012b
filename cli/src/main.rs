//! `tercet`: Tercet's command-line tool.
//!
//! `args` declares the command line. Each command has a module of its name, which calls the `client` library and prints through
//! `output`. Results go to standard output and everything else to standard error; with `--json` both are JSON. `tercet --help` lists
//! the exit statuses.

mod args;
mod cache;
mod cluster;
mod supervisor;
mod lock;
mod manual;
mod output;
mod queue;
mod signals;
mod status;
mod top;

use args::{Args, Command};
use output::{Failure, Output};
use std::process::ExitCode;

fn main() -> ExitCode {
    let args = Args::of_process();
    let output = Output::new(args.common.json);
    for warning in &args.warnings {
        // A warning that cannot be printed stops no command.
        let _unread = output.note(&format!("tercet: warning: {warning}"));
    }
    let done = match args.command {
        Command::Status(status) => status::status(&args.common, &status, &output),
        Command::Top(top) => top::top(&args.common, top, &output),
        Command::Lock(lock) => lock::lock(&args.common, lock, &output),
        Command::Queue(queue) => queue::queue(&args.common, *queue, &output),
        Command::Cluster(cluster) => cluster::cluster(&args.common, &cluster, &output),
        Command::Cache(cache) => cache::cache(&args.common, cache, &output),
        Command::Completions { shell } => manual::completions(shell),
        Command::Man { dir } => manual::pages(&dir),
    };
    match done {
        Ok(code) => code,
        Err(failure) => output.failure(&failure),
    }
}

/// What a command came to: its exit status, or why it failed.
type Done = Result<ExitCode, Failure>;
