//! The node's settings as the console shows them. Each has an effective value, a configured value,
//! and the source of the configured value.

use super::overview::Overview;
use crate::config::{Arguments, Bytes, Config, Settings};
use clap::parser::ValueSource;
use std::path::PathBuf;

/// The arguments that name configuration files, in order of precedence.
const FILES: [&str; 2] = ["config", "defaults"];

/// The configuration with which this process started.
pub struct Configured {
    config: Config,
    pub(super) settings: Vec<Setting>,
}

/// One setting, as the node page shows it.
pub(super) struct Setting {
    pub(super) key: String,
    /// The configured value; `None` if it is unset, or derived from the host or the cluster.
    pub(super) value: Option<String>,
    pub(super) source: Source,
}

pub(super) enum Source {
    Flag,
    Environment(String),
    File(PathBuf),
    Default,
}

/// A configuration file, and the settings in it.
struct ConfigFile {
    path: PathBuf,
    table: toml::Table,
}

/// Reads the file that the argument `id` names. Returns `None` if the argument is absent, or the
/// file cannot be read or parsed.
fn read_file(given: &clap::ArgMatches, id: &str) -> Option<ConfigFile> {
    let Ok(Some(path)) = given.try_get_one::<PathBuf>(id) else { return None };
    let table = std::fs::read_to_string(path).ok()?.parse().ok()?;
    Some(ConfigFile { path: path.clone(), table })
}

/// Returns the source of the setting `key`, whose command-line option is `option`. A flag or an
/// environment variable takes precedence over the files, and an earlier file over a later one.
fn source_of(
    option: &clap::Arg,
    key: &str,
    given: &clap::ArgMatches,
    files: &[ConfigFile],
) -> Option<Source> {
    Some(match given.value_source(option.get_id().as_str()) {
        Some(ValueSource::CommandLine) => Source::Flag,
        Some(ValueSource::EnvVariable) => {
            Source::Environment(option.get_env()?.to_string_lossy().into_owned())
        }
        _ => match files.iter().find(|file| file.table.contains_key(key)) {
            Some(file) => Source::File(file.path.clone()),
            None => Source::Default,
        },
    })
}

/// Returns a command that serves only to list the command-line option of every setting.
fn options_of_all_settings() -> clap::Command {
    <Settings as clap::Args>::augment_args(clap::Command::new("settings"))
}

/// Formats a value as TOML does, except that a string has no quotes.
fn without_quotes(value: &toml::Value) -> String {
    value.as_str().map_or(value.to_string(), String::from)
}

impl Configured {
    /// Finds the source of each setting. `config` was just loaded from the arguments of this
    /// process.
    pub fn of(config: &Config) -> Configured {
        let given = Arguments::matches();
        let values = toml::Table::try_from(config.settings()).expect("settings are plain values");

        // Read the configuration files again, to find out which keys each one sets.
        let files: Vec<_> = FILES.into_iter().filter_map(|id| read_file(&given, id)).collect();

        let mut settings = Vec::new();
        for option in options_of_all_settings().get_arguments() {
            let Some(key) = option.get_long() else { continue };
            let Some(source) = source_of(option, key, &given, &files) else { continue };
            let value = values.get(key).map(without_quotes);
            settings.push(Setting { key: key.into(), value, source });
        }
        Configured { config: config.clone(), settings }
    }

    /// Returns the effective value of a setting that depends on the host, the data directory or the
    /// cluster.
    pub(super) fn effective(&self, key: &str, overview: &Overview) -> Option<String> {
        let facts = &overview.facts;
        let shards = overview.layout.count();
        let config = &self.config;

        // `Config::settings` always fills in these two.
        let segment = facts.settings.segment_size?;
        let segments = facts.settings.segments_max?;

        Some(match key {
            "engines" => facts.engines.to_string(),
            "shards" => shards.to_string(),
            "cores" => facts.threads.to_string(),
            "pin" => facts.cpus.as_ref().map_or("none".into(), |cpus| {
                cpus.iter().map(usize::to_string).collect::<Vec<_>>().join(",")
            }),
            "listen" => facts.listen.clone(),
            "advertise" => facts.advertise.clone(),
            "http" => facts.http.clone(),
            "http-connections" => config.http_connections_max().to_string(),
            "io" => facts.io.into(),
            "wal" => facts.writer.into(),
            "segment-size" => segment.to_string(),
            "segments-max" => segments.to_string(),
            // The setting is per shard, but the cluster stores the total.
            "cache-size" => match overview.cache_total_bytes {
                Some(total) => Bytes(total / u64::from(shards)).to_string(),
                None => facts.settings.cache_size?.to_string(),
            },
            "queue-memory" => Bytes(config.queue_bytes()).to_string(),
            "queue-disk" => {
                let wal_bytes = u64::from(facts.engines * segments) * segment.0;
                let disk_bytes = node::host::environment::disk_bytes(&config.data_dir);
                Bytes(config.queue_disk_bytes(disk_bytes, wal_bytes)).to_string()
            }
            _ => return None,
        })
    }
}
