//! Tests of enabling security in a cluster while it serves requests.

use super::secure::{Secure, secret_in, tercet_ok};
use super::steady::{Steady, assert_held, fences};
use fixture::Setup;
use harness::cluster::Credentials;
use wait::TIMEOUT;
use wire::Code;

const LOCK: &str = "app/held";

#[test]
fn a_cluster_goes_from_open_to_required_with_no_failed_call_and_no_lost_lock() {
    let mut secure = Secure::of(Setup::failover(3).shards(3).start());
    let plain = Credentials::none();
    let mut anonymous = Steady::begin(&secure.servers(plain), "anonymous");
    let holder = secure.client(plain);
    let guard = holder.lock(LOCK).acquire().wait().expect("the lock is free");

    tercet_ok(&secure.dir, "", "init --dir .");
    let secret = secret_in(&secure.dir);
    let file = secret.file.to_string_lossy().into_owned();
    for node in 1..=3 {
        secure.restart(node, &["--security", "optional", "--node-secret", &file]);
        anonymous.assert_goes_on();
        assert_held(&holder, &guard);
        assert_every_gateway_serves(&secure, plain);
    }

    secure.cluster.secure_with(secret);
    let app = secure.tenant("app");
    let mut authenticated = Steady::begin(&secure.servers(&app), "authenticated");
    let status = secure.tool("status");
    let listed: Vec<_> =
        status.lines().filter_map(|it| it.strip_prefix("client without a credential: ")).collect();
    assert!(listed.iter().any(|it| it.starts_with("\"HTTP\" at 127.")), "{status}");
    assert!(listed.iter().any(|it| !it.contains("HTTP") && it.ends_with("connected")), "{status}");
    assert!(!status.contains("http of node"), "{status}");
    anonymous.end();
    let (session, fence) = (holder.session(), guard.fence());
    guard.detach();
    holder.detach();
    let resumed = secure.servers(&app).config().deadline(TIMEOUT).resume(session).connect();
    let holder = resumed.expect("the session is resumed with a token");
    // Write a key in the lock's shard, to keep the session and its lock alive there. A client
    // renews a resumed session only in the shards that it has written to.
    holder.cache().put(LOCK, "").wait().expect("the session is alive in the lock's shard");

    for node in 1..=3 {
        assert_eq!(secure.security(node)["mode"], "optional");
        secure.restart(node, &[]);
        assert_eq!(secure.security(node)["mode"], "required");
        authenticated.assert_goes_on();
        assert_eq!(fences(&holder, LOCK), [fence]);
        assert_every_gateway_serves(&secure, &app);
    }
    authenticated.end();
    holder.release_lock(LOCK, fence).wait().expect("the session still holds the lock");
    assert_eq!(secure.refusal(plain), Some(Code::CredentialMissing));
}

/// Writes several keys through each node's HTTP port. Each node must reach every shard's leader,
/// even one that runs in a different security mode.
#[track_caller]
fn assert_every_gateway_serves(secure: &Secure, credentials: &Credentials) {
    for node in 1..=3 {
        let mut http = secure.http(node, credentials);
        for key in 0..8 {
            let answer = http.ask(&format!("PUT /v1/cache/app/{key}"), b"x").expect("it answers");
            assert_eq!(answer.status, 200, "node {node}: {}", answer.body.escape_ascii());
        }
    }
}
