//! Reads the command line together with the variables `TERCET_*`.

use super::{Args, Command, Lock, Source, grace_max};
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use std::ffi::OsStr;
use wire::limits::NOTE_BYTES_MAX;
use wire::text::items;

impl Args {
    /// Parses this process's arguments. An empty environment variable counts as unset. Exits on a
    /// usage error, as clap does.
    pub fn of_process() -> Args {
        let command = without_empty_variables(Args::command().version(commit::version!()));
        let matches = command.try_get_matches().unwrap_or_else(|error| with_variable(error).exit());
        let mut args = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());

        args.warnings.extend(cut_grace(&args.command, &matches));
        args.warnings.extend(cut_note(&args.command));

        args.common.source = match matches.value_source("servers") {
            Some(ValueSource::CommandLine) => Source::CommandLine,
            Some(ValueSource::EnvVariable) => Source::Environment,
            _ => Source::Default,
        };
        args
    }
}

/// Makes clap ignore empty environment variables, for every option of `command` and of its
/// subcommands.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty =
        |name: &OsStr| std::env::var(name).is_ok_and(|value| items(&value).next().is_none());
    command
        .mut_args(|arg| if arg.get_env().is_some_and(is_empty) { arg.env(None) } else { arg })
        .mut_subcommands(without_empty_variables)
}

/// Returns a warning if the user passed a `--grace` above a third of `--ttl`, to which it will be
/// capped. The default `--grace` is capped without a warning.
fn cut_grace(command: &Command, matches: &ArgMatches) -> Option<String> {
    let Command::Lock(Lock::Run { grace, ttl, .. }) = command else { return None };
    let (_, lock) = matches.subcommand()?;
    let (_, run) = lock.subcommand()?;
    let source = run.value_source("grace");
    let most = grace_max(*ttl);
    (source == Some(ValueSource::CommandLine) && *grace > most).then(|| {
        format!("--grace {grace:?} is cut to {most:.1?}, a third of --ttl. Raise --ttl to get more")
    })
}

/// Returns a warning if `--note` will be truncated. The library prefixes the note with the host
/// name and the process ID, which count towards its length limit.
fn cut_note(command: &Command) -> Option<String> {
    let Command::Lock(Lock::Run { note: Some(note), .. }) = command else { return None };
    let prefix =
        format!("{} {} ", rustix::system::uname().nodename().to_string_lossy(), std::process::id());
    let most = NOTE_BYTES_MAX.saturating_sub(prefix.len());
    (note.len() > most).then(|| format!("--note has {} bytes and is cut to {most}", note.len()))
}

/// Names the environment variable in an error if the invalid value came from one. By itself, clap
/// names only the flag.
fn with_variable(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg)
        && let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue)
        && let Some(key) = flag.trim_start_matches('-').split(' ').next()
        && let variable = format!("TERCET_{}", key.to_uppercase())
        && std::env::var(&variable).is_ok_and(|set| set == *value)
    {
        let named = format!("{variable} (--{key})");
        error.insert(ContextKind::InvalidArg, ContextValue::String(named));
    }
    error
}
