//! `tercet cluster config`: the settings that the meta shard stores. The tool parses a value, and
//! the cluster validates it.

use super::{Outcome, Tool, check_meta_majority};
use crate::args::growth::{Config, Setting};
use crate::output::Failure;
use clap::ValueEnum;
use client::admin::Planned;
use client::text::kebab_case;
use serde_json::{Value, json};
use wire::cluster::{Appendix, Change, State};

/// The two forms of the cache's size: in total, and per shard.
const CACHE_SETTINGS: [Setting; 2] = [Setting::CacheTotal, Setting::CacheSize];

impl Tool<'_> {
    pub(super) fn config(&mut self, command: &Config) -> Result<Outcome, Failure> {
        match command {
            Config::Get { setting: Some(setting) } => self.get(*setting),
            Config::Get { setting: None } => Ok(list(&self.settings()?, Setting::value_variants())),
            Config::Set { setting, value, dry_run } => self.set(*setting, value, *dry_run),
        }
    }

    fn settings(&mut self) -> Result<(State, Appendix), Failure> {
        self.topology()?;
        Ok(self.transport.cluster_state_with_appendix(&self.servers)?)
    }

    /// Returns one setting. Its text is only the value, because scripts read it.
    fn get(&mut self, setting: Setting) -> Result<Outcome, Failure> {
        let settings = self.settings()?;
        let (state, appendix) = &settings;
        if is_automatic(setting, appendix) {
            self.output.note("this size is automatic, and follows the nodes' memory")?;
        }

        let (_, text) = value_of(setting, state);
        Ok(Outcome { text, ..list(&settings, &[setting]) })
    }

    /// Changes a setting, and returns the values that the cluster then reports.
    fn set(&mut self, setting: Setting, value: &str, dry_run: bool) -> Result<Outcome, Failure> {
        let invalid = |why| Failure::Usage(format!("invalid {}: {why}", kebab_case(setting)));
        let change = parse(setting, value).map_err(invalid)?;
        check_meta_majority(&self.view()?)?;

        let changes = std::slice::from_ref(&change);
        let planned = Planned::Configure(changes);
        if dry_run {
            return self.dry_run(planned);
        }

        // Only the warnings matter here. The cluster itself refuses what a node cannot afford.
        let _why_unaffordable = self.preview_cost_and_warn(planned)?;

        let configured = self.transport.cluster_configure(&self.servers, changes);
        self.add_cause_to_error(configured)?;
        if change == Change::Replicas(1) {
            self.output.note("warning: with 1 replica, a lost disk loses its shards' data")?;
        }

        let shown_settings = if is_cache_size(setting) { &CACHE_SETTINGS[..] } else { &[setting] };
        Ok(list(&self.settings()?, shown_settings))
    }
}

fn parse(setting: Setting, value: &str) -> Result<Change, String> {
    let number = || value.parse().map_err(|_| format!("{value:?} is not a whole number"));
    Ok(match setting {
        Setting::CacheTotal | Setting::CacheSize if value.eq_ignore_ascii_case("auto") => {
            Change::CacheAutomatic
        }
        Setting::CacheTotal => Change::CacheTotal(wire::text::size(value)?),
        Setting::CacheSize => Change::CacheSize(wire::text::size(value)?),
        Setting::LocksMax => Change::LocksMax(number()?),
        Setting::QueuesMax => Change::QueuesMax(number()?),
        Setting::WaitersMax => Change::WaitersMax(number()?),
        Setting::Replicas => Change::Replicas(number()?),
        Setting::LeaderZone => Change::LeaderZone(value.into()),
    })
}

fn is_cache_size(setting: Setting) -> bool {
    matches!(setting, Setting::CacheTotal | Setting::CacheSize)
}

fn is_automatic(setting: Setting, appendix: &Appendix) -> bool {
    is_cache_size(setting) && appendix.is_cache_automatic
}

fn list((state, appendix): &(State, Appendix), settings: &[Setting]) -> Outcome {
    let mut document = json!({});
    let mut lines = Vec::new();
    for setting in settings {
        let name = kebab_case(setting);
        let (value, text) = value_of(*setting, state);
        let text = if text.is_empty() { "-" } else { &text };
        let remark = if is_automatic(*setting, appendix) { " (automatic)" } else { "" };
        lines.push(format!("{name:<11}  {text}{remark}"));

        document[name] = value;
        if is_cache_size(*setting) {
            document["cache-automatic"] = json!(appendix.is_cache_automatic);
        }
    }
    Outcome { document, text: lines.join("\n") }
}

/// Returns a setting's value as JSON, and as text that `tercet cluster config set` accepts.
fn value_of(setting: Setting, state: &State) -> (Value, String) {
    let settings = &state.settings;
    let number = |number: u32| (json!(number), number.to_string());
    let size = |bytes: u64| (json!(bytes), format_size(bytes));

    match setting {
        Setting::CacheTotal => size(settings.cache_total_bytes),
        Setting::CacheSize => {
            size(settings.cache_total_bytes / u64::from(state.target_shards.max(1)))
        }
        Setting::LocksMax => number(settings.locks_max),
        Setting::QueuesMax => number(settings.queues_max),
        Setting::WaitersMax => number(settings.waiters_max),
        Setting::Replicas => number(settings.replicas),
        Setting::LeaderZone => {
            let zone = &settings.leader_zone;
            (json!(Some(zone).filter(|zone| !zone.is_empty())), zone.clone())
        }
    }
}

/// Formats a size in the largest unit in which it is a whole number.
pub(super) fn format_size(bytes: u64) -> String {
    let mut units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
    match units.find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift) {
        Some((shift, unit)) => format!("{}{unit}", bytes >> shift),
        None => bytes.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_size_parses_to_the_same_value() {
        assert_eq!(format_size(192 << 20), "192MiB");
        for bytes in [0, 1_000_003, 3 << 10, 24 << 30, 2 << 40] {
            assert_eq!(
                parse(Setting::CacheTotal, &format_size(bytes)),
                Ok(Change::CacheTotal(bytes))
            );
        }
    }

    #[test]
    fn the_tool_and_the_cluster_have_the_same_names() {
        for setting in Setting::value_variants() {
            assert_eq!(parse(*setting, "3").unwrap().name(), kebab_case(setting));
        }
    }
}
