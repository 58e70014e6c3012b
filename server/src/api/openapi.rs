//! Generates the OpenAPI 3.1 document from the routes' types, and renders it as an HTML page.

use super::params::{Place, placeholder};
use super::route::{Member, Route};
use crate::gateway::Problem;
use crate::gateway::problem::status_of;
use crate::http::MONITORING_PATHS;
use crate::security::{Access, browser};
use askama::Template;
use hyper::body::Bytes;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};
use wire::Code;

const ABOUT: &str = "Distributed locks, durable queues and a coherent cache. Any node accepts \
    any request. Names are byte strings, percent-encoded in URLs. In JSON, only %, control \
    characters and invalid UTF-8 are percent-encoded. Fencing tokens, versions and ids are \
    decimal strings. Durations are written as 250ms, 10s, 5m or 2h. A cache key in a path may \
    contain a plain /, unless it starts with -/ or ends with /increment, /append or /touch. \
    No operation ignores If-Match, If-None-Match, \
    Tercet-Lock or Tercet-Fence: every GET evaluates them, and any other operation returns 422 \
    for one that is not among its parameters. A node that requires security takes only HTTPS, \
    with a token or a JWT in the header Authorization: Bearer, or with a client certificate.";
/// The error responses that any operation may return.
const FAILURES: [(&str, &str); 13] = [
    ("400", "The request does not match its schema."),
    ("401", "The credential is missing, expired or revoked."),
    (
        "403",
        "The caller lacks a permission, the session belongs to another principal, or a \
        cross-origin write came from an origin that is not in --cors-origins.",
    ),
    ("404", "The route or the object does not exist."),
    ("408", "The request did not arrive in time."),
    (
        "409",
        "The request conflicts with the current state, such as a held lock or a stale receipt.",
    ),
    ("412", "A version or a fencing token does not match."),
    ("413", "The body is too large."),
    ("415", "The body has a Content-Encoding."),
    (
        "422",
        "The request matches its schema, but a value is out of range or conflicts with \
        another.",
    ),
    (
        "429",
        "A limit was reached, and the request had no effect. Retry after the time in \
        Retry-After.",
    ),
    (
        "503",
        "The cluster is unavailable. The request had no effect, except that a waiting \
        acquire may have been granted to its session.",
    ),
    (
        "504",
        "The outcome is unknown. Retry with the same Idempotency-Key, or check the current \
        state.",
    ),
];
const SCHEMAS: &str = "/components/schemas";

/// The bodies of `/openapi.json` and `/docs`.
pub struct Reference {
    pub document: Bytes,
    pub page: Bytes,
}

impl Reference {
    pub fn of(routes: &[Route]) -> Reference {
        let document = document(routes);
        let page = Page::of(routes, &document).render().expect("a string takes all");
        let document =
            serde_json::to_vec_pretty(&DefaultFirst(&document)).expect("it is JSON already");
        Reference { document: document.into(), page: page.into() }
    }
}

/// A wrapper that serializes the OpenAPI document with each media type marked `x-default` before
/// its siblings. The order matters because generated clients send `Accept: */*` and expect the
/// first listed media type in response.
struct DefaultFirst<'a>(&'a Value);

impl Serialize for DefaultFirst<'_> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Value::Object(members) = self.0 else { return self.0.serialize(out) };
        let mut members = Vec::from_iter(members);
        members.sort_by_key(|(_, member)| member["x-default"] != true);
        out.collect_map(members.into_iter().map(|(name, member)| (name, DefaultFirst(member))))
    }
}

