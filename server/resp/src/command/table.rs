//! The table of commands.

use super::keys::{self, Unit};
use super::{Command, Context, Keyspace, Parsed, control, describe, integer, strings};
use crate::data::{Condition, Edit, Number, Read, Shape};
use crate::{Combine, Reply, errors};
use Flag::{Keyed, NoAuth, NoMulti, NoScript, ReadOnly, Write};
use bytes::Bytes;
use wire::cache::ops::{Op, Ttl, When};

/// A property of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flag {
    /// The command may change keys.
    Write,
    /// The command reads keys, and changes none.
    ReadOnly,
    /// Scripts cannot call the command.
    NoScript,
    /// The command is accepted before authentication.
    NoAuth,
    /// The command runs immediately inside `MULTI`, instead of being queued.
    NoMulti,
    /// The argument positions of the command's keys: the first, the last (negative counts from the
    /// end), and the step.
    Keyed(i8, i8, i8),
}

/// The description of a command.
pub struct Spec {
    /// The name, in lower case.
    pub name: &'static str,
    sort_key: u128,
    /// The number of arguments, including the command name. A value of -N means at least N.
    pub(super) arity: i8,
    pub(super) flags: &'static [Flag],
    parse: fn(&[Bytes], Context) -> Parsed,
}

impl Spec {
    /// Finds a command by name, ignoring case.
    #[inline]
    pub fn find(name: &[u8]) -> Option<&'static Spec> {
        let at = COMMANDS.binary_search_by_key(&sort_key(name), |spec| spec.sort_key).ok()?;
        Some(&COMMANDS[at]).filter(|spec| spec.name.len() == name.len())
    }

    /// Finds the command of a frame, and checks the number of its arguments.
    ///
    /// # Errors
    /// The reply for an unknown command, or for a wrong number of arguments.
    #[inline]
    pub fn of(args: &[Bytes]) -> Result<&'static Spec, Reply> {
        let spec = Spec::find(&args[0]).ok_or_else(|| errors::unknown_command(args))?;
        if spec.takes(args.len()) { Ok(spec) } else { Err(errors::arity(spec.name)) }
    }

    /// True if the command has this flag.
    pub fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    pub(crate) fn takes(&self, count: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        count == arity || (self.arity < 0 && count > arity)
    }

    /// Parses a command's arguments. The caller must already have checked their number.
    ///
    /// # Errors
    /// The reply for an invalid argument.
    #[inline]
    pub fn parse(&self, args: &[Bytes], context: Context) -> Result<Command, Reply> {
        (self.parse)(&args[1..], context)
    }
}

const fn spec(
    name: &'static str,
    arity: i8,
    flags: &'static [Flag],
    parse: fn(&[Bytes], Context) -> Parsed,
) -> Spec {
    assert!(name.len() <= size_of::<u128>(), "a sort key has the whole name");
    Spec { name, sort_key: sort_key(name.as_bytes()), arity, flags, parse }
}

/// Packs the first 16 bytes of a name, in lower case, into a number that sorts in the same order as
/// the name.
const fn sort_key(name: &[u8]) -> u128 {
    let (mut key, mut at) = (0, 0);
    while at < name.len() && at < size_of::<u128>() {
        key |= (name[at].to_ascii_lowercase() as u128) << (120 - 8 * at);
        at += 1;
    }
    key
}

const READS: &[Flag] = &[ReadOnly, Keyed(1, 1, 1)];
const READS_ALL: &[Flag] = &[ReadOnly, Keyed(1, -1, 1)];
const WRITES: &[Flag] = &[Write, Keyed(1, 1, 1)];
const WRITES_ALL: &[Flag] = &[Write, Keyed(1, -1, 1)];
const WRITES_PAIRS: &[Flag] = &[Write, Keyed(1, -1, 2)];
const WRITES_TWO: &[Flag] = &[Write, Keyed(1, 2, 1)];
const CONNECTION: &[Flag] = &[NoScript, NoAuth];
const IMMEDIATE: &[Flag] = &[NoScript, NoMulti];

