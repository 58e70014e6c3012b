//! The runtime: the threads, sockets and clock that drive the [core](crate::core), and the futures
//! through which callers receive results. Locks, queues and the cache are built on it.
//!
//! A service encodes a request as an `Op` and submits it through a `Handle`. The handle passes a
//! lone call to the core, or queues a pipelined one for the next batch, and returns a `Pending`. An
//! I/O thread or the blocked caller itself reads the reply from the socket, passes it to the core,
//! and leaves the outcome in a slot, which the `Pending` polls.
//!
//! # Layers
//! Each module imports only those listed before it. `make tidy` rejects any import cycle here.
//!
//! | modules | contents |
//! |---|---|
//! | `clock`, `text`, `trace`, `error`, `background` | utilities that need no client |
//! | `net` | sockets and TLS |
//! | `connection_string`, `config` | the settings |
//! | `call` | a call as data: its request, its reply and its slot |
//! | `io` | the running client: its state, I/O thread, timers and shutdown |
//! | `handle` | the reference that keeps a client alive |
//! | `operation`, `joint`, `pending` | the futures that callers receive |
//! | `submit`, `paging`, `pipeline` | making calls to one shard, to all, or in bulk |
//! | `grants` | the client's own permissions |
//! | `startup`, `driver` | starting a client with or without an I/O thread |
//!
//! The runtime imports no service. A service that needs more than calls registers a background
//! `Task` (`io::task`), a future (`background`), a `WriteBuffer` to be flushed on close
//! (`io::closing`), or state of its own on the handle.

pub(crate) mod background;
pub(crate) mod call;
pub(crate) mod clock;
pub(crate) mod config;
pub(crate) mod connection_string;
pub(crate) mod driver;
pub(crate) mod error;
pub(crate) mod grants;
pub(crate) mod handle;
pub(crate) mod io;
pub(crate) mod joint;
pub(crate) mod net;
pub(crate) mod operation;
pub(crate) mod paging;
pub(crate) mod pending;
pub(crate) mod pipeline;
pub(crate) mod startup;
mod submit;
pub(crate) mod text;
pub(crate) mod trace;
