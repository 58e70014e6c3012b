//! Notices that the data directory was deleted under a running node. Writes to its open files still
//! succeed then.

use super::DataPlane;
use crate::fatal::Fatal;
use crate::storage::wal::segments;
use crate::storage::{pages, snapshots};
use std::io::ErrorKind;
use std::path::Path;

impl DataPlane {
    /// Checks that every engine still has its WAL. Returns true if one is lost, now or earlier. The
    /// engines then stop acknowledging writes. This blocks.
    pub fn check_files(&self) -> bool {
        let common = &self.common;
        let engine_dir = |engine| segments::engine_dir(&common.plan.data_dir, engine);
        let dirs = Vec::from_iter((0..common.plan.engines).map(engine_dir));
        let lost = dirs.iter().find(|dir| has_lost_wal(dir));
        if lost.is_none() && common.lost_files.get().is_none() {
            return false;
        }

        // A backup needs somewhere to write message pages. These directories also keep the next
        // start from taking this for a new node, which would issue the same fences again. The
        // deletion may still be in progress, so each call creates them.
        let mut folders = dirs.iter().flat_map(|dir| [snapshots::dir(dir), pages::dir(dir)]);
        let created = folders.try_for_each(std::fs::create_dir_all);

        // Record the loss once, and wake the data threads so that they notice it.
        let Some(dir) = lost else { return true };
        let reason = Fatal::FilesLost(format!("the WAL in {dir:?}"));
        let is_first_report = common.lost_files.set(reason.clone()).is_ok();
        if is_first_report {
            tracing::error!("{reason}");
            if let Err(error) = created {
                tracing::warn!("cannot create the directories for a backup: {error}");
            }
            for post in &common.posts {
                post.ring();
            }
        }
        true
    }

    /// The loss that [`DataPlane::check_files`] has found, if any.
    pub fn lost_files(&self) -> Option<Fatal> {
        self.common.lost_files.get().cloned()
    }
}

/// True if the WAL has no segment file. Any other error may pass, and is left to the writers.
fn has_lost_wal(engine_dir: &Path) -> bool {
    match segments::list(engine_dir) {
        Ok(segments) => segments.is_empty(),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}
