//! `tercet auth can`: reports whether a principal may perform an action, and why. It evaluates the
//! same [`wire::auth::Rights`] that nodes enforce.

use super::{Shown, edit};
use crate::output::{self, Failure};
use serde_json::json;
use wire::auth::{ADMIN, ANONYMOUS, Permission, Policy, Principal, PrincipalId, Verb, rules};
use wire::queues::subscription::{Address, DEFAULT};
use wire::text::Readable;

/// Decides whether `principal` may do `verb` on `name`. An empty name means all names. Returns
/// true if it may, and the answer to print.
pub fn explain(
    policy: &Policy,
    principal: &str,
    verb: Verb,
    name: &[u8],
) -> Result<(bool, Shown), Failure> {
    // Some permissions imply others: a right to use a queue, for example, allows inspecting it. If
    // the principal has such a permission, decide and explain by its verb and name.
    let (deciding_verb, deciding_name) = implying_verb_and_name(policy, principal, verb, name);
    let (id, why) = id_and_reason(policy, principal, deciding_verb, &deciding_name)?;
    let allowed = policy.rights(id).allows(deciding_verb, &deciding_name);

    // The answer repeats the verb and the name of the question, not the deciding ones.
    let object = match name {
        [] if verb.takes_prefix() => String::from(" on all names"),
        [] => String::new(),
        name => format!(" on \"{}\"", name.readable()),
    };
    let text = match allowed {
        true => format!("yes: {principal} has {verb}{object}, because {why}"),
        false => format!("no: {principal} lacks {verb}{object}, because {why}"),
    };

    let document = json!({
        "principal": principal,
        "verb": verb.slug(),
        "name": (!name.is_empty()).then(|| output::name(name)),
        "allowed": allowed,
        "why": why,
    });
    Ok((allowed, (document, text)))
}

/// Returns the ID of `principal`, and the reason why it may or may not do `verb` on `name`. Fails
/// if the principal is neither built in nor in the policy.
fn id_and_reason(
    policy: &Policy,
    principal: &str,
    verb: Verb,
    name: &[u8],
) -> Result<(PrincipalId, String), Failure> {
    match principal {
        ADMIN => {
            let why = "the built-in administrator may do everything";
            Ok((PrincipalId::ADMIN, why.into()))
        }
        ANONYMOUS => {
            let why = "a client without a credential may do everything except read or change the policy, but a node that requires security refuses it";
            Ok((PrincipalId::ANONYMOUS, why.into()))
        }
        _ => {
            let found = edit::find(policy, principal)?;
            Ok((found.id, reason(policy, found, verb, name)))
        }
    }
}

/// Returns the verb and the name by which a node would allow the action, or the given ones if it
/// would not.
///
/// Some verbs include others. And `TOPIC@SUBSCRIPTION` stands for the queues of a subscription,
/// whose names are longer.
fn implying_verb_and_name(
    policy: &Policy,
    principal: &str,
    verb: Verb,
    name: &[u8],
) -> (Verb, Vec<u8>) {
    let including = match verb {
        Verb::QueueInspect => rules::QUEUE_VISIBLE,
        Verb::QueueSubscribe => rules::TOPIC_SUBSCRIBED,
        Verb::LockInspect => rules::LOCK_LISTED,
        verb => verb.into(),
    };
    let verbs = || std::iter::once(verb).chain(including.iter());

    let is_of_queues = rules::QUEUE_VISIBLE.intersects(verb.into());
    let queue = if is_of_queues { queue_of_subscription(name) } else { None };
    let names = std::iter::once(name.to_vec()).chain(queue);

    let rights = edit::find(policy, principal).map(|it| policy.rights(it.id)).unwrap_or_default();
    let mut candidates = names.flat_map(|name| verbs().map(move |verb| (verb, name.clone())));
    candidates.find(|(verb, name)| rights.allows(*verb, name)).unwrap_or((verb, name.to_vec()))
}

/// The name of partition 0 of the subscription that is written `TOPIC@SUBSCRIPTION`.
fn queue_of_subscription(name: &[u8]) -> Option<Vec<u8>> {
    let at = name.iter().rposition(|it| *it == b'@')?;
    let address = Address { topic: &name[..at], subscription: &name[at + 1..], partition: 0 };
    address.validate().ok()?;
    Some(if address.subscription == DEFAULT { address.topic.to_vec() } else { address.name() })
}

/// Explains a decision by naming the permission that allows the action, or else the principal's
/// closest permissions.
fn reason(policy: &Policy, principal: &Principal, verb: Verb, name: &[u8]) -> String {
    let allowing = describe_grants(policy, principal, |it| it.allows(verb, name));
    let same_verb = describe_grants(policy, principal, |it| it.verb == verb);
    let same_name =
        describe_grants(policy, principal, |it| it.verb.takes_prefix() && it.allows(it.verb, name));

    if !allowing.is_empty() {
        allowing
    } else if !same_verb.is_empty() {
        format!("no prefix matches: {same_verb}")
    } else if !same_name.is_empty() && verb.takes_prefix() {
        format!("only other verbs apply: {same_name}")
    } else if principal.roles.is_empty() {
        String::from("it has no role")
    } else {
        format!("none of its roles ({}) has this verb", principal.roles.join(", "))
    }
}

/// Lists the principal's permissions that match, each with its role. Returns an empty string if
/// none matches.
fn describe_grants(
    policy: &Policy,
    principal: &Principal,
    matches: impl Fn(&Permission) -> bool,
) -> String {
    let grants = policy.grants(principal).filter(|(_, permission)| matches(permission));
    let texts = grants.map(|(role, permission)| format!("role {} allows {permission}", role.name));
    texts.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_names_the_permission_that_made_it_or_the_nearest_one() {
        let mut policy = Policy::default();
        let allow =
            vec![Permission::new(Verb::LockUse, "a/"), Permission::new(Verb::QueuePop, "q@own{")];
        edit::add_principal(&mut policy, "app", &[], allow).unwrap();
        edit::add_principal(&mut policy, "new", &[], vec![]).unwrap();
        for (principal, verb, name, allowed, says) in [
            ("app", Verb::LockUse, "a/1", true, "because role app allows lock:use=a/"),
            ("app", Verb::LockUse, "b/1", false, "no prefix matches: role app allows lock:use=a/"),
            ("app", Verb::LockUse, "", false, "on all names"),
            ("app", Verb::LockForce, "a/1", false, "only other verbs apply"),
            ("app", Verb::ClusterRead, "", false, "none of its roles (app)"),
            ("app", Verb::QueuePop, "q@own", true, "role app allows queue:pop=q@own{"),
            ("app", Verb::QueueInspect, "q@own", true, "role app allows queue:pop=q@own{"),
            ("app", Verb::QueuePop, "q@owner", false, "no prefix matches"),
            ("app", Verb::QueueSubscribe, "q", false, "none of its roles (app)"),
            ("new", Verb::LockUse, "a/1", false, "it has no role"),
            ("admin", Verb::ClusterBackup, "", true, "built-in"),
        ] {
            let (decision, (_, text)) = explain(&policy, principal, verb, name.as_bytes()).unwrap();
            assert!(decision == allowed && text.contains(says), "{text}");
        }
        assert!(explain(&policy, "nobody", Verb::LockUse, b"a").is_err());
    }
}
