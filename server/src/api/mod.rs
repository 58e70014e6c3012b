//! The HTTP API: locks, queues, the cache and the cluster, at any node. docs/guide/http.md says what it promises.
//!
//! # How it works
//! A [`Route`] is a method, a path and a function. The function's types say what it takes and what it gives. Requests are read by those
//! types (`params`, `route`), and the OpenAPI document is written from them (`openapi`). So the two can't part. Each function
//! is a few calls of the client library, by the node's [`Gateway`].
//!
//! # Invariants
//! - Every error is a problem document with a code of the wire.
//!
//! # Left out
//! Batches over several services, and changes of the cluster's nodes. The library and the tool have those.

mod values;
mod params;
mod conditions;
mod route;
mod openapi;

mod sessions;
mod locks;
mod queues;
mod cache;
mod namespaces;
mod cluster;
mod events;

pub use values::wait_applied;

use crate::gateway::{Gateway, Problem};
use crate::http::{Answer, nothing, respond};
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_SECURITY_POLICY, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use route::Route;
use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use wire::Code;

/// A page of a list ends once it has so many rows.
const PAGE_ROWS: usize = 1_000;

/// The limits that the APIs of all gateway threads share.
#[derive(Default)]
pub struct Limits {
    /// Bytes of the bodies of all requests that are not answered yet.
    bodies_bytes: AtomicUsize,
    /// Held while a backup is given.
    backups: Arc<async_lock::Mutex<()>>,
}

/// What one thread's API keeps between requests.
pub struct Api {
    gateway: Rc<Gateway>,
    routes: Vec<Route>,
    reference: OnceCell<openapi::Reference>,
    limits: Arc<Limits>,
    events: events::Events,
}

impl Api {
    /// Builds the table of routes.
    pub fn new(gateway: Rc<Gateway>, limits: Arc<Limits>) -> Api {
        let routes = [
            locks::routes(),
            sessions::routes(),
            queues::routes(),
            cache::routes(),
            namespaces::routes(),
            cluster::routes(),
        ];
        let (reference, events) = Default::default();
        let routes = routes.into_iter().flatten().collect();
        Api { gateway, routes, reference, limits, events }
    }
}

/// Answers a request for any path that is not the console's.
pub async fn answer(api: &Rc<Api>, head: Parts, body: Incoming) -> Result<Answer, Problem> {
    let path = head.uri.path();
    let method = if head.method == Method::HEAD { &Method::GET } else { &head.method };
    if path == "/openapi.json" || path == "/docs" {
        return Ok(match *method {
            Method::GET => reference(api, path),
            _ => other_method(&head, [&Method::GET]),
        });
    }
    let here = || api.routes.iter().filter(|route| route.matches(path));
    if let Some(route) = api.routes.iter().find(|it| it.method == method && it.matches(path)) {
        return route.serve(api, head, body).await;
    }
    if here().next().is_some() {
        return Ok(other_method(&head, here().map(|route| &route.method)));
    }
    let why = format!(
        "no route matches {path}. See /docs, and write a / in the name of a lock or a queue as %2F"
    );
    Err(Problem::new(StatusCode::NOT_FOUND, Code::UnknownKind, why))
}

fn reference(api: &Api, path: &str) -> Answer {
    let reference = api.reference.get_or_init(|| openapi::Reference::of(&api.routes));
    if path != "/docs" {
        return respond(StatusCode::OK, route::JSON, reference.document.clone());
    }
    let mut page = respond(StatusCode::OK, "text/html; charset=utf-8", reference.page.clone());
    let policy = HeaderValue::from_static("default-src 'none'; style-src 'unsafe-inline'");
    page.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    page
}

/// Answers `OPTIONS`, or a method that the path does not have.
pub fn other_method<'a>(head: &Parts, methods: impl IntoIterator<Item = &'a Method>) -> Answer {
    let word =
        |method: &'a Method| if method == Method::GET { "GET, HEAD" } else { method.as_str() };
    let all = methods.into_iter().map(word).chain(["OPTIONS"]).collect::<Vec<_>>().join(", ");
    let why = format!("{} does not support this method. Use one of {all}", head.uri.path());
    let mut answer = match head.method {
        Method::OPTIONS => nothing(StatusCode::NO_CONTENT),
        _ => Problem::new(StatusCode::METHOD_NOT_ALLOWED, Code::UnknownKind, why).answer(),
    };
    answer.headers_mut().insert(ALLOW, all.try_into().expect("methods are plain words"));
    answer
}
