//! Regrouping: changing the number of engines in a data directory to N, which redistributes the
//! Raft groups among the engines' WALs. This module does the file I/O for the logic in [`regroup`].
//!
//! 1. [`DataDir::regroup`] does a dry run of rewriting the WALs. That finds damage, and measures
//!    the required disk space.
//! 2. It builds the N new engines in the staging directory `DIR/regroup-N/`, and syncs them. Their
//!    snapshot and page files are hard links to those of the old engines.
//! 3. It replaces the manifest with one that has N engines. This is the commit point.
//! 4. [`DataDir::finish_regroup`] moves each staged engine to `DIR/engine-KK`, and removes the
//!    staging directory.
//!
//! A crash can leave `regroup-N` behind. If the manifest has N engines, the change was committed,
//! so step 4 is repeated. Otherwise the staging directory is removed.
//!
//! # Invariants
//!
//! - N differs from the old count, and no staging directory exists when step 2 begins. A manifest
//!   with N engines therefore proves that `regroup-N` was committed.
//! - While `DIR/regroup-N/engine-KK` exists, it has not been moved yet. `DIR/engine-KK` is then
//!   still the old engine's directory, which step 4 may remove.

use super::{DataDir, DirError, Manifest, io_error};
use crate::host::{clock, environment};
use crate::storage::files::sync_dir;
use crate::storage::wal::high_water;
use crate::storage::wal::segments::{self, engine_dir};
use crate::storage::{pages, snapshots, stamps};
use engine::cluster::NodeRecord;
use engine::cluster::regroup::{self, NewWal, OldWal, RegroupError, WalShape};
use engine::outage::regroup_stamps;
use engine::wal::Write;
use memmap2::Mmap;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use wire::topology::engine_of_group;

/// The start of a staging directory's name.
const STAGING: &str = "regroup-";

/// The reason why a data directory's number of engines cannot be changed. The directory is left
/// unmodified.
#[derive(Debug, thiserror::Error)]
pub enum RegroupRefusal {
    /// The WALs cannot be rewritten.
    #[error(transparent)]
    Wals(#[from] RegroupError),
    /// The disk has too little free space to change the engine count.
    #[error(
        "the new engines' WALs need {} MiB of disk space, but {} MiB are free. Free some space, or lower --segments-max",
        needed.div_ceil(1 << 20),
        free >> 20
    )]
    Disk {
        /// The required space, in bytes.
        needed: u64,
        /// The free space, in bytes.
        free: u64,
    },
    /// An engine's directory is a symbolic link or a mount point, which a rename cannot replace.
    #[error("{0:?} is a symbolic link or a mount point. Move its contents into the data directory")]
    Elsewhere(PathBuf),
    /// A file cannot be read or staged.
    #[error("the engines' files cannot be copied: {0}")]
    Io(#[from] io::Error),
}

/// The WAL files of one engine from before the change of the engine count.
struct Source {
    segments: Vec<(u32, Mmap)>,
    high_water: high_water::Found,
}

impl DataDir {
    /// Changes the number of engines from `manifest.engines` to `record.engines`. Returns the new
    /// manifest, or a refusal that leaves the directory unmodified. Call
    /// [`DataDir::finish_regroup`] first, in case an earlier change was interrupted.
    ///
    /// # Errors
    /// [`DirError`] if writing the new manifest fails, or if the staged files cannot be moved or
    /// removed. The node must not start then. At the next start, `finish_regroup` completes or
    /// discards the change.
    pub fn regroup(
        &self,
        manifest: &Manifest,
        record: NodeRecord,
        segments_max: u32,
    ) -> Result<Result<Manifest, RegroupRefusal>, DirError> {
        let free = environment::disk_free_bytes(&self.path).unwrap_or(u64::MAX);
        if let Err(refusal) = self.stage(manifest, record.engines, segments_max, free) {
            self.finish_regroup(manifest)?;
            return Ok(Err(refusal));
        }

        // Writing the manifest is the commit point.
        let regrouped = manifest.with_record(record);
        self.write(&regrouped)?;
        self.finish_regroup(&regrouped)?;
        Ok(Ok(regrouped))
    }

