//! Tests the authorization of every HTTP operation. Each is sent without a credential, with another
//! tenant's credential, and with an authorized one.
//!
//! The tables here must cover the node's OpenAPI document, including the non-API paths in
//! `x-other-paths`. Each operation uses its own lock, queue or key under `alpha/`. The authorized
//! tenant has every verb on `alpha/`, and the other tenant has every verb on `beta/`.

use super::secure::Secure;
use fixture::Setup;
use harness::cluster::Credentials;
use harness::cluster::http::Answer;
use std::collections::BTreeSet;
use wire::auth::{Permission, Quota, Verb};

/// The callers that may use an operation.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Access {
    /// Any caller. No credential is needed.
    Public,
    /// Any authenticated principal.
    Anyone,
    /// Only the tenant that owns the names or the session in the request.
    Tenant,
    /// Any tenant. The response contains only that tenant's own names.
    Filtered,
    /// A principal that has this cluster permission.
    Nodes(Verb),
}

/// An operation, who may use it, and the query and body of a valid request.
type Operation = (&'static str, Access, &'static str, &'static str);

#[rustfmt::skip]
const OPERATIONS: &[Operation] = {
    use {Access::*, Verb::*};
    &[
        ("POST /v1/locks/{name}", Tenant, "?session={session}", ""),
        ("POST /v1/locks/{name}/cancel", Tenant, "?session={session}\nIdempotency-Key: 1", ""),
        ("POST /v1/locks/{name}/renew", Tenant, "?token={token}", ""),
        ("POST /v1/locks/{name}/release", Tenant, "?token={token}", ""),
        ("POST /v1/locks/{name}/upgrade", Tenant, "?token={token}", ""),
        ("POST /v1/locks/{name}/downgrade", Tenant, "?token={token}", ""),
        ("POST /v1/locks/{name}/break", Tenant, "?reason=test", ""),
        ("GET /v1/locks/{name}", Tenant, "", ""),
        ("GET /v1/locks/{name}/watch", Tenant, "", ""),
        ("GET /v1/locks/{name}/why", Tenant, "", ""),
        ("GET /v1/locks", Filtered, "", ""),
        ("GET /v1/locks/-/graph", Filtered, "", ""),
        ("POST /v1/sessions", Anyone, "", ""),
        ("POST /v1/sessions/{session}/renew", Tenant, "", ""),
        ("POST /v1/sessions/{session}/transactions", Tenant, "", ""),
        ("GET /v1/sessions/{session}/locks", Tenant, "", ""),
        ("DELETE /v1/sessions/{session}", Tenant, "", ""),
        ("POST /v1/queues/{topic}/push", Tenant, "", "payload"),
        ("POST /v1/queues/{topic}/pop", Tenant, "", ""),
        ("POST /v1/queues/{topic}/ack", Tenant, "?receipt={receipt}", ""),
        ("POST /v1/queues/{topic}/ack-batch", Tenant, "", r#"{"receipts": ["{receipt}"]}"#),
        ("POST /v1/queues/{topic}/nack", Tenant, "?receipt={receipt}", ""),
        ("POST /v1/queues/{topic}/give-back", Tenant, "?receipt={receipt}", ""),
        ("POST /v1/queues/{topic}/extend", Tenant, "?receipt={receipt}&visibility=1m", ""),
        ("POST /v1/queues/{topic}/reject", Tenant, "?receipt={receipt}", ""),
        ("GET /v1/queues/{topic}/messages", Tenant, "", ""),
        ("GET /v1/queues/{topic}/dead-letters", Tenant, "", ""),
        ("GET /v1/queues/{topic}/replay", Tenant, "", ""),
        ("POST /v1/queues/{topic}/redrive", Tenant, "", ""),
        ("POST /v1/queues/{topic}/purge", Tenant, "", ""),
        ("POST /v1/queues/{topic}/cancel", Tenant, "?tag=a", ""),
        ("POST /v1/queues/{topic}/reschedule", Tenant, "?tag=a&delay=1s", ""),
        ("POST /v1/queues/{topic}/pause", Tenant, "", ""),
        ("POST /v1/queues/{topic}/resume", Tenant, "", ""),
        ("GET /v1/queues/{topic}", Tenant, "", ""),
        ("PUT /v1/queues/{topic}", Tenant, "", "{}"),
        ("DELETE /v1/queues/{topic}", Tenant, "", ""),
        ("GET /v1/queues/{topic}/schedules", Tenant, "", ""),
        ("PUT /v1/queues/{topic}/schedules/{label}", Tenant, "", SCHEDULE),
        ("DELETE /v1/queues/{topic}/schedules/{label}", Tenant, "", ""),
        ("GET /v1/queues/{topic}/subscriptions", Tenant, "", ""),
        ("PUT /v1/queues/{topic}/subscriptions/{subscription}", Tenant, "", "{}"),
        ("GET /v1/queues/{topic}/subscriptions/{subscription}", Tenant, "", ""),
        ("DELETE /v1/queues/{topic}/subscriptions/{subscription}", Tenant, "", ""),
        ("GET /v1/queues", Filtered, "", ""),
        ("GET /v1/metrics/queues", Filtered, "", ""),
        ("GET /v1/metrics/usage", Filtered, "", ""),
        ("GET /v1/cache/{key}", Tenant, "", ""),
        ("PUT /v1/cache/{key}", Tenant, "", "2"),
        ("DELETE /v1/cache/{key}", Tenant, "", ""),
        ("POST /v1/cache/{key}/increment", Tenant, "", ""),
        ("POST /v1/cache/{key}/append", Tenant, "", "2"),
        ("POST /v1/cache/{key}/touch", Tenant, "?ttl=1h", ""),
        ("POST /v1/cache/-/get", Tenant, "", r#"{"keys": ["{plain}"]}"#),
        ("POST /v1/cache/-/batch", Tenant, "", r#"{"writes": [{"op": "put", "key": "{plain}", "value": "2"}]}"#),
        ("GET /v1/cache/-/watch", Tenant, "?prefix={key}", ""),
        ("DELETE /v1/cache", Tenant, "?prefix={key}", ""),
        ("GET /v1/cache", Filtered, "", ""),
        ("PUT /v1/cache/-/namespaces/{namespace}", Tenant, "", r#"{"ttl": "1h"}"#),
        ("GET /v1/cache/-/namespaces", Filtered, "", ""),
        ("GET /v1/cache/-/namespaces/{namespace}", Tenant, "", ""),
        ("DELETE /v1/cache/-/namespaces/{namespace}", Tenant, "", ""),
        ("GET /v1/cluster", Nodes(ClusterRead), "", ""),
        ("GET /v1/cluster/members", Nodes(ClusterRead), "", ""),
        ("GET /v1/cluster/moves", Nodes(ClusterRead), "", ""),
        ("GET /v1/cluster/events", Nodes(ClusterRead), "", ""),
        ("POST /v1/cluster/moves", Nodes(ClusterAdmin), "?group=1&to=1", ""),
        ("DELETE /v1/cluster/moves", Nodes(ClusterAdmin), "?group=1", ""),
        ("GET /v1/cluster/backup", Nodes(ClusterBackup), "", ""),
        ("GET /v1/cluster/profile", Nodes(ClusterAdmin), "?seconds=1", ""),
    ]
};

/// The pages outside the API, as (path in the OpenAPI document's `x-other-paths`, permitted
/// callers, paths that the test requests).
#[rustfmt::skip]
const PAGES: &[(&str, Access, &[&str])] = &[
    ("/livez", Access::Public, &["/livez"]),
    ("/readyz", Access::Public, &["/readyz"]),
    ("/status", Access::Nodes(Verb::ClusterRead), &["/status"]),
    ("/metrics", Access::Nodes(Verb::ClusterRead), &["/metrics"]),
    ("/docs", Access::Anyone, &["/docs"]),
    ("/openapi.json", Access::Anyone, &["/openapi.json"]),
    ("/console/cluster", Access::Nodes(Verb::ClusterRead), &[
        "/console/cluster", "/console/locks", "/console/lock?name=a", "/console/graph", "/console/queues", "/console/queue?name=a",
        "/console/cache", "/console/line?name=a", "/console/performance", "/console/node", "/console/live/cluster",
    ]),
];

const SCHEDULE: &str = r#"{"when": "0 0 1 1 *", "payload": "tick"}"#;

struct Trials {
    secure: Secure,
    alpha: Credentials,
    beta: Credentials,
    /// For each cluster-wide verb, the credentials of a principal that has it.
    operators: [(Verb, Credentials); 3],
    mismatches: Vec<String>,
}

impl Trials {
    /// Creates the session, lock, queue or key that the operation needs. Returns the request line
    /// and the body, with their placeholders filled in.
    fn prepare(&self, number: usize, &(operation, _, query, body): &Operation) -> (String, String) {
        let (name, plain) = (format!("alpha%2F{number}"), format!("alpha/{number}"));
        let make = |line: String, body| {
            let answer = self.secure.ask(&self.alpha, &line, body);
            assert!(answer.status < 300, "{line}: {}", answer.body.escape_ascii());
            answer
        };
        let mut values =
            vec![("{plain}", plain), ("{namespace}", "alpha".into()), ("{label}", "label".into())];
        values.extend(["{name}", "{topic}", "{key}"].map(|it| (it, name.clone())));
        let mut texts = [format!("{operation}{query}"), body.into()];
        if texts[0].contains("{session}") {
            values
                .push(("{session}", make("POST /v1/sessions?ttl=5m".into(), "").text("/session")));
        } else if operation.contains("/locks") {
            let is_shared = operation.ends_with("upgrade");
            values.push((
                "{token}",
                make(format!("POST /v1/locks/{name}?ttl=5m&shared={is_shared}"), "").text("/token"),
            ));
        } else if operation.contains("/queues") {
            make(format!("PUT /v1/queues/{name}"), "{}");
            make(format!("PUT /v1/queues/{name}/schedules/label"), SCHEDULE);
            make(format!("PUT /v1/queues/{name}/subscriptions/audit"), "{}");
            values.push(("{subscription}", "audit".into()));
            make(format!("POST /v1/queues/{name}/push"), "payload");
            if query.contains("{receipt}") || body.contains("{receipt}") {
                let popped = make(format!("POST /v1/queues/{name}/pop"), "");
                values.push(("{receipt}", popped.text("/messages/0/receipt")));
            }
        } else if operation.contains("/cache") {
            make(format!("PUT /v1/cache/{name}"), "1");
        }
        for (placeholder, value) in values {
            texts = texts.map(|text| text.replace(placeholder, &value));
        }
        texts.into()
    }

    /// Sends a request to node 1, and returns the response. For an event stream, reads only the
    /// head, because the body never ends.
    fn ask(&self, credentials: &Credentials, line: &str, body: &str) -> Answer {
        let mut http = self.secure.http(1, credentials);
        http.send(line, body.as_bytes()).expect("the node reads");
        let is_stream = ["/watch", "/events", "/live/"].iter().any(|it| line.contains(it));
        if is_stream { http.head() } else { http.answer() }.expect("the node answers")
    }

    fn try_all(&mut self, access: Access, line: &str, body: &str) {
        use Access::*;
        let (nobody, unknown) =
            (self.alpha.with_token(""), self.alpha.with_token(&tls::new_token()));
        let unless_public = |status| if access == Public { None } else { Some(status) };
        let is_probe = ["GET /livez", "GET /readyz"].contains(&line);
        let mut trials = vec![
            ("in plain text", Credentials::none(), (!is_probe).then_some(400)),
            ("without a token", &nobody, unless_public(401)),
            ("with an unknown token", &unknown, unless_public(401)),
            ("of another tenant", &self.beta, matches!(access, Tenant | Nodes(_)).then_some(403)),
        ];
        match access {
            Nodes(needed) => trials.extend(self.operators.iter().map(|(verb, operator)| {
                (
                    verb.slug(),
                    operator,
                    (![needed, Verb::ClusterAdmin].contains(verb)).then_some(403),
                )
            })),
            _ => trials.push(("with the right token", &self.alpha, None)),
        }
        let mut mismatches = Vec::new();
        for (who, credentials, refusal) in trials {
            let answer = self.ask(credentials, line, body);
            let text = String::from_utf8_lossy(&answer.body);
            let has_status = refusal.map_or(answer.status < 300, |status| answer.status == status);
            let lacks_challenge =
                answer.status == 401 && answer.header("www-authenticate").is_none();
            let shows_alpha = text.contains("alpha");
            let is_filtered = match who {
                "of another tenant" if access == Filtered => !shows_alpha,
                // The tenant must see its own names. The wait-for graph is exempt: no lock has a
                // waiter, so the graph is empty.
                "with the right token" if access == Filtered => {
                    shows_alpha || line.ends_with("graph")
                }
                _ => true,
            };
            if !has_status || lacks_challenge || !is_filtered {
                mismatches
                    .push(format!("{line} {who}: {} {text:.300}, but {access:?}", answer.status));
            }
        }
        self.mismatches.extend(mismatches);
    }
}

#[test]
fn every_http_operation_needs_the_right_credential() {
    let secure = Secure::start(Setup::one_node());
    let document = secure.is(200, secure.admin(), "GET /openapi.json", "").json();
    let keys = |of: &serde_json::Value| {
        Vec::from_iter(of.as_object().expect("it is an object").keys().cloned())
    };
    let methods = |path: String| {
        keys(&document["paths"][&path])
            .into_iter()
            .map(move |it| format!("{} {path}", it.to_uppercase()))
    };
    let operations = keys(&document["paths"]).into_iter().flat_map(methods);
    let documented: BTreeSet<String> = operations.chain(keys(&document["x-other-paths"])).collect();
    let expected = OPERATIONS.iter().map(|it| it.0).chain(PAGES.iter().map(|it| it.0));
    let expected: BTreeSet<String> = expected.map(String::from).collect();
    let differing: Vec<_> = documented.symmetric_difference(&expected).collect();
    assert!(differing.is_empty(), "each route needs an expectation here: {differing:?}");

    let operators = [Verb::ClusterRead, Verb::ClusterBackup, Verb::ClusterAdmin].map(|verb| {
        let name = verb.slug().replace(':', "-");
        (verb, secure.principal(&name, &[Permission::new(verb, "")], Quota::default()))
    });
    let (alpha, beta) = (secure.tenant("alpha"), secure.tenant("beta"));
    let mut trials = Trials { secure, alpha, beta, operators, mismatches: Vec::new() };
    for (number, operation) in OPERATIONS.iter().enumerate() {
        let (line, body) = trials.prepare(number, operation);
        trials.try_all(operation.1, &line, &body);
    }
    for path in ["/console/login", "/console/assets/console.css"] {
        trials.try_all(Access::Public, &format!("GET {path}"), "");
    }
    for (_, access, paths) in PAGES {
        paths.iter().for_each(|path| trials.try_all(*access, &format!("GET {path}"), ""));
    }
    assert!(trials.mismatches.is_empty(), "{}", trials.mismatches.join("\n"));
}
