//! The *hot* commands: the most frequent forms of the commands on one key, parsed without
//! allocating.
//!
//! Everything else, including every command with an error, is left to [`Parser`](crate::Parser) and
//! [`Spec`](crate::Spec). A differential test checks that both ways give the same operations and
//! replies.

pub use crate::data::Shape;

use crate::{Protocol, Reply, reply};
use wire::cache::Fetched;
use wire::cache::ops::{Op, Ttl, TtlWhen, When, parse_integer};
use wire::limits::APPLY_TTL_MS_MAX;

/// The maximum number of words in a hot command, including its name.
pub const WORDS_MAX: usize = 10;
/// The maximum size of an encoded hot command, in bytes.
pub const COMMAND_BYTES_MAX: usize = 64 << 10;

/// The reason why the input does not start with a command that may be hot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// More input is needed.
    Incomplete,
    /// The input is inline, large or malformed.
    Unusual,
}

/// A hot command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Hot<'a> {
    /// A read of a key.
    Read(&'a [u8], Read),
    /// An operation on a key, and the form of its reply.
    Write(&'a [u8], Op<&'a [u8]>, Shape),
    /// A call of a script with one key. It is hot only if the script has a
    /// [`Shortcut`](crate::Shortcut).
    Script {
        /// The script's digest or source.
        script: &'a [u8],
        /// True if `script` is a digest.
        is_digest: bool,
        /// The key.
        key: &'a [u8],
        /// The arguments after the key.
        args: &'a [&'a [u8]],
    },
}

/// The property of a key that a hot read returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Read {
    /// The value.
    Value,
    /// 1 if the key exists, and otherwise 0.
    Exists,
    /// The TTL, in units of this many milliseconds.
    Ttl(u16),
}

/// Splits the first command of `input` into `words`. Returns their number, and the command's size
/// in bytes.
#[inline]
pub fn split<'a>(
    input: &'a [u8],
    words: &mut [&'a [u8]; WORDS_MAX],
) -> Result<(usize, usize), Stop> {
    let (count, mut at) = header(input, 0, b'*')?;
    for word in words.get_mut(..count).filter(|it| !it.is_empty()).ok_or(Stop::Unusual)? {
        let (length, start) = header(input, at, b'$')?;
        at = start + length + 2;
        if at > COMMAND_BYTES_MAX {
            return Err(Stop::Unusual);
        }
        *word = input
            .get(start..at)
            .ok_or(Stop::Incomplete)?
            .strip_suffix(b"\r\n")
            .ok_or(Stop::Unusual)?;
    }
    Ok((count, at))
}

/// Reads a line such as `$5` at offset `at`. Returns its number, and the offset after it.
#[inline(always)]
fn header(input: &[u8], mut at: usize, kind: u8) -> Result<(usize, usize), Stop> {
    let mut next = || {
        at += 1;
        input.get(at - 1).copied().ok_or(Stop::Incomplete)
    };
    if next()? != kind {
        return Err(Stop::Unusual);
    }
    let mut number = match next()? {
        digit @ b'0'..=b'9' => usize::from(digit - b'0'),
        _ => return Err(Stop::Unusual),
    };
    loop {
        match next()? {
            digit @ b'0'..=b'9' if (1..COMMAND_BYTES_MAX).contains(&number) => {
                number = 10 * number + usize::from(digit - b'0')
            }
            b'\r' if next()? == b'\n' => return Ok((number, at)),
            _ => return Err(Stop::Unusual),
        }
    }
}

impl<'a> Hot<'a> {
    /// Parses a command's words. Returns `None` unless the command is hot.
    #[inline]
    pub fn parse(words: &'a [&'a [u8]]) -> Option<Hot<'a>> {
        let [name, key, rest @ ..] = words else { return None };
        let mut buffer = [0; 8];
        match (lowercase(name, &mut buffer), rest) {
            (b"get", []) => Some(Hot::Read(key, Read::Value)),
            (b"exists", []) => Some(Hot::Read(key, Read::Exists)),
            (b"ttl", []) => Some(Hot::Read(key, Read::Ttl(1000))),
            (b"pttl", []) => Some(Hot::Read(key, Read::Ttl(1))),
            (name @ (b"eval" | b"evalsha"), [b"1", first, args @ ..]) => {
                Some(Hot::Script { script: key, is_digest: name == b"evalsha", key: first, args })
            }
            (name, _) => write(name, rest).map(|(op, shape)| Hot::Write(key, op, shape)),
        }
    }
}

