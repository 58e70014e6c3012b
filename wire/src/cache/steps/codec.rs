//! The encoding of steps.

use super::collections::Call;
use super::results::Status;
use super::{Action, HEADER_KEY_BYTES_MIN, Key, NEVER, Script, Seen, Staged, Step};
use crate::bytes::{Put, Reader};
use crate::cache::ops::{Ttl, TtlWhen, When};
use crate::cache::put_key;
use crate::cache::redis::{DATABASES, KeyLayout};
use crate::error::WireError;
use crate::limits::{APPLY_TTL_MS_MAX, NAME_BYTES_MAX};
use crate::name;
use alloc::vec::Vec;

/// The values of an encoded step's `kind`.
mod kind {
    pub const GET: u8 = 1;
    pub const RANGE: u8 = 2;
    pub const LENGTH: u8 = 3;
    pub const TTL: u8 = 4;
    pub const MARK: u8 = 5;
    pub const EQUALS: u8 = 6;
    pub const DIFFERS: u8 = 7;
    pub const IS_ABSENT: u8 = 8;
    pub const PUT: u8 = 9;
    pub const DELETE: u8 = 10;
    pub const ADD: u8 = 11;
    pub const ADD_FLOAT: u8 = 12;
    pub const APPEND: u8 = 13;
    pub const OVERWRITE: u8 = 14;
    pub const EXPIRE: u8 = 15;
    pub const PERSIST: u8 = 16;
    pub const RENAME: u8 = 17;
    pub const WATCH: u8 = 18;
    pub const DECLARE: u8 = 19;
    pub const SCRIPT: u8 = 20;
    pub const EXPECT_VERSION: u8 = 21;
    pub const EXPECT_WRITER: u8 = 22;
    pub const STORE: u8 = 23;
    pub const STORE_DEADLINE: u8 = 24;
    pub const REMOVE: u8 = 25;
    pub const ANSWER: u8 = 26;
    pub const FLUSH: u8 = 27;
    pub const DESCRIBE: u8 = 28;
    pub const COLLECTION: u8 = 29;
    pub const PUBLISH: u8 = 30;
    pub const STAGED_ADD: u8 = 31;
    pub const STAGED_RUN: u8 = 32;
    pub const STAGED_PAGE: u8 = 33;
}

/// The offset of `flags` in an encoded step, and its bits.
const FLAGS_AT: usize = 1;
const JOINS: u8 = 1;
const IS_CONDITIONAL: u8 = 2;
const HAS_HEADER: u8 = 4;

/// The encoding of a TTL that keeps the stored one.
const KEEP: u64 = u64::MAX - 1;

impl Step<'_> {
    /// Appends the encoded step to `out`.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>) {
        let has_header = !self.key.header.is_empty();
        let flags = (u8::from(self.joins) * JOINS)
            | (u8::from(self.is_conditional) * IS_CONDITIONAL)
            | (u8::from(has_header) * HAS_HEADER);

        out.put(&[kind_of(&self.action), flags]);
        put_key(out, self.key.name);
        if has_header {
            put_key(out, self.key.header);
        }
        put_fields(out, &self.action);
    }
}

/// Makes the step at the start of `encoded` the first of a group.
#[inline]
pub fn begin_group(encoded: &mut [u8]) {
    encoded[FLAGS_AT] &= !JOINS;
}

/// Returns the name of the first of some encoded steps.
///
/// # Panics
/// If they are not valid.
#[inline]
pub fn first_name(encoded: &[u8]) -> &[u8] {
    read_key(&mut Reader::new(&encoded[FLAGS_AT + 1..])).expect("a step has a key")
}

/// Decodes steps one by one. A malformed step yields an error, and ends the iteration.
#[inline]
pub fn each(encoded: &[u8]) -> impl Iterator<Item = Result<Step<'_>, WireError>> {
    decode_each(encoded, read_step)
}

/// Decodes a sequence of values, each of which is preceded by its length as a u32.
#[inline]
pub fn values(encoded: &[u8]) -> impl Iterator<Item = Result<&[u8], WireError>> {
    decode_each(encoded, read_value)
}

/// Appends a value, preceded by its length as a u32.
#[inline]
pub fn put_value(out: &mut Vec<u8>, value: &[u8]) {
    out.put_u32(u32::try_from(value.len()).expect("a value has its limit"));
    out.put(value);
}

#[inline]
pub(super) fn decode_each<'a, T>(
    encoded: &'a [u8],
    read: impl Fn(&mut Reader<'a>) -> Result<T, WireError>,
) -> impl Iterator<Item = Result<T, WireError>> {
    let mut rest = Reader::new(encoded);
    core::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }

        let next = read(&mut rest);
        if next.is_err() {
            rest = Reader::new(&[]);
        }
        Some(next)
    })
}

