//! Replies, and their encoding in RESP2 and RESP3.

use crate::format_double;
use bytes::Bytes;
use wire::cache::steps::results::ArrayForm;

/// The version of the protocol that a connection speaks.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Protocol {
    /// RESP2, the protocol version with which every connection starts.
    #[default]
    Resp2,
    /// RESP3, the protocol version that `HELLO 3` selects.
    Resp3,
}

/// The reply to a command.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    /// One line of text, such as `OK`.
    Status(Bytes),
    /// An error. Its first word is its code, such as `ERR`.
    Error(Bytes),
    /// A signed integer.
    Integer(i64),
    /// A byte string.
    Bulk(Bytes),
    /// A missing value.
    Null,
    /// A missing array, which only RESP2 distinguishes from a missing value.
    NullArray,
    /// A list.
    Array(Vec<Reply>),
    /// Pairs of keys and values. In RESP2, they are encoded as a flat array.
    Map(Vec<(Reply, Reply)>),
    /// A sequence of pairs. In RESP2, they are encoded as a flat array.
    Pairs(Vec<(Reply, Reply)>),
    /// The keys of streams with their entries: a map, or in RESP2 an array of pairs.
    Streams(Vec<(Reply, Reply)>),
    /// An unordered list. In RESP2, it is encoded as an array.
    Set(Vec<Reply>),
    /// A floating-point number. In RESP2, it is encoded as a byte string.
    Double(f64),
    /// A boolean. In RESP2, it is encoded as 1 or 0.
    Boolean(bool),
    /// The digits of an integer of any size. In RESP2, they are encoded as a byte string.
    BigNumber(Bytes),
    /// Text tagged with a three-letter format name, such as `txt`. RESP2 encodes it as a plain byte
    /// string.
    Verbatim([u8; 3], Bytes),
    /// A reply that is already encoded in its connection's protocol.
    Encoded(Bytes),
}

impl Reply {
    /// The status `OK`.
    pub const OK: Reply = Reply::status("OK");

    /// Creates a status reply from static text.
    pub const fn status(text: &'static str) -> Reply {
        Reply::Status(Bytes::from_static(text.as_bytes()))
    }

    /// Creates an error reply. `text` must start with the error code, such as `ERR`.
    pub fn error(text: impl Into<Bytes>) -> Reply {
        Reply::Error(text.into())
    }

    /// Creates a byte string reply.
    pub fn bulk(bytes: impl Into<Bytes>) -> Reply {
        Reply::Bulk(bytes.into())
    }

    /// Whether this is an error.
    pub fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }

    /// The text of an error.
    pub fn error_text(&self) -> Option<&[u8]> {
        if let Reply::Error(text) = self { Some(text) } else { None }
    }

    /// The reply's memory use in bytes. A shared buffer is counted each time that it occurs.
    pub fn size(&self) -> usize {
        let content = match self {
            Reply::Status(bytes)
            | Reply::Error(bytes)
            | Reply::Bulk(bytes)
            | Reply::BigNumber(bytes)
            | Reply::Encoded(bytes)
            | Reply::Verbatim(_, bytes) => bytes.len(),
            Reply::Array(items) | Reply::Set(items) => items.iter().map(Reply::size).sum(),
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Streams(pairs) => {
                pairs.iter().map(|(key, value)| key.size() + value.size()).sum()
            }
            _ => 0,
        };
        size_of::<Reply>() + content
    }

    /// Appends the encoded reply to `out`.
    pub fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        use Protocol::{Resp2, Resp3};
        match (self, protocol) {
            (Reply::Status(text), _) => line(b'+', text, out),
            (Reply::Error(text), _) => line(b'-', text, out),
            (Reply::Encoded(bytes), _) => out.extend_from_slice(bytes),
            (Reply::Integer(number), _) => header(b':', *number, out),
            (Reply::Bulk(bytes), _)
            | (Reply::BigNumber(bytes) | Reply::Verbatim(_, bytes), Resp2) => bulk(bytes, out),
            (Reply::Null | Reply::NullArray, Resp3) => out.extend_from_slice(b"_\r\n"),
            (Reply::Null, Resp2) => out.extend_from_slice(b"$-1\r\n"),
            (Reply::NullArray, Resp2) => out.extend_from_slice(b"*-1\r\n"),
            (Reply::Array(items), _) | (Reply::Set(items), Resp2) => {
                list(b'*', items, protocol, out);
            }
            (Reply::Set(items), Resp3) => list(b'~', items, protocol, out),
            (Reply::Map(pairs), _) => encode_pairs(ArrayForm::Map, pairs, protocol, out),
            (Reply::Pairs(pairs), _) => encode_pairs(ArrayForm::Pairs, pairs, protocol, out),
            (Reply::Streams(pairs), _) => encode_pairs(ArrayForm::Streams, pairs, protocol, out),
            (Reply::Double(number), Resp2) => bulk(format_double(*number).as_bytes(), out),
            (Reply::Double(number), Resp3) => line(b',', format_double(*number).as_bytes(), out),
            (Reply::Boolean(truth), Resp2) => header(b':', u8::from(*truth), out),
            (Reply::Boolean(truth), Resp3) => line(b'#', if *truth { b"t" } else { b"f" }, out),
            (Reply::BigNumber(digits), Resp3) => line(b'(', digits, out),
            (Reply::Verbatim(format, text), Resp3) => {
                header(b'=', text.len() + 4, out);
                for part in [&format[..], b":", text, b"\r\n"] {
                    out.extend_from_slice(part);
                }
            }
        }
    }
}

