//! The errors with which `tercetd` exits, and their exit codes. `tercetd --help` lists the codes.

use super::{health, manual};
use crate::config::ConfigError;
use crate::descriptors;
use crate::restore::RestoreError;
use crate::restore::recover::RecoverError;
use node::bootstrap::JoinError;
use node::data_plane::StartError;
use node::fatal::Fatal;
use node::io::ring::RingError;
use node::storage::data_dir::DirError;
use std::io;
use std::net::SocketAddr;

/// The exit code for a failure that has no code of its own.
const EXIT_FAILURE: u8 = 1;
/// The exit code for a full disk. It equals ENOSPC.
const EXIT_DISK_FULL: u8 = 28;

// These exit codes are those of `sysexits.h`.
const EXIT_BAD_DATA: u8 = 65;
const EXIT_NO_INPUT: u8 = 66;
const EXIT_UNAVAILABLE: u8 = 69;
const EXIT_SYSTEM: u8 = 71;
const EXIT_CANNOT_CREATE: u8 = 73;
const EXIT_IO: u8 = 74;
const EXIT_CONFIG: u8 = 78;

/// An error that makes the server exit.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Machine(#[from] RingError),
    #[error(transparent)]
    Files(#[from] descriptors::TooFewFiles),
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error(
        "E130 {what} cannot listen on {address}: {why}. Stop the process that uses the address, or change --{flag}"
    )]
    Bind { what: &'static str, flag: &'static str, address: SocketAddr, why: io::Error },
    #[error(transparent)]
    Join(JoinError),
    #[error(transparent)]
    Start(StartError),
    #[error("E132 {0}. Check the limits on processes and open files")]
    System(String),
    #[error(transparent)]
    Fatal(Fatal),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    Unready(#[from] health::Unready),
    #[error(transparent)]
    Unwritten(#[from] manual::Unwritten),
}

impl Failure {
    /// The exit code of the process. Within each group of arms, the specific causes come first.
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            Failure::Config(_) => EXIT_CONFIG,
            Failure::Machine(_) | Failure::Files(_) | Failure::System(_) => EXIT_SYSTEM,
            Failure::Dir(_) => EXIT_CANNOT_CREATE,
            Failure::Bind { .. } => EXIT_UNAVAILABLE,
            Failure::Unready(_) | Failure::Unwritten(_) => EXIT_FAILURE,

            Failure::Join(JoinError::Listen(_)) => EXIT_UNAVAILABLE,
            Failure::Join(_) => EXIT_CANNOT_CREATE,

            Failure::Start(StartError::Ring(_) | StartError::Executor(_)) => EXIT_SYSTEM,
            Failure::Start(StartError::Io { error, .. }) if is_disk_full(error) => EXIT_DISK_FULL,
            Failure::Start(_) => EXIT_CANNOT_CREATE,

            Failure::Restore(RestoreError::Damaged { .. } | RestoreError::OtherVersion { .. }) => {
                EXIT_BAD_DATA
            }
            Failure::Restore(RestoreError::Unreadable { .. } | RestoreError::Encrypted { .. }) => {
                EXIT_NO_INPUT
            }
            Failure::Restore(RestoreError::NoMemory { .. }) => EXIT_SYSTEM,
            Failure::Restore(RestoreError::NoDisk { .. }) => EXIT_DISK_FULL,
            Failure::Restore(RestoreError::Dir(_) | RestoreError::Unfinished { .. }) => {
                EXIT_CANNOT_CREATE
            }
            Failure::Restore(RestoreError::Write { why, .. }) if is_disk_full(why) => {
                EXIT_DISK_FULL
            }
            Failure::Restore(RestoreError::Write { .. }) => EXIT_IO,

            Failure::Recover(RecoverError::Io { why, .. }) if is_disk_full(why) => EXIT_DISK_FULL,
            Failure::Recover(RecoverError::Io { .. }) => EXIT_IO,
            // `With` is an error in a file that `--with` names.
            Failure::Recover(RecoverError::With(
                RestoreError::Unreadable { .. } | RestoreError::Encrypted { .. },
            )) => EXIT_NO_INPUT,
            Failure::Recover(RecoverError::With(_) | RecoverError::OtherCluster { .. }) => {
                EXIT_BAD_DATA
            }
            Failure::Recover(_) => EXIT_CANNOT_CREATE,

            Failure::Fatal(Fatal::DiskFull(_)) => EXIT_DISK_FULL,
            Failure::Fatal(_) => EXIT_IO,
        }
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
