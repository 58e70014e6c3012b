//! The marker files of a data directory. `ORIGIN` records how the cluster was created, `SECURITY`
//! the node's last security mode, and `STOPPED` why the node must not start.
//!
//! They are separate from the manifest because older versions refuse a manifest with unknown keys,
//! and because an operator removes `STOPPED` by hand. Each is one line of words:
//!
//! ```text
//! ORIGIN    implicit | restored-from CLUSTER
//! SECURITY  open | optional | required
//! STOPPED   id-taken CLUSTER CALLER | superseded CLUSTER MEMBER | copied
//! ```
//!
//! `CLUSTER` is a cluster id, and `CALLER` and `MEMBER` are node ids. The enums `Origin` and `Halt`
//! explain the values of `ORIGIN` and `STOPPED`.

use super::{DataDir, DirError, Manifest, io_error, unhex};
use crate::storage::files::sync_dir;
use engine::cluster::{Halt, Origin};
use engine::ids::{ClusterId, NodeId};
use std::io::{self, ErrorKind};

pub(super) const ORIGIN: &str = "ORIGIN";
pub(super) const SECURITY: &str = "SECURITY";
const STOPPED: &str = "STOPPED";

impl DataDir {
    /// Reads the file `ORIGIN`, which records how the cluster was created. An unreadable file is
    /// logged and treated as missing, which only disables the checks that depend on the origin.
    pub fn origin(&self) -> Origin {
        let parse = |words: &[&str]| match words {
            ["implicit"] => Some(Origin::Implicit),
            ["restored-from", from] => Some(Origin::Restored { from: ClusterId(unhex(from)?) }),
            _ => None,
        };
        let origin = self.read_marker(ORIGIN, parse).unwrap_or_else(|error| {
            tracing::warn!(%error, "ignoring the file {ORIGIN} in {:?}", self.path);
            None
        });
        origin.unwrap_or_default()
    }

    /// Durably records how the cluster was created.
    ///
    /// # Errors
    /// [`DirError::Io`] or [`DirError::Permission`] if the marker file cannot be updated.
    pub fn write_origin(&self, origin: Origin) -> Result<(), DirError> {
        let line = match origin {
            Origin::Explicit => None,
            Origin::Implicit => Some(String::from("implicit")),
            Origin::Restored { from } => Some(format!("restored-from {from}")),
        };
        self.write_marker(ORIGIN, line)
    }

    /// Reads the security mode from the file `SECURITY`, or returns `None` if the file is missing.
    /// The text is not validated, so the caller must handle a damaged value.
    ///
    /// # Errors
    /// [`DirError::Io`] or [`DirError::Permission`] if the file exists and cannot be read.
    pub fn security(&self) -> Result<Option<String>, DirError> {
        match std::fs::read(self.path.join(SECURITY)) {
            Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).trim().to_owned())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error(&self.path, &error, &format!("reading {SECURITY}"))),
        }
    }

    /// Records the security mode durably.
    ///
    /// # Errors
    /// [`DirError::Io`] or [`DirError::Permission`] if the marker file cannot be written.
    pub fn write_security(&self, mode: String) -> Result<(), DirError> {
        self.write_marker(SECURITY, Some(mode))
    }

    /// The reason why the node must stay stopped, if there is one.
    ///
    /// # Errors
    /// [`DirError::Io`] or [`DirError::Permission`] if the file exists and cannot be read.
    pub fn halt(&self) -> Result<Option<Halt>, DirError> {
        let parse = |words: &[&str]| {
            if words == ["copied"] {
                return Some(Halt::Copied);
            }
            let [reason, cluster, node] = words else { return None };
            let cluster = ClusterId(unhex(cluster)?);
            let node = NodeId(node.parse().ok()?);
            match *reason {
                "id-taken" => Some(Halt::IdTaken { cluster, caller: node }),
                "superseded" => Some(Halt::Superseded { cluster, member: node }),
                _ => None,
            }
        };

        let halt = self.read_marker(STOPPED, parse);
        halt.map_err(|error| io_error(&self.path, &error, &format!("reading {STOPPED}")))
    }

    /// Durably records why the node must stay stopped, or removes that record if `halt` is `None`.
    ///
    /// # Errors
    /// [`DirError::Io`] or [`DirError::Permission`] if the marker file cannot be written or
    /// removed.
    pub fn write_halt(&self, halt: Option<Halt>) -> Result<(), DirError> {
        let line = halt.map(|halt| match halt {
            Halt::IdTaken { cluster, caller } => format!("id-taken {cluster} {caller}"),
            Halt::Superseded { cluster, member } => format!("superseded {cluster} {member}"),
            Halt::Copied => String::from("copied"),
        });
        self.write_marker(STOPPED, line)
    }

    /// Builds the numbered error that tells the operator why this node must stay stopped.
    pub fn explain_halt(&self, halt: Halt, manifest: &Manifest) -> DirError {
        let path = &self.path;
        let node = manifest.node;
        let marker = self.path.join(STOPPED);
        let rejoin = format!(
            "start it with --peers listing that cluster's nodes and itself, then run `tercet cluster replace-node {node} ADDRESS`"
        );

        DirError::Halted(match halt {
            Halt::IdTaken { cluster, caller } if !manifest.has_cluster() => format!(
                "E136 node {caller} of cluster {cluster} expects its node {node} at this address, so this empty node will not bootstrap a second cluster. If node {node} has lost its disk, {rejoin}. To bootstrap a separate cluster, use another --listen address and remove {marker:?}"
            ),
            Halt::IdTaken { cluster, caller } => format!(
                "E136 node {caller} of cluster {cluster} expects its node {node} at this address, but this node has founded a second cluster, {}, and both may have granted the same lock. If node {node} has lost its disk, move {path:?} away, {rejoin}. To keep the second cluster, use another --listen address or stop the first cluster, and remove {marker:?}",
                manifest.cluster
            ),
            Halt::Superseded { cluster, member } => format!(
                "E137 this node's cluster, {}, was restored as cluster {cluster}, which answers at the address of node {member}. The two clusters must not run at the same time. To join the new cluster, move {path:?} away, start this node with --peers listing that cluster's nodes and itself, then run `tercet cluster add-node ADDRESS`. To return to the old cluster, stop the restored one and remove {marker:?}",
                manifest.cluster
            ),
            Halt::Copied => format!(
                "E138 the data directory {path:?} is a copy: node {node} was found running at {}, so this one joins nothing. To make it a cluster of its own, with a new id, run `tercetd recover copy.backup --data-dir {path:?} --others-are-gone --accept-loss`, and then `tercetd restore copy.backup` with an empty --data-dir. To move node {node} here instead, stop it, and copy its directory again",
                manifest.record().members().node(node).map_or("its old address", |it| &it.address)
            ),
        })
    }

    fn read_marker<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&[&str]) -> Option<T>,
    ) -> io::Result<Option<T>> {
        let text = match std::fs::read_to_string(self.path.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read?,
        };

        match parse(&Vec::from_iter(text.split_whitespace())) {
            Some(marker) => Ok(Some(marker)),
            None => Err(io::Error::new(ErrorKind::InvalidData, "its content is malformed")),
        }
    }

    fn write_marker(&self, name: &str, line: Option<String>) -> Result<(), DirError> {
        let written = match line {
            Some(line) => self.replace_file(name, &format!("{line}\n")),
            None => match std::fs::remove_file(self.path.join(name)) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed.and_then(|()| sync_dir(&self.path)),
            },
        };
        written.map_err(|error| io_error(&self.path, &error, &format!("writing {name}")))
    }
}
