//! The edits that `tercet auth` makes to an access policy. If an edit fails, the caller must
//! discard its copy of the policy.

use crate::args::auth::Quota;
use crate::output::{Failure, exit};
use wire::auth::{
    ADMIN, ANONYMOUS, POLICY_BYTES_MAX, Permission, Policy, Principal, TokenHash, Verb,
};

/// The time for which an expired token stays in the policy, so that its users are told that it has
/// expired.
///
/// The value equals the lifetime of a node's certificate, which protects valid tokens from a wrong
/// clock. `prune_tokens` uses this tool's clock, so it would remove a valid token if that clock
/// were more than this far ahead. But the tool would then also see the node's certificate as
/// expired, and could not connect. This protection does not apply to a policy that exceeds its size
/// limit, because `prune_tokens` then ignores this delay.
const EXPIRED_KEPT_MS: u64 = 90 * 86_400_000;

pub fn refused(why: String) -> Failure {
    Failure::Other(exit::FAILED, why)
}

fn not_found(what: &str, name: &str) -> Failure {
    let why = format!("there is no {what} {name:?}. See `tercet auth {what} list`");
    Failure::Other(exit::NOT_THERE, why)
}

fn no_principal(name: &str) -> Failure {
    match [ADMIN, ANONYMOUS].contains(&name) {
        true => refused(format!(
            "the principal {name} is built in, and is not part of the policy. For another administrator, run `tercet auth principal add NAME --allow cluster:admin`"
        )),
        false => not_found("principal", name),
    }
}

pub fn find<'a>(policy: &'a Policy, name: &str) -> Result<&'a Principal, Failure> {
    policy.named(name).ok_or_else(|| no_principal(name))
}

pub fn find_mut<'a>(policy: &'a mut Policy, name: &str) -> Result<&'a mut Principal, Failure> {
    policy.named_mut(name).ok_or_else(|| no_principal(name))
}

/// Returns the items in their original order, with duplicates removed.
pub fn distinct<'a, T: Clone + PartialEq + 'a>(items: impl IntoIterator<Item = &'a T>) -> Vec<T> {
    let mut kept = Vec::new();
    for item in items {
        if !kept.contains(item) {
            kept.push(item.clone());
        }
    }
    kept
}

/// Returns the names of the principals that have the role named `role`.
pub fn holders<'a>(policy: &'a Policy, role: &str) -> Vec<&'a str> {
    let holders = policy.principals.iter().filter(|it| it.roles.iter().any(|it| it == role));
    holders.map(|it| it.name.as_str()).collect()
}

/// Adds a principal with the existing `roles`. The permissions in `allow` go into a new role named
/// after the principal.
pub fn add_principal(
    policy: &mut Policy,
    name: &str,
    roles: &[String],
    allow: Vec<Permission>,
) -> Result<(), Failure> {
    policy.add_principal(name).map_err(refused)?;

    let mut roles = roles.to_vec();
    if !allow.is_empty() {
        if policy.role(name).is_some() {
            return Err(refused(format!(
                "--allow would replace the existing role {name}. Use --role {name}, or remove that role first"
            )));
        }
        policy.set_role(name, allow);
        roles.push(name.into());
    }

    set_roles(policy, name, &roles)
}

pub fn set_roles(policy: &mut Policy, name: &str, roles: &[String]) -> Result<(), Failure> {
    if let Some(unknown) = roles.iter().find(|role| policy.role(role).is_none()) {
        return Err(not_found("role", unknown));
    }
    find_mut(policy, name)?.roles = distinct(roles);
    Ok(())
}

/// Removes a principal. Also removes the role with the same name, if this principal was that role's
/// only holder.
pub fn remove_principal(policy: &mut Policy, name: &str) -> Result<(), Failure> {
    find(policy, name)?;
    if holders(policy, name) == [name] {
        policy.roles.retain(|it| it.name != name);
    }
    policy.principals.retain(|it| it.name != name);
    Ok(())
}

pub fn remove_role(policy: &mut Policy, name: &str) -> Result<(), Failure> {
    policy.role(name).ok_or_else(|| not_found("role", name))?;

    let holders = holders(policy, name).join(", ");
    if !holders.is_empty() {
        return Err(refused(format!(
            "the role {name} is assigned to {holders}. Change that first with `tercet auth principal set`"
        )));
    }

    policy.roles.retain(|it| it.name != name);
    Ok(())
}

pub fn set_quota(policy: &mut Policy, limits: &Quota) -> Result<(), Failure> {
    let quota = &mut find_mut(policy, &limits.principal)?.quota;
    quota.connections = limits.connections.unwrap_or(quota.connections);
    quota.requests_per_second = limits.requests.unwrap_or(quota.requests_per_second);
    quota.bytes_per_second = limits.bytes.unwrap_or(quota.bytes_per_second);
    quota.locks = limits.locks.unwrap_or(quota.locks);
    quota.waiters = limits.waiters.unwrap_or(quota.waiters);
    Ok(())
}

