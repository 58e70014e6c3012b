//! The Tercet client: distributed locks, queues and a cache, with blocking and async calls.
//!
//! ```no_run
//! use std::time::Duration;
//! fn main() -> Result<(), client::Error> {
//!     let client = client::Client::connect(["127.0.0.1:7400"])?;
//!
//!     let guard = client.lock("billing/{42}").wait(Duration::from_secs(10)).acquire().wait()?;
//!     let version = client.cache().put("invoice/{42}", "paid").wait()?;
//!     client.queue("mail/{42}").push(format!("version {version}")).wait()?;
//!     println!("done under fence {}", guard.fence());
//!     guard.release().wait()?;
//!
//!     let queue = client.queue("mail/{42}");
//!     while let Some(mail) = queue.pop(Duration::from_secs(30), Duration::ZERO).wait()? {
//!         mail.ack().wait()?;
//!     }
//!     client.close();
//!     Ok(())
//! }
//! ```
//!
//! Most calls return a [`Pending`] or an [`Operation`]. Block on either with `.wait()`, or `.await`
//! it on any executor: the client has an I/O thread of its own. A [`Driver`] replaces that thread
//! with the application's event loop.
//!
//! A secured cluster takes a [`ConnectionString`] in place of the addresses, such as
//! `tercets://TOKEN@host:7400?ca=FINGERPRINT` or `@FILE`. TLS needs the default feature `tls`.
//!
//! # How it works
//! A call goes directly to the engine that leads its name's shard. Calls are pipelined, by default
//! on one connection per engine. All protocol state and decisions are in [`core`], which receives
//! events and the time as arguments. The I/O thread serves all connections and runs the core's
//! timers. A blocked caller reads its own reply, so a lone call stays on one thread. Within a
//! call's deadline, the client follows redirects, retries transient errors and reconnects.
//!
//! Imports go one way. [`Client`] uses the services ([`locks`], [`queues`], [`cache`] and
//! [`admin`]), the services use the runtime, and the runtime uses the core.
//!
//! # Guarantees
//! - A call that changes state is applied at most once, however often it is sent, because every
//!   attempt carries the same session and sequence number. If the client cannot determine whether
//!   it was applied, the error is [`Error::OutcomeUnknown`]. After any other error it was not
//!   applied.
//! - A [`LockGuard`] is valid only if its shard's leader has confirmed a heartbeat that is no older
//!   than the session's time to live (TTL).
//! - An abandoned call (its [`Pending`] was dropped, or its deadline passed) leaves nothing held.
//!   The client gives back any lock or message that the call later obtains.
//! - A call that gives back a lock or a message (a release, an acknowledgement, a dropped guard) is
//!   retried until it is answered or the session ends, even if its caller stops waiting. Capacity
//!   is reserved for such calls in the call window and on the connection.
//! - All resource use is bounded, and `limits` names every bound. Closing or dropping the client
//!   stops its threads at any point.
//!
//! # Limitations
//! - In each shard, a session's open calls must fit in a *window* of 256 consecutive sequence
//!   numbers, or *slots*. Of these, 64 are reserved for calls that give back a lock or a message. A
//!   waiting lock upgrade keeps its slot, so once later calls have used the rest of the window,
//!   further calls wait for the upgrade. Waiting acquires have a separate window, and a waiting pop
//!   gives up its slot and is sent again.
//! - An abandoned pop keeps waiting in its shard until it is served or times out, and its message
//!   is then put back in the queue immediately. An abandoned acquire or upgrade leaves the wait
//!   queue immediately.
//!
//! # Sources
//! Exactly-once calls by session and sequence number: Ongaro, Consensus: Bridging Theory and
//! Practice, section 6.3. Fencing: Kleppmann, How to do distributed locking, 2016.
#![cfg_attr(not(feature = "edge"), no_std)]

extern crate alloc;

pub mod core;
pub mod limits;

#[cfg(feature = "edge")]
pub mod admin;
#[cfg(feature = "edge")]
mod aliases;
#[cfg(feature = "edge")]
pub mod cache;
#[cfg(feature = "edge")]
mod client;
#[cfg(feature = "edge")]
pub mod locks;
#[cfg(feature = "edge")]
pub mod queues;
#[cfg(feature = "edge")]
mod runtime;
#[cfg(feature = "edge")]
pub mod text;

#[cfg(test)]
#[cfg(feature = "edge")]
mod tests;

pub use self::core::{Freshness, LostWrites};
pub use wire::message::LockMode;
pub use wire::topology::{Node, Placement};
pub use wire::{Code, Detail};

// An alias for a name that earlier releases exported. Unlike the names in `aliases`, it is also
// available without `std`.
#[doc(hidden)]
pub use self::core::Lost;

#[cfg(feature = "edge")]
#[doc(inline)]
pub use self::{
    admin::{Probe, probe},
    cache::{Cache, Delete, Entry, Filled, Filler, MesiState, NearCache, NearStats, Put},
    client::{Batch, Client, Connected, gateway, proxy, usage},
    locks::{Contention, Lock, LockGuard, Semaphore, Transaction},
    queues::{Message, PRIORITY, Queue},
    runtime::{
        config::Config, connection_string::ConnectionString, driver::Driver, error::Error,
        io::park::wait_timeout, net::transport::Transport, operation::Operation, paging::Cursor,
        pending::Pending, trace::traced,
    },
};

#[cfg(feature = "survey")]
pub use self::admin::survey;
#[cfg(feature = "edge")]
pub use self::{admin::auth, admin::backup, aliases::*, cache::namespaces, queues::topic};
#[cfg(feature = "tls")]
pub use tls;

/// Compiles the Rust examples of these pages as doctests.
#[cfg(all(doctest, feature = "edge"))]
#[doc = include_str!("../../README.md")]
#[doc = include_str!("../../docs/guide/rust-client.md")]
#[doc = include_str!("../../docs/guide/locks.md")]
#[doc = include_str!("../../docs/guide/recipes.md")]
#[doc = include_str!("../../docs/guide/near-cache.md")]
#[doc = include_str!("../../docs/guide/queues.md")]
#[doc = include_str!("../../docs/operate/monitoring.md")]
mod pages {}
