//! The format of a log entry, which is the same in memory, on the wire and on disk.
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
//!  40     4  principal  the requester, 0 = none
//!  44     4  zero
//!  48        payload    a [`run`] of calls, one request's body, or as the kind says
//! ```

pub mod run;

use crate::ids::{GroupId, Index, Term};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::Kind;
use wire::bytes::{put_u16_at, put_u32_at, put_u64_at, u16_at, u32_at, u64_at};
use wire::command::Command;

/// Size of an entry's header, in bytes.
pub const ENTRY_HEADER_BYTES: usize = 48;
/// The largest payload of a [`kind::NOOP`], in bytes.
pub const NOOP_BYTES_MAX: usize = 16;
/// The version of the entry format.
pub const ENTRY_VERSION: u8 = 1;

/// The kinds of log entries that are not one client request.
pub mod kind {
    use wire::Kind;
    /// The first entry of a leader's term, or after a pause. Its payload has up to two fields, and
    /// those that are left out are 0. Below level 24, they are ignored.
    ///
    /// 1. u64: the number of terms in which entries that a sole voter has lost may have issued
    ///    fences, versions and ids.
    /// 2. u64: the nanoseconds for which the group was paused. Sessions and deliveries are extended
    ///    by that time.
    pub const NOOP: Kind = Kind(0x8000);
    /// Advances the group's clock, so that due timers fire. No payload.
    pub const TICK: Kind = Kind(0x8001);
    /// A batch of session heartbeats. Payload: a 16-byte session id for each.
    pub const RENEW: Kind = Kind(0x8002);
    /// Sets the group's membership. `raft/configuration.rs` documents the payload.
    pub const MEMBERS: Kind = Kind(0x8003);
    /// Sets the group's feature level ([`Level`](crate::level::Level)). Payload: u32 level.
    pub const LEVEL: Kind = Kind(0x8004);
    /// Delivers cross-shard messages. Payload: u32 source group, u64 sequence number of the first
    /// message, then each message as a u32 length and its bytes.
    ///
    /// The kind is below `NOOP`, so these entries count as client entries (see `is_internal`).
    /// Other shards can cause any number of them, which must not use up the log space reserved for
    /// internal entries.
    pub const OUTBOX_DELIVER: Kind = Kind(0x7f00);
    /// Sends a cross-shard message. Payload: u32 destination group, then the message. Only tests
    /// propose it.
    #[cfg(any(test, feature = "simulator"))]
    pub const OUTBOX_SEND: Kind = Kind(0x7f01);
    /// Aborts one wait in a cross-shard deadlock cycle: [`Deadlock`](crate::machine::Deadlock).
    ///
    /// The kind is below `NOOP`, so these entries count as client entries (see `is_internal`).
    /// Clients can cause any number of them, which must not use up the log space reserved for
    /// internal entries.
    pub const DEADLOCK: Kind = Kind(0x7f02);
    /// Several calls of clients: see [`run`](super::run).
    pub const RUN: Kind = Kind(0x7f03);
    /// Records that another group has received this group's cross-shard messages. Payload: u32
    /// group, u64 last sequence number.
    pub const OUTBOX_ACK: Kind = Kind(0x8005);
    /// Grants near caches a lease on cached entries. Payload: u64 expiry time on the group's clock.
    /// From level 11 on, the holders' 16-byte ids follow in order. An empty list means that any
    /// near cache may hold the lease.
    pub const NEAR_CACHE_LEASE: Kind = Kind(0x8006);
    /// Evicts the cache entries that the leader chose. Payload: u64 applied index of the leader,
    /// then for each cache entry u64 version, u16 key length, key.
    pub const EVICT: Kind = Kind(0x8007);
    /// Moves existing cache entries from the common memory budget to their namespace's new budget.
    /// Payload: u64 applied index of the leader, then an [`Adoption`](crate::machine::Adoption):
    /// u64 version, u16 namespace length, namespace, cache entries as in [`EVICT`].
    pub const ADOPT: Kind = Kind(0x800e);
    /// Sets the memory and disk budgets of the shard's queues:
    /// [`QueueRoom`](crate::machine::QueueRoom).
    pub const QUEUE_ROOM: Kind = Kind(0x8008);
    /// Fires a schedule that is due: [`ScheduleTick`](crate::machine::ScheduleTick).
    pub const SCHEDULE_FIRE: Kind = Kind(0x8009);
    /// Advances the group's expiry clock, so that TTLs and delays include the time for which the
    /// group was down ([`outage`](crate::outage)). Payload: u64 time that the clock must at least
    /// reach.
    pub const OUTAGE: Kind = Kind(0x800a);
    /// Removes messages whose page no replica can read: [`PageLoss`](crate::machine::PageLoss).
    pub const PAGE_LOST: Kind = Kind(0x800d);
    /// Makes topics send the cross-shard messages that are due. Payload: u32 number of shards in
    /// the cluster.
    pub const TOPICS: Kind = Kind(0x800b);
    /// Records a node of the cluster in the meta group.
    pub const META_NODE: Kind = Kind(0x8010);
    /// Records the cluster's bootstrap parameters in the meta group.
    pub const META_BOOTSTRAP: Kind = Kind(0x8011);
    /// Records the new shard layout in the meta group, once a split has completed.
    pub const META_SPLIT: Kind = Kind(0x801a);
    /// Records a node's profile (its zone, and whether it may vote) in the meta group.
    pub const META_PROFILE: Kind = Kind(0x801b);
    /// Records the cluster's initial settings in the meta group.
    pub const META_SETTINGS: Kind = Kind(0x801c);
    /// Gives a replica move a new target node, because the current target is down. Used in the meta
    /// group.
    pub const META_REDIRECT: Kind = Kind(0x801d);
    /// Rebalances the placement of replicas after `META_REDIRECT` entries have changed it. Used in
    /// the meta group. No payload.
    pub const META_REBALANCE: Kind = Kind(0x801e);
    /// Records the range of names that the shard owns. Each shard needs this entry only once.
    /// Payload: u32 shard, u32 number of shards at bootstrap.
    pub const SHARD_RANGE: Kind = Kind(0x8012);
    /// Applies the cluster's settings to a shard: [`ShardSettings`](crate::machine::ShardSettings).
    pub const SHARD_SETTINGS: Kind = Kind(0x8013);
    /// Freezes the shard, for a split: [`Cut`](crate::machine::Cut).
    pub const SPLIT: Kind = Kind(0x8014);
    /// Narrows a shard that is frozen for a split to one half of its hash range. Payload: u32 shard
    /// number of that half.
    pub const SPLIT_TAKE: Kind = Kind(0x8015);
    /// Drops rows that the shard no longer owns after a split. `machine/split/drops.rs` documents
    /// the payload.
    pub const SPLIT_DROP: Kind = Kind(0x8016);
    /// Resumes a shard that was paused for a split, and renews its sessions. No payload.
    pub const SPLIT_RESUME: Kind = Kind(0x8017);
    /// Ends a split, once the shard has dropped all rows that it no longer owns. No payload.
    pub const SPLIT_END: Kind = Kind(0x8018);
    /// Makes each replica hash its state, so that comparing the hashes reveals a diverged replica.
    /// No payload.
    pub const STATE_CHECK: Kind = Kind(0x8019);
    /// Sets the shard's limits on the cache and queues: [`Grant`](crate::budget::Grant).
    pub const BUDGET: Kind = Kind(0x801f);
    /// Sets the kinds of state that must not grow. Payload: u8
    /// [`Shortage`](crate::budget::node::Shortage).
    pub const SHORTAGE: Kind = Kind(0x8020);
    /// Applies a new subscription's filter to its copies of retained messages, and assigns them to
    /// their groups. The payload is described in `machine/queues/topics/subscriptions/backfill.rs`.
    pub const BACKFILL: Kind = Kind(0x8021);
    /// Makes a subscription that drops its oldest messages drop some, because a limit lacks room.
    /// The payload is described in `machine/queues/topics/subscriptions/dropping.rs`.
    pub const GIVE_WAY: Kind = Kind(0x8022);
    /// Encloses the write of a tenant that has used its share. Between two of these, no write may
    /// claim more of the cache, and a receive gets one message at most. Payload: 1 before the
    /// write, and 0 after it.
    pub const AT_SHARE: Kind = Kind(0x8023);
}

