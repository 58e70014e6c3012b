//! What a refusal says beside its code, for programs: how things stood that it was refused for.
//!
//! ```text
//! u8 tag, then
//! 1  version: u64                 the line's version
//! 2  fence: u64 | mode u8         the oldest grant of the lock
//! 3  members: u16 | rows          who waits for whom in a circle, each for the next, and the last for the first:
//!      owner u64 | transaction u64 | length u16 | name     the lock that it waits for
//! 4  taken: u32 | permits: u32    of a semaphore
//! 5  reason                       why the lock was taken away: UTF-8
//! 6  place: u16 | version: u64    which write of a batch was refused, from 0 on; the version that its line has, or 0
//! ```
//!
//! An owner is a number that stands for a session ([`owner`]). A circle may have more members than there are rows.
//!
//! Who does not know a tag leaves the detail alone. A detail never names a session: who knows a session's id can act
//! for it.

use crate::bytes::{Put, Reader};
use crate::layout::WireError;
use crate::limits::DETAIL_BYTES_MAX;
use crate::message::{DetailedError, Error, LockMode};
use crate::text::Readable;
use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::fmt;

const VERSION: u8 = 1;
const HOLDER: u8 = 2;
const CIRCLE: u8 = 3;
const PERMITS: u8 = 4;
const REASON: u8 = 5;
const IN_BATCH: u8 = 6;
/// What a row of a circle takes besides its name.
const MEMBER_BYTES: usize = 8 + 8 + 2;

/// The number that stands for a session where it must not be named: who knows the number can't act for it.
pub fn owner(session: [u8; 16]) -> u64 {
    xxhash_rust::xxh64::xxh64(&session, 0)
}

/// A transaction that waits for the next one of its circle.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member<'a> {
    /// Stands for its session: [`owner`].
    pub owner: u64,
    /// Its number in the session.
    pub transaction: u64,
    /// The lock that it waits for.
    pub lock: Cow<'a, [u8]>,
}

/// How things stood that a call was refused for. It is remembered with the call.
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
    /// The version that the line has.
    Version(u64),
    /// Somebody holds the lock.
    Holder {
        /// The fence of the oldest grant.
        fence: u64,
        /// How it is held.
        mode: LockMode,
    },
    /// Transactions wait for each other, each for the next and the last for the first. The first was refused.
    Circle {
        /// How many they are.
        length: u16,
        /// The first of them: as many as fit.
        members: Vec<Member<'a>>,
    },
    /// It is a semaphore, and lacks the permits.
    Permits {
        /// How many of them are taken.
        taken: u32,
        /// How many there are.
        permits: u32,
    },
    /// Why the lock was taken away, as whoever did it says.
    Reason(Cow<'a, [u8]>),
    /// Of several writes that are done together this one was refused, and none was done.
    InBatch {
        /// Its place among them, from 0 on.
        place: u16,
        /// The version that its line has; 0 = none, or it was not refused for that.
        version: u64,
    },
    /// What only a later version knows.
    Later {
        /// What it is.
        tag: u8,
        /// What it says.
        bytes: Cow<'a, [u8]>,
    },
}

impl<'a> Detail<'a> {
    /// A circle, with as many of its members as fit in [`DETAIL_BYTES_MAX`].
    pub fn circle(all: Vec<Member<'a>>) -> Detail<'a> {
        let length = u16::try_from(all.len()).unwrap_or(u16::MAX);
        let mut left = DETAIL_BYTES_MAX - 3;
        let fits = |member: &Member<'_>| {
            let rest = left.checked_sub(MEMBER_BYTES + member.lock.len());
            left = rest.unwrap_or(0);
            rest.is_some()
        };
        Detail::Circle { length, members: all.into_iter().take_while(fits).collect() }
    }

    /// Appends its bytes, at most [`DETAIL_BYTES_MAX`].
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
                out.put_u8(CIRCLE);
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
            Detail::Later { tag, bytes } => {
                out.put_u8(*tag);
                out.put(bytes);
            }
        }
    }

    /// Reads the bytes of one; no bytes are none.
    ///
    /// # Errors
    /// [`WireError::Malformed`] when a known tag has other bytes than it must.
    pub fn decode(bytes: &'a [u8]) -> Result<Option<Detail<'a>>, WireError> {
        if bytes.is_empty() {
            return Ok(None);
        }
        let mut from = Reader::new(bytes);
        let detail = match from.u8()? {
            VERSION => Detail::Version(from.u64()?),
            HOLDER => {
                let (fence, mode) = (from.u64()?, LockMode::from_number(from.u8()?));
                Detail::Holder { fence, mode: mode.ok_or(WireError::Malformed)? }
            }
            CIRCLE => {
                let (length, mut members) = (from.u16()?, Vec::new());
                while !from.is_empty() {
                    let (owner, transaction, bytes) = (from.u64()?, from.u64()?, from.u16()?);
                    let lock = Cow::Borrowed(from.take(bytes.into())?);
                    members.push(Member { owner, transaction, lock });
                }
                Detail::Circle { length, members }
            }
            PERMITS => Detail::Permits { taken: from.u32()?, permits: from.u32()? },
            REASON => return Ok(Some(Detail::Reason(Cow::Borrowed(from.rest())))),
            IN_BATCH => Detail::InBatch { place: from.u16()?, version: from.u64()? },
            tag => {
                let bytes = Cow::Borrowed(from.rest());
                return Ok(Some(Detail::Later { tag, bytes }));
            }
        };
        if from.is_empty() { Ok(Some(detail)) } else { Err(WireError::Malformed) }
    }

    /// The same, with bytes of its own.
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
                write!(f, "write {} of them was refused", place + 1)
            }
            Detail::InBatch { place, version } => {
                write!(f, "write {} of them was refused: its line has version {version}", place + 1)
            }
            Detail::Later { tag, .. } => write!(f, "detail {tag}, which a later client can read"),
        }
    }
}

impl<'a> From<Error<'a>> for DetailedError<'a> {
    fn from(error: Error<'a>) -> DetailedError<'a> {
        let Error { code, retry_ms, node, engine, text } = error;
        DetailedError { code, retry_ms, node, engine, text, detail: &[] }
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
    fn a_circle_too_long_for_a_detail_names_its_first_members_and_says_how_many_there_are() {
        let name = [b'x'; 200];
        let detail = Detail::circle(vec![member(&name); 5]);
        let Detail::Circle { length: 5, members } = &detail else { panic!("{detail:?}") };
        assert_eq!(members.len(), 2);
        assert_eq!(Detail::decode(&bytes(&detail)), Ok(Some(detail)));
    }

    #[test]
    fn a_detail_is_read_as_it_was_written() {
        for detail in [
            Detail::Version(u64::MAX),
            Detail::Holder { fence: 7, mode: LockMode::Shared },
            Detail::circle(vec![member(b"a"), member(b"{x}/b")]),
            Detail::Permits { taken: 4, permits: 5 },
            Detail::Reason(Cow::Borrowed(b"")),
            Detail::Reason(Cow::Borrowed(b"a b")),
            Detail::InBatch { place: 2, version: 7 },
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
