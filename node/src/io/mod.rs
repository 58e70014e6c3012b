//! Low-level I/O: the io_uring wrapper and its tokens, descriptors for glommio, and a non-blocking standard error.

pub mod executor;
pub mod ring;
pub mod stderr;
pub(crate) mod token;
