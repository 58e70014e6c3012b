//! Splits a client's bytes into Redis commands. A command is a RESP array of byte strings, or an
//! inline command: a line of words as typed into a terminal.
//!
//! The parser copies nothing, and keeps its position between reads. So it takes linear time even if
//! a command arrives in many small pieces. An oversized command is discarded as it arrives instead
//! of being buffered, so the client can get an error and keep its connection.
//! `docs/internals/design.md` compares this parser with a general-purpose one.

use crate::Reply;
use std::ops::Range;
use wire::cache::ops::parse_integer;
use wire::limits::VALUE_BYTES_MAX;

/// The maximum memory of one command's arguments, in bytes.
const COMMAND_BYTES_MAX: usize = 32 << 20;
/// The maximum memory of one command's arguments, in bytes, while the client still has to
/// authenticate.
const LOGIN_BYTES_MAX: usize = 16 << 10;
/// The memory that an argument counts as besides its own bytes.
pub const WORD_BYTES: usize = 32;
/// The maximum declared length of an argument, in bytes. A longer one is a protocol error, as in
/// Redis.
const BULK_BYTES_MAX: i64 = 512 << 20;
const INLINE_BYTES_MAX: usize = 64 << 10;
/// The maximum size of a length header, in bytes: a type byte, an `i64` and CRLF.
const HEADER_BYTES_MAX: usize = 23;
/// The number of words for which the parser keeps its memory between commands.
const KEPT_WORDS: usize = 256;

/// The result of parsing the start of a client's input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Frame {
    /// The input starts with a command of this many bytes, which has at least one word. The caller
    /// may drop those bytes, or have the command parsed again later.
    Command(usize),
    /// The caller must drop this many bytes, with which a command that exceeded the limits ends.
    Oversized(usize),
    /// The caller must drop this many bytes, which belong to no command that can run.
    Skipped(usize),
    /// More input is needed.
    Incomplete,
}

/// The parser of one connection's commands.
#[derive(Default, Debug)]
pub struct Parser {
    /// True if commands are limited to 16 KiB, because the client still has to authenticate.
    pub is_restricted: bool,
    /// The positions of the words in the input, or in `unescaped` if the command is inline.
    words: Vec<Range<usize>>,
    unescaped: Option<Vec<u8>>,
    /// The number of bytes of the input that have been parsed.
    at: usize,
    /// The number of arguments of the current command that have not been read yet.
    missing: usize,
    /// The number of bytes still to come of the current argument, or `None` until its length header
    /// is read.
    bulk: Option<usize>,
    held_bytes: usize,
    is_oversized: bool,
}

impl Parser {
    /// Parses the start of `input`. After [`Frame::Incomplete`], the next input must start with the
    /// same bytes.
    ///
    /// # Errors
    /// The reply to a protocol error. The connection must be closed after it.
    #[inline]
    pub fn next(&mut self, input: &[u8]) -> Result<Frame, Reply> {
        if self.missing == 0 {
            match input.first() {
                None => return Ok(Frame::Incomplete),
                Some(b'*') => {}
                Some(_) => return self.next_inline(input),
            }

            let Some((count, length)) = header(input, "invalid multibulk length")? else {
                return Ok(Frame::Incomplete);
            };
            let count = i32::try_from(count.max(0));
            self.missing = count.map_err(|_| malformed("invalid multibulk length"))? as usize;
            if self.missing == 0 {
                return Ok(Frame::Skipped(length));
            }
            self.begin_command(length);
        }

        while self.missing > 0 {
            let is_complete = self.take_argument(input)?;
            if !is_complete {
                let skips = self.is_oversized && self.at > 0;
                let skipped = skips.then(|| std::mem::take(&mut self.at));
                return Ok(skipped.map_or(Frame::Incomplete, Frame::Skipped));
            }
            self.missing -= 1;
        }

        self.held_bytes = 0;
        let was_oversized = std::mem::take(&mut self.is_oversized);
        Ok(if was_oversized { Frame::Oversized(self.at) } else { Frame::Command(self.at) })
    }

    /// The words of the command that was just parsed from `input`.
    #[inline]
    pub fn words<'a>(&'a self, input: &'a [u8]) -> impl ExactSizeIterator<Item = &'a [u8]> {
        let source = self.unescaped.as_deref().unwrap_or(input);
        self.words.iter().map(move |range| &source[range.clone()])
    }

    /// True if the parser has seen only a part of a command.
    pub fn is_inside_command(&self) -> bool {
        self.missing > 0
    }

    /// The memory that the partially received command needs, in bytes, based on its declared
    /// argument lengths.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Frees the memory that a large command has left.
    #[inline]
    pub fn trim(&mut self) {
        if self.missing == 0 {
            self.begin_command(0);
        }
    }

    #[inline]
    fn begin_command(&mut self, at: usize) {
        self.at = at;
        self.words.clear();
        self.words.shrink_to(KEPT_WORDS);
        self.unescaped = None;
    }

