//! `Route`, which connects an HTTP method and path to a handler. The handler's arguments are parsed
//! from the request, and its result becomes the response. The argument and result types also
//! generate the route's OpenAPI description.

use super::conditions::{self, Undeclared};
use super::params::{AroundKey, Params, placeholder};
use super::{Api, values};
use crate::gateway::{Gateway, Problem};
use crate::http::{Answer, Later, nothing, respond, sleep};
use crate::pool::{Pool, Share};
use crate::security::Access;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::header::{ACCEPT, CONTENT_ENCODING, CONTENT_RANGE, CONTENT_TYPE, HeaderName};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use wire::Code;
use wire::auth::PrincipalId;
use wire::limits::VALUE_BYTES_MAX;

/// The media type of JSON documents.
pub const JSON: &str = "application/json";
/// The media type of raw bytes.
pub const RAW: &str = "application/octet-stream";
/// The maximum size of a request body, in bytes. It is large enough for the largest value encoded
/// as base64.
pub const BODY_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
/// The time allowed for a request body to arrive.
pub const BODY_WITHIN: Duration = Duration::from_secs(20);
const BODIES_FULL: &str = "this node's memory pool, or the caller's share of it, has no room for more request bodies. Retry later, or raise --memory";

/// One operation of the HTTP API: its method, path, access rule, documentation and handler.
pub struct Route {
    pub method: Method,
    /// The path pattern, with a `{field}` placeholder for each path parameter.
    pub path: &'static str,
    /// The `operationId` in the OpenAPI document.
    pub id: &'static str,
    /// The access rule that callers must satisfy.
    pub access: Access,
    /// True if the audit log records requests to this route.
    pub is_audited: bool,
    /// True if the route requires an `Idempotency-Key`.
    pub needs_idempotency_key: bool,
    /// The description in the OpenAPI document.
    pub about: &'static str,
    /// The OpenAPI links to follow-up operations: each operation's ID, and the parameter that it
    /// takes from this route's response.
    pub links: Vec<(&'static str, Option<Member>)>,
    pub describe_params: fn(&mut SchemaGenerator) -> Schema,
    pub describe_body: fn(&mut SchemaGenerator) -> Option<Value>,
    pub describe_responses: fn(&mut SchemaGenerator) -> Value,
    /// The part of the path before its first placeholder. `matches` compares it first, to reject
    /// most paths cheaply.
    prefix: &'static str,
    around_key: Option<AroundKey>,
    /// The conditional headers that the handler does not take as parameters. `Undeclared` handles
    /// them.
    undeclared_headers: Vec<&'static str>,
    run: Box<dyn Fn(RequestContext, Vec<u8>) -> Answering>,
}

type Answering = Later<Result<Answer, Problem>>;

/// An OpenAPI link parameter: its name, and the JSON pointer to its value in the response.
pub type Member = (&'static str, &'static str);

/// The context of an API request while it is being handled.
pub struct RequestContext {
    pub gateway: Rc<Gateway>,
    pub api: Rc<Api>,
    pub head: Parts,
    /// The connection's remote address.
    pub from: Option<SocketAddr>,
    /// A hash of the request and its `Idempotency-Key`. `None` if the request has no such key.
    pub fingerprint: Option<[u8; 16]>,
}

/// A type that is parsed from a request body.
pub trait Content: Sized {
    /// Returns the OpenAPI `requestBody`.
    fn describe(schemas: &mut SchemaGenerator) -> Option<Value>;
    fn read(head: &Parts, body: Vec<u8>) -> Result<Self, Problem>;
}

/// A type that a handler can return as its response.
pub trait Reply {
    /// Returns the OpenAPI `responses`.
    fn describe(schemas: &mut SchemaGenerator) -> Value;
    fn answer(self) -> Answer;
}

/// An API response whose body is JSON.
pub trait Document: Serialize + JsonSchema {
    const STATUS: StatusCode = StatusCode::OK;
    /// The name and description of a response header that repeats a part of the body.
    const HEADER: Option<(&'static str, &'static str)> = None;

