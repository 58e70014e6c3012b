use super::testing::{self, Secured};
use super::*;
use engine::share::Fill;
use hyper::header::HeaderName;
use hyper::{HeaderMap, Method};
use tls::Handshake;
use wire::Code;

fn headers(all: &[(&'static str, &str)]) -> HeaderMap {
    all.iter().map(|(name, it)| (HeaderName::from_static(name), it.parse().unwrap())).collect()
}

fn bearer(token: &str) -> HeaderMap {
    headers(&[("authorization", &format!("Bearer {token}"))])
}

fn visitor(guard: &Guard) -> Visitor<'_> {
    Visitor::new(guard, None, Some(Handshake::ANONYMOUS))
}

/// Authenticates a request. Returns the principal's name, or the error code if the request is
/// refused.
fn who(visitor: &Visitor<'_>, method: Method, headers: &HeaderMap) -> Result<String, Code> {
    let caller = visitor
        .identify(&method, "/console/cluster", headers, || Fill::UNLIMITED)
        .map_err(|it| it.code)?;
    match &caller.standing {
        Standing::Refused(refusal) => Err(refusal.code),
        _ => Ok(caller.name().into()),
    }
}

#[test]
fn each_mode_treats_missing_and_unknown_credentials_in_its_own_way() {
    let anonymous = Ok("anonymous".to_owned());
    let optional = Secured::new(SecurityMode::Optional);
    let required = Secured::new(SecurityMode::Required);
    for (guard, missing, unknown) in [
        (&testing::open(), anonymous.clone(), anonymous.clone()),
        (&optional.guard, anonymous, Err(Code::CredentialRevoked)),
        (&required.guard, Err(Code::CredentialMissing), Err(Code::CredentialRevoked)),
    ] {
        let get = |headers| who(&visitor(guard), Method::GET, &headers);
        assert_eq!(get(HeaderMap::new()), missing);
        assert_eq!(get(headers(&[("authorization", "Basic dXNlcjpwYXNz")])), missing);
        assert_eq!(get(bearer(&tls::new_token())), unknown);
    }
}

#[test]
fn an_http_caller_cannot_name_a_principal_as_a_gateway_does() {
    let node = Secured::new(SecurityMode::Required);
    assert!(who(&visitor(&node.guard), Method::GET, &bearer("principal:1")).is_err());
}

#[test]
fn each_request_of_a_shared_connection_has_its_own_caller() {
    let mut node = Secured::new(SecurityMode::Required);
    let (a, b) = (node.add("a", &[]), node.add("b", &[]));
    let visitor = visitor(&node.guard);
    let seen = [bearer(&a), bearer(&b), HeaderMap::new(), bearer(&a)];
    let seen = seen.map(|headers| who(&visitor, Method::GET, &headers));
    assert_eq!(
        seen,
        [Ok("a".into()), Ok("b".into()), Err(Code::CredentialMissing), Ok("a".into())]
    );
}

#[test]
fn a_connection_is_authenticated_again_only_after_a_change() {
    let mut node = Secured::new(SecurityMode::Required);
    let (token, guard) = (bearer(&node.add("a", &[])), Arc::clone(&node.guard));
    let visitor = visitor(&guard);
    let identity = || {
        visitor
            .identify(&Method::GET, "/", &token, || Fill::UNLIMITED)
            .unwrap()
            .identity()
            .cloned()
            .unwrap()
    };
    let first = identity();
    guard.reload();
    assert!(Arc::ptr_eq(&first, &identity()));
    node.revoke("a");
    assert_eq!(who(&visitor, Method::GET, &token), Err(Code::CredentialRevoked));
    assert_eq!(guard.refresh(&first).err().unwrap().code, Code::CredentialRevoked);
}

#[test]
fn a_token_expires_on_an_open_connection() {
    let mut node = Secured::new(SecurityMode::Required);
    let (token, expires) =
        (bearer(&node.add("a", &[])), unix_ms() + wait::STALL_MAX.as_millis() as u64);
    node.change(|it| it.named_mut("a").unwrap().tokens[0].expires_unix_ms = expires);
    let visitor = visitor(&node.guard);
    assert_eq!(who(&visitor, Method::GET, &token), Ok("a".into()));
    std::thread::sleep(Duration::from_millis(expires.saturating_sub(unix_ms()) + 1));
    assert_eq!(who(&visitor, Method::GET, &token), Err(Code::CredentialExpired));
}

#[test]
fn a_reset_of_the_admin_token_reaches_an_open_connection() {
    let mut node = Secured::new(SecurityMode::Required);
    let (old, visitor) = (bearer(&node.cluster.token), visitor(&node.guard));
    assert_eq!(who(&visitor, Method::GET, &old), Ok("admin".into()));
    let new = bearer(&node.cluster.secret.reset_admin());
    node.cluster.save();
    node.guard.reload();
    assert_eq!(who(&visitor, Method::GET, &old), Err(Code::CredentialRevoked));
    assert_eq!(who(&visitor, Method::GET, &new), Ok("admin".into()));
}

#[test]
fn a_file_that_cannot_be_reloaded_is_reported_until_it_is_repaired() {
    let node = Secured::new(SecurityMode::Required);
    node.cluster.write("node-secret.pem", "half a file");
    node.guard.reload();
    assert!(node.guard.status().reload_error.is_some());
    assert_eq!(node.caller(&node.cluster.token).name(), "admin");
    node.cluster.save();
    node.guard.reload();
    assert_eq!(node.guard.status().reload_error, None);
}

#[test]
fn the_quota_of_connections_binds_one_principal_until_a_connection_closes() {
    let mut node = Secured::new(SecurityMode::Required);
    let (a, b) = (bearer(&node.add("a", &[])), bearer(&node.add("b", &[])));
    node.change(|it| it.named_mut("a").unwrap().quota.connections = 1);
    let [first, second, third] = [(); 3].map(|()| visitor(&node.guard));
    assert!(who(&first, Method::GET, &a).is_ok() && who(&first, Method::GET, &a).is_ok());
    assert_eq!(who(&second, Method::GET, &a), Err(Code::Busy));
    for path in
        ["/v1/locks/x/renew", "/v1/locks/x/release", "/v1/sessions/1/renew", "/v1/queues/x/ack"]
    {
        assert!(second.identify(&Method::POST, path, &a, || Fill::UNLIMITED).is_ok(), "{path}");
    }
    assert!(second.identify(&Method::POST, "/v1/locks/renew", &a, || Fill::UNLIMITED).is_err());
    assert!(who(&third, Method::GET, &b).is_ok());
    drop(first);
    assert!(who(&second, Method::GET, &a).is_ok());
    assert_eq!(node.guard.status().http.quota_refusals, 2);
}

#[test]
fn a_tenant_leaves_http_and_redis_connections_to_the_others() {
    let mut node = Secured::new(SecurityMode::Required);
    let tokens = [node.add("a", &[]), node.add("b", &[]), node.cluster.token.clone()];
    for is_http in [true, false] {
        let mut open = Vec::new();
        let totals = tokens.each_ref().map(|token| {
            while open.len() < 64 {
                let (next, slots) = (visitor(&node.guard), || Fill::of(open.len(), 64));
                let caller = match is_http {
                    true => next.identify(&Method::GET, "/", &bearer(token), slots).ok(),
                    false => Some(next.present(token.as_bytes(), slots)),
                };
                if caller.is_none_or(|it| it.identity().is_none()) {
                    break;
                }
                open.push(next);
            }
            open.len()
        });
        assert_eq!(totals, [48, 60, 64]);
    }
}

#[test]
fn the_cookie_writes_only_from_the_consoles_own_origin() {
    let node = Secured::new(SecurityMode::Required);
    let login =
        node.guard.sign_login(node.cluster.token.as_bytes(), browser::LOGIN_LIFETIME).unwrap();
    let cookie = format!("theme=dark; {}={login}", browser::COOKIE_NAME);
    for (method, from, is_allowed) in [
        (Method::GET, ("sec-fetch-site", "cross-site"), true),
        (Method::POST, ("sec-fetch-site", "same-origin"), true),
        (Method::POST, ("origin", "https://a:7480"), true),
        (Method::POST, ("origin", "https://a:8080"), false),
        (Method::POST, ("origin", "null"), false),
        (Method::DELETE, ("sec-fetch-site", "same-site"), false),
        (Method::PUT, ("accept", "*/*"), false),
    ] {
        let headers = headers(&[("cookie", &cookie), ("host", "a:7480"), from]);
        let expected = if is_allowed { Ok("admin".into()) } else { Err(Code::NotAllowed) };
        assert_eq!(who(&visitor(&node.guard), method, &headers), expected, "{from:?}");
    }
}

#[test]
fn a_login_is_no_token_and_a_token_is_no_login_even_on_one_connection() {
    let node = Secured::new(SecurityMode::Required);
    let (token, visitor) = (&node.cluster.token, visitor(&node.guard));
    let login = node.guard.sign_login(token.as_bytes(), browser::LOGIN_LIFETIME).unwrap();
    let cookie = |value: &str| headers(&[("cookie", &format!("{}={value}", browser::COOKIE_NAME))]);
    let requests = [cookie(&login), bearer(&login), bearer(token), cookie(token)];
    let accepted = requests.map(|it| who(&visitor, Method::GET, &it).is_ok());
    assert_eq!(accepted, [true, false, true, false]);
    let expected = format!("__Host-tercet={login}; Path=/; Secure; HttpOnly; SameSite=Strict");
    assert_eq!(browser::store(&login), expected);
}

#[test]
fn a_login_expires_on_an_open_connection() {
    let (node, lifetime) = (Secured::new(SecurityMode::Required), wait::STALL_MAX);
    let login = node.guard.sign_login(node.cluster.token.as_bytes(), lifetime).unwrap();
    let cookie = headers(&[("cookie", &format!("{}={login}", browser::COOKIE_NAME))]);
    let visitor = visitor(&node.guard);
    assert_eq!(who(&visitor, Method::GET, &cookie), Ok("admin".into()));
    std::thread::sleep(lifetime);
    assert_eq!(who(&visitor, Method::GET, &cookie), Err(Code::CredentialExpired));
}

#[test]
fn each_rule_admits_exactly_the_callers_with_its_permission() {
    use Access::*;
    let mut node = Secured::new(SecurityMode::Required);
    let all = [Public, Authenticated, Engine, ClusterRead, Admin, Backup];
    for (token, admitted) in [
        (String::new(), &[Public][..]),
        (node.add("tenant", &["lock:use"]), &all[..3]),
        (node.add("reader", &["cluster:read"]), &all[..4]),
        (node.add("copier", &["cluster:backup"]), &[Public, Authenticated, Engine, Backup]),
        (node.cluster.token.clone(), &all),
    ] {
        let caller = node.caller(&token);
        let permits = |it: &Access| node.guard.permit(&caller, *it, &Method::GET, "/").is_ok();
        assert_eq!(Vec::from_iter(all.into_iter().filter(permits)), admitted, "{}", caller.name());
    }
}
