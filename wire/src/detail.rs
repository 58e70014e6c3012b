//! The machine-readable detail of an error, which describes the state that caused it.
//!
//! ```text
//! u8 tag, then
//! 1  version: u64                 the entry's version
//! 2  fence: u64 | mode u8         the oldest grant of the lock
//! 3  members: u16 | rows          a deadlock cycle: each member waits for the next, and the last for the first:
//!      owner u64 | transaction u64 | length u16 | name     the lock that the member waits for
//! 4  taken: u32 | permits: u32    a semaphore's permits in use, and its total
//! 5  reason                       the reason for a revocation, in UTF-8
//! 6  place: u16 | version: u64    the index of a batch's rejected write, from 0; its entry's version, or 0
//! 7  name                         the subscription that is full
//! ```
//!
//! An owner number is the public identifier of a session ([`owner`]). A cycle may have more members
//! than rows.
//!
//! A client ignores a detail whose tag it does not know. A detail never contains a session id,
//! because anyone who knows the id can act as that session.

use crate::bytes::{Put, Reader};
use crate::choices::LockMode;
use crate::error::WireError;
use crate::limits::DETAIL_BYTES_MAX;
use crate::text::Readable;
use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::fmt;

const VERSION: u8 = 1;
const HOLDER: u8 = 2;
const CYCLE: u8 = 3;
const PERMITS: u8 = 4;
const REASON: u8 = 5;
const IN_BATCH: u8 = 6;
const SUBSCRIPTION: u8 = 7;
/// The size of a cycle member's row, excluding the lock's name, in bytes.
const MEMBER_BYTES: usize = 8 + 8 + 2;

/// Returns a session's owner number, a hash of its id that identifies the session in replies. The
/// id itself must not be shown, because it would let others act as the session.
pub fn owner(session: [u8; 16]) -> u64 {
    xxhash_rust::xxh64::xxh64(&session, 0)
}

/// A transaction in a deadlock cycle. It waits for the next transaction in the cycle.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member<'a> {
    /// The owner number of the transaction's session: see [`owner`].
    pub owner: u64,
    /// The transaction's number within the session.
    pub transaction: u64,
    /// The name of the lock that the transaction waits for.
    pub lock: Cow<'a, [u8]>,
}

