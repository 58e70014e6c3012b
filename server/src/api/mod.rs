//! The HTTP API: locks, queues, the cache and the cluster, at any node. docs/guide/http.md has its
//! guarantees.
//!
//! # How it works
//! A [`Route`] is a method, a path and a handler. The handler's types drive both the parsing of
//! requests (`params`, `route`) and the OpenAPI document (`openapi`), so the two cannot diverge.
//! Each handler makes a few calls to the client library through the node's [`Gateway`].
//!
//! # Invariants
//! - Every route has an [`Access`] rule, which is applied before the request's body is read.
//! - Every error is a problem document with an error code of the wire protocol.
//!
//! # Limits
//! Batches across services and membership changes are available only in the library and the tool.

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
mod usage;
mod profile;
mod events;
#[cfg(test)]
mod tests;

pub use values::wait_applied;

use crate::gateway::{self, Gateway, Problem, Tenants};
use crate::http::{Answer, Site, nothing, respond};
use crate::security::audit::Audit;
use crate::security::{Access, Caller};
use engine::audit::Outcome;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_SECURITY_POLICY, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use route::Route;
use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use wire::Code;

/// The target number of rows in one page of a listing. No more rows are fetched once a page has at
/// least this many.
const PAGE_ROWS: usize = 1_000;
/// The paths of the API's documentation.
const REFERENCE_PATHS: [&str; 2] = ["/openapi.json", "/docs"];

/// The audited routes. The audit log records requests to them with the caller's token and address.
const AUDITED: [&str; 17] = [
    "backup",
    "break_lock",
    "cancel",
    "configure",
    "configure_namespace",
    "delete_prefix",
    "delete_schedule",
    "delete_topic",
    "pause",
    "profile",
    "purge",
    "redrive",
    "reschedule",
    "reset_namespace",
    "resume",
    "set_schedule",
    "transfer_leader",
];

/// The limits that the APIs of all gateway threads share.
#[derive(Default)]
pub struct Limits {
    /// A mutex that is held while a backup is streamed, so that only one is streamed at a time.
    backups: Arc<async_lock::Mutex<()>>,
    /// A mutex that is held while a profile is recorded and rendered.
    profiles: Arc<async_lock::Mutex<()>>,
}

/// One thread's routing table, and that thread's API state for each principal.
pub struct Apis {
    routes: Vec<Route>,
    reference: OnceCell<openapi::Reference>,
    tenants: Rc<Tenants<Api>>,
}

/// The state that one thread's API keeps between the requests of one principal.
pub struct Api {
    gateway: Rc<Gateway>,
    limits: Arc<Limits>,
    events: events::Events,
}

/// A guard that writes a request to the audit log on drop, so that a caller cannot avoid the record
/// by disconnecting.
struct AuditRecord<'a> {
    audit: &'a Audit,
    caller: &'a Caller,
    target: Option<String>,
}

impl AuditRecord<'_> {
    /// Keeps the request out of the audit log.
    fn discard(&mut self) {
        self.target = None;
    }
}

impl Drop for AuditRecord<'_> {
    fn drop(&mut self) {
        if let Some(target) = &self.target {
            self.audit.action(self.caller, "http request", target, Outcome::Received);
        }
    }
}

fn routes() -> Vec<Route> {
    let routes = [
        locks::routes(),
        sessions::routes(),
        queues::routes(),
        cache::routes(),
        namespaces::routes(),
        cluster::routes(),
        usage::routes(),
        profile::routes(),
    ];
    let mut routes: Vec<Route> = routes.into_iter().flatten().collect();

    for id in AUDITED {
        let route = routes.iter_mut().find(|it| it.id == id).expect("an audited route exists");
        route.is_audited = true;
    }
    routes
}

impl Apis {
    /// Builds the table of routes.
    pub fn new(site: Arc<Site>, shared: Arc<gateway::Shared>, limits: Arc<Limits>) -> Apis {
        let make =
            move |gateway| Api { gateway, limits: Arc::clone(&limits), events: Default::default() };
        Apis {
            routes: routes(),
            reference: OnceCell::new(),
            tenants: Tenants::new(site, shared, make),
        }
    }

