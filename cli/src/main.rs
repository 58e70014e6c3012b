//! `tercet`: Tercet's command-line tool.
//!
//! `args` declares the command line. Each command has a module of its name, which calls the
//! `client` library and prints through `output`. Results go to standard output and everything else
//! to standard error; with `--json` both are JSON. `tercet --help` lists the exit statuses.

mod args;
mod auth;
mod cache;
mod cluster;
mod files;
mod http;
mod init;
mod supervisor;
mod lock;
mod manual;
mod output;
mod probes;
mod profile;
mod queue;
mod signals;
mod status;
mod top;
mod usage;

use args::{Args, Command};
use output::{Failure, Output};
use std::process::ExitCode;

fn main() -> ExitCode {
    let args = Args::of_process();
    let output = Output::new(args.common.json);
    for warning in &args.warnings {
        // Run the command even if the warning cannot be printed.
        let _unread = output.note(&format!("tercet: warning: {warning}"));
    }

    run(args, &output).unwrap_or_else(|failure| output.failure(&failure))
}

fn run(Args { mut common, command, .. }: Args, output: &Output) -> Done {
    common.check_no_token().map_err(Failure::Usage)?;
    if command.uses_servers() {
        common.resolve().map_err(Failure::Usage)?;
    }

    match command {
        Command::Status(status) => status::status(&common, &status, output),
        Command::Top(top) => top::top(&common, top, output),
        Command::Usage => usage::usage(&common, output),
        Command::Profile(asked) => profile::profile(&common, &asked, output),
        Command::Lock(lock) => lock::lock(&common, lock, output),
        Command::Queue(queue) => queue::queue(&common, *queue, output),
        Command::Cluster(cluster) => cluster::cluster(&common, &cluster, output),
        Command::Cache(cache) => cache::cache(&common, cache, output),
        Command::Init(init) => init::init(&common, &init, output),
        Command::Auth(auth) => auth::auth(&common, &auth, output),
        Command::Provision(step) => init::provision(&common, &step, output),
        Command::Completions { shell } => manual::completions(shell),
        Command::Man { dir } => manual::pages(&dir),
    }
}

/// The result of a command: its exit status, or its failure.
type Done = Result<ExitCode, Failure>;
