//! Splits a client's bytes into Redis commands. A command is a RESP array of byte strings, or an
//! inline command: a line of words as typed into a terminal.
//!
//! The parser keeps its position between reads, so it takes linear time even if a command arrives
//! in many small pieces. An oversized command is discarded as it arrives instead of being buffered,
//! so the client can get an error and keep its connection. `docs/internals/design.md` compares this
//! parser with a general-purpose one.

use crate::Reply;
use bytes::{Buf, Bytes, BytesMut};
use wire::cache::ops::parse_integer;
use wire::limits::VALUE_BYTES_MAX;

/// The maximum memory of one command's arguments, in bytes.
const COMMAND_BYTES_MAX: usize = 32 << 20;
/// The maximum memory of one command's arguments, in bytes, while the client still has to
/// authenticate.
const LOGIN_BYTES_MAX: usize = 16 << 10;
/// The maximum declared length of an argument, in bytes. A longer one is a protocol error, as in
/// Redis.
const BULK_BYTES_MAX: i64 = 512 << 20;
const INLINE_BYTES_MAX: usize = 64 << 10;
/// The maximum size of a length header, in bytes: a type byte, an `i64` and CRLF.
const HEADER_BYTES_MAX: usize = 23;

/// One unit of input from a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Frame {
    /// A command's name and arguments. It is never empty.
    Command(Vec<Bytes>),
    /// A command that exceeded the limits, and was dropped.
    Oversized,
}

/// The parser of one connection's commands. It keeps a partly received command between calls.
#[derive(Default, Debug)]
pub struct Parser {
    /// True if commands are limited to 16 KiB, because the client still has to authenticate.
    pub is_restricted: bool,
    args: Vec<Bytes>,
    /// The number of arguments of the current command that have not been read yet.
    missing: usize,
    /// The number of bytes still to consume of the current argument, or `None` until its length
    /// header is read.
    bulk: Option<usize>,
    held_bytes: usize,
    is_oversized: bool,
}

impl Parser {
    /// Consumes bytes from `input`, and returns the next complete frame. Returns `None` if more
    /// input is needed. The parser then keeps the arguments read so far for the next call.
    ///
    /// # Errors
    /// The reply to a protocol error. The connection must be closed after it.
    pub fn next(&mut self, input: &mut BytesMut) -> Result<Option<Frame>, Reply> {
        while self.missing == 0 {
            match input.first() {
                None => return Ok(None),
                Some(b'*') => {
                    let Some(count) = header(input, "invalid multibulk length")? else {
                        return Ok(None);
                    };
                    let count = i32::try_from(count.max(0));
                    self.missing =
                        count.map_err(|_| malformed("invalid multibulk length"))? as usize;
                    self.args = Vec::with_capacity(self.missing.min(16));
                }
                Some(_) => match inline(input)? {
                    Some(words) if words.is_empty() => {}
                    words => return Ok(words.map(Frame::Command)),
                },
            }
        }
        while self.missing > 0 {
            if !self.take_argument(input)? {
                return Ok(None);
            }
            self.missing -= 1;
        }
        self.held_bytes = 0;
        Ok(Some(match std::mem::take(&mut self.is_oversized) {
            true => Frame::Oversized,
            false => Frame::Command(std::mem::take(&mut self.args)),
        }))
    }

    /// True if the parser has consumed only a part of a command.
    pub fn is_inside_command(&self) -> bool {
        self.missing > 0
    }

    /// The memory that the partially received command needs, in bytes, based on its declared
    /// argument lengths.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Consumes one argument from `input`. Returns false if the argument is not complete yet.
    fn take_argument(&mut self, input: &mut BytesMut) -> Result<bool, Reply> {
        let mut length = match (self.bulk.take(), input.first()) {
            (Some(length), _) => length,
            (None, None) => return Ok(false),
            (None, Some(b'$')) => match header(input, "invalid bulk length")? {
                None => return Ok(false),
                Some(length @ 0..=BULK_BYTES_MAX) => self.admit(length as usize)?,
                Some(_) => return Err(malformed("invalid bulk length")),
            },
            (None, Some(other)) => {
                return Err(malformed(&format!("expected '$', got '{}'", other.escape_ascii())));
            }
        };
        if self.is_oversized {
            let dropped = length.min(input.len());
            input.advance(dropped);
            length -= dropped;
        }
        match input.get(length..length + 2) {
            None => {
                self.bulk = Some(length);
                return Ok(false);
            }
            Some(b"\r\n") => {}
            Some(_) => return Err(malformed("an argument is longer than its announced length")),
        }
        let argument = input.split_to(length).freeze();
        input.advance(2);
        if !self.is_oversized {
            self.args.push(argument);
        }
        Ok(true)
    }

    fn admit(&mut self, length: usize) -> Result<usize, Reply> {
        self.held_bytes += length + size_of::<Bytes>();
        if self.is_restricted && self.held_bytes > LOGIN_BYTES_MAX {
            return Err(malformed("unauthenticated bulk length"));
        }
        if self.is_oversized || length > VALUE_BYTES_MAX || self.held_bytes > COMMAND_BYTES_MAX {
            (self.is_oversized, self.args, self.held_bytes) = (true, Vec::new(), 0);
        }
        Ok(length)
    }
}

fn malformed(what: &str) -> Reply {
    Reply::error(format!("ERR Protocol error: {what}"))
}

