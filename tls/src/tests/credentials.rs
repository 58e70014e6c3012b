//! Tokens, client certificates, delegation and JWTs.

use super::*;
use crate::testing::JwtIssuer;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use wire::Code;
use wire::auth::{Credential, PrincipalId, TokenHash};

const NOW_S: u64 = 2_000_000_000;

fn credential(node: &Security, remote: &Remote, presented: &str) -> Result<Credential, Code> {
    node.credential(remote, presented.as_bytes(), NOW_S * 1000).map_err(|(code, text)| {
        assert!(presented.is_empty() || !text.contains(presented), "{text}");
        code
    })
}

fn with_jwks(cluster: &Cluster, jwks: &str) -> Result<Security, Error> {
    let (keys, issuer, audience) =
        (cluster.write("jwks.json", jwks), "idp".into(), "tercet".into());
    Security::load(
        Settings { jwt: Some(JwtSettings { keys, issuer, audience }), ..cluster.settings(true) },
        1,
    )
}

fn claims() -> Value {
    json!({ "sub": "billing", "iss": "idp", "aud": ["other", "tercet"], "exp": NOW_S + 60 })
}

#[test]
fn a_token_is_hashed_and_no_credential_is_anonymous_only_in_optional_mode() {
    let (cluster, nobody) = (Cluster::generate(), &Remote::Unknown);
    let (required, optional) = (cluster.node(1, true), cluster.node(1, false));
    let hash = |token: &str| TokenHash(sha256(token.as_bytes()));
    let (saved, other) = (format!("\u{feff}{}\r\n", cluster.token), new_token());
    assert_eq!(
        credential(&required, nobody, &saved),
        Ok(Credential::Initial(hash(&cluster.token)))
    );
    assert_eq!(credential(&required, nobody, &other), Ok(Credential::Token(hash(&other))));
    assert_eq!(credential(&optional, nobody, ""), Ok(Credential::Anonymous));
    for remote in [nobody, &Remote::Node(2)] {
        assert_eq!(credential(&required, remote, ""), Err(Code::CredentialMissing));
    }
}

#[test]
fn only_a_node_may_delegate() {
    let node = Cluster::generate().node(1, false);
    let delegated = Ok(Credential::Delegated(PrincipalId(7)));
    assert_eq!(credential(&node, &Remote::Node(2), "principal:7"), delegated);
    assert_eq!(credential(&node, &Remote::Node(2), "principal:x"), Err(Code::BadMessage));
    for remote in
        [Remote::Unknown, Remote::Client { name: "admin".into(), expires_unix_ms: u64::MAX }]
    {
        assert_eq!(credential(&node, &remote, "principal:7"), Err(Code::NotAllowed));
    }
}

#[test]
fn a_client_certificate_names_its_principal_only_if_the_client_ca_signed_it() {
    let (cluster, ca) = (Cluster::generate(), Ca::generate());
    let client_ca = Some(cluster.write("clients.pem", ca.pem()));
    let node = Security::load(Settings { client_ca, ..cluster.settings(true) }, 1).unwrap();
    let present = |identity| {
        let trust = Trust::Fingerprints(cluster.secret.fingerprints());
        connect(&Connector::new(trust, identity).unwrap(), "localhost", node.accept())
    };
    let (_, server) = present(Some(ca.issue("billing", &[], 600))).unwrap();
    let named = node.credential(server.remote(), b"", unix_ms()).unwrap();
    let Credential::Named { name, expires_unix_ms } = named else { panic!("{named:?}") };
    assert_eq!(name, "billing");
    let late = node.credential(server.remote(), b"", expires_unix_ms);
    assert_eq!(late.unwrap_err().0, Code::CredentialExpired);

    assert_eq!(present(None).unwrap().1.remote(), &Remote::Unknown);
    let [_, server] = present(Some(ca.issue("billing", &[], -600))).unwrap_err();
    assert_says(&server, "expired");
    let [_, server] =
        present(Some(Ca(cluster.secret.cas[0].clone()).issue("billing", &[], 600))).unwrap_err();
    assert_says(&server, "not signed by a trusted CA");
}

