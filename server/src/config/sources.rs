//! The sources of settings: flags, the environment and TOML files. All three use the same parsers.

use super::{Arguments, Command, Config, ConfigError, Settings};
use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::Path;
use toml::{Spanned, Value};

/// Maps the key of each explicitly given setting to its source, such as "--node", "TERCET_NODE" or
/// "/etc/tercet.toml, line 3".
pub(super) type Sources = BTreeMap<String, String>;

impl Arguments {
    /// Parses this process's flags and environment. An empty variable counts as unset. Exits on a
    /// usage error, as clap does.
    pub fn matches() -> ArgMatches {
        parse(Arguments::command())
    }

    /// Like [`Arguments::matches`], but also records where each setting came from. `--version`
    /// prints `version`.
    pub fn of_process(version: &'static str) -> Arguments {
        let matches = parse(Arguments::command().version(version));
        let mut arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|e| e.exit());

        let given = matches.subcommand().map_or(&matches, |(_, matches)| matches);
        for id in given.ids().map(clap::Id::as_str) {
            let key = id.replace('_', "-");
            let source = match given.value_source(id) {
                Some(ValueSource::CommandLine) => format!("--{key}"),
                Some(ValueSource::EnvVariable) => variable(&key),
                _ => continue,
            };
            arguments.sources.insert(key, source);
        }
        arguments
    }
}

fn parse(command: clap::Command) -> ArgMatches {
    let command = without_empty_variables(command);
    command.try_get_matches().unwrap_or_else(|error| with_variable(error).exit())
}

fn variable(key: &str) -> String {
    format!("TERCET_{}", key.to_uppercase().replace('-', "_"))
}

/// Treats empty environment variables as unset. Deployment templates often define empty ones, which
/// must not override the configuration file.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let is_empty = |name: &OsStr| {
        std::env::var(name).is_ok_and(|value| wire::text::items(&value).next().is_none())
    };
    command
        .mut_subcommands(without_empty_variables)
        .mut_args(|arg| if arg.get_env().is_some_and(is_empty) { arg.env(None) } else { arg })
}

/// Names the environment variable in an error if the invalid value came from one. By itself, clap
/// names only the flag.
fn with_variable(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg)
        && let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue)
        && let Some(key) = flag.trim_start_matches('-').split(' ').next()
        && std::env::var(variable(key)).is_ok_and(|set| set == *value)
    {
        let named = format!("{} (--{key})", variable(key));
        error.insert(ContextKind::InvalidArg, ContextValue::String(named));
    }
    error
}

/// The `advertise` value in the container image's defaults file. It lets clients on the container's
/// host reach a standalone node through the published port. This default is ignored if `peers` or
/// `listen` is set, because it suits only a node with no network settings of its own.
const IMAGE_ADVERTISE: &str = "127.0.0.1:7400";

impl Config {
    /// Loads and validates the configuration. Flags and the environment override the files, which
    /// override the defaults.
    ///
    /// # Errors
    /// [`ConfigError`], with a one-line message, if a file cannot be loaded or a setting is
    /// invalid.
    pub fn load(arguments: &Arguments) -> Result<Config, ConfigError> {
        let (config_file, defaults_file, mut settings) = match &arguments.command {
            Some(Command::Restore(it)) => (&it.config, &it.defaults, it.settings.clone()),
            Some(Command::Recover(it)) => (&it.config, &it.defaults, it.settings.clone()),
            _ => (&arguments.config, &arguments.defaults, arguments.settings.clone()),
        };
        let mut sources = arguments.sources.clone();
        let mut warnings = super::misspelt::warnings();

        // Each file supplies only the settings that are still unset.
        for path in [config_file, defaults_file].into_iter().flatten() {
            let text = std::fs::read_to_string(path)
                .map_err(|why| ConfigError::Unreadable { path: path.clone(), why })?;
            let mut from_file = read_file(path, &text, &mut sources)?;

            // The container image's default for `advertise` suits only a node that sets neither
            // `peers` nor `listen`. Any other node ignores it.
            let is_defaults_file = Some(path) == defaults_file.as_ref();
            if is_defaults_file && is_image_advertise_unsuitable(&settings, &from_file) {
                from_file.advertise = None;
                sources.remove("advertise");
            }

            warnings.extend(empty_peers_warning(&settings, &from_file, path));
            settings = settings.over(from_file);
        }

        let mut config = Config::resolve(settings).map_err(|error| with_source(error, &sources))?;
        config.warnings.append(&mut warnings);
        Ok(config)
    }
}

