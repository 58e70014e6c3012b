//! The security mode that a data directory remembers, so that a lost setting cannot expose the data.
//!
//! A node without a node secret is open by default. That default is refused for a directory that has been secured, which
//! only an explicit `--security open` opens again. The mode `optional` is never a default, so it needs no check.

use super::LOG_TARGET;
use super::failure::Failure;
use crate::config::{ConfigError, SecurityConfig, SecurityMode};
use node::storage::data_dir::{DataDir, Manifest};
use tracing::warn;

/// Refuses to open a secured directory by default, and otherwise records the mode.
pub(super) fn enforce(
    config: &SecurityConfig,
    dir: &DataDir,
    manifest: &Manifest,
) -> Result<(), Failure> {
    if config.mode != SecurityMode::Open {
        return record(config.mode, dir);
    }
    let has_principals =
        manifest.known_nodes().is_some_and(|meta| !meta.policy().principals.is_empty());
    let Some(why) = why_secured(dir.security()?.as_deref(), has_principals) else { return Ok(()) };
    if !config.is_explicit {
        return Err(ConfigError::Unsecured { path: dir.path().to_owned(), why }.into());
    }
    warn!(target: LOG_TARGET, "--security open turns security off for this data directory, although {why}");
    record(config.mode, dir)
}

/// Records the mode, unless it is unchanged.
pub(super) fn record(mode: SecurityMode, dir: &DataDir) -> Result<(), Failure> {
    let mode = mode.to_string();
    if dir.security()?.as_ref() != Some(&mode) {
        dir.write_security(mode)?;
    }
    Ok(())
}

/// The reason why a directory counts as secured. After an upgrade or a restore, only the policy may show it.
fn why_secured(recorded: Option<&str>, has_principals: bool) -> Option<&'static str> {
    match recorded.map(str::parse::<SecurityMode>) {
        Some(Ok(SecurityMode::Open)) => None,
        Some(Ok(_)) => Some("it was last used with a node secret"),
        Some(Err(_)) => Some("its file SECURITY is damaged"),
        None => has_principals.then_some("its policy has principals"),
    }
}
