//! Error replies. Libraries match on Redis's texts, so those are kept exactly.

use crate::Reply;
use bytes::Bytes;
use wire::cache::ops::Failure;

const fn error(text: &'static str) -> Reply {
    Reply::Error(Bytes::from_static(text.as_bytes()))
}

/// An option is unknown, or conflicts with another.
pub const SYNTAX: Reply = error("ERR syntax error");
/// An argument or a value is not an integer.
pub const NOT_INTEGER: Reply = error("ERR value is not an integer or out of range");
/// An argument or a value is not a number.
pub const NOT_FLOAT: Reply = error("ERR value is not a valid float");
/// A value would be too large.
pub const VALUE_TOO_LARGE: Reply = error("ERR string exceeds maximum allowed size (1 MiB)");
/// A command was dropped unread.
pub const COMMAND_TOO_LARGE: Reply =
    error("ERR string exceeds maximum allowed size (1 MiB for an argument, 32 MiB for a command)");
/// An atomic group is over the limits of one log entry.
pub const GROUP_TOO_LARGE: Reply = error(
    "ERR the keys that must be handled atomically exceed 256 operations or 1 MiB. Use fewer keys with one {tag}",
);
/// A command has read too much.
pub const REPLY_TOO_LARGE: Reply = error("ERR the values exceed 64 MiB. Read fewer keys at once");
/// A transaction has run for too long.
pub const TRANSACTION_TOO_SLOW: Reply =
    error("ERR the transaction ran for over 1 s, and was discarded");
/// The keys of an atomic command are in several shards.
pub const CROSSSLOT: Reply = error("CROSSSLOT Keys in request don't hash to the same slot");
/// A database is at its budget.
pub const OOM: Reply = error("OOM command not allowed when used memory > 'maxmemory'.");
/// A transaction has met too many conflicts.
pub const CONTENDED: Reply =
    error("TRYAGAIN the keys changed during every attempt, and nothing was written");
/// A script is not loaded.
pub const NOSCRIPT: Reply = error("NOSCRIPT No matching script. Please use EVAL.");

/// The reply for a failed operation.
pub fn of_failure(failure: Failure) -> Reply {
    match failure {
        Failure::Conflict => CONTENDED,
        Failure::Full => OOM,
        Failure::NotInteger => NOT_INTEGER,
        Failure::Overflow => error("ERR increment or decrement would overflow"),
        Failure::TooLarge => VALUE_TOO_LARGE,
    }
}

/// The reply for a wrong number of arguments.
pub fn arity(name: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}

/// The reply for an unknown subcommand, or one with wrong arguments.
pub fn subcommand(command: &str, name: &[u8]) -> Reply {
    let (name, command) = (quote(name), command.to_ascii_uppercase());
    Reply::error(format!("ERR unknown subcommand '{name}'. Try {command} HELP."))
}

pub(crate) fn unknown_command(args: &[Bytes]) -> Reply {
    let mut shown = String::new();
    for arg in &args[1..] {
        if shown.len() >= QUOTED_BYTES_MAX {
            break;
        }
        shown += &format!("'{}' ", quote(arg));
    }
    let name = quote(&args[0]);
    Reply::error(format!("ERR unknown command '{name}', with args beginning with: {shown}"))
}

const QUOTED_BYTES_MAX: usize = 128;

/// The start of a client's text, for use in an error.
pub fn quote(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES_MAX)]).into_owned()
}
