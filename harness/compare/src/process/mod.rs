//! Server processes: finding their programs, starting and stopping them, and measuring their
//! resource usage.
//!
//! **Invariants:** no server outlives this program, however this program ends. A server that
//! listens on any address other than loopback is stopped, and is not measured.

mod group;
mod listeners;
mod ports;
mod programs;
mod usage;

pub use group::{Group, WATCHDOG, watchdog};
pub use ports::{address, free_ports};
pub use programs::{NotInstalled, find, version_in, version_of};
pub use usage::{cpu_time, resident_bytes};
