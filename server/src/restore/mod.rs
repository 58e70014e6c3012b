//! `tercetd restore`: creates the data directory of a new single-node cluster from a backup.
//! [`recover`] makes such a backup from a surviving node.
//!
//! # How it works
//!
//! 1. [`Backup::open`] reads and validates the whole file before anything is written.
//! 2. [`DataDir::begin_restore`] marks an empty directory as being restored.
//! 3. [`Backup::restore`] reads the file again, one group at a time. Each snapshot is converted for
//!    the new cluster ([`Restoration`]) and saved. Each engine's WAL is then created with its
//!    replicas and snapshots. An empty batch follows them as proof of their sync, so that a damaged
//!    WAL cannot be mistaken for one that was never written.
//! 4. The manifest is written. This is the commit point: before it the directory is refused, and
//!    after it the node starts normally.
//!
//! One group's snapshot, its decoded state and its converted form are in memory at the same time.
//! Pages of message bodies are copied one by one. If the new cluster has more shards, an old
//! group's snapshot is decoded once for each new group that it is divided into. Each new group
//! keeps only the message bodies of its own queues.
//!
//! # Invariants
//!
//! - A crash leaves either a complete directory, or one without a manifest, which no node starts
//!   from and the next restore clears.
//! - The new cluster's id is random, so no client or node mistakes it for the old cluster.

pub mod recover;
mod shards;
mod source;

use engine::engine::InitialMember;
use engine::ids::{ClusterId, GroupId, Incarnation, Index, Term};
use engine::machine::meta::{Node, Standing};
use engine::machine::{Corrupt, Times};
use engine::restore::{BackupPages, Restoration, RestoredGroup, Source};
use engine::wal::high_water_mark::HighWaterMark;
use engine::wal::{Closing, Record, SEGMENTS_MIN, Wal, WalConfig, WalError, Write};
use node::host::environment::{random_secret, random_seed};
use node::storage::data_dir::{DataDir, DirError, Manifest, new_cluster};
use node::storage::files::sync_dir;
use node::storage::wal::{high_water, segments};
use node::storage::{pages, snapshots};
use shards::EngineDirs;
use std::fs::OpenOptions;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use tracing::{info, warn};
use wire::backup::{BackupError, Head, Parser, Part, Section};
use wire::topology::engine_of_group;

/// The size of each read from a backup file, in bytes.
const READ_BYTES: usize = 1 << 20;

/// An error of `tercetd restore`.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The file can't be read.
    #[error("E124 cannot read the backup {file:?}: {why}. Check its path and permissions")]
    Unreadable {
        /// The path of the backup.
        file: PathBuf,
        /// The operating system's error.
        why: io::Error,
    },
    /// The file is encrypted, and no key for it is available.
    #[error("E129 cannot decrypt the backup {file:?}: {what}")]
    Encrypted {
        /// The path of the backup.
        file: PathBuf,
        /// The cause and the remedy.
        what: String,
    },
    /// The file is corrupt or truncated.
    #[error("E125 {file:?} is not a valid backup: {what}. Use another copy or another backup")]
    Damaged {
        /// The path of the backup.
        file: PathBuf,
        /// The description of the damage.
        what: String,
    },
    /// An incompatible version wrote the file.
    #[error(
        "E126 this version cannot read the backup {file:?}: {what}. Restore it with the version that wrote it"
    )]
    OtherVersion {
        /// The path of the backup.
        file: PathBuf,
        /// The part of the backup that this version does not support.
        what: String,
    },
    /// The data directory cannot be used for a restore.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// Writing to the data directory failed.
    #[error(
        "E127 restoring into {path:?} failed: {why}. Check the disk and its free space, then run the restore again"
    )]
    Write {
        /// The data directory.
        path: PathBuf,
        /// The operating system's error.
        why: io::Error,
    },
}

/// A backup that has been read to its end and validated.
#[derive(Debug)]
pub struct Backup {
    file: PathBuf,
    identities: Vec<PathBuf>,
    head: Head,
    source: Source,
    bytes: u64,
}

/// A restored group, with the log position of its snapshot.
struct SavedGroup {
    group: GroupId,
    index: Index,
    term: Term,
}

/// A section of the backup that is being read. It contains one group's pages, followed by that
/// group's snapshot.
struct OpenSection {
    header: Section,
    /// The bytes that are not saved yet. At the section's end, they are the snapshot.
    unsaved: Vec<u8>,
    saved_pages: BackupPages,
}

