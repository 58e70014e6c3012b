//! A connection's receive buffer, and the code that splits it into frames.
//!
//! Frames are decoded in place. If the caller keeps a value from a large frame, the frame is split
//! off the buffer without a copy, and lives as long as the value. Values from small frames share
//! small blocks (see `values`), so that none keeps a whole buffer alive.

use super::handshake::CLOSED;
use super::values::Values;
use bytes::{Bytes, BytesMut};
use std::io::{ErrorKind, Read};
use wire::limits::FRAME_BYTES_MAX;
use wire::{HEADER_BYTES, Header, WireError};

/// The initial size of the read buffer, in bytes. The buffer grows as needed to hold the largest
/// frame.
const READ_BYTES: usize = 64 << 10;
/// A frame is handed out without copying if it fills at least `1 / PARTS_MAX` of the receive
/// buffer's allocation. A smaller frame is copied, so that it does not keep the whole allocation
/// alive.
const PARTS_MAX: usize = 4;

/// The bytes that were read from a connection and not used yet.
pub(crate) struct Inbox {
    buffer: BytesMut,
    filled: usize,
    /// The size of the whole allocation behind `buffer`, in bytes. `buffer` may cover only part of
    /// it.
    allocation_bytes: usize,
    /// The header and size of each verified frame at the front of `buffer`.
    frames: Vec<(Header, usize)>,
    /// The error of the malformed frame that follows them, if any.
    error: Option<WireError>,
}

/// The body of a received frame.
pub(crate) enum Body<'a, 'v> {
    /// Bytes that are valid only while the frame is handled.
    Borrowed(&'a [u8], &'v mut Values<'a>),
    /// A part of reference-counted bytes that can outlive the frame.
    Shared(&'a [u8], &'a Bytes),
}

impl<'a> Body<'a, '_> {
    pub fn bytes(&self) -> &'a [u8] {
        let (Body::Borrowed(bytes, _) | Body::Shared(bytes, _)) = self;
        bytes
    }

    /// Returns a part of the body as owned bytes.
    pub fn keep(self, part: &[u8]) -> Bytes {
        match self {
            Body::Borrowed(_, values) => values.keep(part),
            Body::Shared(_, all) => all.slice_ref(part),
        }
    }
}

impl Inbox {
    pub fn new() -> Inbox {
        Inbox {
            buffer: BytesMut::new(),
            filled: 0,
            allocation_bytes: 0,
            frames: Vec::new(),
            error: None,
        }
    }

