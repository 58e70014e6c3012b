//! `tercet cache namespace`.

use crate::Done;
use crate::args::{self, Common, PolicyChange, SHARINGS};
use crate::output::{Output, name};
use client::namespaces::{EvictionPolicy, Namespace, NearCacheMode, Policy};
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;
use wire::text::Readable;

/// Lists the cache's namespaces, or changes the policy of one and prints the result.
pub fn namespace(common: &Common, command: args::Namespace, output: &Output) -> Done {
    let client = common.connect()?;
    let namespaces = client.cache().namespaces();

    let rows = match command {
        args::Namespace::Ls => {
            namespaces.list_with_eviction().wait()?.iter().map(usage_row).collect()
        }
        args::Namespace::Set { name, change } => {
            let eviction = change.eviction;
            let apply = move |before| apply_change(before, &change);
            let (policy, eviction) = namespaces.update(name.as_bytes(), eviction, apply).wait()?;
            vec![policy_row(name.as_bytes(), policy, eviction)]
        }
    };

    client.close();
    output.rows(rows.into_iter())?;
    Ok(ExitCode::SUCCESS)
}

fn usage_row((namespace, eviction): &(Namespace, EvictionPolicy)) -> (Value, String) {
    let &Namespace { policy, shards_apart, bytes, hits, misses, .. } = namespace;
    let (mut document, mut text) = policy_row(&namespace.name, policy, *eviction);
    document["hits"] = json!(hits);
    document["misses"] = json!(misses);
    document["bytes"] = json!(bytes);
    document["shards_apart"] = json!(shards_apart);

    if policy.bytes_max > 0 || bytes > 0 {
        text += &format!("; {bytes} bytes used in total");
    }
    if shards_apart > 0 {
        text += &format!("; {shards_apart} shard(s) have another policy: set it again");
    }
    (document, text)
}

fn apply_change(before: Policy, change: &PolicyChange) -> Policy {
    Policy {
        bytes_max: change.budget.unwrap_or(before.bytes_max),
        ttl_ms: change.ttl.unwrap_or(before.ttl_ms),
        jitter_ms: change.jitter.unwrap_or(before.jitter_ms),
        sharing: change.sharing.unwrap_or(before.sharing),
        ..before
    }
}

/// The name of a near-cache mode in JSON output.
pub fn json_name(sharing: NearCacheMode) -> &'static str {
    match sharing {
        NearCacheMode::Uncopied => "uncopied",
        other => SHARINGS[usize::from(other.number())],
    }
}

/// Formats a namespace's policy, as JSON and as text. The text omits a TTL, jitter or budget of 0.
fn policy_row(namespace: &[u8], policy: Policy, eviction: EvictionPolicy) -> (Value, String) {
    let document = json!({
        "namespace": name(namespace),
        "sharing": json_name(policy.sharing),
        "ttl_ms": policy.ttl_ms,
        "jitter_ms": policy.jitter_ms,
        "budget_bytes": policy.bytes_max,
        "eviction": eviction.name(),
    });

    let sharing = match policy.sharing {
        NearCacheMode::Uncopied => "no near caching",
        other => json_name(other),
    };
    let mut text = format!("{}: {sharing}", namespace.readable());
    for (what, ms) in [("ttl", policy.ttl_ms), ("jitter", policy.jitter_ms)] {
        if ms > 0 {
            text += &format!(", {what} {:?}", Duration::from_millis(ms.into()));
        }
    }

    if let Some(eviction) = describe_eviction(namespace, policy, eviction) {
        text += &format!(", {eviction}");
    }

    (document, text)
}

/// Describes a namespace's eviction and budget. Returns `None` for an ordinary namespace that
/// evicts by S3-FIFO and has no budget, which is the default.
fn describe_eviction(namespace: &[u8], policy: Policy, eviction: EvictionPolicy) -> Option<String> {
    let evicts = eviction != EvictionPolicy::Never;
    let is_s3_fifo = eviction == EvictionPolicy::S3Fifo;
    let eviction = if evicts { eviction.name() } else { "no eviction" };
    if policy.bytes_max > 0 {
        return Some(format!("{eviction} within {} bytes per shard", policy.bytes_max));
    }

    // Unlike other namespaces, a Redis database does not evict by default.
    let is_default = is_s3_fifo && !wire::cache::redis::is_database(namespace);
    (!is_default).then(|| eviction.to_owned())
}
