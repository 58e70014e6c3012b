//! Fuzzes credential checks with arbitrary bytes, which must never authenticate, and with correctly
//! signed JWTs that have arbitrary claims.
#![no_main]

use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};
use std::sync::LazyLock;
use tls::testing::{Cluster, JwtIssuer};
use tls::{JwtSettings, Remote, Security, Settings};
use wire::auth::Credential;

const NOW_MS: u64 = 1_000_000;

static NODE: LazyLock<(Security, JwtIssuer)> = LazyLock::new(|| {
    let (cluster, signer) = (Cluster::generate(), JwtIssuer::generate("EdDSA", "key"));
    let (keys, issuer, audience) = (cluster.write("jwks", signer.jwks()), "i".into(), "a".into());
    let jwt = Some(JwtSettings { keys, issuer, audience });
    let node = Security::load(Settings { jwt, ..cluster.settings(true) }, 1);
    (node.expect("the files are valid"), signer)
});

fuzz_target!(|bytes: &[u8]| {
    let (node, signer) = &*NODE;
    let credential = node.credential(&Remote::Unknown, bytes, NOW_MS);
    assert!(matches!(credential, Ok(Credential::Token(_)) | Err(_)), "{credential:?}");
    let _ = node.credential(&Remote::Node(2), bytes, NOW_MS);

    let Some((&which, text)) = bytes.split_first() else { return };
    let Ok(value) = serde_json::from_slice::<Value>(text) else { return };
    let mut claims = json!({ "sub": "s", "iss": "i", "aud": "a", "exp": 2000 });
    claims[["sub", "iss", "aud", "exp", "nbf"][usize::from(which) % 5]] = value;
    match node.credential(&Remote::Unknown, signer.sign(&claims).as_bytes(), NOW_MS) {
        Ok(Credential::Named { name, expires_unix_ms }) => {
            assert!(claims["sub"] == name && expires_unix_ms > NOW_MS);
            for (claim, wanted) in [(&claims["iss"], json!("i")), (&claims["aud"], json!("a"))] {
                assert!(
                    *claim == wanted || claim.as_array().is_some_and(|it| it.contains(&wanted))
                );
            }
        }
        other => assert!(other.is_err()),
    }
});
