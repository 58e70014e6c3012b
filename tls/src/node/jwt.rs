//! Verifies a JWT against the issuer's keys.

use super::JwtSettings;
use super::anchor::{Anchor, Verified};
use super::jwks::{self, Key};
use crate::error::Error;
use jsonwebtoken::Validation;
use jsonwebtoken::errors::ErrorKind;
use serde_json::Value;
use wire::Code;
use wire::auth::Credential;

/// The tolerance for an issuer's clock that runs ahead, applied to the `nbf` claim.
const SKEW_MS: u64 = 60_000;
/// The maximum number of keys that are tried for one JWT. It bounds the work for a JWT without a
/// `kid`.
const KEYS_TRIED_MAX: usize = 4;

pub struct Verifier {
    keys: Vec<Key>,
    validation: Validation,
    /// Warnings about the keys in the file that cannot be used.
    pub warnings: Vec<String>,
}

impl Verifier {
    /// Creates a verifier from the contents of a JSON Web Key Set (JWKS) file.
    pub fn new(file: &[u8], settings: &JwtSettings) -> Result<Verifier, Error> {
        let (keys, warnings) = jwks::read(file)?;
        let mut validation = Validation::default();
        validation.set_issuer(&[&settings.issuer]);
        validation.set_audience(&[&settings.audience]);
        validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);

        // Disable the library's expiry check, because it reads the system clock. The function
        // `credential_from_claims` checks `exp` instead, against the time passed to `verify`.
        validation.validate_exp = false;
        Ok(Verifier { keys, validation, warnings })
    }

    pub fn anchors(&self) -> impl Iterator<Item = Anchor> {
        self.keys.iter().map(|key| key.anchor)
    }

    /// Checks a JWT's signature and claims, and returns the credential that it names.
    pub fn verify(&self, jwt: &[u8], unix_ms: u64) -> Result<Verified, (Code, String)> {
        let header = jsonwebtoken::decode_header(jwt)
            .map_err(|_| invalid("is malformed, or is not signed"))?;

        // Key ids are compared only if both the JWT and the key have one.
        let fits = |key: &&Key| {
            key.algorithms.contains(&header.alg)
                && (header.kid.is_none() || key.id.is_none() || key.id == header.kid)
        };

        // Try the keys that fit. Only a wrong signature is a reason to try the next one.
        let mut refusal =
            invalid("names a key or an algorithm that is not in the node's --jwt-keys");
        for key in self.keys.iter().filter(fits).take(KEYS_TRIED_MAX) {
            let mut validation = self.validation.clone();
            validation.algorithms.clone_from(&key.algorithms);
            match jsonwebtoken::decode::<Value>(jwt, &key.key, &validation) {
                Ok(token) => {
                    let credential = credential_from_claims(&token.claims, unix_ms)?;
                    return Ok(Verified { credential, anchor: Some(key.anchor) });
                }
                Err(error) if *error.kind() == ErrorKind::InvalidSignature => {
                    refusal = invalid("is not signed by a key in the node's --jwt-keys");
                }
                Err(error) => return Err(explain(error.kind())),
            }
        }
        Err(refusal)
    }
}

/// Checks `exp` and `nbf` of a JWT whose signature is verified, and returns the credential for its
/// subject.
fn credential_from_claims(claims: &Value, unix_ms: u64) -> Result<Credential, (Code, String)> {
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
