//! A *round* of scripts, as a shard's leader hands it to a thread that runs Lua.
//!
//! The thread runs the round's requests in order, on a private copy of the keys that they use. It
//! asks the leader for each key that the job lacks. For each request it returns [`Effects`]: steps
//! that the shard can apply without Lua, and only if all that the scripts read is unchanged.

use crate::Collection;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::auth::{PrincipalId, Rights};

/// The state of a key: its entry, or `None` if it is absent.
pub type Copy = Option<Entry>;

/// A copy of an entry. The fields are those of a [`Stored`](crate::Stored), and its collection.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the type describes them")]
pub struct Entry {
    pub version: u64,
    pub deadline: u64,
    pub value: Vec<u8>,
    pub collection: Option<Collection>,
}

/// A request for a page of the keys with a prefix. A runner asks for it as for a key, and gets an
/// [`Entry`]. Its value has the [keys](wire::cache::read_keys), and its version is the next page's
/// cursor, or 0 after the last page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Listing<'a> {
    /// The position of the page; 0 = the first.
    pub cursor: u32,
    /// The start of the keys.
    pub prefix: &'a [u8],
}

impl<'a> Listing<'a> {
    /// The first byte of its name. No Redis key has it.
    const MARK: u8 = 0;

    /// The name under which it is asked for.
    pub fn name(self) -> Vec<u8> {
        [&[Listing::MARK][..], &self.cursor.to_le_bytes(), self.prefix].concat()
    }

    /// Returns the listing that a name asks for, unless it is a key.
    #[inline]
    pub fn of_name(name: &'a [u8]) -> Option<Listing<'a>> {
        let (cursor, prefix) = name.strip_prefix(&[Listing::MARK])?.split_first_chunk()?;
        Some(Listing { cursor: u32::from_le_bytes(*cursor), prefix })
    }
}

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
