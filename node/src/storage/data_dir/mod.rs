//! The data directory: its lock, and the manifest that records the node's identity.
//!
//! ```text
//! DIR/LOCK                  locked while a node runs; contains its process id
//! DIR/MANIFEST              the node's identity, in the encoding of a `Codec`
//! DIR/ORIGIN                exists if the cluster was bootstrapped without --peers, or restored (`markers`)
//! DIR/SECURITY              the last security mode, once the node has been secured (`markers`)
//! DIR/STOPPED               exists while the node must not start (`markers`)
//! DIR/RESTORING             exists while a restore creates the directory
//! DIR/engine-KK/            the WAL, snapshots and pages of engine K
//! DIR/engine-KK.witness     the high-water mark of that WAL (`wal::high_water`)
//! DIR/engine-KK.damaged-N/  the data of engine K before it was rebuilt; never read again (`data_plane::repair`)
//! DIR/regroup-N/            N new engines, while the node changes its number of engines (`regroup`)
//! ```
//!
//! The manifest is written with cluster id 0 when the directory is created. It is rewritten with the cluster and its initial
//! members when the node joins ([`crate::bootstrap`]), and again at every membership change. A restarted node contacts the
//! members that it knew last, and learns the rest from them. The incarnation, drawn at random when the directory is created,
//! distinguishes a node that kept its data from one whose disk was wiped.
//!
//! A lost manifest is not rebuilt from the WALs. The node is replaced instead.
//!
//! # Invariants
//!
//! - Only the holder of `LOCK` reads or writes the directory.
//! - The manifest is replaced atomically, and is durable before anything acts on it.
//! - Unknown files are not touched, except that regrouping replaces the engines' directories whole.

mod markers;
mod regroup;

pub use regroup::RegroupRefusal;

use super::files::sync_dir;
use super::wal::Writer;
use engine::cluster::NodeRecord;
use engine::engine::Founder;
use engine::ids::{ClusterId, Incarnation, NodeId};
use engine::machine::meta::Meta;
use rustix::fs::{FlockOperation, flock};
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The newest format of a data directory that is known here.
pub const FORMAT: u32 = 3;
/// The largest manifest that is read, in bytes.
const MANIFEST_BYTES_MAX: u64 = 4 << 20;
const NAME: &str = "MANIFEST";
const NAME_NEW: &str = "MANIFEST.new";
const LOCK: &str = "LOCK";
const RESTORING: &str = "RESTORING";
/// How the directories of engines begin.
const ENGINE: &str = "engine-";
/// What a new file system has in its topmost directory.
const LOST_AND_FOUND: &str = "lost+found";

/// Who a node is, as its data directory remembers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    /// The cluster; [`ClusterId::NONE`] before its birth.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// The directory's incarnation.
    pub incarnation: Incarnation,
    /// The number of engines. Only [`DataDir::regroup`] changes it once the node belongs to a cluster.
    pub engines: u32,
    /// Shards of the cluster.
    pub shards: u32,
    /// What the cache lines of one shard may take, in bytes. The cluster's: eviction is a part of what
    /// entries mean, so nodes that differ in it would come to differ in their lines.
    pub cache_bytes_max: u64,
    /// Bytes of a journal segment, for ever.
    pub segment_bytes: u64,
    /// How the journal is written.
    pub writer: Writer,
    /// What the trial said that chose the writer.
    pub writer_why: String,
    /// The founders of the cluster; empty before its birth. An address may be empty: it is not known.
    pub founders: Vec<Founder>,
    /// The cluster's nodes as this node knew them last: a snapshot of the meta group's state
    /// ([`engine::machine::meta`]). Empty: the founders.
    pub nodes: Vec<u8>,
    /// The engines that were damaged and begun anew, rising: they found no group.
    pub renewed: Vec<u32>,
}

impl Manifest {
    /// Whether the node belongs to a cluster.
    pub fn is_born(&self) -> bool {
        self.cluster != ClusterId::NONE
    }

    /// The cluster's nodes, if more than the founders are known.
    pub fn known_nodes(&self) -> Option<Meta> {
        Meta::restore(&self.nodes).ok()
    }

    /// The part that bootstrap and repair decide on.
    pub fn record(&self) -> NodeRecord {
        let Manifest { cluster, node, incarnation, engines, shards, cache_bytes_max, .. } = *self;
        let Manifest { founders, nodes, renewed, .. } = self.clone();
        NodeRecord {
            cluster,
            node,
            incarnation,
            engines,
            shards,
            cache_bytes_max,
            founders,
            nodes,
            renewed,
        }
    }

