//! Tests of snapshots and backups.

mod backup;
mod slices;