/// Builds the OpenAPI document.
pub(super) fn document(routes: &[Route]) -> Value {
    // The schemas of requests are inlined. Those of responses refer to the document's components.
    let settings = SchemaSettings::draft2020_12().with(|it| it.definitions_path = SCHEMAS.into());
    let mut request_schemas =
        settings.clone().for_deserialize().with(|it| it.inline_subschemas = true).into_generator();
    let mut response_schemas = settings.for_serialize().into_generator();

    let mut paths = json!({});
    for route in routes {
        let method = route.method.as_str().to_lowercase();
        paths[route.path][method] =
            operation(route, routes, &mut request_schemas, &mut response_schemas);
    }

    // The generator has collected the schemas that the responses above refer to.
    let apply_transforms = true;
    let mut schemas = response_schemas.take_definitions(apply_transforms);
    schemas.insert("Problem".into(), Problem::schema());
    let failure = |(status, what): (&str, &str)| {
        let schema = json!({ "schema": { "$ref": format!("#{SCHEMAS}/Problem") } });
        let content = json!({ "application/problem+json": schema });
        (format!("Problem{status}"), json!({ "description": what, "content": content }))
    };

    json!({
        "openapi": "3.1.0",
        "info": { "title": "Tercet", "version": env!("CARGO_PKG_VERSION"), "description": ABOUT },
        "paths": paths,
        "x-other-paths": other_paths(),
        // The empty alternative is for nodes that do not require security.
        "security": [{ "bearer": [] }, { "clientCertificate": [] }, { "consoleCookie": [] }, {}],
        "components": {
            "schemas": schemas,
            "responses": Map::from_iter(FAILURES.map(failure)),
            "securitySchemes": security_schemes(),
        },
    })
}

fn security_schemes() -> Value {
    json!({
        "bearer": { "type": "http", "scheme": "bearer", "description": "A token from tercet auth token create, or a JWT." },
        "clientCertificate": { "type": "mutualTLS", "description": "A certificate from a CA in --client-ca, whose common name is the principal's name." },
        "consoleCookie": { "type": "apiKey", "in": "cookie", "name": browser::COOKIE_NAME, "description": "The console's login. It is valid only for the calls behind the console's buttons." },
    })
}

/// Returns the access rules of the HTTP paths that are not OpenAPI operations.
fn other_paths() -> Map<String, Value> {
    let reference = super::REFERENCE_PATHS.map(|path| (path, Access::Authenticated));
    let all = MONITORING_PATHS
        .into_iter()
        .chain(reference)
        .chain([("/console/cluster", Access::ClusterRead)]);
    all.map(|(path, access)| (path.into(), access.slug().into())).collect()
}

/// Builds the OpenAPI operation of `route`. Its links lead to other routes in `routes`.
fn operation(
    route: &Route,
    routes: &[Route],
    request_schemas: &mut SchemaGenerator,
    response_schemas: &mut SchemaGenerator,
) -> Value {
    // The first sentence is the summary.
    let (summary, description) = route.about.split_once(". ").unwrap_or((route.about, ""));

    // The links belong to the first response, which is the one for success.
    let mut responses = (route.describe_responses)(response_schemas);
    let success = responses.as_object_mut().and_then(|all| all.values_mut().next());
    let success = success.expect("an operation has a reply");
    for (target_id, passed_value) in &route.links {
        let target = routes.iter().find(|it| it.id == *target_id).expect("a link leads to a route");
        success["links"][target_id] = link(route, target, *passed_value);
    }

    for (status, _) in FAILURES {
        responses[status] = json!({ "$ref": format!("#/components/responses/Problem{status}") });
    }

    let mut operation = json!({
        "operationId": route.id,
        "tags": [tag(route)],
        "summary": summary.trim_end_matches('.'),
        "description": description,
        "parameters": parameters(route, request_schemas),
        "responses": responses,
        "x-access": route.access.slug(),
    });
    if let Some(body) = (route.describe_body)(request_schemas) {
        operation["requestBody"] = body;
    }
    operation
}

/// Returns the OpenAPI link from the response of `from` to the operation `to`.
fn link(from: &Route, to: &Route, member: Option<Member>) -> Value {
    let mut params = json!({});
    for field in to.path.split('/').filter_map(placeholder) {
        if Place::of(field, from.path) == Place::Path {
            params[field] = format!("$request.path.{field}").into();
        }
    }
    if let Some((param, pointer)) = member {
        params[param] = format!("$response.body#{pointer}").into();
    }
    json!({ "operationId": to.id, "parameters": params })
}

