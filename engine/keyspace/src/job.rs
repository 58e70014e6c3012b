//! A *round* of scripts, as a shard's leader hands it to a thread that runs Lua.
//!
//! The thread runs the round's requests in order, on a private copy of the keys that they use. It
//! asks the leader for each key that the job lacks. For each request it returns [`Effects`]: steps
//! that the shard can apply without Lua, and only if all that the scripts read is unchanged.

use crate::Stored;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::auth::{PrincipalId, Rights};

/// The state of a key: its entry, or `None` if it is absent.
pub type Copy = Option<Stored<Vec<u8>>>;

/// The requests of one principal that run together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Job {
    /// The caller.
    pub principal: PrincipalId,
    /// Its rights, which apply to each command of a script.
    pub rights: Rights,
    /// The time on the clock of the deadlines. It stands still while the job runs.
    pub now: u64,
    /// The last version that the shard had issued when the job began.
    pub mark: u64,
    /// Some of the keys that the requests name.
    pub keys: Vec<(Box<[u8]>, Copy)>,
    /// The requests, in order.
    pub requests: Vec<Request>,
}

/// A request with scripts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// The session of its call.
    pub session: [u8; 16],
    /// The sequence number of its call.
    pub sequence: u64,
    /// Its steps, encoded.
    pub steps: Vec<u8>,
    /// The sources that it brings, encoded.
    pub sources: Vec<u8>,
}

/// The result of a request: one group of steps for each of its groups that ran.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Effects {
    /// The steps, encoded.
    pub steps: Vec<u8>,
    /// True if they write, or depend on the writes of an earlier request of the job.
    pub needs_log: bool,
}
