//! The data directory: its lock, and the manifest that records the node's identity.
//!
//! ```text
//! DIR/LOCK                  locked while a node runs; contains its process id
//! DIR/MANIFEST              the node's identity, in the encoding of a `Codec`
//! DIR/ORIGIN                exists if the cluster was bootstrapped without --peers, or restored (`markers`)
//! DIR/SECURITY              the last security mode, once the node has been secured (`markers`)
//! DIR/STOPPED               exists while the node must not start (`markers`)
//! DIR/RESTORING             exists while a restore creates the directory
//! DIR/JOURNAL               the engines' last batches, if they commit in groups (`wal::journal`)
//! DIR/engine-KK/            the WAL, snapshots and pages of engine K
//! DIR/engine-KK.witness     the high-water mark of that WAL (`wal::high_water`)
//! DIR/engine-KK.damaged-N/  the data of engine K before it was rebuilt; only `recover` reads it (`data_plane::repair`)
//! DIR/regroup-N/            N new engines, while the node changes its number of engines (`regroup`)
//! ```
//!
//! The manifest is written with cluster id 0 when the directory is created. It is rewritten with
//! the cluster and its initial members when the node joins ([`crate::bootstrap`]), and again at
//! every membership change. A restarted node contacts the members in its manifest, and learns of
//! later changes from them.
//!
//! The manifest also has the node's incarnation, a random id that is drawn when the directory is
//! created. Peers use it to tell a node that kept its data from one whose disk was wiped.
//!
//! A lost manifest is not rebuilt from the WALs. The node is replaced instead.
//!
//! # Invariants
//!
//! - Only the holder of `LOCK` reads or writes the directory.
//! - The manifest is replaced atomically, and is durable before anything acts on it.
//! - Unknown files are not touched, except that a change of the engine count replaces whole engine
//!   directories.

mod markers;
mod regroup;

pub use regroup::RegroupRefusal;

use super::files::sync_dir;
use super::wal::Writer;
use engine::cluster::NodeRecord;
use engine::engine::InitialMember;
use engine::ids::{ClusterId, Incarnation, NodeId};
use engine::machine::meta::Meta;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The newest data directory format that this build reads.
pub const FORMAT: u32 = 5;
/// The largest manifest that is read, in bytes.
const MANIFEST_BYTES_MAX: u64 = 4 << 20;
const MANIFEST: &str = "MANIFEST";
const MANIFEST_NEW: &str = "MANIFEST.new";
const LOCK: &str = "LOCK";
const RESTORING: &str = "RESTORING";
/// The name prefix of the engines' directories.
const ENGINE_DIR_PREFIX: &str = "engine-";
/// The entry that a new file system has in its root directory.
const LOST_AND_FOUND: &str = "lost+found";
/// The remedy for a lost manifest. Only the manifest says whether the node has peers.
const LOST_MANIFEST: &str =
    "replace the node. If it has no peers, restore a backup instead (`tercetd restore`)";

/// A node's identity and settings, as stored in its data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    /// The cluster; [`ClusterId::NONE`] until the node joins one.
    pub cluster: ClusterId,
    /// The node's id.
    pub node: NodeId,
    /// The directory's incarnation.
    pub incarnation: Incarnation,
    /// The number of engines. Only [`DataDir::regroup`] changes it once the node belongs to a
    /// cluster.
    pub engines: u32,
    /// The cluster's number of shards.
    pub shards: u32,
    /// The cache's memory budget for one shard. It must be the same on all nodes: eviction is part
    /// of applying the log, so replicas with different budgets would diverge.
    pub cache_bytes_max: u64,
    /// The size of a WAL segment. It never changes.
    pub segment_bytes: u64,
    /// The method of writing the WAL.
    pub writer: Writer,
    /// The report of the benchmark that chose `writer`.
    pub writer_why: String,
    /// The cluster's initial members; empty until the node joins. A member whose address is unknown
    /// has an empty address.
    pub initial_members: Vec<InitialMember>,
    /// The last known member list, as a snapshot of the meta shard ([`engine::machine::meta`]). If
    /// it is empty, the members are the initial ones.
    pub nodes: Vec<u8>,
    /// The engines that were reset to an empty WAL after damage, in ascending order. They must not
    /// create their initial Raft groups again, because they have forgotten their votes and could
    /// vote twice in one term.
    pub renewed: Vec<u32>,
}

