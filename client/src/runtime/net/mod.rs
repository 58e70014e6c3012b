//! The client's sockets. This module moves bytes and makes no protocol decision.
//!
//! | module | contents |
//! |---|---|
//! | `connections` | the non-blocking connections of a client, from name lookup to close |
//! | `poller` | waiting for those connections, by the I/O thread or by a blocked caller |
//! | `inbox` | a connection's receive buffer |
//! | `values` | the memory of the values that callers receive |
//! | `handshake` | name lookup, the hello and the welcome |
//! | `blocking` | blocking connections for administrative calls |
//! | `transport` | the choice of plain text or TLS, and the credential |
//! | `secure` | TLS sessions; `no_tls` replaces it in a build without the feature `tls` |
//! | `tunnel` | the sending and receiving halves of a TLS session |
//! | `files` | reading files with a connection string, a token or certificates |

pub(crate) mod blocking;
pub(crate) mod connections;
pub(crate) mod files;
pub(crate) mod handshake;
pub(crate) mod inbox;
#[cfg(not(feature = "tls"))]
pub(crate) mod no_tls;
pub(crate) mod poller;
mod relays;
#[cfg(feature = "tls")]
pub(crate) mod secure;
pub(crate) mod transport;
mod tunnel;
pub(crate) mod values;

#[cfg(not(feature = "tls"))]
pub(crate) use no_tls as secure;
