//! The table of supported Redis commands, and the parsing of their arguments.

mod channels;
mod collections;
mod control;
mod describe;
mod keys;
mod scripts;
mod strings;
mod table;

pub use channels::Subscription;
pub(crate) use collections::streams::Id as StreamId;
pub use scripts::Eval;
pub use table::{COMMANDS, Flag, Spec};

use crate::{Key, Pattern, Protocol, Reply, Shape, errors};
use bytes::Bytes;
use std::time::Duration;
use wire::cache::ops;

/// Words of a command, which borrow from the client's input.
pub type Args<'a> = &'a [&'a [u8]];

/// A command with valid arguments.
#[derive(Clone, PartialEq, Debug)]
pub enum Command {
    /// A command on keys, whose steps have been added to the plan.
    Data(Shape),
    /// The same for a command that waits while it finds nothing.
    Blocking(Blocking),
    /// `PUBLISH`, whose step has been added to the plan. Its reply is the number of receivers.
    Publish,
    /// `SUBSCRIBE` and its like.
    Subscription(Subscription),
    /// `PUBSUB`, with its subcommand and arguments.
    PubSub(Vec<Bytes>),
    /// A call of a script. Its steps are added once the script has been found.
    Eval(Eval),
    /// A command whose reply is already determined by parsing, such as `ECHO`.
    Reply(Reply),
    /// A health check, with the reply of a healthy node.
    Probe(Reply),
    /// `WAIT`.
    Wait,
    /// A command on a whole database.
    Keyspace(Keyspace),
    /// `SCRIPT`.
    Script(ScriptCommand),
    /// `SELECT`.
    Select(u8),
    /// `MULTI`.
    Multi,
    /// `EXEC`.
    Exec,
    /// `DISCARD`.
    Discard,
    /// `WATCH`, with its keys.
    Watch(Vec<Key>),
    /// `UNWATCH`.
    Unwatch,
    /// `HELLO`.
    Hello(Hello),
    /// `AUTH`: the user, if one is named, and the token.
    Auth(Option<Bytes>, Bytes),
    /// `RESET`.
    Reset,
    /// `QUIT`.
    Quit,
    /// `CLIENT`, with its subcommand and arguments.
    Client(Vec<Bytes>),
    /// `CLIENT REPLY`.
    Replies(ReplyMode),
    /// `SLOWLOG`, with its subcommand and arguments.
    SlowLog(Vec<Bytes>),
    /// `CONFIG`, with its subcommand and arguments.
    Config(Vec<Bytes>),
    /// `INFO`, with the names of the requested sections.
    Info(Vec<Bytes>),
}

/// A command that may wait. Its step has been added to the plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Blocking {
    /// The shape of its reply, once it has found something.
    pub shape: Shape,
    /// The longest time for which it waits, if that is limited.
    pub timeout: Option<Duration>,
}

/// A command on a whole database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Keyspace {
    /// `KEYS`.
    Keys(Pattern),
    /// `SCAN`: the cursor, the pattern, the number of keys that are wanted, and their type's name.
    Scan(u64, Pattern, usize, Option<Bytes>),
    /// `DBSIZE`.
    Size,
    /// `FLUSHDB`.
    Flush,
    /// `FLUSHALL`.
    FlushAll,
}

/// A subcommand of `SCRIPT`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScriptCommand {
    /// `SCRIPT LOAD`, with the script's source code.
    Load(Bytes),
    /// `SCRIPT EXISTS`, with the digests of the scripts to look up.
    Exists(Vec<Bytes>),
    /// `SCRIPT FLUSH`.
    Flush,
}

/// The argument of `CLIENT REPLY`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplyMode {
    /// Every command is answered.
    On,
    /// No command is answered.
    Off,
    /// The next command is not answered.
    Skip,
}

/// The arguments of `HELLO`.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Hello {
    /// The protocol to switch to.
    pub protocol: Option<Protocol>,
    /// The user and the token.
    pub auth: Option<(Bytes, Bytes)>,
    /// The connection's name.
    pub name: Option<Bytes>,
}

type Parsed = Result<Command, Reply>;

/// Copies words out of the client's input.
fn owned(words: Args<'_>) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word)).collect()
}

#[inline]
fn integer(text: &[u8]) -> Result<i64, Reply> {
    ops::parse_integer(text).ok_or(errors::NOT_INTEGER)
}

/// Compares an argument with a keyword, ignoring ASCII case.
fn is(argument: &[u8], keyword: &str) -> bool {
    argument.eq_ignore_ascii_case(keyword.as_bytes())
}
