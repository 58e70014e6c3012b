//! The console's cookie, and its protection against cross-site request forgery.
//!
//! The cookie contains the token itself. So every node can verify it, and revoking the token ends the login.

use hyper::HeaderMap;
use hyper::header::{COOKIE, HOST, HeaderValue, ORIGIN};

/// The cookie's name. With this prefix a browser lets no other host, and no page without TLS, set it.
pub const COOKIE_NAME: &str = "__Host-tercet";
const ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Strict";
/// The longest token that browsers store in a cookie of this name, in bytes.
const TOKEN_BYTES_MAX: usize = 4_000;

/// The token in a request's cookie.
pub fn token(headers: &HeaderMap) -> Option<&[u8]> {
    let cookies = headers.get_all(COOKIE).iter().flat_map(|it| it.as_bytes().split(|b| *b == b';'));
    let mut named = cookies.filter_map(|it| it.trim_ascii().strip_prefix(COOKIE_NAME.as_bytes()));
    named.find_map(|rest| rest.strip_prefix(b"=")).filter(|token| !token.is_empty())
}

/// The `Set-Cookie` value that stores a token until the browser closes. `None` if a cookie cannot hold the token.
pub fn store(token: &str) -> Option<HeaderValue> {
    let is_plain = token.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.=".contains(&b));
    let fits = is_plain && (1..=TOKEN_BYTES_MAX).contains(&token.len());
    let cookie = fits.then(|| format!("{COOKIE_NAME}={token}; {ATTRIBUTES}"))?;
    let mut value = HeaderValue::try_from(cookie).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// The `Set-Cookie` value that deletes the cookie.
pub fn delete() -> HeaderValue {
    format!("{COOKIE_NAME}=; Max-Age=0; {ATTRIBUTES}").try_into().expect("it is plain ASCII")
}

/// Whether a browser states that a page of this origin made the request.
///
/// `SameSite` alone is not enough, because all ports of a host, and all hosts of a domain, are one site.
pub fn is_same_origin(headers: &HeaderMap) -> bool {
    // This header is right even behind a proxy that rewrites `Host`.
    if let Some(site) = headers.get("sec-fetch-site") {
        return site == "same-origin";
    }
    let origin = headers.get(ORIGIN).and_then(|it| it.to_str().ok()?.split_once("://"));
    origin.zip(headers.get(HOST)).is_some_and(|((_, origin), host)| host == origin)
}

/// Whether a browser states that a page of another origin made the request. Programs state nothing.
pub fn is_cross_origin(headers: &HeaderMap) -> bool {
    (headers.contains_key(ORIGIN) || headers.contains_key("sec-fetch-site"))
        && !is_same_origin(headers)
}
