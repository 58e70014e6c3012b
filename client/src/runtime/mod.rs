//! The runtime: the threads, sockets and clock that drive the [core](crate::core), and the futures
//! through which callers receive results. Locks, queues and the cache are built on it.
//!
//! A service encodes a request as an `Op` (`call`) and submits it through a `Handle` (`handle`).
//! The handle locks the client's `state`, which contains the core, and returns a `Pending`
//! (`pending`). The I/O thread (`shared`) or the blocked caller itself (`park`) reads the reply from
//! the socket (`net`), passes it to the core, and completes the `Pending`.
//!
//! The runtime imports no service. A service that needs more than calls registers a background
//! `Task` (`task`), a future (`background`), a `WriteBuffer` to be flushed on close, or state of its
//! own on the handle.

pub(crate) mod background;
pub(crate) mod call;
pub(crate) mod clock;
pub(crate) mod closing;
pub(crate) mod config;
pub(crate) mod connection_string;
pub(crate) mod driver;
pub(crate) mod error;
pub(crate) mod handle;
pub(crate) mod net;
pub(crate) mod operation;
pub(crate) mod paging;
pub(crate) mod park;
pub(crate) mod pending;
pub(crate) mod session;
pub(crate) mod shared;
pub(crate) mod state;
pub(crate) mod task;
pub(crate) mod text;
pub(crate) mod trace;