#[inline]
fn kind_of(action: &Action<'_>) -> u8 {
    match action {
        Action::Get => kind::GET,
        Action::Range(..) => kind::RANGE,
        Action::Length => kind::LENGTH,
        Action::Ttl => kind::TTL,
        Action::Mark => kind::MARK,
        Action::Equals(_) => kind::EQUALS,
        Action::Differs(_) => kind::DIFFERS,
        Action::IsAbsent => kind::IS_ABSENT,
        Action::Put(..) => kind::PUT,
        Action::Delete => kind::DELETE,
        Action::Add(_) => kind::ADD,
        Action::AddFloat(_) => kind::ADD_FLOAT,
        Action::Append(_) => kind::APPEND,
        Action::Overwrite(..) => kind::OVERWRITE,
        Action::Expire(..) => kind::EXPIRE,
        Action::Persist => kind::PERSIST,
        Action::Rename(..) => kind::RENAME,
        Action::Watch { .. } => kind::WATCH,
        Action::Declare => kind::DECLARE,
        Action::Script(_) => kind::SCRIPT,
        Action::Expect(Seen::Absent | Seen::Version(_)) => kind::EXPECT_VERSION,
        Action::Expect(Seen::WrittenBy { .. }) => kind::EXPECT_WRITER,
        Action::Store(Some(_), _) => kind::STORE,
        Action::Store(None, _) => kind::STORE_DEADLINE,
        Action::Remove => kind::REMOVE,
        Action::Flush => kind::FLUSH,
        Action::Answer(..) => kind::ANSWER,
        Action::Describe => kind::DESCRIBE,
        Action::Collection(_) => kind::COLLECTION,
        Action::Publish { .. } => kind::PUBLISH,
        Action::Staged(Staged::Add(_)) => kind::STAGED_ADD,
        Action::Staged(Staged::Run(_)) => kind::STAGED_RUN,
        Action::Staged(Staged::Page(..)) => kind::STAGED_PAGE,
    }
}

#[inline]
fn put_fields(out: &mut Vec<u8>, action: &Action<'_>) {
    use Action::*;
    match *action {
        Get | Length | Ttl | Mark | Describe | IsAbsent | Delete | Persist | Flush | Declare
        | Remove => {}
        Collection(call) => call.write(out),
        Publish { channel, message } => {
            put_key(out, channel);
            put_value(out, message);
        }
        Staged(self::Staged::Add(hold) | self::Staged::Run(hold)) => out.put_u64(hold),
        Staged(self::Staged::Page(hold, index, token)) => {
            out.put_u64(hold);
            out.put_u32(index);
            put_value(out, token);
        }
        Equals(value) | Differs(value) | AddFloat(value) | Append(value) => put_value(out, value),
        Add(by) => out.put_u64(by.cast_unsigned()),
        Expect(Seen::Absent) => out.put_u64(0),
        Expect(Seen::Version(version)) => out.put_u64(version),
        Expect(Seen::WrittenBy { session, sequence }) => {
            out.put(&session);
            out.put_u64(sequence);
        }
        Range(from, to) => {
            out.put_u64(from.cast_unsigned());
            out.put_u64(to.cast_unsigned());
        }
        Put(value, ttl, when) => {
            out.put_u8(when as u8);
            out.put_u64(number_of(ttl));
            put_value(out, value);
        }
        Overwrite(offset, bytes) => {
            out.put_u64(offset);
            put_value(out, bytes);
        }
        Expire(ttl_ms, when) => {
            out.put_u8(when.0);
            out.put_u64(ttl_ms);
        }
        Rename(to, when) => {
            out.put_u8(when as u8);
            put_key(out, to.name);
            put_key(out, to.header);
        }
        Watch { mark, existed } => {
            out.put_u8(existed.into());
            out.put_u64(mark);
        }
        Script(script) => {
            out.put(script.digest);
            out.put(&[script.database, script.layout as u8]);
            out.put(&[script.is_read_only.into(), script.wants_resp3.into()]);
            put_value(out, script.args);
        }
        Store(value, deadline) => {
            out.put_u64(deadline);
            if let Some(value) = value {
                put_value(out, value);
            }
        }
        Answer(status, results) => {
            out.put_u8(status as u8);
            put_value(out, results);
        }
    }
}

#[inline]
fn number_of(ttl: Ttl) -> u64 {
    match ttl {
        Ttl::None => NEVER,
        Ttl::Keep => KEEP,
        Ttl::Ms(ttl_ms) => ttl_ms,
    }
}

