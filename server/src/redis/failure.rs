//! The Redis error replies for failed cluster requests. After `TIMEOUT`, a write may have taken
//! effect. After any other error, the failed request had no effect.

use crate::gateway::Problem;
use crate::pool::{Pool, Share};
use resp::{Combine, Reply, errors};

/// The Redis error prefixes that mean that the cluster refused or failed a request, as opposed to
/// errors that a key's value causes.
const CODES: [&str; 7] = ["TIMEOUT", "TRYAGAIN", "LOADING", "OOM", "NOPERM", "NOAUTH", "CROSSSLOT"];
const IN_PART: &str = "ERR the command was applied to only some of its keys: ";

/// Converts a failed request's error into a Redis error reply.
pub fn of(problem: impl Into<Problem>) -> Reply {
    let problem = problem.into();
    errors::of_code(problem.code, problem.detail())
}

/// The error for a command whose `share` of the memory pool was refused.
pub fn short_of_memory(share: &Share<&Pool>) -> Reply {
    let Some(limit) = share.exceeded_limit_alone() else {
        return Reply::error(
            "TRYAGAIN the Redis clients of this principal or node have used up their buffers. Retry, or raise --memory",
        );
    };
    Reply::error(format!(
        "OOM this needs more than the {} MiB that the node's memory pool has for it. Use fewer keys at once, or raise --memory",
        limit >> 20
    ))
}

/// Summarizes the replies to a group of writes. Only the errors in `CODES` count as failures.
/// Returns:
///
/// - `None` if no write failed;
/// - the `TIMEOUT` error if there is one;
/// - one of the errors if every write failed;
/// - otherwise an error that says that the command was only partly applied.
pub fn of_writes(replies: &[Reply]) -> Option<Reply> {
    of_failures(replies, cluster_error)
}

/// Like `of_writes`, but for transactions, where every error counts as a failure. A failed
/// transaction has written nothing, unless its error is `TIMEOUT`.
pub fn of_transactions(replies: &[Reply]) -> Option<Reply> {
    of_failures(replies, error_text)
}

fn of_failures(replies: &[Reply], failure: fn(&Reply) -> Option<&[u8]>) -> Option<Reply> {
    let failures = || replies.iter().filter_map(failure);
    let text = failures().max_by_key(|text| text.starts_with(b"TIMEOUT"))?;
    if text.starts_with(b"TIMEOUT") || failures().count() == replies.len() {
        return Some(Reply::error(text.to_vec()));
    }
    let text = String::from_utf8_lossy(text);
    Some(Reply::error(format!("{IN_PART}{text}")))
}

/// Combines the replies of a command's parts into one, moving them out of `replies`.
pub fn combine(rule: Combine, writes: bool, replies: &mut [Reply]) -> Reply {
    if let (Combine::Last, [only]) = (rule, &mut *replies) {
        return std::mem::replace(only, Reply::Null);
    }
    let failure = (writes && replies.len() > 1).then(|| of_writes(replies)).flatten();
    let taken = replies.iter_mut().map(|reply| std::mem::replace(reply, Reply::Null));
    failure.unwrap_or_else(|| rule.of(taken))
}

/// True if a command, or a part of it, failed because a shard was unreachable or busy.
pub fn is_unavailable(reply: &Reply) -> bool {
    let cause = error_text(reply).map(|it| it.strip_prefix(IN_PART.as_bytes()).unwrap_or(it));
    cause.is_some_and(|it| it.starts_with(b"TIMEOUT") || it.starts_with(b"TRYAGAIN"))
}

fn cluster_error(reply: &Reply) -> Option<&[u8]> {
    error_text(reply).filter(|text| CODES.iter().any(|code| text.starts_with(code.as_bytes())))
}

fn error_text(reply: &Reply) -> Option<&[u8]> {
    if let Reply::Error(text) = reply { Some(text) } else { None }
}

#[test]
fn a_write_that_was_done_in_part_answers_neither_ok_nor_that_nothing_was_done() {
    let [again, unknown] = ["TRYAGAIN busy", "TIMEOUT no answer"].map(Reply::error);
    let reply = |parts: [&Reply; 2]| combine(Combine::Last, true, &mut parts.map(Reply::clone));
    assert_eq!(reply([&Reply::OK, &Reply::OK]), Reply::OK);
    assert_eq!(reply([&again, &again]), again);
    assert_eq!(reply([&again, &unknown]), unknown);
    let partial = "ERR the command was applied to only some of its keys: TRYAGAIN busy";
    assert_eq!(reply([&again, &Reply::OK]), Reply::error(partial));
}
