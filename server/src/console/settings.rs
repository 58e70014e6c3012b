//! The node's settings, and where each came from.

use clap::parser::ValueSource;
use engine::edge::config::{Arguments, Config, Settings};
use std::path::PathBuf;

/// The arguments that name files of settings. An earlier one goes before a later one.
const FILES: [&str; 2] = ["config", "defaults"];

/// One setting.
pub struct Setting {
    pub(super) key: String,
    /// None: it follows from the machine or the cluster.
    pub(super) value: Option<String>,
    pub(super) source: Source,
}

pub(super) enum Source {
    Flag,
    Environment(String),
    File(PathBuf),
    Default,
}

impl Setting {
    /// All settings of this process, from whose arguments `config` was just loaded.
    pub fn all(config: &Config) -> Vec<Setting> {
        let given = Arguments::matches();
        let values = toml::Table::try_from(config.settings()).expect("settings are plain values");
        let files = FILES.iter().filter_map(|id| {
            let path = given.try_get_one::<PathBuf>(id).ok()??;
            Some((path, std::fs::read_to_string(path).ok()?.parse::<toml::Table>().ok()?))
        });
        let files: Vec<_> = files.collect();
        let setting = |argument: &clap::Arg| {
            let key = String::from(argument.get_long()?);
            let file = files.iter().find(|(_, file)| file.contains_key(&key));
            let source = match (given.value_source(argument.get_id().as_str()), file) {
                (Some(ValueSource::CommandLine), _) => Source::Flag,
                (Some(ValueSource::EnvVariable), _) => {
                    Source::Environment(argument.get_env()?.to_string_lossy().into_owned())
                }
                (_, Some((path, _))) => Source::File(PathBuf::clone(path)),
                _ => Source::Default,
            };
            let value = values.get(&key).map(|it| it.as_str().map_or(it.to_string(), String::from));
            Some(Setting { key, value, source })
        };
        let all = <Settings as clap::Args>::augment_args(clap::Command::new("settings"));
        all.get_arguments().filter_map(setting).collect()
    }
}
