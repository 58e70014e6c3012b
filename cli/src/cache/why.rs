//! `tercet cache why`: how things stand with a line, in sentences.

use crate::Done;
use crate::args::{Common, SHARINGS};
use crate::output::{Output, exit, name};
use client::namespaces::Sharing;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;
use wire::message::CacheState;
use wire::text::Readable;

pub fn why(common: &Common, key: &OsStr, output: &Output) -> Done {
    let line = common.connect()?.cache().show(key.as_bytes()).wait()?;
    let (document, text) = explain(key.as_bytes(), &line);
    output.result(&document, &text)?;
    Ok(if line.version == 0 { exit::NOT_THERE.into() } else { ExitCode::SUCCESS })
}

/// For scripts, and for people.
pub fn explain(key: &[u8], line: &CacheState) -> (Value, String) {
    let &CacheState { version, left_ms, owned_ms, copies, .. } = line;
    let (agent, left) = (format!("{:016x}", line.agent), Duration::from_millis(left_ms));
    let is = match (version, left_ms) {
        (0, _) => String::from("is not in the cache"),
        (_, 0) => format!("has version {version}"),
        _ => format!("has version {version}, and lives for another {left:.0?}"),
    };
    let (state, who) = match (owned_ms, copies) {
        (0, 0) => ("invalid", String::from("Invalid: no near cache has it from this leader")),
        (0, 1) => ("shared", format!("Shared: near cache {agent} has a copy")),
        (0, _) => ("shared", format!("Shared: {copies} near caches have a copy, {agent} is one")),
        _ => ("owned", format!("Exclusive or Modified: near cache {agent} owns it")),
    };
    let document = json!({
        "key": name(key),
        "version": (version > 0).then_some(version),
        "left_ms": (left_ms > 0).then_some(left_ms),
        "state": state,
        "agent": (line.agent > 0).then_some(agent),
        "copies": copies,
        "owned_ms": owned_ms,
        "waited_ms": line.waited_ms,
        "closed_ms": line.closed_ms,
        "restless": line.restless > 0,
        "sharing": SHARINGS[usize::from(line.sharing.number())],
    });
    let (key, copy, write) = (key.readable(), of_a_copy(line), of_a_write(line));
    (document, format!("\"{key}\" {is}.\nIt is {who}.\n{copy}.\nA write {write}."))
}

fn of_a_copy(line: &CacheState) -> String {
    let why = match line {
        CacheState { sharing: Sharing::Uncopied, .. } => "its namespace is uncopied",
        CacheState { owned_ms: 1.., .. } => "its owner may have a newer value",
        CacheState { version: 0, .. } => "there is nothing to copy",
        CacheState { closed_ms: 1.., .. } => "its leader is new",
        CacheState { waited_ms: 1.., .. } => "a write waits",
        CacheState { restless: 1.., .. } => "it was written more often than asked for lately",
        _ => return String::from("A near cache that reads it may keep a copy"),
    };
    format!("No copy is given out: {why}")
}

fn of_a_write(line: &CacheState) -> String {
    match line {
        CacheState { owned_ms: ms @ 1.., .. } => {
            format!(
                "or a read waits for the owner. If that is silent for {ms} ms, the line is lost"
            )
        }
        CacheState { closed_ms: ms @ 1.., .. } => {
            format!("waits for the near caches of the leader before, for {ms} ms at most")
        }
        CacheState { waited_ms: ms @ 1.., .. } => {
            format!("has waited for {ms} ms until the copies are dropped")
        }
        CacheState { copies: 1.., .. } => String::from("waits until the copies are dropped"),
        _ => String::from("waits for nobody"),
    }
}