    /// This manifest with another record.
    pub fn with_record(&self, record: NodeRecord) -> Manifest {
        let NodeRecord { cluster, node, incarnation, engines, shards, cache_bytes_max, .. } =
            record;
        let NodeRecord { founders, nodes, renewed, .. } = record;
        Manifest {
            cluster,
            node,
            incarnation,
            engines,
            shards,
            cache_bytes_max,
            founders,
            nodes,
            renewed,
            ..self.clone()
        }
    }
}

/// The text encoding of a [`Manifest`]. The server supplies it, which keeps TOML out of this crate.
#[derive(Clone, Copy, Debug)]
pub struct Codec {
    /// Returns the whole text of the file.
    pub encode: fn(&Manifest) -> String,
    /// Validates and parses the whole text of the file.
    pub decode: fn(&str) -> Result<Manifest, DecodeError>,
}

/// The reason that a [`Codec`] refuses a text.
#[derive(Debug)]
pub enum DecodeError {
    /// The text is damaged, for the given reason.
    Damaged(String),
    /// The text is intact, but its format number is above [`FORMAT`].
    NewerFormat(i64),
}

/// Why a data directory is refused.
#[derive(Debug, thiserror::Error)]
pub enum DirError {
    /// Something else stands there.
    #[error("E110 {path:?} is not a directory. Correct --data-dir")]
    NotADirectory {
        /// The data directory.
        path: PathBuf,
    },
    /// No right to it.
    #[error(
        "E111 no permission to use the data directory {path:?}: {what}. Make the user that runs tercetd its owner"
    )]
    Permission {
        /// The data directory.
        path: PathBuf,
        /// What was tried.
        what: String,
    },
    /// Another process has it.
    #[error("E112 the data directory {path:?} is in use by another process{}. Stop that process, or use another --data-dir", pid.map_or(String::new(), |p| format!(" (pid {p})")))]
    InUse {
        /// The data directory.
        path: PathBuf,
        /// The process, if it is known.
        pid: Option<u32>,
    },
    /// Written by a newer version.
    #[error(
        "E113 the data directory {path:?} has format {got}, but this version reads only formats up to {FORMAT}. Start the newer version"
    )]
    NewerFormat {
        /// The data directory.
        path: PathBuf,
        /// Its format.
        got: i64,
    },
    /// It is another node's.
    #[error(
        "E114 the data directory {path:?} belongs to node {kept}, but this node is configured as {asked}. Correct --node or --data-dir"
    )]
    OtherNode {
        /// The data directory.
        path: PathBuf,
        /// Whose it is.
        kept: NodeId,
        /// Who asks.
        asked: NodeId,
    },
    /// It is another cluster's.
    #[error(
        "E115 the data directory {path:?} belongs to cluster {kept}, but the nodes in --peers do not: {why}. Correct --data-dir or --peers"
    )]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// Its cluster.
        kept: ClusterId,
        /// What the peers say.
        why: String,
    },
    /// The manifest is damaged.
    #[error(
        "E116 the MANIFEST in {path:?} is damaged: {why}. Move the directory away and replace the node"
    )]
    Damaged {
        /// The data directory.
        path: PathBuf,
        /// What is wrong.
        why: String,
    },
    /// Journals without a manifest.
    #[error(
        "E117 {path:?} has engine data but no MANIFEST. Put the MANIFEST back, or move the directory away and replace the node"
    )]
    NoManifest {
        /// The data directory.
        path: PathBuf,
    },
    /// Journals beside a manifest of before the node belonged to a cluster.
    #[error(
        "E134 {path:?} has engine data, but its MANIFEST is an old copy from before the node joined a cluster. Put the newest MANIFEST back, or move the directory away and replace the node"
    )]
    OldManifest {
        /// The data directory.
        path: PathBuf,
    },
    /// The configuration names a node that the cluster does not have.
    #[error(
        "E118 --peers lists node {node}, which is not a member of cluster {cluster}. Correct --peers. To add a node, start it and run `tercet cluster add-node`"
    )]
    NotAFounder {
        /// The node.
        node: NodeId,
        /// The cluster.
        cluster: ClusterId,
    },
    /// Something is in it, and a restore makes a new one.
    #[error(
        "E122 the data directory {path:?} is not empty: it contains {what}. Restore into an empty --data-dir"
    )]
    NotEmpty {
        /// The data directory.
        path: PathBuf,
        /// What is in it.
        what: String,
    },
    /// A restore into it did not come to its end.
    #[error(
        "E123 the data directory {path:?} is incomplete, because a restore into it was interrupted. Run `tercetd restore` again, or remove the directory"
    )]
    Unfinished {
        /// The data directory.
        path: PathBuf,
    },
    /// It is of a node that was removed from its cluster.
    #[error(
        "E121 node {node} (data directory {path:?}) was removed from cluster {cluster}. To add it again, start it with an empty --data-dir and run `tercet cluster add-node`"
    )]
    Removed {
        /// The data directory.
        path: PathBuf,
        /// The node.
        node: NodeId,
        /// The cluster.
        cluster: ClusterId,
    },
    /// It has more engines than the cluster has shards.
    #[error(
        "E128 the data directory {path:?} was created for {engines} engines, but cluster {cluster} has {shards} shards, and each engine needs at least one. Start with an empty --data-dir and --engines {shards} or fewer"
    )]
    IdleEngines {
        /// The data directory.
        path: PathBuf,
        /// The cluster.
        cluster: ClusterId,
        /// Engines of the directory.
        engines: u32,
        /// Shards of the cluster.
        shards: u32,
    },
    /// The node must stay stopped: E136 or E137, in the words of [`DataDir::explain_halt`].
    #[error("{0}")]
    Halted(String),
    /// Anything else that the system says.
    #[error("E119 cannot use the data directory {path:?}: {what}. Check the disk")]
    Io {
        /// The data directory.
        path: PathBuf,
        /// What the system says.
        what: String,
    },
}

