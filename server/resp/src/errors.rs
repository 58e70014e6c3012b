//! Error replies. Client libraries match on Redis's error messages, so those messages are
//! reproduced exactly.

use crate::Reply;
use bytes::Bytes;
use wire::Code;
use wire::cache::ops::Failure;

const fn error(text: &'static str) -> Reply {
    Reply::Error(Bytes::from_static(text.as_bytes()))
}

/// The error for an option that is unknown or conflicts with another.
pub const SYNTAX: Reply = error("ERR syntax error");
/// The error for an argument or a value that is not an integer.
pub const NOT_INTEGER: Reply = error("ERR value is not an integer or out of range");
/// The error for an argument or a value that is not a number.
pub const NOT_FLOAT: Reply = error("ERR value is not a valid float");
/// The error for a write that would make a value too large.
pub const VALUE_TOO_LARGE: Reply = error("ERR string exceeds maximum allowed size (1 MiB)");
/// The error for a value that leaves no room for the header of its [abbreviated key](crate::key).
pub const ENTRY_TOO_LARGE: Reply =
    error("ERR string exceeds maximum allowed size (1 MiB for a long key and its value together)");
/// A command exceeded the size limits, and was discarded without being parsed.
pub const COMMAND_TOO_LARGE: Reply =
    error("ERR string exceeds maximum allowed size (1 MiB for an argument, 32 MiB for a command)");
/// The error for a group of atomic operations that does not fit in one log entry.
pub const GROUP_TOO_LARGE: Reply = error(
    "ERR the keys that must be handled atomically exceed 256 operations or 1 MiB. Use fewer keys with one {tag}",
);
/// The error for a group that is too large to be staged.
pub const STAGED_TOO_LARGE: Reply =
    error("ERR the keys that must be handled atomically exceed 64 MiB. Use fewer keys");
/// The error while the databases change their layout.
pub const CONVERTING: Reply =
    error("LOADING the Redis databases are being converted to another layout");
/// The values that a command read exceed the size limit of a reply.
pub const REPLY_TOO_LARGE: Reply = error("ERR the values exceed 64 MiB. Read fewer keys at once");
/// The error for a transaction that has run for too long.
pub const TRANSACTION_TOO_SLOW: Reply =
    error("ERR the transaction ran for over 1 s, and was discarded");
/// The error for an atomic command whose keys are in several shards.
pub const CROSSSLOT: Reply = error("CROSSSLOT Keys in request don't hash to the same slot");
/// A write would exceed the database's memory budget.
pub const OOM: Reply = error(
    "OOM command not allowed when used memory > 'maxmemory'. The database is at a limit of the cache, or a node is short of memory or disk space: see tercet usage and tercet status",
);
/// The beginning of [`OOM`], which is Redis's own error.
const OOM_SENTENCE: &[u8] = b"OOM command not allowed when used memory > 'maxmemory'. ";
/// Every attempt of a transaction conflicted with a concurrent write.
pub const CONTENDED: Reply =
    error("TRYAGAIN the keys changed during every attempt, and nothing was written");
/// A transaction waited too long for its keys, for earlier transactions, or for a Lua thread.
pub const OVERDUE: Reply =
    error("TRYAGAIN the node or the shard was busy for too long, and nothing was written");
/// A transaction has started, but has not committed in time.
pub const UNFINISHED: Reply =
    error("TIMEOUT the command did not finish in time, and may still be applied");
/// The error for the rest of a pipeline after a timeout.
pub const SKIPPED: Reply = error("TRYAGAIN an earlier request timed out, so this one was not sent");
/// The error for a script that is not loaded.
pub const NOSCRIPT: Reply = error("NOSCRIPT No matching script. Please use EVAL.");

/// Converts the failure of an operation to a Redis error reply.
pub fn of_failure(failure: Failure) -> Reply {
    match failure {
        Failure::Conflict => CONTENDED,
        Failure::Full => OOM,
        Failure::NotInteger => NOT_INTEGER,
        Failure::Overflow => error("ERR increment or decrement would overflow"),
        Failure::TooLarge => VALUE_TOO_LARGE,
    }
}

/// True for [`OOM`], with or without a node's explanation.
pub fn is_oom(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with(OOM_SENTENCE))
}

/// Replaces the general advice in an [`OOM`] with a node's `explanation`, if there is one. Returns
/// any other reply unchanged.
#[inline]
pub fn explained(reply: Reply, explanation: &[u8]) -> Reply {
    match explanation {
        [first, rest @ ..] if is_oom(&reply) => {
            Reply::error([OOM_SENTENCE, &[first.to_ascii_uppercase()], rest].concat())
        }
        _ => reply,
    }
}

/// Builds the reply for a failed request to the cluster. After `TIMEOUT`, a write may have taken
/// effect. After any other error, the request had no effect.
pub fn of_code(code: Code, text: &str) -> Reply {
    let word = match code {
        Code::OutcomeUnknown | Code::SessionUnknown => "TIMEOUT",
        Code::NotReady | Code::LayoutChanged => "LOADING",
        Code::OverBudget | Code::StateFull | Code::NamespaceFull => "OOM",
        Code::NotAllowed => "NOPERM",
        Code::CredentialMissing | Code::CredentialExpired | Code::CredentialRevoked => "NOAUTH",
        _ => "TRYAGAIN",
    };
    Reply::error(format!("{word} {text}"))
}

/// The reply for a wrong number of arguments.
pub fn arity(name: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}

/// Builds the error reply for a subcommand that is unknown or has the wrong arguments.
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

/// Truncates text from a client, for quoting in an error message.
pub fn quote(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES_MAX)]).into_owned()
}