#[inline]
fn read_step<'a>(from: &mut Reader<'a>) -> Result<Step<'a>, WireError> {
    let [kind, flags] = from.array()?;
    if flags > JOINS | IS_CONDITIONAL | HAS_HEADER {
        return Err(WireError::Malformed);
    }

    let name = read_name(from)?;
    let header = if flags & HAS_HEADER != 0 { read_header(from)? } else { &[] };
    Ok(Step {
        joins: flags & JOINS != 0,
        is_conditional: flags & IS_CONDITIONAL != 0,
        key: Key { name, header },
        action: read_action(kind, from)?,
    })
}

/// Reads a key's header, which may be empty. A step reveals whether an entry begins with its
/// header, so one of any form would let a writer guess a value byte by byte.
pub(super) fn read_header<'a>(from: &mut Reader<'a>) -> Result<&'a [u8], WireError> {
    let header = read_key(from)?;
    if header.is_empty() {
        return Ok(header);
    }

    let mut fields = Reader::new(header);
    let is_valid = read_key(&mut fields)?.len() >= HEADER_KEY_BYTES_MIN && fields.is_empty();
    if is_valid { Ok(header) } else { Err(WireError::Malformed) }
}

#[inline(always)]
fn read_action<'a>(kind: u8, from: &mut Reader<'a>) -> Result<Action<'a>, WireError> {
    Ok(match kind {
        kind::GET => Action::Get,
        kind::RANGE => Action::Range(from.u64()?.cast_signed(), from.u64()?.cast_signed()),
        kind::LENGTH => Action::Length,
        kind::TTL => Action::Ttl,
        kind::MARK => Action::Mark,
        kind::EQUALS => Action::Equals(read_value(from)?),
        kind::DIFFERS => Action::Differs(read_value(from)?),
        kind::IS_ABSENT => Action::IsAbsent,
        kind::PUT => {
            let when = read_when(from)?;
            let ttl = read_ttl(from)?;
            Action::Put(read_value(from)?, ttl, when)
        }
        kind::DELETE => Action::Delete,
        kind::ADD => Action::Add(from.u64()?.cast_signed()),
        kind::ADD_FLOAT => Action::AddFloat(read_value(from)?),
        kind::APPEND => Action::Append(read_value(from)?),
        kind::OVERWRITE => Action::Overwrite(from.u64()?, read_value(from)?),
        kind::EXPIRE => match (from.u8()?, read_ttl(from)?) {
            (when, Ttl::Ms(ttl_ms)) if when <= TtlWhen::ALWAYS.0 => {
                Action::Expire(ttl_ms, TtlWhen(when))
            }
            _ => return Err(WireError::Malformed),
        },
        kind::PERSIST => Action::Persist,
        kind::RENAME => {
            let when = read_when(from)?;
            Action::Rename(Key { name: read_name(from)?, header: read_header(from)? }, when)
        }
        kind::WATCH => Action::Watch { existed: read_flag(from)?, mark: from.u64()? },
        kind::DECLARE => Action::Declare,
        kind::SCRIPT => Action::Script(read_script(from)?),
        kind::EXPECT_VERSION => match from.u64()? {
            0 => Action::Expect(Seen::Absent),
            version => Action::Expect(Seen::Version(version)),
        },
        kind::EXPECT_WRITER => {
            Action::Expect(Seen::WrittenBy { session: from.array()?, sequence: from.u64()? })
        }
        kind::STORE | kind::STORE_DEADLINE => {
            let deadline = from.u64()?;
            let value = if kind == kind::STORE { Some(read_value(from)?) } else { None };
            Action::Store(value, deadline)
        }
        kind::REMOVE => Action::Remove,
        kind::FLUSH => Action::Flush,
        kind::ANSWER => Action::Answer(Status::read(from)?, read_value(from)?),
        kind::COLLECTION => Action::Collection(Call::read(from)?),
        rare => read_rare_action(rare, from)?,
    })
}

#[inline(never)]
fn read_rare_action<'a>(kind: u8, from: &mut Reader<'a>) -> Result<Action<'a>, WireError> {
    Ok(match kind {
        kind::DESCRIBE => Action::Describe,
        kind::PUBLISH => {
            let channel = Some(read_key(from)?).filter(|it| it.len() <= NAME_BYTES_MAX);
            let channel = channel.ok_or(WireError::Malformed)?;
            Action::Publish { channel, message: read_value(from)? }
        }
        kind::STAGED_ADD => Action::Staged(Staged::Add(from.u64()?)),
        kind::STAGED_RUN => Action::Staged(Staged::Run(from.u64()?)),
        kind::STAGED_PAGE => {
            Action::Staged(Staged::Page(from.u64()?, from.u32()?, read_value(from)?))
        }
        _ => return Err(WireError::Malformed),
    })
}

