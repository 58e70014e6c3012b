//! Error replies. Client libraries match on Redis's error messages, so those messages are
//! reproduced exactly.

use crate::Reply;
use bytes::Bytes;
use wire::Code;
use wire::cache::steps::results::Failure;

const fn error(text: &'static str) -> Reply {
    Reply::Error(Bytes::from_static(text.as_bytes()))
}

/// The error for an option that is unknown or conflicts with another.
pub const SYNTAX: Reply = error("ERR syntax error");
/// The error for an argument or a value that is not an integer.
pub const NOT_INTEGER: Reply = error("ERR value is not an integer or out of range");
/// The error for an argument or a value that is not a number.
pub const NOT_FLOAT: Reply = error("ERR value is not a valid float");
/// The errors for a timeout that is no number of milliseconds, or is negative.
pub const INVALID_TIMEOUT: Reply = error("ERR timeout is not an integer or out of range");
/// See [`INVALID_TIMEOUT`].
pub const NEGATIVE_TIMEOUT: Reply = error("ERR timeout is negative");
/// The error for a key of another type than its command needs.
pub const WRONG_TYPE: Reply =
    error("WRONGTYPE Operation against a key holding the wrong kind of value");
/// The error for collections and channels in a cluster whose shards run no steps.
pub const NEEDS_STEPS: Reply =
    error("ERR collections and channels need feature level 24. Upgrade every node");
/// The error for a group with collections that exceeds what a shard runs at once.
pub const COLLECTIONS_TOO_LARGE: Reply = error(
    "ERR the command is too large, and nothing was changed. A command or transaction on collections may change about 50,000 elements (25,000 of sorted sets), pass over a million, send 16 MiB and return 32 MiB. A script may write 1 MiB and return 1 MiB. Use smaller ranges, or a scan",
);
/// The error for an operation on collections that exceeds one request.
pub const ELEMENT_TOO_LARGE: Reply = error(
    "ERR string exceeds maximum allowed size (1 MiB for an element with its key and field, for a stream's entry, and for the arguments of a read)",
);
/// The error for a command on several collections that could be in different shards.
pub const TAGS_DIFFER: Reply = error(
    "CROSSSLOT Keys in request don't hash to the same slot. Give them one {tag}, or use the single layout: tercet cluster resp-layout single",
);
/// The error for a write that would make a value too large.
pub const VALUE_TOO_LARGE: Reply = error("ERR string exceeds maximum allowed size (1 MiB)");
/// The error for a value that leaves no room for the header of its [abbreviated key](crate::key).
pub const ENTRY_TOO_LARGE: Reply =
    error("ERR string exceeds maximum allowed size (1 MiB for a long key and its value together)");
/// A command exceeded the size limits, and was discarded without being parsed.
pub const COMMAND_TOO_LARGE: Reply =
    error("ERR string exceeds maximum allowed size (1 MiB for an argument, 32 MiB for a command)");
