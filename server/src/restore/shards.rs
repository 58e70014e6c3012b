//! Saves the snapshots and pages of the new cluster's groups. One group of the backup may become
//! several.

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
    /// Returns the directory of the engine that hosts `group`.
    pub(super) fn of(&self, group: GroupId) -> &Path {
        let engines = u32::try_from(self.0.len()).expect("engines are limited");
        &self.0[engine_of_group(group.0, engines) as usize]
    }

    /// Writes the page files of the restored `group`. It copies the pages listed in `saved` from
    /// the backup's group `source`, keeping only the message bodies that belong to `group`.
    ///
    /// If `group` is `source`, the original pages are overwritten or removed. When `source` is
    /// divided into several groups, make that call last, because the other calls need the original
    /// pages.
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

    /// Saves a group's snapshot after the page files that it refers to are durable.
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