pub fn revoke(policy: &mut Policy, id: &str) -> Result<(), Failure> {
    let mut found = false;
    for principal in &mut policy.principals {
        let before = principal.tokens.len();
        principal.tokens.retain(|it| !it.hash.to_string().eq_ignore_ascii_case(id));
        found |= principal.tokens.len() < before;
    }
    if found { Ok(()) } else { Err(not_found("token", id)) }
}

/// Revokes an initial admin token, if another administrator exists.
pub fn revoke_initial(policy: &mut Policy, hash: TokenHash) -> Result<(), Failure> {
    if !policy.principals.iter().any(|it| policy.rights(it.id).allows_all(Verb::ClusterAdmin)) {
        return Err(refused(String::from(
            "no other principal has cluster:admin. Add one with `tercet auth principal add NAME --allow cluster:admin`, and create its token",
        )));
    }

    if !policy.revoked_initial.contains(&hash) {
        policy.revoked_initial.push(hash);
    }
    Ok(())
}

/// Removes the tokens that expired long ago. If the policy is then still too large, also removes
/// the recently expired tokens.
pub fn prune_tokens(policy: &mut Policy, unix_ms: u64) {
    for expired_by in [unix_ms.saturating_sub(EXPIRED_KEPT_MS), unix_ms] {
        for principal in &mut policy.principals {
            principal
                .tokens
                .retain(|it| it.expires_unix_ms == 0 || it.expires_unix_ms > expired_by);
        }

        if policy.to_bytes().len() <= POLICY_BYTES_MAX {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::auth::Token;

    fn with(name: &str, verb: Verb) -> Policy {
        let mut policy = Policy::default();
        add_principal(&mut policy, name, &[], vec![Permission::new(verb, "")]).unwrap();
        policy
    }

    fn status(done: Result<(), Failure>) -> u8 {
        done.unwrap_err().status()
    }

    #[test]
    fn expired_tokens_are_pruned_when_they_are_old_or_the_policy_is_full() {
        let (mut policy, now) = (with("a", Verb::LockUse), 2 * EXPIRED_KEPT_MS);
        let token = |expires_unix_ms| Token { hash: TokenHash([0; 32]), expires_unix_ms };
        policy.principals[0].tokens = [0, 1, now, now + 1].map(token).into();
        prune_tokens(&mut policy, now);
        assert_eq!(policy.principals[0].tokens, [0, now, now + 1].map(token));
        policy.principals[0].tokens.resize(7_000, token(now));
        prune_tokens(&mut policy, now);
        assert_eq!(policy.principals[0].tokens, [0, now + 1].map(token));
    }

    #[test]
    fn a_new_principal_does_not_take_over_an_existing_role() {
        let mut policy = Policy::default();
        policy.set_role("a", vec![Permission::new(Verb::CacheRead, "")]);
        let allow = vec![Permission::new(Verb::ClusterAdmin, "")];
        assert_eq!(status(add_principal(&mut policy.clone(), "a", &[], allow)), exit::FAILED);
        assert_eq!(status(add_principal(&mut policy, "b", &["x".into()], vec![])), exit::NOT_THERE);
    }

    #[test]
    fn a_role_is_removed_with_its_principal_only_if_nobody_else_has_it() {
        let mut policy = with("a", Verb::LockUse);
        let mut alone = policy.clone();
        remove_principal(&mut alone, "a").unwrap();
        assert!(alone.roles.is_empty() && alone.principals.is_empty());
        add_principal(&mut policy, "b", &["a".into()], vec![]).unwrap();
        remove_principal(&mut policy, "a").unwrap();
        assert_eq!((policy.validate(), holders(&policy, "a")), (Ok(()), vec!["b"]));
        assert_eq!(status(remove_role(&mut policy, "a")), exit::FAILED);
    }

    #[test]
    fn revoking_removes_one_token() {
        let mut policy = with("a", Verb::LockUse);
        let token = |byte| Token { hash: TokenHash([byte; 32]), expires_unix_ms: 0 };
        policy.principals[0].tokens = vec![token(0xab), token(2)];
        assert_eq!(status(revoke(&mut policy, "ab")), exit::NOT_THERE);
        revoke(&mut policy, "ABABABABABAB").unwrap();
        assert_eq!(policy.principals[0].tokens, [token(2)]);
    }

    #[test]
    fn the_initial_token_is_not_revoked_while_it_is_the_only_administrator() {
        let hash = TokenHash([1; 32]);
        assert_eq!(status(revoke_initial(&mut with("a", Verb::ClusterRead), hash)), exit::FAILED);
        let mut policy = with("a", Verb::ClusterAdmin);
        revoke_initial(&mut policy, hash).unwrap();
        assert_eq!(policy.revoked_initial, [hash]);
    }

    #[test]
    fn omitted_limits_keep_their_values() {
        let mut policy = with("a", Verb::LockUse);
        (policy.principals[0].quota.locks, policy.principals[0].quota.waiters) = (5, 6);
        let (principal, connections, bytes, locks) = ("a".into(), None, None, None);
        let limits =
            Quota { principal, connections, requests: Some(7), bytes, locks, waiters: Some(0) };
        set_quota(&mut policy, &limits).unwrap();
        let quota = policy.principals[0].quota;
        assert_eq!((quota.requests_per_second, quota.locks, quota.waiters), (7, 5, 0));
    }
}
