//! The console's cookie, and its protection against cross-site request forgery.
//!
//! A browser sends a cookie to every port of its host. So the cookie contains a signed [`tls::Login`] instead of the token,
//! and counts only for the requests that the console makes. Revoking the token ends the login.

use hyper::header::{COOKIE, HOST, HeaderValue, ORIGIN};
use hyper::{HeaderMap, Method};
use std::time::Duration;

/// The cookie's name. With this prefix a browser lets no other host, and no page without TLS, set it.
pub const COOKIE_NAME: &str = "__Host-tercet";
const ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Strict";
/// The time after which a login expires.
pub const LOGIN_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// The login in a request's cookie.
pub fn login(headers: &HeaderMap) -> Option<&[u8]> {
    let cookies = headers.get_all(COOKIE).iter().flat_map(|it| it.as_bytes().split(|b| *b == b';'));
    let mut named = cookies.filter_map(|it| it.trim_ascii().strip_prefix(COOKIE_NAME.as_bytes()));
    named.find_map(|rest| rest.strip_prefix(b"=")).filter(|login| !login.is_empty())
}

/// Whether a request is one of the console's: a page, the API's documentation, or the call behind a button.
pub fn is_console(method: &Method, path: &str) -> bool {
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    match segments[..] {
        ["console", ..] | ["" | "docs" | "openapi.json"] => true,
        ["v1", "cache", key] => method == Method::DELETE && !key.is_empty(),
        ["v1", "cluster", "moves"]
        | ["v1", "locks", _, "break"]
        | ["v1", "queues", _, "pause" | "resume" | "purge" | "redrive"] => method == Method::POST,
        _ => false,
    }
}

/// The `Set-Cookie` value that stores a signed login until the browser closes.
pub fn store(login: &str) -> HeaderValue {
    let cookie = format!("{COOKIE_NAME}={login}; {ATTRIBUTES}");
    let mut value = HeaderValue::try_from(cookie).expect("a login is plain ASCII");
    value.set_sensitive(true);
    value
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
