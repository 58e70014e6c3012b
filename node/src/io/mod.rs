//! Low-level I/O: the ring (io_uring or epoll) and its tokens, the control plane's executor, and a
//! non-blocking standard error.

pub mod executor;
pub mod ring;
pub mod stderr;
pub(crate) mod token;
