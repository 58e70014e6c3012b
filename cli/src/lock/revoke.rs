//! `tercet lock revoke`: revokes a lock's grants, or reopens a lock that a minimum hold time keeps
//! closed.
//!
//! Grants are listed first and then revoked by fencing token, so a client that acquires the lock in
//! between keeps it.

use super::inspect;
use crate::Done;
use crate::args::{Common, Revoke};
use crate::output::{Output, exit, name};
use client::locks::{LockInfo, Party};
use client::text::format_duration;
use client::{Client, Code, Error};
use serde_json::json;
use std::ffi::OsStr;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;
use wire::text::Readable;

/// Revokes all current grants of a lock, or only the grant with the given fencing token. Exits with
/// [`exit::NOT_THERE`] if there was nothing to revoke or reopen.
pub fn revoke(common: &Common, args: &Revoke, output: &Output) -> Done {
    let Revoke { name: lock, fence, reason } = args;
    let client = common.connect()?;
    let before = client.locks().show(lock.as_bytes()).wait()?;
    let revoked = revoke_selected(&client, args, &before.held)?;

    // A minimum hold time can keep the lock from being granted although it has no holder. Reopening
    // ends that time early.
    let min_hold_left = before.closed;
    let reopened =
        if min_hold_left > Duration::ZERO { reopen(&client, lock, *fence, reason)? } else { false };
    client.close();

    let holders_left = before.holders as usize - revoked.len();
    let document = json!({
        "lock": name(lock.as_bytes()),
        "taken": revoked.iter().map(|party| inspect::document(party)).collect::<Vec<_>>(),
        "left": holders_left,
        "reopened": reopened,
    });

    let mut text = headline(lock, &before, &revoked, reopened);
    for party in &revoked {
        let _ = write!(text, "\n  {}", inspect::holder(party, output));
    }
    if holders_left > 0 {
        let _ = write!(text, "\n{holders_left} other holder(s) may still hold it");
    }

    output.result(&document, &text)?;
    let has_changed = !revoked.is_empty() || reopened;
    Ok(if has_changed { ExitCode::SUCCESS } else { ExitCode::from(exit::NOT_THERE) })
}

/// Revokes the grants of all `holders`, or only the one that `--fence` selects. Returns the holders
/// whose grants were revoked.
fn revoke_selected<'a>(
    client: &Client,
    args: &Revoke,
    holders: &'a [Party],
) -> Result<Vec<&'a Party>, Error> {
    let mut revoked = Vec::new();
    for holder in holders {
        let fence = holder.number;
        if args.fence.is_some_and(|selected| selected != fence) {
            continue;
        }

        let is_revoked = revoke_grant(client, &args.name, fence, &args.reason)?;
        if is_revoked {
            revoked.push(holder);
        }
    }
    Ok(revoked)
}

/// Returns the first line of the text output. `seen` is the lock's state before the command.
fn headline(lock: &OsStr, seen: &LockInfo, revoked: &[&Party], reopened: bool) -> String {
    let shown = lock.as_bytes().readable();
    match revoked {
        [] if reopened => format!("{shown} is reopened, {} early", format_duration(seen.closed)),
        [] if !seen.closed.is_zero() => format!(
            "{shown} is closed by a minimum hold time for another {}, and was not reopened. Reopening needs \
             feature level 14, and --fence must match the last grant",
            format_duration(seen.closed)
        ),
        [] => format!("{shown} has no matching grant: nothing was revoked"),
        _ => format!("{shown} was revoked from"),
    }
}

/// Reopens a lock that a minimum hold time keeps closed. Returns true if the lock was reopened.
fn reopen(client: &Client, lock: &OsStr, fence: Option<u64>, reason: &str) -> Result<bool, Error> {
    match fence {
        // Never send fencing token 0, which the cluster would match against any grant.
        Some(0) => Ok(false),
        Some(fence) => revoke_grant(client, lock, fence, reason),
        None => Ok(client.locks().reopen(lock.as_bytes(), reason).wait()?.is_some()),
    }
}

/// Revokes one grant. Returns false if its holder has released it in the meantime.
fn revoke_grant(client: &Client, lock: &OsStr, fence: u64, reason: &str) -> Result<bool, Error> {
    match client.locks().revoke(lock.as_bytes(), Some(fence), reason).wait() {
        Ok(_) => Ok(true),
        Err(Error::Refused { code: Code::NotHolder, .. }) => Ok(false),
        Err(error) => Err(error),
    }
}
