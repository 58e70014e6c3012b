//! The monitoring paths: status, metrics and health probes.

use super::response::{Answer, nothing, problem, respond};
use super::site::Site;
use crate::security::Access;
use crate::telemetry::metrics::{self, Exposition};
use crate::telemetry::status::Report;
use hyper::header::{ACCEPT, ALLOW, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use wire::Code;

/// The monitoring paths, and their access rules.
pub const MONITORING_PATHS: [(&str, Access); 4] = [
    ("/status", Access::ClusterRead),
    ("/metrics", Access::ClusterRead),
    ("/livez", Access::Public),
    ("/readyz", Access::Public),
];
const TEXT: &str = "text/plain; charset=utf-8";

/// The access rule of a path, if it is one of [`MONITORING_PATHS`].
pub fn access(path: &str) -> Option<Access> {
    MONITORING_PATHS.iter().find(|(watched, _)| *watched == path).map(|(_, access)| *access)
}

/// Answers one of [`MONITORING_PATHS`].
pub async fn answer(site: &Site, head: &Parts) -> Answer {
    let method = &head.method;
    let path = head.uri.path();
    if method != Method::GET && method != Method::HEAD {
        let detail = format!("{path} is read-only: use GET");
        let mut answer = match *method {
            Method::OPTIONS => nothing(StatusCode::NO_CONTENT),
            _ => problem(StatusCode::METHOD_NOT_ALLOWED, Code::UnknownKind, &detail, []),
        };
        answer.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
        return answer;
    }

    if path == "/livez" {
        return respond(StatusCode::OK, TEXT, "live\n");
    }

    let unready = |why: &str| problem(StatusCode::SERVICE_UNAVAILABLE, Code::NotReady, why, []);
    let Some(serving) = site.serving.get() else { return unready(&site.startup.why()) };
    let gathered = (serving.gather)().await;

    match path {
        "/status" => respond(
            StatusCode::OK,
            "application/json",
            Report::new(&serving.facts, &gathered).json(),
        ),
        "/metrics" => {
            let accepted = head.headers.get_all(ACCEPT).iter().filter_map(|it| it.to_str().ok());
            let format = Exposition::accepted(accepted);
            let text = format.of(metrics::text(&serving.facts, &gathered));
            respond(StatusCode::OK, format.media_type(), text)
        }
        // The only remaining path is `/readyz`.
        _ => match gathered.why_not_ready(&serving.facts) {
            None => respond(StatusCode::OK, TEXT, "ready\n"),
            Some(why) => unready(&why),
        },
    }
}
