//! The commands of publish and subscribe.

use super::{Args, Command, Parsed, owned};
use crate::{Plan, Reply};
use bytes::Bytes;
use wire::limits::NAME_BYTES_MAX;

/// The beginnings of the channels on which Redis reports changes of keys.
const KEYSPACE_EVENTS: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

/// A command that changes a connection's subscriptions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Subscription {
    /// True if it adds subscriptions, and false if it ends some.
    pub joins: bool,
    /// True if the names are patterns.
    pub is_pattern: bool,
    /// The channels or patterns. A command that ends subscriptions and names none ends all.
    pub names: Vec<Bytes>,
}

pub(super) fn publish(args: Args<'_>, plan: &mut Plan) -> Parsed {
    check_length(args[0])?;
    plan.add_message(args[0], args[1]);
    Ok(Command::Publish)
}

pub(super) fn subscribe(args: Args<'_>, is_pattern: bool) -> Parsed {
    for name in args {
        check_length(name)?;
        if KEYSPACE_EVENTS.iter().any(|start| name.starts_with(start)) {
            return Err(Reply::error("ERR Tercet has no keyspace events"));
        }
    }
    Ok(Command::Subscription(Subscription { joins: true, is_pattern, names: owned(args) }))
}

pub(super) fn unsubscribe(args: Args<'_>, is_pattern: bool) -> Parsed {
    Ok(Command::Subscription(Subscription { joins: false, is_pattern, names: owned(args) }))
}

fn check_length(name: &[u8]) -> Result<(), Reply> {
    if name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(Reply::error(format!("ERR a channel or its pattern has at most {NAME_BYTES_MAX} bytes")))
}