impl Manifest {
    /// True if the node belongs to a cluster.
    pub fn has_cluster(&self) -> bool {
        self.cluster != ClusterId::NONE
    }

    /// The stored member list, or `None` if only the initial members are known.
    pub fn known_nodes(&self) -> Option<Meta> {
        Meta::restore(&self.nodes).ok()
    }

    /// The fields of the manifest that the bootstrap and repair logic uses.
    pub fn record(&self) -> NodeRecord {
        let Manifest { cluster, node, incarnation, engines, shards, cache_bytes_max, .. } = *self;
        let Manifest { initial_members, nodes, renewed, .. } = self.clone();
        NodeRecord {
            cluster,
            node,
            incarnation,
            engines,
            shards,
            cache_bytes_max,
            initial_members,
            nodes,
            renewed,
        }
    }

    /// Returns a copy of this manifest, updated with the fields of `record`.
    pub fn with_record(&self, record: NodeRecord) -> Manifest {
        let NodeRecord { cluster, node, incarnation, engines, shards, cache_bytes_max, .. } =
            record;
        let NodeRecord { initial_members, nodes, renewed, .. } = record;
        Manifest {
            cluster,
            node,
            incarnation,
            engines,
            shards,
            cache_bytes_max,
            initial_members,
            nodes,
            renewed,
            ..self.clone()
        }
    }
}

/// The text encoding of a [`Manifest`]. The server supplies it, which keeps TOML out of this crate.
#[derive(Clone, Copy, Debug)]
pub struct Codec {
    /// Encodes a manifest as the complete text of its file.
    pub encode: fn(&Manifest) -> String,
    /// Validates and parses the whole text of the file.
    pub decode: fn(&str) -> Result<Manifest, DecodeError>,
}

/// The reason why a [`Codec`] cannot decode a manifest.
#[derive(Debug)]
pub enum DecodeError {
    /// The text is damaged, for the given reason.
    Damaged(String),
    /// The text is intact, but its format number is above [`FORMAT`].
    NewerFormat(i64),
}

