//! The client's sockets. This module moves bytes and makes no protocol decision.
//!
//! | module | contents |
//! |---|---|
//! | `connections` | the non-blocking connections of a client, from name lookup to close |
//! | `poller` | waiting for those connections, by the I/O thread or by a blocked caller |
//! | `inbox` | a connection's receive buffer |
//! | `handshake` | the hello and the welcome, and blocking connections for administrative calls |

pub(crate) mod connections;
pub(crate) mod handshake;
pub(crate) mod inbox;
pub(crate) mod poller;
