//! Command parts: the units into which a Redis command is divided. Each part runs atomically.

use super::{Eval, Number, Overlay, Stored};
use crate::{Key, Reply, errors};
use bytes::Bytes;
use wire::auth::{Verb, Verbs, rules};
use wire::cache::ops::{NO_EXPIRY, Op, Outcome, Ttl, When};
use wire::cache::redis::KeyLayout;
use wire::limits::VALUE_BYTES_MAX;

/// An atomic part of a Redis command.
#[derive(Clone, PartialEq, Debug)]
pub enum Part {
    /// A read of one key.
    Read(Key, Read),
    /// An operation on one key, and the form of its reply. The value of a put includes the key's
    /// header.
    Op(Key, Op<Bytes>, Shape),
    /// A write of one key that must first read the key's current value.
    Edit(Key, Edit),
    /// `RENAME`, or `RENAMENX` if the flag is set.
    Rename([Key; 2], bool),
    /// `MSETNX`: the keys, and their values.
    SetAllIfAbsent(Vec<Key>, Vec<Bytes>),
    /// A script.
    Script(Box<Eval>),
}

/// The property of a key that a read returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Read {
    /// Returns the key's value.
    Value,
    /// The bytes between two offsets, both included. Negative offsets count from the end.
    Range(i64, i64),
    /// The value's length.
    Length,
    /// The combined size of the key and the value, in bytes.
    Size,
    /// A result that is derived from the remaining TTL.
    Ttl(Shape),
}

/// The conversion from an operation's numeric result to a Redis reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    /// The result itself, as an integer.
    Integer,
    /// `OK`, or null if the result is 0.
    Ok,
    /// 1 if the result is nonzero, otherwise 0.
    Exists,
    /// The name of the key's type.
    Type,
    /// The reply of `TTL`, `EXPIRETIME` and their millisecond variants:
    /// `(remaining TTL in ms + from_ms) / unit_ms`.
    Time {
        /// The current Unix time in milliseconds if the reply is an expiry time, or 0 if it is a
        /// remaining TTL.
        from_ms: i64,
        /// Milliseconds per unit of the reply: 1 or 1000.
        unit_ms: i64,
    },
}

/// A write that must first read the key's current value.
#[derive(Clone, PartialEq, Debug)]
pub enum Edit {
    /// Applies an operation if the condition is met. The `Shape` formats the reply; with `None`,
    /// the reply is the key's previous value.
    Apply(Condition, Op<Bytes>, Option<Shape>),
    /// `INCRBYFLOAT`: adds this number to the value.
    AddFloat(Number),
    /// `SETRANGE`: overwrites the value with these bytes, starting at this offset.
    Overwrite(u64, Bytes),
}

/// A condition on a key's value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Condition {
    /// The operation is unconditional.
    Always,
    /// The key has this value.
    Equal(Bytes),
    /// The key is absent, or has another value.
    Unequal(Bytes),
}

impl Part {
    /// Creates a `GET` of the cache key `name`.
    pub fn get(name: Bytes) -> Part {
        Part::Read(Key::named(name), Read::Value)
    }

    /// Creates a `SET` of the cache key `name`.
    pub fn set(name: Bytes, value: Bytes) -> Part {
        Part::Op(Key::named(name), Op::Put(value, Ttl::None, When::Always), Shape::Ok)
    }

    /// Creates a `DEL` of the cache key `name`.
    pub fn delete(name: Bytes) -> Part {
        Part::Op(Key::named(name), Op::Delete, Shape::Integer)
    }

    /// Creates a write. It needs a prior read only if it changes a value that follows a header.
    #[inline]
    pub(crate) fn write(key: Key, op: Op<Bytes>, shape: Shape) -> Result<Part, Reply> {
        Ok(match op {
            _ if key.header().is_empty() => Part::Op(key, op, shape),
            Op::Put(value, ..) if key.header().len() + value.len() > VALUE_BYTES_MAX => {
                return Err(errors::ENTRY_TOO_LARGE);
            }
            Op::Put(value, ttl, when) => {
                let entry = [key.header(), &value].concat().into();
                Part::Op(key, Op::Put(entry, ttl, when), shape)
            }
            Op::Add(_) | Op::Append(_) => {
                Part::Edit(key, Edit::Apply(Condition::Always, op, Some(shape)))
            }
            _ => Part::Op(key, op, shape),
        })
    }