fn read_script<'a>(from: &mut Reader<'a>) -> Result<Script<'a>, WireError> {
    let digest = from.take(super::DIGEST_BYTES)?.try_into().expect("it has that length");
    let database = from.u8()?;
    let layout = KeyLayout::ALL[usize::from(read_flag(from)?)];
    let is_read_only = read_flag(from)?;
    let wants_resp3 = read_flag(from)?;
    let args = read_value(from)?;

    if database >= DATABASES || values(args).any(|it| it.is_err()) {
        return Err(WireError::Malformed);
    }
    Ok(Script { digest, database, layout, is_read_only, wants_resp3, args })
}

#[inline]
pub(super) fn read_name<'a>(from: &mut Reader<'a>) -> Result<&'a [u8], WireError> {
    Some(read_key(from)?).filter(|it| name::is_valid(it)).ok_or(WireError::Malformed)
}

#[inline]
fn read_key<'a>(from: &mut Reader<'a>) -> Result<&'a [u8], WireError> {
    let length = from.u16()?;
    Ok(from.take(length.into())?)
}

#[inline]
pub(super) fn read_value<'a>(from: &mut Reader<'a>) -> Result<&'a [u8], WireError> {
    let length = from.u32()?;
    Ok(from.take(length as usize)?)
}

#[inline]
fn read_flag(from: &mut Reader<'_>) -> Result<bool, WireError> {
    bool::try_from(from.u8()?).map_err(|_| WireError::Malformed)
}

#[inline]
fn read_when(from: &mut Reader<'_>) -> Result<When, WireError> {
    let by_number = [When::Always, When::Absent, When::Present];
    by_number.get(usize::from(from.u8()?)).copied().ok_or(WireError::Malformed)
}

#[inline]
fn read_ttl(from: &mut Reader<'_>) -> Result<Ttl, WireError> {
    match from.u64()? {
        NEVER => Ok(Ttl::None),
        KEEP => Ok(Ttl::Keep),
        ttl_ms @ 0..=APPLY_TTL_MS_MAX => Ok(Ttl::Ms(ttl_ms)),
        _ => Err(WireError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::steps::collections::{Kind, Op};

    /// The header of a key with 257 bytes.
    const LONG: Key<'static> = Key { name: b"redis0/long", header: &[1; 259] };

    fn actions() -> [Action<'static>; 34] {
        use Action::*;
        let script = super::Script {
            digest: &[b'a'; 40],
            database: 15,
            layout: KeyLayout::Single,
            is_read_only: true,
            wants_resp3: false,
            args: b"\x01\0\0\0x",
        };
        [
            Get,
            Range(-3, 7),
            Length,
            Ttl,
            Mark,
            Equals(b"a"),
            Differs(b""),
            IsAbsent,
            Put(b"value", super::Ttl::Keep, When::Present),
            Delete,
            Add(i64::MIN),
            AddFloat(b"0.5"),
            Append(b"more"),
            Overwrite(9, b"part"),
            Expire(60_000, TtlWhen(TtlWhen::LONGER)),
            Persist,
            Rename(LONG, When::Absent),
            Watch { mark: 8, existed: true },
            Declare,
            Script(script),
            Expect(Seen::Absent),
            Expect(Seen::Version(4)),
            Expect(Seen::WrittenBy { session: [7; 16], sequence: 3 }),
            Store(Some(b"value"), 5),
            Store(None, NEVER),
            Remove,
            Flush,
            Answer(Status::Failed, b"ERR"),
            Describe,
            Collection(Call {
                op: Op::MoveEnd,
                kind: Kind::List,
                others: b"\x01\0k\0\0",
                operands: &[0, 1],
            }),
            Publish { channel: b"news", message: b"hello" },
            Staged(super::Staged::Add(6)),
            Staged(super::Staged::Run(6)),
            Staged(super::Staged::Page(6, 1, b"token")),
        ]
    }

    #[test]
    fn a_header_that_could_probe_a_value_is_refused() {
        for header in [&b"s"[..], b"\x01\0s", &[1; 258], &[1; 260]] {
            let key = Key { header, ..LONG };
            for step in [
                Step::joined(key, Action::Persist),
                Step::joined(LONG, Action::Rename(key, When::Always)),
            ] {
                let mut encoded = Vec::new();
                step.write(&mut encoded);
                assert!(matches!(each(&encoded).next(), Some(Err(_))));
            }
        }
    }

    #[test]
    fn every_step_is_decoded_as_it_was_encoded_and_no_part_of_it_is() {
        for (at, action) in actions().into_iter().enumerate() {
            let key = if at % 2 == 0 { LONG } else { Key::named(b"key") };
            let step = Step { joins: at % 3 == 0, is_conditional: at % 5 == 0, key, action };
            let mut encoded = Vec::new();
            step.write(&mut encoded);

            assert_eq!(Vec::from_iter(each(&encoded)), [Ok(step)]);
            for length in 1..encoded.len() {
                assert!(each(&encoded[..length]).all(|it| it.is_err()), "{step:?}");
            }
        }
    }
}