    /// The value for [`Self::HEADER`].
    fn header(&self) -> String {
        String::new()
    }
}

/// The parameter type of a route that takes no parameters.
#[derive(Deserialize, JsonSchema)]
pub struct Plain {}

/// A JSON body. `Content-Type` is ignored, because curl sends the form type by default.
pub struct Json<T>(pub T);

/// A body of raw bytes, or of JSON if `Content-Type` says so.
pub enum RawOr<T> {
    Raw(Vec<u8>),
    Json(T),
}

impl Route {
    /// Creates a route. `line` is the method and the path, such as `GET /v1/locks/{name}`.
    /// `handler` receives the request's parameters `P` and its body `C`, and returns the reply `R`.
    pub fn new<P, C, R>(
        line: &'static str,
        id: &'static str,
        access: Access,
        about: &'static str,
        handler: impl AsyncFn(RequestContext, P, C) -> Result<R, Problem> + Copy + 'static,
    ) -> Route
    where
        P: DeserializeOwned + JsonSchema + 'static,
        C: Content + 'static,
        R: Reply + 'static,
    {
        let (method, path) = line.split_once(' ').expect("a route has a method and a path");

        // A cache key may contain `/`, so a `{key}` placeholder cannot be matched as one segment.
        // It is matched by the fixed text before and after it.
        let around_key = AroundKey::of(path);

        // Hide the handler's types behind a closure that parses its arguments and encodes its
        // reply.
        let run = move |ctx: RequestContext, body| -> Answering {
            Box::pin(async move {
                let params = P::deserialize(Params { head: &ctx.head, path, around_key });
                let params = params.map_err(|why| values::parse_problem(why.to_string()))?;
                let content = C::read(&ctx.head, body)?;
                handler(ctx, params, content).await.map(R::answer)
            })
        };

        Route {
            method: method.parse().expect("a route has a method"),
            path,
            id,
            access,
            is_audited: false,
            needs_idempotency_key: false,
            about,
            links: Vec::new(),
            describe_params: P::json_schema,
            describe_body: C::describe,
            describe_responses: R::describe,
            prefix: path.split_once('{').map_or(path, |(prefix, _)| prefix),
            around_key,
            undeclared_headers: undeclared_headers::<P>(),
            run: Box::new(run),
        }
    }

    /// Adds OpenAPI links to the follow-up operations `ids`. Each link passes on the path
    /// parameters that both routes have. If `member` is given, it also passes that value from this
    /// route's response as a parameter.
    pub fn leads_to(mut self, ids: &[&'static str], member: Option<Member>) -> Route {
        self.links.extend(ids.iter().map(|id| (*id, member)));
        self
    }

    /// Marks the `Idempotency-Key` header as required in the route's documentation.
    pub fn with_required_idempotency_key(self) -> Route {
        Route { needs_idempotency_key: true, ..self }
    }

    /// True if a request's path matches this route.
    pub fn matches(&self, path: &str) -> bool {
        if let Some(around) = self.around_key {
            return around.key(path).is_some();
        }
        if !path.starts_with(self.prefix) {
            return false;
        }

        let mut given = path.split('/');
        for part in self.path.split('/') {
            let Some(segment) = given.next() else { return false };
            if segment != part && placeholder(part).is_none() {
                return false;
            }
        }
        given.next().is_none()
    }

    /// Reads a request's body, and answers the request with this route's handler.
    pub async fn serve(
        &self,
        api: &Rc<Api>,
        from: Option<SocketAddr>,
        head: Parts,
        body: Incoming,
    ) -> Result<Answer, Problem> {
        // The body's memory stays reserved until the request has been answered.
        let mut reservation = api.gateway.reserve_body();
        let body = read_body(body, &mut reservation).await?;
        if !body.is_empty() {
            check_complete_and_uncompressed(&head)?;
        }

        // A conditional header, such as `If-Match`, is never ignored. If the handler has no
        // parameter for it, it is either refused here or applied to the handler's answer below.
        let undeclared_conditions = Undeclared::of(&head, &self.undeclared_headers)?;

        let trace = trace_id(&head);
        let fingerprint = fingerprint(api.gateway.principal(), &head, &body);
        let ctx = RequestContext {
            gateway: Rc::clone(&api.gateway),
            api: Rc::clone(api),
            head,
            from,
            fingerprint,
        };

        // The client's current trace ID belongs to the thread, which other requests share. Set it
        // for each poll of the handler.
        let mut handling = (self.run)(ctx, body);
        let traced = poll_fn(|context| client::traced(trace, || handling.as_mut().poll(context)));

        // A lost session may be the gateway's own, which must not be reported as the caller's.
        let answer = traced.await.map_err(|problem| api.gateway.attribute_session_loss(problem))?;

        match undeclared_conditions {
            None => Ok(answer),
            Some(conditions) => conditions.apply(&api.gateway, answer).await,
        }
    }
}

/// Returns the conditional headers, such as `If-Match`, for which the parameter struct `P` has no
/// field.
fn undeclared_headers<P: JsonSchema>() -> Vec<&'static str> {
    let schema = P::json_schema(&mut SchemaGenerator::default()).to_value();
    let is_undeclared = |header: &&str| schema["properties"].get(*header).is_none();
    conditions::HEADERS.into_iter().filter(is_undeclared).collect()
}

impl RequestContext {
    /// True if the request has an `Idempotency-Key` header.
    pub fn has_idempotency_key(&self) -> bool {
        self.fingerprint.is_some()
    }