    /// The keys that this part declares. Only a script can have none.
    pub fn keys(&self) -> &[Key] {
        match self {
            Part::Read(key, _) | Part::Op(key, ..) | Part::Edit(key, _) => {
                std::slice::from_ref(key)
            }
            Part::Rename(keys, _) => keys,
            Part::SetAllIfAbsent(keys, _) => keys,
            Part::Script(eval) => &eval.stored_keys,
        }
    }

    /// The name that selects this part's shard: its first key, or in the single layout the database
    /// of a script without keys.
    pub fn name(&self) -> Option<&[u8]> {
        match (self.keys().first(), self) {
            (Some(key), _) => Some(key),
            (None, Part::Script(eval)) if eval.layout == KeyLayout::Single => {
                Some(eval.layout.prefix(eval.database))
            }
            (None, _) => None,
        }
    }

    /// The hash tag of [`Part::name`].
    pub fn tag(&self) -> &[u8] {
        self.name().map_or(&[], wire::name::tag)
    }

    /// True unless this part's keys have different hash tags.
    pub fn has_one_tag(&self) -> bool {
        self.keys().iter().all(|key| wire::name::tag(key) == self.tag())
    }

    /// True if this part can change a key.
    pub fn writes(&self) -> bool {
        match self {
            Part::Read(..) => false,
            Part::Script(eval) => !eval.is_read_only,
            _ => true,
        }
    }

    /// The permissions that this part needs on each of its keys. A script needs only read
    /// permission here, because each command that it calls is checked at the time of the call.
    pub fn needs(&self) -> impl Iterator<Item = Verbs> + use<> {
        let reads = !matches!(self, Part::Op(..));
        let writes = !matches!(self, Part::Read(..) | Part::Script(_));
        let write = writes.then_some(Verb::CacheWrite.into());
        reads.then_some(rules::CACHE_READ).into_iter().chain(write)
    }

    /// Returns this part as a key and a cache operation, if a shard can apply it without a prior
    /// read.
    #[inline]
    pub fn op(&self) -> Option<(&Key, Op<&[u8]>)> {
        match self {
            Part::Op(key, op, _) => Some((key, op.as_ref())),
            Part::Read(key, Read::Length) if key.header().is_empty() => Some((key, Op::Length)),
            Part::Read(key, Read::Ttl(_)) => Some((key, Op::Ttl)),
            _ => None,
        }
    }

    /// True if this is a write whose effect does not depend on its key's state: a deletion, or a
    /// put that has no condition and does not keep a TTL.
    pub fn overwrites(&self) -> bool {
        matches!(
            self,
            Part::Op(_, Op::Delete | Op::Put(_, Ttl::None | Ttl::Ms(_), When::Always), _)
        )
    }

    /// Converts the result of [`Part::op`] into a Redis reply.
    #[inline]
    pub fn reply(&self, outcome: Outcome) -> Reply {
        match self {
            Part::Op(_, _, shape) | Part::Read(_, Read::Ttl(shape)) => shape.reply(outcome),
            _ => Shape::Integer.reply(outcome),
        }
    }

    /// Builds the reply to a read from its key's cache entry.
    ///
    /// # Panics
    /// If this is not a read.
    #[inline]
    pub fn read(&self, entry: Stored) -> Reply {
        let Part::Read(key, read) = self else { panic!("only a read runs without an overlay") };
        let entry = key.without_header(entry);
        match *read {
            Read::Value => entry.into_value().map_or(Reply::Null, Reply::Bulk),
            Read::Range(from, to) => Reply::Bulk(range(&entry.value, from, to)),
            Read::Length => Reply::Integer(entry.value.len() as i64),
            Read::Size => entry.into_value().map_or(Reply::Null, |value| {
                Reply::Integer((key.len() + key.header().len() + value.len()) as i64)
            }),
            Read::Ttl(shape) => shape.reply(Ok(entry.left_ms)),
        }
    }

    /// Runs this part on an overlay, which must contain the part's keys.
    ///
    /// # Panics
    /// If this is a script, which needs an interpreter and a [`ScriptHost`](crate::ScriptHost).
    pub fn run(&self, overlay: &mut Overlay) -> Reply {
        match self {
            Part::Read(key, _) => self.read(overlay.entry(key)),
            Part::Op(key, op, shape) => {
                shape.reply(overlay.apply(&Key::named(key.name().clone()), op.clone()))
            }
            Part::Edit(key, edit) => edit.run(key, overlay).unwrap_or_else(|error| error),
            Part::Rename([from, to], if_absent) => rename(overlay, from, to, *if_absent),
            Part::SetAllIfAbsent(keys, values) => {
                let are_absent = keys.iter().all(|key| !overlay.get(key).exists());
                for (key, value) in keys.iter().zip(values).filter(|_| are_absent) {
                    overlay.put(key, value.clone(), Ttl::None);
                }
                Reply::Integer(are_absent.into())
            }
            Part::Script(_) => panic!("a script runs in an interpreter"),
        }
    }
}

