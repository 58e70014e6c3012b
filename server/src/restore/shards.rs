//! Saves the snapshots and pages of a node's groups of the new cluster.
//!
//! One group of the backup may become several. So its snapshot is first copied into the data
//! directory, and decoded from there once for each new group. Each new group keeps only the message
//! bodies of its own queues.

use super::sections::Piece;
use super::{Backup, RestoreError, SavedGroup, undecodable};
use engine::ids::{GroupId, Index, NodeId, Term};
use engine::machine::BodyPage;
use engine::restore::{BackupPages, Restoration, RestoredGroup};
use node::storage::pages;
use node::storage::snapshots::{self, Writing};
use std::io;
use std::path::{Path, PathBuf};
use tracing::warn;
use wire::backup::Section;
use wire::topology::engine_of_group;

/// Saves the groups of a backup in the engines' directories, as the sections are read.
pub(super) struct GroupSaver<'a> {
    backup: &'a Backup,
    conversion: &'a Restoration,
    node: NodeId,
    dirs: &'a EngineDirs,
    write_failed: &'a dyn Fn(io::Error) -> RestoreError,
    /// The copy of the current section's snapshot, once that has begun.
    copy: Option<Writing>,
    /// The new groups that are saved so far.
    pub groups: Vec<SavedGroup>,
    /// The state of the new meta shard, which every node needs as its member list.
    pub meta_state: Vec<u8>,
}

impl<'a> GroupSaver<'a> {
    pub(super) fn new(
        backup: &'a Backup,
        conversion: &'a Restoration,
        node: NodeId,
        dirs: &'a EngineDirs,
        write_failed: &'a dyn Fn(io::Error) -> RestoreError,
    ) -> GroupSaver<'a> {
        let (groups, meta_state) = Default::default();
        GroupSaver { backup, conversion, node, dirs, write_failed, copy: None, groups, meta_state }
    }

    /// Handles the next piece of a section.
    pub(super) fn on_piece(
        &mut self,
        section: &Section,
        piece: Piece<'_>,
    ) -> Result<(), RestoreError> {
        let old = SavedGroup {
            group: GroupId(section.group),
            index: Index(section.index),
            term: Term(section.term),
        };
        let dir = self.dirs.of(old.group);

        let own = self.conversion.own_successors(self.node, old.group);
        if own.is_empty() && old.group != GroupId::META {
            return Ok(());
        }

        match piece {
            Piece::Page(page, file) => {
                pages::save(dir, old.group, page, file).map_err(self.write_failed)
            }
            Piece::Snapshot(bytes) => self.add_to_copy(&old, bytes).map_err(self.write_failed),
            Piece::End(pages) => {
                let copy = self.copy.take().expect("a snapshot precedes the end");
                copy.finish().map_err(self.write_failed)?;

                if old.group == GroupId::META {
                    let meta = self.decode_copy(&old, pages, old.group)?;
                    self.meta_state = meta.meta_state().unwrap_or_default().to_vec();
                }
                own.iter().try_for_each(|group| self.save_successor(&old, pages, *group))?;

                match own.contains(&old.group) {
                    true => Ok(()),
                    false => self.dirs.remove_copies(&old, pages).map_err(self.write_failed),
                }
            }
        }
    }

    fn add_to_copy(&mut self, old: &SavedGroup, bytes: &[u8]) -> io::Result<()> {
        let SavedGroup { group, index, term } = *old;
        let copy = match &mut self.copy {
            Some(copy) => copy,
            None => self.copy.insert(Writing::begin(self.dirs.of(group), group, index, term)?),
        };
        copy.add(bytes)
    }

    /// Saves the new `group`, which the backup's group `old` becomes. The one with the old group's
    /// id comes last, because its files replace the copies.
    fn save_successor(
        &mut self,
        old: &SavedGroup,
        old_pages: &BackupPages,
        group: GroupId,
    ) -> Result<(), RestoreError> {
        let GroupSaver { backup, conversion, dirs, write_failed, .. } = *self;
        let restored = self.decode_copy(old, old_pages, group)?;
        for messages in &restored.lost {
            warn!(%group, shard = %group.label(), "{messages} are left out: no survivor had their bodies");
        }

        // Shards may have been split in the old cluster, or by this restore.
        if conversion.shards > backup.source.bootstrap_shards {
            dirs.divide_pages(old.group, &old_pages.pages(), group, &restored)
                .map_err(write_failed)?;
        }
        if group == old.group {
            snapshots::remove(dirs.of(group), group, old.index).map_err(write_failed)?;
        }

        let saved = SavedGroup { group, ..*old };
        dirs.save(&saved, restored).map_err(write_failed)?;
        self.groups.push(saved);
        Ok(())
    }

    /// Builds the new `group` from the copy of the snapshot of `old`.
    fn decode_copy(
        &self,
        old: &SavedGroup,
        old_pages: &BackupPages,
        group: GroupId,
    ) -> Result<RestoredGroup, RestoreError> {
        let mut decoder = self.conversion.decoder(group);
        let mut decoded = Ok(());
        let mut feed = |piece: &[u8]| {
            if decoded.is_ok() {
                decoded = decoder.feed(piece);
            }
        };

        let exists = snapshots::load(self.dirs.of(old.group), old.group, old.index, &mut feed);
        let exists = exists.map_err(io::Error::other).map_err(self.write_failed)?;
        if !exists {
            return Err((self.write_failed)(io::ErrorKind::NotFound.into()));
        }

        let restored = decoded.and_then(|()| decoder.finish(old_pages));
        restored.map_err(|why| undecodable(&self.backup.file, old.group, why))
    }
}

/// The directories of the new node's engines.
pub(super) struct EngineDirs(pub(super) Vec<PathBuf>);

impl EngineDirs {
    /// Returns the directory of the engine that hosts `group`.
    fn of(&self, group: GroupId) -> &Path {
        let engines = u32::try_from(self.0.len()).expect("engines are limited");
        &self.0[engine_of_group(group.0, engines) as usize]
    }

    /// Writes the page files of the restored `group`. It copies the pages listed in `saved` from
    /// the backup's group `source`, keeping only the message bodies that belong to `group`.
    ///
    /// If `group` is `source`, the original pages are overwritten or removed. When `source` is
    /// divided into several groups, make that call last, because the other calls need the original
    /// pages.
    fn divide_pages(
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

    /// Removes the copies of a backup's group whose id has no replica on this node.
    fn remove_copies(&self, old: &SavedGroup, old_pages: &BackupPages) -> io::Result<()> {
        let dir = self.of(old.group);
        old_pages.pages().into_iter().try_for_each(|page| pages::remove(dir, old.group, page))?;
        snapshots::remove(dir, old.group, old.index)
    }

    /// Saves a group's snapshot after the page files that it refers to are durable.
    fn save(&self, saved: &SavedGroup, restored: RestoredGroup) -> io::Result<()> {
        let SavedGroup { group, index, term } = *saved;
        pages::sync(self.of(group))?;

        let mut file = Writing::begin(self.of(group), group, index, term)?;
        restored.write(|piece| file.add(piece))?;
        file.finish()
    }
}