/// The error for a group of atomic operations that does not fit in one log entry, and cannot be
/// staged.
pub const GROUP_TOO_LARGE: Reply = error(
    "ERR the keys that must be handled atomically exceed what one log entry holds. Use fewer keys, or give them one {tag}",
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
/// A command waited too long for its turn.
pub const OVERDUE: Reply =
    error("TRYAGAIN the node or the shard was busy for too long, and nothing was written");
/// A command was sent, but has not been answered in time.
pub const UNFINISHED: Reply =
    error("TIMEOUT the command did not finish in time, and may still be applied");
/// The error for the rest of a pipeline after a timeout.
pub const SKIPPED: Reply = error("TRYAGAIN an earlier request timed out, so this one was not sent");
/// The error for a script that is not loaded.
pub const NOSCRIPT: Reply = error("NOSCRIPT No matching script. Please use EVAL.");
/// A split has put the keys of one request into different shards.
pub const MOVED: Reply = error("TRYAGAIN a split has moved some of the keys");

/// The beginning of the error for a command whose parts had different outcomes.
const IN_PART: &[u8] = b"ERR the command was applied to only some of its keys: ";
/// The error for a command whose share of the memory pool is in use.
pub const BUFFERS_IN_USE: Reply = error(
    "TRYAGAIN the Redis clients of this principal or node have used up their buffers. Retry, or raise --memory",
);
/// The beginning of the error for a command that the memory pool cannot hold even alone.
const POOL_TOO_SMALL: &str = "OOM this needs more than the";

/// Converts the failure of a step to a Redis error reply.
pub fn of_failure(failure: Failure) -> Reply {
    match failure {
        Failure::NotInteger => NOT_INTEGER,
        Failure::Overflow => error("ERR increment or decrement would overflow"),
        Failure::NotFloat => NOT_FLOAT,
        Failure::NotFinite => error("ERR increment would produce NaN or Infinity"),
        Failure::TooLarge => VALUE_TOO_LARGE,
        Failure::TooLargeWithHeader => ENTRY_TOO_LARGE,
        Failure::Absent => error("ERR no such key"),
        Failure::WrongType => WRONG_TYPE,
        Failure::FieldNotInteger => error("ERR hash value is not an integer"),
        Failure::FieldNotFloat => error("ERR hash value is not a float"),
        Failure::ScoreNotNumber => error("ERR resulting score is not a number (NaN)"),
        Failure::OutOfRange => error("ERR index out of range"),
        Failure::IdTooSmall => error(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ),
        Failure::IdsExhausted => {
            error("ERR The stream has exhausted the last possible ID, unable to add more items")
        }
    }
}

/// The error for a command that needs more of the memory pool than its `limit` bytes.
pub fn pool_too_small(limit: usize) -> Reply {
    Reply::error(format!(
        "{POOL_TOO_SMALL} {} MiB that the node's memory pool has for it. Use fewer keys at once, or raise --memory",
        limit >> 20
    ))
}

/// True if the node's memory pool has refused a command.
pub fn is_memory_shortage(reply: &Reply) -> bool {
    *reply == BUFFERS_IN_USE || starts_with(reply, POOL_TOO_SMALL.as_bytes())
}

/// The error for a missing permission.
pub fn denied(denial: &str) -> Reply {
    Reply::error(format!("NOPERM {denial}"))
}

/// The error for a write of which only a part was applied, because the rest failed with `cause`.
pub fn in_part(cause: &Reply) -> Reply {
    Reply::error([IN_PART, cause.error_text().unwrap_or_default()].concat())
}

/// True if a write with this reply may have been applied.
pub fn is_timeout(reply: &Reply) -> bool {
    starts_with(reply, b"TIMEOUT")
}

/// True if a command, or a part of it, failed because a shard was unreachable or busy.
pub fn is_unavailable(reply: &Reply) -> bool {
    let cause = reply.error_text().map(|it| it.strip_prefix(IN_PART).unwrap_or(it));
    cause.is_some_and(|it| it.starts_with(b"TIMEOUT") || it.starts_with(b"TRYAGAIN"))
}

/// True if a request timed out without effect, because its principal stayed at a rate quota.
pub fn is_at_rate_quota(reply: &Reply) -> bool {
    // A node's refusal differs from other `busy` errors only in its text.
    const CAUSES: [&str; 2] =
        ["at the quota of requests a second", "at the quota of bytes a second"];
    let text = String::from_utf8_lossy(reply.error_text().unwrap_or_default());
    text.starts_with("TRYAGAIN") && CAUSES.iter().any(|cause| text.contains(cause))
}

fn starts_with(reply: &Reply, start: &[u8]) -> bool {
    reply.error_text().is_some_and(|text| text.starts_with(start))
}

/// True for [`OOM`], with or without a node's explanation.
pub fn is_oom(reply: &Reply) -> bool {
    starts_with(reply, OOM_SENTENCE)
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
        Code::BatchApart => return MOVED,
        Code::WrongType => return WRONG_TYPE,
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

pub(crate) fn unknown_command(args: &[&[u8]]) -> Reply {
    let mut shown = String::new();
    for arg in &args[1..] {
        if shown.len() >= QUOTED_BYTES_MAX {
            break;
        }
        shown += &format!("'{}' ", quote(arg));
    }
    let name = quote(args[0]);
    let note = left_out(args[0]);
    Reply::error(format!("ERR unknown command '{name}', with args beginning with: {shown}{note}"))
}

/// A note on a command whose feature Tercet leaves out. It is empty for any other.
pub(crate) fn left_out(command: &[u8]) -> String {
    // Each name is the beginning of one or more commands.
    const FEATURES: [(&str, &str); 7] = [
        ("geospatial commands", "geo"),
        ("bitmaps", "bit getbit setbit"),
        ("HyperLogLog", "pf"),
        ("functions", "fcall"),
        ("modules", "module json. ft. ts. bf. cf. cms. topk. tdigest."),
        ("cluster mode", "cluster asking readonly readwrite spublish ssubscribe sunsubscribe"),
        ("consumer groups", "xgroup xreadgroup xack xpending xclaim xautoclaim"),
    ];

    let command = quote(command).to_ascii_lowercase();
    let has_it = |(_, names): &(&str, &str)| names.split(' ').any(|it| command.starts_with(it));
    let feature = FEATURES.into_iter().find(has_it);
    feature.map(|(name, _)| format!("(Tercet has no {name})")).unwrap_or_default()
}

const QUOTED_BYTES_MAX: usize = 128;

/// Truncates text from a client, for quoting in an error message.
pub fn quote(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES_MAX)]).into_owned()
}