impl Shape {
    /// Converts an operation's result.
    #[inline]
    pub fn reply(self, outcome: Outcome) -> Reply {
        match (self, outcome) {
            (_, Err(failure)) => errors::of_failure(failure),
            (Shape::Integer, Ok(number)) => Reply::Integer(number.cast_signed()),
            (Shape::Ok, Ok(0)) => Reply::Null,
            (Shape::Ok, Ok(_)) => Reply::OK,
            (Shape::Exists, Ok(number)) => Reply::Integer((number > 0).into()),
            (Shape::Type, Ok(0)) => Reply::status("none"),
            (Shape::Type, Ok(_)) => Reply::status("string"),
            (Shape::Time { .. }, Ok(0)) => Reply::Integer(-2),
            (Shape::Time { .. }, Ok(NO_EXPIRY)) => Reply::Integer(-1),
            (Shape::Time { from_ms, unit_ms }, Ok(left_ms)) => {
                Reply::Integer((from_ms + left_ms.cast_signed() + unit_ms / 2) / unit_ms)
            }
        }
    }
}

impl Edit {
    fn run(&self, key: &Key, overlay: &mut Overlay) -> Result<Reply, Reply> {
        let before = overlay.get(key).into_value();
        match self {
            Edit::Apply(condition, op, shape) => {
                let holds = match condition {
                    Condition::Always => true,
                    Condition::Equal(value) => before.as_ref() == Some(value),
                    Condition::Unequal(value) => before.as_ref() != Some(value),
                };
                let outcome = if holds { overlay.apply(key, op.clone()) } else { Ok(0) };
                Ok(shape.map_or(before.map_or(Reply::Null, Reply::Bulk), |it| it.reply(outcome)))
            }
            Edit::AddFloat(more) => {
                let sum =
                    Bytes::from(Number::parse(before.as_deref().unwrap_or(b"0"))?.add(*more)?);
                overlay.put(key, sum.clone(), Ttl::Keep);
                Ok(Reply::Bulk(sum))
            }
            Edit::Overwrite(_, bytes) if bytes.is_empty() => {
                Ok(Reply::Integer(before.map_or(0, |it| it.len() as i64)))
            }
            Edit::Overwrite(offset, bytes) => {
                if offset + bytes.len() as u64 > VALUE_BYTES_MAX as u64 {
                    return Err(errors::VALUE_TOO_LARGE);
                }
                let (mut value, start) = (before.unwrap_or_default().to_vec(), *offset as usize);
                value.resize(value.len().max(start + bytes.len()), 0);
                value[start..start + bytes.len()].copy_from_slice(bytes);
                let length = value.len() as i64;
                overlay.put(key, value.into(), Ttl::Keep);
                Ok(Reply::Integer(length))
            }
        }
    }
}

fn range(value: &Bytes, from: i64, to: i64) -> Bytes {
    let length = value.len() as i64;
    let offset = |at: i64| if at < 0 { (length + at).max(0) } else { at };
    let (start, end) = (offset(from), offset(to).min(length - 1));
    if start > end || (from < 0 && to < from) {
        return Bytes::new();
    }
    value.slice(start as usize..=end as usize)
}

fn rename(overlay: &mut Overlay, from: &Key, to: &Key, if_absent: bool) -> Reply {
    let source = overlay.get(from);
    if !source.exists() {
        return Reply::error("ERR no such key");
    }
    let ttl = if source.left_ms == NO_EXPIRY { Ttl::None } else { Ttl::Ms(source.left_ms) };
    let when = if if_absent { When::Absent } else { When::Always };
    let is_moved =
        from.name() != to.name() && overlay.apply(to, Op::Put(source.value, ttl, when)) == Ok(1);
    if is_moved {
        assert_eq!(overlay.apply(from, Op::Delete), Ok(1), "the source exists");
    }
    if if_absent { Reply::Integer(is_moved.into()) } else { Reply::OK }
}
