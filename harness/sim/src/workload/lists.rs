//! The calls that the Redis port makes: lists of cache operations, and reads with TTLs.

use super::calls::{POLICY_KEYS, key_name};
use wire::cache::ops::{Keyed, Op};

/// The number of ordinary cache keys that `Action::Apply` also writes, besides its own Redis keys.
/// They are the lowest-numbered keys, which near caches use most.
pub(crate) const SHARED_KEYS: u8 = 2;
/// The keys that are used as locks. Only the operation lists that lock and unlock access them.
pub(crate) const LOCK_KEYS: [&[u8]; 2] = [b"redis0/lock", b"redis1/{t}lock"];
/// The keys that hold numbers.
pub(crate) const COUNTER_KEYS: [&[u8]; 2] = [b"redis0/count", b"redis1/{t}count"];
const VALUE_KEYS: [&[u8]; 4] = [b"redis0/a", b"redis0/{t}b", b"redis0/c", b"redis15/a"];

/// The coverage cells for operation lists and reads with TTLs.
pub(super) const CELLS: &[(&str, &[&str])] = &[
    ("apply a list", &["results", "batch-apart"]),
    ("read with TTLs", &["line", "batch-apart"]),
    ("list", &["has several tags", "has a group that fails beside one that succeeds"]),
    ("operation Put", &["0", "1", "Full"]),
    ("operation Delete", &["0", "1"]),
    ("operation Add", &["number", "NotInteger", "Overflow"]),
    ("operation Append", &["number"]),
    ("operation Expire", &["0", "1"]),
    ("operation Persist", &["0", "1"]),
    ("operation Ttl", &["0", "number", "no expiry"]),
    ("operation Length", &["0", "number"]),
    ("operation Check", &["0", "Conflict"]),
    ("operation AbsentSince", &["0", "Conflict"]),
    ("key as a lock", &["acquired", "held", "released", "expired"]),
    ("script", &["committed", "committed after a conflict"]),
];

/// The reason for a call, which decides what its client does with the reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// The client does not act on the reply, which is only checked against the model.
    Blind,
    /// Writes a token to one of [`LOCK_KEYS`] if that key is absent.
    Lock { lock: u8, token: u64, ttl_ms: u32 },
    /// Reads a lock's key, and deletes it if it still has this token.
    Unlock { token: u64 },
    /// Reads keys, and commits writes if none of the keys has changed. The script restarts after a
    /// conflict.
    Script { conflicts: u8 },
}

/// The keys that hold values or numbers.
pub(crate) fn data_keys() -> Vec<Vec<u8>> {
    let own = VALUE_KEYS.into_iter().chain(COUNTER_KEYS).map(Vec::from);
    (0..SHARED_KEYS).chain(POLICY_KEYS).map(key_name).chain(own).collect()
}

/// Appends a cache operation to an encoded list of operations.
pub(crate) fn push(list: &mut Vec<u8>, joins: bool, key: &[u8], op: Op<&[u8]>) {
    Keyed { joins, key, op }.write(list);
}

/// Decodes a list of cache operations. The list must be valid.
pub(crate) fn operations(list: &[u8]) -> impl Iterator<Item = Keyed<'_>> {
    Keyed::each(list).map(|it| it.expect("a client encoded it"))
}