    /// Completes a change of the engine count if the manifest has committed it, and discards any
    /// uncommitted change. Call this before reading the engines' files.
    ///
    /// # Errors
    /// [`DirError::Permission`] if access to a file is denied, and [`DirError::Io`] if a file
    /// operation fails for another reason.
    pub fn finish_regroup(&self, manifest: &Manifest) -> Result<(), DirError> {
        let count = |name: &String| name.strip_prefix(STAGING)?.parse::<u32>().ok();
        for engines in self.names()?.iter().filter_map(count) {
            let staging = self.staging(engines);

            // The change was committed if the manifest has the staged number of engines.
            let finish = || {
                if engines == manifest.engines {
                    self.install(&staging, engines)?;
                }
                remove(&staging)?;
                sync_dir(&self.path)
            };
            finish().map_err(|e| io_error(&self.path, &e, "changing the number of engines"))?;
        }
        Ok(())
    }

    /// Returns the directory of each engine, without completing an interrupted change of the engine
    /// count.
    ///
    /// # Errors
    /// An I/O error if the staging directory cannot be read.
    pub fn find_engine_dirs(&self, manifest: &Manifest) -> io::Result<Vec<PathBuf>> {
        let staging = self.staging(manifest.engines);
        let find = |engine| {
            let staged = engine_dir(&staging, engine);
            Ok(if staged.try_exists()? { staged } else { engine_dir(&self.path, engine) })
        };
        (0..manifest.engines).map(find).collect()
    }

    fn staging(&self, engines: u32) -> PathBuf {
        self.path.join(format!("{STAGING}{engines}"))
    }

    /// Builds the directories of `engines` new engines in the staging directory, and syncs them.
    /// `free` is the free disk space, in bytes.
    fn stage(
        &self,
        manifest: &Manifest,
        engines: u32,
        segments_max: u32,
        free: u64,
    ) -> Result<(), RegroupRefusal> {
        assert!(engines != manifest.engines, "the manifest distinguishes old from new");

        // Map the old WALs into memory. An `OldWal` borrows a list of slices, which in turn borrow
        // the mappings, so each of the three needs a variable.
        let sources = (0..manifest.engines).map(|engine| self.read_wal(manifest, engine));
        let sources = sources.collect::<Result<Vec<Source>, RegroupRefusal>>()?;
        let slices: Vec<Vec<(u32, &[u8])>> = sources.iter().map(Source::slices).collect();
        let old = old_wals(&sources, &slices);

        // A dry run finds damage, and measures the required disk space.
        let segment_bytes = manifest.segment_bytes;
        let shape = WalShape { segment_bytes, segments_max, seed: environment::random_seed() };
        let rewrite = WalRewrite { record: manifest.record(), old: &old, engines, shape };
        let planned = rewrite.dry_run()?;
        let needed = needed_segments(&planned, manifest.engines, segments_max) * segment_bytes;
        if needed > free {
            return Err(RegroupRefusal::Disk { needed, free });
        }

        // Create the new engines, and write their WALs.
        let staging = self.staging(engines);
        create_empty_engines(&staging, manifest, engines)?;
        let mut files = SegmentFiles { staging: &staging, manifest, open: BTreeMap::new() };
        rewrite.write_durably(&mut files)?;

        // Give the new engines the old engines' other files.
        self.link_files(manifest.engines, engines, snapshots::dir)?;
        self.link_files(manifest.engines, engines, pages::dir)?;
        self.stage_stamps(manifest, engines)?;

        // The staging directory must be durable before the new manifest commits it.
        sync_dir(&staging)?;
        Ok(sync_dir(&self.path)?)
    }