/// All supported commands, sorted by name. Each parser receives the arguments after the command
/// name.
#[rustfmt::skip]
pub(super) static COMMANDS: &[Spec] = &[
    spec("append", 3, WRITES, |a, cx| strings::op(cx, &a[0], Op::Append(a[1].clone()))),
    spec("auth", -2, CONNECTION, control::auth),
    spec("client", -2, &[NoScript], |a, _| Ok(Command::Client(a.to_vec()))),
    spec("command", -1, &[], describe::command),
    spec("config", -2, &[NoScript], |a, _| Ok(Command::Config(a.to_vec()))),
    spec("dbsize", 1, &[ReadOnly, NoScript], |_, _| Ok(Command::Keyspace(Keyspace::Size))),
    spec("decr", 2, WRITES, |a, cx| strings::op(cx, &a[0], Op::Add(-1))),
    spec("decrby", 3, WRITES, strings::decrement),
    spec("del", -2, WRITES_ALL, keys::delete),
    spec("delifeq", 3, WRITES, |a, cx| {
        strings::edit(cx, &a[0], Edit::Apply(Condition::Equal(a[1].clone()), Op::Delete, Some(Shape::Integer)))
    }),
    spec("discard", 1, IMMEDIATE, |_, _| Ok(Command::Discard)),
    spec("echo", 2, &[], |a, _| Ok(Command::Reply(Reply::Bulk(a[0].clone())))),
    spec("eval", -3, &[NoScript], |a, cx| control::eval(a, cx, false, false)),
    spec("eval_ro", -3, &[NoScript], |a, cx| control::eval(a, cx, false, true)),
    spec("evalsha", -3, &[NoScript], |a, cx| control::eval(a, cx, true, false)),
    spec("evalsha_ro", -3, &[NoScript], |a, cx| control::eval(a, cx, true, true)),
    spec("exec", 1, IMMEDIATE, |_, _| Ok(Command::Exec)),
    spec("exists", -2, READS_ALL, |a, cx| strings::read(cx, a, Read::Ttl(Shape::Exists), Combine::Sum)),
    spec("expire", -3, WRITES, |a, cx| keys::expire(a, cx, Unit::SECONDS, "expire")),
    spec("expireat", -3, WRITES, |a, cx| keys::expire(a, cx, Unit::UNIX_SECONDS, "expireat")),
    spec("expiretime", 2, READS, |a, cx| keys::ttl(a, cx, Unit::UNIX_SECONDS)),
    spec("flushall", -1, &[Write, NoScript], |a, _| control::flush(a, Command::Keyspace(Keyspace::FlushAll))),
    spec("flushdb", -1, &[Write, NoScript], |a, _| control::flush(a, Command::Keyspace(Keyspace::Flush))),
    spec("function", -2, &[NoScript], control::function),
    spec("get", 2, READS, |a, cx| strings::read(cx, a, Read::Value, Combine::Last)),
    spec("getdel", 2, WRITES, |a, cx| strings::exchange(cx, &a[0], Op::Delete)),
    spec("getex", -2, WRITES, strings::get_and_expire),
    spec("getrange", 4, READS, strings::get_range),
    spec("getset", 3, WRITES, |a, cx| strings::exchange(cx, &a[0], Op::Put(a[1].clone(), Ttl::None, When::Always))),
    spec("hello", -1, CONNECTION, control::hello),
    spec("incr", 2, WRITES, |a, cx| strings::op(cx, &a[0], Op::Add(1))),
    spec("incrby", 3, WRITES, |a, cx| strings::op(cx, &a[0], Op::Add(integer(&a[1])?))),
    spec("incrbyfloat", 3, WRITES, |a, cx| strings::edit(cx, &a[0], Edit::AddFloat(Number::parse(&a[1])?))),
    spec("info", -1, &[NoScript], |a, _| Ok(Command::Info(a.to_vec()))),
    spec("keys", 2, &[ReadOnly, NoScript], keys::keys),
    spec("memory", -2, &[ReadOnly], keys::memory),
    spec("mget", -2, READS_ALL, |a, cx| strings::read(cx, a, Read::Value, Combine::Array)),
    spec("mset", -3, WRITES_PAIRS, strings::set_all),
    spec("msetnx", -3, WRITES_PAIRS, strings::set_all_if_absent),
    spec("multi", 1, IMMEDIATE, |_, _| Ok(Command::Multi)),
    spec("persist", 2, WRITES, |a, cx| strings::op(cx, &a[0], Op::Persist)),
    spec("pexpire", -3, WRITES, |a, cx| keys::expire(a, cx, Unit::MS, "pexpire")),
    spec("pexpireat", -3, WRITES, |a, cx| keys::expire(a, cx, Unit::UNIX_MS, "pexpireat")),
    spec("pexpiretime", 2, READS, |a, cx| keys::ttl(a, cx, Unit::UNIX_MS)),
    spec("ping", -1, &[], control::ping),
    spec("psetex", 4, WRITES, |a, cx| strings::set_with_ttl(a, cx, Unit::MS, "psetex")),
    spec("pttl", 2, READS, |a, cx| keys::ttl(a, cx, Unit::MS)),
    spec("quit", -1, &[NoScript, NoAuth, NoMulti], |_, _| Ok(Command::Quit)),
    spec("rename", 3, WRITES_TWO, |a, cx| keys::rename(a, cx, false)),
    spec("renamenx", 3, WRITES_TWO, |a, cx| keys::rename(a, cx, true)),
    spec("reset", 1, &[NoScript, NoAuth, NoMulti], |_, _| Ok(Command::Reset)),
    spec("role", 1, &[NoScript], control::role),
    spec("scan", -2, &[ReadOnly, NoScript], keys::scan),
    spec("script", -2, &[NoScript], control::script),
    spec("select", 2, &[], control::select),
    spec("set", -3, WRITES, strings::set),
    spec("setex", 4, WRITES, |a, cx| strings::set_with_ttl(a, cx, Unit::SECONDS, "setex")),
    spec("setnx", 3, WRITES, |a, cx| strings::op(cx, &a[0], Op::Put(a[1].clone(), Ttl::None, When::Absent))),
    spec("setrange", 4, WRITES, strings::set_range),
    spec("strlen", 2, READS, |a, cx| strings::read(cx, a, Read::Length, Combine::Last)),
    spec("substr", 4, READS, strings::get_range),
    spec("time", 1, &[], control::time),
    spec("touch", -2, READS_ALL, |a, cx| strings::read(cx, a, Read::Ttl(Shape::Exists), Combine::Sum)),
    spec("ttl", 2, READS, |a, cx| keys::ttl(a, cx, Unit::SECONDS)),
    spec("type", 2, READS, |a, cx| strings::read(cx, a, Read::Ttl(Shape::Type), Combine::Last)),
    spec("unlink", -2, WRITES_ALL, keys::delete),
    spec("unwatch", 1, &[NoScript], |_, _| Ok(Command::Unwatch)),
    spec("wait", 3, &[NoScript], control::wait),
    spec("watch", -2, &[NoScript, NoMulti, Keyed(1, -1, 1)], |a, cx| cx.keys(a).map(Command::Watch)),
];

#[test]
fn every_command_is_found_by_its_name() {
    assert!(COMMANDS.is_sorted_by(|a, b| a.name < b.name));
    for spec in COMMANDS {
        let found = Spec::find(spec.name.to_uppercase().as_bytes());
        assert_eq!(found.map(|it| it.name), Some(spec.name));
    }
    for name in ["", "ge", "get\0", "gett", "incrbyfloatincrbyfloat"] {
        assert!(Spec::find(name.as_bytes()).is_none(), "{name:?}");
    }
}
