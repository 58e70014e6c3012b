use super::*;
use crate::config::SecurityMode;
use crate::http::tests::serving_site;
use crate::security::testing::Secured;
use std::rc::{Rc, Weak};
use std::time::Instant;

/// Runs a test with a gateway thread's `Tenants`, limited to 2 principals at a time.
fn with_tenants(test: impl FnOnce(Secured, &Tenants<Rc<Gateway>>)) {
    let node = Secured::new(SecurityMode::Optional);
    let site = serving_site(Arc::clone(&node.guard));
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build_local(Default::default()).unwrap();
    runtime.block_on(async { test(node, &Tenants::new(site, Arc::default(), |it| it)) });
}

fn gateway(node: &Secured, tenants: &Tenants<Rc<Gateway>>, token: &str) -> Weak<Gateway> {
    Rc::downgrade(&*tenants.of(&node.caller(token)).unwrap())
}

#[test]
fn each_principal_has_one_gateway_that_calls_over_tls() {
    with_tenants(|mut node, tenants| {
        let (a, b) = (node.add("a", &[]), node.add("b", &[]));
        let of = |token: &str| gateway(&node, tenants, token).upgrade().unwrap();
        assert!(Rc::ptr_eq(&of(&a), &of(&a)));
        let seen = [&a, &b, ""].map(of).map(|it| (it.principal().0, it.transport().is_tls()));
        assert_eq!(seen, [(2, true), (3, true), (0, false)]);
        assert!(tenants.of(&node.caller("wrong")).is_err());
    });
}

#[test]
fn a_gateway_is_replaced_when_its_principal_loses_a_permission_and_not_when_it_gains_one() {
    with_tenants(|mut node, tenants| {
        let token = node.add("a", &["cache:read=a/"]);
        let first = gateway(&node, tenants, &token);
        node.change(|it| it.set_role("a", vec!["cache:read".parse().unwrap()]));
        assert!(first.ptr_eq(&gateway(&node, tenants, &token)));
        node.change(|it| it.set_role("a", vec!["cache:read=a/".parse().unwrap()]));
        gateway(&node, tenants, &token);
        assert_eq!(first.strong_count(), 0);
    });
}

#[test]
fn at_the_limit_an_idle_gateway_makes_room_and_one_in_use_does_not() {
    with_tenants(|mut node, tenants| {
        let [a, b, c] = ["a", "b", "c"].map(|name| node.add(name, &[]));
        let _stream = gateway(&node, tenants, &a).upgrade().unwrap();
        let idle = gateway(&node, tenants, &b);
        let _request = tenants.of(&node.caller(&c)).unwrap();
        assert_eq!(idle.strong_count(), 0);
        assert_eq!(tenants.of(&node.caller(&b)).err().unwrap().code, Code::Busy);
    });
}

#[test]
fn a_gateway_is_dropped_when_its_principal_is_removed_or_has_been_idle() {
    with_tenants(|mut node, tenants| {
        let [a, b] = ["a", "b"].map(|name| node.add(name, &[]));
        let [a, b] = [a, b].map(|token| gateway(&node, tenants, &token));
        node.change(|it| it.principals.retain(|it| it.name != "a"));
        tenants.sweep(Instant::now());
        assert!(a.strong_count() == 0 && b.strong_count() > 0);
        tenants.sweep(Instant::now() + Duration::from_secs(61));
        assert_eq!(b.strong_count(), 0);
    });
}

#[test]
fn the_loss_of_the_gateways_own_session_is_an_outage_and_not_a_missing_name() {
    with_tenants(|node, tenants| {
        let gateway = gateway(&node, tenants, "").upgrade().unwrap();
        let status = |problem| gateway.attribute_session_loss(problem).answer().status().as_u16();
        let error = client::Error::SessionLost { subject: "put".into(), why: "expired".into() };
        let lost = Problem::from(error);
        assert_eq!(status(lost.clone()), 503);
        let partial = gateway.attribute_session_loss(lost.clone().partly_applied());
        assert!(partial.detail().ends_with("repeat only the rest"), "{partial}");
        assert_eq!(
            status(lost.partly_applied()),
            409,
            "a partly applied request must not be retried"
        );
        assert_eq!(status(Problem::of(Code::SessionUnknown, "the caller's session")), 404);
    });
}