/// Saves the groups of a backup in the engines' directories, as the parts of the file are read.
struct GroupSaver<'a> {
    backup: &'a Backup,
    conversion: &'a Restoration,
    dirs: &'a EngineDirs,
    write_failed: &'a dyn Fn(io::Error) -> RestoreError,
    /// The current section, or `None` between sections.
    section: Option<OpenSection>,
    /// The new groups that are saved so far.
    groups: Vec<SavedGroup>,
    /// The state of the new meta shard, once that group is saved.
    meta_state: Vec<u8>,
}

impl Backup {
    /// Reads and validates a whole backup. `identities` are age identity files, for an encrypted
    /// backup.
    ///
    /// # Errors
    /// [`RestoreError`] if the file is unreadable, damaged, truncated, or from an incompatible
    /// version.
    pub fn open(file: &Path, identities: &[PathBuf]) -> Result<Backup, RestoreError> {
        // Keep only the file's head and the meta shard's section, which describe the old cluster.
        let mut head = None;
        let mut bytes = 0;
        let mut current_group = 0;
        let mut meta = Vec::new();
        read(file, identities, &mut |part| {
            match part {
                Part::Head(it) => head = Some(it),
                Part::Section(it) => current_group = it.group,
                Part::Bytes(piece) => {
                    bytes += piece.len() as u64;
                    if current_group == GroupId::META.0 {
                        meta.extend_from_slice(piece);
                    }
                }
                Part::SectionEnd => {}
            }
            Ok(())
        })?;

        let head = head.expect("a whole backup has a head");
        let source =
            Source::of(&head, &meta).map_err(|why| undecodable(file, GroupId::META, why))?;
        Ok(Backup { file: file.to_owned(), identities: identities.to_vec(), head, source, bytes })
    }

    /// The backup's header.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// The shard layout of the cluster that was backed up.
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// Restores the backup into a directory that [`DataDir::begin_restore`] has prepared, and
    /// returns the written manifest. That manifest is based on `template`, which supplies the
    /// node's identity, the new cache size, and a shard count that [`Source::can_become`] accepts.
    /// `address` is the node's advertised address.
    ///
    /// # Errors
    /// [`RestoreError`] if the restore fails. No node will then start from the directory.
    pub fn restore(
        &self,
        dir: &DataDir,
        template: Manifest,
        address: String,
    ) -> Result<Manifest, RestoreError> {
        let now_us = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
        let now_us = u64::try_from(now_us).unwrap_or(u64::MAX);
        if now_us < self.head.taken_us {
            warn!(
                "the backup's timestamp is ahead of this host's clock; fencing tokens continue from the backup's timestamp"
            );
        }

        let Manifest { node, incarnation, .. } = template;
        let conversion = Restoration {
            from: ClusterId(self.head.cluster),
            to: new_cluster(),
            source: self.source,
            shards: template.shards,
            cache_bytes_max: template.cache_bytes_max,
            times: Times { taken_us: self.head.taken_us, now_us },
            node: Node {
                node,
                incarnation,
                engines: template.engines,
                standing: Standing::In,
                address: address.clone(),
            },
            secret: random_secret(),
        };

        let failed = |why| RestoreError::Write { path: dir.path().to_owned(), why };
        let engine_dirs = prepare_engine_dirs(dir, template.engines).map_err(failed)?;
        let (groups, meta_state) = self.restore_groups(&conversion, &engine_dirs, &failed)?;
        create_wals(dir, &engine_dirs, &template, &groups).map_err(failed)?;
        sync_dir(dir.path()).map_err(failed)?;

        // The manifest is the commit point, so it is written last.
        let manifest = Manifest {
            cluster: conversion.to,
            initial_members: vec![InitialMember { node, incarnation, address }],
            // A manifest stores the member list as a snapshot of the meta shard's state.
            nodes: meta_state,
            ..template
        };
        dir.replace(&manifest).map_err(failed)?;
        dir.end_restore()?;

        info!(
            from = %conversion.from,
            cluster = %conversion.to,
            groups = groups.len(),
            shards = manifest.shards,
            bytes = self.bytes,
            age_s = now_us.saturating_sub(self.head.taken_us) / 1_000_000,
            dir = %dir.path().display(),
            "restored"
        );
        Ok(manifest)
    }

    /// Reads the backup again, and saves every group's pages and snapshot. Returns the new groups,
    /// and the new meta shard's state.
    fn restore_groups(
        &self,
        conversion: &Restoration,
        dirs: &EngineDirs,
        failed: &dyn Fn(io::Error) -> RestoreError,
    ) -> Result<(Vec<SavedGroup>, Vec<u8>), RestoreError> {
        let mut saver = GroupSaver {
            backup: self,
            conversion,
            dirs,
            write_failed: failed,
            section: None,
            groups: Vec::new(),
            meta_state: Vec::new(),
        };
        read(&self.file, &self.identities, &mut |part| saver.on_part(part))?;
        Ok((saver.groups, saver.meta_state))
    }

