//! Reads the journal that the last run has left, and completes the WALs from it.
//!
//! The high-water mark of a WAL that cannot be completed still names the journal, so recovery
//! reports the damage.

use crate::storage::wal::high_water;
use crate::storage::wal::segments::{self, ReadError};
use engine::wal::high_water_mark::{self, HighWaterMark};
use engine::wal::journal::{self, JournaledBatch, Missing};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The state of the last run's journal after [`finish`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// No WAL needs the journal, and its file is gone.
    Finished,
    /// A WAL could not be completed. The journal's file must stay as it is, because the missing
    /// files may be put back.
    StillNeeded,
}

/// Copies the batches that only the journal has into the WALs of a node's `engines`, and removes
/// the journal. Call this before anything else reads or changes the WALs.
///
/// # Errors
/// When the disk is full or broken. The call may be repeated.
pub fn finish(data_dir: &Path, engines: u32, segment_bytes: u64) -> io::Result<Outcome> {
    let journal = Leftover::load(data_dir)?;
    let mut outcome = Outcome::Finished;
    for engine in 0..engines {
        let is_complete = complete_wal(data_dir, engine, segment_bytes, &journal)?;
        if !is_complete {
            outcome = Outcome::StillNeeded;
        }
    }

    if outcome == Outcome::Finished {
        unless_missing(fs::remove_file(super::path(data_dir)))?;
    }
    Ok(outcome)
}

/// Returns true if the engine's WAL needs no journal from now on.
fn complete_wal(
    data_dir: &Path,
    engine: u32,
    segment_bytes: u64,
    journal: &Leftover,
) -> io::Result<bool> {
    let marks = high_water::load(data_dir, engine)?;
    let mark = match high_water_mark::read(marks.copies()) {
        Ok(Some(mark)) if mark.journal.is_some() => mark,
        Ok(_) => return Ok(true),
        // Recovery reports a mark that cannot be read. It may have named the journal.
        Err(_) => return Ok(journal.0.is_empty()),
    };
    let Some(batches) = journal::read(&journal.0, engine, mark) else { return Ok(false) };

    let engine_dir = segments::engine_dir(data_dir, engine);
    for slot in BTreeSet::from_iter(batches.iter().map(|batch| batch.slot)) {
        let path = segments::path(&engine_dir, slot);
        let is_complete = complete_segment(&path, slot, segment_bytes, &batches)?;
        if !is_complete {
            return Ok(false);
        }
    }

    // An engine whose directory is gone has lost its data, which its start reports.
    unless_missing(high_water::create(data_dir, engine, HighWaterMark { journal: None, ..mark }))?;
    Ok(true)
}

/// Writes the batches that the segment in `slot` lacks, and syncs it. Returns false if its file is
/// missing, cut short, unreadable or another segment.
fn complete_segment(
    path: &Path,
    slot: u32,
    segment_bytes: u64,
    batches: &[JournaledBatch<'_>],
) -> io::Result<bool> {
    let file = unless_missing(File::options().write(true).open(path))?;
    let Some(file) = file else { return Ok(false) };
    if file.metadata()?.len() < segment_bytes {
        return Ok(false);
    }

    let missing = match segments::map(path, segment_bytes) {
        Ok(segment) => journal::missing_from(batches, slot, &segment),
        Err(ReadError::Lost { .. }) => None,
        Err(ReadError::Io(error)) => return Err(error),
    };
    let Some(missing) = missing else { return Ok(false) };

    for Missing { offset, pages } in missing {
        file.write_all_at(&pages, offset as u64)?;
    }
    file.sync_data()?;
    Ok(true)
}

/// The contents of the last run's journal. It is empty if the file is missing or unreadable.
pub struct Leftover(Vec<u8>);

/// The slot and the bytes of each of a WAL's segments.
pub type Segments<'a> = Vec<(u32, Cow<'a, [u8]>)>;

impl Leftover {
    /// Reads a data directory's journal.
    ///
    /// # Errors
    /// An I/O error that does not mean that the file is lost.
    pub fn load(data_dir: &Path) -> io::Result<Leftover> {
        match unless_missing(fs::read(super::path(data_dir))) {
            Err(error) if segments::is_lost(&error) => Ok(Leftover(Vec::new())),
            read => Ok(Leftover(read?.unwrap_or_default())),
        }
    }

    /// Does for one engine what [`finish`] does, but only to `segments` and `marks` in memory. It
    /// is for a directory that must not be changed.
    pub fn replay_in_memory(
        &self,
        engine: u32,
        segments: &mut Segments<'_>,
        marks: &mut high_water::Found,
    ) {
        let Ok(Some(mark)) = high_water_mark::read(marks.copies()) else { return };
        let Some(batches) = journal::read(&self.0, engine, mark) else { return };

        let mut incomplete_slots = BTreeSet::from_iter(batches.iter().map(|batch| batch.slot));
        for (slot, segment) in segments {
            let Some(missing) = journal::missing_from(&batches, *slot, segment) else { continue };
            for Missing { offset, pages } in missing {
                segment.to_mut()[offset..offset + pages.len()].copy_from_slice(&pages);
            }
            incomplete_slots.remove(slot);
        }

        if incomplete_slots.is_empty() {
            *marks = high_water::Found::of(HighWaterMark { journal: None, ..mark });
        }
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
