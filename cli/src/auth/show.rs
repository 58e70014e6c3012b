//! Formats the parts of an access policy as JSON and as text.

use super::{Shown, edit};
use crate::output::name;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::fmt::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};
use wire::auth::{Permission, Policy, Principal, PrincipalId, Quota, Role, Token};

/// The current time, in milliseconds since the Unix epoch.
pub fn unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

/// Formats the caller's identity. `policy` is the excerpt of the cluster's policy that describes
/// the caller.
pub fn identity(policy: &Policy, id: PrincipalId) -> Shown {
    if let Some(own) = policy.principal(id) {
        return without_tokens(policy, own);
    }

    let name = policy.name_of(id).unwrap_or_default();
    let rights = match id {
        PrincipalId::ADMIN => "everything",
        _ => "everything except the policy",
    };
    let text = format!("principal {name}\n  built in: allowed {rights}");
    (json!({ "principal": name, "built_in": true }), text)
}

pub fn principal(policy: &Policy, principal: &Principal) -> Shown {
    let (mut document, mut text) = without_tokens(policy, principal);
    let tokens = principal.tokens.iter().map(|it| token(&principal.name, it));
    document["tokens"] = tokens.map(|(document, _)| document).collect();
    for token in &principal.tokens {
        let _ = write!(text, "\n  token {}: {}", token.hash, expiry(token));
    }
    (document, text)
}

fn without_tokens(policy: &Policy, principal: &Principal) -> Shown {
    let mut text = format!("principal {}", principal.name);
    for role in principal.roles.iter().filter_map(|name| policy.role(name)) {
        let _ = write!(text, "\n  role {}: {}", role.name, permissions(role));
    }

    let (limits, limits_text) = quota(principal.quota);
    let granted = policy.grants(principal).map(|(_, granted)| permission(granted));
    let document = json!({
        "principal": principal.name,
        "built_in": false,
        "roles": principal.roles,
        "permissions": granted.collect::<Value>(),
        "quota": limits,
    });
    (document, format!("{text}\n  quota: {limits_text}"))
}

pub fn principal_row(policy: &Policy, listed: &Principal) -> Shown {
    let (document, _) = principal(policy, listed);
    let roles = or_none(listed.roles.join(", "));
    let tokens = listed.tokens.len();
    (document, format!("{:<24} tokens: {tokens:<3} roles: {roles}", listed.name))
}

pub fn role(policy: &Policy, role: &Role) -> Shown {
    let holders = edit::holders(policy, &role.name);
    let assigned = or_none(holders.join(", "));
    let text = format!("role {}: {} (principals: {assigned})", role.name, permissions(role));
    let permissions: Value = role.permissions.iter().map(permission).collect();
    (json!({ "role": role.name, "permissions": permissions, "principals": holders }), text)
}

pub fn token(principal: &str, token: &Token) -> Shown {
    let document = json!({
        "id": token.hash.to_string(),
        "principal": principal,
        "expires_unix_ms": (token.expires_unix_ms != 0).then_some(token.expires_unix_ms),
    });
    (document, format!("{}  {principal:<24} {}", token.hash, expiry(token)))
}

pub fn expiry(token: &Token) -> String {
    if token.expires_unix_ms == 0 {
        return String::from("never expires");
    }
    let seconds = i64::try_from(token.expires_unix_ms / 1000).unwrap_or(i64::MAX);
    let at = Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
    format!("{} {at}", if token.expires_unix_ms <= unix_ms() { "expired" } else { "expires" })
}

pub fn quota(quota: Quota) -> Shown {
    let limits = [
        ("connections", "connections", quota.connections.into()),
        ("requests_per_second", "requests/s", quota.requests_per_second.into()),
        ("bytes_per_second", "bytes/s", quota.bytes_per_second),
        ("locks", "locks", quota.locks.into()),
        ("waiters", "waiters", quota.waiters.into()),
    ];
    let document = limits.iter().map(|(key, _, limit)| (*key, *limit)).collect();

    // A limit of 0 means unlimited, and the text omits it.
    let set = limits.iter().filter(|(_, _, limit)| *limit != 0);
    let texts: Vec<_> = set.map(|(_, unit, limit)| format!("{limit} {unit}")).collect();
    (document, or_none(texts.join(", ")))
}

fn permission(permission: &Permission) -> Value {
    json!({ "verb": permission.verb.slug(), "prefix": name(&permission.prefix) })
}

fn permissions(role: &Role) -> String {
    or_none(role.permissions.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
}

fn or_none(list: String) -> String {
    if list.is_empty() { String::from("none") } else { list }
}