/// Returns true if `defaults` would supply [`IMAGE_ADVERTISE`] to a node whose `given` settings
/// include `peers` or `listen`. That address suits only a node without network settings.
fn is_image_advertise_unsuitable(given: &Settings, defaults: &Settings) -> bool {
    let would_apply =
        given.advertise.is_none() && defaults.advertise.as_deref() == Some(IMAGE_ADVERTISE);
    let has_network_settings = given.peers.is_some() || given.listen.is_some();
    would_apply && has_network_settings
}

/// Returns a warning if an empty list of peers in `given` overrides the peers of the file at
/// `path`.
fn empty_peers_warning(given: &Settings, from_file: &Settings, path: &Path) -> Option<String> {
    let is_given_empty = given.peers.as_ref().is_some_and(|peers| peers.is_empty());
    let file_has_peers = from_file.peers.as_ref().is_some_and(|peers| !peers.is_empty());
    (is_given_empty && file_has_peers).then(|| {
        format!(
            "peers is set to an empty list, which overrides the peers in {}. With an empty data directory this node bootstraps a separate cluster",
            path.display()
        )
    })
}

/// Extends the error about an invalid setting to say where the setting's value came from.
fn with_source(error: ConfigError, sources: &Sources) -> ConfigError {
    let ConfigError::Setting { key, why } = error else { return error };
    let source = sources.get(key).map_or("its default", String::as_str);
    ConfigError::Setting { key, why: format!("{why} ({key} comes from {source})") }
}

/// Parses the text of a configuration file. Records each setting's file and line in `sources`,
/// unless a source with higher precedence is already recorded there.
pub(super) fn read_file(
    path: &Path,
    text: &str,
    sources: &mut Sources,
) -> Result<Settings, ConfigError> {
    let line = |at: usize| text.bytes().take(at).filter(|b| *b == b'\n').count() + 1;
    let malformed = |at, why| ConfigError::Malformed { path: path.to_owned(), line: line(at), why };

    let table: BTreeMap<Spanned<String>, Value> = toml::from_str(text).map_err(|e| {
        malformed(e.span().map_or(0, |span| span.start), e.message().replace('\n', " "))
    })?;

    let mut settings = Settings::default();
    for (key, value) in &table {
        let at = key.span().start;
        let key = key.get_ref();
        settings.set(key, value).map_err(|why| malformed(at, why))?;
        let source = || format!("{}, line {}", path.display(), line(at));
        sources.entry(key.clone()).or_insert_with(source);
    }
    Ok(settings)
}

/// Converts a TOML value to the text that the corresponding flag takes. Only list settings accept
/// an array, and only `peers` accepts a table.
pub(super) fn as_flag(key: &str, value: &Value) -> Result<String, String> {
    let scalar = |value: &Value| match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(number) => Ok(number.to_string()),
        other => Err(format!("expected a string or an integer, found {}", other.type_str())),
    };

    let items: Result<Vec<String>, String> = match (key, value) {
        ("peers" | "pin" | "cors-origins" | "tls-names", Value::Array(items)) => {
            items.iter().map(scalar).collect()
        }
        ("non-voting", Value::Boolean(flag)) => return Ok(flag.to_string()),
        ("peers", Value::Table(peers)) => {
            peers.iter().map(|(id, address)| Ok(format!("{id}={}", scalar(address)?))).collect()
        }
        _ => return scalar(value),
    };
    Ok(items?.join(","))
}