fn tag(route: &Route) -> &'static str {
    route.path.split('/').nth(2).expect("a path begins with /v1/")
}

/// Converts each field of a route's parameter struct to an OpenAPI parameter.
fn parameters(route: &Route, schemas: &mut SchemaGenerator) -> Vec<Value> {
    let struct_schema = (route.describe_params)(schemas).to_value();
    let parameter = |(name, field): (&String, &Value)| {
        let mut schema = field.clone();
        let description = schema.as_object_mut().and_then(|it| it.remove("description"));
        remove_null(&mut schema);

        let place = match Place::of(name, route.path) {
            Place::Path => "path",
            Place::Header => "header",
            Place::Query => "query",
        };
        let required = is_required(&struct_schema, name)
            || (route.needs_idempotency_key && name == "Idempotency-Key");
        json!({ "name": name, "in": place, "required": required, "description": description, "schema": schema })
    };

    // Path parameters come first and headers last. In each place, the required ones come first.
    let mut parameters: Vec<Value> = fields(&struct_schema["properties"]).map(parameter).collect();
    parameters.sort_by_key(|it| {
        let place_rank = match it["in"].as_str() {
            Some("path") => 0,
            Some("header") => 2,
            _ => 1,
        };
        let is_optional = it["required"] != true;
        (place_rank, is_optional)
    });
    parameters
}

