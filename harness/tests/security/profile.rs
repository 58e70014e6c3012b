//! Only an administrator can profile a node, with the tool or from the console, and that is
//! audited.

use super::secure::{Secure, printed, tercet};
use fixture::Setup;
use harness::cluster::Credentials;
use wire::auth::{Permission, Quota, Verb};

/// Logs in to the console, and returns the `Cookie` header.
fn log_in(secure: &Secure, credentials: &Credentials) -> String {
    let line = "POST /console/login\nContent-Type: application/x-www-form-urlencoded\n\
        Sec-Fetch-Site: same-origin";
    let form = format!("token={}", credentials.token());
    let accepted = secure.is(303, &credentials.with_token(""), line, &form);
    let cookie = accepted.header("set-cookie").expect("a login sets a cookie");
    format!("Cookie: {}", cookie.split(';').next().unwrap_or_default())
}

#[test]
fn only_an_administrator_can_profile_a_node_and_the_request_is_audited() {
    let setup = Setup::one_node();
    let audit_log = setup.dir().join("audit.jsonl");
    let secure = Secure::start(setup.flags(&[&format!("--audit-log={}", audit_log.display())]));
    let rights = [Permission::new(Verb::ClusterRead, "")];
    let viewer = secure.principal("viewer", &rights, Quota::default());

    let refused = tercet(&secure.dir, &secure.servers(&viewer).connection_string(), "profile 1");
    assert_eq!(refused.status.code(), Some(1));
    assert!(printed(&refused).contains("cluster:admin"), "{}", printed(&refused));

    assert!(secure.tool("profile 1 --seconds 1 -o -").contains("<svg"));
    let records = || std::fs::read_to_string(&audit_log).expect("the audit log exists");
    wait::until_seen("the profile is audited", records, |it| it.contains("profile?node=1"));

    // Follow the console's link, but for a shorter profile.
    let browser = &viewer.with_token("");
    let cookie = log_in(&secure, secure.admin());
    let page = secure.is(200, browser, &format!("GET /console/node\n{cookie}"), "");
    let page = String::from_utf8_lossy(&page.body).replace("&#38;", "&");
    let link = page.split('"').find(|it| it.ends_with("format=svg")).expect("the page has a link");
    let line = link.replace("..", "GET ").replace("seconds=10", "seconds=1");
    let follow = |status, cookie: &str, site: &str| {
        secure.is(status, browser, &format!("{line}\n{cookie}\nSec-Fetch-Site: {site}"), "")
    };

    follow(403, &log_in(&secure, &viewer), "same-origin");
    follow(403, &cookie, "same-site");
    let graph = follow(200, &cookie, "same-origin");
    assert_eq!(graph.header("content-type"), Some("image/svg+xml"));
    assert!(graph.header("content-security-policy").is_some_and(|it| it.starts_with("sandbox")));
}