    /// Builds the new `group` from the snapshot and the pages of the backup's group `source`, and
    /// logs the messages that are lost.
    fn convert(
        &self,
        conversion: &Restoration,
        source: GroupId,
        group: GroupId,
        snapshot: &[u8],
        carried: &BackupPages,
    ) -> Result<RestoredGroup, RestoreError> {
        let restored = conversion.group(group, snapshot, carried);
        let restored = restored.map_err(|why| undecodable(&self.file, source, why))?;
        for messages in &restored.lost {
            warn!(%group, shard = %group.label(), "{messages} are left out: no survivor had their bodies");
        }
        Ok(restored)
    }

    fn damaged(&self, what: &str) -> RestoreError {
        RestoreError::Damaged { file: self.file.clone(), what: what.to_owned() }
    }
}

impl GroupSaver<'_> {
    /// Handles the next part of the backup file.
    fn on_part(&mut self, part: Part<'_>) -> Result<(), RestoreError> {
        match part {
            Part::Head(head) if head != self.backup.head => {
                Err(self.backup.damaged("it changed while it was being read"))
            }
            Part::Head(_) => Ok(()),
            Part::Section(header) => {
                let saved_pages = BackupPages::default();
                self.section = Some(OpenSection { header, unsaved: Vec::new(), saved_pages });
                Ok(())
            }
            Part::Bytes(piece) => self.save_complete_pages(piece),
            Part::SectionEnd => self.save_snapshots(),
        }
    }

    /// Appends `piece` to the current section, and saves each page that is now complete.
    fn save_complete_pages(&mut self, piece: &[u8]) -> Result<(), RestoreError> {
        let OpenSection { header, unsaved, saved_pages } =
            self.section.as_mut().expect("bytes are a section's");
        let group = GroupId(header.group);
        unsaved.extend_from_slice(piece);

        let undecodable = |why| undecodable(&self.backup.file, group, why);
        loop {
            let complete_page = saved_pages.take(unsaved).map_err(undecodable)?;
            let Some((page, length)) = complete_page else { return Ok(()) };
            pages::save(self.dirs.of(group), group, page, &unsaved[..length])
                .map_err(self.write_failed)?;
            unsaved.drain(..length);
        }
    }

    /// Ends the current section, and saves a snapshot for each new group that the section's group
    /// becomes. There can be several if the new cluster has more shards than the backup.
    fn save_snapshots(&mut self) -> Result<(), RestoreError> {
        let GroupSaver { backup, conversion, dirs, write_failed, .. } = *self;
        // A section has pages and then a snapshot. Only the snapshot is still unsaved.
        let OpenSection { header, unsaved: snapshot, saved_pages } =
            self.section.take().expect("a section begins before it ends");
        let old_group = GroupId(header.group);
        let index = Index(header.index);
        let term = Term(header.term);
        if index == Index::ZERO {
            return Err(backup.damaged("a group's snapshot has log index 0"));
        }

        // Shards may have been split in the old cluster, or by this restore.
        let has_split_shards = conversion.shards > backup.source.bootstrap_shards;

        for new_group in conversion.successors(old_group) {
            let restored =
                backup.convert(conversion, old_group, new_group, &snapshot, &saved_pages)?;

            // Keep the meta shard's state for the manifest, which stores it as the member list.
            if new_group == GroupId::META {
                self.meta_state =
                    Restoration::state(&restored.snapshot).unwrap_or_default().to_vec();
            }

            // The pages were saved under `old_group`. After a split, each new group keeps only the
            // message bodies of its own queues.
            if has_split_shards {
                dirs.divide_pages(old_group, &saved_pages.pages(), new_group, &restored)
                    .map_err(write_failed)?;
            }
            dirs.save(new_group, index, term, restored.snapshot).map_err(write_failed)?;
            self.groups.push(SavedGroup { group: new_group, index, term });
        }
        Ok(())
    }
}

/// Builds the error for a snapshot that was read intact from the backup file but cannot be decoded.
fn undecodable(file: &Path, group: GroupId, why: Corrupt) -> RestoreError {
    let file = file.to_owned();
    let what = format!("group {group}: {why}");
    match why {
        Corrupt::Version { .. } => RestoreError::OtherVersion { file, what },
        _ => RestoreError::Damaged { file, what },
    }
}

