//! The files of a data directory.

pub mod data_dir;
pub mod files;
pub mod pages;
pub mod snapshots;
pub(crate) mod stamps;
pub mod wal;
