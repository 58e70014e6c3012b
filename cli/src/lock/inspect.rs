//! `tercet lock ls` and `tercet lock show`, and the formatting of holders and waiters that other
//! lock commands share.

use crate::Done;
use crate::args::Common;
use crate::output::colour::{GREY, YELLOW};
use crate::output::{Output, exit, name};
use client::LockMode;
use client::locks::{Listed, LockInfo, Party};
use client::text::{format_duration, lock_state, party_id, party_mode};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;
use wire::text::Readable;

/// Lists locks, printing each page as it arrives.
pub fn list(common: &Common, prefix: Option<&OsStr>, waiters: bool, output: &Output) -> Done {
    let client = common.connect()?;
    let mut list = client.locks().list().prefix(prefix.unwrap_or_default().as_bytes());
    if waiters {
        list = list.contended();
    }

    if !output.json {
        output.rows(std::iter::once((Value::Null, head())))?;
    }
    let mut rest = Some(list);
    while let Some(list) = rest {
        let page = list.page().wait()?;
        output.rows(page.locks.iter().map(|lock| (listed(lock), line(lock, output))))?;
        rest = page.rest;
    }

    client.close();
    Ok(ExitCode::SUCCESS)
}

fn head() -> String {
    format!("{:<11} {:>7} {:>7}  {:<16}  lock", "mode", "held", "waiters", "holder")
}

/// Formats one row of the list. The name comes last, because the widths of later names are not
/// known yet.
fn line(lock: &Listed, output: &Output) -> String {
    let Listed { holders, waiters, party, .. } = lock;
    let (held, by) = match (lock.closed(), holders) {
        (Some(left), _) => (String::from("closed"), format!("opens in {}", format_duration(left))),
        (None, 1) => (party_mode(party), format!("{:016x}", party.owner)),
        (None, holders) => (format!("{holders} holders"), format!("{:016x}", party.owner)),
    };

    let since = party.since.map_or(String::from("-"), format_duration);
    let waiting = format!("{waiters:>7}");
    let waiting = if *waiters > 0 { output.paint(&waiting, YELLOW) } else { waiting };
    let shown = lock.name.readable();
    let note = output.paint(&note(party), GREY);
    format!("{held:<11} {since:>7} {waiting}  {by:<16}  {shown}{note}")
}

fn listed(lock: &Listed) -> Value {
    json!({
        "lock": name(&lock.name),
        "holders": lock.holders,
        "waiters": lock.waiters,
        "closed_ms": millis(lock.closed()),
        "oldest": lock.closed().is_none().then(|| document(&lock.party)),
    })
}

/// Shows one lock.
pub fn show(common: &Common, lock: &OsStr, output: &Output) -> Done {
    let client = common.connect()?;
    let seen = client.locks().show(lock.as_bytes()).wait()?;

    // Estimate how long a waiter waits, from the lock's history. If reading the history fails, omit
    // the estimate instead of failing the command, because a cluster of an older release keeps no
    // history.
    let pace = match seen.waiters {
        0 => None,
        _ => {
            let history = client.locks().history(lock.as_bytes()).wait();
            history.ok().and_then(|history| history.expected_wait(1))
        }
    };
    client.close();

    let mut document = shown(lock.as_bytes(), &seen);
    document["expected_wait_ms"] = json!(millis(pace));
    output.result(&document, &text(lock.as_bytes(), &seen, pace, output))?;
    Ok(ExitCode::from(if seen.is_free() { exit::NOT_THERE } else { 0 }))
}

/// A lock's state as JSON.
pub fn shown(lock: &[u8], seen: &LockInfo) -> Value {
    json!({
        "lock": name(lock),
        "holders": seen.holders,
        "waiters": seen.waiters,
        "permits": seen.permits,
        "taken": seen.taken,
        "closed_ms": millis((!seen.closed.is_zero()).then_some(seen.closed)),
        "value": name(&seen.value),
        "held": seen.held.iter().map(document).collect::<Vec<_>>(),
        "line": seen.line.iter().map(document).collect::<Vec<_>>(),
    })
}

