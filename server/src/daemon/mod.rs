//! The `tercetd` process: its subcommands, and the life of a node from startup to its exit code.
//!
//! A node loads its configuration, checks the host, joins a cluster (`join`), and then serves until
//! it is asked to stop or meets a fatal error (`serve`). Every error ends as one line on standard
//! error and an exit code (`failure`).

mod data_dir;
mod failure;
mod group_commit;
mod health;
mod ignored;
mod join;
mod manual;
mod plan;
mod regroup;
mod restore;
mod security_mode;
mod serve;
mod wal_size;

use crate::config::{Arguments, Command, Config, Io, RecoverArguments};
use crate::control::Division;
use crate::restore::recover;
use crate::security::Guard;
use crate::telemetry::logs;
use failure::Failure;
use node::host::{allocator, environment};
use node::io::ring::backend::{self, Backend};
use node::storage::data_dir::Manifest;
use std::io;
use std::process::ExitCode;
use std::time::Instant;
use tracing::info;

/// The target of this folder's log lines, which `--log tercetd=LEVEL` selects.
const LOG_TARGET: &str = "tercetd";

/// Runs `tercetd` with the arguments and the environment of this process, and returns its exit
/// code. `--version` prints `version`.
pub fn main(version: &'static str) -> ExitCode {
    let started = Instant::now();
    abort_on_panic();
    let arguments = Arguments::of_process(version);
    match run(&arguments, started) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // The final error is printed regardless of the log filter and format.
            logs::last_line(&wire::text::without_errno(&format!("tercetd: {failure}")));
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Makes a panic in any thread abort the process, even in builds that unwind, so that a node never
/// runs on with a dead shard.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        logs::abort_after(|| report(panic));
    }));
}

/// Chooses and logs the I/O backend: io_uring or epoll. Call it before any ring is created.
fn choose_backend(config: &Config) -> Result<(), Failure> {
    let asked = match config.io {
        Io::Auto => None,
        Io::Uring => Some(Backend::Uring),
        Io::Epoll => Some(Backend::Epoll),
    };
    let chosen = backend::choose(asked, config.cores)?;
    info!(target: LOG_TARGET, io = chosen.backend.name(), why = chosen.why, "I/O backend");
    Ok(())
}

/// Runs the command that the arguments select, or else the node itself.
fn run(arguments: &Arguments, started: Instant) -> Result<(), Failure> {
    match &arguments.command {
        Some(Command::Completions { shell }) => return Ok(manual::completions(*shell)?),
        Some(Command::Man { dir }) => return Ok(manual::pages(dir)?),
        _ => {}
    }

    let mut config = Config::load(arguments)?;
    if arguments.check_ready {
        return Ok(health::check(config.http)?);
    }
    if arguments.check_config {
        let security = config.load_security()?;
        config.warnings.extend(security.iter().flat_map(|it| it.warnings()));
        return Ok(manual::settings(&config)?);
    }

    logs::start(&config);
    environment::raise_limits();
    allocator::start(config.memory.0)
        .map_err(|e| Failure::System(format!("cannot start a thread: {e}")))?;

    if let Some(Command::Restore(arguments)) = &arguments.command {
        choose_backend(&config)?;
        return restore::restore(&config, arguments);
    }
    if let Some(Command::Recover(arguments)) = &arguments.command {
        return run_recover(&config, arguments);
    }

    choose_backend(&config)?;
    let guard = Guard::load(&config)?;
    match join::join(config, guard, started)? {
        Some(node) => serve::serve(node),
        None => {
            info!(target: LOG_TARGET, "stopped before the node joined a cluster");
            Ok(())
        }
    }
}

/// Runs `tercetd recover`, which prints its report to standard output.
fn run_recover(config: &Config, arguments: &RecoverArguments) -> Result<(), Failure> {
    let make_config = |manifest: &Manifest| {
        let segment_limits = vec![config.segments_max; manifest.engines as usize];
        let division = Division::new(config, manifest.segment_bytes, segment_limits);
        plan::make_config(config, manifest, &division)
    };
    let mut print = |text: &str| {
        // Ignore write errors, so that a closed standard output does not abort the recovery.
        let _unread = io::Write::write_all(&mut io::stdout(), text.as_bytes());
    };

    // The keys are needed only to probe the other nodes.
    let security = if arguments.others_are_gone { None } else { config.load_security()? };
    recover::recover(&config.data_dir, arguments, security.as_deref(), make_config, &mut print)?;
    Ok(())
}
