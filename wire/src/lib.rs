//! Tercet's wire protocol: the frames and messages that clients and nodes exchange.
//!
//! A frame is a fixed [`Header`] of 56 bytes and a body. The body is an rkyv archive whose layout
//! is simple enough to implement in any language: first the message's byte strings, concatenated,
//! then its fixed part, with the fields in order, little-endian and unaligned.
//! `docs/reference/protocol.md` specifies the format, and `tests/vectors.rs` checks golden vectors
//! for each message.
//!
//! # How it works
//!
//! [`message`] declares every message once. Each declaration generates a struct that borrows its
//! byte strings, with `encode` and `decode` methods that do not need rkyv. The feature `archive`
//! adds the rkyv type and `view`, the checked access that the server uses. A test verifies that
//! `view` and `decode` agree.
//!
//! [`locks`], [`queues`], [`cache`], [`batch`] and [`topology`] define the rows that messages carry
//! in their byte strings. [`catalog`] describes every message, for generators of documentation and
//! of clients in other languages.
//!
//! The server decodes every request into one internal form (`command/`).
//!
//! # Invariants
//!
//! - This crate uses no sockets, clocks or session state.
//! - Untrusted input never causes a panic or a read past its end.
//! - A released message never changes. A change needs a new message kind.
//!
//! # Limitations
//!
//! Bodies cannot be streamed. A frame is processed only when it is complete, so that its body can
//! be read in place. The size of a frame is therefore limited ([`limits::FRAME_BYTES_MAX`]).
#![cfg_attr(not(test), no_std)]

extern crate alloc;

pub mod auth;
pub mod backup;
pub mod batch;
pub mod bytes;
pub mod cache;
pub mod catalog;
mod choices;
pub mod cluster;
pub mod code;
#[doc(hidden)]
pub mod command;
mod compat;
pub mod crc;
pub mod detail;
mod error;
pub mod frames;
pub mod header;
pub mod layout;
pub mod limits;
pub mod locks;
pub mod message;
pub mod name;
pub mod peer;
pub mod queues;
pub mod random;
mod schema;
pub mod text;
pub mod topology;
pub mod usage;

pub use code::Code;
#[doc(hidden)]
pub use compat::*;
pub use detail::Detail;
pub use error::WireError;
pub use frames::{begin, finish, frame, split};
pub use header::{HEADER_BYTES, Header, Kind};
pub use message::Request;
pub use request::Call;
pub use schema::request;
