//! Notices that the data directory was deleted under a running node. Writes to its open files still
//! succeed then.

use super::DataPlane;
use crate::fatal::Fatal;
use crate::storage::wal::segments;
use crate::storage::{pages, snapshots};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

impl DataPlane {
    /// Checks that every engine still has its WAL. Returns true if one is lost, now or earlier. The
    /// engines then stop acknowledging writes. This blocks.
    pub fn check_files(&self) -> bool {
        let common = &self.common;
        let engine_dir = |engine| segments::engine_dir(&common.plan.data_dir, engine);
        let dirs = Vec::from_iter((0..common.plan.engines).map(engine_dir));
        let dir_without_wal = dirs.iter().find(|dir| has_lost_wal(dir));

        if let Some(dir) = dir_without_wal {
            let created = create_backup_dirs(&dirs);
            self.report_loss_once(dir, created.err());
            true
        } else if common.lost_files.get().is_some() {
            // An earlier call has reported a loss. The deletion may still be in progress, so create
            // the directories again.
            let _ = create_backup_dirs(&dirs);
            true
        } else {
            false
        }
    }

    /// Records and logs the loss of the WAL in `dir`, and wakes the data threads so that they
    /// notice it. Also logs the error of `create_backup_dirs`, if any. Does nothing if a loss is
    /// already recorded.
    fn report_loss_once(&self, dir: &Path, backup_dirs_error: Option<io::Error>) {
        let reason = Fatal::FilesLost(format!("the WAL in {dir:?}"));
        let is_first_report = self.common.lost_files.set(reason.clone()).is_ok();
        if !is_first_report {
            return;
        }

        tracing::error!("{reason}");
        if let Some(error) = backup_dirs_error {
            tracing::warn!("cannot create the directories for a backup: {error}");
        }
        for mailbox in &self.common.mailboxes {
            mailbox.ring();
        }
    }

    /// The loss that [`DataPlane::check_files`] has found, if any.
    pub fn lost_files(&self) -> Option<Fatal> {
        self.common.lost_files.get().cloned()
    }
}

/// Creates each engine's snapshot and page directories, because a backup needs somewhere to write
/// message pages. These directories also keep the next start from taking this for a new node, which
/// would issue the same fences again.
fn create_backup_dirs(engine_dirs: &[PathBuf]) -> io::Result<()> {
    for dir in engine_dirs {
        std::fs::create_dir_all(snapshots::dir(dir))?;
        std::fs::create_dir_all(pages::dir(dir))?;
    }
    Ok(())
}

/// True if the WAL has no segment file. Any other error may pass, and is left to the writers.
fn has_lost_wal(engine_dir: &Path) -> bool {
    match segments::list(engine_dir) {
        Ok(segments) => segments.is_empty(),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}
