//! Writes a node's part of a new cluster from a backup. `tercetd restore` creates a cluster of one
//! node, and with `--restore-from` all initial members start from the backup. [`recover`] makes
//! such a backup from a surviving node.
//!
//! # How it works
//!
//! 1. [`Backup::open`] reads and validates the whole file before anything is written.
//! 2. [`Backup::check_memory`] decodes the node's shards, and checks that it can hold them all.
//!    [`Backup::check_disk`] does the same for their files.
//! 3. [`Backup::write`] reads the file again. Each snapshot is converted for the new cluster
//!    ([`Restoration`]) and saved. Each engine's WAL is then created with its replicas and
//!    snapshots. An empty batch follows them as proof of their sync, so that a damaged WAL cannot
//!    be mistaken for one that was never written.
//! 4. The manifest is written with the member list. Before that no engine starts from the
//!    directory, and afterwards the node starts normally.
//!
//! Only one group's decoded state is in memory at a time. Snapshots are streamed, and pages of
//! message bodies are copied one by one.
//!
//! # Invariants
//!
//! - A crash leaves either a complete directory, or one that the next restore clears.
//! - The new cluster has a new id, so no client or node mistakes it for the old cluster.

mod fit;
pub mod recover;
mod sections;
mod shards;
mod source;

pub use fit::Share;

use crate::config::REPLICATION;
use engine::cluster::PeerAddresses;
use engine::engine::InitialMember;
use engine::ids::{ClusterId, GroupId, Incarnation, Index, RestoreMark, Term};
use engine::machine::meta::{Node, Standing};
use engine::machine::{Corrupt, Times};
use engine::restore::{Restoration, Source};
use engine::wal::high_water_mark::HighWaterMark;
use engine::wal::{Closing, Record, SEGMENTS_MIN, Wal, WalConfig, WalError, Write};
use node::host::environment::{random_secret, random_seed};
use node::storage::data_dir::{DataDir, DirError, Manifest, new_cluster};
use node::storage::files::sync_dir;
use node::storage::wal::{high_water, segments};
use node::storage::{pages, snapshots};
use shards::{EngineDirs, GroupSaver};
use std::fs::OpenOptions;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use tracing::{info, warn};
use wire::backup::{BackupError, Head, Parser, Part};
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
    /// The node could not load the state.
    #[error(
        "E156 the backup {file:?} does not fit in {memory_mib} MiB of memory: this node's shards need about {state_mib} MiB, and may take 7/8 of it. Start more nodes with --restore-from, or give this one a --memory of at least {}MiB",
        (state_mib * 8).div_ceil(7)
    )]
    NoMemory {
        /// The path of the backup.
        file: PathBuf,
        /// The node's memory.
        memory_mib: u64,
        /// The memory that the node's shards need, extrapolated for one that alone is too large.
        state_mib: u64,
    },
    /// The data directory's file system is too small.
    #[error(
        "E157 the restore needs {needed_mib} MiB in {path:?}, which has {free_mib} MiB free. Free space on its volume, then run the restore again"
    )]
    NoDisk {
        /// The data directory.
        path: PathBuf,
        /// The space that the restore would take.
        needed_mib: u64,
        /// The free space.
        free_mib: u64,
    },
    /// The node has founded a cluster from a backup that it is no longer given.
    #[error(
        "E158 {path:?} belongs to a cluster that was to start from a backup, but {what}. Start all initial members with the same --restore-from, --peers and --shards. To begin anew, empty the data directories of all of them"
    )]
    Unfinished {
        /// The data directory.
        path: PathBuf,
        /// The reason why the restore cannot go on.
        what: &'static str,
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
    /// The size of each section, by group.
    section_bytes: Vec<u64>,
}

/// A restored group, with the log position of its snapshot.
struct SavedGroup {
    group: GroupId,
    index: Index,
    term: Term,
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
        let mut section_bytes = Vec::new();
        let mut current_group = 0;
        let mut meta = Vec::new();
        read(file, identities, &mut |part| {
            match part {
                Part::Head(it) => head = Some(it),
                Part::Section(it) => {
                    current_group = it.group;
                    section_bytes.push(it.length);
                }
                Part::Bytes(piece) if current_group == GroupId::META.0 => {
                    meta.extend_from_slice(piece)
                }
                Part::Bytes(_) | Part::SectionEnd => {}
            }
            Ok(())
        })?;

