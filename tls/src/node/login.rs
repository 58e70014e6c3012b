//! A console login: a signed, expiring statement that a credential was verified.
//!
//! The login is stored in a browser cookie. It contains a token's hash or a principal's name, but
//! never the token, so it cannot serve as a credential on the node's other ports. Its HMAC key is
//! derived from a node CA's key, so every node can check the login until that CA is retired. Its
//! text is five fields with dots between them:
//!
//! ```text
//! EXPIRY_UNIX_MS . initial|token|named . HASH_OR_NAME . ANCHOR . HMAC      the last three in base64url
//! ```

use super::anchor::{Anchor, Verified};
use crate::issue::authority::Authority;
use aws_lc_rs::hmac::{self, HMAC_SHA256, Key};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use wire::auth::{Credential, TokenHash};

/// The signed content of a console login: a credential and an expiry time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Login {
    /// The credential with which the user logged in.
    pub verified: Verified,
    /// The time at which the login expires.
    pub expires_unix_ms: u64,
}

pub fn key(ca: &Authority) -> Key {
    let derived = hmac::sign(&Key::new(HMAC_SHA256, ca.key.secret_der()), b"tercet console login");
    Key::new(HMAC_SHA256, derived.as_ref())
}

/// Encodes and signs a login. Returns `None` for an anonymous or delegated credential.
pub fn sign(key: &Key, login: &Login) -> Option<String> {
    let (kind, subject, expires) = match &login.verified.credential {
        Credential::Initial(hash) => ("initial", &hash.0[..], u64::MAX),
        Credential::Token(hash) => ("token", &hash.0[..], u64::MAX),
        Credential::Named { name, expires_unix_ms } => ("named", name.as_bytes(), *expires_unix_ms),
        Credential::Anonymous | Credential::Delegated(_) => return None,
    };

    let expires = expires.min(login.expires_unix_ms);
    let subject = BASE64.encode(subject);
    let anchor = login.verified.anchor.map(|it| BASE64.encode(it.0)).unwrap_or_default();
    let signed = format!("{expires}.{kind}.{subject}.{anchor}");
    let tag = BASE64.encode(hmac::sign(key, signed.as_bytes()));
    Some(format!("{signed}.{tag}"))
}

/// Verifies and decodes a login. Returns `None` unless one of `keys` signed it.
pub fn open(keys: &[Key], text: &[u8]) -> Option<Login> {
    let (signed, tag) = str::from_utf8(text).ok()?.rsplit_once('.')?;
    let tag = BASE64.decode(tag).ok()?;
    let is_signed = keys.iter().any(|key| hmac::verify(key, signed.as_bytes(), &tag).is_ok());
    if !is_signed {
        return None;
    }

    let fields: Vec<&str> = signed.split('.').collect();
    let [expires, kind, subject, anchor] = fields[..] else { return None };
    let expires_unix_ms = expires.parse().ok()?;
    let subject = BASE64.decode(subject).ok()?;

    let credential = match kind {
        "initial" => Credential::Initial(TokenHash(subject.try_into().ok()?)),
        "token" => Credential::Token(TokenHash(subject.try_into().ok()?)),
        "named" => Credential::Named { name: String::from_utf8(subject).ok()?, expires_unix_ms },
        _ => return None,
    };
    let anchor = match anchor {
        "" => None,
        hash => Some(Anchor(BASE64.decode(hash).ok()?.try_into().ok()?)),
    };
    Some(Login { verified: Verified { credential, anchor }, expires_unix_ms })
}