/// The state that caused a call to be rejected. The shard stores it with the call's result, so a
/// retry gets the same detail.
///
/// ```
/// # use wire::Detail;
/// let mut bytes = Vec::new();
/// Detail::Version(80).encode(&mut bytes);
/// assert_eq!(Detail::decode(&bytes), Ok(Some(Detail::Version(80))));
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Detail<'a> {
    /// The entry's current version.
    Version(u64),
    /// The lock is held.
    Holder {
        /// The fencing token of the oldest grant.
        fence: u64,
        /// The mode in which the lock is held.
        mode: LockMode,
    },
    /// A deadlock cycle: each transaction waits for the next, and the last for the first. The first
    /// is the one that was rejected.
    Circle {
        /// The number of transactions in the cycle.
        length: u16,
        /// The first members of the cycle, as many as fit in a detail.
        members: Vec<Member<'a>>,
    },
    /// The semaphore has too few free permits.
    Permits {
        /// The number of permits in use.
        taken: u32,
        /// The total number of permits.
        permits: u32,
    },
    /// The reason given for revoking the lock.
    Reason(Cow<'a, [u8]>),
    /// One write of a batch was rejected, so none was applied.
    InBatch {
        /// The index of the rejected write, from 0.
        place: u16,
        /// The cache entry's current version. It is 0 if the entry does not exist, or if the write
        /// was rejected for a reason other than its version.
        version: u64,
    },
    /// The name of the subscription that has no room for the messages.
    Subscription(Cow<'a, [u8]>),
    /// A detail that only a later release can decode.
    Later {
        /// The detail's tag.
        tag: u8,
        /// The undecoded bytes after the tag.
        bytes: Cow<'a, [u8]>,
    },
}

impl<'a> Detail<'a> {
    /// Creates a deadlock cycle with as many of its members as fit in [`DETAIL_BYTES_MAX`].
    pub fn cycle(all: Vec<Member<'a>>) -> Detail<'a> {
        let length = u16::try_from(all.len()).unwrap_or(u16::MAX);

        // The tag and the length take 3 bytes.
        let mut left = DETAIL_BYTES_MAX - 3;
        let mut fitting = 0;
        for member in &all {
            let Some(rest) = left.checked_sub(MEMBER_BYTES + member.lock.len()) else { break };
            left = rest;
            fitting += 1;
        }

        let mut members = all;
        members.truncate(fitting);
        Detail::Circle { length, members }
    }

    /// Appends the encoding to `out`: at most [`DETAIL_BYTES_MAX`] bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Detail::Version(version) => {
                out.put_u8(VERSION);
                out.put_u64(*version);
            }
            Detail::Holder { fence, mode } => {
                out.put_u8(HOLDER);
                out.put_u64(*fence);
                out.put_u8(mode.number());
            }
            Detail::Circle { length, members } => {
                out.put_u8(CYCLE);
                out.put_u16(*length);
                for Member { owner, transaction, lock } in members {
                    out.put_u64(*owner);
                    out.put_u64(*transaction);
                    out.put_u16(u16::try_from(lock.len()).expect("a name has its limit"));
                    out.put(lock);
                }
            }
            Detail::Permits { taken, permits } => {
                out.put_u8(PERMITS);
                out.put_u32(*taken);
                out.put_u32(*permits);
            }
            Detail::Reason(reason) => {
                out.put_u8(REASON);
                out.put(reason);
            }
            Detail::InBatch { place, version } => {
                out.put_u8(IN_BATCH);
                out.put_u16(*place);
                out.put_u64(*version);
            }
            Detail::Subscription(name) => {
                out.put_u8(SUBSCRIPTION);
                out.put(name);
            }
            Detail::Later { tag, bytes } => {
                out.put_u8(*tag);
                out.put(bytes);
            }
        }
    }

    /// Decodes a detail. Empty input gives `None`.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes after a known tag are invalid.
    pub fn decode(bytes: &'a [u8]) -> Result<Option<Detail<'a>>, WireError> {
        if bytes.is_empty() {
            return Ok(None);
        }

        let mut from = Reader::new(bytes);
        let detail = match from.u8()? {
            VERSION => Detail::Version(from.u64()?),
            HOLDER => {
                let fence = from.u64()?;
                let mode = LockMode::from_number(from.u8()?);
                Detail::Holder { fence, mode: mode.ok_or(WireError::Malformed)? }
            }
            CYCLE => {
                // `length` counts the whole deadlock cycle, but only the members that fit in a
                // detail follow. `Circle` is the released name for a cycle.
                let length = from.u16()?;
                let mut members = Vec::new();
                while !from.is_empty() {
                    let owner = from.u64()?;
                    let transaction = from.u64()?;
                    let name_length = from.u16()?;
                    let lock = Cow::Borrowed(from.take(name_length.into())?);
                    members.push(Member { owner, transaction, lock });
                }
                Detail::Circle { length, members }
            }
            PERMITS => Detail::Permits { taken: from.u32()?, permits: from.u32()? },
            IN_BATCH => Detail::InBatch { place: from.u16()?, version: from.u64()? },

            // These take all remaining bytes. An unknown tag comes from a later release.
            REASON => return Ok(Some(Detail::Reason(Cow::Borrowed(from.rest())))),
            SUBSCRIPTION => return Ok(Some(Detail::Subscription(Cow::Borrowed(from.rest())))),
            tag => {
                let bytes = Cow::Borrowed(from.rest());
                return Ok(Some(Detail::Later { tag, bytes }));
            }
        };

        if from.is_empty() { Ok(Some(detail)) } else { Err(WireError::Malformed) }
    }

    /// Converts the detail into one that owns its bytes.
    pub fn into_owned(self) -> Detail<'static> {
        match self {
            Detail::Version(version) => Detail::Version(version),
            Detail::Holder { fence, mode } => Detail::Holder { fence, mode },
            Detail::Circle { length, members } => {
                let owned = |member: Member<'_>| Member {
                    lock: Cow::Owned(member.lock.into_owned()),
                    ..member
                };
                Detail::Circle { length, members: members.into_iter().map(owned).collect() }
            }
            Detail::Permits { taken, permits } => Detail::Permits { taken, permits },
            Detail::Reason(reason) => Detail::Reason(Cow::Owned(reason.into_owned())),
            Detail::InBatch { place, version } => Detail::InBatch { place, version },
            Detail::Subscription(name) => Detail::Subscription(Cow::Owned(name.into_owned())),
            Detail::Later { tag, bytes } => {
                Detail::Later { tag, bytes: Cow::Owned(bytes.into_owned()) }
            }
        }
    }
}

