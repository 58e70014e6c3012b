//! Tests of reading and changing the access policy.

use super::fake::{Act, Fake, refuse};
use crate::auth::{Auth, Policy, PrincipalId, Verb};
use crate::{Code, Error, Transport};
use std::sync::Arc;
use wire::message::AuthWrite;

fn cluster() -> (Arc<Fake>, Auth) {
    let fake = Fake::new(1, 1);
    let auth = Transport::plain().auth(&fake.addresses());
    (fake, auth)
}

fn add(auth: &Auth, name: &str) -> Result<PrincipalId, Error> {
    auth.update(|policy| Ok(policy.add_principal(name).unwrap().id))
}

#[test]
fn concurrent_updates_are_all_applied() {
    let (_fake, auth) = cluster();
    std::thread::scope(|scope| {
        for name in ["a", "b", "c", "d"] {
            scope.spawn(|| add(&auth, name).unwrap());
        }
    });
    let policy = auth.policy().unwrap();
    assert_eq!((policy.version, policy.principals.len()), (4, 4));
    let stale = auth.replace(&Policy::default()).unwrap_err();
    assert_eq!(stale.code(), Some(Code::VersionMismatch));
}

#[test]
fn an_update_whose_reply_is_lost_is_applied_once() {
    let (fake, auth) = cluster();
    fake.once(AuthWrite::KIND, Act::ApplyAndClose);
    assert_eq!(add(&auth, "a"), Ok(PrincipalId(2)));
    assert_eq!(auth.policy().unwrap().version, 1);
}

#[test]
fn a_write_that_is_denied_after_a_lost_reply_has_an_unknown_outcome() {
    let (fake, auth) = cluster();
    let mut acts = vec![refuse(Code::NotAllowed), refuse(Code::NotAllowed), Act::ApplyAndClose];
    fake.rule(
        move |seen| if seen.kind == AuthWrite::KIND { acts.pop().unwrap() } else { Act::Serve },
    );
    assert!(add(&auth, "a").unwrap_err().is_outcome_unknown());
    assert_eq!(add(&auth, "b").unwrap_err().code(), Some(Code::NotAllowed));
}

#[test]
fn an_empty_or_invalid_change_writes_nothing() {
    let (fake, auth) = cluster();
    assert_eq!(auth.update(|_| Ok::<_, Error>(7)), Ok(7));
    let invalid = auth.update(|policy| {
        policy.add_principal("a").unwrap().roles.push("missing".into());
        Ok::<_, Error>(())
    });
    assert!(matches!(invalid, Err(Error::Invalid { .. })), "{invalid:?}");
    assert!(fake.seen(AuthWrite::KIND).is_empty());
}

#[test]
fn a_client_learns_its_principal_and_rights() {
    let identity = super::connect(&Fake::new(2, 1)).auth().who().unwrap();
    assert_eq!((identity.principal, identity.name.as_str()), (PrincipalId::ADMIN, "admin"));
    assert!(identity.rights().allows_all(Verb::ClusterAdmin));
}
