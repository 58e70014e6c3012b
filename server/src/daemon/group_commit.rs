//! Replays the last run's journal, and decides whether this run's engines commit in groups.

use super::LOG_TARGET;
use super::failure::Failure;
use crate::config::{Config, GroupCommit};
use engine::level::Level;
use node::data_plane::StartError;
use node::storage::data_dir::Manifest;
use node::storage::wal::journal::replay::Outcome;
use node::storage::wal::journal::{Journal, probe, replay};
use std::io;
use std::path::Path;
use tracing::{info, warn};

/// The outcome of [`choose`].
pub(super) struct Choice {
    /// The journal, if the engines commit in groups.
    pub journal: Option<Journal>,
    /// The reason for the choice.
    pub why: String,
}

/// Completes the WALs from the journal of the last run, if that had one.
pub(super) fn replay_journal(data_dir: &Path, manifest: &Manifest) -> Result<Outcome, Failure> {
    replay::finish(data_dir, manifest.engines, manifest.segment_bytes).map_err(|error| {
        let what = format!("replaying JOURNAL in {}", data_dir.display());
        Failure::Start(StartError::Io { what, error })
    })
}

/// Starts a journal if the configuration or the disk calls for one. A node runs without one if that
/// fails, because it may have to start in order to free a full disk.
pub(super) fn choose(
    config: &Config,
    data_dir: &Path,
    manifest: &Manifest,
    last_journal: Outcome,
) -> Choice {
    let without_journal = |why: String| Choice { journal: None, why };
    if last_journal == Outcome::StillNeeded {
        return without_journal("the last run's journal could not be replayed at the start".into());
    }
    if config.group_commit == GroupCommit::Off {
        return without_journal("configured".into());
    }
    if config.group_commit == GroupCommit::Auto && manifest.engines == 1 {
        return without_journal("the node has one engine".into());
    }
    if !config.level_max.rules().group_commit {
        return without_journal(format!("--level-max is below {}", Level::GROUP_COMMIT));
    }

    match measure_and_start(config.group_commit, data_dir, manifest) {
        Ok(choice) => {
            let is_on = choice.journal.is_some();
            info!(target: LOG_TARGET, on = is_on, why = choice.why, "group commit");
            choice
        }
        Err(error) => {
            let why = wire::text::without_errno(&format!("it could not be set up: {error}"));
            warn!(target: LOG_TARGET, "running without group commit, because {why}");
            without_journal(why.to_string())
        }
    }
}

fn measure_and_start(
    setting: GroupCommit,
    data_dir: &Path,
    manifest: &Manifest,
) -> io::Result<Choice> {
    // The measurement also sets the journal's pace, so it is needed even if the choice is made.
    let rates = probe::measure(data_dir, manifest.engines, manifest.writer)?;
    let why = match setting {
        GroupCommit::On => format!("configured; {rates}"),
        _ => rates.to_string(),
    };
    if setting == GroupCommit::Auto && !rates.is_disk_the_limit() {
        return Ok(Choice { journal: None, why });
    }

    let journal = Journal::start(data_dir, manifest.engines, manifest.writer, rates.interval())?;
    Ok(Choice { journal: Some(journal), why })
}