    /// True if the request's `Accept` header lists `media_type`.
    pub fn accepts(&self, media_type: &str) -> bool {
        let all = self.head.headers.get_all(ACCEPT).iter().filter_map(|it| it.to_str().ok());
        all.flat_map(|it| it.split(',')).any(|it| is_of(it, media_type))
    }
}

/// Reads a request's body, and reserves its memory in `reservation`.
async fn read_body(mut body: Incoming, reservation: &mut Share<&Pool>) -> Result<Vec<u8>, Problem> {
    if body.is_end_stream() {
        return Ok(Vec::new());
    }

    let unreadable =
        |why| Problem::of(Code::BadFrame, format!("the request body could not be read: {why}"));
    let read_all = async {
        let mut bytes = Vec::new();
        loop {
            // Include the announced remainder, to refuse an oversized body before it arrives.
            let total_bytes_min = body.size_hint().lower().saturating_add(bytes.len() as u64);
            if total_bytes_min > BODY_BYTES_MAX as u64 {
                let why =
                    format!("the request body exceeds {BODY_BYTES_MAX} bytes. Send a smaller one");
                return Err(Problem::of(Code::TooLarge, why));
            }

            // Reserve memory only for the bytes that have arrived.
            let is_reserved = reservation.resize(bytes.len());
            if !is_reserved {
                return Err(Problem::of(Code::Busy, BODIES_FULL));
            }

            let Some(frame) = body.frame().await else { return Ok(bytes) };
            // A frame of trailers has no data.
            let data = frame.map_err(unreadable)?.into_data().unwrap_or_default();
            bytes.extend_from_slice(&data);
        }
    };

    let timeout = async {
        sleep(BODY_WITHIN).await;
        let why = format!("the request body did not arrive within {BODY_WITHIN:?}. Send it again");
        Err(Problem::new(StatusCode::REQUEST_TIMEOUT, Code::DeadlineExceeded, why))
    };
    futures_lite::future::or(read_all, timeout).await
}

/// Refuses a partial or compressed body, which would otherwise be stored as if it were the
/// complete, uncompressed value.
fn check_complete_and_uncompressed(head: &Parts) -> Result<(), Problem> {
    if head.headers.contains_key(CONTENT_RANGE) {
        return Err(Problem::malformed("Content-Range is not supported. Send the whole value"));
    }

    let mut codings = head.headers.get_all(CONTENT_ENCODING).iter();
    if codings
        .any(|coding| !coding.is_empty() && !coding.as_bytes().eq_ignore_ascii_case(b"identity"))
    {
        let why = "Content-Encoding is not supported. Send the body uncompressed, or omit the header to store its bytes as they are";
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, Code::BadMessage, why));
    }
    Ok(())
}

/// The trace ID from the W3C `traceparent` header if the trace is sampled, otherwise zeros.
fn trace_id(head: &Parts) -> [u8; 16] {
    let id = || {
        let text = head.headers.get("traceparent")?.to_str().ok()?;
        let [_, id, _, flags, ..] = text.split('-').collect::<Vec<_>>()[..] else { return None };
        let is_sampled = u8::from_str_radix(flags, 16).ok()? & 1 == 1;
        u128::from_str_radix(id, 16).ok().filter(|_| is_sampled && id.len() == 32)
    };
    id().unwrap_or(0).to_be_bytes()
}

/// Hashes a request with its `Idempotency-Key` and its principal. Every node computes the same
/// hash, so a retry is recognized at any node. Returns `None` if the request has no key.
pub(super) fn fingerprint(principal: PrincipalId, head: &Parts, body: &[u8]) -> Option<[u8; 16]> {
    use siphasher::sip128::{Hasher128, SipHasher13};
    use std::hash::Hasher;

    let header = |name| head.headers.get(name).map(|value| value.as_bytes());
    let key = header("idempotency-key")?;
    let target = head.uri.path_and_query()?.as_str();
    let conditions = ["if-match", "if-none-match", "tercet-lock", "tercet-fence"].map(header);
    let parts = [key, head.method.as_str().as_bytes(), target.as_bytes(), body];

    // Prefix each part with its length, so that the boundaries between parts affect the hash.
    let mut hasher = SipHasher13::new();
    for part in parts.into_iter().chain(conditions.map(Option::unwrap_or_default)) {
        hasher.write(&(part.len() as u64).to_be_bytes());
        hasher.write(part);
    }

    // Omit the anonymous principal, so that its fingerprints equal those that older releases
    // compute.
    if principal != PrincipalId::ANONYMOUS {
        hasher.write(&principal.0.to_be_bytes());
    }
    Some(hasher.finish128().as_u128().to_be_bytes())
}

