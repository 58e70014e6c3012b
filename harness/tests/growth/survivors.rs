//! Clients that started before a shard split: one that does not support splits, and HTTP callers
//! that hold tokens.

use super::{fail, name_in, start, start_with, succeed};
use fixture::{Nodes, Setup};
use harness::cluster::ask::{Ask, AskError};
use harness::cluster::http::{Answer, Http};
use wait::TIMEOUT;
use wire::message::{CacheGet, CachePut, Expect, SessionOpen, Value};
use wire::{Call, Code};

/// A client of a release that predates splits. It keeps using the shard count that it received in
/// the handshake.
struct OldClient {
    ask: Ask,
    shards: u32,
    session: [u8; 16],
}

impl OldClient {
    fn start(cluster: &Nodes, session: [u8; 16]) -> OldClient {
        let (ask, welcome) =
            Ask::connect(cluster.addresses()[0], 0, session, TIMEOUT).expect("the node answers");
        OldClient { ask, shards: welcome.shards, session }
    }

    fn put(&mut self, key: &str) -> Result<(), AskError> {
        let (session, key) = (self.session, key.as_bytes());
        let shard = wire::name::shard(key, self.shards);
        let open = SessionOpen { session, ttl_ms: 60_000 };
        self.ask.call(SessionOpen::KIND, shard, |out| open.encode(out))?;
        let call = Call { session, sequence: 1, answered_below: 1 };
        let put = CachePut { call, version: 0, ttl_ms: 0, expect: Expect::Any, key, value: b"old" };
        self.ask.call(CachePut::KIND, shard, |out| put.encode(out)).map(drop)
    }

    fn get(&mut self, key: &str) -> Result<Vec<u8>, AskError> {
        let get = CacheGet { key: key.as_bytes() };
        let shard = wire::name::shard(get.key, self.shards);
        let (_, body) = self.ask.call(CacheGet::KIND, shard, |out| get.encode(out))?;
        Ok(Value::decode(&body).expect("the reply is a value").value.to_vec())
    }
}

#[test]
fn an_old_client_is_named_gets_retryable_errors_and_works_after_a_restart() {
    let cluster = start(1, 1);
    let (stays, moves) = (name_in(0, 2, "key"), name_in(1, 2, "key"));
    let mut old = OldClient::start(&cluster, [1; 16]);
    old.put(&moves).unwrap();
    // Wait until `/status` lists the old client, so that `split` can detect it. A new connection
    // appears there only after the node refreshes its status.
    cluster
        .await_status(1, "the old client is listed", |it| it.to_string().contains("tercet-bench"));

    fail(&cluster, "split", 1, "tercet-bench");
    assert_eq!(succeed(&cluster, "status")["shards"], 1);
    let split = succeed(&cluster, "split --ignore-old-clients");
    assert_eq!(
        (&split["shards"], &split["old_clients"][0]["name"]),
        (&2.into(), &"tercet-bench".into())
    );

    for refused in [old.get(&moves).map(drop), old.put(&stays), old.put(&moves)] {
        let Err(AskError::Refused { code, .. }) = refused else { panic!("{refused:?}") };
        assert!(matches!(code, Some(Code::Unavailable | Code::Busy)), "{code:?}");
    }
    let mut restarted = OldClient::start(&cluster, [2; 16]);
    assert_eq!(restarted.shards, 2);
    assert_eq!(restarted.get(&moves).unwrap(), b"old");
    restarted.put(&moves).unwrap();
    restarted.put(&stays).unwrap();
}

#[test]
fn http_tokens_receipts_sessions_and_idempotency_keys_survive_a_split() {
    let cluster = start_with(Setup::replicated(3).shards(2));
    let ask = |node: usize, status: u16, line: &str| -> Answer {
        let mut http = Http::connect(cluster.nodes()[node].http, TIMEOUT).unwrap();
        let answer = http.ask(line, if line.contains("/push") { b"x" } else { b"" }).unwrap();
        assert_eq!(answer.status, status, "{line}: {}", answer.body.escape_ascii());
        answer
    };
    let session = ask(0, 201, "POST /v1/sessions?ttl=5m").text("/session");
    // Both names start in shard 1. The split leaves the first there, and moves the second to
    // shard 3.
    let names = [1, 3].map(|shard| name_in(shard, 4, "name"));
    let increment = |name| format!("POST /v1/cache/{name}/increment\nIdempotency-Key: once");
    let before = names.each_ref().map(|name| {
        ask(0, 200, &format!("POST /v1/queues/{name}/push"));
        let pop = ask(0, 200, &format!("POST /v1/queues/{name}/pop?visibility=5m"));
        let lock = ask(0, 200, &format!("POST /v1/locks/{name}?ttl=5m"));
        ask(0, 200, &format!("POST /v1/locks/%7B{name}%7D?session={session}"));
        (pop.text("/messages/0/receipt"), lock.text("/token"), ask(0, 200, &increment(name)).body)
    });

    assert_eq!(succeed(&cluster, "split")["shards"], 4);

    ask(1, 204, &format!("POST /v1/sessions/{session}/renew"));
    let held = ask(2, 200, &format!("GET /v1/sessions/{session}/locks")).json();
    assert_eq!(held["locks"].as_array().map(Vec::len), Some(2), "{held}");
    for (name, (receipt, token, incremented)) in names.iter().zip(before) {
        ask(1, 409, &format!("POST /v1/locks/{name}"));
        ask(2, 409, &format!("POST /v1/locks/%7B{name}%7D"));
        ask(0, 204, &format!("POST /v1/locks/{name}/renew?token={token}"));
        ask(1, 204, &format!("POST /v1/locks/{name}/release?token={token}"));
        ask(2, 204, &format!("POST /v1/queues/{name}/ack?receipt={receipt}"));
        assert_eq!(ask(1, 200, &increment(name)).body, incremented);
    }
    ask(1, 204, &format!("DELETE /v1/sessions/{session}"));
    for name in &names {
        ask(0, 200, &format!("POST /v1/locks/{name}"));
        ask(0, 200, &format!("POST /v1/locks/%7B{name}%7D?wait=55s"));
    }
}