/// The reason why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DirError {
    /// The path is not a directory.
    #[error("E110 {path:?} is not a directory. Correct --data-dir")]
    NotADirectory {
        /// The data directory.
        path: PathBuf,
    },
    /// Permission was denied, or the file system is read-only.
    #[error(
        "E111 no permission to use the data directory {path:?}: {what}. Make the user that runs tercetd its owner"
    )]
    Permission {
        /// The data directory.
        path: PathBuf,
        /// The operation that failed.
        what: String,
    },
    /// Another process has locked the directory.
    #[error("E112 the data directory {path:?} is in use by another process{}. Stop that process, or use another --data-dir", pid.map_or(String::new(), |p| format!(" (pid {p})")))]
    InUse {
        /// The data directory.
        path: PathBuf,
        /// The id of the process that holds the lock, if known.
        pid: Option<u32>,
    },
    /// The data directory was written by a newer version.
    #[error(
        "E113 the data directory {path:?} has format {got}, but this version reads only formats up to {FORMAT}. Start the newer version"
    )]
    NewerFormat {
        /// The data directory.
        path: PathBuf,
        /// The directory's format version.
        got: i64,
    },
    /// The directory belongs to another node.
    #[error(
        "E114 the data directory {path:?} belongs to node {kept}, but this node is configured as {asked}. Correct --node or --data-dir"
    )]
    OtherNode {
        /// The data directory.
        path: PathBuf,
        /// The node id in the manifest.
        kept: NodeId,
        /// The configured node id.
        asked: NodeId,
    },
    /// The directory belongs to another cluster.
    #[error(
        "E115 the data directory {path:?} belongs to cluster {kept}, but the nodes in --peers do not: {why}. Correct --data-dir or --peers"
    )]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// The cluster id in the manifest.
        kept: ClusterId,
        /// A description of what the nodes in `--peers` answered.
        why: String,
    },
    /// The manifest is damaged.
    #[error(
        "E116 the MANIFEST in {path:?} is damaged: {why}. Keep the directory under another name, and {LOST_MANIFEST}"
    )]
    Damaged {
        /// The data directory.
        path: PathBuf,
        /// A description of the damage.
        why: String,
    },
    /// There is engine data, but no manifest.
    #[error(
        "E117 {path:?} has engine data but no MANIFEST. Put the MANIFEST back. Otherwise keep the directory under another name, and {LOST_MANIFEST}"
    )]
    NoManifest {
        /// The data directory.
        path: PathBuf,
    },
    /// There is engine data, but the manifest is from before the node joined a cluster.
    #[error(
        "E134 {path:?} has engine data, but its MANIFEST is an old copy from before the node joined a cluster. Put the newest MANIFEST back. Otherwise keep the directory under another name, and {LOST_MANIFEST}"
    )]
    OldManifest {
        /// The data directory.
        path: PathBuf,
    },
    /// The configuration names a node that the cluster does not have.
    #[error(
        "E118 --peers lists node {node}, which is not a member of cluster {cluster}. Correct --peers. To add a node, start it and run `tercet cluster add-node`"
    )]
    UnknownPeer {
        /// The id of the unknown peer.
        node: NodeId,
        /// The cluster's id.
        cluster: ClusterId,
    },
    /// The target directory of a restore is not empty.
    #[error(
        "E122 the data directory {path:?} is not empty: it contains {what}. Restore into an empty --data-dir"
    )]
    NotEmpty {
        /// The data directory.
        path: PathBuf,
        /// The name of an entry in the directory.
        what: String,
    },
    /// A restore into the directory was interrupted.
    #[error(
        "E123 the data directory {path:?} is incomplete, because a restore into it was interrupted. Run `tercetd restore` again, or remove the directory"
    )]
    Unfinished {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory belongs to a node that was removed from its cluster.
    #[error(
        "E121 node {node} (data directory {path:?}) was removed from cluster {cluster}. To add it again, start it with an empty --data-dir and run `tercet cluster add-node`"
    )]
    Removed {
        /// The data directory.
        path: PathBuf,
        /// The removed node's id.
        node: NodeId,
        /// The cluster's id.
        cluster: ClusterId,
    },
    /// The directory has more engines than the cluster has shards.
    #[error(
        "E128 the data directory {path:?} was created for {engines} engines, but cluster {cluster} has {shards} shards, and each engine needs at least one. Start with an empty --data-dir and --engines {shards} or fewer"
    )]
    IdleEngines {
        /// The data directory.
        path: PathBuf,
        /// The cluster's id.
        cluster: ClusterId,
        /// The directory's number of engines.
        engines: u32,
        /// The cluster's number of shards.
        shards: u32,
    },
    /// The node must stay stopped. The string is the E136, E137 or E138 message from
    /// [`DataDir::explain_halt`].
    #[error("{0}")]
    Halted(String),
    /// Any other I/O error.
    #[error("E119 cannot use the data directory {path:?}: {what}. Check the disk")]
    Io {
        /// The data directory.
        path: PathBuf,
        /// The operation and its error.
        what: String,
    },
}

/// A data directory. This process holds the directory's lock until this value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    codec: Codec,
    /// The lock is held while this file is open. A directory that is only read may have none.
    _lock: Option<File>,
}

