//! The I/O that runs the engine: rings, sockets, files and threads. All `unsafe` code but that of
//! `wire::crc` is here. Protocol decisions are made in `engine`; configuration, HTTP and telemetry
//! are in `server`.
//!
//! | module | job |
//! |---|---|
//! | [`data_plane`] | one thread per core, which feeds its engines and performs their effects |
//! | [`bootstrap`] | the driver that joins a cluster before any engine runs |
//! | [`net`] | connections, TLS, framing and peer links |
//! | [`storage`] | the files of a data directory |
//! | [`io`] | io_uring or epoll, and the control plane's executor |
//! | [`host`] | clocks, resource limits and other facts of the host |
//! | [`profiler`] | sampling of the threads' call stacks, and the names of functions |
//! | [`mailbox`], [`fatal`], [`startup`] | communication with the server's control plane |
//! | [`mod@bench`] | helpers that only the harness uses |
//!
//! # Invariants
//!
//! - In the steady state, a data thread takes no lock, makes no blocking sync, and allocates
//!   nothing for a request beyond the state that the request stores. There are three exceptions:
//!   - It locks the list of peer addresses when it connects to a peer, and when the membership
//!     changes.
//!   - With epoll, it takes a channel's lock to wake a WAL writer thread.
//!   - With TLS, rustls allocates for each record.
//! - Malformed input closes the connection that sent it, and affects nothing else.
//! - A failed write or sync is fatal, and is never retried.

pub mod bench;
pub mod bootstrap;
pub mod data_plane;
pub mod fatal;
pub mod host;
pub mod io;
pub mod mailbox;
pub mod net;
pub mod profiler;
pub mod startup;
pub mod storage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