impl fmt::Display for Detail<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Detail::Version(version) => write!(f, "it has version {version}"),
            Detail::Holder { fence, mode: LockMode::Shared } => {
                write!(f, "it is held shared, the oldest grant under fence {fence}")
            }
            Detail::Holder { fence, .. } => {
                write!(f, "it is held under fence {fence}")
            }
            Detail::Circle { length, members } => {
                write!(f, "{length} transactions wait for each other:")?;
                for Member { owner, transaction, lock } in members {
                    write!(f, " {owner:016x}/{transaction} for {};", lock.readable())?;
                }
                f.write_str(" and the last for the first")
            }
            Detail::Permits { taken, permits } => {
                write!(f, "{taken} of its {permits} permits are taken")
            }
            Detail::Reason(reason) => {
                write!(f, "the reason: {}", reason.readable())
            }
            Detail::InBatch { place, version: 0 } => {
                write!(f, "write {} of the batch was refused", u32::from(*place) + 1)
            }
            Detail::InBatch { place, version } => {
                write!(
                    f,
                    "write {} of the batch was refused: its key has version {version}",
                    u32::from(*place) + 1
                )
            }
            Detail::Subscription(name) => {
                write!(f, "the subscription \"{}\" is full", name.readable())
            }
            Detail::Later { tag, .. } => write!(f, "detail {tag}, which a later client can read"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::DETAIL_BYTES_MAX;

    fn bytes(detail: &Detail<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        detail.encode(&mut bytes);
        assert!(bytes.len() <= DETAIL_BYTES_MAX);
        bytes
    }

    fn member(lock: &[u8]) -> Member<'_> {
        Member { owner: owner([7; 16]), transaction: 12, lock: Cow::Borrowed(lock) }
    }

    #[test]
    fn the_highest_place_in_a_batch_is_displayed_without_overflow() {
        for version in [0, 7] {
            let text = alloc::format!("{}", Detail::InBatch { place: u16::MAX, version });
            assert!(text.starts_with("write 65536 of the batch"), "{text}");
        }
    }

    #[test]
    fn a_cycle_too_long_for_a_detail_keeps_its_first_members_and_its_length() {
        let name = [b'x'; 200];
        let detail = Detail::cycle(vec![member(&name); 5]);
        let Detail::Circle { length: 5, members } = &detail else { panic!("{detail:?}") };
        assert_eq!(members.len(), 2);
        assert_eq!(Detail::decode(&bytes(&detail)), Ok(Some(detail)));
    }

    #[test]
    fn a_detail_is_read_as_it_was_written() {
        for detail in [
            Detail::Version(u64::MAX),
            Detail::Holder { fence: 7, mode: LockMode::Shared },
            Detail::cycle(vec![member(b"a"), member(b"{x}/b")]),
            Detail::Permits { taken: 4, permits: 5 },
            Detail::Reason(Cow::Borrowed(b"")),
            Detail::Reason(Cow::Borrowed(b"a b")),
            Detail::InBatch { place: 2, version: 7 },
            Detail::Subscription(Cow::Borrowed(b"billing")),
            Detail::Later { tag: 200, bytes: Cow::Borrowed(b"abc") },
        ] {
            assert_eq!(Detail::decode(&bytes(&detail)), Ok(Some(detail)));
        }
        assert_eq!(Detail::decode(b""), Ok(None));
    }

    #[test]
    fn a_known_detail_of_another_length_is_malformed() {
        for detail in [Detail::Version(1), Detail::Holder { fence: 7, mode: LockMode::Shared }] {
            let mut longer = bytes(&detail);
            assert_eq!(Detail::decode(&longer[..longer.len() - 1]), Err(WireError::Malformed));
            longer.push(1);
            assert_eq!(Detail::decode(&longer), Err(WireError::Malformed));
        }
    }
}
