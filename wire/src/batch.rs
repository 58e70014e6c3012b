//! The encoding of the writes in a [`CacheBatch`](crate::message::CacheBatch).
//!
//! ```text
//! each:  kind u16 | length u32 | body
//! ```

use crate::bytes::{Put, Reader, Short};
use crate::{Code, Kind, Request};
use alloc::vec::Vec;

/// Appends one write request to the encoded batch in `out`, given the request's kind and encoded
/// body.
pub fn put(kind: Kind, body: &[u8], out: &mut Vec<u8>) {
    out.put_u16(kind.0);
    out.put_u32(u32::try_from(body.len()).expect("limits keep a body under 4 GiB"));
    out.put(body);
}

/// Iterates over the decoded writes in order, without validating their fields. A write that cannot
/// be decoded yields an error, and a truncated one also ends the iteration.
///
/// ```
/// # use wire::message::CacheTouch;
/// # use wire::{Call, batch};
/// let (mut body, mut writes) = (Vec::new(), Vec::new());
/// let touch = CacheTouch { call: Call::NONE, ttl_ms: 100, key: b"k" };
/// touch.encode(&mut body);
/// batch::put(CacheTouch::KIND, &body, &mut writes);
/// assert_eq!(batch::read(&writes).collect::<Vec<_>>(), [Ok(touch.into())]);
/// ```
pub fn read(writes: &[u8]) -> impl Iterator<Item = Result<Request<'_>, Code>> {
    split(writes).map(|write| write.and_then(|(kind, body)| Request::read(kind, body)))
}

/// Iterates over a batch's encoded writes, yielding each write's request kind and its undecoded
/// body.
pub fn split(writes: &[u8]) -> impl Iterator<Item = Result<(Kind, &[u8]), Code>> {
    fn next<'a>(from: &mut Reader<'a>) -> Result<(Kind, &'a [u8]), Short> {
        let kind = from.u16()?;
        let length = from.u32()?;
        Ok((Kind(kind), from.take(length as usize)?))
    }

    let mut rest = Reader::new(writes);
    core::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let Ok((kind, body)) = next(&mut rest) else {
            rest = Reader::new(&[]);
            return Some(Err(Code::BadMessage));
        };
        Some(Ok((kind, body)))
    })
}
