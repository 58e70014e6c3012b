//! The error returned when a frame, a message or a row cannot be decoded.

use crate::bytes::Short;

/// An error in a received frame or body.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WireError {
    /// The frame does not start with the magic number.
    #[error("the frame does not begin with \"TCT1\": the peer does not speak Tercet's protocol")]
    Magic,
    /// The header has an unsupported version.
    #[error("protocol version {got} is not supported; use version 1")]
    Version {
        /// The version in the header.
        got: u8,
    },
    /// A reserved bit is set.
    #[error("reserved flags {got:#04x} are set; every flag bit must be zero")]
    Flags {
        /// The flags in the header.
        got: u8,
    },
    /// The body is longer than the limit.
    #[error("a body of {length} bytes is over the limit of {max}")]
    TooLarge {
        /// The body length in the header, in bytes.
        length: usize,
        /// The limit, in bytes.
        max: usize,
    },
    /// The checksum does not match.
    #[error("the frame's checksum does not match its bytes")]
    Checksum,
    /// The body is not a valid message of its kind.
    #[error("the body is not a well-formed message of its kind")]
    Malformed,
}

impl From<Short> for WireError {
    fn from(_: Short) -> WireError {
        WireError::Malformed
    }
}
