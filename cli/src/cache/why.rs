//! `tercet cache why`: explains a key's coherence state.

use super::namespace::json_name;
use crate::Done;
use crate::args::Common;
use crate::output::{Output, exit, name};
use client::MesiState;
use client::namespaces::NearCacheMode;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;
use wire::message::CacheState;
use wire::text::Readable;

pub fn why(common: &Common, key: &OsStr, output: &Output) -> Done {
    let (entry, mesi) = common.connect()?.cache().show_state(key.as_bytes()).wait()?;
    let (document, text) = explain(key.as_bytes(), &entry, mesi);
    output.result(&document, &text)?;
    Ok(if entry.version == 0 { exit::NOT_THERE.into() } else { ExitCode::SUCCESS })
}

/// Describes a key's coherence state, as JSON and as text.
pub fn explain(key: &[u8], entry: &CacheState, mesi: Option<MesiState>) -> (Value, String) {
    let &CacheState { version, left_ms: ttl_left_ms, owned_ms: ownership_left_ms, copies, .. } =
        entry;

    // Version 0 means that there is no entry, and a TTL of 0 that the entry never expires.
    let ttl_left = Duration::from_millis(ttl_left_ms);
    let presence = match (version, ttl_left_ms) {
        (0, _) => String::from("is not in the cache"),
        (_, 0) => format!("has version {version}"),
        _ => format!("has version {version}, and expires in {ttl_left:.0?}"),
    };

    // `agent` identifies the near cache that owns the entry, or else one that has a copy. It is 0
    // if there is none.
    let near_cache = format!("{:016x}", entry.agent);
    let is_owned = ownership_left_ms > 0;
    let (state, holders) = match (is_owned, copies) {
        (false, 0) => (
            "invalid",
            String::from("Invalid (not cached): no near cache holds it from this leader"),
        ),
        (false, 1) => ("shared", format!("Shared: near cache {near_cache} holds it")),
        (false, _) => {
            ("shared", format!("Shared: {copies} near caches hold it, including {near_cache}"))
        }
        (true, _) => ("owned", describe_owner(&near_cache, mesi)),
    };

    let document = json!({
        "key": name(key),
        "version": (version > 0).then_some(version),
        "left_ms": (ttl_left_ms > 0).then_some(ttl_left_ms),
        "state": state,
        "mesi": mesi.map(MesiState::as_str),
        "agent": (entry.agent > 0).then_some(near_cache),
        "copies": copies,
        "owned_ms": ownership_left_ms,
        "waited_ms": entry.waited_ms,
        "closed_ms": entry.closed_ms,
        "restless": entry.restless > 0,
        "sharing": json_name(entry.sharing),
    });

    let key = key.readable();
    let caching = describe_caching(entry);
    let write = describe_write(entry);
    (document, format!("\"{key}\" {presence}.\n{holders}.\n{caching}.\nA write {write}."))
}

fn describe_owner(near_cache: &str, mesi: Option<MesiState>) -> String {
    let (state, detail) = match mesi {
        Some(MesiState::Modified) => ("Modified", "has writes that the cluster does not have yet"),
        Some(_) => ("Exclusive", "has the same value as the cluster"),
        None => ("Modified or Exclusive", "did not say which"),
    };
    format!("{state}: near cache {near_cache} owns it, and {detail}")
}

fn describe_caching(entry: &CacheState) -> String {
    let why = match entry {
        CacheState { sharing: NearCacheMode::Uncopied, .. } => {
            "its namespace disables near caching"
        }
        CacheState { owned_ms: 1.., .. } => "its owner may have a newer value",
        CacheState { closed_ms: 1.., .. } => "the shard's leader is new",
        CacheState { waited_ms: 1.., .. } => "a write is waiting",
        CacheState { restless: 1.., .. } => {
            "it is write-hot (recently written more often than read)"
        }
        _ => return String::from("Near caches may cache it"),
    };
    format!("Near caches may not cache it: {why}")
}

fn describe_write(entry: &CacheState) -> String {
    match entry {
        CacheState { owned_ms: ms @ 1.., .. } => {
            format!(
                "or a read waits for the owner. If the owner does not respond within {ms} ms, the key is lost"
            )
        }
        CacheState { closed_ms: ms @ 1.., .. } => {
            format!("waits up to {ms} ms for the previous leader's near-cache leases to expire")
        }
        CacheState { waited_ms: ms @ 1.., .. } => {
            format!("has been waiting {ms} ms for near caches to invalidate the key")
        }
        CacheState { copies: 1.., .. } => {
            String::from("waits for near caches to invalidate the key")
        }
        _ => String::from("does not have to wait"),
    }
}
