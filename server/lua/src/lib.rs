//! The sandbox in which Redis scripts run: Lua 5.1 with the libraries of Redis 7.0, under limits on
//! time and memory.
//!
//! The crate has no threads and no I/O. A script reaches data only through the [`Host`] that its
//! caller supplies. The deepest recursion that a script can cause fits in a stack of 8 MiB.

mod compile;
mod convert;
mod failure;
mod library;
mod meter;
mod sandbox;
mod script;
mod simple;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use resp::Reply;

pub use sandbox::Sandbox;
pub use script::Script;

/// The resource limits for running or compiling one script.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The limit on the growth of the Lua heap, including garbage that is not yet collected. The
    /// same limit applies separately to memory outside that heap: the arguments of all commands,
    /// the reply, and the buffers of library functions.
    pub memory_bytes: usize,
    /// The limit on elapsed time, including the time spent in the `Host`'s commands, but not the
    /// time for which they wait. The clock is read every few Lua instructions. See also
    /// [`Sandbox::on_deadline`].
    pub time: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { memory_bytes: 64 << 20, time: Duration::from_secs(1) }
    }
}

/// The interface through which a script runs Redis commands.
pub trait Host {
    /// Runs one command. `command` is its name and arguments, and is never empty. The reply has
    /// RESP3 types, and a failure is a [`Reply::Error`].
    fn call(&mut self, command: &[Bytes]) -> Reply;

    /// Returns the time for which commands have waited for their keys since the last call of this.
    fn take_wait(&mut self) -> Duration {
        Duration::ZERO
    }
}

/// The result of running a script.
#[derive(Clone, PartialEq, Debug)]
pub enum Outcome {
    /// The script returned, or raised an error. The writes that it made are to be committed.
    Finished(Reply),
    /// The script exceeded a limit. Its writes are to be discarded.
    Aborted(Reply),
}
