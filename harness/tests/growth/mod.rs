//! Growth on real processes.

mod wal;
