//! Splits a connection's bytes into frames, in place. Only a frame that spans two buffers is
//! copied.

use engine::time::{Duration, Time};
use wire::limits::{FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX};
use wire::{HEADER_BYTES, Header, WireError};

/// The size limits for a connection's incoming frames.
#[derive(Clone, Copy)]
pub struct FrameLimits {
    /// The maximum size of a frame.
    bytes_max: usize,
    /// The capacity above which the buffer for an incomplete frame is freed once that frame is
    /// complete.
    kept_bytes_max: usize,
}

impl FrameLimits {
    /// The frame size limits for a client connection.
    pub const CLIENT: FrameLimits =
        FrameLimits { bytes_max: FRAME_BYTES_MAX, kept_bytes_max: 64 << 10 };
    /// The limits for a peer. The buffer that reassembles an incomplete frame is never freed,
    /// because it is needed constantly: under load, most of a peer's frames span several receive
    /// buffers.
    pub const PEER: FrameLimits =
        FrameLimits { bytes_max: PEER_FRAME_BYTES_MAX, kept_bytes_max: PEER_FRAME_BYTES_MAX };
}

/// The framing state of a connection between two receives.
pub struct Splitter {
    /// The beginning of a frame whose end has not arrived.
    carry: Vec<u8>,
    /// The arrival time of the first byte of `carry`.
    since: Time,
}

/// A whole frame.
pub struct CompleteFrame<'a> {
    /// The arrival time of the frame's first byte.
    pub since: Time,
    /// The frame's header.
    pub header: Header,
    /// The frame's body.
    pub body: &'a [u8],
}

impl Default for Splitter {
    fn default() -> Splitter {
        Splitter { carry: Vec::new(), since: Time::ZERO }
    }
}

impl Splitter {
    /// Splits the next `bytes` of the stream, received at `now`, and passes every complete frame to
    /// `each`. An incomplete frame is carried over to the next call.
    ///
    /// # Errors
    /// [`WireError`] of the first bad frame; the stream can't be followed any further.
    pub fn feed(
        &mut self,
        now: Time,
        mut bytes: &[u8],
        limits: FrameLimits,
        mut each: impl FnMut(CompleteFrame<'_>),
    ) -> Result<(), WireError> {
        while !bytes.is_empty() {
            // With nothing carried over, parse the next frame in place.
            if self.carry.is_empty() {
                let Some(frame) = wire::split(bytes, limits.bytes_max)? else {
                    self.carry.extend_from_slice(bytes);
                    self.since = now;
                    return Ok(());
                };
                each(CompleteFrame { since: now, header: frame.header, body: frame.body });
                bytes = &bytes[frame.used..];
                continue;
            }

            // Copy only the bytes that complete the partial frame in `carry`. Later frames are
            // parsed in place.
            let missing = self.missing();
            let (more, rest) = bytes.split_at(missing.min(bytes.len()));
            self.make_room(more.len(), missing);
            self.carry.extend_from_slice(more);
            bytes = rest;

            if let Some(frame) = wire::split(&self.carry, limits.bytes_max)? {
                assert_eq!(frame.used, self.carry.len(), "no more was taken than the frame lacked");
                each(CompleteFrame { since: self.since, header: frame.header, body: frame.body });
                self.clear(limits);
            }
        }
        Ok(())
    }

    /// Stores bytes without splitting them, because the hello must be checked before any frame is
    /// delivered.
    pub fn hold(&mut self, bytes: &[u8]) {
        self.carry.extend_from_slice(bytes);
    }

    /// The received bytes that are buffered because they have not been delivered as a frame yet.
    pub fn held(&self) -> &[u8] {
        &self.carry
    }

    /// Removes and returns the buffered bytes that have not been delivered as a frame yet.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.carry)
    }

    /// The time since the first byte of the incomplete frame arrived, or zero if there is no such
    /// frame.
    pub fn age(&self, now: Time) -> Duration {
        if self.carry.is_empty() { Duration::ZERO } else { now.since(self.since) }
    }

    /// The number of the incomplete frame's bytes that have arrived.
    pub fn incomplete_bytes(&self) -> usize {
        self.carry.len()
    }

    /// The arrival time of the incomplete frame's first byte.
    pub fn since(&self) -> Time {
        self.since
    }

    /// The capacity of the carry-over buffer, which may be allocated even while it is empty.
    pub fn bytes(&self) -> usize {
        self.carry.capacity()
    }

    /// Frees the carry-over buffer if it is empty.
    pub fn free_if_empty(&mut self) {
        if self.carry.is_empty() {
            self.carry = Vec::new();
        }
    }

