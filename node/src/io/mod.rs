//! Low-level I/O: the ring (io_uring or epoll) with its tokens and its policy of polling, the
//! control plane's executor, and a non-blocking standard error.

pub mod executor;
pub mod polling;
pub mod ring;
pub mod stderr;
pub(crate) mod token;
