//! Tests of invalid HTTP requests, both accidental and malicious.

use super::{Balancer, one_node, start};
use fixture::Setup;
use wire::random::Random;

#[test]
fn each_bad_request_has_its_problem() {
    let (_cluster, any) = &one_node();
    let long = format!("GET /v1/cache/{}", "x".repeat(513));
    let json = "POST /v1/queues/q/push\nContent-Type: application/json";
    for (status, line, body, says) in [
        (404, "GET /v1/locks/a/b", "", "%2F"),
        (404, "GET /v1/cache/-/wacth", "", "no route"),
        (405, "PATCH /v1/cache/a", "", "GET, HEAD, PUT, DELETE, OPTIONS"),
        (422, "GET /v1/cache/", "", "1 to 512 bytes"),
        (422, &long, "", "not 513"),
        (400, "GET /v1/cache/100%", "", "%25"),
        (400, "POST /v1/locks/a?wiat=1s", "", "wait"),
        (400, "POST /v1/locks/a?wait=soon", "", "wait: \"soon\" is not a duration"),
        (400, "POST /v1/locks/a?wait=1&wait=2", "", "duplicate"),
        (400, "POST /v1/locks/a", "{\"wait\": \"1s\"}", "takes no body"),
        (400, "POST /v1/locks/a/release", "", "token"),
        (422, "PUT /v1/cache/a\nIf-Match: 7", "x", "quotes"),
        (400, "POST /v1/queues/q/push", "", "no body"),
        (400, json, "{\"messages\": [", "EOF"),
        (400, json, "{\"order\": 7}", "unknown field `order`"),
        (400, json, "[7]", "Content-Type: application/octet-stream"),
        (400, json, r#"{"messages": [{"payload": "", "ttl": "x"}]}"#, "messages[0].ttl: "),
        (400, "POST /v1/queues/q/pop?max=-1", "", "max: expected an integer from 1 to 256"),
        (400, "PUT /v1/queues/q", r#"{"partitions": 0}"#, "partitions: 0 is not an integer from 1"),
        (422, "PUT /v1/queues/q", r#"{"retain": "31d"}"#, "retain must be 0 to 30d"),
        (422, "PUT /v1/queues/q", r#"{"group_gap": "2h"}"#, "group_gap must be 0 to about 71m"),
        (422, "PUT /v1/queues/q", r#"{"dead_max": "0"}"#, "dead_max must be at least 1"),
        (400, "POST /v1/queues/q/ack-batch", "{\"receipts\": []}", "1 to 256"),
        (422, "POST /v1/queues/q/cancel", "", "id, group, tag or state"),
        (422, "POST /v1/queues/q/reschedule?tag=a", "", "delay or priority"),
        (400, "GET /v1/queues?cursor=abc", "", "cursor: invalid"),
        (400, "GET /v1/queues/q/messages?cursor=1__2", "", "cursor: invalid"),
        (400, "DELETE /v1/cache", "", "prefix"),
        (422, "DELETE /v1/cache?prefix=", "", "prefix: the length must be 1 to 512"),
        (400, "POST /v1/cache/-/get", "{\"keys\": []}", "1 to 64"),
        (400, "POST /v1/cache/-/batch", "{\"writes\": []}", "1 to 64"),
        (422, "POST /v1/cache/a/touch?ttl=31d", "", "TTL must be"),
        (422, "POST /v1/locks/a?ttl=1h", "", "10 min"),
        (422, "POST /v1/queues/q/pop\nIdempotency-Key: 1", "", "visibility"),
    ] {
        let detail = any.is(status, line, body).text("/detail");
        assert!(detail.contains(says), "{line}: {detail}");
    }
}

#[test]
fn a_broken_or_huge_body_is_refused() {
    let (_cluster, any) = &one_node();
    let put = |rest: &str| {
        let mut http = any.connect();
        http.write(format!("PUT /v1/cache/body HTTP/1.1\r\n{rest}").as_bytes())
            .expect("the node reads");
        http.answer().expect("it is answered")
    };
    let chunked = "Transfer-Encoding: chunked\r\n\r\n2\r\nab\r\n";
    assert_eq!(put(&format!("{chunked}1\r\nc\r\n0\r\n\r\n")).status, 200);
    assert_eq!(put(&format!("{chunked}zz\r\n")).text("/title"), "bad-frame");
    assert_eq!(put("Content-Length: 999999999999\r\n\r\n").text("/title"), "too-large");
    any.fails(413, "too-large", "PUT /v1/cache/body", &"x".repeat((1 << 20) + 1));
    assert_eq!(any.is(200, "GET /v1/cache/body", "").body, b"abc");
}

#[test]
fn a_foreign_page_changes_nothing_unless_its_origin_is_named() {
    let (_cluster, any) =
        start(Setup::one_node().flags(&["--cors-origins", "https://app.example"]));
    let origin = "access-control-allow-origin";
    let refused = any.is(403, "POST /v1/cache/page/increment\nOrigin: https://evil.example", "");
    assert_eq!(refused.header(origin), None);
    let asked = any.is(204, "OPTIONS /v1/cache/page\nOrigin: https://app.example", "");
    assert!(asked.header("access-control-allow-methods").is_some_and(|all| all.contains("PUT")));
    let named = any.is(200, "POST /v1/cache/page/increment\nOrigin: https://app.example", "");
    assert_eq!((named.header(origin), &*named.text("/value")), (Some("https://app.example"), "1"));
    any.is(200, "POST /v1/cache/page/increment\nOrigin: http://node", "");
}

#[test]
fn mangled_requests_end_no_node() {
    let (_cluster, any) = one_node();
    send_mangled_requests(&any, 600);
}

/// Sends `count` randomly corrupted requests. Checks that no response is a 5xx, and that each 4xx
/// has a JSON problem document as its body.
pub fn send_mangled_requests(any: &Balancer, count: u64) {
    const SESSION: &str = "6874747089abcdef0123456789abcdef";
    let good = [
        "PUT /v1/cache/fuzz?ttl=1.5s HTTP/1.1\r\nIf-Match: \"7\"\r\nTercet-Lock: a\r\nTercet-Fence: 1\r\nTransfer-Encoding: chunked\r\n\r\n2;x=y\r\nab\r\n0\r\n\r\n".into(),
        "POST /v1/queues/fuzz/push?delay=1d HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: 43\r\n\r\n{\"messages\":[{\"payload\":\"x\",\"ttl\":\"9999\"}]}".into(),
        format!("POST /v1/queues/fuzz/extend?receipt={SESSION}.255:18446744073709551615.1&visibility=12h HTTP/1.1\r\n\r\n"),
        format!("POST /v1/locks/fuzz?session={SESSION}&permits=4294967295&transaction=1 HTTP/1.1\r\ntraceparent: 00-{SESSION}-00f067aa0ba902b7-01\r\n\r\n"),
        "GET /v1/cache?prefix=%7Bfuzz%7D&cursor=2.18446744073709551615 HTTP/1.1\r\nAccept: */*\r\n\r\n".into(),
        "GET /v1/locks?prefix=fuzz&cursor=1.4294967296 HTTP/1.1\r\nOrigin: null\r\n\r\n".into(),
    ];
    let mut random = Random::new(15);
    for _ in 0..count {
        let mut bytes: Vec<u8> =
            good[random.below(good.len() as u64) as usize].clone().into_bytes();
        for _ in 0..=random.below(3) {
            let (at, from) = [0, 1].map(|_| random.below(bytes.len() as u64) as usize).into();
            match random.below(4) {
                0 => bytes[at] = random.below(256) as u8,
                1 => bytes[at] = bytes[from],
                2 => bytes.insert(at, bytes[at]),
                _ => drop(bytes.remove(at)),
            }
        }
        // Pad the request, so that the node never waits for the rest of a head or a body.
        bytes.extend(b"\r\n".repeat(500));
        let mut http = any.connect();
        http.write(&bytes).expect("the node reads");
        let answer = http.answer().unwrap_or_else(|why| panic!("{why}: {}", bytes.escape_ascii()));
        let is_told = answer.status < 400 || answer.json()["status"] == answer.status;
        assert!(answer.status < 500 && is_told, "{}: {answer:?}", bytes.escape_ascii());
    }
}
