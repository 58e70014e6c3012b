//! The console's cookie, and its protection against cross-site request forgery.
//!
//! A browser sends a cookie to every port of a host, so other services on that host can see it. The
//! cookie therefore contains a signed `tls::Login` instead of the token, and is accepted only for
//! the kinds of request that the console makes. Revoking the token ends the login.

use hyper::header::{COOKIE, HOST, HeaderValue, ORIGIN};
use hyper::{HeaderMap, Method};
use std::time::Duration;

/// The cookie's name. Because of the `__Host-` prefix, browsers let only this exact host set it,
/// and only over TLS.
pub const COOKIE_NAME: &str = "__Host-tercet";
const ATTRIBUTES: &str = "Path=/; Secure; HttpOnly; SameSite=Strict";
/// The time after which a login expires.
pub const LOGIN_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// Returns the signed login from a request's cookie, if there is one.
pub fn login(headers: &HeaderMap) -> Option<&[u8]> {
    let cookies = headers.get_all(COOKIE).iter().flat_map(|it| it.as_bytes().split(|b| *b == b';'));
    let mut named = cookies.filter_map(|it| it.trim_ascii().strip_prefix(COOKIE_NAME.as_bytes()));
    named.find_map(|rest| rest.strip_prefix(b"=")).filter(|login| !login.is_empty())
}

/// True if the login cookie may authenticate this request: a console page, the API's documentation,
/// or an API call that a console button makes.
pub fn is_console(method: &Method, path: &str) -> bool {
    let segments: Vec<&str> = path.split('/').skip(1).collect();
    match segments[..] {
        ["console", ..] | ["" | "docs" | "openapi.json"] => true,
        ["v1", "cache", key] => method == Method::DELETE && !key.is_empty(),
        ["v1", "cluster", "profile"] => method == Method::GET,
        ["v1", "cluster", "moves"]
        | ["v1", "locks", _, "break"]
        | ["v1", "queues", _, "pause" | "resume" | "purge" | "redrive" | "push"] => {
            method == Method::POST
        }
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
/// `SameSite` alone is not enough, because all ports of a host, and all hosts of a domain, are one
/// site.
pub fn is_same_origin(headers: &HeaderMap) -> bool {
    // Prefer `Sec-Fetch-Site`, because it is correct even behind a proxy that rewrites `Host`.
    if let Some(site) = headers.get("sec-fetch-site") {
        return site == "same-origin";
    }
    let origin = headers.get(ORIGIN).and_then(|it| it.to_str().ok()?.split_once("://"));
    origin.zip(headers.get(HOST)).is_some_and(|((_, origin), host)| host == origin)
}

/// True if the request's headers show that a page of another origin made it. Non-browser clients
/// send no such headers, and get false.
pub fn is_cross_origin(headers: &HeaderMap) -> bool {
    (headers.contains_key(ORIGIN) || headers.contains_key("sec-fetch-site"))
        && !is_same_origin(headers)
}
