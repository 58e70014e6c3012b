//! Parses a JWKS file, which has the public keys that verify clients' JWTs.
//!
//! Any well-formed key set is accepted, even an empty one. If a reload refused the file, the node
//! would keep its previous keys, including one that the operator has just removed. Keys that cannot
//! be used are skipped, as RFC 7517 asks.

use super::anchor::Anchor;
use crate::error::Error;
use crate::pem;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm::{
    self, ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512,
};
use jsonwebtoken::DecodingKey;
use serde_json::Value;

const REMEDY: &str = "Save the document at the issuer's jwks_uri";

pub struct Key {
    pub id: Option<String>,
    pub key: DecodingKey,
    /// The algorithms allowed with this key: the one in its `alg` field, or else all that fit its
    /// key type. A JWT cannot choose another.
    pub algorithms: Vec<Algorithm>,
    pub anchor: Anchor,
}

/// Parses a JWK set or a single JWK. Returns the usable keys, and warnings about the unusable ones.
pub fn read(file: &[u8]) -> Result<(Vec<Key>, Vec<String>), Error> {
    let set: Value = serde_json::from_str(&pem::text(file)?)
        .map_err(|error| Error::config(format!("the file is not JSON ({error}). {REMEDY}")))?;
    let listed = match set["keys"].as_array() {
        Some(listed) => listed.as_slice(),
        None if set["kty"].is_string() => std::slice::from_ref(&set),
        None => return Err(Error::config(format!("the file has no array `keys`. {REMEDY}"))),
    };

    let mut keys = Vec::new();
    let mut warnings = Vec::new();
    for (number, jwk) in (1..).zip(listed) {
        // Skip keys that are not for signing, without a warning. Providers publish their encryption
        // keys in the same set.
        if jwk["use"].as_str().is_some_and(|purpose| purpose != "sig") {
            continue;
        }
        match read_key(jwk) {
            Ok(key) => keys.push(key),
            Err(why) => warnings.push(format!("key {number} of --jwt-keys is ignored: {why}")),
        }
    }

    if keys.is_empty() {
        warnings.push(format!("--jwt-keys has no signing key, so every JWT is refused. {REMEDY}"));
    }
    Ok((keys, warnings))
}

/// Parses one JWK. The error says why the key is unusable.
fn read_key(jwk: &Value) -> Result<Key, String> {
    let (key, public_bytes, mut algorithms) = match (jwk["kty"].as_str(), jwk["crv"].as_str()) {
        (Some("RSA"), _) => {
            let modulus = integer(jwk, "n")?;
            let exponent = integer(jwk, "e")?;
            let bits = modulus.len() * 8;
            if !(2048..=8192).contains(&bits) {
                return Err(format!("it has {bits} bits, and an RSA key needs 2048 to 8192"));
            }
            let key = DecodingKey::from_rsa_raw_components(&modulus, &exponent);
            (key, modulus, vec![RS256, RS384, RS512, PS256, PS384, PS512])
        }
        (Some("EC"), Some(curve @ ("P-256" | "P-384"))) => {
            // Encode the public key as an uncompressed SEC 1 curve point: the byte 4, followed by
            // `x` and `y`.
            let point = [vec![4], field(jwk, "x")?, field(jwk, "y")?].concat();
            let algorithm = if curve == "P-256" { ES256 } else { ES384 };
            (DecodingKey::from_ec_der(&point), point, vec![algorithm])
        }
        (Some("OKP"), Some("Ed25519")) => {
            let point = field(jwk, "x")?;
            (DecodingKey::from_ed_der(&point), point, vec![EdDSA])
        }
        _ => return Err("it is not an RSA, P-256, P-384 or Ed25519 key".into()),
    };

    // A key that names its algorithm may be used only with that one.
    if let Some(name) = jwk["alg"].as_str() {
        match name.parse::<Algorithm>() {
            Ok(named) if algorithms.contains(&named) => algorithms = vec![named],
            _ => return Err(format!("its `alg` is {name:?}, and must be one of {algorithms:?}")),
        }
    }

    let id = jwk["kid"].as_str().map(str::to_owned);
    Ok(Key { id, key, algorithms, anchor: Anchor::of(&[b"jwk", &public_bytes]) })
}

/// Decodes a base64url field. Padding and the standard base64 alphabet are accepted too, because
/// some issuers use them.
fn field(jwk: &Value, name: &str) -> Result<Vec<u8>, String> {
    let text = jwk[name].as_str().ok_or_else(|| format!("it has no field `{name}`"))?;
    let text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
    URL_SAFE_NO_PAD.decode(text).map_err(|_| format!("its field `{name}` is not base64url"))
}

/// Decodes a big-endian unsigned integer. Leading zeros are removed, because some issuers prepend a
/// sign byte.
fn integer(jwk: &Value, name: &str) -> Result<Vec<u8>, String> {
    Ok(field(jwk, name)?.into_iter().skip_while(|byte| *byte == 0).collect())
}
