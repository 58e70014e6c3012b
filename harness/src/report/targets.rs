//! The service-level targets in `targets.toml`.

use super::service;
use serde::Deserialize;
use std::sync::LazyLock;

static KNOWN: LazyLock<Targets> = LazyLock::new(|| {
    toml::from_str(include_str!("../../targets.toml")).expect("a test reads the same text")
});

/// The contents of `targets.toml`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Targets {
    /// The targets of `make bench`.
    pub service_level: service::Limits,
}

impl Targets {
    /// Returns the service-level targets from `targets.toml`.
    pub fn known() -> &'static Targets {
        &KNOWN
    }
}