/// Parses a hot write, given its name in lower case and the words after its key.
#[inline]
pub(crate) fn write<'a>(name: &[u8], rest: &[&'a [u8]]) -> Option<(Op<&'a [u8]>, Shape)> {
    let op = match (name, rest) {
        (b"set", [value, options @ ..]) => return Some((set(value, options)?, Shape::Ok)),
        (b"setex", [time, value]) => {
            return Some((Op::Put(value, Ttl::Ms(ttl_ms(time, 1000)?), When::Always), Shape::Ok));
        }
        (b"psetex", [time, value]) => {
            return Some((Op::Put(value, Ttl::Ms(ttl_ms(time, 1)?), When::Always), Shape::Ok));
        }
        (b"setnx", [value]) => Op::Put(*value, Ttl::None, When::Absent),
        (b"del" | b"unlink", []) => Op::Delete,
        (b"incr", []) => Op::Add(1),
        (b"decr", []) => Op::Add(-1),
        (b"incrby", [by]) => Op::Add(parse_integer(by)?),
        (b"decrby", [by]) => Op::Add(parse_integer(by)?.checked_neg()?),
        (b"expire", [time]) => Op::Expire(ttl_ms(time, 1000)?, TtlWhen::ALWAYS),
        (b"pexpire", [time]) => Op::Expire(ttl_ms(time, 1)?, TtlWhen::ALWAYS),
        _ => return None,
    };
    Some((op, Shape::Integer))
}

#[inline]
fn set<'a>(value: &'a [u8], mut options: &[&[u8]]) -> Option<Op<&'a [u8]>> {
    let (mut ttl, mut when, mut buffer) = (Ttl::None, When::Always, [0; 8]);
    while let Some(option) = options.split_off_first() {
        match (lowercase(option, &mut buffer), ttl, when) {
            (b"nx", _, When::Always) => when = When::Absent,
            (b"xx", _, When::Always) => when = When::Present,
            (b"ex", Ttl::None, _) => ttl = Ttl::Ms(ttl_ms(options.split_off_first()?, 1000)?),
            (b"px", Ttl::None, _) => ttl = Ttl::Ms(ttl_ms(options.split_off_first()?, 1)?),
            (b"keepttl", Ttl::None, _) => ttl = Ttl::Keep,
            _ => return None,
        }
    }
    Some(Op::Put(value, ttl, when))
}

fn ttl_ms(time: &[u8], unit_ms: u64) -> Option<u64> {
    u64::try_from(parse_integer(time)?)
        .ok()?
        .checked_mul(unit_ms)
        .filter(|it| (1..=APPLY_TTL_MS_MAX).contains(it))
}

/// Returns a short word in lower case, and a longer one as empty.
#[inline]
fn lowercase<'b>(word: &[u8], buffer: &'b mut [u8; 8]) -> &'b [u8] {
    let Some(lower) = buffer.get_mut(..word.len()) else { return &[] };
    lower.iter_mut().zip(word).for_each(|(to, from)| *to = from.to_ascii_lowercase());
    lower
}