    /// Reserves room for `more` bytes in `carry`. `missing` is the number of bytes that the
    /// incomplete frame still lacks. The capacity doubles, but never grows beyond the frame's size.
    fn make_room(&mut self, more: usize, missing: usize) {
        let length = self.carry.len();
        let room = self.carry.capacity();
        if length + more > room {
            let needed = length + more;
            let whole_frame = length + missing;
            let wanted = (2 * room).clamp(needed, whole_frame.max(needed));
            self.carry.reserve_exact(wanted - length);
        }
    }

    fn missing(&self) -> usize {
        let Some(head) = self.carry.first_chunk::<HEADER_BYTES>() else {
            return HEADER_BYTES - self.carry.len();
        };
        // Parsing cannot fail, because `feed` validated the header as soon as it was complete.
        let length = Header::parse(head).map_or(0, |(_, length)| length);
        HEADER_BYTES + length - self.carry.len()
    }

    fn clear(&mut self, limits: FrameLimits) {
        self.carry.clear();
        if self.carry.capacity() > limits.kept_bytes_max {
            self.carry = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::message::{CacheGet, Heartbeat};

    const SMALL: FrameLimits = FrameLimits { bytes_max: 4096, ..FrameLimits::CLIENT };

    fn stream(frames: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        for request in 0..frames {
            let key = vec![b'k'; usize::try_from(request).unwrap() * 7];
            wire::frame(&mut bytes, &Header::new(CacheGet::KIND, request), |b| {
                CacheGet { key: &key }.encode(b);
            });
        }
        bytes
    }

    #[test]
    fn however_a_stream_is_cut_the_same_frames_come_out() {
        let whole = stream(9);
        for piece in 1..whole.len() {
            let mut splitter = Splitter::default();
            let mut seen = Vec::new();
            for bytes in whole.chunks(piece) {
                let each = |CompleteFrame { header, body, .. }: CompleteFrame<'_>| {
                    seen.push((header.request, CacheGet::decode(body).unwrap().key.len()));
                };
                splitter.feed(Time::ZERO, bytes, SMALL, each).unwrap();
            }
            let expected: Vec<_> = (0..9).map(|n| (n, n as usize * 7)).collect();
            assert_eq!(seen, expected);
            assert!(splitter.held().is_empty());
        }
    }

    #[test]
    fn the_room_of_a_large_frame_is_kept_for_a_peer_and_not_for_a_client() {
        let mut bytes = Vec::new();
        wire::frame(&mut bytes, &Header::new(Heartbeat::KIND, 1), |b| b.resize(500_000, 0));
        let kept = [FrameLimits::CLIENT, FrameLimits::PEER].map(|limits| {
            let mut splitter = Splitter::default();
            bytes
                .chunks(4096)
                .for_each(|it| splitter.feed(Time::ZERO, it, limits, |_| ()).unwrap());
            splitter.bytes()
        });
        assert_eq!(kept, [0, bytes.len()]);
    }

    #[test]
    fn a_frame_is_as_old_as_its_first_byte() {
        let whole = stream(3);
        let second = wire::split(&whole, 4096).unwrap().unwrap().used;
        let mut splitter = Splitter::default();
        let mut seen = Vec::new();
        for (now, bytes) in
            [(1, 0..second + 1), (2, second + 1..second + 9), (3, second + 9..whole.len())]
        {
            let now = Time(now);
            splitter.feed(now, &whole[bytes], SMALL, |frame| seen.push(frame.since)).unwrap();
        }
        assert_eq!(seen, [1, 1, 3].map(Time));
    }

    #[test]
    fn whole_frames_before_a_bad_one_are_still_handed_over() {
        let mut bytes = stream(3);
        bytes.extend_from_slice(
            b"GET / HTTP/1.1\r\nHost: somewhere.example\r\nAccept: everything\r\n",
        );
        for piece in [1, 10, bytes.len()] {
            let mut splitter = Splitter::default();
            let mut seen = 0;
            let results: Vec<_> = bytes
                .chunks(piece)
                .map(|b| splitter.feed(Time::ZERO, b, SMALL, |_| seen += 1))
                .collect();
            assert_eq!(seen, 3);
            assert!(results.contains(&Err(WireError::Magic)));
        }
    }

    #[test]
    fn a_length_over_the_limit_is_refused_before_any_body_arrives() {
        let mut bytes = Vec::new();
        wire::frame(&mut bytes, &Header::new(Heartbeat::KIND, 1), |b| b.extend([0; 5000]));
        let mut splitter = Splitter::default();
        let result =
            splitter.feed(Time::ZERO, &bytes[..HEADER_BYTES], SMALL, |_| panic!("not a frame"));
        assert!(matches!(result, Err(WireError::TooLarge { length: 5000, .. })));
    }
}
