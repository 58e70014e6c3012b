//! The table of commands.

use super::collections::lists::{self, Creates};
use super::collections::{
    count, hashes, members, pop, pop_blocking, pop_several, pop_several_blocking, sets, sorted,
    streams,
};
use super::keys::{self, Unit};
use super::strings::{self, each, exchange, number, one, put};
use super::{
    Args, Command, Keyspace, Parsed, channels, control, describe, integer, owned, scripts,
};
use crate::{Form, Plan, Reply, errors};
use Flag::{Blocks, Keyed, NoAuth, NoMulti, NoScript, ReadOnly, Write};
use bytes::Bytes;
use wire::cache::ops::When;
use wire::cache::steps::Action;
use wire::cache::steps::collections::Combination::{Difference, Intersection, Union};
use wire::cache::steps::collections::End::{First, Last};
use wire::cache::steps::collections::Kind::{Hash, List, Set, SortedSet, Stream};
use wire::cache::steps::collections::{Bounds, Detail, Op, Part};

/// A property of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flag {
    /// The command may change keys.
    Write,
    /// The command reads keys, and changes none.
    ReadOnly,
    /// The command may wait for an element.
    Blocks,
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
    parse: fn(Args<'_>, &mut Plan) -> Parsed,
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
    pub fn of(args: Args<'_>) -> Result<&'static Spec, Reply> {
        let spec = Spec::find(args[0]).ok_or_else(|| errors::unknown_command(args))?;
        if spec.takes(args.len()) { Ok(spec) } else { Err(errors::arity(spec.name)) }
    }

    /// True if the command has this flag.
    pub fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    /// The command's position in [`COMMANDS`].
    #[inline]
    pub fn index(&self) -> usize {
        COMMANDS.element_offset(self).expect("every command is in the table")
    }

    /// The positions of the first and the last key, and the step. -1 is the last word.
    pub(super) fn key_positions(&self) -> Option<(usize, i8, usize)> {
        self.flags.iter().find_map(|flag| match *flag {
            Keyed(first, last, step) => Some((first as usize, last, step as usize)),
            _ => None,
        })
    }

    pub(crate) fn takes(&self, count: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        count == arity || (self.arity < 0 && count > arity)
    }

    /// Parses a command's arguments. The caller must already have checked their number. A command
    /// on keys adds its steps to `plan`.
    ///
    /// # Errors
    /// The reply for an invalid argument. The plan may then have some of the command's steps.
    #[inline]
    pub fn parse(&self, args: Args<'_>, plan: &mut Plan) -> Result<Command, Reply> {
        (self.parse)(&args[1..], plan)
    }
}

const fn spec(
    name: &'static str,
    arity: i8,
    flags: &'static [Flag],
    parse: fn(Args<'_>, &mut Plan) -> Parsed,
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
const POPS_BLOCKING: &[Flag] = &[Write, Blocks, Keyed(1, -2, 1)];
const MOVES_BLOCKING: &[Flag] = &[Write, Blocks, Keyed(1, 2, 1)];
const CONNECTION: &[Flag] = &[NoScript, NoAuth];
const IMMEDIATE: &[Flag] = &[NoScript, NoMulti];

/// All supported commands, sorted by name. Each parser receives the arguments after the command
/// name.
#[rustfmt::skip]
pub static COMMANDS: &[Spec] = &[
    spec("append", 3, WRITES, |a, p| number(p, a[0], Action::Append(a[1]))),
    spec("auth", -2, CONNECTION, control::auth),
    spec("blmove", 6, MOVES_BLOCKING, lists::move_end_blocking),
    spec("blmpop", -5, &[Write, Blocks], |a, p| pop_several_blocking(a, p, List)),
    spec("blpop", -3, POPS_BLOCKING, |a, p| pop_blocking(a, p, List, First)),
    spec("brpop", -3, POPS_BLOCKING, |a, p| pop_blocking(a, p, List, Last)),
    spec("brpoplpush", 4, MOVES_BLOCKING, lists::move_end_blocking),
    spec("bzmpop", -5, &[Write, Blocks], |a, p| pop_several_blocking(a, p, SortedSet)),
    spec("bzpopmax", -3, POPS_BLOCKING, |a, p| pop_blocking(a, p, SortedSet, Last)),
    spec("bzpopmin", -3, POPS_BLOCKING, |a, p| pop_blocking(a, p, SortedSet, First)),
    spec("client", -2, &[NoScript], control::client),
    spec("command", -1, &[], describe::command),
    spec("config", -2, &[NoScript], |a, _| Ok(Command::Config(owned(a)))),
    spec("dbsize", 1, &[ReadOnly, NoScript], |_, _| Ok(Command::Keyspace(Keyspace::Size))),
    spec("decr", 2, WRITES, |a, p| number(p, a[0], Action::Add(-1))),
    spec("decrby", 3, WRITES, strings::decrement),
    spec("del", -2, WRITES_ALL, |a, p| each(p, a, Action::Delete, Form::Sum)),
    spec("delifeq", 3, WRITES, strings::delete_if_equal),
    spec("discard", 1, IMMEDIATE, |_, _| Ok(Command::Discard)),
    spec("echo", 2, &[], |a, _| Ok(Command::Reply(Reply::Bulk(Bytes::copy_from_slice(a[0]))))),
    spec("eval", -3, &[NoScript], |a, _| scripts::eval(a, false, false)),
    spec("eval_ro", -3, &[NoScript], |a, _| scripts::eval(a, false, true)),
    spec("evalsha", -3, &[NoScript], |a, _| scripts::eval(a, true, false)),
    spec("evalsha_ro", -3, &[NoScript], |a, _| scripts::eval(a, true, true)),
    spec("exec", 1, IMMEDIATE, |_, _| Ok(Command::Exec)),
    spec("exists", -2, READS_ALL, |a, p| each(p, a, Action::Ttl, Form::Count)),
    spec("expire", -3, WRITES, |a, p| keys::expire(a, p, Unit::SECONDS, "expire")),
    spec("expireat", -3, WRITES, |a, p| keys::expire(a, p, Unit::UNIX_SECONDS, "expireat")),
    spec("expiretime", 2, READS, |a, p| keys::ttl(a, p, Unit::UNIX_SECONDS)),
    spec("flushall", -1, &[Write, NoScript], |a, _| control::flush(a, Command::Keyspace(Keyspace::FlushAll))),
    spec("flushdb", -1, &[Write, NoScript], |a, _| control::flush(a, Command::Keyspace(Keyspace::Flush))),
    spec("function", -2, &[NoScript], scripts::function),
    spec("get", 2, READS, |a, p| one(p, a[0], Action::Get, Form::Value)),
    spec("getdel", 2, WRITES, |a, p| exchange(p, a[0], Action::Delete)),
    spec("getex", -2, WRITES, strings::get_and_expire),
    spec("getrange", 4, READS, strings::get_range),
    spec("getset", 3, WRITES, |a, p| exchange(p, a[0], put(a[1], When::Always))),
    spec("hdel", -3, WRITES, |a, p| members::remove(a, p, Hash)),
    spec("hello", -1, CONNECTION, control::hello),
    spec("hexists", 3, READS, |a, p| members::look(a, p, Hash, Detail::Presence)),
    spec("hget", 3, READS, |a, p| members::look(a, p, Hash, Detail::Value)),
    spec("hgetall", 2, READS, |a, p| members::all(a, p, Hash, Part::Both)),
    spec("hincrby", 4, WRITES, hashes::add),
    spec("hincrbyfloat", 4, WRITES, hashes::add_float),
    spec("hkeys", 2, READS, |a, p| members::all(a, p, Hash, Part::Name)),
    spec("hlen", 2, READS, |a, p| count(a, p, Hash)),
    spec("hmget", -3, READS, |a, p| members::look_at_each(a, p, Hash, Detail::Value)),
    spec("hmset", -4, WRITES, |a, p| hashes::set(a, p, "hmset", Form::Ok)),
    spec("hrandfield", -2, READS, |a, p| members::sample(a, p, Hash)),
    spec("hscan", -3, READS, |a, p| members::scan(a, p, Hash)),
    spec("hset", -4, WRITES, |a, p| hashes::set(a, p, "hset", Form::Sum)),
    spec("hsetnx", 4, WRITES, hashes::set_if_absent),
    spec("hstrlen", 3, READS, |a, p| members::look(a, p, Hash, Detail::Length)),
    spec("hvals", 2, READS, |a, p| members::all(a, p, Hash, Part::Value)),
    spec("incr", 2, WRITES, |a, p| number(p, a[0], Action::Add(1))),
    spec("incrby", 3, WRITES, |a, p| number(p, a[0], Action::Add(integer(a[1])?))),
    spec("incrbyfloat", 3, WRITES, |a, p| one(p, a[0], Action::AddFloat(a[1]), Form::Value)),
    spec("info", -1, &[NoScript], |a, _| Ok(Command::Info(owned(a)))),
    spec("keys", 2, &[ReadOnly], keys::keys),
    spec("lindex", 3, READS, lists::index),
    spec("linsert", 5, WRITES, lists::insert),
    spec("llen", 2, READS, |a, p| count(a, p, List)),
    spec("lmove", 5, WRITES_TWO, lists::move_end),
    spec("lmpop", -4, &[Write], |a, p| pop_several(a, p, List)),
    spec("lpop", -2, WRITES, |a, p| pop(a, p, List, First)),
    spec("lpos", -3, READS, lists::positions),
    spec("lpush", -3, WRITES, |a, p| lists::push(a, p, First, Creates::Yes)),
    spec("lpushx", -3, WRITES, |a, p| lists::push(a, p, First, Creates::No)),
    spec("lrange", 4, READS, lists::range),
    spec("lrem", 4, WRITES, lists::remove),
    spec("lset", 4, WRITES, lists::replace),
    spec("ltrim", 4, WRITES, lists::trim),
    spec("memory", -2, &[ReadOnly], keys::memory),
    spec("mget", -2, READS_ALL, |a, p| each(p, a, Action::Get, Form::Values)),
    spec("mset", -3, WRITES_PAIRS, strings::set_all),
    spec("msetnx", -3, WRITES_PAIRS, strings::set_all_if_absent),
    spec("multi", 1, IMMEDIATE, |_, _| Ok(Command::Multi)),
    spec("persist", 2, WRITES, |a, p| number(p, a[0], Action::Persist)),
    spec("pexpire", -3, WRITES, |a, p| keys::expire(a, p, Unit::MS, "pexpire")),
    spec("pexpireat", -3, WRITES, |a, p| keys::expire(a, p, Unit::UNIX_MS, "pexpireat")),
    spec("pexpiretime", 2, READS, |a, p| keys::ttl(a, p, Unit::UNIX_MS)),
    spec("ping", -1, &[], control::ping),
    spec("psetex", 4, WRITES, |a, p| strings::set_with_ttl(a, p, Unit::MS, "psetex")),
    spec("psubscribe", -2, &[NoScript], |a, _| channels::subscribe(a, true)),
    spec("pttl", 2, READS, |a, p| keys::ttl(a, p, Unit::MS)),
    spec("publish", 3, &[], channels::publish),
    spec("pubsub", -2, &[NoScript], |a, _| Ok(Command::PubSub(owned(a)))),
    spec("punsubscribe", -1, &[NoScript], |a, _| channels::unsubscribe(a, true)),
    spec("quit", -1, &[NoScript, NoAuth, NoMulti], |_, _| Ok(Command::Quit)),
    spec("rename", 3, WRITES_TWO, |a, p| keys::rename(a, p, When::Always)),
    spec("renamenx", 3, WRITES_TWO, |a, p| keys::rename(a, p, When::Absent)),
    spec("reset", 1, &[NoScript, NoAuth, NoMulti], |_, _| Ok(Command::Reset)),
    spec("role", 1, &[NoScript], control::role),
    spec("rpop", -2, WRITES, |a, p| pop(a, p, List, Last)),
    spec("rpoplpush", 3, WRITES_TWO, lists::move_end),
    spec("rpush", -3, WRITES, |a, p| lists::push(a, p, Last, Creates::Yes)),
    spec("rpushx", -3, WRITES, |a, p| lists::push(a, p, Last, Creates::No)),
    spec("sadd", -3, WRITES, sets::add),
    spec("scan", -2, &[ReadOnly, NoScript], keys::scan),
    spec("scard", 2, READS, |a, p| count(a, p, Set)),
    spec("script", -2, &[NoScript], scripts::script),
    spec("sdiff", -2, READS_ALL, |a, p| sets::combine(a, p, Difference)),
    spec("sdiffstore", -3, WRITES_ALL, |a, p| sets::combine_into(a, p, Difference)),
    spec("select", 2, &[], control::select),
    spec("set", -3, WRITES, strings::set),
    spec("setex", 4, WRITES, |a, p| strings::set_with_ttl(a, p, Unit::SECONDS, "setex")),
    spec("setnx", 3, WRITES, |a, p| number(p, a[0], put(a[1], When::Absent))),
    spec("setrange", 4, WRITES, strings::set_range),
    spec("sinter", -2, READS_ALL, |a, p| sets::combine(a, p, Intersection)),
    spec("sintercard", -3, &[ReadOnly], |a, p| sets::count_common(a, p, Set)),
    spec("sinterstore", -3, WRITES_ALL, |a, p| sets::combine_into(a, p, Intersection)),
    spec("sismember", 3, READS, |a, p| members::look(a, p, Set, Detail::Presence)),
    spec("slowlog", -2, &[NoScript], |a, _| Ok(Command::SlowLog(owned(a)))),
    spec("smembers", 2, READS, |a, p| members::all(a, p, Set, Part::Name)),
    spec("smismember", -3, READS, |a, p| members::look_at_each(a, p, Set, Detail::Presence)),
    spec("smove", 4, WRITES_TWO, sets::move_member),
    spec("spop", -2, WRITES, sets::pop),
    spec("srandmember", -2, READS, |a, p| members::sample(a, p, Set)),
    spec("srem", -3, WRITES, |a, p| members::remove(a, p, Set)),
    spec("sscan", -3, READS, |a, p| members::scan(a, p, Set)),
    spec("strlen", 2, READS, |a, p| number(p, a[0], Action::Length)),
    spec("subscribe", -2, &[NoScript], |a, _| channels::subscribe(a, false)),
    spec("substr", 4, READS, strings::get_range),
    spec("sunion", -2, READS_ALL, |a, p| sets::combine(a, p, Union)),
    spec("sunionstore", -3, WRITES_ALL, |a, p| sets::combine_into(a, p, Union)),
    spec("time", 1, &[], control::time),
    spec("touch", -2, READS_ALL, |a, p| each(p, a, Action::Ttl, Form::Count)),
    spec("ttl", 2, READS, |a, p| keys::ttl(a, p, Unit::SECONDS)),
    spec("type", 2, READS, |a, p| one(p, a[0], Action::Describe, Form::Type)),
    spec("unlink", -2, WRITES_ALL, |a, p| each(p, a, Action::Delete, Form::Sum)),
    spec("unsubscribe", -1, &[NoScript], |a, _| channels::unsubscribe(a, false)),
    spec("unwatch", 1, &[NoScript], |_, _| Ok(Command::Unwatch)),
    spec("wait", 3, &[NoScript], control::wait),
    spec("watch", -2, &[NoScript, NoMulti, Keyed(1, -1, 1)], control::watch),
    spec("xadd", -5, WRITES, streams::add),
    spec("xdel", -3, WRITES, streams::remove),
    spec("xlen", 2, READS, |a, p| count(a, p, Stream)),
    spec("xrange", -4, READS, |a, p| streams::range(a, p, First)),
    spec("xread", -4, &[ReadOnly, Blocks], streams::read),
    spec("xrevrange", -4, READS, |a, p| streams::range(a, p, Last)),
    spec("xtrim", -4, WRITES, streams::trim),
    spec("zadd", -4, WRITES, sorted::add),
    spec("zcard", 2, READS, |a, p| count(a, p, SortedSet)),
    spec("zcount", 4, READS, |a, p| sorted::on_range(a, p, Op::CountRange, Bounds::Score)),
    spec("zdiff", -3, &[ReadOnly], |a, p| sets::combine_sorted(a, p, Difference, "zdiff")),
    spec("zdiffstore", -4, &[Write], |a, p| sets::combine_sorted(a, p, Difference, "zdiffstore")),
    spec("zincrby", 4, WRITES, sorted::increment),
    spec("zinter", -3, &[ReadOnly], |a, p| sets::combine_sorted(a, p, Intersection, "zinter")),
    spec("zintercard", -3, &[ReadOnly], |a, p| sets::count_common(a, p, SortedSet)),
    spec("zinterstore", -4, &[Write], |a, p| sets::combine_sorted(a, p, Intersection, "zinterstore")),
    spec("zlexcount", 4, READS, |a, p| sorted::on_range(a, p, Op::CountRange, Bounds::Member)),
    spec("zmpop", -4, &[Write], |a, p| pop_several(a, p, SortedSet)),
    spec("zmscore", -3, READS, |a, p| members::look_at_each(a, p, SortedSet, Detail::Value)),
    spec("zpopmax", -2, WRITES, |a, p| pop(a, p, SortedSet, Last)),
    spec("zpopmin", -2, WRITES, |a, p| pop(a, p, SortedSet, First)),
    spec("zrandmember", -2, READS, |a, p| members::sample(a, p, SortedSet)),
    spec("zrange", -4, READS, |a, p| sorted::range(a, p, None)),
    spec("zrangebylex", -4, READS, |a, p| sorted::range(a, p, Some((Bounds::Member, First)))),
    spec("zrangebyscore", -4, READS, |a, p| sorted::range(a, p, Some((Bounds::Score, First)))),
    spec("zrangestore", -5, WRITES_TWO, sorted::range_into),
    spec("zrank", -3, READS, |a, p| sorted::rank(a, p, First)),
    spec("zrem", -3, WRITES, |a, p| members::remove(a, p, SortedSet)),
    spec("zremrangebylex", 4, WRITES, |a, p| sorted::on_range(a, p, Op::RemoveRange, Bounds::Member)),
    spec("zremrangebyrank", 4, WRITES, |a, p| sorted::on_range(a, p, Op::RemoveRange, Bounds::Rank)),
    spec("zremrangebyscore", 4, WRITES, |a, p| sorted::on_range(a, p, Op::RemoveRange, Bounds::Score)),
    spec("zrevrange", -4, READS, |a, p| sorted::range(a, p, Some((Bounds::Rank, Last)))),
    spec("zrevrangebylex", -4, READS, |a, p| sorted::range(a, p, Some((Bounds::Member, Last)))),
    spec("zrevrangebyscore", -4, READS, |a, p| sorted::range(a, p, Some((Bounds::Score, Last)))),
    spec("zrevrank", -3, READS, |a, p| sorted::rank(a, p, Last)),
    spec("zscan", -3, READS, |a, p| members::scan(a, p, SortedSet)),
    spec("zscore", 3, READS, |a, p| members::look(a, p, SortedSet, Detail::Value)),
    spec("zunion", -3, &[ReadOnly], |a, p| sets::combine_sorted(a, p, Union, "zunion")),
    spec("zunionstore", -4, &[Write], |a, p| sets::combine_sorted(a, p, Union, "zunionstore")),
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