    /// The gateway of anonymous callers.
    pub fn gateway(&self) -> &Gateway {
        &self.tenants.gateway
    }

    /// Answers a request for any path that is not the console's.
    pub async fn answer(
        &self,
        head: Parts,
        body: Incoming,
        caller: &Caller,
    ) -> Result<Answer, Problem> {
        let path = head.uri.path();
        let guard = self.gateway().guard();
        let method = if head.method == Method::HEAD { &Method::GET } else { &head.method };

        let Some(route) = self.routes.iter().find(|it| it.method == method && it.matches(path))
        else {
            return self.answer_without_route(&head, method, caller);
        };
        guard.permit(caller, route.access, method, route.path)?;
        let api = self.tenants.of(caller)?;

        // The record is written when it is dropped, even if the caller disconnects before then.
        let target = route.is_audited.then(|| format!("{method} {}", head.uri));
        let mut record = AuditRecord { audit: &guard.audit, caller, target };
        let answer = route.serve(&api, caller.address, head, body).await;

        // Do not audit denied or malformed requests: anybody could flood the log with them, and a
        // malformed query may contain a secret. Engines log a sample of their own denials.
        if matches!(answer, Err(Problem { code: Code::NotAllowed | Code::BadMessage, .. })) {
            record.discard();
        }
        answer
    }

    /// Answers a request that matches no route: with the API's documentation, with the methods that
    /// the path supports, or with 404. `method` is the request's method, but `GET` for `HEAD`.
    fn answer_without_route(
        &self,
        head: &Parts,
        method: &Method,
        caller: &Caller,
    ) -> Result<Answer, Problem> {
        let path = head.uri.path();
        let is_documentation = REFERENCE_PATHS.contains(&path);

        // Allow `OPTIONS` without authentication, because a browser's CORS preflight request never
        // has a credential.
        let access = if method == Method::OPTIONS { Access::Public } else { Access::Authenticated };
        let logged_route = if is_documentation { path } else { "(no route)" };
        self.gateway().guard().permit(caller, access, method, logged_route)?;

        if is_documentation {
            return Ok(match *method {
                Method::GET => reference(self, path),
                _ => allowed_methods(head, [&Method::GET]),
            });
        }

        let routes_of_path = || self.routes.iter().filter(|route| route.matches(path));
        if routes_of_path().next().is_some() {
            return Ok(allowed_methods(head, routes_of_path().map(|route| &route.method)));
        }

        let why = format!(
            "no route matches {path}. See /docs, and write a / in the name of a lock or a queue as %2F"
        );
        Err(Problem::new(StatusCode::NOT_FOUND, Code::UnknownKind, why))
    }
}

fn reference(apis: &Apis, path: &str) -> Answer {
    let reference = apis.reference.get_or_init(|| openapi::Reference::of(&apis.routes));
    if path != "/docs" {
        return respond(StatusCode::OK, route::JSON, reference.document.clone());
    }

    let mut page = respond(StatusCode::OK, "text/html; charset=utf-8", reference.page.clone());
    let policy = HeaderValue::from_static("default-src 'none'; style-src 'unsafe-inline'");
    page.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    page
}

/// Answers an `OPTIONS` request, or a request whose method the path does not support.
pub fn allowed_methods<'a>(head: &Parts, methods: impl IntoIterator<Item = &'a Method>) -> Answer {
    let word =
        |method: &'a Method| if method == Method::GET { "GET, HEAD" } else { method.as_str() };
    let all = methods.into_iter().map(word).chain(["OPTIONS"]).collect::<Vec<_>>().join(", ");
    let why = format!(
        "{} does not support this method. Use one of {all}. If the last / is part of a name, write it as %2F",
        head.uri.path()
    );

    let mut answer = match head.method {
        Method::OPTIONS => nothing(StatusCode::NO_CONTENT),
        _ => Problem::new(StatusCode::METHOD_NOT_ALLOWED, Code::UnknownKind, why).answer(),
    };
    answer.headers_mut().insert(ALLOW, all.try_into().expect("methods are plain words"));
    answer
}
