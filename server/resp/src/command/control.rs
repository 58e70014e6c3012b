//! Parsers for the connection and scripting commands.

use super::strings::one;
use super::{Command, Context, Hello, Parsed, ScriptCommand, integer, is};
use crate::{Eval, Part, Protocol, Reply, errors};
use bytes::Bytes;
use wire::cache::redis::DATABASES;

pub(super) fn ping(args: &[Bytes], _: Context) -> Parsed {
    match args {
        [] => Ok(Command::Probe(Reply::status("PONG"))),
        [message] => Ok(Command::Probe(Reply::Bulk(message.clone()))),
        _ => Err(errors::arity("ping")),
    }
}

/// Every node accepts writes, so it calls itself a master without replicas.
pub(super) fn role(_: &[Bytes], _: Context) -> Parsed {
    let (offset, replicas) = (Reply::Integer(0), Reply::Array(Vec::new()));
    Ok(Command::Probe(Reply::Array(vec![Reply::bulk("master"), offset, replicas])))
}

pub(super) fn wait(args: &[Bytes], _: Context) -> Parsed {
    integer(&args[0])?;
    match integer(&args[1]) {
        Ok(0..) => Ok(Command::Wait),
        Ok(_) => Err(Reply::error("ERR timeout is negative")),
        Err(_) => Err(Reply::error("ERR timeout is not an integer or out of range")),
    }
}

pub(super) fn time(_: &[Bytes], cx: Context) -> Parsed {
    let parts = [cx.now_us / 1_000_000, cx.now_us % 1_000_000];
    Ok(Command::Reply(Reply::Array(parts.map(|it| Reply::bulk(it.to_string())).into())))
}

pub(super) fn select(args: &[Bytes], _: Context) -> Parsed {
    let database = u8::try_from(integer(&args[0])?).ok().filter(|it| *it < DATABASES);
    database.map(Command::Select).ok_or(Reply::error("ERR DB index is out of range"))
}

pub(super) fn auth(args: &[Bytes], _: Context) -> Parsed {
    match args {
        [token] => Ok(Command::Auth(None, token.clone())),
        [user, token] => Ok(Command::Auth(Some(user.clone()), token.clone())),
        _ => Err(errors::SYNTAX),
    }
}

pub(super) fn hello(args: &[Bytes], _: Context) -> Parsed {
    let mut hello = Hello::default();
    let Some((version, mut rest)) = args.split_first() else { return Ok(Command::Hello(hello)) };
    hello.protocol = Some(match integer(version) {
        Ok(2) => Protocol::Resp2,
        Ok(3) => Protocol::Resp3,
        Ok(_) => return Err(Reply::error("NOPROTO unsupported protocol version")),
        Err(_) => {
            return Err(Reply::error("ERR Protocol version is not an integer or out of range"));
        }
    });
    loop {
        rest = match rest {
            [] => return Ok(Command::Hello(hello)),
            [option, user, token, after @ ..] if is(option, "auth") => {
                hello.auth = Some((user.clone(), token.clone()));
                after
            }
            [option, name, after @ ..] if is(option, "setname") => {
                hello.name = Some(name.clone());
                after
            }
            [option, ..] => {
                let option = errors::quote(option);
                return Err(Reply::error(format!("ERR Syntax error in HELLO option '{option}'")));
            }
        };
    }
}

/// Parses the mode of a flush command. `ASYNC` is accepted, but the flush always finishes before
/// the reply.
pub(super) fn flush(args: &[Bytes], command: Command) -> Parsed {
    match args {
        [] => Ok(command),
        [mode] if is(mode, "sync") || is(mode, "async") => Ok(command),
        _ => Err(errors::SYNTAX),
    }
}

/// Parses `FUNCTION`. Only `FLUSH` is supported, and it does nothing because functions cannot be
/// loaded.
pub(super) fn function(args: &[Bytes], _: Context) -> Parsed {
    match is(&args[0], "flush") {
        true => flush(&args[1..], Command::Reply(Reply::OK)),
        false => Err(errors::subcommand("function", &args[0])),
    }
}

pub(super) fn eval(args: &[Bytes], cx: Context, is_digest: bool, is_read_only: bool) -> Parsed {
    let count = usize::try_from(integer(&args[1])?);
    let count = count.map_err(|_| Reply::error("ERR Number of keys can't be negative"))?;
    let too_many = Reply::error("ERR Number of keys can't be greater than number of args");
    let (keys, rest) = args[2..].split_at_checked(count).ok_or(too_many)?;
    one(Part::Script(Box::new(Eval {
        script: args[0].clone(),
        is_digest,
        is_read_only,
        database: cx.database,
        layout: cx.layout,
        keys: keys.to_vec(),
        stored_keys: cx.keys(&distinct(keys))?,
        args: rest.to_vec(),
    })))
}

pub(super) fn script(args: &[Bytes], _: Context) -> Parsed {
    let name = args[0].to_ascii_lowercase();
    match (&name[..], &args[1..]) {
        (b"load", [source]) => Ok(Command::Script(ScriptCommand::Load(source.clone()))),
        (b"exists", digests @ [_, ..]) => {
            Ok(Command::Script(ScriptCommand::Exists(digests.to_vec())))
        }
        (b"flush", mode) => flush(mode, Command::Script(ScriptCommand::Flush))
            .map_err(|_| Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
        // `SCRIPT KILL` always replies that no script is running. Killing is unnecessary here,
        // because a script blocks no other client, and is aborted at its time limit.
        (b"kill", []) => Err(Reply::error("NOTBUSY No scripts in execution right now.")),
        (b"load" | b"exists" | b"kill", _) => {
            Err(errors::arity(&format!("script|{}", errors::quote(&name))))
        }
        _ => Err(errors::subcommand("script", &args[0])),
    }
}

fn distinct(keys: &[Bytes]) -> Vec<Bytes> {
    let mut seen = std::collections::HashSet::new();
    keys.iter().filter(|key| seen.insert(*key)).cloned().collect()
}
