//! The part of the status document that shows the background checks of the node's files.

use super::{Gathered, millis};
use serde::Serialize;

#[derive(Serialize, Debug)]
pub(super) struct ScrubRow {
    /// The time within which every engine has finished a pass, or `None` until each has finished
    /// one.
    last_pass_ms: Option<u64>,
    /// The number of damaged files that were found since the start.
    damaged_files: u64,
    /// True until all of those files are replaced.
    repairing: bool,
}

impl ScrubRow {
    pub(super) fn of(gathered: &Gathered) -> ScrubRow {
        let engines = || gathered.engines.iter().map(|engine| engine.scrub);
        let passes: Option<Vec<_>> = engines().map(|it| it.last_pass).collect();
        ScrubRow {
            last_pass_ms: passes.into_iter().flatten().max().map(millis),
            damaged_files: gathered.damaged_files,
            repairing: engines().any(|it| it.is_repairing),
        }
    }
}
