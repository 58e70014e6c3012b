//! The header at the start of every frame.
//!
//! ```text
//!  at  size  field
//!   0     4  magic        "TCT1", 0x31544354 little-endian
//!   4     4  checksum     CRC-32C of everything after this field, including the body
//!   8     4  length       body length, in bytes
//!  12     1  version      1
//!  13     1  flags        0; every bit is reserved
//!  14     2  kind         message kind
//!  16     8  request      request id, chosen by the client and echoed in the reply
//!  24     4  shard        the name's shard as computed by the client; the node verifies it
//!  28     4  deadline_ms  time left for the request when it was sent; 0 = none
//!  32     8  epoch        placement epoch that the client is using; 0 = unknown
//!  40    16  trace        trace id (W3C trace-id bytes); all zero = none
//!  56        body
//! ```

use crate::bytes::{array_at, put_u16_at, put_u32_at, put_u64_at, u16_at, u32_at, u64_at};
use crate::error::WireError;

/// The size of a header, in bytes.
pub const HEADER_BYTES: usize = 56;
/// The first 4 bytes of every frame: "TCT1".
pub const MAGIC: u32 = u32::from_le_bytes(*b"TCT1");
/// The header's version, which is also the lowest protocol version that this crate supports.
pub const VERSION: u8 = 1;
/// The highest protocol version that this crate supports. From version 2 on, an error may carry a
/// [`Detail`](crate::Detail). Version 3 adds error codes.
pub const PROTOCOL_MAX: u8 = 3;
/// The offset of the first byte that the checksum covers.
pub(crate) const CHECKED_FROM: usize = 8;

/// The kind of a message, which determines the layout of its body. See [`crate::message`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, PartialOrd, Ord)]
pub struct Kind(pub u16);

/// The header that precedes every body, as validated by [`crate::split`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// The kind of the message.
    pub kind: Kind,
    /// The request id, which the sender chooses and the reply echoes.
    pub request: u64,
    /// The shard that owns the name in the request, as computed by the sender. The receiving node
    /// recomputes the shard.
    pub shard: u32,
    /// The time left for the request when it was sent, in milliseconds; 0 = no deadline.
    pub deadline_ms: u32,
    /// The placement epoch that the sender is using; 0 = unknown.
    pub epoch: u64,
    /// The trace id; all zero = none.
    pub trace: [u8; 16],
}

impl Header {
    /// Creates a header with this kind and request id, and all other fields 0.
    pub const fn new(kind: Kind, request: u64) -> Header {
        Header { kind, request, shard: 0, deadline_ms: 0, epoch: 0, trace: [0; 16] }
    }

    /// Encodes the header with its length and checksum set to 0. [`crate::finish`] fills them in.
    #[inline]
    pub fn to_bytes(&self) -> [u8; HEADER_BYTES] {
        let mut b = [0u8; HEADER_BYTES];
        put_u32_at(&mut b, 0, MAGIC);
        b[12] = VERSION;
        put_u16_at(&mut b, 14, self.kind.0);
        put_u64_at(&mut b, 16, self.request);
        put_u32_at(&mut b, 24, self.shard);
        put_u32_at(&mut b, 28, self.deadline_ms);
        put_u64_at(&mut b, 32, self.epoch);
        b[40..56].copy_from_slice(&self.trace);
        b
    }

    /// Decodes a header and the length of its body. It does not verify the checksum;
    /// [`crate::split`] does.
    ///
    /// # Errors
    /// [`WireError`] if the magic, version or flags differ from those that this release writes.
    #[inline]
    pub fn parse(b: &[u8; HEADER_BYTES]) -> Result<(Header, usize), WireError> {
        if u32_at(b, 0) != MAGIC {
            return Err(WireError::Magic);
        }
        if b[12] != VERSION {
            return Err(WireError::Version { got: b[12] });
        }
        if b[13] != 0 {
            return Err(WireError::Flags { got: b[13] });
        }

        let header = Header {
            kind: Kind(u16_at(b, 14)),
            request: u64_at(b, 16),
            shard: u32_at(b, 24),
            deadline_ms: u32_at(b, 28),
            epoch: u64_at(b, 32),
            trace: array_at(b, 40),
        };
        Ok((header, u32_at(b, 8) as usize))
    }
}
