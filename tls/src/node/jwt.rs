//! JWTs: the issuer's keys from a JWKS file, and the check of a token against them.

use super::JwtSettings;
use crate::error::Error;
use crate::pem;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde_json::Value;
use wire::Code;
use wire::auth::Credential;

/// How far an issuer's clock may be ahead, for `nbf`.
const SKEW_MS: u64 = 60_000;
/// The most keys that are tried for one JWT. It bounds the work for a JWT without a `kid`.
const TRIED_MAX: usize = 4;

struct Key {
    id: Option<String>,
    key: DecodingKey,
    /// It names the one algorithm of this key, so a JWT cannot choose another.
    validation: Validation,
}

pub struct Verifier {
    keys: Vec<Key>,
}

impl Verifier {
    /// Reads a JWKS. Keys for encryption or for other algorithms are skipped: providers publish them in the same set.
    pub fn new(file: &[u8], settings: &JwtSettings) -> Result<Verifier, Error> {
        let set: Value = serde_json::from_str(&pem::text(file)?).map_err(|error| {
            Error::config(format!(
                "the file is not JSON ({error}). Save the document at the issuer's jwks_uri"
            ))
        })?;
        let listed = set["keys"].as_array().map_or(std::slice::from_ref(&set), Vec::as_slice);
        let mut keys = Vec::new();
        for (number, jwk) in (1..).zip(listed) {
            let Some(algorithm) = algorithm_of(jwk) else { continue };
            let key = serde_json::from_value::<Jwk>(jwk.clone()).ok();
            let key = key.and_then(|key| DecodingKey::from_jwk(&key).ok()).ok_or_else(|| {
                Error::config(format!("key {number} lacks a field, or one is not base64url"))
            })?;
            let mut validation = Validation::new(algorithm);
            validation.set_issuer(&[&settings.issuer]);
            validation.set_audience(&[&settings.audience]);
            validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
            // The library would read the clock; `named` checks the times against the caller's.
            validation.validate_exp = false;
            keys.push(Key { id: jwk["kid"].as_str().map(str::to_owned), key, validation });
        }
        if keys.is_empty() {
            return Err(Error::config(
                "the file has no signing key for RS256, ES256 or EdDSA. Save the document at the issuer's jwks_uri",
            ));
        }
        Ok(Verifier { keys })
    }

    pub fn verify(&self, jwt: &[u8], unix_ms: u64) -> Result<Credential, (Code, String)> {
        let header = jsonwebtoken::decode_header(jwt)
            .map_err(|_| invalid("is malformed, or is not signed"))?;
        let fits = |key: &&Key| {
            key.validation.algorithms == [header.alg]
                && (header.kid.is_none() || key.id.is_none() || key.id == header.kid)
        };
        let mut refusal =
            invalid("names a key or an algorithm that is not in the node's --jwt-keys");
        for key in self.keys.iter().filter(fits).take(TRIED_MAX) {
            match jsonwebtoken::decode::<Value>(jwt, &key.key, &key.validation) {
                Ok(token) => return named(&token.claims, unix_ms),
                Err(error) if *error.kind() == ErrorKind::InvalidSignature => {
                    refusal = invalid("is not signed by a key in the node's --jwt-keys");
                }
                Err(error) => return Err(explain(error.kind())),
            }
        }
        Err(refusal)
    }
}

fn algorithm_of(jwk: &Value) -> Option<Algorithm> {
    let (algorithm, names) = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
        ("RSA", _) => (Algorithm::RS256, &["RS256"][..]),
        ("EC", Some("P-256")) => (Algorithm::ES256, &["ES256"][..]),
        ("OKP", Some("Ed25519")) => (Algorithm::EdDSA, &["EdDSA"][..]),
        _ => return None,
    };
    let signs = jwk["use"].as_str().is_none_or(|purpose| purpose == "sig");
    (signs && jwk["alg"].as_str().is_none_or(|name| names.contains(&name))).then_some(algorithm)
}

/// Checks the times of verified claims.
fn named(claims: &Value, unix_ms: u64) -> Result<Credential, (Code, String)> {
    let time = |claim: &Value| match claim.as_f64() {
        Some(seconds) => Ok((seconds * 1000.0) as u64),
        None => Err(invalid("has an `exp` or `nbf` that is not a number")),
    };
    let expires_unix_ms = time(&claims["exp"])?;
    if expires_unix_ms <= unix_ms {
        return Err((Code::CredentialExpired, "the JWT has expired. Get a new one".into()));
    }
    if !claims["nbf"].is_null() && time(&claims["nbf"])? > unix_ms.saturating_add(SKEW_MS) {
        return Err(invalid("is not valid yet. Check the clocks of the node and the issuer"));
    }
    match claims["sub"].as_str() {
        Some(name) => Ok(Credential::Named { name: name.to_owned(), expires_unix_ms }),
        None => Err(invalid("has a `sub` that is not a string")),
    }
}

fn explain(error: &ErrorKind) -> (Code, String) {
    match error {
        ErrorKind::InvalidIssuer => invalid("has an `iss` that is not the node's --jwt-issuer"),
        ErrorKind::InvalidAudience => invalid("has an `aud` that is not the node's --jwt-audience"),
        ErrorKind::MissingRequiredClaim(claim) => invalid(&format!("has no valid `{claim}` claim")),
        _ => invalid("is malformed"),
    }
}

fn invalid(cause: &str) -> (Code, String) {
    (Code::CredentialRevoked, format!("the JWT {cause}"))
}
