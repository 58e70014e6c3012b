//! Tests the standard HTTP behaviour that generic tools and generated clients rely on.

use super::one_node;
use serde_json::json;
use std::io::Write;
use std::net::{Shutdown, TcpStream};
use wait::TIMEOUT;

#[test]
fn a_half_closed_request_is_answered() {
    let (_cluster, any) = &one_node();
    let value = "x".repeat(500_000);
    let put = format!("PUT /v1/cache/half HTTP/1.1\r\nContent-Length: 500000\r\n\r\n{value}");
    let [stored, read] = [&put, "GET /v1/cache/half HTTP/1.1\r\n\r\n"].map(|request| {
        let mut socket = TcpStream::connect(any.ports[0]).expect("the node listens");
        socket.set_read_timeout(Some(TIMEOUT)).expect("it is not zero");
        socket.write_all(request.as_bytes()).expect("the node reads");
        socket.shutdown(Shutdown::Write).expect("it is connected");
        std::io::read_to_string(socket).expect("the node answers, and closes")
    });
    assert!(stored.starts_with("HTTP/1.1 200"), "{stored}");
    assert!(read.ends_with(&value));
}

#[test]
fn a_partial_or_compressed_body_is_not_stored() {
    let (_cluster, any) = &one_node();
    any.is(200, "PUT /v1/cache/whole\nContent-Encoding: identity", "whole");
    any.fails(400, "bad-message", "PUT /v1/cache/whole\nContent-Range: bytes 0-0/5", "W");
    any.fails(415, "bad-message", "PUT /v1/cache/whole\nContent-Encoding: gzip", "packed");
    assert_eq!(any.is(200, "GET /v1/cache/whole", "").body, b"whole");
}

#[test]
fn message_headers_come_back_as_they_were_sent() {
    let (_cluster, any) = &one_node();
    let headers = json!({ "baggage": "user=a%20b", "100%": "two\nlines" });
    let body = json!({ "messages": [{ "payload": "job", "headers": headers }] }).to_string();
    any.is(200, "POST /v1/queues/hop/push\nContent-Type: application/json", &body);
    let popped = any.is(200, "POST /v1/queues/hop/pop", "").json();
    assert_eq!(popped["messages"][0]["headers"], headers);
}

#[test]
fn a_holder_is_shown_by_its_address() {
    let (_cluster, any) = &one_node();
    any.is(200, "POST /v1/locks/whose?ttl=5m&note=report", "");
    let shown = any.is(200, "GET /v1/locks/whose", "").json().to_string();
    assert!(shown.contains("\"127.0.0.1 - http report\""), "{shown}");
}

#[test]
fn the_first_documented_media_type_of_a_key_is_the_default() {
    let (_cluster, any) = &one_node();
    let document =
        String::from_utf8(any.is(200, "GET /openapi.json", "").body).expect("it is text");
    let path = ["\"operationId\": \"get\"", "\"200\"", "\"content\"", "\""];
    let content = path.iter().fold(&*document, |rest, it| rest.split_once(it).expect(it).1);
    any.is(200, "PUT /v1/cache/whole", "whole");
    let read = any.is(200, "GET /v1/cache/whole\nAccept: */*", "");
    assert_eq!(content.split('"').next(), read.header("content-type"));
}