/// Consumes a header line such as `*3` or `$5`, and returns its number.
#[inline]
fn header(input: &mut BytesMut, invalid: &str) -> Result<Option<i64>, Reply> {
    let start = &input[..input.len().min(HEADER_BYTES_MAX)];
    let Some(end) = start.iter().position(|byte| *byte == b'\n') else {
        return if start.len() < HEADER_BYTES_MAX { Ok(None) } else { Err(malformed(invalid)) };
    };
    let number = start[1..end].strip_suffix(b"\r").and_then(parse_integer);
    input.advance(end + 1);
    number.map(Some).ok_or_else(|| malformed(invalid))
}

/// Consumes an inline command: one line of words separated by whitespace.
fn inline(input: &mut BytesMut) -> Result<Option<Vec<Bytes>>, Reply> {
    let start = &input[..input.len().min(INLINE_BYTES_MAX)];
    let Some(end) = memchr::memchr(b'\n', start) else {
        let may_grow = start.len() < INLINE_BYTES_MAX;
        return if may_grow { Ok(None) } else { Err(malformed("too big inline request")) };
    };
    let line = input.split_to(end + 1);
    let (mut rest, mut words) = (line.trim_ascii(), Vec::new());
    while !rest.is_empty() {
        let (text, after) = word(rest).ok_or_else(|| malformed("unbalanced quotes in request"))?;
        words.push(text.into());
        rest = after.trim_ascii_start();
    }
    Ok(Some(words))
}

/// Parses one word of an inline command, and returns it with the remaining input. Returns `None` if
/// a quote is not closed, or if text directly follows the closing quote. Double quotes allow C's
/// escapes, and single quotes only `\'`.
fn word(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (mut word, mut quote) = (Vec::new(), None);
    let hex = |digit: &u8| char::from(*digit).to_digit(16).map(|it| it as u8);
    loop {
        let byte;
        (byte, rest) = match (quote, rest) {
            (Some(_), []) => return None,
            (None, _) if rest.first().is_none_or(u8::is_ascii_whitespace) => {
                return Some((word, rest));
            }
            (None, [opens @ (b'"' | b'\''), after @ ..]) => {
                (quote, rest) = (Some(*opens), after);
                continue;
            }
            (Some(quote), [closes, after @ ..]) if *closes == quote => {
                return after.first().is_none_or(u8::is_ascii_whitespace).then_some((word, after));
            }
            (Some(b'"'), [b'\\', b'x', high, low, after @ ..])
                if hex(high).and(hex(low)).is_some() =>
            {
                (hex(high)? << 4 | hex(low)?, after)
            }
            (Some(b'"'), [b'\\', escaped, after @ ..]) => {
                let known = b"nrtba".iter().position(|it| it == escaped);
                (known.map_or(*escaped, |at| b"\n\r\t\x08\x07"[at]), after)
            }
            (Some(b'\''), [b'\\', b'\'', after @ ..]) => (b'\'', after),
            (_, _) => rest.split_first().map(|(byte, after)| (*byte, after))?,
        };
        word.push(byte);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(bytes: &[u8], piece: usize) -> Result<Vec<Frame>, Reply> {
        let (mut parser, mut input, mut frames) = (Parser::default(), BytesMut::new(), Vec::new());
        for piece in bytes.chunks(piece) {
            input.extend_from_slice(piece);
            while let Some(frame) = parser.next(&mut input)? {
                frames.push(frame);
            }
            assert!(input.len() + parser.held_bytes() <= COMMAND_BYTES_MAX + 2 * VALUE_BYTES_MAX);
        }
        Ok(frames)
    }

    fn command(words: &[&'static str]) -> Frame {
        Frame::Command(words.iter().map(|it| Bytes::from(*it)).collect())
    }

    #[test]
    fn commands_are_the_same_however_their_bytes_arrive() {
        let bytes =
            b"*2\r\n$3\r\nGET\r\n$0\r\n\r\n*0\r\n*-1\r\n\r\nSET  'it\\'s' \"\\x41\\n\"\r\nPING\n";
        let expected =
            [command(&["GET", ""]), command(&["SET", "it's", "A\n"]), command(&["PING"])];
        for piece in 1..=bytes.len() {
            assert_eq!(parse(bytes, piece).unwrap(), expected);
        }
    }

    #[test]
    fn an_oversized_command_is_dropped_and_the_next_one_is_read() {
        for (count, length) in [(1, VALUE_BYTES_MAX + 1), (40, VALUE_BYTES_MAX)] {
            let argument = format!("${length}\r\n{}\r\n", "x".repeat(length));
            let bytes = format!("*{}\r\n{}$1\r\ny\r\nPING\r\n", count + 1, argument.repeat(count));
            let frames = parse(bytes.as_bytes(), 100_000).unwrap();
            assert_eq!(frames, [Frame::Oversized, command(&["PING"])]);
        }
    }

    #[test]
    fn malformed_frames_are_protocol_errors() {
        let (long, digits) = ("x".repeat(70_000), format!("*{}", "1".repeat(30)));
        for (bytes, why) in [
            ("*x\r\n", "invalid multibulk length"),
            ("*3000000000\r\n", "invalid multibulk length"),
            (&digits, "invalid multibulk length"),
            ("*1\r\n*1\r\n", "expected '$', got '*'"),
            ("*1\r\n$-1\r\n", "invalid bulk length"),
            ("*1\r\n$2000000000\r\n", "invalid bulk length"),
            ("*1\r\n$1\r\nab\r\n", "an argument is longer than its announced length"),
            ("GET \"a\r\n", "unbalanced quotes in request"),
            (&long, "too big inline request"),
        ] {
            assert_eq!(parse(bytes.as_bytes(), 4096), Err(malformed(why)));
        }
        let mut restricted = Parser { is_restricted: true, ..Parser::default() };
        assert!(restricted.next(&mut BytesMut::from("*1\r\n$20000\r\n")).is_err());
    }
}