/// Passes each part of a backup file to `each`, and checks that the file is complete.
pub(super) fn read(
    path: &Path,
    identities: &[PathBuf],
    each: &mut dyn FnMut(Part<'_>) -> Result<(), RestoreError>,
) -> Result<(), RestoreError> {
    let refused = |why: BackupError| {
        let file = path.to_owned();
        let what = why.to_string();
        match why {
            BackupError::NewerFormat { .. } => RestoreError::OtherVersion { file, what },
            _ => RestoreError::Damaged { file, what },
        }
    };

    let mut file = source::open(path, identities)?;
    let mut parser = Parser::default();
    let mut piece = vec![0; READ_BYTES];
    loop {
        let count = match file.read(&mut piece) {
            Ok(0) => break,
            Ok(count) => count,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
            Err(e) => return Err(source::failed(path, e)),
        };

        // The parser's callback cannot fail, so keep the first error and skip the later parts.
        let mut callback_result = Ok(());
        let parse_result = parser.feed(&piece[..count], &mut |part| {
            if callback_result.is_ok() {
                callback_result = each(part);
            }
        });
        callback_result?;
        parse_result.map_err(refused)?;
    }

    parser.finish().map_err(refused)
}

/// Creates each engine's directories for snapshots and pages.
fn prepare_engine_dirs(dir: &DataDir, engines: u32) -> io::Result<EngineDirs> {
    let paths = Vec::from_iter((0..engines).map(|engine| segments::engine_dir(dir.path(), engine)));
    for path in &paths {
        snapshots::prepare(path).and(pages::prepare(path))?;
    }
    Ok(EngineDirs(paths))
}

/// Creates each engine's WAL with the `groups` that belong to that engine, and stores the WAL's
/// high-water mark.
fn create_wals(
    dir: &DataDir,
    engine_dirs: &EngineDirs,
    manifest: &Manifest,
    groups: &[SavedGroup],
) -> io::Result<()> {
    for (engine, engine_dir) in (0..).zip(&engine_dirs.0) {
        let is_here =
            |restored: &&SavedGroup| engine_of_group(restored.group.0, manifest.engines) == engine;
        let groups_here: Vec<&SavedGroup> = groups.iter().filter(is_here).collect();
        let mark = create_wal(engine_dir, manifest, manifest.incarnation, &groups_here)?;
        high_water::create(dir.path(), engine, mark)?;
    }
    Ok(())
}

/// Creates an engine's WAL, with a replica and a snapshot recorded for each restored group. Returns
/// the WAL's high-water mark, the position that recovery must reach when the node starts.
fn create_wal(
    engine_dir: &Path,
    manifest: &Manifest,
    incarnation: Incarnation,
    groups: &[&SavedGroup],
) -> io::Result<HighWaterMark> {
    let mut wal = create_empty_wal(engine_dir, manifest, groups)?;
    for restored in groups {
        let SavedGroup { group, index, term } = **restored;
        wal.append(Record::Replica { group, replica: Some(incarnation) });
        wal.append(Record::Vote { group, term, vote: None });
        wal.append(Record::Snapshot { group, index, term });
    }

    // Closing the WAL yields its writes one at a time, and finally its high-water mark.
    loop {
        let Write { slot, offset, position, .. } = match wal.close() {
            Closing::Write(write) => write,
            Closing::Sync => unreachable!("a restored WAL has no journal"),
            Closing::Done(mark) => return Ok(mark),
        };
        let segment = OpenOptions::new().write(true).open(segments::path(engine_dir, slot))?;
        segment.write_all_at(wal.in_flight(), offset)?;
        segment.sync_all()?;
        wal.on_synced(position);
    }
}

/// Creates an engine's first segments, and returns a WAL on them that has no records yet and
/// accepts those of `groups`.
fn create_empty_wal(
    engine_dir: &Path,
    manifest: &Manifest,
    groups: &[&SavedGroup],
) -> io::Result<Wal> {
    let Manifest { segment_bytes, writer, .. } = *manifest;
    segments::ensure_sparse(engine_dir, segment_bytes, writer)?;
    let mut maps = Vec::new();
    for (slot, path) in segments::list(engine_dir)? {
        let map = segments::map(&path, segment_bytes)?;
        maps.push((slot, map));
    }

    // Recovering from blank segments yields an empty WAL. There is no high-water mark to reach yet,
    // and no record to replay.
    let blank: Vec<(u32, &[u8])> = maps.iter().map(|(slot, map)| (*slot, &map[..])).collect();
    let group_ids = groups.iter().map(|restored| restored.group).collect();
    let config = WalConfig { segment_bytes, segments_max: SEGMENTS_MIN, groups: group_ids };
    let high_water_mark = None;
    let not_blank = |_: WalError| io::Error::other("a newly created WAL segment is not empty");
    Wal::recover(config, random_seed(), &blank, high_water_mark, &mut |_replayed| {})
        .map_err(not_blank)
}

#[cfg(test)]
mod growth_tests;
#[cfg(test)]
mod tests;