    /// Parses one argument. Returns false if the argument is not complete yet.
    #[inline(always)]
    fn take_argument(&mut self, input: &[u8]) -> Result<bool, Reply> {
        let mut length = match (self.bulk.take(), input.get(self.at)) {
            (Some(length), _) => length,
            (None, None) => return Ok(false),
            (None, Some(b'$')) => match header(&input[self.at..], "invalid bulk length")? {
                None => return Ok(false),
                Some((length @ 0..=BULK_BYTES_MAX, header_bytes)) => {
                    self.at += header_bytes;
                    self.admit(length as usize)?
                }
                Some(_) => return Err(malformed("invalid bulk length")),
            },
            (None, Some(other)) => {
                return Err(malformed(&format!("expected '$', got '{}'", other.escape_ascii())));
            }
        };

        if self.is_oversized {
            let dropped = length.min(input.len() - self.at);
            self.at += dropped;
            length -= dropped;
        }

        let end = self.at + length;
        match input.get(end..end + 2) {
            None => {
                self.bulk = Some(length);
                return Ok(false);
            }
            Some(b"\r\n") => {}
            Some(_) => return Err(malformed("an argument is longer than its announced length")),
        }

        if !self.is_oversized {
            self.words.push(self.at..end);
        }
        self.at = end + 2;
        Ok(true)
    }

    #[inline(always)]
    fn admit(&mut self, length: usize) -> Result<usize, Reply> {
        self.held_bytes += length + WORD_BYTES;
        if self.is_restricted && self.held_bytes > LOGIN_BYTES_MAX {
            return Err(malformed("unauthenticated bulk length"));
        }

        if self.is_oversized || length > VALUE_BYTES_MAX || self.held_bytes > COMMAND_BYTES_MAX {
            self.is_oversized = true;
            self.words = Vec::new();
            self.held_bytes = 0;
        }
        Ok(length)
    }

    /// Parses an inline command: one line of words separated by whitespace.
    #[cold]
    fn next_inline(&mut self, input: &[u8]) -> Result<Frame, Reply> {
        let start = &input[..input.len().min(INLINE_BYTES_MAX)];
        let Some(end) = memchr::memchr(b'\n', start) else {
            let may_grow = start.len() < INLINE_BYTES_MAX;
            return may_grow
                .then_some(Frame::Incomplete)
                .ok_or(malformed("too big inline request"));
        };

        self.begin_command(end + 1);
        let unescaped = self.unescaped.insert(Vec::new());
        let mut rest = input[..end].trim_ascii();
        while !rest.is_empty() {
            let (text, after) =
                word(rest).ok_or_else(|| malformed("unbalanced quotes in request"))?;
            self.words.push(unescaped.len()..unescaped.len() + text.len());
            unescaped.extend(text);
            rest = after.trim_ascii_start();
        }
        Ok(if self.words.is_empty() { Frame::Skipped(end + 1) } else { Frame::Command(end + 1) })
    }
}

#[cold]
fn malformed(what: &str) -> Reply {
    Reply::error(format!("ERR Protocol error: {what}"))
}

/// Parses a header line such as `*3` or `$5`. Returns its number and its length.
#[inline(always)]
fn header(input: &[u8], invalid: &str) -> Result<Option<(i64, usize)>, Reply> {
    let digit = |byte: &u8| i64::from(byte - b'0');
    match input {
        [_, only @ b'0'..=b'9', b'\r', b'\n', ..] => Ok(Some((digit(only), 4))),
        [_, high @ b'1'..=b'9', low @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Ok(Some((10 * digit(high) + digit(low), 5)))
        }
        _ => long_header(input, invalid),
    }
}

fn long_header(input: &[u8], invalid: &str) -> Result<Option<(i64, usize)>, Reply> {
    let start = &input[..input.len().min(HEADER_BYTES_MAX)];
    let Some(end) = start.iter().position(|byte| *byte == b'\n') else {
        return if start.len() < HEADER_BYTES_MAX { Ok(None) } else { Err(malformed(invalid)) };
    };

    let number = start[1..end].strip_suffix(b"\r").and_then(parse_integer);
    number.map(|it| Some((it, end + 1))).ok_or_else(|| malformed(invalid))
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

    /// The words of a command, or `None` for an oversized one.
    type Words = Option<Vec<Vec<u8>>>;

    fn parse(bytes: &[u8], piece: usize) -> Result<Vec<Words>, Reply> {
        let mut parser = Parser::default();
        let mut input = Vec::new();
        let mut commands = Vec::new();
        for piece in bytes.chunks(piece) {
            input.extend_from_slice(piece);
            loop {
                let frame = parser.next(&input)?;
                let (Frame::Command(used) | Frame::Oversized(used) | Frame::Skipped(used)) = frame
                else {
                    break;
                };
                match frame {
                    Frame::Command(_) => {
                        commands.push(Some(parser.words(&input).map(Vec::from).collect()))
                    }
                    Frame::Oversized(_) => commands.push(None),
                    _ => {}
                }
                input.drain(..used);
            }
            assert!(
                input.len().max(parser.held_bytes()) <= COMMAND_BYTES_MAX + 2 * VALUE_BYTES_MAX
            );
        }
        Ok(commands)
    }

    fn command(words: &[&str]) -> Words {
        Some(words.iter().map(|it| Vec::from(*it)).collect())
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
            assert_eq!(frames, [None, command(&["PING"])]);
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
        assert!(restricted.next(b"*1\r\n$20000\r\n").is_err());
    }
}
