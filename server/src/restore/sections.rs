//! Reads the sections of a backup. Each has one group's page files, followed by its snapshot.

use super::{Backup, RestoreError, undecodable};
use engine::ids::GroupId;
use engine::restore::BackupPages;
use wire::backup::{Part, Section};

/// A part of a section.
pub(super) enum Piece<'a> {
    /// The number and the whole file of a page of message bodies.
    Page(u64, &'a [u8]),
    /// The next bytes of the snapshot. Every section has at least one such piece.
    Snapshot(&'a [u8]),
    /// The end of the section, which had these pages.
    End(&'a BackupPages),
}

/// The receiver of the pieces.
type Each<'a> = dyn FnMut(&Section, Piece<'_>) -> Result<(), RestoreError> + 'a;

/// The section that is being read.
struct OpenSection {
    header: Section,
    /// The bytes that are not passed on yet, because they may be the start of a page.
    held: Vec<u8>,
    pages: BackupPages,
    has_snapshot_begun: bool,
}

/// Reads a backup that has been validated, and passes on the pieces of each section.
pub(super) fn read(backup: &Backup, each: &mut Each<'_>) -> Result<(), RestoreError> {
    let mut open = None;
    super::read(&backup.file, &backup.identities, &mut |part| match part {
        Part::Head(head) if head != backup.head => {
            Err(backup.damaged("it changed while it was being read"))
        }
        Part::Head(_) => Ok(()),
        Part::Section(header) if header.index == 0 => {
            Err(backup.damaged("a group's snapshot has log index 0"))
        }
        Part::Section(header) => {
            let (held, pages) = Default::default();
            open = Some(OpenSection { header, held, pages, has_snapshot_begun: false });
            Ok(())
        }
        Part::Bytes(bytes) => {
            open.as_mut().expect("bytes are a section's").add(backup, bytes, each)
        }
        Part::SectionEnd => open.take().expect("a section begins before it ends").end(each),
    })
}

impl OpenSection {
    fn add(
        &mut self,
        backup: &Backup,
        bytes: &[u8],
        each: &mut Each<'_>,
    ) -> Result<(), RestoreError> {
        if self.has_snapshot_begun {
            return each(&self.header, Piece::Snapshot(bytes));
        }

        self.held.extend_from_slice(bytes);
        let undecodable = |why| undecodable(&backup.file, GroupId(self.header.group), why);
        while let Some((page, length)) = self.pages.take(&self.held).map_err(undecodable)? {
            each(&self.header, Piece::Page(page, &self.held[..length]))?;
            self.held.drain(..length);
        }

        self.has_snapshot_begun = BackupPages::end_at(&self.held);
        if self.has_snapshot_begun {
            each(&self.header, Piece::Snapshot(&self.held))?;
        }
        Ok(())
    }

    fn end(self, each: &mut Each<'_>) -> Result<(), RestoreError> {
        if !self.has_snapshot_begun {
            each(&self.header, Piece::Snapshot(&self.held))?;
        }
        each(&self.header, Piece::End(&self.pages))
    }
}
