//! The origins whose web pages may call the API from a browser (CORS).
//!
//! The browser's own checks do not prevent writes: it sends a simple POST to any address without a
//! preflight request, and only hides the response from the page. The node therefore refuses a write
//! whose `Origin` is neither the node's own nor listed in `--cors-origins`.

use crate::gateway::Problem;
use crate::http::Answer;
use hyper::StatusCode;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use wire::Code;

const TAKEN: &str = "Authorization, Content-Type, Idempotency-Key, If-Match, If-None-Match, Last-Event-ID, Prefer, Tercet-Fence, Tercet-Lock, traceparent";

/// The origins in `--cors-origins`.
pub struct Origins(Vec<String>);

impl Origins {
    pub fn new(named: &str) -> Origins {
        let each = named.split(',').map(|origin| origin.trim().trim_end_matches('/'));
        Origins(each.filter(|origin| !origin.is_empty()).map(String::from).collect())
    }

    /// Returns the request's `Origin` header if it is one of the allowed origins.
    pub fn allowed(&self, head: &Parts) -> Option<HeaderValue> {
        let origin = head.headers.get(header::ORIGIN)?;
        self.0.iter().any(|named| named == origin).then(|| origin.clone())
    }

    /// Fails for a write from a web page whose origin is neither this node's nor listed in
    /// `--cors-origins`.
    pub fn validate(&self, head: &Parts) -> Result<(), Problem> {
        let text = |name: &str| head.headers.get(name).map(|it| it.to_str().unwrap_or("?"));
        let Some(origin) = text("origin").filter(|_| !head.method.is_safe()) else { return Ok(()) };

        // A proxy may rewrite `Host`, so `Sec-Fetch-Site` is accepted too.
        let is_own = origin.split_once("://").map(|(_, host)| host) == text("host")
            || text("sec-fetch-site") == Some("same-origin");
        if is_own || self.allowed(head).is_some() {
            return Ok(());
        }

        let why = format!(
            "cross-origin writes from {origin} are not allowed. Add that origin to \
            --cors-origins"
        );
        Err(Problem::new(StatusCode::FORBIDDEN, Code::BadMessage, why))
    }
}

/// Adds the CORS headers for an allowed origin to a response, including a preflight response.
pub fn grant(origin: Option<HeaderValue>, answer: &mut Answer) {
    let Some(origin) = origin else { return };
    let headers = answer.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    headers.append(header::VARY, HeaderValue::from_static("Origin"));

    if let Some(methods) = headers.get(header::ALLOW).cloned() {
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static(TAKEN));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_may_have_spaces_around_their_commas() {
        let origins = Origins::new(" https://a.example , https://b.example/, https://c.example,");
        assert_eq!(origins.0, ["https://a.example", "https://b.example", "https://c.example"]);
    }
}
