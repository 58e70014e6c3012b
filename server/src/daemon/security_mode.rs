//! Records the security mode in the data directory, so that a lost setting cannot expose the data.
//!
//! A node without a node secret defaults to open mode. If its directory has been secured before,
//! the node refuses to start with that default, and needs an explicit `--security open`. The mode
//! `optional` is never a default, so it needs no such check.

use super::LOG_TARGET;
use super::failure::Failure;
use crate::config::{ConfigError, SecurityConfig, SecurityMode};
use node::storage::data_dir::{DataDir, Manifest};
use tracing::warn;

/// Records the security mode in the data directory. Fails if a previously secured directory would
/// become open by default: opening it requires an explicit `--security open`.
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

/// Records the security mode in the data directory, if the mode has changed.
pub(super) fn record(mode: SecurityMode, dir: &DataDir) -> Result<(), Failure> {
    let mode = mode.to_string();
    if dir.security()?.as_ref() != Some(&mode) {
        dir.write_security(mode)?;
    }
    Ok(())
}

/// Returns the reason why a data directory counts as secured, or `None` if it is open. `recorded`
/// is the content of the file `SECURITY`, which may be missing after an upgrade or a restore. In
/// that case the directory counts as secured if its access policy has principals.
fn why_secured(recorded: Option<&str>, has_principals: bool) -> Option<&'static str> {
    match recorded.map(str::parse::<SecurityMode>) {
        Some(Ok(SecurityMode::Open)) => None,
        Some(Ok(_)) => Some("it was last used with a node secret"),
        Some(Err(_)) => Some("its file SECURITY is damaged"),
        None => has_principals.then_some("its policy has principals"),
    }
}