#[test]
fn a_node_ca_never_yields_a_client_and_a_client_ca_never_a_node() {
    let (cluster, ca) = (Cluster::generate(), Ca::generate());
    let load = |cas: &[u8]| {
        let client_ca = Some(cluster.write("clients.pem", cas));
        Security::load(Settings { client_ca, ..cluster.settings(true) }, 1)
    };
    assert_says(
        &load(cluster.secret.ca_pem().as_bytes()).unwrap_err(),
        "never authenticates clients",
    );

    let node = load(&ca.pem()).unwrap();
    let (chain, key) = ca.issue("billing", &["node-2.tercet.internal"], 600);
    let trust = Trust::Fingerprints(cluster.secret.fingerprints());
    let as_client = Connector::new(trust, Some((chain, key))).unwrap();
    let (mut client, mut server) = (as_client.connect("localhost").unwrap(), node.accept());
    let [_, at_server] = converse(&mut client, &mut server);
    assert_says(&at_server.unwrap_err(), "never identifies a client");

    let mut config = rustls::ClientConfig::clone(&(as_client.config)());
    config.alpn_protocols = vec![crate::session::PEER_PROTOCOL.to_vec()];
    let config = std::sync::Arc::new(config);
    let as_peer = Connector { config: std::sync::Arc::new(move || config.clone()), ..as_client };
    let mut server = node.accept();
    let _ = converse(&mut as_peer.connect("localhost").unwrap(), &mut server);
    assert!(server.is_closed() && server.remote() == &Remote::Unknown);

    let mut server = cluster.node(1, true).accept_http();
    let _ = converse(&mut node.peer_connector().connect("localhost").unwrap(), &mut server);
    assert_eq!(server.remote(), &Remote::Unknown);
}

#[test]
fn a_jwt_of_each_algorithm_names_its_subject() {
    let issuers = ["RS256", "RS512", "PS256", "ES256", "ES384", "EdDSA"]
        .map(|name| JwtIssuer::generate(name, name));
    let mut keys = vec![json!({ "kty": "RSA", "use": "enc" }), json!({ "kty": "AKP" })];
    keys.extend(issuers.iter().map(JwtIssuer::jwk));
    let jwks = format!("\u{feff}{}\r\n", json!({ "keys": keys }));
    let node = with_jwks(&Cluster::generate(), &jwks).unwrap();
    for issuer in issuers {
        let named =
            Credential::Named { name: "billing".into(), expires_unix_ms: (NOW_S + 60) * 1000 };
        assert_eq!(credential(&node, &Remote::Unknown, &issuer.sign(&claims())), Ok(named));
    }
}

#[test]
fn a_jwt_with_a_wrong_or_missing_claim_is_refused_by_that_claim() {
    let issuer = JwtIssuer::generate("ES256", "one");
    let node = with_jwks(&Cluster::generate(), &issuer.jwks()).unwrap();
    let check = |claim: &str, value: Value| {
        let mut claims = claims();
        claims[claim] = value;
        claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        node.credential(&Remote::Unknown, issuer.sign(&claims).as_bytes(), NOW_S * 1000)
    };
    assert_eq!(check("exp", json!(NOW_S)).unwrap_err().0, Code::CredentialExpired);
    assert!(check("nbf", json!(NOW_S + 59)).is_ok());
    assert_says(&check("nbf", json!(NOW_S + 61)).unwrap_err().1, "not valid yet");
    assert_says(&check("nbf", json!("soon")).unwrap_err().1, "not a number");
    assert_says(&check("iss", json!("other")).unwrap_err().1, "--jwt-issuer");
    assert_says(&check("aud", json!("other")).unwrap_err().1, "--jwt-audience");
    for claim in ["exp", "iss", "aud", "sub"] {
        assert_says(&check(claim, Value::Null).unwrap_err().1, &format!("`{claim}`"));
    }
}