/// Formats a lock's state. `grant_interval` is the expected wait per position in the wait queue.
fn text(lock: &[u8], info: &LockInfo, grant_interval: Option<Duration>, output: &Output) -> String {
    let mut text = format!("{} is {}", lock.readable(), lock_state(info));
    if !info.value.is_empty() {
        let _ = write!(text, "\n  value: {}", info.value.readable());
    }

    // The reply counts all holders and waiters, but may list only some of them.
    let LockInfo { held: listed_holders, line: listed_waiters, .. } = info;
    for party in listed_holders {
        let _ = write!(text, "\n  {}", holder(party, output));
    }
    note_omitted(&mut text, info.holders, listed_holders.len());

    if info.waiters > 0 {
        let _ = write!(text, "\n{}", output.paint(&count(info.waiters), YELLOW));
        if let Some(grant_interval) = grant_interval {
            let _ = write!(text, ", about one grant every {}", format_duration(grant_interval));
        }
    }
    for (position, party) in (1..).zip(listed_waiters) {
        let _ = write!(text, "\n  {position}. {}", waiter(party, output));
    }
    note_omitted(&mut text, info.waiters, listed_waiters.len());
    text
}

/// Formats a number of waiters.
pub fn count(waiters: u32) -> String {
    if waiters == 1 { String::from("1 waiter") } else { format!("{waiters} waiters") }
}

/// Appends the number of holders or waiters that the listing omits, if there are any.
fn note_omitted(text: &mut String, all: u32, shown: usize) {
    let more = (all as usize).saturating_sub(shown);
    if more > 0 {
        let _ = write!(text, "\n  and {more} more");
    }
}

/// Formats a holder: its mode, fencing token, hold time, remaining lease and note.
pub fn holder(party: &Party, output: &Output) -> String {
    let mut text = format!("{}, {}, fence {}", party_id(party), party_mode(party), party.number);
    if let Some(since) = party.since {
        let _ = write!(text, ", for {}", format_duration(since));
    }
    if party.acquires > 1 {
        let _ = write!(text, ", acquired {} times", party.acquires);
    }
    if let Some(left) = party.left {
        let _ = write!(text, ", lease expires in {}", format_duration(left));
    }

    text + &output.paint(&note(party), GREY)
}

/// Formats a waiter.
pub fn waiter(party: &Party, output: &Output) -> String {
    let mut text = format!("{}, {}", party_id(party), party_mode(party));
    if let Some(since) = party.since {
        let _ = write!(text, ", for {}", format_duration(since));
    }
    if let Some(left) = party.left {
        let _ = write!(text, ", times out in {}", format_duration(left));
    }
    text + &output.paint(&note(party), GREY)
}

/// The name of a lock mode in JSON.
pub fn mode(mode: LockMode) -> &'static str {
    match mode {
        LockMode::Shared => "shared",
        LockMode::Exclusive => "exclusive",
        LockMode::Counted => "counted",
    }
}

/// Formats a client's note as the suffix of a line.
fn note(party: &Party) -> String {
    match party.note.is_empty() {
        true => String::new(),
        false => format!("  {}", party.note.readable()),
    }
}

/// A holder or waiter as JSON. Numbers that are too large for some JSON parsers are strings.
pub fn document(party: &Party) -> Value {
    let mut document = json!({
        "owner": format!("{:016x}", party.owner),
        "transaction": party.transaction.to_string(),
        "mode": mode(party.mode),
        "permits": party.weight,
        "since_ms": millis(party.since),
        "left_ms": millis(party.left),
        "note": name(&party.note),
    });

    if party.acquires > 0 {
        document["fence"] = json!(party.number);
        document["acquires"] = json!(party.acquires);
    }
    document
}

fn millis(span: Option<Duration>) -> Option<u64> {
    span.map(|span| u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}
