//! The pure core of Tercet: Raft groups, their state machines and one write-ahead log (WAL) for one
//! thread.
//!
//! [`Engine::on`](engine::Engine::on) takes an input and the time at which it was seen. All output
//! is data ([`effects`]). The `node` crate and the simulator are its two callers.
//!
//! Read in this order: [`entry`], [`raft`], [`machine`], [`wal`], [`shard`], [`engine`].
//!
//! # Invariants
//!
//! - The crate is `no_std`: it has no clock, randomness, socket, file or thread.
//! - Raft treats commands as opaque bytes, the state machines know nothing of replication, and the
//!   WAL works on byte slices. The engine never blocks.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod ids;
pub mod time;
pub mod entry;
pub mod level;
pub mod limits;
pub mod secret;
pub mod share;
pub mod budget;
mod controller;
pub mod raft;
pub mod placement;
pub mod machine;
pub mod wal;
pub mod health;
mod peers;
pub mod outage;
pub mod timing;
pub mod audit;
pub mod anonymous;
pub mod shard;
pub mod effects;
pub mod status;
pub mod engine;
pub mod cluster;
pub mod restore;

pub use peers::{Pairing, SUSPECTED};
