//! `tercet lock break`: takes a lock away from its holder, or reopens one that a minimum hold time keeps closed.

use super::inspect;
use crate::Done;
use crate::args::Common;
use crate::output::{Output, exit, name};
use client::locks::Party;
use client::words::span;
use client::{Client, Code, Error};
use serde_json::json;
use std::ffi::OsStr;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use wire::text::Readable;

/// Takes the lock from those who hold it now, or from the one with this fence. Whoever gets it meanwhile keeps it.
pub fn take(
    common: &Common,
    lock: &OsStr,
    fence: Option<u64>,
    reason: &str,
    output: &Output,
) -> Done {
    let client = common.connect()?;
    let seen = client.locks().show(lock.as_bytes()).wait()?;
    let asked = |party: &&Party| fence.is_none_or(|fence| party.number == fence);
    let mut taken = Vec::new();
    for party in seen.held.iter().filter(asked) {
        if take_from(&client, lock, party.number, reason)? {
            taken.push(party);
        }
    }
    let is_closed = !seen.closed.is_zero();
    let reopened = is_closed && reopen(&client, lock, fence, reason)?;
    client.close();
    let left = seen.holders as usize - taken.len();
    let document = json!({
        "lock": name(lock.as_bytes()),
        "taken": taken.iter().map(|party| inspect::document(party)).collect::<Vec<_>>(),
        "left": left,
        "reopened": reopened,
    });
    let shown = lock.as_bytes().readable();
    let mut text = match taken[..] {
        [] if reopened => format!("{shown} is reopened, {} early", span(seen.closed)),
        [] if is_closed => format!(
            "{shown} is closed for {} more: nothing was done. Reopening needs feature level 14; with --fence, also the \
             fence of the last grant",
            span(seen.closed)
        ),
        [] => format!("{shown} is not held so: nothing was done"),
        _ => format!("{shown} was taken away from"),
    };
    for party in &taken {
        let _ = write!(text, "\n  {}", inspect::holder(party, output));
    }
    if left > 0 {
        let _ = write!(text, "\n{left} more held it, and may still");
    }
    output.result(&document, &text)?;
    Ok(ExitCode::from(if taken.is_empty() && !reopened { exit::NOT_THERE } else { 0 }))
}

/// Whether a closed lock was reopened.
fn reopen(client: &Client, lock: &OsStr, fence: Option<u64>, reason: &str) -> Result<bool, Error> {
    match fence {
        // To the cluster the fence 0 means any grant.
        Some(fence) => Ok(fence > 0 && take_from(client, lock, fence, reason)?),
        None => Ok(client.locks().reopen(lock.as_bytes(), reason).wait()?.is_some()),
    }
}

/// Whether it was taken: its holder may have given it back just now.
fn take_from(client: &Client, lock: &OsStr, fence: u64, reason: &str) -> Result<bool, Error> {
    match client.locks().take(lock.as_bytes(), Some(fence), reason).wait() {
        Ok(_) => Ok(true),
        Err(Error::Refused { code: Code::NotHolder, .. }) => Ok(false),
        Err(error) => Err(error),
    }
}
