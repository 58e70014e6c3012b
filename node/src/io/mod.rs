//! Low-level I/O.

pub mod executor;
pub mod ring;
pub mod stderr;
pub(crate) mod token;
