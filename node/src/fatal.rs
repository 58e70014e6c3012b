//! Errors that stop a running node, and the `Latch` that records the first of them.
//!
//! A thread reports such an error through the `Latch` instead of a message to the control plane,
//! because the control plane's mailbox may be full.

use engine::effects::Outdated;
use std::sync::OnceLock;

/// An error that stops a running node. Each message starts with its error number.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Fatal {
    /// A write or a sync of the WAL failed.
    #[error(
        "E201 writing the WAL failed: {0}. The node acknowledges no further writes. Check the disk, then restart the node"
    )]
    WalWrite(String),
    /// The disk is full.
    #[error(
        "E202 the disk is full: {0}. The node acknowledges no further writes. Free space, then restart the node"
    )]
    DiskFull(String),
    /// A snapshot could not be written.
    #[error("E203 writing a snapshot failed: {0}. Check the disk, then restart the node")]
    SnapshotWrite(String),
    /// A snapshot could not be read again.
    #[error("E208 reading a snapshot failed: {0}. Check the disk, then restart the node")]
    SnapshotRead(String),
    /// The I/O backend (io_uring or epoll) failed.
    #[error("E204 the I/O backend failed: {0}. Check the kernel log, then restart the node")]
    Ring(String),
    /// The manifest could not be written.
    #[error(
        "E205 writing the MANIFEST failed: {0}. The previous copy is intact. Check the disk, then restart the node"
    )]
    ManifestWrite(String),
    /// A page of message bodies could not be written.
    #[error(
        "E207 writing a page of message bodies failed: {0}. Check the disk, then restart the node"
    )]
    PageWrite(String),
    /// The data directory was deleted while the node was running. The node keeps running, because
    /// its memory may have the only copy of the data.
    #[error(
        "E209 {0} was deleted or moved, so this node acknowledges no further writes. If no other node has the data, do not stop this one: run `tercet cluster backup` now, and restore that file. Otherwise replace the node"
    )]
    FilesLost(String),
    /// The cluster has moved to a feature level that this node does not support.
    #[error(transparent)]
    Outdated(Outdated),
}

/// The node's first fatal error, with its engine. Any thread may set it.
#[derive(Default)]
pub struct Latch(OnceLock<(u32, Fatal)>);

impl Latch {
    /// Records an engine's fatal error, unless one is recorded already.
    pub fn set(&self, engine: u32, reason: Fatal) {
        // Keep only the first error, because later ones are most likely its consequences.
        let _ = self.0.set((engine, reason));
    }

    /// The failed engine and its error, if any.
    pub fn get(&self) -> Option<&(u32, Fatal)> {
        self.0.get()
    }
}
