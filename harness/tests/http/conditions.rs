//! Tests of HTTP requests with preconditions and fencing tokens.

use super::{one_node, three_nodes};
use serde_json::Value;

/// The name of every lock, queue and key in `no_operation_ignores_a_false_condition`,
/// percent-encoded.
const NAME: &str = "%7Bwalk%7D";

#[test]
fn if_match_takes_a_star_or_a_list() {
    let (_cluster, any) = &one_node();
    let line = |method: &str, tags: &str| format!("{method} /v1/cache/matched\nIf-Match: {tags}");
    for tags in ["*", "\"1\"", "\"1\", \"2\""] {
        any.fails(412, "key-unknown", &line("PUT", tags), "x");
        any.fails(404, "key-unknown", &line("DELETE", tags), "");
    }
    any.is(200, "PUT /v1/cache/matched", "first");
    let version = any.is(200, &line("PUT", "*"), "second").text("/version");
    for tags in ["\"0\", \"other\"".into(), format!("W/\"{version}\"")] {
        for (method, body) in [("GET", ""), ("PUT", "x"), ("DELETE", "")] {
            let refused = any.fails(412, "version-mismatch", &line(method, &tags), body);
            assert_eq!(refused.text("/version"), version);
        }
    }
    let listed = format!("\"0\", \"{version}\"");
    assert_eq!(any.is(200, &line("GET", &listed), "").body, b"second");
    any.fails(422, "bad-message", &line("PUT", &format!("{listed}\nIdempotency-Key: 1")), "x");
    any.is(200, &line("PUT", &listed), "third");
    any.is(204, &line("DELETE", "*"), "");
}

#[test]
fn if_none_match_takes_a_star_or_a_list() {
    let (_cluster, any) = &one_node();
    let line =
        |method: &str, tags: &str| format!("{method} /v1/cache/unmatched\nIf-None-Match: {tags}");
    any.fails(404, "key-unknown", &line("DELETE", "*"), "");
    let version = any.is(200, &line("PUT", "\"0\""), "first").text("/version");
    for tags in ["*".into(), format!("\"0\", W/\"{version}\"")] {
        any.fails(412, "version-mismatch", &line("PUT", &tags), "x");
        any.fails(412, "version-mismatch", &line("DELETE", &tags), "");
    }
    any.is(204, &line("DELETE", "\"0\""), "");
}

#[test]
fn only_one_of_several_writers_matches_a_list() {
    let (_cluster, any) = &three_nodes();
    let version = any.is(200, "PUT /v1/cache/raced", "first").text("/version");
    let line =
        format!("PUT /v1/cache/raced\nIf-Match: \"0\", \"{version}\"\nContent-Type: text/plain");
    let writers = [(); 6].map(|()| any.begin(&line));
    let mut statuses = writers.map(|mut it| it.answer().expect("it is answered").status);
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 412, 412, 412, 412, 412]);
}

#[test]
fn a_current_fence_is_accepted_by_reads_and_by_its_own_release() {
    let (_cluster, any) = &one_node();
    let grant = any.is(200, "POST /v1/locks/fenced", "");
    let guard = format!("\nTercet-Lock: fenced\nTercet-Fence: {}", grant.text("/fence"));
    any.is(200, "PUT /v1/cache/fenced", "x");
    any.is(200, &format!("GET /v1/cache/fenced{guard}"), "");
    any.is(
        204,
        &format!("POST /v1/locks/fenced/release?token={}{guard}", grant.text("/token")),
        "",
    );
    any.fails(412, "guard-stale", &format!("GET /v1/cache/fenced{guard}"), "");
}

/// Sends a failing `If-Match`, a failing `If-None-Match` and a stale fencing token to every
/// operation, and checks that none succeeds. The operations come from the OpenAPI document, so new
/// routes are covered automatically.
#[test]
fn no_operation_ignores_a_false_condition() {
    let (_cluster, any) = three_nodes();
    let version = any.is(200, &format!("PUT /v1/cache/{NAME}"), "1").text("/version");
    any.is(200, &format!("PUT /v1/queues/{NAME}"), r#"{"partitions": 1}"#);
    any.is(200, &format!("PUT /v1/queues/{NAME}/subscriptions/audit"), "{}");
    let stale = format!("Tercet-Lock: {NAME}\nTercet-Fence: 1");
    let (document, session) = (any.is(200, "GET /openapi.json", "").json(), any.session("10m"));
    for (path, methods) in document["paths"].as_object().expect("it has paths") {
        for (method, operation) in methods.as_object().expect("a path has operations") {
            let body = &operation["requestBody"]["content"]["application/json"]["schema"];
            let body = body["examples"].get(0).map(Value::to_string).unwrap_or_default();
            let target = target(&path.replace("{session}", &session), operation);
            let method = method.to_uppercase();
            for condition in ["If-Match: \"0\"", "If-None-Match: *", &stale] {
                let line =
                    format!("{method} {target}\nContent-Type: application/json\n{condition}");
                let mut http = any.connect();
                http.send(&line, body.as_bytes()).expect("the node reads");
                // Read only the head, because the body of a wrongly opened event stream would never
                // end.
                let status = http.head().expect("the node answers").status;
                let header = condition.split(':').next().expect("it has a name");
                let expected: &[u16] = match method.as_str() {
                    // Allow 429, because the previous backup may still be finishing.
                    "GET" if operation["operationId"] == "backup" => &[304, 412, 429],
                    "GET" => &[304, 412],
                    _ if parameters(operation).any(|it| it["name"] == header) => &[412, 422],
                    _ => &[422],
                };
                assert!(expected.contains(&status), "{line}: {status}");
            }
        }
    }
    let entry = any.is(200, &format!("GET /v1/cache/{NAME}\nAccept: application/json"), "");
    assert_eq!(entry.text("/version"), version);
    assert_eq!(any.is(200, &format!("GET /v1/queues/{NAME}"), "").json()["pushed"], 0);
    assert_eq!(any.is(200, &format!("GET /v1/locks/{NAME}"), "").json()["holders"], 0);
}

fn parameters(operation: &Value) -> impl Iterator<Item = &Value> {
    operation["parameters"].as_array().into_iter().flatten()
}

/// An operation's path and query, with a valid value for each parameter that it needs.
fn target(path: &str, operation: &Value) -> String {
    let (mut path, mut query) = (path.to_string(), Vec::new());
    let is_needed = |it: &&Value| it["required"] == true || it["schema"]["x-in-example"] == true;
    for parameter in parameters(operation).filter(|it| it["in"] != "header").filter(is_needed) {
        let name = parameter["name"].as_str().expect("it has a name");
        let value = match &parameter["schema"]["examples"][0] {
            _ if ["name", "topic", "key"].contains(&name) => NAME.into(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        match parameter["in"] == "path" {
            true => path = path.replace(&format!("{{{name}}}"), &value),
            false => query.push(format!("{name}={value}")),
        }
    }
    format!("{path}?{}", query.join("&"))
}
