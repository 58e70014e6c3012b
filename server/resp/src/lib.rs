//! The Redis protocol and its commands, without I/O. The server's Redis port is built on this
//! crate.
//!
//! A [`Parser`] splits a connection's bytes into commands, and [`Spec::parse`] turns each into a
//! [`Command`]. A command on keys consists of [`Part`]s, which run in one of three ways:
//!
//! | parts | how they run |
//! |---|---|
//! | only reads | on entries that were fetched from their shard |
//! | only [operations](wire::cache::ops), such as `SET` and `INCR` | in the shard's log, without a read |
//! | others, such as `GETSET` and scripts | on an [`Overlay`] of fetched entries, which is committed if none of them has changed |
//!
//! Three modules cover the rest. [`hot`] parses the most frequent commands without allocating.
//! [`held`] runs atomic groups that are too large for one request. [`convert`] renames all keys for
//! another layout. The last two reach the cluster through the trait [`Shards`], which the server
//! and the simulator implement.

mod command;
pub mod convert;
mod data;
pub mod errors;
mod glob;
pub mod held;
pub mod hot;
mod number;
mod parse;
mod reply;
mod script_host;
mod shards;
pub mod shortcut;
#[cfg(test)]
mod tests;

pub use command::{Command, Context, Flag, Hello, Keyspace, ScriptCommand, Spec};
pub use data::key::{self, Key};
pub use data::{Class, Combine, Data, Eval, GROUP_BYTES_MAX, Overlay, Part, Stored, group_by_tag};
pub use glob::Pattern;
pub use number::format_double;
pub use parse::{Frame, Parser};
pub use reply::{Protocol, Reply};
pub use script_host::ScriptHost;
pub use shards::{Fault, Shards};
pub use shortcut::Shortcut;

/// The Redis version that the port reports. Client libraries use it to decide which commands they
/// can send.
pub const VERSION: &str = "7.2.4";
