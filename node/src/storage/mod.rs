//! The files of a data directory: its lock and manifest, and each engine's WAL, snapshots, pages
//! (spilled queue messages) and stamp (clock readings for measuring downtime).
//!
//! The `engine` crate defines the WAL format and the contents of snapshots and pages. This module
//! decides where the bytes go and how they become durable.

pub mod budget;
pub mod conflicts;
pub mod data_dir;
pub mod files;
pub mod pages;
pub mod scrub;
pub mod snapshots;
pub(crate) mod stamps;
pub mod wal;