        let head = head.expect("a whole backup has a head");
        let source =
            Source::of(&head, &meta).map_err(|why| undecodable(file, GroupId::META, why))?;
        let identities = identities.to_vec();
        Ok(Backup { file: file.to_owned(), identities, head, source, section_bytes })
    }

    /// The backup's header.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// The shard layout of the cluster that was backed up.
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// The checksum that is the same on all initial members of a new cluster that restore this
    /// backup with equal results.
    pub fn mark(&self, shards: u32, peers: &PeerAddresses) -> RestoreMark {
        let Head { cluster, taken_us, .. } = self.head;
        let facts =
            (cluster, taken_us, &self.section_bytes, shards, peers, env!("CARGO_PKG_VERSION"));
        RestoreMark(wire::crc::sum(format!("{facts:?}").as_bytes()))
    }

    /// Returns the parameters of a restore into the cluster that `manifest` describes. The new
    /// fencing tokens follow `now_us`, a Unix time in microseconds.
    fn conversion(&self, manifest: &Manifest, now_us: u64) -> Restoration {
        let member = |it: &InitialMember| Node {
            node: it.node,
            incarnation: it.incarnation,
            engines: manifest.engines,
            standing: Standing::In,
            address: it.address.clone(),
        };
        let members = Vec::from_iter(manifest.initial_members.iter().map(member));
        let nodes = Vec::from_iter(members.iter().map(|it| it.node));

        Restoration {
            from: ClusterId(self.head.cluster),
            to: manifest.cluster,
            source: self.source,
            shards: manifest.shards,
            cache_bytes_max: manifest.cache_bytes_max,
            times: Times { taken_us: self.head.taken_us, now_us },
            members,
            placement: self.source.place(manifest.shards, &nodes, REPLICATION),
            secret: random_secret(),
        }
    }

    /// Restores the backup as a cluster of one node, into a directory that
    /// [`DataDir::begin_restore`] has prepared, and returns the written manifest. `template`
    /// supplies the node's identity, the new cache size, and a shard count that
    /// [`Source::can_become`] accepts. `address` is the node's advertised address.
    ///
    /// # Errors
    /// [`RestoreError`] if the restore fails. No node will then start from the directory.
    pub fn restore(
        &self,
        dir: &DataDir,
        template: Manifest,
        address: String,
    ) -> Result<Manifest, RestoreError> {
        let Manifest { node, incarnation, shards, .. } = template;
        self.check_disk(dir, &Share { shards, node, nodes: &[node] })?;

        let initial_members = vec![InitialMember { node, incarnation, address }];
        let manifest = Manifest { cluster: new_cluster(), initial_members, ..template };
        let manifest = self.write(dir, manifest, unix_us())?;
        dir.end_restore()?;
        Ok(manifest)
    }

    /// Writes one initial member's shards of the cluster that `manifest` describes, and then the
    /// manifest with the member list. All members must pass the same `now_us`, the Unix time in
    /// microseconds that the new fencing tokens follow.
    ///
    /// # Errors
    /// [`RestoreError`] if the restore fails.
    pub fn write(
        &self,
        dir: &DataDir,
        manifest: Manifest,
        now_us: u64,
    ) -> Result<Manifest, RestoreError> {
        if now_us < self.head.taken_us {
            warn!(
                "the backup's timestamp is ahead of this host's clock; fencing tokens continue from the backup's timestamp"
            );
        }

        let conversion = self.conversion(&manifest, now_us);
        let failed = |why| RestoreError::Write { path: dir.path().to_owned(), why };
        let engine_dirs = prepare_engine_dirs(dir, manifest.engines).map_err(failed)?;
        let mut saver = GroupSaver::new(self, &conversion, manifest.node, &engine_dirs, &failed);
        sections::read(self, &mut |section, piece| saver.on_piece(section, piece))?;

        let GroupSaver { groups, meta_state, .. } = saver;
        create_wals(dir, &engine_dirs, &manifest, &groups).map_err(failed)?;
        sync_dir(dir.path()).map_err(failed)?;

        // A manifest stores the member list as a snapshot of the meta shard's state. It completes
        // the directory, so it is written last.
        let manifest = Manifest { nodes: meta_state, ..manifest };
        dir.replace(&manifest).map_err(failed)?;

        info!(
            from = %conversion.from,
            cluster = %conversion.to,
            groups = groups.len(),
            replicas = groups.len(),
            shards = manifest.shards,
            bytes = self.section_bytes.iter().sum::<u64>(),
            age_s = now_us.saturating_sub(self.head.taken_us) / 1_000_000,
            dir = %dir.path().display(),
            "restored"
        );
        Ok(manifest)
    }

    fn damaged(&self, what: &str) -> RestoreError {
        RestoreError::Damaged { file: self.file.clone(), what: what.to_owned() }
    }
}

/// The Unix time in microseconds.
pub fn unix_us() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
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