impl DataDir {
    /// Returns true if a node or a restore has used the directory before.
    pub fn exists(path: &Path) -> bool {
        path.join(LOCK).exists() || path.join(MANIFEST).exists()
    }

    /// Locks a directory for this process. A missing directory is created with mode 0700.
    ///
    /// # Errors
    /// [`DirError`] if the path is not a directory, is in use, or is not accessible.
    pub fn take(path: &Path, codec: Codec) -> Result<DataDir, DirError> {
        let failed = |e: std::io::Error, what: &str| io_error(path, &e, what);
        match std::fs::metadata(path) {
            Ok(meta) if !meta.is_dir() => {
                return Err(DirError::NotADirectory { path: path.to_owned() });
            }
            Ok(_) => {}
            Err(e) if e.kind() == ErrorKind::NotFound => {
                let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
                made.map_err(|e| failed(e, "creating it"))?;

                // Make the new entry durable. A relative path of one component has an empty parent.
                let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
                let parent = parent.unwrap_or(".".as_ref());
                sync_dir(parent).map_err(|e| failed(e, "syncing its parent"))?;
            }
            Err(e) => return Err(failed(e, "reading its metadata")),
        }

        // The lock file contains its holder's process id, so truncate it only once the lock is
        // held.
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut lock = options.open(path.join(LOCK)).map_err(|e| failed(e, "opening LOCK"))?;
        lock_exclusively(path, &mut lock)?;
        let written = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
        written.map_err(|e| failed(e, "writing LOCK"))?;

        let path = path.canonicalize().map_err(|e| failed(e, "resolving its path"))?;
        Ok(DataDir { path, codec, _lock: Some(lock) })
    }

    /// Locks an existing directory without writing to it, so that it may be on a read-only volume.
    ///
    /// # Errors
    /// [`DirError`] if the directory is in use, or is not accessible.
    pub fn take_to_read(path: &Path, codec: Codec) -> Result<DataDir, DirError> {
        let mut lock = match File::open(path.join(LOCK)) {
            Err(e) if e.kind() == ErrorKind::NotFound => None,
            opened => Some(opened.map_err(|e| io_error(path, &e, "opening LOCK"))?),
        };
        if let Some(lock) = &mut lock {
            lock_exclusively(path, lock)?;
        }

        let path = path.canonicalize().map_err(|e| io_error(path, &e, "resolving its path"))?;
        Ok(DataDir { path, codec, _lock: lock })
    }

    /// The directory's absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the manifest. Returns `None` if no node has used the directory yet.
    ///
    /// # Errors
    /// [`DirError`] if the manifest belongs to another node, has a newer format, or is damaged.
    pub fn read(&self, node: NodeId) -> Result<Option<Manifest>, DirError> {
        let manifest = self.read_any()?;
        if let Some(other) = manifest.as_ref().filter(|manifest| manifest.node != node) {
            let path = self.path.clone();
            return Err(DirError::OtherNode { path, kept: other.node, asked: node });
        }
        Ok(manifest)
    }

    /// Like [`DataDir::read`], but accepts any node id.
    ///
    /// # Errors
    /// [`DirError`] if the manifest has a newer format or is damaged.
    pub fn read_any(&self) -> Result<Option<Manifest>, DirError> {
        let mut text = String::new();
        let read = File::open(self.path.join(MANIFEST))
            .and_then(|f| f.take(MANIFEST_BYTES_MAX).read_to_string(&mut text));
        match read {
            Err(e) if e.kind() == ErrorKind::NotFound => {
                // Without a manifest the directory must be new.
                self.check_never_used()?;
                return Ok(None);
            }
            Err(e) if e.kind() == ErrorKind::InvalidData => {
                return Err(self.damaged("it is not valid UTF-8"));
            }
            Err(e) => return Err(io_error(&self.path, &e, "reading MANIFEST")),
            Ok(_) => {}
        }

        let manifest = (self.codec.decode)(&text).map_err(|error| match error {
            DecodeError::Damaged(why) => self.damaged(&why),
            DecodeError::NewerFormat(got) => DirError::NewerFormat { path: self.path.clone(), got },
        })?;

        // Refuse a manifest without a cluster if engine data exists. Engines are created only after
        // the node joins, so such a manifest is a stale copy. With it, the node would bootstrap a
        // new cluster over another cluster's data.
        if !manifest.has_cluster() && self.has_engine_dirs()? {
            return Err(DirError::OldManifest { path: self.path.clone() });
        }
        Ok(Some(manifest))
    }

