//! The client library for Tercet's distributed locks, durable queues and cache.
//!
//! ```no_run
//! fn main() -> Result<(), tercet::Error> {
//!     let client = tercet::Client::connect(["127.0.0.1:7400"])?;
//!     let guard = client.lock("billing").acquire().wait()?;
//!     client.cache().put("invoice", "paid").wait()?;
//!     client.queue("mail").push("thank you").wait()?;
//!     guard.release().wait()?;
//!     Ok(())
//! }
//! ```
//!
//! This crate re-exports all of [`client`], whose documentation states the guarantees and limits.
//! [`wire`] has the protocol's types, some of which appear in the client's API.

#![forbid(unsafe_code)]

pub use client::*;
pub use wire;