    /// Memory-maps an engine's WAL segments, and loads its high-water mark. A missing WAL is not an
    /// error, because an engine has none before its first start or in the middle of a repair.
    fn read_wal(&self, manifest: &Manifest, engine: u32) -> Result<Source, RegroupRefusal> {
        let dir = engine_dir(&self.path, engine);
        let device = fs::metadata(&self.path)?.dev();
        for path in [dir.join("wal"), snapshots::dir(&dir), pages::dir(&dir), dir.clone()] {
            let found = unless_missing(fs::symlink_metadata(&path))?;
            if found.is_some_and(|it| it.is_symlink() || it.dev() != device) {
                return Err(RegroupRefusal::Elsewhere(path));
            }
        }

        let mut segments = Vec::new();
        for (slot, path) in unless_missing(segments::list(&dir))?.unwrap_or_default() {
            let map = segments::map(&path, manifest.segment_bytes);
            segments.push((slot, map.map_err(io::Error::from)?));
        }
        Ok(Source { segments, high_water: high_water::load(&self.path, engine)? })
    }

    /// Hard-links each snapshot or page file into the staging directory of the engine that will
    /// host the file's Raft group. `old` and `engines` are the engine counts before and after the
    /// change. `kind` maps an engine's directory to its snapshot or page subdirectory.
    fn link_files(&self, old: u32, engines: u32, kind: fn(&Path) -> PathBuf) -> io::Result<()> {
        let staged = |engine| kind(&engine_dir(&self.staging(engines), engine));
        for from in 0..old {
            let rows = unless_missing(fs::read_dir(kind(&engine_dir(&self.path, from))))?;
            for row in rows.into_iter().flatten() {
                let row = row?;
                let name = row.file_name();
                let group = name.to_str().and_then(group_of_file);
                if let Some(group) = group.filter(|group| engine_of_group(*group, old) == from) {
                    fs::hard_link(row.path(), staged(engine_of_group(group, engines)).join(name))?;
                }
            }
        }

        for engine in 0..engines {
            sync_dir(&staged(engine))?;
        }
        Ok(())
    }

    fn stage_stamps(&self, manifest: &Manifest, engines: u32) -> io::Result<()> {
        let old = (0..manifest.engines).map(|engine| stamps::load(&engine_dir(&self.path, engine)));
        let old = Vec::from_iter(old);
        let boot = stamps::boot_id();
        let unix_ms = clock::unix_ms();
        let now = clock::now();
        let new = regroup_stamps(&old, manifest.cluster, boot, now, unix_ms, engines);

        let staging = self.staging(engines);
        for (engine, stamp) in (0..).zip(new) {
            stamps::save(&engine_dir(&staging, engine), &stamp)?;
        }
        Ok(())
    }

    /// Moves the remaining staged engines into the data directory, and removes old engines numbered
    /// `engines` or higher.
    fn install(&self, staging: &Path, engines: u32) -> io::Result<()> {
        let files =
            |root: &Path, engine| [engine_dir(root, engine), high_water::outer_path(root, engine)];
        for engine in 0..engines {
            for (from, to) in files(staging, engine).iter().zip(files(&self.path, engine)) {
                if from.try_exists()? {
                    remove(&to)?;
                    fs::rename(from, to)?;
                }
            }
        }

        for engine in engines..engine::cluster::limits::ENGINES_MAX {
            for path in files(&self.path, engine) {
                remove(&path)?;
            }
        }
        sync_dir(&self.path)
    }
}

impl Source {
    fn slices(&self) -> Vec<(u32, &[u8])> {
        self.segments.iter().map(|(slot, map)| (*slot, &map[..])).collect()
    }
}

/// Describes each of `sources` as an `OldWal`. `slices` has the result of `Source::slices` for
/// each.
fn old_wals<'a>(sources: &'a [Source], slices: &'a [Vec<(u32, &'a [u8])>]) -> Vec<OldWal<'a>> {
    let mut wals = Vec::with_capacity(sources.len());
    for (source, segments) in sources.iter().zip(slices) {
        wals.push(OldWal { segments, high_water_mark: source.high_water.copies() });
    }
    wals
}

/// Creates the directory `staging`, and in it `engines` engine directories. Each has the first
/// segments of a WAL, and empty directories for snapshots and pages.
fn create_empty_engines(staging: &Path, manifest: &Manifest, engines: u32) -> io::Result<()> {
    fs::create_dir(staging)?;
    for dir in (0..engines).map(|engine| engine_dir(staging, engine)) {
        segments::ensure_sparse(&dir, manifest.segment_bytes, manifest.writer)?;
        snapshots::prepare(&dir)?;
        pages::prepare(&dir)?;
    }
    Ok(())
}

