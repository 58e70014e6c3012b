//! Tests of replacing certificates and CAs while the cluster serves requests.

use super::secure::{Secure, replace, secret_in, tercet_ok, write_pair};
use super::steady::{Steady, assert_held};
use fixture::Setup;
use harness::cluster::Credentials;
use tls::testing::Ca;

const DAY_S: i64 = 86_400;

/// Returns true if the client and HTTP ports of every node complete a handshake with these
/// credentials.
fn all_accept(secure: &Secure, credentials: &Credentials) -> bool {
    let accepts = |node| {
        secure.hello(node, credentials).is_ok()
            && secure.http(node, credentials).ask("GET /livez", b"").is_ok()
    };
    (1..=3).all(accepts)
}

fn none_accepts(secure: &Secure, credentials: &Credentials) -> bool {
    (1..=3).all(|node| secure.hello(node, credentials).is_err())
}

#[test]
fn an_operators_certificate_is_rotated_with_no_failed_call_and_no_lost_lock() {
    let mut secure = Secure::start(Setup::failover(3));
    let (app, dir) = (secure.tenant("app"), secure.dir.clone());
    let [old, new] = [(); 2].map(|()| Ca::generate());
    let own = std::fs::read(dir.join("ca.pem")).expect("init wrote it");
    let all = [own, old.pem(), new.pem()].concat();
    let trusts_all = secure.trusting("all-cas.pem", &all, &app);
    let trusts_old = secure.trusting("old-ca.pem", &old.pem(), &app);
    let trusts_new = secure.trusting("new-ca.pem", &new.pem(), &app);
    let mut steady = Steady::begin(&secure.servers(&trusts_all), "steady");
    let holder = secure.client(&trusts_all);
    let guard = holder.lock("app/held").acquire().wait().expect("the lock is free");

    write_pair(&dir, "server", old.issue("tercet", &["127.0.0.1"], DAY_S));
    let [certificate, key] = ["server.pem", "server.key"].map(|it| dir.join(it));
    let [certificate_flag, key_flag] = [&certificate, &key].map(|it| it.to_string_lossy());
    for node in 1..=3 {
        secure.restart(node, &["--tls-cert", &certificate_flag, "--tls-key", &key_flag]);
        steady.assert_goes_on();
    }
    assert!(all_accept(&secure, &trusts_old) && none_accepts(&secure, &trusts_new));

    let (new_certificate, new_key) = new.issue("tercet", &["127.0.0.1"], DAY_S);
    replace(&certificate, new_certificate);
    wait::until("every node reports the half-written pair", || {
        (1..=3).all(|node| {
            secure.cluster.log(node).lines().any(|it| it.contains("WARN") && it.contains("server."))
        })
    });
    assert!(all_accept(&secure, &trusts_old), "a certificate without its key is ignored");

    replace(&key, new_key);
    wait::until("every node presents the new certificate", || all_accept(&secure, &trusts_new));
    assert!(none_accepts(&secure, &trusts_old));
    steady.end();
    assert_held(&holder, &guard);
}

#[test]
fn the_ca_is_rotated_with_no_failed_call_and_no_lost_lock() {
    let mut secure = Secure::start(Setup::failover(3).shards(3));
    let pins_old = secure.tenant("app");
    let step = |secure: &mut Secure, flag: &str| {
        let written = tercet_ok(&secure.dir, "", &format!("--json init {flag}"));
        let written: serde_json::Value = serde_json::from_str(&written).expect("it is JSON");
        secure.cluster.secure_with(secret_in(&secure.dir));
        let has_loaded = |node| secure.security(node)["ca_fingerprints"] == written["fingerprints"];
        wait::until(&format!("every node has loaded the result of {flag}"), || {
            (1..=3).all(has_loaded)
        });
        secure.admin().with_token(pins_old.token())
    };

    let pins_both = step(&mut secure, "--add-ca");
    assert!(all_accept(&secure, &pins_old));
    let mut steady = Steady::begin(&secure.servers(&pins_both), "steady");
    let holder = secure.client(&pins_both);
    let guard = holder.lock("app/held").acquire().wait().expect("the lock is free");

    step(&mut secure, "--promote-ca");
    steady.assert_goes_on();
    assert!(all_accept(&secure, &pins_both) && none_accepts(&secure, &pins_old));

    let pins_new = step(&mut secure, "--retire-ca");
    steady.assert_goes_on();
    assert!(all_accept(&secure, &pins_new));
    // Restart a node to force new connections between nodes. Peer links and HTTP gateways must then
    // complete handshakes under the new CA.
    secure.restart(1, &[]);
    for node in 1..=3 {
        let put = secure.http(node, &pins_new).ask("PUT /v1/cache/app/key", b"x");
        assert_eq!(put.expect("the node answers").status, 200);
    }
    steady.end();
    assert_held(&holder, &guard);
}
