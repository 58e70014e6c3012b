//! The entry: the same bytes in a leader's memory, on the wire and on disk.
//!
//! ```text
//!  at  size  field
//!   0     4  checksum   CRC-32C of all that follows this field, payload included
//!   4     4  length     of the payload, in bytes
//!   8     4  group
//!  12     2  kind       of the payload: a wire kind, or one of [`kind`]
//!  14     1  version    1
//!  15     1  flags      0
//!  16     8  term
//!  24     8  index
//!  32     8  time       the group's replicated clock, in nanoseconds
//!  40     4  principal  who asked: 0 = nobody in particular
//!  44     4  zero
//!  48        payload    a client's body verbatim, serialized once, by the client
//! ```

use crate::ids::{GroupId, Index, Term};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::Kind;
use wire::bytes::{put_u16_at, put_u32_at, put_u64_at, u16_at, u32_at, u64_at};

/// Size of an entry's header, in bytes.
pub const ENTRY_HEADER_BYTES: usize = 48;
/// The version of the entry format.
pub const ENTRY_VERSION: u8 = 1;

/// Kinds of entries that no client sends.
pub mod kind {
    use wire::Kind;
    /// Opens a leader's term. No payload.
    pub const NOOP: Kind = Kind(0x8000);
    /// Moves the group's clock on, so that what is due fires. No payload.
    pub const TICK: Kind = Kind(0x8001);
    /// Signs of life, batched: 16 bytes of session id each.
    pub const RENEW: Kind = Kind(0x8002);
    /// Who belongs to the group from here on: `raft/configuration.rs` draws the payload.
    pub const MEMBERS: Kind = Kind(0x8003);
    /// The group is at a feature level from here on ([`Level`](crate::level::Level)): u32 level.
    pub const LEVEL: Kind = Kind(0x8004);
    /// Mail of another group, which is taken here: u32 group, u64 number of the first, then each as u32 length and so
    /// many bytes. It takes a client's room: others decide how much of it there is.
    pub const MAIL: Kind = Kind(0x7f00);
    /// Writes mail: u32 group that it is for, then the mail. Only tests propose it.
    #[cfg(any(test, feature = "simulator"))]
    pub const MAIL_WRITE: Kind = Kind(0x7f01);
    /// Ends a wait of a circle that goes over several shards: [`Deadlock`](crate::machine::Deadlock). It takes a client's
    /// room, as clients decide how many there are.
    pub const DEADLOCK: Kind = Kind(0x7f02);
    /// Another group has taken mail of this one: u32 group, u64 number of the last.
    pub const MAIL_TAKEN: Kind = Kind(0x8005);
    /// Agents may keep copies of lines up to a moment of the group's clock: u64. From level 11 on their ids follow, in order, 16
    /// bytes each; none = anybody may.
    pub const COPIES: Kind = Kind(0x8006);
    /// Lines that are evicted, as the leader chose them: u64 the last entry that it had applied, then of each line u64 version,
    /// u16 length of its key, key.
    pub const EVICT: Kind = Kind(0x8007);
    /// Lines that move into their namespace's budget: u64 the last entry that the leader had applied, then an
    /// [`Adoption`](crate::machine::Adoption): u64 version, u16 length of the namespace, namespace, lines as in [`EVICT`].
    pub const ADOPT: Kind = Kind(0x800e);
    /// What the shard's queues may take from here on: [`QueueRoom`](crate::machine::QueueRoom).
    pub const QUEUE_ROOM: Kind = Kind(0x8008);
    /// A schedule's tick has come: [`Strike`](crate::machine::Strike).
    pub const STRIKE: Kind = Kind(0x8009);
    /// The group was down: its expiry clock ([`outage`](crate::outage)) shows at least this time from here on, u64.
    pub const OUTAGE: Kind = Kind(0x800a);
    /// Removes messages whose page no replica can read: [`PageLoss`](crate::machine::PageLoss).
    pub const PAGE_LOST: Kind = Kind(0x800d);
    /// Topics write the mail that is due: u32 number of the cluster's shards.
    pub const TOPICS: Kind = Kind(0x800b);
    /// A node of the cluster, in the meta group.
    pub const META_NODE: Kind = Kind(0x8010);
    /// The cluster's birth, in the meta group.
    pub const META_BIRTH: Kind = Kind(0x8011);
    /// The layout after a split, in the meta group.
    pub const META_SPLIT: Kind = Kind(0x801a);
    /// A node's profile, in the meta group.
    pub const META_PROFILE: Kind = Kind(0x801b);
    /// The settings of the bootstrap, in the meta group.
    pub const META_SETTINGS: Kind = Kind(0x801c);
    /// Gives a move another target because its node is down, in the meta group.
    pub const META_REDIRECT: Kind = Kind(0x801d);
    /// Balances the placement after redirected moves, in the meta group. It has no payload.
    pub const META_REBALANCE: Kind = Kind(0x801e);
    /// Records the shard's names, once: u32 shard, u32 number of shards at the cluster's birth.
    pub const SHARD_RANGE: Kind = Kind(0x8012);
    /// The cluster's settings: [`ShardSettings`](crate::machine::ShardSettings).
    pub const SHARD_SETTINGS: Kind = Kind(0x8013);
    /// Freezes the shard, for a split: [`Cut`](crate::machine::Cut).
    pub const SPLIT: Kind = Kind(0x8014);
    /// A frozen shard takes one half of its names: u32 number of that half's shard.
    pub const SPLIT_TAKE: Kind = Kind(0x8015);
    /// Drops rows of the other half: `machine/split/drops.rs` draws the payload.
    pub const SPLIT_DROP: Kind = Kind(0x8016);
    /// Ends the pause of a split, and renews the sessions. No payload.
    pub const SPLIT_RESUME: Kind = Kind(0x8017);
    /// Ends a split: no row of the other half is left. No payload.
    pub const SPLIT_END: Kind = Kind(0x8018);
    /// Has each replica hash its state, for a comparison. It has no payload.
    pub const STATE_CHECK: Kind = Kind(0x8019);
}