impl Read {
    /// Appends the reply to `out`.
    #[inline]
    pub fn encode(self, entry: Fetched<'_>, protocol: Protocol, out: &mut Vec<u8>) {
        let reply = match self {
            Read::Value if entry.left_ms > 0 => return reply::bulk(entry.value, out),
            Read::Value => Reply::Null,
            Read::Exists => Shape::Exists.reply(Ok(entry.left_ms)),
            Read::Ttl(unit_ms) => {
                Shape::Time { from_ms: 0, unit_ms: unit_ms.into() }.reply(Ok(entry.left_ms))
            }
        };
        reply.encode(protocol, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Context, Frame, Parser, Part, Spec, Stored};
    use bytes::BytesMut;
    use wire::cache::ops::{Failure, NO_EXPIRY};
    use wire::cache::redis::KeyLayout;
    use wire::random::Random;

    const NAMES: &str = "get GET exists ttl PTTL set SET set Set setex psetex setnx del unlink incr decr incrby decrby expire pexpire eval EVALSHA getx mget";
    const WORDS: &str = "k  1 1 60 0 -1 01 +1 9223372036854775807 -9223372036854775808 3155760000001 NX xx EX ex px PX keepttl get exat gt";

    fn generate(random: &mut Random) -> Vec<u8> {
        let count = random.below(7) as usize;
        let mut pick =
            |all: &'static str| all.split(' ').nth(random.usize(..all.split(' ').count())).unwrap();
        let words = [pick(NAMES)].into_iter().chain((0..count).map(|_| pick(WORDS)));
        let mut bytes = words
            .fold(format!("*{}\r\n", count + 1), |all, it| {
                format!("{all}${}\r\n{it}\r\n", it.len())
            })
            .into_bytes();
        let (at, byte) = (random.usize(..bytes.len()), b"0-$*\r\n9"[random.usize(..7)]);
        match random.below(20) {
            0 => bytes[at] = byte,
            1 => bytes.insert(at, byte),
            _ => {}
        }
        bytes
    }

    fn assert_same(hot: Hot<'_>, part: &Part, context: Context) {
        let (Hot::Read(key, _) | Hot::Write(key, ..) | Hot::Script { key, .. }) = hot;
        assert_eq!(*part.keys()[0], [context.prefix(), key].concat());
        match (hot, part) {
            (Hot::Read(_, read), _) => {
                for (left_ms, protocol) in [0, 1, 1499, 1500, NO_EXPIRY]
                    .into_iter()
                    .flat_map(|it| [(it, Protocol::Resp2), (it, Protocol::Resp3)])
                {
                    let (mut own, mut general) = (Vec::new(), Vec::new());
                    read.encode(Fetched { version: 1, left_ms, value: b"v" }, protocol, &mut own);
                    part.read(Stored { version: 1, left_ms, value: "v".into() })
                        .encode(protocol, &mut general);
                    assert_eq!(own, general);
                }
            }
            (Hot::Write(_, op, shape), _) => {
                assert_eq!(part.op().map(|it| it.1), Some(op));
                [Ok(0), Ok(1), Ok(u64::MAX), Err(Failure::Full)]
                    .into_iter()
                    .for_each(|it| assert_eq!(shape.reply(it), part.reply(it)));
            }
            (Hot::Script { script, is_digest, args, .. }, Part::Script(eval)) => {
                assert!(
                    eval.script == script
                        && eval.is_digest == is_digest
                        && eval.args == args
                        && eval.keys.len() == 1
                        && !eval.is_read_only
                );
            }
            _ => panic!("{hot:?} is not {part:?}"),
        }
    }

    #[test]
    fn a_hot_command_means_what_it_means_on_the_general_path() {
        let (mut random, mut compared) = (Random::new(1), 0);
        let context = Context { database: 3, layout: KeyLayout::Single, now_us: 1 << 50 };
        for _ in 0..100_000 {
            let (bytes, mut words) = (generate(&mut random), [&[][..]; WORDS_MAX]);
            let Ok((count, used)) = split(&bytes, &mut words) else { continue };
            assert_eq!(
                split(&bytes[..random.usize(..used)], &mut [&[][..]; WORDS_MAX]),
                Err(Stop::Incomplete)
            );
            let mut input = BytesMut::from(&bytes[..]);
            let Ok(Some(Frame::Command(args))) = Parser::default().next(&mut input) else {
                panic!("{bytes:?}")
            };
            assert!(args == words[..count] && input.len() == bytes.len() - used);
            let Some(hot) = Hot::parse(&words[..count]) else { continue };
            let Ok(Command::Data(data)) = Spec::of(&args).and_then(|it| it.parse(&args, context))
            else {
                panic!("{args:?}")
            };
            assert_eq!(data.parts.len(), 1);
            assert_same(hot, &data.parts[0], context);
            compared += 1;
        }
        assert!(compared > 5_000, "{compared}");
    }
}