/// Compares a header's media type with `media_type`, ignoring parameters and case.
fn is_of(header: &str, media_type: &str) -> bool {
    header.split(';').next().is_some_and(|it| it.trim().eq_ignore_ascii_case(media_type))
}

impl Content for () {
    fn describe(_: &mut SchemaGenerator) -> Option<Value> {
        None
    }

    fn read(_: &Parts, body: Vec<u8>) -> Result<(), Problem> {
        let why = "this operation takes no body. Put its parameters in the query string";
        if body.is_empty() { Ok(()) } else { Err(Problem::malformed(why)) }
    }
}

impl<T: DeserializeOwned + JsonSchema> Content for Json<T> {
    fn describe(schemas: &mut SchemaGenerator) -> Option<Value> {
        Some(
            json!({ "required": true, "content": { JSON: { "schema": schemas.subschema_for::<T>() } } }),
        )
    }

    fn read(_: &Parts, body: Vec<u8>) -> Result<Json<T>, Problem> {
        parse_object(&body).map(Json).map_err(values::parse_problem)
    }
}

fn parse_object<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    // Require an object, because serde would also deserialize a struct from an array.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err("the request body must be a JSON object".into());
    }

    serde_json::from_slice(body).map_err(|why| {
        // Parse again to find the path of the invalid field, so that valid requests do not pay for
        // tracking it.
        let again = &mut serde_json::Deserializer::from_slice(body);
        let named = serde_path_to_error::deserialize::<_, T>(again).err();
        let why = named.map_or_else(|| why.to_string(), |it| it.to_string());
        format!("invalid JSON request body: {why}")
    })
}

impl<T: DeserializeOwned + JsonSchema> Content for RawOr<T> {
    fn describe(schemas: &mut SchemaGenerator) -> Option<Value> {
        let mut body = Json::<T>::describe(schemas)?;
        body["content"][RAW] = json!({ "schema": { "type": "string", "format": "binary" } });
        body["description"] =
            "With any Content-Type other than application/json, the body is taken as raw bytes."
                .into();
        Some(body)
    }

    fn read(head: &Parts, body: Vec<u8>) -> Result<RawOr<T>, Problem> {
        let header = head.headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok());
        match header {
            Some(header) if is_of(header, JSON) => {
                parse_object(&body).map(RawOr::Json).map_err(|why| {
                    values::parse_problem(format!(
                        "{why}. Content-Type: {JSON} selects the envelope that /docs describes. To \
                     store your own JSON unchanged, send it with Content-Type: {RAW}"
                    ))
                })
            }
            None if body.is_empty() => Err(Problem::malformed(
                "the request has no body. To send an empty one, set a Content-Type",
            )),
            _ => Ok(RawOr::Raw(body)),
        }
    }
}

impl Reply for () {
    fn describe(_: &mut SchemaGenerator) -> Value {
        json!({ "204": { "description": "The operation succeeded." } })
    }

    fn answer(self) -> Answer {
        nothing(StatusCode::NO_CONTENT)
    }
}

impl<T: Document> Reply for T {
    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let header = |(name, what): (&str, &str)| {
            (name.into(), json!({ "description": what, "schema": { "type": "string" } }))
        };
        json!({ T::STATUS.as_str(): {
            "description": "The operation succeeded.",
            "headers": T::HEADER.into_iter().map(header).collect::<Map<_, _>>(),
            "content": { JSON: { "schema": schemas.subschema_for::<T>() } },
        }})
    }

    fn answer(self) -> Answer {
        let mut json = serde_json::to_vec(&self).expect("a document's keys are texts");
        json.push(b'\n');
        let mut answer = respond(T::STATUS, JSON, json);
        if let Some((name, _)) = T::HEADER {
            set(&mut answer, name, self.header());
        }
        answer
    }
}

/// Sets a response header. Panics if `value` is not a valid header value.
pub fn set(answer: &mut Answer, name: &'static str, value: String) {
    let name = HeaderName::try_from(name).expect("it is a header's name");
    answer.headers_mut().insert(name, value.try_into().expect("it is plain ASCII"));
}
