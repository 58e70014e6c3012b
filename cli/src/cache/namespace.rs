//! `tercet cache namespace`.

use crate::Done;
use crate::args::{self, Common, EVICTIONS, PolicyChange, SHARINGS};
use crate::output::{Output, name};
use client::namespaces::{Namespace, NearCacheMode, OnFull, Policy};
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;
use wire::text::Readable;

/// Lists the cache's namespaces, or changes the policy of one and prints the result.
pub fn namespace(common: &Common, command: args::Namespace, output: &Output) -> Done {
    let client = common.connect()?;
    let namespaces = client.cache().namespaces();
    let all = namespaces.list_with_on_full().wait()?;

    let rows = match command {
        args::Namespace::Ls => all.iter().map(usage_row).collect(),
        args::Namespace::Set { name, change } => {
            let existing = all.iter().find(|(it, _)| it.name == name.as_bytes());
            let (old_policy, old_on_full) = match existing {
                Some((namespace, on_full)) => (namespace.policy, *on_full),
                None => (Policy::DEFAULT, OnFull::Evict),
            };
            let policy = apply_change(old_policy, &change);
            let on_full = change.eviction.map_or(old_on_full, |(_, on_full)| on_full);

            // `set_with` also sets the action for a full budget, but needs feature level 14. So use
            // `set` if that action is the default and stays so.
            let keeps_default_action = old_on_full == OnFull::Evict && on_full == OnFull::Evict;
            if keeps_default_action {
                namespaces.set(name.as_bytes(), policy).wait()?;
            } else {
                namespaces.set_with(name.as_bytes(), policy, on_full).wait()?;
            }
            vec![policy_row(name.as_bytes(), policy, on_full)]
        }
    };

    client.close();
    output.rows(rows.into_iter())?;
    Ok(ExitCode::SUCCESS)
}

fn usage_row((namespace, on_full): &(Namespace, OnFull)) -> (Value, String) {
    let &Namespace { policy, shards_apart, bytes, hits, misses, .. } = namespace;
    let (mut document, mut text) = policy_row(&namespace.name, policy, *on_full);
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
        eviction: change.eviction.map_or(before.eviction, |(eviction, _)| eviction),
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
fn policy_row(namespace: &[u8], policy: Policy, on_full: OnFull) -> (Value, String) {
    let document = json!({
        "namespace": name(namespace),
        "sharing": json_name(policy.sharing),
        "ttl_ms": policy.ttl_ms,
        "jitter_ms": policy.jitter_ms,
        "budget_bytes": policy.bytes_max,
        "eviction": eviction_name(policy, on_full),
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

    if let Some(eviction) = describe_eviction(namespace, policy, on_full) {
        text += &format!(", {eviction}");
    }

    (document, text)
}

/// Returns the name of a namespace's eviction setting, as the command line spells it.
fn eviction_name(policy: Policy, on_full: OnFull) -> &'static str {
    let [.., no_eviction] = EVICTIONS;
    match on_full {
        OnFull::Evict => EVICTIONS[usize::from(policy.eviction.number())],
        OnFull::Refuse => no_eviction,
    }
}

/// Describes a namespace's eviction and budget. Returns `None` for an ordinary namespace that
/// evicts and has no budget, which is the default.
fn describe_eviction(namespace: &[u8], policy: Policy, on_full: OnFull) -> Option<String> {
    let eviction = match on_full {
        OnFull::Evict => eviction_name(policy, on_full),
        OnFull::Refuse => "no eviction",
    };
    if policy.bytes_max > 0 {
        return Some(format!("{eviction} within {} bytes per shard", policy.bytes_max));
    }

    // Unlike other namespaces, a Redis database does not evict by default.
    let is_default = on_full == OnFull::Evict && !wire::cache::redis::is_database(namespace);
    (!is_default).then(|| eviction.to_owned())
}
