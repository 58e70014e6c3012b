//! Low-level I/O.

pub mod ring;
pub(crate) mod stderr;