    /// Replaces the manifest. The new manifest is durable once this returns.
    ///
    /// # Errors
    /// [`DirError::Io`] or [`DirError::Permission`] if writing fails. The directory then has either
    /// the old manifest or the new one, never a partial one.
    pub fn write(&self, manifest: &Manifest) -> Result<(), DirError> {
        self.replace(manifest).map_err(|e| io_error(&self.path, &e, "writing MANIFEST"))
    }

    /// Like [`DataDir::write`], but returns the raw I/O error.
    ///
    /// # Errors
    /// Any I/O error; the old manifest then remains.
    pub fn replace(&self, manifest: &Manifest) -> std::io::Result<()> {
        self.replace_file(MANIFEST, &(self.codec.encode)(manifest))
    }

    /// Replaces a file atomically and durably.
    fn replace_file(&self, name: &str, text: &str) -> std::io::Result<()> {
        let new = self.path.join(format!("{name}.new"));
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;

        std::fs::rename(&new, self.path.join(name))?;
        sync_dir(&self.path)
    }

    /// Creates the marker file `RESTORING`, and removes the files of an earlier, interrupted
    /// restore. A node that finds the marker but no manifest refuses to start.
    /// [`DataDir::end_restore`] removes the marker.
    ///
    /// # Errors
    /// [`DirError::NotEmpty`] if the directory has any other files; [`DirError::Io`] or
    /// [`DirError::Permission`] if a file operation fails.
    pub fn begin_restore(&self) -> Result<(), DirError> {
        let names = self.names()?;
        let was_interrupted = names.iter().any(|name| name == RESTORING);
        let is_written_by_restore = |name: &str| {
            name == MANIFEST_NEW
                || name.starts_with(ENGINE_DIR_PREFIX)
                || name.starts_with(markers::ORIGIN)
                || name.starts_with(markers::SECURITY)
        };

        let mut leftovers = Vec::new();
        for name in names {
            match name.as_str() {
                LOCK | RESTORING | LOST_AND_FOUND => {}
                _ if was_interrupted && is_written_by_restore(&name) => leftovers.push(name),
                _ => return Err(DirError::NotEmpty { path: self.path.clone(), what: name }),
            }
        }

        let failed = |e: std::io::Error| io_error(&self.path, &e, "beginning a restore");
        std::fs::write(self.path.join(RESTORING), "").map_err(failed)?;
        sync_dir(&self.path).map_err(failed)?;

        leftovers.iter().try_for_each(|name| self.remove_leftover(name))
    }

    /// Removes the engines' directories, which an interrupted restore of an initial member has
    /// left.
    ///
    /// # Errors
    /// [`DirError::Io`] or [`DirError::Permission`] if a file operation fails.
    pub fn clear_engines(&self) -> Result<(), DirError> {
        let mut names =
            self.names()?.into_iter().filter(|name| name.starts_with(ENGINE_DIR_PREFIX));
        names.try_for_each(|name| self.remove_leftover(&name))
    }

    fn remove_leftover(&self, name: &str) -> Result<(), DirError> {
        let path = self.path.join(name);
        let removed = match path.is_dir() {
            true => std::fs::remove_dir_all(path),
            false => std::fs::remove_file(path),
        };
        removed
            .map_err(|e| io_error(&self.path, &e, "removing the files of an interrupted restore"))
    }

