//! Saves the snapshots and pages of the new cluster's groups. One group of the backup may become several.

use engine::ids::{GroupId, Index, Term};
use engine::machine::BodyPage;
use engine::restore::RestoredGroup;
use node::storage::{pages, snapshots};
use std::io;
use std::path::{Path, PathBuf};
use wire::topology::engine_of_group;

/// The directories of the new node's engines.
pub(super) struct EngineDirs(pub(super) Vec<PathBuf>);

impl EngineDirs {
    /// The directory of a group's engine.
    pub(super) fn of(&self, group: GroupId) -> &Path {
        let engines = u32::try_from(self.0.len()).expect("engines are limited");
        &self.0[engine_of_group(group.0, engines) as usize]
    }

    /// Gives `group` its part of the pages that were saved under `source`. If the two groups are the same, that
    /// overwrites the pages, so the source must be processed last.
    pub(super) fn divide_pages(
        &self,
        source: GroupId,
        saved: &[u64],
        group: GroupId,
        restored: &RestoredGroup,
    ) -> io::Result<()> {
        for &page in saved {
            if let Some(usage) = restored.pages.get(&page) {
                let file = pages::load(self.of(source), source, page)?;
                let (_, bodies) = BodyPage::from_file(&file).map_err(io::Error::other)?;
                let file = bodies.to_file((group, page), restored.level, Some(usage));
                pages::save(self.of(group), group, page, &file)?;
            } else if group == source {
                pages::remove(self.of(source), source, page)?;
            }
        }
        Ok(())
    }

    /// Saves a group's snapshot, once its pages are durable.
    pub(super) fn save(
        &self,
        group: GroupId,
        index: Index,
        term: Term,
        snapshot: Vec<u8>,
    ) -> io::Result<()> {
        pages::sync(self.of(group))?;
        snapshots::save(self.of(group), group, index, term, snapshot).map(drop)
    }
}
