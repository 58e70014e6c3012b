//! Client certificates and JWTs as credentials.

use super::secure::{Secure, code_of, credentials, replace, unix_ms, write_pair};
use fixture::Setup;
use harness::cluster::Credentials;
use serde_json::{Value, json};
use tls::testing::{Ca, JwtIssuer};
use wire::Code;

const ISSUER: &str = "https://issuer.example";

/// Starts a node with the principal `app`, which accepts the certificates of `ca` and the JWTs of
/// `issuer`.
fn start(ca: &Ca, issuer: &JwtIssuer) -> Secure {
    let setup = Setup::one_node();
    let [clients, keys] = ["clients.pem", "jwks.json"].map(|file| setup.dir().join(file));
    replace(&clients, ca.pem());
    replace(&keys, issuer.jwks());

    let setup = setup
        .flags(&["--client-ca", &clients.to_string_lossy()])
        .flags(&["--jwt-keys", &keys.to_string_lossy()])
        .flags(&["--jwt-issuer", ISSUER, "--jwt-audience", "tercet"]);
    let secure = Secure::start(setup);
    secure.tenant("app");
    secure
}

/// Checks that the credentials have exactly the rights of the principal `app`, on the client port
/// and the HTTP port.
#[track_caller]
fn assert_is_app(secure: &Secure, credentials: &Credentials) {
    let cache = secure.client(credentials).cache();
    cache.put("app/key", "x").wait().expect("the principal may write there");
    let denied = cache.get("other/key").wait().expect_err("the principal may not read there");
    assert_eq!(denied.code(), Some(Code::NotAllowed));
    secure.is(200, credentials, "GET /v1/cache/app/key", "");
    secure.is(403, credentials, "GET /v1/cache/other/key", "");
}

#[track_caller]
fn assert_refused(secure: &Secure, credentials: &Credentials, code: Code) {
    assert_eq!(secure.refusal(credentials), Some(code));
    assert_eq!(
        secure.is(401, credentials, "GET /v1/cache/app/key", "").text("/title"),
        code.slug()
    );
}

/// Checks that writing `content` to `file`, the node's client CA or JWT keys, revokes
/// `credentials`. Connections that are already open must be refused, on both the client port and
/// the HTTP port.
#[track_caller]
fn assert_withdrawn_by(secure: &Secure, credentials: &Credentials, file: &str, content: &[u8]) {
    let mut wire = secure.hello(1, credentials).expect("the credential is still valid");
    let mut http = secure.http(1, credentials);
    let mut status = || http.ask("GET /v1/cache/app/key", b"").expect("the node answers").status;
    assert_eq!(status(), 200);
    replace(&secure.dir.join(file), content);
    assert_eq!(code_of(wire.receive()), Some(Code::CredentialRevoked));
    wait::until("the HTTP connection is refused", || status() == 401);
}

#[test]
fn a_certificate_names_its_principal() {
    let ca = Ca::generate();
    let secure = &start(&ca, &JwtIssuer::generate("ES256", "first"));
    let trust = secure.servers(&secure.admin().with_token("")).connection_string();
    let presenting = |file: &str, pair| {
        write_pair(&secure.dir, file, pair);
        let stem = secure.dir.join(file);
        credentials(&format!("{trust}&cert={0}.pem&key={0}.key", stem.display()))
    };
    assert_is_app(secure, &presenting("app", ca.issue("app", &[], 3_600)));
    for name in ["stranger", "admin"] {
        assert_refused(
            secure,
            &presenting(name, ca.issue(name, &[], 3_600)),
            Code::CredentialRevoked,
        );
    }
    for (file, pair, cause) in [
        ("expired", ca.issue("app", &[], -3_600), "expired"),
        ("foreign", Ca::generate().issue("app", &[], 3_600), "certificate"),
    ] {
        let failure = secure.hello(1, &presenting(file, pair)).err().expect("it is refused");
        assert!(failure.to_string().contains(cause), "{file}: {failure}");
    }
    let app = presenting("app", ca.issue("app", &[], 3_600));
    assert_withdrawn_by(secure, &app, "clients.pem", &Ca::generate().pem());
}

#[test]
fn a_jwt_names_its_principal() {
    let issuer = &JwtIssuer::generate("ES256", "first");
    let secure = &start(&Ca::generate(), issuer);
    let now_s = unix_ms() / 1_000;
    let signed = |issuer: &JwtIssuer, change: Option<(&str, Value)>| {
        let mut claims =
            json!({ "iss": ISSUER, "aud": "tercet", "sub": "app", "exp": now_s + 3_600 });
        change.into_iter().for_each(|(claim, value)| claims[claim] = value);
        secure.admin().with_token(&issuer.sign(&claims))
    };
    assert_is_app(secure, &signed(issuer, None));
    assert_refused(
        secure,
        &signed(issuer, Some(("exp", json!(now_s - 3_600)))),
        Code::CredentialExpired,
    );
    for (claim, value) in
        [("iss", "https://other.example"), ("aud", "other"), ("sub", "stranger"), ("sub", "admin")]
    {
        assert_refused(
            secure,
            &signed(issuer, Some((claim, json!(value)))),
            Code::CredentialRevoked,
        );
    }

    let next = JwtIssuer::generate("EdDSA", "second");
    assert_refused(secure, &signed(&next, None), Code::CredentialRevoked);
    assert_withdrawn_by(secure, &signed(issuer, None), "jwks.json", next.jwks().as_bytes());
    wait::until("the new key is loaded", || secure.refusal(&signed(&next, None)).is_none());
    assert_refused(secure, &signed(issuer, None), Code::CredentialRevoked);
}