#[test]
fn a_jwt_that_no_configured_key_signed_is_refused() {
    let (cluster, issuer) = (Cluster::generate(), JwtIssuer::generate("ES256", "one"));
    let node = with_jwks(&cluster, &issuer.jwks()).unwrap();
    let good = issuer.sign(&claims());
    let payload = good.split('.').nth(1).unwrap();
    let shared = jsonwebtoken::EncodingKey::from_secret(issuer.jwks().as_bytes()).unwrap();
    for jwt in [
        JwtIssuer::generate("ES256", "one").sign(&claims()),
        JwtIssuer::generate("ES256", "two").sign(&claims()),
        jsonwebtoken::encode(&Default::default(), &claims(), &shared).unwrap(),
        // An unsigned JWT: its header decodes to `{"alg":"none"}`.
        format!("eyJhbGciOiJub25lIn0.{payload}."),
        "eyJ.".to_owned(),
    ] {
        assert_eq!(
            credential(&node, &Remote::Unknown, &jwt),
            Err(Code::CredentialRevoked),
            "{jwt}"
        );
    }
    assert_eq!(
        credential(&cluster.node(1, true), &Remote::Unknown, &good),
        Err(Code::CredentialRevoked)
    );
    let symmetric = r#"{"keys": [{"kty": "oct", "k": "AAAA"}]}"#;
    assert_says(&with_jwks(&cluster, symmetric).unwrap().warnings().concat(), "no signing key");
    assert_says(&with_jwks(&cluster, "<html>").unwrap_err(), "not JSON");
}

fn verified(node: &Security, presented: &str) -> Verified {
    node.verify(&Handshake::ANONYMOUS, presented.as_bytes(), NOW_S * 1000).unwrap()
}

#[test]
fn an_rsa_key_may_have_a_sign_byte_and_is_limited_only_by_an_algorithm_that_it_names() {
    let issuer = JwtIssuer::generate("PS256", "one");
    let mut jwk = issuer.jwk();
    let modulus = URL_SAFE_NO_PAD.decode(jwk["n"].as_str().unwrap()).unwrap();
    jwk["n"] = json!(STANDARD.encode([vec![0], modulus].concat()));
    for (algorithm, is_accepted) in [(Value::Null, true), (json!("RS256"), false)] {
        jwk["alg"] = algorithm;
        let node = with_jwks(&Cluster::generate(), &jwk.to_string()).unwrap();
        let checked = credential(&node, &Remote::Unknown, &issuer.sign(&claims()));
        assert_eq!(checked.is_ok(), is_accepted, "{jwk}");
    }
}

#[test]
fn any_valid_key_set_replaces_the_old_one_and_nothing_else_does() {
    let [old, new] = ["old", "new"].map(|kid| JwtIssuer::generate("ES256", kid));
    for (file, accepted, notice) in [
        (json!({ "keys": [] }), [false, false], "no signing key"),
        (json!({ "keys": [{ "kty": "RSA" }, new.jwk()] }), [false, true], "no field `n`"),
        (json!({ "keys": [new.jwk(), old.jwk(), 7] }), [true, true], "key 3"),
        (json!({ "error": "try later" }), [true, false], "no array `keys`"),
    ] {
        let cluster = Cluster::generate();
        let node = with_jwks(&cluster, &old.jwks()).unwrap();
        let anchor = verified(&node, &old.sign(&claims())).anchor.unwrap();
        cluster.write("jwks.json", file.to_string());
        let said = node.reload().map_or_else(|it| it.to_string(), |_| node.warnings().concat());
        assert_says(&said, notice);
        let jwts = [&old, &new].map(|it| it.sign(&claims()));
        assert_eq!(jwts.map(|it| credential(&node, &Remote::Unknown, &it).is_ok()), accepted);
        assert_eq!(node.trusts(&anchor), accepted[0], "{file}");
    }
}

