//! Tests the rotation, revocation and expiry of tokens, and the ownership of sessions.

use super::secure::{Secure, code_of, credentials, replace, tercet_ok, unix_ms};
use super::steady::{assert_held, fences, waiters};
use client::Error;
use fixture::Setup;
use harness::cluster::http::Http;
use rustix::process::Signal;
use std::time::{Duration, Instant};
use wait::{STALL_MAX, TIMEOUT};
use wire::Code;
use wire::auth::{Permission, Verb};

/// The session TTL in tests that wait for a session to expire.
const TTL: Duration = STALL_MAX;

#[test]
fn a_new_token_works_at_every_node_when_the_tool_returns() {
    let secure = Secure::start(Setup::replicated(3));
    secure.tenant("fresh");
    let admin = secure.servers(secure.admin()).connection_string();
    for _ in 0..8 {
        let printed = tercet_ok(&secure.dir, &admin, "auth token create fresh");
        let fresh = credentials(printed.lines().next().expect("it prints a line"));
        for node in 1..=3 {
            assert_eq!(code_of(secure.hello(node, &fresh)), None, "node {node}");
        }
    }
}

#[test]
fn rotating_a_token_file_loses_no_lock() {
    let secure = Secure::start(Setup::one_node());
    let (old, file) = (secure.tenant("rotating"), secure.dir.join("rotating.token"));
    replace(&file, old.token());
    let trust = secure.servers(&old.with_token("")).connection_string();
    let servers = secure.servers(&credentials(&format!("{trust}&token-file={}", file.display())));
    let client =
        servers.config().deadline(TIMEOUT).session_ttl(TTL).connect().expect("it connects");
    let guard = client.lock("rotating/lock").acquire().wait().expect("the lock is free");

    let new = secure.add_token("rotating", 0);
    replace(&file, format!("{}\n", new.token()));
    secure.revoke(&old);
    // The session outlives its TTL only if it is renewed with the new token.
    let revoked = Instant::now();
    while revoked.elapsed() < TTL + Duration::from_secs(1) {
        client.cache().put("rotating/key", "x").wait().expect("no call fails");
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(secure.refusal(&old), Some(Code::CredentialRevoked));
    assert_held(&client, &guard);
    guard.release().wait().expect("the lock is released with the new token");
}

/// Reads a stream to its end.
#[track_caller]
fn rest_of(mut stream: Http) -> String {
    let mut rest = Vec::new();
    wait::until("the stream ends", || match stream.chunk() {
        Ok(Some(chunk)) => {
            rest.extend(chunk);
            false
        }
        Ok(None) => true,
        Err(why) => why.kind() != std::io::ErrorKind::WouldBlock,
    });
    String::from_utf8_lossy(&rest).into_owned()
}

#[test]
fn revocation_ends_a_wait_and_a_stream() {
    let secure = Secure::start(Setup::replicated(3));
    let (tenant, admin) = (secure.tenant("waiting"), secure.client(secure.admin()));
    let guard = admin.lock("waiting/lock").acquire().wait().expect("the lock is free");
    let client = secure.client(&tenant);
    let wait = client.lock("waiting/lock").wait(2 * TIMEOUT).acquire();
    let [mut stream, mut http_wait] = [2, 3].map(|node| secure.http(node, &tenant));
    stream.send("GET /v1/cache/-/watch?prefix=waiting/", b"").expect("the node reads");
    assert_eq!(stream.head().expect("the node answers").status, 200);
    http_wait.send("POST /v1/locks/waiting%2Flock?wait=55s", b"").expect("the node reads");
    wait::until_eq("both wait", || waiters(&admin, "waiting/lock"), 2);

    secure.revoke(&tenant);
    let failure = wait.wait().expect_err("the wait fails");
    // The client must report an unknown outcome, because it cannot tell whether the lock was
    // granted just before the node closed its connection.
    assert!(failure.is_outcome_unknown() && failure.to_string().contains("revoked"), "{failure}");
    let answer = http_wait.answer().expect("the node answers");
    assert_eq!((answer.status, &*answer.text("/title")), (401, "credential-revoked"));
    let rest = rest_of(stream);
    assert!(rest.contains("credential-revoked"), "{rest}");
    assert_held(&admin, &guard);
}

#[test]
fn revocation_refuses_renewals_and_frees_no_lock_early() {
    let secure = Secure::start(Setup::one_node());
    let (tenant, admin) = (secure.tenant("holding"), secure.client(secure.admin()));
    let client = secure.servers(&tenant).config().session_ttl(TTL).connect().expect("it connects");
    let guard = client.lock("holding/lock").acquire().wait().expect("the lock is free");
    let token = secure.is(200, &tenant, "POST /v1/locks/holding%2Flease?ttl=5m", "").text("/token");
    let next = admin.lock("holding/lock").wait(TIMEOUT).acquire();

    // Note when the lock's lease ends, to check below that the lock is not freed earlier. This must
    // precede the revocation: once the client gives up on the revoked token, `guard` reports the
    // lock as lost, although the lease still runs.
    let promised_until = Instant::now() + guard.remaining();
    secure.revoke(&tenant);
    let next = next.wait().expect("the lock is free once the session has expired");
    assert!(Instant::now() >= promised_until, "the lock was freed early");
    assert!(!guard.is_valid() && next.fence() > guard.fence());
    let renewal =
        secure.is(401, &tenant, &format!("POST /v1/locks/holding%2Flease/renew?token={token}"), "");
    assert_eq!(renewal.text("/title"), "credential-revoked");
    assert_eq!(fences(&admin, "holding/lease").len(), 1, "the lease runs to its end");
}

#[test]
fn a_removed_permission_ends_a_wait() {
    let secure = Secure::start(Setup::one_node());
    let (tenant, admin) = (secure.tenant("shrinking"), secure.client(secure.admin()));
    let _guard = admin.lock("shrinking/a").acquire().wait().expect("the lock is free");
    let client = secure.client(&tenant);
    let kept = client.lock("shrinking/b").acquire().wait().expect("the lock is free");
    let wait = client.lock("shrinking/a").wait(2 * TIMEOUT).acquire();
    wait::until_eq("it waits", || waiters(&admin, "shrinking/a"), 1);
    let fewer = [Permission::new(Verb::LockUse, "shrinking/b")];
    secure
        .cluster
        .change_policy(|it| it.set_role("shrinking", fewer.to_vec()))
        .expect("it changes");
    let failure = wait.wait().expect_err("the wait fails");
    assert!(failure.to_string().contains("needs the permission lock:use"), "{failure}");
    assert_held(&client, &kept);
}

#[test]
fn an_expired_token_is_named_as_such() {
    let secure = Secure::start(Setup::one_node());
    secure.tenant("expiring");
    let expires_unix_ms = unix_ms() + 2 * STALL_MAX.as_millis() as u64;
    let brief = secure.add_token("expiring", expires_unix_ms);
    let mut connection = secure.hello(1, &brief).expect("the token is still valid");
    assert_eq!(code_of(connection.receive()), Some(Code::CredentialExpired));
    assert!(unix_ms() >= expires_unix_ms);
    assert_eq!(secure.refusal(&brief), Some(Code::CredentialExpired));
    let answer = secure.is(401, &brief, "GET /v1/cache/expiring/key", "");
    assert_eq!(answer.text("/title"), "credential-expired");
}

#[test]
fn a_session_cannot_be_resumed_by_another_principal() {
    let secure = Secure::start(Setup::one_node());
    let owner = secure.client(&secure.tenant("owner"));
    let guard = owner.lock("owner/lock").acquire().wait().expect("the lock is free");
    let same_rights = [Permission::new(Verb::LockUse, "owner/")];
    let other = secure.principal("colleague", &same_rights, Default::default());
    let release = |client: client::Client| {
        let released = client.release_lock("owner/lock", guard.fence()).wait();
        client.close();
        released
    };
    let resumed = secure.servers(&other).config().resume(owner.session()).connect();
    let failure: Error = resumed.and_then(release).expect_err("the session is not the colleague's");
    assert_eq!(failure.code(), Some(Code::NotAllowed), "{failure}");
    let taken = secure.client(&other).lock("owner/lock").resume(guard.resume_token()).wait();
    assert_eq!(taken.expect_err("the grant is not the colleague's").code(), Some(Code::NotAllowed));
    assert_held(&owner, &guard);
}

#[test]
fn a_restarted_node_waits_for_the_policy_before_it_accepts_a_token() {
    let mut secure = Secure::start(Setup::failover(3));
    let tenant = secure.tenant("app");
    secure.cluster.stop_node(3).expect("the node stops");
    secure.tool(&format!("auth token revoke {}", super::secure::hash(tenant.token())));
    let signal = |secure: &Secure, signal| {
        [1, 2].map(|node| secure.cluster.signal(node, signal).expect("it runs"))
    };
    signal(&secure, Signal::STOP);
    secure.cluster.spawn(3, &[]).expect("the node starts");
    wait::until("it waits for the policy", || {
        let refusal = secure.hello(3, &tenant).err().expect("the revoked token is not accepted");
        refusal.to_string().contains("current access policy")
    });
    let status =
        || secure.http(3, &tenant).ask("GET /openapi.json", b"").expect("it answers").status;
    assert_eq!(status(), 503);
    signal(&secure, Signal::CONT);
    wait::until("it has the policy", || status() != 503);
    assert_eq!((status(), code_of(secure.hello(3, &tenant))), (401, Some(Code::CredentialRevoked)));
}
