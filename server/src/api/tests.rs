use super::*;
use wire::auth::PrincipalId;

#[test]
fn every_operation_publishes_its_rule_and_the_refusals() {
    let document = openapi::document(&routes());
    for route in routes() {
        let operation = &document["paths"][route.path][route.method.as_str().to_lowercase()];
        assert_eq!(operation["x-access"], route.access.slug(), "{}", route.id);
        assert!(["401", "403"].iter().all(|it| operation["responses"][it].is_object()));
    }
    assert_eq!(document["components"]["securitySchemes"]["bearer"]["scheme"], "bearer");
}

#[test]
fn no_route_is_public_and_none_about_the_cluster_is_left_to_the_engines() {
    for route in routes() {
        let needs_verb = route.path.starts_with("/v1/cluster");
        assert!(route.access == Access::Engine || route.access.verb().is_some(), "{}", route.id);
        assert_eq!(route.access.verb().is_some(), needs_verb, "{}", route.id);
    }
}

#[test]
fn an_idempotency_key_differs_between_principals_and_is_unchanged_for_anonymous_callers() {
    use siphasher::sip128::SipHasher13;
    let request = hyper::Request::post("/p").header("idempotency-key", "k").body(()).unwrap();
    let (head, ()) = request.into_parts();
    let [anonymous, a, b] = [0, 2, 3].map(|it| route::fingerprint(PrincipalId(it), &head, b"body"));
    assert!(a != b && a != anonymous && b != anonymous);
    // Rebuild the exact bytes that earlier releases hash for this request.
    let parts = ["k", "POST", "/p", "body", "", "", "", ""];
    let input = parts.map(|it| [&(it.len() as u64).to_be_bytes(), it.as_bytes()].concat()).concat();
    assert_eq!(anonymous, Some(SipHasher13::new().hash(&input).as_u128().to_be_bytes()));
}