/// Removes `null` from the values that an optional parameter's schema allows, because a request can
/// only omit a parameter.
fn remove_null(schema: &mut Value) {
    // `[type, "null"]` becomes `type`.
    if let Some(first) = schema["type"].get(0).cloned() {
        schema["type"] = first;
    }
    if let Some(Value::Array(words)) = schema.get_mut("enum") {
        words.retain(|word| !word.is_null());
    }
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn is_required(schema: &Value, field: &str) -> bool {
    schema["required"].as_array().is_some_and(|all| all.iter().any(|it| it == field))
}

/// The OpenAPI document as an HTML page.
#[derive(Template)]
#[template(path = "docs.html")]
struct Page {
    operations: Vec<Operation>,
    schemas: Vec<Table>,
    /// Each error code with its HTTP status.
    codes: Vec<(Code, u16)>,
}

struct Operation {
    id: &'static str,
    tag: &'static str,
    method: String,
    path: &'static str,
    about: &'static str,
    /// The cluster permission that the operation needs, if any.
    permission: Option<&'static str>,
    curl: String,
    tables: Vec<Table>,
}

struct Table {
    title: String,
    rows: Vec<Row>,
}

#[derive(Default)]
struct Row {
    name: String,
    kind: String,
    /// The name of the value's schema. For an array, it is the name of the items' schema.
    refers: String,
    about: String,
}

impl Page {
    fn begins_section(&self, at: usize) -> bool {
        at == 0 || self.operations[at - 1].tag != self.operations[at].tag
    }

    fn of(routes: &[Route], document: &Value) -> Page {
        let operation = |route: &Route| {
            let method = route.method.as_str().to_lowercase();
            Operation::of(route, &document["paths"][route.path][method])
        };
        let table = |(name, schema): (&String, &Value)| Table {
            title: name.clone(),
            rows: members("", schema),
        };

        Page {
            operations: routes.iter().map(operation).collect(),
            schemas: fields(&document["components"]["schemas"]).map(table).collect(),
            codes: Code::ALL.iter().map(|code| (*code, status_of(*code).as_u16())).collect(),
        }
    }
}

impl Operation {
    /// Builds the section of the HTML page for `route`, from its OpenAPI `operation`.
    fn of(route: &Route, operation: &Value) -> Operation {
        let body = &operation["requestBody"]["content"][super::route::JSON]["schema"];
        let tables = [
            ("Parameters", parameters_of(operation).map(parameter_row).collect()),
            ("JSON body", members("", body)),
            ("Responses", response_rows(operation)),
        ];
        let tables = tables.into_iter().filter(|(_, rows)| !rows.is_empty());

        let url = example_url(route, operation);
        let body_flag =
            body["examples"].get(0).map(|it| format!(" --json '{it}'")).unwrap_or_default();
        let key_flag =
            if route.needs_idempotency_key { " -H \"Idempotency-Key: $key\"" } else { "" };

        Operation {
            id: route.id,
            tag: tag(route),
            method: route.method.to_string(),
            path: route.path,
            about: route.about,
            permission: route.access.verb().map(|verb| verb.slug()),
            curl: format!("curl -X {} 'localhost:7480{url}'{key_flag}{body_flag}", route.method),
            tables: tables.map(|(title, rows)| Table { title: title.into(), rows }).collect(),
        }
    }
}

fn parameters_of(operation: &Value) -> impl Iterator<Item = &Value> {
    operation["parameters"].as_array().into_iter().flatten()
}

fn parameter_row(param: &Value) -> Row {
    let needed = if param["required"] == true { ", required" } else { "" };
    let row = Row::of(text(&param["name"]), &param["schema"]);
    let kind = format!("{} in {}{needed}", row.kind, text(&param["in"]));
    Row { kind, about: text(&param["description"]), ..row }
}

/// Returns a table row for each media type of each response, and one for each response without a
/// body. The error responses that all operations share are references, and get no row.
fn response_rows(operation: &Value) -> Vec<Row> {
    let mut rows = Vec::new();
    for (status, response) in fields(&operation["responses"]) {
        let about = || text(&response["description"]);
        for (media, content) in fields(&response["content"]) {
            let row = Row::of(status.clone(), &content["schema"]);
            rows.push(Row { kind: media.clone(), about: about(), ..row });
        }

        let is_bare = response["content"].is_null() && response["$ref"].is_null();
        if is_bare {
            rows.push(Row { name: status.clone(), about: about(), ..Row::default() });
        }
    }
    rows
}

/// Returns the path and the query of an operation's curl example.
fn example_url(route: &Route, operation: &Value) -> String {
    // Show the required parameters, and optional ones marked `x-in-example`. If an operation needs
    // at least one of its optional parameters, one is marked so that the example is a valid
    // request.
    let is_shown =
        |param: &&Value| param["required"] == true || param["schema"]["x-in-example"] == true;
    let shown = parameters_of(operation).filter(is_shown).filter(|it| it["in"] != "header");

    let mut url = route.path.to_string();
    let mut separator = '?';
    for param in shown {
        let name = text(&param["name"]);
        let example = text(&param["schema"]["examples"][0]);
        if param["in"] == "path" {
            url = url.replace(&format!("{{{name}}}"), &example);
        } else {
            url += &format!("{separator}{name}={example}");
            separator = '&';
        }
    }
    url
}

/// Returns a table row for each property in an object's schema, including the properties of objects
/// nested in its arrays.
fn members(prefix: &str, schema: &Value) -> Vec<Row> {
    let mut rows = Vec::new();
    for (name, member) in fields(&schema["properties"]) {
        rows.push(Row::of(format!("{prefix}{name}"), member));
        rows.extend(members(&format!("{prefix}{name}[]."), &member["items"]));
    }
    rows
}

impl Row {
    fn of(name: String, schema: &Value) -> Row {
        let refers =
            [schema, &schema["items"], &schema["anyOf"][0]].map(|it| text(&it["$ref"])).concat();

        let words =
            |all: &Vec<Value>| all.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" | ");
        let listed = schema["enum"].as_array().or(schema["type"].as_array());
        let kind = listed.map_or_else(|| text(&schema["type"]), words);

        let refers = refers.rsplit('/').next().unwrap_or_default().into();
        Row { name, kind, refers, about: text(&schema["description"]) }
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