/// True for the kinds from `NOOP` upwards, which the leader proposes on its own behalf. Such
/// entries may use reserved log space when client entries have reached their limit.
pub const fn is_internal(kind: Kind) -> bool {
    kind.0 >= kind::NOOP.0
}

/// An entry's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryHeader {
    /// The group whose log contains the entry.
    pub group: GroupId,
    /// The entry's kind, which determines the format of the payload.
    pub kind: Kind,
    /// The term in which a leader proposed the entry.
    pub term: Term,
    /// The entry's index in the group's log.
    pub index: Index,
    /// The time on the group's replicated clock at which the entry was proposed.
    pub time: Elapsed,
    /// The principal that made the request, or 0 for none.
    pub principal: u32,
}

/// A log entry that borrows its encoded bytes instead of copying them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry<'a> {
    /// The header.
    pub header: EntryHeader,
    /// The payload.
    pub payload: &'a [u8],
    /// The whole encoded entry, header and payload, as it is sent to peers and stored on disk.
    pub bytes: &'a [u8],
}

impl<'a> Entry<'a> {
    /// The valid commands of clients in this entry.
    pub fn commands(&self) -> impl Iterator<Item = Command<'a>> + use<'a> {
        let run = if self.header.kind == kind::RUN { self.payload } else { &[] };
        run::commands(run).chain(Command::view(self.header.kind, self.payload))
    }

