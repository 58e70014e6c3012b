//! A running client: its state, and the threads that move bytes between the core and the sockets.
//!
//! Each module imports only those listed before it.
//!
//! | module | contents |
//! |---|---|
//! | `task` | state machines of services that run under the client's mutex |
//! | `submissions` | the queue that batches pipelined calls |
//! | `state` | everything under that mutex, including the core |
//! | `shared` | the mutex, and the steps of I/O that any thread can run |
//! | `threads` | the I/O threads |
//! | `park` | blocking on a future, during which the caller reads the sockets |
//! | `timer` | timers as futures |
//! | `closing` | the shutdown |

pub(crate) mod closing;
pub(crate) mod park;
pub(crate) mod shared;
pub(crate) mod state;
pub(crate) mod submissions;
pub(crate) mod task;
pub(crate) mod threads;
pub(crate) mod timer;