/// A data directory that is this process's own, until it is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    codec: Codec,
    /// Open, hence locked.
    _lock: File,
}

impl DataDir {
    /// Returns true if a node or a restore has used the directory before.
    pub fn exists(path: &Path) -> bool {
        path.join(LOCK).exists() || path.join(NAME).exists()
    }

    /// Takes a directory for this process, making it (for its user alone) if it is not there.
    ///
    /// # Errors
    /// [`DirError`] when it is no directory, in use, or not ours to use.
    pub fn take(path: &Path, codec: Codec) -> Result<DataDir, DirError> {
        let refused = |e: std::io::Error, what: &str| refuse(path, &e, what);
        match std::fs::metadata(path) {
            Ok(meta) if !meta.is_dir() => {
                return Err(DirError::NotADirectory { path: path.to_owned() });
            }
            Ok(_) => {}
            Err(e) if e.kind() == ErrorKind::NotFound => {
                let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
                made.map_err(|e| refused(e, "creating it"))?;
                sync_dir(
                    path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(".".as_ref()),
                )
                .map_err(|e| refused(e, "syncing its parent"))?;
            }
            Err(e) => return Err(refused(e, "reading its metadata")),
        }
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut lock = options.open(path.join(LOCK)).map_err(|e| refused(e, "opening LOCK"))?;
        if let Err(e) = flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            if e != rustix::io::Errno::WOULDBLOCK {
                return Err(refused(e.into(), "locking LOCK"));
            }
            let mut pid = String::new();
            // What the holder wrote is for people only: without it the refusal stands.
            let pid = lock.read_to_string(&mut pid).ok().and_then(|_| pid.trim().parse().ok());
            return Err(DirError::InUse { path: path.to_owned(), pid });
        }
        let written = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
        written.map_err(|e| refused(e, "writing LOCK"))?;
        let path = path.canonicalize().map_err(|e| refused(e, "resolving its path"))?;
        Ok(DataDir { path, codec, _lock: lock })
    }

    /// Where it is: an absolute path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the manifest, or `None` from a directory in which no node has been yet.
    ///
    /// # Errors
    /// [`DirError`] when it is another node's, of a newer format, or damaged.
    pub fn read(&self, node: NodeId) -> Result<Option<Manifest>, DirError> {
        let manifest = self.read_any()?;
        if let Some(other) = manifest.as_ref().filter(|manifest| manifest.node != node) {
            let path = self.path.clone();
            return Err(DirError::OtherNode { path, kept: other.node, asked: node });
        }
        Ok(manifest)
    }

    /// [`DataDir::read`], whosever it is.
    ///
    /// # Errors
    /// [`DirError`] when it is of a newer format, or damaged.
    pub fn read_any(&self) -> Result<Option<Manifest>, DirError> {
        let mut text = String::new();
        let read = File::open(self.path.join(NAME))
            .and_then(|f| f.take(MANIFEST_BYTES_MAX).read_to_string(&mut text));
        match read {
            Err(e) if e.kind() == ErrorKind::NotFound => {
                if self.path.join(RESTORING).exists() {
                    return Err(DirError::Unfinished { path: self.path.clone() });
                }
                if self.holds_engines()? {
                    return Err(DirError::NoManifest { path: self.path.clone() });
                }
                return Ok(None);
            }
            Err(e) if e.kind() == ErrorKind::InvalidData => {
                return Err(self.damaged("it is not valid UTF-8"));
            }
            Err(e) => return Err(refuse(&self.path, &e, "reading MANIFEST")),
            Ok(_) => {}
        }
        let manifest = (self.codec.decode)(&text).map_err(|error| match error {
            DecodeError::Damaged(why) => self.damaged(&why),
            DecodeError::NewerFormat(got) => DirError::NewerFormat { path: self.path.clone(), got },
        })?;
        // Engines come after the birth: this node would belong to a cluster of its own now, with another's data.
        if !manifest.is_born() && self.holds_engines()? {
            return Err(DirError::OldManifest { path: self.path.clone() });
        }
        Ok(Some(manifest))
    }

    /// Replaces the manifest. It is on the disk once this returns.
    ///
    /// # Errors
    /// [`DirError::Io`] or [`DirError::Permission`]; the old manifest then still stands.
    pub fn write(&self, manifest: &Manifest) -> Result<(), DirError> {
        self.replace(manifest).map_err(|e| refuse(&self.path, &e, "writing MANIFEST"))
    }

    /// [`DataDir::write`], with what the system says.
    ///
    /// # Errors
    /// As the system says; the old manifest then still stands.
    pub fn replace(&self, manifest: &Manifest) -> std::io::Result<()> {
        self.replace_file(NAME, &(self.codec.encode)(manifest))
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

    /// Begins to make the directory from a backup: says so in it, and removes what an interrupted restore left.
    /// Until [`DataDir::end_restore`] no node starts from it, unless it has a manifest by then.
    ///
    /// # Errors
    /// [`DirError::NotEmpty`] when anything else is in it; [`DirError::Io`] or [`DirError::Permission`].
    pub fn begin_restore(&self) -> Result<(), DirError> {
        let names = self.names()?;
        let interrupted = names.iter().any(|name| name == RESTORING);
        let mut left = Vec::new();
        for name in names {
            match name.as_str() {
                LOCK | RESTORING | LOST_AND_FOUND => {}
                NAME_NEW if interrupted => left.push(name),
                _ if interrupted && name.starts_with(ENGINE) => left.push(name),
                _ if interrupted && name.starts_with(markers::ORIGIN) => left.push(name),
                _ if interrupted && name.starts_with(markers::SECURITY) => left.push(name),
                _ => return Err(DirError::NotEmpty { path: self.path.clone(), what: name }),
            }
        }
        let failed = |e: std::io::Error| refuse(&self.path, &e, "beginning a restore");
        std::fs::write(self.path.join(RESTORING), "").map_err(failed)?;
        sync_dir(&self.path).map_err(failed)?;
        for name in left {
            let path = self.path.join(&name);
            let removed = match path.is_dir() {
                true => std::fs::remove_dir_all(path),
                false => std::fs::remove_file(path),
            };
            removed.map_err(|e| {
                refuse(&self.path, &e, "removing the files of an interrupted restore")
            })?;
        }
        Ok(())
    }

    /// The restore is done: its manifest is written.
    ///
    /// # Errors
    /// [`DirError::Io`] or [`DirError::Permission`]; the directory is whole all the same.
    pub fn end_restore(&self) -> Result<(), DirError> {
        let removed = std::fs::remove_file(self.path.join(RESTORING));
        let ended = removed.and_then(|()| sync_dir(&self.path));
        ended.map_err(|e| refuse(&self.path, &e, "finishing a restore"))
    }

    fn holds_engines(&self) -> Result<bool, DirError> {
        Ok(self.names()?.iter().any(|name| name.starts_with(ENGINE)))
    }

    /// What is in it.
    fn names(&self) -> Result<Vec<String>, DirError> {
        let listed = |e: std::io::Error| refuse(&self.path, &e, "listing it");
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

/// A random incarnation.
pub fn new_incarnation() -> Incarnation {
    Incarnation(random())
}

/// A random cluster id.
pub fn new_cluster() -> ClusterId {
    ClusterId(random())
}

fn random() -> [u8; 16] {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("Linux gives random bytes once it has booted");
    assert_ne!(bytes, [0; 16], "zero stands for none");
    bytes
}

fn refuse(path: &Path, e: &std::io::Error, what: &str) -> DirError {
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