    /// Reads from `from` once, and returns whether that filled the buffer. An error means that the
    /// connection has ended, and says why.
    pub fn read(&mut self, mut from: impl Read) -> Result<bool, String> {
        self.make_room(1);
        loop {
            match from.read(&mut self.buffer[self.filled..]) {
                Ok(0) => return Err(String::from(CLOSED)),
                Ok(n) => {
                    self.filled += n;
                    return Ok(self.filled == self.buffer.len());
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    /// True if the buffer has the start of a frame whose rest has not arrived.
    pub fn has_partial_frame(&self) -> bool {
        self.filled > 0
    }

    /// Appends decrypted bytes.
    pub fn append(&mut self, bytes: &[u8]) {
        self.make_room(bytes.len());
        self.buffer[self.filled..][..bytes.len()].copy_from_slice(bytes);
        self.filled += bytes.len();
    }

    fn make_room(&mut self, count: usize) {
        let size = self.buffer.len();
        let needed = self.filled + count;
        if size < needed || size < READ_BYTES / PARTS_MAX {
            let wanted = (size * 2).clamp(READ_BYTES, FRAME_BYTES_MAX + HEADER_BYTES).max(needed);
            let mut larger = BytesMut::zeroed(wanted);
            larger[..self.filled].copy_from_slice(&self.buffer[..self.filled]);
            self.buffer = larger;
            self.allocation_bytes = wanted;
        }
    }

    /// Finds and verifies the complete frames. This needs no client state, so it runs outside the
    /// client's mutex.
    pub fn split(&mut self) {
        let mut rest = &self.buffer[..self.filled];
        self.error = loop {
            match wire::split(rest, FRAME_BYTES_MAX) {
                Ok(Some(frame)) => {
                    self.frames.push((frame.header, frame.used));
                    rest = &rest[frame.used..];
                }
                end => break end.err(),
            }
        };
    }

    /// Passes the frames that [`Inbox::split`] found to `on_frame`, and removes them.
    ///
    /// # Errors
    /// Fails if a malformed frame follows them.
    pub fn frames(&mut self, on_frame: impl FnMut(&Header, Body<'_, '_>)) -> Result<(), WireError> {
        let frame_sizes = || self.frames.iter().map(|(_, size)| *size);
        let framed_bytes: usize = frame_sizes().sum();

        // If any frame is large, the frames are split off the buffer, so that callers can keep
        // parts of it without a copy.
        let has_large = frame_sizes().any(|size| self.is_large(size));
        let split_off = has_large.then(|| self.buffer.split_to(framed_bytes).freeze());
        self.pass_frames(split_off.as_ref(), framed_bytes, on_frame);

        // Otherwise the frames are still in the buffer, so move the bytes after them to the front.
        if split_off.is_none() && framed_bytes > 0 {
            self.buffer.copy_within(framed_bytes..self.filled, 0);
        }
        self.filled -= framed_bytes;
        self.frames.clear();
        self.error.take().map_or(Ok(()), Err)
    }

    /// Calls `on_frame` for each frame. The frames are in `split_off`, or else in the first
    /// `framed_bytes` of the buffer.
    #[inline]
    fn pass_frames(
        &self,
        split_off: Option<&Bytes>,
        framed_bytes: usize,
        mut on_frame: impl FnMut(&Header, Body<'_, '_>),
    ) {
        let mut remaining: &[u8] = match split_off {
            Some(shared) => shared,
            None => &self.buffer[..framed_bytes],
        };

        // A large frame shares the bytes that were split off. Values from a small frame are copied
        // instead, so that they do not keep those bytes alive.
        let mut value_copier = Values::new(remaining);
        for (header, size) in &self.frames {
            let bytes = &remaining[HEADER_BYTES..*size];
            let body = match split_off {
                Some(shared) if self.is_large(*size) => Body::Shared(bytes, shared),
                _ => Body::Borrowed(bytes, &mut value_copier),
            };
            on_frame(header, body);
            remaining = &remaining[*size..];
        }
    }

    /// True if a frame fills so much of the buffer's allocation that a value from it may keep the
    /// whole allocation alive.
    #[inline]
    fn is_large(&self, frame_bytes: usize) -> bool {
        frame_bytes * PARTS_MAX >= self.allocation_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::message::Value;

    fn frames_of(lengths: &[usize]) -> (Vec<u8>, Vec<Vec<u8>>) {
        let (mut stream, mut bodies) = (Vec::new(), Vec::new());
        for (n, length) in lengths.iter().enumerate() {
            let value = vec![n as u8; *length];
            let header = Header::new(Value::KIND, n as u64);
            let value = Value { version: n as u64, value: &value };
            wire::frame(&mut stream, &header, |out| value.encode(out));
            let mut body = Vec::new();
            value.encode(&mut body);
            bodies.push(body);
        }
        (stream, bodies)
    }

    /// A reader that returns at most the given number of bytes per read.
    struct Chunked<'a>(&'a [u8], usize);

    impl Read for &mut Chunked<'_> {
        fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
            let n = self.1.min(into.len()).min(self.0.len());
            into[..n].copy_from_slice(&self.0[..n]);
            self.0 = &self.0[n..];
            Ok(n)
        }
    }

    #[test]
    fn frames_come_out_as_they_went_in_and_what_was_kept_stays() {
        let lengths = [0, 5, 70_000, 100, 20_000, 20_000, 1 << 20, 1, 60_000, 3];
        let (stream, bodies) = frames_of(&lengths);
        for step in [1_000, 65_536, stream.len()] {
            let (mut inbox, mut chunked) = (Inbox::new(), Chunked(&stream, step));
            let mut kept = Vec::new();
            while kept.len() < bodies.len() {
                inbox.read(&mut chunked).unwrap();
                inbox.split();
                let read = inbox.frames(|header, body| {
                    assert_eq!(header.request, kept.len() as u64);
                    let all = body.bytes();
                    kept.push(body.keep(all));
                });
                read.unwrap();
            }
            assert!(kept == bodies, "step {step}");
            assert!(inbox.read(&mut chunked).is_err(), "the end");
        }
    }

    #[test]
    fn a_large_value_is_not_copied_and_a_small_one_keeps_no_buffer() {
        let (stream, _) = frames_of(&[40_000, 10]);
        let mut inbox = Inbox::new();
        assert_eq!(inbox.read(&stream[..]), Ok(false));
        let memory = inbox.buffer.as_ptr() as usize;
        let within =
            |bytes: &Bytes| (memory..memory + READ_BYTES).contains(&(bytes.as_ptr() as usize));
        let mut kept = Vec::new();
        inbox.split();
        let read = inbox.frames(|_, body| {
            let first = &body.bytes()[..1];
            kept.push(body.keep(first));
        });
        read.unwrap();
        assert!(within(&kept[0]) && !within(&kept[1]));
    }
}
