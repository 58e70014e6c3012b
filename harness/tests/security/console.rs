//! The console's login, and the protection of its cookie against requests from other sites.

use super::secure::Secure;
use fixture::Setup;
use harness::cluster::http::Answer;
use wire::auth::{Permission, Quota, Verb};

/// The `Origin` header of a same-origin request. It matches the `Host: node` header that the
/// harness sends.
const OWN: &str = "Origin: https://node";
const FOREIGN: &str = "Origin: https://other.example";

#[test]
fn a_login_gives_a_cookie_that_only_the_console_can_use_until_its_token_is_revoked() {
    let secure = Secure::start(Setup::one_node());
    let rights = [
        Permission::new(Verb::ClusterRead, ""),
        Permission::new(Verb::CacheRead, "viewer/"),
        Permission::new(Verb::CacheWrite, "viewer/"),
    ];
    let viewer = secure.principal("viewer", &rights, Quota::default());
    let browser = &viewer.with_token("");
    let login = |origin: &str, token: &str| -> Answer {
        let line = format!(
            "POST /console/login\nContent-Type: application/x-www-form-urlencoded\n{origin}"
        );
        secure.ask(browser, &line, &format!("token={token}"))
    };
    let form = secure.is(200, browser, "GET /console/login", "");
    assert!(String::from_utf8_lossy(&form.body).contains("name=\"token\""));
    for refused in [login(OWN, &tls::new_token()), login(FOREIGN, viewer.token())] {
        assert!(
            [401, 403].contains(&refused.status) && refused.header("set-cookie").is_none(),
            "{refused:?}"
        );
    }

    let accepted = login(OWN, viewer.token());
    assert_eq!(accepted.status, 303, "{}", accepted.body.escape_ascii());
    let cookie = accepted.header("set-cookie").expect("a login sets a cookie");
    for attribute in ["HttpOnly", "Secure", "SameSite=Strict"] {
        assert!(cookie.contains(attribute), "the cookie lacks {attribute}");
    }
    let cookie = format!("Cookie: {}", cookie.split(';').next().unwrap_or_default());
    secure.is(200, browser, &format!("GET /console/cluster\n{cookie}"), "");

    for key in ["key", "old"] {
        secure.is(200, &viewer, &format!("PUT /v1/cache/viewer/{key}"), "x");
    }
    let write = format!("DELETE /v1/cache/viewer%2Fold\n{cookie}");
    for headers in ["", "\nSec-Fetch-Site: cross-site", &format!("\n{FOREIGN}")] {
        secure.is(403, browser, &format!("{write}{headers}"), "");
    }
    secure.is(200, &viewer, "GET /v1/cache/viewer/old", "");
    assert!(secure.ask(browser, &format!("{write}\n{OWN}"), "").status < 300);
    secure.is(404, &viewer, "GET /v1/cache/viewer/old", "");

    secure.is(200, secure.admin(), "PUT /v1/cache/hidden/entry", "x");
    let shown = |credentials, more: &str| {
        let page = secure.is(200, credentials, &format!("GET /console/cache{more}"), "");
        ["viewer/key", "hidden/entry"].map(|key| String::from_utf8_lossy(&page.body).contains(key))
    };
    assert_eq!(shown(secure.admin(), "?prefix=hidden"), [false, true]);
    assert_eq!(shown(browser, &format!("?prefix=hidden\n{cookie}")), [false, false]);
    assert_eq!(shown(browser, &format!("\n{cookie}")), [true, false]);

    let logout = secure.ask(browser, &format!("POST /console/logout\n{cookie}\n{OWN}"), "");
    assert!(logout.header("set-cookie").is_some_and(|it| it.contains("Max-Age=0")), "{logout:?}");
    secure.revoke(&viewer);
    let is_refused =
        || secure.ask(browser, &format!("GET /console/cluster\n{cookie}"), "").status == 401;
    wait::until("the cookie of a revoked token is refused", is_refused);
}
