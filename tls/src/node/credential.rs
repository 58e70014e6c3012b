//! Converts the token or certificate that a client presents into a [`Credential`]. The engine then
//! checks the credential against the access policy.

use super::anchor::{Anchor, Handshake, Verified};
use super::state::State;
use crate::digest::sha256;
use crate::session::Remote;
use wire::Code;
use wire::auth::{Credential, PrincipalId, TokenHash};

/// The prefix of the credential that a gateway presents when it acts for a principal. The principal
/// follows the prefix.
const DELEGATION: &[u8] = b"principal:";
/// The prefixes by which a JWT is recognised. A JWT starts with a JSON object in base64. `ey`
/// results from `{` followed by a quote or a space, `ewo` from `{` and LF, and `ew0K` from `{` and
/// CRLF.
const JWT_STARTS: [&[u8]; 3] = [b"ey", b"ewo", b"ew0K"];
const CA_REMOVED: &str = "the CA of the client certificate is no longer in the node's --client-ca. Get a new certificate";
const MISSING: &str = "this node requires a credential. Use a connection string with a token, or a client certificate";

/// Determines a client's credential from what it has `presented`: a token, a JWT, or the principal
/// for which a gateway acts (a *delegation*). A client that presents nothing is identified by its
/// certificate, and may be anonymous unless a credential `is_required`.
pub fn identify(
    state: &State,
    is_required: bool,
    handshake: &Handshake,
    presented: &[u8],
    unix_ms: u64,
) -> Result<Verified, (Code, String)> {
    // Strip a byte order mark and surrounding whitespace, which a token may have if it was read
    // from a file.
    let presented = presented.strip_prefix("\u{feff}".as_bytes()).unwrap_or(presented).trim_ascii();
    if presented.is_empty() {
        return identify_by_certificate(state, is_required, handshake, unix_ms);
    }

    if let Some(principal_id) = presented.strip_prefix(DELEGATION) {
        return delegated(&handshake.remote, principal_id).map(Verified::from);
    }

    let starts_like_jwt = JWT_STARTS.iter().any(|it| presented.starts_with(it));
    if starts_like_jwt && presented.contains(&b'.') {
        let Some(jwt) = &state.jwt else {
            let text = "this node accepts no JWTs. Use a token, or start the node with --jwt-keys";
            return Err((Code::CredentialRevoked, text.into()));
        };
        return jwt.verify(presented, unix_ms);
    }

    Ok(identify_by_token(state, presented))
}

/// Recognises an initial admin token from the node secret. Any other token is left for the access
/// policy to look up.
fn identify_by_token(state: &State, token: &[u8]) -> Verified {
    // Compare hashes rather than tokens, so that timing reveals nothing about a valid token.
    let hash = TokenHash(sha256(token));
    if state.admin_hashes.contains(&hash.0) {
        return Verified { credential: Credential::Initial(hash), anchor: Some(Anchor(hash.0)) };
    }
    Credential::Token(hash).into()
}

/// Identifies a client by its certificate. A client without one is anonymous, unless a credential
/// `is_required`.
fn identify_by_certificate(
    state: &State,
    is_required: bool,
    handshake: &Handshake,
    unix_ms: u64,
) -> Result<Verified, (Code, String)> {
    // The anchor identifies the CA that verified the certificate, which a reload may have removed.
    let anchor = handshake.anchor;
    let is_ca_removed = || anchor.is_some_and(|it| !state.anchors.contains(&it));

    match &handshake.remote {
        Remote::Client { expires_unix_ms, .. } if *expires_unix_ms <= unix_ms => {
            Err((Code::CredentialExpired, "the client certificate has expired. Renew it".into()))
        }
        Remote::Client { .. } if is_ca_removed() => {
            Err((Code::CredentialRevoked, CA_REMOVED.into()))
        }
        Remote::Client { name, expires_unix_ms } => {
            let credential =
                Credential::Named { name: name.clone(), expires_unix_ms: *expires_unix_ms };
            Ok(Verified { credential, anchor })
        }
        _ if is_required => Err((Code::CredentialMissing, MISSING.into())),
        _ => Ok(Credential::Anonymous.into()),
    }
}

fn delegated(remote: &Remote, number: &[u8]) -> Result<Credential, (Code, String)> {
    if !matches!(remote, Remote::Node(_)) {
        return Err((Code::NotAllowed, "only a node may act for another principal".into()));
    }
    match str::from_utf8(number).ok().and_then(|number| number.parse().ok()) {
        Some(number) => Ok(Credential::Delegated(PrincipalId(number))),
        None => Err((Code::BadMessage, "`principal:` must be followed by a number".into())),
    }
}