    /// Like [`Entry::commands`], but yields the requests that the clients sent.
    #[cfg(any(test, feature = "simulator"))]
    pub fn requests(&self) -> impl Iterator<Item = wire::Request<'a>> + use<'a> {
        let run = if self.header.kind == kind::RUN { self.payload } else { &[] };
        run::calls(run).chain(wire::Request::view(self.header.kind, self.payload))
    }
}

/// The reason why an entry cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EntryError {
    /// The input ends in the middle of the entry.
    #[error("the entry is cut short")]
    Short,
    /// The checksum does not match.
    #[error("the entry's checksum does not match its bytes")]
    Checksum,
    /// The entry has a format version that this build does not support.
    #[error("the entry has format version {got}, which is not known here")]
    Version {
        /// The format version in the entry's header.
        got: u8,
    },
}

/// Appends an entry's bytes to `out`.
#[inline]
pub fn write(header: &EntryHeader, payload: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    write_unsealed(header, payload, out);
    seal(&mut out[start..]);
}

/// Appends an entry without its checksum.
#[inline]
pub(crate) fn write_unsealed(header: &EntryHeader, payload: &[u8], out: &mut Vec<u8>) {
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
}

/// Updates the length of an unsealed entry whose payload has grown.
#[inline]
pub(crate) fn set_length(entry: &mut [u8]) {
    let length = u32::try_from(entry.len() - ENTRY_HEADER_BYTES);
    put_u32_at(entry, 4, length.expect("limits keep a payload under 4 GiB"));
}

/// Fills in an entry's checksum.
#[inline]
pub(crate) fn seal(entry: &mut [u8]) {
    let sum = wire::crc::sum(&entry[4..]);
    put_u32_at(entry, 0, sum);
}

/// Reads the entry at the front of `bytes`, and verifies its checksum.
///
/// # Errors
/// [`EntryError`] if the entry is incomplete, damaged or of an unknown version.
pub fn read(bytes: &[u8]) -> Result<Entry<'_>, EntryError> {
    let entry = read_unchecked(bytes)?;
    if wire::crc::sum(&entry.bytes[4..]) != u32_at(entry.bytes, 0) {
        return Err(EntryError::Checksum);
    }
    Ok(entry)
}

/// Reads an entry without verifying its checksum. Use it for entries in memory that were verified
/// on arrival.
///
/// # Errors
/// [`EntryError::Short`] if the entry is incomplete, and [`EntryError::Version`] if its format
/// version is unknown.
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

/// Continues the checksum `sum` over sealed entries. It uses their own checksums, instead of
/// reading their payloads again.
pub fn append_sum(mut sum: u32, mut entries: &[u8]) -> u32 {
    while let Ok(entry) = read_unchecked(entries) {
        let (own, covered) = entry.bytes.split_at(4);
        sum = wire::crc::append_known(wire::crc::append(sum, own), covered, u32_at(own, 0));
        entries = &entries[entry.bytes.len()..];
    }
    wire::crc::append(sum, entries)
}

/// Whether `entries` consists only of well-formed internal entries. Checksums are not verified.
pub fn are_internal(mut entries: &[u8]) -> bool {
    while !entries.is_empty() {
        match read_unchecked(entries) {
            Ok(entry) if is_internal(entry.header.kind) => entries = &entries[entry.bytes.len()..],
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
    fn entries_are_internal_only_if_all_are_readable_and_internal() {
        let own = written(&[kind::NOOP, kind::TICK]);
        assert!(are_internal(&own));
        assert!(are_internal(&[]));
        assert!(!are_internal(&written(&[kind::NOOP, Kind(1)])));
        assert!(!are_internal(&own[..own.len() - 1]), "the last is cut short");
        assert!(!are_internal(&[&own[..], &[0; ENTRY_HEADER_BYTES]].concat()), "no entry follows");
    }
}
