//! The name of a load in tables and pictures.

use crate::scenario::{CONTENDED_NAMES, Scenario};
use std::fmt;
use wire::text::Readable;

/// A scenario's label, followed by the settings that differ from the scenario's defaults:
/// `cache-mixed on 1 KiB, 90 % reads`.
pub(super) struct Label<'a> {
    /// The scenario's name in the JSON.
    pub name: &'a str,
    pub names: Option<usize>,
    /// The payload size, if it is to be shown.
    pub payload_bytes: Option<usize>,
    pub read_ratio: Option<f64>,
    pub key_distribution: Option<&'a str>,
    pub cores: Option<u32>,
}

impl fmt::Display for Label<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A saved report can have a scenario that this build does not know.
        let scenario = self.name.parse::<Scenario>().ok();
        let facts = scenario.map(Scenario::facts);
        f.write_str(&scenario.map_or(self.name, |it| it.label()).readable())?;

        if let Some(names) = self.names.filter(|names| *names != CONTENDED_NAMES) {
            write!(f, " on {names}")?;
        }
        let has_payload = scenario.is_none_or(Scenario::has_payload);
        if let Some(bytes) = self.payload_bytes.filter(|_| has_payload) {
            write!(f, " on {}", size(bytes))?;
        }

        let default_ratio = facts.and_then(|it| it.read_ratio);
        if let Some(ratio) = self.read_ratio.filter(|ratio| Some(*ratio) != default_ratio) {
            write!(f, ", {} % reads", (ratio * 1e6).round() / 1e4)?;
        }
        let default_keys = facts.and_then(|it| it.distribution).map(|it| it.to_string());
        if let Some(keys) = self.key_distribution.filter(|it| Some(*it) != default_keys.as_deref())
        {
            write!(f, ", {}", keys.readable())?;
        }

        match self.cores {
            None => Ok(()),
            Some(1) => f.write_str(", 1 core"),
            Some(cores) => write!(f, ", {cores} cores"),
        }
    }
}

/// Formats a size in the largest unit that divides it: `100 B`, `4 KiB`.
pub(super) fn size(bytes: usize) -> String {
    match bytes.trailing_zeros() {
        0..10 => format!("{bytes} B"),
        10..20 => format!("{} KiB", bytes >> 10),
        _ => format!("{} MiB", bytes >> 20),
    }
}
