//! Reads a file recovered from another surviving node (`--with`). The file's pages and snapshots
//! are indexed first, and read on demand.

use crate::restore::{self, RestoreError};
use engine::ids::{GroupId, Index, Term};
use engine::machine::{BodyPage, Corrupt};
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use wire::backup::{HEAD_BYTES, Head, Part, SECTION_BYTES, SUM_BYTES};

/// The number of bytes to read from the start of a page file to learn the file's length.
const PAGE_FRONT_BYTES: u64 = 8;

/// A validated input file: either the data recovered from another surviving node, or a backup.
pub(super) struct OtherSurvivor {
    pub(super) path: PathBuf,
    pub(super) head: Head,
    file: File,
    /// The location of each group's data in the file, indexed by group number.
    groups: Vec<GroupIndex>,
}

/// The byte ranges of one group's pages and snapshot in the file, and the position of its last log
/// entry.
struct GroupIndex {
    last: (Term, Index),
    pages: BTreeMap<u64, Range<u64>>,
    snapshot: Range<u64>,
}

impl OtherSurvivor {
    /// Validates another survivor's file, and indexes the pages and the snapshot of each group in
    /// it.
    pub(super) fn open(path: &Path) -> Result<OtherSurvivor, RestoreError> {
        let mut head = None;
        let mut sections = Vec::new();
        let no_decryption_keys = &[];
        restore::read(path, no_decryption_keys, &mut |part| {
            match part {
                Part::Head(it) => head = Some(it),
                Part::Section(it) => sections.push(it),
                Part::Bytes(_) | Part::SectionEnd => {}
            }
            Ok(())
        })?;

        let file = File::open(path)
            .map_err(|why| RestoreError::Unreadable { file: path.to_owned(), why })?;
        let head = head.expect("a whole backup has a head");
        let mut other = OtherSurvivor { path: path.to_owned(), head, file, groups: Vec::new() };

        // After the file's head, each section has a header, its content and a checksum.
        let mut section_start = HEAD_BYTES as u64;
        for section in sections {
            let content_start = section_start + SECTION_BYTES as u64;
            let content_end = content_start + section.length;
            let last_entry = (Term(section.term), Index(section.index));
            other.groups.push(other.index_group(last_entry, content_start..content_end)?);
            section_start = content_end + SUM_BYTES as u64;
        }
        Ok(other)
    }

    /// Indexes the byte range `section` of the file, which contains a group's pages of message
    /// bodies and then its snapshot. `last` is the position of the group's last log entry.
    fn index_group(
        &self,
        last: (Term, Index),
        section: Range<u64>,
    ) -> Result<GroupIndex, RestoreError> {
        let mut pages = BTreeMap::new();
        let mut rest = section;
        while let Some((page, range)) = self.page_at_start_of(&rest)? {
            rest.start = range.end;
            pages.insert(page, range);
        }
        Ok(GroupIndex { last, pages, snapshot: rest })
    }

    /// Validates the page with which the byte range `rest` starts, and returns the page's number
    /// and its byte range. Returns `None` if `rest` does not start with a page header.
    fn page_at_start_of(
        &self,
        rest: &Range<u64>,
    ) -> Result<Option<(u64, Range<u64>)>, RestoreError> {
        let first_bytes = |count: u64| rest.start..rest.end.min(rest.start + count);

        let front = self.read(&first_bytes(PAGE_FRONT_BYTES))?;
        let Some(length) = BodyPage::file_bytes(&front) else { return Ok(None) };

        let range = first_bytes(length as u64);
        let ((_group, page), _bodies) =
            BodyPage::from_file(&self.read(&range)?).map_err(|why| self.undecodable_page(why))?;
        Ok(Some((page, range)))
    }

    fn undecodable_page(&self, why: Corrupt) -> RestoreError {
        let file = self.path.clone();
        let what = format!("a page of messages: {why}");
        match why {
            Corrupt::Version { .. } => RestoreError::OtherVersion { file, what },
            _ => RestoreError::Damaged { file, what },
        }
    }

    /// The term and the index of a group's last entry, or `None` if the file predates the split
    /// that created the group.
    pub(super) fn last(&self, group: GroupId) -> Option<(Term, Index)> {
        self.groups.get(group.0 as usize).map(|it| it.last)
    }

    pub(super) fn snapshot(&self, group: GroupId) -> Result<Vec<u8>, RestoreError> {
        self.read(&self.groups[group.0 as usize].snapshot)
    }

    /// Reads a page file's content, or returns `None` if this survivor lacks the page.
    pub(super) fn page(&self, group: GroupId, page: u64) -> Result<Option<Vec<u8>>, RestoreError> {
        self.groups[group.0 as usize].pages.get(&page).map(|range| self.read(range)).transpose()
    }

    fn read(&self, range: &Range<u64>) -> Result<Vec<u8>, RestoreError> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let read = self.file.read_exact_at(&mut bytes, range.start);
        read.map(|()| bytes)
            .map_err(|why| RestoreError::Unreadable { file: self.path.clone(), why })
    }
}
