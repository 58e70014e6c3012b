//! `tercet cache why`: explains a key's coherence state.

use super::namespace::json_name;
use crate::Done;
use crate::args::Common;
use crate::output::{Output, exit, name};
use client::MesiState;
use client::cache::Collection;
use client::namespaces::NearCacheMode;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;
use wire::message::CacheState;
use wire::text::Readable;

pub fn why(common: &Common, key: &OsStr, output: &Output) -> Done {
    let cache = common.connect()?.cache();
    let (entry, mesi) = cache.show_state(key.as_bytes()).wait()?;
    let (mut document, mut text) = explain(key.as_bytes(), &entry, mesi);

    // The state is worth showing even to a caller who may not read the key.
    if let Ok(Some(collection)) = cache.collection(key.as_bytes()).wait() {
        text += &format!("\nIt is {collection}.");
        let Collection { type_name, elements, bytes, .. } = collection;
        document["collection"] = json!({ "type": type_name, "elements": elements, "bytes": bytes });
    }

    output.result(&document, &text)?;
    Ok(if entry.version == 0 { exit::NOT_THERE.into() } else { ExitCode::SUCCESS })
}

/// Describes a key's coherence state, as JSON and as text.
pub fn explain(key: &[u8], entry: &CacheState, mesi: Option<MesiState>) -> (Value, String) {
    // The reply has 0 for a missing entry, for an entry without a TTL, and for no near cache.
    let version = (entry.version > 0).then_some(entry.version);
    let ttl_left_ms = (entry.left_ms > 0).then_some(entry.left_ms);
    let near_cache = (entry.agent > 0).then(|| near_cache_id(entry));

    let presence = match (version, ttl_left_ms.map(Duration::from_millis)) {
        (None, _) => String::from("is not in the cache"),
        (Some(version), None) => format!("has version {version}"),
        (Some(version), Some(ttl_left)) => {
            format!("has version {version}, and expires in {ttl_left:.0?}")
        }
    };

    let coherence = Coherence::of(entry);
    let document = json!({
        "key": name(key),
        "version": version,
        "left_ms": ttl_left_ms,
        "state": coherence.name(),
        "mesi": mesi.map(MesiState::as_str),
        "agent": near_cache,
        "copies": entry.copies,
        "owned_ms": entry.owned_ms,
        "waited_ms": entry.waited_ms,
        "closed_ms": entry.closed_ms,
        "restless": entry.restless > 0,
        "sharing": json_name(entry.sharing),
    });

    let key = key.readable();
    let holders = describe_holders(entry, mesi);
    let caching = describe_caching(entry);
    let write = describe_write(entry);
    (document, format!("\"{key}\" {presence}.\n{holders}.\n{caching}.\nA write {write}."))
}

/// The relation of the near caches to a key, as the shard's leader knows it.
enum Coherence {
    Invalid,
    Shared,
    Owned,
}

impl Coherence {
    fn of(entry: &CacheState) -> Coherence {
        match entry {
            CacheState { owned_ms: 1.., .. } => Coherence::Owned,
            CacheState { copies: 1.., .. } => Coherence::Shared,
            _ => Coherence::Invalid,
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Coherence::Invalid => "invalid",
            Coherence::Shared => "shared",
            Coherence::Owned => "owned",
        }
    }
}

/// Formats the ID of the near cache that owns the entry, or else of one that has a copy.
fn near_cache_id(entry: &CacheState) -> String {
    format!("{:016x}", entry.agent)
}

fn describe_holders(entry: &CacheState, mesi: Option<MesiState>) -> String {
    let near_cache = near_cache_id(entry);
    let copies = entry.copies;
    match Coherence::of(entry) {
        Coherence::Invalid => {
            String::from("Invalid (not cached): no near cache holds it from this leader")
        }
        Coherence::Shared if copies == 1 => format!("Shared: near cache {near_cache} holds it"),
        Coherence::Shared => {
            format!("Shared: {copies} near caches hold it, including {near_cache}")
        }
        Coherence::Owned => describe_owner(&near_cache, mesi),
    }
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