    /// Removes the restore marker. Call this after the manifest is written.
    ///
    /// # Errors
    /// [`DirError::Io`] or [`DirError::Permission`] if the removal or its sync fails. The directory
    /// is still usable.
    pub fn end_restore(&self) -> Result<(), DirError> {
        let removed = std::fs::remove_file(self.path.join(RESTORING));
        let ended = removed.and_then(|()| sync_dir(&self.path));
        ended.map_err(|e| io_error(&self.path, &e, "finishing a restore"))
    }

    /// Fails if this directory, which has no manifest, contains an unfinished restore or the data
    /// of an engine.
    fn check_never_used(&self) -> Result<(), DirError> {
        if self.path.join(RESTORING).exists() {
            return Err(DirError::Unfinished { path: self.path.clone() });
        }
        if self.has_engine_dirs()? {
            return Err(DirError::NoManifest { path: self.path.clone() });
        }
        Ok(())
    }

    fn has_engine_dirs(&self) -> Result<bool, DirError> {
        Ok(self.names()?.iter().any(|name| name.starts_with(ENGINE_DIR_PREFIX)))
    }

    /// The names of the directory's entries.
    fn names(&self) -> Result<Vec<String>, DirError> {
        let listed = |e: std::io::Error| io_error(&self.path, &e, "listing it");
        let rows = std::fs::read_dir(&self.path).map_err(listed)?;
        let name = |row: std::io::Result<std::fs::DirEntry>| {
            row.map(|row| row.file_name().to_string_lossy().into_owned()).map_err(listed)
        };
        rows.map(name).collect()
    }

    fn damaged(&self, why: &str) -> DirError {
        DirError::Damaged { path: self.path.clone(), why: why.to_owned() }
    }
}

/// Locks the file `LOCK` of the directory at `path`.
fn lock_exclusively(path: &Path, lock: &mut File) -> Result<(), DirError> {
    match lock.try_lock() {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => {
            // The holder's process id only improves the error message, so a failure to read it is
            // ignored.
            let mut text = String::new();
            let read = lock.read_to_string(&mut text);
            let pid = read.ok().and_then(|_| text.trim().parse().ok());
            Err(DirError::InUse { path: path.to_owned(), pid })
        }
        Err(TryLockError::Error(e)) => Err(io_error(path, &e, "locking LOCK")),
    }
}

/// Generates a random incarnation id.
pub fn new_incarnation() -> Incarnation {
    Incarnation(random())
}

/// Generates a random cluster id.
pub fn new_cluster() -> ClusterId {
    ClusterId(random())
}

fn random() -> [u8; 16] {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("Linux gives random bytes once it has booted");
    assert_ne!(bytes, [0; 16], "zero stands for none");
    bytes
}

fn io_error(path: &Path, e: &std::io::Error, what: &str) -> DirError {
    let path = path.to_owned();
    match e.kind() {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
            DirError::Permission { path, what: format!("{what}: {e}") }
        }
        ErrorKind::NotADirectory => DirError::NotADirectory { path },
        _ => DirError::Io { path, what: format!("{what}: {e}") },
    }
}

/// Parses a cluster id or an incarnation from 32 hexadecimal digits.
pub fn unhex(text: &str) -> Option<[u8; 16]> {
    unhex_all(text)?.try_into().ok()
}

/// Parses bytes from pairs of hexadecimal digits.
pub fn unhex_all(text: &str) -> Option<Vec<u8>> {
    let (pairs, rest) = text.as_bytes().as_chunks::<2>();
    let digit = |digit: u8| char::from(digit).to_digit(16);
    let byte = |[high, low]: &[u8; 2]| u8::try_from(digit(*high)? << 4 | digit(*low)?).ok();
    if rest.is_empty() { pairs.iter().map(byte).collect() } else { None }
}
