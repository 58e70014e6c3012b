//! The files of a data directory: its lock and manifest, and each engine's WAL, snapshots, pages and stamps.
//!
//! The formats of the WAL and of the contents of snapshots and pages belong to `engine`. This module decides where the bytes
//! go and how they become durable.

pub mod data_dir;
pub mod files;
pub mod pages;
pub mod snapshots;
pub(crate) mod stamps;
pub mod wal;
