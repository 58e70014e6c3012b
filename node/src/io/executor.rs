//! Conversions of owned descriptors into glommio's types, which glommio offers only as `unsafe`.
//!
//! Both must be called on a thread that runs a glommio executor.

use glommio::io::BufferedFile;
use glommio::net::TcpListener;
use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd};

/// Adopts a listening socket. glommio's own `bind` would share the port with other processes.
pub fn listener(listener: std::net::TcpListener) -> TcpListener {
    // SAFETY: the descriptor is a listening socket that `into_raw_fd` gave up, so it is owned once.
    unsafe { TcpListener::from_raw_fd(listener.into_raw_fd()) }
}

/// Adopts a descriptor for asynchronous reads.
pub fn file(fd: OwnedFd) -> BufferedFile {
    // SAFETY: `into_raw_fd` gave the descriptor up, so it is owned once.
    unsafe { BufferedFile::from_raw_fd(fd.into_raw_fd()) }
}
