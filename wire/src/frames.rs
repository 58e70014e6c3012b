//! Functions that split frames from a byte stream and append frames to one, without copying.

use crate::bytes::{put_u32_at, u32_at};
use crate::error::WireError;
use crate::header::{CHECKED_FROM, HEADER_BYTES, Header};
use alloc::vec::Vec;

/// A complete frame at the front of a buffer.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    /// The validated header.
    pub header: Header,
    /// The body. Its checksum has been verified, but its contents have not been validated.
    pub body: &'a [u8],
    /// The frame's size in bytes, which is also the offset of the next frame.
    pub used: usize,
}

/// Splits the first frame off `bytes`, or returns `None` if more bytes are needed.
///
/// `frame_bytes_max` is [`crate::limits::FRAME_BYTES_MAX`] for clients and
/// [`crate::limits::PEER_FRAME_BYTES_MAX`] between nodes. An invalid header is reported as soon as
/// it is complete, without waiting for the body.
///
/// # Errors
/// [`WireError`] if the frame is invalid. The rest of the stream cannot be read after that.
///
/// ```
/// use wire::{Header, message::Heartbeat};
/// let mut stream = Vec::new();
/// wire::frame(&mut stream, &Header::new(Heartbeat::KIND, 7), |b| {
///     Heartbeat { session: [1; 16] }.encode(b)
/// });
/// let frame = wire::split(&stream, wire::limits::FRAME_BYTES_MAX).unwrap().unwrap();
/// assert_eq!(frame.header.request, 7);
/// assert_eq!(Heartbeat::decode(frame.body).unwrap().session, [1; 16]);
/// assert_eq!(frame.used, stream.len());
/// ```
// Inlining lets the caller read the header's fields in place, instead of copying the header.
#[inline(always)]
pub fn split(bytes: &[u8], frame_bytes_max: usize) -> Result<Option<Frame<'_>>, WireError> {
    let Some(head) = bytes.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let (header, length) = Header::parse(head)?;
    if length > frame_bytes_max - HEADER_BYTES {
        return Err(WireError::TooLarge { length, max: frame_bytes_max - HEADER_BYTES });
    }

    let used = HEADER_BYTES + length;
    let Some(frame) = bytes.get(..used) else {
        return Ok(None);
    };
    if crate::crc::sum(&frame[CHECKED_FROM..]) != u32_at(head, 4) {
        return Err(WireError::Checksum);
    }
    Ok(Some(Frame { header, body: &frame[HEADER_BYTES..], used }))
}

/// Starts a frame at the end of `out`, and returns its offset for [`finish`].
#[inline]
pub fn begin(out: &mut Vec<u8>, header: &Header) -> usize {
    let start = out.len();
    out.extend_from_slice(&header.to_bytes());
    start
}

/// Completes the frame that [`begin`] started at `start` by filling in its length and checksum.
#[inline]
pub fn finish(out: &mut [u8], start: usize) {
    finish_by(out, start, crate::crc::sum);
}

/// Like [`finish`], for a caller that knows the checksums of parts of the body. `append` continues
/// a checksum over the body.
#[inline]
pub fn finish_with(out: &mut [u8], start: usize, append: impl FnOnce(u32, &[u8]) -> u32) {
    finish_by(out, start, |checked| {
        let (header, body) = checked.split_at(HEADER_BYTES - CHECKED_FROM);
        append(crate::crc::sum(header), body)
    });
}

#[inline(always)]
fn finish_by(out: &mut [u8], start: usize, sum: impl FnOnce(&[u8]) -> u32) {
    let frame = &mut out[start..];
    let length = frame.len() - HEADER_BYTES;
    let length = u32::try_from(length).expect("limits keep a body under 4 GiB");
    put_u32_at(frame, 8, length);
    let sum = sum(&frame[CHECKED_FROM..]);
    put_u32_at(frame, 4, sum);
}

/// Appends a complete frame: the header, followed by the bytes that `body` writes.
#[inline]
pub fn frame(out: &mut Vec<u8>, header: &Header, body: impl FnOnce(&mut Vec<u8>)) {
    let start = begin(out, header);
    body(out);
    finish(out, start);
}