/// Encodes a one-line reply. Line breaks in `text` become spaces, because the client would parse
/// the remainder as another reply.
fn line(kind: u8, text: &[u8], out: &mut Vec<u8>) {
    out.push(kind);
    out.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
    out.extend_from_slice(b"\r\n");
}

fn header(kind: u8, number: impl itoa::Integer, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(b"\r\n");
}

/// Encodes the start of an array, whose `length` elements must follow.
#[inline]
pub fn array_header(length: usize, out: &mut Vec<u8>) {
    header(b'*', length, out);
}

/// Encodes a byte string.
#[inline]
pub(crate) fn bulk(bytes: &[u8], out: &mut Vec<u8>) {
    header(b'$', bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn list(kind: u8, items: &[Reply], protocol: Protocol, out: &mut Vec<u8>) {
    header(kind, items.len(), out);
    items.iter().for_each(|item| item.encode(protocol, out));
}

/// Encodes the start of an array of `count` items. Returns true if each pair of them must then be
/// encoded as an array of its own.
#[inline]
pub(crate) fn begin(form: ArrayForm, count: usize, protocol: Protocol, out: &mut Vec<u8>) -> bool {
    use Protocol::{Resp2, Resp3};
    let nests_pairs =
        matches!((form, protocol), (ArrayForm::Pairs, Resp3) | (ArrayForm::Streams, Resp2));
    match (form, protocol) {
        _ if nests_pairs => header(b'*', count / 2, out),
        (ArrayForm::Map | ArrayForm::Streams, Resp3) => header(b'%', count / 2, out),
        (ArrayForm::Set, Resp3) => header(b'~', count, out),
        _ => header(b'*', count, out),
    }
    nests_pairs
}

fn encode_pairs(form: ArrayForm, pairs: &[(Reply, Reply)], protocol: Protocol, out: &mut Vec<u8>) {
    let nests_pairs = begin(form, 2 * pairs.len(), protocol, out);
    for (key, value) in pairs {
        if nests_pairs {
            array_header(2, out);
        }
        key.encode(protocol, out);
        value.encode(protocol, out);
    }
}

/// Encodes a message to a subscriber: its words, and then the replies in `last`.
pub fn push(words: &[&[u8]], last: &[Reply], protocol: Protocol, out: &mut Vec<u8>) {
    header(if protocol == Protocol::Resp3 { b'>' } else { b'*' }, words.len() + last.len(), out);
    words.iter().for_each(|word| bulk(word, out));
    last.iter().for_each(|reply| reply.encode(protocol, out));
}
