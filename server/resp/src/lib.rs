//! The Redis protocol and its commands, without I/O. The server's Redis port is built on this
//! crate.
//!
//! A [`Parser`] splits a connection's bytes into words, and [`Spec::parse`] turns those into a
//! [`Command`]. A command on keys adds [steps](wire::cache::steps) to a [`Plan`]. Its shard runs
//! them, and a [`Shape`] turns their results into the reply.
//!
//! | module | job |
//! |---|---|
//! | [`script`] | runs steps with scripts on a copy of their keys, and returns their effects |
//! | [`shortcut`] | replaces the scripts of locks and rate limiters with steps |
//! | [`staged`] | runs what exceeds one log entry, and everything below feature level 24 |
//! | [`databases`] | counts or deletes all keys of a database |
//! | [`convert`] | renames all keys for another layout |
//!
//! The last three reach the cluster through the trait [`Shards`], which the server and the
//! simulator implement.

mod blocking;
mod command;
pub mod convert;
pub mod databases;
pub mod errors;
pub mod key;
mod number;
mod parse;
mod plan;
mod reply;
pub mod script;
mod shape;
mod shards;
pub mod shortcut;
pub mod staged;
#[cfg(test)]
mod tests;

pub use blocking::Readiness;
pub use command::{
    Args, Blocking, COMMANDS, Command, Eval, Flag, Hello, Keyspace, ReplyMode, ScriptCommand, Spec,
    Subscription,
};
pub use key::Key;
pub use keyspace::Pattern;
pub use number::format_double;
pub use parse::{Frame, Parser, WORD_BYTES};
pub use plan::{Context, Plan, Traits, Unit, decoded, lone_step};
pub use reply::{Protocol, Reply, array_header, push};
pub use script::GROUP_BYTES_MAX;
pub use shape::{Form, Shape, next as next_result};
pub use shards::{Fault, Shards};
pub use shortcut::Shortcut;

/// The Redis version that the port reports. Client libraries use it to decide which commands they
/// can send.
pub const VERSION: &str = "7.2.4";

/// Parses a client's pattern.
///
/// # Errors
/// The reply if it is too long.
pub fn pattern(text: &[u8]) -> Result<Pattern, Reply> {
    let too_long =
        || Reply::error(format!("ERR a pattern has at most {} bytes", Pattern::BYTES_MAX));
    Pattern::new(text).ok_or_else(too_long)
}
