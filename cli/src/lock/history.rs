//! `tercet lock history` and `tercet lock top`: reports from the recent history that each shard's
//! leader keeps in memory.

use super::inspect::mode;
use crate::Done;
use crate::args::Common;
use crate::output::colour::GREY;
use crate::output::{Output, document_of, name};
use client::locks::{Activity, Deadlock, HistoryRecord, Revocation};
use client::text::{end_reason, format_duration, lock_state};
use client::{Client, Error, Pending};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;
use wire::text::Readable;

/// Prints a lock's current state and its history.
pub fn of_lock(common: &Common, lock: &OsStr, output: &Output) -> Done {
    let client = common.connect()?;
    let history = client.locks().history(lock.as_bytes()).wait()?;
    let current = client.locks().show(lock.as_bytes()).wait()?;
    client.close();

    let document = json!({
        "lock": name(lock.as_bytes()),
        "holders": current.holders,
        "waiters": current.waiters,
        "reaches_ms": history.reaches.map(millis),
        "past": history.stays.iter().map(document_of_stay).collect::<Vec<_>>(),
    });

    let mut text = format!("{} is {}", lock.as_bytes().readable(), lock_state(&current));
    for stay in &history.stays {
        let _ = write!(text, "\n  {:>7} ago  {}", format_duration(stay.ended), line(stay, output));
    }
    let _ = match history.reaches {
        Some(reaches) => write!(text, "\nthe history covers the last {}", format_duration(reaches)),
        None => write!(text, "\nno earlier history is available"),
    };

    output.result(&document, &text)?;
    Ok(ExitCode::SUCCESS)
}

fn line(stay: &HistoryRecord, output: &Output) -> String {
    let who = format!("{:016x}/{}", stay.owner, stay.transaction);
    let did = if stay.end.is_of_wait() { "waited" } else { "held" };
    let lasted =
        stay.lasted.map_or(String::new(), |lasted| format!(" for {}", format_duration(lasted)));
    let fence = match stay.end.is_of_wait() {
        true => String::new(),
        false => format!(" with fence {}", stay.number),
    };

    let how = end_reason(stay.end);
    let note = stay.note.readable();
    format!("{who} {did}{lasted}{fence}: {how}  {}", output.paint(&note, GREY))
}

fn document_of_stay(stay: &HistoryRecord) -> Value {
    json!({
        "ended_ms": millis(stay.ended),
        "lasted_ms": stay.lasted.map(millis),
        "owner": format!("{:016x}", stay.owner),
        "transaction": stay.transaction.to_string(),
        "number": stay.number,
        "waited": stay.end.is_of_wait(),
        "permits": stay.weight,
        "mode": mode(stay.mode),
        "end": format!("{:?}", stay.end).to_lowercase(),
        "note": name(&stay.note),
    })
}

/// Lists recently revoked locks, newest first.
pub fn revoked(common: &Common, output: &Output) -> Done {
    let client = common.connect()?;
    let mut taken = all(client.locks().revocations())?;
    client.close();

    taken.sort_by_key(|it| it.ended);
    output.rows(taken.iter().map(revocation_row))?;
    Ok(ExitCode::SUCCESS)
}

fn revocation_row(revocation: &Revocation) -> (Value, String) {
    let document = json!({
        "ended_ms": millis(revocation.ended),
        "lock": name(&revocation.name),
        "fence": revocation.fence,
        "owner": format!("{:016x}", revocation.owner),
        "by": format!("{:016x}", revocation.by),
        "reason": String::from_utf8_lossy(&revocation.reason),
    });

    let Revocation { fence, owner, by, .. } = revocation;
    let ago = format_duration(revocation.ended);
    let lock = revocation.name.readable();
    let reason = revocation.reason.readable();
    let text = format!(
        "{ago:>7} ago  {lock}, fence {fence}, revoked from {owner:016x} by {by:016x}: {reason}"
    );
    (document, text)
}

/// Lists recently resolved deadlocks, newest first.
pub fn deadlocks(common: &Common, output: &Output) -> Done {
    let client = common.connect()?;
    let broken = broken(&client)?;
    client.close();

    let row = |deadlock: &Deadlock| {
        let text = format!("{:>7} ago  {}", format_duration(deadlock.ended), deadlock.circle);
        (document_of_broken(deadlock), text)
    };
    output.rows(broken.iter().map(row))?;
    Ok(ExitCode::SUCCESS)
}

/// Fetches the resolved deadlocks of all shards, newest first.
fn broken(client: &Client) -> Result<Vec<Deadlock>, Error> {
    let mut broken = all(client.locks().deadlocks())?;
    broken.sort_by_key(|it| it.ended);
    Ok(broken)
}

pub fn document_of_broken(deadlock: &Deadlock) -> Value {
    json!({ "ended_ms": millis(deadlock.ended), "circle": document_of(&deadlock.circle) })
}

/// Prints the `count` busiest locks.
pub fn top(common: &Common, count: usize, output: &Output) -> Done {
    let client = common.connect()?;
    let mut busy = all(client.locks().busiest())?;
    client.close();

    busy.sort_by(|a: &Activity, b| b.rate().total_cmp(&a.rate()));
    busy.truncate(count);

    if !output.json {
        let head = format!("{:>9} {:>7} {:>8}  lock", "grants/s", "waits", "wait");
        output.rows(std::iter::once((Value::Null, head)))?;
    }
    output.rows(busy.iter().map(activity_row))?;
    Ok(ExitCode::SUCCESS)
}

fn activity_row(activity: &Activity) -> (Value, String) {
    let document = json!({
        "lock": name(&activity.name),
        "is_cut": activity.is_cut,
        "grants": activity.grants,
        "waits": activity.waits,
        "waited_ms": millis(activity.waited),
        "within_ms": millis(activity.within),
    });

    let wait = activity.wait().map_or(String::from("-"), format_duration);
    let lock = activity.name.readable();
    let more = if activity.is_cut { "..." } else { "" };
    let text = format!("{:>9.1} {:>7} {wait:>8}  {lock}{more}", activity.rate(), activity.waits);
    (document, text)
}
/// Waits for every shard's reply, and concatenates the rows.
pub fn all<T>(shards: Vec<Pending<Vec<T>>>) -> Result<Vec<T>, Error> {
    let mut all = Vec::new();
    for shard in shards {
        all.extend(shard.wait()?);
    }
    Ok(all)
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
