//! Parsers for the commands on a connection or a node.

use super::{Args, Command, Hello, Parsed, ReplyMode, integer, is, owned};
use crate::{Plan, Protocol, Reply, errors};
use bytes::Bytes;
use wire::cache::redis::DATABASES;

pub(super) fn ping(args: Args<'_>, _: &mut Plan) -> Parsed {
    match args {
        [] => Ok(Command::Probe(Reply::status("PONG"))),
        [message] => Ok(Command::Probe(Reply::Bulk(Bytes::copy_from_slice(message)))),
        _ => Err(errors::arity("ping")),
    }
}

/// Every node accepts writes, so it calls itself a master without replicas.
pub(super) fn role(_: Args<'_>, _: &mut Plan) -> Parsed {
    let (offset, replicas) = (Reply::Integer(0), Reply::Array(Vec::new()));
    Ok(Command::Probe(Reply::Array(vec![Reply::bulk("master"), offset, replicas])))
}

pub(super) fn wait(args: Args<'_>, _: &mut Plan) -> Parsed {
    integer(args[0])?;
    match integer(args[1]) {
        Ok(0..) => Ok(Command::Wait),
        Ok(_) => Err(errors::NEGATIVE_TIMEOUT),
        Err(_) => Err(errors::INVALID_TIMEOUT),
    }
}

pub(super) fn time(_: Args<'_>, plan: &mut Plan) -> Parsed {
    let parts = [plan.context.now_us / 1_000_000, plan.context.now_us % 1_000_000];
    Ok(Command::Reply(Reply::Array(parts.map(|it| Reply::bulk(it.to_string())).into())))
}

pub(super) fn select(args: Args<'_>, _: &mut Plan) -> Parsed {
    let database = u8::try_from(integer(args[0])?).ok().filter(|it| *it < DATABASES);
    database.map(Command::Select).ok_or(Reply::error("ERR DB index is out of range"))
}

pub(super) fn auth(args: Args<'_>, _: &mut Plan) -> Parsed {
    match args {
        [token] => Ok(Command::Auth(None, Bytes::copy_from_slice(token))),
        [user, token] => {
            Ok(Command::Auth(Some(Bytes::copy_from_slice(user)), Bytes::copy_from_slice(token)))
        }
        _ => Err(errors::SYNTAX),
    }
}

pub(super) fn hello(args: Args<'_>, _: &mut Plan) -> Parsed {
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
                hello.auth = Some((Bytes::copy_from_slice(user), Bytes::copy_from_slice(token)));
                after
            }
            [option, name, after @ ..] if is(option, "setname") => {
                hello.name = Some(Bytes::copy_from_slice(name));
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
pub(super) fn flush(args: Args<'_>, command: Command) -> Parsed {
    match args {
        [] => Ok(command),
        [mode] if is(mode, "sync") || is(mode, "async") => Ok(command),
        _ => Err(errors::SYNTAX),
    }
}

pub(super) fn client(args: Args<'_>, _: &mut Plan) -> Parsed {
    let [_, mode] = args else { return Ok(Command::Client(owned(args))) };
    let modes = [("on", ReplyMode::On), ("off", ReplyMode::Off), ("skip", ReplyMode::Skip)];
    match modes.into_iter().find(|(name, _)| is(args[0], "reply") && is(mode, name)) {
        Some((_, mode)) => Ok(Command::Replies(mode)),
        None => Ok(Command::Client(owned(args))),
    }
}

pub(super) fn watch(args: Args<'_>, plan: &mut Plan) -> Parsed {
    let keys: Result<_, _> = args.iter().map(|key| plan.context.key(key)).collect();
    keys.map(Command::Watch)
}