#[test]
fn removing_a_client_ca_withdraws_only_its_own_certificates() {
    let (cluster, kept, removed) = (Cluster::generate(), Ca::generate(), Ca::generate());
    let client_ca = Some(cluster.write("clients.pem", [kept.pem(), removed.pem()].concat()));
    let node = Security::load(Settings { client_ca, ..cluster.settings(true) }, 1).unwrap();
    let sessions = [&kept, &removed].map(|ca| {
        // Both clients append the certificate of the CA `kept` to their chains, to try to mislead
        // the node. The node must go by who signed the client's certificate, so the client of the
        // CA `removed` must lose access when that CA is removed.
        let (certificate, key) = ca.issue("billing", &[], 600);
        let identity = Some(([certificate, kept.pem()].concat(), key));
        let connector = Connector::new(Trust::Fingerprints(node.fingerprints()), identity);
        connect(&connector.unwrap(), "localhost", node.accept()).unwrap().1
    });
    let handshakes = || sessions.each_ref().map(|it| node.handshake(it));
    let accepted = |all: [Handshake; 2]| all.map(|it| node.verify(&it, b"", unix_ms()).is_ok());
    let earlier = handshakes();
    assert_eq!(accepted(handshakes()), [true, true]);
    cluster.write("clients.pem", kept.pem());
    node.reload().unwrap();
    assert_eq!([accepted(earlier), accepted(handshakes())], [[true, false]; 2]);
}

#[test]
fn a_login_works_at_any_node_until_it_expires_and_cannot_be_altered() {
    let (cluster, now) = (Cluster::generate(), NOW_S * 1000);
    let (node, other) = (cluster.node(1, true), cluster.node(2, true));
    for token in [cluster.token.clone(), new_token()] {
        let login = Login { verified: verified(&node, &token), expires_unix_ms: now + 1 };
        let text = node.sign_login(&login).unwrap().into_bytes();
        assert_eq!(other.verify_login(&text, now), Ok(login));
        assert_eq!(other.verify_login(&text, now + 1).unwrap_err().0, Code::CredentialExpired);
        assert!(Cluster::generate().node(1, true).verify_login(&text, now).is_err());
        for at in 0..text.len() {
            let mut altered = text.clone();
            altered[at] ^= 1;
            assert!(other.verify_login(&altered, now).is_err(), "byte {at}");
        }
    }
}

#[test]
fn a_login_ends_with_its_jwt_its_key_its_admin_token_or_its_ca() {
    let (mut cluster, issuer) = (Cluster::generate(), JwtIssuer::generate("ES256", "one"));
    let node = with_jwks(&cluster, &issuer.jwks()).unwrap();
    let logins = [issuer.sign(&claims()), cluster.token.clone(), new_token()].map(|it| {
        node.sign_login(&Login { verified: verified(&node, &it), expires_unix_ms: u64::MAX })
            .unwrap()
    });
    let valid = |cluster: &Cluster, unix_s: u64| {
        cluster.save();
        node.reload().unwrap();
        logins.each_ref().map(|it| node.verify_login(it.as_bytes(), unix_s * 1000).is_ok())
    };
    cluster.secret.add_ca();
    cluster.secret.promote_ca().unwrap();
    assert_eq!(valid(&cluster, NOW_S), [true; 3]);
    assert_eq!(valid(&cluster, NOW_S + 60), [false, true, true]);
    cluster.write("jwks.json", r#"{"keys": []}"#);
    cluster.secret.reset_admin();
    assert_eq!(valid(&cluster, NOW_S), [false, false, true]);
    cluster.secret.retire_ca().unwrap();
    assert_eq!(valid(&cluster, NOW_S), [false; 3]);
}