/// Whether leaders make entries of this kind by themselves, and not for a client.
pub const fn is_own(kind: Kind) -> bool {
    kind.0 >= kind::NOOP.0
}

/// What stands in front of a payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryHeader {
    /// The group whose log this is.
    pub group: GroupId,
    /// How to read the payload.
    pub kind: Kind,
    /// The term in which a leader proposed it.
    pub term: Term,
    /// Where it stands in the group's log.
    pub index: Index,
    /// The group's clock when it was proposed.
    pub time: Elapsed,
    /// Who asked; 0 = nobody in particular.
    pub principal: u32,
}

/// An entry, read in place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry<'a> {
    /// The header.
    pub header: EntryHeader,
    /// The payload.
    pub payload: &'a [u8],
    /// The whole entry: header and payload as they are on wire and disk.
    pub bytes: &'a [u8],
}

/// Why some bytes are no entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EntryError {
    /// The bytes end before the entry does.
    #[error("the entry is cut short")]
    Short,
    /// The checksum does not match.
    #[error("the entry's checksum does not match its bytes")]
    Checksum,
    /// Written by a version that is not known here.
    #[error("the entry has format version {got}, which is not known here")]
    Version {
        /// The version that it names.
        got: u8,
    },
}

/// Appends an entry's bytes to `out`.
#[inline]
pub fn write(header: &EntryHeader, payload: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    let length = u32::try_from(payload.len()).expect("limits keep a payload under 4 GiB");
    let mut b = [0u8; ENTRY_HEADER_BYTES];
    put_u32_at(&mut b, 4, length);
    put_u32_at(&mut b, 8, header.group.0);
    put_u16_at(&mut b, 12, header.kind.0);
    b[14] = ENTRY_VERSION;
    put_u64_at(&mut b, 16, header.term.0);
    put_u64_at(&mut b, 24, header.index.0);
    put_u64_at(&mut b, 32, header.time.0);
    put_u32_at(&mut b, 40, header.principal);
    out.extend_from_slice(&b);
    out.extend_from_slice(payload);
    let sum = crc32c::crc32c(&out[start + 4..]);
    put_u32_at(out, start, sum);
}

/// Reads the entry at the front of `bytes`, its checksum verified.
///
/// # Errors
/// [`EntryError`] when the bytes are no whole, undamaged entry.
pub fn read(bytes: &[u8]) -> Result<Entry<'_>, EntryError> {
    let entry = read_unchecked(bytes)?;
    if crc32c::crc32c(&entry.bytes[4..]) != u32_at(entry.bytes, 0) {
        return Err(EntryError::Checksum);
    }
    Ok(entry)
}

/// Reads an entry whose checksum was verified when it came in: one out of this process's memory.
///
/// # Errors
/// [`EntryError::Short`] or [`EntryError::Version`].
#[inline]
pub fn read_unchecked(bytes: &[u8]) -> Result<Entry<'_>, EntryError> {
    let head = bytes.first_chunk::<ENTRY_HEADER_BYTES>().ok_or(EntryError::Short)?;
    if head[14] != ENTRY_VERSION {
        return Err(EntryError::Version { got: head[14] });
    }
    let end = ENTRY_HEADER_BYTES + u32_at(head, 4) as usize;
    let bytes = bytes.get(..end).ok_or(EntryError::Short)?;
    let header = EntryHeader {
        group: GroupId(u32_at(head, 8)),
        kind: Kind(u16_at(head, 12)),
        term: Term(u64_at(head, 16)),
        index: Index(u64_at(head, 24)),
        time: Elapsed(u64_at(head, 32)),
        principal: u32_at(head, 40),
    };
    Ok(Entry { header, payload: &bytes[ENTRY_HEADER_BYTES..], bytes })
}

/// Whether all of these are entries, and leaders' own. Their checksums are not looked at.
pub fn are_own(mut entries: &[u8]) -> bool {
    while !entries.is_empty() {
        match read_unchecked(entries) {
            Ok(entry) if is_own(entry.header.kind) => entries = &entries[entry.bytes.len()..],
            _ => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(kinds: &[Kind]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (at, kind) in kinds.iter().enumerate() {
            let (group, term, index) = (GroupId(1), Term(1), Index(at as u64 + 1));
            let (time, principal) = (Elapsed(0), 0);
            let header = EntryHeader { group, kind: *kind, term, index, time, principal };
            write(&header, b"payload", &mut bytes);
        }
        bytes
    }

    #[test]
    fn entries_are_own_when_each_can_be_read_and_is() {
        let own = written(&[kind::NOOP, kind::TICK]);
        assert!(are_own(&own));
        assert!(are_own(&[]));
        assert!(!are_own(&written(&[kind::NOOP, Kind(1)])));
        assert!(!are_own(&own[..own.len() - 1]), "the last is cut short");
        assert!(!are_own(&[&own[..], &[0; ENTRY_HEADER_BYTES]].concat()), "no entry follows");
    }
}
