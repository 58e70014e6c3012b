//! The commands that run and manage scripts.

use super::control::flush;
use super::{Args, Command, Parsed, ScriptCommand, integer, is, owned};
use crate::plan::Place;
use crate::{Form, Plan, Protocol, Reply, Shape, errors};
use bytes::Bytes;
use wire::cache::steps::{self, Action, DIGEST_BYTES, Script};

/// The form of a command that runs a script. Its words stay with the caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Eval {
    /// True if the script is named by its SHA-1 digest, and not given as source.
    pub is_digest: bool,
    /// True if the script is forbidden to write.
    pub is_read_only: bool,
    /// The number of declared keys.
    keys: usize,
}

impl Eval {
    /// The script's source or digest, given all words of the command.
    #[inline]
    pub fn script<'a>(&self, words: Args<'a>) -> &'a [u8] {
        words[1]
    }

    /// The declared keys and the arguments, given all words of the command.
    #[inline]
    pub fn keys_and_args<'a>(&self, words: Args<'a>) -> (Args<'a>, Args<'a>) {
        words[3..].split_at(self.keys)
    }

    /// Adds the call to a plan, as one unit.
    ///
    /// # Errors
    /// The reply for a key that is too long.
    pub fn plan(
        &self,
        words: Args<'_>,
        digest: &[u8; DIGEST_BYTES],
        protocol: Protocol,
        plan: &mut Plan,
    ) -> Result<Shape, Reply> {
        let (keys, args) = self.keys_and_args(words);
        for (at, key) in keys.iter().enumerate() {
            plan.add(if at == 0 { Place::First } else { Place::Next }, key, Action::Declare)?;
        }

        let mut encoded = Vec::with_capacity(args.iter().map(|arg| 4 + arg.len()).sum());
        args.iter().for_each(|arg| steps::put_value(&mut encoded, arg));
        let script = Action::Script(Script {
            digest,
            database: plan.context.database,
            layout: plan.context.layout,
            is_read_only: self.is_read_only,
            wants_resp3: protocol == Protocol::Resp3,
            args: &encoded,
        });

        // A script without keys runs in the shard of its database's prefix.
        match keys.first() {
            Some(key) => plan.add(Place::Next, key, script)?,
            None => plan.add_stored(Place::First, steps::Key::named(plan.context.prefix()), script),
        }
        Ok(Shape::of_one(Form::Encoded))
    }
}

#[inline]
pub(super) fn eval(args: Args<'_>, is_digest: bool, is_read_only: bool) -> Parsed {
    let Ok(keys) = usize::try_from(integer(args[1])?) else {
        return Err(Reply::error("ERR Number of keys can't be negative"));
    };
    if keys > args.len() - 2 {
        return Err(Reply::error("ERR Number of keys can't be greater than number of args"));
    }
    Ok(Command::Eval(Eval { is_digest, is_read_only, keys }))
}

pub(super) fn script(args: Args<'_>, _: &mut Plan) -> Parsed {
    let name = args[0].to_ascii_lowercase();
    match (&name[..], &args[1..]) {
        (b"load", [source]) => {
            Ok(Command::Script(ScriptCommand::Load(Bytes::copy_from_slice(source))))
        }
        (b"exists", digests @ [_, ..]) => {
            Ok(Command::Script(ScriptCommand::Exists(owned(digests))))
        }
        (b"flush", mode) => flush(mode, Command::Script(ScriptCommand::Flush))
            .map_err(|_| Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
        // A script is aborted at its time limit, so it never has to be killed.
        (b"kill", []) => Err(Reply::error("NOTBUSY No scripts in execution right now.")),
        (b"load" | b"exists" | b"kill", _) => {
            Err(errors::arity(&format!("script|{}", errors::quote(&name))))
        }
        _ => Err(errors::subcommand("script", args[0])),
    }
}

/// Parses `FUNCTION`. Only `FLUSH` is supported, and it does nothing because functions cannot be
/// loaded.
pub(super) fn function(args: Args<'_>, _: &mut Plan) -> Parsed {
    match is(args[0], "flush") {
        true => flush(&args[1..], Command::Reply(Reply::OK)),
        false => {
            let unknown = errors::subcommand("function", args[0]);
            let text = unknown.error_text().unwrap_or_default();
            Err(Reply::error([text, b" (Tercet has no functions)"].concat()))
        }
    }
}