/// The inputs for rewriting the `old` WALs as the WALs of `engines` new engines.
struct WalRewrite<'a> {
    record: NodeRecord,
    old: &'a [OldWal<'a>],
    engines: u32,
    shape: WalShape,
}

impl WalRewrite<'_> {
    /// Describes the new WALs, without writing them.
    fn dry_run(&self) -> Result<Vec<NewWal>, RegroupError> {
        regroup::rewrite_wals(&self.record, self.old, self.engines, self.shape, &mut |_, _, _| {})
    }

    /// Writes the new WALs to `files`, syncs them, and then saves their high-water marks.
    fn write_durably(&self, files: &mut SegmentFiles<'_>) -> Result<(), RegroupRefusal> {
        let wals = self.write_segments(files)?;

        // Only each engine's last segment is still open. `files` has synced the earlier ones.
        for segment in files.open.values() {
            segment.file.sync_all()?;
        }
        for (engine, wal) in (0..).zip(wals) {
            high_water::create(files.staging, engine, wal.high_water_mark)?;
        }
        Ok(())
    }

    /// Writes the batches of the new WALs to `files`, and describes those WALs.
    fn write_segments(&self, files: &mut SegmentFiles<'_>) -> Result<Vec<NewWal>, RegroupRefusal> {
        // The callback cannot return an error, so it keeps the first one and skips later writes.
        let mut written = Ok(());
        let mut write = |engine, at, bytes: &[u8]| {
            if written.is_ok() {
                written = files.write(engine, at, bytes);
            }
        };
        let wals =
            regroup::rewrite_wals(&self.record, self.old, self.engines, self.shape, &mut write)?;
        written?;
        Ok(wals)
    }
}

/// The WAL segment files that are being written to the staging directory.
struct SegmentFiles<'a> {
    staging: &'a Path,
    manifest: &'a Manifest,
    /// Maps a new engine's number to the segment that is being written.
    open: BTreeMap<u32, OpenSegment>,
}

struct OpenSegment {
    slot: u32,
    file: File,
}

impl SegmentFiles<'_> {
    /// Performs one write of a new engine's WAL.
    fn write(&mut self, engine: u32, at: Write, bytes: &[u8]) -> io::Result<()> {
        // Sync and close the engine's previous segment when its WAL moves on to another.
        if let Entry::Occupied(open) = self.open.entry(engine)
            && open.get().slot != at.slot
        {
            open.remove().file.sync_all()?;
        }

        let segment = match self.open.entry(engine) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(place) => {
                let dir = engine_dir(self.staging, engine);

                // `stage` has created only the first `SEGMENTS_MIN` segments.
                if at.slot >= segments::SEGMENTS_MIN {
                    let Manifest { segment_bytes, writer, .. } = *self.manifest;
                    segments::create_sparse(&dir, at.slot, segment_bytes, writer)?;
                }
                let file = File::options().write(true).open(segments::path(&dir, at.slot))?;
                place.insert(OpenSegment { slot: at.slot, file })
            }
        };
        segment.file.write_all_at(bytes, at.offset)
    }
}

/// Returns the free disk space that a change of the engine count requires, in segments. It is the
/// larger of:
/// - the total size of the new `wals`, which are written while the old ones still exist;
/// - `segments_max` for each added engine, because its WAL can later grow to that size.
fn needed_segments(wals: &[NewWal], old_engines: u32, segments_max: u32) -> u64 {
    let staged = wals.iter().map(|wal| u64::from(wal.segments.max(segments::SEGMENTS_MIN))).sum();
    let added = (wals.len() as u64).saturating_sub(old_engines.into());
    u64::max(staged, added * u64::from(segments_max))
}

/// Parses the Raft group number from the file name of a snapshot or page, such as `g7-1203.page` or
/// `g7.diverged`.
fn group_of_file(name: &str) -> Option<u32> {
    let (group, _) = name.strip_prefix('g')?.split_once(['-', '.'])?;
    group.parse().ok()
}

/// Removes a file or a directory tree, if it exists.
fn remove(path: &Path) -> io::Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    unless_missing(removed).map(drop)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests;
